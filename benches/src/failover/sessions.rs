//! Four nodes hold 10,000 sessions of 4 KiB. One node is killed with `kill -9`, and a client then
//! resumes every session through another node.

use std::time::{Duration, Instant};

use quorate_tokio::{ClusterNetworkManager, Error, SessionId, Turn};
use tokio::task::JoinSet;

use super::BENCH;
use crate::comparison::{Figure, Goal, Paired};
use crate::state::{self, Nodes};

const SESSIONS: usize = 10_000;
const STATE_BYTES: usize = 4096;
/// The number of sessions that are saved or resumed concurrently.
const CONCURRENCY: usize = 64;

/// Measures the time until all sessions are resumed, and until 99 % are.
pub fn run(rounds: u32) -> Vec<Figure> {
    let runtime = state::runtime();
    let took: Vec<(f64, f64)> = (0..rounds).map(|_| runtime.block_on(round())).collect();
    let case = format!("{SESSIONS} sessions after a crash, until the last goes on");
    let figure = Paired::new(BENCH, case, "ms", "99 % of them").less_is_better(&took);
    vec![figure.with_goal(Goal::AtMost(2_000.0))]
}

async fn round() -> (f64, f64) {
    let directory = tempfile::tempdir().expect("a directory");
    let home = directory.path().join("n4");
    let names = vec!["n4.bench.quorate".to_owned()];
    let nodes = Nodes::start(state::MAP, directory.path(), &[(&home, names)]);
    let listen = ([127, 0, 0, 1], state::free_port()).into();
    let manager = ClusterNetworkManager::builder(listen).home(&home).build();
    let manager = manager.await.expect("a node");
    manager.start().await.expect("it starts");
    while manager.join_cluster(nodes.addresses.clone()).await.is_err() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let all = (0..SESSIONS).collect();
    let opened = retry_each(&manager, all, |manager, _| async move {
        let mut session = manager.sessions().open().await?;
        session.save(1, vec![7; STATE_BYTES], "done").await?;
        Ok(session.id())
    });
    let ids: Vec<SessionId> = opened.await.into_iter().map(|(id, _)| id).collect();
    nodes.processes.kill(1);
    let killed = Instant::now();
    let resumed = retry_each(&manager, ids, |manager, id| async move {
        let session = manager.sessions().resume(id).await?;
        assert_eq!(session.state().len(), STATE_BYTES, "nothing is lost");
        assert_eq!(session.turn(1), Turn::Done(b"done".to_vec().into()));
        Ok(())
    });
    let mut took: Vec<Duration> = resumed.await.iter().map(|it| it.1 - killed).collect();
    took.sort_unstable();
    manager.shutdown().await;
    let millis = |at: usize| took[at].as_secs_f64() * 1000.0;
    (millis(SESSIONS - 1), millis(SESSIONS * 99 / 100))
}

/// Retries `work` on each item until it succeeds. Returns each result with its completion time.
async fn retry_each<T, R, F>(
    manager: &ClusterNetworkManager,
    all: Vec<T>,
    work: impl Fn(ClusterNetworkManager, T) -> F + Copy + Send + 'static,
) -> Vec<(R, Instant)>
where
    T: Copy + Send + Sync + 'static,
    R: Send + 'static,
    F: Future<Output = Result<R, Error>> + Send,
{
    let mut tasks = JoinSet::new();
    for part in all.chunks(all.len().div_ceil(CONCURRENCY)) {
        let (manager, part) = (manager.clone(), part.to_vec());
        tasks.spawn(async move {
            let mut done = Vec::new();
            for it in part {
                let result = loop {
                    if let Ok(result) = work(manager.clone(), it).await {
                        break result;
                    }
                };
                done.push((result, Instant::now()));
            }
            done
        });
    }
    tasks.join_all().await.into_iter().flatten().collect()
}
