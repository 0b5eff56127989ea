//! Connections between nodes as pure state machines: bytes from a socket in, frames out, and back.
//!
//! [`Link`] is one TLS connection: hello, priorities, congestion window, keep-alive. It ends with
//! its socket. [`Session`] is what two processes send each other and outlives connections, as a
//! QUIC connection outlives network paths: sequence numbers, acknowledgements, retransmission, flow
//! control, streams. [`Traffic`] wraps a session, tracks the callers that wait for its sends, and
//! decides when to reconnect. Their *owner*, `runtime` or the simulator, drives all three.
//!
//! A one-way message longer than [`Session::plain_bytes_max`] goes over a stream of its own
//! ([`Traffic::open_stream`]); a longer request is refused. For any other message of a host:
//!
//! | question | answer |
//! |---|---|
//! | Who splits a message into frames? | `SendQueue::push_message`, from [`Traffic::submit`] |
//! | Where does a frame wait? | in a `SendQueue`, until it is sent and then acknowledged |
//! | If that is full? | a sender waits in `Peer::when_taken`, a reply in `WaitingReplies` |
//! | Who gets the next room? | the waiters, in order: [`Traffic::enqueue_waiter`] |
//! | Who wakes the waiters? | the owner, after each write and at [`Output::Room`] |
//! | Who picks the next frame? | [`Link::transmit`], by priority and `CongestionWindow` |
//! | Who reassembles a message? | `frame::reassemble` |
//! | Who picks the connection? | `Session::attach` when one resumes, [`Link::release`] at its end |
//! | Who retransmits? | TCP; on a new connection the link, after `SendQueue::retransmit` |
//! | Who reconnects? | `redial`, to [`Traffic::address`], when [`Traffic::tick`] requests it |
//! | Who gives up? | see the next table |
//! | Who notifies the sender? | `Traffic`, by [`Outcome`]; then `runtime/src/link/requests.rs` |
//! | Who slows a sender down? | `SendWindow` and `ReceiveWindow`, per class and per stream |
//!
//! `Peer` is in `runtime/src/link/peer.rs`; `redial` and `supervise` are in `connecting.rs` there.
//!
//! | who gives up | what | when |
//! |---|---|---|
//! | [`Session::tick`] | the session | no acknowledgement arrives |
//! | [`Traffic::tick`] | the session | the peer stays without a connection |
//! | [`Traffic::tick`] | the senders of a class | the class stays full |
//! | [`Traffic::tick`] | a request | its deadline passes |
//! | [`Traffic::tick`] | a message | a connected peer never confirms it |
//! | [`Traffic::on_dead`] | all requests | the peer is declared dead, or removed |
//! | `supervise` | a peer | a non-member stays disconnected |
//! | `supervise`, at [`Stall::Reconnect`] | a connection | two attempts get no acknowledgement |
//! | [`Link::tick`] | a connection | nothing arrives within `idle_timeout` |
//! | Linux, by `TCP_USER_TIMEOUT` | a connection | TCP retransmits in vain |
//!
//! The messages of membership, gossip, Raft and control belong to no session. They wait in the
//! `Datagrams` of the link, and are lost with it. Without a connection they wait in the outbox of
//! `node/links.rs`, for at most 1 s. The transport never retransmits them. Raft does so after
//! `Progress::on_conflict`, control in `Control::forward_all`, and membership and gossip from a
//! `RetransmitQueue`.
//!
//! # Example
//!
//! Node A sends 40,000 bytes to node B. The connection breaks after frame 2 of 3.
//!
//! ```text
//! A submit    splits it into frames 1, 2 and 3 of class Normal (16,368 + 16,368 + 7,264 bytes)
//! A transmit  sends frames 1, 2 and 3, and keeps them until B acknowledges them
//! B receive   keeps the bytes of frames 1 and 2, and waits for the rest of the message
//!             the connection breaks; frame 3 and B's acknowledgement are lost
//! A, B        exchange hello and resume over the next connection; B's resume has "Normal: 2"
//! A receive   outputs Acked { number: 2 } and Resumed; frame 3 waits again
//! A transmit  sends frame 3 again
//! B receive   outputs Message { number: 3 } with all 40,000 bytes, and acknowledges 3
//! A receive   outputs Acked { number: 3 }: B's host has the message
//! ```
//!
//! Without another connection [`Session::tick`] gives up after 3 × 2 s and returns
//! [`Stall::Failed`] with 3 frames. If B has restarted, its hello names another process, and A
//! outputs [`Output::Lost`]. In both cases A does not know whether B received the message.

mod congestion;
mod datagrams;
mod error;
mod flow_control;
mod frame;
mod handshake;
mod link;
mod replies;
mod send_queue;
mod session;
mod stats;
#[cfg(test)]
mod tests;
mod traffic;

use core::time::Duration;

pub use error::{CloseReason, LinkFault, SubmitError};
pub use frame::SEGMENT_BYTES;
pub use handshake::{Hello, LogOrigin, VersionRange};
pub use link::Link;
pub use replies::{Reply, WAITING_REPLY_BYTES_MAX};
use serde::{Deserialize, Serialize};
pub use session::{Lost, REPLY_PREFIX_BYTES, Session, Stall};
pub use stats::{PathMeasurement, SessionStats, Stats};
pub use traffic::{FIRST_WAITERS, Outcome, Traffic, TrafficOutput, WaiterKey};

