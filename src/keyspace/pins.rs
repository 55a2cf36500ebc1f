//! Lets another thread read large values where they lie.
//!
//! Such a value is *pinned*. An entry calls [`before_change`] before it hands out its value for writing, moves it or frees it, and that
//! call waits for the reader. So a pinned value never changes while it is read, whatever happens to its key. Requests normally wait
//! earlier, without blocking their core (`engine/request/long_command.rs`).
#![allow(unsafe_code)]

use std::cell::Cell;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError};

use crate::structures::entry::Held;
use crate::structures::thin::Packed;

use super::db::KeyEntry;
use super::types::Value;

/// The addresses of the pinned values with their readers, and their number.
static PINS: Mutex<Vec<(usize, Arc<Reader>)>> = Mutex::new(Vec::new());
static COUNT: AtomicUsize = AtomicUsize::new(0);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Owner,
    Reading,
    /// It removes the aliases of a reader.
    Releasing,
}

thread_local! {
    static ROLE: Cell<Role> = const { Cell::new(Role::Owner) };
}

struct Reader {
    work: Mutex<Option<Box<dyn FnOnce() + Send>>>,
    once: Once,
    has_changed: AtomicBool,
}

impl Reader {
    /// Runs the work on this thread, or waits for the thread that does.
    fn finish(&self) {
        self.once
            .call_once(|| lock(&self.work).take().expect("it runs once")());
    }
}

/// Keeps values pinned until it is dropped.
pub struct Pin(Arc<Reader>);

impl Pin {
    /// Pins the large values of `entries` and copies the others. `work` gets them as entries, which it must leave in the vector,
    /// unchanged. It may read a t-digest, the only type with interior mutability, only if its cache has been filled, as by DUMP.
    pub fn new(
        entries: &[&KeyEntry],
        work: impl FnOnce(&mut Vec<KeyEntry>) + Send + 'static,
    ) -> Pin {
        let alias = |value: &Value| match address(value) {
            // SAFETY: the alias is only read and never dropped, which `before_change` asserts. The original is neither changed nor
            // dropped before `work` has ended, because `before_change` waits for that.
            Some(_) => Box::new(unsafe { std::ptr::read(value) }),
            None => Box::new(value.copy()),
        };
        let addresses: Vec<_> = entries
            .iter()
            .filter_map(|it| address(it.boxed()?))
            .collect();
        let (mut copies, pinned) = (
            entries.iter().map(|it| it.duplicate(alias)).collect(),
            addresses.clone(),
        );
        let work = move || {
            ROLE.set(Role::Reading);
            work(&mut copies);
            ROLE.set(Role::Releasing);
            for mut copy in copies {
                if copy
                    .boxed()
                    .and_then(address)
                    .is_some_and(|it| pinned.contains(&it))
                {
                    std::mem::forget(copy.take_boxed().map(|alias| *alias));
                }
            }
            ROLE.set(Role::Owner);
        };
        let reader = Arc::new(Reader {
            work: Mutex::new(Some(Box::new(work))),
            once: Once::new(),
            has_changed: AtomicBool::new(false),
        });
        update(|pins| pins.extend(addresses.into_iter().map(|it| (it, reader.clone()))));
        Pin(reader)
    }

    /// Runs the work on this thread, unless another has begun it. Returns when it has ended.
    pub fn finish(&self) {
        self.0.finish();
    }

    /// Whether a pinned value may have changed after the work.
    pub fn has_changed(&self) -> bool {
        self.0.has_changed.load(SeqCst)
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        self.finish();
        update(|pins| pins.retain(|(_, reader)| !Arc::ptr_eq(reader, &self.0)));
    }
}

/// What identifies a value that can be pinned. A small one may lie within its entry, and is copied instead.
pub fn address(value: &Value) -> Option<usize> {
    Some(value.heap_address()).filter(|it| *it != 0 && value.run().is_none())
}

/// Whether this thread runs the work of a [`Pin`].
pub fn is_reading() -> bool {
    ROLE.get() == Role::Reading
}

/// Waits until no thread reads a value.
#[inline]
pub(super) fn before_change(value: &Value) {
    if COUNT.load(SeqCst) > 0 {
        await_readers(value);
    }
}

#[cold]
fn await_readers(value: &Value) {
    let Some(address) = address(value).filter(|_| ROLE.get() != Role::Releasing) else {
        return;
    };
    let readers: Vec<_> = lock(&PINS)
        .iter()
        .filter(|it| it.0 == address)
        .cloned()
        .collect();
    for (_, reader) in &readers {
        assert!(!is_reading(), "a reader changes no pinned value");
        reader.finish();
        reader.has_changed.store(true, SeqCst);
    }
    if !readers.is_empty() {
        update(|pins| pins.retain(|it| it.0 != address));
    }
}

fn update(change: impl FnOnce(&mut Vec<(usize, Arc<Reader>)>)) {
    let mut pins = lock(&PINS);
    change(&mut pins);
    COUNT.store(pins.len(), SeqCst);
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
