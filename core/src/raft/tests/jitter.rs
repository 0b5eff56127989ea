//! Timeouts follow measured delays; leases do not.

use super::super::*;
use super::helpers::*;

fn at(millis: u64) -> Time {
    Time::from_millis(millis)
}

/// The configured timeouts as extended by delays, in milliseconds.
fn extended(jitter: &Jitter, now: u64, timeouts: (u64, u64)) -> (u128, u128) {
    let [least, most] = [timeouts.0, timeouts.1].map(Duration::from_millis);
    let config = Config {
        election_timeout_min: least,
        election_timeout_max: most,
        ..config()
    };
    let of = |timeout| jitter.extend(at(now), timeout, &config).as_millis();
    (of(least), of(most))
}

#[test]
fn timeouts_are_at_least_four_delays_and_at_most_one_and_a_half_seconds() {
    // (longest delay, configured, extended)
    let table = [
        (0, (150, 300), (150, 300)),
        (37, (150, 300), (150, 300)),
        (80, (150, 300), (320, 640)),
        (250, (150, 300), (750, 1500)),
        (1500, (150, 300), (750, 1500)),
        (1501, (150, 300), (150, 300)),
        (250, (400, 800), (750, 1500)),
        (1500, (1000, 2000), (1000, 2000)),
        (1500, (3000, 5000), (3000, 5000)),
    ];
    for (delay, configured, expected) in table {
        let mut jitter = Jitter::default();
        jitter.on_delay(at(1), Duration::from_millis(delay));
        let found = extended(&jitter, 1, configured);
        assert_eq!(found, expected, "{delay} ms on {configured:?}");
    }
}

#[test]
fn a_delay_is_forgotten_after_five_to_ten_seconds() {
    let mut jitter = Jitter::default();
    let least = |jitter: &Jitter, now| extended(jitter, now, (150, 300)).0;
    jitter.on_delay(at(4_000), Duration::from_millis(250));
    assert_eq!(least(&jitter, 9_999), 750);
    assert_eq!(least(&jitter, 10_000), 150, "nothing came since");
    jitter.on_delay(at(7_000), Duration::from_millis(100));
    assert_eq!(least(&jitter, 11_999), 750);
    jitter.on_delay(at(12_000), Duration::ZERO);
    assert_eq!(least(&jitter, 12_000), 400);
    jitter.on_delay(at(17_000), Duration::ZERO);
    assert_eq!(least(&jitter, 17_000), 150);
}

#[test]
fn only_delays_within_a_term_count() {
    let mut jitter = Jitter::default();
    let mut timeout_after = |term, now| {
        jitter.on_contact(Term(term), at(now), 50 * MS);
        extended(&jitter, now, (150, 300))
    };
    timeout_after(1, 0);
    assert_eq!(timeout_after(2, 400), (150, 300));
    assert_eq!(timeout_after(2, 440), (150, 300));
    assert_eq!(timeout_after(2, 570), (320, 640));
}

/// A follower that got a heartbeat of term 1 every 50 ms until 1000 ms.
fn following() -> Raft {
    let mut raft = machine(2, Recovered::default());
    for at in (100..=1000).step_by(50) {
        receive(&mut raft, at, 1, append(1, (0, 0), 0, &[]));
    }
    raft
}

fn due_ms(raft: &Raft) -> u64 {
    raft.deadline().unwrap().at.as_millis()
}

/// When a leader that gets no answers steps down.
fn steps_down_at(raft: &mut Raft) -> u64 {
    loop {
        let now = due_ms(raft);
        fire_next(raft);
        if raft.soft_state().role != Role::Leader {
            return now;
        }
    }
}

/// Each `join_cluster` cancels a leave, and a host may call it for as long as it has no leader.
#[test]
fn cancelling_no_leave_does_not_postpone_the_election() {
    let mut raft = following();
    let due = due_ms(&raft);
    do_step(&mut raft, 1140, Input::Leaving(false));
    assert_eq!(due_ms(&raft), due);
}

/// A late tick shows that this process did not run, not that the leader is gone: its heartbeats may
/// lie in the inbox.
#[test]
fn late_election_timer_is_extended_and_a_punctual_one_campaigns() {
    let mut raft = following();
    assert!((1150..=1300).contains(&due_ms(&raft)));
    assert_eq!(do_step(&mut raft, 1480, Input::Tick), []);
    assert!((1750..=2500).contains(&due_ms(&raft)), "at the longest");
    let mut stopped = raft.clone();
    receive(&mut raft, 1481, 1, append(1, (0, 0), 0, &[]));
    assert_eq!(raft.soft_state().leader, Some(n(1)));
    // Without a heartbeat in the inbox, the extended timeout still expires.
    fire_next(&mut stopped);
    assert_eq!(stopped.soft_state().role, Role::PreCandidate);
}

