//! Nodes with sessions in memory: messages arrive in order, and a log places the buckets.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;
use core::assert_matches;

use super::copy_queues::COPIES_MAX;
use super::*;
use crate::control::sessions::Placement;
use crate::control::{Command, Envelope, State};
use crate::id::{ClientId, RequestId};
use crate::seed::{Seed, Stream};

const SESSION: SessionId = SessionId(7);

struct Cluster {
    now: Time,
    nodes: BTreeMap<u64, Sessions>,
    log: State,
    messages: VecDeque<(NodeId, NodeId, Message)>,
    proposed: Vec<SessionCommand>,
    answers: BTreeMap<u64, Answer>,
    next: u64,
    /// These nodes can neither send nor receive.
    cut: BTreeSet<u64>,
}

fn peer(node: u64) -> Peer {
    let node = NodeId(node);
    Peer { node, boot: 1 }
}

fn ask_input(ticket: u64, session: SessionId, holder: Holder, request: Request) -> Input {
    let ticket = Ticket(ticket);
    let ask = Ask {
        session,
        holder,
        request,
    };
    Input::Ask { ticket, ask }
}

fn holder(node: u64, number: u64) -> Holder {
    let peer = peer(node);
    Holder { peer, number }
}

fn save(sequence: u64, state: &str) -> Request {
    Request::Save {
        sequence,
        state: Payload::copy_from(state.as_bytes()),
        reply: Payload::copy_from(b"done"),
        may_lag: false,
    }
}

/// A save that may be answered before the backup has it.
fn lazy(sequence: u64) -> Request {
    Request::Save {
        sequence,
        state: Payload::default(),
        reply: Payload::default(),
        may_lag: true,
    }
}

impl Cluster {
    /// With bucket 0 on the first node and its backup on the second.
    fn new() -> Cluster {
        let nodes = (1..=4).map(|node| (node, Sessions::new(peer(node))));
        let mut cluster = Cluster {
            now: Time::ZERO,
            nodes: nodes.collect(),
            log: State::default(),
            messages: VecDeque::new(),
            proposed: Vec::new(),
            answers: BTreeMap::new(),
            next: 0,
            cut: BTreeSet::new(),
        };
        cluster.place(1, Some(2));
        cluster
    }

    /// The log places bucket 0, and all that are not cut learn it.
    fn place(&mut self, owner: u64, backup: Option<u64>) {
        self.place_moving(owner, backup, None);
    }

    fn place_moving(&mut self, owner: u64, backup: Option<u64>, target: Option<u64>) {
        let bucket = self.log.buckets().get(0);
        let placement = Placement {
            bucket: 0,
            expected: bucket.map_or(Epoch(0), |it| it.epoch),
            owner: peer(owner),
            backup: backup.map(peer),
            target: target.map(peer),
        };
        let buckets = vec![placement];
        self.apply(SessionCommand::Place { buckets });
    }

    fn apply(&mut self, command: SessionCommand) {
        let index = self.log.applied().next();
        let envelope = Envelope {
            client: ClientId(index.0),
            request: RequestId(1),
            command: Command::Sessions(command),
        };
        assert!(self.log.apply(index, &envelope).outcome.is_ok());
        for node in 1..=4 {
            if !self.cut.contains(&node) {
                self.learn(node);
            }
        }
    }

    fn learn(&mut self, node: u64) {
        let buckets = self.log.buckets().all().iter();
        let buckets = buckets.map(|(number, it)| (*number, *it)).collect();
        self.step(node, Input::Placed(buckets));
    }

    fn step(&mut self, node: u64, input: Input) {
        let mut out = Vec::new();
        let machine = self.nodes.get_mut(&node).unwrap();
        machine.step(self.now, input, &mut out);
        for output in out {
            match output {
                Output::Send { to, message } => {
                    self.messages.push_back((NodeId(node), to, message));
                }
                Output::Reply { ticket, answer } => {
                    let before = self.answers.insert(ticket.0, answer);
                    assert_eq!(before, None, "answered once");
                }
                Output::Propose(command) => self.proposed.push(command),
            }
        }
    }

    fn run(&mut self) {
        while let Some((from, to, message)) = self.messages.pop_front() {
            if !self.cut.contains(&from.0) && !self.cut.contains(&to.0) {
                self.step(to.0, Input::Received { from, message });
            }
        }
    }

    fn tick(&mut self, millis: u64) {
        self.now = self.now + Duration::from_millis(millis);
        for node in 1..=4 {
            self.step(node, Input::Tick);
        }
        self.run();
    }

    fn ask(&mut self, node: u64, holder: Holder, request: Request) -> u64 {
        self.next += 1;
        let ask = ask_input(self.next, SESSION, holder, request);
        self.step(node, ask);
        self.run();
        self.next
    }

    /// The same, answered at once.
    fn answer_to(&mut self, node: u64, holder: Holder, request: Request) -> Answer {
        let ticket = self.ask(node, holder, request);
        self.answers.get(&ticket).cloned().expect("an answer")
    }

    fn held(&mut self, node: u64, holder: Holder, request: Request) -> Record {
        let Answer::Held(record) = self.answer_to(node, holder, request) else {
            panic!("it is not held");
        };
        record
    }
}

#[test]
fn session_resumes_elsewhere_with_its_last_saved_state() {
    let mut cluster = Cluster::new();
    let (first, second) = (holder(3, 1), holder(4, 1));
    cluster.held(3, first, Request::Open);
    assert_eq!(cluster.answer_to(3, first, save(1, "5")), Answer::Saved);
    // The owner dies, and the backup takes over.
    cluster.cut.insert(1);
    cluster.place(2, Some(4));
    let record = cluster.held(4, second, Request::Resume);
    assert_eq!((record.sequence, &*record.state), (1, &b"5"[..]));
    assert_eq!(record.turn(1), Turn::Done(Payload::copy_from(b"done")));
    assert_eq!(cluster.answer_to(3, first, save(2, "6")), Answer::Moved);
    assert_eq!(cluster.answer_to(4, second, save(2, "7")), Answer::Saved);
    // And so does the next one.
    cluster.tick(200);
    cluster.cut.insert(2);
    cluster.place(4, Some(3));
    let record = cluster.held(3, holder(3, 2), Request::Resume);
    assert_eq!((record.sequence, &*record.state), (2, &b"7"[..]));
    assert_eq!(cluster.nodes[&4].status(cluster.now).migrated, 1);
}

