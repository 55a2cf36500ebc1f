//! The aliases of indexes. They can be looked up in both directions, so that saving or dropping an index visits only its own.

use std::collections::{BTreeMap, BTreeSet};

type Name = Box<[u8]>;

/// See the module documentation.
#[derive(Clone, Debug, Default)]
pub struct Aliases {
    index_by_alias: BTreeMap<Name, Name>,
    aliases_by_index: BTreeMap<Name, BTreeSet<Name>>,
}

impl Aliases {
    /// The number of aliases.
    pub(super) fn len(&self) -> usize {
        self.index_by_alias.len()
    }

    /// The name of an alias's index.
    pub fn get(&self, alias: &[u8]) -> Option<&[u8]> {
        self.index_by_alias.get(alias).map(|index| &**index)
    }

    /// Whether there is such an alias.
    pub fn contains(&self, alias: &[u8]) -> bool {
        self.index_by_alias.contains_key(alias)
    }

    /// All aliases, in byte order.
    pub fn names(&self) -> impl Iterator<Item = &Name> {
        self.index_by_alias.keys()
    }

    /// The aliases of one index, in byte order.
    pub(super) fn of_index(&self, index: &[u8]) -> Vec<&[u8]> {
        let aliases = self.aliases_by_index.get(index).into_iter().flatten();
        aliases.map(|alias| &**alias).collect()
    }

    /// Adds an alias, or points it at another index.
    pub fn insert(&mut self, alias: Name, index: Name) {
        self.remove(&alias);
        let siblings = self.aliases_by_index.entry(index.clone()).or_default();
        siblings.insert(alias.clone());
        self.index_by_alias.insert(alias, index);
    }

    /// Removes an alias, if it exists.
    pub fn remove(&mut self, alias: &[u8]) {
        let Some(index) = self.index_by_alias.remove(alias) else {
            return;
        };
        let siblings = self.aliases_by_index.get_mut(&index);
        let siblings = siblings.expect("both maps have each alias");
        siblings.remove(alias);
        if siblings.is_empty() {
            self.aliases_by_index.remove(&index);
        }
    }

    /// Removes the aliases of an index, and returns them.
    pub(super) fn remove_index(&mut self, index: &[u8]) -> BTreeSet<Name> {
        let aliases = self.aliases_by_index.remove(index).unwrap_or_default();
        for alias in &aliases {
            self.index_by_alias.remove(alias);
        }
        aliases
    }

    /// Adds the aliases of `other`, which replace those of the same names.
    pub(super) fn extend(&mut self, other: Aliases) {
        for (alias, index) in other.index_by_alias {
            self.insert(alias, index);
        }
    }
}
