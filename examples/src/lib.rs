//! What the programs of this package share.

pub mod log;
pub mod pki;
