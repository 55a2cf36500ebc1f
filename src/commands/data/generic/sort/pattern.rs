//! The patterns of SORT's BY and GET, and the lookups of the keys that they name.

use smallvec::SmallVec;

use crate::data::string::with_bytes;
use slotwise_foundation::base::slot::{Slot, hash_tag, key_slot};
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::{Args, Caller, Key};
use slotwise_foundation::structures::hash::Hash;
use slotwise_foundation::structures::listpack::TextBuffer;
use slotwise_shard::Shards;
use slotwise_store::keyspace::cold::ColdEntry;
use slotwise_store::keyspace::{Downcast, Keyspace};

/// The number of keys that are prefetched together.
const PREFETCHED: usize = 16;
/// Prefetching hashes each key twice, which only costs time if the keys are few enough to stay in the CPU's cache.
const PREFETCHED_TOTAL_MIN: usize = 1024;

/// Whether the next keys are prefetched before lookup `index` of `total`.
#[inline]
pub(super) fn is_prefetch_due(index: usize, total: usize) -> bool {
    total >= PREFETCHED_TOTAL_MIN && index.is_multiple_of(PREFETCHED)
}

/// What BY and GET look up for an element.
#[derive(Clone, Copy)]
pub(super) enum Pattern<'a> {
    /// `#`: the element itself.
    Element,
    /// Names no key: nothing is found.
    Nothing,
    /// A key, or a field of a hash.
    Key {
        before: &'a [u8],
        behind: &'a [u8],
        field: Option<&'a [u8]>,
    },
}

impl<'a> Pattern<'a> {
    /// As C reads it: what makes the pattern one must come before any NUL byte.
    pub fn read(text: &'a [u8]) -> Pattern<'a> {
        if text == b"#" {
            return Pattern::Element;
        }
        let end = memchr::memchr(0, text).unwrap_or(text.len());
        let Some(star) = memchr::memchr(b'*', &text[..end]) else {
            return Pattern::Nothing;
        };
        let (before, behind) = (&text[..star], &text[star + 1..]);
        let arrow = memchr::memmem::find(&text[star + 1..end], b"->");
        // An arrow at the end is a part of the key's name.
        match arrow.filter(|arrow| star + 1 + arrow + 2 < end) {
            Some(arrow) => Pattern::Key {
                before,
                behind: &behind[..arrow],
                field: Some(&behind[arrow + 2..]),
            },
            None => Pattern::Key {
                before,
                behind,
                field: None,
            },
        }
    }

    pub fn is_key(self) -> bool {
        matches!(self, Pattern::Key { .. })
    }

    /// The slot of all its keys, if a complete hash tag precedes the element.
    pub fn slot(self) -> Option<Slot> {
        match self {
            Pattern::Key { before, .. } if hash_tag(before) != before => Some(key_slot(before)),
            _ => None,
        }
    }

    /// The prefix and the suffix of its keys.
    pub fn affixes(self) -> Option<(&'a [u8], &'a [u8])> {
        match self {
            Pattern::Key { before, behind, .. } => Some((before, behind)),
            _ => None,
        }
    }

    /// The key for an element, with its name in `buffer`.
    #[inline]
    fn key<'k>(self, element: &[u8], buffer: &'k mut Vec<u8>) -> Option<Key<'k>> {
        let (prefix, suffix) = self.affixes()?;
        buffer.clear();
        for part in [prefix, element, suffix] {
            buffer.extend_from_slice(part);
        }
        Some(Key::new(buffer))
    }
}

/// The lookups of one SORT.
pub(super) struct Lookups<'a, 's> {
    /// All shards, if a pattern names keys.
    shards: Option<&'a mut Shards<'s>>,
    caller: Caller,
    name: Vec<u8>,
    /// A lookup has skipped an expired key or field that could not be deleted. A replay would find it.
    pub has_found_expired: bool,
}

impl<'l, 's> Lookups<'l, 's> {
    pub fn new(shards: Option<&'l mut Shards<'s>>, args: &Args<'_>) -> Self {
        Lookups {
            shards,
            caller: args.caller,
            name: Vec::new(),
            has_found_expired: false,
        }
    }

    /// Prefetches the keys of the first of these patterns and elements.
    pub fn prefetch<'a>(&mut self, next: impl Iterator<Item = (Pattern<'a>, &'a [u8])>) {
        let Some(shards) = &self.shards else {
            return;
        };
        let hints = next.take(PREFETCHED).filter_map(|(pattern, element)| {
            let key = pattern.key(element, &mut self.name)?;
            let keyspace = &shards.at(&key).keyspace;
            Some((keyspace, keyspace.hint(self.caller.db, key.slot, key.hash)))
        });
        Keyspace::prefetch(hints.collect::<SmallVec<_, PREFETCHED>>().into_iter());
    }

    /// Calls `use_value` with what a pattern finds for an element.
    #[inline]
    pub fn get(
        &mut self,
        (pattern, element): (Pattern<'_>, &[u8]),
        use_value: impl FnOnce(Option<&[u8]>) -> Result<(), ErrorReply>,
    ) -> Result<(), ErrorReply> {
        let (Pattern::Key { field, .. }, Some(key)) =
            (pattern, pattern.key(element, &mut self.name))
        else {
            return use_value(matches!(pattern, Pattern::Element).then_some(element));
        };
        let shard = self
            .shards
            .as_mut()
            .expect("a SORT with key patterns has all shards")
            .of(&key);
        let (db, now) = (self.caller.db as usize, shard.fields_now());
        let Some(entry) = shard.read(&self.caller, &key) else {
            self.has_found_expired |= (shard.is_replica || shard.expiry_paused)
                && shard.keyspace.find(db, &key).is_some();
            return use_value(None);
        };
        let copy = entry.loaded_copy()?;
        let entry = copy.as_ref().unwrap_or(entry);
        let Some(field) = field else {
            if !entry.is_string() {
                return use_value(None);
            }
            return with_bytes(Some(entry), |bytes| use_value(Some(bytes)))?;
        };
        let Some(hash) = entry.boxed().and_then(Hash::of) else {
            return use_value(None);
        };
        let Some(value) = hash.get(field, now) else {
            if hash.earliest() <= now {
                self.has_found_expired |=
                    !shard.expire_read_fields(db, &key, std::iter::once(field));
            }
            return use_value(None);
        };
        use_value(Some(value.text(&mut TextBuffer::new())))
    }
}
