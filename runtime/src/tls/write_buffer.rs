//! The write buffer of a connection: encrypted bytes for the socket. Its room is cleared to zero
//! only once.

/// Encrypted bytes, to be sent in order.
#[derive(Debug, Default)]
pub struct WriteBuffer {
    bytes: Vec<u8>,
    len: usize,
}

impl WriteBuffer {
    /// Returns the bytes to send.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    /// Returns the number of bytes to send.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there is nothing to send.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Empties the buffer, after its bytes were sent.
    pub fn clear(&mut self) {
        self.len = 0;
    }

    /// Moves all bytes to the end of `other`.
    pub(crate) fn append_to(&mut self, other: &mut WriteBuffer) {
        other.room(self.len).copy_from_slice(self.bytes());
        other.commit(self.len);
        self.clear();
    }

    /// Free space for this many bytes after the current contents.
    pub(super) fn room(&mut self, bytes: usize) -> &mut [u8] {
        let end = self.len + bytes;
        if self.bytes.len() < end {
            self.bytes.resize(end, 0);
        }
        &mut self.bytes[self.len..end]
    }

    /// This many bytes of the room were filled.
    pub(super) fn commit(&mut self, bytes: usize) {
        self.len += bytes;
    }
}
