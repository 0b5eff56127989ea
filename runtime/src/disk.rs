//! Durable bytes: the segments of a log, which a driver loads once and then only appends to.
//!
//! The core validates and replays the log; a [`Disk`] just keeps bytes, so a simulator can replace
//! it by one that forgets, tears and stalls.
//!
//! * I1: `write` completes only when its effect is durable.
//! * I2: after a failure of `write` the disk is not used again: the file's state after a failed
//!   sync is unknown (fsyncgate), so there is no retry.
//! * I3: `write` does not fail when it cannot open a file, since nothing was written: it retries
//!   until the file opens.
//! * I4: a log is used only by the node that began it. Its records name neither the node nor the
//!   cluster, and Raft treats entries with equal index and term as equal. So another cluster's log
//!   would pass for ours, and with another node's log this node could vote twice in a term.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions, TryLockError};
use std::future::Future;
use std::io::{self, Read as _, Seek, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use std::time::{SystemTime, UNIX_EPOCH};

use quorate_core::durable::segments::{self, Loaded, Segment, Write};
use quorate_core::durable::snapshot_encoding::SnapshotError;
use quorate_core::durable::wal::Corrupt;
use quorate_core::id::{CLOCK_BOOT_MAX, Lsn, NodeId};

use crate::holder::Name;
use crate::last_boot::LastBoot;
use crate::private;
use crate::runtime::Runtime;
use crate::sync::Mutex;

/// The file that a running node locks in its data directory.
pub const LOCK_FILE: &str = "quorate.lock";

/// The name prefix of the directories in which a rebuilt node keeps its damaged segments. They are
/// in the data directory, and a number follows the prefix.
pub const QUARANTINE_PREFIX: &str = "quarantine-";

/// The file that names the owner of the log, in the data directory.
const OWNER_FILE: &str = "quorate.owner";
/// The file of the next segment, in the data directory, until it gets the segment's name.
const NEXT_FILE: &str = "quorate-next";
/// Pause before a file that could not be opened is tried again.
const REOPEN_INTERVAL: Duration = Duration::from_millis(100);

/// A segment is allocated ahead in steps of this many bytes, so that a sync seldom has to persist a
/// new file size in addition to the data.
const AHEAD_BYTES: u64 = 1 << 20;
/// Allocating writes each byte twice. That costs more than it saves once the average batch has this
/// length.
const LONG_BATCH_BYTES: usize = 128 << 10;
/// Linux caches a long write in large folios, and then charges a whole folio for each short record.
/// So a segment is allocated in writes of this length.
static ZEROS: [u8; 16 << 10] = [0; 16 << 10];

/// The future that a [`Disk`] operation returns.
pub type Pending<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send + 'a>>;

/// Storage for the segments of the write-ahead log. `docs/wal.md` describes their contents.
///
/// The node makes one call at a time. It drops an unfinished future if its start is cancelled or
/// its runtime ends. That may leave the log as a crash would, and no worse.
pub trait Disk: Send + 'static {
    /// Returns the name to use in error messages, such as the path of a directory.
    fn name(&self) -> PathBuf;

    /// Reads all segments, in the order of their first records.
    fn load(&mut self) -> Pending<'_, Vec<Segment>>;

    /// Returns the name stored by [`set_owner`](Self::set_owner). It is called after `load`. The
    /// default implementation returns `None`, so nothing keeps a node from using another one's log.
    fn owner(&mut self) -> Pending<'_, Option<String>> {
        Box::pin(async { Ok(None) })
    }

    /// Durably stores the name of the node that the log belongs to, such as `n1.prod.quorate`. A
    /// crash must leave the old name or the new one. The default implementation does nothing.
    fn set_owner(&mut self, _owner: String) -> Pending<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    /// Durably truncates the last segment to `len` bytes. Later appends continue from there.
    fn resume(&mut self, len: u64) -> Pending<'_, ()>;

    /// Performs `write`, and completes only when it is durable.
    fn write(&mut self, write: Write) -> Pending<'_, ()>;

    /// Returns whether a crash leaves all of a [`Write::Begin`] or nothing. A last segment without
    /// a head is then damaged, and not torn. The default implementation returns false.
    fn begins_atomically(&self) -> bool {
        false
    }

    /// Takes the segments before `before` out of the log, durably and oldest first, because a
    /// rebuilt node must not use them. The default implementation deletes them.
    fn quarantine(&mut self, before: Lsn) -> Pending<'_, ()> {
        self.write(Write::Forget { before })
    }

    /// Releases the log after a start has failed, so that another process may open it; `load` may
    /// follow. In all other cases the node only drops the disk, so release the log in `Drop`, too.
    /// The default implementation does nothing.
    fn release(&mut self) {}
}

