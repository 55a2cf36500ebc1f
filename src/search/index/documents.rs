//! The document table: keys and their IDs.

use super::column::{CHUNK, Column};
use super::interner::{Interner, Name};
use crate::base::bits::ones;
use crate::{DocId, compare_keys};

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
            *first = Name::from_slice(key);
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
            *first = Name::from_slice(others.min_by(|a, b| compare_keys(a, b)).unwrap_or_default());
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
