//! Which nodes may serve a request, and which of them is picked.

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::assert_matches;
use core::time::Duration;

use super::load::exp2;
use super::*;
use crate::cluster::testing::Owners;
use crate::control::{Command, PlacementCommand, Weights};
use crate::fixed::Permille;
use crate::membership::Member;
use crate::membership::testing::member;
use crate::seed::{Seed, Stream};
use crate::time::Time;
use crate::transport::Priority;

/// Long after every slow start.
const NOW: Time = Time::from_millis(100_000);

/// Facts, and the table that is made of them.
struct Table {
    owners: Owners,
    balance: Balance,
    routes: Routes<()>,
    now: Time,
    strategy: Option<Strategy>,
}

fn peer(node: u64) -> Peer {
    Peer {
        node: NodeId(node),
        boot: 1,
    }
}

fn zone(name: &str) -> Option<Zone> {
    Some(Zone::new(name).unwrap())
}

fn role(name: &str) -> RoleName {
    RoleName::new(name).unwrap()
}

/// Changes a fact at its owner, and returns the notification.
type Update = Box<dyn FnOnce(&mut Owners) -> Input>;

fn listed(member: Member) -> Update {
    Box::new(|owners| {
        let node = member.node;
        owners.membership.set_member(member);
        Input::Node(node)
    })
}

fn alive(peer: Peer, zone: Option<Zone>) -> Update {
    let member = member(peer, State::Alive);
    listed(Member { zone, ..member })
}

fn gone(peer: Peer) -> Update {
    listed(member(peer, State::Dead))
}

fn suspicion(peer: Peer, is_suspected: bool) -> Update {
    Box::new(move |owners| {
        let mut member = owners.membership.member(peer.node).unwrap();
        member.state = match is_suspected {
            true => State::Suspect,
            false => State::Alive,
        };
        listed(member)(owners)
    })
}

fn published(peer: Peer, offer: Option<Offer>) -> Update {
    Box::new(move |owners| {
        let value = offer.map(|offer| offer.encode().unwrap());
        owners.gossip.set_state(peer, OFFER_KEY, value);
        Input::Node(peer.node)
    })
}

fn offered(node: u64, changes: impl IntoIterator<Item = Change>) -> Update {
    offered_from(node, None, changes)
}

fn offered_from(
    node: u64,
    datacenter: Option<Zone>,
    changes: impl IntoIterator<Item = Change>,
) -> Update {
    let mut offer = Offer {
        datacenter,
        ..Offer::default()
    };
    changes.into_iter().for_each(|change| offer.apply(change));
    published(peer(node), Some(offer))
}

fn drain(peer: Peer, is_drained: bool) -> Update {
    Box::new(move |owners| {
        let command = match is_drained {
            true => PlacementCommand::Drain { peer },
            false => PlacementCommand::EndDrain { peer },
        };
        let index = owners.state.applied().next();
        owners.apply(index.0, Command::Placement(command));
        Input::Control
    })
}

fn has(owner: Option<&str>, names: &[&str]) -> Change {
    Change::Tables {
        role: owner.map(role),
        names: names.iter().map(ToString::to_string).collect(),
    }
}

fn granted(name: &str, node: u64, epoch: u64) -> Update {
    held(name, Some(peer(node)), epoch)
}

fn held(name: &str, holder: Option<Peer>, epoch: u64) -> Update {
    let role = role(name);
    Box::new(move |owners| {
        let expected = owners.state.role(&role).unwrap_or_default().epoch;
        let command = match holder {
            Some(holder) => Command::GrantRole {
                role,
                holder,
                expected,
            },
            None => Command::ReleaseRole { role, expected },
        };
        owners.apply(epoch, command);
        Input::Control
    })
}

impl Table {
    fn of(nodes: u64) -> Table {
        Table::seen_from(Viewpoint::default(), nodes)
    }

    fn seen_from(viewpoint: Viewpoint, nodes: u64) -> Table {
        // This node is a witness, so that only the others are targets.
        let mut owners = Owners::new(peer(u64::from(u16::MAX)));
        let mut me = member(owners.me, State::Alive);
        me.is_witness = true;
        owners.membership.set_member(me);
        let mut table = Table {
            balance: Balance::new(Vec::new(), &owners.cluster()),
            owners,
            routes: Routes::new(viewpoint, NOW),
            now: NOW,
            strategy: None,
        };
        table.learn((1..=nodes).map(|node| alive(peer(node), None)));
        table
    }

    fn learn(&mut self, changes: impl IntoIterator<Item = Update>) {
        for change in changes {
            let input = change(&mut self.owners);
            self.balance
                .step(input, &self.owners.cluster(), &BTreeSet::new());
        }
        let snapshot = self.balance.take_snapshot();
        let snapshot = snapshot.unwrap_or_else(|| Arc::clone(&self.balance.table));
        self.routes = self.routes.next(snapshot, self.strategy, self.now, |_| ());
    }

    fn use_strategy(&mut self, strategy: Strategy) {
        self.strategy = Some(strategy);
        self.learn([]);
    }

    fn pick(&self, request: &Request, word: u64) -> Result<Pick<'_, ()>, NoTarget> {
        self.routes.pick(request, self.now, word)
    }

    fn picked(&self, request: &Request, word: u64) -> Result<u64, NoTarget> {
        self.pick(request, word).map(|it| it.target().peer.node.0)
    }

    /// How often each of the first nodes is picked, in `picks` turns.
    fn shares(&self, request: &Request, picks: u64, nodes: usize) -> Vec<u64> {
        let mut shares = alloc::vec![0; nodes];
        for word in 0..picks {
            shares[self.picked(request, word).unwrap() as usize - 1] += 1;
        }
        shares
    }

    /// Records a request that this node served with the given latency.
    fn done(&self, node: u64, took: Duration, report: Option<Report>) {
        let begun = self.begin_at(node);
        begun.done(self.now + took, report);
    }

    /// A request that is in flight at this node, whichever node would be chosen.
    fn begin_at(&self, node: u64) -> InFlight<()> {
        let place = self.routes.snapshot().index(peer(node)).unwrap();
        self.routes.nodes[place].entry.begin(self.now)
    }

    /// How many requests of this router are in flight at each node.
    fn in_flight(&self) -> impl Iterator<Item = usize> {
        self.routes.nodes.iter().map(|it| it.entry.in_flight())
    }
}

const ANY: fn() -> Request = Request::default;

#[test]
fn idle_nodes_take_turns_under_every_strategy() {
    let mut table = Table::of(3);
    for strategy in [
        Strategy::RoundRobin,
        Strategy::WeightedRoundRobin,
        Strategy::LeastConnections,
        Strategy::LocalityAware,
        Strategy::default(),
    ] {
        table.use_strategy(strategy);
        let order: Vec<_> = (0..6).map(|word| table.picked(&ANY(), word)).collect();
        assert_eq!(order, [1, 2, 3, 1, 2, 3].map(Ok), "{strategy}");
    }
}

#[test]
fn same_table_and_turn_lead_to_the_same_choice() {
    let table = Table::of(200);
    for word in 0..1000 {
        let (first, again) = (
            table.pick(&ANY(), word).unwrap(),
            table.pick(&ANY(), word).unwrap(),
        );
        assert_eq!(
            (first.target(), first.explain()),
            (again.target(), again.explain())
        );
        assert!(first.explain().rival.is_some());
    }
    let explanation = table.pick(&ANY(), 7).unwrap().explain().to_string();
    assert!(
        explanation.starts_with("routes v1, turn 0x7, adaptive (30 %"),
        "{explanation}"
    );
    assert!(
        explanation.contains(": chose n8 (0 in flight, 0.0% busy, Zone) before n"),
        "{explanation}"
    );
}

#[test]
fn least_connections_picks_the_fewest_for_the_capacity() {
    let mut table = Table::of(4);
    table.use_strategy(Strategy::LeastConnections);
    let mut held: Vec<_> = [1, 1, 1, 2, 3, 3].map(|node| table.begin_at(node)).into();
    assert_eq!(
        table.shares(&ANY(), 12, 4),
        [0, 0, 0, 12],
        "the idle one, not the busiest"
    );
    held.push(table.begin_at(4));
    assert_eq!(table.shares(&ANY(), 12, 4), [0, 6, 0, 6]);
    table.learn([offered(1, [Change::Capacity(400)])]);
    assert_eq!(
        table.shares(&ANY(), 12, 4),
        [12, 0, 0, 0],
        "3 of 400 are fewer than 1 of 100"
    );
    drop(held);
    assert!(table.in_flight().all(|count| count == 0));
}

