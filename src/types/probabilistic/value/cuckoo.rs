//! The cuckoo filter (Fan et al., 2014), with 8-bit fingerprints. When an item does not fit, a sub-filter is added.
//!
//! An item has two buckets in each sub-filter. Bucket counts are powers of two and never decrease from one sub-filter to the next,
//! so a fingerprint's bucket determines its buckets in all older sub-filters. Compaction relies on that to move fingerprints back.
//!
//! The header of CF.SCANDUMP is packed and little-endian:
//!
//! ```text
//!   u64 items | u64 buckets | u64 deletions | u64 sub-filters | u16 bucket size | u16 max iterations | u16 expansion
//! ```

use std::ops::Range;

use hashbrown::HashSet;
use memchr::memchr;
use smallvec::SmallVec;

use super::array::{Array, TooLarge};
use super::container::{HeaderReader, Sketch, State};
use slotwise_foundation::base::budget::Budget;
use slotwise_foundation::base::murmur;

/// The fingerprint of a free slot.
const FREE: u8 = 0;
/// The most sub-filters that the formats allow.
pub const FILTERS_MAX: u64 = u16::MAX as u64;
/// A filter does not grow beyond this many sub-filters, because every command probes all of them. `cf-max-expansions` is only
/// checked between commands.
const GROWN_FILTERS_MAX: usize = 1024;
/// A deletion compacts the whole filter, as in Redis, only if that takes at most this many probes.
const COMPACTION_PROBES_MAX: usize = 256 * 1024;
/// In a larger filter, each deletion compacts this many slots.
const COMPACTION_STEP: usize = 64;
/// With more sub-filters than this, a compaction remembers which of their buckets are full.
const FEW_FILTERS: usize = 8;
/// After this many evictions, an insertion checks whether it can succeed at all.
const UNCHECKED_EVICTIONS: usize = 64;
/// Vector instructions search this many slots in about the time of one eviction. Buckets of this size are worth them.
const VECTOR_SLOTS: usize = 32;

/// The length of the header of CF.SCANDUMP.
pub const HEADER_BYTES: usize = 38;

/// A cuckoo filter. It has one array of fingerprints for each sub-filter.
pub type Cuckoo = Sketch<CuckooState>;

/// The parameters and counters of a cuckoo filter.
#[derive(Clone, Copy, Debug)]
pub struct CuckooState {
    /// The number of buckets of the first sub-filter.
    pub buckets: u64,
    /// Insertions minus deletions.
    pub items: u64,
    /// Deletions since the last compaction.
    pub deletions: u64,
    /// Slots per bucket.
    pub bucket_size: u8,
    /// The number of evictions after which an insertion gives up.
    pub max_iterations: u16,
    /// The factor between the sizes of consecutive sub-filters, or 0 if the filter does not grow.
    pub expansion: u16,
}

/// Why an item cannot be inserted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InsertError {
    /// A filter that does not grow has no slot for it.
    Full,
    /// The next sub-filter cannot be created.
    CannotGrow,
}

impl State for CuckooState {}

impl CuckooState {
    /// The length of a sub-filter's array, or `None` if there can be no such sub-filter.
    pub fn array_len(&self, index: usize) -> Option<u64> {
        let factor = u64::from(self.expansion).checked_pow(index.try_into().ok()?)?;
        let buckets = self.buckets.checked_mul(factor)?;
        let len = buckets.checked_mul(self.bucket_size.into())?;
        (len > 0 && (index as u64) < FILTERS_MAX).then_some(len)
    }

    fn is_valid(&self) -> bool {
        self.buckets.is_power_of_two()
            && self.max_iterations > 0
            && (self.expansion == 0 || self.expansion.is_power_of_two())
    }
}

/// A fingerprint, and a number whose low bits select one of its buckets.
#[derive(Clone, Copy)]
struct Probe {
    fingerprint: u8,
    hash: u64,
}

impl Probe {
    fn of(item: &[u8]) -> Probe {
        let hash = murmur::hash64(item, 0);
        Probe {
            fingerprint: (hash % 255) as u8 + 1,
            hash,
        }
    }

    /// The same fingerprint in its other bucket.
    fn alternate(self) -> Probe {
        let hash = self.hash ^ (u64::from(self.fingerprint) * 0x5bd1_e995);
        Probe { hash, ..self }
    }
}

