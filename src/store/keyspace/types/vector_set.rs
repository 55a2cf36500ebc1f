//! The vector set as a value type.

use crate::keyspace::{Digest, ValueType};
use slotwise_foundation::codec::Limits;
use slotwise_vector::set::VectorSet;

/// About how many elements `VectorSet::free_chunk` frees.
const CHUNK_ELEMENTS: usize = 512;

impl ValueType for VectorSet {
    fn is_empty(&self) -> bool {
        self.count() == 0
    }

    fn elements(&self) -> usize {
        self.count()
    }

    fn allocated(&self, _: usize) -> usize {
        self.bytes()
    }

    fn copy(&self) -> Self {
        self.snapshot()
    }

    /// Links are left out, because they depend on when the background work ran.
    fn digest(&self, digest: &mut Digest) {
        let shape = self.shape();
        let numbers = [shape.dimension, shape.quantization as usize, shape.m];
        digest.mix(numbers.map(usize::to_le_bytes).as_flattened());
        shape
            .projection
            .iter()
            .for_each(|it| digest.mix(&it.matrix));
        for node in self.nodes() {
            let (element, vector) = (self.element(node), self.stored_vector(node));
            digest.mix(element.name());
            digest.mix(element.attributes().unwrap_or_default());
            digest.mix(vector.codes);
            digest.mix(
                [vector.range, vector.length]
                    .map(f32::to_le_bytes)
                    .as_flattened(),
            );
        }
    }

    fn free_some(&mut self, budget: usize) -> bool {
        (0..=budget / CHUNK_ELEMENTS).any(|_| !self.free_chunk())
    }

    fn address(&self) -> Option<usize> {
        Some(std::ptr::from_ref(self).addr()) // a `Value` keeps it in a box
    }

    fn begin_walk(&mut self) {
        self.preserve();
    }

    fn is_walking(&self) -> bool {
        self.preserved_bytes().is_some()
    }

    fn walk_kept_bytes(&self) -> usize {
        self.preserved_bytes().unwrap_or(0)
    }

    fn end_walk(&mut self, _: &Limits) -> Option<Self> {
        // Until the old state is freed, writes copy the chunks that it shares. So that is only deferred if it takes long.
        const FREED_AT_ONCE_BYTES: usize = 4 << 20;
        let is_large = self.walk_kept_bytes() > FREED_AT_ONCE_BYTES;
        self.take_preserved().filter(|_| is_large)
    }

    fn rollback(&mut self) {
        if let Some(preserved) = self.take_preserved() {
            *self = preserved;
        }
    }
}