#[test]
fn least_connections_counts_single_requests_at_any_capacity() {
    for capacity in [1, CAPACITY_DEFAULT, 300, CAPACITY_MAX] {
        let mut table = Table::of(2);
        table.learn([1, 2].map(|node| offered(node, [Change::Capacity(capacity)])));
        table.use_strategy(Strategy::LeastConnections);
        let _held = table.begin_at(1);
        assert_eq!(table.shares(&ANY(), 10, 2), [0, 10], "{capacity}");
    }
}

#[test]
fn weighted_round_robin_follows_the_capacity() {
    let mut table = Table::of(3);
    table.learn([
        offered(2, [Change::Capacity(300)]),
        offered(3, [Change::Capacity(50)]),
    ]);
    table.use_strategy(Strategy::WeightedRoundRobin);
    assert_eq!(table.shares(&ANY(), 900, 3), [200, 600, 100]);
}

#[test]
fn capacity_decides_the_shares_of_idle_nodes_too() {
    let mut table = Table::of(3);
    table.learn([offered(3, [Change::Capacity(200)])]);
    assert_eq!(table.shares(&ANY(), 400, 3), [100, 100, 200]);
    table.use_strategy(Strategy::LocalityAware);
    assert_eq!(table.shares(&ANY(), 400, 3), [100, 100, 200]);
}

#[test]
fn slow_node_is_relieved_after_a_few_replies() {
    let table = Table::of(3);
    for _ in 0..8 {
        for (node, millis) in [(1, 1), (2, 1), (3, 10)] {
            table.done(node, Duration::from_millis(millis), None);
        }
    }
    assert_eq!(table.shares(&ANY(), 300, 3)[2], 0);
}

#[test]
fn node_that_fails_fast_does_not_attract_requests() {
    let table = Table::of(3);
    for _ in 0..20 {
        for node in [1, 2] {
            table.done(node, Duration::from_millis(20), None);
        }
        table
            .begin_at(3)
            .failed(table.now + Duration::from_micros(50));
    }
    assert_eq!(table.shares(&ANY(), 300, 3)[2], 0);
}

#[test]
fn node_that_hangs_does_not_look_idle_when_its_callers_give_up() {
    let mut table = Table::of(2);
    for node in [1, 2] {
        table.done(node, Duration::from_millis(5), None);
    }
    for _ in 0..2 {
        let given_up = table.begin_at(2);
        table.now = table.now + Duration::from_secs(1);
        given_up.cancelled(table.now);
        assert_eq!(table.shares(&ANY(), 100, 2), [100, 0]);
        table.now = table.now + Duration::from_mins(2);
        table.done(1, Duration::from_millis(5), None);
        table.learn([]);
    }
}

#[test]
fn fastest_node_that_hangs_ties_up_few_callers_and_is_used_again_when_it_answers() {
    let mut table = Table::of(2);
    table.done(1, Duration::from_millis(2), None);
    table.done(2, Duration::from_micros(100), None);
    let mut stuck = Vec::new();
    for turn in 0..500 {
        table.now = table.now + Duration::from_millis(10);
        match table.picked(&ANY(), turn).unwrap() {
            1 => table.done(1, Duration::from_millis(2), None),
            node => stuck.push(table.begin_at(node)),
        }
    }
    assert_eq!(stuck.len(), 3);
    stuck.remove(0).done(table.now, None);
    drop(stuck);
    assert_eq!(table.shares(&ANY(), 100, 2), [0, 100]);
}

#[test]
fn affinity_leaves_a_silent_node_only_after_a_second() {
    let mut table = Table::of(2);
    (1..=2).for_each(|node| table.done(node, Duration::from_millis(1), None));
    let mut in_flight = alloc::vec![table.begin_at(2)];
    for (millis, stays) in [(100, true), (1000, false)] {
        table.now = table.now + Duration::from_millis(millis);
        in_flight.push(table.begin_at(2));
        let sticky = table.routes.pick_sticky(&ANY(), table.now, 0, peer(2));
        assert_eq!(sticky.is_some(), stays);
    }
}

#[test]
fn nodes_that_all_hold_long_requests_get_equal_shares() {
    let mut table = Table::of(3);
    table.done(1, Duration::from_millis(1), None);
    let mut held = Vec::new();
    for turn in 0..300 {
        table.now = table.now + Duration::from_secs(1);
        table.learn([]);
        held.push(table.pick(&ANY(), turn).unwrap().begin(table.now));
    }
    assert!(table.in_flight().all(|count| (95..=105).contains(&count)));
}

#[test]
fn unknown_latency_neither_starves_nor_attracts() {
    let table = Table::of(3);
    for node in [1, 2] {
        table.done(node, Duration::from_millis(50), None);
    }
    assert_eq!(table.shares(&ANY(), 300, 3), [100, 100, 100]);
}

#[test]
fn ejection_ends_when_a_request_that_began_during_it_succeeds() {
    let mut table = Table::of(2);
    table.use_strategy(Strategy::RoundRobin);
    let earlier = table.begin_at(2);
    table.now = table.now + Duration::from_millis(1);
    for _ in 0..5 {
        table.begin_at(2).failed(table.now);
    }
    table.now = table.now + Duration::from_millis(1);
    earlier.done(table.now, None);
    assert_eq!(table.shares(&ANY(), 100, 2), [100, 0]);
    table.done(2, Duration::ZERO, None);
    assert_eq!(table.shares(&ANY(), 100, 2), [50, 50]);
}

#[test]
fn all_nodes_return_within_ten_seconds_of_a_long_common_outage() {
    let mut table = Table::of(3);
    table.use_strategy(Strategy::RoundRobin);
    for turn in 0..6000 {
        table.now = table.now + Duration::from_millis(100);
        let request = table.pick(&ANY(), turn).unwrap().begin(table.now);
        request.failed(table.now);
    }
    table.now = table.now + Duration::from_millis(1);
    table.done(1, Duration::ZERO, None);
    table.now = table.now + Duration::from_secs(10);
    assert_eq!(table.shares(&ANY(), 300, 3), [100; 3]);
}

#[test]
fn ejected_node_returns_after_ten_seconds_and_goes_at_its_first_failure() {
    let mut table = Table::of(2);
    table.use_strategy(Strategy::RoundRobin);
    let fail = |table: &Table| table.begin_at(2).failed(table.now);
    for _ in 0..5 {
        fail(&table);
    }
    assert_eq!(table.shares(&ANY(), 100, 2), [100, 0]);
    table.now = table.now + Duration::from_secs(10);
    assert_eq!(table.shares(&ANY(), 100, 2), [50, 50]);
    fail(&table);
    table.now = table.now + Duration::from_secs(19);
    assert_eq!(
        table.shares(&ANY(), 100, 2),
        [100, 0],
        "the second time it takes twice as long"
    );
    table.now = table.now + Duration::from_secs(1);
    table.done(2, Duration::ZERO, None);
    fail(&table);
    assert_eq!(
        table.shares(&ANY(), 100, 2),
        [50, 50],
        "a success clears it"
    );
}

#[test]
fn share_of_a_dead_node_does_not_fall_on_its_neighbour() {
    for strategy in [Strategy::RoundRobin, Strategy::LeastConnections] {
        let mut table = Table::of(10);
        table.use_strategy(strategy);
        table.learn([suspicion(peer(4), true)]);
        let shares = table.shares(&ANY(), 10_000, 10);
        assert_eq!(shares[3], 0);
        assert!(shares.iter().all(|share| *share < 1250), "{shares:?}");
    }
}

#[test]
fn node_that_the_log_drains_gets_no_request_also_when_it_is_no_longer_suspected() {
    let mut table = Table::of(3);
    let peer = peer(2);
    let suspected = |suspected| suspicion(peer, suspected);
    table.learn([drain(peer, true)]);
    table.learn([suspected(true), suspected(false), alive(peer, None)]);
    assert_eq!(table.shares(&ANY(), 300, 3)[1], 0);
    table.learn([drain(peer, false)]);
    assert_eq!(table.shares(&ANY(), 300, 3), [100, 100, 100]);
}

#[test]
fn soft_filters_fall_when_nobody_else_is_left() {
    let mut table = Table::of(3);
    table.learn([1, 2, 3].map(|node| suspicion(peer(node), true)));
    assert_eq!(table.shares(&ANY(), 300, 3), [100, 100, 100]);
    table.learn([suspicion(peer(2), false)]);
    assert!(table.shares(&ANY(), 1000, 3)[1] > 990);
}

