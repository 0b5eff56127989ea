//! Background application traffic: each process periodically sends one message per class to every
//! connected peer, the least urgent first. In a large cluster the processes take turns.

use quorate_core::time::Time;
use quorate_core::transport::{Outgoing, Priority};

use super::{Simulation, slot};

/// In the order of submission.
const CLASSES: [Priority; 3] = [Priority::Low, Priority::Normal, Priority::Critical];

/// A message body that belongs to no send of the message workload.
const FILLER: [u8; 8] = [0; 8];
/// A message with that body and its header.
pub(super) const MESSAGE_BYTES: usize = FILLER.len() + 16;

/// One round uses about this many connections: enough for all those of a dozen nodes.
const BATCHES_MAX: usize = 200;

impl Simulation {
    pub(super) fn send_traffic(&mut self) {
        let hosts = self.hosts.len();
        let mut batches = 0;
        for _ in 0..hosts {
            let host = self.next_sender;
            self.next_sender = (host + 1) % hosts;
            batches += self.send_batches(host);
            if batches >= BATCHES_MAX {
                break;
            }
        }
        self.flush_submitted();
    }

    /// Sends a batch over each connection of a process. Returns the number of connections.
    fn send_batches(&mut self, host: usize) -> usize {
        let Some(process) = self.hosts[host].running() else {
            return 0;
        };
        let links = process.node.view().links();
        let ends = links.filter_map(|(_, link)| process.links.get(slot(link)).copied());
        let (ends, now): (Vec<_>, _) = (ends.collect(), process.clock.at(self.now));
        for (conn, end) in &ends {
            self.send_batch(now, *conn, *end);
        }
        ends.len()
    }

    fn send_batch(&mut self, now: Time, conn: usize, end: usize) -> Option<()> {
        let state = self.conns[conn].as_ref().filter(|it| it.ends[end].open)?;
        let (from, to) = state.hosts(end);
        let process = self.hosts[from].process.as_mut()?;
        let channel = process.channel_to(to);
        let session = &mut process.sessions.get_mut(to)?.session;
        let direction = (channel, session.id());
        let checker = self.checkers.link_delivers.entry(direction).or_default();
        // The message workload may interleave its sends, so the batch order is not checked then.
        let batch = self.plan.workload.senders.is_none().then_some(self.now);
        for class in CLASSES {
            let (body, deadline) = (&FILLER[..], None);
            let message = Outgoing::Message { body, deadline };
            if let Ok(number) = session.submit(now, class, message) {
                checker.submitted(batch, class, number);
            }
        }
        self.unflushed.push((conn, end));
        Some(())
    }
}
