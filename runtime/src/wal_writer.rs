//! The WAL writer, the task that makes records durable: one write and one sync per batch, while the
//! next batch gathers (group commit).

use std::time::Duration;

use async_channel::{Receiver, Sender};
use quorate_core::durable::STALL_TIMEOUT;
use quorate_core::durable::segments::Write;
use quorate_core::id::Lsn;

use crate::disk::{Disk, write_all};
use crate::mailbox::DriverEvent;
use crate::runtime::Runtime;

/// A stalled batch is reported again at this interval.
const STALL_AGAIN: Duration = Duration::from_secs(2);
/// Bytes written at once; more wait for the next sync.
const BATCH_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Encoded records.
#[derive(Debug)]
pub(crate) struct Batch {
    /// The number of the last record.
    pub(crate) last: Lsn,
    pub(crate) writes: Vec<Write>,
}

impl Batch {
    fn len(&self) -> usize {
        self.writes.iter().map(Write::len).sum()
    }
}

/// Writes batches until the queue is closed and empty, or the disk fails.
pub(crate) async fn write<S: Runtime>(
    runtime: S,
    mut disk: Box<dyn Disk>,
    queue: Receiver<Batch>,
    mailbox: Sender<DriverEvent>,
) {
    while let Ok(mut batch) = queue.recv().await {
        while batch.len() < BATCH_BYTES_MAX
            && let Ok(next) = queue.try_recv()
        {
            Write::join(&mut batch.writes, next.writes);
            batch.last = next.last;
        }
        let mut limit = stall_limit(batch.len());
        let mut work = Box::pin(write_all(disk.as_mut(), batch.writes));
        let result = loop {
            if let Some(result) = runtime.within(limit, &mut work).await {
                break result;
            }
            // Reported repeatedly: another voter that could lead may have been down.
            let _driver_gone = mailbox.send(DriverEvent::DiskStalled).await;
            limit = STALL_AGAIN;
        };
        drop(work);
        // Queued batches are still written after the driver has ended.
        match result {
            Ok(()) => {
                let _driver_gone = mailbox.send(DriverEvent::Persisted(batch.last)).await;
            }
            Err(error) => {
                queue.close();
                let reason = format!("{}: {error}", disk.name().display());
                let _driver_gone = mailbox.send(DriverEvent::Halt { reason }).await;
                return;
            }
        }
    }
}

/// After this time a batch is reported to the core, which then transfers leadership. A batch with a
/// snapshot gets as much time again for each further [`BATCH_BYTES_MAX`].
fn stall_limit(bytes: usize) -> Duration {
    STALL_TIMEOUT
        .saturating_mul(u32::try_from(bytes / BATCH_BYTES_MAX).map_or(u32::MAX, |it| it + 1))
}