#[test]
fn node_that_joins_late_gets_its_share_within_30_seconds() {
    let mut table = Table::of(9);
    table.now = table.now + Duration::from_secs(60);
    table.learn([alive(peer(10), None)]);
    let mut share = |after| {
        table.now = table.now + Duration::from_secs(after);
        table.shares(&ANY(), 10_000, 10)[9]
    };
    let shares = [share(0), share(15), share(15)];
    assert!((80..=220).contains(&shares[0]), "{shares:?}");
    assert!((450..=850).contains(&shares[1]), "{shares:?}");
    assert_eq!(shares[2], 1000);
}

#[test]
fn router_that_was_alone_gives_the_others_no_slow_start() {
    let mut table = Table::of(1);
    table.now = table.now + Duration::from_secs(60);
    table.learn([alive(peer(2), None)]);
    assert!(table.shares(&ANY(), 1000, 2)[1] < 200, "it may be new");
    for node in 3..=5 {
        table.learn([alive(peer(node), None)]);
    }
    assert_eq!(table.shares(&ANY(), 1000, 5), [200; 5]);
}

#[test]
fn both_other_nodes_get_a_slow_start_in_a_quick_rolling_restart() {
    let mut table = Table::of(3);
    table.now = table.now + Duration::from_secs(60);
    for node in [2, 3] {
        table.learn([gone(peer(node))]);
        table.learn([alive(
            Peer {
                boot: 2,
                ..peer(node)
            },
            None,
        )]);
    }
    assert!(table.shares(&ANY(), 1000, 3)[0] > 800);
}

#[test]
fn small_node_in_its_slow_start_is_preferred_to_a_large_suspected_one() {
    let mut table = Table::of(1);
    table.learn([offered(1, [Change::Capacity(1000)])]);
    table.use_strategy(Strategy::LeastConnections);
    table.now = table.now + Duration::from_secs(60);
    table.learn([alive(peer(2), None), suspicion(peer(1), true)]);
    assert_eq!(table.shares(&ANY(), 1000, 2), [0, 1000]);
}

#[test]
fn restarted_node_begins_with_nothing_in_flight() {
    let mut table = Table::of(2);
    let held = [table.begin_at(2), table.begin_at(2)];
    let next = Peer { boot: 2, ..peer(2) };
    table.learn([gone(peer(2)), alive(next, None)]);
    let counts = |table: &Table| table.in_flight().collect::<Vec<_>>();
    assert_eq!(counts(&table), [0, 0]);
    drop(held);
    assert_eq!(
        counts(&table),
        [0, 0],
        "requests of the old boot are not subtracted from the new one"
    );
}

#[test]
fn role_and_its_epoch_are_a_hard_filter() {
    let mut table = Table::of(3);
    let request = Request::to_role(role("primary"));
    let nobody = Err(NoTarget::NoHolder {
        role: role("primary"),
    });
    assert_eq!(table.picked(&request, 0), nobody);
    let suspect = suspicion(peer(3), true);
    table.learn([granted("primary", 3, 7), suspect]);
    let pick = table.pick(&request, 5).unwrap();
    assert_eq!((pick.target().peer, pick.epoch), (peer(3), Some(Epoch(7))));
    table.learn([gone(peer(3))]);
    assert_eq!(table.picked(&request, 0), nobody, "never someone else");
}

#[test]
fn writes_follow_the_role_and_reads_go_to_the_others() {
    let mut table = Table::of(4);
    let tables = [1, 2, 3].map(|node| offered(node, [has(Some("primary"), &["orders", "log_*"])]));
    table.learn(tables.into_iter().chain([granted("primary", 1, 5)]));
    let (read, write) = (Request::read("orders"), Request::write("orders"));
    assert_eq!(table.shares(&write, 10, 4), [10, 0, 0, 0]);
    assert_eq!(table.pick(&write, 0).unwrap().epoch, Some(Epoch(5)));
    assert_eq!(table.shares(&read, 10, 4), [0, 5, 5, 0]);
    assert_eq!(
        table.shares(&Request::read("log_2026"), 10, 4),
        [0, 5, 5, 0]
    );
    table.learn([granted("primary", 2, 9)]);
    assert_eq!(table.shares(&write, 10, 4), [0, 10, 0, 0]);
    assert_eq!(table.shares(&read, 10, 4), [5, 0, 5, 0]);
    table.learn([gone(peer(1)), gone(peer(3))]);
    assert_eq!(
        table.shares(&read, 10, 4),
        [0, 10, 0, 0],
        "the owner, when it is alone"
    );
    let unnamed = Request::read("users");
    assert_eq!(
        table.picked(&unnamed, 0),
        Ok(2),
        "a table that no node offers goes to the owner"
    );
    let hot = table.routes.pick_excluding(&read, table.now, 0, None, true);
    assert!(hot.is_ok());
}

#[test]
fn prefix_covers_the_tables_that_other_nodes_name() {
    let mut table = Table::of(3);
    let names: [&[&str]; 3] = [&["log_*"], &["log_", "log_1", "m"], &["lo", "log_1*"]];
    let offers = (1..).zip(names);
    table.learn(offers.map(|(node, names)| offered(node, [has(None, names)])));
    for (name, shares) in [
        ("lo", [0, 0, 6]),
        ("log_", [3, 3, 0]),
        ("log_1", [2, 2, 2]),
        ("log_12", [3, 0, 3]),
        ("m", [0, 6, 0]),
    ] {
        assert_eq!(table.shares(&Request::read(name), 6, 3), shares, "{name}");
    }
}

#[test]
fn query_without_a_table_avoids_nodes_that_serve_none() {
    let mut table = Table::of(3);
    let query = Request {
        needs_database: true,
        ..ANY()
    };
    assert_eq!(table.shares(&query, 6, 3), [2, 2, 2]);
    table.learn([1, 3].map(|node| offered(node, [has(None, &["orders"])])));
    assert_eq!(table.shares(&query, 6, 3), [3, 0, 3]);
    assert_eq!(table.shares(&ANY(), 6, 3), [2, 2, 2]);
    let sticky = table.routes.pick_sticky(&query, Time::ZERO, 0, peer(2));
    assert!(sticky.is_none());
}

#[test]
fn request_for_several_tables_needs_one_node_with_all_of_them() {
    let mut table = Table::of(3);
    table.learn([
        offered(1, [has(Some("a"), &["orders"]), has(None, &["countries"])]),
        offered(2, [has(Some("b"), &["users"]), has(None, &["countries"])]),
        offered(3, [has(Some("a"), &["orders"]), has(Some("b"), &["users"])]),
        granted("a", 1, 5),
        granted("b", 2, 6),
    ]);
    let both = |tables: &[&str]| {
        tables
            .iter()
            .map(|it| String::from(*it))
            .collect::<Vec<_>>()
    };
    let reads = |tables| Request {
        reads: both(tables),
        ..ANY()
    };
    assert_eq!(
        table.shares(&reads(&["orders", "users"]), 20, 3),
        [0, 0, 20]
    );
    assert_eq!(
        table.shares(&reads(&["countries", "users"]), 20, 3),
        [0, 20, 0]
    );
    let all = ["countries", "orders", "users"];
    let apart = table.picked(&reads(&all), 0);
    assert_matches!(apart, Err(NoTarget::NotTogether { .. }));
    let writes = |writes, reads| Request {
        writes: both(writes),
        reads: both(reads),
        ..ANY()
    };
    assert_eq!(table.picked(&writes(&["orders"], &["countries"]), 0), Ok(1));
    let lacking = NoTarget::NotTogether {
        table: "users".into(),
    };
    assert_eq!(
        table.picked(&writes(&["orders"], &["users"]), 0),
        Err(lacking)
    );
    let several = Err(NoTarget::SeveralOwners);
    assert_eq!(table.picked(&writes(&["orders", "users"], &[]), 0), several);
    let anything = Request {
        to_owner: true,
        ..ANY()
    };
    assert_eq!(table.picked(&anything, 0), several);
    let read_only = table.picked(&Request::write("countries"), 0);
    assert_matches!(read_only, Err(NoTarget::ReadOnlyTable { .. }));
}

#[test]
fn owner_reads_several_tables_if_no_replica_has_all_of_them() {
    let mut table = Table::of(3);
    let both = || has(Some("primary"), &["orders", "users"]);
    let only_orders = || has(Some("primary"), &["orders"]);
    let expect = |table: &Table, expected: Result<u64, NoTarget>| {
        for reads in [["orders", "users"], ["users", "orders"]] {
            let reads = reads.map(String::from).into();
            let request = Request { reads, ..ANY() };
            for word in 0..10 {
                assert_eq!(table.picked(&request, word), expected, "{request:?}");
            }
        }
    };
    table.learn([
        offered(1, [both()]),
        offered(2, [only_orders()]),
        granted("primary", 1, 5),
    ]);
    expect(&table, Ok(1));
    table.learn([offered(3, [both(), Change::Draining(true)])]);
    expect(&table, Ok(1));
    table.learn([offered(1, [both(), Change::Draining(true)])]);
    expect(&table, Err(NoTarget::Draining));
    table.learn([offered(1, [both()]), offered(3, [both()])]);
    expect(&table, Ok(3));
    let (pending, busy) = (0, Permille::new(1000));
    table.done(3, Duration::ZERO, Some(Report { pending, busy }));
    let retry_after = Duration::from_secs(1);
    expect(&table, Err(NoTarget::Overloaded { retry_after }));
}

