//! The application workloads: money transfers between the accounts of all hosts, and clients that
//! resume their sessions on any node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use madsim::time::{sleep, timeout};
use quorate_runtime::{
    Error, NodeId, Participant, Payload, SessionId, TransactionId, TransactionOutcome, Turn, Vote,
};

use crate::member::{ATTEMPT, NodeFixture, lock};
use crate::runtime::ClusterNetworkManager;
use crate::verdict::Record;

/// A host's account, on a disk that loses nothing.
#[derive(Clone)]
pub struct Bank {
    account: Arc<Mutex<Account>>,
    record: Arc<Mutex<Record>>,
}

#[derive(Debug, Default)]
struct Account {
    balance: i64,
    /// The number and the amount of each prepared transfer.
    prepared: BTreeMap<TransactionId, (u64, i64)>,
}

impl Bank {
    /// Creates an empty account that reports its transaction outcomes to `record`.
    pub fn new(record: Arc<Mutex<Record>>) -> Bank {
        let account = Arc::default();
        Bank { account, record }
    }

    /// The sum of the committed changes.
    pub fn balance(&self) -> i64 {
        lock(&self.account).balance
    }

    /// Transactions that are neither committed nor aborted here.
    pub fn open_transactions(&self) -> usize {
        lock(&self.account).prepared.len()
    }

    fn finish(&self, transaction: TransactionId, commits: bool) {
        let mut account = lock(&self.account);
        if let Some((transfer, amount)) = account.prepared.remove(&transaction) {
            account.balance += if commits { amount } else { 0 };
            lock(&self.record).transfer_ended(transfer, commits);
        }
        lock(&self.record).ended(transaction, commits);
    }
}

impl Participant for Bank {
    async fn prepare(&self, transaction: TransactionId, operations: Vec<Payload>) -> Vote {
        let transfer = number(&operations[0][..8]);
        let amounts = operations.iter().map(|it| number(&it[8..]).cast_signed());
        let amount: i64 = amounts.sum();
        if amount < 0 && transfer.is_multiple_of(8) {
            lock(&self.record).transfer_ended(transfer, false);
            let why = "it does not want to pay".into();
            return Vote::No { why };
        }
        let prepared = &mut lock(&self.account).prepared;
        prepared.insert(transaction, (transfer, amount));
        Vote::Yes
    }

    async fn commit(&self, transaction: TransactionId) -> Result<(), String> {
        self.finish(transaction, true);
        Ok(())
    }

    async fn abort(&self, transaction: TransactionId) -> Result<(), String> {
        self.finish(transaction, false);
        Ok(())
    }

    async fn in_doubt(&self) -> Vec<TransactionId> {
        lock(&self.account).prepared.keys().copied().collect()
    }
}

/// Repeatedly transfers money from a host to the next two hosts.
pub async fn transfer(host: NodeFixture, manager: ClusterNetworkManager, interval: Duration) {
    for amount in 1_i64.. {
        sleep(interval).await;
        if lock(&host.client).stopping {
            return;
        }
        let to = |distance: u64| NodeId((host.node - 1 + distance) % host.nodes + 1);
        let changes = [(0, -2 * amount), (1, amount), (2, amount)];
        let transfer = {
            let mut record = lock(&host.record);
            record.begun += 1;
            record.begun
        };
        let operation = |by: i64| [transfer.to_le_bytes(), by.to_le_bytes()].concat();
        let changes = changes.map(|(distance, by)| (to(distance), operation(by)));
        if let Ok(outcome) = manager.transact(changes).await {
            let commits = matches!(outcome, TransactionOutcome::Committed);
            lock(&host.record).transfer_ended(transfer, commits);
        }
    }
}

/// A client counts its requests in a session, and sends each to the next node.
pub async fn count(client: u64, hosts: Vec<NodeFixture>, interval: Duration) {
    let (mut session, mut request) = (None, 1);
    for host in hosts
        .iter()
        .cycle()
        .skip(usize::try_from(client).unwrap_or(0))
    {
        sleep(interval).await;
        if lock(&host.client).stopping {
            return;
        }
        let Some(manager) = lock(&host.client).manager.clone() else {
            continue;
        };
        match timeout(ATTEMPT, ask(&manager, session, request)).await {
            Ok(Ok((id, reply))) => {
                lock(&host.record).counted(client, request, reply);
                (session, request) = (Some(id), request + 1);
            }
            Ok(Err(Error::SessionLost { .. })) => {
                lock(&host.record).lost(client, host.nodes);
                (session, request) = (None, 1);
            }
            // The client retries on the next node.
            Ok(Err(_)) | Err(_) => {}
        }
    }
}

async fn ask(
    manager: &ClusterNetworkManager,
    session: Option<SessionId>,
    request: u64,
) -> Result<(SessionId, u64), Error> {
    let mut session = match session {
        Some(id) => manager.sessions().resume(id).await?,
        None => manager.sessions().open().await?,
    };
    let reply = match session.turn(request) {
        Turn::New => {
            let count = number(session.state()) + 1;
            let bytes = count.to_le_bytes();
            session.save(request, bytes, bytes).await?;
            count
        }
        Turn::Done(reply) => number(&reply),
        Turn::Forgotten | Turn::Early { .. } => number(session.state()),
    };
    Ok((session.id(), reply))
}

/// Decodes a little-endian `u64`. Returns 0 for a state that was never saved.
fn number(bytes: &[u8]) -> u64 {
    bytes.try_into().map_or(0, u64::from_le_bytes)
}
