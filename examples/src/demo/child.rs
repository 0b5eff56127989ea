//! One node, in its own process. It serves writes while it holds the role, reports its events and
//! executes the parent's orders.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use quorate_tokio::id::{ClientId, Epoch, RequestId, RoleName};
use quorate_tokio::{
    ClusterEvent, ClusterNetworkManager, DiskError, Events, HttpConfig, Identity, NodeId,
    Placement, Recording, Restart, Role, RoleSpec, StartError, control,
};
use tokio::io::{AsyncBufReadExt, BufReader};

use crate::protocol::{Ask, Order, Report, Write, Written};
use crate::sessions::{self, Counters};
use crate::transfers::{self, Account};

/// The time between two polls of the node's status.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The arguments of a node; the demo starts its nodes itself.
#[derive(Clone, Debug, Args)]
pub(crate) struct Arguments {
    /// The directory of its certificate, key and log.
    #[arg(long)]
    home: PathBuf,
    /// The address to listen on.
    #[arg(long)]
    listen: SocketAddr,
    /// The voters are numbered from 1 to this.
    #[arg(long)]
    voters: u64,
    /// The addresses of the other nodes.
    #[arg(long, value_delimiter = ',')]
    seeds: Vec<SocketAddr>,
    /// The directory for its recording.
    #[arg(long)]
    record: Option<PathBuf>,
    /// If its log is damaged, discard it and rebuild from the other nodes.
    #[arg(long)]
    rebuild: bool,
}

/// Why a node did not start.
pub(crate) enum Trouble {
    /// Another process listens on its port.
    PortBusy,
    /// Its log is damaged.
    Damaged(String),
    /// Anything else.
    Other(String),
}

/// The role of the demo.
pub(crate) fn primary() -> RoleName {
    RoleName::new("primary").unwrap_or_else(|_| unreachable!("the name is well formed"))
}

/// Starts a node of the demo.
///
/// # Errors
/// [`Trouble`] says why it does not run.
pub(crate) async fn start(
    home: &Path,
    listen: SocketAddr,
    voters: u64,
    record: Option<PathBuf>,
    account: Option<Account>,
) -> Result<ClusterNetworkManager, Trouble> {
    let identity = Identity::load(home).map_err(|error| Trouble::Other(error.to_string()))?;
    let role = RoleSpec::new(primary(), Placement::Leader);
    let mut builder = ClusterNetworkManager::builder(listen)
        .identity(identity)
        .data_dir(home.join("data"))
        .http(HttpConfig::at(([127, 0, 0, 1], 0).into()))
        .configure(move |config| {
            config.voters = (1..=voters).map(NodeId).collect();
            config.roles = vec![role];
            // So low that even a short demo compacts its logs, and catches nodes up by snapshot.
            config.raft.snapshot_bytes = 64 << 10;
        });
    if let Some(directory) = record {
        builder = builder.record(Recording {
            recordings_max: 1000,
            ..Recording::new(directory)
        });
    }
    if let Some(account) = account {
        builder = builder.participant(account);
    }
    let manager = builder.build().await.map_err(trouble)?;
    manager.start().await.map_err(trouble)?;
    Ok(manager)
}

/// Discards the log of a node.
async fn rebuild(home: &Path, listen: SocketAddr) -> Result<(), Trouble> {
    let builder = ClusterNetworkManager::builder(listen).home(home);
    builder.rebuild().await.map_err(trouble)
}

fn trouble(error: StartError) -> Trouble {
    if error.is_port_in_use() {
        Trouble::PortBusy
    } else if matches!(error, StartError::Disk(DiskError::Corrupt { .. })) {
        Trouble::Damaged(error.to_string())
    } else {
        Trouble::Other(error.to_string())
    }
}

