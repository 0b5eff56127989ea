//! The read buffer of a connection: encrypted bytes from the socket.

/// Bytes asked of the socket at first. Most connections of a large cluster never need more.
const READ_BYTES_MIN: usize = 4 * 1024;
/// Bytes asked of the socket at once on a busy connection.
const READ_BYTES_MAX: usize = 128 * 1024;

/// Received bytes. A record is decrypted in place; an incomplete one waits at the front.
#[derive(Debug)]
pub(super) struct ReadBuffer {
    bytes: Vec<u8>,
    len: usize,
    /// The least room for a read. It doubles whenever a read fills the room.
    read_bytes: usize,
}

impl Default for ReadBuffer {
    fn default() -> ReadBuffer {
        ReadBuffer {
            bytes: Vec::new(),
            len: 0,
            read_bytes: READ_BYTES_MIN,
        }
    }
}

impl ReadBuffer {
    /// The received bytes that are not consumed yet.
    pub(super) fn bytes(&mut self) -> &mut [u8] {
        &mut self.bytes[..self.len]
    }

    /// Discards the first `count` bytes.
    pub(super) fn consume(&mut self, count: usize) {
        self.bytes.copy_within(count..self.len, 0);
        self.len -= count;
    }

    /// The free space for the next read.
    pub(super) fn room(&mut self) -> &mut [u8] {
        let end = self.len + self.read_bytes;
        if self.bytes.len() < end {
            self.bytes.resize(end, 0);
        }
        &mut self.bytes[self.len..]
    }

    /// Returns to the initial size, and keeps what was not consumed.
    pub(super) fn shrink(&mut self) {
        self.read_bytes = READ_BYTES_MIN;
        self.bytes.truncate(self.len + READ_BYTES_MIN);
        self.bytes.shrink_to_fit();
    }

    /// Marks `count` bytes of the room as filled.
    pub(super) fn commit(&mut self, count: usize) {
        self.len += count;
        if self.len == self.bytes.len() {
            self.read_bytes = (2 * self.read_bytes).min(READ_BYTES_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads and consumes at most `available` bytes. Returns the room that the read had, in KiB.
    fn read(buffer: &mut ReadBuffer, available: usize) -> usize {
        let room = buffer.room().len();
        buffer.commit(room.min(available));
        buffer.consume(room.min(available));
        room / 1024
    }

    #[test]
    fn buffer_grows_only_when_reads_fill_it() {
        let mut buffer = ReadBuffer::default();
        assert_eq!([1000; 7].map(|it| read(&mut buffer, it)), [4; 7]);
        let rooms = [usize::MAX; 7].map(|it| read(&mut buffer, it));
        assert_eq!(rooms, [4, 8, 16, 32, 64, 128, 128]);
        buffer.shrink();
        assert_eq!(read(&mut buffer, 1000), 4);
    }

    #[test]
    fn longest_record_fits_when_it_arrives_in_small_pieces() {
        let (mut buffer, record) = (ReadBuffer::default(), Vec::from_iter(0..=255).repeat(66));
        for piece in record.chunks(1000) {
            buffer.room()[..piece.len()].copy_from_slice(piece);
            buffer.commit(piece.len());
            buffer.shrink();
        }
        assert_eq!(buffer.bytes(), record);
    }
}