#[test]
fn new_owner_without_a_backup_counts_migrated_sessions_once() {
    let mut cluster = Cluster::new();
    cluster.held(3, holder(3, 1), Request::Open);
    for backup in [None, Some(3)] {
        cluster.place(2, backup);
        cluster.run();
        let migrated = [1, 2, 3].map(|node| cluster.nodes[&node].status(cluster.now).migrated);
        assert_eq!(migrated, [0, 1, 0]);
    }
}

#[test]
fn owner_that_was_replaced_can_neither_save_nor_report_a_session_as_lost() {
    let mut cluster = Cluster::new();
    cluster.held(1, holder(1, 1), Request::Open);
    // n1 is cut off and knows nothing of the new owner.
    cluster.cut.insert(1);
    cluster.place(2, Some(3));
    let saved = cluster.ask(1, holder(1, 1), save(1, "zombie"));
    let resumed = cluster.ask(1, holder(1, 2), Request::Resume);
    cluster.cut.clear();
    cluster.tick(200);
    assert_eq!(cluster.answers.get(&saved), None);
    assert_eq!(cluster.answers.get(&resumed), None);
    // It learns it, and asks the new owner: the resumption came first there.
    cluster.learn(1);
    cluster.run();
    cluster.tick(600);
    assert_matches!(cluster.answers[&resumed], Answer::Held(_));
    let record = cluster.held(4, holder(4, 1), Request::Resume);
    assert!([0, 1].contains(&record.sequence));
}

#[test]
fn session_whose_owner_and_backup_are_gone_is_reported_as_lost() {
    let mut cluster = Cluster::new();
    cluster.held(3, holder(3, 1), Request::Open);
    cluster.cut.extend([1, 2]);
    cluster.place(3, Some(4));
    assert_eq!(
        cluster.answer_to(4, holder(4, 1), Request::Resume),
        Answer::Lost
    );
    assert_eq!(
        cluster.answer_to(3, holder(3, 1), save(1, "x")),
        Answer::Lost
    );
}

/// n4 gets no answer to its `Open` of a session, which n1 and n2 have opened and then lost.
#[test]
fn lost_session_is_not_reopened_by_a_late_request() {
    let mut cluster = Cluster::new();
    cluster.cut.insert(4);
    let waiting = cluster.ask(4, holder(4, 1), Request::Open);
    cluster.cut = [1, 2].into();
    cluster.place(3, Some(4));
    cluster.run();
    assert_eq!(cluster.answers.get(&waiting), Some(&Answer::Lost));
    assert_eq!(
        cluster.answer_to(3, holder(3, 1), Request::Resume),
        Answer::Lost
    );
}

#[test]
fn backup_lags_by_few_changes_also_when_all_are_of_one_session() {
    let mut cluster = Cluster::new();
    cluster.held(1, holder(1, 1), Request::Open);
    cluster.cut.insert(2);
    let asked: Vec<u64> = (1..=100)
        .map(|it| cluster.ask(1, holder(1, 1), lazy(it)))
        .collect();
    let answered = asked.iter().filter(|it| cluster.answers.contains_key(*it));
    assert_eq!(answered.count(), LAG_MAX);
}

#[test]
fn abandoned_request_takes_no_session_away() {
    let mut cluster = Cluster::new();
    cluster.held(4, holder(4, 1), Request::Open);
    cluster.cut.insert(3);
    let ticket = Ticket(cluster.ask(3, holder(3, 1), Request::Resume));
    cluster.step(3, Input::Abandoned { ticket });
    assert_eq!(cluster.nodes[&3].deadline(), None);
    cluster.cut.clear();
    cluster.tick(60_000);
    let saved = cluster.answer_to(4, holder(4, 1), save(1, "5"));
    assert_eq!(saved, Answer::Saved);
}

/// n3 takes the session for a moment, and does the request that n4 is about to do.
#[test]
fn holder_that_missed_a_request_is_instructed_not_to_reply() {
    let mut cluster = Cluster::new();
    cluster.held(4, holder(4, 1), Request::Open);
    cluster.held(3, holder(3, 1), Request::Resume);
    let done = cluster.answer_to(3, holder(3, 1), save(1, "theirs"));
    assert_eq!(done, Answer::Saved);
    // A late request does not give it back to n4 ...
    let late = cluster.answer_to(4, holder(4, 1), Request::Resume);
    assert_eq!(late, Answer::Moved);
    // ... unless another node owns it by now. n4 goes by an earlier answer then.
    cluster.tick(200);
    cluster.place(2, Some(3));
    cluster.held(4, holder(4, 1), Request::Resume);
    let doubled = cluster.answer_to(4, holder(4, 1), save(1, "ours"));
    assert_eq!(doubled, Answer::Moved);
    let repeated = cluster.answer_to(4, holder(4, 1), save(1, "theirs"));
    assert_eq!(repeated, Answer::Saved);
}

#[test]
fn former_backup_that_returns_does_not_bring_back_an_old_state() {
    let mut cluster = Cluster::new();
    let holder = holder(4, 1);
    cluster.held(4, holder, Request::Open);
    cluster.answer_to(4, holder, save(1, "old"));
    // n2 misses that n3 was the backup for a while.
    cluster.cut.insert(2);
    cluster.place(1, Some(3));
    assert_eq!(cluster.answer_to(4, holder, save(2, "new")), Answer::Saved);
    cluster.place(1, Some(2));
    cluster.cut.clear();
    cluster.learn(2);
    cluster.messages.clear();
    cluster.cut.insert(1);
    cluster.place(2, Some(3));
    assert_eq!(cluster.answer_to(4, holder, Request::Resume), Answer::Lost);
}

