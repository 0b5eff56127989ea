//! Gossip as a whole: some nodes and a queue of messages between them.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::ToString;
use alloc::vec;
use core::assert_matches;

use super::*;
use crate::membership::testing;
use crate::seed::{Seed, Stream};
use crate::wire::codec;

/// The longest time between two digests of a node.
const ROUND: Duration = Duration::from_millis(7_500);

fn config() -> Config {
    Config {
        digest_interval: Duration::from_secs(5),
        announce_interval: Duration::from_millis(200),
        departed_retention: Duration::from_secs(60),
        ..Config::LAN
    }
}

fn peer(node: u64, boot: u64) -> Peer {
    let node = NodeId(node);
    Peer { node, boot }
}

fn value(text: &str) -> Payload {
    Payload::copy_from(text.as_bytes())
}

/// The whole state of an owner with one key.
fn update(owner: Peer, version: u64, key: &str, text: &str) -> Update {
    let value = Some(value(text));
    let state = NodeState {
        owner,
        version,
        watermark: 0,
        entries: [(key.into(), Entry { version, value })].into(),
    };
    Update { since: 0, state }
}

fn updates(updates: Vec<Update>) -> Message {
    let more = false;
    Message::Updates(Updates { updates, more })
}

/// Bytes of a message on the wire, without its frame.
fn length(message: &Message) -> usize {
    let mut bytes = Vec::new();
    match message {
        Message::Digest(message) => codec::encode(message, &mut bytes),
        Message::PartHashes(message) => codec::encode(message, &mut bytes),
        Message::Summary(message) => codec::encode(message, &mut bytes),
        Message::Updates(message) => codec::encode(message, &mut bytes),
    }
    bytes.len()
}

fn joined(peer: Peer) -> Input {
    Input::Member(testing::joined(peer))
}

fn gone(peer: Peer) -> Input {
    Input::Member(testing::died(peer))
}

impl Gossip {
    /// Puts a key into the state of a node, for the tests of other subsystems.
    pub(crate) fn set_entry(&mut self, owner: Peer, key: String, value: Payload) {
        let new = || Arc::new(NodeState::new(owner));
        let state = self.states.get_or_insert_with(owner.node, new);
        self.bytes -= state.bytes();
        Arc::make_mut(state).write(key, Some(value));
        self.bytes += state.bytes();
    }
}

/// Nodes that receive each other's messages at once, unless cut.
#[derive(Default)]
struct Cluster {
    now: Time,
    nodes: BTreeMap<NodeId, (Gossip, Membership)>,
    queue: VecDeque<(NodeId, NodeId, Message)>,
    events: Vec<(NodeId, StateEvent)>,
    faults: Vec<(NodeId, NodeId, PeerFault)>,
    cut: Vec<(NodeId, NodeId)>,
    /// Messages and bytes so far.
    sent: (u64, usize),
}

impl Cluster {
    fn of(count: u64) -> Cluster {
        let mut cluster = Cluster::default();
        (1..=count).for_each(|node| cluster.join(peer(node, 1)));
        cluster
    }

    /// From now on all are connected.
    fn connect(&mut self) {
        let all = self.nodes.values_mut();
        all.for_each(|(_, members)| testing::connect_all(members));
    }

    /// A node starts and becomes a live member everywhere.
    fn join(&mut self, me: Peer) {
        let others: Vec<Peer> = self.nodes.values().map(|(node, _)| node.me).collect();
        let seed = Seed::from_number(me.node.0).part(me.boot);
        let gossip = Gossip::new(config(), me, seed.stream(Stream::Gossip));
        self.nodes.insert(me.node, (gossip, testing::alone(me)));
        self.input(me.node, Input::Started);
        for other in others.into_iter().filter(|other| other.node != me.node) {
            self.input(me.node, joined(other));
            self.input(other.node, joined(me));
        }
    }

    fn gossip(&self, node: u64) -> &Gossip {
        &self.nodes[&NodeId(node)].0
    }

