//! Placement as a leader sees it: facts change at their owners, and the machine proposes.

use super::*;
use crate::control::{Envelope, RoleState};
use crate::gossip;
use crate::id::{ClientId, Epoch, Incarnation, LogIndex, RequestId, RoleName, Zone};
use crate::level::LevelRange;
use crate::membership::{self, State as MemberState};
use crate::seed::{Seed, Stream};
use crate::voters::VoterChange;
use core::net::{Ipv4Addr, SocketAddr};

const LEASE: Duration = Duration::from_secs(3);

/// The owners of the facts, and the machine that reads them. This node is n1.
#[derive(Clone)]
struct Scene {
    placer: Placer,
    is_leading: bool,
    membership: Membership,
    gossip: Gossip,
    behind: BTreeSet<NodeId>,
    voters: Voters,
    leaving: BTreeSet<NodeId>,
    asked: BTreeMap<NodeId, Time>,
    state: State,
}

impl Scene {
    fn new(voters: &[u64], target: usize, roles: Vec<RoleSpec>) -> Scene {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        let me = membership::Me {
            node: NodeId(1),
            address,
            zone: None,
            is_witness: false,
            levels: LevelRange::OURS,
        };
        let random = Seed::from_number(1).stream(Stream::Membership);
        let boot = Incarnation::of_boot(1);
        let management = Config {
            target,
            ..Config::LAN
        };
        Scene {
            placer: Placer::new(
                roles,
                LEASE,
                management,
                Strategy::KeepMajority,
                LogIndex(9),
            ),
            is_leading: false,
            membership: Membership::new(membership::Config::LAN, me, boot, random),
            gossip: Gossip::new(
                gossip::Config::LAN,
                peer(1, 1),
                Seed::from_number(1).stream(Stream::Gossip),
            ),
            behind: BTreeSet::new(),
            voters: Voters::of(set(voters)),
            leaving: BTreeSet::new(),
            asked: BTreeMap::new(),
            state: State::default(),
        }
    }

    fn deadline(&self) -> Option<Deadline> {
        let placer = &self.placer;
        Deadline::earliest(placer.roles.deadline(), placer.voters.deadline())
    }

    fn cluster(&self) -> Cluster<'_> {
        Cluster {
            me: peer(1, 1),
            leader: self.is_leading.then_some(NodeId(1)),
            last_contact: None,
            is_leading: self.is_leading,
            has_quorum: true,
            membership: &self.membership,
            gossip: &self.gossip,
            behind: self.behind.clone(),
            voters: &self.voters,
            leaving: &self.leaving,
            asked: Some(&self.asked),
            state: &self.state,
        }
    }

    fn set_member(&mut self, peer: Peer, state: MemberState, change: impl Fn(&mut Member)) {
        let mut member = Member {
            node: peer.node,
            incarnation: Incarnation::of_boot(peer.boot),
            state,
            address: SocketAddr::from((Ipv4Addr::LOCALHOST, 1)),
            zone: None,
            is_witness: false,
            levels: LevelRange::OURS,
        };
        change(&mut member);
        self.membership.set_member(member);
    }

    fn apply(&mut self, index: u64, command: Command) {
        let envelope = Envelope {
            client: ClientId(index),
            request: RequestId(1),
            command,
        };
        let applied = self.state.apply(LogIndex(index), &envelope);
        assert!(applied.outcome.is_ok(), "{applied:?}");
    }
}

fn peer(node: u64, boot: u64) -> Peer {
    let node = NodeId(node);
    Peer { node, boot }
}

fn set(nodes: &[u64]) -> BTreeSet<NodeId> {
    nodes.iter().copied().map(NodeId).collect()
}

/// Changes a fact, and notifies the machine; what it proposes.
fn step(scene: &mut Scene, millis: u64, change: impl FnOnce(&mut Scene) -> Input) -> Vec<Command> {
    let proposed = outputs(scene, millis, change).into_iter();
    let proposed = proposed.filter_map(|output| match output {
        Output::Propose(command) => Some(command),
        Output::ConfirmRoles | Output::Drain(_) | Output::Avoid { .. } | Output::Notify(_) => None,
    });
    proposed.collect()
}

/// The same, with all that it wants done.
fn outputs(
    scene: &mut Scene,
    millis: u64,
    change: impl FnOnce(&mut Scene) -> Input,
) -> Vec<Output> {
    let input = change(scene);
    let mut placer = scene.placer.clone();
    let mut out = Vec::new();
    placer.step(Time::from_millis(millis), input, &scene.cluster(), &mut out);
    scene.placer = placer;
    out
}

fn tick(_: &mut Scene) -> Input {
    Input::Tick
}

fn leading(scene: &mut Scene) -> Input {
    scene.is_leading = true;
    Input::Changed
}

fn following(scene: &mut Scene) -> Input {
    scene.is_leading = false;
    Input::Changed
}

fn voters(voters: Voters) -> impl FnOnce(&mut Scene) -> Input {
    move |scene| {
        scene.voters = voters;
        Input::Changed
    }
}

fn alive(peer: Peer) -> impl FnOnce(&mut Scene) -> Input {
    member(peer, |_| {})
}

fn witness(peer: Peer) -> impl FnOnce(&mut Scene) -> Input {
    member(peer, |member| member.is_witness = true)
}

