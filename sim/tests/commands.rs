//! Tests of the command line: its output and exit codes.

use std::assert_matches;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use quorate_sim::expect::{Compare, Count, Expectation};
use quorate_sim::plan::{Crash, Fault, Plan, RaftRole, Who};
use quorate_sim::span::Span;

fn sim(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_sim"))
        .args(args)
        .output()
        .expect("the program starts")
}

fn code(args: &[&str]) -> Option<i32> {
    sim(args).status.code()
}

#[test]
fn usage_errors_exit_with_code_2() {
    assert_eq!(code(&["list"]), Some(0));
    assert_eq!(code(&["run", "no-such-scenario"]), Some(2));
    assert_eq!(code(&["walk"]), Some(2));
    assert_eq!(
        code(&["soak", "--seeds", "1", "--mutant", "no-such-bug"]),
        Some(2)
    );
    let output = sim(&["run", "split-brain", "--engine", "madsim"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("cargo madsim"));
}

#[cfg(not(feature = "mutants"))]
#[test]
fn build_without_mutants_rejects_the_mutant_option() {
    assert_eq!(
        code(&["soak", "--seeds", "1", "--mutant", "vote-before-durable"]),
        Some(2)
    );
}

#[test]
fn list_run_and_soak_can_print_json() {
    for args in [
        &["list", "--json"][..],
        &["run", "leader-crash", "--seed", "2", "--check", "--json"],
        &["soak", "--seeds", "2", "-j", "1", "--json"],
    ] {
        let output = sim(args);
        assert_eq!(output.status.code(), Some(0), "{args:?}");
        let value: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
        assert!(value.is_object());
    }
}

#[test]
fn json_is_not_ok_if_the_fingerprint_differs() {
    let output = sim(&["replay", "quiet", "--quiet", "--json", "--expect", "00"]);
    let value: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!(
        (output.status.code(), &value["ok"]),
        (Some(3), &false.into())
    );
}

#[test]
fn soak_that_tolerates_no_failure_runs_all_its_seeds() {
    let output = sim(&["soak", "--seeds", "2", "--failures", "0", "-j1", "--json"]);
    let value: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!(value["runs"], 2);
}

#[test]
fn soak_that_misses_required_marks_fails_also_in_json() {
    let output = sim(&["soak", "--seeds", "1", "--marks", "all", "--json"]);
    assert_eq!(output.status.code(), Some(1));
    let value: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!(value["ok"], false);
}

#[test]
fn an_unmet_expectation_fails_and_the_plan_file_repeats_it() {
    let mut plan = Plan::quiet("too-much", 3, 3);
    plan.end = Span::from_ms(25_000);
    let many = Expectation::count(Count::Leaders, Compare::AtLeast, 99, plan.end);
    plan.expect.push(many);
    plan.schedule_for(5_000, Fault::Pause(Who::Role(RaftRole::Leader)), 900);
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("too-much.plan");
    plan.write(&path).expect("the file is written");
    let path = path.display().to_string();
    let (first, second) = (sim(&["run", &path]), sim(&["replay", &path]));
    assert_eq!(
        (first.status.code(), second.status.code()),
        (Some(1), Some(1))
    );
    assert_eq!(first.stdout, second.stdout);
    assert!(String::from_utf8_lossy(&first.stdout).contains("UNMET"));
}

/// Writes a short plan in which the leader crashes, and returns its path.
fn crash_file(name: &str) -> String {
    let mut plan = Plan::quiet("crash", 3, 3);
    (plan.heal, plan.end) = (Some(Span::from_ms(9_000)), Span::from_ms(9_500));
    let crash = Fault::Crash(Who::Role(RaftRole::Leader), Crash::default());
    plan.schedule(4_000, crash);
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    plan.write(&path).expect("the file is written");
    path.display().to_string()
}

fn text(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).expect("text")
}

