//! Finds keys to evict: chooses the slot to sample, and keeps the best candidates found so far.
//!
//! Every key should be sampled with the same probability, though a slot may hold one key or ten million (hash tags). So a slot
//! is drawn with a probability in proportion to its keys: cumulative sums over groups of slots are computed from time to time
//! and searched for each draw, and within the group the exact counts decide. A tree of counts that every insertion keeps exact
//! was rejected: each write would pay for what only eviction reads.
//!
//! A small database would hardly ever be drawn that way, even if it holds the oldest keys. So each sample is followed by one of a
//! small database ([`SmallDatabases`]). Redis samples every database for each eviction, which costs more with each that is in use.
//!
//! The best candidates from the samples are kept in a pool, as Redis does (approximated LRU, since 3.0): the best of many small
//! samples is close to the true order. A candidate may have been used or deleted since, so its key is checked again before it
//! is evicted.

use slotwise_foundation::base::random::Random;

use super::db::{Db, KeyEntry, Keyspace};

/// Slots whose keys are summed together.
const GROUP_SLOTS: usize = 16;
/// Draws after which the sums are computed again.
const DRAWS_MAX: u32 = 4096;
/// Keys a pool holds (Redis: EVPOOL_SIZE).
const POOL_KEYS: usize = 16;
/// Keys in a bucket of the table.
const BUCKET_KEYS: usize = 7;
/// Most elements visited for one sample, where few keys have an expiry.
const LOOKS_MAX: usize = 2048;
/// Capacity of a key's copy that is kept for reuse; a larger one is freed.
const SPARE_BYTES_MAX: usize = 256;

/// Which keys may be evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvictionScope {
    /// Any key (`allkeys-*`).
    All,
    /// Keys with an expiry (`volatile-*`).
    Volatile,
}

impl Db {
    pub(super) fn population(&self, scope: EvictionScope) -> usize {
        match scope {
            EvictionScope::All => self.keys(),
            EvictionScope::Volatile => self.expires(),
        }
    }
}

impl Keyspace {
    /// Number of keys in all databases that may be evicted.
    pub fn population(&self, scope: EvictionScope) -> usize {
        // Only a cluster hides slots, and it has one database.
        let hidden = self
            .hidden_tables(0)
            .map(|table_index| self.count_evictable(0, table_index, scope));
        self.dbs.population(scope) - hidden.sum::<u64>() as usize
    }

    /// Number of keys in one slot's table that may be evicted.
    fn weight(&self, db: usize, table_index: usize, scope: EvictionScope) -> u64 {
        match self.is_hidden(table_index) {
            true => 0,
            false => self.count_evictable(db, table_index, scope),
        }
    }

    fn count_evictable(&self, db: usize, table_index: usize, scope: EvictionScope) -> u64 {
        match scope {
            EvictionScope::All => self.dbs[db]
                .tables
                .get(table_index)
                .map_or(0, |table| table.len() as u64),
            EvictionScope::Volatile => self.dbs[db]
                .counts
                .volatile
                .get(table_index)
                .map_or(0, |&n| u64::from(n)),
        }
    }

    /// The first table at or after `from` that has keys that may be evicted.
    fn next_evictable(&self, db: usize, from: usize, scope: EvictionScope) -> Option<usize> {
        match scope {
            EvictionScope::All => self.next_visible(db, from),
            EvictionScope::Volatile => self.next_volatile(db, from),
        }
    }

    /// Visits up to `count` adjacent evictable keys of a table, and returns their number. If few keys have a TTL, there may be
    /// none, and the next sample continues the search.
    pub fn sample(
        &self,
        db: usize,
        table_index: usize,
        scope: EvictionScope,
        count: usize,
        random: &mut Random,
        mut visit: impl FnMut(&KeyEntry),
    ) -> usize {
        let Some(table) = self.dbs[db].tables.get(table_index) else {
            return 0;
        };
        let volatile = self.weight(db, table_index, EvictionScope::Volatile) as usize;
        if scope == EvictionScope::All || volatile == table.len() {
            // A bucket is always read from its first cell, so skipping some keys gives the later ones a chance.
            let others = table.len().saturating_sub(count);
            let mut skip = random.below(others.min(BUCKET_KEYS - 1) as u64 + 1) as usize;
            let skipped = skip;
            let seen = table.sample(count + skip, random.next_u64(), |entry| {
                if skip > 0 {
                    skip -= 1;
                } else {
                    visit(entry);
                }
            });
            return seen.saturating_sub(skipped);
        }
        if volatile == 0 {
            return 0;
        }
        let looks = (2 * count * table.len() / volatile).min(LOOKS_MAX);
        let mut visited = 0;
        table.sample(looks, random.next_u64(), |entry| {
            if visited < count && entry.expire_at().is_some() {
                visited += 1;
                visit(entry);
            }
        });
        visited
    }
}

