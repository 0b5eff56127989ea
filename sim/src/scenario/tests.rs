//! Tests of the whole language: valid texts, invalid texts, and random input.

use std::assert_matches;

use quorate_core::seed::{Random, Seed, Stream};

use super::*;
use crate::engine::des::{self, Options};
use crate::marks::Mark;
use crate::plan::{Crash, DiskOutcome, Fault, RaftRole, Who};
use crate::span::Span;

fn problems(text: &str) -> Vec<String> {
    let Err(problems) = Plan::from_text("t", text) else {
        return Vec::new();
    };
    let describe = |(problem, _): &(Problem, String)| {
        let place = problem.place;
        format!("{}:{}: {}", place.line, place.column, problem.what)
    };
    problems.all.iter().map(describe).collect()
}

#[track_caller]
fn refused(text: &str, at: &str, what: &str) {
    let found = problems(text);
    let is_it = |message: &String| message.starts_with(at) && message.contains(what);
    assert!(found.iter().any(is_it), "{text}\n{found:#?}");
}

fn faults(lines: &str) -> Vec<String> {
    let plan = Plan::from_text("t", lines).unwrap_or_else(|problems| panic!("{problems}"));
    plan.faults.iter().map(ToString::to_string).collect()
}

#[test]
fn plan_round_trips_through_its_text() {
    for seed in 0..400 {
        let plan = crate::swarm::expand(seed);
        let text = plan.to_text();
        match Plan::from_text("x", &text) {
            Ok(again) => assert_eq!(again, plan, "{text}"),
            Err(problems) => panic!("{problems}\n{text}"),
        }
    }
}

#[test]
fn repair_of_a_group_needs_a_fault_of_only_one_of_its_nodes() {
    assert_eq!(faults("at 5s pause random\nat 8s resume all").len(), 2);
    assert_eq!(faults("at 5s crash n2\nat 8s restart voters").len(), 2);
    let text = "voters 3\nat 5s pause n1\nat 8s resume voters n5";
    refused(text, "3:", "n5 was never");
    refused("at 9s pause n1\nat 8s resume all", "2:", "never paused");
    refused("at 5s pause n1\nat 8s resume n1 n2", "2:", "n2 was never");
}

fn verdicts(text: &str) -> Vec<bool> {
    let plan = Plan::from_text("t", text).unwrap_or_else(|problems| panic!("{problems}"));
    let report = des::record(&plan).0;
    Vec::from_iter(report.expectations.iter().map(|it| it.met))
}

#[test]
fn node_that_starts_a_moment_after_the_others_is_not_down() {
    let text = "nodes 5\nexpect down n5 within 1s\nexpect running n5 for 1s\nend at 2s";
    assert_eq!(verdicts(text), [false, true]);
}

#[test]
fn wait_for_the_first_write_is_a_gap_only_if_it_lasts_until_the_deadline() {
    let text = "nodes 3\nconfig raft.heartbeat_interval 1s\n\
                expect gap <= 500ms until 15s\nexpect gap <= 500ms until 1.9s\nend at 20s";
    assert_eq!(verdicts(text), [true, false]);
}

#[test]
fn command_fails_when_its_node_crashes_before_it_answers() {
    let text = "nodes 3\nat 2s ask n2 barrier; crash n2\nexpect refused \"no answer\"\nend at 3s";
    assert_eq!(verdicts(text), [true]);
}

