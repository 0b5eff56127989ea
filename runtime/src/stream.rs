//! Streams: ordered bytes of any length from one host to another, with flow control per stream.

use std::fmt;
use std::future::poll_fn;
use std::io::{self, BufRead, Cursor, Read};
use std::mem::take;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use async_channel::Receiver;
use event_listener::EventListener;
use futures_lite::{AsyncRead, AsyncWrite, Stream, StreamExt};
use quorate_core::id::NodeId;
use quorate_core::payload::Payload;
use quorate_core::transport::{Priority, SubmitError};

use crate::error::{Error, StreamAborted};
use crate::inbox::usage::{Charge, Usage};
use crate::link::peer::Peer;
use crate::link::peer::streams::StreamId;
use crate::link::reassembly::{Chunk, SessionGeneration};
use crate::link::requests::Confirmation;
use crate::yielding::{WakeLater, YieldCounter};

/// The writing end of a stream to another host. Also implements `AsyncWrite`, whose `close` ends
/// the stream without waiting for the reader. Dropping it before `finish` or `close` aborts the
/// stream, and the reader gets an error. The stream also fails if the transport session with the
/// other node ends.
#[must_use = "dropping a stream gives it up"]
pub struct OutgoingStream {
    peer: Arc<Peer>,
    id: StreamId,
    /// Wakes a blocked write when there is room.
    room: Option<EventListener>,
    has_ended: bool,
    confirmation: Confirmation,
    yield_counter: YieldCounter,
}

/// The reading end of a stream from another host. Read it piece by piece or as an `AsyncRead`.
/// Dropping it before all bytes are read refuses the stream, and the writer gets an error.
#[must_use = "dropping a stream refuses it"]
pub struct IncomingStream {
    /// The node that writes the stream.
    pub from: NodeId,
    /// The priority that the stream was opened with.
    pub priority: Priority,
    peer: Arc<Peer>,
    id: StreamId,
    pieces: Pin<Box<Receiver<Chunk>>>,
    /// The piece that `AsyncRead` is reading. `charge` holds its cost until it is fully read.
    unread: Cursor<Payload>,
    charge: Option<Charge>,
    progress: Progress,
    yield_counter: YieldCounter,
}

/// How far the host has read a stream.
#[derive(Clone, Copy, PartialEq)]
enum Progress {
    Unread,
    Reading,
    Complete,
    Aborted,
}

impl OutgoingStream {
    /// Opens a stream of `total` bytes, 0 if that is not known.
    pub(crate) fn open(
        peer: Arc<Peer>,
        priority: Priority,
        total: u64,
        wake_later: WakeLater,
    ) -> Result<OutgoingStream, Error> {
        let opened = peer.open_stream(priority, total);
        let (id, confirmation) = opened.map_err(|error| Error::of_submit(error, peer.node()))?;
        Ok(OutgoingStream {
            peer,
            id,
            room: None,
            has_ended: false,
            confirmation,
            yield_counter: YieldCounter::new(wake_later),
        })
    }

