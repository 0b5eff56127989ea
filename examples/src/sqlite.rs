//! A highly available SQLite: each node has the whole database in a file of its own. Statements
//! that change it go through the log of the cluster, queries are answered from the file.
//!
//! ```sh
//! cargo run -p quorate-examples --features sqlite --bin sqlite -- \
//!     127.0.0.1:7001 127.0.0.1:7002 n1.db
//! ```
//!
//! If you copy this file, bundle SQLite (`rusqlite` with the features `backup`, `bundled` and
//! `hooks`). An older version may let `DEFAULT (random())` pass, and the copies then differ.
//!
//! Three things are not checked:
//! * Every node runs each statement to its end, however long that takes.
//! * After a row with the rowid 9223372036854775807, SQLite numbers rows at random, so the copies
//!   differ.
//! * A new column named `true` or `false` corrupts an index that uses that word, and a later change
//!   of the table halts every node.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_tokio::id::LogIndex;
use quorate_tokio::sql::SQLITE_VOLATILE;
use quorate_tokio::{ClusterNetworkManager, Entry, StateMachine, StateOnDisk};
use rusqlite::Connection;
use rusqlite::backup::Backup;
use rusqlite::config::DbConfig::{
    SQLITE_DBCONFIG_DEFENSIVE, SQLITE_DBCONFIG_DQS_DDL, SQLITE_DBCONFIG_ENABLE_FKEY,
};
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::{ErrorCode, Statement};
use tokio::io::{AsyncBufReadExt, BufReader, stdin};

/// The table that records how much of the log the database holds.
const OWN_TABLE: &str = "quorate";

/// A panic may have left the transaction incomplete, so all later calls panic, too.
const BROKEN: &str = "an earlier call has failed";

/// A database that is equal on every node.
pub(crate) struct Sqlite {
    /// Always in a transaction, which ends when the log says so.
    database: Mutex<Connection>,
    /// The statements in it.
    uncommitted: Vec<String>,
    file: PathBuf,
}

fn failed(error: rusqlite::Error) -> io::Error {
    io::Error::other(error)
}

/// Removes the snapshots of a database that a crash has left, such as `n1.db.copy7`.
fn remove_copies(file: &Path) -> io::Result<()> {
    for entry in fs::read_dir(file.parent().unwrap_or(file))? {
        let left = entry?.path();
        let number = left
            .extension()
            .and_then(|it| it.to_str()?.strip_prefix("copy"));
        if number.is_some_and(|it| it.parse::<u64>().is_ok())
            && left.file_stem() == file.file_name()
        {
            fs::remove_file(left)?;
        }
    }
    Ok(())
}

impl Sqlite {
    /// Opens the file, or begins an empty one.
    pub(crate) fn open(file: &Path) -> rusqlite::Result<Sqlite> {
        let database = Connection::open(file)?;
        // Otherwise a statement can corrupt SQLite's own tables, which would halt every node.
        database.set_db_config(SQLITE_DBCONFIG_DEFENSIVE, true)?;
        // So can an index on "name" that indexes a string until a column of that name is added.
        database.set_db_config(SQLITE_DBCONFIG_DQS_DDL, false)?;
        // A user's table may refer to ours. Its foreign key must not fail the insert below.
        database.set_db_config(SQLITE_DBCONFIG_ENABLE_FKEY, false)?;
        // Not every commit waits for the disk: the log replays the commits that a power failure
        // loses.
        database.execute_batch(
            "PRAGMA fullfsync = ON; PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;
             CREATE TABLE IF NOT EXISTS quorate (applied INTEGER NOT NULL);
             INSERT INTO quorate SELECT 0 WHERE NOT EXISTS (SELECT * FROM quorate);
             BEGIN",
        )?;
        database.set_db_config(SQLITE_DBCONFIG_ENABLE_FKEY, true)?;
        // SQLite keeps its journal beside the target of a symbolic link.
        let file = database.path().map_or(file, Path::new).to_owned();
        let _only_waste_space = remove_copies(&file);
        Ok(Sqlite {
            file,
            database: Mutex::new(database),
            uncommitted: Vec::new(),
        })
    }

    /// The rows of a query, each as text; `InvalidQuery` if it is a change.
    pub(crate) fn query(&self, sql: &str) -> rusqlite::Result<Vec<String>> {
        let mut database = self.database.lock().expect(BROKEN);
        let rows = select(&mut database, sql);
        // A query that runs out of memory or disk has SQLite undo the transaction.
        if database.is_autocommit() {
            redo(&mut database, &self.uncommitted);
        }
        rows
    }