    fn input(&mut self, node: NodeId, input: Input) {
        let (mut out, now) = (Vec::new(), self.now);
        let (gossip, members) = self.nodes.get_mut(&node).unwrap();
        if let Input::Member(event) = &input {
            testing::apply(members, node, event);
        }
        gossip.step(now, input, members, &mut out);
        self.take(node, out);
    }

    fn receive(&mut self, node: u64, from: u64, message: Message) {
        let from = NodeId(from);
        self.input(NodeId(node), Input::Received { from, message });
    }

    fn everyone(&mut self, input: &Input) {
        let nodes: Vec<NodeId> = self.nodes.keys().copied().collect();
        nodes
            .into_iter()
            .for_each(|node| self.input(node, input.clone()));
    }

    fn take(&mut self, node: NodeId, out: Vec<Output>) {
        for output in out {
            match output {
                Output::Send { to, message } => {
                    self.sent = (self.sent.0 + 1, self.sent.1 + length(&message));
                    self.queue.push_back((node, to, message));
                }
                Output::Event(event) => self.events.push((node, event)),
                Output::PeerFault { from, fault } => self.faults.push((node, from, fault)),
            }
        }
    }

    fn set(&mut self, node: u64, key: &str, text: &str) -> Result<u64, StateRefused> {
        let (mut out, now) = (Vec::new(), self.now);
        let (gossip, _) = self.nodes.get_mut(&NodeId(node)).unwrap();
        let set = gossip.set(now, key.into(), value(text), &mut out);
        self.take(NodeId(node), out);
        set
    }

    fn delete(&mut self, node: u64, key: &str) -> Result<bool, StateRefused> {
        let (mut out, now) = (Vec::new(), self.now);
        let (gossip, _) = self.nodes.get_mut(&NodeId(node)).unwrap();
        let deleted = gossip.delete(now, key.into(), &mut out);
        self.take(NodeId(node), out);
        deleted
    }

    fn settle(&mut self) {
        while let Some((from, to, message)) = self.queue.pop_front() {
            let is_cut = self.cut.contains(&(from, to)) || self.cut.contains(&(to, from));
            if !is_cut && self.nodes.contains_key(&to) {
                self.input(to, Input::Received { from, message });
            }
        }
    }

    fn run(&mut self, span: Duration) {
        let end = self.now + span;
        self.settle();
        loop {
            let deadlines = self.nodes.values().filter_map(|(node, _)| node.deadline());
            let Some(next) = deadlines.map(|d| d.at).min().filter(|at| *at <= end) else {
                break;
            };
            self.now = self.now.max(next);
            self.everyone(&Input::Tick);
            self.settle();
        }
        self.now = end;
    }

    fn read(&self, at: u64, of: u64, key: &str) -> Option<String> {
        let mut entries = self.gossip(at).entries(Some(NodeId(of)), key);
        let entry = entries.find(|entry| entry.key == key)?;
        Some(String::from_utf8(entry.value.to_vec()).unwrap())
    }

    /// Whether all nodes hold the same states, not only the same versions.
    fn agrees(&self) -> bool {
        let mut all = self.nodes.values().map(|(node, _)| node);
        let first = all.next().unwrap();
        all.all(|node| node.digest() == first.digest() && node.states().eq(first.states()))
    }
}

#[test]
fn an_announced_write_reaches_every_node() {
    let mut cluster = Cluster::of(20);
    cluster.run(ROUND);
    assert_eq!(cluster.set(3, "load", "high"), Ok(1));
    assert_eq!(cluster.set(3, "load", "high"), Ok(1), "nothing is written");
    cluster.run(Duration::from_secs(2));
    for node in 1..=20 {
        let read = cluster.read(node, 3, "load");
        assert_eq!(read, Some("high".into()), "at {node}");
    }
    assert_eq!(cluster.delete(3, "load"), Ok(true));
    assert_eq!(cluster.delete(3, "load"), Ok(false));
    cluster.run(Duration::from_secs(2));
    assert!((1..=20).all(|node| cluster.read(node, 3, "load").is_none()));
    assert!(cluster.agrees());
    let at_7 = cluster.events.iter().filter(|(node, _)| *node == NodeId(7));
    let seen: Vec<(u64, bool)> = at_7
        .map(|(_, event)| match event {
            StateEvent::Changed { version, value, .. } => (*version, value.is_some()),
            StateEvent::Forgotten { .. } => panic!("no node left"),
        })
        .collect();
    assert_eq!(seen, [(1, true), (2, false)]);
}