fn member(peer: Peer, change: impl Fn(&mut Member)) -> impl FnOnce(&mut Scene) -> Input {
    move |scene| {
        scene.set_member(peer, MemberState::Alive, change);
        Input::Changed
    }
}

fn gone(peer: Peer) -> impl FnOnce(&mut Scene) -> Input {
    ended(peer, MemberState::Dead)
}

fn ended(peer: Peer, state: MemberState) -> impl FnOnce(&mut Scene) -> Input {
    move |scene| {
        scene.set_member(peer, state, |_| {});
        scene.leaving.remove(&peer.node);
        Input::Changed
    }
}

mod roles {
    use super::*;

    fn failover(placement: Placement) -> Scene {
        Scene::new(&[1, 2, 3], 0, [spec("primary", placement)].into())
    }

    fn spec(name: &str, placement: Placement) -> RoleSpec {
        let name = role(name);
        RoleSpec::new(name, placement)
    }

    fn role(name: &str) -> RoleName {
        RoleName::new(name).unwrap()
    }

    fn grant(holder: Peer, expected: u64) -> Vec<Command> {
        [grant_of("primary", holder, expected)].into()
    }

    fn grant_of(name: &str, holder: Peer, expected: u64) -> Command {
        Command::GrantRole {
            role: role(name),
            holder,
            expected: Epoch(expected),
        }
    }

    fn granted(to: Peer, epoch: u64) -> impl FnOnce(&mut Scene) -> Input {
        move |scene| {
            let RoleState { epoch: old, .. } =
                scene.state.role(&role("primary")).unwrap_or_default();
            scene.apply(epoch, grant_of("primary", to, old.0));
            Input::Changed
        }
    }

    #[test]
    fn role_moves_when_its_holder_is_dead() {
        let mut machine = failover(Placement::Voter);
        for node in 2..=3 {
            assert_eq!(step(&mut machine, 0, alive(peer(node, 1))), []);
        }
        assert_eq!(step(&mut machine, 0, granted(peer(2, 1), 5)), []);
        assert_eq!(step(&mut machine, 1, leading), []);
        assert_eq!(
            step(&mut machine, 2, gone(peer(2, 1))),
            grant(peer(1, 1), 5)
        );
        assert_eq!(
            step(&mut machine, 3, gone(peer(3, 1))),
            [],
            "one proposal at a time"
        );
        assert_eq!(
            step(&mut machine, 2002, tick),
            grant(peer(1, 1), 5),
            "repeated"
        );
        assert_eq!(step(&mut machine, 1003, granted(peer(1, 1), 9)), []);
        assert_eq!(machine.deadline(), None);
    }

    #[test]
    fn unknown_holder_keeps_its_role_for_a_while() {
        let mut machine = failover(Placement::Voter);
        step(&mut machine, 0, granted(peer(2, 3), 5));
        assert_eq!(step(&mut machine, 1, leading), []);
        assert_eq!(step(&mut machine, 2, gone(peer(2, 2))), []);
        let deadline = machine.deadline().map(|deadline| deadline.at);
        assert_eq!(deadline, Some(Time::from_millis(5001)));
        let mut met = machine.clone();
        assert_eq!(step(&mut met, 3, alive(peer(2, 3))), []);
        assert_eq!(met.deadline(), None);
        let gone = gone(peer(2, 3));
        assert_eq!(step(&mut met, 4, gone), grant(peer(1, 1), 5));
        let out = step(&mut machine, 5001, tick);
        assert_eq!(out, grant(peer(1, 1), 5), "it never came");
    }

    #[test]
    fn restarted_holder_loses_its_role() {
        let mut machine = failover(Placement::Voter);
        step(&mut machine, 0, alive(peer(2, 1)));
        step(&mut machine, 0, granted(peer(2, 1), 5));
        step(&mut machine, 0, leading);
        assert_eq!(
            step(&mut machine, 1, alive(peer(2, 2))),
            grant(peer(1, 1), 5)
        );
    }

    #[test]
    fn leader_role_follows_leadership() {
        let mut machine = failover(Placement::Leader);
        step(&mut machine, 0, granted(peer(2, 1), 5));
        assert_eq!(step(&mut machine, 1, leading), grant(peer(1, 1), 5));
        assert_eq!(step(&mut machine, 2, following), []);
        assert_eq!(machine.deadline(), None, "a follower places nothing");
    }

    #[test]
    fn no_role_is_placed_on_a_witness() {
        let mut machine = failover(Placement::Voter);
        step(&mut machine, 0, witness(peer(2, 1)));
        step(&mut machine, 0, alive(peer(3, 1)));
        step(&mut machine, 0, granted(peer(1, 1), 4));
        step(&mut machine, 0, granted(peer(3, 1), 5));
        assert_eq!(step(&mut machine, 1, leading), []);
        step(&mut machine, 2, voters(Voters::of(set(&[2, 3]))));
        assert_eq!(step(&mut machine, 3, gone(peer(3, 1))), []);
        let out = step(&mut machine, 4, alive(peer(3, 2)));
        assert_eq!(out, grant(peer(3, 2), 5), "it waited for one that may");
    }

    #[test]
    fn leader_role_does_not_move_while_a_witness_leads() {
        let mut machine = failover(Placement::Leader);
        step(&mut machine, 0, witness(peer(1, 1)));
        step(&mut machine, 0, granted(peer(2, 1), 5));
        assert_eq!(step(&mut machine, 1, leading), []);
        assert_eq!(step(&mut machine, 2, gone(peer(2, 1))), []);
    }

