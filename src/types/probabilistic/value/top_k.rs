//! Top-K by HeavyKeeper (Gong et al., 2018): a matrix of counters with fingerprints, and a min-heap of the k heaviest items.
//!
//! An item whose cell belongs to another fingerprint decrements that cell with the probability `decay ^ count`, and takes it over
//! at zero. The random numbers derive from [`TopKState::collisions`], which is saved with the value, so that replicas and AOF
//! replay draw the same ones. A cell is a u32 fingerprint and a u32 count, both little-endian.

use std::cmp::Reverse;
use std::f64::consts::TAU;
use std::sync::Arc;

use super::array::{Array, TooLarge};
use super::container::{Sketch, State};
use super::count_min::cell_indexes;
use slotwise_foundation::base::murmur;
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::relocate::Relocator;

/// The largest k. Finding an item in the heap takes linear time.
pub const K_MAX: u64 = 1 << 20;
/// The most rows. Every item is hashed once for each; the default is 7.
const DEPTH_MAX: u32 = 4096;
/// The most decrements that are drawn one by one for an item, in all rows together. Beyond that, a row draws only their number.
const DRAWS_MAX: u32 = 8 * DEPTH_MAX;
const CELL_BYTES: usize = 8;
/// The allocation of an `Arc<Vec<u8>>`.
const ITEM_OVERHEAD: usize = 48;

/// A Top-K sketch. It has one array.
pub type TopK = Sketch<TopKState>;

/// An item's name. It is shared, so that a walk can clone the heap without copying names.
pub type Name = Arc<Vec<u8>>;

/// The parameters and the heap of a Top-K sketch.
#[derive(Clone, Debug)]
pub struct TopKState {
    /// Cells per row.
    pub width: u32,
    /// The number of rows.
    pub depth: u32,
    /// The base of the probability that a collision decrements a cell.
    pub decay: f64,
    /// The number of collisions so far, modulo 2^32.
    pub collisions: u32,
    /// A binary min-heap by count, with k entries.
    pub heap: Vec<HeapEntry>,
}

/// An entry of the heap. The default is an unused one.
#[derive(Clone, Debug, Default)]
pub struct HeapEntry {
    /// The item's fingerprint.
    pub fingerprint: u32,
    /// Its estimate when it was last added.
    pub count: u32,
    /// The item.
    pub name: Option<Name>,
}

fn fingerprint_of(item: &[u8]) -> u32 {
    murmur::hash32(item, 1919)
}

impl TopKState {
    /// The length of the array, or `None` if the parameters are invalid.
    pub fn array_len(&self) -> Option<u64> {
        let is_valid = self.width > 0
            && (1..=DEPTH_MAX).contains(&self.depth)
            && self.decay > 0.0
            && self.decay <= 1.0;
        is_valid.then(|| u64::from(self.width) * u64::from(self.depth) * CELL_BYTES as u64)
    }

    fn find(&self, item: &[u8], fingerprint: u32) -> Option<usize> {
        self.heap.iter().rposition(|entry| {
            entry.fingerprint == fingerprint && entry.name.as_ref().is_some_and(|it| **it == item)
        })
    }

    /// Restores the heap order below an entry. Ties are broken as in Redis, since they decide which item is expelled next: the
    /// left child is preferred, and only the first swap is made for equal counts.
    fn sift_down(&mut self, start: usize) {
        let heap = &mut self.heap;
        let mut at = start;
        let children = |at: usize, len: usize| 2 * at + 1..len.min(2 * at + 3);
        while let Some(child) = children(at, heap.len()).min_by_key(|it| heap[*it].count) {
            let (below, own) = (heap[child].count, heap[at].count);
            if below > own || below == own && at != start {
                break;
            }
            heap.swap(at, child);
            at = child;
        }
    }

