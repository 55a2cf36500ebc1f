//! A Bloom filter of the pairs of adjacent words in one document.
//!
//! A phrase search has to look at each document that has all the words, and most of those lack the phrase. The filter rules
//! them out with one memory access instead of a pass over their tokens. It takes one byte per word, where positions in the
//! posting lists would take at least two.

use super::dictionary::TermId;
use slotwise_foundation::base::relocate::Relocator;

/// With three bits for each pair, about one in twenty absent pairs passes the filter.
const PAIRS_PER_BLOCK: usize = 8;
/// A document with fewer pairs has no filter, because its tokens fill only a few cache lines.
const PAIRS_MIN: usize = 24;

/// The hash of two adjacent words.
#[derive(Clone, Copy)]
pub struct PairHash(u64);

impl PairHash {
    #[inline]
    pub fn of([first, second]: [TermId; 2]) -> PairHash {
        let both = u64::from(first) << 32 | u64::from(second);
        let product = u128::from(both) * 0x9e37_79b9_7f4a_7c15;
        let folded = (product >> 64) as u64 ^ product as u64;
        PairHash(folded.wrapping_mul(0xd6e8_feb8_6659_fd93))
    }

    /// The position of its block, from the high half of the hash.
    #[inline]
    fn block(self, block_count: usize) -> usize {
        (((self.0 >> 32) * block_count as u64) >> 32) as usize
    }

    /// Its bits in that block, from the low half.
    #[inline]
    fn bits(self) -> u64 {
        let bit = |shift: u32| 1u64 << (self.0 >> shift & 63);
        bit(14) | bit(20) | bit(26)
    }
}

/// Without blocks, every pair passes.
#[derive(Clone, Default)]
pub struct PairFilter {
    blocks: Box<[u64]>,
}

impl PairFilter {
    /// The filter for a document's words, in their order.
    pub fn new(words: impl Iterator<Item = TermId> + Clone) -> PairFilter {
        let pair_count = words.clone().count().saturating_sub(1);
        if pair_count < PAIRS_MIN {
            return PairFilter::default();
        }
        let mut blocks = vec![0; pair_count.div_ceil(PAIRS_PER_BLOCK)].into_boxed_slice();
        for pair in words.clone().zip(words.skip(1)) {
            let hash = PairHash::of(pair.into());
            blocks[hash.block(blocks.len())] |= hash.bits();
        }
        PairFilter { blocks }
    }

    /// False only if the document does not have the pair.
    #[inline]
    pub fn may_contain(&self, pair: PairHash) -> bool {
        let block = self.blocks.get(pair.block(self.blocks.len()));
        block.is_none_or(|block| block & pair.bits() == pair.bits())
    }

    pub fn heap_bytes(&self) -> usize {
        size_of_val(&*self.blocks)
    }

    pub fn relocate(&mut self, relocator: &mut Relocator) {
        if !self.blocks.is_empty() {
            relocator.slice(&mut self.blocks);
        }
    }
}