    #[test]
    fn roles_spread_over_the_live_voters() {
        let specs = ["primary", "archive"].map(|name| spec(name, Placement::Voter));
        let mut machine = Scene::new(&[1, 2, 3], 0, specs.into());
        step(&mut machine, 0, alive(peer(2, 1)));
        step(&mut machine, 0, alive(peer(9, 1)));
        step(&mut machine, 0, granted(peer(1, 1), 5));
        let out = step(&mut machine, 1, leading);
        assert_eq!(out, [grant_of("archive", peer(2, 1), 0)]);
    }
}

mod voters {
    use super::*;

    fn voter_management(voters: &[u64], target: usize) -> Scene {
        Scene::new(voters, target, Vec::new())
    }

    fn step(
        scene: &mut Scene,
        secs: u64,
        change: impl FnOnce(&mut Scene) -> Input,
    ) -> Option<VoterChange> {
        let out = super::step(scene, secs * 1000, change);
        match &out[..] {
            [] => None,
            [Command::ChangeVoters(change)] => Some(change.clone()),
            other => panic!("{other:?}"),
        }
    }

    fn alive(node: u64, zone: Option<&str>) -> impl FnOnce(&mut Scene) -> Input {
        let zone = zone.map(|zone| Zone::new(zone).unwrap());
        member(peer(node, 1), move |member| member.zone = zone.clone())
    }

    fn witness(node: u64) -> impl FnOnce(&mut Scene) -> Input {
        super::witness(peer(node, 1))
    }

    fn gone(node: u64, left: bool) -> impl FnOnce(&mut Scene) -> Input {
        let state = if left {
            MemberState::Left
        } else {
            MemberState::Dead
        };
        ended(peer(node, 1), state)
    }

    fn leaving(node: u64, is_leaving: bool) -> impl FnOnce(&mut Scene) -> Input {
        move |scene| {
            match is_leaving {
                true => scene.leaving.insert(NodeId(node)),
                false => scene.leaving.remove(&NodeId(node)),
            };
            Input::Changed
        }
    }

    fn removed(nodes: &'static [u64]) -> impl FnOnce(&mut Scene) -> Input {
        move |scene| {
            for node in nodes.iter().copied() {
                let command = Command::RemoveNode { node: NodeId(node) };
                scene.apply(node, command);
            }
            Input::Changed
        }
    }

    fn refused(why: ChangeRefused) -> impl FnOnce(&mut Scene) -> Input {
        move |_| Input::Refused(why)
    }

    fn change(remove: &[u64], add: &[u64]) -> Option<VoterChange> {
        let (add, remove) = (set(add), set(remove));
        Some(VoterChange { add, remove })
    }

    #[test]
    fn dead_voter_is_replaced_after_the_timeout_and_a_leaving_one_soon() {
        let mut machine = voter_management(&[1, 2, 3], 3);
        (2..=4).for_each(|node| drop(step(&mut machine, 0, alive(node, None))));
        assert_eq!(step(&mut machine, 1, leading), None);
        assert_eq!(step(&mut machine, 2, gone(3, false)), None);
        let due = machine.deadline().map(|due| due.at);
        assert_eq!(due, Some(Time::from_millis(32_000)));
        assert_eq!(step(&mut machine, 32, tick), change(&[3], &[4]));
        assert_eq!(
            step(&mut machine, 33, alive(5, None)),
            None,
            "one at a time"
        );
        assert_eq!(step(&mut machine, 34, tick), change(&[3], &[4]), "again");
        let joint = Voters::of(set(&[1, 2, 3])).changing_to(set(&[1, 2, 4]));
        assert_eq!(step(&mut machine, 35, voters(joint.clone())), None);
        assert_eq!(step(&mut machine, 36, voters(joint.settled())), None);
        assert_eq!(step(&mut machine, 37, gone(2, true)), None);
        assert_eq!(step(&mut machine, 38, tick), change(&[2], &[5]));
    }

    #[test]
    fn learner_that_is_not_ready_to_vote_is_passed_over_and_tried_again_soon() {
        let behind = |node| refused(ChangeRefused::Behind(NodeId(node)));
        let mut machine = voter_management(&[1, 2], 3);
        (2..=4).for_each(|node| drop(step(&mut machine, 0, alive(node, None))));
        assert_eq!(step(&mut machine, 1, leading), change(&[], &[3]));
        assert_eq!(step(&mut machine, 1, behind(3)), change(&[], &[4]));
        assert_eq!(step(&mut machine, 1, behind(4)), None);
        let due = machine.deadline().map(|due| due.at);
        assert_eq!(
            due,
            Some(Time::from_millis(1000) + super::super::voters::NOT_READY)
        );
        assert_eq!(step(&mut machine, 2, tick), change(&[], &[3]));

        let pending = refused(ChangeRefused::Pending);
        assert_eq!(step(&mut machine, 2, pending), None);
        let committed = step(&mut machine, 2, leading);
        assert_eq!(committed, change(&[], &[3]), "not before the next commit");
    }

