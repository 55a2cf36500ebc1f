//! The synonyms of an index. Each FT.SYNUPDATE makes a new definition, so copying them takes constant time.

use std::fmt;

/// The synonym groups of each case-folded term.
#[derive(Clone, Default, PartialEq)]
pub struct Synonyms(rpds::RedBlackTreeMapSync<Vec<u8>, Vec<Vec<u8>>>);

impl Synonyms {
    /// The number of terms.
    pub fn len(&self) -> usize {
        self.0.size()
    }

    /// Whether there are no terms.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The groups of a term.
    pub fn groups(&self, term: &[u8]) -> &[Vec<u8>] {
        self.0.get(term).map_or(&[], |groups| groups)
    }

    /// Replaces the groups of a term.
    pub fn insert(&mut self, term: Vec<u8>, groups: Vec<Vec<u8>>) {
        self.0.insert_mut(term, groups);
    }

    /// The terms in byte order, with their groups.
    pub fn iter(&self) -> impl Iterator<Item = (&Vec<u8>, &Vec<Vec<u8>>)> {
        self.0.iter()
    }
}

impl fmt::Debug for Synonyms {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_map().entries(self.iter()).finish()
    }
}
