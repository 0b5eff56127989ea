//! Parses arbitrary bytes as each kind of input file: a recording, a backup, a configuration or a
//! scenario. The parser may return an error, but must not panic.
#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_core::durable::backup::Backup;
use quorate_core::id::{ClusterId, LogIndex, NodeId, Term};
use quorate_core::node::Config;
use quorate_core::payload::Payload;
use quorate_core::raft::Snapshot;
use quorate_core::recording::replay_recording;
use quorate_sim::scenario::Scenario;

fuzz_target!(|input: &[u8]| {
    let Some((kind, bytes)) = input.split_first() else {
        return;
    };
    match kind % 4 {
        0 => drop(replay_recording(bytes, |_, _, _, _| {})),
        1 => {
            drop(Backup::decode(bytes));
            // The fuzzer cannot guess a checksum, so the input is also tried as a backup's state.
            let (voters, state) = ([NodeId(1)].into(), Payload::copy_from(bytes));
            let snapshot = Snapshot::new(LogIndex(100), Term(5), voters, state);
            let cluster = ClusterId::new("fuzz").expect("a name");
            drop(Backup::decode(&Backup { cluster, snapshot }.encode()));
        }
        _ => {
            let text = String::from_utf8_lossy(bytes);
            if kind % 4 == 2 {
                drop(toml::from_str::<Config>(&text));
            } else if let Ok(scenario) = Scenario::parse("fuzz", &text) {
                let _plan = scenario.plan(1);
            }
        }
    }
});
