//! The document table: keys and their IDs.

use super::column::{CHUNK, Column};
use super::interner::{Interner, Name};
use crate::{DocId, compare_keys};
use slotwise_foundation::base::bits::ones;

#[derive(Default)]
pub struct Documents {
    /// Each key with the index's version at its last update.
    pub keys: Interner<u64>,
    /// A bitmap of the IDs in use.
    pub live: Column<u64>,
    /// The first key in result order among each 64 IDs. A query whose matches tie skips most groups by it.
    pub first_keys: Column<Name>,
    /// A lower bound of the text lengths among each 64 IDs, which bounds the scores of their tags.
    pub min_text_lengths: Column<u32>,
}

impl Documents {
    /// A copy of `min_text_lengths`, with `u32::MAX` for the groups that have no document.
    pub fn min_text_length_of_each_group(&self) -> Vec<u32> {
        let group_count = self.keys.id_limit().div_ceil(64);
        let mut lengths = vec![u32::MAX; group_count as usize];
        for (first_group, part) in (0..).step_by(CHUNK).zip(lengths.chunks_mut(CHUNK)) {
            let live_words = self.live.chunk(first_group).iter();
            let stored = live_words.zip(self.min_text_lengths.chunk(first_group));
            for (length, (&live, &min_length)) in part.iter_mut().zip(stored) {
                *length = if live == 0 { u32::MAX } else { min_length };
            }
        }
        lengths
    }

    /// A lower bound of the first ID from `start` on whose key precedes `limit`. It reads at most one chunk of groups.
    pub fn skip_to_earlier_key(&self, start: DocId, limit: &[u8]) -> DocId {
        let first_group = start / 64;
        let position = first_group as usize % CHUNK;
        let live_words = self.live.chunk(first_group).iter();
        let groups = live_words.zip(self.first_keys.chunk(first_group));
        let skipped = groups
            .skip(position)
            .take_while(|(live, first_key)| compare_keys(first_key, limit).is_ge() || **live == 0)
            .count();
        start.max((first_group + skipped as DocId).saturating_mul(64))
    }

    pub fn contains(&self, id: DocId) -> bool {
        self.live.get(id / 64) >> (id % 64) & 1 == 1
    }

    /// Whether no document is in the same chunk as `id`.
    pub fn is_chunk_empty(&self, id: DocId) -> bool {
        let words = CHUNK as DocId / 64;
        let first = id / CHUNK as DocId * words;
        (first..first + words).all(|word| *self.live.get(word) == 0)
    }

    pub fn ids(&self) -> Vec<DocId> {
        (0..self.keys.id_limit())
            .filter(|&id| self.contains(id))
            .collect()
    }

    pub fn insert(&mut self, key: &[u8]) -> DocId {
        let id = self.keys.insert(key);
        let (live, first) = (self.live.get_mut(id / 64), self.first_keys.get_mut(id / 64));
        if *live == 0 || compare_keys(key, first).is_lt() {
            *first = Name::from(key);
        }
        *live |= 1 << (id % 64);
        id
    }

    pub fn set_text_length(&mut self, id: DocId, length: u32) {
        let is_alone = *self.live.get(id / 64) == 1 << (id % 64);
        let min = self.min_text_lengths.get_mut(id / 64);
        *min = if is_alone { length } else { length.min(*min) };
    }

    pub fn remove(&mut self, id: DocId) {
        let (live, first) = (self.live.get_mut(id / 64), self.first_keys.get_mut(id / 64));
        *live &= !(1 << (id % 64));
        if first[..] == *self.keys.name(id) {
            let others = ones(*live).map(|bit| self.keys.name(id / 64 * 64 + bit as DocId));
            *first = Name::from(others.min_by(|a, b| compare_keys(a, b)).unwrap_or_default());
        }
        self.keys.remove(id);
    }

    pub fn check(&self) {
        let ids = self.ids();
        assert_eq!(ids.len(), self.keys.len());
        for id in ids {
            assert_eq!(self.keys.find(self.keys.name(id)), Some(id));
            assert!(compare_keys(self.first_keys.get(id / 64), self.keys.name(id)).is_le());
        }
    }
}
