//! A disk that fails or stalls on demand.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_runtime::{Disk, Pending, Segment, Write};

/// It keeps nothing. Clones share their faults.
#[derive(Clone, Default)]
pub struct FaultyDisk {
    /// Writes fail.
    pub is_broken: Arc<AtomicBool>,
    /// Writes wait for `unblock`.
    pub is_stuck: Arc<AtomicBool>,
    /// Completes a write that is stuck.
    pub unblock: Arc<tokio::sync::Notify>,
}

impl Disk for FaultyDisk {
    fn name(&self) -> PathBuf {
        "faulty disk".into()
    }

    fn load(&mut self) -> Pending<'_, Vec<Segment>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    fn resume(&mut self, _len: u64) -> Pending<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    fn write(&mut self, _write: Write) -> Pending<'_, ()> {
        Box::pin(async {
            if self.is_stuck.load(Ordering::SeqCst) {
                self.unblock.notified().await;
            }
            if self.is_broken.load(Ordering::SeqCst) {
                return Err(io::Error::other("no more"));
            }
            Ok(())
        })
    }
}
