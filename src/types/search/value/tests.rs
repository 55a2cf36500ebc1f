//! A sharded corpus in memory, for the tests of the index and of queries.

#[cfg(test)]
mod conditions;
#[cfg(test)]
mod language;
#[cfg(test)]
mod model;
#[cfg(test)]
mod ranking;
#[cfg(test)]
mod shortcuts;
#[cfg(test)]
mod storage;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::schema::{
    Coordinates, ElementType, Field, FieldKind, Metric, VectorAlgorithm, VectorField,
};
use super::{
    Document, Error, FieldValue, Hits, Index, Order, Query, QueryOptions, Schema, Search,
    Selection, Source, Statistics, Survey,
};

const TITLE: usize = 0;
const BODY: usize = 1;
const TAG: usize = 2;
const NUMBER: usize = 3;
const PLACE: usize = 4;
const AREA: usize = 5;
const VECTOR: usize = 6;
const NAME: usize = 7;

fn schema() -> Schema {
    let text = |weight, phonetic| FieldKind::Text {
        weight,
        no_stem: phonetic,
        phonetic,
    };
    let vector = VectorField {
        algorithm: VectorAlgorithm::Flat,
        element: ElementType::U8,
        dimensions: 2,
        metric: Metric::L2,
        multi: false,
        initial_capacity: None,
        block_size: None,
    };
    let mut fields = vec![
        Field::new(b"title", text(2.0, false)),
        Field::new(b"body", text(1.0, false)),
        Field::new(
            b"tag",
            FieldKind::Tag {
                separator: Some(b','),
                case_sensitive: false,
            },
        ),
        Field::new(b"n", FieldKind::Numeric),
        Field::new(b"place", FieldKind::Geo),
        Field::new(b"area", FieldKind::GeoShape(Coordinates::Flat)),
        Field::new(b"v", FieldKind::Vector(vector)),
        Field::new(b"name", text(1.0, true)),
    ];
    fields[TITLE].options.sortable = true;
    fields[TITLE].options.index_empty = true;
    fields[TAG].options.index_empty = true;
    fields[TAG].options.index_missing = true;
    Schema {
        fields,
        ..Schema::new(b"index")
    }
}

/// Values with the positions of their fields.
#[derive(Clone, Debug, Default)]
struct Record(Vec<(usize, String)>);

impl Record {
    fn new(values: &[(usize, &str)]) -> Record {
        Record(
            values
                .iter()
                .map(|&(field, value)| (field, value.to_owned()))
                .collect(),
        )
    }

    fn values(&self, field: usize) -> impl Iterator<Item = &str> {
        self.0
            .iter()
            .filter(move |value| value.0 == field)
            .map(|value| &value.1[..])
    }
}

impl Document for Record {
    fn read(&self, field: usize, visit: &mut dyn FnMut(FieldValue<'_>)) {
        self.values(field)
            .for_each(|value| visit(FieldValue::Raw(value.as_bytes())));
    }

    fn payload(&self) -> Option<Vec<u8>> {
        self.values(TAG).next().map(Vec::from)
    }
}

struct Corpus {
    records: BTreeMap<Vec<u8>, Record>,
    shards: Vec<Index>,
    options: QueryOptions,
    budget: usize,
    /// Keys that end with this byte are hidden.
    hidden: Option<u8>,
}

impl Source for Corpus {
    fn with_document(&self, key: &[u8], visit: &mut dyn FnMut(&dyn Document)) {
        if let Some(record) = self.records.get(key) {
            visit(record);
        }
    }

    fn hides_keys(&self) -> bool {
        self.hidden.is_some()
    }

    fn is_hidden(&self, key: &[u8]) -> bool {
        key.last().copied() == self.hidden
    }
}

fn top(order: Order, limit: usize) -> Selection {
    Selection {
        order,
        limit,
        with_scores: true,
        explain_scores: false,
        caps_total: false,
    }
}

fn keys<T>(hits: &Hits<T>) -> Vec<String> {
    hits.hits
        .iter()
        .map(|(hit, _)| String::from_utf8_lossy(&hit.key).into_owned())
        .collect()
}

impl Corpus {
    fn new(schema: Schema, shards: usize) -> Corpus {
        let schema = Arc::new(schema);
        Corpus {
            records: BTreeMap::new(),
            shards: (0..shards).map(|_| Index::new(schema.clone())).collect(),
            options: QueryOptions {
                dialect: 2,
                is_profiled: true,
                ..QueryOptions::default()
            },
            budget: usize::MAX,
            hidden: None,
        }
    }

    /// Documents with one field each, whose keys count from 0.
    fn of(schema: Schema, field: usize, values: &[&str]) -> Corpus {
        let mut corpus = Corpus::new(schema, 2);
        for (key, value) in values.iter().enumerate() {
            corpus.set(key, Some(Record::new(&[(field, value)])));
        }
        corpus
    }

    fn set(&mut self, number: usize, record: Option<Record>) {
        let (key, shard) = (number.to_string().into_bytes(), number % self.shards.len());
        match record {
            Some(record) => {
                self.shards[shard].update(&key, &record).unwrap();
                self.records.insert(key, record);
            }
            None => assert_eq!(
                self.shards[shard].remove(&key),
                self.records.remove(&key).is_some()
            ),
        }
    }

    fn bind(&mut self, name: &str, value: &str) {
        self.options.params.push((name.into(), value.into()));
    }

    fn parse(&self, text: &str) -> Result<Arc<Query>, Error> {
        Query::parse(self.shards[0].schema(), text.as_bytes(), &self.options).map(Arc::new)
    }

    fn survey(&self, query: &Arc<Query>) -> Arc<Statistics> {
        let mut statistics = Statistics::default();
        for shard in self.shards.iter().filter(|_| query.needs_statistics(true)) {
            let mut survey = Survey::new(query.clone());
            while !survey.step(shard, self.budget) {}
            statistics.merge(survey.finish());
        }
        Arc::new(statistics)
    }

    fn search(&self, text: &str, selection: Selection) -> Hits<()> {
        let query = self
            .parse(text)
            .unwrap_or_else(|error| panic!("{text}: {error}"));
        let statistics = self.survey(&query);
        let parts = self.shards.iter().map(|shard| {
            let mut search = Search::new(query.clone(), statistics.clone(), selection);
            while !search.step(shard, self, self.budget, &mut |_| ()) {}
            search.finish()
        });
        Hits::merge(parts.collect(), &query, &selection)
    }

    /// Asserts the keys that each query matches, sorted and concatenated.
    #[track_caller]
    fn expect(&self, cases: &[(&str, &str)]) {
        for (query, expected) in cases {
            let mut found = keys(&self.search(query, top(Order::Score, 100)));
            found.sort();
            assert_eq!(found.concat(), *expected, "{query}");
        }
    }

    fn compare_with_rebuild(&self) {
        let mut rebuilt = Corpus::new(Schema::clone(self.shards[0].schema()), self.shards.len());
        for (key, record) in &self.records {
            rebuilt.set(
                String::from_utf8_lossy(key).parse().unwrap(),
                Some(record.clone()),
            );
        }
        for (shard, rebuilt) in self.shards.iter().zip(&rebuilt.shards) {
            shard.check();
            assert_eq!(shard.difference(rebuilt), None);
        }
    }
}
