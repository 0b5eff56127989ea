//! A single node, message by message.

use alloc::vec::Vec;

use super::super::*;
use super::helpers::*;
use crate::time::Time;

#[test]
fn candidate_leads_only_after_its_own_vote_is_durable() {
    let mut raft = machine(1, Recovered::default());
    let out = do_step(&mut raft, 1000, Input::Tick);
    assert!(out.contains(&send(2, pre_vote(1, (0, 0)))));
    assert_eq!(
        raft.soft_state().term,
        Term(0),
        "a pre-vote changes nothing"
    );
    let out = receive(&mut raft, 1001, 3, pre_vote_reply(1, true));
    let requests = [
        promise(2, vote(1, (0, 0))),
        promise(3, vote(1, (0, 0))),
        promise(1, vote_reply(1, true)),
    ];
    assert_eq!(out[0], hard_state(1, Some(1)), "before anything else");
    assert_eq!(out[out.len() - 3..], requests);
    receive(&mut raft, 1002, 2, vote_reply(1, true));
    receive(&mut raft, 1002, 3, vote_reply(1, true));
    assert_eq!(raft.soft_state().role, Role::Candidate);
    receive(&mut raft, 1003, 1, vote_reply(1, true));
    assert_eq!(raft.soft_state().role, Role::Leader);
}

#[test]
fn candidate_with_a_stalled_disk_does_not_raise_its_term() {
    let mut raft = machine(1, Recovered::default());
    do_step(&mut raft, 1000, Input::Tick);
    receive(&mut raft, 1001, 3, pre_vote_reply(1, true));
    for at in [2000, 3000, 4000] {
        assert_eq!(do_step(&mut raft, at, Input::Tick), []);
        assert!(raft.deadline().unwrap().at > Time::from_millis(at));
    }
    receive(&mut raft, 4001, 1, vote_reply(1, true));
    let out = fire_next(&mut raft);
    assert!(out.contains(&send(2, pre_vote(2, (0, 0)))));
}

#[test]
fn pre_candidate_that_grants_a_vote_becomes_follower() {
    let mut raft = machine(1, Recovered::default());
    receive(&mut raft, 1, 2, append(4, (0, 0), 0, &[]));
    fire_next(&mut raft);
    assert_eq!(raft.soft_state().role, Role::PreCandidate);
    let out = receive(&mut raft, 1001, 3, vote(4, (0, 0)));
    assert_eq!(out.last(), Some(&promise(3, vote_reply(4, true))));
    assert_eq!(raft.soft_state().role, Role::Follower);
    receive(&mut raft, 1002, 2, pre_vote_reply(5, true));
    assert_eq!(raft.soft_state().term, Term(4));
}

#[test]
fn one_of_two_pre_candidates_gives_way() {
    for (me, rival) in [(1, 3), (3, 1)] {
        let mut raft = machine(me, Recovered::default());
        fire_next(&mut raft);
        let out = receive(&mut raft, 400, rival, pre_vote(1, (0, 0)));
        assert_eq!(out, [send(rival, pre_vote_reply(1, true))]);
        receive(&mut raft, 400, rival, pre_vote_reply(1, true));
        let is_first = me < rival;
        assert_eq!(raft.soft_state().role == Role::Candidate, is_first);
    }
}

#[test]
fn candidates_that_split_the_vote_try_again_soon() {
    let mut raft = machine(1, Recovered::default());
    fire_next(&mut raft);
    receive(&mut raft, 400, 3, pre_vote_reply(1, true));
    receive(&mut raft, 400, 1, vote_reply(1, true));
    receive(&mut raft, 400, 2, vote(1, (0, 0)));
    let pause = raft.deadline().unwrap().at.since(Time::from_millis(400));
    assert!(pause >= 25 * MS && pause <= 50 * MS, "{pause:?}");
    let out = fire_next(&mut raft);
    assert!(out.contains(&send(2, pre_vote(2, (0, 0)))));
}

#[test]
fn lost_election_restarts_the_timer_and_a_higher_term_is_adopted() {
    let mut raft = machine(1, Recovered::default());
    fire_next(&mut raft);
    receive(&mut raft, 1001, 2, pre_vote_reply(0, false));
    assert_eq!(raft.soft_state().role, Role::PreCandidate);
    receive(&mut raft, 1001, 3, pre_vote_reply(0, false));
    assert_eq!(raft.soft_state().role, Role::Follower);
    let due = raft.deadline().unwrap().at;
    assert!(due >= Time::from_millis(1001) + 150 * MS && due <= Time::from_millis(1301));
    fire_next(&mut raft);
    let out = receive(&mut raft, 1501, 2, pre_vote_reply(8, false));
    assert_eq!(out[0], hard_state(8, None));
    assert_eq!(raft.soft_state().term, Term(8));
    receive(&mut raft, 1502, 3, vote_reply(9, false));
    assert_eq!(raft.soft_state().term, Term(9));
}

