//! Two honest ends over a network that drops connections and corrupts bytes. Without corruption,
//! every message is delivered exactly once and in order, and is acknowledged only after delivery.
#![no_main]

use std::collections::VecDeque;

use arbitrary::Arbitrary;
use libfuzzer_sys::fuzz_target;
use quorate_core::transport::{CloseReason, Priority};
use quorate_fuzz::{End, Observed, exchange};

#[derive(Arbitrary, Debug)]
enum Act {
    Send { class: u8, len: u16 },
    Record,
    Deliver { len: u16 },
    Take,
    Corrupt { at: u16, bit: u8 },
    Reconnect,
    Wait { millis: u16 },
    Tick,
}

#[derive(Arbitrary, Debug)]
struct Input {
    acts: Vec<(bool, Act)>,
}

/// One direction of the connection: its bytes in flight, and its undelivered messages.
#[derive(Default)]
struct Direction {
    wire: Vec<u8>,
    is_broken: bool,
    due: [VecDeque<(u64, Vec<u8>)>; 4],
    delivered: [u64; 4],
    sent: u8,
}

struct Pair {
    ends: [End; 2],
    /// Indexed by the sending end.
    directions: [Direction; 2],
}

impl Pair {
    /// Checks the outputs of an end, unless bytes were corrupted. Detecting corruption is the job
    /// of TLS: without it, an end may report anything, reset its session, or blame its honest peer.
    fn judge(&mut self, at: usize) {
        let other = 1 - at;
        let observed = std::mem::take(&mut self.ends[at].observed);
        if self.directions.iter().any(|direction| direction.is_broken) {
            return;
        }
        for output in observed {
            match output {
                Observed::Message(class, body) => {
                    let direction = &mut self.directions[other];
                    let due = direction.due[class as usize].pop_front();
                    let (number, due) = due.expect("no message was expected");
                    assert!(due == body, "message {number} is not the one that was sent");
                    direction.delivered[class as usize] = number;
                }
                Observed::Acked(class, number) => {
                    let delivered = self.directions[at].delivered[class as usize];
                    let due = self.directions[at].due[class as usize].front();
                    let is_early = due.is_some_and(|(due, _)| *due <= number);
                    assert!(!is_early, "{number} acknowledged, {delivered} delivered");
                }
                Observed::Lost => panic!("the session was lost"),
                Observed::Closed(reason) => {
                    let is_fault = matches!(reason, CloseReason::Fault(_));
                    assert!(!is_fault, "an honest end is reported as faulty: {reason:?}");
                }
            }
        }
    }

    fn reconnect(&mut self) {
        for (end, direction) in self.ends.iter_mut().zip(&mut self.directions) {
            end.reconnect();
            direction.wire.clear();
        }
    }

    fn act(&mut self, at: usize, act: Act) {
        let (end, direction) = (&mut self.ends[at], &mut self.directions[at]);
        match act {
            Act::Send { class, len } => {
                let class = Priority::ALL[usize::from(class % 4)];
                direction.sent = direction.sent.wrapping_add(1);
                let body = vec![direction.sent; usize::from(len % 20_000)];
                if let Some(number) = end.send(class, &body) {
                    direction.due[class as usize].push_back((number, body));
                }
            }
            Act::Record => direction.wire.extend(end.record()),
            Act::Deliver { len } => {
                let len = usize::from(len).min(direction.wire.len());
                let bytes: Vec<u8> = direction.wire.drain(..len).collect();
                if !self.ends[1 - at].is_closed() {
                    self.ends[1 - at].receive(&bytes);
                }
                self.judge(1 - at);
            }
            Act::Take => end.take(),
            Act::Corrupt { at, bit } => {
                if let Some(byte) = direction.wire.get_mut(usize::from(at)) {
                    *byte ^= 1 << (bit % 8);
                    direction.is_broken = true;
                }
            }
            Act::Reconnect => self.reconnect(),
            Act::Wait { millis } => {
                for end in &mut self.ends {
                    end.now = end.now + std::time::Duration::from_millis(millis.into());
                }
            }
            Act::Tick => {
                end.tick();
                self.judge(at);
            }
        }
    }

    /// Reconnects, and asserts that all messages arrive over the healthy connection.
    fn settle(mut self) {
        if self.directions.iter().any(|direction| direction.is_broken) {
            return;
        }
        self.reconnect();
        for _ in 0..200 {
            for at in 0..2 {
                let [a, b] = &mut self.ends;
                let (from, to) = if at == 0 { (a, b) } else { (b, a) };
                exchange(from, to);
                for _ in 0..64 {
                    to.take();
                }
                self.judge(1 - at);
            }
        }
        for direction in &self.directions {
            assert!(
                direction.due.iter().all(VecDeque::is_empty),
                "a message did not arrive"
            );
        }
    }
}

fuzz_target!(|input: Input| {
    let mut pair = Pair {
        ends: End::pair(),
        directions: Default::default(),
    };
    for (at, act) in input.acts {
        pair.act(usize::from(at), act);
    }
    pair.settle();
});
