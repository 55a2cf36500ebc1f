//! Tests single documents against a query, as they are now.
//!
//! A scan expands its patterns and runs its vector searches once, so it knows nothing of the terms and vectors that are written
//! later, nor of the terms beyond the limit of a pattern. A *recheck* takes the terms and vectors from the tested documents
//! instead. Scans use it for negations (`exclusions.rs`), and cursors for documents that have changed.

use super::neighbors::Neighbors;
use super::plan::{Context, Planner};
use super::proximity::PositionWork;
use super::window::{Bitmap, Window};
use super::{LOOKUP_COST, READ_COST, Statistics};
use crate::index::column::CHUNK;
use crate::text::{Matcher, Pattern, Verdict};
use crate::{DocId, Error, Index, Query, Source};

impl Query {
    /// Whether a document of this index matches. A KNN clause is not tested, because its result depends on the other documents.
    pub fn matches(&self, index: &Index, source: &dyn Source, id: DocId) -> Result<bool, Error> {
        let context = Context {
            index,
            source,
            query: self,
            statistics: &Statistics::default(),
            neighbors: &[],
            position_work: &PositionWork::default(),
        };
        let mut window = Window {
            base: id - id % CHUNK as DocId,
            start: id,
            end: id + 1,
            cost: 0,
            allowance: usize::MAX,
        };
        let mut documents = Bitmap::EMPTY;
        documents.insert_if(id, true);
        retain_matches(&context, &mut window, &mut documents);
        context.position_work.check()?;
        Ok(documents.contains(id))
    }
}

/// Removes the documents that do not match. Like [`Window::retain`], it may end the window early. The work counts toward the
/// limit of [`PositionWork`], which the caller must check.
pub fn retain_matches(context: &Context<'_>, window: &mut Window, documents: &mut Bitmap) {
    let query = context.query;
    let range_count = query.vectors.len() - usize::from(query.knn().is_some());
    let mut expansion = Expansion::new(query);
    context.position_work.begin_window();
    window.retain(documents, &mut |id| {
        let cost = expansion.add_document(context, id);
        (true, cost + LOOKUP_COST + READ_COST * range_count)
    });
    let neighbors: Vec<_> = (0..range_count)
        .map(|clause| Neighbors::unmeasured(clause, documents.ids(window.base)))
        .collect();
    let context = Context {
        statistics: &expansion.statistics,
        neighbors: &neighbors,
        ..*context
    };
    let mut planner = Planner::new(context);
    let mut plan = planner.root();
    window.cost += planner.cost;
    context.position_work.begin_window();
    plan.filter(&context, window, documents);
    *documents = *plan.matches;
}

/// Expands the patterns of a query to the terms of some documents, without a limit.
struct Expansion<'a> {
    /// Each pattern with its position among the query's lookups.
    matchers: Vec<(usize, Matcher<'a>)>,
    statistics: Statistics,
}

impl<'a> Expansion<'a> {
    fn new(query: &'a Query) -> Self {
        let lookups = query.lookups.iter().enumerate();
        let patterns = lookups.filter(|(_, lookup)| lookup.pattern != Pattern::Exact);
        Expansion {
            matchers: patterns
                .map(|(number, lookup)| (number, query.matcher(lookup)))
                .collect(),
            statistics: Statistics::default(),
        }
    }

    /// Adds the matching terms of one document, and returns the cost.
    fn add_document(&mut self, context: &Context<'_>, id: DocId) -> usize {
        let mut terms_by_field = hashbrown::HashMap::new();
        let mut total_cost = 0;
        for (number, matcher) in &mut self.matchers {
            if context.position_work.is_exceeded() {
                break;
            }
            let tag_field = context.query.lookups[*number].tag_field;
            let terms = terms_by_field
                .entry(tag_field)
                .or_insert_with(|| context.index.terms_of(id, tag_field));
            let mut cost = 0;
            for term in terms {
                cost += matcher.cost(term);
                if matcher.test(term) == Verdict::Match {
                    self.statistics.add_expansion(*number, term);
                }
            }
            context.position_work.charge_pass(cost);
            total_cost += cost;
        }
        total_cost
    }
}
