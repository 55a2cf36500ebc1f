//! The keys with the largest sums, in bounded memory, by the space-saving algorithm (Metwally, Agrawal, El Abbadi 2005): a
//! new key replaces the one with the smallest sum and inherits that sum.
//!
//! Places are in sets of 16, and the hash of a key chooses its set, so adding searches 16 places whatever their total number. A
//! list in the order of the sums, as in the original, would need pointers and a hash table.
//!
//! The inherited part is subtracted from what is reported, so no sum is ever too large. A key is found reliably if it has more than a
//! sixteenth of what is added to its set.

/// Places in a set.
const WAYS: usize = 16;
/// Bytes kept of a key.
pub const KEY_BYTES_MAX: usize = 1024;

#[derive(Clone, Debug, Default)]
struct Set {
    /// Keys are compared by these alone: two large keys with the same 64-bit hash are too unlikely to matter.
    hashes: [u64; WAYS],
    /// Zero means a free place.
    sums: [u64; WAYS],
    /// The part of each sum that is from keys that had the place before.
    inherited: [u64; WAYS],
    keys: [Vec<u8>; WAYS],
}

/// Sums by key; only the large ones are exact.
#[derive(Clone, Debug)]
pub struct TopKeys {
    sets: Vec<Set>,
}

impl TopKeys {
    /// With this many sets of 16 places.
    pub fn new(sets: usize) -> Self {
        assert!(sets > 0, "a key needs a set");
        TopKeys {
            sets: vec![Set::default(); sets],
        }
    }

    /// Adds to the sum of a key. It allocates only for the first key of a place and for longer ones.
    pub fn add(&mut self, hash: u64, key: &[u8], amount: u64) {
        if amount == 0 {
            return;
        }
        let at = (hash >> 32) as usize % self.sets.len();
        let set = &mut self.sets[at];
        let known = (0..WAYS).find(|place| set.hashes[*place] == hash && set.sums[*place] > 0);
        let place = known.unwrap_or_else(|| {
            let smallest = (0..WAYS).min_by_key(|place| set.sums[*place]);
            let place = smallest.expect("a set has places");
            set.inherited[place] = set.sums[place];
            set.hashes[place] = hash;
            set.keys[place].clear();
            set.keys[place].extend_from_slice(&key[..key.len().min(KEY_BYTES_MAX)]);
            place
        });
        set.sums[place] = set.sums[place].saturating_add(amount);
    }

    /// Reduces all sums by a quarter, so that old additions count less and less.
    pub fn fade(&mut self) {
        for set in &mut self.sets {
            for sum in set.sums.iter_mut().chain(&mut set.inherited) {
                *sum -= sum.div_ceil(4);
            }
        }
    }

    /// The keys with the largest sums of their own, largest first.
    pub fn largest(&self, count: usize) -> Vec<(&[u8], u64)> {
        let places = self.sets.iter().flat_map(|set| {
            (0..WAYS).map(|place| {
                let own = set.sums[place].saturating_sub(set.inherited[place]);
                (&set.keys[place][..], own)
            })
        });
        // Idle cores call this too. The temporary vectors of a sort would refill their allocator caches.
        let mut found: Vec<(&[u8], u64)> =
            Vec::with_capacity(count.min(WAYS * self.sets.len()) + 1);
        for (key, sum) in places.filter(|(_, sum)| *sum > 0) {
            let at = found.partition_point(|it| it.1 > sum || it.1 == sum && it.0 <= key);
            found.insert(at, (key, sum));
            found.truncate(count);
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::random::Random;

    fn add(keys: &mut TopKeys, random: &mut Random, number: u64, amount: u64) {
        let hash = Random::new(number).next_u64();
        keys.add(hash, number.to_string().as_bytes(), amount);
        let other = random.below(1 << 40);
        keys.add(
            Random::new(other).next_u64(),
            other.to_string().as_bytes(),
            1,
        );
    }

    #[test]
    fn keys_that_stand_out_are_found_among_a_million_others_and_never_overstated() {
        let (mut keys, mut random) = (TopKeys::new(8), Random::new(7));
        for round in 0..100_000 {
            add(&mut keys, &mut random, round % 3, 1 + round % 3);
        }
        let found = keys.largest(3);
        let names: Vec<&[u8]> = found.iter().map(|(key, _)| *key).collect();
        assert_eq!(names, [b"2", b"1", b"0"]);
        for ((_, sum), amount) in found.iter().zip([3, 2, 1]) {
            let real = 33_334 * amount;
            assert!((real * 9 / 10..=real).contains(sum), "{sum} of {real}");
        }
    }

    #[test]
    fn what_is_added_no_longer_fades_to_nothing() {
        let mut keys = TopKeys::new(1);
        keys.add(1, &[b'x'; 5000], 1000);
        assert_eq!(keys.largest(9), [(&[b'x'; KEY_BYTES_MAX][..], 1000)]);
        keys.fade();
        assert_eq!(keys.largest(9)[0].1, 750);
        (0..40).for_each(|_| keys.fade());
        assert!(keys.largest(9).is_empty());
    }
}
