//! Accounts for the memory used by each sender's messages and by the replies to them, and for the
//! room that all senders share.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, MutexGuard};

use quorate_core::transport::Config;

use crate::sync::Mutex;

/// Approximate memory of the shortest frame while it waits for its acknowledgement.
pub(crate) const FRAME_BYTES: usize = 64;

/// Bytes that this node holds of the messages of one sender, over all its connections and sessions.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    /// Messages in the inbox that flow control counts. Changes under the inbox's lock only.
    messages: AtomicUsize,
    /// Messages in the shared room, and room reserved for them. Changes under the room's lock only.
    shared: AtomicUsize,
    /// By [`Quota`].
    charged: [AtomicUsize; 3],
    /// Streams that wait for the host.
    pub(super) streams: AtomicUsize,
    /// The limit for `messages` and parts: the flow-control windows of two sessions. A sender that
    /// begins one session after the other gets no more.
    bytes_max: usize,
    /// The limit for replies, and separately for frames: `bytes_max` plus one longest reply.
    replies_max: usize,
}

/// The quota that a [`Charge`] counts against.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Quota {
    /// Unread bytes of streams, parts of messages, and the state of each client connection.
    Parts,
    /// Commands that are being answered, and replies that the sender has not acknowledged.
    Replies,
    /// Unacknowledged frames of the sessions in which the sender opens streams.
    Frames,
}

impl Usage {
    pub(super) fn new(config: &Config) -> Usage {
        let bytes_max = config.unread_bytes_max();
        Usage {
            bytes_max,
            replies_max: bytes_max.saturating_add(config.message_bytes_max),
            ..Usage::default()
        }
    }

    fn charged(&self, quota: Quota) -> usize {
        self.charged[quota as usize].load(Ordering::Relaxed)
    }

    /// By how many bytes the sender's replies exceed `times` their quota.
    pub(crate) fn replies_beyond(&self, times: usize) -> usize {
        let bytes_max = self.replies_max.saturating_mul(times);
        self.charged(Quota::Replies).saturating_sub(bytes_max)
    }

    pub(crate) fn has_too_many_frames(&self) -> bool {
        self.charged(Quota::Frames) > self.replies_max
    }

    /// Whether the sender has left no room for more messages and streams.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.messages.load(Ordering::Relaxed) + self.charged(Quota::Parts) > self.bytes_max
    }

    /// The caller holds the inbox's lock, so this needs no `fetch_add`, which would cost more.
    pub(super) fn add(&self, messages: usize) {
        let sum = self.messages.load(Ordering::Relaxed) + messages;
        self.messages.store(sum, Ordering::Relaxed);
    }

    /// Like `add`, this needs the inbox's lock.
    pub(super) fn subtract(&self, messages: usize) {
        let rest = self.messages.load(Ordering::Relaxed) - messages;
        self.messages.store(rest, Ordering::Relaxed);
    }
}

/// Bytes that count against a sender until this is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    usage: Arc<Usage>,
    quota: Quota,
    len: usize,
}

impl Charge {
    pub(crate) fn new(usage: &Arc<Usage>, quota: Quota, len: usize) -> Charge {
        usage.charged[quota as usize].fetch_add(len, Ordering::Relaxed);
        let usage = usage.clone();
        Charge { usage, quota, len }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.usage.charged[self.quota as usize].fetch_sub(self.len, Ordering::Relaxed);
    }
}

/// The memory budget for messages that flow control does not count.
#[derive(Debug)]
pub(super) struct SharedRoom {
    bytes_max: usize,
    /// Bytes in use by all senders.
    taken: Mutex<usize>,
}

impl SharedRoom {
    pub(super) fn new(bytes_max: usize) -> Arc<SharedRoom> {
        Arc::new(SharedRoom {
            bytes_max,
            taken: Mutex::default(),
        })
    }

    /// Whether a sender may use `len` more bytes: it may hold as much as it leaves free.
    pub(super) fn has(&self, usage: &Usage, len: usize) -> bool {
        self.fits(*self.lock(), usage, len)
    }

    fn fits(&self, taken: usize, usage: &Usage, len: usize) -> bool {
        let own = usage.shared.load(Ordering::Relaxed).saturating_add(len);
        let free = self.bytes_max.checked_sub(taken.saturating_add(len));
        free.is_some_and(|free| own <= free)
    }

    /// Reserves room for a long message.
    pub(super) fn reserve(self: &Arc<Self>, usage: &Arc<Usage>, len: usize) -> Option<Reserved> {
        let mut taken = self.lock();
        if !self.fits(*taken, usage, len) {
            return None;
        }
        *taken += len;
        usage.shared.fetch_add(len, Ordering::Relaxed);
        let (room, usage) = (self.clone(), usage.clone());
        Some(Reserved { room, usage, len })
    }

    /// Charges a sender's messages to the room, without checking the limit.
    pub(super) fn take(&self, usage: &Usage, len: usize) {
        if len > 0 {
            let mut taken = self.lock();
            *taken += len;
            usage.shared.fetch_add(len, Ordering::Relaxed);
        }
    }

    /// Releases room that a sender's messages took.
    pub(super) fn give_back(&self, usage: &Usage, len: usize) {
        if len > 0 {
            let mut taken = self.lock();
            *taken -= len;
            usage.shared.fetch_sub(len, Ordering::Relaxed);
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, usize> {
        self.taken.lock()
    }
}

/// Room for a message that is still arriving, released when dropped.
pub(crate) struct Reserved {
    room: Arc<SharedRoom>,
    usage: Arc<Usage>,
    len: usize,
}

impl Reserved {
    /// The size of the reservation, in bytes.
    pub(crate) fn len(&self) -> usize {
        self.len
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        self.room.give_back(&self.usage, self.len);
    }
}
