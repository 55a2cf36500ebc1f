//! The versions of the catalog's entries, by which the nodes of a cluster agree on them: the highest version of an entry wins.
//!
//! A deleted entry leaves a tombstone, so that a node that was down does not bring it back. Snapshots and the AOF store these types,
//! so changing them needs a new format number in `types/search/value/codec/mod.rs` and `types/search/commands/sharing.rs`.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::catalog::Catalog;
use slotwise_foundation::base::wire::{Input, Wire, wire_struct};

/// The newest tombstones that are always kept.
const TOMBSTONES_MIN: usize = 10_000;
/// A version is a Unix time in milliseconds, followed by this many random bits.
pub const RANDOM_BITS: u32 = 16;

/// The kinds of entries, in the order in which they are merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A definition with its synonyms.
    Index,
    /// Another name for an index.
    Alias,
    /// A spelling dictionary.
    Dictionary,
}

impl Wire for Kind {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(*self as u8);
    }

    fn take(input: &mut Input<'_>) -> Option<Kind> {
        [Kind::Index, Kind::Alias, Kind::Dictionary]
            .get(usize::take(input)?)
            .copied()
    }
}

/// Identifies an entry.
pub type Name = (Kind, Box<[u8]>);
/// The stamps of entries, and the tombstones.
pub type Stamps = BTreeMap<Name, Stamp>;

/// The last change of an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    /// Increases with each change.
    pub version: i64,
    /// The version that it has replaced.
    pub previous: i64,
    /// The version that created the entry. Zero if that was not in a cluster.
    pub created: i64,
    /// False for a tombstone.
    pub is_live: bool,
    /// The change has indexed the existing documents or, for a tombstone, deleted them.
    pub affects_documents: bool,
}

wire_struct!(Stamp { version, previous, created, is_live, affects_documents } if |it| it.version > 0);

impl Stamp {
    /// The milliseconds since the change.
    pub fn age_ms(&self, now: i64) -> i64 {
        now - (self.version >> RANDOM_BITS)
    }

    /// The tombstone for a deletion that is a side effect. All nodes derive the same one, and any explicit change wins over it.
    #[must_use]
    pub fn deleted(self) -> Stamp {
        Stamp {
            version: self.version.saturating_add(self.is_live.into()),
            is_live: false,
            affects_documents: false,
            ..self
        }
    }
}

/// The entries that a flush has removed from one node. The cluster restores them, or deletes them if no other node needs them.
#[derive(Clone, Debug, Default)]
pub struct Flushed {
    /// The tombstones that would delete them.
    pub tombstones: Stamps,
    /// The Unix time of the flush in milliseconds.
    pub at_ms: i64,
}

impl Catalog {
    /// The tombstones of the flushed entries that have been neither restored nor deleted.
    pub fn undecided(&self) -> Stamps {
        let mut tombstones = self.flushed.tombstones.clone();
        tombstones.retain(|name, _| !self.stamps.contains_key(name));
        tombstones
    }

    /// The stamp of an entry. Its version is zero if there is none.
    pub fn stamp(&self, name: &Name) -> Stamp {
        self.stamps.get(name).copied().unwrap_or_default()
    }

    /// Whether the entry exists.
    pub fn contains(&self, (kind, name): &Name) -> bool {
        match kind {
            Kind::Index => self.indexes.contains_key(name),
            Kind::Alias => self.aliases.contains(name),
            Kind::Dictionary => self.dictionaries.contains_key(name),
        }
    }

    /// The entries that were made without other primaries, or by Redis.
    pub fn unstamped(&self) -> impl Iterator<Item = Name> {
        let indexes = self.indexes.keys().map(|it| (Kind::Index, it.clone()));
        indexes
            .chain(self.aliases.names().map(|name| (Kind::Alias, name.clone())))
            .chain(
                self.dictionaries
                    .keys()
                    .map(|it| (Kind::Dictionary, it.clone())),
            )
            .filter(|name| !self.stamps.contains_key(name))
    }

    /// Equal on nodes that have the same versions of the same entries. Tombstones do not count.
    pub fn digest(&self) -> i64 {
        let live = self.stamps.iter().filter(|(_, stamp)| stamp.is_live);
        live.map(|((_, name), stamp)| xxh3_64_with_seed(name, stamp.version as u64) as i64)
            .fold(0, i64::wrapping_add)
    }

    /// Stores a stamp, and occasionally forgets the oldest tombstones.
    pub fn set_stamp(&mut self, name: Name, stamp: Stamp) {
        self.stamps.insert(name, stamp);
        let entries = self.indexes.len() + self.aliases.len() + self.dictionaries.len();
        if self.stamps.len() > entries + TOMBSTONES_MIN + TOMBSTONES_MIN / 8 {
            let tombstones = self.stamps.values().filter(|it| !it.is_live);
            let mut versions: Vec<i64> = tombstones.map(|it| it.version).collect();
            versions.sort_unstable();
            let oldest = versions.iter().nth_back(TOMBSTONES_MIN);
            self.stamps
                .retain(|_, it| it.is_live || Some(&it.version) >= oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(version: usize) -> Name {
        (Kind::Alias, version.to_string().as_bytes().into())
    }

    #[test]
    fn only_the_oldest_tombstones_are_forgotten() {
        let mut catalog = Catalog::default();
        let live = Stamp {
            version: 1,
            is_live: true,
            ..Stamp::default()
        };
        catalog.aliases.insert(name(1).1, b"index"[..].into());
        catalog.set_stamp(name(1), live);

        let newest = 2 * TOMBSTONES_MIN;
        for version in 2..=newest {
            let tombstone = Stamp {
                version: version as i64,
                ..Stamp::default()
            };
            catalog.set_stamp(name(version), tombstone);
            let oldest_kept = (version + 1).saturating_sub(TOMBSTONES_MIN).max(2);
            assert!(catalog.stamps.contains_key(&name(oldest_kept)));
        }
        assert_eq!(catalog.stamp(&name(1)), live);
        assert!(catalog.stamps.len() <= 1 + TOMBSTONES_MIN + TOMBSTONES_MIN / 8);
    }
}
