//! Writing a recording: the start of a node, its steps, its end.
//!
//! ```text
//! "QUORLIFE"   then the format as u32
//! frame 0      MADE_BY   the version of the crate
//! frame 0      START     configuration, address, last lsn, seed, moment; how many frames follow
//! frame 0 …    DURABLE   what was durable, as records
//! frame n …    STEPS     fingerprint after them, then steps; n is the first one's number
//! frame n      END       why it ends
//! ```
//!
//! A step has two halves: [`Writer::before`] records the event, [`Writer::after`] its check, the
//! lowest sixteen bits of the fingerprint of all actions so far. A step whose second half is
//! missing is the last of its frame, which has the kind `UNANSWERED`: the node crashed in that
//! step.

use alloc::vec::Vec;
use core::{fmt, iter, mem};

use serde::{Deserialize, Serialize};

use super::event::{self, Address};
use super::{Fingerprint, Start};
use crate::durable::frame::{self, TooLong};
use crate::durable::{Durable, Record};
use crate::id::Lsn;
use crate::node::{Action, Config, Event};
use crate::raft::{self, Entry};
use crate::seed::Seed;
use crate::sum;
use crate::time::Time;

/// The format this version writes and reads. A recording encodes `Config`, `Command` and `Answer`
/// by position: raise this when a key is added, or a key or variant is moved or removed.
pub const FORMAT: u32 = 19;

pub(super) const MAGIC: [u8; 8] = *b"QUORLIFE";
/// The version of this crate.
pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");

// The kinds of frames. The numbers are frozen.
pub(super) const MADE_BY: u8 = 0;
pub(super) const START: u8 = 1;
pub(super) const DURABLE: u8 = 2;
pub(super) const STEPS: u8 = 3;
pub(super) const UNANSWERED: u8 = 4;
pub(super) const END: u8 = 5;

/// The durable state is written in frames of about this many bytes.
const DURABLE_BYTES: usize = 1 << 20;
/// A frame of steps is closed before it exceeds this size, unless it holds a single step.
const STEPS_BYTES: usize = 1 << 16;
/// The bytes before the steps of a frame: the kind and the fingerprint.
const STEPS_HEAD: usize = 1 + 8;
/// The bytes before an event: moment u64, check u16, length u32.
const STEP_HEAD: usize = 8 + 2 + 4;
/// The offset of the check in these bytes.
const CHECK_AT: usize = 8;

/// Why a recording ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum End {
    /// The node was stopped.
    Stopped,
    /// The node halted: its disk failed, a task panicked, or its build lacks the feature level.
    Halted,
    /// The recording has reached its size limit, or its disk is almost full; the node kept running.
    Full,
    /// The recorder's disk was too slow; the node kept running.
    Behind,
    /// The next event does not fit into a frame; the node kept running.
    TooLong,
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            End::Stopped => "the node was stopped",
            End::Halted => "the node halted",
            End::Full => "the recording or its disk is full; the node kept running",
            End::Behind => "the recorder fell behind; the node kept running",
            End::TooLong => "the next event is too long for a recording; the node kept running",
        })
    }
}

/// The start of a node as encoded in its frame.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Head {
    pub(super) config: Config,
    /// The configuration's address, with its scope.
    pub(super) address: Address,
    pub(super) last: Lsn,
    pub(super) seed: Seed,
    pub(super) now: Time,
    /// The wall-clock time at which the node's monotonic clock was zero, in nanoseconds since 1970.
    pub(super) unix_ns: Option<u64>,
    /// The number of `DURABLE` frames that follow.
    pub(super) durable: u64,
}

/// Appends the beginning of a recording. `unix_ns` is the wall-clock time at which the node's
/// monotonic clock was zero, in nanoseconds since 1970: the node never sees it, but it aligns the
/// recordings of several nodes.
///
/// # Errors
/// [`TooLong`] when an entry of the log does not fit into a frame; `bytes` is then of no use.
pub fn encode_start(
    start: &Start,
    unix_ns: Option<u64>,
    bytes: &mut Vec<u8>,
) -> Result<(), TooLong> {
    bytes.extend_from_slice(&MAGIC);
    bytes.extend_from_slice(&FORMAT.to_le_bytes());
    put(0, MADE_BY, &VERSION, bytes)?;
    let durable = records_of(&start.durable);
    let head = Head {
        config: Config::clone(&start.config),
        address: start.config.address.into(),
        last: start.last,
        seed: start.seed.clone(),
        now: start.now,
        unix_ns,
        durable: durable.len() as u64,
    };
    put(0, START, &head, bytes)?;
    durable.iter().try_for_each(|it| put(0, DURABLE, it, bytes))
}

/// Appends the end of a recording; `number` is the one that the next step would have had.
pub fn encode_end(number: u64, end: End, bytes: &mut Vec<u8>) {
    // An end is a few bytes.
    let _fits = put(number, END, &end, bytes);
}

