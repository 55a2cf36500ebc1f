//! The definition of an index: everything that FT.CREATE and the `ft_index0` format express.
//!
//! This is plain data. [`Schema::validate`] checks the limits that the index relies on.

use super::Error;
pub use super::text::Synonyms;
pub use slotwise_vector::{ElementType, Metric};

/// The most fields in an index.
pub const FIELDS_MAX: usize = 1024;
/// The most TEXT fields in an index.
pub const TEXT_FIELDS_MAX: usize = 128;
/// The most dimensions of a VECTOR field.
pub const DIMENSIONS_MAX: usize = 32768;

/// The type of the keys that an index covers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeyType {
    /// ON HASH.
    #[default]
    Hash,
    /// ON JSON.
    Json,
}

/// The definition of an index, without its aliases.
#[derive(Clone, Debug, PartialEq)]
pub struct Schema {
    /// The index's name.
    pub name: Vec<u8>,
    /// ON.
    pub key_type: KeyType,
    /// PREFIX. The empty prefix covers all keys.
    pub prefixes: Vec<Vec<u8>>,
    /// FILTER, as written.
    pub filter: Option<Vec<u8>>,
    /// LANGUAGE.
    pub language: Language,
    /// LANGUAGE_FIELD.
    pub language_field: Option<Vec<u8>>,
    /// SCORE.
    pub score: f64,
    /// SCORE_FIELD.
    pub score_field: Option<Vec<u8>>,
    /// PAYLOAD_FIELD.
    pub payload_field: Option<Vec<u8>>,
    /// The options that apply to the whole index.
    pub options: IndexOptions,
    /// STOPWORDS, in lower case. `None` selects the default list.
    pub stop_words: Option<Vec<Vec<u8>>>,
    /// The synonym groups of each case-folded term.
    pub synonyms: Synonyms,
    /// SCHEMA. A field is identified by its position, and FT.ALTER only appends.
    pub fields: Vec<Field>,
}

/// The options of FT.CREATE that apply to the whole index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IndexOptions {
    /// NOOFFSETS, which only disables highlighting.
    pub no_offsets: bool,
    /// NOHL.
    pub no_highlight: bool,
    /// NOFIELDS, which has no effect.
    pub no_fields: bool,
    /// NOFREQS: a term counts once in each document.
    pub no_frequencies: bool,
    /// MAXTEXTFIELDS.
    pub max_text_fields: bool,
    /// SKIPINITIALSCAN.
    pub skip_initial_scan: bool,
    /// INDEXALL ENABLE.
    pub index_all: bool,
    /// TEMPORARY.
    pub temporary_ms: Option<u64>,
}

/// One attribute of the schema.
#[derive(Clone, Debug, PartialEq)]
pub struct Field {
    /// The name in queries: the argument of AS, or else the path.
    pub name: Vec<u8>,
    /// The hash field or JSONPath.
    pub path: Vec<u8>,
    /// The type and its options.
    pub kind: FieldKind,
    /// The options that several types share.
    pub options: FieldOptions,
}

/// The options that several field types share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FieldOptions {
    /// SORTABLE.
    pub sortable: bool,
    /// UNF: the sort value is not case-folded.
    pub unnormalized: bool,
    /// NOINDEX.
    pub no_index: bool,
    /// WITHSUFFIXTRIE, which has no effect.
    pub suffix_trie: bool,
    /// INDEXEMPTY.
    pub index_empty: bool,
    /// INDEXMISSING.
    pub index_missing: bool,
    /// The JSONPath yields its values in no defined order.
    pub undefined_order: bool,
}

/// The type of a field.
#[derive(Clone, Debug, PartialEq)]
pub enum FieldKind {
    /// TEXT.
    Text {
        /// WEIGHT.
        weight: f64,
        /// NOSTEM.
        no_stem: bool,
        /// PHONETIC.
        phonetic: bool,
    },
    /// TAG.
    Tag {
        /// SEPARATOR. The default is a comma for hashes, and none for JSON.
        separator: Option<u8>,
        /// CASESENSITIVE.
        case_sensitive: bool,
    },
    /// NUMERIC.
    Numeric,
    /// GEO.
    Geo,
    /// GEOSHAPE.
    GeoShape(Coordinates),
    /// VECTOR.
    Vector(VectorField),
}

/// The coordinate system of a GEOSHAPE field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coordinates {
    /// Cartesian x and y.
    Flat,
    /// Longitude and latitude.
    Spherical,
}

/// The attributes of a VECTOR field.
#[derive(Clone, Debug, PartialEq)]
pub struct VectorField {
    /// The algorithm and its attributes.
    pub algorithm: VectorAlgorithm,
    /// TYPE.
    pub element: ElementType,
    /// DIM.
    pub dimensions: usize,
    /// DISTANCE_METRIC.
    pub metric: Metric,
    /// The JSONPath can yield several vectors.
    pub multi: bool,
    /// INITIAL_CAP, which has no effect.
    pub initial_capacity: Option<u64>,
    /// BLOCK_SIZE, which has no effect.
    pub block_size: Option<u64>,
}

