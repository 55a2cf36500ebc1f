//! The time series as a value type.

use crate::keyspace::blocked::Awaits;
use crate::keyspace::{Digest, ValueType};
use slotwise_foundation::codec::Limits;
use slotwise_timeseries::Series;

impl ValueType for Series {
    const SERVES: Option<Awaits> = Some(Awaits::Series);

    fn elements(&self) -> usize {
        self.samples().count_chunks()
    }

    fn allocated(&self, _: usize) -> usize {
        self.memory_bytes()
    }

    fn copy(&self) -> Self {
        self.duplicate()
    }

    /// Links are left out, because it is unspecified when one to a deleted key disappears.
    fn digest(&self, digest: &mut Digest) {
        let options = self.options;
        let policy = options.duplicate_policy.map_or(0, |it| it as i64);
        let numbers = [
            options.retention,
            policy,
            options.ignore.0,
            options.ignore.1.to_bits() as i64,
        ];
        digest.mix(Self::NAME.as_bytes());
        digest.mix(numbers.map(i64::to_le_bytes).as_flattened());
        self.labels
            .iter()
            .flat_map(<[_; 2]>::from)
            .for_each(|text| digest.mix(text));
        for sample in self.samples().range(self.oldest_retained(), i64::MAX) {
            digest.mix([sample.time.to_le_bytes(), sample.value.to_le_bytes()].as_flattened());
        }
    }

    fn free_some(&mut self, budget: usize) -> bool {
        self.free_chunks(budget)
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
        if let Some(preserved) = self.finish_walk() {
            *self = preserved;
        }
    }
}