#[test]
fn action_synonyms_parse_to_the_canonical_fault() {
    let parsed = |text: &str| faults(&format!("nodes 5\nzones a a b b c\n{text}"));
    let rows = [
        (
            "at 5s crash leader torn, restart after 3s",
            "crash leader torn, restart after 3s",
        ),
        ("at 5s crash n2 for 3s", "crash n2, restart after 3s"),
        ("at 5s kill n2", "crash n2 keeping disk"),
        ("at 5s crash n2 at 3rd persist", "crash n2 at persist 3"),
        (
            "at 5s crash n2 between persist and send",
            "crash n2 at sync 1",
        ),
        (
            "at 5s crash n2 after vote wiped",
            "crash n2 after vote 1 wiped",
        ),
        (
            "at 5s crash n2 rebuilt, restart after 3s",
            "crash n2 rebuilt, restart after 3s",
        ),
        ("at 5s cut n1 -> n3", "cut n1 -> n3"),
        ("at 5s isolate n1 for 2s", "cut n1 <-> all for 2s"),
        ("at 5s deafen n1", "cut all -> n1"),
        ("at 5s cut zone a <-> zone b", "cut n1 n2 <-> n3 n4"),
        ("at 5s partition n1 n2", "partition n1 n2 | rest"),
        (
            "at 5s partition leader+1|rest for 4s",
            "partition leader + 1 | rest for 4s",
        ),
        (
            "at 5s partition zone a | zone b zone c",
            "partition n1 n2 | n3 n4 n5",
        ),
        (
            "at 5s latency n1 <-> n2 40ms jitter 10ms",
            "network n1 <-> n2 latency 30ms..50ms",
        ),
        ("at 5s loss all 0.5% for 2s", "network all loss 0.5% for 2s"),
        (
            "at 5s bandwidth n1 -> n2 8Mbit/s",
            "network n1 -> n2 bandwidth 1MB/s",
        ),
        (
            "at 5s spikes n1 1% of 200ms",
            "network n1 <-> all spikes 1% of 200ms",
        ),
        ("at 5s crash n2 silently", "crash n2 silently"),
        ("at 5s half-open n1 <-> n2", "half-open n1 <-> n2"),
        ("at 5s reject n1 for 2s", "reject n1 <-> all for 2s"),
        ("at 5s reset leader", "reset leader <-> all"),
        ("at 5s stall n1 -> n2 for 1s", "stall n1 -> n2 for 1s"),
        (
            "at 5s slow cpu n3 by 5ms for 10s",
            "cpu n3 slow 5ms for 10s",
        ),
        ("at 5s clock n3 drift +200ppm", "clock n3 drift 200ppm"),
        ("at 5s drift n3 -1%", "clock n3 drift -10000ppm"),
        ("at 5s clock n3 jump 2s", "clock n3 jump 2s"),
        ("at 5s disk n3 stall for 2s", "disk n3 stall for 2s"),
        ("at 5s disk n3 error", "disk n3 error"),
        ("at 5s flip bit on n3", "disk n3 bit flip"),
        ("at 5s join n5", "join n5"),
        ("at 5s leave n5", "leave n5"),
        ("at 5s drain n5", "ask n5 drain"),
        ("at 5s undrain leader", "ask leader end-drain"),
        ("at 5s rolling restart", "ask leader rolling-restart"),
        (
            "at 5s rolling restart timeout 9s",
            "ask leader rolling-restart timeout 9s",
        ),
        ("at 5s ask n2 read key", "ask n2 read \"key\""),
        (
            "at 5s ask n2 create-role shard",
            "ask n2 create-role \"shard\"",
        ),
        (
            "at 5s ask n2 delete-role shard",
            "ask n2 delete-role \"shard\"",
        ),
        (
            "at 5s ask n2 delete k if version 1",
            "ask n2 delete \"k\" if version 1",
        ),
        ("at 5s ask n2 write \"a b\" c", "ask n2 write \"a b\" \"c\""),
        (
            "at 5s transfer leadership to n2",
            "ask leader transfer to n2",
        ),
        ("at 5s add voter n5", "ask leader add-voter n5"),
        ("at 5s remove voter n1", "ask leader remove-voter n1"),
        ("at 5s pause leader for 3s", "pause leader for 3s"),
        (
            "at 5s disk n1 slow 100ms for 3s",
            "disk n1 slow 100ms for 3s",
        ),
    ];
    for (text, expected) in rows {
        assert_eq!(parsed(text), [expected], "{text}");
    }
    let two = parsed("at 7s latency n1 <-> n2 40ms ; zone a <-> zone b 30ms; crash n3 n4");
    assert_eq!(
        two,
        [
            "network n1 <-> n2 latency 40ms",
            "network n1 n2 <-> n3 n4 latency 30ms",
            "crash n3",
            "crash n4"
        ]
    );
    assert_eq!(
        parsed("every 2s from 4s to 8s pause random for 100ms").len(),
        3
    );
}

#[test]
fn expectation_in_the_line_of_every_checks_each_repetition() {
    for (events, unmet) in [
        ("crash leader; expect new leader within 1s", 2),
        ("crash leader for 1s; expect new leader within 1s", 0),
        (
            "ask n1 write k v if version 0; expect answered within 1s",
            2,
        ),
        ("crash follower; expect leader for 1s", 2),
    ] {
        let text = format!("nodes 3\nevery 2s from 3s to 7s {events}\nend at 8s");
        let report = des::run(&Plan::from_text("t", &text).unwrap(), Options::default());
        assert_eq!(report.unmet().count(), unmet, "{events}");
    }
}

#[test]
fn plan_of_a_repair_inside_the_window_of_its_fault_is_valid() {
    for (fault, repair) in [("crash", "restart"), ("pause", "resume"), ("leave", "join")] {
        let text = format!("between 2s and 4s {fault} n1\nevery 1s from 2s to 4s {repair} n1");
        let scenario = Scenario::parse("t", &text).unwrap();
        for seed in 1..=20 {
            let saved = scenario.plan(seed).unwrap().to_text();
            assert!(problems(&saved).is_empty(), "{saved}");
        }
    }
}

