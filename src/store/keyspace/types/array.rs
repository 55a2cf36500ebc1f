//! The array as a value type.

use crate::keyspace::sizes::Group;
use crate::keyspace::{Digest, Peer, ValueType};
use slotwise_array::{Array, Span};
use slotwise_foundation::codec::Limits;

/// Redis's digest takes time for every unused index. With more of them than this, the used indexes are mixed in instead.
const DIGEST_GAPS_MAX: u64 = 100_000;

impl ValueType for Array {
    const NAME: &'static str = "array";
    const DIGEST_TYPE: u32 = 7;

    fn encoding(&self) -> &'static str {
        "sliced-array"
    }

    #[inline]
    fn is_empty(&self) -> bool {
        self.count() == 0
    }

    #[inline]
    fn elements(&self) -> usize {
        self.count()
    }

    fn allocated(&self, samples: usize) -> usize {
        self.memory_bytes(samples)
    }

    #[inline]
    fn size_group(&self) -> (Group, usize) {
        (Group::Arrays, 0)
    }

    fn copy(&self) -> Self {
        self.duplicate()
    }

    fn digest(&self, digest: &mut Digest) {
        let has_few_gaps = self.length() - self.count() as u64 <= DIGEST_GAPS_MAX;
        let mut next = 0;
        self.visit(Span::ALL, |index, element| {
            match has_few_gaps {
                true => (next..index).for_each(|_| digest.mix(b"(null)")),
                false => digest.mix(&index.to_be_bytes()),
            }
            element.with_text(|text| digest.mix(text));
            next = index + 1;
            true
        });
    }

    fn free_some(&mut self, budget: usize) -> bool {
        self.free_incrementally(budget)
    }

    fn unsupported_by(&self, peer: &Peer) -> Option<String> {
        (!peer.has_arrays).then(|| "an array, which needs Redis 8.8".to_owned())
    }

    #[inline]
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
        self.roll_back();
    }
}
