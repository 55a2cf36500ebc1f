//! Entries whose value other threads read.
//!
//! [`Entry::share`] moves the value into an `Arc`, and the next write moves it back. That write first waits for the value's
//! [`Reader`]s, so callers that can wait without blocking check [`Entry::is_in_use`]. Dropping an entry never waits: the last
//! reader frees the value.
#![allow(unsafe_code)]

use std::mem::ManuallyDrop;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use super::{Entry, Held, KIND_INLINE, KIND_SHARED, KIND_VALUE, Loaded, NewValue};

/// Work on shared values. It owns their entries, and drops them when it ends.
#[derive(Default)]
pub struct Reader(Mutex<Option<Box<dyn FnOnce() + Send>>>);

impl Reader {
    /// Sets the work, before any of its values is accessed again.
    pub fn assign(&self, work: impl FnOnce() + Send + 'static) {
        *lock(&self.0) = Some(Box::new(work));
    }

    /// Runs the work on this thread, or waits for the thread that does.
    pub fn finish(&self) {
        let mut running = lock(&self.0);
        running.take().into_iter().for_each(|work| work());
    }
}

/// A value that has had readers since its last change.
pub struct Shared<V> {
    pub(super) value: V,
    version: u64,
    readers: Mutex<Vec<Weak<Reader>>>,
}

impl<V> Shared<V> {
    fn new(value: V) -> Arc<Self> {
        static LAST_VERSION: AtomicU64 = AtomicU64::new(0);
        Arc::new(Shared {
            value,
            version: LAST_VERSION.fetch_add(1, Relaxed),
            readers: Mutex::default(),
        })
    }

    fn await_readers(&self) {
        let readers = std::mem::take(&mut *lock(&self.readers));
        readers
            .iter()
            .filter_map(Weak::upgrade)
            .for_each(|it| it.finish());
    }
}

impl<V: Held> Entry<V> {
    /// A second entry with the same value, for `reader`. A value in a compact encoding is copied by `copy`.
    pub fn share(&mut self, reader: &Arc<Reader>, copy: impl FnOnce(&V) -> Box<V>) -> Self {
        if self.boxed().is_none_or(|value| value.run().is_some()) {
            return self.duplicate(copy);
        }
        if self.kind() == KIND_VALUE {
            // SAFETY: the kind says that a `V` lies here that owns its memory. It is moved out, and then overwritten.
            unsafe { self.put_shared(Shared::new(self.value_at(self.value_offset()).read())) };
        } else if self.shared().is_none()
            && let Some(Loaded::Value(value)) = self.take_cached()
        {
            self.cache(Loaded::Shared(Shared::new(value)));
        }
        let shared = self.shared().expect("the value has been moved");
        let mut readers = lock(&shared.readers);
        readers.retain(|it| it.strong_count() > 0);
        readers.push(Arc::downgrade(reader));
        self.with_shared(Arc::clone(&shared))
    }

    /// Whether another thread works on the value, so that changing it would block.
    #[inline]
    pub fn is_in_use(&self) -> bool {
        match self.shared() {
            Some(shared) => Arc::strong_count(&shared) > 1,
            None => self.kind() == KIND_VALUE && self.boxed().is_some_and(V::is_busy),
        }
    }

    /// A number that identifies a shared value until it changes.
    pub fn shared_version(&self) -> Option<u64> {
        self.shared().map(|it| it.version)
    }

    /// Like [`Entry::boxed_mut`], for work that leaves the content as it is. A shared value keeps its version.
    pub fn boxed_to_maintain(&mut self) -> Option<&mut V> {
        let Some(mut shared) = self.shared().filter(|_| !self.is_cold()) else {
            return self.boxed_mut();
        };
        shared.await_readers();
        assert!(
            Arc::get_mut(&mut shared).is_some(),
            "readers drop their entries"
        );
        // SAFETY: only this entry refers to the value, and it is borrowed exclusively.
        Some(unsafe { &mut (*Arc::as_ptr(&shared).cast_mut()).value })
    }

    /// Like [`Entry::take_boxed`], but leaves a value that is in use to the other thread.
    pub fn take_unused(&mut self) -> Option<Box<V>> {
        if self.kind() == KIND_SHARED {
            return Arc::into_inner(self.take_shared()).map(|it| Box::new(it.value));
        }
        self.take_boxed().filter(|value| !value.is_busy())
    }

    /// Waits for the readers of a resident shared value, and moves it back into the entry.
    #[cold]
    pub(super) fn unshare(&mut self) {
        let shared = self.take_shared();
        shared.await_readers();
        let Shared { value, .. } = Arc::into_inner(shared).expect("readers drop their entries");
        // SAFETY: `take_shared` has left a string at least as long as a `V`. The entry keeps its size.
        unsafe {
            self.put(6, (self.inline_len() - size_of::<V>()) as u16);
            self.put(4, KIND_VALUE);
            self.value_at(self.value_offset()).write(value);
        }
    }

    /// Takes a resident shared value out, and leaves a string that keeps the size of the entry.
    pub(super) fn take_shared(&mut self) -> Arc<Shared<V>> {
        let shared = self
            .shared()
            .filter(|_| !self.is_cold())
            .expect("the value is shared");
        let len = size_of::<V>() + self.inline_len();
        // SAFETY: these bytes are the rest of the entry. The new kind keeps it from dropping its share again.
        unsafe {
            self.at.add(self.value_offset()).write_bytes(0, len);
            self.put(4, KIND_INLINE);
            self.put(6, len as u16);
        }
        ManuallyDrop::into_inner(shared)
    }

    /// An entry with the key and metadata of this one.
    pub(super) fn with_shared(&self, shared: Arc<Shared<V>>) -> Self {
        let mut entry = self.with_value(NewValue::Bytes(&[0; 32][..size_of::<V>()]));
        // SAFETY: the string has the size of a `V` without room behind it, and needs no drop.
        unsafe {
            entry.put(6, 0u16);
            entry.put_shared(shared);
        }
        entry
    }

    /// # Safety
    /// The entry has the layout of one with a `V`, but owns none.
    unsafe fn put_shared(&mut self, shared: Arc<Shared<V>>) {
        const {
            assert!(
                size_of::<V>() >= size_of::<usize>(),
                "the pointer takes the place of the value"
            )
        };
        // SAFETY: promised by the caller.
        unsafe {
            self.put(4, KIND_SHARED);
            self.put(self.value_offset(), Arc::into_raw(shared));
        }
    }

    /// The entry's own share. It is valid until the entry changes.
    #[inline]
    fn shared(&self) -> Option<ManuallyDrop<Arc<Shared<V>>>> {
        let pointer = match self.cached_value() {
            Some(Loaded::Shared(shared)) => Arc::as_ptr(shared),
            // SAFETY: the kind says that such a pointer lies here.
            _ => (self.kind() == KIND_SHARED).then(|| unsafe { self.take(self.value_offset()) })?,
        };
        // SAFETY: the pointer is that of an `Arc`, and the entry keeps its share.
        Some(ManuallyDrop::new(unsafe { Arc::from_raw(pointer) }))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no reader has panicked")
}
