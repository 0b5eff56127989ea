//! Frames: a header of 16 bytes and a body. [`Deframer`] finds frames in the bytes of a socket,
//! [`reassemble`] joins the frames of a message that is longer than one.
//!
//! ```text
//! version u8   the negotiated one; 1 in a hello, whose layout never changes
//! kind    u8   see [`Kind`]
//! class   u8   0 critical to 3 low; plus 128 if the message continues in the next frame
//! code    u8   the type of a node message, or flags
//! length  u16  of the body, little-endian
//! stream  u16
//! number  u64  the frame's sequence number in its class; in an ack, the last one received
//! ```
//!
//! * A header is validated before anything is buffered for its body.
//! * At most one incomplete frame is buffered. Complete frames are read in place.
//! * A field that a kind does not use is 0, so that a later version can give it a meaning and an
//!   older one rejects it.
//! * A frame fits into a segment, and a segment into one TLS record.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::mem;

use serde::Serialize;

use super::handshake::{HELLO_BYTES_MAX, RESUME_BYTES};
use super::{LinkFault, Priority};
use crate::wire::codec;

/// Length of a header.
pub(super) const HEADER_LEN: usize = 16;
/// Plaintext of a full TLS record: complete frames, at most this many bytes.
pub const SEGMENT_BYTES: usize = 16 * 1024;
/// Longest body.
pub(super) const BODY_BYTES_MAX: usize = SEGMENT_BYTES - HEADER_LEN;
/// The version in the header of a hello.
pub(super) const HELLO_VERSION: u8 = 1;

/// In the code of a goodbye: the process stops, and has acknowledged every frame that it accepted.
pub(super) const LAST: u8 = 1;

/// What a frame is for. The numbers are part of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Kind {
    /// The sender's identity, protocol versions and limits.
    Hello = 1,
    /// A message of the node's state machine. With a `number` it asks for a `NodeAck`.
    Node = 2,
    /// A message of the host.
    Message = 3,
    /// A request of the host.
    Request = 4,
    /// A reply of the host.
    Reply = 5,
    /// Acknowledges everything of the class up to `number`.
    Ack = 6,
    /// Shows that the sender is alive; `number` is how many milliseconds its next pause is longer
    /// than usual.
    Keepalive = 7,
    /// The last frame of a connection. With [`LAST`] in `code`, it also ends the session.
    Goodbye = 8,
    /// Which session continues, and from where.
    Resume = 9,
    /// Asks for acknowledgements again.
    Probe = 10,
    /// Bytes of a stream.
    Data = 11,
    /// Raises a flow-control limit, or closes or refuses a stream.
    Credit = 12,
    /// A message about transactions or sessions.
    Service = 13,
    /// Acknowledges the `Node` frames of this connection up to `number`, for congestion control.
    NodeAck = 14,
    /// A short message of the node's state machine. It may come between the frames of another.
    Overtaking = 15,
}

// The fields of a header as bits of a little-endian number.
const VERSION_KIND_LENGTH: u128 = 0xffff_0000_ffff;
const CLASS: u128 = 0x03 << 16;
const MORE: u128 = 0x80 << 16;
const CODE: u128 = 0xff << 24;
const STREAM: u128 = 0xffff << 48;
const NUMBER: u128 = (u64::MAX as u128) << 64;

/// Each kind in the order of its number, the fields that it uses, and its longest body.
static KINDS: [(Kind, u128, usize); 15] = [
    (Kind::Hello, 0, HELLO_BYTES_MAX),
    (Kind::Node, CLASS | MORE | CODE | NUMBER, BODY_BYTES_MAX),
    (Kind::Message, CLASS | MORE | CODE | NUMBER, BODY_BYTES_MAX),
    (Kind::Request, CLASS | MORE | CODE | NUMBER, BODY_BYTES_MAX),
    (Kind::Reply, CLASS | MORE | NUMBER, BODY_BYTES_MAX),
    (Kind::Ack, CLASS | NUMBER, 0),
    (Kind::Keepalive, NUMBER, 0),
    (Kind::Goodbye, CODE, 0),
    (Kind::Resume, 0, RESUME_BYTES),
    (Kind::Probe, 0, 0),
    (Kind::Data, CLASS | CODE | STREAM | NUMBER, BODY_BYTES_MAX),
    (Kind::Credit, CLASS | CODE | STREAM | NUMBER, 8),
    (Kind::Service, CLASS | MORE | NUMBER, BODY_BYTES_MAX),
    (Kind::NodeAck, NUMBER, 0),
    (Kind::Overtaking, CODE, BODY_BYTES_MAX),
];

