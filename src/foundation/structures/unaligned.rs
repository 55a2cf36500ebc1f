//! A box whose handle needs no alignment.
//!
//! With such handles (and `thin.rs`), an enum of enums takes a byte for each tag instead of a word: a value is 10 bytes, not
//! 24, and lies directly behind its key (`entry.rs`). `bench/server/memory.py` measures what that saves.
#![allow(unsafe_code)]

use std::alloc::Layout;
use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;

use crate::base::relocate::{Cursor, Relocate, Relocator};

/// Owns a `T` on the heap, as `Box<T>` does.
#[repr(C, packed)]
pub struct UnalignedBox<T> {
    /// From `Box::leak`.
    pointer: NonNull<T>,
    owns: PhantomData<T>,
}

// SAFETY: it owns its content alone, like a Box.
unsafe impl<T: Send> Send for UnalignedBox<T> {}
// SAFETY: a shared one only hands out `&T`.
unsafe impl<T: Sync> Sync for UnalignedBox<T> {}

impl<T> UnalignedBox<T> {
    /// The address of the content, which stays the same when the handle moves.
    #[inline]
    pub fn address(&self) -> usize {
        { self.pointer }.addr().get()
    }
}

impl<T: Relocate> Relocate for UnalignedBox<T> {
    fn relocate(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        const { assert!(size_of::<T>() > 0, "it has an allocation") };
        if cursor.is_start() {
            // SAFETY: a Box has allocated it with the layout of its content, and it is borrowed exclusively.
            self.pointer = unsafe { relocator.raw(self.pointer, Layout::new::<T>()) };
        }
        T::relocate(self, cursor, relocator)
    }
}

impl<T> From<T> for UnalignedBox<T> {
    fn from(content: T) -> Self {
        UnalignedBox {
            pointer: NonNull::from(Box::leak(Box::new(content))),
            owns: PhantomData,
        }
    }
}

impl<T> Deref for UnalignedBox<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        // SAFETY: the content is owned, and borrowed with the handle.
        unsafe { &*self.pointer.as_ptr() }
    }
}

impl<T> DerefMut for UnalignedBox<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        // SAFETY: the content is owned, and borrowed exclusively with the handle.
        unsafe { &mut *self.pointer.as_ptr() }
    }
}

impl<T> Drop for UnalignedBox<T> {
    fn drop(&mut self) {
        // SAFETY: the pointer came from a Box, and is dropped once.
        drop(unsafe { Box::from_raw(self.pointer.as_ptr()) });
    }
}

impl<T: Clone> Clone for UnalignedBox<T> {
    fn clone(&self) -> Self {
        T::clone(self).into()
    }
}

impl<T: std::fmt::Debug> std::fmt::Debug for UnalignedBox<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        T::fmt(self, f)
    }
}
