//! The driver side of the host's state machines. It turns their callers' requests into commands of
//! the node, and passes the node's work to their tasks once per round of steps.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_core::control::{self, Guard, MachineCommand, MachineOperation, Refused};
use quorate_core::id::{ClientId, Epoch, MachineName, RequestId};
use quorate_core::node::{Answer, Command, MachineWork, Refusal};
use quorate_core::payload::Payload;
use quorate_core::replicated::{Checksum, kept_apart, push_part};
use quorate_core::time::Time;

use super::commands::{Caller, CommandWaiter, Commands, Conditions, Ready};
use super::pace::{BATCHES_IN_FLIGHT, Sent};
use super::slot::{ReadWaiter, Slot, Slots, Work};

/// Bytes of commands that fit an entry under the lowest `transport.message_bytes_max`.
const ALWAYS_FITS_BYTES: usize = 16 << 10;

/// A request to the driver from a state machine or its callers.
pub(crate) enum Call {
    /// The slot has queued commands or reads.
    Waiting(Arc<Slot>),
    /// Queue a command with a request id, unless it is a retry. While a retry is queued, the
    /// cluster could forget its first attempt. Its quick answer would also mislead the pacer.
    Numbered {
        slot: Arc<Slot>,
        request: (ClientId, RequestId),
        guard: Option<Guard>,
        data: Vec<u8>,
        caller: Caller,
    },
    /// Propose this at once: a client has already batched and paced these commands.
    Propose {
        slot: Arc<Slot>,
        request: (ClientId, RequestId),
        command: MachineCommand,
        waiter: CommandWaiter,
    },
    /// If this node leads, propose the checksum so that the other nodes compare their replies.
    Check(Arc<Slot>, Checksum),
}

/// The callers that wait for an answer from the node.
pub(crate) enum MachineWaiter {
    /// The callers of a batch, and their commands.
    Gathered(Arc<Slot>, Conditions, Payload, Vec<Caller>, Sent),
    Alone(Arc<Slot>, CommandWaiter),
    Reads(Arc<Slot>, Vec<ReadWaiter>),
    Nobody,
}

/// The driver's state for one state machine.
struct MachineState {
    slot: Arc<Slot>,
    /// The work collected for its task in this round.
    work: Vec<Work>,
    /// Undecided entries that this node paces.
    entries_in_flight: usize,
    /// How many of those entries have no request id.
    batches_in_flight: usize,
    /// The size of the commands in the last proposed entry; 0 if it cannot be split.
    last_bytes: usize,
    /// The largest size that the leader is known to accept. Its limit may be lower than this
    /// node's.
    fits_bytes: usize,
    /// A read confirmation is in flight: later reads wait for the next one.
    is_confirming: bool,
}

/// The driver's state for all state machines.
pub(crate) struct Machines {
    proposals_max: usize,
    all: BTreeMap<MachineName, MachineState>,
    /// The slots whose callers may have to be served now.
    served: Vec<Arc<Slot>>,
}

impl Machines {
    pub(crate) fn new(proposals_max: usize) -> Machines {
        Machines {
            proposals_max,
            all: BTreeMap::new(),
            served: Vec::new(),
        }
    }

    /// Collects work from the log for the state machines that it concerns.
    pub(crate) fn add(&mut self, slots: &Slots, work: MachineWork) {
        match work {
            MachineWork::Apply {
                index,
                client,
                command:
                    MachineCommand {
                        machine, operation, ..
                    },
            } => {
                let driven = self.named(slots, &machine);
                if let MachineOperation::Apply(data) = &operation {
                    driven.slot.backlog.fetch_add(1, Ordering::Relaxed);
                    let unapplied = &driven.slot.unapplied;
                    unapplied.fetch_add(data.len(), Ordering::Relaxed);
                }
                driven.work.push(Work::Operation {
                    index,
                    client,
                    operation,
                });
            }
            MachineWork::Save { index } => {
                for slot in slots.all() {
                    slot.was_asked_to_save.store(true, Ordering::Relaxed);
                    if !slot.is_open() {
                        let state = &slot.name;
                        tracing::warn!(%state, "an unopened state holds back snapshots");
                    }
                    self.of(&slot).work.push(Work::Save { index });
                }
            }
            MachineWork::Restore { index: _, states } => {
                for (name, state) in states {
                    let driven = self.named(slots, &name);
                    if kept_apart(&state).is_some() {
                        // `leave` must know this before the host opens the state.
                        driven.slot.is_on_disk.store(true, Ordering::Relaxed);
                    }
                    driven.work.push(Work::Restore { state });
                }
            }
        }
    }

