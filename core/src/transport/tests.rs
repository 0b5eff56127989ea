//! Links and sessions through their public calls.

mod connection;
mod faults;
mod harness;
mod limits;
mod priorities;
mod resumption;
mod streams;
mod traffic;