    /// Lets `attempts` occurrences of an item each try to decrement another item's `count`. Returns the remaining count, and, if
    /// that is zero, the occurrences from the last successful one on.
    fn collide(&mut self, fingerprint: u32, mut count: u32, mut attempts: u32) -> (u32, u32) {
        self.collisions = self.collisions.wrapping_add(1);
        if self.decay == 1.0 {
            return (
                count.saturating_sub(attempts),
                attempts.saturating_sub(count - 1),
            );
        }
        let mut random = Random::new(u64::from(self.collisions) << 32 | u64::from(fingerprint));
        let mut probability = self.decay.powf(count.into());
        if attempts > 1 {
            let draws_max = DRAWS_MAX / self.depth;
            if attempts.min(count) > draws_max {
                let decline = Decline {
                    count,
                    probability,
                    ln_decay: self.decay.ln(),
                };
                if decline.decrements(attempts.into()) > draws_max.into() {
                    return decline.draw(attempts, &mut random);
                }
            }
        }
        while attempts > 0 {
            // The failures before a success are geometrically distributed, so one draw covers them all.
            let uniform = uniform(&mut random);
            if uniform >= probability {
                let failures = match attempts {
                    1 => 1,
                    _ => (((-uniform).ln_1p() / (-probability).ln_1p()) as u32).max(1),
                };
                attempts = attempts.saturating_sub(failures);
                if attempts == 0 {
                    break;
                }
            }
            count -= 1;
            if count == 0 {
                break;
            }
            attempts -= 1;
            probability = (probability / self.decay).min(1.0);
        }
        (count, attempts)
    }
}

/// A number in [0, 1).
fn uniform(random: &mut Random) -> f64 {
    (random.next_u64() >> 11) as f64 / (1_u64 << 53) as f64
}

/// Many decrements of one cell, in constant time.
///
/// The attempts that they take are a sum of geometric variables, whose mean and variance are geometric series. A log-normal variable
/// with the same mean and variance stands for that sum.
struct Decline {
    count: u32,
    /// That of the first decrement.
    probability: f64,
    ln_decay: f64,
}

impl Decline {
    /// The sum of `p ^ -power` over the probabilities `p` of the first decrements. For the power 1, that is their expected attempts.
    fn series(&self, decrements: f64, power: i32) -> f64 {
        let exponent = self.ln_decay * f64::from(power);
        (exponent * decrements).exp_m1() / exponent.exp_m1() / self.probability.powi(power)
    }

    /// The decrements that are expected to take this many attempts.
    fn decrements(&self, attempts: f64) -> f64 {
        let change = (attempts * self.probability * self.ln_decay.exp_m1()).max(-1.0);
        (change.ln_1p() / self.ln_decay).min(self.count.into())
    }

    /// The result of [`TopKState::collide`].
    fn draw(&self, attempts: u32, random: &mut Random) -> (u32, u32) {
        let expected = self.decrements(attempts.into());
        let mean = self.series(expected, 1);
        let variance = (self.series(expected, 2) - mean).max(0.0);
        let spread = (variance / (mean * mean)).ln_1p();
        // The Box-Muller transform.
        let normal = (-2.0 * (-uniform(random)).ln_1p()).sqrt() * (TAU * uniform(random)).cos();
        let factor = (normal * spread.sqrt() - spread / 2.0).exp();
        let needed = ((factor * self.series(self.count.into(), 1)).round() as u32).max(self.count);
        if needed <= attempts {
            return (0, attempts - needed + 1);
        }
        let decrements = self.decrements((f64::from(attempts) + 0.5) / factor) as u32;
        (self.count - decrements.min(attempts).min(self.count - 1), 0)
    }
}

impl State for TopKState {
    fn heap_bytes(&self, samples: usize) -> usize {
        let len = self.heap.len();
        let step = len.checked_div(samples).unwrap_or(1).max(1);
        let names = self.heap.iter().step_by(step).flat_map(|it| &it.name);
        let sampled: usize = names.map(|name| ITEM_OVERHEAD + name.len()).sum();
        size_of_val(&self.heap[..]) + sampled * len / len.div_ceil(step).max(1)
    }

    fn items(&self) -> usize {
        self.heap.len()
    }

    fn free_some(&mut self, budget: usize) -> bool {
        self.heap.truncate(self.heap.len().saturating_sub(budget));
        self.heap.is_empty()
    }

