//! What a value type must provide. docs/internals/contributing.md has the recipe for a new one.
//!
//! The trait is never used as `dyn`: `Value` dispatches with a `match`, and command handlers work on the concrete type.

use super::KeyEntry;
use super::blocked::Awaits;
use super::digest::Digest;
use super::sizes::Group;
use super::value::Downcast;
use slotwise_foundation::base::module::Module;
use slotwise_foundation::base::relocate::Relocate;
use slotwise_foundation::codec::{Codec, Limits};
use slotwise_foundation::structures::stream::Extras;
use slotwise_foundation::structures::thin::Packed;
use slotwise_foundation::structures::times::NEVER;

/// Redis's number for all module types.
const MODULE_DIGEST_TYPE: u32 = 5;

/// What is known about a server that is about to receive values.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    /// It is Valkey.
    pub is_valkey: bool,
    /// It can store arrays.
    pub has_arrays: bool,
    /// The modules whose types it can store.
    pub modules: Vec<Module>,
}

/// A type of value other than string. The defaults of `NAME`, `DIGEST_TYPE`, `encoding` and `size_group` are for module types.
///
/// | Concern | Provided by |
/// |---|---|
/// | size | `elements`, `allocated`, `size_group`; [`Packed`] lets a small value share its key's allocation |
/// | snapshot and undo | `copy` by default; `address` and the methods after it for large values |
/// | RDB | [`Codec`] |
/// | digest | `DIGEST_TYPE`, `digest` |
/// | lazy free | `free_some` |
/// | defragmentation | [`Relocate`] |
pub trait ValueType: Downcast + Packed + Codec + Relocate + Send + Sync + 'static {
    /// The reply of TYPE.
    const NAME: &'static str = Self::MODULE_TYPE.expect("a core type names itself").name;
    /// Redis's number for the type, which DEBUG DIGEST includes.
    const DIGEST_TYPE: u32 = MODULE_DIGEST_TYPE;
    /// The blocked clients that a value of this type can serve.
    const SERVES: Option<Awaits> = None;

    /// The reply of OBJECT ENCODING.
    fn encoding(&self) -> &'static str {
        "raw"
    }

    /// Whether this is a collection without elements, which no key may hold.
    fn is_empty(&self) -> bool {
        false
    }

    /// The number of elements, or another measure of what freeing the value costs.
    fn elements(&self) -> usize;

    /// Bytes on the heap, estimated from `samples` elements (0: all of them).
    fn allocated(&self, samples: usize) -> usize;

    /// The histogram of INFO keysizes that counts the value, and its size there. Called after every write.
    fn size_group(&self) -> (Group, usize) {
        (Group::Other, 0)
    }

    /// An independent copy in the same encoding.
    fn copy(&self) -> Self;

    /// Adds the content to a digest. The result must not depend on the encoding.
    fn digest(&self, digest: &mut Digest);

    /// Frees about `budget` elements of a value that nobody can reach any more; true when dropping the rest is cheap.
    fn free_some(&mut self, budget: usize) -> bool;

    /// A time before which no part of the value expires.
    fn earliest_expiry(&self) -> i64 {
        NEVER
    }

    /// Removes expired parts, visiting about `budget` of them; true if none is left. A hash adds their names to `fields`, so
    /// that the removal is propagated.
    fn expire_parts(&mut self, _now: i64, _budget: usize, _fields: &mut Vec<Box<[u8]>>) -> bool {
        true
    }

    /// A description of the value, if `peer` cannot store all of it.
    fn unsupported_by(&self, peer: &Peer) -> Option<String> {
        let lacking = Self::MODULE_TYPE.filter(|it| !peer.modules.contains(&it.module))?;
        let (name, module) = (lacking.name, lacking.module.name());
        Some(format!(
            "a value of the type {name}, which needs the module {module}"
        ))
    }

    /// Parts that not every RDB version holds.
    fn extras(&self) -> Extras {
        Extras::default()
    }

    // Snapshot and undo. By default, the first write to a value makes a running snapshot write it whole and an undo log copy
    // it. A type whose values can be large avoids that with a *walk*: from `begin_walk` on, the value keeps what writes change.

    /// The address of the header of an encoding that has a walk. It identifies the value when its key is renamed, so neither
    /// it nor the encoding may change during a walk.
    fn address(&self) -> Option<usize> {
        None
    }

    /// Begins a walk. [`Codec::write_walked`] then writes the value as it is now.
    fn begin_walk(&mut self) {}

    /// Whether a walk is running.
    fn is_walking(&self) -> bool {
        false
    }

    /// Bytes that are only kept for the walk.
    fn walk_kept_bytes(&self) -> usize {
        0
    }

    /// Aborts a walk, or ends a complete one. Returns what was kept for it, if that takes time to free.
    fn end_walk(&mut self, _limits: &Limits) -> Option<Self> {
        None
    }

    /// Ends a walk that has written nothing, and restores the value to its beginning.
    fn rollback(&mut self) {}

    /// Whether `begin_walk` has to copy more than `elements_max` elements.
    fn is_costly_to_walk(&self, _elements_max: usize) -> bool {
        false
    }
}

/// What can be read from an entry: a value of one type, or the entry itself whatever its type.
pub trait FromEntry {
    /// `None` if the entry holds another type.
    fn of_entry(entry: &KeyEntry) -> Option<&Self>;
}

impl<T: Downcast> FromEntry for T {
    #[inline]
    fn of_entry(entry: &KeyEntry) -> Option<&T> {
        T::of(entry.boxed()?)
    }
}

impl FromEntry for KeyEntry {
    #[inline]
    fn of_entry(entry: &KeyEntry) -> Option<&KeyEntry> {
        Some(entry)
    }
}
