//! The readers: each makes linearizable reads of registers, mostly through the same node while that
//! node answers. So they also ask a deposed leader that does not know it yet, and that leader's
//! followers. Readers stay longer with a leader than with other nodes, since more can go wrong
//! there.
//!
//! A reader stops waiting after a timeout, but a late answer is still checked.

use std::collections::BTreeMap;

use quorate_core::control::Register;
use quorate_core::id::{ClientId, RequestId, Ticket};
use quorate_core::node::{Answer, Command, Refusal};
use quorate_core::raft::Unconfirmed;
use quorate_core::seed::Random;

use super::Simulation;
use super::clients::{pause, register_of};
use crate::checkers::services_recover::Service;
use crate::engine::Due;
use crate::marks::Mark;

/// The prefix of readers' tickets; the reader and its turn fill the lower bits.
const TICKETS: u64 = 0x8000 << 48;
/// The range from which a reader's timeout is drawn.
const TIMEOUT_NS: core::ops::RangeInclusive<u64> = 20_000_000..=1_000_000_000;
/// The chance, per thousand, that a reader answered by a leader moves to a random node.
const LEAVES_LEADER_PERMILLE: u16 = 200;
/// The chance that a reader answered by another node moves to that node's leader.
const TURNS_TO_LEADER_PERMILLE: u16 = 300;
/// The most unanswered reads that a reader remembers.
const OPEN_MAX: usize = 32;

/// An unanswered read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Asked {
    /// The index of the reader.
    reader: usize,
    /// The reader's turn in which the read began.
    turn: u64,
    /// The index of the client whose register is read.
    register: usize,
    /// The lowest value that it may return.
    least: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Reader {
    /// Its latest turn. Events of earlier turns are ignored.
    turn: u64,
    /// The node it asks.
    at: Option<usize>,
    open: BTreeMap<Ticket, Asked>,
}

/// All readers of a run, and the random stream that they share.
pub(super) struct Readers {
    pub(super) all: Vec<Reader>,
    pub(super) random: Random,
}

impl Reader {
    /// Picks the live node to ask: the one it asked before, or any other.
    fn pick_node(&mut self, live: &[usize], random: &mut Random) -> Option<usize> {
        let any = live.get(random.index(live.len())).copied();
        self.at = self.at.filter(|at| live.contains(at)).or(any);
        self.at
    }

    /// Records a new read and returns its ticket.
    fn ask(&mut self, reader: usize, register: usize, least: u64) -> Ticket {
        let turn = self.turn;
        let ticket = Ticket(TICKETS | (reader as u64) << 32 | (turn & 0xffff_ffff));
        let asked = Asked {
            reader,
            turn,
            register,
            least,
        };
        self.open.insert(ticket, asked);
        if self.open.len() > OPEN_MAX {
            self.open.pop_first();
        }
        ticket
    }
}

impl Simulation {
    pub(super) fn on_reader(&mut self, reader: usize, turn: u64) {
        if self.is_closing() || self.readers.all[reader].turn != turn {
            return;
        }
        let (live, clients) = (self.live(), self.clients.all.len());
        let Readers { all, random } = &mut self.readers;
        if let Some(host) = all[reader].pick_node(&live, random).filter(|_| clients > 0) {
            let register = random.index(clients);
            let least = self.checkers.reads_are_linearizable.begins(register);
            let ticket = all[reader].ask(reader, register, least);
            let key = register_of(register);
            let service = Service::Reads(self.hosts[host].id);
            verify!(self: services_recover.attempt(service, self.now));
            self.command(host, ticket, Command::ReadLatest { key });
        }
        // An immediate reply may already have scheduled the next turn.
        let Readers { all, random } = &mut self.readers;
        if all[reader].turn == turn {
            // After half of its timeouts, a reader moves to a random node.
            if random.chance(500) {
                all[reader].at = None;
            }
            let timeout_ns = random.within(TIMEOUT_NS);
            self.schedule_reader(reader, timeout_ns);
        }
    }

