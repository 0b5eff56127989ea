//! Writes the boots of a simulated run as recordings, as real nodes do, and checks that importing
//! them gives the same run.

use std::assert_matches;
use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use quorate_core::id::{NodeId, Peer};
use quorate_core::node::{Action, Event};
use quorate_core::notice::Notice;
use quorate_core::raft::{self, Role};
use quorate_core::recording::{End, Tail, Writer, encode_end, encode_start};
use quorate_sim::engine::des;
use quorate_sim::plan::Plan;
use quorate_sim::record::{Record, Step, What};
use quorate_sim::recording_import::{self, ImportError, ImportedRecordings};
use quorate_sim::scenarios;
use quorate_sim::why::{Fact, down_since, why};

/// The true wall-clock time at the start of the run.
const UNIX_NS: u64 = 1_700_000_000_000_000_000;

struct RecordedBoot {
    bytes: Vec<u8>,
    writer: Writer,
    from_ns: u64,
}

/// Encodes a recording of each boot. `skew` gives each machine's wall-clock error in nanoseconds.
fn recorded_boots(record: &Record, skew: impl Fn(NodeId) -> i64) -> BTreeMap<Peer, RecordedBoot> {
    let mut recorded_boots = BTreeMap::new();
    let mut running: BTreeMap<NodeId, Peer> = BTreeMap::new();
    for this in &record.all {
        let Some(node) = this.node else { continue };
        match &this.what {
            What::Started { boot, start } => {
                let peer = Peer { node, boot: *boot };
                let zero = UNIX_NS + this.at_ns - start.now.as_nanos();
                let mut bytes = Vec::new();
                let unix_ns = zero.checked_add_signed(skew(node)).expect("in range");
                encode_start(start, Some(unix_ns), &mut bytes).expect("short");
                running.insert(node, peer);
                let (writer, from_ns) = (Writer::new(), this.at_ns);
                recorded_boots.insert(
                    peer,
                    RecordedBoot {
                        bytes,
                        writer,
                        from_ns,
                    },
                );
            }
            What::Step(Step {
                now,
                event,
                actions,
                ..
            }) => {
                let recorded_boot = recorded_boots.get_mut(&running[&node]).expect("it runs");
                recorded_boot.writer.before(*now, event).expect("short");
                recorded_boot.writer.after(actions);
                if recorded_boot.writer.next().is_multiple_of(100) {
                    recorded_boot.bytes.extend(recorded_boot.writer.take());
                }
            }
            What::Crashed { .. } | What::Stopped(_) => {
                let recorded_boot = recorded_boots.get_mut(&running[&node]).expect("it ran");
                recorded_boot.bytes.extend(recorded_boot.writer.take());
                running.remove(&node);
            }
            What::Ended { .. }
            | What::FaultInjected(_)
            | What::Paused(_)
            | What::Resumed
            | What::Healed
            | What::Violated(_) => {}
        }
    }
    for peer in running.values() {
        let recorded_boot = recorded_boots.get_mut(peer).expect("it runs");
        recorded_boot.bytes.extend(recorded_boot.writer.take());
        encode_end(
            recorded_boot.writer.next(),
            End::Stopped,
            &mut recorded_boot.bytes,
        );
    }
    recorded_boots
}

fn file(directory: &Path, peer: Peer) -> PathBuf {
    directory.join(format!("n{}-{:06}.recording", peer.node.0, peer.boot))
}

fn folder(name: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR"))
        .join("flight")
        .join(name);
    let _nothing_there = std::fs::remove_dir_all(&folder);
    std::fs::create_dir_all(&folder).expect("a folder");
    folder
}

fn recorded(
    name: &str,
    skew: impl Fn(NodeId) -> i64,
) -> (Record, BTreeMap<Peer, RecordedBoot>, PathBuf) {
    let (_, record) = des::record(&scenarios::find("leader-crash").expect("known").plan(3));
    let (recorded_boots, directory) = (recorded_boots(&record, skew), folder(name));
    for (peer, recorded_boot) in &recorded_boots {
        std::fs::write(file(&directory, *peer), &recorded_boot.bytes).expect("written");
    }
    (record, recorded_boots, directory)
}

type Steps = BTreeMap<NodeId, Vec<(u64, Event, Vec<Action>)>>;