    /// Converts a call to a command of the node; `None` if its callers have to wait.
    pub(crate) fn call(
        &mut self,
        call: Call,
        is_leader: bool,
        is_retry: &dyn Fn(ClientId, RequestId, Epoch) -> bool,
    ) -> Option<(Command, MachineWaiter)> {
        match call {
            Call::Waiting(slot) => {
                self.served.push(slot);
                None
            }
            Call::Numbered {
                slot,
                request,
                guard,
                data,
                caller,
            } => {
                let epoch = guard.as_ref().map_or(Epoch(0), |it| it.epoch);
                if !is_retry(request.0, request.1, epoch) {
                    let request = Some(request);
                    if slot
                        .add_command(&Conditions { request, guard }, &data, caller, 0)
                        .is_ok()
                    {
                        self.served.push(slot);
                    }
                    return None;
                }
                let mut alone = Vec::new();
                push_part(&mut alone, |all| all.extend_from_slice(&data));
                let command = command(&slot, guard, MachineOperation::Apply(alone.into()));
                self.propose_alone(slot, request, command, caller.waiter)
            }
            Call::Propose {
                slot,
                request,
                command,
                waiter,
            } => self.propose_alone(slot, request, command, waiter),
            Call::Check(slot, Checksum { from, sum }) => {
                let command = command(&slot, None, MachineOperation::Check { from, sum });
                is_leader.then(|| (propose(None, command), MachineWaiter::Nobody))
            }
        }
    }

    fn propose_alone(
        &self,
        slot: Arc<Slot>,
        request: (ClientId, RequestId),
        command: MachineCommand,
        waiter: CommandWaiter,
    ) -> Option<(Command, MachineWaiter)> {
        if let Err(error) = slot.accepts_proposal(self.proposals_max) {
            let _caller_gone = waiter.send(Err(error));
            return None;
        }
        let command = propose(Some(request), command);
        Some((command, MachineWaiter::Alone(slot, waiter)))
    }

    /// Whether callers may have to be served now.
    pub(crate) fn has_callers(&self) -> bool {
        !self.served.is_empty()
    }

    /// Returns the next node command on behalf of waiting callers.
    pub(crate) fn next(&mut self, now: Time) -> Option<(Command, MachineWaiter)> {
        while let Some(slot) = self.served.last().cloned() {
            let entries_max = self.entries_max(&slot);
            let driven = self.of(&slot);
            if let Some((commands, sent)) =
                slot.next_commands(now, |it| driven.has_room(it, entries_max))
            {
                let Commands {
                    conditions,
                    data,
                    callers,
                } = commands;
                driven.entries_in_flight += 1;
                driven.batches_in_flight += usize::from(conditions.request.is_none());
                driven.last_bytes = if callers.len() > 1 { data.len() } else { 0 };
                let data = Payload::from(data);
                let guard = conditions.guard.clone();
                let command = command(&slot, guard, MachineOperation::Apply(data.clone()));
                let command = propose(conditions.request, command);
                return Some((
                    command,
                    MachineWaiter::Gathered(slot, conditions, data, callers, sent),
                ));
            }
            if !driven.is_confirming {
                let reads = slot.take_reads();
                if !reads.is_empty() {
                    driven.is_confirming = true;
                    return Some((Command::ConfirmRead, MachineWaiter::Reads(slot, reads)));
                }
            }
            // A caller that arrived in the meantime has not notified the driver.
            let ((ready, has_reads), driven) = (slot.settle(), self.of(&slot));
            // The next answer brings the driver back here.
            if ready.is_none_or(|it| !driven.has_room(it, entries_max))
                && (!has_reads || driven.is_confirming)
            {
                self.served.pop();
            }
        }
        None
    }

