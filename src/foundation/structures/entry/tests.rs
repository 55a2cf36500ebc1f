//! An entry against a model of its key, value and metadata.

use std::sync::Arc;

use super::*;
use crate::base::random::Random;
use crate::structures::listpack::Listpack;
use crate::structures::unaligned::UnalignedBox;

type Tested = Entry<Listpack>;

/// A store whose stubs are a type byte and the content. It counts entries and copies.
#[derive(Default)]
pub struct PlainStore(std::sync::Mutex<(i64, i64)>);

impl ColdStore<Listpack> for PlainStore {
    fn is_string(stub: &[u8]) -> bool {
        stub[0] == b's'
    }

    fn load(&self, stub: &[u8]) -> Loaded<Listpack> {
        match Self::is_string(stub) {
            true => Loaded::String(stub[1..].to_vec()),
            false => Loaded::Value(pack_of(&stub[1..])),
        }
    }

    fn count(&self, _: &[u8], entries: i64, copies: i64) {
        let mut counts = self.0.lock().unwrap();
        *counts = (counts.0 + entries, counts.1 + copies);
    }
}

#[test]
fn a_cold_value_is_cached_by_reads_and_made_resident_by_writes() {
    let store = Arc::new(PlainStore::default());
    let counts = || *store.0.lock().unwrap();
    for key in [&b"key"[..], &[b'k'; 300]] {
        let mut string = Tested::new(key, NewValue::Bytes(b"text"), 7, None);
        let mut pack = Tested::new(key, NewValue::Boxed(Box::new(pack_of(b"item"))), 7, Some(5));
        string.set_raw(true);
        string.set_stamp(3);
        string.make_cold(store.clone(), b"stext");
        pack.make_cold(store.clone(), b"pitem");
        let copy = pack.duplicate(|it| Box::new(it.clone()));
        assert!(string.is_string() && string.boxed().is_none() && !pack.is_string());
        assert_eq!(counts(), (3, 0));
        assert!(matches!(string.payload(), Payload::Bytes(b"text")));
        assert_eq!(copy.boxed().unwrap().bytes(), pack_of(b"item").bytes());
        string.set_expire_at(Some(9));
        assert_eq!(counts(), (3, 2));
        assert_eq!(string.bytes_mut().unwrap(), b"text");
        pack.boxed_mut().unwrap().push_back(b"more");
        assert_eq!(
            (
                string.key(),
                string.clock(),
                string.stamp(),
                string.is_raw()
            ),
            (key, 7, 3, true)
        );
        assert_eq!(
            (string.expire_at(), pack.expire_at(), counts()),
            (Some(9), Some(5), (1, 1))
        );
    }
    assert_eq!((counts(), Arc::strong_count(&store)), ((0, 0), 1));
}

impl Held for Listpack {
    type Store = PlainStore;

    fn heap_address(&self) -> usize {
        self.bytes().as_ptr().addr()
    }
}

fn pack_of(element: &[u8]) -> Listpack {
    let mut pack = Listpack::new();
    pack.push_back(element);
    pack
}

#[test]
fn a_small_collection_shares_the_allocation_of_its_key_except_during_an_edit() {
    let value = NewValue::Boxed(Box::new(pack_of(&[b'v'; 40])));
    let mut entry = Tested::new(b"key", value, 1, None);
    assert_eq!((entry.is_embedded(), entry.allocated_bytes()), (true, 80));
    entry.boxed_mut().unwrap().push_back(&[b'w'; 40]);
    assert!(!entry.is_embedded());
    entry.compact();
    assert_eq!((entry.is_embedded(), entry.allocated_bytes()), (true, 112));
    entry.boxed_mut().unwrap().push_back(&[b'x'; EMBEDDED_MAX]);
    entry.compact();
    assert_eq!((entry.is_embedded(), entry.allocated_bytes()), (false, 32));
}

#[test]
fn a_short_key_and_value_take_one_allocation_of_the_right_class() {
    let entry = Tested::new(&[b'k'; 20], NewValue::Bytes(&[b'v'; 64]), 1, None);
    assert_eq!(entry.allocated_bytes(), 96);
    assert_eq!(class_size(128), 128);
    assert_eq!(class_size(129), 160);
    assert_eq!(class_size(256), 256);
    assert_eq!(class_size(257), 320);
    assert_eq!(class_size(1025), 1280);
}

