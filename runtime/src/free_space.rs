//! The disk space that recordings and downloads leave to the write-ahead log.

use std::path::Path;

/// This much stays free, or half of a small disk.
const FREE_BYTES_MIN: u64 = 256 << 20;

/// Whether `len` more bytes leave space for the write-ahead log: without it, the node halts.
/// Blocks.
pub(crate) fn leaves_free_space(path: &Path, len: u64) -> bool {
    size_and_free_space(path)
        .is_none_or(|(size, free)| free >= len.saturating_add(FREE_BYTES_MIN.min(size / 2)))
}

#[cfg(unix)]
fn size_and_free_space(path: &Path) -> Option<(u64, u64)> {
    // Some virtual file systems report no size.
    let disk = rustix::fs::statvfs(path).ok();
    let disk = disk.filter(|it| it.f_blocks > 0)?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    Some((bytes(disk.f_blocks), bytes(disk.f_bavail)))
}

#[cfg(not(unix))]
fn size_and_free_space(_: &Path) -> Option<(u64, u64)> {
    None
}
