//! Samples which keys and hash tags the clients of this core ask for most.
//!
//! One request in `interval` is noted, and counts for that many. On a quiet core the interval is 1; it grows with the load, so
//! that a core notes about a thousand requests in a second. All others together cost one subtraction for each read from a
//! connection. A request counts for its first key, whichever shard has that key and whatever the reply is.

use slotwise_foundation::base::hash;
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::slot::{hash_tag, key_slot};
use slotwise_foundation::structures::top_keys::TopKeys;

/// Sets of 16 keys that have a sum.
const SETS: usize = 8;
/// Keys that the core publishes.
const PUBLISHED: usize = 16;
/// Keys with fewer requests per second are not published.
const RATE_MIN: f64 = 0.01;
/// Hash tags with a smaller share of the core's requests are not published.
const TAG_SHARE_MIN: f64 = 0.01;
/// The interval doubles after this many notes within a second, and halves after a second with less than a quarter of them.
const NOTES_MAX: u32 = 1024;
/// The interval grows no further than this.
const INTERVAL_MAX: u32 = 1 << 16;
/// Sums count parts of a request, this many to one, so that small sums fade smoothly too.
const PARTS: u64 = 1024;

/// The popular keys of one core.
pub struct Popular {
    /// How many requests pass before the next one is noted.
    passing: u32,
    /// One request in this many is noted, on average.
    interval: u32,
    /// How many were noted since the last second ended.
    notes: u32,
    keys: TopKeys,
    /// Each name is a slot in two bytes and then the tag, which may be truncated. `None` while the core has no use for it.
    tags: Option<TopKeys>,
    /// The sum of all keys, including those that were displaced.
    total: f64,
    /// Varies the interval: clients that repeat the same requests would fall into step with a fixed one.
    random: Random,
    /// When the last second ended, on the steady clock.
    published_ms: i64,
    /// The time that the sums cover: the last second counts fully, each earlier one three quarters of the one after it.
    seconds: f64,
    has_published: bool,
}

impl Popular {
    /// A sampler with this seed.
    pub fn new(seed: u64) -> Self {
        Popular {
            passing: 0,
            interval: 1,
            notes: 0,
            keys: TopKeys::new(SETS),
            tags: None,
            total: 0.0,
            random: Random::new(seed),
            published_ms: 0,
            seconds: 0.0,
            has_published: false,
        }
    }

    /// Counts requests that have run. False if one of them must be noted.
    #[inline]
    pub fn pass(&mut self, count: u32) -> bool {
        match self.passing.checked_sub(count) {
            Some(left) => {
                self.passing = left;
                true
            }
            None => false,
        }
    }

    fn note(&mut self, hash: u64, key: &[u8]) {
        let weight = u64::from(self.interval) * PARTS;
        self.keys.add(hash, key, weight);
        self.total += weight as f64;
        let tag = hash_tag(key);
        if tag.len() < key.len() {
            let name = [&key_slot(key).to_be_bytes(), tag].concat();
            self.tags
                .get_or_insert_with(|| TopKeys::new(SETS))
                .add(hash::hash(tag), &name, weight);
        }
    }

    /// The hot hash tags with their requests per second, for [`Hottest::shared_tags`](super::Hottest::shared_tags). Called after `publish`.
    pub fn tags(&self) -> Vec<(Vec<u8>, f64)> {
        let tags = self.tags.iter().flat_map(|it| it.largest(4 * PUBLISHED));
        tags.filter(|(_, sum)| *sum as f64 >= TAG_SHARE_MIN * self.total)
            .map(|(tag, sum)| (tag.to_vec(), sum as f64 / (PARTS as f64 * self.seconds)))
            .collect()
    }

    /// Draws the request that is noted next.
    fn choose(&mut self) {
        self.notes += 1;
        if self.notes == NOTES_MAX {
            self.notes = 0;
            self.interval = (self.interval * 2).min(INTERVAL_MAX);
        }
        // Uniform between none and twice the mean.
        let range = u64::from(self.interval) * 2 - 1;
        self.passing = self.random.below(range) as u32;
    }

    /// The keys with their requests per second, if a second has passed since the last call that gave them.
    pub fn publish(&mut self, now_ms: i64) -> Option<Vec<(Vec<u8>, f64)>> {
        if now_ms - self.published_ms < 1000 {
            return None;
        }
        let passed = (now_ms - self.published_ms) / 1000;
        self.published_ms = match self.published_ms {
            0 => now_ms,
            published_ms => published_ms + 1000 * passed,
        };
        if self.notes < NOTES_MAX / 4 {
            self.interval = (self.interval / 2).max(1);
            self.passing = self.passing.min(2 * self.interval);
        }
        self.notes = 0;
        self.seconds += 1.0;
        let scale = PARTS as f64 * self.seconds;
        // Idle cores run this too. A growing vector would refill their allocator caches with several size classes.
        let mut keys = self.keys.largest(PUBLISHED);
        keys.retain(|(_, sum)| *sum as f64 / scale >= RATE_MIN);
        let keys: Vec<(Vec<u8>, f64)> = keys
            .iter()
            .map(|(key, sum)| (key.to_vec(), *sum as f64 / scale))
            .collect();
        self.tags.take_if(|_| keys.is_empty());
        for _ in 0..passed.min(100) {
            self.keys.fade();
            self.tags.iter_mut().for_each(TopKeys::fade);
            self.total *= 0.75;
            self.seconds *= 0.75;
        }
        let is_new = self.has_published || !keys.is_empty();
        self.has_published = !keys.is_empty();
        is_new.then_some(keys)
    }

    /// Notes the drawn ones among `count` requests that have just run. `key_of` returns the hash and the name of a request's key.
    #[cold]
    pub fn note_keys<'a>(
        &mut self,
        count: usize,
        key_of: impl Fn(usize) -> Option<(u64, &'a [u8])>,
    ) {
        let mut at = self.passing as usize;
        while at < count {
            if let Some((hash, key)) = key_of(at) {
                self.note(hash, key);
            }
            self.choose();
            at += 1 + self.passing as usize;
        }
        self.passing = (at - count) as u32;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Passes `requests` requests, each for the key with its number modulo `keys`.
    fn ask(popular: &mut Popular, requests: u32, keys: u32) {
        for number in 0..requests {
            if !popular.pass(1) {
                let key = number % keys;
                popular.note(u64::from(key) << 32, &[key as u8]);
                popular.choose();
            }
        }
    }

    #[test]
    fn few_requests_are_counted_exactly_and_many_nearly() {
        let mut popular = Popular::new(1);
        ask(&mut popular, 100, 4);
        let found = popular.publish(5000).expect("there are some");
        assert_eq!(found.len(), 4);
        assert!(found.iter().all(|(_, rate)| *rate == 25.0), "{found:?}");
        assert!(popular.publish(5900).is_none(), "a second has not passed");
        for second in 6..20 {
            ask(&mut popular, 100_000, 2);
            let found = popular.publish(second * 1000).expect("there are some");
            assert!(popular.notes < NOTES_MAX);
            if second > 15 {
                let near = |rate: f64| (40_000.0..60_000.0).contains(&rate);
                assert!(near(found[0].1) && near(found[1].1), "{found:?}");
            }
        }
        assert!(popular.interval >= 64, "{}", popular.interval);
        for second in 20..80 {
            popular.publish(second * 1000);
        }
        assert_eq!(popular.interval, 1);
        assert!(
            popular.publish(80_000).is_none(),
            "an empty list is published once"
        );
    }
}
