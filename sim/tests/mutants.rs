//! The simulator catches each mutant, the failing plan reproduces the failure and shrinks to a few
//! faults, and the same plan passes without the mutant. `docs/mutants.md` lists every mutant with
//! the checker that must catch it, and a seed to try first.

use std::collections::BTreeSet;
use std::fs;
use std::io::Read;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate_sim::checkers::Violation;
use quorate_sim::engine::des::{self, Options};
use quorate_sim::plan::Plan;
use quorate_sim::{mutants, shrink, swarm};

/// Far more than any mutant needs, so that a slow machine does not fail the test.
const TIMEOUT: Duration = Duration::from_mins(5);

/// How many seeds are tried when the one in the table no longer catches a mutant.
const SEEDS_MAX: u64 = 3_000;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/mutants.md");

/// The rows of the page: mutant, description, checker and seed.
fn rows(page: &str) -> impl Iterator<Item = Vec<&str>> {
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `"));
    rows.map(|row| {
        row.split('|')
            .map(|it| it.trim_matches([' ', '`']))
            .collect()
    })
}

/// The first plan from the seed `start` on in which this checker catches the mutant.
fn catch(mutant: &str, checker: &str, start: u64) -> Option<(Plan, Violation)> {
    (start..start + SEEDS_MAX).find_map(|seed| {
        let mut plan = swarm::expand(seed);
        plan.mutant = Some(mutant.to_string());
        let violation = des::run(&plan, Options::default()).violation?;
        (violation.checker == checker).then_some((plan, violation))
    })
}

#[test]
fn every_mutant_is_caught_by_its_checker_and_its_plan_passes_without_it() {
    let page = fs::read_to_string(PAGE).expect("the page is readable");
    let (mut table, mut seeds) = (String::new(), BTreeSet::new());
    for (name, about) in mutants::all() {
        let row = rows(&page).find(|row| row[0] == name);
        let row = row.unwrap_or_else(|| panic!("docs/mutants.md has no row for {name}"));
        let (checker, start) = (row[2], row[3].parse().expect("a seed"));
        let Some((plan, violation)) = catch(name, checker, start) else {
            panic!("{checker} misses {name} in {SEEDS_MAX} seeds");
        };
        let plan = Plan::from_text("the file", &plan.to_text()).expect("a plan");
        let again = des::run(&plan, Options::default()).violation;
        assert_eq!(again, Some(violation), "{name}");
        let (about, seed) = (about.trim_end_matches('.'), plan.seed);
        println!("{name}: seed {seed}, from {start}");
        table += &format!(
            "| `{name}` | {about} | `{checker}` | {seed} |
"
        );
        seeds.insert(seed);
    }
    for seed in seeds {
        let without = des::run(&swarm::expand(seed), Options::default()).violation;
        assert_eq!(without, None, "seed {seed} fails without a mutant");
    }
    if std::env::var_os("QUORATE_BLESS").is_some() {
        let (text, _) = page.split_once("\n| `").expect("a table");
        return fs::write(PAGE, format!("{text}\n{table}")).expect("the page is writable");
    }
    // An old seed only makes this test slower.
    let texts = |page| -> Vec<_> { rows(page).map(|row| (row[0], row[1])).collect() };
    assert_eq!(texts(&page), texts(&table), "run with QUORATE_BLESS=1");
}

/// A process that refuses connections is declared dead without suspicion, so this crash is silent.
#[test]
fn suspicion_that_never_expires_is_caught() {
    let text = "scenario \"silent\"\nnodes 5\nat 3s crash n4 silently\nend at 40s\n";
    let scenario = quorate_sim::scenario::Scenario::parse("silent", text).expect("well formed");
    let mut plan = scenario.plan(1).expect("a plan");
    assert_eq!(des::run(&plan, Options::default()).violation, None);
    plan.mutant = Some("suspicion-never-expires".to_string());
    let violation = des::run(&plan, Options::default()).violation;
    assert_eq!(violation.map(|it| it.checker), Some("crash_is_noticed"));
}