#[test]
fn changes_of_one_update_are_reported_in_the_order_of_their_versions() {
    let mut cluster = Cluster::of(2);
    cluster.cut.push((NodeId(1), NodeId(2)));
    assert_eq!(cluster.set(1, "shard", "data"), Ok(1));
    assert_eq!(cluster.set(1, "ready", "yes"), Ok(2));
    cluster.cut.clear();
    cluster.run(ROUND);
    let versions = cluster.events.iter().filter_map(|it| match it {
        (NodeId(2), StateEvent::Changed { version, .. }) => Some(*version),
        _ => None,
    });
    assert_eq!(Vec::from_iter(versions), [1, 2]);
}

#[test]
fn an_idle_exchange_is_one_message_of_eight_bytes() {
    for count in [4, 64] {
        let mut cluster = Cluster::of(count);
        for node in 1..=count {
            (0..10).for_each(|key| drop(cluster.set(node, &format!("key-{key}"), "some value")));
        }
        cluster.run(Duration::from_secs(60));
        assert!(cluster.agrees());
        let digests = |cluster: &Cluster| -> u64 {
            let nodes = cluster.nodes.values();
            nodes.map(|(node, _)| node.stats().state_digests_sent).sum()
        };
        let before = digests(&cluster);
        cluster.sent = (0, 0);
        cluster.run(Duration::from_secs(100));
        let digests = digests(&cluster) - before;
        assert!(digests >= count * 10, "{digests} digests");
        assert_eq!(cluster.sent, (digests, digests as usize * 8));
    }
}

#[test]
fn sync_traffic_grows_only_with_the_difference() {
    let mut cluster = Cluster::of(2);
    for owner in (3..=1_000).map(|node| peer(node, 1)) {
        for node in [1, 2] {
            cluster.input(NodeId(node), joined(owner));
            cluster.receive(node, 3, updates(vec![update(owner, 1, "zone", "eu-1")]));
        }
    }
    assert!(cluster.agrees());
    let newer = update(peer(500, 1), 2, "zone", "eu-2");
    cluster.receive(1, 500, updates(vec![newer]));
    assert!(!cluster.agrees());
    cluster.queue.clear();
    cluster.sent = (0, 0);
    let root = cluster.gossip(1).digest();
    cluster.receive(2, 1, Message::Digest(Digest { root }));
    cluster.settle();
    assert!(cluster.agrees());
    // Hashes, the versions in one part, the request of node 2, and the update.
    let (messages, bytes) = cluster.sent;
    assert!(
        messages == 4 && bytes <= 1_400,
        "{messages} messages, {bytes} bytes"
    );
}

#[test]
fn a_joining_node_catches_up_within_a_period() {
    let mut cluster = Cluster::of(30);
    let long = "x".repeat(1_000);
    for node in 1..=30 {
        (0..12).for_each(|key| drop(cluster.set(node, &format!("key-{key}"), &long)));
    }
    cluster.run(Duration::from_secs(60));
    cluster.join(peer(31, 1));
    cluster.run(Duration::from_secs(3));
    assert!(cluster.agrees());
    assert_eq!(cluster.gossip(31).entries(None, "").count(), 360);
}

#[test]
fn joining_node_has_the_state_of_a_peer_one_round_trip_after_they_connect() {
    let mut cluster = Cluster::of(2);
    cluster.set(1, "tables", "orders").unwrap();
    cluster.run(Duration::from_secs(60));
    cluster.join(peer(3, 1));
    cluster.input(NodeId(3), Input::Connected(NodeId(1)));
    cluster.settle();
    assert_eq!(
        cluster.gossip(3).value(peer(1, 1), "tables"),
        Some(&value("orders"))
    );
}

