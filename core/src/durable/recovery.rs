//! Disaster recovery: a cluster that has lost a majority of its voters for good starts a new
//! generation from the log of one node, or from a backup.
//!
//! The log of the stopped node gets an entry that makes it the only voter. So when it
//! starts, it leads at once and commits everything that its log holds. All other nodes join it with
//! empty disks.
//!
//! Example: n1 to n5 vote, and n1, n2 and n3 are lost. The log of n4 ends with entry 1034, that of
//! n5 with 1021. Entry 1035 makes n4 the only voter, in the generation g8. n5 still runs, in
//! generation g0: the two refuse each other. Restarted with an empty disk, n5 belongs to no
//! generation, and is admitted.
//!
//! * I1. The most advanced log of the survivors holds every acknowledged entry, unless the lost
//!   voters are a majority: those may have committed entries among themselves.
//! * I2. The epochs of a new generation exceed all earlier ones, including lost ones. An epoch is a
//!   log index plus the generation. The generation is the time of the recovery in microseconds,
//!   which grows faster than any log.

use alloc::vec::Vec;

use super::Record;
use super::segments::{Loaded, Write, Writer};
use crate::control::{Command, Envelope, State};
use crate::id::{ClientId, Generation, LogIndex, Lsn, MachineName, NodeId, RequestId, Term};
use crate::payload::Payload;
use crate::raft::{self, Entry, RECORD_BYTES, Recovered, Snapshot};
use crate::replicated::{kept_apart, saved_index};
use crate::voters::Voters;
use crate::wire::codec;

/// This many empty entries fit into a record.
const ENTRIES_PER_RECORD: usize = 32_768;

/// The generation that a log belongs to. `state` is the control state at its beginning.
#[must_use]
pub fn generation(state: &State, log: &Recovered) -> Generation {
    let changes = log.log.iter().filter(|entry| entry.voters.is_some());
    let envelopes = changes.filter_map(|entry| codec::decode::<Envelope>(&entry.data).ok());
    let mut latest = state.generation();
    for envelope in envelopes {
        if let Command::Recover { generation } = envelope.command {
            latest = latest.max(generation);
        }
    }
    latest
}

/// The replicated states that the snapshot of a log only refers to.
#[must_use]
pub fn states_kept_apart(log: &Recovered) -> Vec<MachineName> {
    let contents = log.snapshot.as_ref().and_then(|it| super::read(it).ok());
    let states = contents.into_iter().flat_map(|it| it.machines);
    let apart = states.filter(|(_, saved)| kept_apart(saved).is_some());
    apart.map(|(name, _)| name).collect()
}

/// The writes that extend a node's log, and make it the only voter of another generation.
#[must_use]
pub fn recover(loaded: &Loaded, node: NodeId, generation: Generation) -> Vec<Write> {
    let log = &loaded.durable.raft;
    let (last_term, last_index) = log.last();
    let term = log.term.max(last_term).next();
    let first = first_entry(term, last_index, node, generation);
    // If the log has removed this node, the first node that joins would replace and reject it.
    let admission = Entry {
        term,
        index: first.index.next(),
        data: encode(generation, RequestId(2), Command::AdmitNode { node }),
        voters: None,
    };
    let padding = padding(log, term, admission.index);
    let mut entries = [first, admission].into_iter().chain(padding).peekable();
    let (mut writer, mut lsn) = (Writer::after(loaded), loaded.last.next());
    let hard_state = raft::Record::HardState { term, vote: None };
    writer.push(lsn, &Record::Raft(hard_state));
    // The padding begins in the record of the first entry, so that both are written atomically.
    while entries.peek().is_some() {
        let entries = entries.by_ref().take(ENTRIES_PER_RECORD).collect();
        lsn = lsn.next();
        writer.push(lsn, &Record::Raft(raft::Record::Append { entries }));
    }
    writer.take()
}

/// Empty entries from after `last` to the last entry that a replicated state in the snapshot holds.
/// A state on disk can be newer than the snapshot that contains it. It would skip the commands of
/// the new generation under those indexes.
fn padding(log: &Recovered, term: Term, last: LogIndex) -> impl Iterator<Item = Entry> {
    let contents = log.snapshot.as_ref().and_then(|it| super::read(it).ok());
    let states = contents.iter().flat_map(|it| it.machines.values());
    let index_of =
        |saved| kept_apart(saved).map_or_else(|| saved_index(saved), |it| Some(it.index));
    let newest = states.filter_map(|saved| index_of(saved)).max();
    (last.next().0..=newest.unwrap_or(last).0).map(move |index| Entry {
        term,
        index: LogIndex(index),
        data: Payload::default(),
        voters: None,
    })
}