    #[test]
    fn restarted_voter_keeps_its_vote() {
        let mut machine = voter_management(&[1, 2, 3], 3);
        (2..=4).for_each(|node| drop(step(&mut machine, 0, alive(node, None))));
        step(&mut machine, 1, leading);
        assert_eq!(step(&mut machine, 2, gone(3, true)), None);
        assert_eq!(step(&mut machine, 2, alive(3, None)), None);
        assert_eq!(machine.deadline(), None);
    }

    #[test]
    fn voter_that_returns_in_time_keeps_its_vote() {
        let mut machine = voter_management(&[1, 2, 3], 3);
        (2..=4).for_each(|node| drop(step(&mut machine, 0, alive(node, None))));
        step(&mut machine, 1, leading);
        step(&mut machine, 2, gone(3, false));
        assert_eq!(step(&mut machine, 31, alive(3, None)), None);
        assert_eq!(machine.deadline(), None);
    }

    #[test]
    fn vote_waits_for_a_voter_that_is_rebuilt() {
        let mut machine = voter_management(&[1, 2, 5], 3);
        [2, 4, 5]
            .into_iter()
            .for_each(|node| drop(step(&mut machine, 0, alive(node, None))));
        step(&mut machine, 1, leading);
        let demoted = voters(Voters::of(set(&[1, 2])));
        assert_eq!(step(&mut machine, 2, demoted), change(&[], &[5]));
        let behind = || refused(ChangeRefused::Behind(NodeId(5)));
        assert_eq!(step(&mut machine, 2, behind()), None);
        assert_eq!(step(&mut machine, 3, gone(5, false)), None);
        assert_eq!(step(&mut machine, 4, alive(5, None)), change(&[], &[5]));
        assert_eq!(step(&mut machine, 4, behind()), None);
        // Another one gets it when that node leaves, or takes too long.
        let to_another = change(&[], &[4]);
        assert_eq!(step(&mut machine.clone(), 5, gone(5, true)), to_another);
        assert_eq!(step(&mut machine, 31, behind()), None);
        assert_eq!(step(&mut machine, 32, behind()), to_another);
    }

    #[test]
    fn learners_become_voters_in_pairs() {
        let mut machine = voter_management(&[1, 2, 3], 5);
        (2..=3).for_each(|node| drop(step(&mut machine, 0, alive(node, None))));
        step(&mut machine, 1, leading);
        assert_eq!(
            step(&mut machine, 2, alive(4, None)),
            None,
            "four is no better"
        );
        assert_eq!(step(&mut machine, 3, alive(5, None)), change(&[], &[4, 5]));
        let mut machine = voter_management(&[1, 2], 5);
        step(&mut machine, 0, alive(2, None));
        step(&mut machine, 1, leading);
        assert_eq!(step(&mut machine, 2, alive(3, None)), change(&[], &[3]));
        let mut manual = voter_management(&[1], 0);
        step(&mut manual, 1, leading);
        (2..=3).for_each(|node| assert_eq!(step(&mut manual, 2, alive(node, None)), None));
    }

    #[test]
    fn witness_becomes_a_voter_only_to_complete_an_odd_number() {
        let mut two = voter_management(&[1, 2], 3);
        step(&mut two, 0, alive(2, None));
        step(&mut two, 0, witness(3));
        let mut with_another = two.clone();
        assert_eq!(step(&mut two, 1, leading), change(&[], &[3]));
        step(&mut with_another, 0, alive(4, None));
        let chosen = step(&mut with_another, 1, leading);
        assert_eq!(chosen, change(&[], &[4]), "one that holds data is better");
        let mut alone = voter_management(&[1], 3);
        step(&mut alone, 0, witness(2));
        step(&mut alone, 0, witness(3));
        let chosen = step(&mut alone, 1, leading);
        assert_eq!(chosen, None, "two of three would be witnesses");
        let chosen = step(&mut alone, 2, alive(4, None));
        assert_eq!(chosen, change(&[], &[2, 4]));
    }

    #[test]
    fn witnesses_never_become_the_majority() {
        let mut machine = voter_management(&[1, 2, 3], 3);
        step(&mut machine, 0, alive(2, None));
        step(&mut machine, 0, witness(3));
        step(&mut machine, 0, witness(4));
        step(&mut machine, 1, leading);
        step(&mut machine, 2, gone(2, false));
        assert_eq!(step(&mut machine, 32, tick), None);
        step(&mut machine, 33, alive(2, None));
        step(&mut machine, 34, gone(3, false));
        let chosen = step(&mut machine, 64, tick);
        assert_eq!(chosen, change(&[3], &[4]), "a witness for a witness");
        let mut five = voter_management(&[1, 2, 3, 4, 5], 5);
        (2..=3).for_each(|node| drop(step(&mut five, 0, alive(node, None))));
        (4..=5).for_each(|node| drop(step(&mut five, 0, witness(node))));
        step(&mut five, 1, leading);
        (2..=3).for_each(|node| drop(step(&mut five, 2, gone(node, false))));
        assert_eq!(step(&mut five, 32, tick), None, "one of three");
    }

