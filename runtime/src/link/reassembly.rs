//! The partly received streams and messages of one session with a peer. They end with the session.

use std::collections::BTreeMap;

use quorate_core::payload::Payload;
use quorate_core::transport::Priority;

use crate::inbox::usage::{Charge, Reserved};

/// The generation of a session with a peer. A stream or a request of an earlier generation is void
/// in this one, even if its number is the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SessionGeneration(pub(crate) u64);

/// The streams of the other end, and long messages being reassembled.
#[derive(Default)]
pub(super) struct Reassembly {
    pub(super) generation: SessionGeneration,
    pub(super) streams: BTreeMap<u16, InboundStream>,
    /// Stream bytes to report as consumed without waiting for the host.
    pub(super) consumed: Vec<(u16, usize)>,
    /// Streams that there is no room for.
    pub(super) refused: Vec<u16>,
    /// The charge for the session's partly received messages.
    pub(super) partial: Option<Charge>,
    /// The charge for the session's unacknowledged frames, from the opening of a stream until there
    /// are none.
    pub(super) frames: Option<Charge>,
}

/// An incoming stream, or a long message.
pub(super) enum InboundStream {
    /// The host reads it.
    Stream(async_channel::Sender<Chunk>),
    /// A message longer than `plain_bytes_max`: it is reassembled here.
    Message {
        priority: Priority,
        room: Reserved,
        bytes: Vec<u8>,
    },
}

impl Reassembly {
    /// Discards the state of a session that has ended, and starts the next generation.
    pub(super) fn lose(&mut self) {
        let generation = SessionGeneration(self.generation.0 + 1);
        *self = Reassembly {
            generation,
            ..Reassembly::default()
        };
    }
}

/// A received piece of a stream, or its end.
#[derive(Debug)]
pub(crate) enum Chunk {
    /// The charge is the flow-control cost of the bytes.
    Bytes {
        bytes: Payload,
        charge: Charge,
    },
    End {
        is_complete: bool,
    },
}
