//! Word positions: phrases, SLOP, INORDER, and the distance penalty of the older scorers.
//!
//! The positions of a clause are those of all words in it. Clauses without a position in a document, such as tags and absent
//! optional words, are ignored.

use std::cell::Cell;
use std::cmp::Reverse;

use super::plan::{Context, Operator, Plan, Term};
use super::window::{Bitmap, Window};
use crate::Error;
use crate::index::dictionary::TermId;
use crate::index::pair_filter::PairHash;
use crate::index::text::{FieldMask, TextIndex, each_occurrence, has_pair};
use crate::query::Proximity;
use crate::text::FIRST_WORD;
use slotwise_foundation::structures::table::prefetch_all;

/// How many documents ahead tokens are prefetched.
const PREFETCH_DISTANCE: usize = 8;
/// How many tokens of each document are prefetched. The processor finds the rest of a longer one by itself.
const PREFETCHED_TOKENS_MAX: usize = 384;

/// The estimated nanoseconds to store, sort and compare one occurrence. Reading a token takes one.
const OCCURRENCE_COST: usize = 32;
/// The limit of [`PositionWork`], and what each token of the longest document adds to it.
const WORK_MAX: usize = 64 << 20;
const WORK_PER_TOKEN_MAX: usize = 4 * OCCURRENCE_COST;
/// The cost of asking one document's filter of pairs.
const PAIR_FILTER_COST: usize = 20;
/// The capacity that a clause keeps between windows.
const KEPT_OCCURRENCES_MAX: usize = 256;

/// Limits the time and memory that all clauses spend within the documents of one window: on positions, text and terms.
///
/// Evaluation cannot yield within a document, whose cost is the product of a word's repetitions in it and in the query.
#[derive(Default)]
pub struct PositionWork {
    spent: Cell<usize>,
    longest: Cell<usize>,
    is_exceeded: Cell<bool>,
}

impl PositionWork {
    pub fn begin_window(&self) {
        self.spent.set(0);
        self.longest.set(0);
    }

    /// If so, no further work may be done.
    pub fn is_exceeded(&self) -> bool {
        self.is_exceeded.get()
    }

    /// Fails if the limit was exceeded. The results are then invalid.
    pub fn check(&self) -> Result<(), Error> {
        if self.is_exceeded() {
            return Err(Error::limit(
                "Too many word positions or terms to compare in one document; use fewer words and patterns in the query",
            ));
        }
        Ok(())
    }

    /// Counts one pass over the text or the terms of a document. Even the longest document gets four such passes.
    pub fn charge_pass(&self, cost: usize) {
        self.longest
            .set(self.longest.get().max(cost / OCCURRENCE_COST));
        self.charge(cost);
    }

    /// False if the work must not be done.
    #[inline]
    fn charge(&self, cost: usize) -> bool {
        self.spent.set(self.spent.get() + cost);
        if self.spent.get() > WORK_MAX + WORK_PER_TOKEN_MAX * self.longest.get() {
            self.is_exceeded.set(true);
        }
        !self.is_exceeded()
    }
}

pub struct Positions {
    proximity: Proximity,
    /// The first two terms of a phrase, which rule out most documents quickly.
    pair: Option<[TermId; 2]>,
    /// Each term with its clause, ordered by term.
    terms: Vec<(TermId, u32, FieldMask)>,
    /// Whether some term has this low byte, which rules out most tokens.
    low_bytes: [bool; 256],
    /// The current document's positions in ascending order, each with its clause. Only clauses that occur are numbered.
    occurrences: Vec<(u32, u32)>,
    /// Scratch space with an element for each clause.
    by_clause: Vec<u32>,
}

