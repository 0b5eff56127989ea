//! One node of the database: it answers other nodes, keeps the tables that it owns in two copies,
//! and routes each statement to a node that has its table.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use quorate_tokio::core::placement::CANDIDATE_PREFIX;
use quorate_tokio::id::{Epoch, RoleName};
use quorate_tokio::runtime::TokioRuntime;
use quorate_tokio::{
    Abort, Candidate, ClusterNetworkManager, Error, HeldRole, Incoming, Member, MessagePriority,
    NodeId, Placement, Replicated, TransactionOutcome,
};
use rusqlite::Connection;
use sqlparser::ast::Statement as Parsed;
use tokio::task::{JoinHandle, block_in_place};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::Failure;
use crate::catalog::{Catalog, Change, Table, no_table};
use crate::copies::Copies;
use crate::describe::{Column, Description, describe_in};
use crate::dialect::parse;
use crate::protocol::{Answer, Ask, Part, SqlError, Step, Value, decode, encode};
use crate::session::{is_about_rows, name_of};
use crate::table;

/// How many nodes have each table.
const COPIES: usize = 2;
/// The first attempt to copy a table must be this fast. Writes wait for it.
const COPY_BYTES_PER_MS: u64 = 10_000;
/// How long one node may take to answer before another one is tried.
const ASK: Duration = Duration::from_secs(3);
/// The longest pause before something is tried again.
const PAUSE_MAX_MS: u64 = 64;
/// The code with which a node reports that it has no file of a table.
const NO_FILE: &str = "58P01";

pub(crate) struct Database {
    pub(crate) manager: ClusterNetworkManager,
    pub(crate) catalog: Replicated<Catalog>,
    copies: Copies,
    /// The file that has arrived last for each table, after the number of its transfer.
    arrived: tokio::sync::Mutex<BTreeMap<u64, Vec<u8>>>,
}

impl Database {
    /// Begins to serve. The node must have joined its cluster.
    pub(crate) async fn start(
        manager: ClusterNetworkManager,
        copies: Copies,
    ) -> Result<Arc<Database>, Error> {
        let database = Arc::new(Database {
            catalog: manager.replicated("catalog").await?,
            manager,
            copies,
            arrived: Default::default(),
        });
        tokio::spawn(database.clone().answer_all());
        tokio::spawn(database.clone().receive_copies());
        tokio::spawn(database.clone().follow_catalog());
        Ok(database)
    }

    fn me(&self) -> NodeId {
        self.manager.me().node
    }

    // Requests from other nodes.

    async fn answer_all(self: Arc<Self>) {
        let messages = self.manager.messages();
        while let Some(Incoming { payload, reply, .. }) = messages.next().await {
            let database = self.clone();
            tokio::spawn(async move {
                let answer = match decode(&payload) {
                    Ok(ask) => database.answer(ask).await,
                    Err(error) => Err(error),
                };
                // A client that is gone has asked another node.
                let _ = reply.map(|reply| reply.send(encode(&answer)));
            });
        }
    }

    async fn answer(&self, ask: Ask) -> Result<Answer, SqlError> {
        match ask {
            Ask::Look { table, statements } => {
                // The sender asks again then, and abandoned requests must not pile up.
                let until = Instant::now() + ASK;
                // Everything acknowledged so far was prepared at all copies. A linearizable read of
                // the catalog confirms that this node still has a copy.
                let entry = self.catalog.read(|it| it.tables.get(&table).cloned()).await;
                let entry = entry.map_err(SqlError::elsewhere)?;
                let entry = entry.ok_or_else(|| no_table(&table))?;
                if !entry.copies.contains(&self.me()) {
                    return Err(SqlError::elsewhere("this node has no copy now"));
                }
                let copy = self.copies.get(entry.id)?;
                let settled = timeout_at(until, copy.settled()).await;
                settled.map_err(|_| SqlError::elsewhere("the table is busy"))?;
                copy.look(&statements, until.into_std())
            }
            Ask::Check { table } => match self.copies.get(table) {
                Ok(_) => Ok(Answer::default()),
                Err(_) => Err(SqlError::new(NO_FILE, "this node has no file of the table")),
            },
            Ask::Adopt { table, transfer } => {
                // Held until the end: two copies of a table may arrive one after the other.
                let mut arrived = self.arrived.lock().await;
                let bytes = arrived.remove(&table).unwrap_or_default();
                // A stream that an earlier owner has given up can arrive late.
                let file = bytes.strip_prefix(&transfer.to_le_bytes());
                let file = file.ok_or_else(|| SqlError::elsewhere("the copy did not arrive"))?;
                self.copies.adopt(table, file)?;
                Ok(Answer::default())
            }
        }
    }