#[test]
fn bucket_is_handed_over_once_its_backup_has_everything() {
    let mut cluster = Cluster::new();
    cluster.held(1, holder(1, 1), Request::Open);
    // It is answered at once, and the copy is under way.
    let input = ask_input(99, SESSION, holder(1, 1), lazy(1));
    cluster.step(1, input);
    assert_eq!(cluster.answers[&99], Answer::Saved);
    cluster.step(1, Input::HandOver);
    cluster.now = cluster.now + MOVE_BATCH;
    cluster.step(1, Input::Tick);
    assert_eq!(cluster.proposed, []);
    cluster.run();
    cluster.tick(20);
    let command = cluster.proposed.pop().expect("the backup has it now");
    cluster.apply(command);
    let record = cluster.held(4, holder(4, 1), Request::Resume);
    assert_eq!(record.sequence, 1);
    assert_eq!(cluster.log.buckets().get(0).unwrap().owner.peer, peer(2));
    assert_eq!(cluster.nodes[&1].status(cluster.now).buckets, 0);
}

#[test]
fn handover_sends_each_backup_one_marker_for_all_its_buckets() {
    let mut cluster = Cluster::new();
    let placed = |bucket: u16| Placement {
        bucket,
        expected: Epoch(0),
        owner: peer(1),
        backup: Some(peer(2 + u64::from(bucket % 2))),
        target: None,
    };
    let buckets = (1..10).map(placed).collect();
    cluster.apply(SessionCommand::Place { buckets });
    cluster.step(1, Input::HandOver);
    let receivers: Vec<u64> = cluster.messages.iter().map(|(_, to, _)| to.0).collect();
    assert_eq!(receivers, [2, 3]);
    // The confirmation of n2 counts for its five buckets, and for none of n3.
    cluster.cut.insert(3);
    cluster.run();
    cluster.tick(20);
    let command = cluster.proposed.pop().expect("n2 has answered");
    cluster.apply(command);
    let owned = [1, 2, 3].map(|node| cluster.nodes[&node].status(cluster.now).buckets);
    assert_eq!(owned, [5, 5, 0]);
}

#[test]
fn bucket_is_not_handed_to_a_silent_backup() {
    let mut cluster = Cluster::new();
    cluster.held(1, holder(1, 1), Request::Open);
    cluster.cut.insert(2);
    cluster.step(1, Input::HandOver);
    cluster.tick(20);
    assert_eq!(cluster.proposed, []);
    cluster.cut.clear();
    cluster.tick(100);
    cluster.tick(20);
    assert_eq!(cluster.proposed.len(), 1);
}

#[test]
fn lagging_save_reports_a_loss_only_when_the_backup_agrees() {
    let mut cluster = Cluster::new();
    cluster.held(1, holder(1, 1), Request::Open);
    cluster.cut.insert(2);
    (0..62).for_each(|_| cluster.tick(60_000));
    let ticket = cluster.ask(1, holder(1, 1), lazy(1));
    assert_eq!(cluster.answers.get(&ticket), None);
    cluster.cut.clear();
    cluster.tick(100);
    assert_eq!(cluster.answers[&ticket], Answer::Lost);
}

#[test]
fn owner_answers_and_proposes_again_until_the_log_decides_its_handover() {
    let mut cluster = Cluster::new();
    cluster.held(1, holder(1, 1), Request::Open);
    cluster.step(1, Input::HandOver);
    cluster.run();
    for sequence in 1..=60 {
        cluster.tick(1000);
        assert_eq!(cluster.proposed.len() as u64, sequence);
        cluster.step(
            1,
            ask_input(100 + sequence, SESSION, holder(1, 1), lazy(sequence)),
        );
        assert_eq!(
            cluster.answers.get(&(100 + sequence)),
            None,
            "it waits for the backup"
        );
        cluster.run();
        assert_eq!(cluster.answers[&(100 + sequence)], Answer::Saved);
    }
    let first = cluster.proposed.swap_remove(0);
    cluster.apply(first);
    cluster.proposed.clear();
    cluster.tick(1000);
    assert_eq!(cluster.proposed, []);
    assert_eq!(cluster.held(4, holder(4, 1), Request::Resume).sequence, 60);
}

#[test]
fn owner_without_a_backup_keeps_answering_when_it_is_asked_to_hand_over() {
    let mut cluster = Cluster::new();
    cluster.place(1, None);
    cluster.held(1, holder(1, 1), Request::Open);
    cluster.step(1, Input::HandOver);
    let ticket = cluster.ask(1, holder(1, 1), save(1, "one"));
    assert_eq!(cluster.answers.get(&ticket), Some(&Answer::Saved));
    cluster.tick(20);
    assert_eq!(cluster.proposed, []);
}

#[test]
fn new_connection_carries_the_requests_and_copies_that_wait_for_its_node() {
    let mut cluster = Cluster::new();
    cluster.held(3, holder(3, 1), Request::Open);
    cluster.cut.extend([1, 2]);
    let ticket = cluster.ask(3, holder(3, 1), save(1, "x"));
    // First the owner n1 lacks the request of n3, then the backup n2 lacks the copy of n1.
    for (from, to) in [(3, 1), (1, 2)] {
        assert!(!cluster.answers.contains_key(&ticket));
        cluster.step(from, Input::Connected(NodeId(4)));
        assert_eq!(cluster.messages, []);
        cluster.cut.remove(&to);
        cluster.step(from, Input::Connected(NodeId(to)));
        cluster.run();
    }
    assert_eq!(cluster.answers[&ticket], Answer::Saved);
}

