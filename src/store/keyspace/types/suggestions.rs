//! The suggestion dictionary as a value type.

use crate::keyspace::{Digest, ValueType};
use slotwise_foundation::codec::Limits;
use slotwise_search::suggestions::Suggestions;

impl ValueType for Suggestions {
    fn elements(&self) -> usize {
        self.len()
    }

    fn allocated(&self, _samples: usize) -> usize {
        self.heap_bytes()
    }

    fn copy(&self) -> Self {
        self.duplicate()
    }

    fn digest(&self, digest: &mut Digest) {
        for suggestion in self.iter_from(0) {
            digest.mix(suggestion.text());
            digest.mix(&suggestion.score.to_le_bytes());
            digest.mix(suggestion.payload_bytes());
        }
    }

    fn free_some(&mut self, budget: usize) -> bool {
        self.free_incrementally(budget)
    }

    fn address(&self) -> Option<usize> {
        Some(std::ptr::from_ref(self).addr()) // a `Value` keeps it in a box
    }

    fn begin_walk(&mut self) {
        self.start_walk();
    }

    fn is_walking(&self) -> bool {
        self.preserved_bytes().is_some()
    }

    fn walk_kept_bytes(&self) -> usize {
        self.preserved_bytes().unwrap_or(0)
    }

    fn end_walk(&mut self, _: &Limits) -> Option<Self> {
        self.finish_walk()
    }

    fn rollback(&mut self) {
        if let Some(original) = self.finish_walk() {
            *self = original;
        }
    }
}
