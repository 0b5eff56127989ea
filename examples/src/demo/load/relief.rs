//! One node becomes ten times slower: how soon do the others send their requests elsewhere?

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quorate_tokio::{ClusterNetworkManager, Request};
use serde::Serialize;
use tokio::task::JoinSet;

use super::Host;
use crate::report::Narrator;

/// How long a request takes at a healthy node, and at the slow one.
const WELL: Duration = Duration::from_millis(5);
const SLOW: Duration = Duration::from_millis(50);
/// Concurrent requests per node. So few that they wait for the service, not for the processors that
/// all nodes of this process share.
const CLIENTS: usize = 8;
/// How often the shares are sampled.
const WINDOW: Duration = Duration::from_millis(100);
/// The number of consecutive windows that must show the relief. A single one could be chance.
const WINDOWS: u32 = 3;
/// The slow node must have less than half of its fair share after this time.
const RELIEVED_MAX: Duration = Duration::from_secs(1);

/// How a node serves requests.
#[derive(Debug, Default)]
pub(super) struct Service {
    takes_micros: AtomicU64,
    taken: AtomicU64,
}

impl Service {
    /// Serves one request.
    pub(super) async fn serve(&self) {
        self.taken.fetch_add(1, Ordering::Relaxed);
        let micros = self.takes_micros.load(Ordering::Relaxed);
        tokio::time::sleep(Duration::from_micros(micros)).await;
    }

    fn set(&self, takes: Duration) {
        let micros = u64::try_from(takes.as_micros()).unwrap_or(u64::MAX);
        self.takes_micros.store(micros, Ordering::Relaxed);
    }
}

/// How the other nodes reacted to the slow node.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Relief {
    slow_node: u64,
    /// Its share of all requests in permille, every 100 ms since the slowdown.
    shares: Vec<u64>,
    /// When it had had less than half of its fair share for three windows.
    relieved_ms: Option<u64>,
    pub(super) kept: bool,
}

/// All nodes send each other requests; then the last one becomes slow.
pub(super) async fn run(hosts: &[Host], narrator: &Narrator) -> Option<Relief> {
    let slow = hosts.last()?;
    hosts.iter().for_each(|host| host.service.set(WELL));
    let is_over = Arc::new(AtomicBool::new(false));
    let mut clients = JoinSet::new();
    for host in hosts {
        for _ in 0..CLIENTS {
            clients.spawn(ask(host.manager.clone(), is_over.clone()));
        }
    }
    let mut ticks = tokio::time::interval(WINDOW);
    for _ in 0..10 {
        ticks.tick().await;
    }
    let taken = |host: &Host| host.service.taken.load(Ordering::Relaxed);
    let count = || (taken(slow), hosts.iter().map(taken).sum::<u64>());
    let fair = 1000 / hosts.len() as u64;
    let (mut before, since) = (count(), Instant::now());
    slow.service.set(SLOW);
    let (mut shares, mut relieved_ms, mut in_a_row) = (Vec::new(), None, 0);
    for _ in 0..15 {
        ticks.tick().await;
        let now = count();
        let share = (now.0 - before.0) * 1000 / (now.1 - before.1).max(1);
        in_a_row = if share < fair / 2 { in_a_row + 1 } else { 0 };
        if in_a_row == WINDOWS {
            let elapsed = u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX);
            relieved_ms.get_or_insert(elapsed);
        }
        shares.push(share);
        before = now;
    }
    is_over.store(true, Ordering::Relaxed);
    while clients.join_next().await.is_some() {}
    let limit = u128::from(relieved_ms.unwrap_or(u64::MAX));
    let relief = Relief {
        slow_node: slow.node.0,
        kept: limit <= RELIEVED_MAX.as_millis(),
        relieved_ms,
        shares,
    };
    narrator.say(&format!(
        "n{} became 10 times slower: its share of the requests, in permille, every 100 ms: {:?}",
        relief.slow_node, relief.shares
    ));
    narrator.say(&match relief.relieved_ms {
        Some(millis) => format!("  relieved after {millis} ms (fair is {fair})"),
        None => "  not relieved".to_owned(),
    });
    Some(relief)
}

/// Sends one request after another, each to the node that the router chooses.
async fn ask(manager: ClusterNetworkManager, is_over: Arc<AtomicBool>) {
    while !is_over.load(Ordering::Relaxed) {
        let _lost = manager.request_to(&Request::default(), b"work").await;
    }
}
