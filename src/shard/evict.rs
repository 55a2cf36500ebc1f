//! Eviction on one shard: scores its keys under the current policy, and evicts the one with the highest score.
//!
//! Scores are absolute: they mean the same on every shard and do not change with time alone, so a core can compare its best
//! candidate with what another core published a while ago. The engine decides when and where to evict; see
//! `engine/eviction.rs`.
//!
//! A shard also publishes quantiles of the scores that it has sampled. From those of all shards follows the [`threshold`] below
//! which no shard evicts, so that the keys evicted are among the coldest of the server, however keys and load are distributed.

use std::cmp::Reverse;

use smallvec::SmallVec;

use slotwise_foundation::config::{Config, MaxmemoryPolicy};
use slotwise_foundation::resp::request::Key;
use slotwise_store::keyspace::{EvictionScope, KeyEntry, Keyspace, Pool, SmallDatabases, Weights};

use super::access::{CLOCK_BACK_S, idle_seconds, is_due, lfu_counter};
use super::state::Shard;

/// Samples taken to find a valid candidate before the search is continued later.
const ROUNDS_MAX: usize = 4;
/// Quantiles that a shard publishes. A key may be evicted if it is in the coldest of as many parts of all keys.
pub const QUANTILES: usize = 8;
/// Sampled scores from which the quantiles are estimated.
const HISTORY: usize = 4 * QUANTILES;
/// The score of an expired key.
const SCORE_DUE: u64 = u64::MAX;
/// Scores by time are counted down from here: later than any Unix time in milliseconds.
const SCORE_EPOCH: u64 = 1 << 62;

/// What a shard remembers between evictions.
#[derive(Debug, Default)]
pub(super) struct Evictor {
    /// The policy under which the pool was filled.
    policy: Option<MaxmemoryPolicy>,
    weights: Weights,
    small_databases: SmallDatabases,
    pool: Pool,
    /// Under a random policy: the highest random number among this shard's keys; zero if it must be drawn.
    random_score: u64,
    /// The last scores sampled, as a ring buffer, and how many were sampled under this policy.
    history: [u64; HISTORY],
    sampled: usize,
}

/// The result of an attempt to evict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Eviction {
    /// A key was evicted.
    Evicted,
    /// There are keys that may be evicted, but this search has found none.
    Missed,
    /// The best candidate is below the threshold.
    BelowThreshold,
    /// No key may be evicted.
    Nothing,
}

/// The lowest score that may be evicted, from each shard's number of keys and its quantiles. The shard with the highest quantile
/// always reaches it.
pub fn threshold(shards: impl Iterator<Item = (u64, [u64; QUANTILES])>) -> u64 {
    let weighted = shards.flat_map(|(keys, quantiles)| quantiles.map(|score| (score, keys)));
    let mut weighted: SmallVec<(u64, u64), { 16 * QUANTILES }> = weighted.collect();
    weighted.sort_unstable_by_key(|(score, _)| Reverse(*score));
    let wanted = weighted.iter().map(|(_, keys)| keys).sum::<u64>() / QUANTILES as u64;
    let mut colder = 0;
    let reached = weighted.iter().find(|(_, keys)| {
        colder += keys;
        colder >= wanted
    });
    reached.map_or(0, |(score, _)| *score)
}

/// The keys that may be evicted under a policy.
pub(super) fn scope(policy: MaxmemoryPolicy) -> Option<EvictionScope> {
    use MaxmemoryPolicy::*;
    match policy {
        AllkeysLru | AllkeysLrm | AllkeysLfu | AllkeysRandom => Some(EvictionScope::All),
        VolatileLru | VolatileLrm | VolatileLfu | VolatileRandom | VolatileTtl => {
            Some(EvictionScope::Volatile)
        }
        Noeviction => None,
    }
}

fn is_random(policy: MaxmemoryPolicy) -> bool {
    matches!(
        policy,
        MaxmemoryPolicy::AllkeysRandom | MaxmemoryPolicy::VolatileRandom
    )
}