#[test]
fn node_that_takes_all_invented_members_is_caught() {
    let text = r#"
        scenario "invented"
        nodes 4
        voters 3
        attack invented-members
        at 5s hostile n4 for 5s
        end at 12s
    "#;
    let mut plan = Plan::from_text("the test", text).expect("a plan");
    assert_eq!(des::run(&plan, Options::default()).violation, None);
    plan.mutant = Some("takes-all-hearsay".to_string());
    let violation = des::run(&plan, Options::default()).violation;
    assert_eq!(violation.map(|it| it.checker), Some("hostile_peer"));
}

#[test]
fn a_plan_that_fails_shrinks_to_a_few_faults_and_still_fails() {
    for name in [
        "vote-before-durable",
        "vote-not-persisted",
        "no-quorum-check",
    ] {
        let mutant = mutants::all().into_iter().find(|(found, _)| *found == name);
        let hunt = mutants::search(mutant.expect("the mutant exists"), 2, TIMEOUT);
        let mut plan = swarm::expand(hunt.seed.expect("it is caught"));
        plan.mutant = Some(name.to_string());
        let config = shrink::ShrinkConfig {
            retime: 8,
            threads: 2,
            runs_max: 800,
        };
        let shrunk = shrink::shrink(&plan, config).expect("it fails, so it shrinks");
        let left = shrunk.faults_after;
        assert!(left <= 6, "{name}: {left} faults are left");
        let small = Plan::from_text("the file", &shrunk.plan.to_text()).expect("a plan");
        let again = des::run(&small, Options::default()).violation;
        assert_eq!(again.as_ref(), Some(&shrunk.violation), "{name}");
        assert_eq!(hunt.checker, Some(shrunk.violation.checker), "{name}");
    }
}

#[test]
fn plan_with_transactions_is_cut_off_after_its_violation() {
    let text = "nodes 2\nmutant guesses-when-in-doubt\ntransactions every 20ms\n\
                at 2s crash leader, restart after 3ms\nend at 60s";
    let mut plan = Plan::from_text("the test", text).expect("a plan");
    let shrunk = (0..100).find_map(|seed| {
        plan.seed = seed;
        shrink::shrink(&plan, shrink::ShrinkConfig::default())
    });
    let end = shrunk.expect("a seed catches the mutant").plan.end;
    assert!(end.ms() < 30_000, "{end}");
}

/// Each plan has a harmless event that once turned its checker off.
#[test]
fn exemptions_of_the_checkers_are_no_wider_than_their_reasons() {
    for event in ["", "at 3s ask n1 drain"] {
        let text = format!("nodes 3\nat 3s isolate n3\n{event}\nat 3001ms mend n1 n2\nheal at 55s");
        assert_caught("commit-waits-for-all", "core_goes_on", &text);
    }
    for end in [
        "ask n1 end-drain ; ask n2 end-drain",
        "crash n1 n2, restart after 10ms",
    ] {
        let text = format!(
            "nodes 3\nat 1s ask n1 drain ; ask n2 drain\nat 3s {end}\nat 5s disk n3 error\n\
             heal at 10s"
        );
        assert_caught("commit-waits-for-all", "placement_settles", &text);
    }
    for event in [
        "at 5s hostile client of n2 for 1ms",
        "network n1 <-> n2 latency 5ms",
    ] {
        let text = format!("nodes 5\nvoters 3\nreaders 3\n{event}\nheal at 10s\nend at 70s");
        assert_caught("read-index-is-lost", "services_recover", &text);
    }
    let jump = "nodes 3\nconfig control.role_lease 15s\nat 2s clock leader jump 1ms\n\
                at 10s isolate n2\nheal at 25s";
    assert_caught("exclusive-role-hurries", "exclusive_roles_wait", jump);
}

