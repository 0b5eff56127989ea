//! Coordinators, participants and a log in memory: messages arrive in order, hosts answer at once.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec;
use alloc::vec::Vec;
use core::assert_matches;

use super::*;
use crate::control::transactions::Decision;
use crate::control::{Command, Effect, Envelope, State, TransactionEffect};
use crate::id::{ClientId, Epoch, RequestId};
use crate::seed::{Random, Seed, Stream};

/// The operation that a host gets.
const YES: &[u8] = b"yes";
const NO: &[u8] = b"no";
const READ: &[u8] = b"read";

struct Host {
    machine: Transactions,
    /// On its disk.
    prepared: BTreeSet<TransactionId>,
    ended: BTreeMap<TransactionId, bool>,
    is_up: bool,
}

struct Cluster {
    now: Time,
    hosts: Vec<Host>,
    log: State,
    /// Commands that the log does not take yet.
    proposed: VecDeque<(usize, u64, TransactionCommand)>,
    has_quorum: bool,
    messages: VecDeque<(Peer, NodeId, Message)>,
    outcomes: Vec<Outcome>,
}

impl Cluster {
    fn new(nodes: u64) -> Cluster {
        let host = |node| Host {
            machine: Transactions::new(peer(node, 1)),
            prepared: BTreeSet::new(),
            ended: BTreeMap::new(),
            is_up: true,
        };
        let mut cluster = Cluster {
            now: Time::ZERO,
            hosts: (1..=nodes).map(host).collect(),
            log: State::default(),
            proposed: VecDeque::new(),
            has_quorum: true,
            messages: VecDeque::new(),
            outcomes: Vec::new(),
        };
        for index in 0..cluster.hosts.len() {
            cluster.step(index, Input::Recovered(Vec::new()));
        }
        cluster
    }

    fn step(&mut self, index: usize, input: Input) {
        let mut out = Vec::new();
        if self.hosts[index].is_up {
            self.hosts[index].machine.step(self.now, input, &mut out);
        }
        let me = self.hosts[index].machine.me;
        for output in out {
            match output {
                Output::Send { to, message } => self.messages.push_back((me, to, message)),
                Output::Dial(_) => {}
                Output::Propose(command) => self.proposed.push_back((index, me.boot, command)),
                Output::Reply { outcome, .. } => self.outcomes.push(outcome),
                Output::Prepare {
                    transaction,
                    operations,
                } => {
                    let vote = match &*operations[0] {
                        YES => Vote::Yes,
                        READ => Vote::ReadOnly,
                        _ => Vote::No { why: "no".into() },
                    };
                    if vote == Vote::Yes {
                        self.hosts[index].prepared.insert(transaction);
                    }
                    self.step(index, Input::Prepared { transaction, vote });
                }
                Output::Finish {
                    transaction,
                    commits,
                } => {
                    let host = &mut self.hosts[index];
                    host.prepared.remove(&transaction);
                    let before = host.ended.insert(transaction, commits);
                    assert!(before.is_none_or(|before| before == commits), "both ways");
                    self.step(index, Input::Finished { transaction });
                }
            }
        }
    }

    fn begin(&mut self, by: u64, operations: &[(u64, &[u8])]) {
        let of = |(node, what): &(u64, &[u8])| {
            let boot = self.hosts[*node as usize - 1].machine.me.boot;
            (peer(*node, boot), vec![Payload::copy_from(what)])
        };
        let (ticket, operations) = (Ticket(1), operations.iter().map(of).collect());
        self.step(by as usize - 1, Input::Begin { ticket, operations });
    }

    /// Lets one message arrive, or one command be decided; false if there is nothing.
    fn run_once(&mut self) -> bool {
        if let Some((from, to, message)) = self.messages.pop_front() {
            let from = from.node;
            self.step(to.0 as usize - 1, Input::Received { from, message });
            return true;
        }
        if !self.has_quorum {
            return false;
        }
        let Some((index, boot, command)) = self.proposed.pop_front() else {
            return false;
        };
        let at = self.log.applied().next();
        let envelope = Envelope {
            client: ClientId(at.0),
            request: RequestId(1),
            command: Command::Transactions(command.clone()),
        };
        let outcome = Some(self.log.apply(at, &envelope).outcome);
        if matches!(command, TransactionCommand::Open { .. }) {
            let coordinators: Vec<_> = self.log.transactions().coordinators().collect();
            for host in 0..self.hosts.len() {
                self.step(host, Input::Coordinators(coordinators.clone()));
            }
        }
        if self.hosts[index].machine.me.boot == boot {
            self.step(index, Input::Decided { command, outcome });
        }
        true
    }

    fn run(&mut self) {
        while self.run_once() {}
    }

    /// Runs the cluster for 20 s, in ticks of 500 ms.
    fn settle(&mut self) {
        for _ in 0..40 {
            self.run();
            self.now = self.now + Duration::from_millis(500);
            for index in 0..self.hosts.len() {
                self.step(index, Input::Tick);
            }
        }
        self.run();
    }

    /// A process ends; the others learn it if they are told.
    fn crash(&mut self, node: u64) {
        let index = node as usize - 1;
        self.hosts[index].is_up = false;
        self.messages
            .retain(|(from, to, _)| from.node.0 != node && to.0 != node);
    }

    fn announce(&mut self, node: u64) {
        let dead = self.hosts[node as usize - 1].machine.me;
        for index in 0..self.hosts.len() {
            self.step(index, Input::Gone(dead));
        }
    }

    fn restart(&mut self, node: u64) {
        let host = &mut self.hosts[node as usize - 1];
        let me = peer(node, host.machine.me.boot + 1);
        (host.machine, host.is_up) = (Transactions::new(me), true);
        let prepared = host.prepared.iter().copied().collect();
        self.step(node as usize - 1, Input::Recovered(prepared));
    }

    /// How each host has ended a transaction.
    fn ended(&self, id: TransactionId) -> Vec<Option<bool>> {
        let hosts = self.hosts.iter();
        hosts.map(|host| host.ended.get(&id).copied()).collect()
    }

    fn first(&self) -> TransactionId {
        let ended = self.hosts.iter().flat_map(|host| host.ended.keys());
        let prepared = self.hosts.iter().flat_map(|host| &host.prepared);
        *ended.chain(prepared).min().expect("one was prepared")
    }
}

