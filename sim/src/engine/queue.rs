//! The event queue: a timing wheel between two heaps.
//!
//! * I1: the seed, not the insertion order, orders events with the same time, so that runs expose
//!   code that depends on one order.
//! * I2: time never goes back: no event is earlier than the one that was popped last.
//!
//! Most events are far in the future: the timers of idle connections. So only the events of the
//! current time slot are sorted. Later ones wait unsorted in a ring of slots, and those beyond the
//! ring in a second heap.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

use quorate_core::id::{LinkId, LogIndex, Peer, Ticket};
use quorate_core::seed::{Random, Seed, Stream};

/// A slot of the ring is 2^23 ns wide, about 8 ms.
const SLOT_BITS: u32 = 23;
/// The ring reaches about 17 s ahead.
const SLOTS: usize = 2048;
/// An empty slot keeps memory for this many entries.
const SLOT_ENTRIES_KEPT: usize = 64;

/// A scheduled event.
///
/// Hosts, connections, clients and faults are named by their index. `end` is 0 for the end of a
/// connection that dialled, and 1 for the one that accepted. An event with a `turn` is dropped if
/// its client has scheduled a later turn since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Due {
    /// An event for one process. It is dropped if that boot has ended.
    Process {
        host: usize,
        boot: u64,
        what: ProcessDue,
    },
    /// A process starts. `boot` is the one that ended, or 0 for the first start.
    Restart { host: usize, boot: u64 },
    /// A process with a slow CPU is ready for its next deferred event.
    CpuFree { host: usize },
    /// The dial with this index in `Process::dials` reaches its target address.
    Opened { from: usize, boot: u64, dial: usize },
    /// A segment arrives at one end of a connection.
    Arrived { conn: usize, end: usize },
    /// A full socket accepts bytes again.
    Writable { conn: usize, end: usize },
    /// A link's deadline expires.
    LinkTick { conn: usize, end: usize },
    /// A client writes.
    Client { client: usize, turn: u64 },
    /// A reader reads.
    Reader { reader: usize, turn: u64 },
    /// The client of a session acts.
    Session { client: usize, turn: u64 },
    /// The next fault of the plan, or its heal.
    PlanEvent,
    /// A timed fault ends.
    FaultEnd(usize),
    /// The peer that this fault made hostile sends a forged message.
    Attack { fault: usize },
    /// The checkers inspect the whole cluster.
    PeriodicCheck,
}

/// A scheduled event for one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProcessDue {
    /// The node's deadline expires.
    Wake,
    /// The disk sync with this number completes, unless it has already.
    Synced { sync: u64 },
    /// The disk sync with this number is reported as stalled, if it is still in progress.
    Stalled { sync: u64 },
    /// The transaction and session machines have queued input or an expired deadline.
    ServiceWake,
    /// The host learns that `holder` has stopped using the resource of the exclusive role.
    Release { holder: Peer },
    /// A drained host checks whether its sessions are handed over. `restart` is the rolling restart
    /// that it drains for.
    Drain { restart: Option<LogIndex> },
    /// A host that this fault has asked to leave checks whether its sessions are handed over.
    Leave { fault: usize },
    /// The host ends the drain of a leave that was refused.
    EndDrain { leave: Ticket },
    /// The host begins a transfer between accounts.
    Transfer,
    /// The host is done with the slow work on a transaction that has this number.
    SlowWorkDone { number: u64 },
    /// The senders and readers of the message workload run.
    Workload,
    /// The dial with this index in `Process::dials` is refused, or times out.
    DialFailed { dial: usize, is_refused: bool },
    /// The node gets `LinkDown` for a connection that it hung up.
    HungUp { link: LinkId },
    /// The host finishes saving its state machine for a snapshot.
    HostStateSaved,
    /// The node has started and joins the cluster.
    Join,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry {
    at: u64,
    tiebreak: u64,
    due: Due,
}

impl Ord for Entry {
    fn cmp(&self, other: &Entry) -> Ordering {
        // One comparison of wide numbers needs no branch, which the heap would mispredict.
        let key = |it: &Entry| u128::from(it.at) << 64 | u128::from(it.tiebreak);
        key(self).cmp(&key(other))
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Entry) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Scheduled events, ordered by time.
#[derive(Clone, Debug)]
pub(crate) struct Queue {
    /// The events that the current slot had when it began, the earliest last.
    sorted: Vec<Entry>,
    /// Events that were added to the current slot since.
    near: BinaryHeap<Reverse<Entry>>,
    /// Events in the following slots, indexed by slot number modulo `SLOTS`.
    ring: Vec<Vec<Entry>>,
    in_ring: usize,
    /// The memory of slots that have passed. The last is the most likely to be in the cache.
    spare: Vec<Vec<Entry>>,
    /// Events beyond the ring.
    far: BinaryHeap<Reverse<Entry>>,
    /// The number of the current slot.
    current: u64,
    /// The time of the event that was popped last.
    now: u64,
    order: Random,
    word: u64,
    number: u64,
}

fn slot_of(at: u64) -> u64 {
    at >> SLOT_BITS
}

fn ring_index(slot: u64) -> usize {
    usize::try_from(slot % SLOTS as u64).unwrap_or(0)
}

impl Queue {
    /// Creates an empty queue.
    #[must_use]
    pub(crate) fn new(seed: &Seed) -> Queue {
        let mut order = seed.stream(Stream::EventOrder);
        let word = order.word();
        Queue {
            sorted: Vec::new(),
            near: BinaryHeap::new(),
            ring: vec![Vec::new(); SLOTS],
            in_ring: 0,
            spare: Vec::new(),
            far: BinaryHeap::new(),
            current: 0,
            now: 0,
            order,
            word,
            number: 0,
        }
    }