#[test]
fn two_halves_agree_within_a_few_rounds_after_a_partition() {
    let mut cluster = Cluster::of(10);
    (1..=10).for_each(|node| drop(cluster.set(node, "k", "old")));
    cluster.run(ROUND);
    let pairs = (1..=5).flat_map(|a| (6..=10).map(move |b| (a, b)));
    for (a, b) in pairs.clone() {
        cluster.input(NodeId(a), gone(peer(b, 1)));
        cluster.input(NodeId(b), gone(peer(a, 1)));
        cluster.cut.push((NodeId(a), NodeId(b)));
    }
    cluster.set(2, "k", "new").unwrap();
    cluster.delete(7, "k").unwrap();
    cluster.run(Duration::from_secs(30));
    assert_eq!(cluster.read(9, 2, "k"), Some("old".into()), "still kept");
    cluster.run(Duration::from_secs(60));
    assert_eq!(cluster.read(9, 2, "k"), None, "forgotten");
    cluster.cut.clear();
    for (a, b) in pairs {
        cluster.input(NodeId(a), joined(peer(b, 1)));
        cluster.input(NodeId(b), joined(peer(a, 1)));
    }
    cluster.run(ROUND * 3);
    assert!(cluster.agrees());
    assert_eq!(cluster.read(9, 2, "k"), Some("new".into()));
    assert_eq!(cluster.read(1, 7, "k"), None);
}

#[test]
fn a_busy_writer_does_not_starve_the_states_of_others() {
    let mut cluster = Cluster::of(8);
    (2..=8).for_each(|node| drop(cluster.set(node, "old", "v")));
    cluster.run(Duration::from_secs(30));
    cluster.join(peer(9, 1));
    let long = "x".repeat(1_500);
    for turn in 0..40 {
        for key in 0..10 {
            let text = format!("{turn} {long}");
            cluster.set(1, &format!("hot-{key}"), &text).unwrap();
        }
        cluster.run(Duration::from_millis(250));
    }
    for node in 2..=8 {
        assert!(cluster.read(9, node, "old").is_some(), "of {node}");
    }
}

#[test]
fn a_new_boot_begins_with_nothing() {
    let mut cluster = Cluster::of(5);
    cluster.set(2, "k", "first boot").unwrap();
    cluster.run(ROUND);
    let owner = peer(2, 1);
    for node in [1, 3, 4, 5] {
        cluster.input(NodeId(node), gone(owner));
    }
    cluster.join(peer(2, 2));
    assert!((1..=5).all(|node| cluster.read(node, 2, "k").is_none()));
    let forgotten = StateEvent::Forgotten { owner };
    assert!(cluster.events.contains(&(NodeId(4), forgotten)));
    // An update of the first boot that is still on its way.
    cluster.receive(1, 3, updates(vec![update(owner, 9, "k", "late")]));
    assert_eq!(cluster.read(1, 2, "k"), None);
    assert_eq!(cluster.set(2, "k", "second boot"), Ok(1));
    cluster.run(ROUND);
    assert_eq!(cluster.read(5, 2, "k"), Some("second boot".into()));
    assert!(cluster.agrees());
}

#[test]
fn running_total_of_bytes_equals_the_sum_of_all_states() {
    let mut cluster = Cluster::of(3);
    let changes: [fn(&mut Cluster); 6] = [
        |it| (1..=3).for_each(|node| assert!(it.set(node, "k", "a long value").is_ok())),
        |it| assert!(it.set(1, "k", "short").is_ok()),
        |it| assert_eq!(it.delete(1, "k"), Ok(true)),
        |it| it.join(peer(2, 2)),
        |it| {
            it.nodes.remove(&NodeId(3));
            it.everyone(&gone(peer(3, 1)));
        },
        |it| it.run(config().departed_retention),
    ];
    for change in changes {
        change(&mut cluster);
        cluster.run(ROUND);
        for (gossip, _) in cluster.nodes.values() {
            let sum: usize = gossip.states.values().map(|state| state.bytes()).sum();
            assert_eq!(gossip.bytes(), sum);
        }
    }
}

