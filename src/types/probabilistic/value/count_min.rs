//! The count-min sketch (Cormode and Muthukrishnan, 2005): rows of saturating 32-bit counters.
//!
//! An item has one counter in each row, and the smallest of them is its estimate. The array holds the counters row by row, in
//! little-endian order.

use super::array::{Array, TooLarge};
use super::container::{Sketch, State};
use slotwise_foundation::base::murmur;

/// The most rows. Every item is hashed once for each, and ten already give an error probability of 0.1 %.
const DEPTH_MAX: u32 = 65_536;
const COUNTER_BYTES: usize = 4;
/// Counters that a merge sums together, in a buffer that fits the L1 cache.
const MERGE_BLOCK: usize = 1024;

/// A count-min sketch. It has one array.
pub type CountMin = Sketch<CountMinState>;

/// The dimensions and the total of a count-min sketch.
#[derive(Clone, Copy, Debug)]
pub struct CountMinState {
    /// Counters per row.
    pub width: u32,
    /// The number of rows.
    pub depth: u32,
    /// The sum of all increments.
    pub total: u64,
}

/// The counters and the total that result from a merge.
pub struct Merged(Array, u64);

/// A merged counter would be negative or too large.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overflow;

impl State for CountMinState {}

impl CountMinState {
    /// The length of the array, or `None` if the dimensions are invalid.
    pub fn array_len(&self) -> Option<u64> {
        let is_valid = self.width > 0 && (1..=DEPTH_MAX).contains(&self.depth);
        is_valid.then(|| u64::from(self.width) * u64::from(self.depth) * COUNTER_BYTES as u64)
    }
}

/// The index of an item's cell in each row of a matrix.
pub(super) fn cell_indexes(item: &[u8], width: u32, depth: u32) -> impl Iterator<Item = usize> {
    (0..depth).map(move |row| {
        row as usize * width as usize + (murmur::hash32(item, row) % width) as usize
    })
}

impl CountMin {
    /// An empty sketch with positive dimensions.
    pub fn new(width: u64, depth: u64) -> Result<CountMin, TooLarge> {
        let state = CountMinState {
            width: width.try_into().map_err(|_| TooLarge)?,
            depth: depth.try_into().map_err(|_| TooLarge)?,
            total: 0,
        };
        Sketch::zeroed(state, &[state.array_len().ok_or(TooLarge)?])
    }

    /// A decoded sketch, or `None` if its parts are inconsistent.
    pub fn from_parts(state: CountMinState, counters: Array) -> Option<CountMin> {
        let is_valid = state.array_len() == Some(counters.bytes().len() as u64);
        is_valid.then(|| Sketch::with_arrays(state, [counters]))
    }

    fn counters(&self) -> &[[u8; COUNTER_BYTES]] {
        self.arrays[0].bytes().as_chunks().0
    }

    /// An upper bound on the sum of an item's increments.
    pub fn estimate(&self, item: &[u8]) -> u32 {
        let indexes = cell_indexes(item, self.state.width, self.state.depth);
        let counters = indexes.map(|index| u32::from_le_bytes(self.counters()[index]));
        counters.fold(u32::MAX, u32::min)
    }

    /// Increments an item, and returns its new estimate.
    pub fn increment(&mut self, item: &[u8], amount: u64) -> u32 {
        self.state.total = self.state.total.wrapping_add(amount);
        let amount = u32::try_from(amount).unwrap_or(u32::MAX);
        let mut estimate = u32::MAX;
        for index in cell_indexes(item, self.state.width, self.state.depth) {
            let counter = u32::from_le_bytes(self.counters()[index]).saturating_add(amount);
            self.arrays[0].set(index * COUNTER_BYTES, counter.to_le_bytes());
            estimate = estimate.min(counter);
        }
        estimate
    }

    /// The width and the depth.
    pub fn dimensions(&self) -> (u32, u32) {
        (self.state.width, self.state.depth)
    }

    /// The weighted sum of one or more sketches with equal dimensions. Partial sums may be negative.
    pub fn weighted_sum(sources: &[(&CountMin, i64)]) -> Result<Merged, Overflow> {
        let add = |sum: i64, value: u64, weight: i64| {
            let product = i64::try_from(i128::from(value) * i128::from(weight)).ok();
            product.and_then(|it| sum.checked_add(it)).ok_or(Overflow)
        };
        let mut totals = sources.iter().map(|(it, weight)| (it.state.total, *weight));
        let total = totals.try_fold(0, |sum, (total, weight)| add(sum, total, weight))?;
        let total = u64::try_from(total).map_err(|_| Overflow)?;

        let count = sources[0].0.counters().len();
        let mut bytes = Vec::with_capacity(count * COUNTER_BYTES);
        for start in (0..count).step_by(MERGE_BLOCK) {
            let sums = &mut [0; MERGE_BLOCK][..MERGE_BLOCK.min(count - start)];
            for (source, weight) in sources {
                for (sum, counter) in sums.iter_mut().zip(&source.counters()[start..]) {
                    *sum = add(*sum, u32::from_le_bytes(*counter).into(), *weight)?;
                }
            }
            for sum in sums {
                bytes.extend(u32::try_from(*sum).map_err(|_| Overflow)?.to_le_bytes());
            }
        }
        Ok(Merged(bytes.into(), total))
    }

    /// Replaces the content by a sum of sketches with the same dimensions.
    pub fn assign(&mut self, Merged(counters, total): Merged) {
        assert_eq!(counters.bytes().len(), self.array_bytes());
        self.pop_array();
        self.arrays.push(counters);
        self.state.total = total;
    }
}