#[test]
fn plan_of_a_running_node_that_joins_before_it_leaves_is_valid() {
    let text = "at 1s pause n1 for 10ms\nbetween 2s and 8s leave n1\nat 3s join n1";
    let scenario = Scenario::parse("t", text).unwrap();
    let saved = Vec::from_iter((1..=20).map(|seed| scenario.plan(seed).unwrap().to_text()));
    assert!(saved.iter().all(|it| problems(it).is_empty()), "{saved:?}");
    assert!(saved.iter().any(|it| it.contains("join n1")));
}

#[test]
fn restart_of_the_leader_gets_a_warning() {
    let warnings = |text| crate::margins::warnings(&Plan::from_text("t", text).unwrap()).len();
    assert_eq!(warnings("at 2s crash leader\nat 3s restart leader"), 1);
    assert_eq!(warnings("at 2s crash leader\nat 3s restart all"), 0);
}

#[test]
fn count_of_lost_sessions_without_sessions_gets_a_warning() {
    let warnings = |text| crate::margins::warnings(&Plan::from_text("t", text).unwrap()).len();
    assert_eq!(warnings("expect sessions lost 0"), 1);
    assert_eq!(warnings("sessions 1\nexpect sessions lost 0"), 0);
}

#[test]
fn windows_are_drawn_from_the_seed() {
    let text = "nodes 3\nseeds 1..20\nbetween 4s and 8s crash leader\nafter 1s..2s restart leader";
    let scenario = Scenario::parse("t", text).unwrap();
    assert_eq!((scenario.seeds.first, scenario.seeds.last), (1, 20));
    let at = |seed| scenario.plan(seed).unwrap().faults[0].at;
    let window = Span::from_ms(4_000)..=Span::from_ms(8_000);
    assert!((1..=20).all(|seed| window.contains(&at(seed))));
    assert!((1..=20).any(|seed| at(seed) != at(1)));
    for seed in 1..=20 {
        let plan = scenario.plan(seed).unwrap();
        let gap = plan.faults[1].at.minus(plan.faults[0].at);
        assert!((1_000..=2_000).contains(&gap.ms()), "{gap}");
        assert_eq!(Plan::from_text("t", &plan.to_text()).unwrap(), plan);
    }
}

#[test]
fn invalid_scenario_is_refused_with_line_and_column() {
    refused("nodes 3\nvoters 4", "2:8", "4 voters, but only 3 nodes");
    refused("seed 1\nseed 2", "2:1", "already appears in line 1");
    refused("seed 1\nseeds 2..3", "2:1", "already appears in line 1");
    refused("nodes 3\nnodes 4", "2:1", "already appears in line 1");
    refused("heal at 30s\nend at 20s", "1:1", "after the end");
    refused("end at 20s\nat 21s crash n1", "2:8", "after the end");
    refused("heal at 20s\nat 21s crash n1", "2:8", "after the heal");
    refused("between 9s and 8s crash n1", "1:9", "reversed");
    refused("at 9s..8s crash n1", "1:4", "reversed");
    refused(
        "nodes 5\nat 5s crash n9",
        "2:13",
        "n9 is not in the cluster",
    );
    refused("at 5s restart n1", "1:7", "never crashed");
    refused("at 5s crash n1\nat 4s restart n1", "2:7", "never crashed");
    refused("at 5s partition n1 n2 | n2 n3", "1:17", "appears twice");
    refused("at 5s cut n1 -> n1", "1:11", "reaches itself");
    refused("expect route n1 n1 direct", "1:17", "reaches itself");
    refused(
        "at 5s crash n1\nexpect leader by 4s",
        "2:15",
        "before the event",
    );
    refused("end at 9s\nexpect leader by 10s", "2:1", "after the end");
    refused("zones a b", "1:1", "2 zones for 5 nodes");
    refused(
        "at 5s latency n1 <-> n2 10ms jitter 20ms",
        "1:37",
        "exceeds",
    );
    refused("at 5s heal for 3s", "1:12", "");
    refused("at 5s reset n1 for 3s", "1:16", "not understood");
    refused("at 5s stall n1 -> n2", "1:21", "how long");
    refused("at 5s rolling n1", "1:15", "expected `restart`");
    refused("queries 3", "1:1", "no workload of queries");
    refused("at 5s crash n5\nat 9s join n5", "2:7", "never left");
    refused("at 5s crash n1\nat 6s resume n1", "2:7", "never paused");
}

#[test]
fn misspelled_words_get_a_suggestion() {
    refused("nods 3", "1:1", "did you mean `nodes`");
    refused("at 5s crahs n1", "1:7", "did you mean `crash`");
    refused("at 5s crash leder", "1:13", "did you mean `leader`");
    refused("at 5s crash n1 trn", "1:16", "did you mean `torn`");
    refused("expect laeder within 2s", "1:8", "did you mean `leader`");
    refused("expect leader wthin 2s", "1:15", "did you mean `within`");
    refused("crash n1", "1:1", "needs a time");
    refused("at 5 crash n1", "1:4", "with its unit");
    refused("preset lam", "1:8", "did you mean `lan`");
    refused(
        "zones a a b b c\nat 5s cut zone d -> n1",
        "2:16",
        "no zone `d`",
    );
    refused(
        "config raft.heartbeat_intervall 5ms",
        "1:8",
        "raft.heartbeat_interval",
    );
}