#[test]
fn vote_goes_to_one_candidate_with_an_up_to_date_log() {
    let past = Recovered {
        term: Term(3),
        vote: None,
        log: entries(1, &[1, 3]),
        ..Recovered::default()
    };
    // (request, granted, term after)
    let table = [
        (vote(2, (9, 9)), false, 3),
        (vote(3, (2, 3)), true, 3),
        (vote(4, (1, 3)), false, 4),
        (vote(4, (9, 2)), false, 4),
        (vote(4, (2, 3)), true, 4),
        (vote(9, (1, 4)), true, 9),
    ];
    for (request, granted, term) in table {
        let mut raft = machine(1, past.clone());
        let out = receive(&mut raft, 10, 2, request.clone());
        let reply = vote_reply(term, granted);
        let expected = match granted {
            true => promise(2, reply),
            false => send(2, reply),
        };
        assert_eq!(out.last(), Some(&expected), "{request:?}");
        if granted {
            assert!(out.contains(&hard_state(term, Some(2))));
            let again = receive(&mut raft, 11, 2, request.clone());
            assert_eq!(again, [promise(2, vote_reply(term, true))]);
            let other = receive(&mut raft, 12, 3, vote(term, (9, 9)));
            assert_eq!(other, [send(3, vote_reply(term, false))]);
        }
    }
}

#[test]
fn follower_with_leader_contact_refuses_votes_until_the_leader_is_reported_down() {
    let mut raft = machine(1, Recovered::default());
    receive(&mut raft, 100, 2, append(1, (0, 0), 0, &[1]));
    let stale = send(3, vote_reply(1, false));
    assert_eq!(receive(&mut raft, 200, 3, vote(7, (5, 5))), [stale]);
    let refusal = send(3, pre_vote_reply(1, false));
    assert_eq!(receive(&mut raft, 200, 3, pre_vote(7, (5, 5))), [refusal]);
    let before = raft.deadline().unwrap().at;
    let down = Input::PeerDown {
        node: n(2),
        dead: false,
    };
    let consent = [send(3, pre_vote_reply(7, true))];
    assert_eq!(do_step(&mut raft, 200, down), consent);
    let after = raft.deadline().unwrap().at;
    assert!(after < before && after <= Time::from_millis(250));
    assert_eq!(receive(&mut raft, 201, 3, pre_vote(7, (5, 5))), consent);
    let out = receive(&mut raft, 202, 3, vote(7, (5, 5)));
    assert_eq!(out.last(), Some(&promise(3, vote_reply(7, true))));
    // Silence alone does it, too.
    let mut raft = machine(1, Recovered::default());
    receive(&mut raft, 100, 2, append(1, (0, 0), 0, &[1]));
    let out = receive(&mut raft, 250, 3, vote(7, (5, 5)));
    assert_eq!(out.last(), Some(&promise(3, vote_reply(7, true))));
}

#[test]
fn duplicate_or_old_append_truncates_nothing_and_is_acknowledged_again() {
    let mut raft = machine(1, Recovered::default());
    let long = append(1, (0, 0), 0, &[1, 1, 1]);
    let out = receive(&mut raft, 1, 2, long.clone());
    let record = Record::Append {
        entries: entries(1, &[1, 1, 1]),
    };
    assert!(out.contains(&Output::Persist(record)));
    let again = receive(&mut raft, 2, 2, long);
    assert_eq!(again, [promise(2, append_reply(1, 9, matched(3)))]);
    let older = receive(&mut raft, 3, 2, append(1, (0, 0), 0, &[1]));
    assert_eq!(older, [promise(2, append_reply(1, 9, matched(1)))]);
    assert_eq!(raft.last_index(), LogIndex(3));
    let heartbeat = receive(&mut raft, 4, 2, append(1, (2, 1), 9, &[]));
    assert_eq!(
        heartbeat.last(),
        Some(&promise(2, append_reply(1, 9, matched(2))))
    );
    assert_eq!(raft.commit(), LogIndex(2), "not beyond what is known equal");
    assert_eq!(
        raft.known_commit(),
        LogIndex(9),
        "and it is known how far behind that is"
    );
}

