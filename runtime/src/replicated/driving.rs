//! The driver's part in the state machines of the host: what their callers want becomes commands of
//! the node, and the node's work for them goes to their tasks, once for each round of steps.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_core::control::{self, MachineCommand, MachineOperation, Refused};
use quorate_core::id::{ClientId, MachineName, RequestId};
use quorate_core::node::{Answer, Command, MachineWork, Refusal};
use quorate_core::payload::Payload;
use quorate_core::replicated::Checksum;
use quorate_core::replicated::kept_apart;
use quorate_core::time::Time;

use super::commands::{Caller, CommandWaiter};
use super::pace::{BATCHES_IN_FLIGHT, Sent};
use super::slot::{ReadWaiter, Slot, Slots, Work};

/// Bytes of commands that fit an entry under the lowest `transport.message_bytes_max`.
const ALWAYS_FITS_BYTES: usize = 16 << 10;

/// What a state machine and its callers ask of the driver.
pub(crate) enum Call {
    /// Callers wait.
    Waiting(Arc<Slot>),
    /// Propose this by itself.
    Propose {
        slot: Arc<Slot>,
        request: Option<(ClientId, RequestId)>,
        command: MachineCommand,
        waiter: CommandWaiter,
    },
    /// If this node leads, let the others compare their replies.
    Check(Arc<Slot>, Checksum),
}

/// Who waits for an answer of the node.
pub(crate) enum MachineWaiter {
    /// The callers of an entry that gathered, and their commands.
    Gathered(Arc<Slot>, Payload, Vec<Caller>, Sent),
    Alone(Arc<Slot>, CommandWaiter),
    Reads(Arc<Slot>, Vec<ReadWaiter>),
    Nobody,
}

/// A machine, as far as the driver is concerned.
struct MachineState {
    slot: Arc<Slot>,
    /// For its task, from this round.
    work: Vec<Work>,
    entries_in_flight: usize,
    /// The commands of the entry that was proposed last.
    last_bytes: usize,
    /// The most that the leader is known to take. Its limit may be lower than this node's.
    fits_bytes: usize,
    /// A confirmation of reads is on its way: later reads wait for the next one.
    is_confirming: bool,
}

/// The driver's part.
#[derive(Default)]
pub(crate) struct Machines {
    all: BTreeMap<MachineName, MachineState>,
    /// Those whose callers may have to be served now.
    served: Vec<Arc<Slot>>,
}