/// Runs a node until its standard input ends.
pub(crate) async fn run(arguments: Arguments) -> ExitCode {
    let Arguments {
        home,
        listen,
        voters,
        record,
        ..
    } = &arguments;
    let account = match Account::open(home) {
        Ok(account) => account,
        Err(error) => {
            let why = error.to_string();
            tell(&Report::Failed { why });
            return ExitCode::FAILURE;
        }
    };
    let begin = || {
        start(
            home,
            *listen,
            *voters,
            record.clone(),
            Some(account.clone()),
        )
    };
    let mut started = begin().await;
    if let (Err(Trouble::Damaged(why)), true) = (&started, arguments.rebuild) {
        tell(&Report::Refused { why: why.clone() });
        let gave_up = rebuild(home, *listen).await;
        started = match gave_up {
            Ok(()) => begin().await,
            Err(trouble) => Err(trouble),
        };
    }
    let manager = match started {
        Ok(manager) => manager,
        Err(Trouble::PortBusy) => {
            tell(&Report::PortBusy);
            return ExitCode::SUCCESS;
        }
        Err(Trouble::Damaged(why) | Trouble::Other(why)) => {
            tell(&Report::Failed { why });
            return ExitCode::FAILURE;
        }
    };
    let events = manager.subscribe_to_events();
    let boot = manager.status().await.map_or(0, |status| status.me.boot);
    let page = manager.http_addr();
    tell(&Report::Started { boot, page });
    tokio::spawn(watch(events));
    tokio::spawn(tell_of_vote(manager.clone()));
    tokio::spawn(serve(manager.clone(), account));
    let joining = manager.clone();
    let seeds = arguments
        .seeds
        .into_iter()
        .filter(|seed| *seed != arguments.listen)
        .collect();
    tokio::spawn(async move { joining.join_cluster(seeds).await });
    obey(&manager, arguments.voters).await;
    manager.shutdown().await;
    ExitCode::SUCCESS
}

fn tell(report: &Report) {
    if let Ok(line) = serde_json::to_string(report) {
        println!("{line}");
    }
}

