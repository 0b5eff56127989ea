//! One copy of a table: a SQLite file that also stores the epochs of its owners, the prepared
//! transaction, and the ids of completed requests.
//!
//! Copies are equal because each runs the same statements in the same order. So a transaction locks
//! the table at every copy, from before its vote until it has ended there.

use std::fs;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quorate_tokio::id::Epoch;
use quorate_tokio::sql::SQLITE_VOLATILE;
use quorate_tokio::{NodeId, TransactionId};
use rusqlite::backup::{Backup, Progress};
use rusqlite::config::DbConfig;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::limits::Limit;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, MAIN_DB, OptionalExtension, params};
use tokio::sync::watch;
use tokio::task::block_in_place;

use crate::protocol::{
    Answer, LOCKED, Part, SERIALIZATION, SqlError, Statement, Value, decode, encode,
};

/// Longest answer to a statement, in bytes.
const ANSWER_BYTES_MAX: usize = 512 << 10;
/// Longest value or row, in bytes. SQLite's own limit would let one statement fill the memory.
const VALUE_BYTES_MAX: i32 = 1 << 20;
/// How long statements may run before they are decided. It is less than `database::ASK`, after
/// which the other copy would be asked the same.
const RUN_MAX: Duration = Duration::from_secs(2);
/// Transactions that a table remembers. A transaction is retried for a minute at most.
const DONE_MAX: u32 = 10_000;

/// Older than every transaction: it waits for all of them, and none waits for it.
const ELDEST: TransactionId = TransactionId {
    epoch: Epoch(0),
    number: 0,
};

pub(crate) struct Table {
    database: Mutex<Connection>,
    /// The transaction that has it locked.
    holder: watch::Sender<Option<TransactionId>>,
    /// Under which epoch this node owns the table, and which nodes have copies.
    owned: Mutex<Option<(Epoch, Vec<NodeId>)>>,
}

/// No transaction is under way in the table until this is dropped.
pub(crate) struct Quiet<'a>(&'a Table);