/// Why a log cannot be used.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum DiskError {
    /// The log is damaged somewhere other than at its end.
    #[error("{}: {corrupt}", file.display())]
    Corrupt {
        /// The location of the log.
        file: PathBuf,
        /// The position and kind of the damage.
        corrupt: Corrupt,
    },
    /// The log begins with a snapshot that this version cannot read.
    #[error("{}: {error}", file.display())]
    Unreadable {
        /// The location of the log.
        file: PathBuf,
        /// Why the snapshot cannot be decoded.
        error: SnapshotError,
    },
    /// The log is intact, so the node need not be rebuilt.
    #[error("{} holds an intact log: nothing to rebuild, start the node", file.display())]
    Whole {
        /// The location of the log.
        file: PathBuf,
    },
    /// No cluster can be recovered from the log: it is empty, or its node was being rebuilt.
    #[error(
        "{} holds no complete log: its node is new, or was being rebuilt; take another survivor",
        file.display()
    )]
    Incomplete {
        /// The location of the log.
        file: PathBuf,
    },
    /// A log already exists, and restoring a backup would replace it.
    #[error("{} holds a log already: restore the backup into an empty directory", file.display())]
    InTheWay {
        /// The location of the log.
        file: PathBuf,
    },
    /// The backup lists this node as removed, so the restored cluster would reject it.
    #[error("the backup lists {node} as removed: restore it on another node")]
    Removed {
        /// This node.
        node: NodeId,
    },
    /// The log belongs to another node, or to a node of another cluster. It is left as it is.
    #[error(
        "{} holds the log of {owner}, but this node is {ours}: give the node its own data \
         directory and certificate, or move this directory away to start with an empty one",
        file.display()
    )]
    WrongOwner {
        /// The location of the log.
        file: PathBuf,
        /// The name that is stored with the log.
        owner: String,
        /// The name in this node's certificate.
        ours: Name,
    },
    /// The node has voted with a newer log since, so this one lacks votes and entries.
    #[error(
        "the log is an old copy: this node has since voted with another one, which may lie under \
         the mount point of its volume. Start it with that log. Or, if a majority runs without \
         this node, empty the data directory and rebuild it. To start anyway, and risk \
         acknowledged writes, delete {}",
        file.display()
    )]
    Outdated {
        /// The file in the home directory that names the later boot.
        file: PathBuf,
    },
    /// Another process is using the log.
    #[error("{} is in use by another process, or by a node that still runs", file.display())]
    InUse {
        /// The location of the log.
        file: PathBuf,
    },
    /// An I/O operation on the log failed.
    #[error("{}: {error}", file.display())]
    Io {
        /// The location of the log.
        file: PathBuf,
        /// The error from the operating system.
        #[source]
        error: io::Error,
    },
}

/// A boot number derived from the wall clock. It exceeds every earlier boot number of this node, on
/// any disk, provided that starts were at least 10 ms apart.
pub(crate) fn boot_by_clock() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    let since = since.map_or(0, |since| since.as_millis() / 10);
    // Peers would refuse a boot from a clock that is centuries ahead.
    let boot = u64::try_from(since).ok();
    boot.filter(|boot| *boot < CLOCK_BOOT_MAX).unwrap_or(0)
}

/// Reads the file with the node's last boot, if it keeps one.
pub(crate) async fn last_boot<S: Runtime>(
    runtime: &S,
    file: Option<PathBuf>,
) -> Result<LastBoot, DiskError> {
    let Some(file) = file else {
        return Ok(LastBoot::default());
    };
    let read = LastBoot::read(runtime, file.clone()).await;
    read.map_err(|error| DiskError::Io { file, error })
}