impl Cuckoo {
    /// An empty filter. The bucket count and `expansion` (at most 32,768) are rounded up to powers of two.
    pub fn new(
        capacity: u64,
        bucket_size: u8,
        max_iterations: u16,
        expansion: u16,
    ) -> Result<Cuckoo, TooLarge> {
        let buckets = (capacity / u64::from(bucket_size)).checked_next_power_of_two();
        let state = CuckooState {
            buckets: buckets.ok_or(TooLarge)?,
            items: 0,
            deletions: 0,
            bucket_size,
            max_iterations,
            expansion: match expansion {
                0 => 0,
                _ => expansion.next_power_of_two(),
            },
        };
        Sketch::zeroed(state, &[state.array_len(0).ok_or(TooLarge)?])
    }

    /// A decoded filter, or `None` if its parts are inconsistent.
    pub fn from_parts(state: CuckooState, arrays: Vec<Array>) -> Option<Cuckoo> {
        let mut lengths = arrays.iter().map(|it| it.bytes().len() as u64).enumerate();
        let is_valid = state.is_valid()
            && !arrays.is_empty()
            && lengths.all(|(index, len)| state.array_len(index) == Some(len));
        is_valid.then(|| Sketch::with_arrays(state, arrays))
    }

    /// The slots of a probe's bucket in a sub-filter.
    #[inline]
    fn bucket(&self, filter: usize, probe: Probe) -> Range<usize> {
        let size = usize::from(self.state.bucket_size);
        let buckets = self.state.buckets << (self.state.expansion.trailing_zeros() * filter as u32);
        let start = (probe.hash & (buckets - 1)) as usize * size;
        start..start + size
    }

    /// The first slot in a probe's bucket that holds `wanted`.
    #[inline]
    fn find_in_bucket(&self, filter: usize, probe: Probe, wanted: u8) -> Option<usize> {
        let bucket = self.bucket(filter, probe);
        let slots = &self.arrays[filter].bytes()[bucket.clone()];
        let at = match slots.len() {
            ..VECTOR_SLOTS => slots.iter().position(|slot| *slot == wanted),
            _ => memchr(wanted, slots),
        };
        Some(bucket.start + at?)
    }

    /// The first of `filters` that holds `wanted` in one of a probe's two buckets, and the slot.
    #[inline]
    fn find(
        &self,
        mut filters: impl Iterator<Item = usize>,
        probe: Probe,
        wanted: u8,
    ) -> Option<(usize, usize)> {
        filters.find_map(|filter| {
            let first = self.find_in_bucket(filter, probe, wanted);
            let slot = first.or_else(|| self.find_in_bucket(filter, probe.alternate(), wanted))?;
            Some((filter, slot))
        })
    }

    fn newest_first(&self) -> impl Iterator<Item = usize> + use<> {
        (0..self.arrays.len()).rev()
    }

    /// Whether an item may be present.
    pub fn contains(&self, item: &[u8]) -> bool {
        let probe = Probe::of(item);
        let found = self.find(self.newest_first(), probe, probe.fingerprint);
        found.is_some()
    }

    /// An upper bound on how often an item is present.
    pub fn count(&self, item: &[u8]) -> usize {
        let probe = Probe::of(item);
        let in_bucket = |filter: usize, probe: Probe| {
            let slots = &self.arrays[filter].bytes()[self.bucket(filter, probe)];
            slots.iter().filter(|it| **it == probe.fingerprint).count()
        };
        let in_filter = |filter| in_bucket(filter, probe) + in_bucket(filter, probe.alternate());
        self.newest_first().map(in_filter).sum()
    }

    /// Inserts an item, even if it is present. After an error nothing has changed.
    pub fn insert(&mut self, item: &[u8], budget: Budget) -> Result<(), InsertError> {
        let probe = Probe::of(item);
        if let Some((filter, slot)) = self.find(self.newest_first(), probe, FREE) {
            self.arrays[filter].set(slot, [probe.fingerprint]);
        } else if !self.insert_by_eviction(probe) {
            let filter = self.grow(budget)?;
            let slot = self.bucket(filter, probe).start;
            self.arrays[filter].set(slot, [probe.fingerprint]);
        }
        self.state.items = self.state.items.wrapping_add(1);
        Ok(())
    }

