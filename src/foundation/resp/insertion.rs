//! Long parts of replies that stay outside the buffer of replies, so that they reach the socket without being copied.

use crate::base::in_flight::allocated;
use crate::structures::entry::TextReader;

/// A string of at least this length is sent from the memory of its key. A shorter one is cheaper to copy (docs/internals/experiments.md).
pub const INSERTED_MIN: usize = 3 * 1024;

/// A long text that belongs into a buffer of replies.
#[derive(Debug)]
pub struct Insertion {
    /// How many bytes come before it in the buffer to which the reply was written. At least one byte of the same reply follows it there.
    pub at: usize,
    /// The text.
    pub text: InsertedText,
}

/// The bytes of a [`Insertion`].
#[derive(Debug)]
pub enum InsertedText {
    /// The string of a key. The key may have changed since.
    Value(TextReader),
    /// Memory that only this reply holds: a whole reply, or a string whose key has let go of it.
    Owned(Vec<u8>),
}

impl std::ops::Deref for InsertedText {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            InsertedText::Value(text) => text,
            InsertedText::Owned(bytes) => bytes,
        }
    }
}

impl Insertion {
    /// A reply of this length always gets its own allocation.
    pub const DETACHED_MIN: usize = 256 << 10;
    /// A shorter text is always copied.
    pub const SHORTEST: usize = 512;

    /// Bytes that belong to the reply alone, and are sent at offset `at` of its buffer.
    pub fn owned(at: usize, bytes: Vec<u8>) -> Self {
        Insertion {
            at,
            text: InsertedText::Owned(bytes),
        }
    }

    /// Whether a text that follows this many bytes of replies stays out of their buffer. Copying is faster while they are few:
    /// it is done up to 4 KB after the first megabyte.
    #[inline]
    pub fn is_worthwhile(length: usize, before: usize) -> bool {
        length >= Insertion::SHORTEST
            && (length >= Insertion::DETACHED_MIN || length * before >= 1 << 32)
    }

    /// Takes the reply that begins at `start` out of a buffer, if that is worthwhile. Its last byte stays, to mark its place.
    pub fn detach(out: &mut Vec<u8>, start: usize, before: usize) -> Option<Insertion> {
        let length = out.len().saturating_sub(start);
        let last = out.pop_if(|_| Insertion::is_worthwhile(length, before))?;
        let mut text;
        if length >= Insertion::DETACHED_MIN.max(start) {
            text = std::mem::take(out);
            out.extend(text.drain(..start));
            text.shrink_to_fit();
        } else {
            text = out[start..].to_vec();
            out.truncate(start);
        }
        out.push(last);
        Some(Insertion::owned(start, text))
    }

    /// Takes over the memory of a string that nothing else refers to any more, so that it counts toward the limits of the reply.
    #[inline]
    pub fn adopt(&mut self) {
        if let InsertedText::Value(text) = &mut self.text
            && let Some(bytes) = text.take_if_unique()
        {
            self.text = InsertedText::Owned(bytes);
        }
    }

    /// The memory that only this reply holds.
    #[inline]
    pub fn owned_bytes(&self) -> usize {
        match &self.text {
            InsertedText::Value(_) => 0,
            InsertedText::Owned(bytes) => allocated(bytes),
        }
    }
}