#[test]
fn all_problems_are_reported_together_in_line_order() {
    let text = "nodes 3\nvoters 9\nat 5s explode\n\n# fine\nat 5s crash n8; pause n9\nend at 4s";
    let found = problems(text);
    let lines: Vec<&str> = found
        .iter()
        .filter_map(|message| message.split(':').next())
        .collect();
    assert_eq!(lines, ["2", "3", "6", "6"], "{found:#?}");
}

#[test]
fn setting_reaches_the_config_and_a_bad_one_is_refused_with_its_line() {
    let text = "nodes 3\npreset wan\nconfig raft.heartbeat_interval 100ms\n\
                config control.proposals_max 7 on n2";
    let plan = Plan::from_text("t", text).unwrap();
    let of = |node| config(&plan, node, 0).unwrap();
    assert_eq!(of(1).raft.heartbeat_interval.as_millis(), 100);
    assert_eq!(of(1).raft.election_timeout_min.as_millis(), 1_000);
    assert_eq!(
        (of(2).control.proposals_max, of(1).control.proposals_max),
        (7, 4096)
    );
    let short = Plan::from_text("t", "config raft.heartbeat_ms 40").unwrap();
    assert_eq!(short.settings[0].key, "raft.heartbeat_interval");
    assert_eq!(short.settings[0].value, "40ms");
    refused(
        "config raft.heartbeat_interval 100ms\nconfig raft.election_timeout_min 200ms",
        "2:1",
        "election_timeout_min",
    );
    let alone = Plan::from_text("t", "config raft.heartbeat_interval 100ms").unwrap();
    let raft = super::config(&alone, 1, 0).unwrap().raft.clone();
    let timeouts = [raft.election_timeout_min, raft.election_timeout_max];
    assert_eq!(timeouts.map(|it| it.as_millis()), [300, 600]);
    refused("config voters 3", "1:8", "use `voters`");
    refused("config raft.heartbeat_interval 5", "1:32", "with its unit");
    refused("config control.proposals_max many", "1:30", "a number");
    let twice = "config control.proposals_max 7\nconfig control.proposals_max 8";
    refused(twice, "2:8", "set twice");
}

#[test]
fn default_end_leaves_time_after_the_last_event() {
    let plan = Plan::from_text("t", "at 5s crash n1").unwrap();
    assert_eq!((plan.heal, plan.end), (None, Span::from_ms(15_000)));
    let plan = Plan::from_text("t", "at 5s crash n1\nexpect dead n1 within 9s").unwrap();
    assert_eq!(plan.end, Span::from_ms(24_000));
    let plan = Plan::from_text("t", "at 5s crash n1\nheal at 20s").unwrap();
    assert_eq!(plan.end, Span::from_ms(50_000));
}

#[test]
fn expectations_count_from_the_event_before_them() {
    let text = "nodes 5\nat 5s crash leader\nexpect new leader within 2s\nheal at 20s\n\
                expect converged within 20s";
    let plan = Plan::from_text("t", text).unwrap();
    let printed: Vec<String> = plan.expect.iter().map(ToString::to_string).collect();
    assert_eq!(
        printed,
        [
            "new leader within 2s since 5s",
            "converged within 20s since 20s"
        ]
    );
}

#[test]
fn non_utf8_or_oversized_file_is_refused() {
    let path = |name: &str| std::env::temp_dir().join(format!("{}-{name}", std::process::id()));
    let (noise, huge) = (path("noise"), path("huge"));
    std::fs::write(&noise, b"nodes 3\nseed \xff\xfe").unwrap();
    std::fs::write(&huge, vec![b'#'; FILE_BYTES_MAX + 1]).unwrap();
    let message = |path: &Path| Scenario::read(path).unwrap_err().to_string();
    assert!(message(&noise).ends_with("noise:2: this is not UTF-8 text"));
    assert!(message(&huge).contains("bytes"));
    let gone = path("gone");
    assert_matches!(Scenario::read(&gone), Err(ScenarioError::File { .. }));
    std::fs::remove_file(noise).unwrap();
    std::fs::remove_file(huge).unwrap();
}

