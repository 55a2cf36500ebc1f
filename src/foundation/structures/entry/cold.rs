//! Entries whose value is *cold*: compressed, or on disk.
//!
//! In place of its value, such an entry has a pointer to its store and a *stub* of `inline` bytes, which only the store understands.
//! [`Payload`] has no cold variant, so no caller can mistake a stub for a value: reading loads a copy, which the entry then caches,
//! and writing makes the value resident again. While there is a copy, the pointer leads to a [`Cached`] instead.
#![allow(unsafe_code)]

use std::mem::ManuallyDrop;
use std::sync::Arc;

use super::{
    AGE_MASK, AGE_SHIFT, Entry, Held, INLINE_MAX, KIND_CACHED, KIND_COLD, NewValue, Payload,
    allocate,
};
use crate::base::relocate::Relocator;

/// The longest stub.
pub const STUB_MAX: usize = u16::MAX as usize;
const POINTER: usize = 8;

/// Where cold values are kept.
pub trait ColdStore<V>: Send + Sync {
    /// Whether the value of a stub is a string.
    fn is_string(stub: &[u8]) -> bool;

    /// The value of a stub. Callers that can report a failure load it themselves, and pass it to [`Entry::cache`].
    fn load(&self, stub: &[u8]) -> Loaded<V>;

    /// Called when the number of entries with this stub, or of their cached copies, changes by one.
    fn count(&self, stub: &[u8], entries: i64, copies: i64);
}

/// A cold value in its usable form.
pub enum Loaded<V> {
    /// A string.
    String(Vec<u8>),
    /// Any other type.
    Value(V),
    /// Any other type, if other threads have read it.
    Shared(Arc<super::Shared<V>>),
}

impl<V> Loaded<V> {
    /// The value.
    #[inline]
    pub fn payload(&self) -> Payload<'_, V> {
        match self {
            Loaded::String(bytes) => Payload::Bytes(bytes),
            Loaded::Value(value) => Payload::Boxed(value),
            Loaded::Shared(shared) => Payload::Boxed(&shared.value),
        }
    }
}

/// What the search for cold values knows about an entry. Setting the access clock resets it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Age {
    /// It has been used since the last visit.
    Recent,
    /// It has not.
    Idle,
    /// It is idle, and an attempt to compress or encode it has failed.
    Rejected,
    /// It was loaded for a request that has yet to run.
    Awaited,
}

struct Cached<V: Held> {
    store: Arc<V::Store>,
    value: Loaded<V>,
    uses: u8,
}

impl<V: Held> Entry<V> {
    /// Whether it has a stub, with or without a cached copy.
    #[inline]
    pub fn is_cold(&self) -> bool {
        self.kind() >= KIND_COLD
    }

    /// Whether reading the value would have to load it.
    #[inline]
    pub fn needs_load(&self) -> bool {
        self.kind() == KIND_COLD
    }

    /// Like [`Entry::boxed`], but `None` instead of a load. For bookkeeping that does not concern the values that can be cold.
    #[inline]
    pub fn boxed_in_memory(&self) -> Option<&V> {
        if self.needs_load() {
            None
        } else {
            self.boxed()
        }
    }

    /// See [`Age`].
    #[inline]
    pub fn age(&self) -> Age {
        [Age::Recent, Age::Idle, Age::Rejected, Age::Awaited]
            [((self.word() & AGE_MASK) >> AGE_SHIFT) as usize]
    }

    /// See [`Age`].
    #[inline]
    pub fn set_age(&mut self, age: Age) {
        self.set_word(self.word() & !AGE_MASK | (age as u32) << AGE_SHIFT);
    }

    /// The stub of a cold value.
    #[inline]
    pub fn stub(&self) -> Option<&[u8]> {
        // SAFETY: the kind says that `inline` bytes follow the pointer. They never change.
        self.is_cold().then(|| unsafe {
            std::slice::from_raw_parts(
                self.at.as_ptr().add(self.value_offset() + POINTER),
                self.inline_len(),
            )
        })
    }