#[test]
fn lost_messages_are_repeated_and_every_request_is_answered_once() {
    let random = &mut Seed::from_number(1).stream(Stream::Workload);
    let mut cluster = Cluster::new();
    cluster.held(3, holder(3, 1), Request::Open);
    for sequence in 1..=20 {
        cluster.next += 1;
        let ticket = cluster.next;
        let ask = ask_input(ticket, SESSION, holder(3, 1), save(sequence, "x"));
        cluster.step(3, ask);
        loop {
            let Some((from, to, message)) = cluster.messages.pop_front() else {
                if cluster.answers.contains_key(&ticket) {
                    break;
                }
                cluster.now = cluster.now + Duration::from_millis(100);
                (1..=4).for_each(|node| cluster.step(node, Input::Tick));
                continue;
            };
            if random.chance(700) {
                cluster.step(to.0, Input::Received { from, message });
            }
        }
        assert_eq!(cluster.answers[&ticket], Answer::Saved);
    }
    let record = cluster.held(4, holder(4, 1), Request::Resume);
    assert_eq!(record.sequence, 20);
}

/// n3 opens a session and is cut off before the answer. The client continues at n4. Then all
/// replicas of the session are gone, and n1 owns the bucket again. n3 does not know it, and asks
/// again.
#[test]
fn late_open_does_not_bring_a_lost_session_back_empty() {
    let mut cluster = Cluster::new();
    let ask = |ticket, node, request| ask_input(ticket, SESSION, holder(node, 1), request);
    cluster.step(3, ask(101, 3, Request::Open));
    cluster.cut.insert(3);
    let (from, to, opening) = cluster.messages.pop_front().unwrap();
    cluster.step(
        to.0,
        Input::Received {
            from,
            message: opening,
        },
    );
    cluster.run();
    cluster.held(4, holder(4, 1), Request::Resume);
    cluster.place(4, None);
    cluster.place(1, None);
    cluster.cut.clear();
    cluster.tick(500);
    cluster.step(4, ask(102, 4, Request::Resume));
    cluster.run();
    assert_eq!(cluster.answers[&102], Answer::Lost);
    cluster.learn(3);
    assert_eq!(cluster.answers[&101], Answer::Lost);
}

/// n3 asks for a session, and starts again before the answer is there. Its next process asks under
/// the same number.
#[test]
fn restarted_node_does_not_take_an_answer_for_its_last_process() {
    let mut cluster = Cluster::new();
    cluster.held(1, holder(1, 1), Request::Open);
    let late = Message::Answer {
        number: Ticket(1),
        answer: Answer::Held(Record::new(holder(3, 1))),
    };
    let next = Peer { boot: 2, ..peer(3) };
    cluster.nodes.insert(3, Sessions::new(next));
    cluster.learn(3);
    let (from, message) = (NodeId(1), late);
    let ask = ask_input(
        1,
        SESSION,
        Holder {
            peer: next,
            number: 1,
        },
        Request::Resume,
    );
    cluster.answers.clear();
    cluster.step(3, ask);
    cluster.step(3, Input::Received { from, message });
    assert_eq!(cluster.answers, BTreeMap::new());
    cluster.run();
    assert_matches!(&cluster.answers[&1], Answer::Held(it) if it.holder.peer == next);
}

#[test]
fn answer_of_a_node_that_was_not_asked_saves_nothing() {
    let mut cluster = Cluster::new();
    cluster.held(3, holder(3, 1), Request::Open);
    cluster.cut.insert(1);
    let saved = cluster.ask(3, holder(3, 1), save(1, "5"));
    let message = Message::Answer {
        number: Ticket(saved),
        answer: Answer::Saved,
    };
    let from = NodeId(4);
    cluster.step(3, Input::Received { from, message });
    assert_eq!(cluster.answers.get(&saved), None);
}

#[test]
fn request_for_a_client_of_another_node_changes_nothing() {
    let mut cluster = Cluster::new();
    cluster.held(3, holder(3, 1), Request::Open);
    let end = cluster.ask(4, holder(3, 1), Request::End);
    assert_eq!(cluster.answers.get(&end), None);
    assert_eq!(
        cluster.answer_to(3, holder(3, 1), save(1, "5")),
        Answer::Saved
    );
}

#[test]
fn session_that_is_too_large_or_in_a_full_bucket_is_not_saved() {
    let mut cluster = Cluster::new();
    let long = "x".repeat(STATE_BYTES_MAX);
    cluster.held(3, holder(3, 1), Request::Open);
    let longer = save(1, &(long.clone() + "x"));
    assert_eq!(cluster.answer_to(3, holder(3, 1), longer), Answer::Full);
    assert_eq!(
        cluster.answer_to(3, holder(3, 1), save(1, &long)),
        Answer::Saved
    );
    for node in [1, 2] {
        let held = cluster.nodes.get_mut(&node).unwrap().held.get_mut(&0);
        let held = held.unwrap();
        assert_eq!(held.bytes, held.records[&SESSION].record.bytes());
        held.bytes = BUCKET_BYTES_MAX;
    }
    let more = save(2, &long);
    assert_eq!(cluster.answer_to(3, holder(3, 1), more), Answer::Full);
    assert_eq!(
        cluster.answer_to(3, holder(3, 1), save(2, "5")),
        Answer::Saved
    );
}

#[test]
fn reply_over_the_limit_is_not_saved() {
    let mut cluster = Cluster::new();
    cluster.held(3, holder(3, 1), Request::Open);
    for (excess, answer) in [(1, Answer::Full), (0, Answer::Saved)] {
        let save = Request::Save {
            sequence: 1,
            state: Payload::default(),
            reply: Payload::from(vec![0; REPLIES_BYTES_MAX + excess]),
            may_lag: false,
        };
        assert_eq!(cluster.answer_to(3, holder(3, 1), save), answer);
    }
}

#[test]
fn idle_sessions_end() {
    let mut cluster = Cluster::new();
    cluster.held(3, holder(3, 1), Request::Open);
    for _ in 0..62 {
        cluster.tick(60_000);
    }
    assert_eq!(
        cluster.answer_to(3, holder(3, 2), Request::Resume),
        Answer::Lost
    );
    assert_eq!(cluster.nodes[&2].held[&0].records.len(), 0);
}