#[test]
fn any_sequence_of_changes_reads_back_as_the_model_says() {
    #[derive(Clone, PartialEq, Debug)]
    enum Model {
        Int(i64),
        Bytes(Vec<u8>),
        Pack(Listpack),
    }
    let mut random = Random::new(3);
    for round in 0..if cfg!(miri) { 20 } else { 500 } {
        let key = vec![b'k'; [0, 1, 20, 254, 255, 300, 70_000][round % 7]];
        let mut model = Model::Int(5);
        let (mut expire, mut clock) = (None, 9);
        let mut entry = Tested::new(&key, NewValue::Int(5), clock, None);
        for _ in 0..40 {
            match random.below(13) {
                0 => {
                    expire = (random.below(2) == 0).then(|| random.next_u64() as i64);
                    entry.set_expire_at(expire);
                }
                1 => {
                    clock = random.next_u64() as u32 & 0xff_ffff;
                    entry.set_clock(clock);
                }
                2 => {
                    let value = random.next_u64() as i64;
                    model = Model::Int(value);
                    entry.set_value(NewValue::Int(value));
                }
                3 => {
                    let pack = pack_of(&vec![b'p'; random.below(300) as usize]);
                    model = Model::Pack(pack.clone());
                    entry.set_value(NewValue::Boxed(Box::new(pack)));
                }
                7 | 8 => {
                    if let (Some(pack), Model::Pack(expected)) = (entry.boxed_mut(), &mut model) {
                        let element = vec![b'e'; random.below(200) as usize];
                        pack.replace(pack.first(), &element);
                        *expected = pack_of(&element);
                    }
                }
                9 => entry.compact(),
                10 => {
                    entry = entry.duplicate(|pack| Box::new(pack.clone()));
                }
                4 => {
                    if let Some(mut bytes) = entry.take_string() {
                        bytes.extend_from_slice(b"more");
                        model = Model::Bytes(bytes.clone());
                        entry.set_string(bytes);
                        entry.set_raw(true);
                        assert!(entry.is_raw());
                    }
                }
                5 => {
                    let mut other = key.clone();
                    other.push(b'x');
                    entry = entry.renamed(&other);
                    assert_eq!(entry.key(), other);
                    entry = entry.renamed(&key);
                }
                6 => {
                    if entry.set_int_in_place(77) {
                        model = Model::Int(77);
                    }
                }
                _ => {
                    let bytes = vec![b'v'; random.below(700) as usize];
                    model = Model::Bytes(bytes.clone());
                    entry.set_value(NewValue::Bytes(&bytes));
                    assert_eq!(entry.is_raw(), bytes.len() > INLINE_MAX);
                }
            }
            assert_eq!(entry.key(), key);
            assert_eq!((entry.expire_at(), entry.clock()), (expire, clock));
            match (entry.payload(), &model) {
                (Payload::Int(a), Model::Int(b)) => assert_eq!(a, *b),
                (Payload::Bytes(a), Model::Bytes(b)) => assert_eq!(a, b),
                (Payload::Boxed(a), Model::Pack(b)) => assert_eq!(a, b),
                (is, should) => panic!("{is:?} is not {should:?}"),
            }
        }
    }
}

/// A value that is never embedded, so that it is shared and not copied.
struct Large(UnalignedBox<Vec<u8>>);

impl Packed for Large {}

impl Held for Large {
    type Store = LargeStore;

    fn heap_address(&self) -> usize {
        self.0.address()
    }
}

struct LargeStore;

impl ColdStore<Large> for LargeStore {
    fn is_string(_: &[u8]) -> bool {
        false
    }

    fn load(&self, stub: &[u8]) -> Loaded<Large> {
        Loaded::Value(Large(stub.to_vec().into()))
    }

    fn count(&self, _: &[u8], _: i64, _: i64) {}
}

#[test]
fn threads_read_the_value_that_was_shared_while_its_entry_changes_turns_cold_and_goes() {
    let new = |bytes: &[u8]| {
        Entry::new(
            b"key",
            NewValue::Boxed(Box::new(Large(bytes.to_vec().into()))),
            0,
            None,
        )
    };
    let (mut random, mut model) = (Random::new(5), vec![0; 100]);
    let mut entry = new(&model);
    std::thread::scope(|scope| {
        for _ in 0..if cfg!(miri) { 100 } else { 3000 } {
            let reader = Arc::<Reader>::default();
            let (shared, expected) = (
                entry.share(&reader, |_| unreachable!("it is large")),
                model.clone(),
            );
            let version = entry.shared_version();
            assert!(entry.is_in_use() && version.is_some());
            reader.assign(move || assert_eq!(*shared.boxed().unwrap().0, expected));
            scope.spawn(move || reader.finish());
            match random.below(9) {
                0 => {
                    model.push(1);
                    entry.boxed_mut().unwrap().0.push(1);
                    assert_eq!(entry.shared_version(), None);
                }
                1 if !entry.is_cold() => {
                    entry.boxed_to_maintain().unwrap().0.shrink_to_fit();
                    assert_eq!(
                        (entry.shared_version(), entry.is_in_use()),
                        (version, false)
                    );
                }
                2 => entry.make_cold(Arc::new(LargeStore), &model),
                3 => drop(entry.take_cached()),
                4 => entry.make_resident(),
                5 => entry.set_expire_at(entry.expire_at().xor(Some(1))),
                6 => entry = entry.renamed(b"another key"),
                7 => drop(std::mem::replace(&mut entry, new(&model)).take_unused()),
                _ => entry = new(&model),
            }
            assert_eq!(*entry.boxed().unwrap().0, model);
        }
    });
}