fn peer(node: u64, boot: u64) -> Peer {
    let node = NodeId(node);
    Peer { node, boot }
}

/// What n1 asks a participant that it has asked before.
fn question_of_first_node(transaction: TransactionId) -> Message {
    Message::Prepare {
        transaction,
        coordinator: peer(1, 1),
        boot: 1,
        operations: vec![Payload::copy_from(YES)],
        is_alone: false,
    }
}

#[test]
fn transaction_takes_effect_at_all_participants_or_at_none() {
    let mut cluster = Cluster::new(3);
    cluster.begin(1, &[(2, YES), (3, YES)]);
    cluster.run();
    assert_eq!(cluster.outcomes, [Outcome::Committed]);
    let id = cluster.first();
    assert_eq!(cluster.ended(id), [None, Some(true), Some(true)]);
    cluster.begin(1, &[(1, YES), (2, YES), (3, NO)]);
    cluster.run();
    let (by, why) = (NodeId(3), "no".into());
    let why = Abort::Refused { by, why };
    assert_eq!(cluster.outcomes.pop(), Some(Outcome::Aborted { why }));
    let id = TransactionId {
        number: id.number + 1,
        ..id
    };
    assert_eq!(cluster.ended(id), [Some(false), Some(false), None]);
    assert_eq!(cluster.log.applied().0, 2, "an abort is not written");
}

#[test]
fn new_connection_carries_what_its_participant_has_not_answered() {
    let mut cluster = Cluster::new(4);
    cluster.hosts[2].is_up = false;
    cluster.begin(1, &[(2, YES), (3, YES)]);
    cluster.run();
    cluster.hosts[2].is_up = true;
    for other in [2, 4] {
        cluster.step(0, Input::Connected(NodeId(other)));
        assert_eq!(cluster.messages, []);
    }
    cluster.step(0, Input::Connected(NodeId(3)));
    while cluster.outcomes.is_empty() {
        assert!(cluster.run_once());
    }
    // The outcome is lost as well.
    cluster.messages.clear();
    cluster.step(0, Input::Connected(NodeId(3)));
    cluster.run();
    assert_eq!(cluster.ended(cluster.first())[2], Some(true));
}

#[test]
fn flapping_connection_does_not_postpone_the_timeout_of_a_vote() {
    let mut cluster = Cluster::new(3);
    cluster.hosts[2].is_up = false;
    cluster.begin(1, &[(2, YES), (3, YES)]);
    cluster.run();
    for _ in 0..80 {
        assert_eq!(cluster.outcomes, []);
        cluster.now = cluster.now + Duration::from_millis(100);
        cluster.step(0, Input::Connected(NodeId(3)));
        cluster.step(0, Input::Tick);
        cluster.run();
    }
    let why = Abort::Late { node: NodeId(3) };
    assert_eq!(cluster.outcomes, [Outcome::Aborted { why }]);
}

#[test]
fn readers_and_a_lone_participant_need_no_entry() {
    let mut cluster = Cluster::new(3);
    cluster.begin(1, &[(2, READ), (3, READ)]);
    cluster.begin(1, &[(2, YES)]);
    cluster.begin(1, &[(1, NO)]);
    cluster.begin(1, &[]);
    cluster.run();
    assert_eq!(cluster.log.applied().0, 1, "only the coordinator's epoch");
    let committed = cluster.outcomes.iter();
    let committed = committed.filter(|it| **it == Outcome::Committed).count();
    assert_eq!((committed, cluster.outcomes.len()), (3, 4));
    assert_eq!(cluster.ended(cluster.first()), [None, Some(true), None]);
    assert!(
        cluster.hosts[1]
            .machine
            .participant
            .in_doubt()
            .next()
            .is_none()
    );
}

#[test]
fn participants_ask_the_log_when_their_coordinator_dies() {
    for is_decided in [false, true] {
        let mut cluster = Cluster::new(3);
        cluster.begin(1, &[(2, YES), (3, YES)]);
        while cluster.hosts[2].prepared.is_empty() || !cluster.messages.is_empty() {
            cluster.run_once();
        }
        // The votes are there, and the commit is proposed.
        if is_decided {
            cluster.has_quorum = true;
            cluster.run_once();
        }
        let commit = cluster.proposed.pop_front();
        cluster.crash(1);
        cluster.announce(1);
        cluster.proposed.extend(commit);
        cluster.run();
        let id = cluster.first();
        let expected = Some(is_decided);
        assert_eq!(cluster.ended(id), [None, expected, expected]);
        let reported = cluster.outcomes.len();
        assert_eq!(
            reported,
            usize::from(is_decided),
            "its host has died with it"
        );
        let recovered = cluster.hosts[1].machine.stats().recovered;
        assert_eq!(recovered, 1);
    }
}

#[test]
fn participant_is_in_doubt_only_while_there_is_no_quorum() {
    let mut cluster = Cluster::new(3);
    cluster.begin(1, &[(2, YES)]);
    cluster.run();
    cluster.has_quorum = false;
    cluster.begin(1, &[(2, YES), (3, YES)]);
    cluster.settle();
    let in_doubt = |cluster: &Cluster| cluster.hosts[1].machine.in_doubt().count();
    assert_eq!((in_doubt(&cluster), cluster.outcomes.len()), (1, 1));
    cluster.has_quorum = true;
    cluster.run();
    assert_eq!((in_doubt(&cluster), cluster.outcomes.len()), (0, 2));
}

#[test]
fn restarted_participant_confirms_nothing_before_its_host_has_recovered() {
    let mut machine = Transactions::new(peer(2, 2));
    let transaction = TransactionId {
        epoch: Epoch(1),
        number: 0,
    };
    let mut step = |input| {
        let mut out = Vec::new();
        machine.step(Time::ZERO, input, &mut out);
        out
    };
    let finish = || Input::Received {
        from: NodeId(1),
        message: Message::Finish {
            transaction,
            commits: true,
        },
    };
    assert_eq!(step(finish()), []);
    let asked = step(Input::Recovered(vec![transaction]));
    assert_matches!(asked[..], [Output::Propose(_)]);
    assert_eq!(step(finish()), [], "any node could send that");
    let [Output::Propose(command)] = &asked[..] else {
        unreachable!("it asks the log");
    };
    let decided = TransactionEffect::Decided {
        decisions: vec![Decision::Committed],
        is_open: true,
    };
    let decided = Input::Decided {
        command: command.clone(),
        outcome: Some(Ok(Effect::Transactions(decided))),
    };
    let commits = true;
    let expected = Output::Finish {
        transaction,
        commits,
    };
    assert_eq!(step(decided), [expected]);
    assert_eq!(step(Input::Finished { transaction }), []);
    assert_eq!(step(finish()).len(), 1, "it is confirmed now");
}

