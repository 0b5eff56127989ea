//! The node: every subsystem composed into one machine.
//!
//! [`Node::step`] passes an [`Event`] to the subsystem that it concerns. `dispatch` passes the
//! outputs of that subsystem on to the others, until only [`Action`]s are left. `log` does that for
//! the control log.
//!
//! Four small protocols need several subsystems at once, so the node runs them itself: `admission`
//! adds and removes members, `duplicate_ids` decides between two processes with one id, `leave`
//! hands over the vote, and `machines` takes snapshots of the host's state machines.

/// Builds the `Cluster` view from the subsystems that own its data. A method would borrow all of
/// the node, and so also the subsystem that is stepped with the view.
macro_rules! cluster {
    ($node:expr) => {
        $crate::cluster::Cluster::of(
            $node.now,
            $node.me,
            &$node.membership,
            &$node.gossip,
            $node.links.direct(),
            &$node.raft,
            $node.control.state(),
        )
    };
}

pub mod access;
mod admission;
mod batch;
mod command;
pub mod config;
mod dispatch;
mod duplicate_ids;
mod faults;
mod leave;
mod links;
mod log;
mod machines;
mod view;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::SocketAddr;
use core::time::Duration;

pub use command::{Answer, Command, Quorum, Refusal, Status};
pub use config::{Bootstrap, Config, ConfigError, Key, Problem, VOTERS_MAX, ValidConfig};
pub use links::{Arrival, OUTBOX_MAX};
pub use machines::MachineWork;
pub use view::View;

use self::admission::Admission;
use self::batch::{Batch, Proposed};
use self::dispatch::{Buffers, Held, Work};
use self::duplicate_ids::DuplicateIds;
use self::faults::Faults;
use self::leave::Leave;
use self::links::Links;
use self::machines::{BACKUPS_MAX, Saving};
use crate::balance::{self, Balance, OFFER_KEY, Offer, Snapshot};
use crate::cluster::Cluster;
use crate::control::TransactionCommand::Resolve;
use crate::control::{self, Control};
use crate::durable::gate::Gate;
use crate::durable::{self, Durable, Record, recovery};
use crate::gossip::{self, Gossip, RESERVED_PREFIX, StateEntry};
use crate::health::{self, Health, Relay};
use crate::id::{
    BootstrapId, CLOCK_BOOT_MAX, ClientId, Generation, Incarnation, LinkId, LogIndex, Lsn, NodeId,
    Peer, RequestId, Ticket,
};
use crate::level::Incompatible;
use crate::membership::{self, Membership};
use crate::notice::Notice;
use crate::payload::Payload;
use crate::placement::{self, Placer, STALLED_KEY};
use crate::raft::{self, Raft};
use crate::seed::{Seed, Stream};
use crate::time::{Deadline, Time, Wake};
use crate::wire::{Message, codec};

/// The events that drive a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// Time has passed.
    Tick,
    /// A connection is authenticated and its hellos are exchanged.
    LinkUp(Arrival),
    /// A connection is gone, for whatever reason; also after a `Hangup`.
    LinkDown {
        /// The connection, as `LinkUp` named it.
        link: LinkId,
    },
    /// A `Dial` has failed.
    DialFailed {
        /// The address that the `Dial` named.
        address: SocketAddr,
        /// The connection was refused: no process listens there.
        is_refused: bool,
    },
    /// A message arrived.
    Received {
        /// The connection that it arrived on.
        link: LinkId,
        /// Decoded, but not checked yet.
        message: Message,
    },
    /// All records up to this one are durable.
    Persisted(Lsn),
    /// The disk has not confirmed anything for too long.
    DiskStalled,
    /// The host asks for something.
    Command {
        /// Identifies the answer.
        ticket: Ticket,
        /// The operation that the host asks for.
        command: Command,
    },
}

impl Event {
    /// Whether a step may start with the cached `other_deadline`: most such events concern only
    /// Raft and control. Code that passes one on to another subsystem clears the cache.
    fn is_replication(&self) -> bool {
        let is_proposal = |command: &Command| matches!(command, Command::Propose { .. });
        matches!(self, Event::Received { .. } | Event::Persisted(_))
            || matches!(self, Event::Command { command, .. } if is_proposal(command))
    }
}

