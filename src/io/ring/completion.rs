//! What a ring hands out: completions, and the bytes that came with them.
#![allow(unsafe_code)]

use std::ops::{Deref, DerefMut};
use std::os::fd::OwnedFd;
use std::ptr::NonNull;

/// What a completion is about. `token` is what the caller gave with the operation (56 bits).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Bytes have come; more may follow without re-arming when `more`.
    Receive,
    /// A send is over.
    Send,
    /// A connection was accepted.
    Accept,
    /// A file's data is on disk, or could not be put there.
    Sync,
    /// A read from a file has ended.
    Read,
    /// A socket takes bytes again, has connected, or has failed.
    Writable,
    /// A socket has bytes to read, has ended, or has failed.
    Readable,
    /// Another core wants attention.
    Wake,
}

/// One completion.
#[derive(Debug)]
pub struct Completion {
    /// What it is about.
    pub operation: Operation,
    /// The caller's mark.
    pub token: u64,
    /// Bytes; negative: an errno.
    pub result: i32,
    /// The multishot operation goes on.
    pub more: bool,
    /// What a receive brought. Goes back by `recycle`.
    pub received: Option<Received>,
    /// What an accept brought.
    pub connection: Option<OwnedFd>,
}

impl Completion {
    /// One without bytes or connection, after which nothing follows.
    pub(super) fn of(operation: Operation, token: u64, result: i32) -> Self {
        Completion {
            operation,
            token,
            result,
            more: false,
            received: None,
            connection: None,
        }
    }
}

/// Bytes that have been received, in memory of the ring's, which leaves them alone until they are given back.
#[derive(Debug)]
pub struct Received {
    at: NonNull<u8>,
    length: u32,
    /// Which buffer they lie in, or the first of several.
    pub(super) id: u16,
}

impl Received {
    /// The `length` bytes at `at`.
    ///
    /// # Safety
    /// They are there and nobody writes to them until this value has come back to the ring.
    #[inline]
    pub(super) unsafe fn new(at: NonNull<u8>, length: u32, id: u16) -> Self {
        Received { at, length, id }
    }

    /// Appends the bytes of `next`.
    ///
    /// # Safety
    /// They directly follow these bytes, in the same allocation.
    #[inline]
    pub(super) unsafe fn join(&mut self, next: Received) {
        self.length += next.length;
    }
}

impl Deref for Received {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        // SAFETY: whoever made this value has promised that the bytes are there and stay as they are.
        unsafe { std::slice::from_raw_parts(self.at.as_ptr(), self.length as usize) }
    }
}

impl DerefMut for Received {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as above, and this value is the only way to them.
        unsafe { std::slice::from_raw_parts_mut(self.at.as_ptr(), self.length as usize) }
    }
}
