//! The flight recorder: each boot of a node in a recording file of its own, to be replayed offline.
//!
//! The driver writes each event and a fingerprint of the node's resulting actions into a buffer;
//! once per round it passes the buffer to a task. That task writes to the file every 20 ms, or
//! without a pause while at least 1 MiB is queued.
//!
//! * I1: a recorder never slows or stops its node. If it falls behind or reaches a limit, the
//!   recording ends there, with the reason in the file and a warning in the log.
//! * I2: a recording has no gap: it holds one boot from its start up to some step.
//! * I3: the recordings of a node hold at most `bytes_max * recordings_max` bytes.
//!
//! Deliberately absent: syncs. A recording survives the death of its process, not that of its
//! machine.

mod file;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_channel::{Receiver, Sender};
use quorate_core::id::NodeId;
use quorate_core::node::{Action, Event, Node};
use quorate_core::recording::{End, ReplayError, Replayed, Start, Writer, replay_recording};
use quorate_core::time::Time;

pub(crate) use self::file::read_piece;
use self::file::{Gathered, RecordingFile};
pub use self::file::{Recording, recordings};
use crate::runtime::Runtime;

/// The directory of recordings inside the home directory, unless another is named.
pub const RECORDINGS_DIRECTORY: &str = "recordings";

/// The maximum bytes queued for the recorder's disk. Beyond that, the recording ends.
const QUEUE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Bytes written at once.
const WRITE_BYTES: usize = 1024 * 1024;
/// How long batches are collected for one write. Each write moves to a blocking thread, which costs
/// more than everything else.
const GATHER: Duration = Duration::from_millis(20);

/// Why a recording cannot be replayed to its end.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum RecordingError {
    /// The file cannot be read.
    #[error("cannot read {}: {error}", file.display())]
    Unreadable {
        /// The path of the recording.
        file: PathBuf,
        /// The error from the operating system.
        #[source]
        error: io::Error,
    },
    /// The file is not a recording, has another format version, is damaged, or shows behaviour that
    /// differs from this build's.
    #[error("{}: {error}", file.display())]
    Replay {
        /// The path of the recording.
        file: PathBuf,
        /// The problem and its position in the recording.
        #[source]
        error: ReplayError,
    },
}

/// Replays a recording file. Calls `each` for every step, with the node's state after that step.
/// Blocks, and holds the whole file in memory.
///
/// # Errors
/// [`RecordingError`].
pub fn replay_file(
    file: &Path,
    each: impl FnMut(Time, &Event, &[Action], &Node),
) -> Result<Replayed, RecordingError> {
    let bytes = std::fs::read(file).map_err(|error| RecordingError::Unreadable {
        file: file.to_owned(),
        error,
    })?;
    replay_recording(&bytes, each).map_err(|error| RecordingError::Replay {
        file: file.to_owned(),
        error,
    })
}

/// Whole frames on their way to the file, as the driver handed them over.
#[derive(Debug)]
struct Batch {
    bytes: Vec<u8>,
    /// The number of the step after them.
    next: u64,
    /// Why the recording ends after this batch, if it does.
    end: Option<End>,
}

impl Gathered {
    fn add(&mut self, batch: Batch) {
        self.bytes.extend_from_slice(&batch.bytes);
        self.cuts.push((self.bytes.len(), batch.next));
        self.end = batch.end;
    }

    /// Adds the batches that wait, until they are enough for one write.
    fn fill(&mut self, queue: &Receiver<Batch>) {
        while !self.is_enough()
            && let Ok(batch) = queue.try_recv()
        {
            self.add(batch);
        }
    }

    fn is_enough(&self) -> bool {
        self.end.is_some() || self.bytes.len() >= WRITE_BYTES
    }
}

/// The driver's end of the recorder.
pub(crate) struct Recorder {
    active: Option<ActiveRecording>,
}

struct ActiveRecording {
    node: NodeId,
    writer: Writer,
    queue: Sender<Batch>,
    /// Bytes in the queue and being written.
    waiting: Arc<AtomicUsize>,
    /// The number of the step after the last one handed over.
    next: u64,
    /// Keeps the metric `recording` at 1.
    _token: Arc<()>,
}

/// Starts a recorder if one is configured. The returned channel closes when its task ends.
pub(crate) fn launch<S: Runtime>(
    runtime: &S,
    recording: Option<Recording>,
    start: Start,
    recorder_token: &Arc<()>,
) -> (Recorder, Receiver<!>) {
    let (token, finished) = async_channel::bounded(1);
    let Some(recording) = recording else {
        return (Recorder { active: None }, finished);
    };
    // Bounded by `waiting`.
    let (queue, batches) = async_channel::unbounded();
    let waiting = Arc::new(AtomicUsize::new(0));
    let active = ActiveRecording {
        node: start.config.node,
        writer: Writer::new(),
        queue,
        waiting: waiting.clone(),
        next: 1,
        _token: recorder_token.clone(),
    };
    let recording_file = Opening {
        unix_ns: unix_ns_at_zero(runtime.now()),
        recording,
        start,
    };
    let writing = write(runtime.clone(), recording_file, batches, waiting);
    runtime.spawn(async move {
        writing.await;
        drop(token);
    });
    (
        Recorder {
            active: Some(active),
        },
        finished,
    )
}