#[test]
fn first_answer_of_a_participant_that_is_asked_twice_counts() {
    let mut cluster = Cluster::new(2);
    cluster.begin(1, &[(1, YES), (2, NO)]);
    cluster.run();
    let transaction = cluster.first();
    // The `Prepare` was repeated before the answer was there, and the host says yes this time.
    let message = Message::Prepare {
        transaction,
        coordinator: peer(1, 1),
        boot: 1,
        operations: vec![Payload::copy_from(YES)],
        is_alone: false,
    };
    cluster.messages.push_back((peer(1, 1), NodeId(2), message));
    cluster.run();
    assert_eq!(cluster.ended(transaction), [Some(false), Some(false)]);
    assert!(cluster.hosts[1].machine.in_doubt().next().is_none());
}

#[test]
fn late_retransmitted_prepare_does_not_redo_a_resolved_transaction() {
    let mut cluster = Cluster::new(3);
    cluster.begin(1, &[(2, YES), (3, YES)]);
    while cluster.hosts[2].prepared.is_empty() || !cluster.messages.is_empty() {
        cluster.run_once();
    }
    let transaction = cluster.first();
    // n1 repeats its `Prepare` to n2, and that takes so long that n2 has asked the log meanwhile.
    let late = question_of_first_node(transaction);
    cluster.crash(1);
    cluster.announce(1);
    cluster.run();
    let ended = cluster.ended(transaction);
    assert!(ended[1].is_some() && ended[1] == ended[2]);
    cluster.messages.push_back((peer(1, 1), NodeId(2), late));
    cluster.run();
    assert_eq!(
        cluster.hosts[1].prepared.len(),
        0,
        "it is not prepared anew"
    );
}

#[test]
fn refusal_that_was_asked_for_twice_leaves_no_participant_in_doubt() {
    let mut cluster = Cluster::new(3);
    cluster.begin(1, &[(2, NO), (3, YES)]);
    cluster.run();
    let transaction = cluster.first();
    // n1 had repeated its `Prepare`, n2 says yes this time, and dies.
    let late = question_of_first_node(transaction);
    cluster.messages.push_back((peer(1, 1), NodeId(2), late));
    while cluster.hosts[1].prepared.is_empty() {
        cluster.run_once();
    }
    cluster.crash(2);
    for _ in 0..600 {
        cluster.begin(1, &[(1, YES), (3, YES)]);
        cluster.run();
    }
    cluster.restart(2);
    cluster.settle();
    assert_eq!(cluster.hosts[1].prepared.len(), 0);
}

#[test]
fn reader_that_was_asked_twice_commits_nothing() {
    let mut cluster = Cluster::new(3);
    cluster.begin(1, &[(2, READ), (3, YES)]);
    while cluster.hosts[2].prepared.is_empty() {
        cluster.run_once();
    }
    let transaction = cluster.first();
    // The `Prepare` is repeated while the votes are on their way, and n2 says yes this time.
    cluster.now = cluster.now + RETRANSMIT_INTERVAL;
    cluster.step(0, Input::Tick);
    let mut messages = cluster.messages.iter_mut();
    let repeated = messages.find(|it| it.1 == NodeId(2)).expect("it is sent");
    repeated.2 = question_of_first_node(transaction);
    while cluster.hosts[1].prepared.is_empty() {
        cluster.run_once();
    }
    cluster.crash(2);
    cluster.run();
    cluster.restart(2);
    cluster.settle();
    assert_eq!(cluster.ended(transaction), [None, Some(false), Some(false)]);
}

#[test]
fn reader_that_was_asked_twice_does_not_prevent_the_commit() {
    let mut cluster = Cluster::new(3);
    cluster.begin(1, &[(2, READ), (3, YES)]);
    while cluster.hosts[2].prepared.is_empty() {
        cluster.run_once();
    }
    // The first votes are lost, and then the first request to confirm an abort.
    cluster.messages.clear();
    cluster.now = cluster.now + RETRANSMIT_INTERVAL;
    cluster.step(0, Input::Tick);
    while !matches!(cluster.messages[0].2, Message::Finish { .. }) {
        cluster.run_once();
    }
    cluster.messages.clear();
    cluster.settle();
    assert_eq!(cluster.outcomes, [Outcome::Committed]);
    assert_eq!(cluster.ended(cluster.first()), [None, None, Some(true)]);
}

#[test]
fn participant_accepts_a_finish_from_its_coordinator_only() {
    let mut cluster = Cluster::new(3);
    cluster.has_quorum = false;
    let (epoch, number) = (Epoch(9), 0);
    let transaction = TransactionId { epoch, number };
    let question = question_of_first_node(transaction);
    cluster
        .messages
        .push_back((peer(1, 1), NodeId(2), question));
    let commits = true;
    let forged = Message::Finish {
        transaction,
        commits,
    };
    cluster.messages.push_back((peer(3, 1), NodeId(2), forged));
    cluster.run();
    assert_eq!(cluster.ended(transaction), [None, None, None]);
    // The log has opened no such epoch, so that nothing of it can be committed.
    cluster.has_quorum = true;
    cluster.settle();
    assert_eq!(cluster.ended(transaction), [None, Some(false), None]);
}

