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

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::Record;
use super::segments::{Loaded, Write, Writer};
use crate::control::{Command, Envelope, State};
use crate::id::{ClientId, Generation, LogIndex, Lsn, NodeId, RequestId, Term};
use crate::payload::Payload;
use crate::raft::{self, Entry, RECORD_BYTES, Recovered, Snapshot};
use crate::voters::Voters;
use crate::wire::codec;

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
    let entries = [first, admission].into();
    let (mut writer, lsn) = (Writer::after(loaded), loaded.last.next());
    let hard_state = raft::Record::HardState { term, vote: None };
    writer.push(lsn, &Record::Raft(hard_state));
    let append = raft::Record::Append { entries };
    writer.push(lsn.next(), &Record::Raft(append));
    writer.take()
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
        voters: Some(Box::new(Voters::of([node].into()))),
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
