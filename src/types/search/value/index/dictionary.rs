//! The terms of all TEXT fields, or the tags of one TAG field, with their posting lists.
//!
//! Between updates, every term has at least one document.

use std::ops::ControlFlow;

use super::interner::{Interner, Name};
use super::postings::Postings;
use super::sorted::Sorted;
use crate::DocId;
use crate::text::{Matcher, Verdict};
use slotwise_foundation::base::relocate::{Cursor, Relocator};

pub type TermId = u32;

/// How many terms ahead a scan prefetches.
const PREFETCH_DISTANCE: usize = 8;
/// The estimated nanoseconds to refuse a term by its head, and to seek the next candidate.
const SEEK_COST: usize = 150;

/// A word's stem in the index's language. Stemming would otherwise be most of the cost of indexing.
#[derive(Clone, Copy, Default)]
pub enum CachedStem {
    #[default]
    Unknown,
    None,
    /// The stem is the word's first `kept` bytes, followed by `last`.
    Some {
        kept: u8,
        last: u8,
    },
}

#[derive(Clone, Default)]
struct Term {
    postings: Postings,
    stem: CachedStem,
}

/// A term in the sorted order.
#[derive(Clone, Copy, Default)]
#[repr(C, packed(4))]
struct Entry {
    /// Its first eight bytes, padded with zeros. They decide most comparisons, and most tests of a fuzzy word, without the
    /// cache misses of reading the term.
    head: u64,
    term: TermId,
}

#[derive(Default)]
pub struct Dictionary {
    terms: Interner<Term>,
    order: Sorted<Entry>,
    records: usize,
    postings_bytes: usize,
}

#[inline]
fn head(text: &[u8]) -> u64 {
    let shifted = |(byte, position): (&u8, u32)| u64::from(*byte) << (56 - 8 * position);
    text.iter().zip(0..8).map(shifted).sum()
}

/// The number of a head's bytes before its first zero. Those are certainly a prefix of the term.
#[inline]
fn known_length(head: u64) -> usize {
    let bytes = head.to_be_bytes();
    bytes.iter().take_while(|byte| **byte != 0).count()
}

fn is_before<'a>(terms: &'a Interner<Term>, text: &'a [u8]) -> impl Fn(&Entry) -> bool {
    let wanted = head(text);
    move |&Entry { head, term }| head < wanted || head == wanted && terms.name(term) < text
}

impl Dictionary {
    pub fn len(&self) -> usize {
        self.terms.len()
    }

    /// The total length of the posting lists.
    pub fn records(&self) -> usize {
        self.records
    }

    pub fn find(&self, text: &[u8]) -> Option<TermId> {
        self.terms.find(text)
    }

    pub fn text(&self, term: TermId) -> &[u8] {
        self.terms.name(term)
    }

    pub fn postings(&self, term: TermId) -> &Postings {
        &self.terms.value(term).postings
    }

    pub fn documents(&self, text: &[u8]) -> u64 {
        self.find(text)
            .map_or(0, |term| self.postings(term).len() as u64)
    }

    pub fn cached_stem(&mut self, term: TermId) -> &mut CachedStem {
        &mut self.terms.value_mut(term).stem
    }

    pub fn prefetch_terms(&self, texts: &[Name]) {
        self.terms.prefetch_names(texts);
    }

    /// Sets a document's payload for a few terms, or removes it from those without one.
    pub fn apply(&mut self, id: DocId, changes: &[(TermId, Option<u16>)]) {
        let terms = || changes.iter().map(|&(term, _)| term);
        terms().for_each(|term| self.terms.prefetch(term));
        terms().for_each(|term| self.postings(term).prefetch_last_block());
        terms().for_each(|term| self.postings(term).prefetch_entries(id));
        for &(term, payload) in changes {
            match payload {
                Some(payload) => self.set(term, id, payload),
                None => self.remove(term, id),
            }
        }
    }

    /// Finds or adds a term. The caller must then add a document to it.
    pub fn intern(&mut self, text: &[u8]) -> TermId {
        self.find(text).unwrap_or_else(|| {
            let term = self.terms.insert(text);
            let entry = Entry {
                head: head(text),
                term,
            };
            self.order.insert(entry, is_before(&self.terms, text));
            term
        })
    }