/// The log may have forgotten such an epoch, and could not say how its transactions ended.
#[test]
fn participant_prepares_nothing_of_an_epoch_that_is_not_its_coordinators() {
    let mut cluster = Cluster::new(3);
    cluster.begin(1, &[(2, YES), (3, YES)]);
    cluster.run();
    let epoch = cluster.first().epoch;
    let mut ask = |from, epoch| {
        let transaction = TransactionId { epoch, number: 900 };
        let message = Message::Prepare {
            transaction,
            coordinator: peer(from, 1),
            boot: 1,
            operations: vec![Payload::copy_from(YES)],
            is_alone: false,
        };
        let from = NodeId(from);
        cluster.step(1, Input::Received { from, message });
        cluster.hosts[1].prepared.remove(&transaction)
    };
    assert!(ask(1, epoch));
    assert!(!ask(3, epoch), "it is that of n1");
    assert!(!ask(3, Epoch(0)), "it never was");
    assert!(ask(3, Epoch(epoch.0 + 9)), "its entry may come");
    // The log has passed that entry, and it opened no epoch.
    cluster.proposed.clear();
    let later = (peer(1, 1), Epoch(epoch.0 + 10));
    cluster.step(1, Input::Coordinators(vec![later]));
    assert_eq!(cluster.proposed.len(), 2, "the log is asked at once");
}

#[test]
fn lone_participant_that_has_refused_does_not_do_it_when_it_is_asked_again() {
    let mut cluster = Cluster::new(2);
    cluster.begin(1, &[(2, NO)]);
    let refused = loop {
        if let Some((_, _, Message::Vote { transaction, .. })) = cluster.messages.front() {
            break *transaction;
        }
        assert!(cluster.run_once());
    };
    // The lock is free now, so that the host would say yes.
    let mut again = question_of_first_node(refused);
    if let Message::Prepare { is_alone, .. } = &mut again {
        *is_alone = true;
    }
    let from = NodeId(1);
    let message = again;
    cluster.step(1, Input::Received { from, message });
    cluster.run();
    assert_matches!(cluster.outcomes[..], [Outcome::Aborted { .. }]);
    assert_eq!(cluster.hosts[1].ended.len(), 0);
    assert_eq!(cluster.hosts[0].machine.deadline(), None, "it is confirmed");
}

#[test]
fn lone_participant_that_has_only_read_does_not_write_when_it_is_asked_again() {
    let mut cluster = Cluster::new(2);
    cluster.begin(1, &[(2, READ)]);
    let read = loop {
        if let Some((_, _, Message::Vote { transaction, .. })) = cluster.messages.front() {
            break *transaction;
        }
        assert!(cluster.run_once());
    };
    // The data has changed, so that the host would write now.
    let mut message = question_of_first_node(read);
    if let Message::Prepare { is_alone, .. } = &mut message {
        *is_alone = true;
    }
    let from = NodeId(1);
    cluster.step(1, Input::Received { from, message });
    cluster.run();
    assert_eq!(cluster.outcomes, [Outcome::Committed]);
    assert_eq!(cluster.hosts[1].ended.len(), 0);
    assert_eq!(cluster.hosts[0].machine.deadline(), None, "it is confirmed");
    // n2 has forgotten it, so nothing of it waits to expire.
    cluster.step(1, Input::Coordinators(Vec::new()));
    assert_eq!(cluster.hosts[1].machine.deadline(), None);
}

#[test]
fn coordinator_that_did_not_receive_its_last_epoch_commits_again() {
    let mut cluster = Cluster::new(3);
    cluster.begin(1, &[(2, YES), (3, YES)]);
    cluster.run();
    // The second try to open one was decided late, and its answer was lost.
    let coordinator = peer(1, 1);
    cluster
        .proposed
        .push_back((1, 1, TransactionCommand::Open { coordinator }));
    cluster.run();
    cluster.begin(1, &[(2, YES), (3, YES)]);
    cluster.run();
    assert_eq!(cluster.outcomes, [Outcome::Committed, Outcome::Committed]);
}

#[test]
fn death_of_a_node_without_transactions_is_not_remembered() {
    let mut cluster = Cluster::new(1);
    let before = cluster.hosts[0].machine.clone();
    cluster.step(0, Input::Gone(peer(2, 1)));
    assert_eq!(cluster.hosts[0].machine, before);
}

#[test]
fn end_is_resent_with_backoff_to_a_participant_that_does_not_confirm_it() {
    let mut cluster = Cluster::new(3);
    cluster.begin(1, &[(2, YES), (3, YES)]);
    cluster.run();
    cluster.begin(1, &[(2, YES), (3, YES)]);
    cluster.hosts[2].is_up = false;
    let gone = Input::Gone(peer(3, 1));
    cluster.step(0, gone);
    cluster.run();
    let mut sent = [0, 0];
    for (minute, sent) in sent.iter_mut().enumerate() {
        let end = Time::from_millis(60_000 * (minute as u64 + 1));
        while let Some(next) = cluster.hosts[0].machine.deadline().filter(|it| it.at < end) {
            cluster.now = next.at;
            cluster.step(0, Input::Tick);
            *sent += cluster.messages.len();
            cluster.run();
        }
    }
    assert!(sent[0] > 2 * sent[1] && sent[1] >= 2, "{sent:?}");
}

#[test]
fn lone_participant_that_died_before_its_commit_is_not_in_doubt_for_ever() {
    let mut cluster = Cluster::new(3);
    cluster.begin(1, &[(3, YES)]);
    cluster.run();
    let first = cluster.first();
    cluster.begin(1, &[(2, YES)]);
    cluster.crash(2);
    let number = first.number + 1;
    let prepared = TransactionId { number, ..first };
    cluster.hosts[1].prepared.insert(prepared);
    cluster.announce(2);
    assert_eq!(cluster.outcomes.pop(), Some(Outcome::Unknown));
    for _ in 0..4200 {
        cluster.begin(1, &[(3, YES)]);
        cluster.run();
    }
    cluster.restart(2);
    cluster.settle();
    assert_eq!(cluster.ended(prepared), [None, Some(false), None]);
}