    fn relocate(&mut self, next: &mut usize, relocator: &mut Relocator) -> bool {
        if *next == 0 {
            relocator.vec(&mut self.heap);
        }
        while let Some(entry) = self.heap.get_mut(*next) {
            match &mut entry.name {
                Some(name) => relocator.unshared(name),
                None => relocator.spend(1),
            }
            *next += 1;
            if !relocator.has_budget() {
                break;
            }
        }
        *next >= self.heap.len()
    }
}

impl TopK {
    /// An empty sketch with positive dimensions, and `decay` in (0, 1].
    pub fn new(k: u32, width: u32, depth: u32, decay: f64) -> Result<TopK, TooLarge> {
        let state = TopKState {
            width,
            depth,
            decay,
            collisions: 0,
            heap: Vec::new(),
        };
        let len = state.array_len().filter(|_| u64::from(k) <= K_MAX);
        let mut sketch = Sketch::zeroed(state, &[len.ok_or(TooLarge)?])?;
        sketch.state.heap = vec![HeapEntry::default(); k as usize];
        Ok(sketch)
    }

    /// A decoded sketch, or `None` if its parts are inconsistent.
    pub fn from_parts(state: TopKState, cells: Array) -> Option<TopK> {
        let is_valid = state.array_len() == Some(cells.bytes().len() as u64)
            && (1..=K_MAX).contains(&(state.heap.len() as u64));
        is_valid.then(|| Sketch::with_arrays(state, [cells]))
    }

    /// The fingerprint and the count of a cell.
    fn cell(&self, index: usize) -> (u32, u32) {
        let cell = u64::from_le_bytes(self.arrays[0].bytes().as_chunks::<CELL_BYTES>().0[index]);
        (cell as u32, (cell >> 32) as u32)
    }

    /// Counts `amount` occurrences of an item. Returns the item that it expels from the heap, if any.
    pub fn add(&mut self, item: &[u8], amount: u32) -> Option<Name> {
        let fingerprint = fingerprint_of(item);
        let mut estimate = 0;
        for index in cell_indexes(item, self.state.width, self.state.depth) {
            let (owner, count) = match self.cell(index) {
                (owner, count) if count == 0 || owner == fingerprint => {
                    (fingerprint, count.saturating_add(amount))
                }
                (owner, count) => match self.state.collide(fingerprint, count, amount) {
                    (0, rest) => (fingerprint, rest),
                    (count, _) => (owner, count),
                },
            };
            let cell = u64::from(count) << 32 | u64::from(owner);
            self.arrays[0].set(index * CELL_BYTES, cell.to_le_bytes());
            if owner == fingerprint {
                estimate = estimate.max(count);
            }
        }
        let state = &mut self.state;
        if estimate < state.heap[0].count {
            return None;
        }
        if let Some(at) = state.find(item, fingerprint) {
            state.heap[at].count = estimate;
            state.sift_down(at);
            return None;
        }
        let entry = HeapEntry {
            fingerprint,
            count: estimate,
            name: Some(Arc::new(item.to_vec())),
        };
        let expelled = std::mem::replace(&mut state.heap[0], entry);
        state.sift_down(0);
        expelled.name
    }

    /// Whether an item is in the heap.
    pub fn contains(&self, item: &[u8]) -> bool {
        self.state.find(item, fingerprint_of(item)).is_some()
    }

    /// An item's estimate, which may be below its true count.
    pub fn estimate(&self, item: &[u8]) -> u32 {
        let fingerprint = fingerprint_of(item);
        let indexes = cell_indexes(item, self.state.width, self.state.depth);
        let cells = indexes.map(|index| self.cell(index));
        let own = cells.filter_map(|(owner, count)| (owner == fingerprint).then_some(count));
        let estimate = own.max().unwrap_or(0);
        // Redis answers 0 for an item in the heap whose cells have all decayed below the heap's minimum.
        let is_stale = estimate < self.state.heap[0].count && self.contains(item);
        if is_stale { 0 } else { estimate }
    }

    /// The items in the heap with their counts, heaviest first.
    pub fn list(&self) -> Vec<(&[u8], u32)> {
        let used = self.state.heap.iter().filter(|entry| entry.count > 0);
        let named = used.filter_map(|entry| Some((&entry.name.as_ref()?[..], entry.count)));
        let mut list: Vec<_> = named.collect();
        list.sort_by_key(|(_, count)| Reverse(*count));
        list
    }
}