use self::handshake::Limits;
use crate::settings::{ms, secs, settings};
use crate::time::Time;

/// A peer's machine must answer within this time, or the dial has failed.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between connection attempts, until one succeeds.
pub const CONNECT_INTERVAL: Duration = Duration::from_millis(250);
/// Longest message of the state machine: an append of `raft.bytes_per_append_max`, which is at most
/// 1 MiB, plus its envelope. No setting lowers this, because every node must accept and forward
/// the entries of a leader with higher limits.
const NODE_BYTES_MAX: usize = (1 << 20) + 64 * 1024;

settings! {
    /// Settings of connections and sessions.
    pub struct Config in "transport" {
        /// Longest message in bytes, in one piece or over a stream. The receiver's memory grows
        /// with the bytes that arrive, not with the length that a frame claims.
        message_bytes_max: usize = 64 << 20; Limits::MIN.message_bytes_max => 1 << 30;
        /// Bytes that may wait in one class, headers included. Beyond that `submit` returns
        /// [`SubmitError::Full`]; an empty class accepts any message, and a reply may exceed it.
        /// Raft sends a follower about three quarters of this in a round trip, at most.
        queue_bytes_max: usize = 4 << 20; 64 * 1024 => 1 << 30;
        /// Flow-control window of each class and each stream, in bytes. That of a stream of unknown
        /// length begins at 256 KiB and grows while the host reads, as long as those of all streams
        /// have no more than four times this. A message longer than a quarter of it goes over a
        /// stream.
        credit_bytes: usize = 4 << 20; Limits::MIN.credit_bytes => 256 << 20;
        /// Open streams in each direction.
        streams_max: u16 = 100; Limits::MIN.streams_max => 4096;
        /// Time without an acknowledgement after which an attempt counts as failed.
        retry_interval: Duration = secs(2); ms(10) => secs(600);
        /// Failed attempts after which the session gives up its unacknowledged frames.
        attempts: u32 = 3; 1 => 100;
        /// Time within which the peer's hello must arrive.
        hello_timeout: Duration = secs(5); ms(10) => secs(600);
        /// Time without sending after which a keep-alive leaves.
        keepalive_interval: Duration = secs(1); ms(10) => secs(600);
        /// While nothing but keep-alives leaves, the pause between them doubles up to this. Each
        /// announces the next pause to the peer. It is at least `keepalive_interval`, which keeps
        /// the pause constant. 30 s saves a cluster of more than 64 nodes most of its idle traffic,
        /// but a connection that breaks silently is noticed later by as much.
        keepalive_interval_max: Duration = secs(1); ms(10) => secs(600);
        /// Time without receiving after which the connection counts as half-open and closes. On
        /// Linux it also closes when TCP has retransmitted in vain for a quarter of this.
        idle_timeout: Duration = secs(5), wan secs(15); ms(20) => secs(3600);
        /// On Linux, sockets use the congestion control CUBIC, if the system allows it. With BBR a
        /// node can lag for seconds after heavy loss has ended. `false` keeps the system's choice.
        prefer_cubic: bool = true, wan false; false => true;
        /// Accepted connections that may wait for authentication at once. A further one replaces
        /// one that has waited long or whose address has many. Connections from an address where a
        /// node was authenticated do not count.
        handshakes_max: usize = 64; 1 => 65_536;
        /// The same per remote address. Many nodes on one host need more.
        handshakes_per_address_max: usize = 32; 1 => 65_536;
        /// Accepted connections per remote address, in their handshake or after it. The node drops
        /// more.
        connections_per_address_max: usize = 1024; 1 => 65_536;
    }
}

impl Config {
    /// How long senders wait for room, and how long pending traffic waits for a connection.
    #[must_use]
    pub fn give_up_after(&self) -> Duration {
        self.retry_interval * self.attempts
    }

    /// Bytes of one sender that the host may leave unread, over all its sessions: 82 MiB by
    /// default, the initial windows of two sessions. Flow control keeps one session below this,
    /// also when the windows of its streams have grown.
    #[must_use]
    pub fn unread_bytes_max(&self) -> usize {
        let classes = self.credit_bytes.saturating_mul(Priority::ALL.len());
        let streams = usize::from(self.streams_max) * Limits::of(self).first_stream_window(false);
        classes
            .saturating_add(streams.max(classes))
            .saturating_mul(2)
    }

    /// The size for the parts of a long transfer, or for a batch: `preferred`, unless that would
    /// leave no room for headers in a message.
    #[must_use]
    pub fn part_bytes(&self, preferred: usize) -> usize {
        preferred.min(self.message_bytes_max / 2)
    }

    /// The longest message of the state machine, in bytes. A leader appends no entry that needs
    /// more.
    #[must_use]
    pub fn node_bytes_max(&self) -> usize {
        NODE_BYTES_MAX.min(self.message_bytes_max)
    }
}