/// Replaces, inserts, removes or reverses random words, or truncates lines.
fn mutated(text: &str, random: &mut Random) -> String {
    let words = [
        "at",
        "5s",
        "crash",
        "n1",
        "n99999999999999999999",
        "->",
        "<->",
        "|",
        ";",
        "..",
        "\"",
        "for",
        "leader",
        "0s",
        "999999999h",
        "every",
        "1ns",
        "from",
        "to",
        "expect",
        "within",
        "zone",
        "random",
        "100",
        "101%",
        "-1",
        "é",
        "\u{0}",
        "rest",
        "+",
        "=",
        "config",
        "voters",
    ];
    let mut lines: Vec<String> = text.lines().map(str::to_string).collect();
    for _ in 0..=random.below(4) {
        let at = random.index(lines.len());
        let line = &mut lines[at];
        let mut parts: Vec<String> = line.split(' ').map(str::to_string).collect();
        let place = random.index(parts.len());
        match random.below(5) {
            0 => parts[place] = words[random.index(words.len())].to_string(),
            1 => parts.insert(place, words[random.index(words.len())].to_string()),
            2 => {
                parts.remove(place);
            }
            3 => parts[place] = parts[place].chars().rev().collect(),
            _ => parts.truncate(place),
        }
        *line = parts.join(" ");
    }
    lines.join("\n")
}

#[test]
fn fuzzed_text_gives_a_plan_or_problems_and_never_panics() {
    let mut random = Seed::from_number(3).stream(Stream::Plan);
    let mut texts: Vec<String> = (0..40)
        .map(|seed| crate::swarm::expand(seed).to_text())
        .collect();
    texts.extend(crate::scenarios::ALL.iter().map(|it| it.text.to_string()));
    let (mut plans, mut refusals) = (0, 0);
    for round in 0..4_000 {
        let text = mutated(&texts[round % texts.len()], &mut random);
        match Plan::from_text("t", &text) {
            Ok(plan) => {
                plans += 1;
                let again = Plan::from_text("t", &plan.to_text());
                assert_eq!(again.as_ref(), Ok(&plan), "{text}");
            }
            Err(problems) => {
                refusals += 1;
                assert!(!problems.all.is_empty() && !problems.to_string().is_empty());
                let lines = text.lines().count().max(1);
                let fits = |(it, _): &(Problem, String)| (1..=lines).contains(&it.place.line);
                assert!(problems.all.iter().all(fits), "{problems}");
            }
        }
    }
    assert!(plans > 100 && refusals > 100, "{plans} {refusals}");
    for _ in 0..2_000 {
        let bytes: Vec<u8> = (0..random.below(80))
            .map(|_| random.word().to_le_bytes()[0])
            .collect();
        let _ = Plan::from_text("t", &String::from_utf8_lossy(&bytes));
    }
}

#[test]
fn expectations_are_checked_without_changing_the_trace() {
    let head = "nodes 3\nat 5s crash leader, restart after 9s\n";
    let good = "expect new leader within 2s\nexpect dead leader within 9s\nexpect terms >= 2\n";
    let bad = "expect same leader for 3s\nexpect no death\nexpect terms <= 1\n";
    let run = |text: &str| {
        let plan = Plan::from_text("t", &format!("{head}{text}end at 25s")).unwrap();
        des::run(&plan, Options::default())
    };
    let (none, met, unmet) = (run(""), run(good), run(bad));
    assert!(met.is_ok(), "{:#?}", met.expectations);
    assert_eq!(unmet.unmet().count(), 3, "{:#?}", unmet.expectations);
    assert_eq!((&none.trace, &none.trace), (&met.trace, &unmet.trace));
}

/// Runs a scenario, and asserts that it meets its expectations and violates no property.
#[track_caller]
fn assert_passes(text: &str) -> crate::marks::Marks {
    let plan = Plan::from_text("t", text).unwrap_or_else(|problems| panic!("{problems}"));
    assert_eq!(Plan::from_text("t", &plan.to_text()).as_ref(), Ok(&plan));
    let report = des::run(&plan, Options::default());
    let unmet: Vec<_> = report.unmet().collect();
    assert!(report.is_ok(), "{:?} {unmet:#?}", report.violation);
    report.marks
}

#[test]
fn bootstrap_that_does_not_end_after_the_heal_is_a_lack_of_progress() {
    let text = "nodes 3\nconfig bootstrap agreed\ndisk sync 9s..9s\nheal at 2s\nend at 20s";
    let report = des::run(&Plan::from_text("t", text).unwrap(), Options::default());
    assert_eq!(report.violation.expect("no write").checker, "progress");
}

#[test]
fn leader_that_resumes_may_refuse_all_waiting_reads_at_once() {
    assert_passes("nodes 3\nreaders 100\nat 5s pause leader for 12s\nend at 20s");
}

