//! The synonyms of an index. Each FT.SYNUPDATE makes a new definition, so copying them takes constant time.

use std::fmt;

use super::chinese::unify_scripts;

type GroupsByTerm = rpds::RedBlackTreeMapSync<Vec<u8>, Vec<Vec<u8>>>;

/// The synonym groups of each case-folded term.
#[derive(Clone, Default)]
pub struct Synonyms {
    terms: GroupsByTerm,
    /// The groups of the terms with traditional Chinese characters again, under the form that an index of Chinese text has.
    traditional: GroupsByTerm,
}

impl Synonyms {
    /// The number of terms.
    pub fn len(&self) -> usize {
        self.terms.size()
    }

    /// Whether there are no terms.
    pub fn is_empty(&self) -> bool {
        self.terms.is_empty()
    }

    /// The groups of a term.
    pub fn groups(&self, term: &[u8]) -> &[Vec<u8>] {
        self.terms.get(term).map_or(&[], |groups| groups)
    }

    /// The groups that were given to traditional Chinese spellings of an indexed word.
    pub(super) fn traditional_groups(&self, word: &[u8]) -> &[Vec<u8>] {
        self.traditional.get(word).map_or(&[], |groups| groups)
    }

    /// Sets the groups of a term, which must include those that it has.
    pub fn insert(&mut self, term: Vec<u8>, groups: Vec<Vec<u8>>) {
        let mut word = term.clone();
        unify_scripts(&mut word);
        if word != term {
            let mut all = [self.traditional_groups(&word), &groups].concat();
            all.sort_unstable();
            all.dedup();
            self.traditional.insert_mut(word, all);
        }
        self.terms.insert_mut(term, groups);
    }

    /// The terms in byte order, with their groups.
    pub fn iter(&self) -> impl Iterator<Item = (&Vec<u8>, &Vec<Vec<u8>>)> {
        self.terms.iter()
    }
}

impl PartialEq for Synonyms {
    fn eq(&self, other: &Self) -> bool {
        self.terms == other.terms
    }
}

impl fmt::Debug for Synonyms {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_map().entries(self.iter()).finish()
    }
}
