//! The memory that a send transmits. The ring keeps it until the send has completed, because the kernel reads it until then.
#![allow(unsafe_code)]

use std::ops::Range;
use std::sync::Arc;

use smallvec::SmallVec;

/// Bytes that lie in several places, such as replies with the values of keys between them.
pub trait Slices: Send + Sync {
    /// The number of slices, at most [`SLICES_MAX`].
    fn slice_count(&self) -> usize;

    /// Calls `visit` with each slice in order.
    fn for_each_slice<'a>(&'a self, visit: &mut dyn FnMut(&'a [u8]));
}

/// The most slices that the kernel accepts in one send (`UIO_MAXIOV`).
pub const SLICES_MAX: usize = 1024;

/// What one send transmits.
pub enum Outgoing {
    /// The bytes of a buffer from an offset on.
    Buffer { bytes: Vec<u8>, from: usize },
    /// A range of several slices.
    Gathered(Box<Gathered>),
}

impl Default for Outgoing {
    fn default() -> Self {
        Outgoing::Buffer {
            bytes: Vec::new(),
            from: 0,
        }
    }
}

impl Outgoing {
    /// The number of bytes to send.
    #[inline]
    pub fn len(&self) -> usize {
        match self {
            Outgoing::Buffer { bytes, from } => bytes.len() - from,
            Outgoing::Gathered(gathered) => gathered.range.len(),
        }
    }

    /// Leaves out the first `count` bytes, which have been sent.
    pub fn advance(&mut self, count: usize) {
        match self {
            Outgoing::Buffer { from, .. } => *from += count,
            Outgoing::Gathered(gathered) => {
                gathered.range.start += count;
                gathered.describe_range();
            }
        }
    }

    /// The buffer, for reuse. It is empty if the bytes were gathered.
    #[inline]
    pub fn into_buffer(self) -> Vec<u8> {
        match self {
            Outgoing::Buffer { bytes, .. } => bytes,
            Outgoing::Gathered(_) => Vec::new(),
        }
    }

    /// A copy of the first bytes to send, at most `most`.
    #[cfg(any(test, debug_assertions))]
    pub fn copy_start(&self, most: usize) -> Vec<u8> {
        let length = self.len().min(most);
        match self {
            Outgoing::Buffer { bytes, from } => bytes[*from..][..length].to_vec(),
            Outgoing::Gathered(gathered) => {
                let start = gathered.range.start;
                let mut copy = Vec::new();
                for_each_part(&*gathered.source, start..start + length, |part| {
                    copy.extend_from_slice(part);
                });
                copy
            }
        }
    }
}

/// A range of [`Slices`], in the form that `sendmsg(2)` takes.
pub struct Gathered {
    source: Arc<dyn Slices>,
    range: Range<usize>,
    /// These point into `source`, which cannot change while it is shared.
    vectors: SmallVec<libc::iovec, 4>,
    /// This points to `vectors`, which is why the struct is boxed.
    header: libc::msghdr,
}

// SAFETY: the pointers are to the struct itself and to memory that `source` keeps alive, and `Slices` requires `Send` and `Sync`.
unsafe impl Send for Gathered {}

impl Gathered {
    /// Describes a range of the bytes of `source`.
    pub fn new(source: Arc<dyn Slices>, range: Range<usize>) -> Box<Self> {
        let mut gathered = Box::new(Gathered {
            vectors: SmallVec::with_capacity(source.slice_count()),
            source,
            range,
            // SAFETY: a message header of zeroes is an empty one.
            header: unsafe { std::mem::zeroed() },
        });
        gathered.describe_range();
        gathered
    }

    /// The argument for `sendmsg(2)`. It is valid until this value is changed or dropped.
    pub fn header(&self) -> *const libc::msghdr {
        &raw const self.header
    }

    fn describe_range(&mut self) {
        self.vectors.clear();
        for_each_part(&*self.source, self.range.clone(), |part| {
            self.vectors.push(libc::iovec {
                iov_base: part.as_ptr().cast_mut().cast(),
                iov_len: part.len(),
            });
        });
        assert!(self.vectors.len() <= SLICES_MAX, "a send has few slices");
        self.header.msg_iov = self.vectors.as_mut_ptr();
        self.header.msg_iovlen = self.vectors.len() as _;
    }
}

/// Calls `visit` with the parts of the slices that lie within `range`, except for empty ones.
fn for_each_part<'a>(source: &'a dyn Slices, range: Range<usize>, mut visit: impl FnMut(&'a [u8])) {
    let mut offset = 0;
    source.for_each_slice(&mut |slice| {
        let start = range.start.saturating_sub(offset);
        let end = range.end.saturating_sub(offset).min(slice.len());
        if start < end {
            visit(&slice[start..end]);
        }
        offset += slice.len();
    });
}

/// The memory of the sends that have not been taken back, by connection place: the low half of their tokens.
#[derive(Default)]
pub struct Sending(Vec<Outgoing>);

impl Sending {
    /// The entry for a token.
    #[inline]
    pub fn of(&mut self, token: u64) -> &mut Outgoing {
        let place = (token & 0xffff_ffff) as usize;
        if place >= self.0.len() {
            self.0.resize_with(place + 1, Outgoing::default);
        }
        &mut self.0[place]
    }

    /// Removes the entry for a token, and returns its buffer.
    #[inline]
    pub fn take_buffer(&mut self, token: u64) -> Vec<u8> {
        std::mem::take(self.of(token)).into_buffer()
    }

    /// Frees the table, unless a send is running. The next send allocates it again.
    pub fn release_memory(&mut self) {
        let is_vacant =
            |entry: &Outgoing| matches!(entry, Outgoing::Buffer { bytes, .. } if bytes.is_empty());
        if self.0.iter().all(is_vacant) {
            self.0 = Vec::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_of_sends_is_freed_only_when_no_send_is_running() {
        let mut sending = Sending::default();
        *sending.of(7) = Outgoing::Buffer {
            bytes: b"reply".to_vec(),
            from: 0,
        };
        sending.release_memory();
        assert_eq!(sending.take_buffer(7), b"reply");
        sending.release_memory();
        assert_eq!(sending.0.capacity(), 0);
    }
}