/// The class of a message. A more urgent class waits for at most one segment of a less urgent one;
/// only `Low` has a guaranteed share when all classes are busy. The node's own messages go first.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum Priority {
    /// Elections, heartbeats, probes.
    Critical = 0,
    /// Control commands.
    High = 1,
    /// Ordinary traffic of the host.
    #[default]
    Normal = 2,
    /// Bulk transfers.
    Low = 3,
}

impl Priority {
    /// Most urgent first.
    pub const ALL: [Priority; 4] = [
        Priority::Critical,
        Priority::High,
        Priority::Normal,
        Priority::Low,
    ];

    /// The position in [`Priority::ALL`].
    #[must_use]
    pub const fn index(self) -> usize {
        self as usize
    }
}

/// One value per class.
type PerClass<T> = [T; Priority::ALL.len()];

/// A message for [`Session::submit`]. The peer acknowledges it once its host has received it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outgoing<'a> {
    /// A one-way message.
    Message {
        /// The host's bytes.
        body: &'a [u8],
        /// When the message becomes useless.
        deadline: Option<Time>,
    },
    /// A message that the peer answers with a `Reply` of the same id.
    Request {
        /// Chosen by the requester, unique within its boot.
        id: u64,
        /// The host's bytes.
        body: &'a [u8],
        /// When the requester stops waiting for the reply.
        deadline: Option<Time>,
    },
    /// The answer to a request.
    Reply {
        /// The id of the request.
        id: u64,
        /// The host's bytes.
        body: &'a [u8],
    },
    /// A message for the peer's transactions or sessions. The host does not see it.
    Service {
        /// Borrowed for this call only, without headers.
        body: &'a [u8],
    },
}

/// What a link reports to its owner. Bodies borrow from the received bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output<'a> {
    /// The peer's hello arrived and was accepted. The first output, once.
    Established(Hello),
    /// The session continues over this connection, which retransmits unacknowledged frames. After
    /// a stale resume, another connection does that instead.
    Resumed,
    /// The session ended and a new one began. Messages may have arrived up to [`Lost::reached`],
    /// streams are gone, and pending requests get no reply.
    Lost(Lost),
    /// A message for the node's state machine.
    Node {
        /// The message type, for `wire::decode`.
        code: u8,
        /// The encoded message.
        body: &'a [u8],
    },
    /// A message for the host. The next transmission acknowledges it.
    Message {
        /// The class that the sender chose; each has its own order and numbers.
        priority: Priority,
        /// Its sequence number in the class.
        number: u64,
        /// When the message becomes useless.
        deadline: Option<Time>,
        /// Borrowed for this call only, without headers.
        body: &'a [u8],
        /// Pass this to [`Session::consume`] once the host has read the message.
        cost: usize,
    },
    /// A request for the host.
    Request {
        /// The class that the sender chose; each has its own order and numbers.
        priority: Priority,
        /// The id to repeat in the reply.
        id: u64,
        /// When the requester stops waiting.
        deadline: Option<Time>,
        /// Borrowed for this call only, without headers.
        body: &'a [u8],
        /// Pass this to [`Session::consume`] once the host has read the message.
        cost: usize,
    },
    /// The reply to a request of the host.
    Reply {
        /// The id of the request.
        id: u64,
        /// Borrowed for this call only, without headers.
        body: &'a [u8],
    },
    /// A message for this node's transactions or sessions.
    Service {
        /// Borrowed for this call only, without headers.
        body: &'a [u8],
    },
    /// The peer's host has received all frames of a class up to `number`.
    Acked {
        /// The class that the sender chose; each has its own order and numbers.
        priority: Priority,
        /// The highest number.
        number: u64,
    },
    /// The peer opened a stream.
    StreamOpened {
        /// Its id among the peer's streams.
        stream: u16,
        /// The class of all its bytes.
        priority: Priority,
        /// Its length, 0 if unknown.
        total: u64,
    },
    /// The next bytes of a stream. A complete but empty stream yields one such output with an empty
    /// body, so that the host can accept or refuse it.
    StreamData {
        /// The id from [`Output::StreamOpened`].
        stream: u16,
        /// Borrowed for this call only, without headers.
        body: &'a [u8],
        /// Pass this to [`Session::consume_stream`] once the host has read the bytes.
        cost: usize,
    },
    /// The peer ended a stream.
    StreamEnded {
        /// The id from [`Output::StreamOpened`].
        stream: u16,
        /// False if the peer aborted it.
        is_complete: bool,
    },
    /// The peer's host refuses the rest of one of our streams.
    StreamRefused {
        /// Its id among our streams.
        stream: u16,
    },
    /// The peer's host has consumed one of our streams, up to its end or until it refused the rest.
    StreamClosed {
        /// Its id among our streams.
        stream: u16,
    },
    /// Submissions that returned [`SubmitError::Full`] may succeed now. Also retry after
    /// [`Output::Resumed`], [`Output::Lost`] and each [`Link::transmit`]: they emit no `Room`.
    Room,
    /// The owner must close the socket. The last output, once.
    Closed(CloseReason),
}