    #[test]
    fn dead_voters_are_removed_without_replacement_if_that_helps() {
        let mut machine = voter_management(&[1, 2, 3, 4, 5], 5);
        (2..=5).for_each(|node| drop(step(&mut machine, 0, alive(node, None))));
        step(&mut machine, 1, leading);
        step(&mut machine, 2, gone(5, false));
        assert_eq!(step(&mut machine, 32, tick), None, "four stand no more");
        step(&mut machine, 33, gone(4, false));
        assert_eq!(step(&mut machine, 63, tick), change(&[4, 5], &[]));
        let mut machine = voter_management(&[1, 2, 3], 3);
        step(&mut machine, 0, alive(2, None));
        step(&mut machine, 1, leading);
        assert_eq!(step(&mut machine, 99, tick), None, "two stand none");
    }

    #[test]
    fn removed_node_loses_its_vote_at_once_and_gets_none() {
        let mut machine = voter_management(&[1, 2, 3], 3);
        (2..=4).for_each(|node| drop(step(&mut machine, 0, alive(node, None))));
        step(&mut machine, 1, leading);
        assert_eq!(step(&mut machine, 2, removed(&[3])), change(&[3], &[4]));
        let mut machine = voter_management(&[1, 2, 3], 5);
        (2..=5).for_each(|node| drop(step(&mut machine, 0, alive(node, None))));
        step(&mut machine, 1, removed(&[3, 4, 5]));
        assert_eq!(step(&mut machine, 2, leading), change(&[3], &[]));
        let mut alone = voter_management(&[1], 3);
        step(&mut alone, 1, leading);
        assert_eq!(
            step(&mut alone, 2, removed(&[1])),
            None,
            "someone must vote"
        );
    }

    #[test]
    fn voters_that_leave_are_replaced_at_once_or_let_go() {
        let mut machine = voter_management(&[1, 2, 3], 3);
        (2..=4).for_each(|node| drop(step(&mut machine, 0, alive(node, None))));
        step(&mut machine, 1, leading);
        let mut learner = machine.clone();
        assert_eq!(step(&mut learner, 2, leaving(4, true)), None);
        assert_eq!(step(&mut learner, 2, leaving(3, true)), change(&[3], &[]));

        assert_eq!(step(&mut machine, 2, leaving(2, true)), change(&[2], &[4]));
        step(&mut machine, 2, voters(Voters::of(set(&[1, 3, 4]))));
        assert_eq!(step(&mut machine, 3, leaving(3, true)), change(&[3], &[]));
        step(&mut machine, 3, voters(Voters::of(set(&[1, 4]))));
        assert_eq!(step(&mut machine, 4, leaving(3, false)), change(&[], &[3]));
    }

    #[test]
    fn leader_is_the_last_voter_to_leave() {
        let mut machine = voter_management(&[1, 2, 3], 3);
        (2..=3).for_each(|node| drop(step(&mut machine, 0, alive(node, None))));
        (1..=3).for_each(|node| drop(step(&mut machine, 0, leaving(node, true))));
        assert!(!machine.cluster().has_others());
        let chosen = step(&mut machine, 1, leading);
        assert_eq!(chosen, change(&[2, 3], &[]));
        step(&mut machine, 1, voters(Voters::of(set(&[1]))));
        assert_eq!(step(&mut machine, 2, leading), None);
    }

    #[test]
    fn voter_that_has_left_and_stays_away_is_let_go() {
        let mut machine = voter_management(&[1, 2, 3], 3);
        (2..=3).for_each(|node| drop(step(&mut machine, 0, alive(node, None))));
        step(&mut machine, 1, leading);
        assert_eq!(step(&mut machine, 2, gone(3, true)), None);
        assert_eq!(step(&mut machine, 3, tick), change(&[3], &[]));
    }

    #[test]
    fn by_hand_a_voter_that_leaves_is_not_replaced() {
        let mut machine = voter_management(&[1, 2], 0);
        (2..=3).for_each(|node| drop(step(&mut machine, 0, alive(node, None))));
        step(&mut machine, 1, leading);
        assert_eq!(step(&mut machine, 2, gone(2, false)), None);
        assert_eq!(step(&mut machine, 99, tick), None);
        step(&mut machine, 99, alive(2, None));
        assert_eq!(step(&mut machine, 99, leaving(2, true)), change(&[2], &[]));
        step(&mut machine, 99, voters(Voters::of(set(&[1]))));
        assert_eq!(step(&mut machine, 99, leaving(1, true)), None);
    }

    #[test]
    fn votes_spread_over_zones() {
        let mut machine = voter_management(&[1, 2, 3], 3);
        let zones = [(2, "a"), (3, "b"), (4, "a"), (5, "c"), (6, "b")];
        for (node, zone) in zones {
            step(&mut machine, 0, alive(node, Some(zone)));
        }
        step(&mut machine, 1, leading);
        step(&mut machine, 2, gone(3, true));
        assert_eq!(step(&mut machine, 3, tick), change(&[3], &[5]));
    }

    #[test]
    fn new_leader_waits_before_it_replaces_unknown_voters() {
        let mut machine = voter_management(&[1, 2, 3], 3);
        step(&mut machine, 0, alive(2, None));
        step(&mut machine, 0, alive(4, None));
        assert_eq!(step(&mut machine, 10, leading), None);
        assert_eq!(step(&mut machine, 39, tick), None);
        assert_eq!(step(&mut machine, 40, tick), change(&[3], &[4]));
        step(&mut machine, 41, following);
        assert_eq!(machine.deadline(), None);
    }
}

mod exclusive {
    use super::*;

    fn expire(role: &RoleName, expected: u64) -> Command {
        let (role, expected) = (role.clone(), Epoch(expected));
        Command::Placement(PlacementCommand::ExpireRole { role, expected })
    }