#[test]
fn affinity_stays_at_the_owner_while_the_replicas_are_busy() {
    let mut table = Table::of(2);
    table.learn([1, 2].map(|node| offered(node, [has(Some("p"), &["orders"])])));
    table.learn([granted("p", 1, 5)]);
    let (pending, busy) = (0, Permille::new(1000));
    table.done(2, Duration::ZERO, Some(Report { pending, busy }));
    let read = Request::read("orders");
    let stays = |node| table.routes.pick_sticky(&read, NOW, 0, peer(node));
    assert!(stays(1).is_some() && stays(2).is_none());
}

#[test]
fn longest_name_decides_the_role_of_a_table_across_nodes() {
    let (mut table, rest) = (Table::of(2), || has(Some("a"), &["*"]));
    let users = has(Some("b"), &["users"]);
    table.learn([offered(1, [rest()]), offered(2, [rest(), users])]);
    table.learn([granted("b", 2, 6), granted("a", 1, 7)]);
    assert_eq!(table.picked(&Request::write("users"), 0), Ok(2));
    table.learn([offered(2, [rest(), has(Some("misspelt"), &["orders"])])]);
    assert_eq!(table.picked(&Request::write("orders"), 0), Ok(1));
}

#[test]
fn draining_node_that_lacks_a_table_is_not_the_reason_of_a_failed_read() {
    let mut table = Table::of(3);
    table.learn([
        offered(1, [has(None, &["orders"]), Change::Draining(true)]),
        offered(2, [has(None, &["orders"])]),
        offered(3, [has(None, &["users"])]),
    ]);
    let reads = ["orders", "users"].map(String::from).into();
    let apart = table.picked(&Request { reads, ..ANY() }, 0);
    let table = "users".into();
    assert_eq!(apart, Err(NoTarget::NotTogether { table }));
}

#[test]
fn write_finds_no_node_if_all_known_tables_are_read_only() {
    let mut table = Table::of(2);
    table.learn([offered(1, [has(None, &["countries"])])]);
    let unknown = NoTarget::UnknownTable {
        table: "orders".into(),
    };
    assert_eq!(table.picked(&Request::write("orders"), 0), Err(unknown));
    let anything = Request {
        to_owner: true,
        ..ANY()
    };
    let read_only = NoTarget::ReadOnlyTable {
        table: "countries".into(),
    };
    assert_eq!(table.picked(&anything, 0), Err(read_only));
}

#[test]
fn without_named_tables_the_only_role_owns_everything() {
    let mut table = Table::of(3);
    let write = Request::write("orders");
    assert_eq!(
        table.shares(&write, 9, 3),
        [3, 3, 3],
        "no role: every node may write"
    );
    table.learn([granted("primary", 2, 4)]);
    assert_eq!(table.shares(&write, 9, 3), [0, 9, 0]);
    assert_eq!(table.shares(&Request::read("orders"), 9, 3), [3, 3, 3]);
    table.learn([granted("other", 3, 5)]);
    assert_eq!(table.picked(&write, 0), Err(NoTarget::SeveralOwners));
}

#[test]
fn vacant_role_still_owns_the_writes() {
    let mut table = Table::of(3);
    let write = Request::write("orders");
    table.learn([granted("primary", 2, 4), held("primary", None, 5)]);
    let role = role("primary");
    assert_eq!(table.picked(&write, 0), Err(NoTarget::NoHolder { role }));
    assert_eq!(table.shares(&Request::read("orders"), 9, 3), [3, 3, 3]);
    table.learn([granted("other", 3, 6)]);
    assert_eq!(table.picked(&write, 0), Err(NoTarget::SeveralOwners));
    table.learn([offered(3, [has(Some("other"), &["orders"])])]);
    assert_eq!(table.picked(&write, 0), Ok(3), "named tables settle it");
}

#[test]
fn turns_follow_the_speed_of_nodes_that_differ_by_more_than_twice() {
    let mut table = Table::of(4);
    let measure = |table: &Table, millis: [u64; 4]| {
        for (node, millis) in (1..).zip(millis) {
            for _ in 0..100 {
                table.done(node, Duration::from_millis(millis), None);
            }
        }
    };
    let turns = |table: &Table| {
        let first = |word| table.routes.any[0].turn(word);
        let mut counts = [0; 4];
        (0..1000).for_each(|word| counts[first(word)] += 1);
        counts
    };
    measure(&table, [10, 12, 15, 18]);
    table.learn([]);
    assert_eq!(turns(&table), [250; 4]);
    measure(&table, [10, 10, 10, 160]);
    table.learn([]);
    let [fast, .., slow] = turns(&table);
    assert!(
        (3..=5).contains(&(fast / slow)),
        "{fast} to {slow}: the root of 16"
    );
}

#[test]
fn old_latencies_do_not_decide_the_turns() {
    let mut table = Table::of(3);
    for (node, micros) in [(1, 50), (2, 2000), (3, 2000)] {
        table.done(node, Duration::from_micros(micros), None);
    }
    table.now = NOW + Duration::from_mins(2);
    table.learn([]);
    assert_eq!(table.shares(&ANY(), 300, 3), [100; 3]);
}

#[test]
fn drained_node_gets_only_requests_for_its_roles() {
    let mut table = Table::of(2);
    table.learn([
        offered(1, [Change::Draining(true)]),
        granted("primary", 1, 4),
    ]);
    assert_eq!(table.shares(&ANY(), 10, 2), [0, 10]);
    assert_eq!(table.picked(&Request::to_role(role("primary")), 0), Ok(1));
    assert!(
        table
            .routes
            .pick_sticky(&ANY(), table.now, 0, peer(1))
            .is_none()
    );
    table.learn([offered(2, [Change::Draining(true)])]);
    assert_eq!(table.picked(&ANY(), 0), Err(NoTarget::Draining));
}

#[test]
fn busy_nodes_get_only_urgent_requests() {
    let mut table = Table::of(2);
    let busy = |permille| {
        Some(Report {
            pending: 0,
            busy: Permille::new(permille),
        })
    };
    let urgent = |priority| Request { priority, ..ANY() };
    table.done(1, Duration::ZERO, busy(960));
    assert_eq!(table.shares(&ANY(), 10, 2), [0, 10]);
    table.done(2, Duration::ZERO, busy(980));
    let retry_after = Duration::from_secs(1);
    assert_eq!(
        table.picked(&ANY(), 0),
        Err(NoTarget::Overloaded { retry_after })
    );
    assert_eq!(table.shares(&urgent(Priority::High), 10, 2), [10, 0]);
    assert!(table.pick(&urgent(Priority::Critical), 0).is_ok());
    table.now = table.now + Duration::from_secs(2);
    assert!(
        table.pick(&ANY(), 0).is_ok(),
        "its report is too old to keep it idle"
    );
}

#[test]
fn ejected_node_does_not_step_in_for_a_busy_one() {
    let table = Table::of(2);
    (0..5).for_each(|_| table.begin_at(2).failed(table.now));
    let (pending, busy) = (0, Permille::new(980));
    table.done(1, Duration::ZERO, Some(Report { pending, busy }));
    let retry_after = Duration::from_secs(1);
    assert_eq!(
        table.picked(&ANY(), 0),
        Err(NoTarget::Overloaded { retry_after })
    );
}

#[test]
fn busy_report_is_not_renewed_by_requests_without_one() {
    let mut table = Table::of(1);
    let (pending, busy) = (0, Permille::new(980));
    table.done(1, Duration::ZERO, Some(Report { pending, busy }));
    assert!(table.pick(&ANY(), 0).is_err());
    for _ in 0..4 {
        table.now = table.now + Duration::from_millis(300);
        table.done(1, Duration::ZERO, None);
        table.learn([]);
    }
    assert!(table.pick(&ANY(), 0).is_ok());
}