/// Loads, validates and replays the log of the node `ours` without changing it.
pub(crate) async fn read(disk: &mut dyn Disk, ours: &Name) -> Result<Loaded, DiskError> {
    let all = load(disk).await?;
    // Without segments there is no log, so the owner does not matter.
    if !all.is_empty()
        && let Some(owner) = owner(disk).await?
        && owner != ours.to_string()
    {
        let (file, ours) = (disk.name(), ours.clone());
        return Err(DiskError::WrongOwner { file, owner, ours });
    }
    if let Some(last) = all.last()
        && disk.begins_atomically()
        && segments::head_len(last).is_none()
    {
        let corrupt = Corrupt {
            segment: last.first,
            offset: 0,
            expected: last.first,
        };
        let file = disk.name();
        return Err(DiskError::Corrupt { file, corrupt });
    }
    replay(disk.name(), &all)
}

async fn load(disk: &mut dyn Disk) -> Result<Vec<Segment>, DiskError> {
    let all = disk.load().await;
    all.map_err(|error| failed(disk, error))
}

async fn owner(disk: &mut dyn Disk) -> Result<Option<String>, DiskError> {
    let owner = disk.owner().await;
    owner.map_err(|error| failed(disk, error))
}

fn replay(file: PathBuf, all: &[Segment]) -> Result<Loaded, DiskError> {
    let loaded = segments::load(all).map_err(|corrupt| DiskError::Corrupt {
        file: file.clone(),
        corrupt,
    })?;
    match loaded.durable.state() {
        Ok(_) => Ok(loaded),
        Err(error) => Err(DiskError::Unreadable { file, error }),
    }
}

/// Loads a log like [`read`], makes `ours` its owner, and truncates a torn tail so that appends can
/// continue.
pub(crate) async fn recover(disk: &mut dyn Disk, ours: &Name) -> Result<Loaded, DiskError> {
    let mut loaded = read(disk, ours).await?;
    // `read` has checked the owner, unless there is no log.
    if owner(disk).await.ok().flatten() != Some(ours.to_string()) {
        let stored = disk.set_owner(ours.to_string()).await;
        stored.map_err(|error| failed(disk, error))?;
    }
    loaded.count_boots_from(boot_by_clock());
    if let Some(open) = loaded.open {
        let resumed = disk.resume(open as u64).await;
        resumed.map_err(|error| failed(disk, error))?;
    }
    Ok(loaded)
}

/// Appends to a recovered log.
pub(crate) async fn write(disk: &mut dyn Disk, writes: Vec<Write>) -> Result<(), DiskError> {
    let written = write_all(disk, writes).await;
    written.map_err(|error| failed(disk, error))
}

/// Performs the writes in order. Each is durable before the next begins.
pub(crate) async fn write_all(disk: &mut dyn Disk, writes: Vec<Write>) -> io::Result<()> {
    for mut write in writes {
        write.seal();
        disk.write(write).await?;
    }
    Ok(())
}

fn failed(disk: &dyn Disk, error: io::Error) -> DiskError {
    let file = disk.name();
    match error.kind() == io::ErrorKind::ResourceBusy {
        true => DiskError::InUse { file },
        false => DiskError::Io { file, error },
    }
}

/// Replaces a damaged or lost log with one that makes the node rebuild from its peers. An intact
/// log is left alone, and so is the log of another node.
pub(crate) async fn rebuild(
    disk: &mut dyn Disk,
    ours: &Name,
    token: u64,
    last: &LastBoot,
) -> Result<(), DiskError> {
    let (file, boot) = (disk.name(), boot_by_clock().max(last.boot));
    match read(disk, ours).await {
        Ok(loaded) if last.outdates(&loaded.durable) => drop(recover(disk, ours).await?),
        Ok(loaded) if loaded.last > Lsn(0) && !loaded.durable.raft.is_new => {
            return Err(DiskError::Whole { file });
        }
        Ok(_) => drop(recover(disk, ours).await?),
        Err(DiskError::Corrupt { .. }) => {}
        Err(other) => return Err(other),
    }
    let all = load(disk).await?;
    for mut write in segments::rebuild(&all, boot, token) {
        write.seal();
        let written = match write {
            Write::Forget { before } => disk.quarantine(before).await,
            write @ (Write::Begin { .. } | Write::Append(_)) => disk.write(write).await,
        };
        written.map_err(|error| failed(disk, error))?;
    }
    Ok(())
}

/// A [`Disk`] that stores the log as files in a directory. Its system calls run on the runtime's
/// blocking threads.
#[derive(Debug)]
pub struct FileDisk<S> {
    runtime: S,
    directory: PathBuf,
    files: Arc<Mutex<Option<Files>>>,
}

