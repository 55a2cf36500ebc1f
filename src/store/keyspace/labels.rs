//! The label index of a database: for each label and value, the names of the time series that have it.
//!
//! It is updated wherever a key is inserted or removed, and belongs to its `Db`, so loading, rollback, SWAPDB and flushes need nothing
//! else. Adding a sample does not touch it. A label and its value are known only by their hash, so queries check each candidate.

use std::collections::{BTreeMap, BTreeSet};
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

/// See the module documentation. Trees grow without a pause.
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

impl Keyspace {
    /// The names of the series that have a value which the most selective of `matchers` requires. Without matchers, those of all that
    /// have a label. A series that has several of the values is listed for each.
    pub fn candidate_series(&self, db: usize, matchers: &[Matcher]) -> impl Iterator<Item = &[u8]> {
        let LabelIndex { postings, counts } = &self.dbs[db].counts.labels;
        let terms_of = |matcher: &Matcher| -> Vec<Term> {
            let terms = matcher
                .values
                .iter()
                .map(|value| term((&matcher.name, value)));
            terms.filter(|term| counts.contains_key(term)).collect()
        };
        let terms = matchers
            .iter()
            .filter(|matcher| matcher.requires_value())
            .map(terms_of)
            .min_by_key(|terms| terms.iter().map(|term| counts[term]).sum::<usize>())
            .unwrap_or_else(|| counts.keys().copied().collect());
        terms.into_iter().flat_map(|term| {
            let from_term = postings.range((term, Arc::default())..);
            let of_term = from_term.take_while(move |(other, _)| *other == term);
            of_term.map(|(_, name)| &**name)
        })
    }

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