impl Drop for Quiet<'_> {
    fn drop(&mut self) {
        self.0.unlock(ELDEST);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Table {
    /// Opens a copy, or creates an empty one. A prepared transaction keeps it locked.
    pub(crate) fn open(file: &Path) -> Result<Table, SqlError> {
        let database = restricted(Connection::open(file)?)?;
        // On macOS, a plain `fsync` leaves the data in the cache of the disk.
        database.execute_batch(
            "PRAGMA fullfsync = ON; PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;
             CREATE TABLE IF NOT EXISTS minisql_epoch (seen INTEGER NOT NULL);
             INSERT INTO minisql_epoch SELECT 0 WHERE NOT EXISTS (SELECT * FROM minisql_epoch);
             CREATE TABLE IF NOT EXISTS minisql_prepared (id TEXT PRIMARY KEY, part BLOB NOT NULL);
             CREATE TABLE IF NOT EXISTS minisql_done (id INTEGER UNIQUE);",
        )?;
        // Do not treat a quoted name as a string when there is no such column.
        database.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DML, false)?;
        let find = "SELECT id FROM minisql_prepared";
        let prepared = database.query_row(find, [], |row| row.get::<_, String>(0));
        let prepared = prepared.optional()?.and_then(|id| id.parse().ok());
        Ok(Table {
            database: Mutex::new(database),
            holder: watch::Sender::new(prepared),
            owned: Mutex::default(),
        })
    }

    /// Creates the table, replacing any remains from an owner that died while creating it.
    pub(crate) fn create(&self, name: &str, sql: &str) -> Result<(), SqlError> {
        let create = format!("DROP TABLE IF EXISTS \"{name}\"; {sql}");
        self.atomically(|database| Ok(database.execute_batch(&create)?))
    }

    /// Whether a transaction took effect here, by the id that its attempts share.
    pub(crate) fn has_done(&self, id: i64) -> Result<bool, SqlError> {
        let database = lock(&self.database);
        let find = "SELECT 1 FROM minisql_done WHERE id = ?1";
        Ok(database.prepare(find)?.exists([id])?)
    }

    /// The transaction that is prepared here and not finished.
    pub(crate) fn prepared(&self) -> Result<Option<Part>, SqlError> {
        let find = "SELECT part FROM minisql_prepared";
        let part = lock(&self.database).query_row(find, [], |row| row.get::<_, Vec<u8>>(0));
        part.optional()?.map(|part| decode(&part)).transpose()
    }

    pub(crate) fn holder(&self) -> Option<TransactionId> {
        *self.holder.borrow()
    }

    /// Locks the table for a transaction. An older transaction waits for a younger one, and a
    /// younger one fails: so no deadlock can form, across all tables and nodes (wait-die).
    pub(crate) async fn lock(&self, by: TransactionId) -> Result<(), SqlError> {
        let mut changes = self.holder.subscribe();
        loop {
            self.holder.send_if_modified(|holder| {
                let is_free = holder.is_none();
                holder.get_or_insert(by);
                is_free
            });
            match *changes.borrow_and_update() {
                Some(holder) if holder == by => return Ok(()),
                Some(holder) if holder < by => {
                    return Err(SqlError::new(LOCKED, "another transaction has it locked"));
                }
                Some(_) => {}
                // It was unlocked just now, and no change may follow.
                None => continue,
            }
            let _never_closed = changes.changed().await;
        }
    }

    fn unlock(&self, by: TransactionId) {
        let is_its = |holder: &mut Option<_>| holder.take_if(|it| *it == by).is_some();
        self.holder.send_if_modified(is_its);
    }

    /// Waits until no transaction is under way, and lets none begin.
    pub(crate) async fn quiet(&self) -> Result<Quiet<'_>, SqlError> {
        self.lock(ELDEST).await?;
        Ok(Quiet(self))
    }

    /// Waits for the transaction that is under way, if one is. Every write acknowledged before the
    /// call is then in this copy, since it was prepared here.
    pub(crate) async fn settled(&self) {
        let mut holder = self.holder.subscribe();
        let now = *holder.borrow_and_update();
        if now.is_some_and(|it| it != ELDEST) {
            let _never_closed = holder.wait_for(|it| *it != now).await;
        }
    }

    /// Records that this node owns the table, or with `None` that it no longer does.
    pub(crate) fn own(&self, owned: Option<(Epoch, Vec<NodeId>)>) {
        *lock(&self.owned) = owned;
    }

    /// From now on this copy accepts nothing from owners before `epoch`.
    pub(crate) fn fence(&self, epoch: Epoch) -> Result<(), SqlError> {
        self.atomically(|database| see(database, epoch))
    }

    /// Returns the result of the last statement, and rolls all of them back. Runs none if other
    /// statements hold the table beyond `until`.
    pub(crate) fn look(
        &self,
        statements: &[Statement],
        until: Instant,
    ) -> Result<Answer, SqlError> {
        let work = |database: &Connection| {
            if Instant::now() >= until {
                return Err(SqlError::elsewhere("the table is busy"));
            }
            let transaction = database.unchecked_transaction()?;
            let mut statements = statements.iter();
            let run = |_, statement| run(&transaction, statement);
            statements.try_fold(Answer::default(), run)
        };
        block_in_place(|| limited(&mut lock(&self.database), work))
    }

    /// Runs a transaction on trial, and stores its statements. Returns false if an earlier attempt
    /// has committed it already.
    pub(crate) fn prepare(
        &self,
        me: NodeId,
        transaction: TransactionId,
        part: &Part,
    ) -> Result<bool, SqlError> {
        // Only the owner knows for certain which nodes have copies, and they all must take part.
        let owned = Some((part.epoch, part.copies.clone()));
        if part.owner == me && *lock(&self.owned) != owned {
            let why = "the table has another owner or other copies now";
            return Err(SqlError::elsewhere(why));
        }
        let work = |database: &Connection| {
            if self.holder() != Some(transaction) {
                return Err(SqlError::elsewhere("this copy was replaced just now"));
            }
            see(database, part.epoch)?;
            let find = "SELECT 1 FROM minisql_done WHERE id = ?1";
            if database.prepare(find)?.exists([part.id])? {
                return Ok(false);
            }
            database.execute_batch("SAVEPOINT trial")?;
            run_all(database, part)?;
            database.execute_batch("ROLLBACK TO trial; RELEASE trial")?;
            let keep = "INSERT OR REPLACE INTO minisql_prepared VALUES (?1, ?2)";
            database.execute(keep, params![transaction.to_string(), encode(part)])?;
            Ok(true)
        };
        block_in_place(|| limited(&mut lock(&self.database), |it| commit(it, work)))
    }

    /// Ends a transaction that has the table locked. Its statements give the same results as on
    /// trial, because nothing else was changed since.
    pub(crate) fn finish(&self, transaction: TransactionId, commits: bool) -> Result<(), SqlError> {
        self.atomically(|database| {
            let take = "DELETE FROM minisql_prepared WHERE id = ?1 RETURNING part";
            let id = transaction.to_string();
            let part = database.query_row(take, [id], |row| row.get::<_, Vec<u8>>(0));
            if let (Some(part), true) = (part.optional()?, commits) {
                let part: Part = decode(&part)?;
                run_all(database, &part)?;
                database.execute("INSERT INTO minisql_done VALUES (?1)", [part.id])?;
                let forget = "DELETE FROM minisql_done WHERE rowid <= ?1 - ?2";
                database.execute(forget, [database.last_insert_rowid(), DONE_MAX.into()])?;
            }
            Ok(())
        })?;
        self.unlock(transaction);
        Ok(())
    }

    /// The contents of this copy as a database file. The caller keeps the table quiet.
    ///
    /// Only SQLite may open the file in use: closing any descriptor of it ends all of this
    /// process's locks on it, and the next program that reads it would delete its log.
    pub(crate) fn bytes(&self) -> Result<Vec<u8>, SqlError> {
        block_in_place(|| {
            let database = lock(&self.database);
            let file = format!("{}-sent", database.path().unwrap_or_default());
            let _none_was_left = fs::remove_file(&file);
            let copied = database.backup(MAIN_DB, &file, None::<fn(Progress)>);
            let bytes = fs::read(&file);
            let _none_was_made = fs::remove_file(&file);
            copied?;
            bytes.map_err(|error| SqlError::new("58030", error))
        })
    }

    /// Restores from the file of another copy, taken while that copy was quiet.
    pub(crate) fn restore(&self, from: &Path) -> Result<(), SqlError> {
        block_in_place(|| {
            let source = Connection::open(from)?;
            let mut database = lock(&self.database);
            Backup::new(&source, &mut database)?.run_to_completion(1000, Duration::ZERO, None)?;
            self.holder.send_replace(None);
            Ok(())
        })
    }

    fn atomically<T>(
        &self,
        work: impl FnOnce(&Connection) -> Result<T, SqlError>,
    ) -> Result<T, SqlError> {
        block_in_place(|| commit(&lock(&self.database), work))
    }
}