#[test]
fn cluster_survives_a_flipped_bit_and_a_failed_sync() {
    let marks = assert_passes(
        "nodes 5\nat 5s flip bit on n2\nat 6s crash n2, restart after 1s\n\
         expect corrupt n2 by 9s\nat 10s disk n3 error\nexpect halted n3 within 3s\n\
         expect dead n3 within 10s\nat 14s disk leader stall for 3s\n\
         expect leader by 20s\nexpect halted n3\nexpect corrupt n2\n\
         expect acknowledged lost 0\nheal at 25s\nend at 50s",
    );
    for mark in [Mark::BitFlipCaught, Mark::DiskFailed, Mark::DiskStalled] {
        assert!(marks.has(mark), "{mark:?}");
    }
}

#[test]
fn cluster_survives_every_kind_of_broken_connection() {
    let marks = assert_passes(
        "nodes 5\nseed 2\nat 4s half-open leader <-> all\nexpect leader by 11s\n\
         at 12s reset leader\n\
         at 14s stall leader -> all for 400ms\nat 16s crash leader silently, restart after 8s\n\
         expect new leader within 2s\nexpect dead leader within 7s\n\
         at 18s loss all 5% for 3s ; bandwidth all 200kB/s for 3s\n\
         expect acknowledged lost 0\nheal at 25s\nend at 50s",
    );
    for mark in [Mark::SilentCrash, Mark::ConnectionReset, Mark::Burst] {
        assert!(marks.has(mark), "{mark:?}");
    }
}

#[test]
fn clock_drift_and_a_slow_processor_cause_no_death() {
    let marks = assert_passes(
        "nodes 5\nat 4s clock n1 drift +20000ppm for 10s ; n2 drift -20000ppm for 8s\n\
         at 5s cpu n4 slow 500us for 3s\nat 9s clock n3 jump 300ms\n\
         expect leader by 15s\nexpect no death\nheal at 20s\nend at 50s",
    );
    assert!(marks.has(Mark::SlowTurn));
}

#[test]
fn join_is_valid_whether_a_drawn_cut_comes_before_or_after_it() {
    let text = "nodes 4\nvoters 3\nbetween 2s and 8s cut n1 -> n4\nat 5s join n4";
    let scenario = Scenario::parse("t", text).unwrap();
    assert!((1..=20).all(|seed| !scenario.plan(seed).unwrap().is_there(4)));
}

#[test]
fn none_means_no_clients() {
    let text = "clients none\nzombies none\nreaders none\ntransactions none";
    let plan = Plan::from_text("t", text).unwrap();
    assert_eq!(plan.workload.transactions, None);
    let (workload, readers) = (plan.workload, plan.readers.readers);
    assert_eq!((workload.clients, workload.zombies, readers), (0, 0, 0));
}

#[test]
fn nodes_join_leave_change_address_and_answer_commands() {
    let marks = assert_passes(
        "nodes 6\nvoters 3\nconfig voter_management.target 0\nat 5s join n6\n\
         expect alive n6 everywhere within 5s\nat 10s leave n5\nexpect gone n5 within 6s\n\
         expect answered\nat 18s transfer leadership to n2\nexpect leader n2 within 2s\n\
         at 21s join n5\nexpect alive n5 within 6s\nat 25s transfer to n6\nexpect refused\n\
         at 26s ask n1 write k v; ask n1 set-state a b; ask n1 barrier\n\
         expect answered within 2s\nat 27s add voter n4\nexpect answered within 3s\n\
         at 28s crash n4\nat 34s restart n4 at new address\n\
         expect alive n4 everywhere within 8s\nat 37s ask n2 grant archive to n1\n\
         expect answered within 1s\nat 38s ask n2 release archive\nexpect answered within 1s\n\
         at 39s ask n1 grant archive to n2 under e1\nexpect refused within 1s\n\
         heal at 45s\nend at 75s",
    );
    assert!(marks.has(Mark::Departure));
}

#[test]
fn contradictions_are_refused_with_their_reason() {
    for (text, at, what) in [
        ("voters 2\nat 5s crash minority", "2:13", "no minority"),
        ("nodes 5\nat 5s hostile n2 for 3s", "2:", "may not vote"),
        ("at 5s pause n1 for 18446744073s", "1:", "1000 days"),
        ("expect leader within 2s by 9s", "1:", "already has a time"),
    ] {
        refused(text, at, what);
    }
}

#[test]
fn repeated_expectation_is_checked_each_time() {
    let plan = Plan::from_text("t", "nodes 3\nevery 1s from 5s to 9s expect leader").unwrap();
    assert_eq!(plan.expect.len(), 5);
    let lasts = |text| Plan::from_text("t", text).unwrap().expect.remove(0);
    assert_eq!(
        lasts("at 8s crash n1\nexpect leader for 2s since 5s"),
        lasts("at 8s crash n1\nexpect leader since 5s for 2s"),
    );
}

