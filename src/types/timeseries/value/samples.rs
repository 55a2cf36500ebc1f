//! The samples of a series: closed chunks, and the newest one, which grows.
//!
//! Closed chunks are immutable and their list is copied on write, so a clone costs only the newest chunk. Snapshots, undo logs and long
//! queries all work on clones. No chunk is empty, except the only chunk of an empty series.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use super::chunk::{Chunk, Sample};
use slotwise_foundation::base::relocate::{Cursor, Relocate, Relocator};

/// A closed chunk's header, reference counts and list entry.
const CHUNK_OVERHEAD: usize = size_of::<Chunk>() + 3 * size_of::<usize>();
/// The most chunks that one write frees for retention.
const TRIMMED_MAX: usize = 256;

#[derive(Clone, Debug, Default)]
struct Closed {
    chunks: VecDeque<Arc<Chunk>>,
    samples: usize,
    bytes: usize,
    /// The bytes of all chunks that were ever removed.
    removed_bytes: usize,
}

impl Closed {
    fn insert(&mut self, at: usize, mut chunk: Chunk) {
        chunk.shrink();
        self.samples += chunk.count_samples();
        self.bytes += chunk.allocated() + CHUNK_OVERHEAD;
        self.chunks.insert(at, Arc::new(chunk));
    }

    fn remove(&mut self, indexes: Range<usize>) {
        for chunk in self.chunks.drain(indexes) {
            self.samples -= chunk.count_samples();
            self.bytes -= chunk.allocated() + CHUNK_OVERHEAD;
            self.removed_bytes += chunk.allocated() + CHUNK_OVERHEAD;
        }
    }
}

/// See the module documentation.
#[derive(Clone, Debug)]
pub struct Samples {
    closed: Option<Arc<Closed>>,
    newest: Chunk,
}

impl Samples {
    /// No samples.
    pub fn new(is_compressed: bool) -> Self {
        Samples {
            closed: None,
            newest: Chunk::new(is_compressed),
        }
    }

    /// Whether the chunks are compressed.
    pub fn is_compressed(&self) -> bool {
        self.newest.is_compressed()
    }

    /// The newest sample.
    #[inline]
    pub fn last(&self) -> Option<Sample> {
        self.newest.last()
    }

    /// The number of chunks, at least one.
    pub fn count_chunks(&self) -> usize {
        self.closed.as_ref().map_or(0, |it| it.chunks.len()) + 1
    }

    /// The number of samples, including those that are beyond retention but not freed yet.
    pub fn count(&self) -> usize {
        self.closed.as_ref().map_or(0, |it| it.samples) + self.newest.count_samples()
    }

    /// Bytes on the heap.
    pub fn allocated(&self) -> usize {
        self.closed.as_ref().map_or(0, |it| it.bytes) + self.newest.allocated()
    }

    /// An upper bound for the bytes that only an earlier clone still holds.
    pub(super) fn bytes_only_in(&self, earlier: &Samples) -> usize {
        let removed = |of: &Samples| of.closed.as_ref().map_or(0, |it| it.removed_bytes);
        earlier
            .allocated()
            .min(removed(self).saturating_sub(removed(earlier)) + earlier.newest.allocated())
    }

    /// A chunk, counting from the oldest.
    pub fn chunk(&self, index: usize) -> &Chunk {
        debug_assert!(index < self.count_chunks());
        let closed = self.closed.as_ref().and_then(|it| it.chunks.get(index));
        closed.map_or(&self.newest, |chunk| chunk)
    }

    /// The index of the first chunk that ends at `time` or later, or else of the newest.
    pub(super) fn index_of(&self, time: i64) -> usize {
        let is_earlier = |chunk: &Arc<Chunk>| chunk.state().last.time < time;
        self.closed
            .as_ref()
            .map_or(0, |it| it.chunks.partition_point(is_earlier))
    }

    pub(super) fn decoded(&self, index: usize) -> Vec<Sample> {
        let mut samples = Vec::new();
        self.chunk(index).decode(&mut samples);
        samples
    }

    /// The samples from `from` to `to`, inclusive.
    pub fn range(&self, from: i64, to: i64) -> impl Iterator<Item = Sample> {
        let chunks =
            (self.index_of(from)..=self.index_of(to)).flat_map(|index| self.decoded(index));
        chunks.filter(move |sample| (from..=to).contains(&sample.time))
    }

    /// The number of samples before `time`.
    pub fn count_before(&self, time: i64) -> usize {
        let index = self.index_of(time);
        let whole: usize = (0..index).map(|at| self.chunk(at).count_samples()).sum();
        whole + self.decoded(index).partition_point(|it| it.time < time)
    }

    /// The nearest sample before `time` that is not NaN. To bound the work, only two chunks are searched.
    pub(super) fn number_before(&self, time: i64) -> Option<Sample> {
        let chunks = (0..=self.index_of(time)).rev().take(2);
        let mut samples = chunks.flat_map(|index| self.decoded(index).into_iter().rev());
        samples.find(|it| it.time < time && !it.value.is_nan())
    }

    /// The same after `time`.
    pub(super) fn number_after(&self, time: i64) -> Option<Sample> {
        let chunks = (self.index_of(time)..self.count_chunks()).take(2);
        let mut samples = chunks.flat_map(|index| self.decoded(index));
        samples.find(|it| it.time > time && !it.value.is_nan())
    }

    fn closed_mut(&mut self) -> &mut Closed {
        Arc::make_mut(self.closed.get_or_insert_default())
    }