#[test]
fn busy_node_is_asked_again_when_its_report_is_old() {
    for permille in [500, 900, 1000] {
        let mut table = Table::of(2);
        let (pending, busy) = (0, Permille::new(permille));
        let shares_after = |table: &mut Table, secs| {
            table.now = table.now + Duration::from_secs(secs);
            table.learn([]);
            table.shares(&ANY(), 10, 2)
        };
        // The second report shows that one reply is enough to protect a node that is still busy.
        for _ in 0..2 {
            table.done(1, Duration::ZERO, Some(Report { pending, busy }));
            assert_eq!(table.shares(&ANY(), 10, 2), [0, 10], "{busy}");
            assert_eq!(shares_after(&mut table, 7), [0, 10], "{busy}");
            assert_eq!(shares_after(&mut table, 17), [5, 5], "{busy}");
        }
    }
}

#[test]
fn requests_leave_their_data_centre_only_when_no_local_node_is_fit() {
    let datacenters = ["fra", "ams", "iad"].map(|name| Zone::new(name).unwrap());
    let viewpoint = Viewpoint {
        zone: None,
        datacenters: datacenters.into(),
    };
    let mut table = Table::seen_from(viewpoint, 6);
    let places = ["iad", "iad", "ams", "ams", "fra", "fra"];
    let offers = (1..).zip(places);
    table.learn(offers.map(|(node, name)| offered_from(node, zone(name), [])));
    assert_eq!(table.shares(&ANY(), 10, 6), [0, 0, 0, 0, 5, 5]);
    let suspected = true;
    let suspect = |node| suspicion(peer(node), suspected);
    table.learn([suspect(5), suspect(6)]);
    let shares = table.shares(&ANY(), 100, 6);
    assert_eq!(
        (shares[0] + shares[1], shares[2] + shares[3]),
        (0, 100),
        "in the stated order"
    );
    assert_eq!(table.pick(&ANY(), 0).unwrap().distance(), Distance::Far);
}

#[test]
fn affinity_moves_to_a_faster_node_but_not_to_an_equal_one_that_was_idle() {
    let (fast, slow) = (Duration::from_millis(1), Duration::from_millis(100));
    for (rival, stays) in [(slow, true), (fast, false)] {
        let mut table = Table::of(3);
        table.done(2, rival, None);
        // An old latency fades towards that of the fastest node.
        table.done(3, fast, None);
        table.now = NOW + Duration::from_secs(60);
        table.done(1, slow, None);
        table.learn([offered(3, [Change::Draining(true)])]);
        let again = |word| table.routes.pick_sticky(&ANY(), table.now, word, peer(1));
        assert_eq!((0..10).all(|word| again(word).is_some()), stays);
    }
}

#[test]
fn affinity_does_not_move_to_a_node_whose_report_of_as_many_requests_has_faded() {
    let report = |pending| {
        let busy = Permille::new(0);
        Some(Report { pending, busy })
    };
    for (at_rival, stays) in [(9, true), (1, false)] {
        let mut table = Table::of(2);
        table.done(2, Duration::from_millis(1), report(at_rival));
        table.now = NOW + Duration::from_secs(5);
        table.done(1, Duration::from_millis(1), report(9));
        table.learn([]);
        let again = |turn| table.routes.pick_sticky(&ANY(), table.now, turn, peer(1));
        assert_eq!((0..10).all(|turn| again(turn).is_some()), stays);
    }
}

#[test]
fn affinity_returns_from_another_data_centre() {
    for strategy in [Strategy::default(), Strategy::RoundRobin] {
        let viewpoint = Viewpoint {
            zone: None,
            datacenters: zone("fra").into_iter().collect(),
        };
        let mut table = Table::seen_from(viewpoint, 3);
        let offers = (1..).zip(["fra", "ams", "ams"]);
        table.learn(offers.map(|(node, name)| offered_from(node, zone(name), [])));
        table.use_strategy(strategy);
        let stays = |table: &Table, node| {
            let again = |word| table.routes.pick_sticky(&ANY(), NOW, word, peer(node));
            (0..10).filter_map(again).count()
        };
        table.learn([suspicion(peer(1), true)]);
        assert_eq!(stays(&table, 2), 10, "{strategy}");
        table.learn([suspicion(peer(1), false)]);
        assert_eq!((stays(&table, 1), stays(&table, 2)), (10, 0), "{strategy}");
    }
}

#[test]
fn zone_keeps_what_its_capacity_allows_and_spills_the_rest() {
    let viewpoint = Viewpoint {
        zone: zone("b"),
        datacenters: Vec::new(),
    };
    let mut table = Table::seen_from(viewpoint, 0);
    table.learn(
        (1..=4).map(|node| alive(peer(node), zone(["a", "a", "b", "b"][node as usize - 1]))),
    );
    table.use_strategy(Strategy::LocalityAware);
    assert_eq!(table.shares(&ANY(), 100, 4), [0, 0, 50, 50]);
    table.learn([offered(4, [Change::Draining(true)])]);
    let shares = table.shares(&ANY(), 9000, 4);
    assert!(
        (5900..=6100).contains(&shares[2]),
        "two thirds stay: {shares:?}"
    );
    assert!(shares[0].abs_diff(shares[1]) < 200, "{shares:?}");
}

#[test]
fn request_in_flight_does_not_send_the_next_ones_out_of_the_zone() {
    let viewpoint = Viewpoint {
        zone: zone("a"),
        datacenters: Vec::new(),
    };
    let mut table = Table::seen_from(viewpoint, 0);
    table.learn((1..=3).map(|node| alive(peer(node), zone(["a", "b", "c"][node as usize - 1]))));
    table.learn([offered(3, [Change::Capacity(110)])]);
    table.use_strategy(Strategy::LocalityAware);
    let idle = table.shares(&ANY(), 400, 3);
    let _held = table.begin_at(1);
    assert_eq!(table.shares(&ANY(), 400, 3), idle);
}

#[test]
fn node_that_hangs_in_another_zone_loses_its_turns() {
    let viewpoint = Viewpoint {
        zone: zone("a"),
        datacenters: Vec::new(),
    };
    let mut table = Table::seen_from(viewpoint, 0);
    table.learn((1..=4).map(|node| alive(peer(node), zone(if node < 3 { "a" } else { "b" }))));
    table.learn([3, 4].map(|node| offered(node, [Change::Capacity(110)])));
    table.use_strategy(Strategy::LocalityAware);
    assert!(table.shares(&ANY(), 2000, 4)[2] > 0);
    let _held = [3; 20].map(|node| table.begin_at(node));
    assert_eq!(table.shares(&ANY(), 2000, 4)[2], 0);
}

#[test]
fn one_request_in_flight_moves_no_affinity_key_whatever_the_capacities() {
    for strategy in [Strategy::LeastConnections, Strategy::default()] {
        for (own, other) in [(1, 1), (8, 8), (8, 100), (100, 5000)] {
            let mut table = Table::of(2);
            table.learn([(1, own), (2, other)].map(|(it, of)| offered(it, [Change::Capacity(of)])));
            table.use_strategy(strategy);
            let _held = table.begin_at(1);
            let pick = table.routes.pick_sticky(&ANY(), NOW, 0, peer(1));
            assert!(pick.is_some(), "{strategy} {own} {other}");
        }
    }
}

#[test]
fn turns_of_a_large_suspect_go_to_the_others_by_their_capacities() {
    let mut table = Table::of(3);
    table.use_strategy(Strategy::WeightedRoundRobin);
    table.learn([(1, 1000), (3, 1)].map(|(it, of)| offered(it, [Change::Capacity(of)])));
    table.learn([suspicion(peer(1), true)]);
    let shares = table.shares(&ANY(), 10_000, 3);
    assert!(shares[2] < 500, "{shares:?}");
}

#[test]
fn hot_table_does_not_move_to_an_owner_that_is_alone_in_its_data_centre() {
    let viewpoint = Viewpoint {
        zone: None,
        datacenters: zone("fra").into_iter().collect(),
    };
    let mut table = Table::seen_from(viewpoint, 3);
    let offer = |(node, at)| offered_from(node, zone(at), [has(Some("primary"), &["orders"])]);
    table.learn([(1, "fra"), (2, "ams"), (3, "ams")].map(offer));
    table.learn([granted("primary", 1, 9)]);
    let read = Request::read("orders");
    for turn in 0..30 {
        let pick = table.routes.pick_excluding(&read, NOW, turn, None, true);
        assert_ne!(pick.unwrap().target().peer, peer(1));
    }
}

