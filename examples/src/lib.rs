//! Code shared by the programs of this package.

pub mod log;
pub mod pki;
