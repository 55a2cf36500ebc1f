//! The commands of Redis that have the effect of a merged catalog entry. Its replicas do not get FT._MERGE.

use std::fmt::Display;

use super::sharing::{Entry, extends};
use slotwise_search::catalog::Catalog;
use slotwise_search::schema::{
    Coordinates, Field, FieldKind, KeyType, Schema, VectorAlgorithm, VectorField,
};
use slotwise_search::stamps::Kind;

/// A command with its arguments.
#[derive(Default)]
pub(super) struct Request(pub Vec<Vec<u8>>);

impl Request {
    fn of(parts: &[&[u8]]) -> Request {
        Request(parts.iter().map(|it| it.to_vec()).collect())
    }

    fn flag(&mut self, name: &str, is_set: bool) {
        self.0.extend(is_set.then(|| name.into()));
    }

    fn option(&mut self, name: &str, value: impl Display) {
        self.0.extend([name.into(), value.to_string().into()]);
    }

    fn optional(&mut self, name: &str, value: Option<impl AsRef<[u8]>>) {
        if let Some(value) = value {
            self.0.extend([name.into(), value.as_ref().to_vec()]);
        }
    }

    fn list(&mut self, name: &str, values: &[Vec<u8>]) {
        self.option(name, values.len());
        self.0.extend_from_slice(values);
    }
}

/// The requests for an alias or a dictionary that is about to be merged into `catalog`.
pub(super) fn of_entry(catalog: &Catalog, entry: &Entry) -> Vec<Request> {
    let (kind, name) = &entry.name;
    match (kind, entry.content.as_deref()) {
        (Kind::Index, _) | (_, None) => Vec::new(),
        (Kind::Alias, Some([index]))
            if catalog.indexes.contains_key(index) && !catalog.indexes.contains_key(name) =>
        {
            vec![Request::of(&[b"FT.ALIASUPDATE", name, index])]
        }
        (Kind::Alias, Some(_)) => vec![Request::of(&[b"FT._ALIASDELIFX", name])],
        (Kind::Dictionary, Some(terms)) => {
            let (mut removal, mut addition) = (
                Request::of(&[b"FT.DICTDEL", name]),
                Request::of(&[b"FT.DICTADD", name]),
            );
            if let Some(old) = catalog
                .dictionaries
                .get(name)
                .filter(|_| entry.delta.is_none())
            {
                let removed = old.iter().filter(|it| terms.binary_search(it).is_err());
                removal.0.extend(removed.map(|it| it.to_vec()));
            }
            let request = if entry.delta == Some(false) {
                &mut removal
            } else {
                &mut addition
            };
            request.0.extend(terms.iter().map(|it| it.to_vec()));
            [removal, addition]
                .into_iter()
                .filter(|it| it.0.len() > 2)
                .collect()
        }
    }
}

/// Drops an index, and keeps its documents.
pub(super) fn of_drop(name: &[u8]) -> Request {
    Request::of(&[b"FT._DROPINDEXIFX", name, b"_FORCEKEEPDOCS"])
}

/// The requests that give the index of this name in `catalog` the schema `new`.
pub(super) fn of_index(catalog: &Catalog, new: &Schema, backfills: bool) -> Vec<Request> {
    let (name, mut requests) = (&new.name[..], Vec::new());
    let known = catalog.indexes.get(name).map(|it| &*it.schema);
    let old = known
        .filter(|old| extends(new, old) && synonyms_missing_in(Some(new), old).next().is_none());
    match old {
        Some(old) if old.fields.len() == new.fields.len() => {}
        Some(old) => {
            let mut alter = Request::of(&[b"FT._ALTERIFNX", name]);
            alter.flag("SKIPINITIALSCAN", !backfills);
            alter.option("SCHEMA", "ADD");
            new.fields[old.fields.len()..]
                .iter()
                .for_each(|it| write_field(&mut alter, it));
            requests.push(alter);
        }
        None => {
            requests.extend(known.map(|_| of_drop(name)));
            requests.push(creation(new, backfills));
            let aliases = catalog
                .aliases_of(name)
                .into_iter()
                .filter(|it| !catalog.indexes.contains_key(*it));
            requests.extend(aliases.map(|alias| Request::of(&[b"FT.ALIASUPDATE", alias, name])));
        }
    }
    let mut synonyms = synonyms_missing_in(old, new).peekable();
    while let Some((group, term)) = synonyms.next() {
        let mut update = Request::of(&[b"FT.SYNUPDATE", name, group]);
        update.flag("SKIPINITIALSCAN", !backfills || synonyms.peek().is_some());
        update.0.push(term.to_vec());
        requests.push(update);
    }
    requests
}

