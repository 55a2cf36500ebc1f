//! The memory of a long string, which keys, requests and unsent replies share.
//!
//! A string has two kinds of handles. A [`Text`] is an *owner*, such as a key or the request that has brought the string.
//! A [`TextReader`] belongs to a reply that is sent from the string. Nothing changes the bytes while there is more than one
//! handle, so a write to the key cannot change a reply.
//!
//! The two kinds exist for the sake of `maxmemory`. When a key is overwritten or deleted, its old string may live on in replies.
//! From that moment the string counts as [in flight](crate::base::in_flight), so that it causes no eviction.
#![allow(unsafe_code)]

use std::mem::ManuallyDrop;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Relaxed};
use std::sync::atomic::{AtomicBool, AtomicU32};

use crate::base::in_flight::{self, allocated};
use crate::base::relocate::Relocator;

/// What the handles of a string point to.
#[derive(Debug)]
pub(super) struct Content {
    pub(super) bytes: Vec<u8>,
    /// The number of handles that are a [`Text`].
    owners: AtomicU32,
    /// Only readers are left, so the string does not count toward `maxmemory`.
    is_in_flight: AtomicBool,
}

impl Content {
    fn into_bytes(mut self) -> Vec<u8> {
        self.leave_in_flight_account();
        std::mem::take(&mut self.bytes)
    }

    #[inline]
    fn leave_in_flight_account(&mut self) {
        if std::mem::take(self.is_in_flight.get_mut()) {
            in_flight::uncount_buffered(allocated(&self.bytes));
        }
    }

    /// Called when an owner lets go of a string that has other handles.
    fn remove_owner(&self) {
        let was_last_owner = self.owners.fetch_sub(1, AcqRel) == 1;
        // What another thread counts as in flight would never be published. The string then stays in the account of stored data.
        if was_last_owner && in_flight::is_thread_published() {
            self.is_in_flight.store(true, Relaxed);
            in_flight::count_buffered(allocated(&self.bytes));
        }
    }
}

impl Drop for Content {
    #[inline]
    fn drop(&mut self) {
        self.leave_in_flight_account();
    }
}

/// An owner of a long string. Cloning it shares the bytes.
#[derive(Debug)]
pub struct Text(Arc<Content>);

impl Text {
    /// The bytes that a string allocates for its reference counts, beside its content.
    pub const HEADER_BYTES: usize = size_of::<[usize; 2]>() + size_of::<Content>();

    /// Makes a string of these bytes, without copying them.
    #[inline]
    pub fn new(bytes: Vec<u8>) -> Self {
        Text(Arc::new(Content {
            bytes,
            owners: AtomicU32::new(1),
            is_in_flight: AtomicBool::new(false),
        }))
    }

    /// A handle for a reply.
    #[inline]
    pub fn reader(&self) -> TextReader {
        TextReader(Arc::clone(&self.0))
    }

    /// Whether the string has another handle of either kind.
    #[inline]
    pub fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    /// The bytes, if this was the last handle. When several threads give up their handles at once, exactly one gets them.
    pub fn into_inner(self) -> Option<Vec<u8>> {
        // SAFETY: the pointer comes straight from `Arc::into_raw`.
        let content = unsafe { Arc::from_raw(self.into_raw()) };
        if Arc::strong_count(&content) > 1 {
            content.remove_owner();
        }
        Arc::into_inner(content).map(Content::into_bytes)
    }

    /// The bytes, to change them. They are copied first if the string is shared.
    pub fn make_mut(&mut self) -> &mut Vec<u8> {
        if self.is_shared() {
            *self = Text::new(self.to_vec());
        }
        let content = Arc::get_mut(&mut self.0).expect("there is no other handle");
        &mut content.bytes
    }

    /// Offers both allocations of the string for defragmentation, unless it is shared: a reply may be sent from it.
    pub fn relocate(&mut self, relocator: &mut Relocator) {
        if let Some(content) = relocator.arc(&mut self.0) {
            relocator.vec(&mut content.bytes);
        }
    }