#[test]
fn minority_and_a_random_voter_are_drawn_independently() {
    let is_in = |seed: u64| {
        let text = format!(
            "nodes 5\nseed {seed}\nat 5s pause minority for 1s\nat 8s pause random voter for 1s"
        );
        let plan = Plan::from_text("t", &text).unwrap();
        let who: Vec<Vec<Who>> = plan.faults.iter().map(|it| it.fault.names()).collect();
        let (minority, random) = who.split_at(2);
        minority.contains(&random[0])
    };
    let both = (1..=40).filter(|seed| is_in(*seed)).count();
    assert!((4..30).contains(&both), "{both} of 40, and 16 expected");
}

/// Clients that have finished, or have not started, do not count as a lack of progress.
#[test]
fn idle_clients_do_not_count_as_a_stalled_cluster() {
    assert_passes("nodes 3\nclients 2 every 150ms from 2s, 20 requests\nheal at 10s");
    assert_passes("nodes 3\nclients 2 every 150ms from 40s\nheal at 10s\nend at 50s");
}

#[test]
fn slow_clients_do_not_count_as_a_stalled_cluster() {
    assert_passes("nodes 3\nclients 1 every 2min\nheal at 5s\nend at 30s");
    assert_passes("nodes 4\nvoters 3\nclients 1 every 2min\nat 2s hostile n4\nend at 15s");
}

#[test]
fn node_may_join_long_after_the_heal() {
    assert_passes("nodes 4\nvoters 3\nheal at 2s\nat 30099999us join n4");
}

#[test]
fn corrupt_node_may_get_a_new_disk_long_after_the_heal() {
    assert_passes(
        "nodes 5\nat 5s flip bit on n2\nat 6s crash n2, restart after 1s\nheal at 10s\n\
         at 40099ms restart n2 rebuilt\nend at 70s",
    );
}

#[test]
fn event_at_the_start_reaches_every_node() {
    for event in ["crash n2 n3", "pause n2; pause n3"] {
        assert_passes(&format!(
            "nodes 3\nat 0s {event}\nexpect acknowledged <= 0\nend at 5s"
        ));
    }
}

#[test]
fn leader_that_was_briefly_cut_off_is_not_a_new_leader() {
    let text = "nodes 3\nat 5s isolate leader\nafter 20ms heal\nend at 10s";
    assert_passes(&text.replace("heal", "heal\nexpect same leader for 2s"));
}

#[test]
fn voters_may_grow_to_their_target_beside_a_hostile_client() {
    assert_passes(
        "nodes 5\nvoters 3\nconfig voter_management.target 5\n\
         at 20s hostile client of n2 for 2s\nend at 25s",
    );
}

#[test]
fn clients_have_time_to_find_a_small_mended_majority() {
    for seed in 1..=5 {
        assert_passes(&format!(
            "nodes 30\nvoters 3\nconfig voter_management.target 0\nclients 1\nzombies 0\n\
             seed {seed}\nat 5s partition n1 n2 n3 | rest\nat 8s mend n1 n2 n3\nend at 25s"
        ));
    }
}

#[test]
fn network_line_with_a_raft_role_draws_a_warning() {
    let plan = Plan::from_text("t", "network leader latency 2s").unwrap();
    assert_eq!(crate::margins::warnings(&plan).len(), 1);
}

#[test]
fn writes_count_as_lost_if_no_node_runs() {
    let text = "nodes 3\nat 3s crash all wiped\nexpect acknowledged lost 0";
    let report = des::run(&Plan::from_text("t", text).unwrap(), Options::default());
    assert_eq!(report.unmet().count(), 1);
}

#[test]
fn common_settings_are_checked_although_the_first_node_overrides_them() {
    let text = "config raft.heartbeat_interval 100ms\nconfig raft.election_timeout_min 200ms\n\
                config raft.heartbeat_interval 50ms on n1";
    refused(text, "2:1", "election_timeout_min");
}

#[test]
fn outage_until_the_end_counts_as_a_gap() {
    let text = "nodes 3\nat 5s crash n1 n2\nexpect gap <= 1s\nend at 20s";
    let report = des::run(&Plan::from_text("t", text).unwrap(), Options::default());
    assert!(!report.expectations[0].met);
}

#[test]
fn outage_before_the_first_write_counts_as_a_gap_but_the_first_election_does_not() {
    let text = "nodes 3\nat 500ms isolate n1 n2 n3 for 5s\nexpect gap <= 4s\nend at 15s";
    let report = des::run(&Plan::from_text("t", text).unwrap(), Options::default());
    assert!(!report.expectations[0].met);
    assert_passes("nodes 3\nconfig raft.heartbeat_interval 1s\nexpect gap <= 1s\nend at 20s");
}

#[test]
fn rolling_restart_may_outlast_the_bound_of_the_member_lists() {
    assert_passes(
        "nodes 30\npreset wan\nmessages none\nnetwork latency 80ms\n\
         at 5s rolling restart\nheal at 6s",
    );
}

