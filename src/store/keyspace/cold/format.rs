//! Converts a value to the bytes that a tier stores, and back.
//!
//! Unlike DUMP and RESTORE, this preserves the encoding and the order of the elements, whatever the configured limits are.
//! The bytes never outlive the process.

use std::borrow::Cow;

use crate::keyspace::{Value, ValueType};
use crate::tier::{COMPRESSED_MAX, RECORD_MAX};
use slotwise_foundation::codec::code::value_type::{HASH, LIST_QUICKLIST_2, SET, ZSET_2};
use slotwise_foundation::codec::input::Input;
use slotwise_foundation::codec::write::Writer;
use slotwise_foundation::codec::{Codec, Limits};
use slotwise_foundation::structures::entry::{Loaded, Payload};
use slotwise_foundation::structures::hash::{Hash, Small};
use slotwise_foundation::structures::intset::Intset;
use slotwise_foundation::structures::list::List;
use slotwise_foundation::structures::listpack::Listpack;
use slotwise_foundation::structures::set::Set;
use slotwise_foundation::structures::thin::Packed;
use slotwise_foundation::structures::zset::Zset;
use slotwise_json::Document;

/// Rebuilding a larger collection would stall the core.
const ELEMENTS_MAX: usize = 1024;
const SIZE_SAMPLES: usize = 8;

/// The types and encodings that can be cold.
#[derive(Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Format {
    String,
    Json,
    PackedHash,
    Hash,
    PackedList,
    List,
    Intset,
    PackedSet,
    Set,
    PackedZset,
    Zset,
}

impl Format {
    /// The format with the number `format as u8`.
    #[inline]
    pub(super) fn numbered(number: u8) -> Format {
        use Format::*;
        [
            String, Json, PackedHash, Hash, PackedList, List, Intset, PackedSet, Set, PackedZset,
            Zset,
        ][usize::from(number)]
    }

    /// The format of a value that can be cold, and about the memory that it takes.
    #[inline]
    pub fn of(payload: &Payload<'_, Value>) -> Option<(Format, usize)> {
        let value = match *payload {
            Payload::Int(_) => return None,
            Payload::Bytes(bytes) => {
                return (bytes.len() <= RECORD_MAX).then_some((Format::String, bytes.len()));
            }
            Payload::Boxed(value) => value,
        };
        let format = match value {
            Value::Json(_) => Format::Json,
            Value::Hash(Hash::Small(Small::Listpack(_))) => Format::PackedHash,
            Value::Hash(hash @ Hash::Table(_)) if !hash.has_times() => Format::Hash,
            Value::List(List::Packed(_)) => Format::PackedList,
            Value::List(List::Quick(_)) => Format::List,
            Value::Set(Set::Intset(_)) => Format::Intset,
            Value::Set(Set::Listpack(_)) => Format::PackedSet,
            Value::Set(Set::Table(_)) => Format::Set,
            Value::Zset(zset) if zset.as_listpack().is_some() => Format::PackedZset,
            Value::Zset(_) => Format::Zset,
            _ => return None,
        };
        let bytes = match value.run() {
            Some(run) => run.len(),
            None if value.elements() > ELEMENTS_MAX || value.is_walking() => return None,
            None => value.allocated(SIZE_SAMPLES),
        };
        (bytes <= COMPRESSED_MAX).then_some((format, bytes))
    }