fn steps(record: &Record) -> Steps {
    let mut steps = Steps::new();
    for this in &record.all {
        if let (
            Some(node),
            What::Step(Step {
                now,
                event,
                actions,
                ..
            }),
        ) = (this.node, &this.what)
        {
            let step = (now.as_nanos(), event.clone(), actions.clone());
            steps.entry(node).or_default().push(step);
        }
    }
    steps
}

/// Counts the received messages, and those of them that are matched to a send.
fn count_received(record: &Record) -> (usize, usize) {
    let received = record
        .all
        .iter()
        .filter(|this| matches!(this.event(), Some(Event::Received { .. })));
    let known = received.clone().filter(|this| this.cause.is_some());
    (received.count(), known.count())
}

#[test]
fn import_reproduces_a_run_despite_clock_skew() {
    // One machine is right, one is 80 ms ahead, one 250 ms behind, and so on.
    let skew = |node: NodeId| [0, 0, 80, -250, 3, -7][node.0 as usize % 6] * 1_000_000;
    let (record, recorded_boots, directory) = recorded("skewed", skew);
    let recording_import: ImportedRecordings =
        recording_import::read(&[directory]).expect("replayed");
    assert_eq!(recording_import.recorded_boots.len(), recorded_boots.len());
    assert_eq!(
        steps(&recording_import.record),
        steps(&record),
        "the same boots"
    );
    let (before, after) = (
        count_received(&record),
        count_received(&recording_import.record),
    );
    assert_eq!(after, before, "each message has its sending");
    assert!(after.0 > 1_000 && after.0 == after.1);
    for (number, this) in recording_import.record.all.iter().enumerate() {
        let cause = this.cause.map(|cause| &recording_import.record.all[cause]);
        assert!(this.cause.is_none_or(|cause| cause < number));
        assert!(cause.is_none_or(|cause| cause.at_ns <= this.at_ns));
    }
    assert_eq!(recording_import.drift_ns, 0);
    assert!(
        recording_import
            .recorded_boots
            .iter()
            .any(|recorded_boot| recorded_boot.place.moved_ns > 0)
    );
    // The true start time lies within the reported error bounds.
    let first = &recording_import.recorded_boots[0];
    for recorded_boot in &recording_import.recorded_boots {
        let (place, truth) = (
            &recorded_boot.place,
            recorded_boots[&recorded_boot.boot].from_ns,
        );
        let reported = place.from_ns as i64 - first.place.from_ns as i64;
        let true_distance = truth as i64 - recorded_boots[&first.boot].from_ns as i64;
        let error = reported - true_distance;
        let (earlier, later) = (
            place.earlier_ns.expect("known"),
            place.later_ns.expect("known"),
        );
        assert!(
            error <= earlier as i64 && -error <= later as i64,
            "{recorded_boot:?}"
        );
        assert!(
            earlier + later < 3_000_000,
            "a few ways long: {recorded_boot:?}"
        );
    }
}

fn leader_after(record: &Record, at_ns: u64) -> NodeId {
    let leads = |notice: &Notice| {
        matches!(
            notice,
            Notice::Raft(raft::Notice::RoleChanged {
                to: Role::Leader,
                ..
            })
        )
    };
    let found = record
        .all
        .iter()
        .find(|this| this.at_ns >= at_ns && this.notices().any(leads));
    found.and_then(|this| this.node).expect("somebody leads")
}

#[test]
fn why_names_the_end_of_the_old_leader() {
    let (_, _, directory) = recorded("why", |_| 0);
    let record = recording_import::read(&[directory])
        .expect("replayed")
        .record;
    let ended = record
        .all
        .iter()
        .find(|this| {
            matches!(
                this.what,
                What::Ended {
                    tail: Tail::Cut { .. },
                    ..
                }
            )
        })
        .expect("the leader crashed");
    let old = ended.node.expect("a node");
    assert_eq!(down_since(&record, old, ended.at_ns + 1), Some(ended.at_ns));
    let new = leader_after(&record, ended.at_ns);
    let evidence = why(&record, new, Fact::Leader, Some(ended.at_ns));
    let assert_evidence = |part: &str, node: NodeId, words: &str| {
        let fits = |piece: &&quorate_sim::why::Evidence| {
            piece.part == part && piece.node == node.0 && piece.words.contains(words)
        };
        assert!(
            evidence.iter().any(|piece| fits(&piece)),
            "{part}: {evidence:#?}"
        );
    };
    assert_evidence("process", old, "breaks off");
    assert_evidence("connection", new, &format!("connection down with {old}"));
    assert_evidence("role", new, "the leader's connection broke");
    let parts: Vec<_> = evidence.iter().map(|piece| piece.part).collect();
    assert!(parts.contains(&"vote given") && parts.contains(&"last heartbeat"));
    let evidence = why(&record, old, Fact::Dead, None);
    let parts: Vec<_> = evidence.iter().map(|piece| piece.part).collect();
    for part in ["connection", "relay asked", "nack", "process"] {
        assert!(parts.contains(&part), "{part}: {evidence:#?}");
    }
}

