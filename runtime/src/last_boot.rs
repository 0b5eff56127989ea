//! Refuses a log that is older than one with which this node has voted.
//!
//! Such a log lacks votes and entries, and cannot know that. So a file in the home directory, which
//! is often on another disk, names the last boot as a voter.
//!
//! Example: n3 starts in boot 20, before its volume is mounted. It is rebuilt in the empty
//! directory, votes again, and writes 20 to `n3.boot`. At its next start the volume is there, with
//! a log that ends in boot 10. That start fails.
//!
//! The file is a safeguard, and no part of the protocol: a node runs without it.

use std::io;
use std::path::{Path, PathBuf};

use quorate_core::durable::{Durable, recovery};
use quorate_core::id::{BootstrapId, CLOCK_BOOT_MAX, Generation, NodeId};

use crate::private;
use crate::runtime::Runtime;

/// The file of a node.
pub(crate) fn file_of(home: &Path, node: NodeId) -> PathBuf {
    home.join(format!("{node}.boot"))
}

/// Replaces the file. This blocks.
pub(crate) fn write(
    file: &Path,
    boot: u64,
    (id, generation): (BootstrapId, Generation),
) -> io::Result<()> {
    private::replace(file, &format!("{boot} {id} {generation}\n"))
}

/// Whether the error is that of a missing file, or of a home that is missing or not ours to use.
pub(crate) fn is_home_unusable(error: &io::Error) -> bool {
    use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied, ReadOnlyFilesystem};
    [
        NotFound,
        NotADirectory,
        PermissionDenied,
        ReadOnlyFilesystem,
    ]
    .contains(&error.kind())
}

/// The content of the file. The default stands for a missing one.
#[derive(Default)]
pub(crate) struct LastBoot {
    pub(crate) file: PathBuf,
    /// A new log begins after this, whatever the clock says.
    pub(crate) boot: u64,
    /// The bootstrap and the generation. Logs of other ones cannot be compared.
    origin: String,
}

impl LastBoot {
    /// Reads the file. A missing file or an unusable home gives the default.
    pub(crate) async fn read<S: Runtime>(runtime: &S, file: PathBuf) -> io::Result<LastBoot> {
        let path = file.clone();
        let bytes = match runtime.blocking(|| std::fs::read(path)).await.flatten() {
            Ok(bytes) => bytes,
            Err(error) if is_home_unusable(&error) => Vec::new(),
            Err(error) => return Err(error),
        };
        let parse = || {
            let (boot, origin) = str::from_utf8(&bytes).ok()?.trim_end().split_once(' ')?;
            let boot = boot.parse().ok().filter(|it| *it < CLOCK_BOOT_MAX)?;
            let origin = origin.to_owned();
            Some(LastBoot { file, boot, origin })
        };
        Ok(parse().unwrap_or_default())
    }

    /// Whether the node has voted with a newer log than this one. That includes an earlier rebuild,
    /// which would take its old demotion for a new one.
    pub(crate) fn outdates(&self, log: &Durable) -> bool {
        let origin = || {
            let state = log.state().ok()?;
            let id = state.bootstrap_id().or(log.bootstrap_id)?;
            Some(format!("{id} {}", recovery::generation(&state, &log.raft)))
        };
        log.boot < self.boot
            && (log.raft.rebuild.is_some() || origin().is_some_and(|it| it == self.origin))
    }
}
