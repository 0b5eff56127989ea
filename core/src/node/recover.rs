//! A process starts: every subsystem begins with what is durable.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::admission::Admission;
use super::batch::{Batch, Proposed};
use super::dispatch::Buffers;
use super::duplicate_ids::DuplicateIds;
use super::faults::Faults;
use super::links::{self, Links};
use super::{Bootstrap, Config, Node, ValidConfig};
use crate::balance::Balance;
use crate::cluster::Cluster;
use crate::control::{self, Control};
use crate::durable::gate::Gate;
use crate::durable::{Durable, recovery};
use crate::gossip::Gossip;
use crate::health::Health;
use crate::id::{BootstrapId, ClientId, Incarnation, LogIndex, Lsn, NodeId, Peer, RequestId};
use crate::membership::{self, Membership};
use crate::payload::Payload;
use crate::placement::Placer;
use crate::raft::{self, Raft};
use crate::seed::{Seed, Stream};
use crate::time::Time;
use crate::wire::codec;

impl Node {
    /// Continues from what is durable; with nothing durable, starts for the first time. Cannot
    /// fail: the configuration is validated, and [`durable::wal::scan`](crate::durable::wal::scan)
    /// and [`Durable::state`] have judged the log. `last` is its last record, 0 when it is empty.
    ///
    /// # Panics
    /// When [`Durable::state`] is an error: it holds what the node promised.
    #[must_use]
    pub fn recover(
        config: ValidConfig,
        durable: Durable,
        last: Lsn,
        seed: &Seed,
        now: Time,
    ) -> Node {
        let me = Peer {
            node: config.node,
            boot: durable.boot.saturating_add(1),
        };
        // One seed serves all boots of a node without repeating itself.
        let seed = seed.part(me.boot);
        let address = config.address;
        let membership = begin_membership(me, &config, &seed);
        let state = match durable.state() {
            Ok(state) => state,
            Err(error) => panic!("a node cannot start from this: {error}"),
        };
        let level = state.level();
        let started_in = recovery::generation(&state, &durable.raft);
        let mut past = durable.raft;
        let new_log = begin_log(&config, &mut past, &seed);
        let raft = begin_raft(me, &config, past, &seed, now);
        let random = seed.stream(Stream::Control);
        let voters: BTreeSet<NodeId> = raft.voters().iter().collect();
        let links = Links::new(me.node, address, voters, seed.stream(Stream::Links));
        let gossip = Gossip::new(config.gossip.clone(), me, seed.stream(Stream::Gossip));
        let cluster = Cluster::of(now, me, &membership, &gossip, links.direct(), &raft, &state);
        let roles = config.roles.iter().map(|spec| spec.name.clone());
        let balance = Balance::new(roles.collect(), &cluster);
        let admission = Admission::new(me.node, &state);
        Node {
            me,
            now,
            recorded: false,
            new_log,
            started: false,
            membership,
            health: Health::new(config.health.clone(), me.node, links::MESH_MAX),
            gossip,
            control: Control::new(config.control.clone(), me.node, state, random),
            placement: Placer::new(
                config.roles.clone(),
                config.control.role_lease,
                config.voter_management.clone(),
                config.split_brain,
                raft.last_index(),
            ),
            has_restarted: raft.last_index() > LogIndex(0),
            raft,
            balance,
            links,
            duplicate_ids: DuplicateIds::default(),
            admission,
            faults: Faults::default(),
            is_disk_stalled: false,
            sync_began: None,
            gate: Gate::new(last),
            early: Vec::new(),
            joining: None,
            seeds: Vec::new(),
            leaving: None,
            transferring: None,
            reading: BTreeMap::new(),
            early_reads: Vec::new(),
            saving: None,
            backups: Vec::new(),
            started_in,
            recorded_bootstrap_id: durable.bootstrap_id,
            batch: Batch::default(),
            proposed: Proposed::default(),
            buffers: Buffers::default(),
            next_demotion_request: Some(Time::ZERO),
            other_deadline: None,
            out: Vec::new(),
            halted: config.levels.incompatibility_with(level),
            config,
        }
    }
}

/// With nothing durable, the log is a new one; what is to be recorded of that.
fn begin_log(config: &Config, past: &mut raft::Recovered, seed: &Seed) -> Option<raft::Record> {
    if config.bootstrap == Bootstrap::Static || !past.is_blank() {
        return None;
    }
    let id = seed.stream(Stream::LogId).word();
    past.apply(raft::Record::NewLog { id });
    Some(raft::Record::NewLog { id })
}

fn begin_membership(me: Peer, config: &Config, seed: &Seed) -> Membership {
    let myself = membership::Member {
        node: me.node,
        incarnation: Incarnation::of_boot(me.boot),
        state: membership::State::Alive,
        address: config.address,
        zone: config.zone.clone(),
        is_witness: config.witness,
        levels: config.levels,
    };
    let random = seed.stream(Stream::Membership);
    Membership::new(config.membership.clone(), myself, random)
}

fn begin_raft(me: Peer, config: &Config, durable: raft::Recovered, seed: &Seed, now: Time) -> Raft {
    let mut raft = Raft::recover(
        config.raft.clone(),
        me.node,
        config.voters.iter().copied().collect(),
        durable,
        seed.stream(Stream::Raft),
        now,
    );
    raft.set_bootstrap_entry(bootstrap_entry(config, seed));
    raft.fit_window_to_queue(config.transport.queue_bytes_max);
    raft.set_read_wait_max(config.control.proposal_timeout);
    raft.rebuild_by_itself(config.rebuild);
    if config.witness {
        let (node, is_witness) = (me.node, true);
        let witness = raft::Input::Witness { node, is_witness };
        // It only waits longer from now on.
        raft.step(now, witness, &mut Vec::new());
    }
    raft
}

/// The first entry of the log, if this node becomes the first leader.
fn bootstrap_entry(config: &Config, seed: &Seed) -> Payload {
    let envelope = control::Envelope {
        client: ClientId(0),
        request: RequestId(0),
        command: control::Command::Bootstrap {
            id: BootstrapId(seed.stream(Stream::LogId).word()),
            level: config.levels.max,
        },
    };
    Payload::from(codec::to_vec(&envelope))
}
