//! A bank on five nodes, one of which is always about to be killed. Money is neither made nor lost,
//! and each transfer that was acknowledged has happened, once.
//!
//! The clients are ordinary PostgreSQL clients. Each numbers its transfers and stores the number in
//! the same transaction. So when a node dies before it answers, the client repeats the transfer at
//! another node: if it was committed, its number exists already.

use std::time::{Duration, Instant};

use quorate_tokio::seed::{Random, Seed, Stream};
use tokio::time::sleep;
use tokio_postgres::config::LoadBalanceHosts;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, NoTls, SimpleQueryMessage};

use crate::Failure;
use crate::cluster::{Cluster, NODES};

/// Tables with accounts, and accounts in each.
const BRANCHES: u64 = 5;
const ACCOUNTS: u64 = 10;
/// The initial balance of each account.
const DEPOSIT: i64 = 1_000_000;
const CLIENTS: u64 = 4;
/// How long a client tries before the database counts as gone.
const TIMEOUT: Duration = Duration::from_secs(60);

type Rows = Vec<Vec<String>>;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// How long nodes are killed.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// The seed for the kills and the transfers.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The first of ten free ports.
    #[arg(long, default_value_t = 15431)]
    port: u16,
    /// The connection string of a cluster that runs already: its nodes are killed by others.
    #[arg(long, conflicts_with = "port")]
    connect: Option<Config>,
}

impl Options {
    fn config(&self) -> Config {
        self.connect.clone().unwrap_or_else(|| {
            let mut config = Config::new();
            for node in 0..NODES {
                config.host("127.0.0.1").port(self.port + node);
            }
            config.user("teller");
            config.load_balance_hosts(LoadBalanceHosts::Random);
            config
        })
    }
}

/// A client, connected to some node, and to another one when that dies.
struct Teller {
    config: Config,
    random: Random,
    client: Option<Client>,
}

impl Teller {
    fn new(options: &Options, number: u64) -> Teller {
        let seed = Seed::from_number(options.seed).part(number);
        Teller {
            config: options.config(),
            random: seed.stream(Stream::Balance),
            client: None,
        }
    }

    /// Runs statements once. After an error it is unknown whether they took effect, unless the
    /// error says so.
    async fn once(&mut self, sql: &str) -> Result<Rows, tokio_postgres::Error> {
        if self.client.as_ref().is_none_or(Client::is_closed) {
            let (client, connection) = self.config.connect(NoTls).await?;
            tokio::spawn(connection);
            self.client = Some(client);
        }
        let Some(client) = &self.client else {
            return Ok(Vec::new());
        };
        let answered = client.simple_query(sql).await;
        if answered.is_err() {
            // Roll back any open transaction. A broken connection has none.
            let _ = client.simple_query("ROLLBACK").await;
        }
        let row = |message| {
            let SimpleQueryMessage::Row(row) = message else {
                return None;
            };
            let cell = |index| row.get(index).unwrap_or("0").to_owned();
            Some((0..row.len()).map(cell).collect())
        };
        Ok(answered?.into_iter().filter_map(row).collect())
    }

    /// Runs statements until they are acknowledged, or fail with `done`, which means that an
    /// earlier attempt took effect.
    async fn run(&mut self, sql: &str, done: &SqlState) -> Result<Rows, Failure> {
        let begun = Instant::now();
        loop {
            match self.once(sql).await {
                Ok(rows) => return Ok(rows),
                Err(error) if error.code() == Some(done) => return Ok(Vec::new()),
                Err(error) if begun.elapsed() > TIMEOUT => {
                    return Err(format!("no answer for {TIMEOUT:?}: {error:?}").into());
                }
                Err(_) => sleep(Duration::from_millis(self.random.within(1..=20))).await,
            }
        }
    }

    async fn numbers(&mut self, sql: &str) -> Result<Vec<Vec<i64>>, Failure> {
        let rows = self.run(sql, &SqlState::SUCCESSFUL_COMPLETION).await?;
        let numbers = |row: Vec<String>| row.iter().map(|cell| Ok(cell.parse()?)).collect();
        rows.into_iter().map(numbers).collect()
    }

    /// Pays for a while. Returns how many transfers were acknowledged, and the longest it took.
    async fn pay(mut self, client: u64, until: Instant) -> Result<(u64, Duration), Failure> {
        let (mut transfers, mut longest) = (0, Duration::ZERO);
        while Instant::now() < until {
            let (from, to) = (self.random.below(BRANCHES), self.random.below(BRANCHES));
            let (giver, taker) = (self.random.below(ACCOUNTS), self.random.below(ACCOUNTS));
            let (amount, begun) = (self.random.within(1..=100), Instant::now());
            transfers += 1;
            let transfer = format!(
                "BEGIN;
                 INSERT INTO transfers_{client} VALUES ({transfers}, {from}, {to}, {amount});
                 UPDATE branch_{from} SET balance = balance - {amount} WHERE id = {giver};
                 UPDATE branch_{to} SET balance = balance + {amount} WHERE id = {taker};
                 COMMIT"
            );
            self.run(&transfer, &SqlState::UNIQUE_VIOLATION).await?;
            longest = longest.max(begun.elapsed());
        }
        Ok((transfers, longest))
    }