    /// The path of a snapshot while it is written or read. Files left by a crash are removed, since
    /// SQLite would replay an old journal over the new file.
    fn free_file(&self, name: &str) -> io::Result<PathBuf> {
        let beside = |suffix| {
            let mut path = self.file.clone().into_os_string();
            path.push(format!(".{name}{suffix}"));
            PathBuf::from(path)
        };
        for left in ["", "-journal", "-wal", "-shm"].map(beside) {
            if left.exists() {
                fs::remove_file(left)?;
            }
        }
        Ok(beside(""))
    }

    fn restore_from(&mut self, file: &Path, snapshot: &mut dyn Read) -> io::Result<()> {
        io::copy(snapshot, &mut File::create(file)?)?;
        let copy = Connection::open(file).map_err(failed)?;
        let database = own(&mut self.database);
        database.execute_batch("ROLLBACK").map_err(failed)?;
        copy_all(&copy, database)?;
        database.execute_batch("BEGIN").map_err(failed)?;
        self.uncommitted.clear();
        Ok(())
    }

    fn number(&self, sql: &str) -> io::Result<u64> {
        let database = self.database.lock().expect(BROKEN);
        let number: i64 = database
            .query_row(sql, [], |row| row.get(0))
            .map_err(failed)?;
        u64::try_from(number).map_err(io::Error::other)
    }
}

/// The database as of one commit. It is copied when it is first read: commands continue meanwhile.
struct Snapshot {
    /// Sees nothing that is committed later.
    view: Option<Connection>,
    file: PathBuf,
    copy: Option<File>,
}

impl Read for Snapshot {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(view) = self.view.take() {
            let mut copy = Connection::open(&self.file).map_err(failed)?;
            copy_all(&view, &mut copy)?;
            drop(copy);
            self.copy = Some(File::open(&self.file)?);
            fs::remove_file(&self.file)?;
        }
        let copy = self.copy.as_mut();
        copy.map_or_else(|| Err(io::ErrorKind::NotFound.into()), |it| it.read(buffer))
    }
}

/// A copy that has failed may have filled the disk.
impl Drop for Snapshot {
    fn drop(&mut self) {
        for suffix in ["", "-journal"] {
            let _none_is_left = fs::remove_file(format!("{}{suffix}", self.file.display()));
        }
    }
}

/// Whether a statement leaves the transaction and the settings of the connection as they are.
fn is_within(action: AuthAction<'_>) -> bool {
    !matches!(
        action,
        AuthAction::Transaction { .. }
            | AuthAction::Savepoint { .. }
            | AuthAction::Attach { .. }
            | AuthAction::Detach { .. }
            | AuthAction::Pragma { .. }
    )
}

/// Whether a query changes nothing. Reading `pragma_optimize` runs `ANALYZE`.
fn only_reads(action: AuthAction<'_>) -> bool {
    let analyzes = matches!(action, AuthAction::Read { table_name, .. }
        if table_name.eq_ignore_ascii_case("pragma_optimize"));
    !analyzes && is_within(action)
}

/// Whether a table differs from node to node. `pragma_database_list`, for one, names the file.
fn is_of_this_node(table: &str) -> bool {
    let table = table.to_lowercase();
    table == OWN_TABLE || table == "dbstat" || table.starts_with("pragma_")
}

/// Whether a change has the same result on every node, and leaves the log's own table alone.
#[expect(clippy::wildcard_enum_match_arm, reason = "there are forty")]
fn is_the_same_everywhere(action: AuthAction<'_>) -> bool {
    let is_equal = match action {
        AuthAction::Function { function_name } => {
            !SQLITE_VOLATILE.contains(&function_name.to_lowercase().as_str())
        }
        AuthAction::Read { table_name, .. }
        | AuthAction::Insert { table_name }
        | AuthAction::Update { table_name, .. }
        | AuthAction::Delete { table_name }
        | AuthAction::DropTable { table_name }
        | AuthAction::AlterTable { table_name, .. }
        | AuthAction::CreateIndex { table_name, .. }
        | AuthAction::CreateTrigger { table_name, .. } => !is_of_this_node(table_name),
        // What a full-text index writes depends on when a node commits, and a wrong statement on
        // one fails like a damaged disk.
        AuthAction::CreateVtable { .. } => false,
        // It may never end, and would run again after each restart.
        AuthAction::Recursive => false,
        // A node reads changed statistics only when it restarts, and then scans in another order.
        AuthAction::Analyze { .. } => false,
        _ => true,
    };
    is_equal && is_within(action)
}

