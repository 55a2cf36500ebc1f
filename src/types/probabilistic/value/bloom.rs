//! The scalable Bloom filter (Almeida et al., 2007): a stack of sub-filters, each with half the error rate of the one before.
//!
//! An item sets the bits `a + i * b` of the newest sub-filter, where `a` and `b` are two hashes of the item. The header of
//! BF.SCANDUMP is packed and little-endian:
//!
//! ```text
//!   u64 items | u32 sub-filters | u32 options | u32 expansion
//!   for each sub-filter: u64 bytes | u64 bits | u64 items | f64 error rate | f64 bits per item | u32 hashes | u64 capacity | u8 log2
//! ```

use smallvec::SmallVec;

use super::array::{Array, TooLarge};
use super::container::{HeaderReader, Sketch, State, relocate_spilled};
use slotwise_foundation::base::budget::Budget;
use slotwise_foundation::base::murmur;
use slotwise_foundation::base::relocate::Relocator;

/// Option: sizes are not rounded up to a power of two. Only filters from early versions of Redis's module lack it.
const EXACT_SIZE: u32 = 1;
/// Option: hashes have 64 bits instead of 32. Likewise.
const WIDE_HASH: u32 = 4;
/// Option: the filter does not grow.
const NONSCALING: u32 = 8;

/// ln 2 and its square, to the 15 digits with which Redis computes and validates a filter's parameters.
#[allow(clippy::approx_constant)]
const LN_2: f64 = 0.693_147_180_559_945;
const LN_2_SQUARED: f64 = 0.480_453_013_918_201;
/// The smallest positive double is 2^-1074. That bounds both the hashes of a sub-filter and the number of sub-filters.
pub const HALVINGS_MAX: usize = 1075;

/// A Bloom filter. It has one array for each sub-filter.
pub type Bloom = Sketch<BloomState>;

/// The parameters and counters of a Bloom filter.
#[derive(Clone, Debug)]
pub struct BloomState {
    /// The number of items in all sub-filters.
    pub items: u64,
    /// Option bits, as in the RDB encoding.
    pub options: u32,
    /// The factor between the capacities of consecutive sub-filters.
    pub expansion: u32,
    /// The sub-filters, oldest first.
    pub filters: SmallVec<SubFilter, 1>,
}

/// The parameters and the counter of a sub-filter.
#[derive(Clone, Copy, Debug)]
pub struct SubFilter {
    /// The number of items at which it is full.
    pub capacity: u64,
    /// The number of items that were added to it.
    pub items: u64,
    /// The false positive rate when it is full.
    pub error_rate: f64,
    /// Follows from the error rate.
    pub bits_per_item: f64,
    /// The size of its array in bits.
    pub bits: u64,
    /// The number of bits that an item sets.
    pub hashes: u32,
    /// If not zero, only the first 2^`bits_log2` bits are used.
    pub bits_log2: u8,
}

/// Why an item cannot be added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddError {
    /// A non-scaling filter has reached its capacity.
    Full,
    /// The next sub-filter cannot be created.
    CannotGrow,
}

fn hashes_for(bits_per_item: f64) -> f64 {
    (LN_2 * bits_per_item).ceil()
}

impl SubFilter {
    /// `None` if there is no such filter, or its size overflows.
    fn new(mut capacity: u64, error_rate: f64, options: u32) -> Option<SubFilter> {
        let bits_per_item = -error_rate.ln() / LN_2_SQUARED;
        let needed = capacity as f64 * bits_per_item;
        let (mut bits, mut bits_log2) = ((needed as u64).max(1), 0);
        if options & EXACT_SIZE == 0 {
            bits_log2 = bits.ilog2() + 1;
            bits = 1_u64.checked_shl(bits_log2)?;
            let spare = (bits as f64 - needed).trunc() / bits_per_item;
            capacity = capacity.checked_add(spare as u64)?;
        }
        let filter = SubFilter {
            capacity,
            items: 0,
            error_rate,
            bits_per_item,
            bits: bits.checked_next_multiple_of(64)?,
            hashes: hashes_for(bits_per_item) as u32,
            bits_log2: bits_log2 as u8,
        };
        filter.is_valid().then_some(filter)
    }