/// Cumulative sums of keys over groups of slots, by which a draw finds its slot.
#[derive(Debug, Default)]
pub struct Weights {
    /// The database, the index of the first table, and the cumulative sum at the end of this group.
    groups: Vec<(u32, u32, u64)>,
    of: Option<EvictionScope>,
    population: usize,
    draws_left: u32,
    /// Most tables in use have as many keys as a bucket holds.
    are_tables_large: bool,
}

impl Weights {
    /// Draws a database and a table in it, with a probability proportional to its evictable keys. `None` if there are none.
    pub fn draw(
        &mut self,
        keyspace: &Keyspace,
        scope: EvictionScope,
        random: &mut Random,
    ) -> Option<(usize, usize)> {
        let population = keyspace.population(scope);
        if population == 0 {
            return None;
        }
        let stale = self.of != Some(scope)
            || self.draws_left == 0
            || population.abs_diff(self.population) > self.population / 8;
        if stale {
            self.sum(keyspace, scope, population);
        }
        self.draws_left -= 1;
        if let Some(found) = self.draw_live(keyspace, scope, random) {
            return Some(found);
        }
        // The group has been emptied since the sums were computed; new sums contain no empty group.
        self.sum(keyspace, scope, population);
        self.draw_live(keyspace, scope, random)
    }

    /// How many of `wanted` keys to sample from one table. While most tables are small it is one: otherwise the keys of a large
    /// table (a hash tag) would make up most of each sample.
    pub fn keys_per_draw(&self, wanted: usize) -> usize {
        if self.are_tables_large { wanted } else { 1 }
    }

    fn draw_live(
        &self,
        keyspace: &Keyspace,
        scope: EvictionScope,
        random: &mut Random,
    ) -> Option<(usize, usize)> {
        let total = self.groups.last()?.2;
        let rank = random.below(total);
        let &(db, first, _) = &self.groups[self.groups.partition_point(|group| group.2 <= rank)];
        let (db, first) = (db as usize, first as usize);
        let table_indexes = first..first + GROUP_SLOTS;
        let live: u64 = table_indexes
            .clone()
            .map(|table_index| keyspace.weight(db, table_index, scope))
            .sum();
        if live == 0 {
            return None;
        }
        let mut rank = random.below(live);
        for table_index in table_indexes {
            let weight = keyspace.weight(db, table_index, scope);
            if rank < weight {
                return Some((db, table_index));
            }
            rank -= weight;
        }
        unreachable!("a rank below the sum of the weights falls into one of them")
    }

    #[cold]
    fn sum(&mut self, keyspace: &Keyspace, scope: EvictionScope, population: usize) {
        self.groups.clear();
        let (mut sum, mut small, mut large) = (0, 0, 0);
        for db in 0..keyspace.databases() {
            let mut from = 0;
            while let Some(used) = keyspace.next_used(db, from) {
                let (first, before) = (used - used % GROUP_SLOTS, sum);
                from = first + GROUP_SLOTS;
                for weight in
                    (first..from).map(|table_index| keyspace.weight(db, table_index, scope))
                {
                    sum += weight;
                    small += usize::from((1..BUCKET_KEYS as u64).contains(&weight));
                    large += usize::from(weight >= BUCKET_KEYS as u64);
                }
                if sum > before {
                    self.groups.push((db as u32, first as u32, sum));
                }
            }
        }
        self.are_tables_large = large > small;
        self.of = Some(scope);
        self.population = population;
        self.draws_left = DRAWS_MAX;
    }
}

