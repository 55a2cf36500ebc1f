//! One buffer for large commands, which the readers of all logs pass around.
//!
//! If each reader kept its own, their sizes would add up. If each freed its own, the kernel would have to provide and clear new pages
//! for every command, which costs more than loading it.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// See the module documentation.
#[derive(Default)]
pub struct SpareBuffer(Mutex<Spare>);

#[derive(Default)]
struct Spare {
    buffer: Vec<u8>,
    /// How much the readers have read since it was returned.
    unused_for_bytes: usize,
}

impl SpareBuffer {
    fn lock(&self) -> MutexGuard<'_, Spare> {
        // A panic ends the process, so a poisoned lock is never met.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Moves the content of `buffer` into the spare one and takes that, if it is larger.
    pub(super) fn take_for(&self, buffer: &mut Vec<u8>) {
        let mut spare = self.lock();
        if spare.buffer.capacity() > buffer.capacity() {
            let mut larger = std::mem::take(&mut spare.buffer);
            drop(spare);
            larger.clear();
            larger.extend_from_slice(buffer);
            *buffer = larger;
        }
    }

    /// Keeps a buffer for the next large command, unless there is a larger one.
    pub(super) fn put(&self, mut buffer: Vec<u8>) {
        let mut spare = self.lock();
        spare.unused_for_bytes = 0;
        if buffer.capacity() > spare.buffer.capacity() {
            std::mem::swap(&mut buffer, &mut spare.buffer);
        }
    }

    /// Frees the buffer once more has been read without it than it holds. Allocating it again is then a small part of the work.
    pub(super) fn on_read(&self, bytes: usize) {
        let mut spare = self.lock();
        spare.unused_for_bytes = spare.unused_for_bytes.saturating_add(bytes);
        if spare.unused_for_bytes / 2 > spare.buffer.capacity() {
            spare.buffer = Vec::new();
        }
    }
}
