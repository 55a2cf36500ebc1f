//! A range of document IDs within one chunk, and bitmaps over that chunk.

use crate::DocId;
use crate::index::column::CHUNK;
use slotwise_foundation::base::bits::ones;
use slotwise_foundation::base::simd::vectorized;

/// The number of consecutive document IDs in a group, which is one word of a bitmap.
pub const GROUP_SIZE: usize = u64::BITS as usize;
const WORDS: usize = CHUNK / GROUP_SIZE;

/// One bit for each group of a chunk.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct GroupMask(u64);

const _: () = assert!(WORDS == u64::BITS as usize);

impl GroupMask {
    pub const ALL: GroupMask = GroupMask(u64::MAX);
    pub const NONE: GroupMask = GroupMask(0);
}

/// One bit for each document of a chunk. Only the low bits of an ID are used.
#[derive(Clone)]
pub struct Bitmap(pub [u64; WORDS]);

impl Bitmap {
    pub const EMPTY: Bitmap = Bitmap([0; WORDS]);

    #[inline(always)]
    pub fn contains(&self, id: DocId) -> bool {
        self.0[id as usize / 64 % WORDS] >> (id % 64) & 1 == 1
    }

    #[inline(always)]
    pub fn insert_if(&mut self, id: DocId, condition: bool) {
        self.0[id as usize / 64 % WORDS] |= u64::from(condition) << (id % 64);
    }

    pub fn is_empty(&self) -> bool {
        self.0.iter().fold(0, |any, word| any | word) == 0
    }

    pub fn len(&self) -> usize {
        count_ones(&self.0)
    }

    #[inline]
    pub fn combine(&mut self, other: &Bitmap, operation: impl Fn(u64, u64) -> u64) {
        self.0
            .iter_mut()
            .zip(&other.0)
            .for_each(|(own, other)| *own = operation(*own, *other));
    }

    /// The groups that have a document and pass `test`, which receives the position of a group in the chunk.
    #[inline(always)]
    pub fn groups_where(&self, test: impl Fn(usize) -> bool) -> GroupMask {
        let mut mask = 0;
        for (group, &word) in self.0.iter().enumerate() {
            mask |= u64::from(word != 0 && test(group)) << group;
        }
        GroupMask(mask)
    }

    /// Clears the groups that are not in `kept`.
    pub fn retain_groups(&mut self, kept: GroupMask) {
        for group in ones(!kept.0) {
            self.0[group] = 0;
        }
    }

    /// Clears the bits from `offset` on.
    pub fn truncate(&mut self, offset: DocId) {
        if let Some((partial, rest)) = self.0[offset as usize / 64..].split_first_mut() {
            *partial &= (1 << (offset % 64)) - 1;
            rest.fill(0);
        }
    }

    /// The number of bits below `offset`.
    pub fn rank(&self, offset: DocId) -> u64 {
        let (whole_words, rest) = self.0.split_at(offset as usize / 64);
        let partial_word = rest
            .first()
            .map_or(0, |word| word & ((1 << (offset % 64)) - 1));
        (count_ones(whole_words) + count_ones(&[partial_word])) as u64
    }

    /// The IDs, for the chunk that starts at `base`.
    #[inline]
    pub fn ids(&self, base: DocId) -> impl Iterator<Item = DocId> {
        // Most words are empty for a selective query, and this finds the others without a branch for each.
        let GroupMask(occupied) = vectorized(
            #[inline(always)]
            || self.groups_where(|_| true),
        );
        ones(occupied).flat_map(move |group| {
            let first_id = base + (group * GROUP_SIZE) as DocId;
            ones(self.0[group % WORDS]).map(move |bit| first_id + bit as DocId)
        })
    }
}

fn count_ones(words: &[u64]) -> usize {
    vectorized(
        #[inline(always)]
        || words.iter().map(|word| word.count_ones() as usize).sum(),
    )
}

pub struct Window {
    /// The start of the chunk.
    pub base: DocId,
    pub start: DocId,
    /// Slow clauses lower this. Bits from here on are meaningless.
    pub end: DocId,
    /// The work done on this window.
    pub cost: usize,
    /// The most work for one call of `retain`.
    pub allowance: usize,
}

impl Window {
    /// The window's part of a bitmap, given its words from `base` on.
    pub fn select(&self, words: &[u64]) -> Bitmap {
        let (mut selected, first, end) = (
            Bitmap::EMPTY,
            (self.start - self.base) as usize / 64,
            words.len().min(WORDS),
        );
        selected.0[first..end].copy_from_slice(&words[first..end]);
        selected.0[first] &= u64::MAX << (self.start % 64);
        selected.truncate(self.end - self.base);
        selected
    }

    /// Tests documents one by one. `test` returns the result and its cost. The window ends early if that exceeds the allowance.
    pub fn retain(&mut self, documents: &mut Bitmap, test: &mut dyn FnMut(DocId) -> (bool, usize)) {
        let (mut kept, mut spent) = (Bitmap::EMPTY, 0);
        for id in documents.ids(self.base) {
            if id >= self.end || spent > self.allowance {
                self.end = self.end.min(id);
                break;
            }
            let (keep, cost) = test(id);
            kept.insert_if(id, keep);
            spent += cost;
        }
        self.cost += spent;
        *documents = kept;
    }
}