    fn granted(role: &RoleName, to: Peer, epoch: u64) -> impl FnOnce(&mut Scene) -> Input {
        let role = role.clone();
        move |scene| {
            let expected = scene.state.role(&role).unwrap_or_default().epoch;
            let grant = Command::GrantRole {
                role,
                holder: to,
                expected,
            };
            scene.apply(epoch, grant);
            Input::Changed
        }
    }

    fn applied(index: u64, command: Command) -> impl FnOnce(&mut Scene) -> Input {
        move |scene| {
            scene.apply(index, command);
            Input::Changed
        }
    }

    #[test]
    fn lost_holder_of_an_exclusive_role_is_replaced_when_its_lease_is_over() {
        let role = RoleName::new("device").unwrap();
        let mut spec = RoleSpec::new(role.clone(), Placement::Voter);
        spec.exclusive = true;
        let mut scene = Scene::new(&[1, 2, 3], 0, [spec].into());
        step(&mut scene, 0, alive(peer(2, 1)));
        step(&mut scene, 0, granted(&role, peer(2, 1), 5));
        assert_eq!(step(&mut scene, 1, leading), []);
        scene.asked.insert(NodeId(2), Time::from_millis(10));
        let mut silent = scene.clone();
        assert_eq!(step(&mut scene, 12, gone(peer(2, 1))), [expire(&role, 5)]);
        let mut released = scene.clone();
        assert_eq!(step(&mut scene, 20, applied(6, expire(&role, 5))), []);
        let mut expired = scene.clone();
        scene.asked.insert(NodeId(2), Time::from_millis(30));
        assert_eq!(step(&mut scene, 3_309, tick), [], "it may still act");
        let grant = [Command::GrantRole {
            role: role.clone(),
            holder: peer(1, 1),
            expected: Epoch(6),
        }];
        assert_eq!(step(&mut scene, 3_310, tick), grant);

        let release = Command::ReleaseRole {
            role: role.clone(),
            expected: Epoch(5),
        };
        let out = step(&mut released, 20, applied(6, release));
        assert_eq!(out, grant, "it has confirmed that it stopped");
        let release = Command::ReleaseRole {
            role: role.clone(),
            expected: Epoch(6),
        };
        let grant_next = [Command::GrantRole {
            role: role.clone(),
            holder: peer(1, 1),
            expected: Epoch(7),
        }];
        let out = step(&mut expired, 21, applied(7, release));
        assert_eq!(out, grant_next, "another one has confirmed it");

        assert_eq!(step(&mut silent, 3_309, tick), []);
        let out = step(&mut silent, 3_310, tick);
        assert_eq!(out, [expire(&role, 5)], "it lives, and asks no more");
        assert_eq!(
            step(&mut silent, 3_320, applied(6, expire(&role, 5))),
            grant
        );
    }
}

mod candidates {
    use super::*;

    fn reports(node: u64, position: u64, priority: u8) -> impl FnOnce(&mut Scene) -> Input {
        move |scene| {
            let report = Candidate { position, priority }.to_text();
            let key = "role/primary".into();
            scene
                .gossip
                .set_entry(peer(node, 1), key, report.into_bytes().into());
            Input::Changed
        }
    }

    #[test]
    fn most_advanced_node_of_the_highest_priority_gets_the_role() {
        let role = RoleName::new("primary").unwrap();
        let spec = RoleSpec::new(role, Placement::Voter);
        let mut scene = Scene::new(&[1, 2, 3, 4], 0, [spec].into());
        for node in 2..=4 {
            step(&mut scene, 0, alive(peer(node, 1)));
        }
        let chosen = |scene: &Scene| match &step(&mut scene.clone(), 1, leading)[..] {
            [Command::GrantRole { holder, .. }] => holder.node.0,
            other => panic!("{other:?}"),
        };
        assert_eq!(chosen(&scene), 1);
        step(&mut scene, 0, reports(2, 90, 1));
        step(&mut scene, 0, reports(3, 90, 5));
        step(&mut scene, 0, reports(4, 70, 9));
        assert_eq!(chosen(&scene), 3);
        step(&mut scene, 0, reports(3, 90, 0));
        assert_eq!(chosen(&scene), 2, "n3 never gets it");
    }

    #[test]
    fn role_that_no_node_is_fit_for_is_granted_after_a_better_report() {
        let role = RoleName::new("primary").unwrap();
        let spec = RoleSpec::new(role.clone(), Placement::Voter);
        let mut scene = Scene::new(&[1], 0, [spec].into());
        step(&mut scene, 0, reports(1, 90, 0));
        assert_eq!(step(&mut scene, 1, leading), []);
        let deadline = scene.deadline().map(|deadline| deadline.at);
        assert_eq!(deadline, Some(Time::from_millis(2001)));
        let report = |scene: &mut Scene| {
            reports(1, 90, 1)(scene);
            Input::Tick
        };
        let granted = Command::GrantRole {
            role,
            holder: peer(1, 1),
            expected: Epoch(0),
        };
        assert_eq!(step(&mut scene, 2001, report), [granted]);
    }