impl Positions {
    pub fn new(clauses: &[Plan<'_>], proximity: Proximity) -> Positions {
        let (mut terms, mut low_bytes) = (Vec::new(), [false; 256]);
        for (number, clause) in (0..).zip(clauses) {
            clause.each_word(&mut |term| {
                terms.push((term.id, number, term.fields));
                low_bytes[term.id as usize % 256] = true;
            });
        }
        terms.sort_unstable();
        let only_term = |number: usize| match &clauses.get(number)?.operator {
            Operator::Words(terms) if terms.len() == 1 && proximity == Proximity::PHRASE => {
                Some(terms[0].id)
            }
            _ => None,
        };
        Positions {
            proximity,
            pair: only_term(0).zip(only_term(1)).map(Into::into),
            terms,
            low_bytes,
            occurrences: Vec::new(),
            by_clause: vec![0; clauses.len()],
        }
    }

    /// Whether the clauses have to occur in their written order.
    pub fn is_ordered(&self) -> bool {
        self.proximity.in_order == Some(true)
    }

    /// Keeps the documents whose words are close enough.
    pub fn retain(&mut self, context: &Context<'_>, window: &mut Window, documents: &mut Bitmap) {
        let text = &context.index.text;
        let pair = self.pair.filter(|pair| {
            pair.iter()
                .all(|&term| text.dictionary.text(term) >= FIRST_WORD)
        });
        if let Some(pair) = pair {
            retain_possible_pairs(text, PairHash::of(pair), window, documents);
        }
        let all = documents.clone();
        let mut ahead = all
            .ids(window.base)
            .skip(PREFETCH_DISTANCE)
            .map(|id| text.tokens(id));
        window.retain(documents, &mut |id| {
            if let Some(tokens) = ahead.next() {
                prefetch_all(&tokens[..tokens.len().min(PREFETCHED_TOKENS_MAX)]);
            }
            let tokens = text.tokens(id);
            if pair.is_some_and(|pair| !has_pair(tokens, pair)) {
                return (false, 50 + tokens.len());
            }
            (
                self.are_close(context, tokens),
                150 + 2 * tokens.len() + (10 + self.by_clause.len()) * self.occurrences.len(),
            )
        });
        self.occurrences.clear();
        self.occurrences.shrink_to(KEPT_OCCURRENCES_MAX);
    }

    /// The number of positions in the last document.
    pub fn occurrences(&self) -> usize {
        self.occurrences.len()
    }

    /// Fills `occurrences`, zeroes `by_clause`, and returns the number of clauses that occur.
    fn read(&mut self, context: &Context<'_>, tokens: &[u32]) -> usize {
        let Positions {
            terms,
            low_bytes,
            occurrences,
            by_clause,
            ..
        } = self;
        occurrences.clear();
        by_clause.fill(0);
        let work = context.position_work;
        work.longest.set(work.longest.get().max(tokens.len()));
        if !work.charge(tokens.len()) {
            return 0;
        }
        each_occurrence(
            tokens,
            context.query.value_distance,
            |term, position, field| {
                if low_bytes[term as usize % 256] {
                    let first = terms.partition_point(|entry| entry.0 < term);
                    for &(_, clause, fields) in terms[first..]
                        .iter()
                        .take_while(|entry| entry.0 == term && work.charge(OCCURRENCE_COST))
                    {
                        if fields >> field & 1 == 1 {
                            occurrences.push((position, clause));
                            by_clause[clause as usize] = 1;
                        }
                    }
                }
            },
        );
        if work.is_exceeded() {
            occurrences.clear();
            return 0;
        }
        let count = by_clause
            .iter_mut()
            .fold(0, |count, occurs| count + std::mem::replace(occurs, count));
        occurrences
            .iter_mut()
            .for_each(|(_, clause)| *clause = by_clause[*clause as usize]);
        by_clause.fill(0);
        count as usize
    }

    fn are_close(&mut self, context: &Context<'_>, tokens: &[u32]) -> bool {
        let count = self.read(context, tokens);
        if count < 2 {
            return true;
        }
        let span = self
            .proximity
            .slop
            .unwrap_or(u32::MAX)
            .saturating_add(count as u32 - 1);
        // Positions start at 1.
        let fits = |start: u32, end: u32| start != 0 && end - start <= span;
        let latest = &mut self.by_clause[..count];
        if self.proximity.in_order != Some(true) {
            // The clause that was too far away last time most likely still is.
            let (mut distant, mut current, mut previous) = (0, 0, 0);
            return self.occurrences.iter().any(|&(position, clause)| {
                latest[clause as usize] = position;
                if position != current {
                    previous = std::mem::replace(&mut current, position);
                }
                let found = (distant..count)
                    .chain(0..distant)
                    .find(|&at| !fits(latest[at], position));
                distant = found.unwrap_or(0);
                // One word is not close to itself.
                found.is_none() && fits(previous, position)
            });
        }
        // For each clause, track the latest start of a sequence up to it. This order keeps a word from serving two clauses.
        self.occurrences
            .sort_unstable_by_key(|&(position, clause)| (position, Reverse(clause)));
        self.occurrences.iter().any(|&(position, clause)| {
            latest[clause as usize] = if clause == 0 {
                position
            } else {
                latest[clause as usize - 1]
            };
            fits(latest[count - 1], position)
        })
    }

    /// The Euclidean norm of the smallest distances between consecutive clauses, rounded down. `terms` replace those that it was
    /// created with, and each has the number of its clause.
    pub fn distance(
        &mut self,
        context: &Context<'_>,
        tokens: &[u32],
        terms: &[(&Term<'_>, u32)],
    ) -> f64 {
        self.occurrences.clear();
        let Some(&(_, last @ 1..)) = terms.last() else {
            return 0.0;
        };
        self.by_clause.resize(last as usize + 1, 0);
        self.terms.clear();
        for (term, clause) in terms {
            self.terms.push((term.id, *clause, FieldMask::MAX));
            self.low_bytes[term.id as usize % 256] = true;
        }
        self.terms.sort_unstable();
        let mut gaps = vec![u32::MAX; self.read(context, tokens).saturating_sub(1)];
        for &(position, clause) in &self.occurrences {
            let clause = clause as usize;
            self.by_clause[clause] = position;
            for other in [clause.wrapping_sub(1), clause + 1] {
                if let Some(&latest @ 1..) = self.by_clause.get(other) {
                    let gap = &mut gaps[clause.min(other)];
                    *gap = (position - latest).min(*gap);
                }
            }
        }
        gaps.iter()
            .map(|&gap| f64::from(gap).powi(2))
            .sum::<f64>()
            .sqrt()
            .floor()
    }
}

/// Removes the documents whose filters rule out a pair. The loop does not branch on a filter, so its cache misses overlap.
fn retain_possible_pairs(
    text: &TextIndex,
    pair: PairHash,
    window: &mut Window,
    documents: &mut Bitmap,
) {
    window.cost += PAIR_FILTER_COST * documents.len();
    let mut possible = Bitmap::EMPTY;
    for id in documents.ids(window.base) {
        possible.insert_if(id, text.pairs(id).may_contain(pair));
    }
    *documents = possible;
}
