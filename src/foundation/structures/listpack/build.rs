//! Builds a listpack from front to back. It is allocated once, where appending to it would pass through every size class.

use super::{END, HEADER, Listpack, Needle};
use crate::structures::thin::{self, ThinBytes};

/// The entries of a listpack that is being built.
pub struct Builder {
    entries: Vec<u8>,
    /// Bytes of `entries` in use.
    len: usize,
    count: usize,
}

impl Builder {
    /// A builder with room for entries of about `bytes` bytes.
    pub fn with_capacity(bytes: usize) -> Self {
        Builder {
            entries: vec![0; bytes],
            len: 0,
            count: 0,
        }
    }

    /// Appends an element.
    #[inline]
    pub fn push(&mut self, needle: &Needle<'_>) {
        let end = self.len + needle.entry_bytes();
        if end > self.entries.len() {
            self.entries.resize(end + end / 2 + 128, 0);
        }
        needle.write(&mut self.entries[self.len..end]);
        (self.len, self.count) = (end, self.count + 1);
    }

    /// The listpack.
    pub fn finish(self) -> Listpack {
        let mut run = ThinBytes::zeroed(HEADER + self.len + 1);
        let body = &mut run.body_mut()[HEADER - thin::PREFIX..];
        body[..self.len].copy_from_slice(&self.entries[..self.len]);
        body[self.len] = END;
        let mut pack = Listpack { run };
        pack.set_header_count(self.count);
        pack
    }
}
