//! The disk space that recordings and downloads leave to the write-ahead log.

use std::fs::File;

/// This much stays free, or half of a small disk.
const FREE_BYTES_MIN: u64 = 256 << 20;

/// Whether `len` more bytes on the disk of `file` leave space for the write-ahead log: without it,
/// the node halts. The file may have been deleted. Blocks.
pub(crate) fn leaves_free_space(file: &File, len: u64) -> bool {
    size_and_free_space(file)
        .is_none_or(|(size, free)| free >= len.saturating_add(FREE_BYTES_MIN.min(size / 2)))
}

#[cfg(unix)]
fn size_and_free_space(file: &File) -> Option<(u64, u64)> {
    // Some virtual file systems report no size.
    let disk = rustix::fs::fstatvfs(file).ok();
    let disk = disk.filter(|it| it.f_blocks > 0)?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    Some((bytes(disk.f_blocks), bytes(disk.f_bavail)))
}

#[cfg(not(unix))]
fn size_and_free_space(_: &File) -> Option<(u64, u64)> {
    None
}