    /// Receives the copies of tables that owners send: an id, a random number, and a file.
    async fn receive_copies(self: Arc<Self>) {
        let messages = self.manager.messages();
        while let Some(mut stream) = messages.next_stream().await {
            // Its sender asks to adopt the copy as soon as it is read, and waits for this lock.
            let mut arrived = self.arrived.lock().await;
            let mut bytes = Vec::new();
            let is_complete = loop {
                match stream.next().await {
                    Some(Ok(piece)) => bytes.extend_from_slice(&piece),
                    end => break end.is_none(),
                }
            };
            if let (true, Some((table, file))) = (is_complete, bytes.split_first_chunk()) {
                arrived.insert(u64::from_le_bytes(*table), file.to_vec());
            }
        }
    }

    // The tables that this node owns.

    /// Runs a task for each table, and announces which tables this node has.
    async fn follow_catalog(self: Arc<Self>) {
        let mut tasks: BTreeMap<u64, (RoleName, JoinHandle<()>)> = BTreeMap::new();
        let mut changes = self.catalog.changes();
        while let Ok(tables) = self.catalog.read_local(|it| it.tables.clone()) {
            let mut dropped = Vec::new();
            tasks.retain(|id, (role, task)| {
                let exists = tables.values().any(|it| it.id == *id);
                if !exists {
                    task.abort();
                    self.copies.remove(*id);
                    dropped.push(role.clone());
                }
                exists
            });
            for role in dropped {
                if let Err(error) = self.withdraw(&role).await {
                    eprintln!("{}: {role}: {error}", self.me());
                }
            }
            for (name, table) in tables {
                if let Err(error) = self.announce(&name, &table).await {
                    eprintln!("{}: table {name}: {error}", self.me());
                }
                let keep = || tokio::spawn(self.clone().keep(name, table.clone()));
                let task = tasks.entry(table.id);
                task.or_insert_with(|| (table.role.clone(), keep()));
            }
            if changes.next().await.is_none() {
                return;
            }
        }
    }

    /// A node with a copy gets statements about the table, and the role when its holder is lost.
    async fn announce(&self, name: &str, table: &Table) -> Result<(), Error> {
        // The catalog still lists a node that has lost its disk.
        let has_copy = table.copies.contains(&self.me()) && self.copies.get(table.id).is_ok();
        let names: &[&str] = if has_copy { &[name] } else { &[] };
        self.manager.serve_tables(Some(&table.role), names).await?;
        let candidate = Candidate {
            position: u64::from(has_copy),
            // Once a copy exists, only nodes with a copy get the role.
            priority: u8::from(has_copy || table.copies.is_empty()),
        };
        self.manager.role(&table.role).report(candidate).await
    }

    /// Withdraws the announcement for a dropped table, because gossip has limited room.
    async fn withdraw(&self, role: &RoleName) -> Result<(), Error> {
        self.manager.serve_tables(Some(role), &[]).await?;
        let key = format!("{CANDIDATE_PREFIX}{role}");
        self.manager.delete_state(&key).await.map(drop)
    }

    /// Owns a table whenever this node holds its role.
    async fn keep(self: Arc<Self>, name: String, table: Table) {
        let role = self.manager.role(&table.role);
        loop {
            let kept = async {
                if role.state().is_none() {
                    role.create(Placement::Voter).await?;
                }
                let held = role.acquired().await?;
                tokio::select! {
                    ended = self.own(&name, &table, &held) => ended?,
                    () = held.lost() => {}
                }
                // Release the role to a node that has a copy. Later proposals under this epoch are
                // refused.
                held.release().await.map_err(Failure::from)
            };
            let ended = kept.await;
            if let Ok(copy) = self.copies.get(table.id) {
                copy.own(None);
            }
            if let Err(error) = ended {
                eprintln!("{}: table {name}: {error}", self.me());
                sleep(Duration::from_millis(PAUSE_MAX_MS)).await;
            }
        }
    }

