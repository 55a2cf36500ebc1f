//! The query language. A parsed query is immutable, refers to fields by position, and is shared by all shards.
//!
//! - `options.rs`: the arguments beside the query string
//! - `input.rs`: tokens
//! - `parser.rs`: operators
//! - `words.rs`, `predicates.rs`, `attributes.rs`: the kinds of clauses
//! - `stop_words.rs`: when a stop word is left out, and what it matches otherwise
//! - `expand.rs`: stems, sounds and synonyms
//! - `explain.rs`: FT.EXPLAIN

mod attributes;
mod expand;
mod explain;
mod input;
mod options;
mod parser;
mod predicates;
mod stop_words;
mod words;

use std::ops::Range;
use std::sync::Arc;

use super::index::text::FieldMask;
use super::shape::{Relation, Shape};
use super::text::{LiteralPhrase, Matcher, MinLengths, Pattern, StopWords};
use super::{Error, Index, Language, Schema};
pub use options::{Filter, QueryOptions, Scorer, TagScoring};
use slotwise_foundation::base::geo;
use slotwise_vector::{Target, VectorQuery};

/// The longest query string, and the most bytes that its parameters may add outside vectors.
const QUERY_BYTES_MAX: usize = 4 << 20;
/// The deepest nesting of parentheses and operators.
const DEPTH_MAX: usize = 256;
/// The most words, conditions and groups. A list of tags is one clause.
const CLAUSES_MAX: usize = 16_384;
/// The most tags and words, including stems and synonyms.
const TERMS_MAX: usize = 100_000;
/// The most words in phrases or under SLOP or INORDER. A word counts once for each such group around it.
const POSITIONAL_WORDS_MAX: usize = 4096;
/// The most prefix, suffix, wildcard and fuzzy terms.
const PATTERNS_MAX: usize = 512;
/// The longest wildcard or fuzzy term.
const PATTERN_BYTES_MAX: usize = 1024;
/// The most KNN and VECTOR_RANGE clauses.
const VECTOR_CLAUSES_MAX: usize = 64;

/// A parsed query.
#[derive(Debug)]
pub struct Query {
    pub(super) schema: Arc<Schema>,
    /// With KNN, this is the filter.
    pub(super) root: Node,
    pub(super) lookups: Vec<Lookup>,
    /// A KNN clause comes last.
    pub(super) vectors: Vec<VectorClause>,
    distance_names: Vec<Vec<u8>>,
    pub(super) language: Language,
    pub(super) scorer: Scorer,
    pub(super) payload: Option<Vec<u8>>,
    pub(super) max_expansions: usize,
    pub(super) tanh_factor: f64,
    pub(super) min_lengths: MinLengths,
    pub(super) value_distance: u32,
    pub(super) scores_tags: bool,
    /// The query is `*`, which BM25STD scores like a word that every document has once.
    pub(super) scores_lengths: bool,
    pub(super) is_profiled: bool,
    /// Whether the scores of tags, and those of clauses without terms, need the statistics of all shards.
    surveys_tags: bool,
    surveys_lengths: bool,
}

/// A query's KNN clause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Knn {
    /// The number of neighbors.
    pub k: usize,
    /// The position of its distance in [`Query::distance_names`].
    pub distance: usize,
}

#[derive(Debug)]
pub(super) struct Node {
    pub kind: Kind,
    pub children: Vec<Node>,
    pub weight: f64,
    /// If the clause has stop words, the text of its matches must also contain this.
    pub literal: Option<Box<LiteralPhrase>>,
    /// The attribute `$phonetic`.
    phonetic: Option<bool>,
    /// The fields of the enclosing `@field:`.
    scope: FieldMask,
    /// For FT.EXPLAIN: whether it is a single word in quotation marks.
    is_quoted: bool,
    /// Whether it has only [fillers](stop_words), and may be left out beside other clauses.
    is_filler: bool,
}

#[derive(Debug)]
pub(super) enum Kind {
    Nothing,
    All,
    /// A word of the query, which matches any of `lookups`.
    Word {
        word: Box<Lookup>,
        verbatim: bool,
        lookups: Range<usize>,
    },
    Tags {
        field: usize,
        lookups: Range<usize>,
    },
    Numeric {
        field: usize,
        min: Bound,
        max: Bound,
    },
    Geo {
        field: usize,
        area: geo::Shape<'static>,
    },
    Shape {
        field: usize,
        relation: Relation,
        shape: Box<Shape>,
    },
    Missing(usize),
    Keys(Vec<Vec<u8>>),
    /// A position in `Query::vectors`.
    Vector(usize),
    And(Proximity),
    Or,
    Not,
    Optional,
}

/// Constrains the positions of the words in an intersection.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Proximity {
    /// The most other words between them.
    pub slop: Option<u32>,
    pub in_order: Option<bool>,
}

