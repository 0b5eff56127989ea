//! The session of one client: its transaction, and the state that survives the node it is connected
//! to.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_tokio::Error;
use serde::{Deserialize, Serialize};
use sqlparser::ast::{
    CloseCursor, Expr, FetchDirection, Ident, ObjectType, Reset, Set, Statement as Parsed,
};
use tokio::time::{Instant, timeout_at};

use crate::catalog::Change;
use crate::database::Database;
use crate::dialect::{parse, translate_keys};
use crate::protocol::{
    Answer, Ask, SERIALIZATION, SqlError, Statement, Step, Value, decode, encode,
};
use crate::table::{run_alone, try_table};

/// No further statement of a text runs once its answers, which wait in memory, have this size.
const ANSWERS_BYTES_MAX: usize = 16 << 20;

pub(crate) struct Session {
    database: Arc<Database>,
    /// Opened when there is something to save.
    saved: Option<quorate_tokio::Session>,
    state: State,
    /// The state as it was last saved or resumed.
    confirmed: State,
    transaction: Option<Transaction>,
}

/// The state that another node resumes when this one dies.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct State {
    settings: BTreeMap<String, String>,
    /// Prepared statements, by name.
    prepared: BTreeMap<String, String>,
    /// Queries, and how many of their rows were fetched.
    cursors: BTreeMap<String, (String, u64)>,
}

/// A transaction that the client has begun. Nothing is changed before its end.
#[derive(Default)]
struct Transaction {
    /// By table.
    steps: BTreeMap<String, Vec<Step>>,
    has_failed: bool,
}

/// The outcome of a statement.
pub(crate) enum Done {
    Rows(Answer),
    /// The command, and how many rows it has changed if it changes rows.
    Command(String, Option<u64>),
    Began,
    Ended(&'static str),
}

impl Session {
    pub(crate) fn new(database: Arc<Database>) -> Session {
        Session {
            database,
            saved: None,
            state: State::default(),
            confirmed: State::default(),
            transaction: None,
        }
    }

    pub(crate) fn is_in_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    /// Records that the client received an error.
    pub(crate) fn fail(&mut self) {
        if let Some(transaction) = &mut self.transaction {
            transaction.has_failed = true;
        }
    }

    /// Executes the statements of a text. Those between two transaction boundaries are atomic,
    /// unless the text creates or drops tables.
    pub(crate) async fn execute_all(
        &mut self,
        sql: &str,
        parameters: &[Value],
    ) -> Result<Vec<Done>, SqlError> {
        let is_catalog = sql.starts_with("SELECT") && sql.contains("FROM pg_catalog.");
        if is_catalog && sql.ends_with("LIMIT 1000") {
            // psql sends this query for tab completion, and there is no such catalog.
            return Ok(vec![Done::Rows(Answer::default())]);
        }
        let statements = parse(sql)?;
        let are_grouped = statements.len() > 1 && !statements.iter().any(changes_tables);
        let (mut all, mut is_implicit, mut bytes) = (Vec::new(), false, 0);
        for statement in statements {
            if are_grouped && self.transaction.is_none() {
                (self.transaction, is_implicit) = (Some(Transaction::default()), true);
            }
            is_implicit &= !matches!(statement, Parsed::StartTransaction { .. });
            let done = match bytes > ANSWERS_BYTES_MAX {
                true => Err(SqlError::new(
                    "54000",
                    "the answers to this text are too long",
                )),
                false => self.execute(statement, parameters.to_vec()).await,
            };
            if let Ok(Done::Rows(answer)) = &done {
                // A row takes the room of at least four values, however short they are.
                let values = answer.rows.len() * answer.columns.len().max(4);
                bytes += encode(answer).len() + values * size_of::<Value>();
            }
            if is_implicit && done.is_err() {
                self.transaction = None;
            }
            all.push(done?);
        }
        if is_implicit {
            self.commit().await?;
        }
        Ok(all)
    }

