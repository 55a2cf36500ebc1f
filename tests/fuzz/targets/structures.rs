//! Fuzz targets for the hash table, listpacks, sketches and arrays.

use std::collections::HashMap;

use slotwise_foundation::base::budget::Budget;
use slotwise_foundation::config::Config;
use slotwise_foundation::structures::entry::Payload;
use slotwise_foundation::structures::listpack::Listpack;
use slotwise_foundation::structures::table::{Element, Table, walked};
use slotwise_probabilistic::{Bloom, CountMin, Cuckoo, Sketch, State, TDigest};
use slotwise_store::keyspace::{Downcast as _, Value};
use slotwise_store::persistence::rdb::{self, Content};

use super::persistence::rdb_payload;

struct Number {
    key: [u8; 2],
    value: u64,
}

/// Few bits, so that chains grow long and hashes collide.
fn hash_of(key: [u8; 2]) -> u64 {
    u64::from(u16::from_le_bytes(key) >> 3)
        .wrapping_mul(0x9e37_79b9_7f4a_7c15)
        .rotate_left(20)
}

impl Element for Box<Number> {
    fn key(&self) -> &[u8] {
        &self.key
    }

    fn hash(&self) -> u64 {
        hash_of(self.key)
    }

    fn address(&self) -> *const u8 {
        (&raw const **self).cast()
    }
}

/// Operations of three bytes each on a table and on a map do the same; a scan under way sees what was there throughout.
pub fn table_operations(data: &[u8]) {
    let mut table: Table<Box<Number>> = Table::new();
    let mut model: HashMap<[u8; 2], u64> = HashMap::new();
    let mut cursor = 0;
    // Keys that have been in the table since the scan began, and how often it has seen them.
    let mut throughout: HashMap<[u8; 2], usize> = HashMap::new();
    for (step, operation) in data.chunks_exact(3).enumerate() {
        let key = [operation[1], operation[2]];
        let hash = hash_of(key);
        let value = step as u64;
        match operation[0] % 8 {
            0..=2 => {
                if let Some(found) = table.find_mut(hash, &key) {
                    found.value = value;
                } else {
                    table.insert(hash, Box::new(Number { key, value }));
                }
                model.insert(key, value);
            }
            3 | 4 => {
                let removed = table.remove(hash, &key).map(|number| number.value);
                assert_eq!(removed, model.remove(&key));
                throughout.remove(&key);
            }
            5 => assert_eq!(
                table.find(hash, &key).map(|number| number.value),
                model.get(&key).copied()
            ),
            6 => {
                if cursor == 0 {
                    throughout = model.keys().map(|key| (*key, 0)).collect();
                }
                let from = cursor;
                cursor = table.scan(from, |number| {
                    assert!(!walked(from, hash_of(number.key)), "seen before");
                    if let Some(seen) = throughout.get_mut(&number.key) {
                        *seen += 1;
                    }
                });
                if cursor == 0 {
                    assert!(throughout.values().all(|seen| *seen == 1), "each key once");
                }
            }
            _ => {
                // A run of neighbours, so that the table really grows and shrinks.
                for low in 0..operation[2] {
                    let key = [low, operation[1]];
                    let hash = hash_of(key);
                    if operation[2] & 1 == 0 {
                        if table.find(hash, &key).is_none() {
                            table.insert(hash, Box::new(Number { key, value }));
                            model.insert(key, value);
                        }
                    } else {
                        assert_eq!(
                            table.remove(hash, &key).is_some(),
                            model.remove(&key).is_some()
                        );
                        throughout.remove(&key);
                    }
                }
            }
        }
        assert_eq!(table.len(), model.len());
    }
    table.check();
}