/// An action that the driver must perform for a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// Send over a connection that is up. May be lost.
    Send {
        /// A connection that `LinkUp` has reported.
        link: LinkId,
        /// The other end, for the trace.
        to: NodeId,
        /// The driver encodes it with [`Message::encode`], and queues it by [`Message::priority`].
        message: Message,
    },
    /// Connect; ends in `LinkUp` or `DialFailed`.
    Dial {
        /// The address to connect to.
        address: SocketAddr,
        /// The node that must answer, if known.
        expected: Option<NodeId>,
    },
    /// Connect through another node, which forwards the bytes; ends in `LinkUp`. A failure causes
    /// no event.
    DialThrough {
        /// The node that forwards.
        relay: Relay,
        /// Where the relay listens.
        relay_address: SocketAddr,
        /// The node to connect to.
        node: NodeId,
        /// Where it listens.
        address: SocketAddr,
    },
    /// Close a connection; ends in `LinkDown`.
    Hangup {
        /// The connection to close.
        link: LinkId,
    },
    /// Let the host talk with the node at the other end, by
    /// [`Link::admit`](crate::transport::Link::admit). May be repeated.
    Admit {
        /// The connection whose other end is admitted.
        link: LinkId,
    },
    /// Append a record to the log and make it durable; ends in `Persisted`. Records come in order,
    /// and several may be made durable together. After a failure the node must be stopped for good.
    Persist {
        /// Its number in the log, which `Persisted` reports back.
        lsn: Lsn,
        /// The record, which [`Node::recover`] needs after a restart.
        record: Record,
    },
    /// Answer the host.
    Reply {
        /// The command's ticket.
        ticket: Ticket,
        /// The result of the command, or why it was refused.
        answer: Result<Answer, Refusal>,
    },
    /// Work for the state machines of the host.
    Machines(MachineWork),
    /// Replace the routing table.
    PublishRoutes(Arc<Snapshot>),
    /// Report an event to the host and its log. The node expects nothing back.
    Notify(Notice),
    /// Stop for good, as after a failure of the disk: this build does not know the feature level in
    /// force, and would misread what follows. The node ignores all further events.
    Halt(Incompatible),
}

impl Action {
    /// Sends over the given connection.
    fn send(link: LinkId, to: NodeId, message: Message) -> Action {
        Action::Send { link, to, message }
    }
}

/// The deadline of a subsystem, and the tick that it gets then.
type Timed = (fn(&Node) -> Option<Deadline>, fn() -> Work);

/// The subsystems with timers. Raft and control are not listed: their deadlines change with most
/// steps, so the node does not cache them.
#[rustfmt::skip]
const TIMED: &[Timed] = &[
    (|node| node.membership.deadline(), || Work::Membership(membership::Input::Tick)),
    (|node| node.gossip.deadline(), || Work::Gossip(gossip::Input::Tick)),
    (|node| node.health.deadline(), || Work::Health(health::Input::Tick)),
    (|node| node.placement.deadline(), || Work::Placement(placement::Input::Tick)),
];

/// A write that the driver has reported as stalled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Stall {
    first_reported: Time,
    /// The stall is published by gossip.
    is_published: bool,
}