#[test]
fn new_owner_ends_idle_sessions_without_any_request() {
    for backup in [Some(3), None] {
        let mut cluster = Cluster::new();
        cluster.held(3, holder(3, 1), Request::Open);
        cluster.place(2, backup);
        for (minutes, sessions) in [(59, 1), (2, 0)] {
            (0..minutes).for_each(|_| cluster.tick(60_000));
            assert_eq!(cluster.nodes[&2].status(cluster.now).sessions, sessions);
        }
        assert_eq!(cluster.nodes[&2].deadline(), None);
    }
}

#[test]
fn backup_that_asks_and_confirms_nothing_fills_no_memory() {
    // The same session again and again, or a new one each time.
    for step in [0, 1] {
        let mut cluster = Cluster::new();
        let since = cluster.log.buckets().get(0).unwrap().owner.since;
        cluster.cut.insert(2);
        for nth in 0..2000 {
            let message = Message::Ask {
                number: Ticket(1),
                since,
                ask: Ask {
                    session: SessionId(100 + step * nth),
                    holder: holder(2, 1),
                    request: Request::End,
                },
            };
            let from = NodeId(2);
            cluster.step(1, Input::Received { from, message });
        }
        assert!(cluster.nodes[&1].changes_at_risk(0) <= 256);
        // An honest request waits, and is answered when the backup is replaced.
        let ticket = cluster.ask(3, holder(3, 1), Request::Open);
        cluster.place(1, Some(4));
        cluster.tick(0);
        cluster.tick(500);
        assert_matches!(cluster.answers[&ticket], Answer::Held(_));
    }
}

#[test]
fn waiting_requests_share_the_proposal_that_starts_sessions() {
    let mut cluster = Cluster::new();
    cluster.nodes.insert(3, Sessions::new(peer(3)));
    for number in 0..100 {
        cluster.tick(10);
        cluster.ask(3, holder(3, number), Request::Open);
    }
    assert_eq!(cluster.proposed, vec![SessionCommand::Start; 2]);
}

/// How many messages a node sends in ten seconds in which it receives nothing.
fn sent_in_ten_seconds(cluster: &mut Cluster, node: u64) -> usize {
    for _ in 0..1000 {
        cluster.now = cluster.now + Duration::from_millis(10);
        cluster.step(node, Input::Tick);
    }
    core::mem::take(&mut cluster.messages).len()
}

#[test]
fn copy_is_resent_with_backoff_that_starts_anew_for_another_backup() {
    let mut cluster = Cluster::new();
    cluster.held(3, holder(3, 1), Request::Open);
    cluster.cut.extend([2, 4]);
    let saved = cluster.ask(3, holder(3, 1), save(1, "5"));
    let sent = sent_in_ten_seconds(&mut cluster, 1);
    assert!((5..=15).contains(&sent), "{sent}");
    // The first copy for n4 is lost.
    cluster.place(1, Some(4));
    cluster.run();
    cluster.cut.remove(&4);
    cluster.learn(4);
    cluster.run();
    assert_eq!(cluster.answers.get(&saved), None);
    cluster.tick(100);
    assert_eq!(cluster.answers.get(&saved), Some(&Answer::Saved));
}

/// n1 has applied a new placement, and its backup n2 has not. Returns a save that waits for n2.
fn save_with_early_copy(cluster: &mut Cluster) -> u64 {
    cluster.held(3, holder(3, 1), Request::Open);
    cluster.cut.insert(2);
    cluster.place_moving(1, Some(2), Some(4));
    cluster.cut.clear();
    let saved = cluster.ask(3, holder(3, 1), save(1, "5"));
    assert_eq!(cluster.answers.get(&saved), None);
    assert_eq!(cluster.nodes[&2].record(SESSION).unwrap().sequence, 0);
    saved
}

#[test]
fn early_copy_is_confirmed_as_soon_as_the_backup_applies_its_placement() {
    let mut cluster = Cluster::new();
    let saved = save_with_early_copy(&mut cluster);
    // It outlasts the placement of other buckets.
    cluster.step(2, Input::Placed(Vec::new()));
    cluster.learn(2);
    cluster.run();
    assert_eq!(cluster.answers.get(&saved), Some(&Answer::Saved));
    assert_eq!(cluster.nodes[&2].record(SESSION).unwrap().sequence, 1);
    assert_eq!(cluster.nodes[&2].early, EarlyCopies::default());
}

#[test]
fn early_copy_of_a_replaced_owner_is_dropped() {
    let mut cluster = Cluster::new();
    let saved = save_with_early_copy(&mut cluster);
    cluster.cut.extend([1, 3]);
    cluster.place(2, Some(4));
    cluster.cut.clear();
    cluster.run();
    assert_eq!(cluster.answers.get(&saved), None);
    assert_eq!(cluster.nodes[&2].record(SESSION).unwrap().sequence, 0);
    assert_eq!(cluster.nodes[&2].early, EarlyCopies::default());
}

#[test]
fn early_copy_expires() {
    let mut cluster = Cluster::new();
    save_with_early_copy(&mut cluster);
    cluster.cut.insert(1);
    cluster.tick(2001);
    cluster.learn(2);
    assert_eq!(cluster.nodes[&2].record(SESSION).unwrap().sequence, 0);
}

#[test]
fn early_copies_keep_their_order() {
    let mut cluster = Cluster::new();
    save_with_early_copy(&mut cluster);
    let ended = cluster.ask(3, holder(3, 1), Request::End);
    cluster.learn(2);
    cluster.run();
    assert_eq!(cluster.answers.get(&ended), Some(&Answer::Ended));
    assert_eq!(cluster.nodes[&2].record(SESSION), None);
}

