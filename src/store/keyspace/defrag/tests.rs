//! Relocation of every type and encoding, against a twin that is never moved.

use super::*;
use crate::keyspace::{Digest, Downcast, Value};
use crate::persistence::rdb::{WriteValue, Writer, dump};
use slotwise_foundation::base::allocator::{Allocation, is_jemalloc};
use slotwise_foundation::base::random::Random;
use slotwise_foundation::codec::Limits;
use slotwise_foundation::config::Config;
use slotwise_foundation::structures::entry::{NewValue, Payload};
use slotwise_foundation::structures::hash::Hash;
use slotwise_foundation::structures::list::List;
use slotwise_foundation::structures::quicklist::{End, Fill};
use slotwise_foundation::structures::set::Set;
use slotwise_foundation::structures::stream::{Group, NodeLimits, Stream, StreamId};
use slotwise_foundation::structures::zset::{AddOptions, Zset};

const TYPES: u64 = 5;

fn empty(kind: u64) -> Value {
    match kind % TYPES {
        0 => List::new().into_value(),
        1 => Set::new().into_value(),
        2 => Hash::new().into_value(),
        3 => Zset::new().into_value(),
        _ => Stream::new().into_value(),
    }
}

/// Adds or removes an element that is one of `range`. A value of `range` 100 or less stays packed.
fn write(value: &mut Value, range: u64, limits: &Limits, random: &mut Random) {
    let (number, adds) = (random.below(range), random.below(4) > 0);
    let padding = match range {
        ..=10 => 0,
        11..=100 => number % 20,
        _ => [0, 3, 30, 300][number as usize % 4],
    };
    let name = format!("{number}{}", "x".repeat(padding as usize)).into_bytes();
    match value {
        Value::List(list) => {
            let fill = Fill::new(if range > 100 { 4 } else { -2 }).compressing(1);
            let end = [End::Head, End::Tail][number as usize % 2];
            match adds {
                true if number == 777 => list.push(end, &[b'p'; 9000], fill),
                true => list.push(end, &name, fill),
                false => _ = list.pop(end, fill, |_| ()),
            }
        }
        Value::Set(set) if adds => _ = set.add(&name, limits.set),
        Value::Set(set) => _ = set.remove(&name),
        Value::Hash(hash) if adds => {
            let time = (number % 16 == 15).then_some(number as i64);
            hash.set_until(&name, &name, time, limits.hash);
        }
        Value::Hash(hash) => _ = hash.remove(&name),
        Value::Zset(zset) if adds => {
            zset.add(
                &name,
                random.below(9) as f64,
                AddOptions::default(),
                limits.zset,
            );
        }
        Value::Zset(zset) => _ = zset.remove(&name),
        Value::Stream(stream) if adds => {
            let id = StreamId::new(stream.last_id.ms + 1, 0);
            let limits = NodeLimits::new(4096, 3);
            stream.append(id, [&b"field"[..], &name].into_iter(), limits);
            let group = [b'g', number as u8 % 3];
            _ = stream.put_group(Box::new(Group::new(&group, StreamId::MIN, 0)));
            let group = stream.group_mut(&group).unwrap();
            let consumer = [b'c', number as u8 % 7];
            _ = group.create_consumer(&consumer, 0);
            group.assign(id, group.find_consumer(&consumer).unwrap(), 5, 1);
            if number % 5 == 0 {
                group.give_back(id, 1);
            }
        }
        other => {
            let stream = Stream::of_mut(other).expect("a core type");
            _ = stream.delete([StreamId::new(number, 0)].into_iter());
        }
    }
}

fn filled(kind: u64, range: u64, limits: &Limits, random: &mut Random) -> Value {
    let mut value = empty(kind);
    (0..range).for_each(|_| write(&mut value, range, limits, random));
    value
}

fn check(value: &Value) {
    match value {
        Value::List(list) => list.check(),
        Value::Set(set) => set.check(),
        Value::Hash(hash) => hash.check(),
        Value::Zset(zset) => zset.check(),
        other => Stream::of(other).expect("a core type").check(),
    }
}

/// The content, in the order of iteration.
fn bytes(value: &Value) -> Vec<u8> {
    dump(&Payload::Boxed(value), false)
}

#[test]
fn a_pass_moves_each_allocation_of_a_value_once_whatever_the_budget() {
    let (limits, counter) = (Limits::of(&Config::default()), Allocation::of_this_thread());
    for (kind, range) in
        (0..TYPES).flat_map(|kind| [10, 100, 150, 2000, 9000].map(|range| (kind, range)))
    {
        let mut value = filled(kind, range, &limits, &mut Random::new(range));
        let (expected, mut moved) = (bytes(&value), Vec::new());
        for budget in [0, 1, 50, usize::MAX] {
            let (mut relocator, mut cursor) = (Relocator::moving_everything(), Cursor::default());
            let mut steps = 1;
            relocator.set_budget(budget);
            while !value.relocate(&mut cursor, &mut relocator) {
                relocator.set_budget(budget);
                steps += 1;
            }
            assert!(
                budget > 50 || range < 9000 || steps > 20,
                "{value:?} in {steps} steps"
            );
            check(&value);
            assert!(bytes(&value) == expected, "{value:?}");
            moved.push(relocator.moved_bytes);
        }
        assert!(
            moved.iter().all(|bytes| *bytes == moved[0]),
            "{value:?}: {moved:?}"
        );
        let (is_stream, name, held) = (
            Stream::of(&value).is_some(),
            format!("{value:?}"),
            counter.balance(),
        );
        drop(value);
        let owned = held.wrapping_sub(counter.balance()) as usize;
        // The nodes of a stream's B-trees stay, and are large in tests, where rows are short.
        let least = if is_stream { owned / 2 } else { owned };
        assert!(
            !is_jemalloc() || (least..=owned).contains(&moved[0]),
            "{name}: {moved:?} of {owned}"
        );
    }
}

