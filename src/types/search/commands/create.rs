//! The syntax of FT.CREATE, and of the fields that FT.ALTER shares with it.

use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::Args;
use slotwise_search::arguments::Arguments;
use slotwise_search::schema::{
    Coordinates, DIMENSIONS_MAX, FIELDS_MAX, Field, FieldKind, KeyType, Language, Schema,
    VectorAlgorithm, VectorField,
};
use slotwise_search::selector::Selector;
use slotwise_search::{error_texts, fold};
use slotwise_vector::{EF_MAX, ElementType, HnswOptions, M_MAX, Metric};

/// The most prefixes, and the most stop words, of an index.
const LIST_MAX: usize = 10_000;
const PHONETIC_MATCHERS: [&str; 4] = ["dm:en", "dm:fr", "dm:pt", "dm:es"];
const COMPRESSIONS: [&str; 6] = [
    "LVQ8",
    "LVQ4",
    "LVQ4x4",
    "LVQ4x8",
    "LeanVec4x8",
    "LeanVec8x8",
];

/// The one of `names` that `word` is, in any case.
fn one_of(names: &[&'static str], word: &[u8]) -> Option<&'static str> {
    names
        .iter()
        .copied()
        .find(|name| name.as_bytes().eq_ignore_ascii_case(word))
}

pub(super) fn parse_language(words: &mut Arguments<'_>) -> Result<Language, ErrorReply> {
    Language::parse(words.value()?).ok_or_else(|| error_texts::search_argument("Invalid language"))
}

pub(super) fn parse_schema(args: &Args<'_>) -> Result<Schema, ErrorReply> {
    let (mut schema, mut words) = (Schema::new(args.get(1)), Arguments::new(args, 2));
    loop {
        let keyword = words
            .keyword()
            .ok_or_else(|| error_texts::search_argument("No schema found"))?;
        let options = &mut schema.options;
        match &keyword[..] {
            b"SCHEMA" => break,
            b"ON" if words.accept("HASH") => schema.key_type = KeyType::Hash,
            b"ON" if words.accept("JSON") => schema.key_type = KeyType::Json,
            b"ON" => return Err(error_texts::search_argument("Invalid rule type")),
            b"PREFIX" => schema.prefixes = words.list(LIST_MAX)?,
            b"FILTER" => schema.filter = Some(words.value()?.to_vec()),
            b"LANGUAGE" => schema.language = parse_language(&mut words)?,
            b"LANGUAGE_FIELD" => schema.language_field = Some(words.value()?.to_vec()),
            b"SCORE" => {
                schema.score = words
                    .float(0.0..=1.0)
                    .map_err(|_| words.invalid("Invalid score, it must be between 0 and 1"))?
            }
            b"SCORE_FIELD" => schema.score_field = Some(words.value()?.to_vec()),
            b"PAYLOAD_FIELD" => schema.payload_field = Some(words.value()?.to_vec()),
            b"STOPWORDS" => {
                schema.stop_words = Some(
                    words
                        .list(LIST_MAX)?
                        .iter()
                        .map(|word| fold(word))
                        .collect(),
                )
            }
            b"TEMPORARY" => {
                options.temporary_ms = Some(words.integer(0..=u32::MAX as usize)? as u64 * 1000)
            }
            b"INDEXALL" => {
                options.index_all =
                    one_of(&["ENABLE", "DISABLE"], words.value()?).ok_or_else(|| {
                        error_texts::search_argument(
                            "Invalid argument for `INDEXALL`, use ENABLE/DISABLE",
                        )
                    })? == "ENABLE"
            }
            b"NOOFFSETS" => (options.no_offsets, options.no_highlight) = (true, true),
            b"NOHL" => options.no_highlight = true,
            b"NOFIELDS" => options.no_fields = true,
            b"NOFREQS" => options.no_frequencies = true,
            b"MAXTEXTFIELDS" => options.max_text_fields = true,
            b"SKIPINITIALSCAN" => options.skip_initial_scan = true,
            b"ASYNC" | b"NOSCOREIDX" => {}
            _ => return Err(words.unknown()),
        }
    }
    if schema.prefixes.is_empty() {
        schema.prefixes.push(Vec::new());
    }
    schema.fields = parse_fields(&schema, &mut words)?;
    Ok(schema)
}

/// Parses the remaining arguments. It stops at one field more than a schema may have, which validation then refuses.
pub(super) fn parse_fields(
    schema: &Schema,
    words: &mut Arguments<'_>,
) -> Result<Vec<Field>, ErrorReply> {
    if words.is_empty() {
        return Err(error_texts::search_argument("Fields arguments are missing"));
    }
    let mut fields = Vec::new();
    while !words.is_empty() && fields.len() <= FIELDS_MAX {
        fields.push(parse_field(schema, words)?);
    }
    Ok(fields)
}

fn parse_field(schema: &Schema, words: &mut Arguments<'_>) -> Result<Field, ErrorReply> {
    let path = words.value()?;
    let name = if words.accept("AS") {
        words.value()?
    } else {
        path
    };
    let shown = ErrorReply::excerpt(name);
    let Some(keyword) = words.keyword() else {
        return Err(error_texts::search_argument(format_args!(
            "Field `{shown}` does not have a type"
        )));
    };
    let is_multiple = Selector::of_path(schema, path)
        .json_path
        .is_some_and(|path| !path.is_static());
    let kind = match &keyword[..] {
        b"TEXT" => FieldKind::Text {
            weight: 1.0,
            no_stem: false,
            phonetic: false,
        },
        b"TAG" => FieldKind::Tag {
            separator: (schema.key_type == KeyType::Hash).then_some(b','),
            case_sensitive: false,
        },
        b"NUMERIC" => FieldKind::Numeric,
        b"GEO" => FieldKind::Geo,
        b"GEOSHAPE" => FieldKind::GeoShape(Coordinates::Spherical),
        b"VECTOR" => FieldKind::Vector(parse_vector(words, is_multiple)?),
        _ => {
            return Err(error_texts::search_argument(format_args!(
                "Invalid field type for field `{shown}`"
            )));
        }
    };
    let mut field = Field {
        name: name.to_vec(),
        ..Field::new(path, kind)
    };
    while parse_field_option(&mut field, words)? {}
    if field.options.no_index && field.options.index_missing {
        return Err(error_texts::search_argument(format_args!(
            "Field cannot be defined with both `NOINDEX` and `INDEXMISSING` `{shown}`"
        )));
    }
    let keeps_case = matches!(
        field.kind,
        FieldKind::Numeric
            | FieldKind::Tag {
                case_sensitive: true,
                ..
            }
    );
    field.options.unnormalized |=
        field.options.sortable && (keeps_case || schema.key_type == KeyType::Json);
    Ok(field)
}

/// False if the next argument is no option of this field.
fn parse_field_option(field: &mut Field, words: &mut Arguments<'_>) -> Result<bool, ErrorReply> {
    use FieldKind::{Geo, GeoShape, Numeric, Tag, Text};
    let Some(keyword) = words.keyword() else {
        return Ok(false);
    };
    let options = &mut field.options;
    match (&keyword[..], &mut field.kind) {
        (b"WEIGHT", Text { weight, .. }) => *weight = words.float(0.0..=f64::MAX)?,
        (b"NOSTEM", Text { no_stem, .. }) => *no_stem = true,
        (b"PHONETIC", Text { phonetic, .. }) => match one_of(&PHONETIC_MATCHERS, words.value()?) {
            Some(_) => *phonetic = true,
            None => return Err(words.invalid("The matcher must be dm:en, dm:fr, dm:pt or dm:es")),
        },
        (b"SEPARATOR", Tag { separator, .. }) => match words.value()? {
            [byte] => *separator = Some(*byte).filter(|byte| *byte != 0),
            _ => {
                return Err(error_texts::search_argument(
                    "Tag separator must be a single character",
                ));
            }
        },
        (b"CASESENSITIVE", Tag { case_sensitive, .. }) => *case_sensitive = true,
        (b"FLAT", GeoShape(system)) => *system = Coordinates::Flat,
        (b"SPHERICAL", GeoShape(system)) => *system = Coordinates::Spherical,
        (b"WITHSUFFIXTRIE", Text { .. } | Tag { .. }) => options.suffix_trie = true,
        (b"INDEXEMPTY", Text { .. } | Tag { .. }) => options.index_empty = true,
        (b"INDEXMISSING", _) => options.index_missing = true,
        (b"SORTABLE", Text { .. } | Tag { .. } | Numeric | Geo | GeoShape(_)) => {
            options.sortable = true
        }
        (b"UNF", _) if options.sortable => options.unnormalized = true,
        (b"NOINDEX", Text { .. } | Tag { .. } | Numeric | Geo | GeoShape(_)) => {
            options.no_index = true
        }
        _ => {
            words.at -= 1;
            return Ok(false);
        }
    }
    Ok(true)
}

fn parse_vector(words: &mut Arguments<'_>, multi: bool) -> Result<VectorField, ErrorReply> {
    let mut algorithm = parse_algorithm(words)?;
    let mut words = words.counted(usize::MAX)?;
    let (mut element, mut dimensions, mut metric, mut initial_capacity, mut block_size) =
        (None, None, None, None, None);
    while let Some(keyword) = words.keyword() {
        match &keyword[..] {
            b"TYPE" => element = Some(words.parsed(ElementType::parse)?),
            b"DIM" => dimensions = Some(words.integer(1..=DIMENSIONS_MAX)?),
            b"DISTANCE_METRIC" => metric = Some(words.parsed(Metric::parse)?),
            b"INITIAL_CAP" => initial_capacity = Some(words.count()? as u64),
            b"BLOCK_SIZE" => block_size = Some(words.count()? as u64),
            keyword => parse_tuning(&mut algorithm, keyword, &mut words)?,
        }
    }
    let missing = |name: &str| {
        let message = format!(
            "Missing mandatory parameter: cannot create a vector index without specifying {name} argument"
        );
        error_texts::search_argument(message)
    };
    Ok(VectorField {
        algorithm,
        element: element.ok_or_else(|| missing("TYPE"))?,
        dimensions: dimensions.ok_or_else(|| missing("DIM"))?,
        metric: metric.ok_or_else(|| missing("DISTANCE_METRIC"))?,
        multi,
        initial_capacity,
        block_size,
    })
}

/// An algorithm with its default tuning.
fn parse_algorithm(words: &mut Arguments<'_>) -> Result<VectorAlgorithm, ErrorReply> {
    let HnswOptions {
        m,
        ef_construction,
        ef_runtime,
        epsilon,
    } = HnswOptions::default();
    match words.keyword().as_deref() {
        Some(b"FLAT") => Ok(VectorAlgorithm::Flat),
        Some(b"HNSW") => Ok(VectorAlgorithm::Hnsw {
            m,
            ef_construction,
            ef_runtime,
            epsilon,
        }),
        Some(b"SVS-VAMANA") => Ok(VectorAlgorithm::Vamana {
            compression: None,
            graph_max_degree: 2 * m,
            construction_window_size: ef_construction,
            search_window_size: ef_runtime,
            epsilon,
            training_threshold: None,
            reduce: None,
        }),
        _ => Err(error_texts::search_argument(
            "Bad arguments for vector similarity algorithm",
        )),
    }
}

fn parse_tuning(
    algorithm: &mut VectorAlgorithm,
    keyword: &[u8],
    words: &mut Arguments<'_>,
) -> Result<(), ErrorReply> {
    use VectorAlgorithm::{Hnsw, Vamana};
    match (keyword, algorithm) {
        (b"M", Hnsw { m, .. })
        | (
            b"GRAPH_MAX_DEGREE",
            Vamana {
                graph_max_degree: m,
                ..
            },
        ) => *m = words.integer(1..=M_MAX)?,
        (
            b"EF_CONSTRUCTION",
            Hnsw {
                ef_construction: ef,
                ..
            },
        )
        | (b"EF_RUNTIME", Hnsw { ef_runtime: ef, .. })
        | (
            b"CONSTRUCTION_WINDOW_SIZE",
            Vamana {
                construction_window_size: ef,
                ..
            },
        )
        | (
            b"SEARCH_WINDOW_SIZE",
            Vamana {
                search_window_size: ef,
                ..
            },
        ) => *ef = words.integer(1..=EF_MAX)?,
        (b"EPSILON", Hnsw { epsilon, .. } | Vamana { epsilon, .. }) => {
            *epsilon = words.float(0.0..=f64::MAX)?
        }
        (b"COMPRESSION", Vamana { compression, .. }) => {
            *compression = Some(words.parsed(|word| one_of(&COMPRESSIONS, word))?.into())
        }
        (
            b"TRAINING_THRESHOLD",
            Vamana {
                training_threshold: number,
                ..
            },
        )
        | (b"REDUCE", Vamana { reduce: number, .. }) => {
            *number = Some(words.count()? as u64);
        }
        _ => return Err(words.unknown()),
    }
    Ok(())
}