    /// Makes room in the newest sub-filter by moving fingerprints to their other buckets. If that fails, the moves are undone.
    fn insert_by_eviction(&mut self, mut probe: Probe) -> bool {
        let filter = self.arrays.len() - 1;
        let mut evicted = SmallVec::<(usize, u8), 32>::new();
        let victims = (0..usize::from(self.state.bucket_size)).cycle();
        for victim in victims.take(self.state.max_iterations.into()) {
            if evicted.len() == UNCHECKED_EVICTIONS && self.is_enclosed(filter, probe) {
                break;
            }
            let slot = self.bucket(filter, probe).start + victim;
            let fingerprint = self.arrays[filter].bytes()[slot];
            self.arrays[filter].set(slot, [probe.fingerprint]);
            evicted.push((slot, fingerprint));
            probe.fingerprint = fingerprint;
            probe = probe.alternate();
            if let Some(free) = self.find_in_bucket(filter, probe, FREE) {
                self.arrays[filter].set(free, [fingerprint]);
                return true;
            }
        }
        for (slot, fingerprint) in evicted.into_iter().rev() {
            self.arrays[filter].set(slot, [fingerprint]);
        }
        false
    }

    /// Whether all buckets that evictions could reach from a probe's are full. False also if finding out would take longer than
    /// the evictions.
    #[cold]
    fn is_enclosed(&self, filter: usize, probe: Probe) -> bool {
        let slots = self.arrays[filter].bytes();
        let mut budget = usize::from(self.state.max_iterations);
        if slots.len() <= budget * VECTOR_SLOTS && memchr(FREE, slots).is_none() {
            return true;
        }
        let (mut seen, mut pending) = (HashSet::new(), vec![probe, probe.alternate()]);
        while let Some(next) = pending.pop() {
            let bucket = self.bucket(filter, next);
            if seen.insert(bucket.start) {
                if budget < bucket.len() || self.find_in_bucket(filter, next, FREE).is_some() {
                    return false;
                }
                budget -= bucket.len();
                pending.extend(slots[bucket].iter().map(|&fingerprint| {
                    Probe {
                        fingerprint,
                        ..next
                    }
                    .alternate()
                }));
            }
        }
        true
    }

    /// Adds a sub-filter, and returns its index.
    #[cold]
    fn grow(&mut self, budget: Budget) -> Result<usize, InsertError> {
        if self.state.expansion == 0 {
            return Err(InsertError::Full);
        }
        let index = self.arrays.len();
        let len = self.state.array_len(index);
        let len = len.filter(|_| index < GROWN_FILTERS_MAX);
        let pushed = len.and_then(|len| self.push_zeroed(len, budget).ok());
        pushed.map(|()| index).ok_or(InsertError::CannotGrow)
    }

    /// Deletes one occurrence of an item. False if it is not present.
    pub fn delete(&mut self, item: &[u8]) -> bool {
        let probe = Probe::of(item);
        let Some((filter, slot)) = self.find(self.newest_first(), probe, probe.fingerprint) else {
            return false;
        };
        self.arrays[filter].set(slot, [FREE]);
        self.state.items = self.state.items.wrapping_sub(1);
        self.state.deletions = self.state.deletions.wrapping_add(1);
        if self.arrays.len() > 1 && self.state.deletions as f64 > self.state.items as f64 * 0.1 {
            self.compact_after_deletion();
        }
        true
    }

    fn compact_after_deletion(&mut self) {
        let newest = self.arrays.len() - 1;
        let movable = self.array_bytes() - self.arrays[0].bytes().len();
        if movable.saturating_mul(newest) <= COMPACTION_PROBES_MAX {
            let mut full = self.full_buckets();
            while self.arrays.len() > 1 && self.drain(self.arrays.len() - 1, &mut full) {
                self.pop_array();
            }
            self.state.deletions = 0;
            return;
        }
        // The deletion counter is the cursor, so that a replica continues at the same slot.
        let len = self.arrays[newest].bytes().len();
        let step = self.state.deletions % len.div_ceil(COMPACTION_STEP) as u64;
        let start = step as usize * COMPACTION_STEP;
        let end = len.min(start + COMPACTION_STEP);
        self.move_to_older(newest, start..end, &mut []);
        if end == len && is_all_free(self.arrays[newest].bytes()) {
            self.pop_array();
            self.state.deletions = 0;
        }
    }