#[test]
fn forged_stamp_does_not_outrank_the_saves_of_a_later_owner() {
    let (mut cluster, host) = (Cluster::new(), holder(3, 1));
    let record = Some(cluster.held(3, host, Request::Open));
    let message = Message::Copy {
        epoch: cluster.log.buckets().get(0).unwrap().epoch,
        session: SESSION,
        stamp: Stamp {
            epoch: Epoch(u64::MAX),
            change: 0,
        },
        record,
    };
    let from = NodeId(1);
    cluster.step(2, Input::Received { from, message });
    cluster.place(2, Some(4));
    cluster.run();
    assert_eq!(cluster.answer_to(3, host, save(1, "5")), Answer::Saved);
    cluster.place(4, None);
    assert_eq!(cluster.held(3, holder(3, 2), Request::Resume).sequence, 1);
}

#[test]
fn forged_early_copies_are_bounded_and_keep_no_others_out() {
    let longest = early::EARLY_BYTES_MAX / STATE_BYTES_MAX;
    for (bytes, kept) in [
        (0, early::EARLY_MAX),
        (STATE_BYTES_MAX, longest),
        (STATE_BYTES_MAX + 1, 0),
    ] {
        let mut cluster = Cluster::new();
        let mut record = Record::new(holder(4, 1));
        record.state = vec![0; bytes].into();
        for _ in 0..kept + 10 {
            let message = Message::Copy {
                epoch: Epoch(u64::MAX),
                session: SESSION,
                stamp: Stamp::default(),
                record: Some(record.clone()),
            };
            let from = NodeId(4);
            cluster.step(2, Input::Received { from, message });
        }
        assert_eq!(cluster.nodes[&2].early.copies.len(), kept);
        let saved = save_with_early_copy(&mut cluster);
        cluster.learn(2);
        cluster.run();
        assert_eq!(cluster.answers.get(&saved), Some(&Answer::Saved));
    }
}

#[test]
fn request_is_resent_with_backoff_that_starts_anew_for_another_owner() {
    let mut cluster = Cluster::new();
    cluster.held(3, holder(3, 1), Request::Open);
    cluster.cut.extend([1, 2]);
    let saved = cluster.ask(3, holder(3, 1), save(1, "5"));
    let sent = sent_in_ten_seconds(&mut cluster, 3);
    assert!((5..=10).contains(&sent), "{sent}");
    // n2 gets the request before it knows that it is the owner.
    cluster.place(2, Some(4));
    cluster.cut.remove(&2);
    cluster.run();
    cluster.learn(2);
    cluster.run();
    assert_eq!(cluster.answers.get(&saved), None);
    cluster.tick(20);
    assert_eq!(cluster.answers.get(&saved), Some(&Answer::Saved));
}

/// The host of n1 opens a session. The messages that this causes stay under way.
fn open_at_first_node(cluster: &mut Cluster, bucket: u16) {
    cluster.next += 1;
    let first = SessionId::all_of(bucket).start().0;
    let ask = ask_input(
        cluster.next,
        SessionId(first + u128::from(cluster.next)),
        holder(1, cluster.next),
        Request::Open,
    );
    cluster.step(1, ask);
}

/// n1 has `quiet` sessions in bucket 0, and 300 unconfirmed changes in other buckets.
fn busy_cluster(quiet: usize) -> Cluster {
    let mut cluster = Cluster::new();
    for _ in 0..quiet {
        open_at_first_node(&mut cluster, 0);
        cluster.run();
    }
    for bucket in 1..=3 {
        let buckets = vec![Placement {
            bucket,
            expected: Epoch(0),
            owner: peer(1),
            backup: Some(peer(3)),
            target: None,
        }];
        cluster.apply(SessionCommand::Place { buckets });
        (0..100).for_each(|_| open_at_first_node(&mut cluster, bucket));
    }
    assert!(cluster.messages.len() > COPIES_MAX);
    cluster
}

#[test]
fn repeated_save_at_a_new_owner_does_not_wait_for_the_copies_of_other_sessions() {
    let mut cluster = busy_cluster(COPIES_MAX + 10);
    let last = SessionId(1 << 100);
    let ask = |ticket, request| ask_input(ticket, last, holder(3, 1), request);
    for (ticket, request) in [(9000, Request::Open), (9001, save(1, "5"))] {
        cluster.step(3, ask(ticket, request));
        cluster.run();
    }
    cluster.cut.insert(1);
    cluster.place(2, Some(4));
    // The new backup has not confirmed the first copies yet.
    cluster.messages.clear();
    cluster.step(3, ask(9002, save(1, "5")));
    cluster.run();
    assert_eq!(cluster.answers.get(&9002), Some(&Answer::Saved));
}

#[test]
fn end_is_answered_although_it_is_retransmitted_before_each_confirmation() {
    let mut cluster = Cluster::new();
    cluster.held(3, holder(3, 1), Request::Open);
    cluster.cut.insert(2);
    cluster.step(3, ask_input(9000, SESSION, holder(3, 1), Request::End));
    let (from, _, message) = cluster.messages.pop_front().unwrap();
    cluster.step(1, Input::Received { from, message });
    let first_copy = cluster.messages.pop_front().unwrap();
    cluster.tick(2500);
    cluster.cut.clear();
    cluster.messages.push_back(first_copy);
    cluster.run();
    assert_eq!(cluster.answers.get(&9000), Some(&Answer::Ended));
}

#[test]
fn pace_of_copies_counts_from_the_new_backup_on_although_a_change_is_unconfirmed() {
    let mut cluster = busy_cluster(1000);
    cluster.messages.clear();
    cluster.now = cluster.now + Duration::from_mins(30);
    cluster.place(1, Some(4));
    cluster.now = cluster.now + Duration::from_millis(100);
    for _ in 0..2 * COPIES_MAX {
        let (from, to, message) = cluster.messages.pop_front().unwrap();
        cluster.step(to.0, Input::Received { from, message });
    }
    let left = cluster.nodes[&1].status(cluster.now).copied_in.unwrap();
    assert!(left < Duration::from_secs(1), "{left:?}");
}

