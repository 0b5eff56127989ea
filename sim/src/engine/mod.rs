//! The engines that run a plan.
//!
//! `des`, here, is a seeded event loop over the pure machines. The other engine, in `sim/madsim`,
//! runs the shipped runtime with simulated sockets and clocks.

pub mod des;
pub(crate) mod memory;
mod queue;

pub(crate) use queue::{Due, ProcessDue, Queue};
