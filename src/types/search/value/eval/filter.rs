//! Finds the documents of a window that match a plan.

use super::READ_COST;
use super::plan::{Context, Operator, Plan, Term};
use super::window::{Bitmap, Window};
use crate::DocId;
use crate::index::column::CHUNK;
use crate::index::numeric::{NumericIndex, decode};
use crate::index::text::FieldMask;
use crate::text::LiteralPhrase;
use slotwise_foundation::base::geo::Point;
use slotwise_foundation::base::simd::{equal_mask, vectorized};

/// The cost of a few operations on bitmaps.
const CLAUSE_COST: usize = 150;
/// Reading this many postings in sequence costs as much as finding one by binary search.
const SEARCH_RATIO: usize = 24;
/// Terms are dense if more than one in this many documents has them.
const DENSE_DIVISOR: usize = 16;

impl Plan<'_> {
    /// A lower bound of the first match from `id` on. Later calls and windows must not start before `id`.
    pub fn skip_to(&mut self, id: DocId) -> DocId {
        let children = self.children.iter_mut().map(|child| child.skip_to(id));
        let next = match &mut self.operator {
            Operator::Words(terms) | Operator::Tags(terms, _) => {
                terms.iter_mut().map(|term| term.reader.seek(id)).min()
            }
            Operator::Ids(ids) => ids_from(ids, id).first().copied(),
            Operator::Vector(neighbors) => {
                neighbors.from(id).first().map(|neighbor| neighbor.document)
            }
            Operator::And { .. } | Operator::Geo(..) => children.max(),
            Operator::Or => children.min(),
            _ => Some(id),
        };
        next.unwrap_or(DocId::MAX)
    }

    /// Sets `self.matches` to the candidates that match.
    pub fn filter(&mut self, context: &Context<'_>, window: &mut Window, candidates: &Bitmap) {
        window.cost += CLAUSE_COST;
        if candidates.is_empty() {
            return self.clear_matches();
        }
        self.matches.0.fill(0);
        self.evaluated = true;
        if let Operator::And { order, .. } = &self.operator {
            self.matches.0 = candidates.0;
            for &child in order {
                self.children[child].filter(context, window, &self.matches);
                self.matches.0 = self.children[child].matches.0;
            }
        } else {
            for child in &mut self.children {
                child.filter(context, window, candidates);
                self.matches.combine(&child.matches, |a, b| a | b);
            }
        }
        self.operator
            .apply(context, window, candidates, &mut self.matches);
        self.matches.combine(candidates, |a, b| a & b);
        if let Some(literal) = self.literal {
            window.retain(&mut self.matches, &mut |id| {
                has_phrase(context, id, literal)
            });
        }
    }

    /// Removes the previous window's matches from this clause and from all clauses below it.
    fn clear_matches(&mut self) {
        if self.evaluated {
            self.evaluated = false;
            self.matches.0.fill(0);
            self.children.iter_mut().for_each(Plan::clear_matches);
        }
    }
}

impl Operator<'_> {
    /// Turns the combined matches of the children into those of this clause. The result may exceed the candidates.
    fn apply(
        &mut self,
        context: &Context<'_>,
        window: &mut Window,
        candidates: &Bitmap,
        matches: &mut Bitmap,
    ) {
        match self {
            Operator::Or
            | Operator::And {
                positions: None, ..
            } => {}
            Operator::And {
                positions: Some(positions),
                ..
            } => positions.retain(context, window, matches),
            Operator::All | Operator::Optional => matches.0 = candidates.0,
            Operator::Not => matches.combine(candidates, |excluded, _| !excluded),
            Operator::Words(terms) | Operator::Tags(terms, _) => {
                match_terms(terms, context, window, candidates, matches)
            }
            Operator::Ids(ids) => {
                ids_from(ids, window.start)
                    .iter()
                    .take_while(|&&id| id < window.end)
                    .for_each(|&id| matches.insert_if(id, true));
            }
            Operator::Ranges(numbers, ranges) => {
                ranges
                    .iter()
                    .for_each(|&range| match_range(numbers, range, window, candidates, matches));
            }
            Operator::Geo(numbers, probe) => window.retain(matches, &mut |id| {
                let mut points = numbers
                    .codes
                    .iter(id)
                    .map(|code| Point::of_score(decode(code)));
                (
                    points.any(|point| probe.distance_inside(point).is_some()),
                    80 * (1 + numbers.codes.rest.get(id).len()),
                )
            }),
            Operator::Shape(shapes, relation, shape) => {
                matches.0 = candidates.0;
                window.retain(matches, &mut |id| {
                    shapes
                        .get(id)
                        .as_ref()
                        .map_or((false, 5), |own| own.relates(*relation, shape))
                });
            }
            Operator::Vector(neighbors) => {
                for neighbor in neighbors
                    .from(window.start)
                    .iter()
                    .take_while(|neighbor| neighbor.document < window.end)
                {
                    matches.insert_if(
                        neighbor.document,
                        neighbors.current_distance(context, neighbor).is_some(),
                    );
                    window.cost += 10;
                }
            }
        }
    }
}

