//! TLS and the core's link machine of one connection, behind one short lock.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};

use event_listener::{Event, EventListener};
use quorate_core::health::Relay;
use quorate_core::id::LinkId;
use quorate_core::time::Time;
use quorate_core::transport::{Link, PathMeasurement, Stats};

use super::packet_counts::PacketCounts;
use crate::sync::Mutex;
use crate::tls::{Session, WriteBuffer};

/// The encrypted link of a connection.
pub(crate) struct SecureLink {
    id: LinkId,
    relay: Option<Relay>,
    state: Mutex<State>,
    pub(crate) packets: PacketCounts,
    /// The stage is `Open`, readable without the lock.
    pub(super) is_open: AtomicBool,
    /// Notified when the connection begins to close, or is cut.
    pub(super) ending: Event,
    /// Wakes the reader: the stage has changed, or a timer is due before [`State::watched`].
    pub(super) changed: Event,
}

pub(super) struct State {
    pub(super) tls: Session,
    pub(super) link: Link,
    /// Bytes that TLS made by itself (alerts, key updates).
    pub(super) wire: WriteBuffer,
    /// Memory for the record that leaves next.
    pub(super) record: Vec<u8>,
    pub(super) stage: Stage,
    /// The deadline that the reader waits for.
    pub(super) watched: Option<Time>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Open,
    /// The queued frames and a goodbye are still sent.
    Closing,
    /// The goodbye was sent. Further incoming bytes are read and dropped: closing the socket
    /// earlier could reset the connection and discard bytes that the peer has not received yet.
    GoodbyeSent,
    /// Nothing more is sent.
    Cut,
}

impl SecureLink {
    pub(super) fn new(
        id: LinkId,
        relay: Option<Relay>,
        tls: Session,
        link: Link,
    ) -> Arc<SecureLink> {
        let state = State {
            tls,
            link,
            wire: WriteBuffer::default(),
            record: Vec::new(),
            stage: Stage::Open,
            watched: None,
        };
        Arc::new(SecureLink {
            id,
            relay,
            state: Mutex::new(state),
            packets: PacketCounts::default(),
            is_open: AtomicBool::new(true),
            ending: Event::new(),
            changed: Event::new(),
        })
    }

    pub(crate) fn id(&self) -> LinkId {
        self.id
    }

    /// The relay that forwards the bytes, if any.
    pub(crate) fn relay(&self) -> Option<Relay> {
        self.relay
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }

    pub(super) fn leave(&self, stage: &mut Stage, to: Stage) {
        *stage = to;
        self.is_open.store(false, Ordering::Release);
    }

    /// The path as measured from acknowledgements since the last call.
    pub(crate) fn take_measurement(&self) -> Option<PathMeasurement> {
        self.lock().link.take_measurement()
    }

    pub(crate) fn stats(&self) -> Stats {
        self.lock().link.stats()
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn has_sent_goodbye(&self) -> bool {
        self.lock().stage == Stage::GoodbyeSent
    }

    pub(super) fn is_cut(&self) -> bool {
        self.lock().stage == Stage::Cut
    }

    /// When the reader ticks next, unless `changed` is notified before. Returns `Break` after a
    /// cut.
    pub(super) fn deadline_unless_cut(&self) -> ControlFlow<(), Option<Time>> {
        let mut state = self.lock();
        if state.stage == Stage::Cut {
            return ControlFlow::Break(());
        }
        state.watched = state.link.deadline().map(|deadline| deadline.at);
        ControlFlow::Continue(state.watched)
    }

    pub(super) fn on_ending(&self) -> EventListener {
        self.ending.listen()
    }
}