    /// Appends a chunk. False if it does not follow the others in time.
    pub fn push_chunk(&mut self, chunk: Chunk) -> bool {
        match self.last() {
            _ if chunk.last().is_none() => {}
            None => self.newest = chunk,
            Some(last) if last.time >= chunk.first().time => return false,
            Some(_) => {
                let (at, full) = (
                    self.count_chunks() - 1,
                    std::mem::replace(&mut self.newest, chunk),
                );
                self.closed_mut().insert(at, full);
            }
        }
        true
    }

    /// Appends a sample that is newer than all others. True if it has begun another chunk.
    #[inline]
    pub(super) fn push(&mut self, sample: Sample, chunk_bytes: u32) -> bool {
        !self.newest.push(sample, chunk_bytes) && self.begin_chunk(sample, chunk_bytes)
    }

    #[cold]
    fn begin_chunk(&mut self, sample: Sample, chunk_bytes: u32) -> bool {
        let mut chunk = Chunk::new(self.is_compressed());
        assert!(
            chunk.push(sample, chunk_bytes),
            "a chunk holds at least one sample"
        );
        self.push_chunk(chunk)
    }

    /// Inserts a sample anywhere. If its time is taken, `resolve` turns the old value into the new one.
    pub(super) fn upsert<E>(
        &mut self,
        sample: Sample,
        chunk_bytes: u32,
        resolve: impl Fn(f64) -> Result<f64, E>,
    ) -> Result<(), E> {
        if let Some(last) = self.last().filter(|last| last.time == sample.time)
            && self.newest.replace_last(resolve(last.value)?, chunk_bytes)
        {
            return Ok(());
        }
        let index = self.index_of(sample.time);
        let mut samples = self.decoded(index);
        match samples.binary_search_by_key(&sample.time, |it| it.time) {
            Ok(at) => samples[at].value = resolve(samples[at].value)?,
            Err(at) => samples.insert(at, sample),
        }
        self.replace(index..index + 1, &samples, chunk_bytes);
        Ok(())
    }

    /// Removes the samples from `from` to `to`, inclusive, and returns their number.
    pub(super) fn remove(&mut self, from: i64, to: i64, chunk_bytes: u32) -> usize {
        if from > to || self.range(from, to).next().is_none() {
            return 0;
        }
        let (before, first, last) = (self.count(), self.index_of(from), self.index_of(to));
        let mut kept = self.decoded(first);
        if last > first {
            self.chunk(last).decode(&mut kept);
        }
        kept.retain(|sample| !(from..=to).contains(&sample.time));
        self.replace(first..last + 1, &kept, chunk_bytes);
        before - self.count()
    }

    /// Encodes samples. Halving what does not fit leaves room for more late samples.
    fn encode(&self, samples: &[Sample], chunk_bytes: u32, out: &mut Vec<Chunk>) {
        let mut chunk = Chunk::new(self.is_compressed());
        if !samples
            .iter()
            .all(|sample| chunk.push(*sample, chunk_bytes))
        {
            let (older, newer) = samples.split_at(samples.len() / 2);
            self.encode(older, chunk_bytes, out);
            self.encode(newer, chunk_bytes, out);
        } else if !samples.is_empty() {
            out.push(chunk);
        }
    }

    /// Replaces some chunks by as many as `samples` need.
    fn replace(&mut self, mut indexes: Range<usize>, samples: &[Sample], chunk_bytes: u32) {
        let mut chunks = Vec::new();
        self.encode(samples, chunk_bytes, &mut chunks);
        if indexes.end == self.count_chunks() {
            indexes.end -= 1;
            self.newest = match chunks.pop() {
                Some(chunk) => chunk,
                None if indexes.start == 0 => Chunk::new(self.is_compressed()),
                None => {
                    indexes.start -= 1;
                    self.chunk(indexes.start).clone()
                }
            };
        }
        if !indexes.is_empty() {
            self.closed_mut().remove(indexes.clone());
        }
        for (at, chunk) in (indexes.start..).zip(chunks) {
            self.closed_mut().insert(at, chunk);
        }
    }

    /// Frees chunks that end before `time`; true if there were any.
    pub(super) fn trim(&mut self, time: i64) -> bool {
        let count = self.index_of(time).min(TRIMMED_MAX);
        if count > 0 {
            self.closed_mut().remove(0..count);
        }
        count > 0
    }

    /// Frees up to `budget` chunks; true when dropping the rest is cheap.
    pub(super) fn free_some(&mut self, budget: usize) -> bool {
        self.closed
            .as_mut()
            .and_then(Arc::get_mut)
            .is_none_or(|closed| {
                closed.remove(0..budget.min(closed.chunks.len()));
                closed.chunks.is_empty()
            })
    }

    /// Prefetches where the next sample will be written.
    #[inline]
    pub fn prefetch_end(&self) {
        self.newest.prefetch_end();
    }
}

impl Relocate for Samples {
    /// Goes from the newest chunk to the oldest, so that growth cannot prolong it. `item` chunks are left.
    fn relocate(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        if cursor.is_start() {
            self.newest.relocate(relocator);
            if let Some(closed) = self.closed.as_mut().and_then(|it| relocator.arc(it)) {
                relocator.deque(&mut closed.chunks);
            }
            cursor.item = usize::MAX;
        }
        let Some(closed) = self.closed.as_mut().and_then(Arc::get_mut) else {
            return true;
        };
        cursor.item = cursor.item.min(closed.chunks.len());
        while cursor.item > 0 {
            cursor.item -= 1;
            match relocator.arc(&mut closed.chunks[cursor.item]) {
                Some(chunk) => chunk.relocate(relocator),
                None => relocator.spend(1),
            }
            if !relocator.has_budget() {
                break;
            }
        }
        cursor.item == 0
    }
}