/// Whether a document's text has the phrase, and the cost of reading it.
fn has_phrase(context: &Context<'_>, id: DocId, phrase: &LiteralPhrase) -> (bool, usize) {
    let Context {
        index,
        position_work,
        ..
    } = *context;
    if position_work.is_exceeded() {
        return (false, READ_COST);
    }
    let mut is_found = false;
    let mut cost = 0;
    let key = index.documents.keys.name(id);
    context.source.with_document(key, &mut |document| {
        (is_found, cost) = phrase.is_in(document, index.schema());
    });
    position_work.charge_pass(cost);
    (is_found, READ_COST + cost)
}

fn ids_from(ids: &[DocId], start: DocId) -> &[DocId] {
    &ids[ids.partition_point(|&id| id < start)..]
}

impl Term<'_> {
    /// Visits the IDs and payloads of the window's postings: at least those in `wanted`, which has `count` documents.
    #[inline(always)]
    pub fn each_posting(
        &self,
        window: &mut Window,
        wanted: &Bitmap,
        count: usize,
        mut visit: impl FnMut(DocId, u16),
    ) {
        let high = window.base & !0xffff;
        window.cost += 5;
        for run in self.reader.runs(window.end) {
            let search_cost = (count + 3) * SEARCH_RATIO;
            window.cost += 100 + 4 * run.len().min(search_cost);
            if run.len() <= search_cost {
                for entry in run {
                    visit(high | DocId::from(entry.low), entry.payload);
                }
                continue;
            }
            let covered = run[0].low..=run[run.len() - 1].low;
            for id in wanted
                .ids(window.base)
                .filter(|&id| covered.contains(&(id as u16)))
            {
                if let Ok(at) = run.binary_search_by_key(&(id as u16), |entry| entry.low) {
                    visit(id, run[at].payload);
                }
            }
        }
    }
}

fn match_terms(
    terms: &mut [Term<'_>],
    context: &Context<'_>,
    window: &mut Window,
    candidates: &Bitmap,
    matches: &mut Bitmap,
) {
    let (text, count) = (&context.index.text, candidates.len());
    let postings: usize = terms.iter().map(|term| term.postings.len()).sum();
    if postings > context.index.len() / DENSE_DIVISOR
        && count > CHUNK / DENSE_DIVISOR
        && terms.iter().all(|term| term.fields == FieldMask::MAX)
    {
        return match_dense_terms(terms, window, (candidates, count), matches);
    }
    for term in terms {
        term.reader.seek(window.start);
        if term.fields == FieldMask::MAX {
            term.each_posting(window, candidates, count, |id, _| {
                matches.insert_if(id, true)
            });
        } else {
            term.each_posting(window, candidates, count, |id, payload| {
                matches.insert_if(
                    id,
                    text.usage(term.id, id, payload).fields & term.fields != 0,
                );
            });
        }
    }
}

/// Stores a byte for each posting and then packs the bytes, which is faster than setting many single bits.
#[inline(never)]
fn match_dense_terms(
    terms: &mut [Term<'_>],
    window: &mut Window,
    (candidates, count): (&Bitmap, usize),
    matches: &mut Bitmap,
) {
    let mut found = [0; CHUNK];
    for term in terms {
        term.reader.seek(window.start);
        term.each_posting(window, candidates, count, |id, _| {
            found[id as usize % CHUNK] = 1
        });
    }
    for (word, [low, high]) in matches.0.iter_mut().zip(found.as_chunks().0.as_chunks().0) {
        *word |= u64::from(equal_mask(low, 1)) | u64::from(equal_mask(high, 1)) << 32;
    }
}

fn match_range(
    numbers: &NumericIndex,
    (min, max): (u64, u64),
    window: &mut Window,
    candidates: &Bitmap,
    matches: &mut Bitmap,
) {
    let Some(width) = max.checked_sub(min) else {
        return;
    };
    let is_inside = move |code: &u64| code.wrapping_sub(min) <= width;
    let groups = numbers
        .codes
        .first
        .chunk(window.base)
        .chunks(64)
        .zip(&candidates.0)
        .zip(&mut matches.0);
    window.cost += vectorized(
        #[inline(always)]
        move || {
            let mut cost = 0;
            for ((codes, &wanted), word) in groups {
                if wanted != 0 {
                    let mut inside = 0;
                    for (bit, code) in codes.iter().enumerate() {
                        inside |= u64::from(is_inside(code)) << bit;
                    }
                    *word |= inside;
                    cost += 50;
                }
            }
            cost
        },
    );
    let rest = numbers.codes.rest.chunk(window.base);
    if !rest.is_empty() {
        for id in candidates.ids(window.base) {
            let codes = rest.get(id as usize % CHUNK).map_or(&[][..], |codes| codes);
            matches.insert_if(id, codes.iter().any(is_inside));
            window.cost += 10 + codes.len();
        }
    }
}
