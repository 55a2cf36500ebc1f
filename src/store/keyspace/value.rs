//! The value of a key, if it is not a string.
//!
//! `types/mod.rs` lists the value types. What each must provide is in `value_type.rs`.

use super::blocked::Awaits;
use super::db::KeyEntry;
use super::sizes::Group;
use super::types::{Value, for_each_type, with_type};
use super::value_type::{Peer, ValueType};
use slotwise_foundation::base::module::Module;
use slotwise_foundation::base::relocate::{Cursor, Relocate, Relocator};
use slotwise_foundation::base::sys;
use slotwise_foundation::codec::{Codec, Limits};
use slotwise_foundation::structures::entry::{Held, Payload, Text};
use slotwise_foundation::structures::quicklist;
use slotwise_foundation::structures::stream::Extras;
use slotwise_foundation::structures::thin::{Packed, ThinBytes};

/// Elements sampled to estimate the size of a value.
const SIZE_SAMPLES: usize = 16;

const _: () = assert!(size_of::<Value>() == 10, "it is stored in its key's entry");

/// The modules that have a value type in this build.
pub fn built_in_modules() -> Vec<Module> {
    let mut with_type = vec![Module::Search]; // its catalog is in every keyspace
    for_each_type!(T => with_type.extend(T::MODULE_TYPE.map(|it| it.module)));
    let all = Module::ALL.into_iter();
    all.filter(|module| with_type.contains(module)).collect()
}

/// Except for `is_small` and `into_lazy_free`, each method calls its namesake in [`ValueType`], which describes it.
impl Value {
    /// The reply of TYPE.
    pub fn type_name(&self) -> &'static str {
        with_type!(self, T, _it => T::NAME)
    }

    /// The module that defines its type in Redis.
    pub fn module(&self) -> Option<Module> {
        with_type!(self, T, _it => T::MODULE_TYPE.map(|it| it.module))
    }

    /// The reply of OBJECT ENCODING.
    pub fn encoding_name(&self) -> &'static str {
        with_type!(self, T, it => T::encoding(it))
    }

    /// A measure of what freeing the value costs.
    pub fn elements(&self) -> usize {
        with_type!(self, T, it => T::elements(it))
    }

    /// An independent copy in the same encoding.
    pub fn copy(&self) -> Value {
        with_type!(self, T, it => <T as ValueType>::copy(it).into_value())
    }

    /// Bytes on the heap, estimated from `samples` elements (0: all of them).
    pub fn allocated(&self, samples: usize) -> usize {
        with_type!(self, T, it => <T as ValueType>::allocated(it, samples))
    }

    #[inline]
    pub(super) fn size_group(&self) -> (Group, usize) {
        with_type!(self, T, it => T::size_group(it))
    }

    /// A time before which no part of the value expires.
    pub fn earliest_expiry(&self) -> i64 {
        with_type!(self, T, it => T::earliest_expiry(it))
    }

    /// Removes expired parts, visiting about `budget` of them; true if none is left.
    pub fn expire_parts(&mut self, now: i64, budget: usize, fields: &mut Vec<Box<[u8]>>) -> bool {
        with_type!(self, T, it => T::expire_parts(it, now, budget, fields))
    }

    /// A description of the value, if `peer` cannot store all of it.
    pub fn unsupported_by(&self, peer: &Peer) -> Option<String> {
        with_type!(self, T, it => T::unsupported_by(it, peer))
    }

    /// The blocked clients that the value can serve.
    pub fn serves(&self) -> Option<Awaits> {
        with_type!(self, T, _it => T::SERVES)
    }

    /// Parts that not every RDB version holds.
    pub fn extras(&self) -> Extras {
        with_type!(self, T, it => <T as ValueType>::extras(it))
    }

    /// What identifies a value that can be walked; `None` for other encodings.
    #[inline]
    pub fn address(&self) -> Option<usize> {
        with_type!(self, T, it => <T as ValueType>::address(it))
    }

    /// Whether the value is written or copied at once: it has no walk, or few elements of few bytes.
    pub fn is_small(&self, elements_max: usize, bytes_max: usize) -> bool {
        self.address().is_none()
            || self.elements() <= elements_max && self.allocated(SIZE_SAMPLES) <= bytes_max
    }

    /// Begins a walk.
    pub fn begin_walk(&mut self) {
        with_type!(self, T, it => <T as ValueType>::begin_walk(it));
    }

    /// Whether a walk is running.
    pub fn is_walking(&self) -> bool {
        with_type!(self, T, it => <T as ValueType>::is_walking(it))
    }

    /// Bytes that are only kept for a walk.
    pub fn walk_kept_bytes(&self) -> usize {
        with_type!(self, T, it => <T as ValueType>::walk_kept_bytes(it))
    }

    /// Aborts a walk, or ends a complete one. Returns what was kept for it, if that takes time to free.
    pub fn end_walk(&mut self, limits: &Limits) -> Option<Box<Value>> {
        with_type!(self, T, it => <T as ValueType>::end_walk(it, limits).map(T::into_value))
            .map(Box::new)
    }

    /// Restores the value to the beginning of its walk, which must not have written anything yet.
    pub fn rollback(&mut self) {
        with_type!(self, T, it => <T as ValueType>::rollback(it));
    }

    /// Whether `begin_walk` has to copy more than `elements_max` elements.
    pub fn is_costly_to_walk(&self, elements_max: usize) -> bool {
        with_type!(self, T, it => T::is_costly_to_walk(it, elements_max))
    }

    /// Converts the value to a lazy-free job.
    pub fn into_lazy_free(self) -> LazyFree {
        LazyFree::Value(self)
    }
}

