//! Flow control: how many bytes one end may send before the other end's host has read some. Both
//! ends count all bytes of a class or stream from its start; the receiver grants a limit for that
//! count.
//!
//! With a window of 100, the sender stops after 100 bytes. The receiver's host reads 50, so the
//! receiver raises the limit to 150.
//!
//! The window of a stream of unknown length starts small and grows while the host reads, so that
//! unread streams take little memory.

use super::LinkFault;

/// The sender's side.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct SendWindow {
    limit: u64,
    sent: u64,
}

impl SendWindow {
    pub(super) fn new(window: usize) -> SendWindow {
        SendWindow {
            limit: window as u64,
            sent: 0,
        }
    }

    /// Bytes that may be sent now.
    pub(super) fn available(&self) -> usize {
        usize::try_from(self.limit - self.sent).unwrap_or(usize::MAX)
    }

    pub(super) fn on_sent(&mut self, bytes: usize) {
        self.sent = (self.sent + bytes as u64).min(self.limit);
    }

    /// The receiver's window is known now, and covers all bytes counted so far.
    pub(super) fn set_first_limit(&mut self, window: usize) {
        self.limit = window as u64;
        debug_assert!(self.sent <= self.limit);
    }

    /// The receiver grants a new limit.
    pub(super) fn on_limit(&mut self, limit: u64) -> Result<(), LinkFault> {
        if limit < self.limit {
            return Err(LinkFault::ImpossibleCredit);
        }
        self.limit = limit;
        Ok(())
    }
}

/// The receiver's side.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct ReceiveWindow {
    window: u64,
    limit: u64,
    received: u64,
    consumed: u64,
}

impl ReceiveWindow {
    pub(super) fn new(window: usize) -> ReceiveWindow {
        ReceiveWindow {
            window: window as u64,
            limit: window as u64,
            received: 0,
            consumed: 0,
        }
    }

    pub(super) fn on_received(&mut self, bytes: usize) -> Result<(), LinkFault> {
        self.received += bytes as u64;
        if self.received > self.limit {
            return Err(LinkFault::CreditExceeded);
        }
        Ok(())
    }

    /// The host has read `bytes`. Returns a new limit once half of the window is free again.
    pub(super) fn on_consumed(&mut self, bytes: usize) -> Option<u64> {
        self.consumed = (self.consumed + bytes as u64).min(self.received);
        self.grant(self.window / 2)
    }

    /// Returns a new limit in small steps while the sender may be waiting for it. A slow host takes
    /// so long for half of the window that the sender would give up.
    pub(super) fn grant_early(&mut self) -> Option<u64> {
        let is_low = self.limit.saturating_sub(self.received) < self.window / 3;
        is_low.then(|| self.grant(self.window / 64)).flatten()
    }

    /// Raises the limit to a window beyond what the host has read, if that adds `bytes_min`.
    fn grant(&mut self, bytes_min: u64) -> Option<u64> {
        let limit = self.consumed + self.window;
        if limit - self.limit < bytes_min {
            return None;
        }
        self.limit = limit;
        Some(limit)
    }

    /// Bytes that have arrived so far.
    pub(super) fn received(&self) -> u64 {
        self.received
    }

    /// Bytes that may arrive before the host reads any.
    pub(super) fn len(&self) -> u64 {
        self.window
    }

    /// Doubles the window, but adds at most `bytes_max`. The next limit includes the growth.
    pub(super) fn grow(&mut self, bytes_max: u64) {
        self.window += self.window.min(bytes_max);
    }

    /// The host has read everything that arrived.
    pub(super) fn is_consumed(&self) -> bool {
        self.consumed == self.received
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sender_and_receiver_agree_on_the_limit() {
        let (mut send, mut receive) = (SendWindow::new(100), ReceiveWindow::new(100));
        send.on_sent(80);
        assert_eq!(receive.on_received(80), Ok(()));
        assert_eq!(send.available(), 20);
        assert_eq!(receive.on_consumed(49), None, "less than half a window");
        let limit = receive.on_consumed(1).unwrap();
        assert_eq!(send.on_limit(limit), Ok(()));
        assert_eq!((send.available(), limit), (70, 150));
        assert_eq!(send.on_limit(149), Err(LinkFault::ImpossibleCredit));
        assert_eq!(receive.on_received(70), Ok(()));
        assert_eq!(receive.on_received(1), Err(LinkFault::CreditExceeded));
        assert!(!receive.is_consumed());
        receive.on_consumed(1000);
        assert!(receive.is_consumed());
    }

    #[test]
    fn window_grows_with_the_next_limit() {
        let mut receive = ReceiveWindow::new(100);
        assert_eq!(receive.on_received(100), Ok(()));
        assert_eq!(receive.on_consumed(50), Some(150));
        receive.grow(1000);
        assert_eq!(receive.on_consumed(10), Some(260));
        receive.grow(50);
        assert_eq!((receive.on_consumed(40), receive.len()), (None, 250));
        assert_eq!(receive.on_received(161), Err(LinkFault::CreditExceeded));
    }
}
