//! Packet loss as the operating system counts it.
//!
//! On a connection with other traffic, TCP's fast retransmit repairs a loss too soon for a round
//! trip to look lost. The count of retransmissions still shows it, but only for the direction from
//! this node to the peer.
//!
//! Example: in each of 12 reports, 3 of 100 packets were lost. That is 36 of 1200: 3 %, with 95 %
//! confidence between 2.2 % and 4.0 %.

use alloc::collections::VecDeque;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::window::{Loss, RECURRING, wilson};
use crate::time::Time;

/// Reports that are kept. The runtime makes one every five seconds.
const REPORTS: usize = 12;
/// Reports expire, because a link without a connection gets no new ones.
const REPORT_AGE: Duration = Duration::from_secs(60);

/// The packets with data that a connection has sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Packets {
    /// All of them, retransmissions included.
    pub sent: u32,
    /// Those that had to be sent again.
    pub lost: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Report {
    at: Time,
    packets: Packets,
    is_saturated: bool,
}

/// The last reports about the packets to one peer, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct PacketWindow(VecDeque<Report>);

impl PacketWindow {
    pub(super) fn add(&mut self, at: Time, packets: Packets, is_saturated: bool) {
        if self.0.len() == REPORTS {
            self.0.pop_front();
        }
        self.0.push_back(Report {
            at,
            packets,
            is_saturated,
        });
    }

    pub(super) fn expire(&mut self, now: Time) {
        self.0.retain(|it| now.since(it.at) <= REPORT_AGE);
    }

    /// How many packets the path has lost, and of how many. A single stall does not count. Nor does
    /// a saturated link, on which TCP causes losses to find its rate.
    pub(super) fn ongoing_loss(&self) -> (u64, u64) {
        let reports = self.0.iter().filter(|it| !it.is_saturated);
        let lossy = reports.clone().filter(|it| it.packets.lost > 0);
        match lossy.count() >= RECURRING {
            true => lost_and_sent(reports),
            false => (0, 0),
        }
    }

    /// `None` if no packets were counted.
    pub(super) fn loss(&self) -> Option<Loss> {
        let (lost, sent) = lost_and_sent(self.0.iter());
        (sent > 0).then(|| wilson(lost, sent))
    }
}

fn lost_and_sent<'a>(reports: impl Iterator<Item = &'a Report>) -> (u64, u64) {
    let add = |(lost, sent), it: Packets| (lost + u64::from(it.lost), sent + u64::from(it.sent));
    let (lost, sent) = reports.map(|it| it.packets).fold((0, 0), add);
    (lost.min(sent), sent)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loss_after(reports: impl IntoIterator<Item = (u32, u32)>) -> Option<[u32; 3]> {
        let mut window = PacketWindow::default();
        for (lost, sent) in reports {
            window.add(Time::ZERO, Packets { sent, lost }, false);
        }
        window.loss().map(|it| [it.low, it.permille, it.high])
    }

    #[test]
    fn example_of_the_module_holds_and_older_reports_do_not_count() {
        let reports = [(100, 100)].into_iter().chain([(3, 100); 12]);
        assert_eq!(loss_after(reports), Some([22, 30, 40]));
        assert_eq!(loss_after([(0, 0)]), None);
    }

    #[test]
    fn largest_and_impossible_counts_do_not_overflow() {
        let [_, half, _] = loss_after([(u32::MAX / 2, u32::MAX); 12]).unwrap();
        assert_eq!(half, 499);
        assert_eq!(loss_after([(u32::MAX, 1000)]).unwrap()[1], 1000);
    }
}
