//! Shared test helpers: certificates, nodes in temporary directories, timeouts, and
//! untrusted clients.
//!
//! The tests reach nodes through the public API only and never sleep: they await an event, and a
//! timeout is a failure.

pub mod bank;
pub mod broken_link;
pub mod cluster;
pub mod faulty_disk;
pub mod http;
pub mod pair;
pub mod pki;
pub mod proxy;
pub mod untrusted_client;