#[test]
fn sessions_that_expire_together_end_at_the_pace_of_their_backup() {
    let mut cluster = busy_cluster(3000);
    cluster.run();
    cluster.now = cluster.now + IDLE + IDLE_SCAN;
    cluster.step(1, Input::Tick);
    assert!(cluster.messages.len() <= COPIES_MAX);
    assert_eq!(cluster.nodes[&1].stored(0).len(), 3000 - IDLE_ENDED_MAX);
    cluster.run();
    cluster.tick(100);
    assert_eq!(cluster.nodes[&2].stored(0).len(), 0);
}

#[test]
fn fresh_changes_do_not_starve_the_copies_for_a_new_backup() {
    let mut cluster = busy_cluster(COPIES_MAX + 10);
    cluster.messages.clear();
    cluster.place(1, Some(4));
    assert_eq!(cluster.messages.len(), COPIES_MAX);
    cluster.run();
    assert_eq!(cluster.nodes[&4].held[&0].records.len(), COPIES_MAX + 10);
}

#[test]
fn fresh_changes_do_not_starve_a_handover() {
    let mut cluster = busy_cluster(0);
    cluster.step(1, Input::HandOver);
    cluster.run();
    cluster.tick(20);
    let command = cluster.proposed.pop().expect("the backups have everything");
    cluster.apply(command);
    assert_eq!(cluster.nodes[&1].status(cluster.now).buckets, 0);
}

#[test]
fn second_new_backup_gets_its_copies_in_turns_too() {
    let mut cluster = busy_cluster(1000);
    cluster.place(1, Some(4));
    cluster.messages.clear();
    cluster.place(1, Some(2));
    assert_eq!(cluster.messages.len(), COPIES_MAX);
    cluster.run();
    assert_eq!(cluster.nodes[&2].held[&0].records.len(), 1000);
}

/// n1 has more sessions for n4 than may be under way, and n4 confirms none.
fn cluster_with_a_silent_backup() -> Cluster {
    let mut cluster = busy_cluster(COPIES_MAX + 10);
    cluster.run();
    cluster.cut.insert(4);
    cluster.place(1, Some(4));
    cluster.run();
    cluster
}

/// The log gives n1's bucket 1, which has 100 sessions, to another backup and target.
fn place_second_bucket(cluster: &mut Cluster, backup: u64, target: Option<u64>) {
    let buckets = vec![Placement {
        bucket: 1,
        expected: cluster.log.buckets().get(1).unwrap().epoch,
        owner: peer(1),
        backup: Some(peer(backup)),
        target: target.map(peer),
    }];
    cluster.apply(SessionCommand::Place { buckets });
    cluster.run();
}

#[test]
fn silent_backup_does_not_hold_up_the_copies_for_another() {
    let mut cluster = cluster_with_a_silent_backup();
    place_second_bucket(&mut cluster, 2, None);
    assert_eq!(cluster.nodes[&2].stored(1).len(), 100);
}

#[test]
fn target_that_replaces_a_silent_backup_gets_the_copies_that_waited_for_that() {
    let mut cluster = cluster_with_a_silent_backup();
    place_second_bucket(&mut cluster, 4, Some(2));
    place_second_bucket(&mut cluster, 2, None);
    assert_eq!(cluster.nodes[&2].stored(1).len(), 100);
}

#[test]
fn session_without_a_backup_is_uncopied() {
    let mut cluster = Cluster::new();
    cluster.held(3, holder(3, 1), Request::Open);
    cluster.place(1, None);
    assert_eq!(cluster.nodes[&1].status(cluster.now).uncopied, 1);
}

#[test]
fn target_that_does_not_answer_delays_no_save_and_gets_no_bucket() {
    let mut cluster = Cluster::new();
    cluster.cut.insert(4);
    cluster.place_moving(1, Some(2), Some(4));
    cluster.tick(100);
    cluster.held(3, holder(3, 1), Request::Open);
    for sequence in 1..=2 * UNCONFIRMED_MAX as u64 {
        let answer = cluster.answer_to(3, holder(3, 1), save(sequence, "5"));
        assert_eq!(answer, Answer::Saved);
    }
    cluster.tick(100);
    assert_eq!(cluster.proposed, []);
    assert_eq!(cluster.nodes[&1].status(cluster.now).uncopied, 0);
    cluster.place(1, Some(2));
    assert!(cluster.nodes[&1].copies.is_empty(), "the move is cancelled");
}

#[test]
fn saves_wait_for_a_target_that_has_confirmed_a_copy() {
    let mut cluster = Cluster::new();
    cluster.held(3, holder(3, 1), Request::Open);
    cluster.place_moving(1, Some(2), Some(4));
    cluster.run();
    cluster.tick(20);
    let switchover = cluster.proposed.pop().expect("n4 has everything");
    cluster.cut.insert(4);
    let saved = cluster.ask(3, holder(3, 1), save(1, "5"));
    assert_eq!(cluster.answers.get(&saved), None);
    cluster.cut.clear();
    cluster.apply(switchover);
    cluster.run();
    assert_eq!(cluster.answers.get(&saved), Some(&Answer::Saved));
    assert!(!cluster.nodes[&2].held.contains_key(&0), "it is replaced");
}

#[test]
fn bucket_moves_although_its_target_is_always_one_save_behind() {
    let mut cluster = Cluster::new();
    cluster.held(1, holder(1, 1), Request::Open);
    cluster.place_moving(1, Some(2), Some(4));
    for sequence in 1..=5 {
        // Each save begins before the confirmations of the last one arrive.
        let late = core::mem::take(&mut cluster.messages);
        let ask = ask_input(100 + sequence, SESSION, holder(1, 1), save(sequence, "x"));
        cluster.step(1, ask);
        for (from, to, message) in late {
            cluster.step(to.0, Input::Received { from, message });
        }
        cluster.now = cluster.now + MOVE_BATCH;
        cluster.step(1, Input::Tick);
        assert!(!cluster.nodes[&1].copies.is_empty());
    }
    assert_eq!(cluster.proposed.len(), 1);
}

