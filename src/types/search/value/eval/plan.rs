//! Binds a query to one shard's posting lists and columns, for the duration of a step.

use super::neighbors::Neighbors;
use super::proximity::{PositionWork, Positions};
use super::window::{Bitmap, Window};
use super::{LOOKUP_COST, Statistics, score};
use crate::index::column::Column;
use crate::index::dictionary::{Dictionary, TermId};
use crate::index::field::Store;
use crate::index::numeric::{NumericIndex, encode};
use crate::index::postings::{Postings, Reader};
use crate::index::text::FieldMask;
use crate::query::{Kind, Lookup, Node};
use crate::shape::{Relation, Shape};
use crate::text::{Derived, LiteralPhrase, Pattern};
use crate::{DocId, Index, Query, Source};
use slotwise_foundation::base::geo::{self, Probe};

/// A range with more values than this, or with more than one for this many documents, scans its column.
const SELECTED_MAX: usize = 4096;
const DOCUMENTS_PER_SELECTED: usize = 32;

/// Everything that a step reads.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    pub index: &'a Index,
    pub source: &'a dyn Source,
    pub query: &'a Query,
    pub statistics: &'a Statistics,
    /// The results of the vector clauses that have finished.
    pub neighbors: &'a [Neighbors],
    pub position_work: &'a PositionWork,
}

impl Context<'_> {
    /// Whether a document of the window may have a score other than 1, from SCORE or SCORE_FIELD.
    pub fn has_document_scores(&self, window: &Window) -> bool {
        self.query.schema.score != 1.0 || !self.index.scores.chunk(window.base).is_empty()
    }
}

pub struct Plan<'a> {
    pub operator: Operator<'a>,
    /// In query order, so that every shard adds scores in the same order.
    pub children: Vec<Plan<'a>>,
    pub weight: f64,
    /// If present, the text of each match must also contain this.
    pub literal: Option<&'a LiteralPhrase>,
    /// The candidates of the current window that match.
    pub matches: Box<Bitmap>,
    /// Whether the current window had candidates for this clause. If not, neither it nor any clause below it has matches.
    pub evaluated: bool,
    /// An upper bound of the matches in the index.
    pub estimate: usize,
    /// The same for all shards together, if the query has statistics. Unlike `estimate`, it may affect scores.
    pub global_estimate: u64,
}

pub enum Operator<'a> {
    All,
    Words(Vec<Term<'a>>),
    /// Posting lists without frequencies. They contribute to the score only if their dictionary is given.
    Tags(Vec<Term<'a>>, Option<&'a Dictionary>),
    Ids(Vec<DocId>),
    /// A scan for codes in any of the inclusive ranges.
    Ranges(&'a NumericIndex, Vec<(u64, u64)>),
    /// Tests the matches of its child, which covers the area with geohash ranges.
    Geo(&'a NumericIndex, Box<Probe<'static>>),
    Shape(&'a Column<Option<Box<Shape>>>, Relation, &'a Shape),
    Vector(&'a Neighbors),
    /// `order` lists the most selective children first.
    And {
        order: Vec<usize>,
        positions: Option<Box<Positions>>,
    },
    Or,
    Not,
    Optional,
}

pub struct Term<'a> {
    pub id: TermId,
    pub postings: &'a Postings,
    pub reader: Reader<'a>,
    /// `FieldMask::MAX` if every field counts.
    pub fields: FieldMask,
    pub idf: f64,
    /// `$weight` on a single word, which does not apply to its stem, sound and synonyms.
    pub weight: f64,
    /// Whether it expands the same pattern as the previous term. Only the first such term that a document has is scored.
    pub is_alternative: bool,
    /// The word of the query that it stands for, or its own text if it expands a pattern.
    pub word: &'a [u8],
}

impl<'a> Term<'a> {
    fn new(id: TermId, postings: &'a Postings) -> Self {
        Term {
            id,
            postings,
            reader: postings.reader(0),
            fields: FieldMask::MAX,
            idf: 0.0,
            weight: 1.0,
            is_alternative: false,
            word: &[],
        }
    }
}

pub struct Planner<'a> {
    context: Context<'a>,
    /// The cost of planning.
    pub cost: usize,
    /// The postings and numbers that evaluating the whole index reads at most.
    pub entries: usize,
    /// The clauses that test documents one by one.
    pub slow_clauses: usize,
}

impl<'a> Planner<'a> {
    pub fn new(context: Context<'a>) -> Self {
        Planner {
            context,
            cost: 0,
            entries: 0,
            slow_clauses: 0,
        }
    }