    /// The node refuses more than `proposals_max`, and an eighth of that is for its other callers.
    /// A state takes six sevenths of what the other states leave, so busy ones approach equal
    /// shares. It always gets one entry, because only the answers to its own entries wake it again.
    fn entries_max(&self, slot: &Arc<Slot>) -> usize {
        let others = self.all.values().filter(|it| !Arc::ptr_eq(&it.slot, slot));
        let taken = others.map(|it| it.entries_in_flight).sum();
        let shared = self.proposals_max - self.proposals_max.div_ceil(8);
        let left = shared.saturating_sub(taken).max(1);
        left - left / 7
    }

    /// Handles an answer from the node. The state's task delivers it after all earlier log work.
    pub(crate) fn answered(&mut self, asked: MachineWaiter, answer: Result<Answer, Refusal>) {
        let (slot, work) = match asked {
            MachineWaiter::Gathered(slot, conditions, data, mut callers, sent) => {
                let driven = self.of(&slot);
                driven.entries_in_flight -= 1;
                driven.batches_in_flight -= usize::from(conditions.request.is_none());
                if let Ok(Answer::Applied { outcome, .. }) = &answer {
                    if outcome.is_ok() {
                        driven.fits_bytes = driven.fits_bytes.max(data.len());
                    } else if *outcome == Err(Refused::OutOfBounds) && callers.len() > 1 {
                        // No leader has appended it: otherwise the answer is `Unknown`.
                        driven.fits_bytes = ALWAYS_FITS_BYTES;
                        slot.retry_in_halves(&conditions, &data, std::mem::take(&mut callers));
                    }
                }
                let waiters = callers.into_iter().map(|it| it.waiter).collect();
                let sent = Some(sent);
                (
                    slot,
                    Work::Decided {
                        answer,
                        waiters,
                        sent,
                    },
                )
            }
            MachineWaiter::Alone(slot, waiter) => {
                slot.queued_results.fetch_add(1, Ordering::Relaxed);
                let (waiters, sent) = (vec![waiter], None);
                (
                    slot,
                    Work::Decided {
                        answer,
                        waiters,
                        sent,
                    },
                )
            }
            MachineWaiter::Reads(slot, waiters) => {
                self.of(&slot).is_confirming = false;
                slot.queued_reads
                    .fetch_add(waiters.len(), Ordering::Relaxed);
                (slot, Work::Confirmed { answer, waiters })
            }
            MachineWaiter::Nobody => return,
        };
        self.of(&slot).work.push(work);
        if slot.settle() != (None, false) {
            self.served.push(slot);
        }
    }

    /// Sends the work of this round to the tasks.
    pub(crate) fn flush(&mut self) {
        for driven in self.all.values_mut().filter(|it| !it.work.is_empty()) {
            driven.slot.push(std::mem::take(&mut driven.work));
        }
    }

    fn named(&mut self, slots: &Slots, name: &MachineName) -> &mut MachineState {
        let driven = self.all.entry(name.clone());
        driven.or_insert_with(|| MachineState::new(slots.get(name)))
    }

    fn of(&mut self, slot: &Arc<Slot>) -> &mut MachineState {
        let driven = self.all.entry(slot.name.clone());
        driven.or_insert_with(|| MachineState::new(slot.clone()))
    }
}

impl MachineState {
    fn new(slot: Arc<Slot>) -> MachineState {
        MachineState {
            slot,
            work: Vec::new(),
            entries_in_flight: 0,
            batches_in_flight: 0,
            last_bytes: 0,
            fits_bytes: ALWAYS_FITS_BYTES,
            is_confirming: false,
        }
    }

    /// Whether the next entry may be proposed beside the undecided ones.
    fn has_room(&self, next: Ready, entries_max: usize) -> bool {
        // The next entry would overtake an entry that is refused and retried.
        let may_be_refused = self.last_bytes > self.fits_bytes;
        let batches_max = match next {
            _ if may_be_refused => 1,
            Ready::Gathering => BATCHES_IN_FLIGHT,
            Ready::Complete => entries_max,
        };
        self.batches_in_flight < batches_max && self.entries_in_flight < entries_max
    }
}

fn command(slot: &Slot, guard: Option<Guard>, operation: MachineOperation) -> MachineCommand {
    MachineCommand {
        machine: slot.name.clone(),
        guard,
        operation,
    }
}