#[test]
fn the_state_of_a_dead_node_is_kept_for_the_retention_time() {
    let mut cluster = Cluster::of(3);
    cluster.set(3, "k", "v").unwrap();
    cluster.run(ROUND);
    cluster.nodes.remove(&NodeId(3));
    let owner = peer(3, 1);
    cluster.everyone(&gone(owner));
    assert_eq!(cluster.gossip(1).digest(), 0, "digests cover live nodes");
    let entry = cluster.gossip(1).entries(Some(NodeId(3)), "").next();
    assert!(!entry.unwrap().is_live);
    cluster.run(Duration::from_secs(59));
    assert!(cluster.read(1, 3, "k").is_some());
    cluster.run(Duration::from_secs(2));
    assert!(cluster.read(1, 3, "k").is_none());
    assert_eq!(cluster.gossip(1).bytes(), 0);
    let forgotten = StateEvent::Forgotten { owner };
    assert!(cluster.events.contains(&(NodeId(1), forgotten)));
}

#[test]
fn a_member_that_returns_in_time_keeps_its_state() {
    let mut cluster = Cluster::of(3);
    cluster.set(3, "k", "v").unwrap();
    cluster.run(ROUND);
    let digest = cluster.gossip(1).digest();
    cluster.events.clear();
    cluster.input(NodeId(1), gone(peer(3, 1)));
    cluster.input(NodeId(1), joined(peer(3, 1)));
    assert_eq!(cluster.gossip(1).digest(), digest);
    assert_eq!(cluster.events, []);
}

#[test]
fn a_deleted_key_stays_deleted_after_its_tombstone_is_dropped() {
    let mut cluster = Cluster::of(4);
    cluster.set(1, "stays", "here").unwrap();
    cluster.set(1, "key-0", "v").unwrap();
    cluster.run(ROUND);
    assert!(cluster.read(4, 1, "key-0").is_some());
    cluster.cut = (1..=3).map(|node| (NodeId(node), NodeId(4))).collect();
    for key in 0..=TOMBSTONES_MAX {
        cluster.set(1, &format!("key-{key}"), "v").unwrap();
        cluster.delete(1, &format!("key-{key}")).unwrap();
    }
    cluster.run(ROUND);
    let (_, own) = cluster.gossip(1).states().next().unwrap();
    assert!(own.watermark > 0 && !own.entries.contains_key("key-0"));
    cluster.cut.clear();
    cluster.run(ROUND * 2);
    assert!(cluster.agrees());
    for node in 1..=4 {
        let left = cluster.gossip(node).entries(None, "");
        let left: Vec<String> = left.map(|entry| entry.key).collect();
        assert_eq!(left, ["stays"], "at {node}");
    }
}

#[test]
fn a_node_that_leaves_is_silent_until_it_returns() {
    let mut cluster = Cluster::of(2);
    cluster.run(ROUND);
    cluster.input(NodeId(1), Input::Leaving);
    cluster.set(1, "k", "v").unwrap();
    cluster.sent = (0, 0);
    cluster.receive(1, 2, Message::Digest(Digest { root: 1 }));
    cluster.input(NodeId(1), Input::Tick);
    assert_eq!((cluster.sent.0, cluster.gossip(1).deadline()), (0, None));
    cluster.input(NodeId(1), Input::Started);
    cluster.run(ROUND);
    assert_eq!(cluster.read(2, 1, "k"), Some("v".into()));
}

#[test]
fn a_node_alone_sleeps() {
    let mut cluster = Cluster::of(1);
    cluster.set(1, "k", "v").unwrap();
    cluster.run(ROUND);
    assert_eq!((cluster.sent.0, cluster.gossip(1).deadline()), (0, None));
}

