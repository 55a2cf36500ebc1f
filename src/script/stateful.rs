//! The one interpreter in which all cores run stateful functions, so that a library's variables have one value.
//!
//! A stateful function holds all shards while it runs. So only one runs at a time, and no core ever waits for the interpreter.
#![allow(unsafe_code)]

use slotwise_foundation::base::accounting::count_at_end;
use slotwise_foundation::base::background_drop::drop_sized;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::interpreter::Interpreter;

/// An interpreter between two runs.
struct Idle(Box<Interpreter>);

// SAFETY: an interpreter is not `Send` because of its `Rc`s and pointers to Lua's state. It owns every clone and user of them, so
// they all move together. Between runs it has no host and nothing in thread-local storage, and Lua is not tied to a thread.
unsafe impl Send for Idle {}

/// An interpreter that is to be freed. Its heap is not part of `used_memory`, which must not fall meanwhile.
struct Discarded(Option<Idle>);

impl Drop for Discarded {
    fn drop(&mut self) {
        count_at_end(|| self.0 = None);
    }
}

/// Frees any idle interpreter, and the tables of what it has compiled, without stalling the core.
pub(super) fn discard(interpreter: Option<Box<Interpreter>>, tables: impl Send + 'static) {
    let bytes = interpreter.as_ref().map_or(0, |it| it.memory());
    drop_sized(bytes, (tables, Discarded(interpreter.map(Idle))));
}

/// Keeps that interpreter between runs.
#[derive(Default)]
pub(super) struct StatefulFunctions {
    idle: Mutex<Option<Idle>>,
    bytes: AtomicU64,
}

impl StatefulFunctions {
    /// Takes the interpreter, if it has been created. The caller holds all shards.
    pub fn take(&self) -> Option<Box<Interpreter>> {
        self.lock().take().map(|idle| idle.0)
    }

    pub fn put_back(&self, interpreter: Box<Interpreter>) {
        self.bytes.store(interpreter.memory() as u64, Relaxed);
        let other = self.lock().replace(Idle(interpreter));
        assert!(other.is_none(), "one stateful function runs at a time");
    }

    /// Frees the interpreter if it is idle and `is_obsolete`.
    pub fn drop_if(&self, is_obsolete: impl FnOnce(&mut Interpreter) -> bool) {
        let obsolete = self.lock().take_if(|idle| is_obsolete(&mut idle.0));
        if obsolete.is_some() {
            drop_sized(self.bytes.swap(0, Relaxed) as usize, obsolete);
        }
    }

    /// The size of its heap after the last run.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Idle>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for StatefulFunctions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "StatefulFunctions({} bytes)", self.bytes())
    }
}