/// The first 16 bytes of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Header {
    pub(super) version: u8,
    pub(super) kind: Kind,
    pub(super) class: Priority,
    /// The message continues in the next frame of its class.
    pub(super) more: bool,
    pub(super) code: u8,
    pub(super) stream: u16,
    pub(super) number: u64,
}

impl Header {
    /// A header whose optional fields are 0.
    pub(super) const fn new(version: u8, kind: Kind) -> Header {
        Header {
            version,
            kind,
            class: Priority::Critical,
            more: false,
            code: 0,
            stream: 0,
            number: 0,
        }
    }

    /// The bytes of a header whose body has `len` bytes.
    #[inline]
    pub(super) fn encode(self, len: usize) -> [u8; HEADER_LEN] {
        let class = self.class as u8 | if self.more { 0x80 } else { 0 };
        let len = u16::try_from(len).unwrap_or(u16::MAX);
        let ([l0, l1], [s0, s1]) = (len.to_le_bytes(), self.stream.to_le_bytes());
        let fields = [
            self.version,
            self.kind as u8,
            class,
            self.code,
            l0,
            l1,
            s0,
            s1,
        ];
        // As one number it takes two stores, instead of one for each field.
        (u128::from(u64::from_le_bytes(fields)) | u128::from(self.number) << 64).to_le_bytes()
    }

    /// Appends a frame without a body.
    #[inline]
    pub(super) fn write_empty(self, number: u64, record: &mut Vec<u8>) {
        record.extend_from_slice(&Header { number, ..self }.encode(0));
    }

    /// Appends a frame whose body the codec writes.
    pub(super) fn write_frame(self, body: &impl Serialize, record: &mut Vec<u8>) {
        let start = record.len();
        record.extend_from_slice(&[0; HEADER_LEN]);
        codec::encode(body, record);
        let len = record.len() - start - HEADER_LEN;
        record[start..start + HEADER_LEN].copy_from_slice(&self.encode(len));
    }

    /// Reads and validates a header; returns it with the length of its body. `negotiated` is the
    /// version of the connection, `None` as long as only a hello may arrive.
    #[inline]
    fn decode(
        bytes: &[u8; HEADER_LEN],
        negotiated: Option<u8>,
    ) -> Result<(Header, usize), LinkFault> {
        let [version, kind, class, code, l0, l1, s0, s1, number @ ..] = *bytes;
        let row = KINDS.get(usize::from(kind).wrapping_sub(1));
        let &(kind, fields, body_bytes_max) = row.ok_or(LinkFault::UnknownFrame)?;
        if u128::from_le_bytes(*bytes) & !(VERSION_KIND_LENGTH | fields) != 0 {
            return Err(LinkFault::UnknownFrame);
        }
        if (kind == Kind::Hello) != negotiated.is_none() {
            return Err(LinkFault::OutOfOrder);
        }
        if negotiated.is_some_and(|negotiated| negotiated != version) {
            return Err(LinkFault::UnknownFrame);
        }
        let len = usize::from(u16::from_le_bytes([l0, l1]));
        if len > body_bytes_max {
            return Err(LinkFault::Oversized);
        }
        let header = Header {
            version,
            kind,
            class: Priority::ALL[usize::from(class & 0x03)],
            more: class & 0x80 != 0,
            code,
            stream: u16::from_le_bytes([s0, s1]),
            number: u64::from_le_bytes(number),
        };
        Ok((header, len))
    }
}

/// The bytes of a message with the headers of its frames.
#[inline]
pub(super) fn cost_of(len: usize) -> usize {
    match len {
        ..=BODY_BYTES_MAX => len + HEADER_LEN,
        _ => len + len.div_ceil(BODY_BYTES_MAX) * HEADER_LEN,
    }
}

/// Sets the version of as many of these encoded frames as fit into `bytes_max`. Returns their size.
pub(super) fn set_version(frames: &mut [u8], version: u8, bytes_max: usize) -> usize {
    let mut at = 0;
    while let Some(header) = frames[at..].first_chunk_mut::<HEADER_LEN>() {
        let end = at + HEADER_LEN + usize::from(u16::from_le_bytes([header[4], header[5]]));
        if end > bytes_max {
            break;
        }
        (header[0], at) = (version, end);
    }
    at
}