impl<S: Runtime> FileDisk<S> {
    /// Creates the disk for a data directory. It touches no file until the log is loaded.
    #[must_use]
    pub fn new(runtime: S, directory: PathBuf) -> FileDisk<S> {
        FileDisk {
            runtime,
            // The host may change its working directory while the node runs.
            directory: std::path::absolute(&directory).unwrap_or(directory),
            files: Arc::default(),
        }
    }

    fn with_files<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Files) -> io::Result<T> + Send + 'static,
    ) -> Pending<'_, T> {
        self.with_slot(|slot| match slot {
            Some(files) => work(files),
            None => Err(io::Error::other("the log is not open")),
        })
    }

    /// Runs `work` on another thread, unless the future is dropped before `work` begins: the
    /// work of a dropped `start` must not run after that of the next one.
    fn with_slot<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Option<Files>) -> io::Result<T> + Send + 'static,
    ) -> Pending<'_, T> {
        let slot = self.files.clone();
        Box::pin(async move {
            let awaited = Arc::new(());
            let caller = Arc::downgrade(&awaited);
            let work = move || {
                let mut slot = slot.lock();
                caller.upgrade().ok_or(io::ErrorKind::Interrupted)?;
                work(&mut slot)
            };
            self.runtime.blocking(work).await?
        })
    }

    /// Retries until the file for the next segment is open. The usual cause of a failure is that
    /// the process has no file descriptor left. While a log is being created, any other error is
    /// final.
    async fn open_next(&self) -> io::Result<()> {
        let mut is_reported = false;
        let open = |files: &mut Files| match files.open_next() {
            Err(error) if files.last.is_none() && !lacks_descriptor(&error) => Err(error),
            opened => Ok(opened),
        };
        while let Err(error) = self.with_files(open).await? {
            if !is_reported {
                let log = self.directory.display();
                tracing::warn!(%log, %error, "cannot open the next segment; trying again");
                is_reported = true;
            }
            self.runtime.sleep(REOPEN_INTERVAL).await;
        }
        Ok(())
    }
}

impl<S: Runtime> Disk for FileDisk<S> {
    fn name(&self) -> PathBuf {
        self.directory.clone()
    }

    fn load(&mut self) -> Pending<'_, Vec<Segment>> {
        let directory = self.directory.clone();
        self.with_slot(move |slot| {
            // Release the lock of an earlier `load`, which would block this one.
            drop(slot.take());
            slot.insert(Files::open(directory)?).read()
        })
    }

    fn owner(&mut self) -> Pending<'_, Option<String>> {
        self.with_files(|files| files.owner())
    }

    fn set_owner(&mut self, owner: String) -> Pending<'_, ()> {
        self.with_files(move |files| files.set_owner(&owner))
    }

    fn resume(&mut self, len: u64) -> Pending<'_, ()> {
        self.with_files(move |files| files.resume(len))
    }

    fn write(&mut self, write: Write) -> Pending<'_, ()> {
        Box::pin(async move {
            if matches!(write, Write::Begin { .. }) {
                self.open_next().await?;
            }
            let work = move |files: &mut Files| match write {
                Write::Begin { first, bytes } => files.begin(Segment::name(first), &bytes),
                Write::Append(bytes) => files.append(&bytes),
                Write::Forget { before } => {
                    files.take_out(&Segment::name(before), |file| std::fs::remove_file(file))
                }
            };
            self.with_files(work).await
        })
    }

    fn begins_atomically(&self) -> bool {
        true
    }

    fn release(&mut self) {
        drop(self.files.lock().take());
    }

    fn quarantine(&mut self, before: Lsn) -> Pending<'_, ()> {
        self.with_files(move |files| {
            let quarantine = files.make_quarantine()?;
            let keep = |file: &Path| {
                let name = file.file_name().unwrap_or_default();
                std::fs::rename(file, quarantine.join(name))
            };
            files.take_out(&Segment::name(before), keep)?;
            sync(open_directory(&quarantine)?.as_ref())
        })
    }
}

/// An open log. It opens the files that it needs in advance, so a process that runs out of file
/// descriptors can still write, begin one segment and remove old ones.
#[derive(Debug)]
struct Files {
    directory: PathBuf,
    /// The directory itself, to make file names durable; `None` where the system does that.
    entries: Option<File>,
    /// Held as long as the log is used.
    lock: File,
    /// The names of all segments.
    names: BTreeSet<String>,
    /// The last segment, how much of it is written, and up to where it was last filled with zeros.
    last: Option<(File, u64, u64)>,
    /// A moving average of the lengths of batches.
    batch_bytes: usize,
    /// The file that is opened in advance for the next segment.
    next: Option<File>,
}