#[test]
fn writes_out_of_bounds_are_refused_and_change_nothing() {
    let mut cluster = Cluster::of(1);
    for key in ["", "a\nb", &"k".repeat(KEY_BYTES_MAX + 1)] {
        assert_eq!(cluster.set(1, key, "v"), Err(StateRefused::Key));
    }
    let reserved = "quorate/any";
    assert_eq!(cluster.set(1, reserved, "v"), Err(StateRefused::Reserved));
    assert_eq!(cluster.delete(1, reserved), Err(StateRefused::Reserved));
    let long = "v".repeat(VALUE_BYTES_MAX + 1);
    let refused = StateRefused::Value { len: long.len() };
    assert_eq!(cluster.set(1, "k", &long), Err(refused));
    assert_eq!(cluster.gossip(1).states().count(), 0);
    for key in 0..NODE_KEYS_MAX {
        cluster.set(1, &format!("k{key}"), "v").unwrap();
    }
    assert_eq!(cluster.set(1, "one-more", "v"), Err(StateRefused::NodeKeys));
    assert!(
        cluster.set(1, "k0", "another").is_ok(),
        "an existing key may change"
    );
    let long = "v".repeat(VALUE_BYTES_MAX);
    let refused = (1..=4)
        .map(|key| cluster.set(1, &format!("k{key}"), &long))
        .find_map(Result::err);
    assert_matches!(refused, Some(StateRefused::NodeBytes { .. }));
    assert!(refused.unwrap().to_string().contains("16384"));
}

/// The largest state that the bounds of writes allow, with a reserved key and all tombstones.
#[test]
fn the_largest_state_an_owner_can_have_is_accepted() {
    let mut cluster = Cluster::of(2);
    let key = |name: &str, number| format!("{name}-{number}-{}", "k".repeat(120));
    for number in 100..100 + TOMBSTONES_MAX {
        cluster.set(1, &key("d", number), "v").unwrap();
        cluster.delete(1, &key("d", number)).unwrap();
    }
    for number in 100..100 + NODE_KEYS_MAX {
        cluster.set(1, &key("v", number), &"v".repeat(129)).unwrap();
    }
    let mut out = Vec::new();
    let (gossip, _) = cluster.nodes.get_mut(&NodeId(1)).unwrap();
    // Those that the node itself writes.
    for (key, bytes) in [
        ("quorate/offer", VALUE_BYTES_MAX),
        ("quorate/links", 1_536),
        ("quorate/unreachable", 1_536),
        ("quorate/stalled", 1),
    ] {
        let value = Some(Payload::from(vec![0; bytes]));
        gossip.write(cluster.now, key.into(), value, &mut out);
    }
    cluster.run(ROUND);
    assert!(cluster.agrees());
    assert_eq!(cluster.faults, []);
    assert!(cluster.gossip(2).bytes() > NODE_BYTES_MAX);
}

#[test]
fn a_forged_version_is_refuted_by_its_owner() {
    let mut cluster = Cluster::of(6);
    cluster.set(1, "k", "true").unwrap();
    cluster.run(ROUND);
    for (key, version) in [("k", 77), ("new", 1_000)] {
        let forged = update(peer(1, 1), version, key, "a lie");
        cluster.receive(3, 2, updates(vec![forged]));
        assert_eq!(cluster.read(3, 1, key), Some("a lie".into()));
        cluster.run(ROUND * 2);
        assert!(cluster.agrees(), "after {key} at {version}");
        assert_eq!(cluster.read(3, 1, "k"), Some("true".into()));
        assert_eq!(cluster.read(3, 1, "new"), None);
    }
    let reported = |(at, _, fault): &(NodeId, NodeId, PeerFault)| {
        *at == NodeId(1) && *fault == PeerFault::ForgedVersion
    };
    assert!(cluster.faults.iter().any(reported));
    // No version is above the maximum. The owner itself is not harmed.
    let versions = [(peer(1, 1), u64::MAX)].into();
    cluster.receive(1, 2, Message::Summary(Summary { parts: 0, versions }));
    assert!(cluster.set(1, "other", "v").is_ok());
    assert_eq!(cluster.read(1, 1, "k"), Some("true".into()));
}