#[test]
fn majority_that_waits_for_an_isolated_node_is_caught() {
    let text = r#"
        scenario "a core and one outside"
        nodes 3
        mutant commit-waits-for-all
        at 5s isolate n3
        at 10s mend n1 n2
        heal at 29s
        end at 59s
    "#;
    let plan = Plan::from_text("the test", text).expect("a plan");
    let violation = des::run(&plan, Options::default()).violation;
    let checker = violation.map(|violation| violation.checker);
    assert_eq!(checker, Some("core_goes_on"));
    let mut healthy = plan;
    healthy.mutant = None;
    assert_eq!(des::run(&healthy, Options::default()).violation, None);
}

/// Asserts that a scenario passes, and that with the mutant it violates the checker.
#[track_caller]
fn assert_caught(mutant: &str, checker: &str, text: &str) {
    let mut plan = Plan::from_text("t", text).expect("well formed");
    assert_eq!(des::run(&plan, Options::default()).violation, None);
    plan.mutant = Some(mutant.to_string());
    let violation = des::run(&plan, Options::default()).violation;
    assert_eq!(violation.map(|it| it.checker), Some(checker));
}

#[test]
fn slow_clock_or_timer_of_another_node_hides_no_bug() {
    for slow in [
        "at 1s clock n5 drift -90% for 1ms",
        "nodes 4\nvoters 3\nconfig raft.election_timeout_max 10s on n4",
    ] {
        let text = format!("{slow}\nat 5s isolate leader\nend at 9s");
        assert_caught("no-quorum-check", "leader_steps_down", &text);
    }
}

#[test]
fn default_end_with_slow_elections_hides_no_bug() {
    let text = "config raft.heartbeat_interval 1s\nconfig voter_management.target 0\n\
                at 12s transfer leadership to n1\nat 15s disk n3 error\nheal at 20s";
    assert_caught("commit-waits-for-all", "progress", text);
}

/// The role moves correctly while n1 is isolated. Then n1 catches up slowly, and renews its lease
/// before it learns of the move. No grant follows, so only the check of renewals can fail.
#[test]
fn renewed_lease_on_an_exclusive_role_that_has_moved_is_caught() {
    let text = "
        nodes 3
        readers none
        config raft.entries_per_append_max 1
        config raft.appends_in_flight_max 1
        config control.role_lease 8s
        network latency 30ms
        at 2s isolate n1 for 14s
        end at 22s
    ";
    assert_caught("reads-before-applied", "exclusive_roles_wait", text);
}

/// All nodes apply the same entries, so only the comparison of whole states can fail.
#[test]
fn control_state_that_differs_after_a_restart_from_a_snapshot_is_caught() {
    let text = "
        nodes 3
        config raft.snapshot_bytes 2000
        at 5s crash n2 n3, restart after 1s
        end at 10s
    ";
    assert_caught("snapshot-forgets-clients", "applied_agree", text);
}

#[test]
fn turning_nacks_off_hides_no_bug() {
    let text = "config membership.lifeguard.nacks false\nat 2s cut n1 <-> n2\nend at 20s";
    assert_caught("relay-never-answers", "relay_answers", text);
}

#[test]
fn soak_saves_a_failure_at_once_and_reports_one_that_it_cannot_save() {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("interrupted");
    let _nothing_there = fs::remove_dir_all(&directory);
    fs::create_dir_all(&directory).expect("a directory");
    let (failures, program) = (directory.join("failures"), env!("CARGO_BIN_EXE_sim"));
    let soak = |limit| {
        let mut soak = Command::new(program);
        soak.args([
            "soak",
            "-j1",
            "--seeds=100",
            "--mutant=answers-twice",
            "--failures",
            limit,
        ]);
        soak.current_dir(&directory).stdout(Stdio::piped());
        soak.stderr(Stdio::piped()).spawn().expect("it starts")
    };
    // This soak reports its progress after 10 seeds.
    let mut long = soak("1000");
    let progress = long.stderr.as_mut().expect("piped").read_exact(&mut [0]);
    progress.and(long.kill()).and(long.wait()).expect("it ran");
    fs::remove_dir_all(&failures).expect("it has saved plans");

    fs::write(&failures, "").expect("a file in place of the directory");
    let ended = soak("1").wait_with_output().expect("it ends");
    assert_eq!(ended.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&ended.stderr).contains("VIOLATION"));
}