#[test]
fn participant_without_a_route_aborts_new_and_waiting_transactions_before_any_prepare() {
    let mut cluster = Cluster::new(3);
    let node = NodeId(3);
    let route = |has_route| Input::Reachability { node, has_route };
    cluster.has_quorum = false;
    cluster.begin(1, &[(2, YES), (3, YES)]);
    cluster.step(0, route(false));
    cluster.begin(1, &[(2, YES), (3, YES)]);
    let why = Abort::Unreachable { node };
    let aborted = Outcome::Aborted { why };
    assert_eq!(cluster.outcomes.pop(), Some(aborted.clone()));
    cluster.has_quorum = true;
    cluster.settle();
    assert!(cluster.hosts.iter().all(|it| it.ended.is_empty()));
    assert_eq!(cluster.hosts[0].machine.stats().aborted, 2);

    cluster.step(0, route(true));
    cluster.begin(1, &[(2, YES), (3, YES)]);
    cluster.settle();
    assert_eq!(cluster.outcomes, [aborted, Outcome::Committed]);
}

#[test]
fn transaction_that_waits_for_an_epoch_is_aborted_when_its_participant_dies() {
    let mut cluster = Cluster::new(3);
    cluster.has_quorum = false;
    cluster.begin(1, &[(2, YES)]);
    cluster.crash(2);
    cluster.announce(2);
    cluster.restart(2);
    cluster.has_quorum = true;
    cluster.settle();
    let why = Abort::Gone { node: NodeId(2) };
    assert_eq!(cluster.outcomes, [Outcome::Aborted { why }]);
}

#[test]
fn slow_participant_has_eight_seconds_while_the_coordinator_lives() {
    let mut cluster = Cluster::new(3);
    cluster.begin(1, &[(2, YES), (3, YES)]);
    // n3 answers nothing for 5 s.
    let mut late = Vec::new();
    for _ in 0..10 {
        while cluster.run_once() {
            let is_late = |it: &(Peer, NodeId, Message)| it.1 == NodeId(3);
            late.extend(cluster.messages.iter().find(|it| is_late(it)).cloned());
            cluster.messages.retain(|it| !is_late(it));
        }
        cluster.now = cluster.now + Duration::from_millis(500);
        (0..3).for_each(|index| cluster.step(index, Input::Tick));
        assert!(cluster.proposed.is_empty(), "the log is not asked");
    }
    cluster.messages.extend(late);
    cluster.run();
    assert_eq!(cluster.outcomes, [Outcome::Committed]);
}

/// A malicious coordinator would hold the locks of a host for ever.
#[test]
fn coordinator_that_repeats_its_prepare_and_decides_nothing_is_not_waited_for() {
    let mut cluster = Cluster::new(3);
    let (epoch, number) = (Epoch(9), 0);
    let transaction = TransactionId { epoch, number };
    for _ in 0..20 {
        let question = question_of_first_node(transaction);
        let asked = (peer(1, 1), NodeId(2), question);
        cluster.messages.push_back(asked);
        cluster.run();
        cluster.now = cluster.now + Duration::from_millis(500);
        cluster.step(1, Input::Tick);
    }
    cluster.run();
    assert_eq!(cluster.ended(transaction), [None, Some(false), None]);
}

#[test]
fn acknowledged_decisions_are_forgotten() {
    let mut cluster = Cluster::new(2);
    for _ in 0..2000 {
        cluster.begin(1, &[(1, YES), (2, YES)]);
        cluster.run();
    }
    assert_eq!(cluster.outcomes.len(), 2000);
    assert!(cluster.log.transactions().len() < 100);
}

#[test]
fn participant_that_waits_does_not_keep_the_decisions_about_others() {
    let mut cluster = Cluster::new(3);
    cluster.crash(2);
    cluster.begin(1, &[(2, YES)]);
    for _ in 0..2000 {
        cluster.begin(1, &[(1, YES), (3, YES)]);
        cluster.run();
    }
    assert_eq!(cluster.outcomes.len(), 2000);
    assert!(cluster.log.transactions().len() < 100);
}

#[test]
fn coordinator_that_was_cut_off_for_long_commits_again() {
    let mut cluster = Cluster::new(3);
    cluster.announce(1);
    cluster.begin(1, &[(2, YES), (3, YES)]);
    cluster.run();
    assert_eq!(cluster.outcomes, [Outcome::Committed]);
}

#[test]
fn random_crashes_and_losses_never_split_a_decision() {
    for seed in 0..300 {
        let random = &mut Seed::from_number(seed).stream(Stream::Workload);
        let mut cluster = Cluster::new(3);
        for _ in 0..60 {
            disturb(&mut cluster, random);
            for _ in 0..random.below(6) {
                cluster.run_once();
            }
        }
        cluster.has_quorum = true;
        for node in 1..=3 {
            if !cluster.hosts[node as usize - 1].is_up {
                cluster.announce(node);
                cluster.restart(node);
            }
        }
        cluster.settle();
        let all = cluster.hosts.iter().flat_map(|host| host.ended.keys());
        for id in all.copied().collect::<BTreeSet<_>>() {
            let ended: BTreeSet<bool> = cluster.ended(id).into_iter().flatten().collect();
            assert_eq!(ended.len(), 1, "seed {seed}: {id}");
        }
        let left: usize = cluster.hosts.iter().map(|it| it.prepared.len()).sum();
        assert_eq!(left, 0, "seed {seed}: a node is in doubt");
    }
}

fn disturb(cluster: &mut Cluster, random: &mut Random) {
    let node = 1 + random.below(3);
    let is_up = cluster.hosts[node as usize - 1].is_up;
    match random.below(12) {
        0 if is_up => cluster.crash(node),
        1 if !is_up => cluster.announce(node),
        1 | 2 if !is_up => cluster.restart(node),
        3 => {
            cluster.messages.pop_front();
        }
        4 => cluster.has_quorum = random.chance(500),
        5 => {
            cluster.now = cluster.now + Duration::from_secs(random.below(4));
            (0..3).for_each(|index| cluster.step(index, Input::Tick));
        }
        _ if is_up => {
            let what = [YES, YES, YES, NO, READ];
            let mut pick = || what[random.index(what.len())];
            let operations = [(1, pick()), (2, pick()), (3, pick())];
            cluster.begin(node, &operations[random.index(2)..]);
        }
        _ => {}
    }
}