/// The state machine of one cluster node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Node {
    config: ValidConfig,
    me: Peer,
    /// The latest moment seen: time never runs backwards, whatever the driver passes in.
    now: Time,
    /// Why the node has halted.
    halted: Option<Incompatible>,

    // The subsystems.
    membership: Membership,
    gossip: Gossip,
    health: Health,
    raft: Raft,
    control: Control,
    placement: Placer,
    balance: Balance,
    links: Links,

    // The start of this boot.
    /// The record of this boot is written. A node that starts halted sets it after `Halt`.
    recorded: bool,
    /// The `NewLog` record, until it is written together with the boot record.
    new_log: Option<raft::Record>,
    /// The boot record is durable, so the node may send.
    started: bool,
    /// This boot began with a log, so there may be members that it has not met.
    has_restarted: bool,
    /// The cluster's generation according to the log at the start. The control state has it only
    /// after the entry that began the generation is applied.
    started_in: Generation,
    /// The id in [`Record::BootstrapId`] at the start, before any entry is applied again.
    recorded_bootstrap_id: Option<BootstrapId>,

    // The log and its disk.
    batch: Batch,
    proposed: Proposed,
    /// A snapshot that waits for the state machines of the host.
    saving: Option<Saving>,
    /// While this node is rebuilding: when it requests its demotion next; `None` while an answer is
    /// pending.
    next_demotion_request: Option<Time>,
    /// Promises that wait until their records are durable.
    gate: Gate<Held>,
    /// When the sync began that Raft waits for.
    sync_began: Option<Time>,
    /// The disk has completed no write since it was reported as stalled.
    stall: Option<Stall>,
    /// A leader's log has contradicted an entry that is committed here.
    has_diverged: bool,

    // Admission of peers.
    admission: Admission,
    duplicate_ids: DuplicateIds,
    faults: Faults,
    /// The seeds of the latest join. Some of them answer only after it has ended.
    seeds: Vec<SocketAddr>,

    // Commands of the host that wait for their answers.
    /// Commands that came before the node had started.
    early: Vec<(Ticket, Command)>,
    /// The `Join` that is not answered yet.
    joining: Option<Ticket>,
    leaving: Option<Leave>,
    /// The `TransferLeadership` that is not answered yet.
    transferring: Option<Ticket>,
    /// Reads that wait to be confirmed, each with its register key, if any.
    reading: BTreeMap<Ticket, Option<String>>,
    /// Confirmed reads that wait until their read index is applied.
    early_reads: Vec<(Ticket, LogIndex)>,
    /// Backups that wait for a snapshot with this entry.
    backups: Vec<(Ticket, LogIndex)>,

    // Caches and scratch space.
    /// The result of `find_other_deadline`, which most steps do not change. `None` during a step
    /// that may change it.
    other_deadline: Option<Option<Deadline>>,
    buffers: Buffers,
    /// The caller's actions during a step; empty between steps.
    out: Vec<Action>,
}

impl Node {
    /// Recovers a node from its durable state; if that is empty, the node starts for the first
    /// time. Cannot fail: the configuration is validated, and [`durable::wal::scan`] and
    /// [`Durable::state`] have checked the log. `last` is the number of its last record, or 0 when
    /// it is empty.
    ///
    /// # Panics
    /// When [`Durable::state`] is an error. A node must not run without the state that holds its
    /// promises.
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
        let state = match durable.state() {
            Ok(state) => state,
            Err(error) => panic!("cannot recover a node from its durable state: {error}"),
        };
        let membership = begin_membership(me, &config, &state, &seed, now);
        let level = state.level();
        let started_in = recovery::generation(&state, &durable.raft);
        let mut past = durable.raft;
        let new_log = begin_log(&config, &mut past, &seed);
        let raft = begin_raft(me, &config, past, &seed, now);
        let random = seed.stream(Stream::Control);
        let probe_timeout = config.membership.probe_timeout;
        let links = Links::new(me.node, address, probe_timeout, seed.stream(Stream::Links));
        let gossip = Gossip::new(config.gossip.clone(), me, seed.stream(Stream::Gossip));
        let cluster = Cluster::of(now, me, &membership, &gossip, links.direct(), &raft, &state);
        let roles = config.roles.iter().map(|spec| spec.name.clone());
        let balance = Balance::new(roles.collect(), &cluster);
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
            admission: Admission::default(),
            faults: Faults::default(),
            stall: None,
            has_diverged: false,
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

    /// Handles one event. It never fails, never panics on a peer's input, and appends to `actions`.
    pub fn step(&mut self, now: Time, event: Event, actions: &mut Vec<Action>) {
        self.now = self.now.max(now);
        core::mem::swap(&mut self.out, actions);
        self.on_event(event);
        self.buffers.placed_at = None;
        core::mem::swap(&mut self.out, actions);
    }

