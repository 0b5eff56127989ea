//! The streams to and from a peer. Streams of an ended session are left alone.

use std::fmt;

use async_channel::Receiver;
use quorate_core::transport::{Priority, SubmitError};

use super::super::reassembly::{Chunk, SessionGeneration};
use super::super::requests::Confirmation;
use super::Peer;

/// Names a stream, among those that were opened in its direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StreamId {
    /// The session it belongs to: other sessions reuse its number.
    pub(crate) generation: SessionGeneration,
    pub(crate) number: u16,
}

impl Peer {
    /// Opens a stream of `total` bytes, 0 if that is not known.
    pub(crate) fn open_stream(
        &self,
        priority: Priority,
        total: u64,
    ) -> Result<(StreamId, Confirmation), SubmitError> {
        let now = self.now();
        let (confirmation, waiter) = Confirmation::new(now, self.node);
        let mut state = self.lock_open()?;
        let number = state.traffic.open_stream(now, priority, total, waiter)?;
        let generation = state.reassembly.generation;
        self.submitted(state);
        Ok((StreamId { generation, number }, confirmation))
    }

    /// Queues the beginning of `bytes`.
    pub(crate) fn write_stream(
        &self,
        stream: StreamId,
        bytes: &[u8],
    ) -> Result<usize, SubmitError> {
        let mut state = self.lock_of(stream.generation)?;
        let now = self.now();
        let session = &mut state.traffic.session;
        let taken = session.write_stream(now, stream.number, bytes)?;
        self.submitted(state);
        Ok(taken)
    }

    /// Ends a stream, or aborts it if it is not complete.
    pub(crate) fn end_stream(
        &self,
        stream: StreamId,
        is_complete: bool,
    ) -> Result<(), SubmitError> {
        let (now, mut state) = (self.now(), self.lock_of(stream.generation)?);
        state.traffic.end_stream(now, stream.number, is_complete)?;
        self.submitted(state);
        Ok(())
    }

    /// The host has taken bytes of a stream.
    pub(crate) fn took_of_stream(&self, stream: StreamId, cost: usize) {
        if let Ok(mut state) = self.lock_of(stream.generation) {
            let session = &mut state.traffic.session;
            session.consume_stream(self.now(), stream.number, cost);
            self.submitted(state);
        }
    }

    /// Refuses a stream that the host has dropped. Returns the credit for the pieces in `unread`
    /// and for the partly read piece, `cost`. A stream that has ended with nothing unread is left
    /// alone, because its number may already belong to another stream. A stream is also left alone
    /// if the host `has_begun` it and has read every byte received so far.
    pub(crate) fn refuse_stream(
        &self,
        stream: StreamId,
        has_begun: bool,
        cost: usize,
        unread: &Receiver<Chunk>,
    ) {
        let Ok(mut state) = self.lock_of(stream.generation) else {
            return;
        };
        // Nothing arrives under the lock.
        let (mut cost_unread, mut is_over) = (cost, false);
        while let Ok(piece) = unread.try_recv() {
            match piece {
                Chunk::Bytes { charge, .. } => cost_unread += charge.len(),
                Chunk::End { .. } => is_over = true,
            }
        }
        if (is_over || has_begun) && cost_unread == 0 {
            // The host may know that it has read everything. Only further bytes are refused.
            unread.close();
            return;
        }
        let (now, number) = (self.now(), stream.number);
        state.reassembly.streams.remove(&number);
        let session = &mut state.traffic.session;
        session.refuse_stream(now, number);
        session.consume_stream(now, number, cost_unread);
        self.submitted(state);
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.number)
    }
}