    /// Handles the reply to a read. Returns false for any other ticket.
    pub(super) fn on_read(
        &mut self,
        host: usize,
        ticket: Ticket,
        answer: &Result<Answer, Refusal>,
    ) -> bool {
        let mut readers = self.readers.all.iter_mut();
        let Some(asked) = readers.find_map(|it| it.open.remove(&ticket)) else {
            return false;
        };
        // Only the leader confirms reads at the first feature level.
        if let Ok(_)
        | Err(Refusal::NotConfirmed {
            why: Unconfirmed::Level,
            ..
        }) = answer
        {
            let service = Service::Reads(self.hosts[host].id);
            self.checkers.services_recover.succeeded(service);
        }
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
                after_answer(host, leader, &mut self.readers.random)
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
            Err(Refusal::Left | Refusal::Pending) => None,
            Ok(_) | Err(_) => {
                let what = format!("{} answered a read with {answer:?}", self.hosts[host].id);
                self.verify("reads_are_linearizable", Err(what));
                None
            }
        };
        // The reader waits for this reply until the turn after its request; later it has moved on.
        let Readers { all, random } = &mut self.readers;
        if all[asked.reader].turn <= asked.turn + 1 {
            all[asked.reader].at = next;
            let pause_ns = pause(random, self.plan.readers.interval.ns());
            self.schedule_reader(asked.reader, pause_ns);
        }
        true
    }

    /// Schedules a reader's next turn, which invalidates its earlier ones.
    fn schedule_reader(&mut self, reader: usize, wait_ns: u64) {
        self.readers.all[reader].turn += 1;
        let (at, turn) = (self.now + wait_ns, self.readers.all[reader].turn);
        self.queue.push(at, Due::Reader { reader, turn });
    }

    fn on_register(&mut self, asked: &Asked, register: Option<&Register>) {
        let (of, least) = (asked.register, asked.least);
        let number = |it: &Register| (*it.value).try_into().map_or(u64::MAX, u64::from_le_bytes);
        let value = register.map_or(0, number);
        let written = self.clients.all[of].request;
        self.totals.reads += 1;
        self.marks.hit(Mark::ReadConfirmed);
        verify!(self: reads_are_linearizable.read(of, least, value, written));
        let model = &self.checkers.no_stale_epoch_write;
        let at = model.written_at(ClientId(of as u64 + 1), RequestId(value));
        if value > 0 && at.is_none() {
            let what = format!("a read of register {of} returns write {value}, not in the log");
            self.verify("reads_are_linearizable", Err(what));
        }
    }
}

/// The node a reader asks after `node` answered it; `leader` is the leader `node` knows.
fn after_answer(node: usize, leader: Option<usize>, random: &mut Random) -> Option<usize> {
    match leader == Some(node) {
        true if random.chance(LEAVES_LEADER_PERMILLE) => None,
        false if random.chance(TURNS_TO_LEADER_PERMILLE) => leader,
        true | false => Some(node),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::seed::{Seed, Stream};

    fn random() -> Random {
        Seed::from_number(1).stream(Stream::Workload)
    }

    #[test]
    fn reader_keeps_its_node_until_it_is_gone_or_redirected() {
        let (mut reader, random) = (Reader::default(), &mut random());
        let at = reader.pick_node(&[3, 4, 5], random).unwrap();
        assert_eq!(reader.pick_node(&[5, 4, 3], random), Some(at));
        reader.at = Some(4);
        assert_eq!(reader.pick_node(&[3, 4, 5], random), Some(4));
        assert_eq!(reader.pick_node(&[3], random), Some(3));
        assert_eq!(reader.pick_node(&[], random), None);
    }

    #[test]
    fn an_answered_reader_mostly_stays_and_more_often_with_the_leader() {
        let mut random = random();
        let mut count = |node, next| {
            let turns = (0..1000).map(|_| after_answer(node, Some(4), &mut random));
            turns.filter(|it| *it == next).count()
        };
        assert!((700..900).contains(&count(4, Some(4))));
        assert!((600..800).contains(&count(3, Some(3))));
        assert!((200..400).contains(&count(3, Some(4))));
        assert!((100..300).contains(&count(4, None)));
    }

    #[test]
    fn a_read_stays_open_for_a_late_answer() {
        let mut reader = Reader::default();
        let first = reader.ask(1, 7, 3);
        reader.turn += 1;
        assert_ne!(reader.ask(1, 8, 4), first);
        let asked = reader.open[&first];
        assert_eq!((asked.reader, asked.turn), (1, 0));
        assert_eq!((asked.register, asked.least), (7, 3));
    }
}