    fn on_event(&mut self, event: Event) {
        if let Some(incompatible) = self.halted {
            // The node started from a feature level that this build does not know. Report that
            // once.
            if !core::mem::replace(&mut self.recorded, true) {
                self.out.push(Action::Halt(incompatible));
            }
            return;
        }
        if !self.recorded {
            self.record_start();
        }
        if !event.is_replication() {
            self.other_deadline = None;
        }
        match event {
            Event::Tick => {
                self.note_lateness();
                self.on_tick();
            }
            Event::LinkUp(arrival) => self.on_arrival(arrival),
            Event::LinkDown { link } => {
                self.on_held_connection_closed(link);
                self.dispatch(Work::Links(links::Input::Down { link }));
            }
            Event::DialFailed {
                address,
                is_refused,
            } => {
                let failed = links::Input::DialFailed {
                    address,
                    is_refused,
                };
                self.dispatch(Work::Links(failed));
                self.dispatch(Work::Health(health::Input::DialFailed(address)));
                self.on_dial_ended(address, None);
            }
            Event::Received { link, message } => self.on_received(link, message),
            Event::Persisted(lsn) => {
                if self.stall.take().is_some_and(|it| it.is_published) {
                    self.publish_stall(false);
                }
                self.gate.persisted(lsn);
                self.measure_sync();
                self.dispatch(Work::Release);
                if self.started {
                    self.run_early();
                }
            }
            Event::DiskStalled => self.on_disk_stalled(),
            Event::Command { ticket, command } if self.started => self.on_command(ticket, command),
            Event::Command { ticket, command } => self.early.push((ticket, command)),
        }
        self.poll_leave();
        self.poll_backups();
        if self.other_deadline.is_none() {
            self.other_deadline = Some(self.find_other_deadline());
        }
    }

    /// Tells Raft of a sync that took long enough to matter for elections.
    fn measure_sync(&mut self) {
        let next = (self.gate.durable() < self.gate.written()).then_some(self.now);
        if let Some(began) = core::mem::replace(&mut self.sync_began, next)
            && let took = self.now.since(began)
            && took > self.config.raft.election_timeout_min / 2
        {
            self.dispatch(Work::Raft(raft::Input::SlowSync(took)));
        }
    }

    /// A write has not ended. Leadership, roles and sessions avoid this node from the first report
    /// after half an election timeout: an operator whose disks are always slow raises that.
    fn on_disk_stalled(&mut self) {
        self.notify(Notice::DiskStalled);
        let stall = self.stall.get_or_insert(Stall {
            first_reported: self.now,
            is_published: false,
        });
        let lasted = self.now.since(stall.first_reported) + durable::STALL_TIMEOUT;
        let is_long = lasted >= self.config.raft.election_timeout_min / 2;
        // Until the record of this boot is durable, the next boot may get the same number.
        if is_long && self.started {
            stall.is_published = true;
            self.publish_stall(true);
        }
        self.dispatch(Work::Raft(raft::Input::SlowSync(durable::STALL_TIMEOUT)));
        if is_long {
            self.dispatch(Work::Raft(raft::Input::DiskStalled));
        }
    }

    /// Publishes whether the disk stalls, so that a leader places roles and sessions elsewhere.
    fn publish_stall(&mut self, stalls: bool) {
        // The write starts a timer of gossip.
        self.other_deadline = None;
        let value = stalls.then(Payload::default);
        let now = self.now;
        self.write_state(|gossip, out| gossip.write(now, STALLED_KEY.into(), value, out));
    }

    /// Persists what must be durable before this node sends anything.
    fn record_start(&mut self) {
        self.recorded = true;
        self.persist(Record::Boot { boot: self.me.boot });
        if let Some(new_log) = self.new_log.take() {
            self.persist(Record::Raft(new_log));
        }
        self.gate.hold(Held::Start);
        if let Some(Ok(begun)) = self.raft.snapshot().map(durable::read) {
            self.restore_machines(begun.state.applied(), begun.machines);
        }
    }

