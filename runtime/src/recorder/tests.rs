//! Files and bounds; whole nodes are recorded in the tests of the public API.

use std::assert_matches;
use std::net::SocketAddr;

use quorate_core::control;
use quorate_core::durable::Durable;
use quorate_core::id::{ClusterId, Epoch, LogIndex, Lsn, RoleName, Term, Ticket};
use quorate_core::node::{Command, Config};
use quorate_core::payload::Payload;
use quorate_core::raft::Entry;
use quorate_core::recording::Tail;
use quorate_core::seed::Seed;

use super::*;

const BYTES_MAX: u64 = 64 * 1024;

fn start(node: u64) -> Start {
    let address = SocketAddr::from(([127, 0, 0, 1], 7000));
    let cluster = ClusterId::new("test").expect("a name");
    let mut config = Config::lan(cluster, NodeId(node), address);
    config.voters = vec![NodeId(node)];
    Start {
        config: config.validate().expect("valid"),
        durable: Durable::default(),
        last: Lsn(0),
        seed: Seed::from_number(1),
        now: Time::ZERO,
    }
}

fn in_directory(directory: &Path, recordings_max: u32) -> Recording {
    Recording {
        bytes_max: BYTES_MAX,
        recordings_max,
        ..Recording::new(directory)
    }
}

/// A recorder without a task that reads its queue.
fn stuck(start: &Start) -> (Recorder, Receiver<Batch>) {
    let (queue, batches) = async_channel::unbounded();
    let active = ActiveRecording {
        node: start.config.node,
        writer: Writer::new(),
        queue,
        waiting: Arc::default(),
        next: 1,
        _token: Arc::default(),
    };
    (
        Recorder {
            active: Some(active),
        },
        batches,
    )
}

fn step(recorder: &mut Recorder, node: &mut Node, number: u64, event: Event) {
    let (now, mut actions) = (Time::from_millis(number), Vec::new());
    recorder.before(now, &event);
    node.step(now, event, &mut actions);
    recorder.after(&actions);
}

fn big(bytes: usize) -> Event {
    let command = control::Command::Write {
        role: RoleName::new("primary").expect("a name"),
        epoch: Epoch(1),
        key: "k".into(),
        value: Payload::from(vec![1; bytes]),
    };
    let command = Command::Propose {
        request: None,
        command,
    };
    let ticket = Ticket(1);
    Event::Command { ticket, command }
}

/// Writes all queued batches together, as the task does.
fn play(recording_file: &mut RecordingFile, batches: &Receiver<Batch>) -> Option<End> {
    let mut gathered = Gathered::default();
    while let Ok(batch) = batches.try_recv() {
        gathered.add(batch);
    }
    recording_file.write(&gathered).expect("written")
}

fn names(directory: &Path) -> Vec<String> {
    let name = |path: PathBuf| path.file_name().map(|n| n.to_string_lossy().into_owned());
    let files = recordings(directory).expect("readable");
    files.into_iter().filter_map(name).collect()
}

#[test]
fn new_recording_deletes_only_the_oldest_recordings_of_its_node() {
    let directory = tempfile::tempdir().expect("a directory");
    let directory = directory.path().join("made/on/the/way");
    let recording = in_directory(&directory, 3);
    for _ in 0..5 {
        RecordingFile::begin(&recording, &start(1), None).expect("begun");
    }
    RecordingFile::begin(&recording, &start(10), None).expect("begun");
    std::fs::write(directory.join("n1-notes.txt"), "kept").expect("written");
    let recorded_boots = |node, numbers: std::ops::RangeInclusive<u64>| {
        numbers.map(move |number| format!("n{node}-{number:06}.recording"))
    };
    let expected: Vec<_> = recorded_boots(1, 3..=5)
        .chain(recorded_boots(10, 1..=1))
        .collect();
    assert_eq!(names(&directory), expected);
    // An earlier boot that exceeds the present limit counts with its full length.
    let path = directory.join("n1-000004.recording");
    let file = std::fs::OpenOptions::new().write(true).open(path);
    file.and_then(|file| file.set_len(2 * BYTES_MAX))
        .expect("grown");
    RecordingFile::begin(&recording, &start(1), None).expect("begun");
    let expected: Vec<_> = recorded_boots(1, 5..=6)
        .chain(recorded_boots(10, 1..=1))
        .collect();
    assert_eq!(names(&directory), expected);
    assert!(directory.join("n1-notes.txt").exists());
}