    pub fn set(&mut self, term: TermId, id: DocId, payload: u16) {
        self.records += usize::from(self.terms.value_mut(term).postings.set(
            id,
            payload,
            &mut self.postings_bytes,
        ));
    }

    /// Removes a document from a term, and the term with its last document.
    pub fn remove(&mut self, term: TermId, id: DocId) {
        let postings = &mut self.terms.value_mut(term).postings;
        assert!(
            postings.remove(id, &mut self.postings_bytes),
            "the document has the term"
        );
        self.records -= 1;
        if postings.len() == 0 {
            assert_eq!(
                self.order
                    .remove(is_before(&self.terms, self.terms.name(term)))
                    .term,
                term
            );
            self.terms.remove(term);
        }
    }

    /// All terms, in byte order.
    pub fn iter(&self) -> impl Iterator<Item = TermId> {
        self.order.iter().map(|entry| entry.term)
    }

    /// Visits the matching terms from `start` on, in byte order, with their document counts. If the budget runs out, returns
    /// the `start` of the next call.
    pub fn expand(
        &self,
        matcher: &mut Matcher<'_>,
        start: &[u8],
        budget: &mut usize,
        visit: &mut dyn FnMut(&[u8], u64) -> ControlFlow<()>,
    ) -> Option<Vec<u8>> {
        let prefix = matcher.prefix();
        let mut reader = self.order.reader(is_before(&self.terms, start.max(prefix)));
        let mut candidate = Vec::new();
        loop {
            let Entry { head, term } = *reader.next()?;
            if *budget == 0 {
                return Some(self.text(term).to_vec());
            }
            if !matcher.skips_terms()
                && let Some(ahead) = reader.ahead(PREFETCH_DISTANCE)
            {
                self.terms.prefetch(ahead.term);
            }
            let verdict = if matcher.skips_terms()
                && matcher.refuses_prefix(&head.to_be_bytes()[..known_length(head)])
            {
                *budget = budget.saturating_sub(SEEK_COST);
                Verdict::Skip
            } else {
                let text = self.text(term);
                if !prefix.is_empty() && !text.starts_with(prefix) {
                    return None;
                }
                *budget = budget.saturating_sub(matcher.cost(text));
                matcher.test(text)
            };
            match verdict {
                Verdict::Match => {
                    visit(self.text(term), self.postings(term).len() as u64).continue_value()?
                }
                Verdict::Mismatch => {}
                Verdict::Skip if matcher.next_candidate(&mut candidate) => {
                    reader.seek(is_before(&self.terms, &candidate))
                }
                Verdict::Skip => return None,
            }
        }
    }

    pub fn heap_bytes(&self) -> usize {
        self.terms.heap_bytes() + self.order.heap_bytes() + self.postings_bytes
    }

    pub fn free_some(&mut self, budget: &mut usize) -> bool {
        self.order.free_some(budget) && self.terms.free_some(budget)
    }

    /// Offers the block at `cursor` (a term and a block number) and advances it. Returns false after the last term.
    pub fn relocate_next(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        if cursor.item >= self.terms.id_limit() as usize {
            return false;
        }
        let block = cursor.position.take().unwrap_or(0);
        let term = cursor.item as TermId;
        if self.postings(term).len() > 0
            && self
                .terms
                .value_mut(term)
                .postings
                .relocate_block(block as usize, relocator)
        {
            cursor.position = Some(block + 1);
        } else {
            cursor.item += 1;
        }
        true
    }

    pub fn check(&self) {
        assert!(
            self.iter()
                .is_sorted_by(|&a, &b| self.text(a) < self.text(b))
        );
        assert_eq!(self.iter().count(), self.len());
        assert!(self.iter().all(|term| self.documents(self.text(term)) > 0));
        assert_eq!(
            self.iter()
                .map(|term| self.postings(term).len())
                .sum::<usize>(),
            self.records
        );
        assert_eq!(
            self.iter()
                .map(|term| self.postings(term).check())
                .sum::<usize>(),
            self.postings_bytes
        );
    }
}
