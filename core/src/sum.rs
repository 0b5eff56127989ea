//! Checksums for log records, snapshots and recordings.

// Only builds without `simd` call this crate. Cargo would report it as unused in the others.
use crc as _;
use twox_hash::XxHash3_64;

/// A checksum function. The checksum of zeros is not zero, so a run of zeros is no valid frame.
pub(crate) type Sum = fn(&[u8]) -> u32;

/// CRC-32C, which finds every error of a few bits: for the log and for snapshots.
pub(crate) fn crc32c(bytes: &[u8]) -> u32 {
    cfg_select! {
        feature = "simd" => crc32c::crc32c(bytes),
        _ => crc32c_by_table(bytes),
    }
}

#[cfg(any(test, not(feature = "simd")))]
fn crc32c_by_table(bytes: &[u8]) -> u32 {
    use crc::{CRC_32_ISCSI, Crc, Table};
    /// A static, so that its tables (16 KiB, sixteen bytes per step) exist once.
    static CRC32C: Crc<u32, Table<16>> = Crc::<u32, Table<16>>::new(&CRC_32_ISCSI);
    CRC32C.checksum(bytes)
}

/// The lower half of XXH3, at a tenth of the cost of CRC-32C: for recordings.
pub(crate) fn xxh3(bytes: &[u8]) -> u32 {
    (XxHash3_64::oneshot(bytes) & 0xffff_ffff) as u32
}

/// XXH3 of `bytes`, seeded with `number`.
pub(crate) fn xxh3_of(number: u64, bytes: &[u8]) -> u64 {
    XxHash3_64::oneshot_with_seed(number, bytes)
}

/// A hash of a sequence of fields. Snapshots hold such hashes, so it must not change.
#[derive(Default)]
pub(crate) struct Digest(u64);

impl Digest {
    #[inline]
    pub(crate) fn add(&mut self, field: &[u8]) {
        if field.len() <= 8 {
            let word = field
                .iter()
                .fold(0, |word, byte| word << 8 | u64::from(*byte));
            return self.mix(word);
        }
        self.mix(XxHash3_64::oneshot(field));
    }

    /// Each step is invertible, so two sequences that differ in one word never collide.
    fn mix(&mut self, word: u64) {
        let mixed = (self.0 ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = mixed ^ (mixed >> 32);
    }

    pub(crate) fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crc32c_is_the_same_with_and_without_the_feature_simd() {
        let bytes: alloc::vec::Vec<u8> = (0..20_000_u32).flat_map(u32::to_le_bytes).collect();
        for start in 0..8 {
            for len in (0..40).chain([767, 768, 769, 24_575, 24_576, 79_000]) {
                let part = &bytes[start..start + len];
                assert_eq!(crc32c(part), crc32c_by_table(part), "{start} {len}");
            }
        }
    }

    #[test]
    fn the_checksum_is_crc32c() {
        assert_eq!(crc32c(b"123456789"), 0xE306_9283);
    }
}
