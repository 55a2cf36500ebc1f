//! The JSON document as a value type.

use crate::keyspace::{Digest, ValueType};
use slotwise_foundation::codec::Limits;
use slotwise_json::Document;

impl ValueType for Document {
    #[inline]
    fn elements(&self) -> usize {
        self.free_cost()
    }

    fn allocated(&self, samples: usize) -> usize {
        Document::allocated(self, samples)
    }

    fn copy(&self) -> Self {
        Document::copy(self)
    }

    fn digest(&self, digest: &mut Digest) {
        digest.mix(&self.root().text());
    }

    fn free_some(&mut self, budget: usize) -> bool {
        Document::free_some(self, budget)
    }

    #[inline]
    fn address(&self) -> Option<usize> {
        Document::address(self)
    }

    fn begin_walk(&mut self) {
        Document::begin_walk(self);
    }

    fn is_walking(&self) -> bool {
        Document::is_walking(self)
    }

    fn walk_kept_bytes(&self) -> usize {
        Document::walk_kept_bytes(self)
    }

    fn end_walk(&mut self, _: &Limits) -> Option<Self> {
        Document::end_walk(self)
    }

    fn rollback(&mut self) {
        self.roll_back();
    }
}