#[test]
fn heartbeat_jitter_extends_the_election_timeout_but_not_the_refusal_of_candidates() {
    let mut raft = following();
    receive(&mut raft, 1130, 1, append(1, (0, 0), 0, &[]));
    assert!((1130 + 320..=1130 + 640).contains(&due_ms(&raft)));
    let refused = [send(3, pre_vote_reply(1, false))];
    assert_eq!(receive(&mut raft, 1279, 3, pre_vote(2, (9, 9))), refused);
    let granted = [send(3, pre_vote_reply(2, true))];
    assert_eq!(receive(&mut raft, 1280, 3, pre_vote(2, (9, 9))), granted);
}

#[test]
fn late_vote_extends_timeouts_only_without_a_leader() {
    // (when the vote arrives, whether another node leads by then, the least timeout)
    let table = [
        (1500, false, 750),
        (1500, true, 150),
        (1100, false, 150),
        (2501, false, 150),
    ];
    for (arrives, has_leader, least) in table {
        let mut raft = machine(1, Recovered::default());
        fire_next(&mut raft);
        receive(&mut raft, 1000, 2, pre_vote_reply(1, true));
        receive(&mut raft, 1000, 1, vote_reply(1, true));
        receive(&mut raft, 1050, 3, vote(2, (0, 0)));
        if has_leader {
            receive(&mut raft, 1060, 3, append(2, (0, 0), 0, &[]));
        }
        receive(&mut raft, arrives, 2, vote_reply(1, true));
        let found = extended(&raft.jitter, arrives, (150, 300)).0;
        assert_eq!(found, least, "at {arrives} ms, {has_leader}");
    }
}

/// The answers of the majority lie in its inbox.
#[test]
fn leader_keeps_leading_after_a_pause_but_not_without_a_majority() {
    let mut raft = leading();
    do_step(&mut raft, 1050, Input::Tick);
    do_step(&mut raft, 1500, Input::Tick);
    assert_eq!(raft.soft_state().role, Role::Leader);
    assert!(raft.has_quorum(Time::from_millis(1500)));
    assert_eq!(steps_down_at(&mut raft), 1000 + 1000);
}

/// Jitter in a follower's answers also extends the leader's quorum check.
#[test]
fn reply_jitter_extends_the_quorum_check() {
    let mut raft = leading();
    for at in (1050..=1200).step_by(50) {
        do_step(&mut raft, at, Input::Tick);
    }
    receive(&mut raft, 1210, 2, append_reply(1, 1, matched(1)));
    // It was 150 ms late at the last heartbeat: the check allows for a second from now on.
    assert_eq!(steps_down_at(&mut raft), 1210 + 1000);
}

/// Runs a leader's timers, and lets n2 answer at the given times.
fn answer_at(raft: &mut Raft, times: impl IntoIterator<Item = u64>) {
    for at in times {
        while due_ms(raft) <= at {
            fire_next(raft);
        }
        receive(raft, at, 2, append_reply(1, 1, matched(1)));
    }
}

#[test]
fn answer_just_before_a_heartbeat_is_no_delay() {
    let mut raft = leading();
    answer_at(&mut raft, [1001, 1051, 1101, 1149, 1151]);
    assert_eq!(steps_down_at(&mut raft), 1151 + 350);
}

#[test]
fn late_answers_extend_the_quorum_check_only_if_they_began_with_the_term() {
    // (the time between the answers of the first 20 s, the quorum timeout after a late answer)
    for (interval, timeout) in [(50, 350), (250, 1000)] {
        let mut raft = leading();
        answer_at(&mut raft, (1010..=21_010).step_by(interval).chain([21_260]));
        assert_eq!(steps_down_at(&mut raft), 21_260 + timeout, "{interval}");
    }
}

#[test]
fn leader_waits_longer_for_a_write_if_too_few_voters_live_to_replace_it() {
    for (dead, writes, timeout) in [(false, true, 350), (true, false, 350), (true, true, 1000)] {
        let mut raft = leading_connected();
        receive(&mut raft, 1001, 1, append_reply(1, 0, matched(1)));
        answer_at(&mut raft, (1010..=9010).step_by(50));
        do_step(&mut raft, 9010, Input::PeerDown { node: n(3), dead });
        if writes {
            do_step(&mut raft, 9010, propose([data(1)]));
            receive(&mut raft, 9011, 1, append_reply(1, 0, matched(2)));
        }
        assert_eq!(steps_down_at(&mut raft), 9010 + timeout, "{dead} {writes}");
    }
}

#[test]
fn leader_waits_up_to_a_second_for_a_follower_that_says_it_syncs() {
    for (syncs_for, timeout) in [(0, 350), (300, 650), (950, 1000)] {
        let mut raft = leading_connected();
        answer_at(&mut raft, (1010..=9010).step_by(50));
        do_step(&mut raft, 9010, propose([data(1)]));
        receive(&mut raft, 9011, 1, append_reply(1, 0, matched(2)));
        for at in (9060..=9010 + syncs_for).step_by(50) {
            while due_ms(&raft) <= at {
                fire_next(&mut raft);
            }
            receive(&mut raft, at, 2, append_reply(1, 1, AppendOutcome::Syncing));
            assert!(raft.has_quorum(Time::from_millis(at)));
        }
        assert_eq!(raft.commit(), LogIndex(1), "it has promised nothing");
        assert_eq!(steps_down_at(&mut raft), 9010 + timeout, "{syncs_for}");
    }
}

