//! The most requested keys, which each core publishes once a second.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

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