    /// Whether the parameters are consistent.
    pub fn is_valid(&self) -> bool {
        let used_bits = 1_u64.checked_shl(self.bits_log2.into());
        self.capacity > 0
            && self.error_rate > 0.0
            && self.error_rate < 1.0
            && self.bits.is_multiple_of(8)
            && used_bits.is_some_and(|used| used <= self.bits)
            && (1..=HALVINGS_MAX).contains(&(self.hashes as usize))
            && f64::from(self.hashes) == hashes_for(self.bits_per_item)
    }

    /// The byte offset and the mask of each of an item's bits.
    #[inline]
    fn probes(&self, (first, step): (u64, u64)) -> impl Iterator<Item = (usize, u8)> + use<> {
        let modulus = match self.bits_log2 {
            0 => self.bits,
            log2 => 1 << log2,
        };
        (0..u64::from(self.hashes)).map(move |index| {
            let bit = first.wrapping_add(index.wrapping_mul(step)) % modulus;
            ((bit / 8) as usize, 1 << (bit % 8))
        })
    }
}

impl BloomState {
    /// Whether the filter grows when it is full.
    pub fn is_scaling(&self) -> bool {
        self.options & NONSCALING == 0
    }

    /// The width of the hash function in bits.
    pub fn hash_bits(&self) -> u32 {
        if self.options & WIDE_HASH == 0 {
            32
        } else {
            64
        }
    }

    /// The capacity of all sub-filters.
    pub fn capacity(&self) -> u64 {
        let capacities = self.filters.iter().map(|it| it.capacity);
        capacities.fold(0, u64::saturating_add)
    }

    fn is_valid(&self) -> bool {
        let mut counts = self.filters.iter().map(|it| it.items);
        self.options & !(EXACT_SIZE | WIDE_HASH | NONSCALING) == 0
            && (1..=HALVINGS_MAX).contains(&self.filters.len())
            && self.filters.iter().all(SubFilter::is_valid)
            && counts.try_fold(0, u64::checked_add) == Some(self.items)
    }

    #[inline]
    fn hash(&self, item: &[u8]) -> (u64, u64) {
        if self.options & WIDE_HASH == 0 {
            let first = murmur::hash32(item, 0x9747_b28c);
            return (first.into(), murmur::hash32(item, first).into());
        }
        let first = murmur::hash64(item, 0xc6a4_a793_5bd1_e995);
        (first, murmur::hash64(item, first))
    }
}

impl State for BloomState {
    fn heap_bytes(&self, _: usize) -> usize {
        usize::from(self.filters.spilled()) * self.filters.capacity() * size_of::<SubFilter>()
    }

    fn relocate(&mut self, _: &mut usize, relocator: &mut Relocator) -> bool {
        relocate_spilled(&mut self.filters, relocator);
        true
    }
}

impl Bloom {
    /// An empty filter. `capacity` is positive, and `error_rate` is between 0 and 1.
    pub fn new(
        capacity: u64,
        error_rate: f64,
        expansion: u32,
        is_scaling: bool,
    ) -> Result<Bloom, TooLarge> {
        // The rates of all sub-filters add up to twice the first.
        let (options, error_rate) = match is_scaling {
            true => (EXACT_SIZE | WIDE_HASH, error_rate / 2.0),
            false => (EXACT_SIZE | WIDE_HASH | NONSCALING, error_rate),
        };
        let filter = SubFilter::new(capacity, error_rate, options).ok_or(TooLarge)?;
        let state = BloomState {
            items: 0,
            options,
            expansion,
            filters: SmallVec::from([filter]),
        };
        Sketch::zeroed(state, &[filter.bits / 8])
    }

    /// A decoded filter, or `None` if its parts are inconsistent.
    pub fn from_parts(state: BloomState, arrays: Vec<Array>) -> Option<Bloom> {
        let lengths = arrays.iter().map(|it| it.bytes().len() as u64);
        let is_valid = state.is_valid() && lengths.eq(state.filters.iter().map(|it| it.bits / 8));
        is_valid.then(|| Sketch::with_arrays(state, arrays))
    }

    /// Whether one of the first `count` sub-filters has all bits of an item.
    #[inline]
    fn is_in_first(&self, count: usize, hash: (u64, u64)) -> bool {
        let filters = self.state.filters[..count]
            .iter()
            .zip(&self.arrays[..count]);
        filters.rev().any(|(filter, array)| {
            let mut probes = filter.probes(hash);
            probes.all(|(at, mask)| array.bytes()[at] & mask != 0)
        })
    }