    /// Owns a table, and ensures that there are two copies. Returns if this node has none.
    async fn own(
        &self,
        name: &str,
        table: &Table,
        held: &HeldRole<TokioRuntime>,
    ) -> Result<(), Failure> {
        // After this read, this node knows all decisions of earlier owners.
        let find = |it: &Catalog| it.tables.get(name).filter(|it| it.id == table.id).cloned();
        let found = self.catalog.read(find).await?;
        let mut copies = found.ok_or("it was dropped")?.copies;
        if copies.is_empty() {
            let copy = self.copies.get_or_begin(table.id)?;
            copy.create(name, &table.sql)?;
            copies = self.place(table, held.epoch(), vec![self.me()]).await?;
        }
        let (true, Ok(copy)) = (copies.contains(&self.me()), self.copies.get(table.id)) else {
            return Ok(());
        };
        copy.fence(held.epoch())?;
        let mut events = self.manager.subscribe_to_events();
        let mut bytes_per_ms = COPY_BYTES_PER_MS;
        let mut failures = BTreeMap::<NodeId, u64>::new();
        loop {
            copy.own(Some((held.epoch(), copies.clone())));
            let mut members = self.manager.get_cluster_members().await?;
            members.retain(|it| it.state.is_live());
            let is_live = |node: &NodeId| members.iter().any(|it| it.node == *node);
            let mut next: Vec<NodeId> = copies.iter().copied().filter(is_live).collect();
            // The voter with the fewest tables, unless it has failed to store this one. A copy on a
            // learner keeps the data, but only a voter can take the table over.
            let voters = self.manager.status().await?.voters;
            let fits = |it: &&Member| !it.is_witness && !copies.contains(&it.node);
            let nodes = members.iter().filter(fits);
            let rank = |it: &Catalog, node| {
                (
                    failures.get(&node).copied(),
                    !voters.contains(node),
                    it.load(node),
                    node,
                )
            };
            let load = |it: &Catalog| nodes.min_by_key(|member| rank(it, member.node));
            let new = self.catalog.read_local(load)?;
            if next == copies && (copies.len() >= COPIES || new.is_none()) {
                tokio::select! {
                    _whatever_happened = events.next() => continue,
                    lost = self.lost_copy(table.id, &copies) => next.retain(|it| *it != lost),
                }
            }
            let new = new.filter(|_| next == copies);
            // There are no writes until the list of copies is certain.
            let quiet = copy.quiet().await?;
            copy.own(None);
            if let Some(new) = new {
                let file = copy.bytes()?;
                let within = ASK + Duration::from_millis(file.len() as u64 / bytes_per_ms);
                let sent = self.send_copy(table.id, &file, new, within);
                let sent = timeout(within, sent).await;
                bytes_per_ms = match sent {
                    Ok(_) => COPY_BYTES_PER_MS,
                    // The link may be slower than assumed.
                    Err(_) => (bytes_per_ms / 4).max(100),
                };
                let late = |_| Err(format!("the copy to {} is late", new.node).into());
                if let Err(error) = sent.unwrap_or_else(late) {
                    eprintln!("{}: table {name}: {error}", self.me());
                    *failures.entry(new.node).or_default() += 1;
                    copy.own(Some((held.epoch(), copies.clone())));
                    drop(quiet);
                    sleep(Duration::from_millis(PAUSE_MAX_MS)).await;
                    continue;
                }
                next.push(new.node);
            }
            copies = self.place(table, held.epoch(), next).await?;
        }
    }

    /// Finds another node among `copies` that has lost its file; never returns if each has it. Such
    /// a node refuses all writes, and may have restarted before any node declared it dead.
    async fn lost_copy(&self, table: u64, copies: &[NodeId]) -> NodeId {
        for &node in copies.iter().filter(|it| **it != self.me()) {
            while let Err(error) = self.ask(node, &Ask::Check { table }, ASK).await {
                if error.code == NO_FILE {
                    return node;
                }
                sleep(Duration::from_secs(1)).await;
            }
        }
        std::future::pending().await
    }

    /// Records which nodes have a table, as its owner. Retries until the outcome is known.
    async fn place(
        &self,
        table: &Table,
        epoch: Epoch,
        copies: Vec<NodeId>,
    ) -> Result<Vec<NodeId>, Failure> {
        let catalog = self.catalog.clone().under(table.role.clone(), epoch);
        let table = table.id;
        let place = Change::Place {
            table,
            copies: copies.clone(),
        };
        loop {
            match catalog.apply(place.clone()).await {
                Ok(placed) => return Ok(placed.map(|()| copies)?),
                // It may still take effect, so the list of copies is not certain yet.
                Err(error) => eprintln!("{}: table {table}: {error}", self.me()),
            }
            sleep(Duration::from_millis(PAUSE_MAX_MS)).await;
        }
    }