    /// Turns the owner into the pointer that an entry stores.
    #[inline]
    pub(super) fn into_raw(self) -> *const Content {
        let owner = ManuallyDrop::new(self);
        // SAFETY: the `Arc` is moved out of a value that is neither used nor dropped afterwards.
        Arc::into_raw(unsafe { std::ptr::read(&owner.0) })
    }

    /// Turns such a pointer back into the owner.
    ///
    /// # Safety
    /// The pointer comes from [`Text::into_raw`], and only one of the owners that are made from it is dropped.
    #[inline]
    pub(super) unsafe fn from_raw(content: *const Content) -> Self {
        // SAFETY: promised by the caller.
        Text(unsafe { Arc::from_raw(content) })
    }
}

impl Clone for Text {
    #[inline]
    fn clone(&self) -> Self {
        self.0.owners.fetch_add(1, Relaxed);
        Text(Arc::clone(&self.0))
    }
}

impl Drop for Text {
    #[inline]
    fn drop(&mut self) {
        if self.is_shared() {
            self.0.remove_owner();
        }
    }
}

impl Deref for Text {
    type Target = Vec<u8>;

    #[inline]
    fn deref(&self) -> &Vec<u8> {
        &self.0.bytes
    }
}

impl PartialEq for Text {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0.bytes == other.0.bytes
    }
}

impl Eq for Text {}

/// A long string that a reply is sent from.
#[derive(Debug)]
pub struct TextReader(Arc<Content>);

impl TextReader {
    /// Whether the string has no other handle.
    #[inline]
    pub fn is_unique(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }

    /// Takes the bytes if the string has no other handle, and leaves an empty string. The caller has to count their memory.
    #[inline]
    pub fn take_if_unique(&mut self) -> Option<Vec<u8>> {
        if !self.is_unique() {
            return None; // saves the atomic write of `Arc::get_mut`
        }
        let content = Arc::get_mut(&mut self.0)?;
        content.leave_in_flight_account();
        Some(std::mem::take(&mut content.bytes))
    }

    /// The bytes, if this was the last handle. When several threads give up their handles at once, exactly one gets them.
    #[inline]
    pub fn into_inner(self) -> Option<Vec<u8>> {
        Arc::into_inner(self.0).map(Content::into_bytes)
    }
}

impl Deref for TextReader {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.0.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::in_flight::Buffered;

    const LENGTH: usize = 8192;

    /// A string, on a thread that stands for a data core.
    fn text() -> Text {
        in_flight::publish_thread();
        Text::new(vec![b'x'; LENGTH])
    }

    fn bytes_in_flight() -> usize {
        Buffered::of_this_thread() as usize
    }

    #[test]
    fn a_string_is_in_flight_from_its_last_owner_to_its_last_reader() {
        let owner = text();
        let other_owner = owner.clone();
        let [first_reader, second_reader] = [owner.reader(), owner.reader()];
        drop(owner);
        assert_eq!(bytes_in_flight(), 0);
        assert_eq!(other_owner.into_inner(), None);
        assert_eq!(bytes_in_flight(), LENGTH);
        drop(first_reader);
        assert_eq!(bytes_in_flight(), LENGTH);
        assert_eq!(second_reader.into_inner(), Some(vec![b'x'; LENGTH]));
        assert_eq!(bytes_in_flight(), 0);
    }

    #[test]
    fn a_change_leaves_the_old_bytes_to_the_reader() {
        let mut owner = text();
        let mut reader = owner.reader();
        assert_eq!(reader.take_if_unique(), None);
        owner.make_mut()[0] = b'y';
        assert_eq!((owner[0], reader[0]), (b'y', b'x'));
        assert_eq!(bytes_in_flight(), LENGTH);
        assert_eq!(reader.take_if_unique(), Some(vec![b'x'; LENGTH]));
        assert_eq!(bytes_in_flight(), 0);
    }

    #[test]
    fn a_worker_that_drops_the_last_owner_counts_nothing() {
        let owner = text();
        let reader = owner.reader();
        let worker = std::thread::spawn(move || {
            drop(owner);
            bytes_in_flight()
        });
        assert_eq!(worker.join().unwrap(), 0);
        drop(reader);
        assert_eq!(bytes_in_flight(), 0);
    }
}
