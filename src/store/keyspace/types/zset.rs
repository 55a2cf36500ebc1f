//! The sorted set as a value type.

use crate::keyspace::blocked::Awaits;
use crate::keyspace::sizes::Group;
use crate::keyspace::{Digest, ValueType};
use slotwise_foundation::base::number::format_f64_shortest;
use slotwise_foundation::codec::Limits;
use slotwise_foundation::structures::zset::Zset;

impl ValueType for Zset {
    const NAME: &'static str = "zset";
    const DIGEST_TYPE: u32 = 3;
    const SERVES: Option<Awaits> = Some(Awaits::Zset);

    fn encoding(&self) -> &'static str {
        self.encoding_name()
    }

    #[inline]
    fn is_empty(&self) -> bool {
        Zset::is_empty(self)
    }

    #[inline]
    fn elements(&self) -> usize {
        self.len()
    }

    fn allocated(&self, _: usize) -> usize {
        Zset::allocated(self)
    }

    #[inline]
    fn size_group(&self) -> (Group, usize) {
        (Group::Zsets, self.len())
    }

    fn copy(&self) -> Self {
        Zset::copy(self)
    }

    fn digest(&self, digest: &mut Digest) {
        for (member, score) in self.iter(0..self.len()) {
            let mut pair = Digest::default();
            pair.mix_item(member);
            pair.mix(&format_f64_shortest(score));
            digest.add_digest(&pair);
        }
    }

    fn free_some(&mut self, budget: usize) -> bool {
        let has_more = self.drain_some(budget);
        !has_more
    }

    #[inline]
    fn address(&self) -> Option<usize> {
        self.tree_address()
    }

    fn begin_walk(&mut self) {
        Zset::begin_walk(self);
    }

    fn is_walking(&self) -> bool {
        Zset::is_walking(self)
    }

    fn walk_kept_bytes(&self) -> usize {
        Zset::walk_kept_bytes(self)
    }

    fn end_walk(&mut self, _: &Limits) -> Option<Self> {
        Zset::end_walk(self);
        None
    }

    fn rollback(&mut self) {
        Zset::rollback(self);
    }
}