    async fn send_copy(
        &self,
        table: u64,
        file: &[u8],
        to: &Member,
        within: Duration,
    ) -> Result<(), Failure> {
        let (manager, priority) = (&self.manager, MessagePriority::Low);
        let mut stream = manager.open_stream(to.node, to.address, priority).await?;
        let transfer = random();
        stream.write_all(&table.to_le_bytes()).await?;
        stream.write_all(&transfer.to_le_bytes()).await?;
        stream.write_all(file).await?;
        stream.finish().await?;
        self.ask(to.node, &Ask::Adopt { table, transfer }, within)
            .await?;
        Ok(())
    }

    // Requests from this node's clients.

    async fn ask(&self, node: NodeId, ask: &Ask, within: Duration) -> Result<Answer, SqlError> {
        let (ask, priority) = (encode(ask), MessagePriority::Normal);
        let answer = self.manager.request(node, ask, priority, within).await;
        decode::<Result<Answer, SqlError>>(&answer.map_err(of_call)?)?
    }

    /// Sends a statement to a node that can serve it, and to another if that node dies or hangs.
    pub(crate) async fn route(
        &self,
        table: &str,
        sql: &str,
        ask: &Ask,
        until: Instant,
    ) -> Result<Answer, SqlError> {
        persist(until, SqlError::late_read, || async move {
            self.entry(table).await?;
            let node = self.manager.route_query(sql, MessagePriority::Normal).await;
            let (node, asked) = (node.map_err(SqlError::elsewhere)?, Instant::now());
            let answer = self.ask(node, ask, ASK).await;
            if answer.is_ok() || asked.elapsed() < ASK {
                return answer;
            }
            // The router would choose a copy that hangs again, as long as its node is alive.
            match self
                .entry(table)
                .await?
                .copies
                .iter()
                .find(|it| **it != node)
            {
                Some(other) => self.ask(*other, ask, ASK).await,
                None => answer,
            }
        })
        .await
    }

    async fn entry(&self, name: &str) -> Result<Table, SqlError> {
        let find = |catalog: &Catalog| catalog.tables.get(name).cloned();
        let mut found = self.catalog.read_local(find).map_err(SqlError::elsewhere)?;
        if found.is_none() {
            // Another node may have created it just now.
            found = self.catalog.read(find).await.map_err(SqlError::elsewhere)?;
        }
        found.ok_or_else(|| no_table(name))
    }

    /// The table of a statement, if it has one, and whether it is changed.
    pub(crate) fn table_of(&self, sql: &str) -> Result<Option<(String, bool)>, SqlError> {
        let analysis = self.manager.analyse_query(sql);
        let tables = analysis.as_ref().as_ref().map_err(SqlError::unsupported)?;
        let reads = tables.read.iter().map(|name| (name.clone(), false));
        let writes = tables.write.iter().map(|name| (name.clone(), true));
        let mut all = reads.chain(writes);
        match (all.next(), all.next()) {
            (_, Some(_)) => Err(SqlError::unsupported("one table in each statement, please")),
            (table, None) => Ok(table),
        }
    }

    /// Carries out the statements of a transaction, by table: all or none, and as if nothing else
    /// had happened since it began.
    pub(crate) async fn commit(
        &self,
        steps: &BTreeMap<String, Vec<Step>>,
        until: Instant,
    ) -> Result<(), SqlError> {
        let id = random().cast_signed();
        persist(until, SqlError::late_change, || async move {
            let mut parts = Vec::new();
            for (table, steps) in steps {
                parts.push(self.part(table, id, steps).await?);
            }
            self.transact(&parts).await
        })
        .await
    }

    async fn part(&self, table: &str, id: i64, steps: &[Step]) -> Result<Part, SqlError> {
        let entry = self.entry(table).await?;
        let state = self.manager.role(&entry.role).state().unwrap_or_default();
        let owner = state.holder.map(|it| it.node);
        let owner = owner.filter(|owner| entry.copies.contains(owner));
        Ok(Part {
            table: entry.id,
            owner: owner.ok_or_else(|| SqlError::elsewhere("nobody owns the table now"))?,
            epoch: state.epoch,
            copies: entry.copies,
            id,
            steps: steps.to_vec(),
        })
    }

    async fn transact(&self, parts: &[Part]) -> Result<(), SqlError> {
        let to_copies = |part: &Part| {
            let bytes = encode(part);
            let copies = part.copies.clone().into_iter();
            copies.map(move |node| (node, bytes.clone()))
        };
        let operations: Vec<_> = parts.iter().flat_map(to_copies).collect();
        // After an error it may have committed: the next attempt detects that by its id.
        match self.manager.transact(operations).await.map_err(of_call)? {
            TransactionOutcome::Committed => Ok(()),
            TransactionOutcome::Aborted {
                why: Abort::Refused { why, .. },
            } => Err(SqlError::parse(&why)),
            TransactionOutcome::Aborted { why } => Err(SqlError::elsewhere(why)),
        }
    }

