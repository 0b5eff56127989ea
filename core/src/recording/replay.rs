//! Reading a recording, and replaying it step by step.

use alloc::string::String;
use alloc::vec::Vec;

use serde::de::DeserializeOwned;

use super::writer::{DURABLE, END, Head, MADE_BY, MAGIC, START, STEPS, UNANSWERED, VERSION};
use super::{End, FORMAT, Fingerprint, Start, event};
use crate::durable::Durable;
use crate::durable::frame::{self, Frame};
use crate::node::{Action, ConfigError, Event, Node};
use crate::sum;
use crate::time::Time;
use crate::wire::codec;

/// A replay. Clones are independent: keep one to return to its step later.
#[derive(Clone, Debug)]
pub struct Replay<'a> {
    reader: Reader<'a>,
    /// The remaining steps of the frame that was read last.
    frame: Steps<'a>,
    unix_ns: Option<u64>,
    start: Start,
    node: Node,
    fingerprint: Fingerprint,
    steps: u64,
    /// The position of the last step in the recording.
    offset: usize,
    last: Option<(Time, Event)>,
    actions: Vec<Action>,
    scratch: Vec<u8>,
    tail: Option<Tail>,
    failed: Option<ReplayError>,
}

/// A replayed step.
#[derive(Clone, Copy, Debug)]
pub struct Step<'a> {
    /// Its number, from 1.
    pub number: u64,
    /// The time that the node was stepped with.
    pub now: Time,
    /// The event that the node was stepped with.
    pub event: &'a Event,
    /// The actions that the node emitted.
    pub actions: &'a [Action],
    /// The node after the step.
    pub node: &'a Node,
}

/// How a recording ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Tail {
    /// The recorder wrote an end, for this reason.
    Ended(End),
    /// There is no end: the process died, or is still running, or the file was cut.
    Cut {
        /// Bytes of a torn write that were ignored.
        torn: usize,
    },
}

/// The result of a replay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replayed {
    /// The version of the crate that made the recording.
    pub made_by: String,
    /// How many steps were replayed.
    pub steps: u64,
    /// The fingerprint of all actions.
    pub fingerprint: Fingerprint,
    /// How it ends.
    pub tail: Tail,
}

/// Why a replay fails or stops early.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReplayError {
    /// The bytes do not begin like a recording.
    #[error("not a recording")]
    NotARecording,
    /// It has a format of another version.
    #[error("a recording of format {format}; this version reads {FORMAT}")]
    OtherFormat {
        /// The format of the recording.
        format: u32,
    },
    /// The recording is truncated or damaged in its start frames, without which nothing can be
    /// replayed.
    #[error(
        "cut or damaged at byte {offset}, within the start of the boot: nothing of it can be \
         replayed"
    )]
    NoStart {
        /// The position in the recording, in bytes.
        offset: usize,
    },
    /// Its start has a valid checksum, but this version cannot decode it.
    #[error(
        "the start at byte {offset} was written by version {made_by} and is not understood by \
         {VERSION}"
    )]
    UnknownStart {
        /// The position in the recording, in bytes.
        offset: usize,
        /// The version that made it.
        made_by: String,
    },
    /// The configuration in it is refused.
    #[error("version {VERSION} refuses the configuration written by {made_by}: {error}")]
    Config {
        /// What is wrong with it.
        error: ConfigError,
        /// The version that made it.
        made_by: String,
    },
    /// It is damaged where a torn write cannot explain it: steps after the damage are intact.
    #[error("damaged at byte {offset} (step {expected}): no torn write explains it")]
    Damaged {
        /// The position in the recording, in bytes.
        offset: usize,
        /// The number of the step that was expected there.
        expected: u64,
    },
    /// A step has a valid checksum, but this version cannot decode it.
    #[error(
        "step {number} at byte {offset} was written by version {made_by} and is not understood by \
         {VERSION}"
    )]
    UnknownStep {
        /// The position in the recording, in bytes.
        offset: usize,
        /// The number of the step.
        number: u64,
        /// The version that made it.
        made_by: String,
    },
    /// The replayed node's actions differ from the recorded ones.
    #[error(
        "diverged at step {at} ({now}, byte {offset}): the node did something else when it was \
         recorded, by version {made_by}; this is {VERSION}"
    )]
    Diverged {
        /// The number of the step, from 1.
        at: u64,
        /// The time of the step.
        now: Time,
        /// The position in the recording, in bytes.
        offset: usize,
        /// The version that made the recording.
        made_by: String,
    },
}

/// Replays a recording to its end; `each` sees every step that agrees with the recording, with the
/// node after it.
///
/// # Errors
/// [`ReplayError`]; the steps before it were seen by `each`.
pub fn replay_recording(
    bytes: &[u8],
    mut each: impl FnMut(Time, &Event, &[Action], &Node),
) -> Result<Replayed, ReplayError> {
    let mut replay = Replay::open(bytes)?;
    while let Some(step) = replay.step()? {
        each(step.now, step.event, step.actions, step.node);
    }
    Ok(Replayed {
        tail: replay.tail.unwrap_or(Tail::Cut { torn: 0 }),
        made_by: replay.reader.made_by,
        steps: replay.steps,
        fingerprint: replay.fingerprint,
    })
}

