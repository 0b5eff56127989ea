//! The simulator: a seed expands to a plan of faults, an engine runs the plan on real nodes, and
//! checkers verify safety and liveness properties.
//!
//! ```text
//! seed ── swarm ──► Plan ── engine::des ──► events of real Nodes, Links and log bytes
//!                    │                              │
//!                 a text                 checkers · trace hash · timeline ──► Report
//! ```
//!
//! A seed's meaning changes with the code, a plan's does not: a regression is stored as a plan.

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
pub mod plan;
pub mod readers;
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
pub mod workload;