#[test]
fn hot_table_moves_to_the_owner_only_beside_a_replica_in_its_zone() {
    for (second, is_owner_used) in [("b", false), ("a", true)] {
        let viewpoint = Viewpoint {
            zone: zone("a"),
            datacenters: Vec::new(),
        };
        let mut table = Table::seen_from(viewpoint, 0);
        table.learn([(1, "a"), (2, second), (3, "c")].map(|(it, at)| alive(peer(it), zone(at))));
        table.learn([(1, 100), (2, 100), (3, 110)].map(|(node, capacity)| {
            let orders = has(Some("primary"), &["orders"]);
            offered(node, [orders, Change::Capacity(capacity)])
        }));
        table.learn([granted("primary", 1, 9)]);
        table.use_strategy(Strategy::LocalityAware);
        let read = Request::read("orders");
        let hot = |turn| table.routes.pick_excluding(&read, NOW, turn, None, true);
        let is_owner = |turn| hot(turn).unwrap().target().peer == peer(1);
        assert_eq!((0..30).any(is_owner), is_owner_used, "{second}");
    }
}

#[test]
fn least_connections_gives_a_new_node_only_a_part_of_its_share() {
    let mut table = Table::of(9);
    table.use_strategy(Strategy::LeastConnections);
    table.now = table.now + Duration::from_secs(60);
    table.learn([alive(peer(10), None)]);
    table.now = table.now + Duration::from_secs(15);
    let begin = |turn| table.begin_at(table.picked(&ANY(), turn).unwrap());
    let _held: Vec<_> = (0..1000).map(begin).collect();
    let share = table.in_flight().last().unwrap();
    assert!((30..75).contains(&share), "{share}");
}

#[test]
fn least_connections_compares_the_nodes_that_have_all_tables_of_a_join() {
    let mut table = Table::of(3);
    table.use_strategy(Strategy::LeastConnections);
    table.learn([offered(1, [has(None, &["a"])])]);
    table.learn([2, 3].map(|node| offered(node, [has(None, &["a", "b"])])));
    let _held = [2, 2, 2, 3].map(|node| table.begin_at(node));
    let join = Request {
        reads: ["b", "a"].map(String::from).into(),
        ..ANY()
    };
    assert_eq!(table.shares(&join, 30, 3), [0, 0, 30]);
}

#[test]
fn scale_of_the_weights_does_not_matter_if_only_resources_count() {
    for resources in [1, 100] {
        let mut table = Table::of(2);
        table.use_strategy(Strategy::Adaptive(Weights {
            connections: 0,
            latency: 0,
            resources,
            locality: 0,
        }));
        let (pending, busy) = (0, Permille::new(100));
        table.done(1, Duration::ZERO, Some(Report { pending, busy }));
        assert_eq!(table.shares(&ANY(), 10, 2), [5, 5], "{resources}");
    }
}

#[test]
fn other_zone_comes_before_another_data_centre_when_the_own_zone_is_avoided() {
    let reasons: [fn(&mut Table) -> Option<NodeId>; 4] = [
        |_| Some(NodeId(1)),
        |table| {
            table.learn([suspicion(peer(1), true)]);
            None
        },
        |table| {
            (0..5).for_each(|_| table.begin_at(1).failed(table.now));
            None
        },
        |table| {
            let (pending, busy) = (0, Permille::new(1000));
            table.done(1, Duration::ZERO, Some(Report { pending, busy }));
            None
        },
    ];
    let nodes = [(1, "fra", "a"), (2, "fra", "b"), (3, "ams", "c")];
    for (reason, avoid) in reasons.iter().enumerate() {
        for count in [2, 3] {
            let viewpoint = Viewpoint {
                zone: zone("a"),
                datacenters: zone("fra").into_iter().collect(),
            };
            let mut table = Table::seen_from(viewpoint, 0);
            for &(node, datacenter, name) in &nodes[..count] {
                let offer = offered_from(node, zone(datacenter), []);
                table.learn([alive(peer(node), zone(name)), offer]);
            }
            table.use_strategy(Strategy::LocalityAware);
            assert_eq!(table.shares(&ANY(), 20, 3), [20, 0, 0]);
            let tried = avoid(&mut table).map(|node| [node; 2]);
            for word in 0..20 {
                let pick = table.routes.pick_excluding(&ANY(), NOW, word, tried, false);
                let picked = pick.map(|it| it.target().peer);
                assert_eq!(picked, Ok(peer(2)), "reason {reason}, {count} nodes");
            }
        }
    }
}

#[test]
fn adaptive_weights_decide_what_counts() {
    let mut table = Table::of(2);
    let only = |connections, latency| {
        Strategy::Adaptive(Weights {
            connections,
            latency,
            resources: 0,
            locality: 0,
        })
    };
    for (node, millis) in [(1, 10), (2, 40)] {
        table.done(node, Duration::from_millis(millis), None);
    }
    table.use_strategy(only(30, 0));
    assert_eq!(table.shares(&ANY(), 10, 2), [5, 5]);
    let _held = [table.begin_at(1), table.begin_at(1)];
    assert_eq!(table.shares(&ANY(), 10, 2), [0, 10]);
    table.use_strategy(only(0, 30));
    assert_eq!(table.shares(&ANY(), 10, 2), [10, 0]);
}

#[test]
fn offer_of_an_earlier_boot_does_not_count() {
    let mut table = Table::of(1);
    table.learn([offered(1, [Change::Capacity(200)])]);
    table.learn([alive(Peer { boot: 2, ..peer(1) }, None)]);
    let offer = &table.routes.snapshot().targets()[0].offer;
    assert_eq!(offer.capacity, CAPACITY_DEFAULT);
}

#[test]
fn notification_without_a_change_publishes_no_snapshot() {
    let mut table = Table::of(2);
    table.learn([offered(1, [Change::Capacity(200)]), granted("p", 1, 5)]);
    for input in [1, 2, 3].map(NodeId).map(Input::Node) {
        table
            .balance
            .step(input, &table.owners.cluster(), &BTreeSet::new());
    }
    table
        .balance
        .step(Input::Control, &table.owners.cluster(), &BTreeSet::new());
    assert_eq!(table.balance.take_snapshot(), None);
}

#[test]
fn snapshot_takes_the_last_change_of_each_node() {
    let (mut table, joins) = (Table::of(0), |node| alive(peer(node), None));
    table.learn([2, 4, 6, 8].map(joins));
    let restarted = Peer { boot: 2, ..peer(6) };
    table.learn([
        joins(9),
        gone(peer(2)),
        gone(peer(4)),
        joins(5),
        joins(1),
        alive(restarted, None),
        joins(2),
        gone(peer(5)),
    ]);
    let targets = table.routes.snapshot().targets();
    let peers: Vec<Peer> = targets.iter().map(|it| it.peer).collect();
    assert_eq!(peers, [peer(1), peer(2), restarted, peer(8), peer(9)]);
}

#[test]
fn offers_are_kept_while_gossip_keeps_them() {
    let mut table = Table::of(2);
    table.learn([offered(3, [Change::Capacity(200)]), alive(peer(3), None)]);
    let capacity = |table: &Table| table.routes.snapshot().targets()[2].offer.capacity;
    assert_eq!(
        capacity(&table),
        200,
        "offered before it was known to be alive"
    );
    table.learn([gone(peer(3)), alive(peer(3), None)]);
    assert_eq!(capacity(&table), 200, "declared dead by mistake");
    table.learn([published(peer(3), None)]);
    assert_eq!(capacity(&table), CAPACITY_DEFAULT);
}

#[test]
fn latencies_are_measured_to_a_few_percent() {
    let table = Table::of(1);
    for micros in [1, 77, 1500, 1_000_000, 30_000_000] {
        let took = Duration::from_micros(micros);
        let mut fresh = Table::of(1);
        fresh.now = table.now;
        fresh.done(1, took, None);
        let pick = fresh.pick(&ANY(), 0).unwrap();
        let known = pick.explain().chosen.latency.unwrap();
        let percent = known.as_nanos() * 100 / took.as_nanos();
        assert!(
            (93..=107).contains(&percent),
            "{took:?} is known as {known:?}"
        );
    }
    assert_eq!([0, 256, 2560].map(exp2), [1, 2, 1024]);
}

#[test]
fn lone_node_is_asked_however_often_it_fails() {
    let table = Table::of(1);
    for word in 0..100 {
        let pick = table.pick(&ANY(), word).expect("no other node is left");
        pick.begin(table.now).failed(table.now);
    }
}

#[test]
fn few_slow_requests_do_not_queue_while_other_nodes_are_idle() {
    let mut table = Table::of(8);
    table.use_strategy(Strategy::LeastConnections);
    let mut held = Vec::new();
    for word in 0..8 {
        let pick = table.pick(&ANY(), word * 3).unwrap();
        held.push(pick.begin(table.now));
    }
    assert!(table.in_flight().all(|count| count == 1));
}

