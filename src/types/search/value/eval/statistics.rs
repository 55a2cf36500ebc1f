//! The first phase of a query: the corpus statistics and pattern expansions on which all shards must agree.
//!
//! A pattern expands to its first matching terms in byte order. A term among the first of all shards is also among the first of
//! each shard that has it, so the merged counts are exact. Negated patterns are left to each shard (`exclusions.rs`).

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use super::{LOOKUP_COST, spend};
use crate::text::Pattern;
use crate::{FieldMask, Index, Query, Source, VisibleCount};
use slotwise_foundation::base::wire::{Part, wire_struct};

/// The size of an expansion in its tree, without its text.
const EXPANSION_BYTES: usize = 64;

/// What one or more shards know about a query's terms.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    pub(super) documents: u64,
    total_length: u64,
    max_expansions: usize,
    /// Parallel to the query's lookups.
    lookups: Vec<Counts>,
}

wire_struct!(Statistics {
    documents,
    total_length,
    max_expansions,
    lookups
});

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Counts {
    /// The documents with an exact term.
    documents: u64,
    /// The documents with each term of a pattern. One term beyond the limit shows that it was reached.
    expansions: BTreeMap<Vec<u8>, u64>,
}

wire_struct!(Counts {
    documents,
    expansions
});

impl Statistics {
    /// Adds the statistics of other shards.
    pub fn merge(&mut self, other: Statistics) {
        self.documents = self.documents.saturating_add(other.documents);
        self.total_length = self.total_length.saturating_add(other.total_length);
        self.max_expansions = self.max_expansions.max(other.max_expansions);
        if self.lookups.is_empty() {
            self.lookups = other.lookups;
            return;
        }
        for (own, other) in self.lookups.iter_mut().zip(other.lookups) {
            own.documents = own.documents.saturating_add(other.documents);
            for (term, documents) in other.expansions {
                let sum = own.expansions.entry(term).or_default();
                *sum = sum.saturating_add(documents);
            }
            while own.expansions.len() > self.max_expansions.saturating_add(1) {
                own.expansions.pop_last();
            }
        }
    }

    /// Whether they can belong to this query. A node of another version may have parsed its text into other terms.
    pub fn fit(&self, query: &Query) -> bool {
        self.lookups.len() == query.lookups.len()
    }

    /// Whether a pattern matches more terms than are searched.
    pub fn is_truncated(&self) -> bool {
        self.lookups
            .iter()
            .any(|counts| counts.expansions.len() > self.max_expansions)
    }

    /// Adds a term to those of a pattern, and lifts the limit on their number.
    pub(super) fn add_expansion(&mut self, number: usize, term: &[u8]) {
        self.max_expansions = usize::MAX;
        if self.lookups.len() <= number {
            self.lookups.resize_with(number + 1, Counts::default);
        }
        let expansions = &mut self.lookups[number].expansions;
        if !expansions.contains_key(term) {
            expansions.insert(term.to_vec(), 0);
        }
    }

    /// These statistics, with the terms of the negated patterns from [`Survey::of_negated_patterns`].
    pub(super) fn with_negated_patterns(&self, query: &Query, mut negated: Statistics) -> Self {
        let lookups = query.lookups.iter().zip(&mut negated.lookups);
        for ((lookup, counts), merged) in lookups.zip(&self.lookups) {
            if !lookup.is_negated_pattern() {
                counts.clone_from(merged);
                while counts.expansions.len() > self.max_expansions {
                    counts.expansions.pop_last();
                }
            }
        }
        Statistics {
            documents: self.documents,
            total_length: self.total_length,
            ..negated
        }
    }

    pub(super) fn average_length(&self) -> f64 {
        self.total_length.max(1) as f64 / self.documents.max(1) as f64
    }

    /// The terms of a lookup, each with its number of documents.
    pub(super) fn terms<'a>(
        &'a self,
        query: &'a Query,
        number: usize,
    ) -> impl Iterator<Item = (&'a [u8], u64)> {
        let (lookup, counts) = (&query.lookups[number], self.lookups.get(number));
        let exact = (lookup.pattern == Pattern::Exact).then(|| {
            (
                &lookup.text[..],
                counts.map_or(0, |counts| counts.documents),
            )
        });
        let expansions = counts
            .into_iter()
            .flat_map(|counts| &counts.expansions)
            .take(self.max_expansions);
        exact
            .into_iter()
            .chain(expansions.map(|(term, documents)| (&term[..], *documents)))
    }
}

/// Gathers one shard's [`Statistics`].
pub struct Survey {
    query: Arc<Query>,
    statistics: Statistics,
    /// The partial expansion of a pattern, and the term at which it continues.
    paused: Option<(Counts, Vec<u8>)>,
    /// The term whose visible documents are being counted.
    counting: Option<(Vec<u8>, VisibleCount)>,
    bytes: usize,
    /// Whether it expands only the negated patterns, instead of all other lookups.
    is_for_negated_patterns: bool,
}

impl Survey {
    /// Starts a survey.
    pub fn new(query: Arc<Query>) -> Survey {
        let statistics = Statistics {
            max_expansions: query.max_expansions,
            ..Statistics::default()
        };
        Survey {
            query,
            statistics,
            paused: None,
            counting: None,
            bytes: 0,
            is_for_negated_patterns: false,
        }
    }