impl Drop for Files {
    /// A child process shares the lock between its fork and its exec, so closing is not enough.
    fn drop(&mut self) {
        let _closed_anyway = self.lock.unlock();
    }
}

impl Files {
    fn open(directory: PathBuf) -> io::Result<Files> {
        let missing = Vec::from_iter(directory.ancestors().take_while(|it| !it.exists()));
        if !missing.is_empty()
            && let Ok(target) = directory.read_link()
        {
            let text = format!("it is a link to {}, which is missing", target.display());
            return Err(io::Error::other(text));
        }
        private::create_directory(&directory)?;
        for parent in missing.into_iter().filter_map(Path::parent) {
            sync(open_directory(parent)?.as_ref())?;
        }
        let lock = options().open(directory.join(LOCK_FILE));
        let lock = lock.map_err(in_file(LOCK_FILE))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => io::ErrorKind::ResourceBusy.into(),
            TryLockError::Error(error) => error,
        })?;
        // From here on, an error releases the lock.
        let mut files = Files {
            directory,
            entries: None,
            lock,
            names: BTreeSet::new(),
            last: None,
            batch_bytes: 0,
            next: None,
        };
        for entry in std::fs::read_dir(&files.directory)? {
            let name = entry?.file_name().into_string().unwrap_or_default();
            if Segment::parse_name(&name).is_some() {
                files.names.insert(name);
            }
        }
        files.entries = open_directory(&files.directory)?;
        Ok(files)
    }

    fn read(&self) -> io::Result<Vec<Segment>> {
        let mut all = Vec::new();
        for name in &self.names {
            let bytes = std::fs::read(self.directory.join(name)).map_err(in_file(name))?;
            let first = Segment::parse_name(name).unwrap_or_default();
            all.push(Segment { first, bytes });
        }
        Ok(all)
    }

    fn owner(&self) -> io::Result<Option<String>> {
        match std::fs::read(self.directory.join(OWNER_FILE)) {
            Ok(bytes) => match str::from_utf8(bytes.trim_ascii()) {
                Ok(name) if name.ends_with(".quorate") => Ok(Some(name.to_owned())),
                Ok(_) | Err(_) => Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!("{OWNER_FILE} is damaged: delete it if the log is this node's"),
                )),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn set_owner(&self, owner: &str) -> io::Result<()> {
        private::replace(&self.directory.join(OWNER_FILE), &format!("{owner}\n"))
    }

    fn resume(&mut self, len: u64) -> io::Result<()> {
        // A snapshot that has filled the disk may have left its beginning there.
        self.open_next()?;
        self.next.iter().try_for_each(|next| next.set_len(0))?;
        let Some(name) = self.names.last() else {
            return Err(io::Error::other("there is no segment to resume"));
        };
        let file = options().open(self.directory.join(name));
        let mut file = file.map_err(in_file(name))?;
        // After a failed sync the system counts its cached pages as written, though the disk lacks
        // them. A sync covers them again only when they are written again.
        let mut bytes = Vec::new();
        (&file).take(len).read_to_end(&mut bytes)?;
        file.set_len(len)?;
        file.rewind()?;
        file.write_all(&bytes)?;
        file.sync_all()?;
        sync(self.entries.as_ref())?;
        self.last = Some((file, len, len));
        Ok(())
    }

    /// Opens the file of the next segment, unless it is open.
    fn open_next(&mut self) -> io::Result<()> {
        if self.next.is_none() {
            let next = options().open(self.directory.join(NEXT_FILE));
            self.next = Some(next.map_err(in_file(NEXT_FILE))?);
        }
        Ok(())
    }

    fn begin(&mut self, name: String, bytes: &[u8]) -> io::Result<()> {
        let Some(file) = self.next.take() else {
            return Err(io::Error::other("there is no file for the next segment"));
        };
        file.set_len(0)?;
        self.last = Some((file, 0, 0));
        self.write_and_sync(bytes)?;
        self.check_paths(NEXT_FILE)?;
        std::fs::rename(self.directory.join(NEXT_FILE), self.directory.join(&name))?;
        self.names.insert(name);
        // The name must survive a crash as well as the bytes.
        sync(self.entries.as_ref())?;
        let _tried_again_when_needed = self.open_next();
        Ok(())
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_and_sync(bytes)?;
        self.check_paths(self.names.last().map_or(NEXT_FILE, String::as_str))
    }

    fn write_and_sync(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some((file, written, allocated)) = &mut self.last else {
            return Err(io::Error::other("there is no segment to write to"));
        };
        file.write_all(bytes)?;
        *written += bytes.len() as u64;
        self.batch_bytes = self.batch_bytes - self.batch_bytes / 8 + bytes.len() / 8;
        if *written > *allocated && self.batch_bytes < LONG_BATCH_BYTES {
            // Zeros after the records do not count as corruption; see `docs/wal.md`.
            *allocated = written.next_multiple_of(AHEAD_BYTES);
            let ahead = usize::try_from(*allocated - *written).map_err(io::Error::other)?;
            file.write_all(&ZEROS[..ahead % ZEROS.len()])?;
            (0..ahead / ZEROS.len()).try_for_each(|_| file.write_all(&ZEROS))?;
            file.seek(SeekFrom::Start(*written))?;
        }
        file.sync_data()
    }

    /// Fails if the paths no longer lead to the open directory and to the open segment, `name`. The
    /// next start would not find the data written here, and a new segment would damage its log.
    fn check_paths(&self, name: &str) -> io::Result<()> {
        if let (Some(entries), Some((segment, ..))) = (&self.entries, &self.last) {
            check_path(entries, &self.directory)?;
            check_path(segment, &self.directory.join(name))?;
        }
        Ok(())
    }

    fn take_out(
        &mut self,
        before: &str,
        mut out: impl FnMut(&Path) -> io::Result<()>,
    ) -> io::Result<()> {
        let kept = self.names.split_off(before);
        // The oldest first: a crash leaves no gap.
        for name in std::mem::replace(&mut self.names, kept) {
            out(&self.directory.join(name))?;
        }
        sync(self.entries.as_ref())
    }

    /// Creates a new directory for segments that are taken out of the log.
    fn make_quarantine(&self) -> io::Result<PathBuf> {
        let mut all = (1_u32..).map(|nth| self.directory.join(format!("{QUARANTINE_PREFIX}{nth}")));
        loop {
            let Some(quarantine) = all.next() else {
                return Err(io::ErrorKind::AlreadyExists.into());
            };
            if !quarantine.exists() {
                private::create_directory(&quarantine)?;
                return Ok(quarantine);
            }
        }
    }
}