/// The score of an entry: a higher one is evicted sooner, zero never. Random policies use `random_score`.
pub(super) fn score(config: &Config, now: i64, entry: &KeyEntry, random_score: u64) -> u64 {
    use MaxmemoryPolicy::*;
    let policy = config.maxmemory_policy;
    if scope(policy)
        .is_none_or(|scope| scope == EvictionScope::Volatile && entry.expire_at().is_none())
    {
        return 0;
    }
    if is_due(entry, now) {
        return SCORE_DUE;
    }
    match policy {
        AllkeysLru | VolatileLru | AllkeysLrm | VolatileLrm => {
            let used_s = now / 1000 - i64::from(idle_seconds(entry.clock(), now));
            SCORE_EPOCH.saturating_add_signed(-used_s)
        }
        AllkeysLfu | VolatileLfu => {
            // The minute in which the counter will have decayed to zero orders keys like the counter, but does not change with time.
            let counter = lfu_counter(entry.clock(), now, 0);
            let used_minute = now / 60_000 - lfu_idle_minutes(entry.clock(), now);
            let decay_minutes = match config.lfu_decay_minutes {
                0 => u32::MAX,
                minutes => minutes,
            };
            let zero_minute = used_minute + i64::from(counter) * i64::from(decay_minutes);
            // Of keys with the same minute, the one with the higher counter was used longer ago.
            SCORE_EPOCH.saturating_add_signed(i64::from(counter) - (zero_minute << 8))
        }
        VolatileTtl => {
            SCORE_EPOCH.saturating_add_signed(-entry.expire_at().unwrap_or(i64::MAX >> 2))
        }
        AllkeysRandom | VolatileRandom => random_score,
        Noeviction => 0,
    }
}

/// Minutes since the last access by an LFU clock.
fn lfu_idle_minutes(clock: u32, now: i64) -> i64 {
    let idle = ((now / 60_000) as u32).wrapping_sub(clock >> 8) & 0xffff;
    match idle > 0xffff - CLOCK_BACK_S / 60 {
        true => 0,
        false => idle.into(),
    }
}

impl Shard {
    /// How many keys may be evicted here under the current policy.
    pub fn evictable(&self) -> usize {
        scope(self.config.maxmemory_policy).map_or(0, |scope| self.keyspace.population(scope))
    }

    /// The highest score known on this shard, for comparison with other shards; zero if none is known.
    pub fn best_eviction_score(&mut self) -> u64 {
        let policy = self.config.maxmemory_policy;
        let evictable = self.evictable();
        if evictable == 0 || self.expiry_paused {
            return 0;
        }
        if is_random(policy) {
            // The highest of n evenly drawn numbers: with it, shards win in proportion to their keys.
            let evictor = &mut self.evictor;
            if evictor.random_score == 0 {
                let draw = (self.random.next_u64() >> 11) as f64 / (1u64 << 53) as f64;
                let shortfall = -(1.0 - draw).ln() / evictable as f64;
                evictor.random_score = SCORE_EPOCH - (shortfall * (1u64 << 40) as f64) as u64;
            }
            return evictor.random_score;
        }
        for _ in 0..ROUNDS_MAX {
            if let Some(score) = self.settle() {
                return score;
            }
            self.sample_candidates();
        }
        self.settle().unwrap_or(0)
    }

    /// Samples enough keys to replace all scores that the quantiles are estimated from.
    pub fn resample(&mut self) {
        for _ in 0..HISTORY.div_ceil(self.config.maxmemory_samples as usize) {
            self.sample_candidates();
        }
    }

    /// Estimated quantiles of the scores, coldest first, and at least 1. None exceeds `best`, the score of the best candidate.
    ///
    /// Random policies have no order of keys. There the measure is the size of the shard, which keeps small shards from being emptied.
    pub fn score_quantiles(&self, best: u64) -> [u64; QUANTILES] {
        if is_random(self.config.maxmemory_policy) {
            return [(self.evictable() as u64 / 2).max(1); QUANTILES];
        }
        let mut history = self.evictor.history;
        let known = &mut history[..self.evictor.sampled.clamp(1, HISTORY)];
        known.sort_unstable_by_key(|score| Reverse(*score));
        std::array::from_fn(|part| {
            known[((part + 1) * known.len() - 1) / QUANTILES]
                .min(best)
                .max(1)
        })
    }