impl Packed for Value {
    /// None for an empty value: it is about to be filled or deleted, so embedding it would be wasted.
    #[inline]
    fn run(&self) -> Option<&ThinBytes> {
        with_type!(self, T, it => T::run(it).filter(|_| !<T as ValueType>::is_empty(it)))
    }

    #[inline]
    fn run_mut(&mut self) -> Option<&mut ThinBytes> {
        with_type!(self, T, it => T::run_mut(it))
    }
}

impl Relocate for Value {
    /// Skips a value during its walk, which needs [`Value::address`] to stay the same.
    fn relocate(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        self.is_walking() || with_type!(self, _T, it => it.relocate(cursor, relocator))
    }
}

impl Held for Value {
    type Store = crate::tier::Store;

    #[inline]
    fn is_busy(&self) -> bool {
        matches!(self, Value::Zset(zset) if zset.is_removing())
    }

    #[inline]
    fn heap_address(&self) -> usize {
        with_type!(self, T, it => match T::run(it) {
            Some(run) => run.address(),
            None => <T as ValueType>::address(it).unwrap_or(0),
        })
    }
}

impl std::fmt::Debug for Value {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of {}", self.encoding_name(), self.elements())
    }
}

/// Longer strings are freed lazily. The kernel takes about 0.1 ms per megabyte.
pub const LAZY_FREE_STRING_BYTES: usize = 2 * 1024 * 1024;

/// Bytes of a string that count as one element of a budget.
const STRING_BYTES_PER_ELEMENT: usize = 4096;

/// A lazy-free job: what is left of a large value that is freed incrementally.
pub enum LazyFree {
    /// A string, from its end.
    String(Vec<u8>),
    /// Nodes that were removed from a list.
    Nodes(quicklist::RemovedNodes),
    /// A value of another type, emptied from within.
    Value(Value),
}

impl LazyFree {
    /// Takes the value of an entry that is about to be dropped, if it has more than `elements_max` elements or is a long string.
    #[inline]
    pub fn of(entry: &mut KeyEntry, elements_max: usize) -> Option<LazyFree> {
        match entry.lies_apart() {
            true => LazyFree::of_apart(entry, elements_max),
            false => None,
        }
    }

    fn of_apart(entry: &mut KeyEntry, elements_max: usize) -> Option<LazyFree> {
        match entry.payload() {
            Payload::Boxed(value) if value.elements() > elements_max => {
                entry.take_unused().map(|value| value.into_lazy_free())
            }
            // If a reply is still being sent from the string, the connection frees it.
            Payload::Bytes(bytes) if bytes.len() > LAZY_FREE_STRING_BYTES => entry
                .take_text()
                .and_then(Text::into_inner)
                .map(LazyFree::String),
            _ => None,
        }
    }

    /// Frees up to `budget` elements (of a list: nodes); true if nothing is left and dropping the rest is cheap.
    pub fn drain_some(&mut self, budget: usize) -> bool {
        match self {
            LazyFree::String(bytes) => {
                let end = bytes.len();
                let step = budget.saturating_mul(STRING_BYTES_PER_ELEMENT).max(1);
                bytes.truncate(end.saturating_sub(step));
                let freed = end - bytes.len();
                sys::give_back(&mut bytes.spare_capacity_mut()[..freed]);
                bytes.is_empty()
            }
            LazyFree::Nodes(nodes) => nodes.drain_some(budget / 16 + 1),
            LazyFree::Value(value) => with_type!(value, T, it => T::free_some(it, budget)),
        }
    }
}

/// Converts between `Value` and one of its types.
pub trait Downcast: Sized {
    /// The structure in the value, if it has this type.
    fn of(value: &Value) -> Option<&Self>;
    /// The same, mutably.
    fn of_mut(value: &mut Value) -> Option<&mut Self>;
    /// Wraps the structure in a value.
    fn into_value(self) -> Value;
}
