//! The mesh's synchronization: the standard library's, loom's when it is being modeled, or the simulator's in builds with debug assertions.
//!
//! The files that tests/loom models use no other synchronization, so that it can include them unchanged and
//! try every order in which threads may meet. In a release build this module adds nothing.
//! loom treats `SeqCst` accesses as acquire and release, so those files put a fence between a store and a load that must follow it.

#[cfg(loom)]
pub use loom::sync::atomic::{AtomicBool, AtomicPtr, AtomicU64, AtomicUsize, Ordering, fence};
#[cfg(loom)]
pub use loom::sync::{Mutex, MutexGuard};

#[cfg(not(any(loom, test, debug_assertions)))]
pub use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicU64, AtomicUsize};
#[cfg(not(loom))]
pub use std::sync::atomic::{Ordering, fence};
#[cfg(not(loom))]
pub use std::sync::{Mutex, MutexGuard};

#[cfg(all(any(test, debug_assertions), not(loom)))]
pub use simulated::{AtomicBool, AtomicPtr, AtomicU64, AtomicUsize};

/// A value on cache lines of its own.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct Padded<T>(pub T);

/// Locks a mutex. A panic aborts the process, so a poisoned lock is never met.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    #[cfg(all(any(test, debug_assertions), not(loom)))]
    if let Some(guard) = simulated::lock(mutex) {
        return guard;
    }
    mutex
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Every access is a preemption point of the simulator.
#[cfg(all(any(test, debug_assertions), not(loom)))]
mod simulated {
    use std::sync::{Mutex, MutexGuard, atomic};

    use slotwise_foundation::base::sim_scheduler;

    /// An `AtomicBool` at whose accesses the simulator may switch threads.
    pub type AtomicBool = Preempting<atomic::AtomicBool>;
    /// An `AtomicPtr` at whose accesses the simulator may switch threads.
    pub type AtomicPtr<T> = Preempting<atomic::AtomicPtr<T>>;
    /// An `AtomicU64` at whose accesses the simulator may switch threads.
    pub type AtomicU64 = Preempting<atomic::AtomicU64>;
    /// An `AtomicUsize` at whose accesses the simulator may switch threads.
    pub type AtomicUsize = Preempting<atomic::AtomicUsize>;

    #[derive(Debug, Default)]
    pub struct Preempting<A>(A);

    impl<A> Preempting<A> {
        pub fn new<T>(value: T) -> Self
        where
            A: Atomic<Value = T> + From<T>,
        {
            Preempting(value.into())
        }
    }

    /// Names the type of an atomic's value, so that literals are inferred.
    pub trait Atomic {
        type Value;
    }

    impl Atomic for atomic::AtomicBool {
        type Value = bool;
    }

    impl<T> Atomic for atomic::AtomicPtr<T> {
        type Value = *mut T;
    }

    impl Atomic for atomic::AtomicU64 {
        type Value = u64;
    }

    impl Atomic for atomic::AtomicUsize {
        type Value = usize;
    }

    impl<A> std::ops::Deref for Preempting<A> {
        type Target = A;

        fn deref(&self) -> &A {
            sim_scheduler::preempt(std::ptr::from_ref(self).addr());
            &self.0
        }
    }

    /// `None` outside of a simulation. The holder may have been preempted, so this lets it run instead of blocking.
    pub fn lock<T>(mutex: &Mutex<T>) -> Option<MutexGuard<'_, T>> {
        sim_scheduler::preempt(std::ptr::from_ref(mutex).addr());
        while sim_scheduler::is_active() {
            match mutex.try_lock() {
                Ok(guard) => return Some(guard),
                Err(std::sync::TryLockError::Poisoned(error)) => return Some(error.into_inner()),
                Err(std::sync::TryLockError::WouldBlock) => sim_scheduler::give_way(100),
            }
        }
        None
    }
}