fn commit<T>(
    database: &Connection,
    work: impl FnOnce(&Connection) -> Result<T, SqlError>,
) -> Result<T, SqlError> {
    // Dropped without a commit, it is rolled back.
    let transaction = database.unchecked_transaction()?;
    let done = work(&transaction)?;
    transaction.commit()?;
    Ok(done)
}

/// Interrupts `work` after [`RUN_MAX`]. Not for committed transactions: each copy must complete
/// those.
fn limited<T>(
    database: &mut Connection,
    work: impl FnOnce(&Connection) -> Result<T, SqlError>,
) -> Result<T, SqlError> {
    let begun = Instant::now();
    database.progress_handler(10_000, Some(move || begun.elapsed() > RUN_MAX))?;
    let done = work(database);
    database.progress_handler(0, None::<fn() -> bool>)?;
    done
}

/// The fence: an owner that was replaced, and does not know it, changes nothing.
fn see(database: &Connection, epoch: Epoch) -> Result<(), SqlError> {
    let epoch = i64::try_from(epoch.0).unwrap_or(i64::MAX);
    let see = "UPDATE minisql_epoch SET seen = ?1 WHERE seen <= ?1";
    match database.execute(see, [epoch])? {
        0 => Err(SqlError::elsewhere("the table has another owner now")),
        _ => Ok(()),
    }
}

/// Runs the statements of a transaction, if the client would still see the same.
fn run_all(database: &Connection, part: &Part) -> Result<(), SqlError> {
    for (statement, seen) in &part.steps {
        if run(database, statement)? != *seen {
            let message = "another transaction has changed what this one has seen; try it again";
            return Err(SqlError::new(SERIALIZATION, message));
        }
    }
    Ok(())
}

/// Runs one statement in an empty database.
pub(crate) fn run_alone(statement: &Statement) -> Result<Answer, SqlError> {
    let mut database = restricted(Connection::open_in_memory()?)?;
    block_in_place(|| limited(&mut database, |it| run(it, statement)))
}