#[test]
fn restart_loop_spares_the_last_long_recording() {
    let directory = tempfile::tempdir().expect("a directory");
    let recording = in_directory(directory.path(), 3);
    for seconds in [3600, 3600, 1, 1, 1, 1] {
        let begun = RecordingFile::begin(&recording, &start(1), None).expect("begun");
        let file = std::fs::OpenOptions::new().write(true).open(begun.path());
        let end = SystemTime::now() + Duration::from_secs(seconds);
        file.and_then(|it| it.set_modified(end)).expect("its own");
    }
    let created = directory.path().metadata().and_then(|it| it.created());
    let kept = [if created.is_ok() { 2 } else { 4 }, 5, 6];
    let kept = kept.map(|it| format!("n1-{it:06}.recording"));
    assert_eq!(names(directory.path()), kept);
}

#[cfg(unix)]
#[test]
fn recordings_are_for_their_owner_alone() {
    use std::os::unix::fs::PermissionsExt;
    let directory = tempfile::tempdir().expect("a directory");
    let directory = directory.path().join("recordings");
    let recording_file =
        RecordingFile::begin(&in_directory(&directory, 1), &start(1), None).expect("begun");
    let mode = |path: &Path| {
        let metadata = std::fs::metadata(path).expect("it exists");
        metadata.permissions().mode() & 0o777
    };
    assert_eq!(
        (mode(&directory), mode(recording_file.path())),
        (0o700, 0o600)
    );
}

#[test]
fn full_recording_ends_with_its_reason_within_bytes_max() {
    let directory = tempfile::tempdir().expect("a directory");
    let start = start(1);
    let mut recording_file =
        RecordingFile::begin(&in_directory(directory.path(), 1), &start, None).expect("begun");
    let (mut recorder, batches) = stuck(&start);
    let mut node = start.node();
    let mut taken = 0;
    let end = loop {
        taken += 1;
        step(&mut recorder, &mut node, taken, big(1000));
        recorder.flush();
        if let Some(end) = play(&mut recording_file, &batches) {
            break end;
        }
    };
    assert_eq!(end, End::Full);
    let len = std::fs::metadata(recording_file.path())
        .expect("it exists")
        .len();
    assert!((BYTES_MAX - 2000..=BYTES_MAX).contains(&len), "{len} bytes");
    let replayed = replay_file(recording_file.path(), |_, _, _, _| {}).expect("whole");
    assert_eq!(replayed.tail, Tail::Ended(End::Full));
    assert_eq!(
        replayed.steps,
        taken - 1,
        "all but the one that did not fit"
    );
    // The task is gone, so the recorder becomes inactive.
    drop(batches);
    step(&mut recorder, &mut node, taken + 1, Event::Tick);
    recorder.flush();
    assert!(recorder.active.is_none());
}

#[test]
fn full_recording_keeps_the_batches_that_fit() {
    let directory = tempfile::tempdir().expect("a directory");
    let start = start(1);
    let mut recording_file =
        RecordingFile::begin(&in_directory(directory.path(), 1), &start, None).expect("begun");
    let (mut recorder, batches) = stuck(&start);
    let mut node = start.node();
    for number in 1..=2 * BYTES_MAX / 1000 {
        step(&mut recorder, &mut node, number, big(1000));
        recorder.flush();
    }
    assert_eq!(play(&mut recording_file, &batches), Some(End::Full));
    let len = std::fs::metadata(recording_file.path())
        .expect("it exists")
        .len();
    assert!((BYTES_MAX - 2000..=BYTES_MAX).contains(&len), "{len} bytes");
    let replayed = replay_file(recording_file.path(), |_, _, _, _| {}).expect("whole");
    assert_eq!(replayed.tail, Tail::Ended(End::Full));
}

#[test]
fn a_log_that_is_too_long_is_refused_before_anything_is_deleted() {
    let directory = tempfile::tempdir().expect("a directory");
    let recording = in_directory(directory.path(), 1);
    let mut start = start(1);
    RecordingFile::begin(&recording, &start, None).expect("begun");
    start.durable.raft.log = vec![Entry {
        term: Term(1),
        index: LogIndex(1),
        data: Payload::from(vec![0; 64 * 1024]),
        voters: None,
    }];
    let refused = RecordingFile::begin(&recording, &start, None).expect_err("too long");
    assert!(refused.to_string().contains("recorder.bytes_max"));
    assert_eq!(names(directory.path()), ["n1-000001.recording"]);
}

#[test]
fn a_recorder_that_falls_behind_ends_without_a_gap() {
    let directory = tempfile::tempdir().expect("a directory");
    let start = start(1);
    let recording = Recording::new(directory.path());
    let mut recording_file = RecordingFile::begin(&recording, &start, None).expect("begun");
    let (mut recorder, batches) = stuck(&start);
    let mut node = start.node();
    let mut taken = 0;
    while recorder.active.is_some() {
        taken += 1;
        step(&mut recorder, &mut node, taken, big(1 << 20));
        recorder.flush();
        assert!(taken < 40, "the queue has no bound");
    }
    assert_eq!(taken, 32, "31 of a little over 1 MiB fit into 32 MiB");
    assert_eq!(play(&mut recording_file, &batches), Some(End::Behind));
    let replayed = replay_file(recording_file.path(), |_, _, _, _| {}).expect("whole");
    assert_eq!(
        (replayed.steps, replayed.tail),
        (taken - 1, Tail::Ended(End::Behind))
    );
}