/// Samples the databases that hold less than half of the keys that may be evicted.
#[derive(Debug, Default)]
pub struct SmallDatabases {
    /// The database at which the rotation continues.
    next: usize,
    /// For each database, the table at which its next sample begins.
    cursors: Vec<u16>,
}

impl SmallDatabases {
    /// Visits up to `count` keys of the next small database in rotation, and as many of `best` if that is another small one. The
    /// caller names the database of its best candidate there, because more good candidates are likely to be in it.
    pub fn sample(
        &mut self,
        keyspace: &Keyspace,
        (scope, count): (EvictionScope, usize),
        best: Option<usize>,
        random: &mut Random,
        mut visit: impl FnMut(usize, &KeyEntry),
    ) {
        let total = keyspace.dbs.population(scope);
        let is_small =
            |db: &usize| (1..total.div_ceil(2)).contains(&keyspace.dbs[*db].population(scope));
        let mut rotation = (self.next..keyspace.databases()).chain(0..self.next);
        let Some(next) = rotation.find(is_small) else {
            return;
        };
        self.next = next + 1;
        self.cursors.resize(keyspace.databases(), 0);
        let best = best.filter(|db| *db != next && is_small(db));
        for db in best.into_iter().chain([next]) {
            let mut wanted = count.min(keyspace.dbs[db].population(scope));
            while wanted > 0 {
                let table = keyspace.next_evictable(db, self.cursors[db].into(), scope);
                let Some(table) = table.or_else(|| keyspace.next_evictable(db, 0, scope)) else {
                    break;
                };
                self.cursors[db] = table as u16 + 1;
                let seen =
                    keyspace.sample(db, table, scope, wanted, random, |entry| visit(db, entry));
                wanted -= seen.max(1);
            }
        }
    }
}

/// A key that may be evicted.
#[derive(Debug, Default)]
pub struct Candidate {
    /// Its score: the highest is evicted first.
    pub score: u64,
    /// Its database.
    pub db: u32,
    /// Its name.
    pub key: Vec<u8>,
}

/// The best candidates found so far, in ascending order.
#[derive(Debug, Default)]
pub struct Pool {
    candidates: Vec<Candidate>,
    spare: Vec<Vec<u8>>,
}

impl Pool {
    /// Adds a key if its score is higher than the lowest in the pool, or there is room. A key with a score of zero must not be
    /// evicted.
    pub fn offer(&mut self, score: u64, db: usize, key: &[u8]) {
        let full = self.candidates.len() == POOL_KEYS;
        if score == 0 || full && score <= self.candidates[0].score {
            return;
        }
        let db = db as u32;
        if self
            .candidates
            .iter()
            .any(|known| known.db == db && known.key == key)
        {
            return;
        }
        if full {
            let best = self.candidates.remove(0);
            self.recycle(best);
        }
        let mut copy = self.spare.pop().unwrap_or_default();
        copy.extend_from_slice(key);
        let at = self.candidates.partition_point(|known| known.score < score);
        self.candidates.insert(
            at,
            Candidate {
                score,
                db,
                key: copy,
            },
        );
    }

    /// The best candidate.
    pub fn best(&self) -> Option<&Candidate> {
        self.candidates.last()
    }

    /// Removes the best candidate.
    pub fn pop_best(&mut self) -> Option<Candidate> {
        self.candidates.pop()
    }

    /// Keeps the memory of a candidate's key for reuse.
    pub fn recycle(&mut self, candidate: Candidate) {
        let mut key = candidate.key;
        if key.capacity() <= SPARE_BYTES_MAX && self.spare.len() < POOL_KEYS {
            key.clear();
            self.spare.push(key);
        }
    }