/// The log of a node that is the only voter of another generation, which begins with a backup.
/// `boot` must be above every boot that the node has had.
#[must_use]
pub fn restore(snapshot: &Snapshot, boot: u64, node: NodeId, generation: Generation) -> Vec<Write> {
    let meta = snapshot.meta();
    let term = meta.term.next();
    let mut empty = Loaded::default();
    (empty.durable.boot, empty.durable.raft.term) = (boot, term);
    let mut writer = Writer::after(&empty);
    let parts = snapshot.parts(RECORD_BYTES).map(raft::Record::Snapshot);
    let entry = first_entry(term, meta.index, node, generation);
    let tail = raft::Record::LogTail {
        entries: [entry].into(),
        is_last: true,
    };
    for (lsn, record) in (1..).map(Lsn).zip(parts.chain([tail])) {
        writer.push(lsn, &Record::Raft(record));
    }
    writer.take()
}

/// The entry that begins a generation, after the last one of the log.
fn first_entry(term: Term, last: LogIndex, node: NodeId, generation: Generation) -> Entry {
    Entry {
        term,
        index: last.next(),
        data: encode(generation, RequestId(1), Command::Recover { generation }),
        voters: Some(Voters::of([node].into()).into()),
    }
}

fn encode(generation: Generation, request: RequestId, command: Command) -> Payload {
    let envelope = Envelope {
        // A fresh client id, so that the dedup table does not refuse the entry.
        client: ClientId(generation.0),
        request,
        command,
    };
    Payload::from(codec::to_vec(&envelope))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::{MachineCommand, MachineOperation};
    use crate::durable::{segments, snapshot_encoding};
    use crate::replicated::keep_apart;

    /// A snapshot of entry 1 with one replicated state.
    fn snapshot_with(saved: Vec<u8>) -> Snapshot {
        let (name, mut state) = (MachineName::new("c").unwrap(), State::default());
        let envelope = Envelope {
            client: ClientId(1),
            request: RequestId(1),
            command: Command::Machine(MachineCommand {
                machine: name.clone(),
                guard: None,
                operation: MachineOperation::Apply(Payload::default()),
            }),
        };
        state.apply(LogIndex(1), &envelope);
        let control = snapshot_encoding::encode(&state);
        let bytes = snapshot_encoding::join(&control, &[(name, saved)].into());
        Snapshot::new(LogIndex(1), Term(1), [NodeId(1)].into(), bytes)
    }

    #[test]
    fn new_commands_follow_a_state_that_is_ahead_of_the_log() {
        let saved = |index| codec::to_vec(&LogIndex(index));
        // The restore adds entry 2, and the recovery adds 3 and 4.
        for (saved, last) in [
            (saved(1), 4),
            (saved(9), 9),
            (keep_apart(&saved(9), 1 << 30), 9),
            (saved(100_000), 100_000),
        ] {
            let mut files = Vec::new();
            for write in restore(&snapshot_with(saved), 1, NodeId(1), Generation(1)) {
                write.perform(&mut files);
            }
            for write in recover(&segments::load(&files).unwrap(), NodeId(1), Generation(2)) {
                write.perform(&mut files);
            }
            let log = segments::load(&files).unwrap().durable.raft;
            assert_eq!(log.last(), (log.term, LogIndex(last)));
        }
    }

    #[test]
    fn torn_recovery_begins_no_generation_before_the_state() {
        let (snapshot, mut files) = (snapshot_with(codec::to_vec(&LogIndex(9))), Vec::new());
        for write in restore(&snapshot, 1, NodeId(1), Generation(1)) {
            write.perform(&mut files);
        }
        let before = files.last().unwrap().bytes.len();
        for write in recover(&segments::load(&files).unwrap(), NodeId(1), Generation(2)) {
            write.perform(&mut files);
        }
        while files.last().unwrap().bytes.len() > before {
            let log = segments::load(&files).unwrap().durable.raft;
            let is_recovered = generation(&State::default(), &log) == Generation(2);
            assert_eq!(log.last().1, LogIndex(if is_recovered { 9 } else { 2 }));
            files.last_mut().unwrap().bytes.pop();
        }
    }
}
