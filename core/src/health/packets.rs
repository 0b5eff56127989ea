//! Packet loss as the operating system counts it.
//!
//! On a connection with other traffic, TCP notices a lost packet by the next one, and repairs it
//! too soon for a round trip to look lost. The retransmissions still show it. They cover only the
//! direction from this node to the peer.
//!
//! Example: in each of 12 reports, 3 of 100 packets were lost. That is 36 of 1200: 3 %, with 95 %
//! confidence between 2.2 % and 4.1 %.

use alloc::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::window::{Loss, RECURRING, wilson};

/// Reports that are kept. The runtime makes one every five seconds.
const REPORTS: usize = 12;

/// The packets with data that a connection has sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Packets {
    /// All of them, retransmissions included.
    pub sent: u32,
    /// Those that had to be sent again.
    pub lost: u32,
}

/// The last reports about the packets to one peer, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct PacketWindow(VecDeque<Packets>);

impl PacketWindow {
    pub(super) fn add(&mut self, packets: Packets) {
        if packets.sent == 0 {
            return;
        }
        if self.0.len() == REPORTS {
            self.0.pop_front();
        }
        self.0.push_back(packets);
    }

    /// How many packets were lost, and of how many.
    fn sums(&self) -> (u64, u64) {
        let sum = |of: fn(&Packets) -> u32| self.0.iter().map(|it| u64::from(of(it))).sum();
        (sum(|it| it.lost.min(it.sent)), sum(|it| it.sent))
    }

    /// The same, but a single stall that has ended does not count.
    pub(super) fn ongoing_loss(&self) -> (u64, u64) {
        let is_lossy = |it: &&Packets| it.lost > 0;
        let is_ongoing = self.0.back().filter(is_lossy).is_some()
            || self.0.iter().filter(is_lossy).count() >= RECURRING;
        if is_ongoing { self.sums() } else { (0, 0) }
    }

    /// `None` without a report.
    pub(super) fn loss(&self) -> Option<Loss> {
        let (lost, sent) = self.sums();
        (sent > 0).then(|| wilson(lost, sent))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loss_after(reports: impl IntoIterator<Item = (u32, u32)>) -> Option<[u32; 3]> {
        let mut window = PacketWindow::default();
        for (lost, sent) in reports {
            window.add(Packets { sent, lost });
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