/// Creates a table in an empty database, and checks that it can take rows there.
#[expect(clippy::wildcard_enum_match_arm, reason = "there are forty")]
pub(crate) fn try_table(sql: &str) -> Result<(), SqlError> {
    // The analyser misses the function in `DEFAULT (CURRENT_DATE)` if the column has no type.
    let without_volatile = |context: AuthContext<'_>| match context.action {
        AuthAction::Function {
            function_name: name,
        } if SQLITE_VOLATILE.contains(&name.to_lowercase().as_str()) => Authorization::Deny,
        _ => authorize(context),
    };
    let work = |database: &Connection| {
        database.execute(sql, [])?;
        let find = "SELECT format('INSERT INTO \"%w\" DEFAULT VALUES', name) FROM sqlite_schema";
        let insert: String = database.query_row(find, [], |row| row.get(0))?;
        // This fails if a foreign key names another table, which is in another file.
        Ok(database.prepare(&insert).map(drop)?)
    };
    let mut database = restricted(Connection::open_in_memory()?)?;
    database.authorizer(Some(without_volatile))?;
    block_in_place(|| limited(&mut database, work))
}

/// Sets a connection up for the statements of clients.
pub(crate) fn restricted(mut database: Connection) -> Result<Connection, SqlError> {
    database.authorizer(Some(authorize))?;
    database.set_limit(Limit::SQLITE_LIMIT_LENGTH, VALUE_BYTES_MAX)?;
    database.execute_batch("PRAGMA case_sensitive_like = ON")?;
    // For the whole process. A short query can take exponential memory to prepare.
    database.execute_batch("PRAGMA hard_heap_limit = 536870912")?;
    Ok(database)
}

/// Whether SQLite describes the file in this table, as in `pragma_database_list()`. Such a table
/// differs from copy to copy.
pub(crate) fn is_local(table: &str) -> bool {
    let name = table.to_lowercase();
    name.starts_with("pragma_") || name == "dbstat"
}

/// Refuses local tables, and `fts3_tokenizer`, which returns and accepts pointers.
fn authorize(context: AuthContext<'_>) -> Authorization {
    if let AuthAction::Function { function_name } = context.action
        && function_name.eq_ignore_ascii_case("fts3_tokenizer")
    {
        return Authorization::Deny;
    }
    if let AuthAction::Read { table_name, .. } | AuthAction::CreateTable { table_name } =
        context.action
        && is_local(table_name)
    {
        return Authorization::Deny;
    }
    Authorization::Allow
}

/// Runs one statement.
fn run(database: &Connection, statement: &Statement) -> Result<Answer, SqlError> {
    let mut prepared = database.prepare(&statement.sql)?;
    for index in 1..=prepared.parameter_count() {
        let name = prepared.parameter_name(index).unwrap_or_default();
        let number = name.strip_prefix('$').unwrap_or_default();
        let number = number.parse::<usize>().ok();
        let value = number.and_then(|it| statement.parameters.get(it.checked_sub(1)?));
        let value =
            value.ok_or_else(|| SqlError::new("42P02", format!("`{name}` has no value")))?;
        prepared.raw_bind_parameter(index, ValueRef::from(value))?;
    }
    let mut answer = Answer {
        columns: columns(&prepared),
        ..Answer::default()
    };
    let (before, mut bytes) = (database.total_changes(), 0);
    let mut rows = prepared.raw_query();
    while let Some(row) = rows.next()? {
        let mut values = Vec::new();
        for column in 0..answer.columns.len() {
            let value = Value::from(row.get_ref(column)?);
            bytes += encode(&value).len();
            if bytes > ANSWER_BYTES_MAX {
                let why = format!("the answer has more than {ANSWER_BYTES_MAX} bytes: use LIMIT");
                return Err(SqlError::new("54000", why));
            }
            values.push(value);
        }
        answer.rows.push(values);
    }
    drop(rows);
    // The total includes cascades, and `changes` is that of an earlier statement after a query.
    if database.total_changes() > before {
        answer.changed = database.changes();
    }
    Ok(answer)
}