#[test]
fn plan_saved_under_another_seed_loses_its_fingerprint_and_replays() {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("reseeded.plan");
    let plan = "seed 1\nfingerprint 0\nat 1s ask n1 write k \";\"\nend at 2s";
    std::fs::write(&path, plan).expect("the file is written");
    let path = path.display().to_string();
    assert_eq!(
        code(&["run", &path, "--seed", "2", "--save", &path]),
        Some(0)
    );
    assert_eq!(code(&["replay", &path]), Some(0));
}

#[test]
fn replay_prints_a_window_and_checks_the_fingerprint() {
    let plan = crash_file("fingerprint.plan");
    let whole = sim(&["replay", &plan]);
    assert_eq!(whole.status.code(), Some(0), "{whole:?}");
    let whole = text(&whole);
    let print = whole
        .lines()
        .find_map(|line| line.strip_prefix("fingerprint "));
    let print = print.expect("a fingerprint").to_string();
    let window = ["replay", &plan, "--from", "3.9s", "--for", "1s"];
    let part = text(&sim(&window));
    assert!(part.lines().count() < whole.lines().count());
    assert!(part.contains("fault: crash leader = n"), "{part}");
    assert!(part.contains("→PreCandidate"), "{part}");
    let of_one = text(&sim(&[&window[..], &["--node", "n2"]].concat()));
    let is_event = |line: &&str| line.starts_with("t=");
    let mut lines = of_one.lines().filter(is_event).peekable();
    assert!(lines.peek().is_some(), "{of_one}");
    assert!(
        lines.all(|line| line.contains("  n2  ") || line.contains("  --  ")),
        "{of_one}"
    );
    assert_eq!(
        code(&["replay", &plan, "--quiet", "--expect", &print]),
        Some(0)
    );
    assert_eq!(
        code(&["replay", &plan, "--quiet", "--expect", "0-0"]),
        Some(3)
    );
    assert_eq!(code(&["replay", &plan, "--from", "soon"]), Some(2));

    let file = std::fs::read_to_string(&plan).expect("the file");
    let other = Path::new(env!("CARGO_TARGET_TMPDIR")).join("other-print.plan");
    std::fs::write(&other, format!("fingerprint 0-0\n{file}")).expect("written");
    assert_eq!(
        code(&["replay", &other.display().to_string(), "--quiet"]),
        Some(3)
    );
}