    /// Membership adopts a later boot of this node if the others remember one, as after a start
    /// with a wrong clock. Roles and sessions then go to a boot that does not run. This persists
    /// the adopted boot, so that the next start takes a higher one. It skips boots far beyond
    /// `CLOCK_BOOT_MAX`, which only many lies add up to: the next start corrects those.
    fn record_boot_after(&mut self, before: u64) {
        let boot = self.membership.incarnation().boot();
        if before < boot && boot <= CLOCK_BOOT_MAX + u64::from(u32::MAX) {
            self.persist(Record::Boot { boot });
        }
    }

    /// The latest time at which to step the node with [`Event::Tick`]. While a batch of writes can
    /// go into the log, that is at once: tick as soon as no other event is ready.
    #[must_use]
    pub fn deadline(&self) -> Option<Deadline> {
        if !self.recorded {
            return Some(Deadline {
                at: self.now,
                why: Wake::Start,
            });
        }
        if !self.started || self.halted.is_some() {
            return None;
        }
        let consensus = Deadline::earliest(self.raft.deadline(), self.control.deadline());
        let own = Deadline::earliest(self.leave_deadline(), self.batch_deadline());
        let others = (self.other_deadline).unwrap_or_else(|| self.find_other_deadline());
        debug_assert_eq!(others, self.find_other_deadline());
        Deadline::earliest(Deadline::earliest(consensus, own), others)
    }

    fn batch_deadline(&self) -> Option<Deadline> {
        let is_free = |_: &Deadline| !self.batch.is_blocked(&self.proposed, &self.raft);
        self.batch.deadline().filter(is_free)
    }

    /// The first deadline of the subsystems that replication does not step.
    fn find_other_deadline(&self) -> Option<Deadline> {
        let timed = TIMED.iter().map(|(deadline, _)| deadline(self));
        timed.fold(self.admission.deadline(), Deadline::earliest)
    }

