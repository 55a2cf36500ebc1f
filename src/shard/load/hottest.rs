//! The most requested keys or hash tags, which each core publishes once a second.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use slotwise_foundation::base::slot::{Slot, shard_of};

/// A hash tag is hot with this many requests per second, unless the hottest has over [`TAG_RATIO_MAX`] times as many.
const TAG_RATE_MIN: f64 = 10.0;
const TAG_RATIO_MAX: f64 = 20.0;
/// The most hash tags that are compared.
const TAGS_MAX: usize = 32;

/// A key and its requests per second.
pub type Hot = (Vec<u8>, f64);

/// One list for each core. A lock is held only while a pointer is copied or replaced, and cores with shards never wait for it: they
/// skip a list that is locked.
#[derive(Debug, Default)]
pub struct Hottest {
    lists: Vec<RwLock<Arc<Vec<Hot>>>>,
}

impl Hottest {
    /// Empty lists for this many cores.
    pub fn new(cores: usize) -> Self {
        let lists = (0..cores).map(|_| RwLock::default()).collect();
        Hottest { lists }
    }

    /// Replaces the list of a core.
    pub fn publish(&self, core: usize, keys: Vec<Hot>) {
        if let Ok(mut list) = self.lists[core].try_write() {
            *list = Arc::new(keys);
        }
    }

    /// How hot a key is, from 0 to 255: one request a minute is 8, and every doubling adds 8. It is 0 for keys that are on no
    /// core's list.
    pub fn heat(&self, key: &[u8]) -> u8 {
        let mut rate = 0.0;
        for list in self.lists.iter().filter_map(|list| list.try_read().ok()) {
            let found = list.iter().find(|(known, _)| known == key);
            rate += found.map_or(0.0, |(_, rate)| *rate);
        }
        (8.0 * (60.0 * rate + 1.0).log2()).round() as u8
    }

    /// The hottest keys of the server, at most `count`, the hottest first. Clients of several cores may ask for the same key.
    pub fn of_all(&self, count: usize) -> Vec<Hot> {
        let mut sums: BTreeMap<Vec<u8>, f64> = BTreeMap::new();
        for list in &self.lists {
            let list = Arc::clone(&list.read().unwrap_or_else(PoisonError::into_inner));
            for (key, rate) in list.iter() {
                *sums.entry(key.clone()).or_default() += rate;
            }
        }
        let mut keys: Vec<Hot> = sums.into_iter().collect();
        keys.sort_by(|a, b| b.1.total_cmp(&a.1));
        keys.truncate(count);
        keys
    }

    /// For lists of hash tags: the hot ones that share their shard with another, each with that shard, in the order of the shards.
    pub fn shared_tags(&self) -> Vec<(usize, Hot)> {
        let (tags, shards) = (self.of_all(TAGS_MAX), self.lists.len());
        let rate_min = tags
            .first()
            .map_or(0.0, |it| it.1 / TAG_RATIO_MAX)
            .max(TAG_RATE_MIN);
        let mut by_shard = BTreeMap::<usize, Vec<_>>::new();
        for (name, rate) in tags.into_iter().filter(|it| it.1 >= rate_min && shards > 1) {
            let (slot, tag) = name.split_first_chunk().expect("the slot precedes the tag");
            let shard = shard_of(Slot::from_be_bytes(*slot), shards);
            by_shard
                .entry(shard)
                .or_default()
                .push((shard, (tag.to_vec(), rate)));
        }
        by_shard
            .into_values()
            .filter(|it| it.len() > 1)
            .flatten()
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rates_of_a_key_on_all_cores_are_summed() {
        let hottest = Hottest::new(3);
        hottest.publish(0, vec![(b"a".to_vec(), 5.0), (b"b".to_vec(), 4.0)]);
        hottest.publish(2, vec![(b"b".to_vec(), 3.0), (b"c".to_vec(), 1.0)]);
        let two = [(b"b".to_vec(), 7.0), (b"a".to_vec(), 5.0)];
        assert_eq!(hottest.of_all(2), two);
        assert_eq!(hottest.heat(b"none"), 0);
        assert!(hottest.heat(b"b") > hottest.heat(b"a"));
        hottest.publish(0, vec![(b"x".to_vec(), 1e12)]);
        assert_eq!(hottest.heat(b"x"), 255, "more than there can be");
        hottest.publish(0, Vec::new());
        assert_eq!(hottest.of_all(9)[0], (b"b".to_vec(), 3.0));
    }
}