/// Whether this is `ENFILE` or `EMFILE`, which have no `ErrorKind`.
fn lacks_descriptor(error: &io::Error) -> bool {
    cfg!(unix) && matches!(error.raw_os_error(), Some(23 | 24))
}

/// Adds the name of a file to an error, which otherwise names only the directory.
fn in_file(name: &str) -> impl FnOnce(io::Error) -> io::Error {
    // A write recognises a lack of descriptors by its code, and waits for one.
    move |error| match lacks_descriptor(&error) {
        true => error,
        false => io::Error::new(error.kind(), format!("{name}: {error}")),
    }
}

fn options() -> OpenOptions {
    let mut options = private::options();
    options.read(true).write(true).create(true).truncate(false);
    options
}

#[cfg(unix)]
fn open_directory(directory: &Path) -> io::Result<Option<File>> {
    let directory = if directory.as_os_str().is_empty() {
        Path::new(".")
    } else {
        directory
    };
    File::open(directory).map(Some)
}

/// Other systems order a file's name with its bytes by themselves, and do not open directories.
#[cfg(not(unix))]
fn open_directory(_directory: &Path) -> io::Result<Option<File>> {
    Ok(None)
}

/// Makes the names in a directory durable.
fn sync(directory: Option<&File>) -> io::Result<()> {
    directory.map_or(Ok(()), File::sync_all)
}

