//! Tests of the public API, on both runtimes. They form one binary, because linking takes longer
//! than most of the tests.

/// Runs each of the given tests on tokio and on smol.
macro_rules! on_both_runtimes {
    ($($test:ident,)+) => {
        $(
            mod $test {
                #[tokio::test(flavor = "multi_thread")]
                async fn on_tokio() {
                    super::$test::<quorate_tokio::runtime::TokioRuntime>().await;
                }

                #[tokio::test(flavor = "multi_thread")]
                async fn on_smol() {
                    super::$test::<quorate_smol::SmolRuntime>().await;
                }
            }
        )+
    };
}

mod admission;
mod async_traits;
mod bootstrap;
mod certificates;
mod cluster;
mod discovery;
mod failover;
mod health;
mod http;
mod identities;
mod levels;
mod links;
mod quotas;
mod rebuild;
mod recorder;
mod recovery;
mod refusals;
mod replicated;
mod restart;
mod roles;
mod routing;
mod sessions;
mod start;
mod state;
mod state_in_sqlite;
mod streams;
mod transactions;
mod transport;
