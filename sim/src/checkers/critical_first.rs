//! A critical message waits on a connection behind at most one segment of bulk data.
//!
//! The checker parses the frames itself; `core/src/transport/frame.rs` describes their layout.

use super::Verdict;

/// Bytes before the body of a frame.
const HEADER_LEN: usize = 16;
/// Kinds of frames that are numbered: messages, requests, replies, data, credit.
const NUMBERED: [u8; 5] = [3, 4, 5, 11, 12];
/// The priority class of bulk data.
const LOW: u8 = 3;
/// The flag in the class byte that marks a message as continued in the next frame.
const MORE: u8 = 0x80;
/// One segment.
const BULK_BYTES_MAX: usize = 16 * 1024;

/// Tracks the frames that one host sends to another.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    /// The number of the last critical frame that waits on a connection.
    waiting: Option<u64>,
    /// Bulk bytes sent since a critical frame began to wait, or since the last one was sent.
    bulk: usize,
}

impl Checker {
    /// A critical message was queued; its last frame has this number.
    pub fn submitted(&mut self, number: u64) {
        if self.waiting.is_none() {
            self.bulk = 0;
        }
        self.waiting = Some(number);
    }

    /// A record of whole frames is sent.
    ///
    /// # Errors
    /// Too much bulk data goes out ahead of a waiting critical frame.
    pub fn left(&mut self, record: &[u8]) -> Verdict {
        let Some(waiting) = self.waiting else {
            return Ok(());
        };
        let mut rest = record;
        while let Some((header, behind)) = rest.split_at_checked(HEADER_LEN) {
            let len = usize::from(u16::from_le_bytes([header[4], header[5]]));
            rest = behind.get(len..).unwrap_or(&[]);
            if !NUMBERED.contains(&header[1]) {
                continue;
            }
            let class = header[2] & !MORE;
            if class == LOW {
                self.bulk += HEADER_LEN + len;
            }
            must!(
                self.bulk <= BULK_BYTES_MAX,
                "critical frame {waiting} waits behind {} bytes of bulk data",
                self.bulk
            )?;
            if class == 0 {
                let number = header.last_chunk().map_or(0, |it| u64::from_le_bytes(*it));
                self.bulk = 0;
                if number >= waiting {
                    self.waiting = None;
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(class: u8, number: u8, len: u16) -> Vec<u8> {
        let [low, high] = len.to_le_bytes();
        let mut frame = vec![1, 3, class, 0, low, high, 0, 0, number, 0, 0, 0, 0, 0, 0, 0];
        frame.resize(HEADER_LEN + usize::from(len), 7);
        frame
    }

    #[test]
    fn one_segment_of_bulk_between_critical_frames_is_accepted() {
        let mut checker = Checker::default();
        let full = frame(LOW, 1, 16_368);
        assert_eq!(checker.left(&full), Ok(()));
        assert_eq!(checker.left(&full), Ok(()), "nothing waits");
        checker.submitted(2);
        assert_eq!(checker.left(&full), Ok(()));
        assert_eq!(
            checker.left(&[frame(MORE, 1, 9), frame(2, 1, 900)].concat()),
            Ok(())
        );
        assert_eq!(checker.left(&full), Ok(()));
        assert_eq!(checker.left(&frame(0, 2, 9)), Ok(()));
        assert_eq!(checker.left(&full), Ok(()));
    }

    #[test]
    fn more_bulk_before_a_critical_frame_is_rejected() {
        let mut checker = Checker::default();
        checker.submitted(1);
        assert_eq!(checker.left(&frame(LOW | MORE, 1, 16_368)), Ok(()));
        assert!(checker.left(&frame(LOW, 2, 1)).is_err());
    }
}