    /// The store and the stub of a cold value.
    #[inline]
    pub fn cold(&self) -> Option<(&V::Store, &[u8])> {
        let stub = self.stub()?;
        // SAFETY: the entry has a share of the store for as long as it is cold, which only `&mut self` can end.
        Some((unsafe { &*self.store_pointer() }, stub))
    }

    /// The same with a share of the store.
    pub fn share_cold(&self) -> Option<(Arc<V::Store>, &[u8])> {
        let stub = self.stub()?;
        // SAFETY: the pointer is that of an `Arc`, and the entry keeps its own share.
        let store = ManuallyDrop::new(unsafe { Arc::from_raw(self.store_pointer()) });
        Some((Arc::clone(&store), stub))
    }

    /// Replaces the value, or its stub and copy, by a stub for the same value. All metadata stays.
    pub fn make_cold(&mut self, store: Arc<V::Store>, stub: &[u8]) {
        *self = self.with_stub(store, stub);
    }

    pub(super) fn with_stub(&self, store: Arc<V::Store>, stub: &[u8]) -> Self {
        let length = u16::try_from(stub.len()).expect("a stub has at most STUB_MAX bytes");
        store.count(stub, 1, 0);
        let offset = self.value_offset();
        let mut entry = Entry {
            at: allocate(offset + POINTER + stub.len()),
            holds: self.holds,
        };
        // SAFETY: the header and the key are plain bytes, and all writes stay within the size above.
        unsafe {
            entry.at.copy_from_nonoverlapping(self.at, offset);
            entry.put(6, length);
            entry.set_pointer(KIND_COLD, Arc::into_raw(store));
            entry
                .at
                .as_ptr()
                .add(offset + POINTER)
                .copy_from_nonoverlapping(stub.as_ptr(), stub.len());
        }
        entry.set_raw(self.is_raw());
        entry
    }

    /// Keeps the value of the stub as the cached copy, if one is needed.
    pub fn cache(&self, value: Loaded<V>) {
        if let Some((store, stub)) = self.cold().filter(|_| self.needs_load()) {
            store.count(stub, 0, 1);
            // SAFETY: the entry's share of the store moves into the box, which the entry then owns.
            unsafe {
                let store = Arc::from_raw(self.store_pointer());
                self.set_pointer(
                    KIND_CACHED,
                    Box::into_raw(Box::new(Cached {
                        store,
                        value,
                        uses: 0,
                    })),
                );
            }
        }
    }

    /// The cached copy, if there is one.
    #[inline]
    pub fn cached_value(&self) -> Option<&Loaded<V>> {
        self.cached().map(|it| &it.value)
    }

    /// A counter that belongs to the cached copy, for the replacement policy.
    #[inline]
    pub fn cached_uses(&mut self) -> Option<&mut u8> {
        // SAFETY: the kind says that the entry owns such a box, and it is borrowed exclusively.
        (self.kind() == KIND_CACHED)
            .then(|| unsafe { &mut (*self.take::<*mut Cached<V>>(self.value_offset())).uses })
    }

    /// Offers the cached copy for defragmentation, unless it consists of several allocations.
    pub(super) fn relocate_cached(&mut self, relocator: &mut Relocator) {
        if self.kind() != KIND_CACHED {
            return;
        }
        // SAFETY: as in `take_cached`. The box goes back below.
        let mut cached = unsafe { Box::from_raw(self.take::<*mut Cached<V>>(self.value_offset())) };
        relocator.boxed(&mut cached);
        match &mut cached.value {
            Loaded::String(bytes) => relocator.vec(bytes),
            Loaded::Shared(_) => {}
            Loaded::Value(value) => value
                .run_mut()
                .into_iter()
                .for_each(|run| run.relocate(relocator)),
        }
        // SAFETY: the box has taken over the previous pointer.
        unsafe { self.set_pointer(KIND_CACHED, Box::into_raw(cached)) };
    }