/// Waits until this node votes. A node that is being rebuilt does not vote for a while.
async fn tell_of_vote(manager: ClusterNetworkManager) {
    while let Ok(status) = manager.status().await {
        if status.role != Role::Learner && !status.voters.is_joint() {
            return tell(&Report::Votes);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reports the cluster's events.
#[allow(clippy::wildcard_enum_match_arm)] // The runtime's events are an open set.
async fn watch(mut events: Events) {
    while let Some(event) = events.next().await {
        let Ok(happened) = event else { continue };
        match happened.event {
            ClusterEvent::Joined(member) => {
                let peer = member.peer();
                tell(&Report::Joined {
                    node: peer.node.0,
                    boot: peer.boot,
                });
            }
            ClusterEvent::Suspected { peer, .. } => {
                tell(&Report::Suspected {
                    node: peer.node.0,
                    boot: peer.boot,
                });
            }
            ClusterEvent::Died { peer, .. } => {
                tell(&Report::Died {
                    node: peer.node.0,
                    boot: peer.boot,
                });
            }
            ClusterEvent::LeaderChanged { term, leader } => {
                tell(&Report::Leader {
                    node: leader.map(|leader| leader.0),
                    term: term.0,
                });
            }
            ClusterEvent::RoleChanged {
                role,
                holder,
                epoch,
            } => {
                let (role, holder) = (role.to_string(), holder.map(|holder| holder.node.0));
                tell(&Report::Role {
                    role,
                    holder,
                    epoch: epoch.0,
                });
            }
            ClusterEvent::Restart(plan) => {
                let is_well = |end: &control::RestartEnd| *end == control::RestartEnd::Finished;
                tell(&Report::Restart {
                    done: plan.done,
                    current: plan.current.map(|peer| peer.node.0),
                    end: plan.end.map(|end| (is_well(&end), end.to_string())),
                });
            }
            // The demo ignores all other events, including future ones.
            _ => {}
        }
    }
}

/// Answers the clients' writes.
async fn serve(manager: ClusterNetworkManager, account: Account) {
    let messages = manager.messages();
    if let Err(error) = manager.serve_tables(None, &[sessions::TABLE]).await {
        let why = error.to_string();
        return tell(&Report::Failed { why });
    }
    let counters = Arc::new(Counters::new(manager.clone()));
    while let Some(incoming) = messages.next().await {
        let (manager, account) = (manager.clone(), account.clone());
        let counters = Arc::clone(&counters);
        tokio::spawn(async move {
            let Some(reply) = incoming.reply else { return };
            let answered = match serde_json::from_slice(&incoming.payload) {
                Ok(Ask::Write(write)) => {
                    serde_json::to_vec(&write_as_holder(&manager, write).await)
                }
                Ok(Ask::Count(count)) => match counters.count(&count).await {
                    Ok(counted) => serde_json::to_vec(&counted),
                    // Without an answer the client asks again.
                    Err(_) => return,
                },
                Ok(Ask::Books) => serde_json::to_vec(&account.books()),
                Err(_) => return,
            };
            if let Ok(bytes) = answered {
                // A requester that is gone asks again.
                let _ = reply.send(&bytes);
            }
        });
    }
}

/// Writes under this node's epoch of the role. If the role moves meanwhile, the log refuses the
/// write.
async fn write_as_holder(manager: &ClusterNetworkManager, write: Write) -> Written {
    let Some(state) = manager.role(primary()).state() else {
        return Written::Elsewhere { holder: None };
    };
    if state.holder != Some(manager.me()) {
        return Written::Elsewhere {
            holder: state.holder.map(|holder| holder.node.0),
        };
    }
    let command = control::Command::Write {
        role: primary(),
        epoch: state.epoch,
        key: write.key,
        value: write.value.into_bytes().into(),
    };
    let (client, request) = (ClientId(write.client), RequestId(write.request));
    match manager.propose_as(client, request, command).await {
        Ok(applied) => match applied.outcome {
            Ok(control::Effect::Written { version }) => Written::Acknowledged { version },
            Ok(other) => Written::Again {
                why: format!("{other:?}"),
            },
            Err(refused) => Written::Again {
                why: refused.to_string(),
            },
        },
        Err(error) => Written::Again {
            why: error.to_string(),
        },
    }
}

/// Begins a rolling restart of the voters; the client is not one of them.
async fn restart(manager: &ClusterNetworkManager, voters: u64, verify: Duration) {
    let restart = Restart {
        nodes: Some((1..=voters).map(NodeId).collect()),
        verify,
        ..Restart::default()
    };
    if let Err(error) = manager.rolling_restart(restart).await {
        let why = format!("the rolling restart does not begin: {error}");
        tell(&Report::Failed { why });
    }
}

/// Executes orders until the input ends.
async fn obey(manager: &ClusterNetworkManager, voters: u64) {
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let epoch = match serde_json::from_str(&line) {
            Ok(Order::WriteUnder { epoch }) => epoch,
            Ok(Order::RollingRestart { verify_ms }) => {
                restart(manager, voters, Duration::from_millis(verify_ms)).await;
                continue;
            }
            Ok(Order::Transfer { to }) => {
                transfers::transfer_large(manager, NodeId(to)).await;
                continue;
            }
            Err(_) => continue,
        };
        let command = control::Command::Write {
            role: primary(),
            epoch: Epoch(epoch),
            key: "zombie".into(),
            value: b"from the past".to_vec().into(),
        };
        let (accepted, why) = match manager.propose(command).await {
            Ok(applied) => match applied.outcome {
                Ok(effect) => (true, format!("{effect:?}")),
                Err(refused) => (false, refused.to_string()),
            },
            // A missing answer does not count as a refusal.
            Err(error) => (true, error.to_string()),
        };
        tell(&Report::Wrote { accepted, why });
    }
}
