//! Imports recordings of real nodes: replays them and merges them into one [`Record`].
//!
//! ```text
//! files ── boot ──► boots, with every step's actions ── connections ──► which message is which
//!                                                              │
//!                    Record ◄── merge ◄── clock: one time line ┘
//! ```
//!
//! * I1: the production node replays every step and agrees with its recording; a recording that
//!   does not replay never enters a record. It is an error, except that a file in a directory is
//!   skipped if its start is torn and other recordings remain.
//! * I2: a message is never received before it was sent, whatever the clocks say.
//!
//! The import neither repairs damaged recordings nor runs checkers.

mod boot;
mod clock;
mod connections;
mod merge;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use quorate_core::id::{ClusterId, Peer};
use quorate_core::recording::{End, Fingerprint, ReplayError, Tail};
use serde::Serialize;

use self::boot::ReplayedBoot;
use self::clock::Alignment;
use crate::formatting;
use crate::record::Record;
use crate::trace::Trace;

/// The file extension of recordings.
const SUFFIX: &str = "recording";
/// The magic bytes at the start of a recording.
const MAGIC: &[u8] = b"QUORLIFE";

/// Recordings that were replayed.
#[derive(Clone, Debug)]
pub struct ImportedRecordings {
    /// The events of all recordings, merged into one order.
    pub record: Record,
    /// The recordings, by node and boot.
    pub recorded_boots: Vec<RecordedBoot>,
    /// Files in the directories that were left out because their start is missing or torn.
    pub skipped: Vec<PathBuf>,
    /// The wall-clock time of the record's time zero, in nanoseconds since 1970, if it is known.
    pub unix_ns: Option<u64>,
    /// How far the clocks drifted apart: no fixed offsets between the boots explain all messages,
    /// and times are wrong by at most this much.
    pub drift_ns: u64,
}

/// One recording.
#[derive(Clone, Debug, Serialize)]
pub struct RecordedBoot {
    /// The file.
    pub file: PathBuf,
    /// The node and its boot number.
    #[serde(serialize_with = "as_text")]
    pub boot: Peer,
    /// The version of the library that wrote it.
    pub made_by: String,
    /// The number of recorded steps.
    pub steps: u64,
    /// The fingerprint of all its actions.
    #[serde(serialize_with = "as_text")]
    pub fingerprint: Fingerprint,
    /// How it ends.
    #[serde(serialize_with = "tail_as_text")]
    pub tail: Tail,
    /// Its process is known to have run on after the end.
    pub runs_on: bool,
    /// The step at which the replayed node panics, if it does. The record ends before that step.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub panic: Option<String>,
    /// Where it lies on the common time line.
    #[serde(flatten)]
    pub place: Alignment,
}

/// Why recordings could not be replayed.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// A file or directory cannot be read.
    #[error("cannot read {}: {error}", path.display())]
    Unreadable {
        /// The file or directory.
        path: PathBuf,
        /// The I/O error.
        #[source]
        error: io::Error,
    },
    /// There is nothing to replay.
    #[error("no recording in {}: no file there ends with .{SUFFIX}", path.display())]
    Empty {
        /// The directory.
        path: PathBuf,
    },
    /// The file is not a recording, is damaged, or diverges when replayed.
    #[error("{}: {error}{}", file.display(), instead.as_deref().unwrap_or(""))]
    Replay {
        /// The file.
        file: PathBuf,
        /// The error and its position.
        #[source]
        error: ReplayError,
        /// The actions of the replayed node where they differ from the recording, as lines.
        instead: Option<String>,
    },
    /// Two files hold one boot.
    #[error("{} and {} both hold the boot {boot}", files[0].display(), files[1].display())]
    Twice {
        /// The boot.
        boot: Peer,
        /// The files.
        files: [PathBuf; 2],
    },
    /// The nodes belong to different clusters.
    #[error(
        "{} is from cluster \"{}\" and {} from cluster \"{}\": they have no common time line",
        files[0].display(), clusters[0], files[1].display(), clusters[1]
    )]
    Clusters {
        /// The files.
        files: [PathBuf; 2],
        /// Their clusters.
        clusters: [ClusterId; 2],
    },
}

impl ImportError {
    fn lacks_start(&self) -> bool {
        use ReplayError::{NoStart, NotARecording};
        matches!(
            self,
            ImportError::Replay {
                error: NoStart { .. } | NotARecording,
                ..
            }
        )
    }

