//! Transfers between the nodes' accounts, by two-phase commit. The sum of all accounts stays
//! constant, and each transfer that was reported as committed appears in two of them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_tokio::{
    ClusterNetworkManager, MessagePriority, NodeId, Participant, Payload, TransactionId,
    TransactionOutcome, Vote,
};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::client::{ATTEMPT, PAUSE};
use crate::protocol::Ask;

/// The initial balance of each account.
const DEPOSIT: i64 = 1000;
/// The number of concurrent transfers.
const WORKERS: u64 = 4;
/// The pause of a worker between two transfers.
const INTERVAL: Duration = Duration::from_millis(50);
/// A deposit of this much is checked for a while before the vote, so that the demo can kill a
/// coordinator that has one of two votes.
const LARGE: i64 = 100;
/// How long that takes.
const CHECK: Duration = Duration::from_secs(3);
/// How long a transaction may stay in doubt at the end.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A node's account data on disk.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Books {
    balance: i64,
    /// The prepared amounts, by transaction.
    prepared: BTreeMap<String, i64>,
    /// Transactions that took effect here.
    committed: u64,
    /// Transactions that were in doubt when the node started.
    found_in_doubt: u64,
}

/// The account of a node. Clones share it.
#[derive(Clone)]
pub(crate) struct Account {
    /// Locked during a change, by a thread that may block.
    file: Arc<Mutex<PathBuf>>,
    /// Never locked during I/O. A task that waited for it would block its thread, and with that the
    /// node's heartbeats.
    books: Arc<Mutex<Books>>,
}

impl Account {
    /// The account in this directory, or a new one.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub(crate) fn open(home: &Path) -> io::Result<Account> {
        let file = home.join("account.json");
        let new = || Books {
            balance: DEPOSIT,
            ..Books::default()
        };
        let books = match std::fs::read(&file) {
            Ok(bytes) => serde_json::from_slice(&bytes)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => new(),
            Err(error) => return Err(error),
        };
        let (file, books) = (Arc::new(Mutex::new(file)), Arc::new(Mutex::new(books)));
        Ok(Account { file, books })
    }

    /// The current books.
    pub(crate) fn books(&self) -> Books {
        let books = self.books.lock();
        books.unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Changes the books, on disk first.
    async fn change(&self, change: impl FnOnce(&mut Books) + Send + 'static) -> Result<(), String> {
        let account = self.clone();
        let changed = tokio::task::spawn_blocking(move || {
            let path = account.file.lock().unwrap_or_else(PoisonError::into_inner);
            let mut after = account.books();
            change(&mut after);
            let new = path.with_extension("new");
            let mut file = File::create(&new)?;
            file.write_all(&serde_json::to_vec(&after)?)?;
            file.sync_all()?;
            std::fs::rename(new, &*path)?;
            // Sync the directory, so that the rename survives a power failure.
            File::open(path.parent().unwrap_or(&path))?.sync_all()?;
            *account.books.lock().unwrap_or_else(PoisonError::into_inner) = after;
            io::Result::Ok(())
        });
        match changed.await {
            Ok(changed) => changed.map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        }
    }
}

impl Participant for Account {
    async fn prepare(&self, transaction: TransactionId, operations: Vec<Payload>) -> Vote {
        let amount = operations
            .first()
            .and_then(|it| std::str::from_utf8(it).ok());
        let Some(amount) = amount.and_then(|it| it.parse().ok()) else {
            let why = "an operation is an amount".into();
            return Vote::No { why };
        };
        if amount >= LARGE {
            tokio::time::sleep(CHECK).await;
        }
        let prepared = self.change(move |books| {
            books.prepared.insert(transaction.to_string(), amount);
        });
        match prepared.await {
            Ok(()) => Vote::Yes,
            Err(why) => Vote::No { why },
        }
    }

    async fn commit(&self, transaction: TransactionId) -> Result<(), String> {
        let commit = move |books: &mut Books| {
            if let Some(amount) = books.prepared.remove(&transaction.to_string()) {
                books.balance += amount;
                books.committed += 1;
            }
        };
        self.change(commit).await
    }

    async fn abort(&self, transaction: TransactionId) -> Result<(), String> {
        let abort = move |books: &mut Books| {
            books.prepared.remove(&transaction.to_string());
        };
        self.change(abort).await
    }

    async fn in_doubt(&self) -> Vec<TransactionId> {
        let in_doubt = self.books().prepared;
        let in_doubt: Vec<_> = in_doubt.keys().filter_map(|it| it.parse().ok()).collect();
        let found = in_doubt.len() as u64;
        if found > 0 {
            let _counted_next_time = self
                .change(move |books| books.found_in_doubt += found)
                .await;
        }
        in_doubt
    }
}

