//! Disaster recovery after a majority of the voters is permanently lost: examines the log of a
//! stopped node, and starts a new generation of the cluster from it. `docs/recovery.md` is the
//! runbook.

use std::time::{SystemTime, UNIX_EPOCH};

use quorate_core::durable::backup::Backup;
use quorate_core::durable::recovery;
use quorate_core::durable::segments::Loaded;
use quorate_core::id::{
    BootstrapId, ClusterId, Generation, LogIndex, Lsn, MachineName, NodeId, Term,
};
use quorate_core::voters::Voters;

use crate::disk::{self, Disk, DiskError, boot_by_clock};
use crate::holder::Name;
use crate::last_boot::LastBoot;

/// A summary of a stopped node's log, for disaster recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Survivor {
    /// The node that owns the log.
    pub node: NodeId,
    /// The cluster of that node.
    pub cluster: ClusterId,
    /// The bootstrap that began its log; `None` if the node has never applied an entry.
    pub bootstrap_id: Option<BootstrapId>,
    /// The generation of the cluster that its log belongs to.
    pub generation: Generation,
    /// The term of its last entry.
    pub term: Term,
    /// The index of its last entry.
    pub index: LogIndex,
    /// The voters as of that entry.
    pub voters: Voters,
    /// Whether the node is configured as a witness. The log does not record that. Of two survivors
    /// with equal [`progress`](Self::progress), recover the one that is not a witness.
    pub is_witness: bool,
    /// The bytes after its last intact record, which a recovery cuts off. After a crash they were
    /// never acknowledged. In an incomplete copy they may have been.
    pub torn: usize,
    /// The states on disk that its snapshot only refers to. The log cannot build them again, so a
    /// recovery needs their files.
    pub kept_apart: Vec<MachineName>,
}

impl Survivor {
    /// Returns a key that orders survivors by how advanced their logs are. The one with the
    /// greatest key has everything that any of them has acknowledged.
    #[must_use]
    pub fn progress(&self) -> (Generation, Term, LogIndex) {
        (self.generation, self.term, self.index)
    }
}

/// Returns a number above every earlier epoch, including lost ones. An epoch is a generation plus a
/// log index, and a cluster writes less than one entry per microsecond, so the Unix time in
/// microseconds qualifies. If the clock is behind the last generation, this adds 2^40, which
/// exceeds the length of any log.
fn next_generation(last: Generation, now: SystemTime) -> Generation {
    let since = now.duration_since(UNIX_EPOCH);
    let micros = since.map_or(0, |it| u64::try_from(it.as_micros()).unwrap_or(0));
    Generation(match micros > last.0 {
        true => micros,
        false => last.0.saturating_add(1 << 40),
    })
}

/// The files of a node that does not run.
pub(crate) struct StoppedNode {
    pub(crate) name: Name,
    pub(crate) log: Box<dyn Disk>,
    pub(crate) is_witness: bool,
    pub(crate) last_boot: LastBoot,
}

impl StoppedNode {
    /// Abandons the log. `token` identifies this rebuild.
    pub(crate) async fn rebuild(mut self, token: u64) -> Result<(), DiskError> {
        disk::rebuild(self.log.as_mut(), &self.name, token, &self.last_boot).await
    }

    /// Reads the log, and changes nothing.
    pub(crate) async fn examine(mut self) -> Result<Survivor, DiskError> {
        let loaded = disk::read(self.log.as_mut(), &self.name).await?;
        self.survivor(&loaded)
    }

    /// Makes the node the only voter of a new generation, with everything that its log holds.
    pub(crate) async fn recover(mut self) -> Result<Survivor, DiskError> {
        let loaded = disk::recover(self.log.as_mut(), &self.name).await?;
        let survivor = self.survivor(&loaded)?;
        let generation = next_generation(survivor.generation, SystemTime::now());
        let writes = recovery::recover(&loaded, self.name.node, generation);
        disk::write(self.log.as_mut(), writes).await?;
        Ok(survivor)
    }

    /// Starts a new generation from a backup, on a node without a log.
    pub(crate) async fn restore(mut self, backup: &Backup) -> Result<(), DiskError> {
        let (log, name) = (self.log.as_mut(), &self.name);
        if disk::read(log, name).await?.last != Lsn(0) {
            return Err(DiskError::InTheWay { file: log.name() });
        }
        let state = quorate_core::durable::read(&backup.snapshot);
        let state = state.map_err(|error| DiskError::Unreadable {
            file: log.name(),
            error,
        })?;
        if state.state.removed().contains_key(&name.node) {
            return Err(DiskError::Removed { node: name.node });
        }
        let generation = next_generation(state.state.generation(), SystemTime::now());
        disk::recover(log, name).await?;
        let writes = recovery::restore(&backup.snapshot, boot_by_clock(), name.node, generation);
        disk::write(log, writes).await
    }

    fn survivor(&self, loaded: &Loaded) -> Result<Survivor, DiskError> {
        let durable = &loaded.durable;
        if self.last_boot.outdates(durable) {
            let file = self.last_boot.file.clone();
            return Err(DiskError::Outdated { file });
        }
        let (file, raft) = (self.log.name(), &durable.raft);
        let state = match durable.state() {
            Ok(state) => state,
            Err(error) => return Err(DiskError::Unreadable { file, error }),
        };
        let (term, index) = raft.last();
        if raft.rebuild.is_some() || index == LogIndex(0) {
            return Err(DiskError::Incomplete { file });
        }
        Ok(Survivor {
            node: self.name.node,
            cluster: self.name.cluster.clone(),
            bootstrap_id: state.bootstrap_id().or(durable.bootstrap_id),
            generation: recovery::generation(&state, raft),
            term,
            index,
            voters: raft.voters(),
            is_witness: self.is_witness,
            torn: loaded.torn,
            kept_apart: recovery::states_kept_apart(raft),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn generation_exceeds_lost_epochs_although_the_clock_is_not_set() {
        let (day, last) = (Duration::from_hours(24), Generation(86_400_000_000));
        let lost_epoch = last.0 + 1_000_000_000;
        for now in [UNIX_EPOCH - day, UNIX_EPOCH, UNIX_EPOCH + 2 * day] {
            assert!(next_generation(last, now).0 > lost_epoch, "{now:?}");
        }
    }
}
