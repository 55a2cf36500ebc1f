//! Frees large temporary data on another thread, wherever it is dropped: after an error, a disconnect or an expiry.

use std::ops::{Deref, DerefMut};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use super::pool::{Fallback, Pool};

/// Less than this is freed in a fraction of a millisecond.
const INLINE_BYTES_MAX: usize = 1 << 20;

/// A value that does not stall the thread that drops it.
pub struct BackgroundDrop<T: Send + 'static> {
    value: Option<T>,
    bytes: fn(&T) -> usize,
}

impl<T: Send> BackgroundDrop<T> {
    /// `bytes` estimates the value's size when it is dropped.
    pub fn new(value: T, bytes: fn(&T) -> usize) -> Self {
        BackgroundDrop {
            value: Some(value),
            bytes,
        }
    }

    /// Takes the value back.
    pub fn into_inner(mut self) -> T {
        self.value
            .take()
            .expect("the value is only taken at the end")
    }
}

impl<T: Send> Deref for BackgroundDrop<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.value
            .as_ref()
            .expect("the value is only taken at the end")
    }
}

impl<T: Send> DerefMut for BackgroundDrop<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.value
            .as_mut()
            .expect("the value is only taken at the end")
    }
}

impl<T: Send> Drop for BackgroundDrop<T> {
    fn drop(&mut self) {
        if let Some(value) = self.value.take() {
            drop_sized((self.bytes)(&value), value);
        }
    }
}

/// Drops a value on another thread, or on this one at the thread limit.
pub fn free(value: Box<dyn Send>) {
    static POOL: LazyLock<Pool> =
        LazyLock::new(|| Pool::new("free", 64, Duration::ZERO, Fallback::Caller));
    POOL.submit(move || drop(value));
}

/// Frees a value of about this size, on another thread if it is large.
pub fn drop_sized(bytes: usize, value: impl Send + 'static) {
    if bytes > INLINE_BYTES_MAX {
        PENDING_BYTES.fetch_add(bytes, SeqCst);
        free(Box::new((value, Pending(bytes))));
    }
}

static PENDING_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The estimated size of the values that [`drop_sized`] has not freed yet.
pub fn pending_bytes() -> u64 {
    PENDING_BYTES.load(SeqCst) as u64
}

/// A part of that, which ends after its value has been dropped.
struct Pending(usize);

impl Drop for Pending {
    fn drop(&mut self) {
        PENDING_BYTES.fetch_sub(self.0, SeqCst);
    }
}