    /// Whether an item may have been added.
    #[inline]
    pub fn contains(&self, item: &[u8]) -> bool {
        self.is_in_first(self.arrays.len(), self.state.hash(item))
    }

    /// Adds an item. False if it seems to be present, in which case nothing changes.
    #[inline]
    pub fn add(&mut self, item: &[u8], budget: Budget) -> Result<bool, AddError> {
        let hash = self.state.hash(item);
        let mut newest = self.arrays.len() - 1;
        let is_full = self.state.filters[newest].items >= self.state.filters[newest].capacity;
        if self.is_in_first(newest + usize::from(is_full), hash) {
            return Ok(false);
        }
        if is_full {
            self.grow(budget)?;
            newest += 1;
        }
        // Testing and setting in one pass, without a branch on the data, lets the cache misses overlap.
        let (filter, array) = (&mut self.state.filters[newest], &mut self.arrays[newest]);
        let mut missing = 0;
        for (at, mask) in filter.probes(hash) {
            let byte = array.bytes()[at];
            missing |= mask & !byte;
            array.set(at, [byte | mask]);
        }
        let is_new = missing != 0;
        if is_new && self.state.items < u64::MAX {
            filter.items += 1;
            self.state.items += 1;
        }
        Ok(is_new)
    }

    #[cold]
    fn grow(&mut self, budget: Budget) -> Result<(), AddError> {
        let state = &self.state;
        if !state.is_scaling() {
            return Err(AddError::Full);
        }
        let last = state.filters[state.filters.len() - 1];
        let capacity = last.capacity.checked_mul(state.expansion.into());
        let next = capacity.and_then(|it| SubFilter::new(it, last.error_rate / 2.0, state.options));
        let next = next.filter(|_| state.filters.len() < HALVINGS_MAX);
        let next = next.ok_or(AddError::CannotGrow)?;
        let pushed = self.push_zeroed(next.bits / 8, budget);
        pushed.map_err(|TooLarge| AddError::CannotGrow)?;
        self.state.filters.push(next);
        Ok(())
    }

    /// The first chunk of BF.SCANDUMP.
    pub fn header(&self) -> Vec<u8> {
        let state = &self.state;
        let mut header = state.items.to_le_bytes().to_vec();
        let fields = [state.filters.len() as u32, state.options, state.expansion];
        header.extend(fields.into_iter().flat_map(u32::to_le_bytes));
        for filter in &state.filters {
            let sizes = [filter.bits / 8, filter.bits, filter.items];
            header.extend(sizes.into_iter().flat_map(u64::to_le_bytes));
            header.extend(filter.error_rate.to_le_bytes());
            header.extend(filter.bits_per_item.to_le_bytes());
            header.extend(filter.hashes.to_le_bytes());
            header.extend(filter.capacity.to_le_bytes());
            header.push(filter.bits_log2);
        }
        header
    }

    /// The filter that such a header describes, with no bit set. `None` if the header is corrupt or the filter too large.
    pub fn from_header(header: &[u8]) -> Option<Bloom> {
        let mut fields = HeaderReader(header);
        let (items, count) = (fields.next::<8>()?, fields.next::<4>()?);
        let mut state = BloomState {
            items,
            options: fields.next::<4>()? as u32,
            expansion: fields.next::<4>()? as u32,
            filters: SmallVec::new(),
        };
        let mut lengths = Vec::new();
        for _ in 0..count.min(HALVINGS_MAX as u64 + 1) {
            let len = fields.next::<8>()?;
            lengths.push(len);
            state.filters.push(SubFilter {
                bits: fields.next::<8>().filter(|bits| bits / 8 == len)?,
                items: fields.next::<8>()?,
                error_rate: f64::from_bits(fields.next::<8>()?),
                bits_per_item: f64::from_bits(fields.next::<8>()?),
                hashes: fields.next::<4>()? as u32,
                capacity: fields.next::<8>()?,
                bits_log2: fields.next::<1>()? as u8,
            });
        }
        if !fields.0.is_empty() || !state.is_valid() {
            return None;
        }
        Sketch::zeroed(state, &lengths).ok()
    }
}