#[test]
fn conflict_skips_a_whole_term_and_only_new_entries_are_written() {
    let past = Recovered {
        term: Term(4),
        vote: None,
        log: entries(1, &[1, 2, 2, 3, 3]),
        ..Recovered::default()
    };
    // (prev, hint)
    let table = [
        ((9, 4), conflict(5, 3)),
        ((9, 2), conflict(3, 2)),
        ((5, 2), conflict(3, 2)),
        ((5, 4), conflict(4, 3)),
        ((3, 1), conflict(1, 1)),
    ];
    for (prev, hint) in table {
        let mut raft = machine(1, past.clone());
        let out = receive(&mut raft, 1, 2, append(5, prev, 0, &[5]));
        assert_eq!(out.last(), Some(&send(2, append_reply(5, 9, hint))));
    }
    let mut raft = machine(1, past);
    let out = receive(&mut raft, 1, 2, append(5, (2, 2), 0, &[2, 4, 4]));
    let record = Record::Append {
        entries: entries(4, &[4, 4]),
    };
    assert!(out.contains(&Output::Persist(record)));
    assert_eq!(raft.last_index(), LogIndex(5));
}

#[test]
fn append_of_a_lower_term_is_rejected_with_the_current_term() {
    let mut raft = machine(1, Recovered::default());
    receive(&mut raft, 1, 2, vote(6, (0, 0)));
    let out = receive(&mut raft, 2, 3, append(5, (0, 0), 0, &[5]));
    assert_eq!(out, [send(3, append_reply(6, 0, conflict(0, 0)))]);
    let mut raft = leading();
    receive(&mut raft, 1010, 3, append_reply(6, 0, conflict(0, 0)));
    assert_eq!(raft.soft_state().role, Role::Follower);
    assert_eq!(raft.soft_state().term, Term(6));
}

#[test]
fn invalid_message_is_reported_and_ignored() {
    use PeerFault::{ConflictingLeader, GapInEntries, ImpossibleMatch, OverwritesCommitted};
    let gap = |broken: Vec<Entry>| {
        Message::Append(Append {
            term: Term(3),
            round: 1,
            prev_index: LogIndex(1),
            prev_term: Term(1),
            commit: LogIndex(0),
            entries: broken,
        })
    };
    let follower_table = [
        (1, append(9, (0, 0), 0, &[]), ConflictingLeader),
        (2, gap(entries(3, &[2])), GapInEntries),
        (2, gap(entries(2, &[2, 1])), GapInEntries),
        (2, gap(entries(2, &[4])), GapInEntries),
        (2, append(3, (0, 1), 0, &[]), GapInEntries),
        (2, append(3, (1, 0), 0, &[]), GapInEntries),
        (3, append(2, (0, 0), 0, &[]), ConflictingLeader),
        (2, append(2, (1, 2), 0, &[]), OverwritesCommitted),
        (2, append(3, (0, 0), 0, &[3]), OverwritesCommitted),
    ];
    let mut follower = machine(1, Recovered::default());
    receive(&mut follower, 1, 2, append(2, (0, 0), 1, &[1, 2]));
    for (from, message, fault) in follower_table {
        let before = follower.clone();
        let out = receive(&mut follower, 2, from, message.clone());
        assert_eq!(out, faulty(from, fault), "{message:?}");
        assert_eq!(follower, before);
    }
    for answer in [pre_vote_reply(9, false), vote_reply(9, false)] {
        let before = follower.clone();
        assert_eq!(receive(&mut follower, 2, 4, answer), [], "of no voter");
        assert_eq!(follower, before);
    }
    let out = receive(&mut follower, 2, 4, append(3, (0, 0), 0, &[3]));
    assert_ne!(out, faulty(4, OverwritesCommitted), "of no voter");
    let leader_table = [
        (2, append(1, (0, 0), 0, &[]), ConflictingLeader),
        (2, append_reply(1, 1, matched(2)), ImpossibleMatch),
        (2, append_reply(1, 99, matched(1)), ImpossibleMatch),
        (3, append_reply(1, 99, conflict(0, 0)), ImpossibleMatch),
    ];
    let mut leader = leading();
    for (from, message, fault) in leader_table {
        let before = leader.clone();
        let out = receive(&mut leader, 1001, from, message.clone());
        assert_eq!(out, faulty(from, fault), "{message:?}");
        assert_eq!(leader, before);
    }
}

