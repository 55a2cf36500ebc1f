//! The large values of a shard that cannot move to the disk tier. When they fill the memory, they are evicted first.
//!
//! Sampling would not find a few such keys among millions on disk, so the sweeps of `demotion.rs` list them.

use std::collections::BTreeSet;

use super::evict::score;
use super::state::Shard;
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::request::Key;
use slotwise_foundation::structures::table::Element;
use slotwise_store::keyspace::KeyEntry;

/// A key that takes this much memory counts as large.
pub(super) const LARGE_BYTES: usize = 1024;
/// The most keys that a sweep lists. The next sweep finds more.
const LISTED_MAX: usize = 1024;

/// Keys with their eviction scores and databases, the coldest last.
#[derive(Default)]
pub(super) struct Residents(BTreeSet<(u64, usize, Box<[u8]>)>);

impl Residents {
    /// Lists a key, if the policy may evict it and it is among the coldest.
    pub fn offer(&mut self, config: &Config, now: i64, db: usize, entry: &KeyEntry) {
        let score = score_of(config, now, entry);
        let warmest = self.0.first().filter(|_| self.0.len() == LISTED_MAX);
        if score > warmest.map_or(0, |it| it.0) {
            self.0.insert((score, db, entry.key().into()));
        }
        if self.0.len() > LISTED_MAX {
            self.0.pop_first();
        }
    }
}

/// Under a random policy, the hash of the key serves as its random number.
fn score_of(config: &Config, now: i64, entry: &KeyEntry) -> u64 {
    score(config, now, entry, entry.hash() >> 2 | 1)
}

impl Shard {
    /// The score of the coldest listed key; zero if there is none.
    #[inline]
    pub fn coldest_resident_score(&self) -> u64 {
        self.demoter
            .as_ref()
            .and_then(|it| it.residents.0.last())
            .map_or(0, |it| it.0)
    }

    /// Evicts the coldest listed key. If it has been used since the sweep, it gets its new place in the list instead.
    pub fn evict_resident(&mut self) {
        let Some(residents) = self.demoter.as_mut().map(|it| &mut it.residents) else {
            return;
        };
        let Some((listed, db, name)) = residents.0.pop_last() else {
            return;
        };
        let key = Key::new(&name);
        let is_hidden = self.keyspace.is_hidden(self.keyspace.table_index(key.slot));
        match self
            .keyspace
            .find(db, &key)
            .filter(|it| !is_hidden && !it.is_cold())
        {
            Some(entry) if score_of(&self.config, self.now, entry) < listed => {
                residents.offer(&self.config, self.now, db, entry)
            }
            Some(_) => self.evict_key(db, &name),
            None => {}
        }
    }
}
