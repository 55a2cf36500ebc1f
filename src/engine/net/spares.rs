//! Objects that are kept for reuse, with their buffers.

use slotwise_foundation::base::in_flight::{Buffered, allocated};

use super::output::KEEP_BYTES;

/// The most that are kept.
const SPARES_MAX: usize = 256;

/// A stack of unused objects.
#[derive(Default)]
pub(super) struct Spares<T> {
    items: Vec<Box<T>>,
    /// This many have not been needed since the last `trim`.
    idle: usize,
}

impl<T: Default> Spares<T> {
    /// The object that was used last, or a new one.
    #[inline]
    pub fn take(&mut self) -> Box<T> {
        let item = self.items.pop().unwrap_or_default();
        self.idle = self.idle.min(self.items.len());
        item
    }

    /// The object that `take` returns after `skipped` others.
    #[inline]
    pub fn peek(&self, skipped: usize) -> Option<&T> {
        self.items.iter().nth_back(skipped).map(Box::as_ref)
    }

    /// Keeps an object that has been emptied.
    #[inline]
    pub fn put(&mut self, item: Box<T>) {
        if self.items.len() < SPARES_MAX {
            self.items.push(item);
        }
    }

    /// Frees most of those that have not been needed since the last call. A steady load keeps all that it uses.
    pub fn trim(&mut self) {
        self.items.drain(..self.idle - self.idle / 4);
        self.idle = self.items.len();
    }
}

/// Empty buffers for replies.
#[derive(Default)]
pub struct SpareBuffers {
    buffers: Vec<Vec<u8>>,
    memory: Buffered,
}

impl SpareBuffers {
    /// The buffer that was used last.
    #[inline]
    pub(super) fn take(&mut self) -> Option<Vec<u8>> {
        self.buffers
            .pop()
            .inspect(|it| self.memory.set(self.memory.get() - allocated(it)))
    }

    /// Keeps a buffer, or frees it if it is large or there are enough.
    #[inline]
    pub fn put(&mut self, mut buffer: Vec<u8>) {
        if self.buffers.len() < SPARES_MAX && (1..=KEEP_BYTES).contains(&buffer.capacity()) {
            buffer.clear();
            self.memory.add(allocated(&buffer));
            self.buffers.push(buffer);
        }
    }

    /// Frees those of a quiet core, so that its `used_memory` stays within `maxmemory`. A busy core needs its buffers again at once.
    pub fn free_if_few(&mut self) {
        const FEW: usize = 4;
        while self.buffers.len() <= FEW && self.take().is_some() {}
    }

    /// Frees most of them.
    pub fn trim(&mut self) {
        (self.buffers.len() / 4..self.buffers.len()).for_each(|_| drop(self.take()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_leaves_only_what_the_steady_load_needs() {
        let mut spares = Spares::<usize>::default();
        (1..=100).for_each(|it| spares.put(Box::new(it)));
        for _ in 0..6 {
            let [first, second] = [spares.take(), spares.take()];
            assert_eq!((*first, *second), (100, 99));
            spares.put(second);
            spares.put(first);
            spares.trim();
        }
        assert_eq!(spares.peek(2), None);
    }
}
