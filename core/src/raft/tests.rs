//! Tests of whole clusters, of single nodes, and with random faults.

mod announcement;
mod batch;
mod bootstrap;
mod change;
mod cluster;
mod eligibility;
mod full_link;
mod helpers;
mod jitter;
mod learners;
mod lease;
mod leaving;
mod matching;
mod partitions;
mod random;
mod read;
mod read_index;
mod rebuild;
mod replication;
mod single_node;
mod snapshot;
mod snapshot_parts;
mod split_votes;
mod step_down;
mod transfer;
mod witness;