impl<'a> Replay<'a> {
    /// Reads the start of a recording; the node has taken no step yet.
    ///
    /// # Errors
    /// [`ReplayError`].
    pub fn open(bytes: &'a [u8]) -> Result<Replay<'a>, ReplayError> {
        let head = bytes.strip_prefix(&MAGIC).and_then(codec::borrow_first);
        let (format, _) = head.ok_or(ReplayError::NotARecording)?;
        if format != FORMAT {
            return Err(ReplayError::OtherFormat { format });
        }
        let mut reader = Reader {
            bytes,
            offset: MAGIC.len() + 4,
            made_by: String::from("unknown"),
        };
        let (start, unix_ns) = reader.start()?;
        Ok(Replay {
            reader,
            frame: Steps::default(),
            unix_ns,
            node: start.node(),
            start,
            fingerprint: Fingerprint::default(),
            steps: 0,
            offset: 0,
            last: None,
            actions: Vec::new(),
            scratch: Vec::new(),
            tail: None,
            failed: None,
        })
    }

    /// Steps the node with the next recorded event; `None` at the end of the recording.
    ///
    /// # Errors
    /// [`ReplayError`]; later calls return the same error. After `Diverged`, [`last`](Self::last)
    /// is the step that diverged.
    pub fn step(&mut self) -> Result<Option<Step<'_>>, ReplayError> {
        if self.failed.is_none() && self.tail.is_none() {
            self.failed = self.advance().err();
        }
        match &self.failed {
            Some(error) => Err(error.clone()),
            None => Ok(self.last().filter(|_| self.tail.is_none())),
        }
    }

    /// Ends the replay after the node has panicked in [`step`](Self::step).
    ///
    /// # Errors
    /// `Diverged` if the recorded node returned from that step.
    pub fn end_after_panic(&mut self) -> Result<(), ReplayError> {
        if !self.frame.is_unanswered || !self.frame.rest.is_empty() {
            return Err(self.diverged());
        }
        if let Ok(Next::Tail(tail)) = self.reader.next(self.steps.saturating_add(1)) {
            self.tail = Some(tail);
        }
        Ok(())
    }

    /// The step taken last.
    #[must_use]
    pub fn last(&self) -> Option<Step<'_>> {
        let (now, event) = self.last.as_ref()?;
        Some(Step {
            number: self.steps,
            now: *now,
            event,
            actions: &self.actions,
            node: &self.node,
        })
    }

    /// The start of the node.
    #[must_use]
    pub fn start(&self) -> &Start {
        &self.start
    }

    /// The wall-clock time at which the node's monotonic clock was zero, in nanoseconds since 1970.
    #[must_use]
    pub fn unix_ns(&self) -> Option<u64> {
        self.unix_ns
    }

    /// The version of the crate that made the recording.
    #[must_use]
    pub fn made_by(&self) -> &str {
        &self.reader.made_by
    }

    /// The node after the steps replayed so far.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// The fingerprint of all actions so far.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        self.fingerprint
    }

    /// How the recording ends, once it has ended.
    #[must_use]
    pub fn tail(&self) -> Option<Tail> {
        self.tail
    }

    /// Replays the next step, or sets `tail`.
    fn advance(&mut self) -> Result<(), ReplayError> {
        let number = self.steps.saturating_add(1);
        if self.frame.rest.is_empty() {
            match self.reader.next(number)? {
                Next::Steps(steps) => self.frame = steps,
                Next::Tail(tail) => {
                    self.tail = Some(tail);
                    return Ok(());
                }
            }
        }
        let offset = self.reader.offset - self.frame.rest.len();
        let unknown = || self.reader.unknown_step(offset, number);
        let (now, check, event) = self.frame.next().ok_or_else(unknown)?;

        let before = self.fingerprint;
        (self.steps, self.offset) = (number, offset);
        self.actions.clear();
        self.last = Some((now, event.clone()));
        self.node.step(now, event, &mut self.actions);
        self.fingerprint.fold(&self.actions, &mut self.scratch);
        if self.frame.agrees(check, before, self.fingerprint) {
            return Ok(());
        }
        Err(self.diverged())
    }

    fn diverged(&self) -> ReplayError {
        ReplayError::Diverged {
            at: self.steps,
            now: self.last.as_ref().map_or(self.start.now, |(now, _)| *now),
            offset: self.offset,
            made_by: self.reader.made_by.clone(),
        }
    }
}

/// Reads the frames of a recording in order.
#[derive(Clone, Debug)]
struct Reader<'a> {
    bytes: &'a [u8],
    /// Where the next frame begins.
    offset: usize,
    made_by: String,
}

