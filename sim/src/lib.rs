//! The simulator: a seed expands to a plan of faults, an engine runs the plan on real nodes, and
//! checkers verify safety and liveness properties.
//!
//! ```text
//! seed ── swarm ──► Plan ── engine::des ──► events of real Nodes, Links and log bytes
//!                    │                              │
//!                 a text                 checkers · trace hash · timeline ──► Report
//! ```
//!
//! The plan that a seed generates changes with the code, so regressions are stored as plans.
//!
//! # Example
//!
//! ```
//! use quorate_sim::engine::des::{self, Options};
//! use quorate_sim::plan::Plan;
//!
//! let text = "
//!     nodes 3
//!     at 3s crash leader, restart after 1s
//!     expect new leader within 2s
//!     end at 15s
//! ";
//! let plan = Plan::from_text("example", text)?;
//! let report = des::run(&plan, Options::default());
//! assert_eq!(report.violation, None);
//! assert_eq!(report.unmet().count(), 0);
//! # Ok::<(), quorate_sim::scenario::Problems>(())
//! ```
//!
//! # Map
//!
//! * **Describe a run:** a [`plan`] comes from a text in the [`scenario`] language, from the named
//!   [`scenarios`], or from a seed ([`swarm`]).
//! * **Run it:** an [`engine`] steps the [`simulation`] with its [`network`], [`disk`] and
//!   clients. [`host_state`] adds your own replicated state. [`soak`] runs many seeds.
//! * **Judge it:** the [`checkers`] hold for every run, and [`mod@expect`] for one scenario. The
//!   [`report`] has their results. [`marks`] and [`mutants`] show what the search reaches.
//! * **Understand a failure:** [`shrink`] makes the plan small. [`replay`], [`why`], [`diff`] and
//!   [`view`] read the [`record`] of a run, or one of real nodes ([`recording_import`]).
//! * **The command `sim`** is [`cli`].

pub mod bench;
pub mod checkers;
pub mod cli;
pub mod diff;
pub mod disk;
pub mod engine;
pub mod expect;
pub mod formatting;
pub mod host_state;
pub mod input_resolution;
mod margins;
pub mod marks;
pub mod meter;
pub mod mutants;
pub mod network;
mod panics;
mod parallel;
pub mod plan;
pub mod record;
pub mod recording_import;
pub mod replay;
pub mod report;
pub mod scenario;
pub mod scenarios;
pub mod sends;
pub mod shrink;
pub mod simulation;
pub mod soak;
pub mod span;
pub mod steps;
pub mod swarm;
pub mod timeline;
pub mod trace;
pub mod view;
pub mod why;
mod words;
