//! Other libraries for the same task, each used as its documentation shows, over mutual TLS 1.3
//! with the same certificates: gRPC (`tonic`), QUIC (`quinn`), calls (`tarpc`).

pub mod calls;
pub mod certificates;
pub mod grpc;
pub mod quic;

/// Spawns `tasks` clients and collects the latencies of all their requests.
async fn run_concurrently<F>(tasks: u64, asking: impl Fn() -> F) -> Vec<u64>
where
    F: Future<Output = Vec<u64>> + Send + 'static,
{
    let tasks: Vec<_> = (0..tasks).map(|_| tokio::spawn(asking())).collect();
    let mut latencies = Vec::new();
    for task in tasks {
        latencies.extend(task.await.expect("it ran"));
    }
    latencies
}