    /// Evicts the best candidate known if it reaches `threshold`, after one more search for a better one.
    pub fn evict_one(&mut self, threshold: u64) -> Eviction {
        if self.expiry_paused || !self.sample_candidates() {
            return Eviction::Nothing;
        }
        match self.settle() {
            None => return Eviction::Missed,
            Some(_) if is_random(self.config.maxmemory_policy) => {
                if (self.evictable() as u64) < threshold {
                    self.evictor.random_score = 0;
                    return Eviction::BelowThreshold;
                }
            }
            Some(score) if score < threshold => return Eviction::BelowThreshold,
            Some(_) => {}
        }
        let Some(candidate) = self.evictor.pool.pop_best() else {
            return Eviction::Missed;
        };
        self.evictor.random_score = 0;
        self.evict_key(candidate.db as usize, &candidate.key);
        self.evictor.pool.recycle(candidate);
        Eviction::Evicted
    }

    pub(super) fn evict_key(&mut self, db: usize, name: &[u8]) {
        let key = Key::new(name);
        let (keyspace, mut hooks) = self.split();
        if let Some(entry) = keyspace.remove(db, &key) {
            if is_due(&entry, hooks.now) {
                hooks.on_expired(db, &key, entry);
            } else {
                hooks.on_evicted(db, &key, entry);
            }
        }
        self.index_one_change(); // its index entries count toward the freed memory
    }

    /// Takes a sample (`maxmemory-samples`) into the pool. False if no key may be evicted.
    fn sample_candidates(&mut self) -> bool {
        let (now, config) = (self.now, &self.config);
        let policy = config.maxmemory_policy;
        let evictor = &mut self.evictor;
        if evictor.policy != Some(policy) {
            evictor.policy = Some(policy);
            evictor.pool.clear();
            (evictor.random_score, evictor.sampled) = (0, 0);
        }
        let keyspace: &Keyspace = &self.keyspace;
        let Some(scope) = scope(policy) else {
            return false;
        };
        // Tables are small while there are few keys: then several of them make up a sample.
        let mut wanted = config.maxmemory_samples as usize;
        let mut scores = self.random.clone();
        self.random.next_u64();
        while wanted > 0 {
            let Some((db, table_index)) = evictor.weights.draw(keyspace, scope, &mut self.random)
            else {
                return false;
            };
            let count = evictor.weights.keys_per_draw(wanted);
            let seen = keyspace.sample(db, table_index, scope, count, &mut self.random, |entry| {
                let score = score(config, now, entry, scores.next_u64() >> 2 | 1);
                evictor.history[evictor.sampled % HISTORY] = score;
                evictor.sampled += 1;
                evictor.pool.offer(score, db, entry.key());
            });
            if seen == 0 {
                break; // few keys have an expiry, and finding them takes long enough
            }
            wanted -= seen;
        }
        if !is_random(policy) {
            // These samples stay out of the history, which must represent all keys equally.
            let (pool, count) = (&mut evictor.pool, config.maxmemory_samples as usize);
            let best = pool.best().map(|best| best.db as usize);
            let offer =
                |db, entry: &KeyEntry| pool.offer(score(config, now, entry, 0), db, entry.key());
            let small = &mut evictor.small_databases;
            small.sample(keyspace, (scope, count), best, &mut self.random, offer);
        }
        true
    }