impl Machines {
    /// Work of the log.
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
        proposals_max: usize,
    ) -> Option<(Command, MachineWaiter)> {
        match call {
            Call::Waiting(slot) => {
                self.served.push(slot);
                None
            }
            Call::Propose {
                slot,
                request,
                command,
                waiter,
            } => match slot.accepts_proposal(proposals_max) {
                Ok(()) => Some((
                    propose(request, command),
                    MachineWaiter::Alone(slot, waiter),
                )),
                Err(error) => {
                    let _caller_gone = waiter.send(Err(error));
                    None
                }
            },
            Call::Check(slot, Checksum { from, sum }) => {
                let command = command(&slot, MachineOperation::Check { from, sum });
                is_leader.then(|| (propose(None, command), MachineWaiter::Nobody))
            }
        }
    }

    /// Whether callers may have to be served now.
    pub(crate) fn has_callers(&self) -> bool {
        !self.served.is_empty()
    }

    /// The next command for callers that wait.
    pub(crate) fn next(&mut self, now: Time) -> Option<(Command, MachineWaiter)> {
        while let Some(slot) = self.served.last().cloned() {
            let driven = self.of(&slot);
            // The next entry would overtake one that is refused and retried.
            let may_be_refused = driven.last_bytes > driven.fits_bytes;
            if driven.entries_in_flight < if may_be_refused { 1 } else { BATCHES_IN_FLIGHT }
                && let Some((commands, sent)) = slot.next_commands(now)
            {
                driven.entries_in_flight += 1;
                driven.last_bytes = commands.data.len();
                let data = Payload::from(commands.data);
                let command = command(&slot, MachineOperation::Apply(data.clone()));
                let asked = MachineWaiter::Gathered(slot, data, commands.callers, sent);
                return Some((propose(None, command), asked));
            }
            if !driven.is_confirming {
                let reads = slot.take_reads();
                if !reads.is_empty() {
                    driven.is_confirming = true;
                    return Some((Command::ConfirmRead, MachineWaiter::Reads(slot, reads)));
                }
            }
            // A caller may have come since: then it has told nobody.
            let ((has_commands, has_reads), driven) = (slot.settle(), self.of(&slot));
            // The next answer brings the driver back here.
            if (!has_commands || driven.entries_in_flight > 0)
                && (!has_reads || driven.is_confirming)
            {
                self.served.pop();
            }
        }
        None
    }

    /// The node has answered. Its task passes the answer on, behind the work of the log so far.
    pub(crate) fn answered(&mut self, asked: MachineWaiter, answer: Result<Answer, Refusal>) {
        let (slot, work) = match asked {
            MachineWaiter::Gathered(slot, data, mut callers, sent) => {
                let driven = self.of(&slot);
                driven.entries_in_flight -= 1;
                if let Ok(Answer::Applied { outcome, .. }) = &answer {
                    if outcome.is_ok() {
                        driven.fits_bytes = driven.fits_bytes.max(data.len());
                    } else if *outcome == Err(Refused::OutOfBounds) && callers.len() > 1 {
                        // No leader has appended it: otherwise the answer is `Unknown`.
                        driven.fits_bytes = ALWAYS_FITS_BYTES;
                        slot.retry_in_halves(&data, std::mem::take(&mut callers));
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
        if let Work::Decided { .. } = work {
            slot.queued_results.fetch_add(1, Ordering::Relaxed);
        }
        self.of(&slot).work.push(work);
        if slot.settle() != (false, false) {
            self.served.push(slot);
        }
    }

    /// Passes the work of this round on.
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
            last_bytes: 0,
            fits_bytes: ALWAYS_FITS_BYTES,
            is_confirming: false,
        }
    }
}

fn command(slot: &Slot, operation: MachineOperation) -> MachineCommand {
    MachineCommand {
        machine: slot.name.clone(),
        guard: None,
        operation,
    }
}

fn propose(request: Option<(ClientId, RequestId)>, command: MachineCommand) -> Command {
    let command = control::Command::Machine(command);
    Command::Propose { request, command }
}

#[cfg(test)]
mod tests {
    use std::sync::RwLock;
    use std::time::Duration;

    use futures_channel::oneshot;
    use quorate_core::id::LogIndex;
    use quorate_core::replicated::{Entry, Replica, StateMachine, push_part};
    use quorate_core::wire::codec;

    use super::super::task::{Storage, Task};
    use super::*;
    use crate::error::Error;

    struct Texts;

    impl StateMachine for Texts {
        type Command = String;
        type Reply = ();

        fn apply(&mut self, _: Entry<String>) {}
    }

    #[test]
    fn read_does_not_wait_behind_commands() {
        let (slots, mut machines) = (Slots::default(), Machines::default());
        let slot = slots.get(&MachineName::new("texts").unwrap());
        let mut callers = Vec::new();
        for nth in 0..=BATCHES_IN_FLIGHT {
            let (waiter, caller) = oneshot::channel();
            callers.push(caller);
            let waiter = Caller::new(waiter, Time::ZERO, Duration::MAX);
            assert_eq!(slot.add_command(b"x", waiter, 1024), Ok(true));
            machines.served.push(slot.clone());
            let proposed = std::iter::from_fn(|| machines.next(Time::ZERO)).count();
            assert_eq!(proposed, usize::from(nth < BATCHES_IN_FLIGHT));
        }
        assert!(
            slot.add_read(oneshot::channel().0),
            "the driver must be told"
        );
        machines.served.push(slot);
        assert!(matches!(
            machines.next(Time::ZERO),
            Some((Command::ConfirmRead, _))
        ));
        assert!(machines.next(Time::ZERO).is_none());
    }

    #[test]
    fn commands_are_refused_while_too_many_are_not_applied_and_once_the_state_has_halted() {
        let (slots, mut machines) = (Slots::default(), Machines::default());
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
                command: command(&slot, MachineOperation::Apply(data.clone())),
            };
            machines.add(&slots, work);
        }
        machines.flush();

        // Callers that gather, and one by itself.
        let mut refusals = || {
            let (waiter, _reply) = oneshot::channel();
            let waiter = Caller::new(waiter, Time::ZERO, Duration::MAX);
            let gathered = slot.add_command(b"", waiter, usize::MAX).err();
            let (waiter, mut reply) = oneshot::channel();
            let alone = Call::Propose {
                slot: slot.clone(),
                request: None,
                command: command(&slot, MachineOperation::Apply(Payload::default())),
                waiter,
            };
            let is_proposed = machines.call(alone, true, 1).is_some();
            let refused = reply.try_recv().ok().flatten();
            assert_eq!(is_proposed, refused.is_none());
            [gathered, refused.and_then(Result::err)]
        };
        let busy = Some(Error::Refused(Refusal::Busy));
        assert_eq!(refusals(), [busy.clone(), busy]);
        let storage = Storage {
            write: |_, _| Ok(()),
            read: |_, _, _| Ok(()),
            on_disk: None,
        };
        let mut task = Task::new(slot.clone(), replica, storage);
        task.perform(queue.unwrap().try_recv().unwrap());
        assert_eq!(refusals(), [None, None]);
        slot.halt("a defect");
        assert_eq!(refusals(), [slot.error(), slot.error()]);
    }
}