    /// The reply of TYPE.
    pub(super) fn type_name(self) -> &'static str {
        match self {
            Format::String => "string",
            Format::Json => Document::NAME,
            Format::PackedHash | Format::Hash => Hash::NAME,
            Format::PackedList | Format::List => List::NAME,
            Format::Intset | Format::PackedSet | Format::Set => Set::NAME,
            Format::PackedZset | Format::Zset => Zset::NAME,
        }
    }

    /// Whether a search index can cover such a value.
    pub fn is_document(self) -> bool {
        matches!(self, Format::Json | Format::PackedHash | Format::Hash)
    }

    /// The bytes of a value in this format. `None` if a client could tell the decoded value from the original.
    pub(super) fn encode<'a>(self, payload: &Payload<'a, Value>) -> Option<Cow<'a, [u8]>> {
        let value = match *payload {
            Payload::Int(_) => return None,
            Payload::Bytes(bytes) => return Some(bytes.into()),
            Payload::Boxed(value) => value,
        };
        if value.run().is_none() && value.allocated(0) > 2 * COMPRESSED_MAX {
            return None; // the sample has missed a large element
        }
        match value {
            Value::Json(document) => Some(document.root().text()),
            Value::Set(Set::Intset(set)) => Some(set.bytes().into()),
            _ if value.run().is_some() => value.run().map(|listpack| listpack.as_slice().into()),
            _ => {
                let bytes = write_unpacked(value)?;
                let copy = self.read_unpacked(&bytes)?;
                (copy.encoding_name() == value.encoding_name() && write_unpacked(&copy)? == bytes)
                    .then_some(bytes.into())
            }
        }
    }

    /// The reverse of [`Format::encode`].
    pub fn decode(self, bytes: Vec<u8>) -> Loaded<Value> {
        let listpack = || Listpack::from_bytes(&bytes).ok();
        let value = match self {
            Format::String => return Loaded::String(bytes),
            Format::Json => Some(Value::Json(Document::from_text(&bytes))),
            Format::PackedHash => {
                listpack().map(|it| Value::Hash(Hash::Small(Small::Listpack(it))))
            }
            Format::PackedList => listpack().map(|it| Value::List(List::Packed(it))),
            Format::PackedSet => listpack().map(|it| Value::Set(Set::Listpack(it))),
            Format::PackedZset => listpack().and_then(Zset::from_listpack).map(Value::Zset),
            Format::Intset => Intset::from_bytes(&bytes)
                .ok()
                .map(|it| Value::Set(Set::Intset(it))),
            Format::Hash | Format::List | Format::Set | Format::Zset => self.read_unpacked(&bytes),
        };
        Loaded::Value(value.expect("a cold value was encoded by this process"))
    }

    /// The reverse of [`write_unpacked`].
    fn read_unpacked(self, bytes: &[u8]) -> Option<Value> {
        let (rdb, buckets) = bytes.split_last_chunk()?;
        let mut value = match self {
            Format::Hash => Value::Hash(read(HASH, rdb)?),
            Format::List => Value::List(read(LIST_QUICKLIST_2, rdb)?),
            Format::Set => Value::Set(read(SET, rdb)?),
            _ => Value::Zset(read(ZSET_2, rdb)?),
        };
        match &mut value {
            Value::Hash(Hash::Table(members)) => members.grow_to(u32::from_le_bytes(*buckets)),
            Value::Set(Set::Table(members)) => members.grow_to(u32::from_le_bytes(*buckets)),
            _ => {}
        }
        Some(value)
    }
}

/// The RDB form of a collection, and the bucket count of its hash table.
fn write_unpacked(value: &Value) -> Option<Vec<u8>> {
    let (mut bytes, buckets) = match value {
        Value::Hash(hash @ Hash::Table(members)) => (write(hash), members.bucket_count()),
        Value::Set(set @ Set::Table(members)) => (write(set), members.bucket_count()),
        Value::List(list) => (write(list), 0),
        Value::Zset(zset) => (write(zset), 0),
        _ => return None,
    };
    bytes.extend(buckets.to_le_bytes());
    Some(bytes)
}

fn write(value: &impl Codec) -> Vec<u8> {
    let mut writer = Writer::new(false);
    if let Some(mut cursor) = value.begin_write(&mut writer) {
        while !value.write_batch(&mut writer, &mut cursor) {}
    }
    writer.out
}

fn read<T: Codec>(kind: u8, bytes: &[u8]) -> Option<T> {
    let (mut input, limits) = (Input::new(bytes, 0, true), Limits::unpacked());
    let mut reader = T::begin_read(kind, &mut input, &limits).ok()?;
    loop {
        if let Some(value) = T::read_element(&mut reader, &mut input, &limits).ok()? {
            return Some(value);
        }
    }
}