/// The pairs of a group and a term that only `schema` has.
fn synonyms_missing_in<'a>(
    other: Option<&'a Schema>,
    schema: &'a Schema,
) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
    schema.synonyms.iter().flat_map(move |(term, groups)| {
        let known = other.map_or(&[][..], |it| it.synonyms.groups(term));
        groups
            .iter()
            .filter(|it| !known.contains(it))
            .map(|group| (&group[..], &term[..]))
    })
}

fn creation(schema: &Schema, backfills: bool) -> Request {
    let (mut request, options) = (
        Request::of(&[b"FT._CREATEIFNX", &schema.name]),
        schema.options,
    );
    request.option(
        "ON",
        if schema.key_type == KeyType::Json {
            "JSON"
        } else {
            "HASH"
        },
    );
    request.list("PREFIX", &schema.prefixes);
    request.optional("FILTER", schema.filter.as_ref());
    request.option("LANGUAGE", schema.language.name());
    request.optional("LANGUAGE_FIELD", schema.language_field.as_ref());
    request.option("SCORE", schema.score);
    request.optional("SCORE_FIELD", schema.score_field.as_ref());
    request.optional("PAYLOAD_FIELD", schema.payload_field.as_ref());
    request.optional(
        "TEMPORARY",
        options.temporary_ms.map(|ms| (ms / 1000).to_string()),
    );
    request.optional("INDEXALL", options.index_all.then_some("ENABLE"));
    request.flag("MAXTEXTFIELDS", options.max_text_fields);
    request.flag("NOOFFSETS", options.no_offsets);
    request.flag("NOHL", options.no_highlight);
    request.flag("NOFIELDS", options.no_fields);
    request.flag("NOFREQS", options.no_frequencies);
    request.flag("SKIPINITIALSCAN", !backfills);
    if let Some(words) = &schema.stop_words {
        request.list("STOPWORDS", words);
    }
    request.flag("SCHEMA", true);
    schema
        .fields
        .iter()
        .for_each(|it| write_field(&mut request, it));
    request
}

/// Redis needs the options of the type before SORTABLE and NOINDEX.
fn write_field(request: &mut Request, field: &Field) {
    request.0.push(field.path.clone());
    request.optional("AS", Some(&field.name).filter(|name| **name != field.path));
    request.flag(field.kind.name(), true);
    match &field.kind {
        FieldKind::Text {
            weight,
            no_stem,
            phonetic,
        } => {
            request.option("WEIGHT", weight);
            request.flag("NOSTEM", *no_stem);
            request.optional("PHONETIC", phonetic.then_some("dm:en"));
        }
        FieldKind::Tag {
            separator,
            case_sensitive,
        } => {
            request.optional("SEPARATOR", separator.map(|it| [it]));
            request.flag("CASESENSITIVE", *case_sensitive);
        }
        FieldKind::GeoShape(Coordinates::Flat) => request.flag("FLAT", true),
        FieldKind::GeoShape(Coordinates::Spherical) => request.flag("SPHERICAL", true),
        FieldKind::Vector(vector) => write_vector(request, vector),
        FieldKind::Numeric | FieldKind::Geo => {}
    }
    let options = field.options;
    request.flag("WITHSUFFIXTRIE", options.suffix_trie);
    request.flag("INDEXEMPTY", options.index_empty);
    request.flag("INDEXMISSING", options.index_missing);
    request.flag("SORTABLE", options.sortable);
    request.flag("UNF", options.sortable && options.unnormalized);
    request.flag("NOINDEX", options.no_index);
}

fn write_vector(request: &mut Request, vector: &VectorField) {
    let mut attributes = Request::default();
    attributes.option("TYPE", vector.element.name());
    attributes.option("DIM", vector.dimensions);
    attributes.option("DISTANCE_METRIC", vector.metric.name());
    // An entry has the snapshot format, in which SVS-VAMANA has become HNSW.
    let VectorAlgorithm::Hnsw {
        m,
        ef_construction,
        ef_runtime,
        epsilon,
    } = vector.algorithm
    else {
        return request.list("FLAT", &attributes.0);
    };
    attributes.option("M", m);
    attributes.option("EF_CONSTRUCTION", ef_construction);
    attributes.option("EF_RUNTIME", ef_runtime);
    attributes.option("EPSILON", epsilon);
    request.list("HNSW", &attributes.0);
}