/// Thesis Fig. 3.7: the old entry sits on a majority, and a voter with a newer last term might
/// still win.
#[test]
fn entry_of_an_old_term_is_committed_only_with_one_of_the_current_term() {
    let past = Recovered {
        term: Term(3),
        vote: None,
        log: entries(1, &[1, 2]),
        ..Recovered::default()
    };
    let mut raft = machine(1, past);
    do_step(&mut raft, 1000, Input::Tick);
    receive(&mut raft, 1000, 2, pre_vote_reply(4, true));
    receive(&mut raft, 1000, 1, vote_reply(4, true));
    receive(&mut raft, 1000, 2, vote_reply(4, true));
    for from in [1, 2, 3] {
        receive(&mut raft, 1001, from, append_reply(4, 1, matched(2)));
        assert_eq!(raft.commit(), LogIndex(0));
    }
    receive(&mut raft, 1002, 2, append_reply(4, 1, matched(3)));
    assert_eq!(raft.commit(), LogIndex(0));
    let out = receive(&mut raft, 1003, 1, append_reply(4, 0, matched(3)));
    assert_eq!(raft.commit(), LogIndex(3));
    let up_to = LogIndex(3);
    assert!(out.contains(&Output::Committed { up_to }), "{out:?}");
}

#[test]
fn acknowledgement_of_an_earlier_term_is_ignored() {
    let mut raft = leading();
    do_step(&mut raft, 1001, propose([data(1)]));
    receive(&mut raft, 1002, 2, append_reply(5, 1, conflict(0, 0)));
    fire_next(&mut raft);
    receive(&mut raft, 2000, 3, pre_vote_reply(6, true));
    receive(&mut raft, 2000, 1, vote_reply(6, true));
    receive(&mut raft, 2000, 3, vote_reply(6, true));
    assert_eq!(raft.soft_state().role, Role::Leader);
    for from in [1, 2, 3] {
        assert_eq!(
            receive(&mut raft, 2001, from, append_reply(1, 1, matched(2))),
            []
        );
    }
    assert_eq!(raft.commit(), LogIndex(0));
}

#[test]
fn terms_and_indexes_do_not_overflow() {
    let top = u64::MAX;
    let past = Recovered {
        term: Term(top - 1),
        ..Recovered::default()
    };
    let mut raft = machine(1, past);
    let out = receive(&mut raft, 1, 2, vote(top, (top, top)));
    assert_eq!(out.last(), Some(&promise(2, vote_reply(top, true))));
    for at in [1000, 2000, 3000] {
        assert_eq!(do_step(&mut raft, at, Input::Tick), [], "no further term");
        assert!(raft.deadline().unwrap().at > Time::from_millis(at));
    }
    receive(&mut raft, 3001, 3, pre_vote(top, (top, top)));
    receive(&mut raft, 3001, 3, pre_vote_reply(top, true));
    let far = Message::Append(Append {
        term: Term(top),
        round: top,
        prev_index: LogIndex(top),
        prev_term: Term(top),
        commit: LogIndex(top),
        entries: entries(1, &[1]),
    });
    assert_eq!(
        receive(&mut raft, 3002, 2, far),
        faulty(2, PeerFault::GapInEntries)
    );
    receive(&mut raft, 3003, 2, append(top, (top - 1, top), top, &[]));
    assert_eq!(raft.commit(), LogIndex(0));
    let mut raft = leading();
    receive(&mut raft, 1001, 2, append_reply(1, 1, conflict(top, top)));
    assert_eq!(raft.soft_state().role, Role::Leader);
}

#[test]
fn appends_are_bounded_in_entries_and_bytes() {
    let mut raft = leading();
    receive(&mut raft, 1001, 2, append_reply(1, 1, matched(1)));
    for _ in 0..3 {
        let data = Payload::copy_from(&[0; 600]);
        do_step(&mut raft, 1002, propose([data]));
    }
    for number in 0..20 {
        let input = propose([data(number)]);
        do_step(&mut raft, 1002, input);
    }
    let sizes = |out: &[Output]| -> Vec<usize> {
        let size = |output: &Output| {
            let Output::Send { to, message } = output else {
                return None;
            };
            let Message::Append(append) = message else {
                return None;
            };
            (*to == n(3)).then_some(append.entries.len())
        };
        out.iter().filter_map(size).collect()
    };
    let out = receive(&mut raft, 1003, 3, append_reply(1, 2, matched(1)));
    assert_eq!(sizes(&out), [1, 1, 8, 8], "the window holds four messages");
    let out = receive(&mut raft, 1003, 3, append_reply(1, 2, conflict(0, 0)));
    assert!(sizes(&out).is_empty(), "the answer is older than the match");
}