/// The Unix time at which the node's clock, which now shows `now`, was zero.
fn unix_ns_at_zero(now: Time) -> Option<u64> {
    let unix = SystemTime::now().duration_since(UNIX_EPOCH).ok()?;
    let unix_ns = u64::try_from(unix.as_nanos()).ok()?;
    unix_ns.checked_sub(now.as_nanos())
}

impl Recorder {
    /// Records an event before the node is stepped with it.
    pub(crate) fn before(&mut self, now: Time, event: &Event) {
        let Some(active) = &mut self.active else {
            return;
        };
        if let Err(error) = active.writer.before(now, event) {
            tracing::warn!(node = %active.node, %error, "the recording ends: an event is too long");
            self.end(End::TooLong);
        }
    }

    /// Records the actions that the step produced.
    pub(crate) fn after(&mut self, actions: &[Action]) {
        if let Some(active) = &mut self.active {
            active.writer.after(actions);
        }
    }

    /// Passes the buffered steps to the task that writes the file.
    pub(crate) fn flush(&mut self) {
        let goes_on = self.active.as_mut().is_none_or(ActiveRecording::flush);
        if !goes_on {
            self.active = None;
        }
    }

    /// Ends the recording here.
    pub(crate) fn end(&mut self, end: End) {
        self.flush();
        if let Some(active) = self.active.take() {
            active.send(Vec::new(), active.next, Some(end));
        }
    }
}

/// Flushes on drop, so that the steps before a panic reach the file.
impl Drop for Recorder {
    fn drop(&mut self) {
        self.flush();
    }
}

impl ActiveRecording {
    /// False when the recording has ended.
    fn flush(&mut self) -> bool {
        if self.writer.is_empty() {
            return true;
        }
        let (bytes, next) = (self.writer.take(), self.writer.next());
        let len = bytes.len();
        let waiting = self.waiting.fetch_add(len, Ordering::Relaxed);
        if waiting.saturating_add(len) > QUEUE_BYTES_MAX {
            tracing::warn!(node = %self.node, waiting, "the recording ends: its disk is too slow");
            self.send(Vec::new(), self.next, Some(End::Behind));
            return false;
        }
        self.next = next;
        self.send(bytes, next, None)
    }

    fn send(&self, bytes: Vec<u8>, next: u64, end: Option<End>) -> bool {
        // A closed queue means that the task gave up, and has logged the reason.
        self.queue.try_send(Batch { bytes, next, end }).is_ok()
    }
}

/// The settings and the initial state of a new recording.
struct Opening {
    recording: Recording,
    start: Start,
    unix_ns: Option<u64>,
}

/// Writes a recording to its file until it ends or the file is full.
async fn write<S: Runtime>(
    runtime: S,
    opening: Opening,
    queue: Receiver<Batch>,
    waiting: Arc<AtomicUsize>,
) {
    let (node, directory) = (
        opening.start.config.node,
        opening.recording.directory.clone(),
    );
    let directory = directory.display();
    let opened = runtime
        .blocking(move || RecordingFile::begin(&opening.recording, &opening.start, opening.unix_ns))
        .await
        .flatten();
    let mut recording_file = match opened {
        Ok(recording_file) => recording_file,
        Err(error) => {
            queue.close();
            tracing::warn!(%node, %directory, %error, "this boot is not recorded");
            return;
        }
    };
    tracing::info!(%node, file = %recording_file.path().display(), "recording");
    while let Ok(first) = queue.recv().await {
        let mut gathered = Gathered::default();
        gathered.add(first);
        gathered.fill(&queue);
        if !gathered.is_enough() {
            runtime.sleep(GATHER).await;
            gathered.fill(&queue);
        }
        let len = gathered.bytes.len();
        let work = move || {
            let ended = recording_file.write(&gathered);
            ended.map(|ended| (recording_file, ended))
        };
        let ended = match runtime.blocking(work).await.flatten() {
            Ok((back, ended)) => {
                recording_file = back;
                ended
            }
            Err(error) => {
                queue.close();
                tracing::warn!(%node, %directory, %error, "the recording ends: a write failed");
                return;
            }
        };
        waiting.fetch_sub(len, Ordering::Relaxed);
        match ended {
            Some(End::Full) => {
                queue.close();
                let file = recording_file.path().display();
                tracing::warn!(%node, %file, "the recording ends: it or its disk is full");
                return;
            }
            Some(End::Stopped | End::Halted | End::Behind | End::TooLong) => return,
            None => {}
        }
    }
}

#[cfg(test)]
mod tests;