/// Fails if `path` leads to another file than `open`, or to none.
#[cfg(unix)]
fn check_path(open: &File, path: &Path) -> io::Result<()> {
    use std::os::unix::fs::MetadataExt as _;
    // Once the times of a file were read, Linux updates its inode at the next write. That makes a
    // sync take half as long again, so this asks only for the identity first.
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{AtFlags, CWD, Statx, StatxFlags, statx};
        let identity = |it: Statx| (it.stx_dev_major, it.stx_dev_minor, it.stx_ino);
        let ours = statx(open, "", AtFlags::EMPTY_PATH, StatxFlags::INO).map(identity);
        let found = statx(CWD, path, AtFlags::empty(), StatxFlags::INO).map(identity);
        if ours.is_ok() && ours == found {
            return Ok(());
        }
    }
    let ours = open.metadata()?;
    let is_gone = match path.metadata() {
        Ok(found) => (found.dev(), found.ino()) != (ours.dev(), ours.ino()),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    };
    match is_gone {
        true => Err(io::Error::other("the log was moved, replaced or deleted")),
        false => Ok(()),
    }
}

#[cfg(not(unix))]
fn check_path(_: &File, _: &Path) -> io::Result<()> {
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_can_be_opened_again_while_a_child_process_has_its_descriptors() {
        let directory = tempfile::tempdir().expect("a directory");
        let open = || Files::open(directory.path().join("data"));
        let files = open().expect("it is free");
        let _inherited = files.lock.try_clone().expect("a descriptor");
        assert!(open().is_err());
        drop(files);
        assert!(open().is_ok());
    }

    #[cfg(unix)]
    #[test]
    fn link_to_a_volume_that_is_not_mounted_is_named() {
        let directory = tempfile::tempdir().expect("a directory");
        let data = directory.path().join("data");
        std::os::unix::fs::symlink("volume/log", &data).expect("room");
        let error = Files::open(data).expect_err("it leads nowhere").to_string();
        assert!(error.contains("volume/log"), "{error}");
    }

    #[test]
    fn start_frees_the_space_of_a_failed_snapshot_and_names_an_unreadable_segment() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = |name: &str| directory.path().join(name);
        let open = || Files::open(directory.path().to_owned()).expect("it is free");
        std::fs::write(path(&Segment::name(Lsn(1))), b"one").expect("room");
        std::fs::write(path(NEXT_FILE), [1; 4096]).expect("room");
        open().resume(3).expect("room");
        assert_eq!(std::fs::read(path(NEXT_FILE)).expect("it is kept"), b"");

        let name = Segment::name(Lsn(2));
        std::fs::create_dir(path(&name)).expect("room");
        let error = open().read().expect_err("it is a directory").to_string();
        assert!(error.starts_with(&name), "{error}");
    }

    #[test]
    fn segment_is_allocated_ahead_only_while_batches_are_short_on_average() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut files = Files::open(directory.path().to_owned()).expect("it is free");
        files.open_next().expect("room");
        files.begin(Segment::name(Lsn(1)), b"").expect("room");
        let mut written = Vec::new();
        for (lens, is_ahead) in [([500_000, 100], false), ([100, 3000], true)] {
            for (byte, len) in (1..).zip(lens.repeat(6)) {
                files.append(&vec![byte; len]).expect("room");
                written.resize(written.len() + len, byte);
            }
            let segment = files.read().expect("it is readable").remove(0).bytes;
            let ahead = segment.strip_prefix(&*written).expect("all batches");
            assert_eq!(ahead.iter().max(), is_ahead.then_some(&0));
        }
    }

    #[test]
    #[cfg(unix)]
    fn write_fails_after_the_directory_was_moved_or_replaced() {
        let directory = tempfile::tempdir().expect("a directory");
        let data = directory.path().join("data");
        let mut files = Files::open(data.clone()).expect("it is free");
        files.open_next().expect("room");
        files.begin(Segment::name(Lsn(1)), b"one").expect("room");
        std::fs::rename(&data, directory.path().join("old")).expect("it moves");
        assert!(files.append(b"two").is_err());
        std::fs::create_dir(&data).expect("room");
        assert!(files.append(b"three").is_err());
    }

    #[test]
    #[cfg(unix)]
    fn write_fails_after_the_segment_was_moved_or_replaced() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut files = Files::open(directory.path().to_owned()).expect("it is free");
        files.open_next().expect("room");
        files.begin(Segment::name(Lsn(1)), b"one").expect("room");
        let [segment, old] = [&Segment::name(Lsn(1)), "old"].map(|it| directory.path().join(it));
        std::fs::rename(&segment, &old).expect("it moves");
        assert!(files.append(b"two").is_err());
        std::fs::copy(&old, &segment).expect("room");
        assert!(files.append(b"three").is_err());
    }
}
