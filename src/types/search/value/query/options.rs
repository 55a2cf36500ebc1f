//! The arguments and settings that affect how a query is parsed and scored.

use crate::Language;
use crate::text::MinLengths;
pub use slotwise_foundation::config::Scorer;

/// The options of a query. The defaults are those of Redis.
#[derive(Clone, Debug)]
pub struct QueryOptions {
    /// DIALECT. Dialects 2 to 4 have the same syntax.
    pub dialect: u8,
    /// PARAMS.
    pub params: Vec<(Vec<u8>, Vec<u8>)>,
    /// VERBATIM: no stems, synonyms or phonetic matches.
    pub verbatim: bool,
    /// NOSTOPWORDS.
    pub no_stop_words: bool,
    /// LANGUAGE. The default is the index's.
    pub language: Option<Language>,
    /// SLOP.
    pub slop: Option<u32>,
    /// INORDER.
    pub in_order: bool,
    /// INFIELDS.
    pub in_fields: Option<Vec<Vec<u8>>>,
    /// INKEYS.
    pub in_keys: Option<Vec<Vec<u8>>>,
    /// FILTER and GEOFILTER.
    pub filters: Vec<Filter>,
    /// SCORER.
    pub scorer: Scorer,
    /// PAYLOAD, for the HAMMING scorer.
    pub payload: Option<Vec<u8>>,
    /// A shorter prefix, suffix or infix matches nothing.
    pub min_prefix: usize,
    /// The most terms that one pattern matches.
    pub max_expansions: usize,
    /// The lengths from which words have stems and phonetic codes.
    pub min_lengths: MinLengths,
    /// The distance in words between the strings of a JSON array.
    pub value_distance: u32,
    /// Whether tags add to the score.
    pub tag_scoring: TagScoring,
    /// BM25STD_TANH_FACTOR.
    pub tanh_factor: f64,
    /// Whether a short fuzzy term matches an empty value. In version 0.2 it does not.
    pub fuzzy_matches_empty: bool,
    /// Nodes of version 0.3 or older take part, so the query must have the lookups and phases that it has there.
    pub is_for_version_0_3: bool,
    /// Whether evaluation counts the matches of each clause, for FT.PROFILE.
    pub is_profiled: bool,
}

impl Default for QueryOptions {
    fn default() -> Self {
        QueryOptions {
            dialect: 1,
            params: Vec::new(),
            verbatim: false,
            no_stop_words: false,
            language: None,
            slop: None,
            in_order: false,
            in_fields: None,
            in_keys: None,
            filters: Vec::new(),
            scorer: Scorer::default(),
            payload: None,
            min_prefix: 2,
            max_expansions: 200,
            min_lengths: MinLengths::default(),
            value_distance: 100,
            tag_scoring: TagScoring::Always,
            tanh_factor: 4.0,
            fuzzy_matches_empty: true,
            is_for_version_0_3: false,
            is_profiled: false,
        }
    }
}

/// When matching tags add to the score.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TagScoring {
    /// They only filter.
    Never,
    /// The scores only decide the order. That needs no statistics if the query has no words and all matches have the same tags.
    OrderOnly,
    /// They score like words.
    Always,
}

/// A condition outside the query string, with its unparsed arguments.
#[derive(Clone, Debug)]
pub enum Filter {
    /// FILTER.
    Numeric {
        /// The field's name.
        field: Vec<u8>,
        /// The lower bound.
        min: Vec<u8>,
        /// The upper bound.
        max: Vec<u8>,
    },
    /// GEOFILTER.
    Geo {
        /// The field's name.
        field: Vec<u8>,
        /// Longitude, latitude, radius and unit.
        arguments: [Vec<u8>; 4],
    },
}