/// What follows the start, or a frame of steps.
enum Next<'a> {
    Steps(Steps<'a>),
    Tail(Tail),
}

impl<'a> Reader<'a> {
    /// Reads the frames before the first step. Returns the start, and its `unix_ns`.
    fn start(&mut self) -> Result<(Start, Option<u64>), ReplayError> {
        self.made_by = self.start_frame(MADE_BY)?;
        let head: Head = self.start_frame(START)?;
        let mut durable = Durable::default();
        for _ in 0..head.durable {
            durable.apply(self.start_frame(DURABLE)?);
        }
        durable.state().map_err(|_| self.unknown_start())?;
        let mut config = head.config;
        config.address = head.address.into();
        let config = config.validate().map_err(|error| ReplayError::Config {
            error,
            made_by: self.made_by.clone(),
        })?;
        let start = Start {
            config,
            durable,
            last: head.last,
            seed: head.seed,
            now: head.now,
        };
        Ok((start, head.unix_ns))
    }

    /// Decodes the next frame, which must belong to the start and be of the given kind.
    fn start_frame<T: DeserializeOwned>(&mut self, kind: u8) -> Result<T, ReplayError> {
        let (offset, rest) = (self.offset, &self.bytes[self.offset..]);
        let frame = Frame::read(rest, sum::xxh3).ok_or(ReplayError::NoStart { offset })?;
        if frame.number == 0
            && let Some(body) = frame.body().strip_prefix(&[kind])
            && let Ok(value) = codec::decode(body)
        {
            self.offset += frame.len();
            return Ok(value);
        }
        Err(self.unknown_start())
    }

    /// Reads the next frame, which must have the number of the `expected` step.
    fn next(&mut self, expected: u64) -> Result<Next<'a>, ReplayError> {
        let (offset, rest) = (self.offset, &self.bytes[self.offset..]);
        let damaged = ReplayError::Damaged { offset, expected };
        let frame = match Frame::read(rest, sum::xxh3) {
            Some(frame) if frame.number == expected => frame,
            None if !frame::has_intact_after(rest, expected, sum::xxh3) => {
                return Ok(Next::Tail(Tail::Cut { torn: rest.len() }));
            }
            Some(_) | None => return Err(damaged),
        };
        self.offset += frame.len();
        if let Some((&END, why)) = frame.body().split_first()
            && let Ok(end) = codec::decode(why)
        {
            // Nothing is ever written after an end.
            let is_last = rest.len() == frame.len();
            return is_last
                .then_some(Next::Tail(Tail::Ended(end)))
                .ok_or(damaged);
        }
        let steps = Steps::open(frame.body()).map(Next::Steps);
        steps.ok_or_else(|| self.unknown_step(offset, expected))
    }

    fn unknown_start(&self) -> ReplayError {
        let (offset, made_by) = (self.offset, self.made_by.clone());
        ReplayError::UnknownStart { offset, made_by }
    }

    fn unknown_step(&self, offset: usize, number: u64) -> ReplayError {
        ReplayError::UnknownStep {
            offset,
            number,
            made_by: self.made_by.clone(),
        }
    }
}

/// The steps of a frame that have not been replayed yet.
#[derive(Clone, Debug, Default)]
struct Steps<'a> {
    /// The fingerprint after the last step of the frame that the node returned from.
    fingerprint: u64,
    /// The node did not return from the last step.
    is_unanswered: bool,
    rest: &'a [u8],
}

impl<'a> Steps<'a> {
    /// The steps in the body of a frame, if it holds any.
    fn open(body: &'a [u8]) -> Option<Steps<'a>> {
        let ((kind, fingerprint), rest) = codec::borrow_first::<(u8, u64)>(body)?;
        (matches!(kind, STEPS | UNANSWERED) && !rest.is_empty()).then_some(Steps {
            fingerprint,
            is_unanswered: kind == UNANSWERED,
            rest,
        })
    }

    /// Takes the time, the check and the event of the next step; `None` if they do not decode.
    fn next(&mut self) -> Option<(Time, u16, Event)> {
        let ((now, check, len), rest) = codec::borrow_first::<(Time, u16, u32)>(self.rest)?;
        let (event, rest) = rest.split_at_checked(usize::try_from(len).ok()?)?;
        self.rest = rest;
        Some((now, check, event::decode(event).ok()?))
    }

    /// Whether the fingerprints before and after the step just taken agree with the recording. The
    /// last step of a frame compares all 64 bits, and catches a divergence that the 16-bit checks
    /// have missed.
    fn agrees(&self, check: u16, before: Fingerprint, after: Fingerprint) -> bool {
        if !self.rest.is_empty() {
            check == after.check()
        } else if self.is_unanswered {
            self.fingerprint == before.word() || self.fingerprint == after.word()
        } else {
            check == after.check() && self.fingerprint == after.word()
        }
    }
}
