//! A running cluster in which node 1 receives arbitrary messages. It must handle every message that
//! decodes without a panic or an overflow, and keep running.
#![no_main]

#[path = "../../core/tests/harness/mod.rs"]
#[allow(dead_code)] // Tests use the rest.
mod harness;

use std::sync::LazyLock;

use arbitrary::Arbitrary;
use harness::{Cluster, address};
use libfuzzer_sys::fuzz_target;
use quorate_core::node::Command;
use quorate_core::wire::Message;

#[derive(Arbitrary, Debug)]
enum Act {
    Wait {
        millis: u8,
    },
    /// Replaces some bytes of a message in flight.
    Alter {
        nth: u8,
        at: u16,
        removed: u8,
        inserted: Vec<u8>,
    },
    /// Overwrites eight bytes of a message in flight with a number close to `u64::MAX`.
    Increase {
        nth: u8,
        at: u8,
        below_max: u8,
    },
    /// Replaces a whole message in flight.
    Replace {
        nth: u8,
        code: u8,
        body: Vec<u8>,
    },
}

/// Changes a message in flight to node 1, unless the result does not decode.
fn change(cluster: &mut Cluster, nth: u8, change: impl FnOnce(&mut u8, &mut Vec<u8>)) {
    let mut messages: Vec<&mut Message> = cluster.messages_to(1).collect();
    if messages.is_empty() {
        return;
    }
    let nth = usize::from(nth) % messages.len();
    let mut body = Vec::new();
    let mut code = messages[nth].encode(&mut body);
    change(&mut code, &mut body);
    if let Ok(message) = Message::decode(code, &body) {
        *messages[nth] = message;
    }
}

static RUNNING: LazyLock<Cluster> = LazyLock::new(|| {
    let mut cluster = Cluster::new(3, 1);
    for node in 2..=3 {
        let seeds = vec![address(1)];
        cluster.command(node, Command::Join { seeds });
    }
    cluster.run_until(20_000, "one leader, known to all", |it| {
        it.leader().is_some()
    });
    cluster
});

fuzz_target!(|acts: Vec<Act>| {
    let mut cluster = RUNNING.clone();
    for act in acts {
        match act {
            Act::Wait { millis } => cluster.run_for(millis.into()),
            Act::Alter {
                nth,
                at,
                removed,
                inserted,
            } => change(&mut cluster, nth, |_, body| {
                let start = usize::from(at) % (body.len() + 1);
                let end = (start + usize::from(removed)).min(body.len());
                body.splice(start..end, inserted);
            }),
            Act::Increase { nth, at, below_max } => change(&mut cluster, nth, |_, body| {
                let number = u64::MAX - u64::from(below_max);
                let places = body.len().saturating_sub(7).max(1);
                let rest = body.iter_mut().skip(usize::from(at) % places);
                for (byte, new) in rest.zip(number.to_le_bytes()) {
                    *byte = new;
                }
            }),
            Act::Replace { nth, code, body } => {
                change(&mut cluster, nth, |old_code, old_body| {
                    (*old_code, *old_body) = (code, body);
                });
            }
        }
        // Advance the time after every act, so that new messages are in flight.
        cluster.run_for(1);
    }
    cluster.run_for(300);
});