    /// Starts a survey that expands only the negated patterns. They share `terms_max` terms equally, but none gets fewer
    /// than another pattern would.
    pub(super) fn of_negated_patterns(query: Arc<Query>, terms_max: usize) -> Survey {
        let lookups = query.lookups.iter();
        let pattern_count = lookups.filter(|lookup| lookup.is_negated_pattern()).count();
        let max_expansions = query.max_expansions.max(terms_max / pattern_count.max(1));
        let mut survey = Survey::new(query);
        survey.statistics.max_expansions = max_expansions;
        survey.is_for_negated_patterns = true;
        survey
    }

    /// Works for about `budget` nanoseconds. Returns true when done.
    pub fn step(&mut self, index: &Index, budget: usize) -> bool {
        let budget = &mut budget.max(1);
        self.statistics.documents = index.len() as u64;
        self.statistics.total_length = index.text.total_length;
        while let Some(lookup) = self.query.lookups.get(self.statistics.lookups.len()) {
            if *budget == 0 {
                return false;
            }
            let (mut counts, start) = self.paused.take().unwrap_or_default();
            match index.dictionary(lookup.tag_field) {
                _ if lookup.is_negated_pattern() != self.is_for_negated_patterns => {}
                None => {}
                Some(dictionary) if lookup.pattern == Pattern::Exact => {
                    counts.documents = dictionary.documents(&lookup.text)
                }
                Some(dictionary) => {
                    let mut matcher = self.query.matcher(lookup);
                    let next =
                        dictionary.expand(&mut matcher, &start, budget, &mut |term, documents| {
                            self.bytes += EXPANSION_BYTES + term.len();
                            counts.expansions.insert(term.to_vec(), documents);
                            if counts.expansions.len() > self.statistics.max_expansions {
                                ControlFlow::Break(())
                            } else {
                                ControlFlow::Continue(())
                            }
                        });
                    if let Some(next) = next {
                        self.paused = Some((counts, next));
                        return false;
                    }
                }
            }
            spend(budget, LOOKUP_COST * (1 + counts.expansions.len()));
            self.statistics.lookups.push(counts);
        }
        true
    }

    /// Like [`Survey::step`], but without the documents that `source` hides. `hidden` is their number and their total length.
    pub fn step_visible(
        &mut self,
        index: &Index,
        source: &dyn Source,
        hidden: (u64, u64),
        budget: usize,
    ) -> bool {
        if hidden.0 == 0 && self.counting.is_none() {
            return self.step(index, budget);
        }
        self.statistics.documents = index.len() as u64 - hidden.0;
        self.statistics.total_length = index.text.total_length - hidden.1;
        let budget = &mut budget.max(1);
        while self.statistics.lookups.len() < self.query.lookups.len() {
            if *budget == 0 {
                return false;
            }
            let is_complete = match self.counting.take() {
                Some(counting) => self.count_term(counting, index, source, budget),
                None => self.find_term(index, budget),
            };
            if is_complete {
                self.statistics
                    .lookups
                    .push(self.paused.take().unwrap_or_default().0);
            }
            spend(budget, LOOKUP_COST);
        }
        true
    }

    /// Looks for the next term of the current lookup. True if there is none.
    fn find_term(&mut self, index: &Index, budget: &mut usize) -> bool {
        let lookup = &self.query.lookups[self.statistics.lookups.len()];
        let dictionary = index.dictionary(lookup.tag_field);
        let Some(dictionary) = dictionary.filter(|_| !lookup.is_negated_pattern()) else {
            return true;
        };
        if lookup.pattern == Pattern::Exact {
            self.counting = Some((lookup.text.to_vec(), VisibleCount::default()));
            return false;
        }
        let (_, start) = self.paused.get_or_insert_default();
        let mut matcher = self.query.matcher(lookup);
        let next = dictionary.expand(&mut matcher, start, budget, &mut |term, _| {
            self.counting = Some((term.to_vec(), VisibleCount::default()));
            ControlFlow::Break(())
        });
        let after_term = self
            .counting
            .as_ref()
            .map(|(term, _)| [term, &[0][..]].concat());
        after_term.or(next).map(|next| *start = next).is_none()
    }

    /// Continues to count the documents of a term. True if that completes the lookup.
    fn count_term(
        &mut self,
        (term, mut count): (Vec<u8>, VisibleCount),
        index: &Index,
        source: &dyn Source,
        budget: &mut usize,
    ) -> bool {
        let lookup = &self.query.lookups[self.statistics.lookups.len()];
        let (counts, _) = self.paused.get_or_insert_default();
        match count.step(
            index,
            lookup.tag_field,
            &term,
            FieldMask::MAX,
            source,
            budget,
        ) {
            None => self.counting = Some((term, count)),
            Some(documents) if lookup.pattern == Pattern::Exact => {
                counts.documents = documents;
                return true;
            }
            Some(0) => {}
            Some(documents) => {
                self.bytes += EXPANSION_BYTES + term.len();
                counts.expansions.insert(term, documents);
            }
        }
        counts.expansions.len() > self.query.max_expansions
    }

    /// The estimated size of the expansions so far.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The result.
    pub fn finish(mut self) -> Statistics {
        self.statistics
            .lookups
            .resize_with(self.query.lookups.len(), Counts::default);
        self.statistics
    }
}

impl Part for Statistics {
    fn summary(parts: &[&Self]) -> Option<Self> {
        let mut sum = Statistics::default();
        parts.iter().for_each(|part| sum.merge((*part).clone()));
        Some(sum)
    }
}
