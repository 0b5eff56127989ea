//! The file of one recording, and the files beside it.

use std::fs::{File, Metadata};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_core::id::NodeId;
use quorate_core::node::Problem;
use quorate_core::recording::{End, Start, encode_end, encode_start};

use crate::free_space::leaves_free_space;
use crate::private;

/// Where to store recordings, and how much to keep. A recording contains the contents of the
/// control log, including register values, but no private keys or certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recording {
    /// The directory for the files `n<node>-<number>.recording`, one for each boot. It is created
    /// if it does not exist.
    pub directory: PathBuf,
    /// The maximum size of one recording in bytes, 64 KiB to 16 GiB. A full recording ends instead
    /// of wrapping around, because a replay needs its beginning.
    pub bytes_max: u64,
    /// How many recordings to keep, 1 to 1000, including the current one. The oldest are deleted at
    /// a start. With 3 or more, a restart loop spares the last one that covers a minute.
    pub recordings_max: u32,
}

impl Recording {
    /// Keeps four recordings of up to 256 MiB each in `directory`.
    #[must_use]
    pub fn new(directory: impl Into<PathBuf>) -> Recording {
        Recording {
            directory: directory.into(),
            bytes_max: 256 * 1024 * 1024,
            recordings_max: 4,
        }
    }

    /// Returns the settings that are out of range.
    pub(crate) fn problems(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        if !(64 * 1024..=16 * 1024 * 1024 * 1024).contains(&self.bytes_max) {
            problems.push(Problem {
                key: "recorder.bytes_max",
                what: format!("{} is not within 64 KiB and 16 GiB", self.bytes_max),
            });
        }
        if !(1..=1000).contains(&self.recordings_max) {
            problems.push(Problem {
                key: "recorder.recordings_max",
                what: format!("{} is not within 1 and 1000", self.recordings_max),
            });
        }
        problems
    }
}

/// Batches that are written together.
#[derive(Debug, Default)]
pub(super) struct Gathered {
    pub(super) bytes: Vec<u8>,
    /// Where each batch ends in them, and the number of the step after it: the file may be cut at
    /// any of these places.
    pub(super) cuts: Vec<(usize, u64)>,
    /// Why the recording ends after these batches, if it does.
    pub(super) end: Option<End>,
}

const SUFFIX: &str = ".recording";
/// Bytes reserved for the frame that records why a recording ends.
const END_BYTES: u64 = 64;
/// A recording that covers less time may be part of a restart loop.
const LONG_BOOT: Duration = Duration::from_secs(60);

/// A recording being written.
#[derive(Debug)]
pub(super) struct RecordingFile {
    file: File,
    path: PathBuf,
    len: u64,
    bytes_max: u64,
    /// The number of the step that is written next.
    next: u64,
}

/// Removes the file if its start cannot be written: without one it is no recording.
pub(super) fn write_start(file: &mut impl Write, path: &Path, start: &[u8]) -> io::Result<()> {
    file.write_all(start).inspect_err(|_| {
        let _the_first_error_counts = std::fs::remove_file(path);
    })
}