    async fn open(&mut self) -> Result<(), Failure> {
        for branch in 0..BRANCHES {
            let columns = "id INTEGER PRIMARY KEY, balance BIGINT NOT NULL CHECK (balance >= 0)";
            let create = format!("CREATE TABLE branch_{branch} ({columns})");
            self.run(&create, &SqlState::DUPLICATE_TABLE).await?;
            let accounts = (0..ACCOUNTS).map(|account| format!("({account}, {DEPOSIT})"));
            let accounts = accounts.collect::<Vec<_>>().join(", ");
            let insert = format!("INSERT INTO branch_{branch} VALUES {accounts}");
            self.run(&insert, &SqlState::UNIQUE_VIOLATION).await?;
        }
        for client in 0..CLIENTS {
            let columns = "id INTEGER PRIMARY KEY, giver INTEGER, taker INTEGER, amount INTEGER";
            let create = format!("CREATE TABLE transfers_{client} ({columns})");
            self.run(&create, &SqlState::DUPLICATE_TABLE).await?;
        }
        Ok(())
    }

    /// Compares the transfers with the acknowledgements that their client received, and the
    /// accounts with the transfers.
    async fn close(&mut self, acknowledged: &[u64]) -> Result<(), Failure> {
        let mut balances = vec![DEPOSIT * i64::try_from(ACCOUNTS)?; usize::try_from(BRANCHES)?];
        for (client, count) in acknowledged.iter().enumerate() {
            let sql = format!("SELECT count(*), max(id) FROM transfers_{client}");
            let (found, what) = (
                self.numbers(&sql).await?,
                format!("transfers of client {client}"),
            );
            expect(
                &format!("rows that count the {what}"),
                found.len().try_into()?,
                1,
            )?;
            for found in found.into_iter().flatten() {
                expect(&what, found, i64::try_from(*count)?)?;
            }
            let sql = format!(
                "SELECT giver, taker, sum(amount) FROM transfers_{client} GROUP BY giver, taker"
            );
            for row in self.numbers(&sql).await? {
                balances[usize::try_from(row[0])?] -= row[2];
                balances[usize::try_from(row[1])?] += row[2];
            }
        }
        for (branch, balance) in balances.iter().enumerate() {
            let sql = format!("SELECT sum(balance) FROM branch_{branch}");
            let found = self.numbers(&sql).await?.into_iter().flatten().sum();
            expect(&format!("the accounts of branch {branch}"), found, *balance)?;
        }
        Ok(())
    }
}

fn expect(what: &str, found: i64, expected: i64) -> Result<(), Failure> {
    (found == expected).ok_or_else(|| format!("{what}: {found}, not {expected}").into())
}

/// Runs the bank for a while. Nodes that it has started itself are killed meanwhile.
///
/// # Errors
/// When money or an acknowledged transfer is missing, a node ends by itself, or the database does
/// not answer for a minute.
pub(crate) async fn run(options: Options) -> Result<(), Failure> {
    let directory = tempfile::tempdir()?;
    let start = || Cluster::start(directory.path(), options.port);
    let mut cluster = options.connect.is_none().then(start).transpose()?;
    let mut teller = Teller::new(&options, CLIENTS);
    teller.open().await?;
    println!("{BRANCHES} branches are open for {} s", options.seconds);

    let until = Instant::now() + Duration::from_secs(options.seconds);
    let mut clients = Vec::new();
    for client in 0..CLIENTS {
        clients.push(tokio::spawn(
            Teller::new(&options, client).pay(client, until),
        ));
    }
    let (mut random, mut kills) = (Teller::new(&options, CLIENTS + 1).random, 0);
    while let Some(cluster) = &mut cluster
        && Instant::now() < until
    {
        sleep(random.span(Duration::from_secs(1), Duration::from_secs(6))).await;
        let node = u16::try_from(random.below(u64::from(NODES)))?;
        let back_after = random.span(Duration::ZERO, Duration::from_secs(3));
        cluster.kill(node, back_after).await?;
        kills += 1;
    }

    let (mut acknowledged, mut longest) = (Vec::new(), Duration::ZERO);
    for client in clients {
        let (transfers, took) = client.await??;
        acknowledged.push(transfers);
        longest = longest.max(took);
    }
    teller.close(&acknowledged).await?;
    let transfers: u64 = acknowledged.iter().sum();
    println!("{transfers} transfers acknowledged, none lost, and no money");
    println!("no client waited longer than {longest:.1?}");
    if let Some(cluster) = &mut cluster {
        cluster.check_running()?;
        println!("{kills} kills");
    }
    Ok(())
}