#[test]
fn the_stepper_takes_its_keys_from_a_pipe() {
    let plan = crash_file("step.plan");
    let mut child = Command::new(env!("CARGO_BIN_EXE_sim"))
        .args(["replay", &plan, "--step", "--from", "4s", "--for", "2s"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the program starts");
    let mut keys = child.stdin.take().expect("a pipe");
    keys.write_all(b"\nn\nb\ns n2\nq\n").expect("keys");
    drop(keys);
    let output = child.wait_with_output().expect("it ends");
    let out = text(&output);
    assert_eq!(output.status.code(), Some(0), "{out}");
    assert_eq!(
        out.lines().filter(|line| line.starts_with('#')).count(),
        3,
        "{out}"
    );
    assert!(
        out.contains("n2#1 ") && out.contains("  member n1#1 "),
        "{out}"
    );
}

#[test]
fn diff_matches_an_equal_trace_file_and_finds_a_truncated_one() {
    let plan = crash_file("trace.plan");
    let trace = Path::new(env!("CARGO_TARGET_TMPDIR")).join("a.trace");
    let trace = trace.display().to_string();
    assert_eq!(
        code(&["run", &plan, "--quiet", "--trace-out", &trace]),
        Some(0)
    );
    assert_eq!(code(&["diff", &plan, "--against-trace", &trace]), Some(0));
    let rows = std::fs::read_to_string(&trace).expect("the file");
    let shorter: Vec<&str> = rows.lines().take(300).collect();
    std::fs::write(&trace, shorter.join("\n")).expect("written");
    let output = sim(&["diff", &plan, "--against-trace", &trace, "--json"]);
    assert_eq!(output.status.code(), Some(1));
    let value: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!(value["difference"]["number"], 300);
    assert_eq!(value["difference"]["kind"], "end");
    assert_eq!(code(&["diff", &plan]), Some(2), "nothing to compare with");
    assert_eq!(
        code(&["diff", &plan, "--against-trace", &plan]),
        Some(2),
        "no trace"
    );
}

#[test]
fn why_shows_evidence_or_says_that_there_is_none() {
    let plan = crash_file("why.plan");
    let rows = text(&sim(&["replay", &plan]));
    let line = rows
        .lines()
        .find(|line| line.contains("process crashes"))
        .expect("a crash");
    let node = line
        .split_whitespace()
        .find(|word| word.starts_with('n'))
        .expect("a node");
    let output = sim(&["why", &plan, node, "dead"]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert!(text(&output).contains("fault: crash leader"), "{output:?}");
    let output = sim(&["why", &plan, node, "dead", "--json"]);
    let value: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!(value["evidence"][0]["part"], "the fact");
    assert_eq!(code(&["why", &plan, node, "dead", "--at", "9.4s"]), Some(1));
    assert_eq!(code(&["why", &plan, "nobody", "dead"]), Some(2));
}

#[test]
fn shrink_rejects_a_passing_plan() {
    let plan = crash_file("shrink.plan");
    assert_eq!(code(&["shrink", &plan]), Some(2));
    assert_eq!(code(&["shrink", "no-such-file"]), Some(2));
}

/// The `scenario` code blocks of the manual.
fn examples() -> Vec<&'static str> {
    let manual = include_str!("../../docs/scenarios.md");
    let blocks = manual.split("```scenario\n").skip(1);
    blocks
        .filter_map(|block| block.split("```").next())
        .collect()
}

#[test]
fn every_example_of_the_manual_passes() {
    let examples = examples();
    assert!(examples.len() >= 5, "{}", examples.len());
    for (number, text) in examples.into_iter().enumerate() {
        let file = format!("example-{number}.scenario");
        let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(file);
        std::fs::write(&path, text).expect("written");
        let output = sim(&["run", &path.display().to_string(), "--quiet", "--check"]);
        assert_eq!(output.status.code(), Some(0), "{text}\n{output:?}");
    }
}

#[test]
fn all_problems_of_a_file_are_reported_with_line_and_column() {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("wrong.scenario");
    std::fs::write(&path, "nodes 3\nvoters 9\nat 5s crahs n1\n").expect("written");
    let file = path.display().to_string();
    let output = sim(&["run", &file]);
    assert_eq!(output.status.code(), Some(2));
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        stderr.contains(&format!("{file}:2:8: 9 voters")),
        "{stderr}"
    );
    assert!(stderr.contains(&format!("{file}:3:7: ")), "{stderr}");
    assert!(stderr.contains("did you mean `crash`?"), "{stderr}");
    assert!(
        stderr.contains("  at 5s crahs n1\n        ^^^^^"),
        "{stderr}"
    );
    let output = sim(&["run", "split-brian"]);
    assert_eq!(output.status.code(), Some(2));
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(stderr.contains("did you mean `split-brain`?"), "{stderr}");
}

#[test]
fn a_file_of_many_seeds_runs_them_all() {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("seeds.scenario");
    let text = "nodes 3\nseeds 4..6\nbetween 4s and 6s crash leader\n\
                expect new leader within 3s\nend at 12s\n";
    std::fs::write(&path, text).expect("written");
    let file = path.display().to_string();
    let output = sim(&["run", &file, "--json"]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let value: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let runs = value["runs"].as_array().expect("runs");
    assert_eq!(runs.len(), 3);
    assert_eq!(runs[2]["seed"], 6);
    assert_eq!(runs[2]["expectations"][0]["met"], true);
    let one = sim(&["run", &file, "--seed", "5", "--json"]);
    let one: serde_json::Value = serde_json::from_slice(&one.stdout).expect("JSON");
    assert_eq!(one["trace"], runs[1]["trace"]);
}

#[test]
fn soak_writes_trace_hashes_and_two_processes_agree() {
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join("some.hashes");
    let path = file.display().to_string();
    let args = ["soak", "--seeds", "3", "--start", "5", "--hashes", &path];
    assert_eq!(code(&args), Some(0));
    let hashes = std::fs::read_to_string(&file).expect("the file is there");
    let seeds: Vec<&str> = hashes
        .lines()
        .filter_map(|line| line.split(' ').next())
        .collect();
    assert_eq!(seeds, ["5", "6", "7"]);
    assert_eq!(code(&["check", "--seeds", "2", "--start", "5"]), Some(0));
}

#[test]
fn slowest_seed_of_a_focused_soak_can_be_run_alone() {
    let json = |args: &[&str]| serde_json::from_slice::<serde_json::Value>(&sim(args).stdout);
    let soak = json(&["soak", "--seeds", "3", "--focus", "disk", "--json"]).unwrap();
    let first_write = |seed: u64| {
        let run = json(&["run", "swarm:disk", "--seed", &seed.to_string(), "--json"]).unwrap();
        (run["totals"]["progress_after_ns"].as_u64(), seed)
    };
    let (after_ns, seed) = (0..3).map(first_write).max().unwrap();
    let expected = serde_json::json!({ "after_ns": after_ns, "seed": seed });
    assert_eq!(soak["slowest_progress"], expected);
    assert_eq!(code(&["run", "swarm:weather"]), Some(2));
}

#[test]
fn soak_accepts_a_focus_area_and_lists_all_for_an_unknown_one() {
    let focused = ["soak", "--seeds", "2", "--focus", "failover", "--json"];
    assert_eq!(code(&focused), Some(0));
    let output = sim(&["soak", "--seeds", "1", "--focus", "weather"]);
    assert_eq!(output.status.code(), Some(2));
    let stderr = String::from_utf8_lossy(&output.stderr);
    for area in ["membership", "raft", "failover", "transport", "disk"] {
        assert!(stderr.contains(area), "{stderr}");
    }
}

#[test]
fn a_mark_that_is_never_reached_fails_only_when_asked() {
    let few = ["soak", "--seeds", "1", "--marks"];
    assert_eq!(code(&few), Some(0));
    assert_eq!(code(&["soak", "--seeds", "1", "--marks", "all"]), Some(1));
}

/// Runs a scenario that passes, and returns its output.
fn printed(scenario: &str, options: &[&str]) -> String {
    let mut child = Command::new(env!("CARGO_BIN_EXE_sim"))
        .args([&["run", "-"], options].concat())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the program starts");
    let mut input = child.stdin.take().expect("a pipe");
    input.write_all(scenario.as_bytes()).expect("written");
    drop(input);
    let output = child.wait_with_output().expect("it ends");
    let out = text(&output);
    assert_eq!(output.status.code(), Some(0), "{scenario}\n{out}");
    out
}

#[test]
fn run_warns_of_a_fault_after_the_last_request_or_the_last_use_of_a_session() {
    let requests = "clients 2 every 50ms, 9 requests\nat 4s crash all\nexpect gap <= 1s\nend at 8s";
    let out = printed(&format!("nodes 3\n{requests}"), &["--quiet"]);
    assert!(out.contains("have made their 9 requests"), "{out}");
    let sessions = "sessions 2\nat 4s crash all\nexpect sessions lost 0\nend at 6s";
    let out = printed(&format!("nodes 3\n{sessions}"), &["--quiet"]);
    assert!(out.contains("sessions stop at 3s"), "{out}");
}

#[test]
fn run_warns_of_a_fault_after_the_last_write() {
    let late = "nodes 3\nat 3s crash n1 n2 n3\nexpect gap <= 500ms\nend at 5s\n";
    let warning = "`crash n1` at 3s hits no writes: clients stop at 2s, 3s before the end";
    let out = printed(late, &["--quiet"]);
    assert!(out.contains(&format!("\nwarning: {warning}\n")), "{out}");
    let value: serde_json::Value = serde_json::from_str(&printed(late, &["--json"])).expect("JSON");
    assert_eq!(value["warnings"], serde_json::json!([warning]));
    let out = printed(&format!("{late}seeds 1..2"), &["--quiet"]);
    assert_eq!(out.matches(warning).count(), 1, "{out}");
    for harmless in [
        "nodes 3\nat 3s crash n3\nexpect leader\nend at 5s",
        "nodes 3\nexpect gap <= 1s by 2s\nat 3s crash n3\nend at 5s",
        "nodes 3\nat 1s crash n3\nat 3s restart n3\nexpect gap <= 1s\nend at 5s",
    ] {
        let out = printed(harmless, &["--quiet"]);
        assert!(!out.contains("warning"), "{harmless}\n{out}");
    }
}

#[test]
fn run_warns_of_an_expectation_that_cannot_fail_and_of_a_hostile_voter() {
    let text = "expect no death within 5s\nat 6s hostile follower for 1ms\nend at 7s";
    let out = printed(text, &["--quiet"]);
    assert!(out.contains("is met immediately"), "{out}");
    assert!(out.contains("may hit a voter"), "{out}");
    for promotion in ["at 1s add voter n3", "config voter_management.target 3"] {
        let text = format!("nodes 3\nvoters 1\n{promotion}\nat 2s hostile n3 for 1ms\nend at 3s");
        let out = printed(&text, &["--quiet"]);
        assert!(out.contains("may hit a voter"), "{out}");
    }
    for claim in ["gap <= 9s", "deaths 0", "terms < 5"] {
        let out = printed(&format!("expect {claim} within 5s"), &["--quiet"]);
        assert!(out.contains("is met immediately"), "{out}");
    }
    let out = printed("at 5s crash leader; expect same leader", &["--quiet"]);
    assert!(out.contains("covers no time"), "{out}");
    let out = printed("at 5s crash leader; expect leader", &["--quiet"]);
    assert!(out.contains("before the events at 5s"), "{out}");
}

#[test]
fn cuts_overlap_and_events_of_one_moment_happen_in_the_order_of_the_text() {
    for events in [
        "at 2s isolate n5 for 20s\nat 3s isolate n4 for 100ms\nexpect dead n5 by 15s",
        "at 2s isolate n5\nat 3s partition n1 | rest for 100ms\nexpect converged by 15s",
        "at 2s crash n2 ; restart n2 at new address\nexpect running n2 by 3s",
        "at 2s partition n1 | n2 | n3\nheal at 2s\nexpect leader by 5s",
    ] {
        for seed in 1..=6 {
            let text = format!("seed {seed}\n{events}\nend at 15s");
            let out = printed(&text, &["--quiet"]);
            assert!(
                out.contains("met") && !out.contains("UNMET"),
                "{text}\n{out}"
            );
        }
    }
}

#[test]
fn run_warns_of_each_workload_that_has_no_time() {
    let scenario = "nodes 1\nsessions 1\ntransactions every 50ms\nend at 3s";
    let out = printed(scenario, &["--quiet"]);
    for workload in ["clients", "readers", "sessions", "transactions"] {
        let warning = format!("warning: {workload} have no time to run");
        assert!(out.contains(&warning), "{out}");
    }
}

#[test]
fn default_end_leaves_time_for_transactions() {
    let end = |more: &str| {
        let text = format!("transactions every 50ms\nat 3s crash leader, restart after 1s\n{more}");
        Plan::from_text("t", &text).expect("valid").end.ms()
    };
    assert_eq!(end(""), 28_000);
    assert_eq!(end("heal at 5s"), 35_000);
    assert_eq!(end("heal at 10s\nat 40s rolling restart"), 65_000);
    assert_eq!(end("end at 9s"), 9_000);
}

#[test]
fn join_is_valid_whether_a_drawn_fault_of_its_node_comes_before_or_after_it() {
    for events in [
        "between 2s and 8s pause n4 for 100ms\nat 3s join n4",
        "between 2s and 8s crash n4, restart after 1s\nat 5s join n4\nat 9s leave n4",
        "between 2s and 8s join n4\nat 5s ask n4 status\nat 9s join n4",
        "between 2s and 8s join n4\nafter 1s crash n4",
        "at 2s crash random\nat 3s join n4",
    ] {
        for seed in 1..=20 {
            let text = format!("nodes 4\nvoters 3\nseed {seed}\n{events}");
            let plan = Plan::from_text("t", &text).expect(&text);
            assert!(!plan.is_there(4), "{text}");
            assert_eq!(Plan::from_text("t", &plan.to_text()).expect(&text), plan);
        }
    }
    for seed in 1..=20 {
        let text = format!("seed {seed}\nbetween 2s and 4s crash n4\nbetween 4s and 8s join n4");
        assert!(Plan::from_text("t", &text).is_err(), "{text}");
    }
}

#[test]
fn status_of_a_learner_names_no_leader_that_has_stepped_down() {
    let scenario = "nodes 4\nvoters 3\nconfig voter_management.target 3\n\
                    at 2s transfer leadership to n1\nat 3s ask n4 status\n\
                    at 4s crash n2 n3\nat 9s ask n4 status\nend at 10s";
    let out = printed(scenario, &[]);
    let leaders = out.lines().filter_map(|line| line.split_once("led by "));
    let leaders: Vec<&str> = leaders.map(|(_, rest)| &rest[..2]).collect();
    assert_eq!(leaders, ["n1", "no"], "{out}");
}

#[test]
fn timeline_says_why_a_question_gets_no_answer() {
    let scenario =
        "nodes 3\nat 2s crash n1 n2 n3\nat 3s ask n1 status; ask leader status\nend at 4s";
    let out = printed(scenario, &[]);
    for line in [
        "ask n1 status (refused: the process does not run)\n",
        "(there is no such node now)\n",
    ] {
        assert!(out.contains(line), "{line}{out}");
    }
}

#[test]
fn timeline_says_that_a_fault_comes_before_its_node_has_started() {
    let scenario = "nodes 4\nvoters 3\nabsent n4\n\
                    at 1s pause n4; crash n4 torn; flip bit on n4; clock n4 jump 1s; leave n4\n\
                    at 1s disk n4 stall for 1s; cpu n4 slow 1ms for 1s; hostile n4 for 100ms\n\
                    at 2s restart n4\nexpect down n4 by 2.9s\n\
                    at 3s join n4\nexpect alive n4 within 1s\n\
                    at 4s pause n4 for 100ms; join n4\nend at 5s";
    let out = printed(scenario, &[]);
    for line in [
        "pause n4 (n4 has not started)\n",
        "join n4\n",
        "pause n4 for 100ms\n",
        "join n4 (no effect: n4 still runs)\n",
    ] {
        assert!(out.contains(line), "{line}{out}");
    }
}

#[test]
fn timeline_distinguishes_a_restart_from_a_leave() {
    let out = printed(
        "nodes 3\nat 1s crash n1 n2\nat 2s restart all\nend at 5s",
        &[],
    );
    assert!(out.contains("n3  saw n1#2 replace n1#1"), "{out}");
    assert!(
        out.contains("(0 joined, 2 restarted, 0 left, 0 died)"),
        "{out}"
    );
    assert!(!out.contains("leave"), "{out}");
}

#[test]
fn summary_reports_recovery_only_after_a_heal_and_of_running_nodes() {
    let out = printed("nodes 1\nend at 2s", &["--quiet"]);
    assert!(!out.contains("after the heal"), "{out}");
    let halted = "nodes 1\nat 1s disk n1 error\nheal at 3s\nexpect halted n1\nend at 6s";
    let out = printed(halted, &["--quiet"]);
    assert!(out.contains("every node serves never"), "{out}");
}

#[test]
fn timeline_names_commands_and_repairs_and_the_times_of_a_failover() {
    let scenario = "nodes 3\nat 1s ask n2 status\nat 2s crash leader\nat 3s restart all\nend at 4s";
    let out = printed(scenario, &[]);
    for words in [
        "command: ask n2 status",
        "fault: crash leader",
        "repair: restart all",
        " ms, elected after ",
    ] {
        assert!(out.contains(words), "{words}\n{out}");
    }
}

#[test]
fn failover_in_the_readme_is_what_its_command_prints() {
    let out = text(&sim(&["run", "leader-crash", "--seed", "7"]));
    let readme = include_str!("../../README.md").lines();
    let quoted: Vec<&str> = readme.filter(|line| line.starts_with("t=")).collect();
    assert!(!quoted.is_empty());
    for line in quoted {
        // Two spaces after the columns of time and node begin the README's own comment.
        let (columns, rest) = line.split_at("t=12.345s n1  ".len());
        let words = rest.split("  ").next().unwrap_or(rest);
        let is_printed = out.contains(&format!("{columns}{words}"));
        assert!(
            is_printed,
            "{out}\nREADME.md has a line that is not above:\n{line}"
        );
    }
}

#[test]
fn exclusive_role_moves_only_as_the_runtime_allows() {
    let scenario = "nodes 3\nat 1s ask n1 grant device to n2\nexpect answered within 400ms\n\
                    at 1.5s ask n1 grant device to n3\nexpect refused exclusive within 400ms\n\
                    at 2s ask n2 grant device to n3\nexpect answered within 400ms\n\
                    at 2.5s isolate n3; ask n2 release device\nexpect answered within 400ms\n\
                    end at 3s";
    let out = printed(scenario, &[]);
    assert!(out.contains("to n3 (refused: device is exclusive"), "{out}");
}

#[test]
fn exclusive_role_waits_for_the_longer_lease_of_its_holder() {
    let scenario = "nodes 3\nconfig control.role_lease 20s on n1\nat 3s isolate n1\nend at 30s";
    let out = printed(scenario, &[]);
    // The next holder waits for 22 s from the last renewal, which is shortly before the cut.
    let is_late_grant =
        |line: &str| line.starts_with("t=24.") && line.contains("device is held by");
    assert!(out.lines().any(is_late_grant), "{out}");
}

#[test]
fn shrink_replay_and_why_take_a_seed_and_a_name() {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("range.scenario");
    std::fs::write(&path, "nodes 1\nseeds 1..9\nend at 1s").expect("written");
    let file = path.display().to_string();
    let errors = |args: &[&str]| String::from_utf8_lossy(&sim(args).stderr).into_owned();
    let of = |verb| text(&sim(&[verb, &file, "--seed", "3"]));
    assert_eq!(of("replay"), of("run"));
    assert!(errors(&["replay", &file]).contains("seed 1 of 1..9"));
    assert!(errors(&["shrink", &file, "--seed", "3"]).contains("under seed 3"));
    let unknown = ["why", "leader-crash", "n1", "left", "--seed", "3"];
    assert_eq!(code(&unknown), Some(1));
}

#[test]
fn run_warns_of_an_expectation_about_writes_without_clients() {
    let out = printed(
        "nodes 1\nclients none\nzombies none\nexpect gap <= 1s",
        &["--quiet"],
    );
    assert!(
        out.contains("sees no writes: there are no clients"),
        "{out}"
    );
}

#[test]
fn why_and_replay_refuse_an_unknown_node() {
    let plan = crash_file("unknown-node.plan");
    assert_eq!(code(&["why", &plan, "n9", "dead"]), Some(2));
    assert_eq!(code(&["replay", &plan, "--node", "n9"]), Some(2));
}

#[test]
fn why_says_that_a_node_without_a_leader_is_down() {
    let plan = crash_file("down.plan");
    let at = |moment| text(&sim(&["why", &plan, "n1", "no-leader", "--at", moment]));
    assert!(at("5s").contains("n1 is down at that moment: its process ended at 4s"));
    assert!(!at("9.2s").contains("n1 is down"));
    assert!(at("9s").contains("n1  former leader"), "{}", at("9s"));
}

#[test]
fn timeline_names_the_groups_of_a_partition() {
    let out = printed("nodes 3\nat 2s isolate n3\nend at 15s", &[]);
    assert!(out.contains("(split into n3 | n1 n2)"), "{out}");
}

#[test]
fn run_warns_when_a_seed_redraws_its_plan() {
    let scenario = "nodes 2\nbetween 1s and 90s crash n2\nexpect down n2 by 4s\n";
    for seeds in ["seed 1", "seeds 1..2"] {
        let text = format!("{scenario}{seeds}");
        let out = printed(&text, &["--quiet"]);
        let warning = "warning: seed 1 drew again because of line 3: ";
        assert!(out.contains(warning), "{out}");
    }
}

#[test]
fn shrink_replay_and_why_prefer_a_file_to_a_built_in_scenario() {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("same-name");
    std::fs::create_dir_all(&directory).expect("created");
    std::fs::write(directory.join("upgrade"), "nonsense").expect("written");
    for line in ["replay upgrade", "shrink upgrade", "why upgrade n1 dead"] {
        let mut sim = Command::new(env!("CARGO_BIN_EXE_sim"));
        let output = sim.current_dir(&directory).args(line.split(' ')).output();
        let errors = String::from_utf8(output.expect("it starts").stderr).expect("text");
        assert!(errors.contains("upgrade:1:1"), "{line}: {errors}");
    }
}

#[cfg(unix)]
#[test]
fn why_reads_a_pipe_and_does_not_blame_a_pause_that_has_ended() {
    let mut why = Command::new(env!("CARGO_BIN_EXE_sim"));
    why.args(["why", "/dev/stdin", "n1", "dead"]);
    why.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = why.spawn().expect("the program starts");
    let scenario = b"at 9s crash n1\nat 1s pause n1\nat 1100ms resume n1\nend at 20s\n";
    let stdin = child.stdin.as_mut().expect("a pipe");
    stdin.write_all(scenario).expect("it reads");
    let output = child.wait_with_output().expect("it ends");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("crash") && !text.contains("pause"), "{text}");
}

#[test]
fn nodes_that_restart_one_by_one_beside_a_dead_member_are_not_advised_to_stop() {
    let events = "at 5s crash n7\nat 30s crash n6, restart after 4s\n\
                  at 38s crash n5, restart after 4s\nat 46s crash n4, restart after 4s\n\
                  at 54s crash n3, restart after 4s\nat 70s isolate n2\nend at 100s\n";
    for rule in ["keep-majority", "static-quorum-4"] {
        let cluster = format!("nodes 7\nconfig split_brain {rule}\nclients none\nmessages none\n");
        let out = printed(&(cluster + events), &[]);
        let advice = Vec::from_iter(out.lines().filter(|it| it.contains("advised to")));
        assert_matches!(advice[..], [only] if only.contains(" n2 "));
    }
}

#[test]
fn why_names_the_command_that_removed_a_node() {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("removed.scenario");
    let scenario = "nodes 4\nvoters 3\nat 5s hostile n4 removed\nend at 20s\n";
    std::fs::write(&path, scenario).expect("room");
    let out = text(&sim(&["why", &path.display().to_string(), "n4", "left"]));
    assert!(out.contains("  command  "), "{out}");
    assert!(out.contains("is asked to remove n4"), "{out}");
}