#[test]
fn writes_between_steps_give_the_same_value_and_any_cursor_is_valid() {
    let limits = Limits::of(&Config::default());
    let mut relocator = Relocator::moving_everything();
    // Each value inherits the cursor of another type, as when its key is overwritten.
    let (mut cursor, mut passes) = (Cursor::default(), 0);
    for seed in 0..40 {
        let range = [100, 1500, 4000][seed as usize % 3];
        let (mut random, mut same) = (Random::new(seed), Random::new(seed));
        let mut value = filled(seed, range, &limits, &mut random);
        let mut twin = filled(seed, range, &limits, &mut same);
        for step in 0..200 {
            relocator.set_budget(step % 40);
            if value.relocate(&mut cursor, &mut relocator) {
                (cursor, passes) = (Cursor::default(), passes + usize::from(range > 100));
            }
            for _ in 0..5 {
                write(&mut value, range, &limits, &mut random);
                write(&mut twin, range, &limits, &mut same);
            }
        }
        check(&value);
        assert!(bytes(&value) == bytes(&twin), "seed {seed}");
    }
    assert!(passes > 10, "{passes}");
}

fn digest(keyspace: &Keyspace) -> String {
    let mut total = Digest::default();
    for entry in (0..keyspace.databases()).flat_map(|db| keyspace.entries(db)) {
        total.mix(entry.key());
        total.value(entry);
    }
    total.text()
}

/// Keys of all types and sizes in two databases; half of them share a table.
fn keyspace_of(keys: u64, limits: &Limits) -> Keyspace {
    let (mut keyspace, mut random) = (Keyspace::new(0, 1, 3), Random::new(1));
    for number in 0..keys {
        let name = format!("{}key:{number}", ["{tag}", ""][number as usize % 2]);
        let text = vec![b's'; random.below(1000) as usize];
        let range = if number % 100 < 10 { 600 } else { 10 };
        let value = match number % 7 {
            5 => NewValue::Int(7),
            6 => NewValue::Bytes(&text),
            kind => NewValue::Boxed(Box::new(filled(kind, range, limits, &mut random))),
        };
        let expire_at = (number % 3 == 0).then_some(1 << 50);
        let entry = KeyEntry::new(name.as_bytes(), value, 0, expire_at);
        keyspace.insert_entry(
            2 * usize::from(number % 11 == 0),
            &Key::new(name.as_bytes()),
            entry,
        );
    }
    keyspace
}

fn run_pass(keyspace: &mut Keyspace, mut between: impl FnMut(&mut Keyspace, usize)) -> DefragPass {
    let (mut pass, mut relocator) = (DefragPass::default(), Relocator::moving_everything());
    for step in 0.. {
        relocator.set_budget(30);
        if pass.step(keyspace, &mut relocator) {
            break;
        }
        between(keyspace, step);
    }
    keyspace.check();
    pass
}

#[test]
fn a_pass_visits_every_key_once_and_changes_nothing() {
    let mut keyspace = keyspace_of(3000, &Limits::of(&Config::default()));
    let expected = digest(&keyspace);
    let pass = run_pass(&mut keyspace, |_, _| {});
    assert_eq!((pass.key_hits, pass.key_misses), (3000, 0));
    assert_eq!(digest(&keyspace), expected);
}

#[test]
fn a_pass_ends_although_databases_are_swapped_and_flushed_under_it() {
    let limits = Limits::of(&Config::default());
    for flushed_at in [1, 30, 200] {
        let mut keyspace = keyspace_of(700, &limits);
        let pass = run_pass(&mut keyspace, |keyspace, step| match step {
            _ if step == flushed_at => (0..3).for_each(|db| drop(keyspace.take_db(db))),
            _ if step % 50 == 20 => keyspace.swap(0, 2),
            _ => {}
        });
        assert!(pass.key_hits > 0 && digest(&keyspace) == Digest::default().text());
    }
}

#[test]
fn what_a_walk_or_a_reply_refers_to_stays_in_place() {
    let limits = Limits::of(&Config::default());
    for kind in 0..TYPES {
        let (mut keyspace, key) = (Keyspace::new(0, 1, 1), Key::new(b"walked"));
        let mut value = filled(kind, 2000, &limits, &mut Random::new(kind));
        let mut twin = filled(kind, 2000, &limits, &mut Random::new(kind));
        value.begin_walk();
        twin.begin_walk();
        let address = value.address();
        let entry = KeyEntry::new(key.bytes, NewValue::Boxed(Box::new(value)), 0, None);
        keyspace.insert_entry(0, &key, entry);
        let text = NewValue::Bytes(&[b't'; 2000]);
        let reply = keyspace
            .insert(0, &Key::new(b"sent"), text, 0, None)
            .text()
            .unwrap();
        run_pass(&mut keyspace, |_, _| {});
        let stored = keyspace
            .find(0, &Key::new(b"sent"))
            .unwrap()
            .text()
            .unwrap();
        assert_eq!(reply.as_ptr(), stored.as_ptr());
        let value = keyspace.find_mut(0, &key).unwrap().boxed_mut().unwrap();
        assert_eq!(value.address(), address);
        let [written, expected] = [value, &mut twin].map(|value| {
            let mut writer = Writer::new(false);
            while !writer.walked(value, 64, &limits) {}
            writer.out
        });
        assert!(written == expected);
    }
}