    #[test]
    fn node_with_the_data_gets_the_role_though_it_was_gone_a_moment_ago() {
        let role = RoleName::new("primary").unwrap();
        let spec = RoleSpec::new(role.clone(), Placement::Voter);
        let mut scene = Scene::new(&[1, 2, 3], 0, [spec].into());
        let grant = |node, expected| Command::GrantRole {
            role: role.clone(),
            holder: peer(node, 1),
            expected: Epoch(expected),
        };
        let apply = |index, command| {
            move |scene: &mut Scene| {
                scene.apply(index, command);
                Input::Changed
            }
        };
        step(&mut scene, 0, alive(peer(2, 1)));
        step(&mut scene, 0, alive(peer(3, 1)));
        step(&mut scene, 0, apply(5, grant(2, 0)));
        step(&mut scene, 1, leading);
        assert_eq!(step(&mut scene, 2, gone(peer(2, 1))), [grant(1, 5)]);
        step(&mut scene, 3, apply(9, grant(3, 5)));
        step(&mut scene, 4, alive(peer(2, 1)));
        step(&mut scene, 5, reports(2, 90, 1));
        assert_eq!(step(&mut scene, 6, gone(peer(3, 1))), [grant(2, 9)]);
    }
}

mod leases_and_drains {
    use super::*;

    fn granted(scene: &mut Scene) -> Input {
        let role = RoleName::new("primary").unwrap();
        let (holder, expected) = (peer(1, 1), Epoch(0));
        scene.apply(
            5,
            Command::GrantRole {
                role,
                holder,
                expected,
            },
        );
        Input::Changed
    }

    #[test]
    fn lease_counts_from_when_it_was_asked_for() {
        let mut scene = Scene::new(&[1, 2, 3], 0, Vec::new());
        assert_eq!(outputs(&mut scene, 100, granted), [Output::ConfirmRoles]);
        assert_eq!(scene.placer.lease_end(), None);
        assert_eq!(outputs(&mut scene, 150, tick), [], "one question at a time");
        let answered = |_: &mut Scene| Input::RolesConfirmed(true);
        assert_eq!(outputs(&mut scene, 400, answered), []);
        let end = Some(Time::from_millis(100 + 2_700));
        assert_eq!(scene.placer.lease_end(), end);
        assert_eq!(outputs(&mut scene, 474, tick), []);
        assert_eq!(outputs(&mut scene, 475, tick), [Output::ConfirmRoles]);
        let unanswered = |_: &mut Scene| Input::RolesConfirmed(false);
        assert_eq!(outputs(&mut scene, 1_200, unanswered), []);
        assert_eq!(scene.placer.lease_end(), end, "no answer renews nothing");
        assert_eq!(outputs(&mut scene, 1_300, tick), [Output::ConfirmRoles]);
        let late = outputs(&mut scene, 1_900, answered);
        assert_eq!(late, [Output::ConfirmRoles], "little of the lease is left");
    }

    #[test]
    fn draining_node_is_drained_when_it_neither_leads_nor_holds_a_role() {
        let mut scene = Scene::new(&[1, 2, 3], 0, Vec::new());
        outputs(&mut scene, 0, granted);
        let drain = |scene: &mut Scene| {
            let peer = peer(1, 1);
            scene.apply(6, Command::Placement(PlacementCommand::Drain { peer }));
            Input::Changed
        };
        let avoid = Output::Avoid {
            peer: peer(1, 1),
            is_draining: true,
        };
        assert_eq!(outputs(&mut scene, 1, drain), [Output::Drain(true), avoid]);
        let moved = |scene: &mut Scene| {
            let role = RoleName::new("primary").unwrap();
            let (holder, expected) = (peer(2, 1), Epoch(5));
            scene.apply(
                7,
                Command::GrantRole {
                    role,
                    holder,
                    expected,
                },
            );
            Input::Changed
        };
        let drained = Notice::Drained { restart: None };
        assert_eq!(outputs(&mut scene, 2, moved), [Output::Notify(drained)]);
    }

    #[test]
    fn nothing_moves_in_a_pause_and_the_leader_ends_it() {
        let role = RoleName::new("primary").unwrap();
        let spec = RoleSpec::new(role, Placement::Voter);
        let mut scene = Scene::new(&[1, 2, 3], 0, [spec].into());
        let pause = |scene: &mut Scene| {
            let lasts = Duration::from_secs(10);
            scene.apply(5, Command::Placement(PlacementCommand::Pause { lasts }));
            Input::Changed
        };
        assert_eq!(step(&mut scene, 0, pause), []);
        assert_eq!(step(&mut scene, 1_000, leading), [], "it grants no role");
        assert_eq!(step(&mut scene, 10_999, tick), []);
        let pause = LogIndex(5);
        let resume = Command::Placement(PlacementCommand::Resume { pause });
        let out = step(&mut scene, 11_000, tick);
        assert_eq!(out, core::slice::from_ref(&resume));
        let resumed = |scene: &mut Scene| {
            scene.apply(6, resume);
            Input::Changed
        };
        assert_eq!(
            step(&mut scene, 11_001, resumed).len(),
            1,
            "the role is granted"
        );
    }
}

