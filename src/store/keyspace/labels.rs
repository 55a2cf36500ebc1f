//! The label index of a database: for each label and value, the names of the time series that have it.
//!
//! It is updated wherever a key is inserted or removed, and belongs to its `Db`, so loading, rollback, SWAPDB and flushes need nothing
//! else. Adding a sample does not touch it. A label and its value are known only by their hash, so queries check each candidate.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use super::db::{KeyEntry, Keyspace};
use super::value::Downcast;
use slotwise_foundation::base::hash::hash;
use slotwise_foundation::resp::request::Key;
use slotwise_timeseries::{Labels, Matcher, Series};

/// The hash of a label with its value.
type Term = u64;
type Posting = (Term, Arc<[u8]>);

fn term((name, value): (&[u8], &[u8])) -> Term {
    hash(name).rotate_left(1) ^ hash(value)
}

/// The series in an entry, if it has that type.
#[inline]
pub fn series_in(entry: &KeyEntry) -> Option<&Series> {
    entry.boxed_in_memory().and_then(Series::of)
}

/// The same, to change it.
#[inline]
pub fn series_in_mut(entry: &mut KeyEntry) -> Option<&mut Series> {
    series_in(entry)?; // `boxed_mut` would unpack a value of another type
    entry.boxed_mut().and_then(Series::of_mut)
}

/// See the module documentation. Trees grow without a pause, and let a query resume anywhere.
#[derive(Default)]
pub(super) struct LabelIndex {
    postings: BTreeSet<Posting>,
    counts: BTreeMap<Term, usize>,
}

impl LabelIndex {
    /// Called for every entry before it is inserted.
    #[inline]
    pub(super) fn on_insert(&mut self, entry: &mut KeyEntry) {
        if series_in(entry).is_some() {
            self.adopt(entry);
        }
    }

    #[inline(never)]
    fn adopt(&mut self, entry: &mut KeyEntry) {
        let name = entry.key().to_vec();
        if let Some(series) = series_in_mut(entry) {
            series.adopt_name(&name);
            self.add(&name, &series.labels);
        }
    }

    /// Called for every entry before it is removed.
    #[inline]
    pub(super) fn on_remove(&mut self, entry: &KeyEntry) {
        if !self.postings.is_empty()
            && let Some(series) = series_in(entry)
        {
            self.remove(entry.key(), &series.labels);
        }
    }

    pub(super) fn add(&mut self, name: &[u8], labels: &Labels) {
        let name = Arc::<[u8]>::from(name);
        for term in labels.iter().map(term) {
            if self.postings.insert((term, name.clone())) {
                *self.counts.entry(term).or_default() += 1;
            }
        }
    }

    #[inline(never)]
    fn remove(&mut self, name: &[u8], labels: &Labels) {
        let name = Arc::<[u8]>::from(name);
        for term in labels.iter().map(term) {
            if self.postings.remove(&(term, name.clone()))
                && let Some(count @ 2..) = self.counts.remove(&term)
            {
                self.counts.insert(term, count - 1);
            }
        }
    }

    /// Frees up to `budget` postings of a flushed database; true if none is left.
    pub(super) fn free_some(&mut self, budget: usize) -> bool {
        for _ in 0..budget.min(self.postings.len()) {
            self.postings.pop_last();
            self.counts.pop_last();
        }
        self.postings.is_empty()
    }
}

/// A position among the series that may match a filter. It stays valid while keys change.
pub struct Candidates {
    /// The terms that are left, the current one last.
    terms: Vec<Term>,
    after: Option<Posting>,
}

impl Candidates {
    /// The series that have a value which the most selective of `matchers` requires. Without matchers, all that have a label.
    pub fn new(keyspace: &Keyspace, db: usize, matchers: &[Matcher]) -> Self {
        let counts = &keyspace.dbs[db].counts.labels.counts;
        let terms_of = |matcher: &Matcher| -> Vec<Term> {
            let terms = matcher
                .values
                .iter()
                .map(|value| term((&matcher.name, value)));
            terms.filter(|term| counts.contains_key(term)).collect()
        };
        let choices = matchers
            .iter()
            .filter(|it| it.requires_value())
            .map(terms_of);
        let terms =
            choices.min_by_key(|terms| terms.iter().map(|term| counts[term]).sum::<usize>());
        Candidates {
            terms: terms.unwrap_or_else(|| counts.keys().copied().collect()),
            after: None,
        }
    }

    /// The next name. One that has several of the values is returned for each.
    pub fn next(&mut self, keyspace: &Keyspace, db: usize) -> Option<Arc<[u8]>> {
        let postings = &keyspace.dbs[db].counts.labels.postings;
        loop {
            let term = *self.terms.last()?;
            let from = self
                .after
                .take()
                .map_or_else(|| Bound::Included((term, Arc::default())), Bound::Excluded);
            self.after = postings
                .range((from, Bound::Unbounded))
                .next()
                .filter(|it| it.0 == term)
                .cloned();
            if let Some((_, name)) = &self.after {
                return Some(name.clone());
            }
            self.terms.pop();
        }
    }
}

impl Keyspace {
    /// Replaces the labels of a series that has been looked up for writing.
    pub fn relabel(&mut self, db: usize, key: &Key<'_>, labels: &Labels) {
        let series = self
            .find_mut(db, key)
            .and_then(series_in_mut)
            .expect("it has just been found");
        let old = std::mem::replace(&mut series.labels, labels.clone());
        let index = &mut self.dbs[db].counts.labels;
        index.remove(key.bytes, &old);
        index.add(key.bytes, labels);
    }
}
