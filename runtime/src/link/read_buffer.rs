//! The read buffer of a connection: encrypted bytes from the socket.

/// Bytes asked of the socket at once.
const READ_BYTES: usize = 128 * 1024;

/// Received bytes. A record is decrypted in place; an incomplete one waits at the front.
#[derive(Debug, Default)]
pub(super) struct ReadBuffer {
    bytes: Vec<u8>,
    len: usize,
}

impl ReadBuffer {
    /// What has arrived and was not consumed.
    pub(super) fn bytes(&mut self) -> &mut [u8] {
        &mut self.bytes[..self.len]
    }

    /// Discards the first `count` bytes.
    pub(super) fn consume(&mut self, count: usize) {
        self.bytes.copy_within(count..self.len, 0);
        self.len -= count;
    }

    /// Room for more.
    pub(super) fn room(&mut self) -> &mut [u8] {
        let end = self.len + READ_BYTES;
        if self.bytes.len() < end {
            self.bytes.resize(end, 0);
        }
        &mut self.bytes[self.len..]
    }

    /// Marks `count` bytes of the room as filled.
    pub(super) fn commit(&mut self, count: usize) {
        self.len += count;
    }
}