#[test]
fn plan_that_ended_before_this_start_is_no_news() {
    let mut scene = Scene::new(&[1], 1, Vec::new());
    for (index, restarts) in [(5, 0), (12, 1)] {
        let order = crate::control::RestartOrder {
            nodes: Vec::new(),
            verify: Duration::ZERO,
            timeout: Duration::ZERO,
        };
        let (plan, end) = (LogIndex(index), RestartEnd::Finished);
        let begin = PlacementCommand::BeginRestart(order);
        scene.apply(index, Command::Placement(begin));
        let end = PlacementCommand::EndRestart { plan, end };
        scene.apply(index + 1, Command::Placement(end));
        let out = outputs(&mut scene, index, |_| Input::Changed);
        let is_new = |it: &Output| matches!(it, Output::Notify(Notice::Restart(_)));
        assert_eq!(out.iter().filter(|it| is_new(it)).count(), restarts);
        assert_eq!(scene.placer.stats().rolling_restarts, restarts as u64);
    }
}

#[test]
fn each_loss_is_given_time_before_a_side_is_advised_to_stop() {
    let mut scene = Scene::new(&[1, 2, 3], 3, Vec::new());
    let advice = |scene: &mut Scene, secs: u64, state| {
        for node in [2, 3] {
            scene.set_member(peer(node, 1), state, |_| {});
        }
        let out = outputs(scene, secs * 1000, |_| Input::Changed);
        let verdict = |it| {
            let Output::Notify(Notice::Advice { verdict, .. }) = it else {
                return None;
            };
            Some(verdict)
        };
        out.into_iter().find_map(verdict)
    };
    let (alive, dead) = (MemberState::Alive, MemberState::Dead);
    for (secs, state, expected) in [
        (0, alive, None),
        (8, dead, None),
        (17, dead, None),
        (18, dead, Some(Verdict::Stop)),
        (19, alive, Some(Verdict::GoOn)),
        (40, dead, None),
        (43, alive, None),
        (60, dead, None),
        (69, dead, None),
        (70, dead, Some(Verdict::Stop)),
    ] {
        assert_eq!(advice(&mut scene, secs, state), expected, "{secs} s");
    }
}

mod restarts {
    use super::*;
    use crate::control::{RestartEnd, RestartOrder};

    /// Of these voters each is to restart; n1 leads. What it proposes is applied at once.
    struct Cluster {
        scene: Scene,
        index: u64,
    }

    impl Cluster {
        fn new(voters: &[u64]) -> Cluster {
            let mut scene = Scene::new(voters, 0, Vec::new());
            for node in &voters[1..] {
                step(&mut scene, 0, alive(peer(*node, 1)));
            }
            step(&mut scene, 0, leading);
            let order = RestartOrder {
                nodes: voters.iter().map(|node| peer(*node, 1)).collect(),
                verify: Duration::from_secs(2),
                timeout: Duration::from_secs(20),
            };
            scene.apply(1, Command::Placement(PlacementCommand::BeginRestart(order)));
            Cluster { scene, index: 1 }
        }

        /// Steps at `secs`, and says whose turn it is then, or how the plan ended.
        fn at(&mut self, secs: u64) -> Result<Option<u64>, RestartEnd> {
            for command in step(&mut self.scene, secs * 1000, |_| Input::Changed) {
                self.index += 1;
                self.scene.apply(self.index, command);
            }
            let plan = self.scene.state.placement().restart.clone().unwrap();
            match plan.end {
                Some(end) => Err(end),
                None => Ok(plan.current.map(|peer| peer.node.0)),
            }
        }

        fn restarted(&mut self, node: u64) {
            self.scene
                .set_member(peer(node, 2), MemberState::Alive, |_| {});
        }
    }

    #[test]
    fn nodes_restart_one_by_one_and_the_leader_is_the_last() {
        let mut cluster = Cluster::new(&[1, 2, 3]);
        assert_eq!(cluster.at(1), Ok(Some(2)));
        assert_eq!(cluster.at(5), Ok(Some(2)), "it is not back");
        cluster.restarted(2);
        assert_eq!(cluster.at(6), Ok(Some(2)));
        assert_eq!(cluster.at(7), Ok(Some(2)), "well for one second");
        assert_eq!(cluster.at(8), Ok(Some(3)));
        cluster.restarted(3);
        cluster.at(9).unwrap();
        assert_eq!(cluster.at(11), Ok(Some(1)), "the leader");
    }

    #[test]
    fn restart_waits_for_unwell_voters_and_then_stops() {
        let mut cluster = Cluster::new(&[1, 2, 3, 4, 5]);
        cluster.scene.behind.insert(NodeId(4));
        assert_eq!(
            cluster.at(1),
            Ok(None),
            "the cluster cannot spare another one"
        );
        assert_eq!(cluster.at(20), Ok(None));
        let (node, well, needed) = (NodeId(2), 3, 4);
        let end = RestartEnd::TooFewVoters { node, well, needed };
        assert_eq!(cluster.at(21), Err(end));
    }

    #[test]
    fn restart_stops_when_a_node_does_not_come_back() {
        let mut cluster = Cluster::new(&[1, 2, 3]);
        assert_eq!(cluster.at(1), Ok(Some(2)));
        assert_eq!(cluster.at(2), Ok(Some(2)));
        let end = RestartEnd::NotBack { node: NodeId(2) };
        assert_eq!(cluster.at(22), Err(end));
    }

    #[test]
    fn node_that_restarts_by_itself_is_not_restarted_again() {
        let mut cluster = Cluster::new(&[1, 2, 3]);
        cluster.restarted(2);
        assert_eq!(cluster.at(1), Ok(Some(3)));
    }
}
