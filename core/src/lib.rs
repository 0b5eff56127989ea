//! The deterministic, sans-IO state machine of Quorate.
//!
//! A [`Node`](node::Node) holds all the logic of one cluster node: SWIM membership, Raft election
//! and control log, role failover and the routing snapshot. It uses no clock, socket, thread, file
//! or global random source. A driver owns it and turns its actions into I/O. The driver below runs
//! a cluster of one node, with a simulated clock and no real disk, until a command is committed:
//!
//! ```
//! use std::collections::VecDeque;
//!
//! use quorate_core::id::{ClusterId, Lsn, NodeId, Ticket};
//! use quorate_core::node::{Action, Answer, Command, Config, Event, Node};
//! use quorate_core::{control, durable::Durable, seed::Seed, time::Time};
//!
//! let mut config = Config::lan(ClusterId::new("demo")?, NodeId(1), "127.0.0.1:7000".parse()?);
//! config.voters = [NodeId(1)].into();
//! let (seed, mut now) = (Seed::from_number(7), Time::ZERO);
//! let mut node = Node::recover(config.validate()?, Durable::default(), Lsn(0), &seed, now);
//!
//! let command = Command::Propose { request: None, command: control::Command::Barrier };
//! let mut events = VecDeque::from([Event::Command { ticket: Ticket(1), command }]);
//! let mut actions = Vec::new();
//! let answer = 'driver: loop {
//!     // A real driver waits for a message, an fsync or a command, at most until the deadline.
//!     let event = events.pop_front().unwrap_or_else(|| {
//!         now = node.deadline().map_or(now, |deadline| deadline.at.max(now));
//!         Event::Tick
//!     });
//!     node.step(now, event, &mut actions);
//!     for action in actions.drain(..) {
//!         match action {
//!             // Append the record to the log, and report when it is durable.
//!             Action::Persist { lsn, record: _ } => events.push_back(Event::Persisted(lsn)),
//!             Action::Reply { ticket: _, answer } => break 'driver answer,
//!             // Connections come back as `LinkUp`, `Received` and `LinkDown`.
//!             Action::Dial { .. } | Action::DialThrough { .. } | Action::Admit { .. } => {}
//!             Action::Send { .. } | Action::Hangup { .. } => {}
//!             // For the host: its replicated states, the routing table, diagnostics.
//!             Action::Machines(_) | Action::PublishRoutes(_) | Action::Notify(_) => {}
//!             Action::Halt(why) => panic!("{why}"),
//!         }
//!     }
//! };
//! assert!(matches!(answer, Ok(Answer::Applied { outcome: Ok(_), .. })));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Other state machines run beside the node: [`transport::Link`] for each connection,
//! [`transport::Traffic`] for each peer, [`replicated::Replica`] for each state of the host, and
//! [`transaction::Transactions`] and [`sessions::Sessions`], which exchange messages of their own.
//! [`balance::Snapshot`] is a routing table that any thread can read.
//!
//! Modules are arranged in layers; `tests/tidy.rs` checks what each may import.

#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(any(test, feature = "mutants"))]
extern crate std;

#[macro_use]
#[cfg(not(feature = "mutants"))]
mod mutant;
#[macro_use]
#[cfg(feature = "mutants")]
pub mod mutant;

// Layer 0: leaf modules.
pub mod error;
mod fingerprint;
pub mod fixed;
pub mod histogram;
pub mod id;
pub mod id_map;
pub mod level;
pub mod metric;
pub mod payload;
pub mod quorum;
mod retransmit;
pub mod seed;
mod settings;
mod sum;
pub mod time;
pub mod voters;

// Layer 1: the subsystems. None imports another, except that gossip imports membership.
pub mod control;
pub mod gossip;
pub mod membership;
pub mod raft;
pub mod transport;

// Layer 2: the read-only view over those subsystems.
pub mod cluster;

// Layer 3: modules that build on the view, or on the control state.
pub mod balance;
pub mod health;
pub mod placement;
pub mod replicated;
pub mod sessions;
pub mod transaction;

// Layer 4: unions of the subsystems' messages, records and notices.
pub mod durable;
pub mod metrics;
pub mod notice;
pub mod wire;

// Layer 5: the composition.
pub mod node;

// Layer 6: record and replay.
pub mod recording;