    /// Read-only getters.
    #[must_use]
    pub fn view(&self) -> View<'_> {
        View { node: self }
    }

    /// Reports to health how late the earliest due timer is. Batched writes and reads are due at
    /// once, so their deadlines do not measure lateness.
    fn note_lateness(&mut self) {
        let due = self.deadline().filter(|due| due.at <= self.now);
        let due = due.filter(|due| due.why != Wake::Read && self.batch_deadline().is_none());
        if let Some(due) = due {
            self.health.on_late(self.now, self.now.since(due.at));
        }
    }

    fn on_tick(&mut self) {
        if !self.started {
            return;
        }
        let now = self.now;
        let due = |deadline: Option<Deadline>| deadline.is_some_and(|d| d.at <= now);
        if due(self.raft.deadline()) {
            self.dispatch(Work::Raft(raft::Input::Tick));
        }
        // Before placement, whose retry is dropped while control holds the earlier proposal.
        if due(self.control.deadline()) {
            self.dispatch_control(control::Input::Tick);
        }
        for (deadline, tick) in TIMED {
            if due(deadline(self)) {
                self.dispatch(tick());
            }
        }
        self.on_adding_timer();
        self.ask_about_admissions();
        if self.batch_deadline().is_some()
            && let Some(proposals) = self.batch.take()
        {
            self.dispatch(Work::Raft(proposals));
        }
    }

    fn on_received(&mut self, link: LinkId, message: Message) {
        if self.buffer_if_held(link, &message) {
            return;
        }
        // The sender is known from the connection, never from the message.
        let Some(from) = self.links.node(link) else {
            return;
        };
        if self.links.has_previous(from) {
            self.dispatch(Work::Links(links::Input::Used { node: from, link }));
        }
        if self.links.is_detour(link)
            && let Some(broken) = self.links.active(from)
        {
            // The other node has lost the direct connection, or it would use that.
            self.close_link(broken);
        }
        if !matches!(message, Message::Membership(_)) && !self.is_admitted(from) {
            // The sender's join may still be in flight, so report this only if it lasts.
            let lasts = self.config.membership.probe_interval;
            return self.report(Notice::NotAdmitted { node: from }, lasts);
        }
        let work = match message {
            Message::Membership(message) => {
                Work::Membership(membership::Input::Received { from, message })
            }
            Message::Raft(message) => {
                return self.dispatch_raft(raft::Input::Received { from, message });
            }
            Message::Control(control::Message::AdmissionQuery(query)) => {
                return self.on_admission_query(link, from, query);
            }
            Message::Control(control::Message::AdmissionInfo(info)) => {
                return self.on_admission_info(from, &info);
            }
            Message::Control(message) => {
                return self.dispatch_control(control::Input::Received { from, message });
            }
            Message::Gossip(message) => Work::Gossip(gossip::Input::Received { from, message }),
        };
        self.dispatch(work);
    }

    /// Hangs up, and stops using the connection before the driver reports that it is down.
    fn close_link(&mut self, link: LinkId) {
        self.out.push(Action::Hangup { link });
        self.dispatch(Work::Links(links::Input::Down { link }));
    }

    /// The next connection for a loop that closes all those with `node`. A halted node changes
    /// nothing, so the connection would stay, and the loop would not end.
    fn link_to_close(&self, node: NodeId) -> Option<LinkId> {
        self.links.active(node).filter(|_| self.halted.is_none())
    }

    fn run_early(&mut self) {
        for (ticket, command) in core::mem::take(&mut self.early) {
            self.other_deadline = None;
            self.on_command(ticket, command);
        }
    }

    fn on_command(&mut self, ticket: Ticket, command: Command) {
        let now = self.now;
        let answer = match command {
            _ if self.is_refused_by_leave(&command) => Err(Refusal::Left),
            Command::Join { seeds } if self.joining.is_none() => {
                self.joining = Some(ticket);
                self.seeds.clone_from(&seeds);
                // Gossip has stopped if the node has left before.
                self.dispatch(Work::Gossip(gossip::Input::Started));
                self.dispatch(Work::Membership(membership::Input::Join { seeds }));
                return self.cancel_leave();
            }
            Command::Leave if self.leaving.is_none() => return self.on_leave(ticket),
            Command::TransferLeadership { to } if self.transferring.is_none() => {
                self.transferring = Some(ticket);
                return self.dispatch(Work::Raft(raft::Input::Transfer { to }));
            }
            Command::Join { .. } | Command::Leave | Command::TransferLeadership { .. } => {
                Err(Refusal::Pending)
            }
            Command::Propose {
                request,
                mut command,
            } => match command.check() {
                Ok(()) => {
                    if let control::Command::Transactions(Resolve { closes, .. }) = &mut command {
                        // The leader would refuse it from any other node, and report that node.
                        *closes &= self.raft.voters().contains(self.config.node);
                    } else if let control::Command::Sessions(command) = &mut command {
                        command.shorten(self.config.raft.uncommitted_bytes_max);
                    }
                    let propose = control::Input::Propose {
                        ticket,
                        request,
                        command,
                    };
                    return self.dispatch_control(propose);
                }
                Err(refused) => Err(Refusal::Invalid(refused)),
            },
            Command::Discovered { source, addresses } => {
                let found = membership::Input::Discovered { source, addresses };
                self.dispatch(Work::Membership(found));
                Ok(Answer::Noted)
            }
            Command::Measured(links) => {
                self.dispatch(Work::Health(health::Input::Measured(links)));
                Ok(Answer::Noted)
            }
            Command::AddNode { node, address } => return self.on_add_node(ticket, node, address),
            Command::Members => Ok(Answer::Members(self.membership.members().collect())),
            Command::Status => Ok(Answer::Status(self.view().status().into())),
            Command::SetState { key, value } => self
                .write_state(|gossip, out| gossip.set(now, key, value, out))
                .map_err(Refusal::State)
                .map(|version| Answer::StateSet { version }),
            Command::DeleteState { key } => self
                .write_state(|gossip, out| gossip.delete(now, key, out))
                .map_err(Refusal::State)
                .map(|existed| Answer::StateDeleted { existed }),
            Command::Offer(change) => self
                .change_offer(change)
                .map(|version| Answer::StateSet { version }),
            Command::ReadState { of, prefix } => Ok(Answer::State(self.read_state(of, &prefix))),
            Command::ReadLatest { key } => return self.on_read_latest(ticket, Some(key)),
            Command::ConfirmRead => return self.on_read_latest(ticket, None),
            Command::MachineSaved {
                machine,
                index,
                part,
                is_last,
            } => self.on_machine_saved(&machine, index, &part, is_last),
            Command::Backup { offset: 0 } => {
                if self.backups.len() < BACKUPS_MAX {
                    return self.backups.push((ticket, self.control.state().applied()));
                }
                Err(Refusal::Busy)
            }
            Command::Backup { offset } => self.backup_part(offset).ok_or(Refusal::Unknown),
            Command::Role { role } => Ok(Answer::Role(self.control.state().role(&role))),
            Command::Read { key } => Ok(Answer::Register(
                self.control.state().register(&key).cloned(),
            )),
        };
        self.reply(ticket, answer);
    }

    /// Changes this node's offer for load distribution, and publishes it by gossip.
    fn change_offer(&mut self, change: balance::Change) -> Result<u64, Refusal> {
        let published = self.gossip.value(self.me, OFFER_KEY);
        let mut offer = published.map_or_default(|bytes| Offer::decode(bytes));
        offer.apply(change);
        let offer = offer.encode().map_err(Refusal::State)?;
        let (now, key) = (self.now, OFFER_KEY.into());
        Ok(self.write_state(|gossip, out| gossip.write(now, key, Some(offer), out)))
    }

    /// The gossip entries of one node or of all, without the reserved keys.
    fn read_state(&self, of: Option<NodeId>, prefix: &str) -> Vec<StateEntry> {
        let entries = self.gossip.entries(of, prefix);
        let of_hosts = entries.filter(|entry| !entry.key.starts_with(RESERVED_PREFIX));
        of_hosts.collect()
    }

    /// Appends a record to the log. Promises made from now on wait until it is durable.
    fn persist(&mut self, record: Record) {
        let lsn = self.gate.write();
        self.out.push(Action::Persist { lsn, record });
    }

    /// Sends over the given connection, without a dial or an outbox.
    fn send_over(&mut self, link: LinkId, to: NodeId, message: Message) {
        self.out.push(Action::send(link, to, message));
    }

    fn reply(&mut self, ticket: Ticket, answer: Result<Answer, Refusal>) {
        self.out.push(Action::Reply { ticket, answer });
    }

    fn notify(&mut self, notice: Notice) {
        self.out.push(Action::Notify(notice));
    }

    /// Counts a peer's fault, and reports it unless it was reported recently.
    fn report(&mut self, notice: Notice, lasts: Duration) {
        if self.faults.is_due(self.now, &notice, lasts) {
            self.notify(notice);
        }
    }
}

/// Begins a new log if nothing is durable, and returns the record that says so.
fn begin_log(config: &Config, past: &mut raft::Recovered, seed: &Seed) -> Option<raft::Record> {
    if config.bootstrap == Bootstrap::Static || !past.is_blank() {
        return None;
    }
    let id = seed.stream(Stream::LogId).word();
    past.apply(raft::Record::NewLog { id });
    Some(raft::Record::NewLog { id })
}

fn begin_membership(
    me: Peer,
    config: &Config,
    state: &control::State,
    seed: &Seed,
    now: Time,
) -> Membership {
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
    let mut membership = Membership::new(config.membership.clone(), myself, random);
    // A removal of this node in its snapshot is not reported again: the node may have been added
    // since, and otherwise the members tell it when they reject it.
    if let Some(at) = state.removed().get(&me.node) {
        let known = membership::Input::Removed([(me.node, *at)].into());
        membership.step(now, known, &mut Vec::new());
    }
    membership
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
        // This only lengthens the election delay, so there are no outputs to handle.
        raft.step(now, raft::Input::Witness, &BTreeSet::new(), &mut Vec::new());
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