#[test]
fn no_member_changes_what_its_peers_read_of_a_connected_node() {
    let mut cluster = Cluster::of(4);
    cluster.connect();
    cluster.set(1, "role/postgres", "behind").unwrap();
    cluster.run(ROUND);
    for version in [2, 1_000, u64::MAX] {
        let forged = update(peer(1, 1), version, "role/postgres", "ahead");
        cluster.receive(3, 2, updates(vec![forged]));
        let versions = [(peer(1, 1), version)].into();
        cluster.receive(3, 2, Message::Summary(Summary { parts: 0, versions }));
        cluster.run(ROUND);
        let read = cluster.read(3, 1, "role/postgres");
        assert_eq!(read, Some("behind".into()));
    }
    assert_eq!(
        cluster.gossip(1).stats().state_writes,
        1,
        "it received no forged version"
    );
}

#[test]
fn forged_state_is_dropped_once_its_owner_is_connected() {
    let mut cluster = Cluster::of(3);
    assert_eq!(cluster.set(2, "load", "low"), Ok(1));
    cluster.run(ROUND);
    let forged = update(peer(2, 1), 2, "load", "high");
    cluster.receive(1, 3, updates([forged].into()));
    assert_eq!(cluster.read(1, 2, "load"), Some("high".into()));
    // The true second version does not overwrite the forged key.
    cluster.queue.clear();
    assert_eq!(cluster.set(2, "zone", "west"), Ok(2));
    cluster.settle();
    assert_eq!(cluster.read(1, 2, "load"), Some("high".into()));
    cluster.connect();
    cluster.input(NodeId(1), Input::Connected(NodeId(2)));
    cluster.settle();
    assert_eq!(cluster.read(1, 2, "load"), Some("low".into()));
    assert_eq!(cluster.read(1, 2, "zone"), Some("west".into()));
}

#[test]
fn forged_version_that_its_owner_has_not_reached_is_dropped_once_they_are_connected() {
    for has_written in [false, true] {
        let mut cluster = Cluster::of(3);
        if has_written {
            assert_eq!(cluster.set(2, "zone", "west"), Ok(1));
        }
        cluster.run(ROUND);
        let forged = update(peer(2, 1), 2, "load", "high");
        cluster.receive(1, 3, updates([forged].into()));
        cluster.queue.clear();
        cluster.connect();
        cluster.input(NodeId(1), Input::Connected(NodeId(2)));
        cluster.settle();
        assert_eq!(cluster.read(1, 2, "load"), None, "{has_written}");
    }
}

#[test]
fn lies_that_add_up_to_a_distant_version_end_at_a_comparison_with_the_owner() {
    let mut cluster = Cluster::of(3);
    assert_eq!(cluster.set(2, "load", "low"), Ok(1));
    cluster.run(ROUND);
    for nth in 1..=1000 {
        let forged = update(peer(2, 1), nth * VERSION_LEAP_MAX, "load", "high");
        cluster.receive(1, 3, updates([forged].into()));
    }
    assert_eq!(cluster.read(1, 2, "load"), Some("high".into()));
    cluster.run(Duration::from_secs(60));
    assert_eq!(cluster.read(1, 2, "load"), Some("low".into()));
    assert!(cluster.agrees());
}

#[test]
fn silent_owners_are_asked_once_between_two_digests() {
    let mut cluster = Cluster::of(3);
    cluster.connect();
    cluster.run(ROUND);
    let updates = |version| {
        let updates = vec![update(peer(2, 1), version, "load", "high")];
        let more = true;
        Message::Updates(Updates { updates, more })
    };
    let mut digests = Vec::new();
    for version in 1..=3 {
        cluster.receive(1, 3, updates(version));
        let sent = cluster.queue.drain(..);
        digests.push(
            sent.filter(|(_, _, it)| matches!(it, Message::Digest(_)))
                .count(),
        );
    }
    assert_eq!(digests, [1, 0, 0]);
}

