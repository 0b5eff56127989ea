//! The node's part in the state machines of the host: it hands them their commands in the order of
//! the log, and compacts the log only up to an entry at which all of them have saved their state.
//!
//! An example: entry 900 makes a snapshot due, and the log names the machines `accounts` and
//! `catalog`. The node encodes its control state, and tells the host to save both machines as they
//! are after entry 900. Commands are still applied meanwhile. When the last part of both states has
//! arrived, all three become the snapshot of entry 900. A node whose host does not run one of the
//! machines keeps its log.
//!
//! * I1. A machine gets each command after its restored state exactly once, in log order.
//! * I2. The actions hold the work for the machines in order: a reply comes after the work that it
//!   depends on.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use serde::Serialize;

use super::dispatch::Work;
use super::{Action, Answer, Node, Refusal};
use crate::control::{MachineCommand, Refused};
use crate::durable::snapshot_encoding;
use crate::id::{ClientId, LogIndex, MachineName};
use crate::payload::Payload;
use crate::raft::{self, SNAPSHOT_BYTES_MAX};

/// The most bytes that a snapshot needs beside the states, for lengths and names.
const NAMES_BYTES_MAX: u64 = 4096;

/// Bytes of a backup in one answer.
const BACKUP_PART_BYTES: usize = 1 << 20;
/// Backups that may wait for a snapshot.
pub(super) const BACKUPS_MAX: usize = 16;

/// Work for the state machines of the host. They must do it in the order in which it is emitted.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
pub enum MachineWork {
    /// One machine applies a command.
    Apply {
        /// The index of its log entry.
        index: LogIndex,
        /// The client that proposed it. The reply to that client's previous request can be dropped.
        client: ClientId,
        /// The command and its machine.
        command: MachineCommand,
    },
    /// Each machine saves its current state, and delivers it with
    /// [`Command::MachineSaved`](super::Command::MachineSaved).
    Save {
        /// The last applied entry.
        index: LogIndex,
    },
    /// Each machine replaces its state with one that was saved earlier, here or on another node.
    Restore {
        /// The last entry that the states include.
        index: LogIndex,
        /// The states.
        states: BTreeMap<MachineName, Payload>,
    },
}

/// A snapshot that waits for the state machines.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Saving {
    index: LogIndex,
    control: Vec<u8>,
    /// The bytes that each machine has saved so far, and whether they are complete.
    machines: BTreeMap<MachineName, (Vec<u8>, bool)>,
    /// The states are too large together: this snapshot is discarded, and further parts refused.
    is_refused: bool,
}

impl Saving {
    /// Whether `bytes` more fit. No node would load a longer snapshot, not even this one.
    fn has_room(&self, bytes: usize) -> bool {
        let machines = self.machines.values().map(|(state, _)| state.len());
        let len = machines.fold(self.control.len(), usize::saturating_add);
        let len = len.saturating_add(bytes) as u64;
        !self.is_refused && len <= SNAPSHOT_BYTES_MAX - NAMES_BYTES_MAX
    }

    /// Gives the snapshot up, and tells Raft the first time.
    fn refuse(&mut self) -> Option<Work> {
        let is_first = !core::mem::replace(&mut self.is_refused, true);
        (self.control, self.machines) = Default::default();
        is_first.then_some(Work::Raft(raft::Input::SnapshotRefused))
    }
}

impl Node {
    /// A snapshot of the log up to `index` is due.
    pub(super) fn on_compact(&mut self, index: LogIndex, next: &mut Vec<Work>) {
        let state = self.control.state();
        let applied = state.applied();
        assert_eq!(applied, index, "a snapshot must be at the applied index");
        let machines = state.machines().cloned();
        let saving = self.saving.insert(Saving {
            index,
            control: snapshot_encoding::encode(state),
            machines: machines.map(|name| (name, (Vec::new(), false))).collect(),
            is_refused: false,
        });
        if !saving.has_room(0) {
            return next.extend(saving.refuse());
        }
        if !saving.machines.is_empty() {
            self.out.push(Action::Machines(MachineWork::Save { index }));
        }
        next.extend(self.saved());
    }

    /// Stores a part of a machine's saved state.
    pub(super) fn on_machine_saved(
        &mut self,
        machine: &MachineName,
        index: LogIndex,
        part: &[u8],
        is_last: bool,
    ) -> Result<Answer, Refusal> {
        let Some(saving) = self.saving.as_mut().filter(|it| it.index == index) else {
            // A leader's snapshot has arrived first.
            return Ok(Answer::Noted);
        };
        if !saving.has_room(part.len()) {
            if let Some(refused) = saving.refuse() {
                self.dispatch(refused);
            }
            return Err(Refusal::Invalid(Refused::Full));
        }
        if let Some((bytes, is_whole)) = saving.machines.get_mut(machine) {
            bytes.extend_from_slice(part);
            *is_whole = is_last;
        }
        if let Some(compact) = self.saved() {
            self.dispatch(compact);
        }
        Ok(Answer::Noted)
    }

    /// The snapshot, once every machine is saved.
    fn saved(&mut self) -> Option<Work> {
        let is_whole = |it: &mut Saving| it.machines.values().all(|(_, is_whole)| *is_whole);
        let saving = self.saving.take_if(is_whole)?;
        let machines = saving.machines.into_iter();
        let machines = machines.map(|(name, (bytes, _))| (name, bytes)).collect();
        let state = snapshot_encoding::join(&saving.control, &machines);
        let index = saving.index;
        Some(Work::Raft(raft::Input::Compact { index, state }))
    }

    /// Answers each backup whose entry the snapshot covers, and refuses it if that snapshot is too
    /// large. For the other backups, takes a snapshot as soon as neither a snapshot nor a change of
    /// the voters is under way.
    pub(super) fn poll_backups(&mut self) {
        if self.backups.is_empty() {
            return;
        }
        if let Some(refused) = self.saving.as_ref().filter(|it| it.is_refused) {
            for (ticket, _) in self.backups.extract_if(.., |(_, at)| *at <= refused.index) {
                let answer = Err(Refusal::Invalid(Refused::Full));
                self.out.push(Action::Reply { ticket, answer });
            }
        }
        let is_free = self.saving.as_ref().is_none_or(|it| it.is_refused);
        // A needless snapshot would replace the one that a backup reads.
        let index = self.raft.snapshot_index();
        if is_free && self.backups.iter().any(|(_, at)| *at > index) {
            self.dispatch(Work::Raft(raft::Input::TakeSnapshot));
        }
        let index = self.raft.snapshot_index();
        let ready = self.backups.extract_if(.., |(_, at)| *at <= index);
        for (ticket, _) in ready.collect::<Vec<_>>() {
            self.reply(ticket, self.backup_part(0).ok_or(Refusal::Unknown));
        }
    }

    /// The last snapshot from an offset on.
    pub(super) fn backup_part(&self, offset: u64) -> Option<Answer> {
        let bytes = self.config.transport.part_bytes(BACKUP_PART_BYTES);
        let part = self.raft.snapshot()?.part(offset, bytes);
        Some(Answer::Backup(part))
    }

    /// Has the host restore the states from this node's snapshot at the start, or from a leader's.
    pub(super) fn restore_machines(
        &mut self,
        index: LogIndex,
        states: BTreeMap<MachineName, Payload>,
    ) {
        if !states.is_empty() {
            self.out
                .push(Action::Machines(MachineWork::Restore { index, states }));
        }
    }
}