/// Whether a statement creates something temporary, which a node loses when it restarts.
fn is_temporary(context: &AuthContext<'_>) -> bool {
    let AuthAction::Insert { table_name } = context.action else {
        return false;
    };
    table_name == "sqlite_temp_master" || context.database_name == Some("temp")
}

/// Prepares a statement that does only what `may` allows.
fn prepare<'a>(
    database: &'a mut Connection,
    sql: &str,
    may: fn(AuthAction<'_>) -> bool,
) -> rusqlite::Result<Statement<'a>> {
    let is_allowed = move |it: &AuthContext<'_>| may(it.action) && !is_temporary(it);
    let judge = move |context: AuthContext<'_>| match is_allowed(&context) {
        true => Authorization::Allow,
        false => Authorization::Deny,
    };
    database.authorizer(Some(judge))?;
    let judged = database.prepare(sql).map(drop);
    database.authorizer(None::<fn(AuthContext<'_>) -> Authorization>)?;
    judged?;
    database.prepare(sql)
}

fn own(database: &mut Mutex<Connection>) -> &mut Connection {
    database.get_mut().expect(BROKEN)
}

fn select(database: &mut Connection, sql: &str) -> rusqlite::Result<Vec<String>> {
    let mut statement = prepare(database, sql, only_reads)?;
    // `COMMIT` counts as reading, too.
    if !statement.readonly() || statement.column_count() == 0 {
        return Err(rusqlite::Error::InvalidQuery);
    }
    let columns = statement.column_count();
    let row = |row: &rusqlite::Row<'_>| {
        let value = |column| Ok(format!("{:?}", row.get_ref(column)?));
        let values: rusqlite::Result<Vec<String>> = (0..columns).map(value).collect();
        Ok(values?.join(" | "))
    };
    statement.query_map([], row)?.collect()
}

/// Restarts the transaction that SQLite has rolled back, and repeats its statements.
fn redo(database: &mut Connection, uncommitted: &[String]) {
    let _or_halts_later = database.execute_batch("BEGIN");
    for earlier in uncommitted {
        let _as_before = execute(database, earlier);
        assert!(
            !database.is_autocommit(),
            "SQLite undoes it again and again"
        );
    }
}

/// Executes a user's statement, and returns how many rows it has changed.
fn execute(database: &mut Connection, sql: &str) -> rusqlite::Result<u64> {
    // `changes` would report an earlier statement after one that changes no rows.
    let before = database.total_changes();
    let done = prepare(database, sql, is_the_same_everywhere).and_then(|mut statement| {
        if statement.column_count() > 0 {
            // `RETURNING`: the rows have nowhere to go.
            return Err(rusqlite::Error::ExecuteReturnedResults);
        }
        statement.execute([])
    });
    if let Some(code) = done
        .as_ref()
        .err()
        .and_then(rusqlite::Error::sqlite_error_code)
    {
        // Other nodes have applied it. The state halts here, and a restart continues from the last
        // commit.
        assert!(!is_local(code), "the database fails here: {code:?}");
    }
    done.map(|_| database.total_changes() - before)
}

/// Whether a failure is one of this machine, and not of the statement.
fn is_local(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::DiskFull
            | ErrorCode::SystemIoFailure
            | ErrorCode::OutOfMemory
            | ErrorCode::CannotOpen
            | ErrorCode::DatabaseBusy
            | ErrorCode::DatabaseLocked
            | ErrorCode::DatabaseCorrupt
            | ErrorCode::ReadOnly
    )
}

impl StateMachine for Sqlite {
    type Command = String;
    type Reply = Result<u64, String>;