    /// Sends a message that is too long for one piece. The receiver reserves room for all of it.
    pub(crate) async fn send_message(
        peer: Arc<Peer>,
        priority: Priority,
        mut body: &[u8],
    ) -> Result<(), Error> {
        let (target, address) = (peer.node(), None);
        // The receiver delivers nothing before the end of the stream.
        #[allow(clippy::wildcard_enum_match_arm)] // The caller maps a refusal.
        let not_sent = |error| match error {
            Error::Disconnected { .. } => Error::Unreachable { target, address },
            Error::Timeout { .. } => Error::Backlog { target },
            other => other,
        };
        // No code of the host runs between these writes, so a plain wake-up is enough.
        let wake: WakeLater = |cx| cx.waker().wake_by_ref();
        let opened = OutgoingStream::open(peer, priority, body.len() as u64, wake);
        let mut stream = opened.map_err(not_sent)?;
        while !body.is_empty() {
            // The message may time out while it waits for room. It cannot succeed before its end.
            let write = |cx: &mut Context<'_>| {
                let _pending = stream.poll_confirmation(cx)?;
                stream.poll_send(cx, body)
            };
            body = &body[poll_fn(write).await.map_err(not_sent)?..];
        }
        stream.end().map_err(not_sent)?;
        stream.finish().await
    }

    /// Writes all of `bytes`; waits while the reader is behind. If the future is dropped, an
    /// unknown number of the bytes may have been written.
    ///
    /// # Errors
    /// [`Error::StreamRefused`] when the reader has refused or dropped the stream.
    /// [`Error::Disconnected`] when the transport session with the other node has ended.
    pub async fn write_all(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let mut rest = bytes;
        while !rest.is_empty() {
            let taken = poll_fn(|cx| self.poll_send(cx, rest)).await?;
            rest = &rest[taken..];
        }
        Ok(())
    }

    /// Ends the stream and waits until the other host has read all of it. If the future is
    /// dropped while it waits, the stream still ends normally.
    ///
    /// # Errors
    /// As [`write_all`](Self::write_all): the reader may have read part of the stream, or after
    /// [`Error::Disconnected`] all of it.
    pub async fn finish(mut self) -> Result<(), Error> {
        self.end()?;
        poll_fn(|cx| self.poll_confirmation(cx)).await
    }

    /// Ends the stream, if it has not ended yet.
    fn end(&mut self) -> Result<(), Error> {
        if !self.has_ended {
            let ended = self.peer.end_stream(self.id, true);
            ended.map_err(|error| Error::of_submit(error, self.peer.node()))?;
            self.has_ended = true;
        }
        Ok(())
    }

    fn poll_confirmation(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.confirmation.poll(cx, || self.peer.now())
    }

    /// Queues the beginning of `bytes`.
    fn poll_send(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize, Error>> {
        ready!(self.yield_counter.poll_proceed(cx, || self.peer.now()));
        let (peer, id, has_ended) = (&self.peer, self.id, self.has_ended);
        let write = || match has_ended {
            // Its number may be that of another stream by now.
            true => Err(SubmitError::NoStream),
            false => peer.write_stream(id, bytes),
        };
        let written = peer.poll_when_room(cx, &mut self.room, write);
        written.map_err(|error| Error::of_submit(error, peer.node()))
    }
}

impl AsyncWrite for OutgoingStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_send(cx, bytes).map_err(io::Error::from)
    }

    /// Does nothing: written bytes are sent without a flush.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.end().map_err(io::Error::from))
    }
}

#[cfg(feature = "tokio")]
impl tokio::io::AsyncWrite for OutgoingStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        AsyncWrite::poll_write(self, cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        AsyncWrite::poll_flush(self, cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_close(cx)
    }
}

impl Drop for OutgoingStream {
    fn drop(&mut self) {
        if !self.has_ended {
            let _over_already = self.peer.end_stream(self.id, false);
        }
    }
}

impl IncomingStream {
    pub(crate) fn new(
        peer: Arc<Peer>,
        id: StreamId,
        priority: Priority,
        pieces: Receiver<Chunk>,
        wake_later: WakeLater,
    ) -> IncomingStream {
        IncomingStream {
            from: peer.node(),
            priority,
            peer,
            id,
            pieces: Box::pin(pieces),
            unread: Cursor::default(),
            charge: None,
            progress: Progress::Unread,
            yield_counter: YieldCounter::new(wake_later),
        }
    }

    /// Waits for the next piece. Returns `None` when the stream is complete, and after an error. If
    /// the future is dropped, no bytes are lost.
    ///
    /// # Errors
    /// [`StreamAborted`] when the writer aborted the stream, or the session with its node was lost.
    pub async fn next(&mut self) -> Option<Result<Payload, StreamAborted>> {
        StreamExt::next(self).await
    }

