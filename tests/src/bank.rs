//! A host that takes part in transactions: accounts in a file.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_runtime::{Participant, Payload, TransactionId, Vote};

type Changes = Vec<(String, i64)>;

/// The accounts of one node. Clones share them.
#[derive(Clone)]
pub struct Bank {
    inner: Arc<Inner>,
}

struct Inner {
    file: PathBuf,
    ledger: Mutex<Ledger>,
    /// If set, each `prepare` waits for a token from it, so a test can pause a participant there.
    gate: Option<async_channel::Receiver<()>>,
    changed: async_channel::Sender<()>,
    on_change: async_channel::Receiver<()>,
}

#[derive(Clone, Default)]
struct Ledger {
    accounts: BTreeMap<String, i64>,
    prepared: BTreeMap<TransactionId, Changes>,
    /// Yes votes since the bank was opened.
    yes_votes: usize,
}

impl Bank {
    /// Opens the accounts stored in `directory`, which is created if it is missing.
    ///
    /// # Panics
    /// When the directory cannot be created.
    #[must_use]
    pub fn open(directory: &Path) -> Bank {
        Bank::gated(directory, None)
    }

    /// Like [`open`](Self::open), but each `prepare` first waits for a token from `gate`.
    ///
    /// # Panics
    /// When the directory cannot be created.
    #[must_use]
    pub fn gated(directory: &Path, gate: Option<async_channel::Receiver<()>>) -> Bank {
        fs::create_dir_all(directory).expect("a directory");
        let file = directory.join("bank.txt");
        let ledger =
            fs::read_to_string(&file).map_or_else(|_| Ledger::default(), |text| read(&text));
        let (changed, on_change) = async_channel::unbounded();
        let ledger = Mutex::new(ledger);
        let inner = Inner {
            file,
            ledger,
            gate,
            changed,
            on_change,
        };
        Bank {
            inner: Arc::new(inner),
        }
    }

    /// The balance of an account; 0 if it does not exist.
    #[must_use]
    pub fn balance(&self, account: &str) -> i64 {
        let ledger = self.lock();
        ledger.accounts.get(account).copied().unwrap_or_default()
    }

    /// Puts money on an account, outside of any transaction.
    ///
    /// # Panics
    /// When the disk fails.
    pub fn deposit(&self, account: &str, amount: i64) {
        let mut ledger = self.lock();
        *ledger.accounts.entry(account.to_owned()).or_default() += amount;
        self.persist(&ledger).expect("the disk works");
    }

    /// How many transactions are prepared and not finished.
    #[must_use]
    pub fn open_transactions(&self) -> usize {
        self.lock().prepared.len()
    }

    /// Waits until exactly `count` transactions are prepared and not finished.
    ///
    /// # Panics
    /// Never: the sender lives as long as the bank.
    pub async fn prepared(&self, count: usize) {
        while self.open_transactions() != count {
            self.inner.on_change.recv().await.expect("the bank lives");
        }
    }

    /// Waits until `count` transactions have been prepared, including those that have finished.
    ///
    /// # Panics
    /// Never: the sender lives as long as the bank.
    pub async fn voted_yes(&self, count: usize) {
        while self.lock().yes_votes < count {
            self.inner.on_change.recv().await.expect("the bank lives");
        }
    }

    fn lock(&self) -> MutexGuard<'_, Ledger> {
        let ledger = self.inner.ledger.lock();
        ledger.unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the file with `ledger`, atomically and durably.
    fn persist(&self, ledger: &Ledger) -> io::Result<()> {
        let new = self.inner.file.with_extension("new");
        let mut file = File::create(&new)?;
        for (account, balance) in &ledger.accounts {
            writeln!(file, "account {account} {balance}")?;
        }
        for (id, changes) in &ledger.prepared {
            for (account, amount) in changes {
                writeln!(file, "{id} {account} {amount}")?;
            }
        }
        file.sync_all()?;
        fs::rename(new, &self.inner.file)?;
        // Syncing the directory makes the rename survive a power failure.
        File::open(self.inner.file.parent().unwrap_or(&self.inner.file))?.sync_all()?;
        let _nobody_waits = self.inner.changed.try_send(());
        Ok(())
    }

    fn finish(&self, id: TransactionId, commits: bool) -> Result<(), String> {
        let mut ledger = self.lock();
        let mut after = ledger.clone();
        for (account, amount) in after.prepared.remove(&id).unwrap_or_default() {
            if commits {
                *after.accounts.entry(account).or_default() += amount;
            }
        }
        self.persist(&after).map_err(|error| error.to_string())?;
        *ledger = after;
        Ok(())
    }

    fn try_prepare(&self, id: TransactionId, operations: &[Payload]) -> Result<Vote, String> {
        let mut ledger = self.lock();
        if ledger.prepared.contains_key(&id) {
            return Ok(Vote::Yes);
        }
        let changes: Option<Changes> = operations.iter().map(|it| change(it)).collect();
        let changes = changes.ok_or("an operation is like `alice -5`")?;
        for (account, amount) in &changes {
            let mut locked = ledger.prepared.values().flatten();
            if locked.any(|(other, _)| other == account) {
                return Err(format!("{account} is locked"));
            }
            let balance = ledger.accounts.get(account).copied().unwrap_or_default();
            if balance + amount < 0 {
                return Err(format!("{account} has only {balance}"));
            }
        }
        if changes.iter().all(|(_, amount)| *amount == 0) {
            return Ok(Vote::ReadOnly);
        }
        let mut after = ledger.clone();
        after.prepared.insert(id, changes);
        after.yes_votes += 1;
        self.persist(&after).map_err(|error| error.to_string())?;
        *ledger = after;
        Ok(Vote::Yes)
    }
}

impl Participant for Bank {
    async fn prepare(&self, transaction: TransactionId, operations: Vec<Payload>) -> Vote {
        if let Some(gate) = &self.inner.gate {
            let _closed_gate_passes = gate.recv().await;
        }
        let vote = self.try_prepare(transaction, &operations);
        let is_defect = operations.iter().any(|it| it.starts_with(b"mallory"));
        assert!(
            !is_defect,
            "a defect of the host, which has locked something"
        );
        vote.unwrap_or_else(|why| Vote::No { why })
    }

    async fn commit(&self, transaction: TransactionId) -> Result<(), String> {
        self.finish(transaction, true)
    }

    async fn abort(&self, transaction: TransactionId) -> Result<(), String> {
        self.finish(transaction, false)
    }

    async fn in_doubt(&self) -> Vec<TransactionId> {
        self.lock().prepared.keys().copied().collect()
    }
}

fn change(operation: &[u8]) -> Option<(String, i64)> {
    let text = std::str::from_utf8(operation).ok()?;
    let (account, amount) = text.split_once(' ')?;
    Some((account.to_owned(), amount.parse().ok()?))
}

fn read(text: &str) -> Ledger {
    let mut ledger = Ledger::default();
    for line in text.lines() {
        let Some((of, rest)) = line.split_once(' ') else {
            continue;
        };
        let Some((account, amount)) = change(rest.as_bytes()) else {
            continue;
        };
        match of.parse() {
            Ok(id) => ledger
                .prepared
                .entry(id)
                .or_default()
                .push((account, amount)),
            Err(_) => drop(ledger.accounts.insert(account, amount)),
        }
    }
    ledger
}