fn sim(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_sim"))
        .args(args)
        .output()
        .expect("the program starts")
}

fn text(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).expect("text")
}

fn stderr(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).expect("text")
}

#[test]
fn replay_view_and_why_accept_recordings() {
    let (_, recorded_boots, directory) = recorded("verbs", |_| 0);
    let all = directory.display().to_string();
    assert!(stderr(&sim(&["diff", &all, &all])).contains("takes no recordings"));
    assert!(stderr(&sim(&["shrink", &all])).contains("takes no recordings"));
    let whole = sim(&["replay", &all]);
    assert_eq!(whole.status.code(), Some(0), "{whole:?}");
    let printed = text(&whole);
    assert!(printed.contains("→PreCandidate"), "{printed}");
    assert!(printed.contains("every step agrees"), "{printed}");
    let print = printed
        .lines()
        .find_map(|line| line.strip_prefix("fingerprint "));
    let print = print.expect("a fingerprint").to_string();
    let expect = |print: &str| {
        sim(&["replay", &all, "--quiet", "--expect", print])
            .status
            .code()
    };
    assert_eq!((expect(&print), expect("00")), (Some(0), Some(3)));
    let window = [
        "replay", &all, "--from", "3s", "--for", "2s", "--node", "n2",
    ];
    let part = text(&sim(&window));
    let mut lines = part
        .lines()
        .filter(|line| line.starts_with("t=") && line.contains("  "));
    assert!(part.len() < printed.len() && lines.all(|l| l.contains(" n2 ") || l.contains("Unix")));
    let files: Vec<String> = recorded_boots
        .keys()
        .map(|p| file(&directory, *p).display().to_string())
        .collect();
    let args: Vec<&str> = ["replay", "--json"]
        .into_iter()
        .chain(files[..2].iter().map(String::as_str))
        .collect();
    let json: serde_json::Value = serde_json::from_slice(&sim(&args).stdout).expect("JSON");
    assert_eq!(json["recordings"].as_array().map(Vec::len), Some(2));
    assert_eq!(json["recordings"][0]["boot"], "n1#1");
    let one = sim(&["replay", &files[0], "--quiet"]);
    assert_eq!(one.status.code(), Some(0), "{one:?}");
    let page = directory.join("page.html").display().to_string();
    assert_eq!(stderr(&sim(&["view", &files[0], "-o", &page])), "");
    assert_eq!(sim(&["view", &all, "-o", &page]).status.code(), Some(0));
    assert!(
        std::fs::read_to_string(&page)
            .expect("a page")
            .contains("recording of n1 n2")
    );
    assert_eq!(
        sim(&["why", &all, "n2", "dead", "--at", "99s"])
            .status
            .code(),
        Some(1)
    );
}

