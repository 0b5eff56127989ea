//! The packets that Linux has sent and lost on a connection.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use quorate_core::health::Packets;

use crate::runtime::Writer;
use crate::sync::Mutex;

/// Passes the counters of a socket from its writer, which owns it, to the task that measures.
#[derive(Debug, Default)]
pub(crate) struct PacketCounts {
    /// The writer reads the counters after its next write.
    is_wanted: AtomicBool,
    totals: Mutex<Option<Totals>>,
}

/// Counts since the connection began. They wrap.
#[derive(Debug)]
struct Totals {
    read: Packets,
    taken: Packets,
}

impl PacketCounts {
    #[inline]
    pub(super) fn after_write(&self, writer: &impl Writer) {
        if self.is_wanted.load(Relaxed) {
            self.is_wanted.store(false, Relaxed);
            if let Some(packets) = read(writer) {
                self.on_read(packets);
            }
        }
    }

    /// The first count is only the baseline: it includes the retransmissions of TCP's handshake.
    fn on_read(&self, read: Packets) {
        self.totals
            .lock()
            .get_or_insert(Totals { read, taken: read })
            .read = read;
    }

    /// Returns the packets that were counted since the last call, and asks for the next count.
    pub(crate) fn take(&self) -> Packets {
        self.is_wanted.store(true, Relaxed);
        let Some(Totals { read, taken }) = &mut *self.totals.lock() else {
            return Packets::default();
        };
        let sent = read.sent.wrapping_sub(taken.sent);
        // The total falls when a retransmission turns out to have been needless.
        let lost = u32::try_from(read.lost.wrapping_sub(taken.lost).cast_signed()).unwrap_or(0);
        (taken.sent, taken.lost) = (read.sent, taken.lost.wrapping_add(lost));
        Packets { sent, lost }
    }
}

/// `None` before Linux 4.19, which does not count duplicates.
#[cfg(all(target_os = "linux", any(target_env = "gnu", target_env = "musl")))]
#[expect(unsafe_code, reason = "docs/decisions/030")]
fn read(writer: &impl Writer) -> Option<Packets> {
    use std::os::fd::AsRawFd;

    let socket = writer.descriptor()?.as_raw_fd();
    let mut len = libc::socklen_t::try_from(size_of::<libc::tcp_info>()).ok()?;
    // SAFETY: the struct has only integers, so zeros are valid. The kernel writes at most `len`
    // bytes to it, and keeps no pointer. The borrow of the writer keeps the socket open.
    let (status, info) = unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        let to = (&raw mut info).cast();
        let status = libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, to, &raw mut len);
        (status, info)
    };
    let is_complete = len as usize > std::mem::offset_of!(libc::tcp_info, tcpi_dsack_dups);
    (status == 0 && is_complete).then_some(Packets {
        sent: info.tcpi_data_segs_out,
        // The peer reports a duplicate if only its acknowledgement was lost or late.
        lost: info.tcpi_total_retrans.wrapping_sub(info.tcpi_dsack_dups),
    })
}

#[cfg(not(all(target_os = "linux", any(target_env = "gnu", target_env = "musl"))))]
fn read(_writer: &impl Writer) -> Option<Packets> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_may_wrap_and_a_needless_retransmission_offsets_the_next_loss() {
        let counts = PacketCounts::default();
        let take = |(sent, lost)| {
            counts.on_read(Packets { sent, lost });
            let Packets { sent, lost } = counts.take();
            (sent, lost)
        };
        let taken = [(5, 3), (u32::MAX, 5), (9, 4), (19, 6)].map(take);
        assert_eq!(taken, [(0, 0), (u32::MAX - 5, 2), (10, 0), (10, 1)]);
    }
}
