//! Clients with sessions: each counts its requests, on whichever node holds its session. A reply
//! that is not the number of its request shows that one was lost, or counted twice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quorate_tokio::{ClusterNetworkManager, Error, Request, Session, SessionId, Turn};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::client::{ATTEMPT, PAUSE, PROMPT};
use crate::protocol::Ask;

/// The table that the nodes with sessions have: the clients' own node has none.
pub(crate) const TABLE: &str = "sessions";
/// Sessions of the demo.
const SESSIONS: u64 = 200;
/// The pause of a client between two requests.
const INTERVAL: Duration = Duration::from_secs(1);

/// A client's request, which opens a session if it has none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Count {
    /// Its session, if it has one.
    session: Option<String>,
    number: u64,
}

/// The answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Counted {
    session: String,
    /// The node that answers.
    node: u64,
    /// Requests that the session has seen.
    count: u64,
}

/// The sessions that a node holds.
pub(crate) struct Counters {
    manager: ClusterNetworkManager,
    held: Mutex<BTreeMap<SessionId, Session>>,
}

impl Counters {
    pub(crate) fn new(manager: ClusterNetworkManager) -> Counters {
        Counters {
            manager,
            held: Mutex::default(),
        }
    }

    /// Counts a request once, however often the client makes it.
    ///
    /// # Errors
    /// When the session is lost, or another node has resumed it.
    pub(crate) async fn count(&self, request: &Count) -> Result<Counted, Error> {
        let (sessions, id) = (self.manager.sessions(), request.session.as_ref());
        let id: Option<SessionId> = id.and_then(|id| id.parse().ok());
        let held = id.and_then(|id| lock(&self.held).remove(&id));
        // A client that is ahead of the held session was served elsewhere meanwhile.
        let is_behind = |held: &Session| matches!(held.turn(request.number), Turn::Early { .. });
        let held = held.filter(|held| !is_behind(held));
        let mut session = match (held, id) {
            (Some(held), _) => held,
            (None, Some(id)) => sessions.resume(id).await?,
            (None, None) => sessions.open().await?,
        };
        let id = session.id();
        let count = match session.turn(request.number) {
            Turn::New => {
                let count = number(session.state()) + 1;
                let text = count.to_string();
                session.save(request.number, &text, &text).await?;
                count
            }
            Turn::Done(reply) => number(&reply),
            Turn::Forgotten | Turn::Early { .. } => number(session.state()),
        };
        lock(&self.held).insert(id, session);
        Ok(Counted {
            session: id.to_string(),
            node: self.manager.me().node.0,
            count,
        })
    }
}

fn number(text: &[u8]) -> u64 {
    let text = std::str::from_utf8(text).ok();
    text.and_then(|text| text.parse().ok()).unwrap_or(0)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The audit of the sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct SessionAudit {
    /// Sessions.
    pub(crate) sessions: u64,
    /// Sessions that moved to another node.
    pub(crate) moved: u64,
    /// Sessions whose last request was never answered.
    pub(crate) lost: u64,
    /// Requests that were answered.
    pub(crate) requests: u64,
    /// Replies that show a request that was lost, or counted twice.
    pub(crate) miscounted: u64,
}

/// All clients.
pub(crate) struct Clients {
    manager: ClusterNetworkManager,
    stopping: AtomicBool,
    requests: AtomicU64,
    moved: AtomicU64,
    lost: AtomicU64,
    miscounted: AtomicU64,
    failed: AtomicU64,
    workers: Mutex<JoinSet<()>>,
}

impl Clients {
    /// Clients that reach the nodes through this one.
    pub(crate) fn start(manager: &ClusterNetworkManager) -> Arc<Clients> {
        let clients = Arc::new(Clients {
            manager: manager.clone(),
            stopping: AtomicBool::new(false),
            requests: AtomicU64::new(0),
            moved: AtomicU64::new(0),
            lost: AtomicU64::new(0),
            miscounted: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            workers: Mutex::default(),
        });
        for client in 0..SESSIONS {
            let clients_of_task = Arc::clone(&clients);
            let work = async move { clients_of_task.work(client).await };
            lock(&clients.workers).spawn(work);
        }
        clients
    }

    /// Requests that got no answer within a second.
    pub(crate) fn failed(&self) -> u64 {
        self.failed.load(Ordering::Relaxed)
    }

    /// Ends the requests.
    pub(crate) async fn finish(&self) -> SessionAudit {
        self.stopping.store(true, Ordering::Relaxed);
        let workers = std::mem::take(&mut *lock(&self.workers));
        workers.join_all().await;
        SessionAudit {
            sessions: SESSIONS,
            moved: self.moved.load(Ordering::Relaxed),
            lost: self.lost.load(Ordering::Relaxed),
            requests: self.requests.load(Ordering::Relaxed),
            miscounted: self.miscounted.load(Ordering::Relaxed),
        }
    }

    /// Runs one client, which retries each request until it is answered. A client that still has no
    /// answer when the demo ends has lost its session.
    async fn work(&self, client: u64) {
        tokio::time::sleep(INTERVAL.mul_f64(client as f64 / SESSIONS as f64)).await;
        let mut request = Count {
            session: None,
            number: 1,
        };
        let mut nodes = BTreeSet::new();
        while !self.stopping.load(Ordering::Relaxed) {
            let begun = Instant::now();
            let counted = loop {
                if let Some(counted) = self.ask(client, &request).await {
                    break counted;
                }
                if self.stopping.load(Ordering::Relaxed) && begun.elapsed() > PROMPT {
                    self.lost.fetch_add(1, Ordering::Relaxed);
                    return;
                }
                tokio::time::sleep(PAUSE).await;
            };
            let is_late = begun.elapsed() > PROMPT;
            self.failed.fetch_add(u64::from(is_late), Ordering::Relaxed);
            let is_wrong = counted.count != request.number;
            self.miscounted
                .fetch_add(u64::from(is_wrong), Ordering::Relaxed);
            self.requests.fetch_add(1, Ordering::Relaxed);
            let has_moved = nodes.insert(counted.node) && nodes.len() == 2;
            self.moved
                .fetch_add(u64::from(has_moved), Ordering::Relaxed);
            request.session = Some(counted.session);
            request.number += 1;
            tokio::time::sleep(INTERVAL).await;
        }
    }

    async fn ask(&self, client: u64, request: &Count) -> Option<Counted> {
        let to = Request {
            affinity: Some(client),
            timeout: ATTEMPT,
            ..Request::read(TABLE)
        };
        let payload = serde_json::to_vec(&Ask::Count(request.clone())).ok()?;
        let reply = self.manager.request_to(&to, payload).await.ok()?;
        serde_json::from_slice(&reply).ok()
    }
}