impl Proximity {
    pub const PHRASE: Proximity = Proximity {
        slop: Some(0),
        in_order: Some(true),
    };

    pub fn is_constrained(self) -> bool {
        self.slop.is_some() || self.in_order == Some(true)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Bound {
    pub value: f64,
    pub exclusive: bool,
}

/// A term or pattern to look up in a dictionary.
#[derive(Clone, Debug)]
pub(super) struct Lookup {
    /// `None` for the dictionary of the TEXT fields.
    pub tag_field: Option<usize>,
    pub fields: FieldMask,
    pub pattern: Pattern,
    pub text: Vec<u8>,
    /// Whether it excludes documents.
    pub is_negated: bool,
}

impl Lookup {
    /// A negated pattern must not miss a term, so each shard expands it for itself (`eval/exclusions.rs`).
    pub fn is_negated_pattern(&self) -> bool {
        self.is_negated && self.pattern != Pattern::Exact
    }
}

#[derive(Debug)]
pub(super) struct VectorClause {
    pub field: usize,
    pub blob: Vec<u8>,
    pub search: VectorQuery,
    /// The name under which results carry the distance.
    pub alias: Option<Vec<u8>>,
    /// Whether it excludes documents.
    pub is_negated: bool,
    parameter: Vec<u8>,
}

impl Node {
    fn new(kind: Kind, children: Vec<Node>) -> Node {
        Node {
            kind,
            is_filler: !children.is_empty() && children.iter().all(|child| child.is_filler),
            children,
            weight: 1.0,
            literal: None,
            phonetic: None,
            scope: FieldMask::MAX,
            is_quoted: false,
        }
    }

    fn leaf(kind: Kind) -> Node {
        Node::new(kind, Vec::new())
    }

    /// Applies an operator to two or more nodes. A single node stands for itself, and no node matches nothing.
    fn group(kind: Kind, mut children: Vec<Node>) -> Node {
        if children.len() < 2 {
            children.pop().unwrap_or(Node::leaf(Kind::Nothing))
        } else {
            Node::new(kind, children)
        }
    }

    /// Whether it has no words, weights or optional clauses. If it `ranks_unions`, all its matches must also have the same tags.
    fn is_filter(&self, all: &[Lookup], ranks_unions: bool) -> bool {
        match &self.kind {
            _ if self.weight != 1.0 => false,
            Kind::Word { .. } | Kind::Optional => false,
            Kind::Or if ranks_unions => false,
            Kind::Tags { lookups, .. } if ranks_unions => {
                matches!(&all[lookups.clone()], [tag] if tag.pattern == Pattern::Exact)
            }
            Kind::And(_) | Kind::Or => self
                .children
                .iter()
                .all(|child| child.is_filter(all, ranks_unions)),
            _ => true,
        }
    }

    /// Whether it is an intersection without attributes or fields of its own.
    fn is_plain_intersection(&self) -> bool {
        matches!(self.kind, Kind::And(proximity) if proximity == Proximity::default())
            && self.weight == 1.0
            && self.phonetic.is_none()
            && self.scope == FieldMask::MAX
    }

    /// Makes it a condition on these fields, which no enclosing clause may leave out.
    fn restrict(&mut self, fields: FieldMask) {
        self.scope &= fields;
        self.is_filler = false;
        self.children
            .iter_mut()
            .for_each(|child| child.restrict(fields));
    }

    /// Visits the tree in preorder, skipping the children of nodes for which `visit` returns false.
    pub fn walk<'a>(&'a self, visit: &mut dyn FnMut(&'a Node) -> bool) {
        if visit(self) {
            self.children.iter().for_each(|child| child.walk(visit));
        }
    }
}

impl Query {
    /// Parses a query string.
    pub fn parse(
        schema: &Arc<Schema>,
        text: &[u8],
        options: &QueryOptions,
    ) -> Result<Query, Error> {
        check_limit(text.len(), QUERY_BYTES_MAX, "bytes")?;
        StopWords::with(schema, |stop_words| {
            let mut parser = parser::Parser::new(schema, text, options, stop_words);
            let root = parser.query()?;
            let has_text = schema.fields.iter().any(|it| it.is_text());
            let ranks_unions = has_text || !options.scorer.is_standard_bm25();
            let is_filter = |ranks_unions| {
                schema.score_field.is_none() && root.is_filter(&parser.lookups, ranks_unions)
            };
            // As in Redis, BM25STD does not rank a plain union of tags if the index has no TEXT field.
            let is_unranked = !ranks_unions && is_filter(false);
            let scores_lengths = has_text
                && matches!(root.kind, Kind::All)
                && parser.vectors.is_empty()
                && !options.is_for_version_0_3;
            let (scores_tags, surveys_filters) = match options.tag_scoring {
                TagScoring::Never => (false, scores_lengths),
                TagScoring::OrderOnly if is_filter(ranks_unions) => {
                    (!is_unranked && !options.is_for_version_0_3, false)
                }
                TagScoring::OrderOnly | TagScoring::Always => {
                    (!is_unranked || is_filter(true), true)
                }
            };
            Ok(Query {
                schema: schema.clone(),
                root,
                distance_names: parser.distance_names()?,
                language: parser.language(),
                lookups: parser.lookups,
                vectors: parser.vectors,
                scorer: options.scorer,
                payload: options.payload.clone(),
                max_expansions: options.max_expansions,
                tanh_factor: options.tanh_factor,
                min_lengths: options.min_lengths,
                value_distance: options.value_distance,
                scores_tags,
                scores_lengths,
                is_profiled: options.is_profiled,
                surveys_tags: surveys_filters,
                surveys_lengths: surveys_filters && scores_lengths
                    || options.scorer == Scorer::Bm25 && !options.is_for_version_0_3,
            })
        })
    }

    /// The names of the vector distances that each result carries.
    pub fn distance_names(&self) -> &[Vec<u8>] {
        &self.distance_names
    }

    /// The KNN clause.
    pub fn knn(&self) -> Option<Knn> {
        match self.vectors.last()?.search.target {
            Target::Nearest(k) => Some(Knn {
                k,
                distance: self.distance_names.len() - 1,
            }),
            Target::Within(_) => None,
        }
    }

    /// The folded words in order with their fields, without patterns and stop words.
    pub fn terms(&self) -> Vec<(Vec<u8>, FieldMask)> {
        let mut terms = Vec::new();
        self.root.walk(&mut |node| {
            if let Kind::Word { word, .. } = &node.kind
                && word.pattern == Pattern::Exact
            {
                terms.push((word.text.clone(), word.fields));
            }
            true
        });
        terms
    }

    /// The matcher for a lookup. As in Redis, a pattern also matches stems, unless a suffix trie would serve it.
    pub(super) fn matcher<'a>(&self, lookup: &'a Lookup) -> Matcher<'a> {
        let matcher = Matcher::new(lookup.pattern, &lookup.text);
        if lookup.tag_field.is_some() {
            return matcher;
        }
        let has_trie =
            lookup.fields & text_fields(&self.schema, |_, it| it.options.suffix_trie) != 0;
        matcher.for_words(!has_trie || matches!(lookup.pattern, Pattern::Fuzzy(_)))
    }

