//! The copies of tables that this node has, as a participant in transactions.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_tokio::{NodeId, Participant, Payload, TransactionId, Vote};
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};

use crate::Failure;
use crate::protocol::{LOCKED, Part, SqlError, decode};
use crate::table::Table;

/// How long a transaction waits for each of its tables.
const LOCK_WAIT: Duration = Duration::from_secs(2);
/// The pause after a rollback that has failed, as on a full disk.
const ROLL_BACK_AGAIN: Duration = Duration::from_secs(1);

type Tables = BTreeMap<u64, Arc<Table>>;

/// Clones share the copies.
#[derive(Clone)]
pub(crate) struct Copies {
    me: NodeId,
    directory: Arc<Path>,
    /// Never locked during I/O: tasks that waited for it would delay the node's heartbeats.
    tables: Arc<Mutex<Tables>>,
    /// Locked while the files of a table are created or removed.
    files: Arc<Mutex<()>>,
}

impl Copies {
    /// Opens the copies in the directory.
    pub(crate) fn open(me: NodeId, directory: &Path) -> Result<Copies, Failure> {
        fs::create_dir_all(directory)?;
        let copies = Copies {
            me,
            directory: directory.into(),
            tables: Arc::default(),
            files: Arc::default(),
        };
        for entry in fs::read_dir(directory)? {
            let name = entry?.file_name();
            let id = name.to_str().and_then(|name| name.strip_suffix(".db"));
            let id = id.and_then(|id| id.parse().ok());
            id.map(|id| copies.get_or_begin(id)).transpose()?;
        }
        // If one table has committed a transaction, commit it in the other tables too: the log need
        // not know of a transaction that only this node took part in.
        let tables = copies.tables().clone();
        for table in tables.values() {
            let (Some(transaction), Some(part)) = (table.holder(), table.prepared()?) else {
                continue;
            };
            let mut others = tables.values();
            if others.any(|it| it.has_done(part.id).unwrap_or(false)) {
                table.finish(transaction, true)?;
            }
        }
        Ok(copies)
    }

    fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn file(&self, table: u64, extension: &str) -> PathBuf {
        self.directory.join(format!("{table}.{extension}"))
    }

    pub(crate) fn get(&self, table: u64) -> Result<Arc<Table>, SqlError> {
        let table = self.tables().get(&table).cloned();
        table.ok_or_else(|| SqlError::elsewhere("this node has no copy of the table"))
    }

    /// The copy of a table; an empty one if there was none.
    pub(crate) fn get_or_begin(&self, table: u64) -> Result<Arc<Table>, SqlError> {
        block_in_place(|| {
            let _files = self.files.lock();
            if let Ok(known) = self.get(table) {
                return Ok(known);
            }
            let new = Arc::new(Table::open(&self.file(table, "db"))?);
            self.tables().insert(table, new.clone());
            Ok(new)
        })
    }

    /// Takes over the file of another node's copy.
    pub(crate) fn adopt(&self, table: u64, bytes: &[u8]) -> Result<(), SqlError> {
        let file = self.file(table, "adopted");
        block_in_place(|| fs::write(&file, bytes))
            .map_err(|error| SqlError::new("58030", error))?;
        self.get_or_begin(table)?.restore(&file)?;
        block_in_place(|| fs::remove_file(file)).map_err(|error| SqlError::new("58030", error))
    }

    /// Removes the copy of a dropped table.
    pub(crate) fn remove(&self, table: u64) {
        block_in_place(|| {
            let _files = self.files.lock();
            let removed = self.tables().remove(&table);
            // Closing the database syncs it.
            drop(removed);
            for extension in ["db", "db-wal", "db-shm"] {
                // Some of these files may not exist, and leftovers do no harm.
                let _ = fs::remove_file(self.file(table, extension));
            }
        });
    }

    async fn try_prepare(
        &self,
        transaction: TransactionId,
        operations: &[Payload],
    ) -> Result<Vote, SqlError> {
        let mut vote = Vote::ReadOnly;
        for operation in operations {
            let part: Part = decode(operation)?;
            let table = self.get(part.table)?;
            // The tables that it has locked stay locked meanwhile, even if it is aborted.
            let locked = timeout(LOCK_WAIT, table.lock(transaction)).await;
            locked.unwrap_or_else(|_| Err(SqlError::new(LOCKED, "it is locked for long")))?;
            if table.prepare(self.me, transaction, &part)? {
                vote = Vote::Yes;
            }
        }
        if vote == Vote::ReadOnly {
            self.finish(transaction, false)?;
        }
        Ok(vote)
    }

    fn finish(&self, transaction: TransactionId, commits: bool) -> Result<(), SqlError> {
        let mut locked: Vec<Arc<Table>> = self.tables().values().cloned().collect();
        locked.retain(|table| table.holder() == Some(transaction));
        let mut locked = locked.iter();
        locked.try_for_each(|table| table.finish(transaction, commits))
    }
}

impl Participant for Copies {
    async fn prepare(&self, transaction: TransactionId, operations: Vec<Payload>) -> Vote {
        let why = match self.try_prepare(transaction, &operations).await {
            Ok(vote) => return vote,
            Err(error) => error.to_string(),
        };
        // No `abort` follows this vote, so nothing else would unlock the tables.
        while let Err(error) = self.finish(transaction, false) {
            eprintln!("{}: cannot roll back {transaction}: {error}", self.me);
            sleep(ROLL_BACK_AGAIN).await;
        }
        Vote::No { why }
    }

    async fn commit(&self, transaction: TransactionId) -> Result<(), String> {
        self.finish(transaction, true).map_err(|error| {
            // The table stays locked until a later try works, so the operator must learn why.
            eprintln!("{}: cannot commit {transaction}: {error}", self.me);
            error.to_string()
        })
    }

    async fn abort(&self, transaction: TransactionId) -> Result<(), String> {
        self.finish(transaction, false).map_err(|it| it.to_string())
    }

    async fn in_doubt(&self) -> Vec<TransactionId> {
        let tables = self.tables();
        tables.values().filter_map(|table| table.holder()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use quorate_tokio::id::Epoch;

    use super::*;
    use crate::protocol::encode;

    #[tokio::test(flavor = "multi_thread")]
    async fn no_vote_waits_until_a_failed_rollback_has_unlocked_the_table() {
        let directory = tempfile::tempdir().unwrap();
        let copies = Copies::open(NodeId(2), directory.path()).unwrap();
        let table = copies.get_or_begin(1).unwrap();
        let disk = rusqlite::Connection::open(copies.file(1, "db")).unwrap();
        let fill = "CREATE TRIGGER fails BEFORE DELETE ON minisql_prepared
                    BEGIN SELECT RAISE(ABORT, 'the disk is full'); END";
        disk.execute_batch(fill).unwrap();
        let (epoch, number) = (Epoch(1), 1);
        let part = |table| Part {
            table,
            copies: vec![NodeId(1), NodeId(2)],
            owner: NodeId(1),
            epoch,
            id: 1,
            steps: Vec::new(),
        };
        // This node has no copy of the second table.
        let parts = [1, 2].map(|table| encode(&part(table)).into());
        let mut vote = pin!(copies.prepare(TransactionId { epoch, number }, parts.into()));
        assert!(timeout(Duration::ZERO, &mut vote).await.is_err());
        disk.execute_batch("DROP TRIGGER fails").unwrap();
        assert!(matches!(vote.await, Vote::No { .. }));
        assert_eq!(table.holder(), None);
    }
}