    /// Schedules an event at a time in nanoseconds.
    ///
    /// # Panics
    /// If that time has passed, which is a bug of the simulator.
    pub(crate) fn push(&mut self, at: u64, due: Due) {
        assert!(at >= self.now, "{due:?} is scheduled in the past");
        self.number += 1;
        // One drawn word serves 64 entries; mixing in the number keeps their order unpredictable.
        if self.number.is_multiple_of(64) {
            self.word = self.order.word();
        }
        let tiebreak = self.tiebreak(self.number);
        self.insert(Entry { at, tiebreak, due });
    }

    /// Schedules an event of the plan, without changing the order of any others. So a plan without
    /// one of its faults runs like the whole plan until that fault, which makes shrinking fast. A
    /// first `join` and `hostile` are exceptions: they also change how their node starts.
    pub(crate) fn push_plan_event(&mut self, at: u64) {
        let (tiebreak, due) = (self.tiebreak(at), Due::PlanEvent);
        self.insert(Entry { at, tiebreak, due });
    }

    fn tiebreak(&self, number: u64) -> u64 {
        (self.word ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }

    fn insert(&mut self, entry: Entry) {
        let slot = slot_of(entry.at);
        if slot <= self.current {
            self.near.push(Reverse(entry));
        } else if slot - self.current < SLOTS as u64 {
            let slot = &mut self.ring[ring_index(slot)];
            if slot.is_empty() {
                *slot = self.spare.pop().unwrap_or_default();
            }
            slot.push(entry);
            self.in_ring += 1;
        } else {
            self.far.push(Reverse(entry));
        }
    }

    /// Draws the next value of the tie-breaking random stream.
    pub(crate) fn draw(&mut self) -> u64 {
        self.order.word()
    }

    /// Removes the earliest event and returns it with its time.
    pub(crate) fn pop(&mut self) -> Option<(u64, Due)> {
        while self.sorted.is_empty() && self.near.is_empty() {
            if !self.advance() {
                return None;
            }
        }
        let is_first = |it: &mut Entry| self.near.peek().is_none_or(|near| *it < near.0);
        let entry = self.sorted.pop_if(is_first);
        let entry = entry.or_else(|| Some(self.near.pop()?.0))?;
        self.now = entry.at;
        Some((entry.at, entry.due))
    }

    /// Moves to the next slot that may hold events. Returns false if the queue is empty.
    fn advance(&mut self) -> bool {
        if self.in_ring > 0 {
            self.current += 1;
        } else if let Some(Reverse(first)) = self.far.peek() {
            self.current = slot_of(first.at);
        } else {
            return false;
        }
        let slot = &mut self.ring[ring_index(self.current)];
        if !slot.is_empty() {
            self.in_ring -= slot.len();
            self.sorted.append(slot);
            self.sorted.sort_unstable_by(|a, b| b.cmp(a));
            // Free the capacity that a burst left behind.
            slot.shrink_to(SLOT_ENTRIES_KEPT);
            self.spare.push(std::mem::take(slot));
        }
        while let Some(Reverse(entry)) = self.far.peek().copied()
            && slot_of(entry.at) - self.current < SLOTS as u64
        {
            self.far.pop();
            self.insert(entry);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drained(queue: &mut Queue) -> Vec<(u64, Due)> {
        std::iter::from_fn(|| queue.pop()).collect()
    }

    #[test]
    fn events_pop_in_time_order_and_the_seed_breaks_ties() {
        let order = |seed: u64| {
            let mut queue = Queue::new(&Seed::from_number(seed));
            queue.push(9, Due::PlanEvent);
            (0..20).for_each(|n| queue.push(5, Due::FaultEnd(n)));
            drained(&mut queue)
        };
        assert_eq!(order(1).last(), Some(&(9, Due::PlanEvent)));
        assert_eq!(order(1), order(1));
        assert_ne!(order(1), order(2));
    }

    #[test]
    fn plan_events_leave_the_order_of_other_events_alone() {
        let order = |plan_events: u64| {
            let mut queue = Queue::new(&Seed::from_number(1));
            (0..plan_events).for_each(|n| queue.push_plan_event(9 + n));
            (0..100).for_each(|n| queue.push(5, Due::FaultEnd(n)));
            drained(&mut queue)[..100].to_vec()
        };
        assert_eq!(order(0), order(3));
    }

    #[test]
    fn near_and_far_events_pop_in_time_order() {
        let seed = Seed::from_number(1);
        let (mut queue, mut random) = (Queue::new(&seed), seed.stream(Stream::Network));
        let far = (SLOTS as u64 + 3) << SLOT_BITS;
        let mut draw = |now: u64| {
            let word = random.word();
            now + [0, 1 << 10, 1 << SLOT_BITS, far][(word & 3) as usize] * (word >> 58)
        };
        let (mut now, mut pushed, mut popped) = (0, 0, 0);
        while pushed < 20_000 {
            for _ in 0..1 + pushed % 3 {
                queue.push(draw(now), Due::FaultEnd(pushed));
                pushed += 1;
            }
            let (at, _) = queue.pop().unwrap();
            assert!(at >= now, "{at} after {now}");
            (now, popped) = (at, popped + 1);
        }
        let rest = drained(&mut queue);
        assert!(rest.is_sorted_by_key(|(at, _)| *at) && rest[0].0 >= now);
        assert_eq!(popped + rest.len(), pushed);
    }
}
