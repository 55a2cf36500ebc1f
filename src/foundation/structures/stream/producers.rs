//! Producers that may repeat themselves (XADD with IDMP): which entry each has added under which id of its own, so that one that
//! is sent again is not added again.
//!
//! ```text
//!   producers, by name -> own ids in the order of addition: (own id, entry's id), ...     found by their hashes
//! ```
//!
//! An own id is remembered for some seconds from the time in the entry's id on, and a producer has only its last ones. What is too
//! old is not found any more. It is dropped in small steps: two producers are looked through whenever something is added, and all
//! of them, by active expiry, when something has become too old. A walk keeps the producers of its cut as they were: they are
//! shared until they change.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use hashbrown::HashTable;

use super::StreamId;
use crate::base::hash::hash;
use crate::structures::times::NEVER;

/// Producers that are looked through with each addition: more than one, so that none is kept for long after its end.
const LOOKED_THROUGH: usize = 2;

/// For how long own ids are remembered, and how many of each producer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Memory {
    /// How long an own id is remembered, in seconds.
    pub seconds: u32,
    /// The number of own ids that are remembered for each producer.
    pub ids_max: u32,
}

impl Memory {
    /// Redis's default values.
    pub const DEFAULT: Memory = Memory {
        seconds: 100,
        ids_max: 100,
    };
    /// The greatest values.
    pub const MAX: Memory = Memory {
        seconds: 86_400,
        ids_max: 10_000,
    };

    /// The time at which the own id of an entry is forgotten, in Unix milliseconds.
    fn until(self, id: StreamId) -> i64 {
        let added_at = i64::try_from(id.ms).unwrap_or(NEVER);
        added_at.saturating_add(i64::from(self.seconds) * 1000)
    }
}

/// All producers of a stream; see the head of the file.
#[derive(Clone, Debug)]
pub struct Producers {
    memory: Memory,
    /// Entries added with an own id in the stream's history.
    pub added: u64,
    /// Entries that were sent again.
    pub duplicates: u64,
    by_name: BTreeMap<Box<[u8]>, Arc<Producer>>,
    /// A time before which nothing is forgotten.
    earliest: i64,
    /// The last producer that was looked through, and the same time for those up to it.
    looked_through: Option<Box<[u8]>>,
    earliest_passed: i64,
}

/// The entries that one producer has added.
#[derive(Clone, Default, Debug)]
pub struct Producer {
    added: VecDeque<(Box<[u8]>, StreamId)>,
    /// How many were dropped from the front: places count from the first ever.
    dropped: u64,
    places: HashTable<u64>,
    bytes: usize,
}

impl Producer {
    /// Its own ids, each with the id of the entry, in the order of addition.
    pub fn ids(&self) -> impl ExactSizeIterator<Item = (&[u8], StreamId)> {
        self.added.iter().map(|(own, id)| (&**own, *id))
    }

    /// The same from a place in that order.
    pub fn id_at(&self, place: usize) -> Option<(&[u8], StreamId)> {
        let (own, id) = self.added.get(place)?;
        Some((own, *id))
    }

    /// The place of an own id in the order of addition.
    fn place(&self, own: &[u8]) -> Option<usize> {
        let at = |place: &u64| (place - self.dropped) as usize;
        let is_it = |place: &u64| *self.added[at(place)].0 == *own;
        self.places.find(hash(own), is_it).map(at)
    }

    fn find(&self, own: &[u8]) -> Option<StreamId> {
        Some(self.added[self.place(own)?].1)
    }

    fn push(&mut self, own: &[u8], id: StreamId) {
        let place = self.dropped + self.added.len() as u64;
        self.added.push_back((own.into(), id));
        self.bytes += own.len();
        let Self {
            added,
            dropped,
            places,
            ..
        } = self;
        places.insert_unique(hash(own), place, |place| {
            hash(&added[(place - *dropped) as usize].0)
        });
    }