    /// The next piece, which counts as read only after a call of [`read_all`](Self::read_all).
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Payload, StreamAborted>>> {
        if matches!(self.progress, Progress::Complete | Progress::Aborted) {
            return Poll::Ready(None);
        }
        let is_complete = loop {
            match ready!(self.pieces.as_mut().poll_next(cx)) {
                Some(Chunk::Bytes { bytes, charge }) => {
                    (self.charge, self.progress) = (Some(charge), Progress::Reading);
                    if !bytes.is_empty() {
                        return Poll::Ready(Some(Ok(bytes)));
                    }
                    // The only piece of an empty stream: the host sees just the end.
                    self.read_all();
                }
                Some(Chunk::End { is_complete }) => break is_complete,
                None => break false,
            }
        };
        self.progress = if is_complete {
            Progress::Complete
        } else {
            Progress::Aborted
        };
        let aborted = StreamAborted { from: self.from };
        Poll::Ready((!is_complete).then_some(Err(aborted)))
    }

    /// Returns the credit for the current piece, which the host has read completely.
    fn read_all(&mut self) {
        if let Some(charge) = self.charge.take() {
            self.peer.took_of_stream(self.id, charge.len());
        }
    }

    /// The memory that this node uses for the writer's messages.
    pub(crate) fn usage(&self) -> &Arc<Usage> {
        self.peer.usage()
    }

    /// Whether `peer` opened it in a session before the present one.
    pub(crate) fn is_left_over(&self, peer: &Peer, present: SessionGeneration) -> bool {
        self.from == peer.node() && self.id.generation != present
    }

    /// Drops the stream without notifying its writer.
    pub(crate) fn forget(mut self) {
        self.progress = Progress::Aborted;
    }
}

impl Stream for IncomingStream {
    type Item = Result<Payload, StreamAborted>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        ready!(self.yield_counter.poll_proceed(cx, || self.peer.now()));
        let mut unread = take(&mut self.unread);
        let rest = unread.fill_buf().unwrap_or_default();
        let piece = match rest.is_empty() {
            true => ready!(self.poll_chunk(cx)),
            false => Some(Ok(Payload::copy_from(rest))),
        };
        self.read_all();
        Poll::Ready(piece)
    }
}

impl AsyncRead for IncomingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.yield_counter.poll_proceed(cx, || self.peer.now()));
        while self.unread.fill_buf()?.is_empty() {
            match ready!(self.poll_chunk(cx)?) {
                Some(piece) => self.unread = Cursor::new(piece),
                // A reader that retries must not mistake a truncated stream for a complete one.
                None if self.progress == Progress::Aborted => {
                    return Poll::Ready(Err(StreamAborted { from: self.from }.into()));
                }
                None => return Poll::Ready(Ok(0)),
            }
        }
        let read = self.unread.read(buffer);
        if self.unread.fill_buf()?.is_empty() {
            self.read_all();
        }
        Poll::Ready(read)
    }
}

#[cfg(feature = "tokio")]
impl tokio::io::AsyncRead for IncomingStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut tokio::io::ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        use quorate_core::transport::SEGMENT_BYTES;
        // A read returns one piece. Zeroing all of a large buffer each time takes quadratic time.
        let len = buffer.remaining().min(SEGMENT_BYTES);
        let read = AsyncRead::poll_read(self, cx, buffer.initialize_unfilled_to(len));
        read.map_ok(|len| buffer.advance(len))
    }
}

impl Drop for IncomingStream {
    fn drop(&mut self) {
        if matches!(self.progress, Progress::Unread | Progress::Reading) {
            let has_begun = self.progress == Progress::Reading;
            let cost = self.charge.as_ref().map_or(0, Charge::len);
            self.peer
                .refuse_stream(self.id, has_begun, cost, &self.pieces);
        }
    }
}

impl fmt::Debug for OutgoingStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OutgoingStream({} to {})", self.id, self.peer.node())
    }
}

impl fmt::Debug for IncomingStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "IncomingStream({} from {})", self.id, self.from)
    }
}