/// n1 does a save whose copy is lost, and hands the bucket over. It gets the bucket back before
/// the request is repeated.
#[test]
fn repeated_save_is_copied_if_only_a_former_owner_has_done_it() {
    let mut cluster = Cluster::new();
    cluster.held(3, holder(3, 1), Request::Open);
    cluster.cut.insert(2);
    let saved = cluster.ask(3, holder(3, 1), save(1, "5"));
    cluster.cut = [3].into();
    cluster.place(2, Some(1));
    cluster.place(1, Some(2));
    cluster.run();
    cluster.cut.clear();
    cluster.tick(500);
    assert_eq!(cluster.answers[&saved], Answer::Saved);
    let at_backup = &cluster.nodes[&2].held[&0].records[&SESSION];
    assert_eq!(at_backup.record.sequence, 1);
}

/// Messages are lost, nodes learn of the log late, and moves begin, end and are cancelled at any
/// moment. The owner and the backup that the log names must each survive the death of the other.
#[test]
fn owner_and_backup_have_every_saved_change_while_a_bucket_moves() {
    let (mut moves, mut saves) = (0, 0);
    for seed in 0..50 {
        let random = &mut Seed::from_number(seed).stream(Stream::Workload);
        let mut cluster = Cluster::new();
        // The last save that each session has asked for, and its ticket. The first opens it.
        let mut asked: [Option<(u64, u64)>; 4] = [None; 4];
        let mut saved = [None; 4];
        for _ in 0..3000 {
            let bucket = *cluster.log.buckets().get(0).unwrap();
            let [owner, backup] = [bucket.owner, bucket.backup.unwrap()];
            cluster.cut = (1..=4).filter(|_| random.chance(300)).collect();
            let (node, nth) = (random.within(1..=4), random.index(4));
            match random.within(0..=99) {
                0 if node != owner.peer.node.0 => {
                    let target = random.chance(800).then_some(node);
                    cluster.place_moving(owner.peer.node.0, Some(backup.peer.node.0), target);
                }
                1..=9 if !cluster.proposed.is_empty() => {
                    let switchover = cluster.proposed.remove(0);
                    cluster.apply(switchover);
                    moves += u32::from(cluster.log.buckets().get(0) != Some(&bucket));
                }
                10..=14 => cluster.learn(node),
                35 if seed % 2 == 0 => cluster.step(node, Input::HandOver),
                15..=29 => {
                    cluster.now = cluster.now + Duration::from_millis(30);
                    cluster.step(node, Input::Tick);
                }
                30..=34 if asked[nth].is_none() => {
                    let sequence = saved[nth].map_or(0, |last| last + 1);
                    let request = [Request::Open, save(sequence, "x")];
                    let request = request[usize::from(sequence > 0)].clone();
                    cluster.next += 1;
                    asked[nth] = Some((sequence, cluster.next));
                    let session = SessionId(nth as u128);
                    cluster.step(3, ask_input(cluster.next, session, holder(3, 1), request));
                }
                _ => {
                    let next = cluster.messages.pop_front().filter(|_| random.chance(950));
                    if let Some((from, to, message)) = next {
                        cluster.step(to.0, Input::Received { from, message });
                    }
                }
            }
            let bucket = *cluster.log.buckets().get(0).unwrap();
            for nth in 0..4 {
                let answered = asked[nth].take_if(|it| cluster.answers.contains_key(&it.1));
                if let Some((sequence, ticket)) = answered {
                    let is_lost = cluster.answers[&ticket] == Answer::Lost;
                    assert!(!is_lost || sequence == 0, "seed {seed}");
                    saved[nth] = (!is_lost).then_some(sequence);
                    saves += 1;
                }
                for replica in [bucket.owner, bucket.backup.unwrap()] {
                    let record = cluster.nodes[&replica.peer.node.0].record(SessionId(nth as u128));
                    let sequence = record.map(|it| it.sequence);
                    assert!(sequence >= saved[nth], "seed {seed}: {replica:?}");
                }
            }
        }
    }
    assert!(moves > 100 && saves > 1000, "{moves} moves, {saves} saves");
}

/// A node opens 100 sessions at once, and each link carries one message of each priority in 20 ms.
/// Returns when all are open, in milliseconds, and how many messages were sent.
fn open_over_slow_links(node: u64, lost: Option<usize>) -> (u128, usize) {
    let mut cluster = Cluster::new();
    for number in 1..=100 {
        let session = SessionId(number.into());
        cluster.step(
            node,
            ask_input(number, session, holder(node, 1), Request::Open),
        );
    }
    let mut carried = 0;
    while cluster.answers.len() < 100 {
        assert!(cluster.now < Time::from_millis(60_000));
        cluster.now = cluster.now + Duration::from_millis(20);
        let mut busy = BTreeSet::new();
        let all = core::mem::take(&mut cluster.messages).into_iter();
        let arrived;
        (arrived, cluster.messages) =
            all.partition(|(from, to, it)| busy.insert((*from, *to, it.priority())));
        for (from, to, message) in arrived {
            carried += 1;
            if Some(carried) != lost {
                cluster.step(to.0, Input::Received { from, message });
            }
        }
        (1..=3).for_each(|node| cluster.step(node, Input::Tick));
    }
    (
        cluster.now.since(Time::ZERO).as_millis(),
        carried + cluster.messages.len(),
    )
}

#[test]
fn requests_and_copies_that_wait_in_a_queue_are_sent_once() {
    assert_eq!(open_over_slow_links(1, None), (2020, 200), "at the owner");
    assert_eq!(open_over_slow_links(3, None), (2060, 400));
}

#[test]
fn message_that_is_lost_in_a_queue_is_sent_again_soon_after_it_has_drained() {
    for (node, sent) in [(1, 201), (3, 401)] {
        let (took, all) = open_over_slow_links(node, Some(1));
        assert!(took <= 3100 && all == sent, "{took} ms, {all} messages");
    }
}

#[test]
fn confirmations_do_not_wait_behind_the_requests_of_the_backup() {
    assert_eq!(open_over_slow_links(2, None).1, 400);
}