    /// Moves as many fingerprints as possible to older sub-filters, and removes the newest sub-filters that become empty.
    pub fn compact(&mut self) {
        let mut full = self.full_buckets();
        for filter in (1..self.arrays.len()).rev() {
            if self.drain(filter, &mut full) && filter == self.arrays.len() - 1 {
                self.pop_array();
            }
        }
        self.state.deletions = 0;
    }

    /// For each bucket, the number of oldest sub-filters in which a compaction has found it full. Without that, compaction takes time
    /// quadratic in the number of sub-filters. Only those of equal size can be many, so for others this is empty.
    fn full_buckets(&self) -> Vec<u16> {
        match self.state.expansion == 1 && self.arrays.len() > FEW_FILTERS {
            true => vec![0; self.state.buckets as usize],
            false => Vec::new(),
        }
    }

    fn drain(&mut self, filter: usize, full: &mut [u16]) -> bool {
        self.move_to_older(filter, 0..self.arrays[filter].bytes().len(), full)
    }

    /// Moves the fingerprints in these slots to older sub-filters. True if all of them have moved.
    fn move_to_older(&mut self, filter: usize, slots: Range<usize>, full: &mut [u16]) -> bool {
        let mut have_all_moved = true;
        for slot in slots {
            let fingerprint = self.arrays[filter].bytes()[slot];
            if fingerprint == FREE {
                continue;
            }
            let hash = (slot / usize::from(self.state.bucket_size)) as u64;
            let probe = Probe { fingerprint, hash };
            let buckets =
                [probe, probe.alternate()].map(|it| (it.hash & (self.state.buckets - 1)) as usize);
            let first = buckets.iter().filter_map(|it| full.get(*it)).min();
            let found = self.find(first.map_or(0, |it| usize::from(*it))..filter, probe, FREE);
            for bucket in buckets {
                if let Some(count) = full.get_mut(bucket) {
                    *count = (found.map_or(filter, |it| it.0) as u16).max(*count);
                }
            }
            match found {
                Some((older, free)) => {
                    self.arrays[older].set(free, [fingerprint]);
                    self.arrays[filter].set(slot, [FREE]);
                }
                None => have_all_moved = false,
            }
        }
        have_all_moved
    }

    /// The first chunk of CF.SCANDUMP.
    pub fn header(&self) -> Vec<u8> {
        let state = &self.state;
        let filters = self.arrays.len() as u64;
        let wide = [state.items, state.buckets, state.deletions, filters];
        let narrow = [
            state.bucket_size.into(),
            state.max_iterations,
            state.expansion,
        ];
        let wide = wide.into_iter().flat_map(u64::to_le_bytes);
        wide.chain(narrow.into_iter().flat_map(u16::to_le_bytes))
            .collect()
    }

    /// The filter that such a header describes, with all slots free. `None` if the header is corrupt or the filter too large.
    pub fn from_header(header: &[u8]) -> Option<Cuckoo> {
        let mut fields = HeaderReader(header);
        let (items, buckets) = (fields.next::<8>()?, fields.next::<8>()?);
        let (deletions, filters) = (fields.next::<8>()?, fields.next::<8>()?);
        let state = CuckooState {
            buckets,
            items,
            deletions,
            bucket_size: fields.next::<2>()?.try_into().ok()?,
            max_iterations: fields.next::<2>()? as u16,
            expansion: fields.next::<2>()? as u16,
        };
        if !fields.0.is_empty() || !state.is_valid() || !(1..=FILTERS_MAX).contains(&filters) {
            return None;
        }
        let lengths = (0..filters as usize).map(|index| state.array_len(index));
        Sketch::zeroed(state, &lengths.collect::<Option<Vec<u64>>>()?).ok()
    }
}

fn is_all_free(slots: &[u8]) -> bool {
    // Comparing slices is vectorized; a loop that stops at the first fingerprint is not.
    const BLOCK: [u8; 1024] = [FREE; 1024];
    slots.chunks(BLOCK.len()).all(|it| it == &BLOCK[..it.len()])
}