/// A snapshot does not say that an epoch has ended meanwhile.
#[test]
fn coordinator_learns_from_a_participant_that_its_epoch_is_over() {
    let mut cluster = Cluster::new(3);
    cluster.begin(1, &[(2, YES), (3, YES)]);
    cluster.run();
    let over = (peer(1, 1), Epoch(cluster.first().epoch.0 + 1));
    cluster.step(2, Input::Coordinators(vec![over]));
    for _ in 0..2 {
        cluster.begin(1, &[(2, YES), (3, YES)]);
        cluster.run();
    }
    let why = Abort::Resolved;
    assert_eq!(
        cluster.outcomes[1..],
        [Outcome::Aborted { why }, Outcome::Committed]
    );
    assert!(cluster.hosts.iter().all(|host| host.prepared.is_empty()));
}

#[test]
fn coordinator_that_never_finishes_leaves_room_for_others() {
    let mut cluster = Cluster::new(3);
    for number in 0..PREPARED_MAX as u64 {
        let epoch = Epoch(u64::MAX);
        let message = Message::Prepare {
            transaction: TransactionId { epoch, number },
            coordinator: peer(3, u64::MAX),
            boot: 1,
            operations: vec![Payload::copy_from(YES)],
            is_alone: false,
        };
        let from = NodeId(3);
        cluster.step(1, Input::Received { from, message });
    }
    assert_eq!(cluster.hosts[1].prepared.len(), PREPARED_MAX / 2);
    cluster.messages.clear();
    cluster.begin(1, &[(1, YES), (2, YES)]);
    cluster.run();
    assert_matches!(cluster.outcomes[..], [Outcome::Committed]);
}

#[test]
fn log_keeps_a_commit_for_a_participant_that_answers_nothing_for_long() {
    let mut cluster = Cluster::new(3);
    cluster.begin(1, &[(2, YES), (3, YES)]);
    while cluster.outcomes.is_empty() {
        assert!(cluster.run_once());
    }
    let committed = cluster.first();
    // No node declares n3 dead, so n1 gets more work for it than the log has room for.
    cluster.crash(3);
    for nth in 0..18 * COORDINATED_MAX {
        cluster.begin(1, &[(2, NO), (3, YES)]);
        cluster.run();
        if nth % 32 == 0 {
            cluster.begin(1, &[(1, YES), (2, YES)]);
            cluster.run();
            assert_eq!(cluster.outcomes.pop(), Some(Outcome::Committed));
        }
    }
    cluster.restart(3);
    cluster.settle();
    assert_eq!(cluster.ended(committed), [None, Some(true), Some(true)]);
    assert_eq!(cluster.outcomes.pop(), Some(Outcome::Busy));
    cluster.begin(1, &[(2, YES), (3, YES)]);
    cluster.run();
    assert_eq!(cluster.outcomes.pop(), Some(Outcome::Committed));
}

#[test]
fn many_silent_participants_neither_fill_the_coordinator_nor_stop_it() {
    let mut cluster = Cluster::new(7);
    for silent in 3..=7 {
        cluster.crash(silent);
        for _ in 0..COORDINATED_MAX {
            cluster.begin(1, &[(2, NO), (silent, YES)]);
            cluster.run();
        }
    }
    cluster.begin(1, &[(1, YES), (2, YES)]);
    cluster.run();
    assert_eq!(cluster.outcomes.pop(), Some(Outcome::Committed));
    cluster.now = cluster.now + RETRANSMIT_INTERVAL;
    cluster.step(0, Input::Tick);
    assert!(cluster.messages.len() <= 4 * COORDINATED_MAX);
}

#[test]
fn long_reason_of_a_refusal_is_cut_between_characters() {
    let mut machine = Transactions::new(peer(2, 1));
    let (epoch, number) = (Epoch(1), 0);
    let transaction = TransactionId { epoch, number };
    let (from, message) = (NodeId(1), question_of_first_node(transaction));
    // Each has three bytes.
    let no = |characters| Vote::No {
        why: "€".repeat(characters),
    };
    let (vote, mut out) = (no(2000), Vec::new());
    for input in [
        Input::Recovered(Vec::new()),
        Input::Received { from, message },
        Input::Prepared { transaction, vote },
    ] {
        machine.step(Time::ZERO, input, &mut out);
    }
    let vote = no(4096 / 3);
    let message = Message::Vote { transaction, vote };
    assert!(out.pop() == Some(Output::Send { to: from, message }));
}

#[test]
fn transactions_that_come_into_doubt_while_the_log_is_silent_share_one_resolve() {
    let (mut machine, epoch) = (Transactions::new(peer(2, 1)), Epoch(1));
    let mut step = |seconds: u64, input| {
        let mut out = Vec::new();
        machine.step(Time::from_millis(seconds * 1000), input, &mut out);
        out.retain(|it| matches!(it, Output::Propose(_)));
        out
    };
    let resolve = |numbers| TransactionCommand::Resolve {
        epoch,
        numbers,
        closes: false,
    };
    step(0, Input::Recovered(Vec::new()));
    for number in 0..3 {
        let (transaction, vote) = (TransactionId { epoch, number }, Vote::Yes);
        let (from, message) = (NodeId(1), question_of_first_node(transaction));
        step(number, Input::Received { from, message });
        step(number, Input::Prepared { transaction, vote });
    }
    assert_eq!(step(3, Input::Tick), [Output::Propose(resolve(vec![0]))]);
    assert_eq!([4, 5].map(|at| step(at, Input::Tick)), [[], []]);
    let (command, outcome) = (resolve(vec![0]), None);
    step(6, Input::Decided { command, outcome });
    assert_eq!(step(6, Input::Tick), [Output::Propose(resolve(vec![1, 2]))]);
}

/// After the confirmation the log may forget the decision, which a restarted host would need.
#[test]
fn lone_participant_that_still_undoes_refuses_and_confirms_nothing() {
    let mut machine = Transactions::new(peer(2, 1));
    let mut step = |input| {
        let mut out = Vec::new();
        machine.step(Time::ZERO, input, &mut out);
        out
    };
    let (epoch, number, commits) = (Epoch(1), 0, false);
    let (transaction, node) = (TransactionId { epoch, number }, NodeId(1));
    let received = |message| Input::Received {
        from: node,
        message,
    };
    let sent = |message| [Output::Send { to: node, message }];
    let mut question = question_of_first_node(transaction);
    if let Message::Prepare { is_alone, .. } = &mut question {
        *is_alone = true;
    }
    let (why, vote) = (
        "panic".into(),
        Vote::No {
            why: "panic".into(),
        },
    );
    let refusal = sent(Message::Vote { transaction, vote });
    let finish = Message::Finish {
        transaction,
        commits,
    };
    step(Input::Recovered(Vec::new()));
    step(received(question.clone()));
    assert_eq!(step(Input::Undoing { transaction, why }), refusal);
    assert_eq!(step(received(question.clone())), refusal);
    assert_eq!(step(received(finish.clone())), []);
    assert_eq!(step(Input::Finished { transaction }), []);
    assert_eq!(
        step(received(question)),
        refusal,
        "the host is not asked again"
    );
    assert_eq!(
        step(received(finish)),
        sent(Message::Finished { transaction })
    );
}