/// How a VECTOR field is searched.
#[derive(Clone, Debug, PartialEq)]
pub enum VectorAlgorithm {
    /// FLAT.
    Flat,
    /// HNSW.
    Hnsw {
        /// M.
        m: usize,
        /// EF_CONSTRUCTION.
        ef_construction: usize,
        /// EF_RUNTIME.
        ef_runtime: usize,
        /// EPSILON.
        epsilon: f64,
    },
    /// SVS-VAMANA, served by an HNSW graph of the same degree.
    Vamana {
        /// COMPRESSION, in upper case.
        compression: Option<String>,
        /// GRAPH_MAX_DEGREE.
        graph_max_degree: usize,
        /// CONSTRUCTION_WINDOW_SIZE.
        construction_window_size: usize,
        /// SEARCH_WINDOW_SIZE.
        search_window_size: usize,
        /// EPSILON.
        epsilon: f64,
        /// TRAINING_THRESHOLD.
        training_threshold: Option<u64>,
        /// REDUCE.
        reduce: Option<u64>,
    },
}

/// A language for stemming. The default is English.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Language(u8);

/// The languages by their number in `ft_index0`.
const LANGUAGES: &str = "english arabic basque catalan chinese danish dutch finnish french german greek hindi \
    hungarian italian indonesian irish lithuanian nepali norwegian portuguese romanian russian spanish swedish tamil \
    turkish armenian serbian yiddish tagalog malay";

impl Language {
    /// Finds a language by its name, in any case.
    pub fn parse(name: &[u8]) -> Option<Language> {
        let number = LANGUAGES
            .split(' ')
            .position(|known| known.as_bytes().eq_ignore_ascii_case(name))?;
        Some(Language(number as u8))
    }

    /// Finds a language by its number in `ft_index0`.
    pub fn from_number(number: u64) -> Option<Language> {
        (number < LANGUAGES.split(' ').count() as u64).then_some(Language(number as u8))
    }

    /// The number in `ft_index0`.
    pub fn number(self) -> u64 {
        self.0.into()
    }

    /// Whether its words are found with a dictionary.
    pub fn is_chinese(self) -> bool {
        self != Language::default() && self.name() == "chinese"
    }

    /// The name, in lower case.
    pub fn name(self) -> &'static str {
        LANGUAGES
            .split(' ')
            .nth(self.0.into())
            .expect("the constructors check the number")
    }
}

impl FieldKind {
    /// The type's keyword in FT.CREATE.
    pub fn name(&self) -> &'static str {
        match self {
            FieldKind::Text { .. } => "TEXT",
            FieldKind::Tag { .. } => "TAG",
            FieldKind::Numeric => "NUMERIC",
            FieldKind::Geo => "GEO",
            FieldKind::GeoShape(_) => "GEOSHAPE",
            FieldKind::Vector(_) => "VECTOR",
        }
    }
}

impl Field {
    /// A field that is named after its path and has no options.
    pub fn new(path: &[u8], kind: FieldKind) -> Field {
        Field {
            name: path.to_vec(),
            path: path.to_vec(),
            kind,
            options: FieldOptions::default(),
        }
    }

    /// Whether this is a TEXT field.
    pub fn is_text(&self) -> bool {
        matches!(self.kind, FieldKind::Text { .. })
    }
}

impl Schema {
    /// The defaults of FT.CREATE: all hashes, and no fields.
    pub fn new(name: &[u8]) -> Schema {
        Schema {
            name: name.to_vec(),
            key_type: KeyType::Hash,
            prefixes: vec![Vec::new()],
            filter: None,
            language: Language::default(),
            language_field: None,
            score: 1.0,
            score_field: None,
            payload_field: None,
            options: IndexOptions::default(),
            stop_words: None,
            synonyms: Synonyms::default(),
            fields: Vec::new(),
        }
    }

    /// The position of the field with this name.
    pub fn field(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|field| field.name == name)
    }

    /// Whether `key` has one of the prefixes.
    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Whether its documents can be in Chinese. Such an index makes traditional and simplified characters equal in all documents and
    /// queries, because a query can have another language than the documents that it finds.
    pub fn may_have_chinese(&self) -> bool {
        self.language_field.is_some() || self.language.is_chinese()
    }

    /// Adds `term` to a synonym group (FT.SYNUPDATE).
    pub fn add_synonym(&mut self, group: &[u8], term: &[u8]) {
        let term = super::fold(term);
        let mut groups = self.synonyms.groups(&term).to_vec();
        if !groups.iter().any(|known| known == group) {
            groups.push(group.to_vec());
            self.synonyms.insert(term, groups);
        }
    }

    /// Checks the limits, and that field names are unique.
    pub fn validate(&self) -> Result<(), Error> {
        if self.fields.len() > FIELDS_MAX {
            return Err(Error::limit(format!(
                "Schema is limited to {FIELDS_MAX} fields"
            )));
        }
        if self.fields.iter().filter(|field| field.is_text()).count() > TEXT_FIELDS_MAX {
            return Err(Error::limit(format!(
                "Schema is limited to {TEXT_FIELDS_MAX} TEXT fields"
            )));
        }
        for (position, field) in self.fields.iter().enumerate() {
            if self.field(&field.name) != Some(position) {
                let name = super::error::excerpt(&field.name);
                return Err(Error::argument(format!(
                    "Duplicate field in schema - {name}"
                )));
            }
            match &field.kind {
                FieldKind::Vector(vector) if !(1..=DIMENSIONS_MAX).contains(&vector.dimensions) => {
                    return Err(Error::limit(format!(
                        "DIM must be between 1 and {DIMENSIONS_MAX}"
                    )));
                }
                FieldKind::Text { weight, .. } if !(0.0..=1e9).contains(weight) => {
                    return Err(Error::argument("WEIGHT must be between 0 and 1000000000"));
                }
                _ => {}
            }
        }
        Ok(())
    }
}
