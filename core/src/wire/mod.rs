//! All messages between nodes, in one union, and their encoding.
//!
//! The union itself never passes through the codec: a frame's header names the type of its message
//! by a code, and each code stands for one plain struct. So an unknown type is refused before a
//! byte of it is read, and a new message is a new number, not a changed union. `tests/wire/` holds
//! the frozen bytes of each.
//!
//! Deliberately absent: bounds on the contents of a message. The receiving state machine checks
//! them.

pub mod codec;

use alloc::vec::Vec;

pub use codec::DecodeError;

use crate::transport::{Link, Priority, SubmitError};
use crate::{control, gossip, membership, raft};

/// A message of the state machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// Liveness and dissemination.
    Membership(membership::Message),
    /// Consensus.
    Raft(raft::Message),
    /// Proposals.
    Control(control::Message),
    /// State that nodes publish about themselves.
    Gossip(gossip::Message),
}

/// The one table of messages. A row has the type code, which is frozen and never given out again,
/// the message, the priority it is sent with, and perhaps its `Queueing`. Encoding, decoding and
/// [`MESSAGES`] are generated from it.
macro_rules! messages {
    ($($part:ident($module:ident) {
        $($code:literal $name:ident $priority:ident $($queueing:ident)?;)*
    })*) => {
        /// The type code and the name of every message.
        pub const MESSAGES: &[(u8, &str)] = &[$($(($code, stringify!($name)),)*)*];

        fn queueing(code: u8) -> Queueing {
            match code {
                $($($($code => Queueing::$queueing,)?)*)*
                _ => Queueing::InOrder,
            }
        }

        impl Message {
            /// The priority it is sent with.
            #[must_use]
            pub fn priority(&self) -> Priority {
                match self {
                    $($(Message::$part($module::Message::$name(_)) => Priority::$priority,)*)*
                }
            }

            /// Appends the encoded message to `body` and returns its type code.
            pub fn encode(&self, body: &mut Vec<u8>) -> u8 {
                match self {
                    $($(Message::$part($module::Message::$name(message)) => {
                        codec::encode(message, body);
                        $code
                    })*)*
                }
            }

            /// Decodes a message of the given type.
            ///
            /// # Errors
            /// [`DecodeError`] when the type is unknown or the bytes are not exactly one such
            /// message.
            pub fn decode(code: u8, body: &[u8]) -> Result<Message, DecodeError> {
                Ok(match code {
                    $($($code => Message::$part($module::Message::$name(codec::decode(body)?)),)*)*
                    code => return Err(DecodeError::UnknownType { code }),
                })
            }
        }
    };
}

// All Raft messages have the priority `Critical`, including those with entries. A leader may queue
// megabytes of them, so a message overtakes if a timeout waits for it and it need not follow those
// entries.
messages! {
    Membership(membership) {
        0x10 Ping Critical Overtakes;
        0x11 Ack Critical Overtakes;
        0x12 PingReq Critical Overtakes;
        0x13 Nack Critical Overtakes;
        0x14 Join Normal;
        0x15 JoinReply Normal;
        0x16 Gossip High;
        0x17 Sync Normal;
        0x18 SyncReply Normal;
        0x19 JoinRejected High;
    }
    Raft(raft) {
        0x20 PreVote Critical Overtakes;
        0x21 PreVoteReply Critical Overtakes;
        0x22 Vote Critical Overtakes;
        0x23 VoteReply Critical Overtakes;
        0x24 Append Critical;
        0x25 AppendReply Critical Overtakes;
        0x26 TimeoutNow Critical;
        0x27 InstallSnapshot Critical;
        0x28 SnapshotReply Critical Overtakes;
        0x29 ReadIndex Critical Overtakes;
        0x2a ReadIndexReply Critical Overtakes;
        0x2b LeaderStepDown Critical;
        0x2c NewLog Critical;
        0x2d NewLogReply Critical;
        0x2e VoterQuery Critical;
        0x2f VoterInfo Critical;
        0x50 Heartbeat Critical Overtakes;
    }
    Control(control) {
        0x30 Forward High Coalesces;
        0x31 Answer High;
        0x32 AdmissionQuery High;
        0x33 AdmissionInfo High;
    }
    Gossip(gossip) {
        0x40 Digest High;
        0x41 PartHashes High;
        0x42 Summary High;
        0x43 Updates High;
    }
}

/// How a message is queued behind others of the same priority.
enum Queueing {
    InOrder,
    Overtakes,
    /// Its sender repeats it by a timer. A long one is dropped if it closely follows an equal one.
    Coalesces,
}

/// Queues an encoded message in a connection, as its type requires.
///
/// # Errors
/// [`SubmitError`]: nothing was queued.
pub fn submit(
    link: &mut Link,
    priority: Priority,
    code: u8,
    body: &[u8],
) -> Result<(), SubmitError> {
    match queueing(code) {
        Queueing::InOrder => link.submit(priority, code, body),
        Queueing::Overtakes => link.submit_overtaking(priority, code, body),
        Queueing::Coalesces => link.submit_coalescing(priority, code, body),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_message_type_is_rejected() {
        let known = (0..=u8::MAX).filter(|code| {
            Message::decode(*code, &[]) != Err(DecodeError::UnknownType { code: *code })
        });
        assert_eq!(known.count(), MESSAGES.len());
        assert_eq!(
            Message::decode(0x1f, &[0; 64]),
            Err(DecodeError::UnknownType { code: 0x1f })
        );
    }
}