fn put<T: Serialize>(number: u64, kind: u8, value: &T, bytes: &mut Vec<u8>) -> Result<(), TooLong> {
    frame::append(number, &(kind, value), sum::xxh3, bytes)
}

/// Records from which a node recovers `durable`.
fn records_of(durable: &Durable) -> Vec<Record> {
    let (boot, state) = (durable.boot, &durable.raft);
    let (term, vote) = (state.term, state.vote);
    let mut records = Vec::from([raft::Record::HardState { term, vote }]);
    let voters = state.initial_voters.clone();
    if !voters.is_empty() {
        records.push(raft::Record::Bootstrapped { voters });
    }
    records.extend(state.rebuild.map(|id| match state.is_new {
        true => raft::Record::NewLog { id },
        false => raft::Record::Rebuild { token: id },
    }));
    if let Some(snapshot) = &state.snapshot {
        records.extend(snapshot.parts(DURABLE_BYTES).map(raft::Record::Snapshot));
    }
    let (mut entries, mut bytes) = (Vec::new(), 0);
    for (nth, entry) in state.log.iter().enumerate() {
        bytes += entry.data.len() + size_of::<Entry>();
        entries.push(entry.clone());
        if bytes >= DURABLE_BYTES || nth + 1 == state.log.len() {
            let entries = mem::take(&mut entries);
            records.push(raft::Record::Append { entries });
            bytes = 0;
        }
    }
    let records = records.into_iter().map(Record::Raft);
    let records = records.chain(durable.bootstrap_id.map(Record::BootstrapId));
    iter::once(Record::Boot { boot }).chain(records).collect()
}

/// Writes the steps of a node, one after the other, into a buffer that is taken from time to time.
#[derive(Clone, Debug, Default)]
pub struct Writer {
    bytes: Vec<u8>,
    /// The offset of the open frame, to which the next step is appended.
    frame: Option<usize>,
    /// The offset of the step that the node is executing.
    step: Option<usize>,
    /// How many steps were written.
    steps: u64,
    fingerprint: Fingerprint,
    scratch: Vec<u8>,
}

impl Writer {
    /// A writer without steps.
    #[must_use]
    pub fn new() -> Writer {
        Writer::default()
    }

    /// Records an event before the node is stepped with it.
    ///
    /// # Errors
    /// [`TooLong`] when the event does not fit into a frame. Nothing is written then, and the
    /// recording must end, since no later step can be replayed without this one.
    pub fn before(&mut self, now: Time, event: &Event) -> Result<(), TooLong> {
        self.give_up_step();
        self.scratch.clear();
        event::encode(event, &mut self.scratch);
        let len = STEP_HEAD + self.scratch.len();
        if STEPS_HEAD + len > frame::FRAME_BYTES_MAX {
            return Err(TooLong { len });
        }
        let taken = self.frame.map_or(0, |start| self.bytes.len() - start);
        if taken > 0 && taken + len > STEPS_BYTES {
            self.close_frame(STEPS);
        }
        if self.frame.is_none() {
            self.frame = Some(frame::open(self.next(), &mut self.bytes));
            self.bytes.extend_from_slice(&[0; STEPS_HEAD]);
        }
        self.step = Some(self.bytes.len());
        self.bytes.extend_from_slice(&now.0.to_le_bytes());
        self.bytes.extend_from_slice(&[0; 2]);
        let event_len = u32::try_from(self.scratch.len()).unwrap_or(u32::MAX);
        self.bytes.extend_from_slice(&event_len.to_le_bytes());
        self.bytes.extend_from_slice(&self.scratch);
        self.steps += 1;
        Ok(())
    }

    /// Records the check of the actions that the event caused.
    pub fn after(&mut self, actions: &[Action]) {
        let Some(step) = self.step.take() else {
            return;
        };
        self.fingerprint.fold(actions, &mut self.scratch);
        let check = self.fingerprint.check().to_le_bytes();
        self.bytes[step + CHECK_AT..step + CHECK_AT + 2].copy_from_slice(&check);
    }

    /// Takes the complete frames written since the last call. A step that the node has not returned
    /// from is among them, without a check.
    pub fn take(&mut self) -> Vec<u8> {
        self.give_up_step();
        self.close_frame(STEPS);
        let room = self.bytes.len();
        mem::replace(&mut self.bytes, Vec::with_capacity(room))
    }

    /// Whether there is nothing to take.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// The number of the next step; the first is 1.
    #[must_use]
    pub fn next(&self) -> u64 {
        self.steps + 1
    }

    fn give_up_step(&mut self) {
        if self.step.take().is_some() {
            self.close_frame(UNANSWERED);
        }
    }

    fn close_frame(&mut self, kind: u8) {
        let Some(start) = self.frame.take() else {
            return;
        };
        let body = frame::body_mut(start, &mut self.bytes);
        body[0] = kind;
        body[1..STEPS_HEAD].copy_from_slice(&self.fingerprint.word().to_le_bytes());
        frame::close(start, &mut self.bytes, sum::xxh3);
    }
}