    /// Drops candidates that were used, changed or deleted since they were sampled, until the best one is valid; returns its
    /// score.
    fn settle(&mut self) -> Option<u64> {
        let policy = self.config.maxmemory_policy;
        if self.evictor.policy != Some(policy) {
            self.evictor.pool.clear();
        }
        while let Some(best) = self.evictor.pool.best() {
            let key = Key::new(&best.key);
            let found = self.keyspace.find(best.db as usize, &key);
            let found =
                found.filter(|_| !self.keyspace.is_hidden(self.keyspace.table_index(key.slot)));
            let score = found.map_or(0, |entry| score(&self.config, self.now, entry, best.score));
            if score >= best.score {
                if !found.is_some_and(KeyEntry::is_in_use) {
                    return Some(score);
                }
                self.skipped = Some(key.hashed());
            }
            if let Some(stale) = self.evictor.pool.pop_best() {
                self.evictor.pool.recycle(stale);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use slotwise_foundation::resp::request::Caller;
    use slotwise_foundation::structures::entry::NewValue;
    use slotwise_foundation::structures::set::{Set, SetLimits};
    use slotwise_store::keyspace::Value;
    use slotwise_store::keyspace::watch::WatchToken;

    const START_MS: i64 = 1_700_000_000_000;

    fn shard(policy: MaxmemoryPolicy) -> Shard {
        let mut config = Config::default();
        config.maxmemory_policy = policy;
        let mut shard = Shard::new(0, 1, Arc::new(config), 42);
        shard.set_now(START_MS);
        shard
    }

    fn name(n: usize) -> Vec<u8> {
        format!("key:{n}").into_bytes()
    }

    fn set(shard: &mut Shard, n: usize, ttl_ms: Option<i64>) {
        let (caller, name, now) = (Caller::default(), name(n), shard.now);
        let key = Key::new(&name);
        match ttl_ms {
            Some(ttl) => shard.put_until(&caller, &key, NewValue::Bytes(b"v"), now + ttl),
            None => shard.put(&caller, &key, NewValue::Bytes(b"v"), false),
        }
    }

    /// Which of the keys `0..count` are still there.
    fn survivors(shard: &Shard, count: usize) -> Vec<bool> {
        (0..count)
            .map(|n| shard.keyspace.find(0, &Key::new(&name(n))).is_some())
            .collect()
    }

    fn share(of: &[bool]) -> f64 {
        of.iter().filter(|there| **there).count() as f64 / of.len() as f64
    }

    fn evict(shard: &mut Shard, keys: u64) {
        let mut missed = 0;
        let goal = shard.stats.evicted + keys;
        while shard.stats.evicted < goal {
            match shard.evict_one(0) {
                Eviction::Evicted => {}
                Eviction::Missed | Eviction::BelowThreshold => missed += 1,
                Eviction::Nothing => panic!("{} keys left", shard.keyspace.db(0).keys()),
            }
            assert!(missed < 10_000, "eviction makes progress");
        }
        shard.keyspace.check();
    }

    #[test]
    fn the_threshold_weighs_shards_by_their_keys() {
        let even = [80, 70, 60, 50, 40, 30, 20, 10];
        assert_eq!(threshold([(100, even); 4].into_iter()), 80);
        assert_eq!(threshold([(1, [5; 8]), (1000, even)].into_iter()), 70);
        assert_eq!(threshold([(800, [5; 8]), (200, even)].into_iter()), 40);
        assert_eq!(threshold([(1000, [5; 8]), (1, even)].into_iter()), 5);
        assert_eq!(threshold([(0, [99; 8]), (10, even)].into_iter()), 80);
    }

    #[test]
    fn a_shard_of_recent_keys_spares_them_while_another_has_idle_ones() {
        let mut shards = [0, 60_000].map(|later_ms| {
            let mut shard = shard(MaxmemoryPolicy::AllkeysLru);
            shard.set_now(START_MS + later_ms);
            (0..100).for_each(|n| set(&mut shard, n, None));
            shard
        });
        let threshold = threshold(shards.iter_mut().map(|shard| {
            let best = shard.best_eviction_score();
            (100, shard.score_quantiles(best))
        }));
        assert_eq!(
            shards.map(|mut shard| shard.evict_one(threshold)),
            [Eviction::Evicted, Eviction::BelowThreshold]
        );
    }

    #[test]
    fn a_shard_spares_its_used_keys_after_the_published_counters_of_another_have_decayed() {
        let [mut idle, mut busy] = [(); 2].map(|()| shard(MaxmemoryPolicy::AllkeysLfu));
        for n in 0..100 {
            set(&mut idle, n, None);
            set(&mut busy, n, None);
            set(&mut busy, n, None);
        }
        let best = idle.best_eviction_score();
        let threshold = threshold([(100, idle.score_quantiles(best))].into_iter());
        for minutes in [1, 2, 60] {
            busy.set_now(START_MS + minutes * 60_000);
            assert_eq!(busy.evict_one(threshold), Eviction::BelowThreshold);
        }
        idle.set_now(START_MS + 60 * 60_000);
        assert_eq!(idle.evict_one(threshold), Eviction::Evicted);
    }

    #[test]
    fn under_lru_the_keys_used_last_stay() {
        for policy in [MaxmemoryPolicy::AllkeysLru, MaxmemoryPolicy::VolatileLru] {
            let mut shard = shard(policy);
            for n in 0..4000 {
                shard.set_now(START_MS + n as i64 * 1000);
                set(&mut shard, n, Some(100_000_000));
            }
            evict(&mut shard, 2000);
            let there = survivors(&shard, 4000);
            assert!(
                share(&there[..1500]) < 0.05,
                "old: {}",
                share(&there[..1500])
            );
            assert!(
                share(&there[2500..]) > 0.95,
                "new: {}",
                share(&there[2500..])
            );
        }
    }

    #[test]
    fn the_oldest_keys_are_found_in_a_small_database_among_many() {
        use MaxmemoryPolicy::*;
        for policy in [AllkeysLru, VolatileLru, AllkeysLfu, VolatileTtl] {
            let mut shard = shard(policy);
            let mut fill = |db, keys, now: i64| {
                shard.set_now(now);
                let caller = Caller {
                    db,
                    ..Caller::default()
                };
                for name in (0..keys).map(name) {
                    let value = NewValue::Bytes(b"v");
                    shard.put_until(&caller, &Key::new(&name), value, now + 100_000_000);
                }
            };
            fill(9, 40, START_MS);
            for db in (0..16).filter(|db| *db != 9) {
                fill(db, if db == 0 { 20_000 } else { 300 }, START_MS + 600_000);
            }
            evict(&mut shard, 60);
            assert_eq!(shard.keyspace.db(9).keys(), 0, "{policy:?}");
        }
    }

    #[test]
    fn a_candidate_that_has_been_used_since_is_spared() {
        let mut shard = shard(MaxmemoryPolicy::AllkeysLru);
        for n in 0..10 {
            set(&mut shard, n, None);
        }
        shard.set_now(START_MS + 100_000);
        for _ in 0..20 {
            shard.sample_candidates();
        }
        for n in 1..10 {
            shard.read(&Caller::default(), &Key::new(&name(n)));
        }
        evict(&mut shard, 1);
        assert_eq!(survivors(&shard, 10), [&[false][..], &[true; 9]].concat());
    }

    #[test]
    fn under_lrm_reading_spares_no_key() {
        for policy in [MaxmemoryPolicy::AllkeysLrm, MaxmemoryPolicy::VolatileLrm] {
            let mut shard = shard(policy);
            for n in 0..10 {
                shard.set_now(START_MS + n as i64 * 1000);
                set(&mut shard, n, Some(100_000_000));
            }
            shard.set_now(START_MS + 100_000);
            shard.read(&Caller::default(), &Key::new(&name(0)));
            shard.write(&Caller::default(), &Key::new(&name(1)));
            shard.write(&Caller::default(), &Key::new(&name(2)));
            for _ in 0..20 {
                shard.sample_candidates();
            }
            evict(&mut shard, 1);
            assert_eq!(survivors(&shard, 10), [&[false][..], &[true; 9]].concat());
        }
    }

    #[test]
    fn under_lfu_the_keys_used_often_stay() {
        let mut shard = shard(MaxmemoryPolicy::AllkeysLfu);
        for n in 0..2000 {
            set(&mut shard, n, None);
            for _ in 0..if n >= 1000 { 60 } else { 0 } {
                shard.read(&Caller::default(), &Key::new(&name(n)));
            }
        }
        evict(&mut shard, 700);
        let there = survivors(&shard, 2000);
        assert!(
            share(&there[1000..]) > 0.98,
            "hot: {}",
            share(&there[1000..])
        );
    }

    #[test]
    fn under_volatile_ttl_the_keys_that_expire_first_go() {
        let mut shard = shard(MaxmemoryPolicy::VolatileTtl);
        for n in 0..2000 {
            set(&mut shard, n, Some(1_000_000 + n as i64 * 1000));
        }
        evict(&mut shard, 1000);
        let there = survivors(&shard, 2000);
        let (early, late) = (share(&there[..600]), share(&there[1400..]));
        assert!(
            early < 0.1 && late > 0.9,
            "{early} of the first and {late} of the last stay"
        );
    }

    #[test]
    fn volatile_policies_touch_only_keys_with_an_expiry() {
        use MaxmemoryPolicy::*;
        for policy in [VolatileLru, VolatileLfu, VolatileRandom, VolatileTtl] {
            let mut shard = shard(policy);
            for n in 0..3000 {
                set(&mut shard, n, (n % 10 == 0).then_some(1_000_000));
            }
            evict(&mut shard, 300);
            assert_eq!(shard.evict_one(0), Eviction::Nothing);
            assert_eq!((shard.evictable(), shard.best_eviction_score()), (0, 0));
            let there = survivors(&shard, 3000);
            assert!((0..3000).all(|n| there[n] == (n % 10 != 0)));
        }
    }

    #[test]
    fn a_random_policy_empties_everything_and_noeviction_nothing() {
        let mut shard = shard(MaxmemoryPolicy::AllkeysRandom);
        for n in 0..1000 {
            set(&mut shard, n, None);
        }
        evict(&mut shard, 500);
        let there = survivors(&shard, 1000);
        assert!((0.35..0.65).contains(&share(&there[..500])));
        evict(&mut shard, 500);
        assert_eq!(shard.evict_one(0), Eviction::Nothing);

        let mut shard = self::shard(MaxmemoryPolicy::Noeviction);
        set(&mut shard, 1, Some(1));
        assert_eq!(
            (shard.evict_one(0), shard.evictable()),
            (Eviction::Nothing, 0)
        );
    }

    #[test]
    fn a_change_of_policy_forgets_what_the_old_one_thought() {
        let mut shard = shard(MaxmemoryPolicy::AllkeysLru);
        for n in 0..100 {
            set(&mut shard, n, (n == 7).then_some(1_000_000));
        }
        assert!(shard.best_eviction_score() > 0);
        let mut config = Config::default();
        config.maxmemory_policy = MaxmemoryPolicy::VolatileTtl;
        shard.config = Arc::new(config);
        evict(&mut shard, 1);
        assert_eq!(
            survivors(&shard, 100).iter().position(|there| !there),
            Some(7)
        );
    }

    #[test]
    fn an_evicted_key_breaks_watches_leaves_an_effect_and_its_big_value_is_freed_in_steps() {
        let mut shard = shard(MaxmemoryPolicy::AllkeysLru);
        let mut big = Set::new();
        for n in 0..10_000 {
            big.add(format!("member:{n}").as_bytes(), SetLimits::default());
        }
        let key = Key::new(b"big");
        let value = NewValue::Boxed(Box::new(Value::Set(big)));
        shard.put(&Caller::default(), &key, value, false);
        let token = Arc::new(WatchToken::default());
        shard.watched.add(0, b"big", &token);
        shard.effects.set_logged(true);
        evict(&mut shard, 1);
        assert!(token.is_broken() && shard.has_garbage());
        assert_eq!((shard.stats.evicted, shard.stats.expired), (1, 0));
        let said = String::from_utf8_lossy(shard.effects.recorded()).into_owned();
        assert!(said.ends_with("DEL\r\n$3\r\nbig\r\n"), "{said}");
    }

    #[test]
    fn an_expired_key_goes_first_and_counts_as_expired() {
        let mut shard = shard(MaxmemoryPolicy::AllkeysLru);
        for n in 0..8 {
            set(&mut shard, n, (n == 5).then_some(10));
        }
        shard.set_now(START_MS + 20);
        for _ in 0..20 {
            shard.sample_candidates();
        }
        assert_eq!(shard.evict_one(0), Eviction::Evicted);
        assert_eq!((shard.stats.evicted, shard.stats.expired), (0, 1));
        assert!(!survivors(&shard, 8)[5]);
    }

    #[test]
    fn nothing_is_evicted_while_the_server_is_paused() {
        let mut shard = shard(MaxmemoryPolicy::AllkeysLru);
        set(&mut shard, 1, None);
        shard.expiry_paused = true;
        assert_eq!(shard.evict_one(0), Eviction::Nothing);
        assert_eq!(shard.keyspace.db(0).keys(), 1);
    }
}
