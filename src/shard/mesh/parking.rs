//! The place of a shard while no core works on it: its own core takes it from here, a borrower may, and a transaction returns
//! it here.
//!
//! The place is one atomic pointer. The core that swaps the shard out holds it, and has to put it back. A core that finds its
//! own parking slot empty sets `wanted` and is woken by the core that puts the shard back, so no core ever spins on a descheduled
//! borrower. Only the owner writes that flag; while it is set, other cores do not borrow the shard, so that they cannot pass it
//! around among themselves before its owner gets it.
#![allow(unsafe_code)]

use std::ptr;

use super::sync::{AtomicBool, AtomicPtr, Ordering, fence};

/// A place for one `S`.
pub struct ParkingSlot<S> {
    lies: AtomicPtr<S>,
    wanted: AtomicBool,
}

// SAFETY: the value changes threads only through an atomic swap, whole.
unsafe impl<S: Send> Sync for ParkingSlot<S> {}

impl<S> Default for ParkingSlot<S> {
    fn default() -> Self {
        ParkingSlot {
            lies: AtomicPtr::new(ptr::null_mut()),
            wanted: AtomicBool::new(false),
        }
    }
}

impl<S> ParkingSlot<S> {
    /// Takes the value if it is here.
    #[inline]
    pub fn take(&self) -> Option<Box<S>> {
        if self.lies.load(Ordering::Relaxed).is_null() {
            return None;
        }
        let taken = self.lies.swap(ptr::null_mut(), Ordering::SeqCst);
        // SAFETY: a pointer in the parking slot came from `Box::into_raw` in `put`, and the swap makes us its only owner.
        (!taken.is_null()).then(|| unsafe { Box::from_raw(taken) })
    }

    /// Takes the value for a core other than its owner: not while the owner waits for it.
    #[inline]
    pub fn borrow(&self) -> Option<Box<S>> {
        if self.wanted.load(Ordering::Relaxed) {
            return None;
        }
        self.take()
    }

    /// Puts the value here. True if the owner waits for it and must be woken.
    #[inline]
    pub fn put(&self, value: Box<S>) -> bool {
        self.fill(value);
        fence(Ordering::SeqCst); // pairs with `take_or_want`: the owner sees the value, or this sees `wanted`
        self.wanted.load(Ordering::SeqCst)
    }

    fn fill(&self, value: Box<S>) {
        let before = self.lies.swap(Box::into_raw(value), Ordering::SeqCst);
        assert!(before.is_null(), "one value has one parking slot");
    }

    /// The owner puts its value here: from now on others may use it.
    pub fn park(&self, value: Box<S>) {
        self.wanted.store(false, Ordering::SeqCst);
        self.fill(value);
    }

    /// The owner takes its value, or notes that it wants it.
    pub fn take_or_want(&self) -> Option<Box<S>> {
        let mut value = self.take();
        if value.is_none() {
            self.wanted.store(true, Ordering::SeqCst);
            fence(Ordering::SeqCst); // the relaxed load in `take` must not pass the store
            value = self.take();
        }
        if value.is_some() {
            self.wanted.store(false, Ordering::SeqCst);
        }
        value
    }

    /// Whether the owner waits for its value.
    #[inline]
    pub fn is_wanted(&self) -> bool {
        self.wanted.load(Ordering::Relaxed)
    }

    /// Whether the value is here.
    #[inline]
    pub fn is_filled(&self) -> bool {
        !self.lies.load(Ordering::SeqCst).is_null()
    }
}

impl<S> Drop for ParkingSlot<S> {
    fn drop(&mut self) {
        drop(self.take());
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[test]
    fn one_value_is_held_by_one_at_a_time_and_the_owner_is_told() {
        let parking = Arc::new(ParkingSlot::default());
        assert!(!parking.put(Box::new(0u64)));
        let rounds = if cfg!(miri) { 50 } else { 20_000 };
        let threads: Vec<_> = (0..4)
            .map(|_| {
                let parking = parking.clone();
                std::thread::spawn(move || {
                    let mut done = 0;
                    while done < rounds {
                        if let Some(mut value) = parking.take() {
                            *value += 1;
                            parking.put(value);
                            done += 1;
                        } else {
                            std::thread::yield_now();
                        }
                    }
                })
            })
            .collect();
        for thread in threads {
            thread.join().unwrap();
        }
        let value = parking.take().unwrap();
        assert_eq!(*value, 4 * rounds);
        assert!(parking.take_or_want().is_none());
        assert!(parking.put(value), "the owner wants it");
        assert!(parking.borrow().is_none(), "the owner comes first");
        let value = parking.take_or_want().unwrap();
        parking.park(value);
        assert!(parking.borrow().is_some());
    }
}