    /// Removes all candidates.
    pub fn clear(&mut self) {
        self.candidates.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotwise_foundation::resp::request::Key;
    use slotwise_foundation::structures::entry::{Entry, NewValue};

    fn add(keyspace: &mut Keyspace, db: usize, name: &str, expire_at: Option<i64>) {
        let key = Key::new(name.as_bytes());
        keyspace.insert_entry(
            db,
            &key,
            Entry::new(key.bytes, NewValue::Bytes(b"v"), 0, expire_at),
        );
    }

    #[test]
    fn slots_are_drawn_by_how_many_of_their_keys_may_go() {
        let mut keyspace = Keyspace::new(0, 1, 2);
        for n in 0..3000 {
            add(&mut keyspace, 0, &format!("{{one}}{n}"), None);
        }
        for n in 0..1000 {
            add(&mut keyspace, 1, &format!("spread:{n}"), Some(5));
        }
        let (mut weights, mut random) = (Weights::default(), Random::new(3));
        let tagged = keyspace.table_index(Key::new(b"{one}").slot);
        let mut hits = 0;
        for _ in 0..10_000 {
            let drawn = weights
                .draw(&keyspace, EvictionScope::All, &mut random)
                .unwrap();
            hits += usize::from(drawn == (0, tagged));
        }
        assert!(
            (7200..7800).contains(&hits),
            "{hits} of 10000 for three quarters of the keys"
        );
        for _ in 0..1000 {
            let (db, _) = weights
                .draw(&keyspace, EvictionScope::Volatile, &mut random)
                .unwrap();
            assert_eq!(db, 1);
        }
        keyspace.take_db(1);
        assert_eq!(
            weights.draw(&keyspace, EvictionScope::Volatile, &mut random),
            None
        );
        assert_eq!(
            weights.draw(&keyspace, EvictionScope::All, &mut random),
            Some((0, tagged))
        );
    }

    #[test]
    fn draws_survive_that_the_keys_have_moved_to_another_database() {
        let mut keyspace = Keyspace::new(0, 1, 2);
        for n in 0..1000 {
            add(&mut keyspace, 0, &format!("key:{n}"), None);
        }
        let (mut weights, mut random) = (Weights::default(), Random::new(3));
        assert_eq!(
            weights
                .draw(&keyspace, EvictionScope::All, &mut random)
                .unwrap()
                .0,
            0
        );
        keyspace.swap(0, 1);
        assert_eq!(
            weights
                .draw(&keyspace, EvictionScope::All, &mut random)
                .unwrap()
                .0,
            1
        );
    }

    #[test]
    fn a_sample_among_volatile_keys_shows_no_other_and_finds_rare_ones() {
        let mut keyspace = Keyspace::new(0, 1, 1);
        for n in 0..20_000 {
            add(
                &mut keyspace,
                0,
                &format!("{{t}}{n}"),
                (n % 5000 == 0).then_some(9),
            );
        }
        let (mut random, mut found) = (Random::new(11), 0);
        let table_index = keyspace.table_index(Key::new(b"{t}").slot);
        for _ in 0..200 {
            found += keyspace.sample(
                0,
                table_index,
                EvictionScope::Volatile,
                5,
                &mut random,
                |entry| {
                    assert!(entry.expire_at().is_some());
                },
            );
        }
        assert!(found > 20, "{found} found");
    }

    #[test]
    fn every_key_of_a_small_table_is_met() {
        let mut keyspace = Keyspace::new(0, 1, 1);
        for n in 0..7 {
            add(&mut keyspace, 0, &format!("{{t}}{n}"), None);
        }
        let (mut random, mut seen) = (Random::new(5), std::collections::BTreeMap::new());
        let table_index = keyspace.table_index(Key::new(b"{t}").slot);
        for _ in 0..1000 {
            keyspace.sample(
                0,
                table_index,
                EvictionScope::All,
                3,
                &mut random,
                |entry| {
                    *seen.entry(entry.key().to_vec()).or_insert(0) += 1;
                },
            );
        }
        assert!(
            seen.len() == 7 && seen.values().all(|&count| count > 100),
            "{seen:?}"
        );
    }

    #[test]
    fn the_pool_keeps_the_worst_each_once_and_gives_the_worst_first() {
        let mut pool = Pool::default();
        for score in (1..=100u64).rev().chain(1..=100) {
            pool.offer(score, 0, format!("key:{score}").as_bytes());
        }
        pool.offer(0, 0, b"stays");
        let mut given = Vec::new();
        while let Some(candidate) = pool.pop_best() {
            given.push(candidate.score);
            pool.recycle(candidate);
        }
        assert_eq!(given, (85..=100).rev().collect::<Vec<_>>());
    }
}
