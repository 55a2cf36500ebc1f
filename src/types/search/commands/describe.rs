//! The part of FT.INFO that describes the schema. Client libraries rebuild their own schemas from it, partly by position.

use slotwise_foundation::resp::Reply;
use slotwise_search::schema::{
    Coordinates, Field, FieldKind, KeyType, Language, Schema, VectorAlgorithm, VectorField,
};

/// Writes a map whose size is not known in advance.
pub(super) struct Entries<'r, 'a> {
    reply: &'r mut Reply<'a>,
    elements: usize,
}

impl<'a> Entries<'_, 'a> {
    pub fn write(reply: &mut Reply<'a>, fill: impl FnOnce(&mut Entries<'_, 'a>)) {
        let header = reply.deferred();
        let mut entries = Entries { reply, elements: 0 };
        fill(&mut entries);
        let elements = entries.elements;
        match reply.is_resp3() {
            true => reply.map_at(header, elements / 2),
            false => reply.array_at(header, elements),
        }
    }

    /// Begins an entry. The caller writes its value.
    pub fn key(&mut self, key: &str) -> &mut Reply<'a> {
        self.elements += 2;
        self.reply.simple(key);
        self.reply
    }

    pub fn integer(&mut self, key: &str, value: u64) {
        self.key(key).integer(value as i64);
    }

    fn list(&mut self, key: &str, values: &[impl AsRef<[u8]>]) {
        self.key(key).array(values.len());
        values
            .iter()
            .for_each(|value| self.reply.bulk(value.as_ref()));
    }

    /// RESP2 has the flags of a field among its entries.
    fn flags(&mut self, flags: &[&str]) {
        if self.reply.is_resp3() {
            return self.list("flags", flags);
        }
        self.elements += flags.len();
        flags.iter().for_each(|flag| self.reply.simple(flag));
    }
}

fn selected(flags: &[(&'static str, bool)]) -> Vec<&'static str> {
    flags
        .iter()
        .filter(|(_, is_set)| *is_set)
        .map(|(name, _)| *name)
        .collect()
}

pub(super) fn describe_schema(schema: &Schema, map: &mut Entries<'_, '_>) {
    let options = schema.options;
    map.key("index_name").bulk(&schema.name);
    map.list(
        "index_options",
        &selected(&[
            ("NOFREQS", options.no_frequencies),
            ("NOFIELDS", options.no_fields),
            ("NOOFFSETS", options.no_offsets),
            ("NOHL", options.no_highlight),
            ("MAXTEXTFIELDS", options.max_text_fields),
        ]),
    );
    Entries::write(map.key("index_definition"), |map| {
        describe_documents(schema, map)
    });
    map.key("attributes").array(schema.fields.len());
    for field in &schema.fields {
        Entries::write(map.reply, |map| describe_field(field, map));
    }
}

pub(super) fn describe_stop_words(schema: &Schema, map: &mut Entries<'_, '_>) {
    if let Some(words) = &schema.stop_words {
        map.list("stopwords_list", words);
    }
}

fn describe_documents(schema: &Schema, map: &mut Entries<'_, '_>) {
    let optional = |map: &mut Entries<'_, '_>, key, value: &Option<Vec<u8>>| {
        value.iter().for_each(|it| map.key(key).bulk(it))
    };
    map.key("key_type")
        .simple(if schema.key_type == KeyType::Json {
            "JSON"
        } else {
            "HASH"
        });
    map.list("prefixes", &schema.prefixes);
    optional(map, "filter", &schema.filter);
    if schema.language != Language::default() {
        map.key("default_language").simple(schema.language.name());
    }
    optional(map, "language_field", &schema.language_field);
    map.key("default_score").double(schema.score);
    optional(map, "score_field", &schema.score_field);
    optional(map, "payload_field", &schema.payload_field);
    map.key("indexes_all").simple(if schema.options.index_all {
        "true"
    } else {
        "false"
    });
}

pub(super) fn describe_names(field: &Field, map: &mut Entries<'_, '_>) {
    map.key("identifier").bulk(&field.path);
    map.key("attribute").bulk(&field.name);
}

fn describe_field(field: &Field, map: &mut Entries<'_, '_>) {
    let (kind, options) = (&field.kind, field.options);
    describe_names(field, map);
    map.key("type").simple(kind.name());
    match kind {
        FieldKind::Text { weight, .. } => map.key("WEIGHT").double(*weight),
        FieldKind::Tag { separator, .. } => map.key("SEPARATOR").bulk(separator.as_slice()),
        FieldKind::GeoShape(Coordinates::Flat) => map.key("coord_system").simple("FLAT"),
        FieldKind::GeoShape(Coordinates::Spherical) => map.key("coord_system").simple("SPHERICAL"),
        FieldKind::Vector(vector) => describe_vector(vector, map),
        FieldKind::Numeric | FieldKind::Geo => {}
    }
    map.flags(&selected(&[
        (
            "CASESENSITIVE",
            matches!(
                kind,
                FieldKind::Tag {
                    case_sensitive: true,
                    ..
                }
            ),
        ),
        ("SORTABLE", options.sortable),
        ("UNF", options.unnormalized),
        (
            "NOSTEM",
            matches!(kind, FieldKind::Text { no_stem: true, .. }),
        ),
        ("NOINDEX", options.no_index),
        ("WITHSUFFIXTRIE", options.suffix_trie),
        ("INDEXEMPTY", options.index_empty),
        ("INDEXMISSING", options.index_missing),
    ]));
}

fn describe_vector(vector: &VectorField, map: &mut Entries<'_, '_>) {
    map.key("algorithm").simple(match vector.algorithm {
        VectorAlgorithm::Flat => "FLAT",
        VectorAlgorithm::Hnsw { .. } => "HNSW",
        VectorAlgorithm::Vamana { .. } => "SVS-VAMANA",
    });
    map.key("data_type").simple(vector.element.name());
    map.key("dim").count(vector.dimensions);
    map.key("distance_metric").simple(vector.metric.name());
    match &vector.algorithm {
        VectorAlgorithm::Flat => {}
        VectorAlgorithm::Hnsw {
            m,
            ef_construction,
            ef_runtime,
            ..
        } => {
            map.key("M").count(*m);
            map.key("ef_construction").count(*ef_construction);
            map.key("ef_runtime").count(*ef_runtime);
        }
        VectorAlgorithm::Vamana {
            compression,
            graph_max_degree,
            construction_window_size,
            training_threshold,
            reduce,
            ..
        } => {
            map.key("graph_max_degree").count(*graph_max_degree);
            map.key("construction_window_size")
                .count(*construction_window_size);
            compression
                .iter()
                .for_each(|name| map.key("compression").simple(name));
            training_threshold
                .iter()
                .for_each(|it| map.integer("training_threshold", *it));
            reduce.iter().for_each(|it| map.integer("reduce", *it));
        }
    }
}