impl RecordingFile {
    /// Deletes old recordings as needed and begins a new file. Blocks.
    pub(super) fn begin(
        recording: &Recording,
        start: &Start,
        unix_ns: Option<u64>,
    ) -> io::Result<RecordingFile> {
        let mut bytes = Vec::new();
        encode_start(start, unix_ns, &mut bytes).map_err(io::Error::other)?;
        let len = bytes.len() as u64;
        if len + END_BYTES > recording.bytes_max {
            let message = format!(
                "the start alone, including the current log, has {len} bytes; recorder.bytes_max \
                 is {}",
                recording.bytes_max
            );
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
        }
        let node = start.config.node;
        // The directory is private, because a recording contains register values.
        private::create_directory(&recording.directory)?;
        let number = make_room(recording, node)?;
        if !leaves_free_space(&File::open(&recording.directory)?, len) {
            let message = "the rest of the disk is left to the write-ahead log; delete old \
                           recordings, and lower recorder.bytes_max";
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }
        let path = recording
            .directory
            .join(format!("n{}-{number:06}{SUFFIX}", node.0));
        let mut file = private::options()
            .write(true)
            .create_new(true)
            .open(&path)?;
        write_start(&mut file, &path, &bytes)?;
        Ok(RecordingFile {
            file,
            path,
            len,
            bytes_max: recording.bytes_max,
            next: 1,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Appends the batches that fit; returns the reason if the recording ends here. Blocks.
    pub(super) fn write(&mut self, gathered: &Gathered) -> io::Result<Option<End>> {
        let room = match leaves_free_space(&self.file, gathered.bytes.len() as u64) {
            true => self.bytes_max.saturating_sub(self.len + END_BYTES),
            false => 0,
        };
        let fitting = gathered
            .cuts
            .partition_point(|(len, _)| *len as u64 <= room);
        if let Some((len, next)) = fitting.checked_sub(1).map(|last| gathered.cuts[last]) {
            self.file.write_all(&gathered.bytes[..len])?;
            self.len += len as u64;
            self.next = next;
        }
        let end = if fitting < gathered.cuts.len() {
            Some(End::Full)
        } else {
            gathered.end
        };
        if let Some(why) = end {
            let mut bytes = Vec::new();
            encode_end(self.next, why, &mut bytes);
            self.file.write_all(&bytes)?;
        }
        Ok(end)
    }
}

/// Lists the recordings in a directory, grouped by node, oldest first. Blocks.
///
/// # Errors
/// The I/O error when the directory cannot be read.
pub fn recordings(directory: &Path) -> io::Result<Vec<PathBuf>> {
    Ok(recorded_boots(directory)?
        .into_iter()
        .map(|recorded| recorded.path)
        .collect())
}

/// Serves `/recordings`: one line with the name and length of each recording of the node. With
/// `/NAME/OFFSET`, returns up to `max` bytes of that recording, and none at its end. Blocks.
pub(crate) fn read_piece(
    directory: &Path,
    node: NodeId,
    rest: &str,
    max: usize,
) -> io::Result<Vec<u8>> {
    let mut recorded_boots = recorded_boots(directory)?;
    recorded_boots.retain(|recorded| recorded.node == node.0);
    let name = |path: &Path| {
        path.file_name()
            .map(|name| name.to_string_lossy().into_owned())
    };
    let Some((wanted, offset)) = rest.trim_start_matches('/').split_once('/') else {
        let mut lines = String::new();
        for RecordedBoot { path, .. } in recorded_boots {
            let len = std::fs::metadata(&path)?.len();
            lines += &format!("{} {len}\n", name(&path).unwrap_or_default());
        }
        return Ok(lines.into_bytes());
    };
    // Only listed recordings are read, so the name cannot select another file.
    let mut found = recorded_boots.iter().map(|recorded| &recorded.path);
    let found = found.find(|path| name(path).as_deref() == Some(wanted));
    let found =
        found.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no such recording"))?;
    let offset = offset.parse().map_err(io::Error::other)?;
    let (mut file, mut piece) = (File::open(found)?, Vec::new());
    file.seek(SeekFrom::Start(offset))?;
    file.take(max as u64).read_to_end(&mut piece)?;
    Ok(piece)
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RecordedBoot {
    node: u64,
    number: u64,
    path: PathBuf,
}

fn recorded_boots(directory: &Path) -> io::Result<Vec<RecordedBoot>> {
    let mut recorded_boots = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str());
        if let Some((node, number)) = name.and_then(parse) {
            recorded_boots.push(RecordedBoot { node, number, path });
        }
    }
    recorded_boots.sort();
    Ok(recorded_boots)
}

/// The node and the number in the name of a recording.
fn parse(name: &str) -> Option<(u64, u64)> {
    let (node, number) = name.strip_circumfix('n', SUFFIX)?.split_once('-')?;
    Some((node.parse().ok()?, number.parse().ok()?))
}

/// Deletes a node's oldest recordings until a new one fits both limits; returns its number.
fn make_room(recording: &Recording, node: NodeId) -> io::Result<u64> {
    let mut recorded_boots = recorded_boots(&recording.directory)?;
    recorded_boots.retain(|recorded| recorded.node == node.0);
    let number = recorded_boots
        .last()
        .map_or(0, |recorded| recorded.number)
        .saturating_add(1);
    let mut kept = Vec::new();
    for recorded in recorded_boots {
        let metadata = std::fs::metadata(&recorded.path)?;
        kept.push((recorded.path, metadata));
    }
    // Files are deleted from the front. The last long recording shows what began a restart loop,
    // so it moves to just before the newest.
    if let Some(long) = kept.iter().rposition(|(_, it)| span(it) >= Some(LONG_BOOT))
        && let [older @ .., _newest] = &mut kept[long..]
        && !older.is_empty()
    {
        older.rotate_left(1);
    }
    let mut total: u64 = kept.iter().map(|(_, it)| it.len()).sum();
    let recordings_max = u64::from(recording.recordings_max);
    let bytes_max = recording.bytes_max.saturating_mul(recordings_max - 1);
    let mut count = kept.len() as u64;
    for (path, metadata) in kept {
        if count < recordings_max && total <= bytes_max {
            break;
        }
        std::fs::remove_file(path)?;
        total -= metadata.len();
        count -= 1;
    }
    Ok(number)
}

/// The time from a file's creation to its last write, if the file system knows both.
fn span(file: &Metadata) -> Option<Duration> {
    let created = file.created().ok()?;
    file.modified().ok()?.duration_since(created).ok()
}