/// The round of the last `Heartbeat` to node 2 until that time.
fn heartbeat_until(raft: &mut Raft, until: u64) -> Option<u64> {
    let mut last = None;
    while due_ms(raft) <= until {
        for output in do_step(raft, due_ms(raft), Input::Tick) {
            if let Output::Send { to, message } = output
                && let (2, Message::Heartbeat(heartbeat)) = (to.0, message)
            {
                last = Some(heartbeat.round);
            }
        }
    }
    last
}

/// A leader that has sent a long entry at 9010 ms.
fn with_long_entry() -> Raft {
    let mut raft = leading_connected();
    answer_at(&mut raft, (1010..=9010).step_by(50));
    do_step(&mut raft, 9010, propose([Payload::copy_from(&[0; 5000])]));
    receive(&mut raft, 9011, 1, append_reply(1, 0, matched(2)));
    raft
}

#[test]
fn leader_keeps_its_quorum_by_heartbeats_until_a_long_entry_has_arrived() {
    let (mut raft, mut round) = (with_long_entry(), 0);
    for at in (9060..=12_010).step_by(50) {
        round = heartbeat_until(&mut raft, at).unwrap();
        receive(
            &mut raft,
            at,
            2,
            append_reply(1, round, AppendOutcome::Following),
        );
    }
    assert_eq!(raft.commit(), LogIndex(1), "it has promised nothing");
    receive(&mut raft, 12_010, 2, append_reply(1, round, matched(2)));
    assert_eq!(raft.commit(), LogIndex(2));
    assert_eq!(heartbeat_until(&mut raft, 12_200), None);
}

#[test]
fn new_leader_overtakes_its_old_backlog_until_a_voter_answers() {
    assert!(heartbeat_until(&mut leading(), 1100).is_some());
}

#[test]
fn new_leader_also_overtakes_its_old_backlog_to_a_node_whose_vote_it_did_not_need() {
    let mut raft = machine(1, Recovered::default());
    do_step(&mut raft, 0, Input::PeerUp { node: n(2) });
    do_step(&mut raft, 1000, Input::Tick);
    receive(&mut raft, 1000, 3, pre_vote_reply(1, true));
    for voter in [1, 3] {
        receive(&mut raft, 1000, voter, vote_reply(1, true));
    }
    let round = heartbeat_until(&mut raft, 1100).unwrap();
    receive(&mut raft, 1100, 2, append_reply(1, round, matched(1)));
    assert_eq!(heartbeat_until(&mut raft, 1200), None);
}

#[test]
fn answers_to_heartbeats_do_not_hide_a_stalled_disk() {
    let mut raft = with_long_entry();
    receive(
        &mut raft,
        9020,
        2,
        append_reply(1, 1, AppendOutcome::Syncing),
    );
    for at in (9060..=9960).step_by(50) {
        let round = heartbeat_until(&mut raft, at).unwrap();
        receive(
            &mut raft,
            at,
            2,
            append_reply(1, round, AppendOutcome::Following),
        );
    }
    assert_eq!(steps_down_at(&mut raft), 10_010);
}

#[test]
fn heartbeat_of_another_term_commits_nothing_and_confirms_only_the_leader() {
    let mut raft = with_long_entry();
    for (from, term, is_followed) in [(2, 1, false), (2, 2, true), (3, 2, false), (3, 1, false)] {
        let (term, round, commit) = (Term(term), 7, LogIndex(2));
        let heartbeat = Message::Heartbeat(Heartbeat {
            term,
            round,
            commit,
        });
        let (to, message) = (
            NodeId(from),
            append_reply(term.0, 7, AppendOutcome::Following),
        );
        let outputs = receive(&mut raft, 9020, from, heartbeat);
        assert_eq!(outputs.contains(&Output::Send { to, message }), is_followed);
        assert_eq!(raft.commit(), LogIndex(1));
    }
}

/// The disks of a cluster often share their storage, so another leader would fare no better.
#[test]
fn late_answers_extend_the_quorum_check_if_the_own_disk_is_slow_too() {
    for (is_durable, timeout) in [(true, 350), (false, 1000)] {
        let mut raft = leading_connected();
        answer_at(&mut raft, (1010..=9010).step_by(50));
        do_step(&mut raft, 9010, propose([data(1)]));
        if is_durable {
            receive(&mut raft, 9011, 1, append_reply(1, 0, matched(2)));
        }
        answer_at(&mut raft, [9260]);
        assert_eq!(steps_down_at(&mut raft), 9260 + timeout);
    }
}

#[test]
fn slow_sync_delays_the_campaign_of_a_voter_and_not_that_of_a_follower() {
    for (message, waits) in [(vote(1, (0, 0)), true), (append(1, (0, 0), 0, &[]), false)] {
        let mut raft = machine(1, Recovered::default());
        receive(&mut raft, 10, 2, message);
        do_step(&mut raft, 110, Input::SlowSync(Duration::from_millis(400)));
        for now in 111..700 {
            do_step(&mut raft, now, Input::Tick);
        }
        assert_eq!(raft.stats().pre_votes_started == 0, waits);
    }
}
