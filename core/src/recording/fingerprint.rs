//! One hash over all actions of a node.
//!
//! Each step's actions become bytes, through the codecs of the wire and the log, and the bytes are
//! folded with XXH3. All of that is specified: the same events give the same fingerprint on every
//! platform, under every toolchain, in every build that behaves alike.
//!
//! Deliberately absent: the contents of notices and routing tables. Both are derived from the
//! node's state for its host; only their kind and their position among the actions are hashed.

use alloc::vec::Vec;
use core::fmt;

use twox_hash::XxHash3_64;

use super::event::Address;
use crate::node::Action;
use crate::wire::codec;

/// The capacity that the scratch buffer keeps between steps.
const SCRATCH_KEPT: usize = 16 << 20;

// The tags of actions. The numbers are frozen.
const SEND: u8 = 0;
const DIAL: u8 = 1;
const HANGUP: u8 = 2;
const PERSIST: u8 = 3;
const REPLY: u8 = 4;
const ROUTES: u8 = 5;
const NOTICE: u8 = 6;
const HALT: u8 = 7;
const ADMIT: u8 = 8;
const MACHINES: u8 = 9;
const DIAL_THROUGH: u8 = 10;

/// A running 64-bit hash over steps. It is not cryptographic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Fingerprint(u64);

impl Fingerprint {
    /// Folds the actions of one step in; `scratch` is overwritten.
    pub fn fold(&mut self, actions: &[Action], scratch: &mut Vec<u8>) {
        scratch.clear();
        for action in actions {
            encode(action, scratch);
        }
        self.0 = XxHash3_64::oneshot_with_seed(self.0, scratch);
        // One step can hold a whole snapshot.
        scratch.clear();
        scratch.shrink_to(SCRATCH_KEPT);
    }

    /// Its lowest sixteen bits, which a recording stores with each step.
    #[must_use]
    pub(super) const fn check(self) -> u16 {
        (self.0 & 0xffff) as u16
    }

    /// Its value.
    #[must_use]
    pub const fn word(self) -> u64 {
        self.0
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

fn encode(action: &Action, bytes: &mut Vec<u8>) {
    match action {
        Action::Send { link, to, message } => {
            bytes.extend_from_slice(&[SEND, message.priority() as u8, 0]);
            let code = bytes.len() - 1;
            bytes.extend_from_slice(&link.0.to_le_bytes());
            bytes.extend_from_slice(&to.0.to_le_bytes());
            bytes[code] = message.encode(bytes);
        }
        Action::Dial { address, expected } => {
            codec::encode(&(DIAL, Address::from(*address), expected), bytes);
        }
        Action::DialThrough {
            relay,
            relay_address,
            node,
            address,
        } => {
            let ends = (Address::from(*relay_address), Address::from(*address));
            codec::encode(&(DIAL_THROUGH, relay, ends, node), bytes);
        }
        Action::Hangup { link } => codec::encode(&(HANGUP, link), bytes),
        Action::Admit { link } => codec::encode(&(ADMIT, link), bytes),
        Action::Persist { lsn, record } => codec::encode(&(PERSIST, lsn, record), bytes),
        Action::Reply { ticket, answer } => codec::encode(&(REPLY, ticket, answer), bytes),
        Action::Machines(work) => codec::encode(&(MACHINES, work), bytes),
        Action::PublishRoutes(_) => bytes.push(ROUTES),
        Action::Notify(notice) => codec::encode(&(NOTICE, notice.name()), bytes),
        Action::Halt(incompatible) => codec::encode(&(HALT, incompatible), bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{LinkId, Lsn};

    #[test]
    fn order_steps_and_content_count_and_the_value_is_frozen() {
        let hangup = |link| Action::Hangup { link: LinkId(link) };
        let of = |steps: &[&[Action]]| {
            let (mut print, mut scratch) = (Fingerprint::default(), Vec::new());
            steps.iter().for_each(|step| print.fold(step, &mut scratch));
            print
        };
        let both = of(&[&[hangup(1), hangup(2)]]);
        assert_ne!(both, of(&[&[hangup(2), hangup(1)]]));
        assert_ne!(both, of(&[&[hangup(1)], &[hangup(2)]]));
        assert_ne!(
            of(&[&[]]),
            of(&[&[], &[]]),
            "a step that does nothing is a step"
        );
        let boot = Action::Persist {
            lsn: Lsn(1),
            record: crate::durable::Record::Boot { boot: 1 },
        };
        assert_eq!(of(&[&[boot], &[hangup(7)]]).word(), GOLDEN);
    }

    #[test]
    fn large_buffer_is_not_kept() {
        let mut scratch = Vec::with_capacity(4 * SCRATCH_KEPT);
        Fingerprint::default().fold(&[], &mut scratch);
        assert!(scratch.capacity() < 2 * SCRATCH_KEPT);
    }

    /// Recordings of older builds depend on it.
    const GOLDEN: u64 = 4_304_619_925_980_089_554;
}
