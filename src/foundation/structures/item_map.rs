//! A temporary map from elements of collections, which stay where they are, to values. Commands that combine collections use it to
//! find equal elements. It iterates in the order of insertion.

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use super::listpack::Item;
use crate::base::bytes::equal;
use crate::base::hash::hash;

/// See the head of the file. An integer and its text are the same key.
pub struct ItemMap<'a, V> {
    entries: Vec<(Item<'a>, V)>,
    indexes: HashTable<usize>,
}

/// The one form of an element, and its hash.
#[inline(always)]
fn hashed(item: Item<'_>) -> (Item<'_>, u64) {
    let item = match item {
        Item::Bytes(bytes) => Item::of(bytes),
        Item::Int(_) => item,
    };
    match item {
        Item::Bytes(bytes) => (item, hash(bytes)),
        Item::Int(value) => (item, hash(&value.to_le_bytes())),
    }
}

#[inline(always)]
fn is_same(one: Item<'_>, other: Item<'_>) -> bool {
    match (one, other) {
        (Item::Bytes(one), Item::Bytes(other)) => equal(one, other),
        (Item::Int(one), Item::Int(other)) => one == other,
        _ => false,
    }
}

impl<'a, V> ItemMap<'a, V> {
    /// An empty map with room for `capacity` elements.
    pub fn with_capacity(capacity: usize) -> Self {
        ItemMap {
            entries: Vec::with_capacity(capacity),
            indexes: HashTable::with_capacity(capacity),
        }
    }

    /// Adds an element. If it is there already, its value is kept and returned.
    #[inline]
    pub fn add(&mut self, item: Item<'a>, value: V) -> Option<&mut V> {
        let (item, hash) = hashed(item);
        let entries = &self.entries;
        match self.indexes.entry(
            hash,
            |&index| is_same(entries[index].0, item),
            |&index| hashed(entries[index].0).1,
        ) {
            Entry::Occupied(known) => Some(&mut self.entries[*known.get()].1),
            Entry::Vacant(vacant) => {
                vacant.insert(self.entries.len());
                self.entries.push((item, value));
                None
            }
        }
    }

    /// The value of an element.
    #[inline]
    pub fn get(&self, item: Item<'_>) -> Option<&V> {
        let (item, hash) = hashed(item);
        let index = self
            .indexes
            .find(hash, |&index| is_same(self.entries[index].0, item))?;
        Some(&self.entries[*index].1)
    }

    /// The elements with their values, in the order of insertion.
    pub fn into_entries(self) -> Vec<(Item<'a>, V)> {
        self.entries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_integer_and_its_text_are_one_key_and_the_first_value_stays() {
        let mut map = ItemMap::with_capacity(0);
        for number in 0..100 {
            assert_eq!(map.add(Item::Int(number), number), None);
        }
        assert_eq!(map.add(Item::Bytes(b"7"), -1), Some(&mut 7));
        assert_eq!(map.add(Item::Bytes(b"07"), -1), None);
        assert_eq!(map.get(Item::Bytes(b"99")), Some(&99));
        assert_eq!(map.get(Item::Bytes(&5_i64.to_le_bytes())), None);
        let values: Vec<i64> = map.into_entries().iter().map(|entry| entry.1).collect();
        assert_eq!(values, (0..100).chain([-1]).collect::<Vec<_>>());
    }
}
