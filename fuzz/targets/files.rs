//! Parses arbitrary bytes as each kind of input file: a recording, a backup, a configuration or a
//! scenario. The parser may return an error, but must not panic.
#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_core::durable::backup::Backup;
use quorate_core::node::Config;
use quorate_core::recording::replay_recording;
use quorate_sim::scenario::Scenario;

fuzz_target!(|input: &[u8]| {
    let Some((kind, bytes)) = input.split_first() else {
        return;
    };
    match kind % 4 {
        0 => drop(replay_recording(bytes, |_, _, _, _| {})),
        1 => drop(Backup::decode(bytes)),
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