    /// Waits until this node knows the table of a statement, which another node may have created
    /// just now.
    pub(crate) async fn learn_table_of(&self, sql: &str) {
        if let Ok(Some((table, _))) = self.table_of(sql) {
            let _describe_reports_it = timeout(ASK, self.entry(&table)).await;
        }
    }

    /// The declared types of a statement's parameters, and the columns that it will return.
    pub(crate) fn describe(&self, sql: &str) -> Result<Description, SqlError> {
        self.describe_parsed(parse(sql)?.pop())
    }

    pub(crate) fn describe_parsed(&self, parsed: Option<Parsed>) -> Result<Description, SqlError> {
        let statement = match parsed {
            Some(Parsed::ShowTables { .. }) => return Ok((Vec::new(), placement_columns())),
            Some(Parsed::ShowVariable { variable }) => {
                return Ok((Vec::new(), vec![(name_of(&variable), None)]));
            }
            Some(Parsed::Fetch { .. } | Parsed::Execute { .. }) => {
                return Err(SqlError::unsupported("use the simple protocol for this"));
            }
            Some(it) if is_about_rows(&it) || matches!(it, Parsed::Explain { .. }) => it,
            // Other statements return no columns.
            Some(_) | None => return Ok(Description::default()),
        };
        let mut all = Vec::new();
        let empty = table::restricted(Connection::open_in_memory()?)?;
        if let Some((table, _)) = self.table_of(&statement.to_string())? {
            let create = |it: &Catalog| it.tables.get(&table).map(|it| it.sql.clone());
            let create = self.catalog.read_local(create).ok().flatten();
            empty.execute_batch(&create.ok_or_else(|| no_table(&table))?)?;
            all = table::columns(&empty.prepare(&format!("SELECT * FROM \"{table}\""))?);
        }
        block_in_place(move || describe_in(&empty, statement, &all))
    }

    /// Each table with its owner, its epoch and its copies. The read is linearizable, because
    /// operators rely on it before they remove a node.
    pub(crate) async fn placement(&self, until: Instant) -> Result<Answer, SqlError> {
        let read = || async {
            let tables = self.catalog.read(|it| it.tables.clone()).await;
            tables.map_err(SqlError::elsewhere)
        };
        let tables = persist(until, SqlError::late_read, read).await?;
        let row = |(name, table): (String, Table)| {
            let state = self.manager.role(&table.role).state().unwrap_or_default();
            let owner = state.holder.map_or("-".into(), |it| it.node.to_string());
            let copies: Vec<String> = table.copies.iter().map(NodeId::to_string).collect();
            let row = [name, owner, state.epoch.to_string(), copies.join(", ")];
            row.map(Value::Text).into()
        };
        Ok(Answer {
            columns: placement_columns(),
            rows: tables.into_iter().map(row).collect(),
            changed: 0,
        })
    }
}

fn placement_columns() -> Vec<Column> {
    let names = ["table", "owner", "epoch", "copies"];
    names.map(|name| (name.to_owned(), None)).into()
}

/// Tries until it works or fails for good, with longer and longer pauses of random length.
async fn persist<T, F>(
    until: Instant,
    late: fn(&dyn Display) -> SqlError,
    attempt: impl Fn() -> F,
) -> Result<T, SqlError>
where
    F: Future<Output = Result<T, SqlError>>,
{
    let (mut pause_ms, mut why) = (1, "the other nodes do not answer".to_owned());
    loop {
        match timeout_at(until, attempt()).await {
            Ok(Err(error)) if !error.is_transient() => return Err(error),
            Ok(Err(transient)) if Instant::now() >= until => return Err(late(&transient)),
            Ok(Err(transient)) => why = transient.to_string(),
            Ok(Ok(done)) => return Ok(done),
            Err(_elapsed) => return Err(late(&why)),
        }
        pause_ms = (pause_ms * 2).min(PAUSE_MAX_MS);
        sleep(Duration::from_millis(random() % pause_ms + 1)).await;
    }
}

fn of_call(error: Error) -> SqlError {
    match matches!(error, Error::TooLarge { .. }) {
        true => SqlError::new("54000", error),
        false => SqlError::elsewhere(error),
    }
}

/// An unpredictable number.
fn random() -> u64 {
    RandomState::new().hash_one(0)
}