/// Writes the number of the first of these frames.
pub(super) fn set_number(frames: &mut [u8], number: u64) {
    frames[HEADER_LEN - size_of::<u64>()..HEADER_LEN].copy_from_slice(&number.to_le_bytes());
}

/// A complete frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Frame<'a> {
    pub(super) header: Header,
    pub(super) body: &'a [u8],
}

/// Splits the bytes of a socket into frames.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Deframer {
    /// The received beginning of a frame.
    partial: Vec<u8>,
    /// `partial` became a complete frame, and the last call returned it.
    is_returned: bool,
}

impl Deframer {
    /// Takes the next complete frame from `input`. Buffers the rest and returns `None` if there is
    /// none.
    #[inline]
    pub(super) fn next<'frame, 'input: 'frame>(
        &'frame mut self,
        input: &mut &'input [u8],
        negotiated: Option<u8>,
    ) -> Result<Option<Frame<'frame>>, LinkFault> {
        if mem::take(&mut self.is_returned) {
            self.partial.clear();
        }
        if self.partial.is_empty()
            && let Some((bytes, rest)) = input.split_first_chunk()
        {
            let (header, len) = Header::decode(bytes, negotiated)?;
            if let Some((body, rest)) = rest.split_at_checked(len) {
                *input = rest;
                return Ok(Some(Frame { header, body }));
            }
        }
        self.fill(HEADER_LEN, input);
        let Some((bytes, _)) = self.partial.split_first_chunk() else {
            return Ok(None);
        };
        let (header, len) = Header::decode(bytes, negotiated)?;
        self.fill(HEADER_LEN + len, input);
        if self.partial.len() < HEADER_LEN + len {
            return Ok(None);
        }
        self.is_returned = true;
        let body = &self.partial[HEADER_LEN..];
        Ok(Some(Frame { header, body }))
    }

    /// Moves bytes from `input` until `partial` has `len`.
    fn fill(&mut self, len: usize, input: &mut &[u8]) {
        let missing = len.saturating_sub(self.partial.len()).min(input.len());
        let (taken, rest) = input.split_at(missing);
        self.partial.extend_from_slice(taken);
        *input = rest;
    }

    /// Memory of the incomplete frame.
    pub(super) fn buffered_bytes(&self) -> usize {
        self.partial.capacity()
    }
}

/// The received beginning of a message that is longer than a frame.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Partial {
    pub(super) kind: Kind,
    code: u8,
    pub(super) bytes: Vec<u8>,
    /// Its bytes on the wire, headers included.
    cost: usize,
}

/// A complete message, and its bytes on the wire.
type Complete<'a> = (Cow<'a, [u8]>, usize);

/// Adds a frame to the partial message of its class. Returns the message when this frame completes
/// it; a message of one frame is not copied.
#[inline]
pub(super) fn reassemble<'a>(
    partial: &mut Option<Box<Partial>>,
    frame: &Frame<'a>,
    bytes_max: usize,
) -> Result<Option<Complete<'a>>, LinkFault> {
    if partial.is_none() && !frame.header.more {
        let cost = HEADER_LEN + frame.body.len();
        return Ok(Some((Cow::Borrowed(frame.body), cost)));
    }
    append(partial, frame, bytes_max)
}

/// The slow path of [`reassemble`], separate so that the case of one frame is inlined.
#[inline(never)]
fn append<'a>(
    partial: &mut Option<Box<Partial>>,
    &Frame { header, body }: &Frame<'a>,
    bytes_max: usize,
) -> Result<Option<Complete<'a>>, LinkFault> {
    let message = partial.get_or_insert_with(|| {
        Box::new(Partial {
            kind: header.kind,
            code: header.code,
            bytes: Vec::new(),
            cost: 0,
        })
    });
    if (message.kind, message.code) != (header.kind, header.code) {
        return Err(LinkFault::BrokenSequence);
    }
    if message.bytes.len() + body.len() > bytes_max {
        return Err(LinkFault::Oversized);
    }
    message.bytes.extend_from_slice(body);
    message.cost += HEADER_LEN + body.len();
    if header.more {
        return Ok(None);
    }
    let complete = partial.take();
    Ok(complete.map(|message| (Cow::Owned(message.bytes), message.cost)))
}