/// The audit of the transfers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct TransferAudit {
    /// Transfers that the coordinator reported as committed.
    pub(crate) committed: u64,
    /// Transfers that it reported as aborted, because a node was down: they had no effect, and may
    /// be repeated.
    pub(crate) aborted: u64,
    /// Transfers that were in doubt when a node restarted.
    pub(crate) found_in_doubt: u64,
    /// Transfers that are still in doubt.
    pub(crate) left_in_doubt: u64,
    /// Each committed one is on two accounts, and the total is unchanged.
    pub(crate) adds_up: bool,
}

/// The workers that transfer.
pub(crate) struct Transfers {
    manager: ClusterNetworkManager,
    voters: u64,
    stopping: Arc<AtomicBool>,
    /// Each worker returns how many of its transfers were committed, and how many aborted.
    workers: JoinSet<(u64, u64)>,
}

impl Transfers {
    /// Transfers between the accounts of all voters, coordinated by this node.
    pub(crate) fn start(manager: &ClusterNetworkManager, voters: u64) -> Transfers {
        let stopping = Arc::new(AtomicBool::new(false));
        let mut workers = JoinSet::new();
        for worker in 0..WORKERS {
            workers.spawn(work(manager.clone(), voters, worker, Arc::clone(&stopping)));
        }
        Transfers {
            manager: manager.clone(),
            voters,
            stopping,
            workers,
        }
    }

    /// Waits until a node has voted on the large transfer that it coordinates.
    pub(crate) async fn coordinator_voted(&self, node: u64) {
        let has_voted = |books: &Books| books.prepared.values().any(|amount| *amount == -LARGE);
        let voted = books_when(&self.manager, NodeId(node), has_voted);
        // Without its vote nothing is in doubt later, which the demo checks.
        let _voted = tokio::time::timeout(TIMEOUT, voted).await;
    }

    /// Ends the transfers, waits until nothing is in doubt, and compares the accounts.
    pub(crate) async fn finish(self) -> TransferAudit {
        self.stopping.store(true, Ordering::Relaxed);
        let ended = self.workers.join_all().await.into_iter();
        let (committed, aborted): (Vec<u64>, Vec<u64>) = ended.unzip();
        let committed = committed.iter().sum();
        let (mut all, mut left) = (Vec::new(), 0);
        for node in 1..=self.voters {
            let is_settled = |books: &Books| books.prepared.is_empty();
            let settled = books_when(&self.manager, NodeId(node), is_settled);
            match tokio::time::timeout(TIMEOUT, settled).await {
                Ok(books) => all.push(books),
                Err(_) => left += 1,
            }
        }
        let sum: i64 = all.iter().map(|books| books.balance).sum();
        let effects: u64 = all.iter().map(|books| books.committed).sum();
        let deposits = all.iter().map(|_| DEPOSIT).sum::<i64>();
        TransferAudit {
            committed,
            aborted: aborted.iter().sum(),
            found_in_doubt: all.iter().map(|books| books.found_in_doubt).sum(),
            left_in_doubt: left,
            adds_up: left == 0 && sum == deposits && effects == 2 * committed,
        }
    }
}

/// Transfers from this node's account to that of another one, which votes late.
pub(crate) async fn transfer_large(manager: &ClusterNetworkManager, to: NodeId) {
    let transfer = [(manager.me().node, -LARGE), (to, LARGE)];
    let transfer = transfer.map(|(node, amount)| (node, amount.to_string()));
    let _killed_before_it_ends = manager.transact(transfer).await;
}

/// The books of a node, once they meet a condition.
async fn books_when(
    manager: &ClusterNetworkManager,
    node: NodeId,
    holds: impl Fn(&Books) -> bool,
) -> Books {
    loop {
        if let Ok(ask) = serde_json::to_vec(&Ask::Books)
            && let Ok(reply) = (manager.request(node, ask, MessagePriority::Normal, ATTEMPT)).await
            && let Ok(books) = serde_json::from_slice::<Books>(&reply)
            && holds(&books)
        {
            return books;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Runs one transfer after another, between changing pairs of nodes. Returns how many were
/// committed, and how many aborted.
async fn work(
    manager: ClusterNetworkManager,
    voters: u64,
    worker: u64,
    stopping: Arc<AtomicBool>,
) -> (u64, u64) {
    let (mut committed, mut aborted) = (0, 0);
    for turn in worker.. {
        if stopping.load(Ordering::Relaxed) {
            break;
        }
        let (from, distance) = (turn % voters, 1 + turn % (voters - 1));
        let to = (from + distance) % voters;
        let transfer = [(NodeId(from + 1), "-1"), (NodeId(to + 1), "1")];
        let outcome = manager.transact(transfer).await;
        let is_committed = outcome == Ok(TransactionOutcome::Committed);
        committed += u64::from(is_committed);
        aborted += u64::from(!is_committed);
        tokio::time::sleep(INTERVAL).await;
    }
    (committed, aborted)
}
