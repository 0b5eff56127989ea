//! A disk in memory that survives its node: unsynced writes are lost when the node is killed.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use madsim::time::sleep;
use quorate_runtime::{Disk, Pending, Segment, Write};

use crate::member::lock;

/// How long a sync takes.
const SYNC: Duration = Duration::from_millis(1);

/// The synced log segments of a node, shared by all its boots.
pub type DurableLog = Arc<Mutex<Vec<Segment>>>;

/// The disk of one boot of a node.
#[derive(Debug)]
pub struct SimDisk {
    /// The number of its node.
    pub node: u64,
    /// The segments that survive a crash.
    pub durable_log: DurableLog,
}

impl Disk for SimDisk {
    fn name(&self) -> PathBuf {
        PathBuf::from(format!("disk of n{}", self.node))
    }

    fn load(&mut self) -> Pending<'_, Vec<Segment>> {
        Box::pin(async { Ok(lock(&self.durable_log).clone()) })
    }

    fn resume(&mut self, len: u64) -> Pending<'_, ()> {
        Box::pin(async move {
            let len = usize::try_from(len).map_err(io::Error::other)?;
            if let Some(last) = lock(&self.durable_log).last_mut() {
                last.bytes.truncate(len);
            }
            Ok(())
        })
    }

    fn write(&mut self, write: Write) -> Pending<'_, ()> {
        Box::pin(async move {
            sleep(SYNC).await;
            write.perform(&mut lock(&self.durable_log));
            Ok(())
        })
    }
}