fn propose(request: Option<(ClientId, RequestId)>, command: MachineCommand) -> Command {
    let command = control::Command::Machine(command);
    Command::Propose { request, command }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::time::Duration;

    use futures_channel::oneshot;
    use quorate_core::id::{LogIndex, RoleName};
    use quorate_core::replicated::{Entry, Replica, StateMachine};
    use quorate_core::wire::codec;

    use super::super::task::{Storage, Task};
    use super::*;
    use crate::error::Error;
    use crate::sync::RwLock;

    struct Texts;

    impl StateMachine for Texts {
        type Command = String;
        type Reply = ();

        fn apply(&mut self, _: Entry<String>) {}
    }

    #[test]
    fn read_does_not_wait_behind_commands() {
        let (slots, mut machines) = (Slots::default(), Machines::new(12));
        let slot = slots.get(&MachineName::new("texts").unwrap());
        let mut callers = Vec::new();
        for nth in 0..=BATCHES_IN_FLIGHT {
            let (waiter, caller) = oneshot::channel();
            callers.push(caller);
            let waiter = Caller::new(waiter, Time::ZERO, Duration::MAX);
            assert_eq!(
                slot.add_command(&Conditions::default(), b"x", waiter, 1024),
                Ok(true)
            );
            machines.served.push(slot.clone());
            let proposed = std::iter::from_fn(|| machines.next(Time::ZERO)).count();
            assert_eq!(proposed, usize::from(nth < BATCHES_IN_FLIGHT));
        }
        assert!(
            slot.add_read(oneshot::channel().0),
            "the driver must be notified"
        );
        machines.served.push(slot);
        assert!(matches!(
            machines.next(Time::ZERO),
            Some((Command::ConfirmRead, _))
        ));
        assert!(machines.next(Time::ZERO).is_none());
    }

    #[test]
    fn only_an_entry_that_can_grow_waits_for_earlier_ones() {
        let (slots, mut machines) = (Slots::default(), Machines::new(12));
        let slot = slots.get(&MachineName::new("texts").unwrap());
        let mut replies = Vec::new();
        // Adds a command, and returns how many commands each entry has that is then proposed.
        let mut add = |epoch, client: Option<u64>| {
            let (role, epoch) = (RoleName::new("primary").unwrap(), Epoch(epoch));
            let conditions = Conditions {
                request: client.map(|it| (ClientId(it), RequestId(1))),
                guard: Some(Guard { role, epoch }),
            };
            let (waiter, reply) = oneshot::channel();
            replies.push(reply);
            let caller = Caller::new(waiter, Time::ZERO, Duration::MAX);
            if slot.add_command(&conditions, b"x", caller, 1024).unwrap() {
                machines.served.push(slot.clone());
            }
            Vec::from_iter(std::iter::from_fn(|| {
                let MachineWaiter::Gathered(.., callers, _) = machines.next(Time::ZERO)?.1 else {
                    panic!("unexpected read");
                };
                Some(callers.len())
            }))
        };
        assert_eq!([1, 2, 2].map(|client| add(1, Some(client))), [[1]; 3]);
        assert_eq!([(); 5].map(|()| add(1, None).len()), [1, 1, 0, 0, 0]);
        assert_eq!(add(2, None), [3]);
        assert_eq!(add(2, Some(3)), [1, 1]);
        // At most 9 of the node's 12 proposals.
        assert_eq!([4, 5].map(|client| add(2, Some(client)).len()), [1, 0]);
    }

    #[test]
    fn states_share_the_proposals_of_their_node_and_leave_room_for_other_callers() {
        let (slots, mut machines) = (Slots::default(), Machines::new(80));
        let (mut in_flight, mut replies) = (VecDeque::new(), Vec::new());
        for name in ["a", "b", "c", "d", "e"] {
            let slot = slots.get(&MachineName::new(name).unwrap());
            for client in 0..1000 {
                let (request, guard) = (Some((ClientId(client), RequestId(1))), None);
                let (waiter, reply) = oneshot::channel();
                replies.push(reply);
                let caller = Caller::new(waiter, Time::ZERO, Duration::MAX);
                (slot.add_command(&Conditions { request, guard }, b"x", caller, 0)).unwrap();
            }
            machines.served.push(slot);
        }
        for _ in 0..2000 {
            in_flight.extend(std::iter::from_fn(|| machines.next(Time::ZERO)));
            assert!(in_flight.len() < 75);
            machines.answered(in_flight.pop_front().unwrap().1, Err(Refusal::Unknown));
        }
        for state in machines.all.values() {
            assert!(state.entries_in_flight > 10, "{}", state.entries_in_flight);
        }
    }

    #[test]
    fn retry_bypasses_the_queue_with_the_same_command() {
        let (slots, mut machines) = (Slots::default(), Machines::new(1));
        let slot = slots.get(&MachineName::new("texts").unwrap());
        let (role, epoch) = (RoleName::new("primary").unwrap(), Epoch(7));
        let guard = Some(Guard { role, epoch });
        let [(first, _reply), (retry, _)] = [false, true].map(|is_retry| {
            let (waiter, reply) = oneshot::channel();
            let call = Call::Numbered {
                slot: slot.clone(),
                request: (ClientId(1), RequestId(1)),
                guard: guard.clone(),
                data: b"x".into(),
                caller: Caller::new(waiter, Time::ZERO, Duration::MAX),
            };
            (
                machines.call(call, true, &|_, _, it| is_retry && it == epoch),
                reply,
            )
        });
        assert!(first.is_none());
        let (command, asked) = machines.next(Time::ZERO).unwrap();
        assert_eq!(retry.unwrap().0, command);
        // Paced commands take no room from retries and clients.
        machines.answered(asked, Err(Refusal::Unknown));
        assert_eq!(slot.accepts_proposal(1), Ok(()));
    }

    #[test]
    fn commands_are_refused_while_too_many_are_not_applied_and_once_the_state_has_halted() {
        let (slots, mut machines) = (Slots::default(), Machines::new(1));
        let slot = slots.get(&MachineName::new("texts").unwrap());
        let replica = || RwLock::new(Replica::new(Texts, LogIndex(0)));
        let (replica, queue) = slot.replica(replica).unwrap();
        let mut data = Vec::new();
        push_part(&mut data, |data| codec::encode(&"x".repeat(1 << 20), data));
        let data = Payload::from(data);
        for index in 1..=64 {
            let work = MachineWork::Apply {
                index: LogIndex(index),
                client: ClientId(index),
                command: command(&slot, None, MachineOperation::Apply(data.clone())),
            };
            machines.add(&slots, work);
        }
        machines.flush();

        // The errors for a batched caller and for an external client.
        let refusals = |machines: &mut Machines| {
            let (waiter, _reply) = oneshot::channel();
            let waiter = Caller::new(waiter, Time::ZERO, Duration::MAX);
            let gathered = slot
                .add_command(&Conditions::default(), b"", waiter, usize::MAX)
                .err();
            let (waiter, mut reply) = oneshot::channel();
            let alone = Call::Propose {
                slot: slot.clone(),
                request: (ClientId(1), RequestId(1)),
                command: command(&slot, None, MachineOperation::Apply(Payload::default())),
                waiter,
            };
            let is_proposed = machines.call(alone, true, &|_, _, _| false).is_some();
            let refused = reply.try_recv().ok().flatten();
            assert_eq!(is_proposed, refused.is_none());
            [gathered, refused.and_then(Result::err)]
        };
        let busy = Some(Error::Refused(Refusal::Busy));
        assert_eq!(refusals(&mut machines), [busy.clone(), busy.clone()]);
        let storage = Storage {
            write: |_, _| Ok(()),
            read: |_, _, _| Ok(()),
            on_disk: None,
        };
        let mut task = Task::new(slot.clone(), replica, storage);
        let queue = queue.unwrap();
        task.perform(queue.try_recv().unwrap());
        assert_eq!(refusals(&mut machines), [None, None]);

        // Clients are also refused while `proposals_max` results wait for the task.
        let asked = MachineWaiter::Alone(slot.clone(), oneshot::channel().0);
        machines.answered(asked, Err(Refusal::Unknown));
        machines.flush();
        assert_eq!(refusals(&mut machines), [None, busy]);
        task.perform(queue.try_recv().unwrap());
        assert_eq!(refusals(&mut machines), [None, None]);
        slot.halt("a defect");
        assert_eq!(refusals(&mut machines), [slot.error(), slot.error()]);
    }
}
