//! The client: a node of its own without a vote, that sends a steady stream of commands to the
//! role's holder and counts the acknowledged ones.
//!
//! Each worker writes its own register, one command at a time, and repeats a command under the same
//! request number until it is acknowledged. So at the end the version of its register must equal
//! the number of its commands: fewer means an acknowledged command was lost, more means one took
//! effect twice.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_tokio::{ClusterNetworkManager, Events, MessagePriority, NodeId, Request, control};
use serde::Serialize;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::child;
use crate::cluster::free_address;
use crate::protocol::{Ask, Write, Written};
use crate::report::millis;

/// The client's node number; the voters are numbered from 1.
pub(crate) const NODE: u64 = 100;
/// The number of concurrent commands.
const WORKERS: u64 = 8;
/// How long one attempt may take before it is repeated.
pub(crate) const ATTEMPT: Duration = Duration::from_millis(300);
/// The pause before a command is tried again.
pub(crate) const PAUSE: Duration = Duration::from_millis(5);
/// A command that is not acknowledged within this time, however often it was tried, has failed for
/// its user.
pub(crate) const PROMPT: Duration = Duration::from_secs(1);
/// How long a command is tried before the demo has failed.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The acknowledgements so far.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    /// Commands.
    pub(crate) acknowledged: u64,
    /// The time of the last acknowledgement.
    pub(crate) last: Option<Instant>,
    /// The time of each worker's last acknowledgement.
    last_of: [Option<Instant>; WORKERS as usize],
    /// The longest time between two acknowledgements.
    pub(crate) longest_gap: Duration,
    /// Commands that took longer than a second.
    pub(crate) failed: u64,
}

/// The final comparison of the registers with the acknowledgements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Audit {
    /// Commands acknowledged.
    pub(crate) acknowledged: u64,
    /// Acknowledged commands that are missing from the registers.
    pub(crate) lost: u64,
    /// Commands that took effect more than once.
    pub(crate) doubled: u64,
    /// The longest time without an acknowledgement.
    pub(crate) longest_gap_ms: u64,
}

/// Each worker returns its number and how many of its commands were acknowledged.
type Workers = JoinSet<io::Result<(u64, u64)>>;

/// The client.
#[derive(Clone)]
pub(crate) struct Client {
    manager: ClusterNetworkManager,
    progress: watch::Sender<Progress>,
    stopping: std::sync::Arc<AtomicBool>,
    workers: std::sync::Arc<Mutex<Workers>>,
}

impl Client {
    /// Starts the client's node, on whatever port is free, and joins it to the cluster.
    ///
    /// # Errors
    /// When the node cannot be started.
    pub(crate) async fn start_node(
        directory: &Path,
        voters: u64,
        seeds: Vec<SocketAddr>,
    ) -> io::Result<Client> {
        let home = directory.join(format!("n{NODE}"));
        let manager = loop {
            match child::start(&home, free_address()?, voters, None, None).await {
                Ok(manager) => break manager,
                Err(child::Trouble::PortBusy) => {}
                Err(child::Trouble::Damaged(why) | child::Trouble::Other(why)) => {
                    return Err(io::Error::other(why));
                }
            }
        };
        manager
            .join_cluster(seeds)
            .await
            .map_err(io::Error::other)?;
        let progress = watch::Sender::new(Progress::default());
        Ok(Client {
            manager,
            progress,
            stopping: AtomicBool::new(false).into(),
            workers: Mutex::default().into(),
        })
    }