#[test]
fn wiped_node_that_may_not_be_rebuilt_has_lost_no_write() {
    assert_passes(
        "nodes 3\nconfig rebuild false\nconfig bootstrap agreed\n\
         at 3s crash n2 wiped for 1s\nheal at 10s",
    );
}

#[test]
fn lone_node_may_keep_the_state_of_an_invented_member_for_long() {
    assert_passes("nodes 2\nvoters 1\nat 3s hostile n2\nheal at 10s");
}

#[test]
fn renamed_mutant_is_known_by_its_former_name() {
    let plan = Plan::from_text("t", "mutant raises-level-unasked").unwrap();
    assert_eq!(plan.mutant.as_deref(), Some("applies-unknown-level"));
}

#[test]
fn plan_built_in_code_round_trips_through_its_text() {
    let mut plan = Plan::quiet("q", 1, 3);
    plan.schedule(
        5_000,
        Fault::Crash(
            Who::Role(RaftRole::Leader),
            Crash {
                disk_outcome: DiskOutcome::Torn,
                ..Crash::default()
            },
        ),
    );
    assert_eq!(Plan::from_text("t", &plan.to_text()), Ok(plan));
}

#[test]
fn absent_node_without_a_join_never_starts() {
    assert_passes("nodes 3\nabsent n3\nat 1s restart all\nheal at 2s\nexpect down n3\nend at 28s");
}

#[test]
fn draws_that_conflict_with_the_text_are_replaced() {
    for events in [
        "between 2s and 9s crash n2\nexpect down n2 within 2s\nend at 10s",
        "between 2s and 9s crash n2\nexpect down n2 by 5s",
        "at 2s hostile random",
        "at 3s crash random\nat 5s restart n2",
        "at 3s cut random -> n1; partition random | n2",
        "at 5s crash n1\nheal at 2s..9s",
    ] {
        let scenario = Scenario::parse("t", &format!("nodes 4\nvoters 3\n{events}")).expect(events);
        for seed in 1..=20 {
            let plan = scenario.plan(seed).expect(events);
            assert_eq!(plan.seed, seed);
            assert_eq!(Plan::from_text("t", &plan.to_text()), Ok(plan));
        }
    }
    refused("at 2s hostile random voter", "1:7", "may not vote");
}

#[test]
fn line_of_every_is_not_repeated_after_a_problem() {
    let found = problems("every 1ms from 0s to 20s heal; nonsense");
    assert_matches!(&found[..], [it] if it.contains("nonsense"), "{found:#?}");
}

#[test]
fn simulated_time_cannot_stand_still() {
    let jumps = "every 10ms from 1s to 4s clock n1 jump 1440000min";
    refused(jumps, "1:", "more than 100 years");
    let text = "nodes 1\ndisk sync 0s\nclients 1 every 0s\nreaders 1 every 0s\nend at 4.1s";
    let plan = Plan::from_text("t", text).unwrap();
    assert!(plan.workload.interval.min(plan.readers.interval) > Span::ZERO);
    assert_passes(text);
}

#[test]
fn election_timeout_that_is_not_set_follows_the_other() {
    for (heartbeat, set, expected) in [
        ("100ms", "max 2s", [300, 2_000]),
        ("200ms", "min 1s", [1_000, 2_000]),
        ("10ms", "max 100ms", [50, 100]),
        ("10ms", "min 200ms", [200, 300]),
    ] {
        let text = format!("config raft.heartbeat_interval {heartbeat}\n");
        let text = format!("{text}config raft.election_timeout_{set}");
        let config = config(&Plan::from_text("t", &text).unwrap(), 1, 0).unwrap();
        let found = [
            config.raft.election_timeout_min,
            config.raft.election_timeout_max,
        ];
        assert_eq!(found.map(|it| it.as_millis()), expected, "{text}");
    }
}

#[test]
fn seeds_that_draw_again_get_schedules_of_their_own() {
    let text = "nodes 3\nbetween 100ms and 9s crash random\nexpect leader by 500ms\nend at 9s";
    let scenario = Scenario::parse("t", text).unwrap();
    let at = |seed| scenario.plan(seed).unwrap().faults[0].at;
    let times: std::collections::BTreeSet<Span> = (1..=40).map(at).collect();
    assert!(times.len() > 30, "{times:?}");
    refused("messages every 100ms..2s", "1:", "multiples of");
}

#[test]
fn default_end_comes_after_a_delayed_restart() {
    let plan = Plan::from_text("t", "at 20s crash n1, restart after 15s").unwrap();
    assert_eq!(plan.end, Span::from_ms(45_000));
}

#[test]
fn header_lines_that_depend_on_each_other_round_trip() {
    for text in [
        "nodes 3\nnetwork voters latency 5ms",
        "attack votes\nattack every 20ms",
    ] {
        let plan = Plan::from_text("t", text).unwrap();
        assert_eq!(Plan::from_text("t", &plan.to_text()).unwrap(), plan);
    }
}
