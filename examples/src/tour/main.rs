//! What a database does with Quorate: one short file for each use. Each runs three nodes in this
//! process, stops some of them, and checks what it shows.
//!
//! ```sh
//! cargo run --bin tour                    # all of them, in some seconds
//! cargo run --bin tour session_failover   # one
//! ```

#[cfg(feature = "axum")]
mod http_service;
mod leader_job;
mod load_balancer;
mod nodes;
mod rolling_restart;
mod session_failover;

use std::time::Duration;

use crate::nodes::{Done, Nodes};

#[tokio::main]
async fn main() -> Done {
    let wanted = std::env::args().nth(1);
    let mut count = 0;
    macro_rules! show {
        ($($name:ident)+) => {$(
            if wanted.as_deref().is_none_or(|wanted| wanted == stringify!($name)) {
                println!("\n{}", stringify!($name));
                let shown = async { $name::show(Nodes::start().await?).await };
                tokio::time::timeout(Duration::from_mins(2), shown).await??;
                count += 1;
            }
        )+};
    }
    show!(leader_job load_balancer rolling_restart session_failover);
    #[cfg(feature = "axum")]
    show!(http_service);
    match count {
        0 => Err("there is no such example: see the files beside main.rs. \
            `http_service` needs `--features axum`"
            .into()),
        _ => Ok(()),
    }
}