    /// Whether a replayed node diverged from its recording, because the code has changed or is
    /// not deterministic.
    #[must_use]
    pub fn is_nondeterminism(&self) -> bool {
        matches!(
            self,
            ImportError::Replay {
                error: ReplayError::Diverged { .. },
                ..
            }
        )
    }
}

/// Whether a path is a directory, or a file with the extension or the magic of a recording.
#[must_use]
pub fn is_recording_path(path: &Path) -> bool {
    let begins_like_one = || {
        let mut head = [0; MAGIC.len()];
        let read = std::fs::File::open(path)
            .and_then(|mut file| io::Read::read_exact(&mut file, &mut head));
        read.is_ok() && head == MAGIC
    };
    // Reading from a pipe would take the bytes away from the parser of scenarios.
    path.is_dir() || is_named_like_one(path) || path.is_file() && begins_like_one()
}

fn is_named_like_one(path: &Path) -> bool {
    path.extension().is_some_and(|ending| ending == SUFFIX)
}

/// Replays the recordings in these files and directories, and merges them on one time line.
///
/// # Errors
/// [`ImportError`].
pub fn read(paths: &[PathBuf]) -> Result<ImportedRecordings, ImportError> {
    let (files, mut boots, mut skipped) = (files(paths)?, Vec::new(), Vec::new());
    for file in &files {
        // The recorder does not sync, so a power failure can tear the start of a file.
        let may_skip = !paths.contains(file) && skipped.len() + 1 < files.len();
        match ReplayedBoot::read(file) {
            Err(error) if may_skip && error.lacks_start() => skipped.push(file.clone()),
            boot => boots.push(boot?),
        }
    }
    boots.sort_by_key(|boot: &ReplayedBoot| boot.info.boot);
    check(&boots)?;
    let (connections, matches) = connections::pair(&boots);
    let outliving = connections::outliving(&boots, &matches);
    for RecordedBoot {
        boot,
        tail,
        runs_on,
        ..
    } in boots.iter_mut().map(|it| &mut it.info)
    {
        *runs_on = match tail {
            Tail::Ended(end) => matches!(end, End::Full | End::Behind | End::TooLong),
            Tail::Cut { .. } => outliving.contains(boot),
        };
    }
    let line = clock::align(&mut boots, &matches);
    let record = merge::merge(&boots, &connections, &matches, &line);
    Ok(ImportedRecordings {
        record,
        recorded_boots: boots.into_iter().map(|boot| boot.info).collect(),
        skipped,
        unix_ns: line.unix_ns,
        drift_ns: line.drift_ns,
    })
}

impl ImportedRecordings {
    /// The combined fingerprint of all recordings.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        let mut all = Trace::default();
        for recorded_boot in &self.recorded_boots {
            all.note(recorded_boot.fingerprint.word(), &recorded_boot.boot);
        }
        format!("{:016x}", all.hash())
    }
}

fn files(paths: &[PathBuf]) -> Result<Vec<PathBuf>, ImportError> {
    let mut files = Vec::new();
    for path in paths {
        if !path.is_dir() {
            files.push(path.clone());
            continue;
        }
        let unreadable = |error| ImportError::Unreadable {
            path: path.clone(),
            error,
        };
        let before = files.len();
        for entry in std::fs::read_dir(path).map_err(unreadable)? {
            let file = entry.map_err(unreadable)?.path();
            if is_named_like_one(&file) {
                files.push(file);
            }
        }
        if files.len() == before {
            return Err(ImportError::Empty { path: path.clone() });
        }
    }
    files.sort();
    files.dedup();
    Ok(files)
}

/// Checks that all boots belong to one cluster and that none appears twice.
fn check(boots: &[ReplayedBoot]) -> Result<(), ImportError> {
    for pair in boots.array_windows::<2>().map(|it| it.each_ref()) {
        let files = pair.map(|it| it.info.file.clone());
        let [boot, next] = pair.map(|it| it.info.boot);
        if boot == next {
            return Err(ImportError::Twice { boot, files });
        }
        let clusters = pair.map(|it| it.start.config.cluster.clone());
        if clusters[0] != clusters[1] {
            return Err(ImportError::Clusters { files, clusters });
        }
    }
    Ok(())
}

fn as_text<S: serde::Serializer>(value: &impl fmt::Display, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(value)
}

fn tail_as_text<S: serde::Serializer>(value: &Tail, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(&formatting::tail_of(*value, false))
}