    /// Waits until the client knows who holds the role.
    ///
    /// # Errors
    /// When it does not learn the holder within `timeout`.
    pub(crate) async fn ready(&self, timeout: Duration) -> io::Result<()> {
        let deadline = Instant::now() + timeout;
        while self.holder().is_none() {
            if Instant::now() > deadline {
                return Err(late("the client knows who holds the role"));
            }
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Starts sending commands.
    pub(crate) fn start(&self) {
        let mut workers = self
            .workers
            .lock()
            .unwrap_or_else(|poison| poison.into_inner());
        for worker in 1..=WORKERS {
            let client = self.clone();
            workers.spawn(async move { client.work(worker).await });
        }
    }

    /// The acknowledgements so far.
    pub(crate) fn progress(&self) -> Progress {
        *self.progress.borrow()
    }

    /// The moment of the first acknowledgement after `since` by a holder other than `node`.
    ///
    /// # Errors
    /// When there is none for a minute.
    pub(crate) async fn served_by_another(&self, node: u64, since: Instant) -> io::Result<Instant> {
        let mut progress = self.progress.subscribe();
        let is_served = |progress: &Progress| {
            progress.last.is_some_and(|last| last > since)
                && self.holder().is_some_and(|holder| holder.0 != node)
        };
        let served = tokio::time::timeout(TIMEOUT, progress.wait_for(is_served)).await;
        let served = served.ok().and_then(Result::ok).and_then(|it| it.last);
        served.ok_or_else(|| late("commands are acknowledged again"))
    }

    /// Waits until each worker has had a command acknowledged after `since`. Returns the time at
    /// which the last worker was served.
    ///
    /// # Errors
    /// When a worker waits for a minute.
    pub(crate) async fn all_served(&self, since: Instant) -> io::Result<Instant> {
        let mut progress = self.progress.subscribe();
        let is_served = |last: &Option<Instant>| last.is_some_and(|last| last > since);
        let all = progress.wait_for(|progress| progress.last_of.iter().all(is_served));
        let served = tokio::time::timeout(TIMEOUT, all).await;
        let served = served.ok().and_then(Result::ok).and_then(|it| it.last);
        served.ok_or_else(|| late("every client is served again"))
    }

    /// The longest time without an acknowledgement so far. Resets the measurement.
    pub(crate) fn take_longest_gap(&self) -> Duration {
        let mut longest = Duration::ZERO;
        self.progress
            .send_modify(|progress| longest = std::mem::take(&mut progress.longest_gap));
        longest
    }

    /// Ends the stream, then compares the registers with what was acknowledged.
    ///
    /// # Errors
    /// When a command was never acknowledged, or the registers cannot be read.
    pub(crate) async fn finish(&self) -> io::Result<Audit> {
        self.stopping.store(true, Ordering::Relaxed);
        let workers = {
            let mut workers = self
                .workers
                .lock()
                .unwrap_or_else(|poison| poison.into_inner());
            std::mem::take(&mut *workers)
        };
        let commands = workers
            .join_all()
            .await
            .into_iter()
            .collect::<io::Result<Vec<(u64, u64)>>>()?;
        // The barrier follows every acknowledged command in the log: once it is applied here, so
        // are they.
        let barrier = self.manager.propose(control::Command::Barrier).await?;
        barrier.outcome.map_err(io::Error::other)?;
        let Progress {
            acknowledged,
            longest_gap,
            ..
        } = self.progress();
        let mut audit = Audit {
            acknowledged,
            lost: 0,
            doubled: 0,
            longest_gap_ms: millis(longest_gap),
        };
        let mut counted = 0;
        for (worker, commands) in commands {
            let register = self
                .manager
                .read(&key(worker))
                .await
                .map_err(io::Error::other)?;
            let version = register.map_or(0, |register| register.version);
            audit.lost += commands.saturating_sub(version);
            audit.doubled += version.saturating_sub(commands);
            counted += commands;
        }
        audit.lost += acknowledged.abs_diff(counted);
        Ok(audit)
    }

    /// The client's node.
    pub(crate) fn manager(&self) -> &ClusterNetworkManager {
        &self.manager
    }

    /// Stops the client's node.
    pub(crate) async fn stop(&self) {
        self.manager.shutdown().await;
    }

    /// The role's holder, as far as the client knows.
    pub(crate) fn holder(&self) -> Option<NodeId> {
        let request = Request::to_role(child::primary());
        self.manager.route(&request).ok()
    }

    /// Sends one command after another. Returns the worker's number and how many were acknowledged.
    async fn work(&self, worker: u64) -> io::Result<(u64, u64)> {
        let mut request = 0;
        let mut events = self.manager.subscribe_to_events();
        while !self.stopping.load(Ordering::Relaxed) {
            request += 1;
            let (client, key, value) = (worker, key(worker), request.to_string());
            let write = Write {
                client,
                request,
                key,
                value,
            };
            let begun = Instant::now();
            let insist = tokio::time::timeout(TIMEOUT, self.insist(&write, &mut events)).await;
            insist.map_err(|_| late("a command is acknowledged"))??;
            self.count(worker, begun);
        }
        Ok((worker, request))
    }

    /// Repeats a command until it is acknowledged. Once another node holds the role it asks the new
    /// holder, since the old one may be dead.
    async fn insist(&self, write: &Write, events: &mut Events) -> io::Result<()> {
        let payload = serde_json::to_vec(&Ask::Write(write.clone()))?;
        let begun = Instant::now();
        loop {
            if let Some(holder) = self.holder() {
                let priority = MessagePriority::Normal;
                // With a fixed limit, a cluster that needs longer for a write would finish none.
                let limit = ATTEMPT + begun.elapsed();
                let answer = tokio::select! {
                    answer = self.manager.request(holder, &payload, priority, limit) => {
                        answer.ok().and_then(|bytes| serde_json::from_slice(&bytes).ok())
                    }
                    () = self.moved(holder, events) => None,
                };
                if let Some(Written::Acknowledged { .. }) = answer {
                    return Ok(());
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Waits until a node other than `holder` holds the role.
    async fn moved(&self, holder: NodeId, events: &mut Events) {
        while self.holder().is_none_or(|now| now == holder) {
            if events.next().await.is_none() {
                return std::future::pending().await;
            }
        }
    }

    fn count(&self, worker: u64, begun: Instant) {
        let now = Instant::now();
        self.progress.send_modify(|progress| {
            progress.failed += u64::from(now - begun > PROMPT);
            progress.last_of[worker as usize - 1] = Some(now);
            progress.acknowledged += 1;
            let gap = progress.last.map_or(Duration::ZERO, |last| now - last);
            progress.longest_gap = progress.longest_gap.max(gap);
            progress.last = Some(now);
        });
    }
}

fn key(worker: u64) -> String {
    format!("worker-{worker}")
}

fn late(what: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::TimedOut,
        format!("waited too long until {what}"),
    )
}