#[test]
fn sessions_spread_again_after_a_rolling_restart() {
    let mut table = Table::of(3);
    let mut sessions = [0_u64; 300].map(|_| peer(0));
    let mut word = 0;
    let mut serve = |table: &Table, sessions: &mut [Peer]| {
        // All sessions have a request in flight at the same time.
        let mut held = Vec::new();
        for session in sessions.iter_mut() {
            word += 1;
            let again = table.routes.pick_sticky(&ANY(), table.now, word, *session);
            let pick = again.unwrap_or_else(|| table.pick(&ANY(), word).unwrap());
            *session = pick.target().peer;
            held.push(pick.begin(table.now));
        }
    };
    serve(&table, &mut sessions);
    for node in 1..=3 {
        table.learn([gone(peer(node))]);
        serve(&table, &mut sessions);
        let boot = 2;
        table.learn([alive(Peer { boot, ..peer(node) }, None)]);
        serve(&table, &mut sessions);
    }
    let on = |node| sessions.iter().filter(|it| it.node == NodeId(node)).count();
    let shares = [1, 2, 3].map(on);
    assert!(shares.iter().all(|share| *share >= 20), "{shares:?}");
}

#[test]
fn million_choices_with_cancels_timeouts_and_deaths_leak_no_count() {
    let mut random = Seed::from_number(5).stream(Stream::Workload);
    let mut table = Table::of(12);
    let mut held: Vec<InFlight<()>> = Vec::new();
    for word in 0..1_000_000 {
        table.now = table.now + Duration::from_micros(50);
        if let Ok(pick) = table.pick(&ANY(), word) {
            held.push(pick.begin(table.now));
        }
        if held.len() > 200 {
            let ended = held.swap_remove(random.index(held.len()));
            match random.below(8) {
                0 => ended.cancelled(table.now),
                1 => ended.failed(table.now),
                2 => ended.refused(table.now),
                _ => ended.done(table.now, None),
            }
        }
        if word % 5000 == 0 {
            // A node dies with requests in flight, and starts anew.
            let node = 1 + random.below(12);
            let old = table.routes.snapshot().targets()[node as usize - 1].peer;
            let boot = old.boot + 1;
            table.learn([gone(old), alive(Peer { boot, ..old }, None)]);
        }
        if word % 100_000 == 0 {
            let counted: usize = table.in_flight().sum();
            assert!(counted <= held.len());
        }
    }
    held.clear();
    assert!(table.in_flight().all(|count| count == 0));
}

/// Servers of eight workers in simulated time, and routers that know nothing of each other. A
/// request takes up to twice `millis[server]`. Returns the most that one server got in any second
/// over its fair share, in percent.
fn busiest(millis: &[u64], routers: usize, load_percent: u64) -> u64 {
    let mut random = Seed::from_number(7).stream(Stream::Workload);
    let mut tables: Vec<Table> = (0..routers)
        .map(|_| Table::of(millis.len() as u64))
        .collect();
    let mut words: Vec<u64> = (0..routers).map(|_| random.word() >> 32).collect();
    // Requests that each server can do in a second, and when its workers are free.
    let speeds: Vec<u64> = millis.iter().map(|millis| 8000 / millis).collect();
    let all: u64 = speeds.iter().sum();
    let mut free = alloc::vec![[NOW; 8]; millis.len()];
    let mut under_way: BTreeMap<(Time, (u64, u64)), InFlight<()>> = BTreeMap::new();
    let (mut now, mut worst) = (NOW, 0);
    for second in 0..8 {
        let mut counts = alloc::vec![0; millis.len()];
        let arrivals = all * load_percent / 100;
        for number in 0..arrivals {
            now = now + Duration::from_nanos(1_000_000_000 / arrivals);
            while let Some(entry) = under_way.first_entry()
                && entry.key().0 <= now
            {
                let ((at, _), begun) = entry.remove_entry();
                begun.done(at, None);
            }
            let router = random.index(routers);
            words[router] += 1;
            tables[router].now = now;
            let pick = tables[router].pick(&ANY(), words[router]).unwrap();
            let server = pick.target().peer.node.0 as usize - 1;
            let worker = free[server].iter_mut().min().unwrap();
            let takes = Duration::from_micros(random.below(2000 * millis[server]));
            *worker = now.max(*worker) + takes;
            under_way.insert((*worker, (second, number)), pick.begin(now));
            counts[server] += 1;
        }
        for table in &mut tables {
            table.learn([]);
        }
        let fair = speeds.iter().map(|speed| arrivals * speed / all);
        let shares = counts
            .iter()
            .zip(fair)
            .map(|(count, fair)| count * 100 / fair);
        // In the first two seconds the routers meet the servers.
        worst = worst.max(if second < 2 { 0 } else { shares.max().unwrap() });
    }
    worst
}

#[test]
fn no_node_gets_more_than_one_and_a_half_times_its_share_in_any_second() {
    let mixed = |slow| [10, slow].repeat(5);
    for (millis, load) in [(10, 30), (10, 80), (20, 30), (20, 80), (100, 30), (100, 80)] {
        let share = busiest(&mixed(millis), 10, load);
        assert!(
            share <= 150,
            "{share} % with 10 and {millis} ms, {load} % load"
        );
    }
}

#[test]
fn requests_for_a_dead_shard_do_not_go_to_another_shard() {
    let mut table = Table::of(3);
    table.learn([
        offered(1, [has(Some("a"), &["orders"])]),
        granted("a", 1, 5),
    ]);
    table.learn([offered(2, [has(Some("b"), &["users"])]), granted("b", 2, 6)]);
    table.learn([gone(peer(2))]);
    table.learn([granted("b", 3, 7)]);
    for request in [Request::write("users"), Request::read("users")] {
        let unknown = NoTarget::UnknownTable {
            table: "users".into(),
        };
        assert_eq!(table.picked(&request, 0), Err(unknown));
    }
    assert_eq!(table.picked(&Request::write("orders"), 0), Ok(1));
    table.learn([offered(3, [has(Some("b"), &["users"])])]);
    assert_eq!(table.picked(&Request::write("users"), 0), Ok(3));
}

#[test]
fn tables_of_a_role_that_does_not_exist_are_forgotten_with_their_node() {
    let mut table = Table::of(2);
    table.learn([
        offered(1, [has(Some("a"), &["orders"])]),
        granted("a", 1, 5),
    ]);
    table.learn([offered(2, [has(Some("misspelt"), &["*"])])]);
    table.learn([gone(peer(2))]);
    assert_eq!(table.picked(&Request::read("pg_class"), 0), Ok(1));
}

#[test]
fn writes_for_a_dead_shard_do_not_go_to_the_owner_of_a_wildcard() {
    for name in ["users", "us*"] {
        let mut table = Table::of(2);
        let offers = [has(Some("b"), &[name]), has(Some("misspelt"), &["orders"])];
        table.learn([offered(1, [has(Some("a"), &["*"])]), offered(2, offers)]);
        table.learn([granted("a", 1, 5), granted("b", 2, 6)]);
        table.learn([gone(peer(2))]);
        table.learn([granted("a", 1, 7)]);
        let (write, role) = (Request::write("users"), RoleName::new("b").unwrap());
        assert_eq!(table.picked(&write, 0), Err(NoTarget::NoHolder { role }));
        assert_eq!(table.picked(&Request::read("users"), 0), Ok(1));
        assert_eq!(table.picked(&Request::write("orders"), 0), Ok(1));
        table.learn([offered(1, [has(Some("a"), &["*", name])])]);
        assert_eq!(table.picked(&write, 0), Ok(1));
    }
}

#[test]
fn read_of_an_unknown_table_does_not_go_to_an_owner_that_lacks_another_one() {
    let mut table = Table::of(2);
    table.learn([
        offered(1, [has(Some("p"), &["orders"])]),
        granted("p", 1, 5),
    ]);
    table.learn([offered(2, [has(None, &["countries"])])]);
    let reads = ["countries", "pg_class"].map(String::from).into();
    let picked = table.picked(&Request { reads, ..ANY() }, 0);
    let table = "countries".into();
    assert_eq!(picked, Err(NoTarget::NotTogether { table }));
}

#[test]
fn write_that_reads_an_unknown_table_has_the_epoch_of_the_written_one() {
    let mut table = Table::of(1);
    let tables = [has(Some("a"), &["orders"]), has(Some("b"), &["users"])];
    table.learn([offered(1, tables), granted("a", 1, 5), granted("b", 1, 9)]);
    let request = Request {
        reads: ["pg_class".into()].into(),
        ..Request::write("orders")
    };
    assert_eq!(table.pick(&request, 0).unwrap().epoch, Some(Epoch(5)));
}

