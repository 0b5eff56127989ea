//! Sends the linearizable reads of the readers to nodes and handles the replies.

use quorate_core::control::Register;
use quorate_core::id::Ticket;
use quorate_core::node::{Answer, Command, Refusal};
use quorate_core::raft::Unconfirmed;

use super::Simulation;
use crate::engine::des::Due;
use crate::margins::CLIENTS_MARGIN;
use crate::marks::Mark;
use crate::readers::Asked;
use crate::workload::register_of;

impl Simulation {
    pub(super) fn on_reader(&mut self, reader: usize, turn: u64) {
        let is_closing = self.now + CLIENTS_MARGIN.ns() > self.plan.end.ns();
        if is_closing || !self.readers.is_turn(reader, turn) {
            return;
        }
        let live = self.live();
        let clients = self.workload.count();
        if let Some(host) = self.readers.node_of(reader, &live).filter(|_| clients > 0) {
            let register = self.readers.choose(clients);
            let least = self.checkers.reads_are_linearizable.begins(register);
            let ticket = self.readers.ask(reader, register, least);
            let key = register_of(register);
            self.command(host, ticket, Command::ReadLatest { key });
        }
        // An immediate reply may already have scheduled the next turn.
        if self.readers.is_turn(reader, turn) {
            let turn = self.readers.next_turn(reader);
            let at = self.now + self.readers.draw_timeout(reader);
            self.queue.push(at, Due::Reader { reader, turn });
        }
    }

    /// Handles the reply to a read. Returns false for any other ticket.
    pub(super) fn on_read(
        &mut self,
        host: usize,
        ticket: Ticket,
        answer: &Result<Answer, Refusal>,
    ) -> bool {
        let Some(asked) = self.readers.answered(ticket) else {
            return false;
        };
        let next = match answer {
            Ok(Answer::Register(register)) => {
                self.on_register(&asked, register.as_ref());
                let raft = self.hosts[host].view().map(|it| it.raft());
                if raft.is_some_and(|raft| raft.stats().reads_by_lease > 0) {
                    self.marks.hit(Mark::ReadByLease);
                }
                let leader = raft.and_then(|raft| self.index_of(raft.soft_state().leader?));
                if leader != Some(host) {
                    self.marks.hit(Mark::ReadElsewhere);
                }
                self.readers.after_answer(host, leader)
            }
            Err(Refusal::NotConfirmed { leader, why }) => {
                self.marks.hit(match why {
                    Unconfirmed::NoLeader | Unconfirmed::TooManyReads => Mark::ReadRefused,
                    Unconfirmed::LeaderChanged => Mark::ReadLostLeader,
                    Unconfirmed::ConnectionLost => Mark::ReadLostConnection,
                    Unconfirmed::ByLeader => Mark::ReadRefusedByLeader,
                    Unconfirmed::Late => Mark::ReadTooLate,
                    Unconfirmed::Level => Mark::ReadTooEarly,
                });
                leader.and_then(|leader| self.index_of(leader))
            }
            Err(Refusal::Stopping | Refusal::Pending) => None,
            Ok(_) | Err(_) => {
                let what = format!("{} gave a read {answer:?}", self.hosts[host].id);
                self.verify("reads_are_linearizable", Err(what));
                None
            }
        };
        // The reader waits for this reply until the turn after its request; later it has moved on.
        if self.readers.is_turn(asked.reader, asked.turn)
            || self.readers.is_turn(asked.reader, asked.turn + 1)
        {
            self.readers.turn_to(asked.reader, next);
            let turn = self.readers.next_turn(asked.reader);
            let (reader, at) = (asked.reader, self.now + self.readers.pause());
            self.queue.push(at, Due::Reader { reader, turn });
        }
        true
    }

    fn on_register(&mut self, asked: &Asked, register: Option<&Register>) {
        let (of, least) = (asked.register, asked.least);
        let bytes = register.map(|it| <[u8; 8]>::try_from(&*it.value));
        let value = match bytes {
            None => 0,
            Some(Ok(bytes)) => u64::from_le_bytes(bytes),
            Some(Err(_)) => u64::MAX,
        };
        let written = self.workload.requests(of);
        self.totals.reads += 1;
        self.marks.hit(Mark::ReadConfirmed);
        verify!(self: reads_are_linearizable.read(of, least, value, written));
    }
}