#[test]
fn a_version_that_no_node_reaches_does_not_keep_its_owner_from_writing() {
    for is_connected in [false, true] {
        let mut cluster = Cluster::of(4);
        if is_connected {
            cluster.connect();
        }
        cluster.set(1, "k", "old").unwrap();
        cluster.run(ROUND);
        let versions = [(peer(1, 1), u64::MAX)].into();
        cluster.receive(1, 2, Message::Summary(Summary { parts: 0, versions }));
        let forged = update(peer(1, 1), u64::MAX, "k", "a lie");
        cluster.receive(3, 2, updates(vec![forged]));
        cluster.set(1, "k", "new").unwrap();
        cluster.run(ROUND);
        let all = (1..=4).map(|node| cluster.read(node, 1, "k"));
        assert!(all.eq([(); 4].map(|()| Some("new".into()))));
    }
}

/// Each node asks the owner directly, at the same cost.
#[test]
fn connected_nodes_converge_as_fast_and_with_as_many_messages() {
    let [apart, connected] = [false, true].map(|is_connected| {
        let mut cluster = Cluster::of(30);
        if is_connected {
            cluster.connect();
        }
        cluster.run(ROUND);
        cluster.sent = (0, 0);
        cluster.set(3, "load", "high").unwrap();
        cluster.run(Duration::from_secs(2));
        assert!(cluster.agrees());
        let sent = cluster.sent.0;
        let long = "x".repeat(1_000);
        for node in 1..=30 {
            (0..12).for_each(|key| drop(cluster.set(node, &format!("key-{key}"), &long)));
        }
        cluster.run(Duration::from_secs(60));
        cluster.join(peer(31, 1));
        if is_connected {
            cluster.connect();
        }
        cluster.run(Duration::from_secs(3));
        assert!(cluster.agrees());
        sent
    });
    assert!(connected <= apart + apart / 10, "{connected}, not {apart}");
}

#[test]
fn an_update_out_of_bounds_is_refused_whole() {
    let long_key = "k".repeat(KEY_BYTES_MAX + 1);
    let long_value = "v".repeat(STATE_BYTES_MAX);
    for (key, text) in [
        ("", "v"),
        ("a\u{1b}", "v"),
        (&long_key, "v"),
        ("k", &long_value),
    ] {
        let mut cluster = Cluster::of(2);
        cluster.receive(1, 2, updates(vec![update(peer(2, 1), 1, key, text)]));
        let fault = (NodeId(1), NodeId(2), PeerFault::OutsideBounds);
        assert_eq!(cluster.faults, [fault]);
        assert_eq!((cluster.gossip(1).bytes(), cluster.queue.len()), (0, 0));
    }
}

/// Each update costs a copy of its owner's state, and a message can hold 20 000 of them.
#[test]
fn message_is_read_up_to_its_second_update_of_one_node() {
    let mut cluster = Cluster::of(2);
    let many = (1..=100).map(|version| update(peer(2, 1), version, "k", "v"));
    cluster.receive(1, 2, updates(many.collect()));
    let fault = (NodeId(1), NodeId(2), PeerFault::OutsideBounds);
    assert_eq!(cluster.faults, [fault]);
    assert_eq!(cluster.gossip(1).stats.state_updates_applied, 1);
}

#[test]
fn repeated_updates_and_updates_of_non_members_change_nothing() {
    let mut cluster = Cluster::of(3);
    cluster.run(ROUND);
    let known = update(peer(2, 1), 1, "k", "v");
    cluster.receive(1, 2, updates(vec![known.clone()]));
    let digest = cluster.gossip(1).digest();
    cluster.queue.clear();
    for update in [known, update(peer(99, 1), 5, "k", "v")] {
        let updates = vec![update];
        let more = true;
        cluster.receive(1, 3, Message::Updates(Updates { updates, more }));
        assert_eq!(cluster.gossip(1).digest(), digest);
        assert_eq!(cluster.queue.len(), 0, "nothing new, so no next digest");
    }
}

#[test]
fn an_empty_state_of_version_zero_is_not_stored() {
    let mut cluster = Cluster::of(3);
    let (since, state) = (0, NodeState::new(peer(1, 1)));
    cluster.receive(3, 1, updates(vec![Update { since, state }]));
    assert!(cluster.gossip(3).states.get(&NodeId(1)).is_none());
}