    /// Removes the cached copy.
    pub fn take_cached(&mut self) -> Option<Loaded<V>> {
        self.cached()?;
        // SAFETY: the pointer came from `Box::into_raw`, and is replaced here. `&mut self` excludes references to the copy.
        unsafe {
            let Cached { store, value, .. } =
                *Box::from_raw(self.take::<*mut Cached<V>>(self.value_offset()));
            self.set_pointer(KIND_COLD, Arc::into_raw(store));
            self.cold()
                .inspect(|(store, stub)| store.count(stub, 0, -1));
            Some(value)
        }
    }

    /// Turns a cold value into an ordinary one.
    #[inline]
    pub fn make_resident(&mut self) {
        if self.is_cold() {
            self.replace_stub();
        }
    }

    #[cold]
    fn replace_stub(&mut self) {
        self.load();
        let value = self.take_cached().expect("it has just been loaded");
        *self = self.with_loaded(value);
    }

    /// An ordinary entry with the key and metadata of this one.
    pub fn with_loaded(&self, value: Loaded<V>) -> Self {
        match value {
            Loaded::String(bytes) if bytes.len() <= INLINE_MAX => {
                self.with_value(NewValue::Bytes(&bytes))
            }
            Loaded::String(bytes) => self.with_value(NewValue::Long(super::Text::new(bytes))),
            Loaded::Value(value) => self.with_value(NewValue::Boxed(Box::new(value))),
            Loaded::Shared(shared) => self.with_shared(shared),
        }
    }

    /// The cached copy of a cold value, which is loaded if necessary.
    #[cold]
    #[inline(never)]
    pub(super) fn load(&self) -> &Loaded<V> {
        if self.needs_load()
            && let Some((store, stub)) = self.cold()
        {
            self.cache(store.load(stub));
        }
        self.cached_value().expect("the entry is cold")
    }

    #[cold]
    #[inline(never)]
    pub(super) fn is_cold_string(&self) -> bool {
        self.stub().is_some_and(V::Store::is_string)
    }

    /// Bytes of the cached copy, without the memory of a `V`.
    pub fn cached_bytes(&self) -> usize {
        self.cached().map_or(0, |cached| match &cached.value {
            Loaded::String(bytes) => size_of_val(cached) + super::class_size(bytes.len()),
            Loaded::Value(_) | Loaded::Shared(_) => size_of_val(cached),
        })
    }

    /// Frees the copy and gives up the share of the store.
    ///
    /// # Safety
    /// The entry is cold, and is deallocated next.
    #[cold]
    pub(super) unsafe fn drop_cold(&mut self) {
        self.take_cached();
        self.cold()
            .inspect(|(store, stub)| store.count(stub, -1, 0));
        // SAFETY: without a copy, the pointer is the entry's own share.
        drop(unsafe { Arc::from_raw(self.store_pointer()) });
    }

    #[inline]
    fn cached(&self) -> Option<&Cached<V>> {
        // SAFETY: the kind says that the entry owns such a box, which only `&mut self` can free.
        (self.kind() == KIND_CACHED)
            .then(|| unsafe { &*self.take::<*const Cached<V>>(self.value_offset()) })
    }

    /// # Safety
    /// The entry is cold.
    #[inline]
    unsafe fn store_pointer(&self) -> *const V::Store {
        match self.cached() {
            Some(cached) => Arc::as_ptr(&cached.store),
            // SAFETY: promised by the caller.
            None => unsafe { self.take(self.value_offset()) },
        }
    }

    /// # Safety
    /// The entry has the layout of a cold one, `pointer` is owned and fits `kind`, and the previous pointer has another owner.
    unsafe fn set_pointer<T>(&self, kind: u8, pointer: *const T) {
        // SAFETY: an entry is not `Sync`, and no reference covers its kind or this pointer.
        unsafe {
            self.at.add(4).write(kind);
            self.at
                .add(self.value_offset())
                .cast::<*const T>()
                .write_unaligned(pointer);
        }
    }
}
