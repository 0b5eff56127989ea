//! The demo's `kill -9`, recorded by real processes and replayed by the simulator.

use std::path::PathBuf;
use std::process::Command;

use quorate_core::id::NodeId;
use quorate_core::notice::Notice;
use quorate_core::raft::{self, Role};
use quorate_core::recording::{End, Tail};
use quorate_sim::record::{Record, What};
use quorate_sim::recording_import;
use quorate_sim::why::{Evidence, Fact, why};

/// The first leader after the given time.
fn leader_after(record: &Record, at_ns: u64) -> NodeId {
    let leads = |notice: &Notice| {
        let Notice::Raft(notice) = notice else {
            return false;
        };
        matches!(
            notice,
            raft::Notice::RoleChanged {
                to: Role::Leader,
                ..
            }
        )
    };
    let leads =
        |this: &&quorate_sim::record::TraceEvent| this.at_ns >= at_ns && this.notices().any(leads);
    let found = record.all.iter().find(leads);
    found.and_then(|this| this.node).expect("somebody leads")
}

fn has(evidence: &[Evidence], part: &str, node: NodeId, words: &str) -> bool {
    let fits = |piece: &Evidence| piece.part == part && piece.node == node.0;
    evidence
        .iter()
        .any(|piece| fits(piece) && piece.words.contains(words))
}

#[test]
fn recording_of_a_killed_leader_is_replayed_and_explained() {
    let directory = tempfile::tempdir().expect("a directory");
    let recordings = directory.path().join("recordings");
    let demo = Command::new(env!("CARGO_BIN_EXE_demo"))
        .args(["--nodes", "3", "--json", "--record"])
        .arg(&recordings)
        .output()
        .expect("the demo starts");
    assert!(demo.status.success(), "{demo:?}");

    // Loading the recordings replays every step and compares it with the recorded one.
    let paths = [recordings];
    let recording_import = recording_import::read(&paths).expect("every step agrees");
    assert_eq!(
        recording_import.fingerprint(),
        recording_import::read(&paths).expect("again").fingerprint()
    );
    assert_eq!(
        recording_import.recorded_boots.len(),
        7,
        "three boots, one more of the killed node, and three by the rolling restart"
    );
    let stopped = Tail::Ended(End::Stopped);
    let killed = recording_import
        .recorded_boots
        .iter()
        .find(|recorded_boot| recorded_boot.tail != stopped);
    let killed = killed.expect("one was killed").boot;
    let old = killed.node;
    let boots = recording_import.recorded_boots.iter().map(|it| it.boot);
    let later = boots.filter(|it| it.node == old && it.boot > killed.boot);
    assert_eq!(
        later.count(),
        2,
        "after the kill, and by the rolling restart"
    );
    for recorded_boot in &recording_import.recorded_boots {
        let is_killed = recorded_boot.boot == killed;
        assert_eq!(
            recorded_boot.tail == stopped,
            !is_killed,
            "{recorded_boot:?}"
        );
        // One machine, one wall clock: nothing was moved far.
        assert!(
            recorded_boot.place.moved_ns < 50_000_000,
            "{recorded_boot:?}"
        );
        let alone: [PathBuf; 1] = [recorded_boot.file.clone()];
        let alone = recording_import::read(&alone).expect("alone");
        assert_eq!(
            alone.recorded_boots[0].fingerprint,
            recorded_boot.fingerprint
        );
    }

    let record = &recording_import.record;
    let ended = |this: &&quorate_sim::record::TraceEvent| {
        this.node == Some(old) && matches!(this.what, What::Ended { .. })
    };
    let ended_ns = record.all.iter().find(ended).expect("it was killed").at_ns;
    let new = leader_after(record, ended_ns);
    assert_ne!(new, old);
    let evidence = why(record, new, Fact::Leader, Some(ended_ns));
    assert!(
        has(&evidence, "process", old, "breaks off"),
        "{evidence:#?}"
    );
    let broken = format!("connection down with {old}");
    assert!(has(&evidence, "connection", new, &broken), "{evidence:#?}");
    assert!(
        has(&evidence, "role", new, "→PreCandidate"),
        "{evidence:#?}"
    );

    let evidence = why(record, old, Fact::Dead, Some(ended_ns));
    assert!(evidence[0].words.contains("accused by n"), "{evidence:#?}");
    let parts: Vec<_> = evidence.iter().map(|piece| piece.part).collect();
    for part in ["process", "relay asked", "nack"] {
        assert!(parts.contains(&part), "{part}: {evidence:#?}");
    }
}