    /// Plans the query. Once the nearest neighbors are known, only they can match.
    pub fn root(&mut self) -> Plan<'a> {
        let Context {
            query, neighbors, ..
        } = self.context;
        let mut root = self.node(&query.root);
        if query.knn().is_some()
            && matches!(root.operator, Operator::All)
            && query.scorer.is_standard_bm25()
        {
            root.weight = 0.0;
        }
        match query
            .knn()
            .and_then(|_| neighbors.get(query.vectors.len() - 1))
        {
            None => root,
            Some(nearest) => {
                let children = vec![root, self.plan(Operator::Vector(nearest), Vec::new())];
                self.plan(
                    Operator::And {
                        order: vec![1, 0],
                        positions: None,
                    },
                    children,
                )
            }
        }
    }

    fn node(&mut self, node: &'a Node) -> Plan<'a> {
        let mut children = Vec::with_capacity(node.children.len());
        for child in &node.children {
            children.push(self.node(child));
        }
        let (weight, word_weight) = match &node.kind {
            Kind::Word { word, .. } if word.pattern == Pattern::Exact && node.weight != 0.0 => {
                (1.0, node.weight)
            }
            _ => (node.weight, 1.0),
        };
        let global_estimate = self.global_estimate(&node.kind, &children);
        let operator = self
            .operator(&node.kind, word_weight, &mut children)
            .unwrap_or(Operator::Ids(Vec::new()));
        self.slow_clauses += usize::from(node.literal.is_some());
        Plan {
            weight,
            literal: node.literal.as_deref(),
            global_estimate,
            ..self.plan(operator, children)
        }
    }

    fn global_estimate(&self, kind: &Kind, children: &[Plan<'_>]) -> u64 {
        let Context {
            query, statistics, ..
        } = self.context;
        let estimates = children.iter().map(|child| child.global_estimate);
        match kind {
            Kind::Nothing => 0,
            // Each shard expands a negated pattern for itself, and this estimate must be the same on all shards.
            Kind::Word { lookups, .. } | Kind::Tags { lookups, .. }
                if query.lookups[lookups.clone()]
                    .iter()
                    .any(Lookup::is_negated_pattern) =>
            {
                statistics.documents
            }
            Kind::Word { lookups, .. } | Kind::Tags { lookups, .. } => {
                let terms = lookups.clone().flat_map(|it| statistics.terms(query, it));
                terms
                    .map(|(_, documents)| documents)
                    .fold(0, u64::saturating_add)
            }
            Kind::And(_) => estimates.min().unwrap_or(0),
            Kind::Or => estimates.fold(0, u64::saturating_add),
            _ => statistics.documents,
        }
    }

    fn plan(&mut self, operator: Operator<'a>, children: Vec<Plan<'a>>) -> Plan<'a> {
        let estimates = children.iter().map(|child| child.estimate);
        let estimate = match &operator {
            Operator::Words(terms) | Operator::Tags(terms, _) => {
                terms.iter().map(|term| term.postings.len()).sum()
            }
            Operator::Ids(ids) => ids.len(),
            Operator::Vector(neighbors) => neighbors.from(0).len(),
            Operator::And { .. } | Operator::Geo(..) => estimates.min().unwrap_or(0),
            Operator::Or => estimates.sum(),
            Operator::All | Operator::Ranges(..) => self.context.index.len(),
            // These come last in an intersection.
            Operator::Shape(..) | Operator::Not | Operator::Optional => {
                2 * self.context.index.len()
            }
        };
        self.cost += LOOKUP_COST;
        self.entries += if children.is_empty() { estimate } else { 0 };
        self.slow_clauses += usize::from(matches!(
            operator,
            Operator::Geo(..)
                | Operator::Shape(..)
                | Operator::And {
                    positions: Some(_),
                    ..
                }
        ));
        Plan {
            operator,
            children,
            weight: 1.0,
            literal: None,
            matches: Box::new(Bitmap::EMPTY),
            evaluated: false,
            estimate,
            global_estimate: u64::MAX,
        }
    }

    /// Returns `None` if nothing can match.
    fn operator(
        &mut self,
        kind: &'a Kind,
        word_weight: f64,
        children: &mut Vec<Plan<'a>>,
    ) -> Option<Operator<'a>> {
        let index = self.context.index;
        Some(match kind {
            Kind::Nothing => return None,
            Kind::All => Operator::All,
            Kind::Word { lookups, .. } => {
                Operator::Words(self.terms(lookups.clone(), word_weight)?)
            }
            Kind::Tags { field, lookups } => Operator::Tags(
                self.terms(lookups.clone(), 1.0)?,
                index
                    .dictionary(Some(*field))
                    .filter(|_| self.context.query.scores_tags),
            ),
            Kind::Missing(field) => {
                Operator::Tags(vec![Term::new(0, &index.fields.get(*field)?.missing)], None)
            }
            Kind::Numeric { field, min, max } => {
                let range = (
                    encode(min.value) + u64::from(min.exclusive),
                    encode(max.value) - u64::from(max.exclusive),
                );
                self.ranges(index.sort_numbers(*field)?, vec![range])
            }
            Kind::Geo { field, area } => self.geo(*field, area, children)?,
            Kind::Shape {
                field,
                relation,
                shape,
            } => match index.store(*field)? {
                Store::Shape { shapes, .. } => Operator::Shape(shapes, *relation, shape),
                _ => return None,
            },
            Kind::Keys(keys) => {
                let mut ids: Vec<DocId> = keys.iter().filter_map(|key| index.id(key)).collect();
                ids.sort_unstable();
                self.cost += LOOKUP_COST * keys.len();
                Operator::Ids(ids)
            }
            Kind::Vector(clause) => Operator::Vector(&self.context.neighbors[*clause]),
            Kind::And(proximity) => {
                let mut order: Vec<usize> = (0..children.len()).collect();
                order.sort_unstable_by_key(|&child| children[child].estimate);
                let constrained = proximity.is_constrained();
                Operator::And {
                    order,
                    positions: constrained.then(|| Box::new(Positions::new(children, *proximity))),
                }
            }
            Kind::Or => Operator::Or,
            Kind::Not => Operator::Not,
            Kind::Optional => Operator::Optional,
        })
    }

    fn terms(
        &mut self,
        lookups: std::ops::Range<usize>,
        first_weight: f64,
    ) -> Option<Vec<Term<'a>>> {
        let Context {
            index,
            query,
            statistics,
            ..
        } = self.context;
        let mut terms = Vec::new();
        for number in lookups.clone() {
            let lookup = &query.lookups[number];
            let dictionary = index.dictionary(lookup.tag_field)?;
            let fields = if index.text.is_covered_by(lookup.fields) {
                FieldMask::MAX
            } else {
                lookup.fields
            };
            let first = terms.len();
            for (text, documents) in statistics.terms(query, number) {
                self.cost += LOOKUP_COST;
                if let Some(id) = dictionary.find(text) {
                    let idf = score::idf(query.scorer, statistics.documents, documents);
                    terms.push(Term {
                        fields,
                        idf,
                        weight: if number == lookups.start {
                            first_weight
                        } else {
                            1.0
                        },
                        is_alternative: terms.len() > first,
                        word: match lookup.pattern {
                            Pattern::Exact => &query.lookups[lookups.start].text[..],
                            _ => text.strip_prefix(&[Derived::Stem as u8]).unwrap_or(text),
                        },
                        ..Term::new(id, dictionary.postings(id))
                    });
                }
            }
        }
        Some(terms)
    }

    fn ranges(&mut self, numbers: &'a NumericIndex, ranges: Vec<(u64, u64)>) -> Operator<'a> {
        // Many ranges must not make planning long.
        let limit = if self.cost < super::STEP_BUDGET {
            SELECTED_MAX
        } else {
            16
        };
        match numbers.select(
            &ranges,
            limit.min(self.context.index.id_limit() as usize / DOCUMENTS_PER_SELECTED),
        ) {
            Some(ids) => {
                self.cost += 15 * ids.len();
                Operator::Ids(ids)
            }
            None => Operator::Ranges(numbers, ranges),
        }
    }

    fn geo(
        &mut self,
        field: usize,
        area: &geo::Shape<'static>,
        children: &mut Vec<Plan<'a>>,
    ) -> Option<Operator<'a>> {
        let Store::Numeric(numbers) = self.context.index.store(field)? else {
            return None;
        };
        let cells = self.ranges(
            numbers,
            area.score_ranges()
                .iter()
                .map(|&(min, max)| (encode(min), encode(max)))
                .collect(),
        );
        children.push(self.plan(cells, Vec::new()));
        Some(Operator::Geo(numbers, Box::new(area.probe())))
    }
}

impl<'a> Plan<'a> {
    /// Adds the words through which a document of the current window matches, until there are `most`.
    pub fn matched_words(&self, index: &Index, id: DocId, most: usize, words: &mut Vec<&'a [u8]>) {
        if !self.matches.contains(id) {
            return;
        }
        if let Operator::Words(terms) = &self.operator {
            for term in terms {
                if words.len() < most
                    && let Some(payload) = term.postings.get(id)
                    && index.text.usage(term.id, id, payload).fields & term.fields != 0
                    && !words.contains(&term.word)
                {
                    words.push(term.word);
                }
            }
        }
        for child in &self.children {
            child.matched_words(index, id, most, words);
        }
    }

    /// Visits the text terms that are not negated.
    pub fn each_word(&self, visit: &mut dyn FnMut(&Term<'a>)) {
        match &self.operator {
            Operator::Words(terms) => terms.iter().for_each(visit),
            Operator::Not => {}
            _ => self
                .children
                .iter()
                .for_each(|child| child.each_word(visit)),
        }
    }
}