    /// Executes one statement.
    async fn execute(&mut self, parsed: Parsed, parameters: Vec<Value>) -> Result<Done, SqlError> {
        let ends = matches!(parsed, Parsed::Commit { .. } | Parsed::Rollback { .. });
        if self.transaction.as_ref().is_some_and(|it| it.has_failed) && !ends {
            let message = "the transaction has failed: end it with ROLLBACK";
            return Err(SqlError::new("25P02", message));
        }
        let done = self.dispatch(parsed, parameters).await;
        if done.is_err() {
            self.fail();
        }
        done
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the grammar has hundreds")]
    async fn dispatch(&mut self, parsed: Parsed, parameters: Vec<Value>) -> Result<Done, SqlError> {
        let command = |name: &str| Ok(Done::Command(name.to_owned(), None));
        if changes_tables(&parsed) && self.transaction.is_some() {
            let message = "tables are created and dropped outside of transactions";
            return Err(SqlError::new("25001", message));
        }
        match parsed {
            Parsed::AlterTable { .. } => Err(SqlError::unsupported("ALTER TABLE")),
            Parsed::StartTransaction { .. } => {
                self.transaction.get_or_insert_default();
                Ok(Done::Began)
            }
            Parsed::Commit { chain: true, .. } | Parsed::Rollback { chain: true, .. } => {
                Err(SqlError::unsupported("AND CHAIN"))
            }
            Parsed::Commit { .. } => self.commit().await,
            Parsed::Rollback {
                savepoint: Some(_), ..
            } => Err(SqlError::unsupported("savepoints")),
            Parsed::Rollback { .. } => {
                self.transaction = None;
                Ok(Done::Ended("ROLLBACK"))
            }
            Parsed::CreateTable(mut create) => {
                translate_keys(&mut create)?;
                let may_exist = create.if_not_exists;
                let sql = Parsed::CreateTable(create).to_string();
                check_table(&sql)?;
                let (name, _) = self.database.table_of(&sql)?.unwrap_or_default();
                match self.change_catalog(Change::Create { name, sql }).await {
                    Err(error) if may_exist && error.code == "42P07" => {}
                    created => created?,
                }
                command("CREATE TABLE")
            }
            Parsed::Drop {
                object_type: ObjectType::Table,
                if_exists,
                ..
            } => {
                let table = self.database.table_of(&parsed.to_string())?;
                let (name, _) = table.unwrap_or_default();
                match self.change_catalog(Change::Drop { name }).await {
                    Err(error) if if_exists && error.code == "42P01" => {}
                    dropped => dropped?,
                }
                command("DROP TABLE")
            }
            Parsed::ShowTables { .. } => {
                self.database.placement(self.until()).await.map(Done::Rows)
            }
            Parsed::ShowVariable { variable } => self.show(&name_of(&variable)).await,
            Parsed::Execute {
                name: Some(name),
                parameters,
                ..
            } => {
                let name = name.to_string();
                let sql = self.state.prepared.get(&name);
                let parsed = parse(sql.ok_or_else(|| unnamed(&name))?)?.pop();
                let parsed = parsed.ok_or_else(|| unnamed(&name))?;
                let values = constants(&parameters)?;
                Box::pin(self.dispatch(parsed, values)).await
            }
            Parsed::Fetch {
                name, direction, ..
            } => self.fetch(&name.value, direction).await,
            Parsed::Set(Set::SingleAssignment {
                variable, values, ..
            }) => {
                let value: Vec<String> = values.iter().map(Expr::to_string).collect();
                let value = value.join(", ").trim_matches('\'').to_owned();
                match variable.to_string() {
                    name if name == "session_id" => self.resume(&value).await?,
                    name => drop(self.state.settings.insert(name, value)),
                }
                self.save("SET").await
            }
            // Drivers and their pools send these by themselves.
            Parsed::Set(Set::SetTransaction { .. } | Set::SetTimeZone { .. }) => command("SET"),
            Parsed::Query(it)
                if it
                    .to_string()
                    .starts_with("SELECT pg_advisory_unlock_all() AS") =>
            {
                command("SELECT")
            }
            Parsed::UNLISTEN { .. } => command("UNLISTEN"),
            Parsed::Reset(it) => {
                match it.reset {
                    Reset::ALL => self.state.settings.clear(),
                    Reset::ConfigurationParameter(name) => {
                        self.state.settings.remove(&name.to_string());
                    }
                    Reset::SessionAuthorization => {}
                }
                self.save("RESET").await
            }
            Parsed::Discard { .. } => {
                self.state = State::default();
                self.save("DISCARD ALL").await
            }
            Parsed::Prepare {
                name, statement, ..
            } if is_about_rows(&statement) => {
                let sql = statement.to_string();
                self.state.prepared.insert(name.value, sql);
                self.save("PREPARE").await
            }
            Parsed::Deallocate { name, .. } => {
                match name.to_string().eq_ignore_ascii_case("ALL") {
                    true => self.state.prepared.clear(),
                    false => drop(self.state.prepared.remove(&name.value)),
                }
                self.save("DEALLOCATE").await
            }
            Parsed::Declare { stmts, .. } => {
                for declared in stmts {
                    let query = declared.for_query.map(|query| query.to_string());
                    let query = query.ok_or_else(|| SqlError::unsupported("only cursors"))?;
                    let cursors = declared.names.into_iter();
                    let cursors = cursors.map(|name| (name.value, (query.clone(), 0)));
                    self.state.cursors.extend(cursors);
                }
                self.save("DECLARE CURSOR").await
            }
            Parsed::Close { cursor } => {
                match cursor {
                    CloseCursor::All => self.state.cursors.clear(),
                    CloseCursor::Specific { name } => drop(self.state.cursors.remove(&name.value)),
                }
                self.save("CLOSE CURSOR").await
            }
            other => {
                let mut done = self.run(other.to_string(), parameters).await?;
                if let Done::Rows(Answer { columns, .. }) = &mut done
                    && columns.iter().any(|(_, kind)| kind.is_none())
                    && let Ok((_, described)) = self.database.describe_parsed(Some(other))
                {
                    for ((_, kind), (_, computed)) in columns.iter_mut().zip(described) {
                        *kind = kind.take().or(computed);
                    }
                }
                Ok(done)
            }
        }
    }

    // Tables.

    fn until(&self) -> Instant {
        let timeout = self.state.settings.get("statement_timeout");
        let timeout = timeout.and_then(|it| it.trim_end_matches("ms").trim().parse().ok());
        // In PostgreSQL 0 means no limit; here it selects the default.
        let timeout = timeout.filter(|it| *it > 0);
        Instant::now() + Duration::from_millis(timeout.unwrap_or(30_000).clamp(1, 60_000))
    }

    async fn run(&mut self, sql: String, parameters: Vec<Value>) -> Result<Done, SqlError> {
        let (table, verb) = (self.database.table_of(&sql)?, sql.split(' ').next());
        let verb = verb.unwrap_or_default().to_uppercase();
        let statement = Statement { sql, parameters };
        let answer = match table {
            None => run_alone(&statement)?,
            Some((table, is_change)) => self.run_at(table, is_change, &statement).await?,
        };
        Ok(match answer.columns.is_empty() {
            true => Done::Command(verb, Some(answer.changed)),
            false => Done::Rows(answer),
        })
    }

    /// Asks a copy of the table. A change is made at the end of the transaction, if the copies
    /// would answer the same then. Outside of one, that is at once.
    async fn run_at(
        &mut self,
        table: String,
        is_change: bool,
        statement: &Statement,
    ) -> Result<Answer, SqlError> {
        let (sql, until) = (&statement.sql, self.until());
        let steps = self.transaction.as_ref().map(|it| it.steps.get(&table));
        let earlier = steps.flatten().into_iter().flatten().map(|(it, _)| it);
        let look = Ask::Look {
            table: table.clone(),
            statements: earlier.chain([statement]).cloned().collect(),
        };
        loop {
            let answer = self.database.route(&table, sql, &look, until).await?;
            if sql.starts_with("EXPLAIN") {
                // It changes nothing, and its answer differs from copy to copy.
                return Ok(answer);
            }
            let step = (statement.clone(), answer.clone());
            if let Some(transaction) = &mut self.transaction {
                transaction.steps.entry(table).or_default().push(step);
            } else if is_change {
                let steps = BTreeMap::from([(table.clone(), vec![step])]);
                match self.database.commit(&steps, until).await {
                    Err(error) if error.code == SERIALIZATION => continue,
                    ended => ended?,
                }
            }
            return Ok(answer);
        }
    }

    async fn commit(&mut self) -> Result<Done, SqlError> {
        match self.transaction.take() {
            Some(transaction) if transaction.has_failed => return Ok(Done::Ended("ROLLBACK")),
            Some(transaction) if !transaction.steps.is_empty() => {
                let (steps, until) = (&transaction.steps, self.until());
                self.database.commit(steps, until).await?;
            }
            Some(_) | None => {}
        }
        Ok(Done::Ended("COMMIT"))
    }

    async fn change_catalog(&self, change: Change) -> Result<(), SqlError> {
        match timeout_at(self.until(), self.database.catalog.apply(change)).await {
            Ok(Ok(changed)) => changed,
            Ok(Err(error)) if !error.may_have_happened() => Err(SqlError::elsewhere(error)),
            Ok(Err(_)) | Err(_) => Err(SqlError::late_change(&"the cluster has not confirmed it")),
        }
    }

    /// The next rows of a cursor. Its position is saved before the client gets them.
    #[expect(clippy::wildcard_enum_match_arm, reason = "all others go elsewhere")]
    async fn fetch(&mut self, name: &str, direction: FetchDirection) -> Result<Done, SqlError> {
        let limit = match direction {
            FetchDirection::Count { limit } => limit.to_string(),
            FetchDirection::Forward { limit: Some(limit) } => limit.to_string(),
            FetchDirection::Next | FetchDirection::Forward { limit: None } => "1".into(),
            FetchDirection::All | FetchDirection::ForwardAll => "-1".into(),
            _ => return Err(SqlError::unsupported("cursors go forward only")),
        };
        let cursor = self.state.cursors.get(name).ok_or_else(|| unnamed(name))?;
        let (query, at) = cursor.clone();
        let page = format!("SELECT * FROM ({query}) AS page LIMIT {limit} OFFSET {at}");
        let done = self.run(page, Vec::new()).await?;
        if let Done::Rows(answer) = &done {
            let next = (query, at + answer.rows.len() as u64);
            self.state.cursors.insert(name.to_owned(), next);
            self.save("FETCH").await?;
        }
        Ok(done)
    }

    // The state that survives the node.

    async fn saved(&mut self) -> Result<&mut quorate_tokio::Session, SqlError> {
        if self.saved.is_none() {
            let sessions = self.database.manager.sessions();
            let opened = in_time(self.until(), sessions.open()).await?;
            self.saved = Some(opened.map_err(lost)?);
        }
        let saved = self.saved.as_mut();
        saved.ok_or_else(|| unreachable!("it was just opened"))
    }

    /// Two nodes have the new state when this returns, and only then does the client get its reply.
    /// A change that cannot be saved is undone.
    async fn save(&mut self, command: &str) -> Result<Done, SqlError> {
        let saved = self.try_save().await;
        match saved {
            Ok(()) => self.confirmed = self.state.clone(),
            Err(_) => self.state = self.confirmed.clone(),
        }
        saved.map(|()| Done::Command(command.to_owned(), None))
    }

    async fn try_save(&mut self) -> Result<(), SqlError> {
        if self.saved.is_none() && self.state == State::default() {
            return Ok(());
        }
        let (state, until) = (encode(&self.state), self.until());
        loop {
            let saved = self.saved().await?;
            let next = saved.next_sequence();
            match in_time(until, saved.save(next, state.clone(), [])).await {
                // It has expired, or both of its nodes have died. The state is still here.
                Ok(Err(Error::SessionLost { .. })) => self.saved = None,
                Ok(done) => return done.map_err(lost),
                Err(late) => {
                    // Its sequence number is in doubt, so the next change opens another session.
                    self.saved = None;
                    return Err(late);
                }
            }
        }
    }

    /// Resumes a session from another node, or from this one.
    async fn resume(&mut self, id: &str) -> Result<(), SqlError> {
        let id = id.parse().map_err(|error| SqlError::new("22023", error))?;
        let sessions = self.database.manager.sessions();
        let saved = in_time(self.until(), sessions.resume(id)).await?;
        let saved = saved.map_err(lost)?;
        if !saved.state().is_empty() {
            self.state = decode(saved.state())?;
            self.confirmed = self.state.clone();
        }
        self.saved = Some(saved);
        Ok(())
    }

    async fn show(&mut self, name: &str) -> Result<Done, SqlError> {
        let value = match name.to_lowercase().as_str() {
            "session_id" => {
                // A session that replaces a lost one is empty.
                if self.saved.is_none() {
                    self.try_save().await?;
                }
                Some(self.saved().await?.id().to_string())
            }
            // Drivers look for a node that accepts writes, and every node does.
            "transaction_read_only" => Some("off".to_owned()),
            "transaction isolation level" | "transaction_isolation" => Some("serializable".into()),
            name => self.state.settings.get(name).cloned(),
        };
        let value = value.ok_or_else(|| SqlError::new("42704", format!("`{name}` is not set")))?;
        Ok(Done::Rows(Answer {
            columns: vec![(name.to_owned(), None)],
            rows: vec![vec![Value::Text(value)]],
            changed: 0,
        }))
    }
}

/// Limits a call of a session, which has no timeout of its own. It gets at least a second, so that
/// a short `statement_timeout` can be set.
async fn in_time<T>(until: Instant, call: impl Future<Output = T>) -> Result<T, SqlError> {
    let until = until.max(Instant::now() + Duration::from_secs(1));
    let done = timeout_at(until, call).await;
    done.map_err(|_| SqlError::new("08007", "the nodes of the session do not answer"))
}

/// The name of the variable in a `SHOW`.
pub(crate) fn name_of(variable: &[Ident]) -> String {
    let words: Vec<&str> = variable.iter().map(|word| word.value.as_str()).collect();
    words.join(" ")
}

pub(crate) fn is_about_rows(statement: &Parsed) -> bool {
    matches!(
        statement,
        Parsed::Query(_) | Parsed::Insert(_) | Parsed::Update { .. } | Parsed::Delete(_)
    )
}

fn changes_tables(statement: &Parsed) -> bool {
    matches!(statement, Parsed::CreateTable(_) | Parsed::Drop { .. })
}

/// Whether the copies can keep a table. `sql` is as the parser prints it.
fn check_table(sql: &str) -> Result<(), SqlError> {
    // A trial never commits, so such a key would fail only after the log has decided. A pragma
    // could defer keys too, but `table_of` refuses all pragmas.
    if sql.contains("INITIALLY DEFERRED") {
        return Err(SqlError::unsupported("constraints cannot be deferred"));
    }
    // Each copy has tables of its own with this prefix. A table of such a name would replace one of
    // them, and a foreign key to one would fail its changes.
    if sql.to_lowercase().contains("minisql_") {
        return Err(SqlError::new("42939", "names with `minisql_` are reserved"));
    }
    try_table(sql)
}

/// The values of constant expressions.
fn constants(expressions: &[Expr]) -> Result<Vec<Value>, SqlError> {
    let constant = |expression: &Expr| {
        let (sql, parameters) = (format!("SELECT {expression}"), Vec::new());
        let statement = Statement { sql, parameters };
        let rows = run_alone(&statement)?.rows;
        Ok(rows.into_iter().flatten().next().unwrap_or(Value::Null))
    };
    expressions.iter().map(constant).collect()
}

fn unnamed(name: &str) -> SqlError {
    SqlError::new("26000", format!("there is no `{name}`"))
}

fn lost(error: Error) -> SqlError {
    SqlError::new("08003", error)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal_of_table(sql: &str) -> Option<String> {
        let sql = parse(sql).unwrap()[0].to_string();
        check_table(&sql).err().map(|error| error.code)
    }

    #[test]
    fn table_that_could_take_no_row_is_refused() {
        let columns = [
            "u int references users (id)",
            "a text, b int as (a like 'x') stored",
        ];
        for columns in columns {
            assert!(
                check_table(&format!("create table t ({columns})")).is_err(),
                "{columns}"
            );
        }
    }

    /// The parser takes these defaults for types.
    #[test]
    fn default_that_differs_between_copies_is_refused() {
        let table = |default| refusal_of_table(&format!("create table t (a default ({default}))"));
        assert_eq!(table("7"), None);
        assert!(table("CURRENT_TIMESTAMP").is_some());
    }

    #[test]
    fn deferred_foreign_key_is_refused() {
        for key in [" references t (a)", ", foreign key (b) references t (a)"] {
            let table = |when| format!("create table t (a int primary key, b int{key} {when})");
            let deferred = table("deferrable initially /* late */ deferred");
            assert_eq!(refusal_of_table(&deferred).as_deref(), Some("0A000"));
            assert_eq!(refusal_of_table(&table("deferrable")), None);
        }
    }

    #[test]
    fn table_cannot_replace_or_refer_to_those_of_minisql() {
        for table in [
            "minisql_prepared (a int)",
            "t (a int references MINISQL_epoch (seen))",
        ] {
            let refusal = refusal_of_table(&format!("create table {table}"));
            assert_eq!(refusal.as_deref(), Some("42939"), "{table}");
        }
    }
}
