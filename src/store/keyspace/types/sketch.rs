//! The probabilistic types as value types.

use crate::keyspace::{Digest, Downcast, ValueType};
use slotwise_foundation::codec::{Codec, Limits};
use slotwise_probabilistic::{Bloom, CountMin, Cuckoo, Sketch, State, TDigest, TopK};

/// The part of a value's digest that its arrays do not cover.
pub trait DigestState {
    /// Mixes it in.
    fn digest_state(&self, digest: &mut Digest);
}

fn mix_numbers<const N: usize>(digest: &mut Digest, numbers: [u64; N]) {
    digest.mix(numbers.map(u64::to_le_bytes).as_flattened());
}

impl DigestState for Bloom {
    fn digest_state(&self, digest: &mut Digest) {
        digest.mix(&self.header());
    }
}

impl DigestState for Cuckoo {
    fn digest_state(&self, digest: &mut Digest) {
        digest.mix(&self.header());
    }
}

impl DigestState for CountMin {
    fn digest_state(&self, digest: &mut Digest) {
        let state = self.state();
        mix_numbers(
            digest,
            [state.width.into(), state.depth.into(), state.total],
        );
    }
}

impl DigestState for TopK {
    fn digest_state(&self, digest: &mut Digest) {
        let state = self.state();
        let (width, depth) = (state.width.into(), state.depth.into());
        mix_numbers(
            digest,
            [width, depth, state.decay.to_bits(), state.collisions.into()],
        );
        for entry in &state.heap {
            mix_numbers(digest, [entry.fingerprint.into(), entry.count.into()]);
            entry.name.iter().for_each(|name| digest.mix(name));
        }
    }
}

impl DigestState for TDigest {
    fn digest_state(&self, digest: &mut Digest) {
        // A copy, because reading the centroids would make the next write compress.
        let state = self.state().clone();
        let (min, max) = state.extremes();
        mix_numbers(
            digest,
            [state.compression().into(), min.to_bits(), max.to_bits()],
        );
        for centroid in state.centroids() {
            mix_numbers(digest, [centroid.mean.to_bits(), centroid.weight]);
        }
    }
}

impl<S: State + Sync> ValueType for Sketch<S>
where
    Sketch<S>: Downcast + Codec + DigestState,
{
    fn elements(&self) -> usize {
        self.free_cost()
    }

    fn allocated(&self, samples: usize) -> usize {
        self.memory_bytes(samples)
    }

    fn copy(&self) -> Self {
        self.duplicate()
    }

    fn digest(&self, digest: &mut Digest) {
        digest.mix(Self::NAME.as_bytes());
        self.digest_state(digest);
        self.arrays().iter().for_each(|it| digest.mix(it.bytes()));
    }

    fn free_some(&mut self, budget: usize) -> bool {
        self.free_incrementally(budget)
    }

    #[inline]
    fn address(&self) -> Option<usize> {
        Some(std::ptr::from_ref(self).addr()) // a `Value` keeps it in a box
    }

    fn begin_walk(&mut self) {
        self.start_walk();
    }

    fn is_walking(&self) -> bool {
        self.has_walk()
    }

    fn walk_kept_bytes(&self) -> usize {
        self.preserved_bytes()
    }

    fn end_walk(&mut self, _: &Limits) -> Option<Self> {
        self.finish_walk()
    }

    fn rollback(&mut self) {
        self.roll_back();
    }
}