/// The coordinator awaits no confirmation from one of several participants that has refused.
#[test]
fn one_of_several_participants_refuses_only_when_it_has_undone() {
    let mut machine = Transactions::new(peer(2, 1));
    let (epoch, number, node) = (Epoch(1), 0, NodeId(1));
    let (transaction, mut out) = (TransactionId { epoch, number }, Vec::new());
    let question = || Input::Received {
        from: node,
        message: question_of_first_node(transaction),
    };
    let (why, vote) = (
        "panic".into(),
        Vote::No {
            why: "panic".into(),
        },
    );
    let undoing = Input::Undoing { transaction, why };
    for input in [
        Input::Recovered(Vec::new()),
        question(),
        undoing,
        question(),
    ] {
        machine.step(Time::ZERO, input, &mut out);
    }
    assert_matches!(out[..], [Output::Prepare { .. }]);
    machine.step(Time::ZERO, Input::Finished { transaction }, &mut out);
    let sent = [
        Message::Vote { transaction, vote },
        Message::Finished { transaction },
    ];
    assert_eq!(
        out[1..],
        sent.map(|message| Output::Send { to: node, message })
    );
}

/// Two slow votes keep the log from forgetting later decisions, until it has no room for more.
fn filled_behind_slow_votes(more: usize) -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.hosts[2].is_up = false;
    (0..2).for_each(|_| cluster.begin(1, &[(2, YES), (3, YES)]));
    for _ in 0..16 * 1024 + more {
        cluster.begin(1, &[(1, YES), (2, YES)]);
        cluster.run();
    }
    cluster.hosts[2].is_up = true;
    cluster
}

#[test]
fn slow_votes_that_fill_the_log_abort_and_later_transactions_commit() {
    for more in [0, 100] {
        let mut cluster = filled_behind_slow_votes(more);
        cluster.settle();
        let stats = cluster.hosts[0].machine.stats();
        assert_eq!(
            (stats.committed, stats.aborted),
            (16 * 1024 + more as u64, 2)
        );
        assert!(cluster.hosts.iter().all(|it| it.prepared.is_empty()));
    }
}

#[test]
fn lost_settle_is_repeated_when_the_log_is_full() {
    let mut cluster = Cluster::new(2);
    for _ in 0..=16 * 1024 {
        cluster.begin(1, &[(1, YES), (2, YES)]);
        while cluster.run_once() {
            let proposed = &mut cluster.proposed;
            proposed.retain(|it| !matches!(it.2, TransactionCommand::Settle { .. }));
        }
    }
    cluster.settle();
    assert_eq!(cluster.hosts[0].machine.stats().committed, 16 * 1024 + 1);
}

#[test]
fn coordinator_for_which_the_log_has_no_room_is_busy() {
    let mut cluster = Cluster::new(2);
    for coordinator in (100..1124).map(|node| peer(node, 1)) {
        let open = TransactionCommand::Open { coordinator };
        cluster.proposed.push_back((0, 0, open));
    }
    cluster.begin(1, &[(2, YES)]);
    cluster.settle();
    assert_eq!(cluster.outcomes, [Outcome::Busy]);
}

#[test]
fn transaction_is_unfinished_from_the_start_of_its_prepare() {
    let mut machine = Cluster::new(2).hosts.remove(1).machine;
    let mut step = |millis, input| {
        machine.step(Time::from_millis(millis), input, &mut Vec::new());
        assert_eq!(machine.preparing_since().is_some(), millis == 1);
        machine.unfinished_since().map(Time::as_millis)
    };
    let (from, epoch, vote, commits) = (NodeId(1), Epoch(1), Vote::Yes, true);
    let transaction = TransactionId { epoch, number: 0 };
    let message = question_of_first_node(transaction);
    assert_eq!(step(1, Input::Received { from, message }), Some(1));
    assert_eq!(step(2, Input::Prepared { transaction, vote }), Some(1));
    let message = Message::Finish {
        transaction,
        commits,
    };
    assert_eq!(step(3, Input::Received { from, message }), Some(1));
    assert_eq!(step(4, Input::Finished { transaction }), None);
}

#[test]
fn prepare_for_a_silent_lone_participant_is_retransmitted_with_backoff() {
    let mut cluster = Cluster::new(2);
    cluster.hosts[1].is_up = false;
    cluster.begin(1, &[(2, YES)]);
    cluster.run();
    for millis in (0..=600_000).step_by(500) {
        cluster.now = Time::from_millis(millis);
        cluster.step(0, Input::Tick);
    }
    let count = cluster.messages.len();
    assert!((20..60).contains(&count), "{count} in ten minutes");
}

#[test]
fn transaction_prepared_by_an_earlier_boot_is_unfinished_from_the_start() {
    let id = TransactionId {
        epoch: Epoch(1),
        number: 0,
    };
    for (in_doubt, since) in [(vec![id], Some(Time::ZERO)), (vec![], None)] {
        let mut machine = Transactions::new(peer(2, 2));
        assert_eq!(machine.unfinished_since(), Some(Time::ZERO));
        machine.step(
            Time::from_millis(9),
            Input::Recovered(in_doubt),
            &mut Vec::new(),
        );
        assert_eq!(machine.unfinished_since(), since);
        assert_eq!(machine.preparing_since(), None);
    }
}