#[test]
fn an_event_too_long_for_a_frame_ends_the_recording_before_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let start = start(1);
    let mut recording_file =
        RecordingFile::begin(&in_directory(directory.path(), 1), &start, None).expect("begun");
    let (mut recorder, batches) = stuck(&start);
    let mut node = start.node();
    step(&mut recorder, &mut node, 1, Event::Tick);
    step(&mut recorder, &mut node, 2, big(16 << 20));
    assert_eq!(play(&mut recording_file, &batches), Some(End::TooLong));
    let replayed = replay_file(recording_file.path(), |_, _, _, _| {}).expect("whole");
    assert_eq!(
        (replayed.steps, replayed.tail),
        (1, Tail::Ended(End::TooLong))
    );
}

#[test]
fn event_that_crashes_the_node_is_recorded() {
    let directory = tempfile::tempdir().expect("a directory");
    let start = start(1);
    let mut recording_file =
        RecordingFile::begin(&in_directory(directory.path(), 1), &start, None).expect("begun");
    let (mut recorder, batches) = stuck(&start);
    let mut node = start.node();
    step(&mut recorder, &mut node, 1, Event::Tick);
    recorder.before(Time::from_millis(2), &Event::DiskStalled);
    drop(recorder);
    assert_eq!(play(&mut recording_file, &batches), None);
    let mut last = None;
    let seen = |_: Time, event: &Event, _: &[Action], _: &Node| last = Some(event.clone());
    let replayed = replay_file(recording_file.path(), seen).expect("whole");
    assert_eq!((replayed.steps, replayed.tail), (2, Tail::Cut { torn: 0 }));
    assert_eq!(last, Some(Event::DiskStalled));
}

#[test]
fn damage_is_named_with_file_and_offset() {
    let directory = tempfile::tempdir().expect("a directory");
    let start = start(1);
    let mut recording_file =
        RecordingFile::begin(&in_directory(directory.path(), 1), &start, None).expect("begun");
    let offset = std::fs::metadata(recording_file.path())
        .expect("it exists")
        .len();
    let (mut recorder, batches) = stuck(&start);
    let mut node = start.node();
    for number in 1..4 {
        step(&mut recorder, &mut node, number, Event::Tick);
    }
    recorder.end(End::Halted);
    assert_eq!(play(&mut recording_file, &batches), Some(End::Halted));
    let mut bytes = std::fs::read(recording_file.path()).expect("readable");
    bytes[usize::try_from(offset).expect("small") + 20] ^= 1;
    std::fs::write(recording_file.path(), bytes).expect("writable");
    let error = replay_file(recording_file.path(), |_, _, _, _| {}).expect_err("damaged");
    let (said, file) = (
        error.to_string(),
        recording_file.path().display().to_string(),
    );
    assert!(said.contains(&file), "{said}");
    assert!(
        said.contains(&format!("damaged at byte {offset} (step 1)")),
        "{said}"
    );
    let missing = replay_file(&directory.path().join("none"), |_, _, _, _| {});
    assert_matches!(missing, Err(RecordingError::Unreadable { .. }));
}

#[test]
fn bounds_are_checked() {
    let mut recording = Recording::new("recordings");
    assert!(recording.problems().is_empty());
    recording.bytes_max = 65_535;
    recording.recordings_max = 0;
    let keys: Vec<_> = recording.problems().iter().map(|p| p.key).collect();
    assert_eq!(keys, ["recorder.bytes_max", "recorder.recordings_max"]);
}

#[test]
fn file_is_removed_if_the_disk_has_no_room_for_its_start() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("n1-000001.recording");
    std::fs::write(&path, "").expect("room");
    let mut room: &mut [u8] = &mut [0; 2];
    assert!(super::file::write_start(&mut room, &path, b"start").is_err());
    assert!(!path.exists());
}

#[cfg(unix)]
#[test]
fn recorder_leaves_free_space_to_the_log() {
    // Like a recording that the operator has deleted, it has no name.
    let file = tempfile::tempfile().expect("a file");
    let disk = rustix::fs::fstatvfs(&file).expect("its disk");
    // This would still fit.
    let len = (disk.f_bavail * disk.f_frsize).saturating_sub(1 << 20);
    assert!(!crate::free_space::leaves_free_space(&file, len));
}