    fn drop_first(&mut self) {
        let Some((own, _)) = self.added.pop_front() else {
            return;
        };
        let first = self.dropped;
        if let Ok(found) = self.places.find_entry(hash(&own), |place| *place == first) {
            found.remove();
        }
        self.dropped += 1;
        self.bytes -= own.len();
    }
}

impl Producers {
    /// None yet.
    pub fn new(memory: Memory) -> Producers {
        Producers {
            memory,
            added: 0,
            duplicates: 0,
            by_name: BTreeMap::new(),
            earliest: NEVER,
            looked_through: None,
            earliest_passed: NEVER,
        }
    }

    /// For how long own ids are remembered, and how many.
    pub fn memory(&self) -> Memory {
        self.memory
    }

    /// Changes that, which forgets all own ids; false if it is so already.
    pub fn remember(&mut self, memory: Memory) -> bool {
        if self.memory == memory {
            return false;
        }
        *self = Producers {
            added: self.added,
            duplicates: self.duplicates,
            ..Producers::new(memory)
        };
        true
    }

    /// The producers by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], &Producer)> {
        self.by_name.iter().map(|(name, one)| (&**name, &**one))
    }

    /// A producer.
    pub fn producer(&self, name: &[u8]) -> Option<&Producer> {
        self.by_name.get(name).map(|producer| &**producer)
    }

    /// The producer whose name is the next one behind `name`.
    pub fn after(&self, name: &[u8]) -> Option<(&[u8], &Producer)> {
        let behind = (Bound::Excluded(name), Bound::Unbounded);
        let (name, producer) = self.by_name.range::<[u8], _>(behind).next()?;
        Some((name, producer))
    }

    /// How many producers are known at `now`, and how many own ids.
    pub fn count(&self, now: i64) -> (usize, usize) {
        let known = |producer: &Producer| {
            let forgotten = |(_, id): &(&[u8], StreamId)| self.memory.until(*id) <= now;
            producer.added.len() - producer.ids().take_while(forgotten).count()
        };
        let counts = self.iter().map(|(_, producer)| known(producer));
        counts
            .filter(|ids| *ids > 0)
            .fold((0, 0), |(producers, all), ids| (producers + 1, all + ids))
    }

    /// The entry that a producer has added under an own id, if that is remembered at `now`.
    pub fn find(&self, name: &[u8], own: &[u8], now: i64) -> Option<StreamId> {
        let id = self.by_name.get(name)?.find(own)?;
        (self.memory.until(id) > now).then_some(id)
    }

    /// Remembers an entry that a producer has added, in place of one that it has added under the same own id.
    pub fn add(&mut self, name: &[u8], own: &[u8], id: StreamId, now: i64) {
        self.look_through(now, LOOKED_THROUGH);
        self.added = self.added.wrapping_add(1);
        let memory = self.memory;
        if !self.by_name.contains_key(name) {
            self.by_name.insert(name.into(), Arc::default());
        }
        let producer = self
            .by_name
            .get_mut(name)
            .expect("it has just been put there");
        let producer = Arc::make_mut(producer);
        let is_over = |first: Option<&(Box<[u8]>, StreamId)>| {
            first.is_some_and(|(_, first)| memory.until(*first) <= now)
        };
        while is_over(producer.added.front()) {
            producer.drop_first();
        }
        if let Some(place) = producer.place(own) {
            producer.added[place].1 = id;
        } else {
            if producer.added.len() >= memory.ids_max as usize {
                producer.drop_first();
            }
            producer.push(own, id);
        }
        self.expect(memory.until(id));
    }

    fn expect(&mut self, time: i64) {
        self.earliest = self.earliest.min(time);
        self.earliest_passed = self.earliest_passed.min(time);
    }

    /// A time before which nothing is forgotten; [`NEVER`] if there is nothing.
    pub fn earliest(&self) -> i64 {
        self.earliest
    }

    /// Goes on to look through the producers, `most` of them, and drops what is too old at `now`. True at the end of a round.
    pub fn look_through(&mut self, now: i64, most: usize) -> bool {
        for _ in 0..most {
            let from = match &self.looked_through {
                Some(name) => Bound::Excluded(&**name),
                None => Bound::Unbounded,
            };
            let next = self.by_name.range_mut::<[u8], _>((from, Bound::Unbounded));
            let Some((name, producer)) = { next }.next() else {
                self.looked_through = None;
                self.earliest = std::mem::replace(&mut self.earliest_passed, NEVER);
                return true;
            };
            let (name, memory) = (name.clone(), self.memory);
            let first = |producer: &Producer| {
                let first = producer.added.front();
                first.map_or(NEVER, |(_, id)| memory.until(*id))
            };
            if first(producer) <= now {
                let producer = Arc::make_mut(producer);
                while first(producer) <= now {
                    producer.drop_first();
                }
            }
            if producer.added.is_empty() {
                self.by_name.remove(&name);
            } else {
                self.earliest_passed = self.earliest_passed.min(first(producer));
            }
            self.looked_through = Some(name);
        }
        false
    }

    /// Frees some `budget` producers; true when none is left.
    pub(super) fn drain_some(&mut self, budget: &mut usize) -> bool {
        while *budget > 0 && self.by_name.pop_last().is_some() {
            *budget -= 1;
        }
        self.by_name.is_empty()
    }

    /// How many producers are kept.
    pub(super) fn weight(&self) -> usize {
        self.by_name.len()
    }

    /// Bytes on the heap, those of the value itself included.
    pub(super) fn allocated(&self) -> usize {
        let one = |(name, producer): (&[u8], &Producer)| {
            let ids = producer.added.capacity() * size_of::<(Box<[u8]>, StreamId)>();
            let places = producer.places.capacity() * (size_of::<u64>() + 1);
            name.len() + size_of::<Producer>() + ids + places + producer.bytes
        };
        size_of::<Self>() + self.iter().map(one).sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::random::Random;

    #[test]
    fn what_is_remembered_is_what_a_plain_list_says() {
        let mut random = Random::new(11);
        for _ in 0..40 {
            let memory = Memory {
                seconds: 1 + random.below(3) as u32,
                ids_max: 1 + random.below(6) as u32,
            };
            let mut producers = Producers::new(memory);
            let mut model: Vec<(u64, u64, StreamId)> = Vec::new();
            let (mut now, mut added) = (1_000_000, 0);
            for number in 0..500 {
                now += random.below(300) as i64;
                let (producer, own) = (random.below(5), random.below(9));
                let (name, text) = (producer.to_string(), own.to_string());
                let (name, text) = (name.as_bytes(), text.as_bytes());
                model.retain(|(.., id)| id.ms as i64 + i64::from(memory.seconds) * 1000 > now);
                let known = model.iter().find(|one| (one.0, one.1) == (producer, own));
                assert_eq!(producers.find(name, text, now), known.map(|one| one.2));
                if known.is_none() && random.below(4) > 0 {
                    let id = StreamId::new(now as u64, number);
                    producers.add(name, text, id, now);
                    added += 1;
                    let own_ones = model.iter().filter(|one| one.0 == producer).count();
                    if own_ones == memory.ids_max as usize {
                        let first = model.iter().position(|one| one.0 == producer);
                        model.remove(first.unwrap());
                    }
                    model.push((producer, own, id));
                }
                let mut names: Vec<u64> = model.iter().map(|one| one.0).collect();
                names.sort_unstable();
                names.dedup();
                assert_eq!(producers.count(now), (names.len(), model.len()));
                let first = model.iter().map(|one| memory.until(one.2)).min();
                assert!(producers.earliest() <= first.unwrap_or(NEVER));
            }
            assert_eq!(producers.added, added);
            now += 10_000;
            while !producers.look_through(now, 1) {}
            while !producers.look_through(now, 3) {}
            assert_eq!((producers.weight(), producers.earliest()), (0, NEVER));
        }
    }
}