#[test]
fn uncommitted_bytes_are_bounded_except_for_entries_of_the_protocol() {
    let mut raft = leading();
    let put = |raft: &mut Raft, bytes, is_internal| {
        let data = Payload::from(alloc::vec![7; bytes]);
        let before = raft.last_index();
        do_step(
            raft,
            1001,
            match is_internal {
                true => Input::ProposeInternal { data },
                false => propose([data]),
            },
        );
        raft.last_index() > before
    };
    receive(&mut raft, 1001, 1, append_reply(1, 0, matched(1)));
    receive(&mut raft, 1001, 2, append_reply(1, 1, matched(1)));
    assert!(
        put(&mut raft, 1 << 20, false),
        "a large one while nothing waits"
    );
    assert!(!put(&mut raft, 1, false));
    assert!(!put(&mut raft, 1, true), "internal ones are bounded");
    receive(&mut raft, 1002, 1, append_reply(1, 0, matched(2)));
    receive(&mut raft, 1002, 2, append_reply(1, 3, matched(2)));
    assert_eq!(raft.commit(), LogIndex(2));
    assert!(put(&mut raft, 40 << 10, false));
    assert!(!put(&mut raft, 30 << 10, false));
    assert!(put(&mut raft, 30 << 10, true));
    let data = data(9);
    let out = do_step(&mut raft, 1003, propose([data.clone()]));
    let why = Rejection::Backlog;
    assert_eq!(out, [Output::Rejected { data, why }]);
    assert_eq!(raft.stats().entries_rejected, 4);
    // A change of the voters is not rejected for the backlog.
    receive(&mut raft, 1003, 3, append_reply(1, 1, matched(1)));
    let change = VoterChange {
        add: BTreeSet::new(),
        remove: BTreeSet::from([n(3)]),
    };
    let data = super::helpers::data(10);
    do_step(&mut raft, 1004, Input::Change { change, data });
    assert!(raft.voters().is_joint());
    assert!(!put(&mut raft, 1, false));
}

#[test]
fn new_leader_counts_uncommitted_entries_of_its_predecessor() {
    let long = Entry {
        data: Payload::from(alloc::vec![7; 64 << 10]),
        ..entries(1, &[1]).remove(0)
    };
    let past = Recovered {
        term: Term(1),
        log: Vec::from([long]),
        ..Recovered::default()
    };
    let mut raft = machine(1, past);
    do_step(&mut raft, 1000, Input::Tick);
    receive(&mut raft, 1000, 2, pre_vote_reply(2, true));
    receive(&mut raft, 1000, 1, vote_reply(2, true));
    receive(&mut raft, 1000, 2, vote_reply(2, true));
    assert_eq!(raft.last_index(), LogIndex(2), "its own first entry stands");
    let (data, why) = (data(1), Rejection::Backlog);
    let out = do_step(&mut raft, 1001, propose([data.clone()]));
    assert_eq!(out, [Output::Rejected { data, why }]);
    receive(&mut raft, 1002, 1, append_reply(2, 0, matched(2)));
    receive(&mut raft, 1002, 2, append_reply(2, 1, matched(2)));
    do_step(&mut raft, 1003, propose([super::helpers::data(1)]));
    assert_eq!(raft.last_index(), LogIndex(3));
}

#[cfg(feature = "mutants")]
#[test]
fn mutant_commits_an_entry_of_an_old_term() {
    use crate::mutant::{self, Mutant};

    let past = Recovered {
        term: Term(3),
        vote: None,
        log: entries(1, &[1, 2]),
        ..Recovered::default()
    };
    let mut raft = machine(1, past);
    mutant::activate(Some(Mutant::CommitOldTerm));
    do_step(&mut raft, 1000, Input::Tick);
    receive(&mut raft, 1000, 2, pre_vote_reply(4, true));
    receive(&mut raft, 1000, 1, vote_reply(4, true));
    receive(&mut raft, 1000, 2, vote_reply(4, true));
    receive(&mut raft, 1001, 2, append_reply(4, 1, matched(2)));
    receive(&mut raft, 1001, 3, append_reply(4, 1, matched(2)));
    assert_eq!(raft.commit(), LogIndex(2));
    mutant::activate(None);
}