#[test]
fn write_for_a_role_does_not_go_to_a_holder_that_lacks_the_table() {
    let mut table = Table::of(2);
    table.learn([
        offered(1, [has(Some("shop"), &["orders"])]),
        granted("shop", 1, 5),
    ]);
    table.learn([
        offered(2, [has(Some("billing"), &["bills"])]),
        granted("billing", 2, 6),
    ]);
    let for_billing = |name| Request {
        role: RoleName::new("billing").ok(),
        ..Request::write(name)
    };
    assert_eq!(table.picked(&for_billing("bills"), 0), Ok(2));
    let apart = table.picked(&for_billing("orders"), 0);
    let table = "orders".into();
    assert_eq!(apart, Err(NoTarget::NotTogether { table }));
}

#[test]
fn owner_reads_while_its_only_replica_fails() {
    let mut table = Table::of(2);
    table.learn([1, 2].map(|node| offered(node, [has(Some("p"), &["orders"])])));
    table.learn([granted("p", 1, 5)]);
    assert_eq!(table.shares(&Request::read("orders"), 10, 2), [0, 10]);
    (0..5).for_each(|_| table.begin_at(2).failed(table.now));
    assert_eq!(table.shares(&Request::read("orders"), 10, 2), [10, 0]);
}

#[test]
fn owner_reads_when_both_replicas_were_tried() {
    let mut table = Table::of(3);
    table.learn([1, 2, 3].map(|node| offered(node, [has(Some("p"), &["orders"])])));
    table.learn([granted("p", 1, 5)]);
    let (request, tried) = (Request::read("orders"), Some([2, 3].map(NodeId)));
    for turn in 0..10 {
        let pick = table
            .routes
            .pick_excluding(&request, NOW, turn, tried, false);
        assert_eq!(pick.map(|it| it.target().peer), Ok(peer(1)));
    }
}

#[test]
fn join_stays_in_the_data_centre_beside_a_cheaper_node_that_lacks_a_table() {
    let mut table = Table::of(3);
    table.learn([
        offered(1, [has(None, &["a"])]),
        offered(2, [has(None, &["a", "b"])]),
        offered_from(3, zone("ams"), [has(None, &["a", "b"])]),
    ]);
    let _in_flight = table.begin_at(2);
    let reads = ["a", "b"].map(String::from).into();
    assert_eq!(table.shares(&Request { reads, ..ANY() }, 10, 3), [0, 10, 0]);
}

#[test]
fn table_that_only_a_replica_names_does_not_stop_other_requests() {
    let mut table = Table::of(2);
    table.learn([
        offered(1, [has(Some("p"), &["orders"])]),
        granted("p", 1, 5),
    ]);
    table.learn([offered(2, [has(Some("p"), &["orders", "invoices"])])]);
    assert_eq!(table.picked(&Request::read("pg_class"), 0), Ok(1));
    assert_eq!(table.picked(&Request::write("unnamed"), 0), Ok(1));
    let no_holder = Err(NoTarget::NoHolder { role: role("p") });
    assert_eq!(table.picked(&Request::write("invoices"), 0), no_holder);
}

#[test]
fn read_of_an_unnamed_table_waits_for_the_next_holder() {
    let mut table = Table::of(2);
    table.learn([1, 2].map(|it| offered(it, [has(Some("p"), &["orders"])])));
    table.learn([granted("p", 1, 5), gone(peer(1))]);
    let no_holder = Err(NoTarget::NoHolder { role: role("p") });
    assert_eq!(table.picked(&Request::read("pg_class"), 0), no_holder);
}

#[test]
fn tables_that_the_next_holder_does_not_name_become_unknown_again() {
    let mut table = Table::of(2);
    table.learn([offered(1, [has(Some("p"), &["*"])]), granted("p", 1, 5)]);
    table.learn([offered(2, [has(Some("p"), &["orders"])])]);
    table.learn([gone(peer(1))]);
    table.learn([granted("p", 2, 6)]);
    assert_eq!(table.picked(&Request::read("pg_class"), 0), Ok(2));
}

#[test]
fn node_gets_its_share_back_after_a_timeout() {
    let (mut table, fast) = (Table::of(3), Duration::from_millis(1));
    table
        .begin_at(3)
        .failed(table.now + Duration::from_secs(10));
    for _ in 0..120 {
        table.now = table.now + Duration::from_secs(1);
        (1..=2).for_each(|node| table.done(node, fast, None));
        table.learn([]);
    }
    assert!(table.shares(&ANY(), 300, 3)[2] > 0);
    table.done(3, fast, Some(Report::default()));
    table.learn([]);
    assert_eq!(table.shares(&ANY(), 300, 3), [100; 3]);
}

#[test]
fn node_that_refuses_its_first_request_does_not_look_fast() {
    let table = Table::of(3);
    (1..=2).for_each(|node| table.done(node, Duration::from_millis(10), None));
    table.begin_at(3).refused(table.now);
    assert_eq!(table.shares(&ANY(), 300, 3)[2], 0);
}

#[test]
fn request_rarely_goes_to_a_loaded_node_although_both_candidates_are_loaded() {
    let mut table = Table::of(10);
    let _in_flight: Vec<_> = (0..24).map(|nth| table.begin_at(1 + nth % 3)).collect();
    // One pair in 15 consists of two loaded nodes, and two pairs in a row only once in 225.
    let loaded = |table: &Table, request| table.shares(&request, 1000, 10)[..3].iter().sum();
    table.learn([]);
    let any: u64 = loaded(&table, ANY());
    table.learn((1..=10).map(|node| offered(node, [has(None, &["orders"])])));
    let reads = loaded(&table, Request::read("orders"));
    assert!(any <= 15 && reads == any, "{any} and {reads} of 1000");
}

#[test]
fn idle_nodes_that_drain_do_not_change_the_shares_of_others() {
    let shares = [10, 20].map(|nodes| {
        let mut table = Table::of(nodes);
        let _in_flight: Vec<_> = (1..40).map(|nth| table.begin_at(1 + nth % 10)).collect();
        table.learn((11..=nodes).map(|node| drain(peer(node), true)));
        table.shares(&ANY(), 1000, 10)
    });
    assert_eq!(shares[0], shares[1]);
}

#[test]
fn nodes_get_their_shares_back_soon_after_all_have_refused() {
    let (mut table, fast) = (Table::of(3), Duration::from_millis(1));
    for node in 1..=3 {
        table.done(node, fast, None);
        (0..100).for_each(|_| table.begin_at(node).refused(table.now));
    }
    for _ in 0..4 {
        table.now = table.now + Duration::from_secs(1);
        (0..100).for_each(|_| table.done(1, fast, Some(Report::default())));
        table.learn([]);
    }
    assert_eq!(table.shares(&ANY(), 300, 3), [100; 3]);
}

#[test]
fn reported_requests_fade_while_replies_carry_no_report() {
    let (mut table, fast) = (Table::of(2), Duration::from_millis(1));
    let (pending, busy) = (100, Permille::new(0));
    table.done(1, fast, Some(Report { pending, busy }));
    for _ in 0..50 {
        table.now = table.now + Duration::from_millis(100);
        (1..=2).for_each(|node| table.done(node, fast, None));
    }
    assert_eq!(table.shares(&ANY(), 200, 2), [100; 2]);
}

#[test]
fn last_fit_node_keeps_requests_in_the_data_centre() {
    let mut table = Table::of(11);
    table.learn([offered_from(11, zone("ams"), [])]);
    table.learn((1..=9).map(|node| suspicion(peer(node), true)));
    assert_eq!(table.shares(&ANY(), 1000, 11)[9], 1000);
}

#[test]
fn join_with_a_read_only_table_spares_the_owner() {
    let mut table = Table::of(2);
    let both = || [has(Some("p"), &["orders"]), has(None, &["countries"])];
    table.learn([offered(1, both()), offered(2, both()), granted("p", 1, 5)]);
    let reads = ["countries", "orders"].map(String::from).into();
    assert_eq!(table.shares(&Request { reads, ..ANY() }, 10, 2), [0, 10]);
}

#[test]
fn unmeasured_replica_gets_reads_although_writes_are_slow() {
    let mut table = Table::of(3);
    table.learn([1, 2, 3].map(|node| offered(node, [has(Some("p"), &["orders"])])));
    table.done(1, Duration::from_millis(10), None);
    table.done(2, Duration::from_millis(1), None);
    table.learn([granted("p", 1, 5)]);
    assert_eq!(table.shares(&Request::read("orders"), 10, 3), [0, 5, 5]);
}