    /// The number of changed rows, or why there are none.
    fn apply(&mut self, entry: Entry<String>) -> Self::Reply {
        let sql = entry.command;
        // `INSERT OR ROLLBACK` would end the transaction, and take other statements with it. A
        // foreign key that is `INITIALLY DEFERRED` could fail at its end.
        let text = sql.to_uppercase();
        if text.contains("ROLLBACK") || text.contains("INITIALLY") && text.contains("DEFERRED") {
            return Err("the log alone ends transactions".into());
        }
        // At the last number SQLite reports a full disk, which would halt every node.
        if text.contains("AUTOINCREMENT") {
            return Err("AUTOINCREMENT is not supported; INTEGER PRIMARY KEY numbers rows".into());
        }
        // The authorizer does not see a table of which a join reads only the shared columns.
        let words = || text.split(|it: char| !it.is_alphanumeric() && it != '_');
        let has = |word| words().any(|it| it == word);
        if has("FROM") && (has("USING") || has("NATURAL")) && words().any(is_of_this_node) {
            return Err("that table differs from node to node".into());
        }
        let database = own(&mut self.database);
        let done = execute(database, &sql);
        // A row that is too large has SQLite undo the whole transaction, with earlier statements.
        if database.is_autocommit() {
            redo(database, &self.uncommitted);
        } else {
            self.uncommitted.push(sql);
        }
        done.map_err(|error| error.to_string())
    }
}

impl StateOnDisk for Sqlite {
    fn applied(&self) -> io::Result<LogIndex> {
        self.number("SELECT applied FROM quorate").map(LogIndex)
    }

    fn commit(&mut self, applied: LogIndex) -> io::Result<()> {
        let database = own(&mut self.database);
        let applied = i64::try_from(applied.0).map_err(io::Error::other)?;
        // A user's table may refer to this one. Its foreign key must not fail the update.
        let check_keys = |on| database.set_db_config(SQLITE_DBCONFIG_ENABLE_FKEY, on);
        check_keys(false).map_err(failed)?;
        let noted = database.execute("UPDATE quorate SET applied = ?1", [applied]);
        check_keys(true).map_err(failed)?;
        noted.map_err(failed)?;
        database.execute_batch("COMMIT; BEGIN").map_err(failed)?;
        self.uncommitted.clear();
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        // Committed data is in the WAL file until SQLite has checkpointed it durably into the
        // database.
        let mut journal = self.file.clone().into_os_string();
        journal.push("-wal");
        File::options().append(true).open(journal)?.sync_all()
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.number("PRAGMA page_count")? * self.number("PRAGMA page_size")?)
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let view = Connection::open(&self.file).map_err(failed)?;
        let begun = view.execute_batch("BEGIN; SELECT applied FROM quorate");
        begun.map_err(failed)?;
        let name = format!("copy{}", COUNT.fetch_add(1, Ordering::Relaxed));
        Ok(Box::new(Snapshot {
            view: Some(view),
            file: self.free_file(&name)?,
            copy: None,
        }))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()> {
        let file = self.free_file("snapshot")?;
        let restored = self.restore_from(&file, snapshot);
        // Remove the file even after a failure, perhaps because the disk is full.
        self.free_file("snapshot")?;
        restored
    }
}

fn copy_all(from: &Connection, to: &mut Connection) -> io::Result<()> {
    let backup = Backup::new(from, to).map_err(failed)?;
    let done = backup.run_to_completion(1000, Duration::ZERO, None);
    done.map_err(failed)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let usage = "usage: sqlite LISTEN SEED FILE";
    let argument = |nth| std::env::args().nth(nth).ok_or(usage);
    let (listen, seed) = (argument(1)?.parse()?, argument(2)?.parse()?);
    let manager = ClusterNetworkManager::new(listen).await?;
    manager.start().await?;
    if let Err(error) = manager.join_cluster(vec![seed]).await {
        eprintln!("{error}"); // It keeps trying: after an outage, it may be the first one back.
    }
    let database = Sqlite::open(Path::new(&argument(3)?))?;
    let database = manager.replicated_on_disk("sqlite", database).await?;

    let mut lines = BufReader::new(stdin()).lines();
    while let Some(sql) = lines.next_line().await? {
        // `read` would also see writes that other nodes have just acknowledged, at the cost of a
        // round trip.
        match database.read_local(|it| it.query(&sql))? {
            Ok(rows) => rows.iter().for_each(|row| println!("{row}")),
            Err(rusqlite::Error::InvalidQuery) => match database.apply(sql).await? {
                Ok(changed) => println!("{changed} rows changed"),
                Err(error) => println!("{error}"),
            },
            Err(error) => println!("{error}"),
        }
    }
    Ok(())
}