/// The columns that a statement returns, with their declared types.
pub(crate) fn columns(prepared: &rusqlite::Statement<'_>) -> Vec<(String, Option<String>)> {
    let column = |it: rusqlite::Column<'_>| (it.name().into(), it.decl_type().map(str::to_owned));
    prepared.columns().map(column).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts to `end`.
    fn count(end: u64) -> Statement {
        let numbers = format!("SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {end}");
        Statement {
            sql: format!("WITH RECURSIVE n(i) AS ({numbers}) SELECT count(*) FROM n"),
            parameters: Vec::new(),
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn endless_statement_is_interrupted_and_the_table_goes_on() {
        let check = |error: SqlError| {
            assert_eq!(error.code, "57014");
            assert!(!error.is_transient());
        };
        let endless = count(1 << 60);
        check(run_alone(&endless).unwrap_err());
        let directory = tempfile::tempdir().unwrap();
        let table = Table::open(&directory.path().join("1.db")).unwrap();
        let look = |until| table.look(std::slice::from_ref(&endless), until);
        check(look(Instant::now() + RUN_MAX).unwrap_err());
        assert!(
            look(Instant::now()).unwrap_err().is_transient(),
            "nobody waits"
        );
        let part = Part {
            table: 1,
            copies: vec![NodeId(1), NodeId(2)],
            owner: NodeId(1),
            epoch: Epoch(1),
            id: 1,
            steps: vec![(endless, Answer::default())],
        };
        table.lock(ELDEST).await.unwrap();
        check(table.prepare(NodeId(2), ELDEST, &part).unwrap_err());
        // `finish` runs like this, and the limit that has just passed must not hold for it.
        let answer = table.atomically(|it| run(it, &count(10_000))).unwrap();
        assert_eq!(answer.rows, [[Value::Integer(10_000)]]);
    }

    #[test]
    fn huge_value_is_refused_before_it_is_made() {
        let length = |bytes| {
            let sql = format!("SELECT length(zeroblob({bytes}))");
            let parameters = Vec::new();
            run_alone(&Statement { sql, parameters })
        };
        assert!(length(VALUE_BYTES_MAX).is_ok());
        assert!(!length(VALUE_BYTES_MAX + 1).unwrap_err().is_transient());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn what_differs_between_copies_cannot_be_read() {
        let directory = tempfile::tempdir().unwrap();
        let table = Table::open(&directory.path().join("1.db")).unwrap();
        table.create("t", "CREATE TABLE t (a)").unwrap();
        let look = |from: &str| {
            let (sql, parameters) = (format!("INSERT INTO t SELECT {from}"), Vec::new());
            table.look(&[Statement { sql, parameters }], Instant::now() + RUN_MAX)
        };
        look("value FROM json_each('[1]')").unwrap();
        for from in [
            "file FROM PRAGMA_database_list()",
            "unused FROM dbstat()",
            "FTS3_tokenizer('simple')",
        ] {
            assert!(!look(from).unwrap_err().is_transient(), "{from}");
        }
    }

    #[test]
    fn count_of_changed_rows_leaves_out_cascades() {
        let database = Connection::open_in_memory().unwrap();
        let changed = [
            "CREATE TABLE t (a INTEGER PRIMARY KEY, b REFERENCES t ON DELETE CASCADE)",
            "INSERT INTO t VALUES (1, NULL), (2, 1), (3, 1)",
            "DELETE FROM t WHERE a = 1",
            "SELECT * FROM t",
        ]
        .map(|sql| {
            let (sql, parameters) = (sql.into(), Vec::new());
            run(&database, &Statement { sql, parameters })
                .unwrap()
                .changed
        });
        assert_eq!(changed, [0, 3, 1, 0]);
    }

    #[test]
    fn commits_ask_for_a_full_fsync() {
        let directory = tempfile::tempdir().unwrap();
        let table = Table::open(&directory.path().join("1.db")).unwrap();
        let is_on = lock(&table.database).pragma_query_value(None, "fullfsync", |row| row.get(0));
        assert_eq!(is_on, Ok(true));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn file_that_is_sent_has_all_commits_while_another_program_reads() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("1.db");
        let table = Table::open(&file).unwrap();
        let reader = Connection::open(&file).unwrap();
        reader
            .execute_batch("BEGIN; SELECT * FROM minisql_epoch")
            .unwrap();
        table.create("t", "CREATE TABLE t (a)").unwrap();
        let sent = directory.path().join("sent");
        fs::write(&sent, table.bytes().unwrap()).unwrap();
        let other = Table::open(&directory.path().join("2.db")).unwrap();
        other.restore(&sent).unwrap();
        lock(&other.database).execute_batch("DROP TABLE t").unwrap();
    }
}