/// Foreign bytes are refused or are a listpack whose elements survive a round trip.
pub fn listpack_bytes(data: &[u8]) {
    let Ok(pack) = Listpack::from_bytes(data) else {
        return;
    };
    pack.check();
    let mut again = Listpack::new();
    for item in pack.iter() {
        again.push_back(&item.to_vec());
    }
    assert_eq!(again.len(), pack.len());
    // The count may be left open by others (FFFF); everything else has one spelling.
    assert_eq!(again.bytes()[6..], pack.bytes()[6..]);
    let (mut forward, mut backward) = (Vec::new(), Vec::new());
    pack.iter().for_each(|item| forward.push(item.to_vec()));
    let mut place = pack.last();
    while let Some(here) = place {
        backward.push(pack.at(here).to_vec());
        place = pack.before(here);
    }
    backward.reverse();
    assert_eq!(forward, backward, "the same elements from both ends");
}

/// A DUMP payload without its footer, or a SCANDUMP header. What is accepted can be used, and then saved and loaded again.
pub fn sketch(data: &[u8]) {
    fn small<S: State>(value: Sketch<S>) -> Option<Sketch<S>> {
        (value.array_bytes() < 1 << 16).then_some(value)
    }
    let limits = rdb::Limits::of(&Config::default());
    let restored = match rdb::restore(&rdb::seal(data.to_vec()), &limits, true) {
        Ok(Content::Value(value)) => Some(*value),
        _ => None,
    };
    let bloom = Bloom::from_header(data)
        .and_then(small)
        .map(Bloom::into_value);
    let cuckoo = Cuckoo::from_header(data)
        .and_then(small)
        .map(Cuckoo::into_value);
    for mut value in [restored, bloom, cuckoo].into_iter().flatten() {
        for item in data.chunks(7).take(20) {
            if value.allocated(0) < 1 << 16 {
                use_sketch(&mut value, item);
            }
        }
        if value.allocated(0) < 1 << 20 {
            let written = rdb::dump(&Payload::Boxed(&value), true);
            let restored = rdb::restore(&written, &limits, true);
            assert!(restored.is_ok(), "what is written reads back: {restored:?}");
        }
    }
}

fn use_sketch(value: &mut Value, item: &[u8]) {
    match value {
        Value::Bloom(filter) => {
            assert!(filter.add(item, Budget::UNLIMITED).is_err() || filter.contains(item))
        }
        Value::Cuckoo(filter) => {
            assert!(filter.insert(item, Budget::UNLIMITED).is_err() || filter.count(item) > 0);
            filter.delete(&item[1..]);
        }
        Value::CountMin(sketch) => {
            assert_eq!(sketch.increment(item, 1 << 30), sketch.estimate(item));
            if let Ok(sum) = CountMin::weighted_sum(&[(sketch, 2), (sketch, -1)]) {
                sketch.assign(sum);
            }
        }
        Value::Suggestions(dictionary) => {
            let mut search = slotwise_search::suggestions::Completion::new(dictionary, item, true);
            let matches = std::iter::repeat_with(|| search.count_step())
                .flatten()
                .next();
            assert!(matches <= Some(dictionary.len()));
        }
        Value::TopK(sketch) => {
            sketch.add(item, item[0].into());
            assert!(sketch.list().len() <= sketch.state().heap.len());
            sketch.estimate(item);
        }
        Value::TDigest(digest) => {
            let number = f64::from(item[0]);
            if let Some(distribution) = digest.distribution() {
                distribution.quantile(number / 255.0);
                distribution.rank(number);
                distribution.trimmed_mean(0.1, 0.9);
            }
            let copy = TDigest::duplicate(digest);
            _ = digest
                .add(&[number], true)
                .and_then(|()| digest.merge(&copy));
        }
        _ => {}
    }
}

/// The bytes as the body of an array's DUMP payload, and as a regular expression of ARGREP.
pub fn array(data: &[u8]) {
    rdb_payload(&[&[rdb::code::value_type::ARRAY], data].concat());
    if let Ok(mut regex) = slotwise_array::Regex::new(data, false) {
        _ = regex.is_match(data);
    }
}