#[test]
fn stepper_moves_forward_and_back_in_a_recording() {
    let (_, _, directory) = recorded("step", |_| 0);
    let mut child = Command::new(env!("CARGO_BIN_EXE_sim"))
        .arg("replay")
        .arg(&directory)
        .args(["--step", "--from", "3s", "--node", "n2"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the program starts");
    let mut keys = child.stdin.take().expect("a pipe");
    keys.write_all(b"\nn\nb\ns\nq\n").expect("keys");
    drop(keys);
    let output = child.wait_with_output().expect("it ends");
    let out = text(&output);
    let events: Vec<&str> = out.lines().filter(|line| line.starts_with('#')).collect();
    assert_eq!((events.len(), events[0]), (3, events[2]), "{out}");
    assert!(
        out.contains("n2#1 ") && out.contains("member n1#1"),
        "{out}"
    );
}

#[test]
fn bad_recording_is_reported_with_its_file_and_position() {
    let (record, recorded_boots, directory) = recorded("broken", |_| 0);
    let one = |name: &str, bytes: &[u8]| {
        let path = folder("broken-one").join(name);
        std::fs::write(&path, bytes).expect("written");
        sim(&["replay", &path.display().to_string(), "--quiet"])
    };
    let (peer, recorded_boot) = recorded_boots.first_key_value().expect("one");
    let bytes = &recorded_boot.bytes;
    let cut = one("cut.recording", &bytes[..bytes.len() - 30]);
    assert_eq!(cut.status.code(), Some(0), "{cut:?}");
    assert!(text(&cut).contains("breaks off in "), "{cut:?}");
    let mut flipped = bytes.clone();
    flipped[bytes.len() / 2] ^= 4;
    let flipped = one("flipped.recording", &flipped);
    assert_eq!(flipped.status.code(), Some(2), "{flipped:?}");
    let reported = stderr(&flipped);
    assert!(
        reported.contains("flipped.recording: damaged at byte "),
        "{reported}"
    );
    let foreign = one("foreign.recording", b"something else entirely");
    assert_eq!(foreign.status.code(), Some(2));
    assert!(stderr(&foreign).contains("foreign.recording: not a recording"));
    let missing = sim(&["replay", "no-such.recording"]);
    assert_eq!(missing.status.code(), Some(2));
    let nothing = sim(&["replay", &folder("nothing").display().to_string()]);
    assert_eq!(nothing.status.code(), Some(2));
    assert!(stderr(&nothing).contains("no recording in "));

    // Forge a divergence: one step is recorded without its actions.
    let (mut forged, mut writer) = (Vec::new(), Writer::new());
    let own = record
        .all
        .iter()
        .filter(|this| this.node == Some(peer.node));
    let mut wrong = 0;
    for this in own {
        match &this.what {
            What::Started { boot: 1, start } => {
                encode_start(start, None, &mut forged).expect("short");
            }
            What::Step(Step {
                now,
                event,
                actions,
                ..
            }) => {
                writer.before(*now, event).expect("short");
                let is_forged = wrong == 0 && writer.next() > 50 && !actions.is_empty();
                if is_forged {
                    wrong = writer.next() - 1;
                }
                writer.after(if is_forged { &[] } else { actions });
            }
            What::Crashed { .. } | What::Stopped(_) => break,
            What::Started { .. }
            | What::Ended { .. }
            | What::FaultInjected(_)
            | What::Paused(_)
            | What::Resumed
            | What::Healed
            | What::Violated(_) => {}
        }
    }
    forged.extend(writer.take());
    let forged = one("forged.recording", &forged);
    assert_eq!(forged.status.code(), Some(3), "{forged:?}");
    let reported = stderr(&forged);
    assert!(
        reported.contains("forged.recording: diverged at step"),
        "{reported}"
    );
    assert!(
        reported.contains(&format!("step {wrong} ")) && reported.contains("replayed action: "),
        "{reported}"
    );

    let copy = directory.join("n9-000009.recording");
    std::fs::write(&copy, bytes).expect("written");
    let twice = recording_import::read(std::slice::from_ref(&directory));
    assert_matches!(twice, Err(ImportError::Twice { .. }));
}

#[test]
fn torn_start_in_a_directory_is_skipped_and_a_node_without_recording_is_an_error() {
    let (_, boots, directory) = recorded("torn", |_| 0);
    let whole = &boots.values().next().expect("one").bytes;
    let (alone, name) = (folder("torn-alone"), "n9-000001.recording");
    let replay =
        |path: &Path, node| sim(&["replay", "--quiet", "--node", node, &path.to_string_lossy()]);
    for torn in [&[][..], &[0; 512], &whole[..100]] {
        std::fs::write(directory.join(name), torn).expect("written");
        let replayed = replay(&directory, "n1");
        assert_eq!(replayed.status.code(), Some(0), "{replayed:?}");
        assert!(stderr(&replayed).contains(&format!("{name}: skipped")));

        let named = recording_import::read(&[directory.clone(), directory.join(name)]);
        assert_matches!(named, Err(ImportError::Replay { .. }));
        std::fs::write(alone.join(name), torn).expect("written");
        let only = recording_import::read(std::slice::from_ref(&alone));
        assert_matches!(only, Err(ImportError::Replay { .. }));
    }
    assert_eq!(replay(&directory, "n9").status.code(), Some(2));
}

#[test]
fn late_step_shows_as_a_pause_in_why_and_view() {
    let plan = Plan::from_text("t", "nodes 3\nat 2s pause n3 for 7s\nend at 12s").expect("a plan");
    let directory = folder("paused");
    for (peer, boot) in recorded_boots(&des::record(&plan).1, |_| 0) {
        std::fs::write(file(&directory, peer), boot.bytes).expect("written");
    }
    let imported = recording_import::read(&[directory]).expect("replayed");
    let evidence = why(&imported.record, NodeId(3), Fact::Dead, Some(0));
    assert!(evidence.iter().any(|it| it.words.contains("is paused")));
    let mut events = quorate_sim::view::build_model(&imported.record).events;
    events.retain(|it| ["pause", "resume"].contains(&it.kind));
    let found: Vec<_> = events.iter().map(|it| (it.lane, it.kind)).collect();
    assert_eq!(found, [(3, "pause"), (3, "resume")]);
}

/// Imports a run without the recordings of the nodes in `unrecorded`.
fn imported(name: &str, scenario: &str, unrecorded: &[NodeId]) -> Record {
    let plan = Plan::from_text(name, scenario).expect("a plan");
    let directory = folder(name);
    for (peer, boot) in recorded_boots(&des::record(&plan).1, |_| 0) {
        if !unrecorded.contains(&peer.node) {
            std::fs::write(file(&directory, peer), boot.bytes).expect("written");
        }
    }
    let imported = recording_import::read(&[directory]);
    imported.expect("replayed").record
}

#[test]
fn node_whose_recording_was_fetched_early_is_not_shown_as_crashed() {
    let plan = Plan::from_text("t", "nodes 3\nclients none\nend at 8s").expect("a plan");
    let directory = folder("fetched");
    for (peer, mut boot) in recorded_boots(&des::record(&plan).1, |_| 0) {
        if peer.node == NodeId(1) {
            boot.bytes.truncate(boot.bytes.len() / 2);
        }
        std::fs::write(file(&directory, peer), boot.bytes).expect("written");
    }
    let printed = text(&sim(&["replay", "--quiet", &directory.to_string_lossy()]));
    assert!(printed.contains(": the process ran on"), "{printed}");
    let imported = recording_import::read(&[directory]);
    let record = imported.expect("replayed").record;
    assert_eq!(down_since(&record, NodeId(1), record.end_ns), None);
    let events = quorate_sim::view::build_model(&record).events;
    assert!(events.iter().all(|it| it.kind != "crash"));
}

#[test]
fn crash_of_a_leader_with_a_fast_clock_comes_before_the_failover() {
    let scenario = "nodes 3\nclients none\nat 1s transfer leadership to n1\n\
                    at 2s clock n1 drift +50000ppm\nat 10020ms crash n1\nend at 12s";
    let record = imported("fast", scenario, &[]);
    let evidence = why(&record, NodeId(1), Fact::Dead, Some(0));
    let is_crash = |it: &quorate_sim::why::Evidence| it.words.contains("breaks off");
    assert!(evidence.iter().any(is_crash), "{evidence:#?}");
}

#[test]
fn boots_of_a_node_do_not_overlap_although_a_clock_stands_still() {
    let scenario = "nodes 3\nat 2s crash n1, restart after 100ms\n\
                    at 5s clock n2 drift -900000ppm for 5s\n\
                    at 12s crash n1, restart after 100ms\nend at 16s";
    let mut runs = false;
    for this in &imported("still", scenario, &[]).all {
        let starts = matches!(this.what, What::Started { .. });
        if this.node == Some(NodeId(1)) && (starts || matches!(this.what, What::Ended { .. })) {
            assert_ne!(runs, starts, "at {} ns", this.at_ns);
            runs = starts;
        }
    }
}

#[test]
fn why_shows_only_the_probe_of_the_accuser_although_a_node_is_unrecorded() {
    for unrecorded in [1, 2, 3, 4].map(NodeId) {
        let scenario = "nodes 5\nat 4s pause n5 for 7s\nend at 10s";
        let record = imported("accuser", scenario, &[unrecorded]);
        let evidence = why(&record, NodeId(5), Fact::Suspect, Some(0));
        for probe in evidence.iter().filter(|it| it.part == "probe") {
            let accuser = format!("accused by n{}", probe.node);
            assert!(evidence[0].words.contains(&accuser), "{evidence:#?}");
        }
    }
}
