//! Tests of drawing random keys from a database, and of flushing it.

use std::collections::BTreeMap;

use super::*;

/// How often each of these keys comes up in `draws` draws.
fn drawn(names: &[String], shards: usize, draws: usize) -> BTreeMap<Vec<u8>, usize> {
    let mut keyspace = Keyspace::new(0, shards, 1);
    let mut counts = BTreeMap::new();
    for name in names {
        let key = Key::new(name.as_bytes());
        if usize::from(key.slot) % shards == 0 {
            keyspace.insert(0, &key, NewValue::Int(1), 0, None);
            counts.insert(name.clone().into_bytes(), 0);
        }
    }
    let mut random = Random::new(5);
    for _ in 0..draws {
        let entry = keyspace.random(0, &mut random).expect("it holds keys");
        *counts.get_mut(entry.key()).expect("it is one of them") += 1;
    }
    keyspace.check();
    counts
}

#[test]
fn every_key_is_drawn_as_often_as_any_other_however_they_are_spread() {
    let names = |count: usize, form: &dyn Fn(usize) -> String| (0..count).map(form).collect();
    let few: Vec<String> = names(10, &|n| format!("m{n}"));
    let tagged: Vec<String> = names(200, &|n| match n {
        0 => "{b}x".to_owned(),
        n => format!("{{a}}m{n}"),
    });
    let many: Vec<String> = names(400, &|n| format!("key:{n}"));
    let more: Vec<String> = names(20_000, &|n| format!("key:{n}"));
    for (names, shards) in [(&few, 1), (&tagged, 1), (&many, 1), (&many, 4), (&more, 64)] {
        let counts = drawn(names, shards, 400 * names.len() / shards);
        let draws: usize = counts.values().sum();
        let mean = draws / counts.len();
        // The standard deviation for 400 draws is twenty.
        for (name, &count) in &counts {
            let name = String::from_utf8_lossy(name);
            assert!(
                count.abs_diff(mean) < mean / 3,
                "{name}: {count} draws where {mean} are its share"
            );
        }
    }
}

#[test]
fn a_table_that_was_the_fullest_once_does_not_slow_draws_for_ever() {
    let mut keyspace = Keyspace::new(0, 1, 1);
    let key = |n: usize| format!("{{t}}{n}");
    for n in 0..10_000 {
        keyspace.insert(0, &Key::new(key(n).as_bytes()), NewValue::Int(1), 0, None);
    }
    for n in 1..10_000 {
        keyspace.remove(0, &Key::new(key(n).as_bytes()));
    }
    assert_eq!(keyspace.dbs[0].counts.fullest, 10_000);
    let mut random = Random::new(5);
    assert!(keyspace.random(0, &mut random).is_some());
    assert_eq!(keyspace.dbs[0].counts.fullest, 1);
}

#[test]
fn a_flushed_database_keeps_no_memory_even_if_it_was_empty_already() {
    let (mut keyspace, key) = (Keyspace::new(0, 1, 2), Key::new(b"key"));
    let allocation = slotwise_foundation::base::allocator::Allocation::of_this_thread();
    for is_deleted in [false, true] {
        let before = allocation.balance();
        keyspace.insert(1, &key, NewValue::Int(1), 0, Some(1));
        assert_ne!(allocation.balance(), before);
        if is_deleted {
            keyspace.remove(1, &key);
        }
        drop(keyspace.take_db(1));
        assert_eq!(allocation.balance(), before);
        keyspace.check();
    }
}