#[test]
fn long_operations_are_sent_again_only_while_their_participant_is_silent() {
    let mut cluster = Cluster::new(3);
    let long = vec![0; 100_000];
    cluster.begin(1, &[(2, &long), (3, YES)]);
    assert!(cluster.run_once(), "the epoch opens");
    // The host of n2 never finishes preparing.
    let mut slow = cluster.hosts[1].machine.clone();
    let mut copies = 0;
    for round in 0..10 {
        for (from, to, message) in core::mem::take(&mut cluster.messages) {
            let Message::Prepare { operations, .. } = &message else {
                continue;
            };
            copies += usize::from(to == NodeId(2) && !operations.is_empty());
            let (from, mut out) = (from.node, Vec::new());
            if to == NodeId(2) && round != 5 {
                slow.step(cluster.now, Input::Received { from, message }, &mut out);
            }
            for output in out {
                if let Output::Send { message, .. } = output {
                    cluster.step(0, Input::Received { from: to, message });
                }
            }
        }
        cluster.now = cluster.now + RETRANSMIT_INTERVAL;
        cluster.step(0, Input::Tick);
    }
    assert_eq!(copies, 2, "at first, and after the message that was lost");
}

#[test]
fn lone_participant_that_hangs_does_not_stop_the_transactions_of_others() {
    let mut cluster = Cluster::new(4);
    // No node declares n3 dead.
    cluster.crash(3);
    for _ in 0..=COORDINATED_MAX {
        cluster.begin(1, &[(3, YES)]);
        cluster.run();
    }
    assert_eq!(core::mem::take(&mut cluster.outcomes), [Outcome::Busy]);
    assert_eq!(first_failure(&mut cluster, 3 * COORDINATED_MAX), None);
    // With one more, the log could settle nothing: new transactions are refused before it is full.
    cluster.crash(4);
    cluster.begin(1, &[(4, YES)]);
    assert_refused_until_the_epoch_is_replaced(&mut cluster);
}

#[test]
fn hung_participant_with_lone_and_unconfirmed_transactions_does_not_fill_the_log() {
    let mut cluster = Cluster::new(3);
    cluster.crash(3);
    for _ in 0..600 {
        cluster.begin(1, &[(3, YES)]);
        cluster.begin(1, &[(2, NO), (3, YES)]);
        cluster.run();
    }
    cluster.outcomes.clear();
    assert_refused_until_the_epoch_is_replaced(&mut cluster);
}

#[test]
fn transactions_that_wait_for_a_vote_get_no_others_refused() {
    let mut cluster = Cluster::new(3);
    cluster.crash(3);
    let begin_with_hung = |cluster: &mut Cluster| {
        (0..600).for_each(|_| cluster.begin(1, &[(2, YES), (3, YES)]));
        cluster.run();
    };
    begin_with_hung(&mut cluster);
    cluster.now = cluster.now + coordinator::VOTE_TIMEOUT;
    cluster.step(0, Input::Tick);
    cluster.begin(1, &[(2, YES), (3, YES)]);
    assert_eq!(first_failure(&mut cluster, 2 * COORDINATED_MAX), None);
    begin_with_hung(&mut cluster);
    assert_eq!(first_failure(&mut cluster, 1), None);
}

/// The first outcome other than a commit, in up to `count` transactions of n1 with n2.
fn first_failure(cluster: &mut Cluster, count: usize) -> Option<Outcome> {
    (0..count).find_map(|_| {
        cluster.begin(1, &[(1, YES), (2, YES)]);
        cluster.run();
        let outcome = cluster.outcomes.pop().expect("it ends at once");
        (outcome != Outcome::Committed).then_some(outcome)
    })
}

fn assert_refused_until_the_epoch_is_replaced(cluster: &mut Cluster) {
    let count = 3 * COORDINATED_MAX;
    assert_eq!(first_failure(cluster, count), Some(Outcome::Busy));
    cluster.now = cluster.now + coordinator::VOTE_TIMEOUT;
    assert_eq!(first_failure(cluster, count), None);
}

/// Two nodes coordinate transactions with each other. Each uplink carries one message of class
/// `High` in 100 ms, and drops a copy of one that still waits.
#[test]
fn operations_cross_a_full_link_once() {
    let mut cluster = Cluster::new(2);
    for _ in 0..30 {
        cluster.begin(1, &[(2, YES)]);
        cluster.begin(2, &[(1, YES)]);
    }
    let (mut uplinks, mut prepares) = ([VecDeque::new(), VecDeque::new()], 0);
    for index in [0, 1].repeat(200) {
        cluster.now = cluster.now + Duration::from_millis(50);
        if let Some((from, to, message)) = uplinks[index].pop_front() {
            prepares += usize::from(matches!(message, Message::Prepare { .. }));
            cluster.messages.push_back((from, to, message));
        }
        while cluster.run_once() {
            hold_back(&mut cluster, &mut uplinks);
        }
        cluster.step(index, Input::Tick);
        hold_back(&mut cluster, &mut uplinks);
    }
    assert_eq!(
        (prepares, cluster.outcomes),
        (60, vec![Outcome::Committed; 60])
    );
}

fn hold_back(cluster: &mut Cluster, uplinks: &mut [VecDeque<(Peer, NodeId, Message)>; 2]) {
    for it in core::mem::take(&mut cluster.messages) {
        let uplink = &mut uplinks[it.0.node.0 as usize - 1];
        if it.2.priority() == Priority::Critical {
            cluster.messages.push_back(it);
        } else if !uplink.contains(&it) {
            uplink.push_back(it);
        }
    }
}

#[test]
fn transaction_aborts_if_another_node_has_used_its_id_at_a_participant() {
    for operations in [&[(2, YES)][..], &[(1, YES), (2, YES)]] {
        let mut cluster = Cluster::new(3);
        let (epoch, number) = (Epoch(1), 0);
        let message = Message::Prepare {
            transaction: TransactionId { epoch, number },
            coordinator: peer(3, u64::MAX),
            boot: 1,
            operations: vec![Payload::copy_from(NO)],
            is_alone: true,
        };
        let from = NodeId(3);
        cluster.step(1, Input::Received { from, message });
        cluster.messages.clear();
        cluster.begin(1, operations);
        cluster.run();
        let outcomes = &cluster.outcomes[..];
        assert_matches!(outcomes, [Outcome::Aborted { .. }]);
        cluster.settle();
        let retransmission = cluster.hosts[0].machine.deadline();
        assert_eq!(retransmission, None, "the abort is confirmed");
    }
}