    /// Whether the whole query is one clause that cannot match, such as a stop word.
    pub fn matches_nothing(&self) -> bool {
        matches!(self.root.kind, Kind::Nothing)
    }

    /// Whether it has a KNN clause or a vector range.
    pub fn has_vectors(&self) -> bool {
        !self.vectors.is_empty()
    }

    /// Whether an index stores the number of its matches. That holds for `*` and for a single tag.
    pub fn has_stored_total(&self) -> bool {
        !self.has_vectors() && (matches!(self.root.kind, Kind::All) || self.only_tag().is_some())
    }

    /// That number, including documents in hidden slots.
    pub(super) fn stored_total(&self, index: &Index) -> Option<u64> {
        if !self.has_stored_total() {
            return None;
        }
        match self.only_tag() {
            Some(tag) => Some(index.dictionary(tag.tag_field)?.documents(&tag.text)),
            None => Some(index.len() as u64),
        }
    }

    /// The tag, if the whole query is one tag without a pattern.
    fn only_tag(&self) -> Option<&Lookup> {
        let Kind::Tags { lookups, .. } = &self.root.kind else {
            return None;
        };
        match &self.lookups[lookups.clone()] {
            [tag] if tag.pattern == Pattern::Exact => Some(tag),
            _ => None,
        }
    }

    /// Whether evaluation needs a [`Survey`](super::Survey) of all shards.
    pub fn needs_statistics(&self, scored: bool) -> bool {
        scored && self.surveys_lengths
            || self.lookups.iter().any(|lookup| {
                lookup.pattern != Pattern::Exact
                    || scored && (self.surveys_tags || lookup.tag_field.is_none())
            })
    }
}

fn check_limit(count: usize, max: usize, what: &str) -> Result<(), Error> {
    if count > max {
        return Err(Error::limit(format!("A query is limited to {max} {what}")));
    }
    Ok(())
}

/// The mask of the TEXT fields that `select` accepts. It receives each field with its position.
pub(super) fn text_fields(
    schema: &Schema,
    select: impl Fn(usize, &super::schema::Field) -> bool,
) -> FieldMask {
    let fields = schema
        .fields
        .iter()
        .enumerate()
        .filter(|(_, field)| field.is_text());
    fields
        .enumerate()
        .fold(0, |mask, (number, (position, field))| {
            mask | FieldMask::from(select(position, field)) << number
        })
}
