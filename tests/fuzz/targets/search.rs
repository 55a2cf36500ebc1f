//! Fuzz targets for search queries, aggregations and vector sets.

use std::sync::Arc;

use slotwise_foundation::config::Config;
use slotwise_foundation::structures::entry::Payload;
use slotwise_store::keyspace::Downcast as _;
use slotwise_store::persistence::rdb::{self, Content};

/// A search query is refused, or gives the same results with and without yielding, each of which passes a recheck.
pub fn search_query(data: &[u8]) {
    use slotwise_search::{self as search, Order, Query, QueryOptions, Search, Selection};
    let index = SearchDocument::index();
    for (dialect, scorer) in [(1, search::Scorer::TfIdf), (2, search::Scorer::Bm25Std)] {
        // The input after a NUL byte is the parameter `$p`.
        let mut parts = data.splitn(2, |&byte| byte == 0);
        let [text, value] = [(); 2].map(|()| parts.next().unwrap_or_default());
        let options = QueryOptions {
            dialect,
            scorer,
            params: vec![(b"p".to_vec(), value.to_vec())],
            ..QueryOptions::default()
        };
        let Ok(query) = Query::parse(index.schema(), text, &options).map(Arc::new) else {
            continue;
        };
        assert!(query.explain().ends_with(b"\n"));
        assert_eq!(query.highlight(0, data, None, None), data);
        query.highlight(0, data, Some((b"<", b">")), Some(&Default::default()));
        let selection = Selection {
            order: Order::Score,
            limit: 2,
            with_scores: true,
            explain_scores: true,
            caps_total: false,
        };
        let [whole, stepped] = [usize::MAX, 1].map(|budget| {
            let mut survey = search::Survey::new(query.clone());
            while !survey.step(&index, budget) {}
            let mut search = Search::new(query.clone(), Arc::new(survey.finish()), selection);
            while !search.step(&index, &SearchDocument(b""), budget, &mut |_| ()) {}
            let hits = search.finish().hits;
            for (hit, ()) in &hits {
                assert_eq!(
                    query.matches(&index, &SearchDocument(b""), hit.id),
                    Ok(true)
                );
            }
            format!("{hits:?}")
        });
        assert_eq!(whole, stepped);
    }
}

/// A document whose key lists its values, separated by semicolons.
struct SearchDocument<'a>(&'a [u8]);

impl SearchDocument<'_> {
    fn index() -> slotwise_search::Index {
        use slotwise_search::schema::*;
        let vector = VectorField {
            algorithm: VectorAlgorithm::Flat,
            element: ElementType::U8,
            dimensions: 2,
            metric: Metric::Cosine,
            multi: false,
            initial_capacity: None,
            block_size: None,
        };
        let mut schema = Schema::new(b"index");
        schema.fields = vec![
            Field::new(
                b"t",
                FieldKind::Text {
                    weight: 1.5,
                    no_stem: false,
                    phonetic: true,
                },
            ),
            Field::new(
                b"g",
                FieldKind::Tag {
                    separator: Some(b','),
                    case_sensitive: false,
                },
            ),
            Field::new(b"n", FieldKind::Numeric),
            Field::new(b"l", FieldKind::Geo),
            Field::new(b"s", FieldKind::GeoShape(Coordinates::Flat)),
            Field::new(b"v", FieldKind::Vector(vector)),
        ];
        schema.fields[1].options.index_missing = true;
        let mut index = slotwise_search::Index::new(Arc::new(schema));
        for key in [
            "red shoes;ab,c;1;1,2;POINT(1 1);ab",
            "shoe é the red;c;-2;3,4;POLYGON((0 0,3 0,0 3));cd",
            "red",
        ] {
            index
                .update(key.as_bytes(), &SearchDocument(key.as_bytes()))
                .unwrap();
        }
        index
    }
}

impl slotwise_search::Document for SearchDocument<'_> {
    fn read(&self, field: usize, visit: &mut dyn FnMut(slotwise_search::FieldValue<'_>)) {
        if let Some(value) = self.0.split(|&byte| byte == b';').nth(field) {
            visit(slotwise_search::FieldValue::Raw(value));
        }
    }
}

impl slotwise_search::Source for SearchDocument<'_> {
    fn with_document(&self, key: &[u8], visit: &mut dyn FnMut(&dyn slotwise_search::Document)) {
        visit(&SearchDocument(key));
    }
}

/// The steps of FT.AGGREGATE, separated by spaces. What is accepted runs over a few documents on two shards.
pub fn aggregation(data: &[u8]) {
    use slotwise_search::aggregate::{Builder, Environment, MemoryLimit, Merge, Stage};
    use slotwise_search::arguments::Arguments;
    use slotwise_search::value::Value;
    static USED: std::sync::atomic::AtomicUsize = std::sync::atomic::AtomicUsize::new(0);

    let words: slotwise_foundation::resp::request::OwnedArgs =
        data.split(|byte| *byte == b' ').collect();
    let values = [
        Value::Null,
        Value::Number(1.7e9),
        Value::Number(f64::NAN),
        Value::text(b"1,2"),
        Value::text(data),
    ];
    let run = || -> Result<(), slotwise_foundation::resp::ErrorReply> {
        let (mut arguments, mut builder) = (
            Arguments::new(&words.args(Default::default()), 0),
            Builder::new(usize::MAX, 0),
        );
        while builder.parse_clause(&mut arguments)? {}
        let memory = MemoryLimit {
            used: &USED,
            bytes_max: 1 << 24,
        };
        let plan = std::sync::Arc::new(builder.finish(Environment::new(&|_| true, memory))?);
        let mut stages = [Stage::new(plan.clone()), Stage::new(plan.clone())];
        for key in 0..10 {
            stages[key % 2].add_document(&[key as u8], &|input| {
                values[(key + input) % values.len()].clone()
            })?;
        }
        let mut merge = Merge::new(
            plan.clone(),
            stages.iter_mut().map(Stage::take_partial).collect(),
        );
        loop {
            if let Some(mut results) = merge.step()? {
                for _ in 0..results.remaining() {
                    plan.present(results.take_row().expect("as many rows as announced"));
                }
                return Ok(());
            }
        }
    };
    run().ok();
}

/// A FILTER expression of VSIM, and after a NUL the attributes that it reads.
pub fn vector_filter(data: &[u8]) {
    use slotwise_vector::set::{Filter, FilterError};
    let mut parts = data.splitn(2, |byte| *byte == 0);
    let text = parts.next().unwrap_or_default();
    match Filter::parse(text) {
        Ok(filter) => _ = filter.matches(parts.next().unwrap_or_default(), &mut 0),
        Err(FilterError::Syntax(at)) => assert!(at <= text.len()),
        Err(FilterError::TooLong) => {}
    }
}

/// The body of a DUMP payload. A vector set that loads can be searched, changed and saved.
pub fn vector_set(data: &[u8]) {
    use slotwise_vector::set::{Similar, SimilarOptions, VectorSet};
    let limits = rdb::Limits::of(&Config::default());
    let Ok(Content::Value(mut value)) = rdb::restore(&rdb::seal(data.to_vec()), &limits, true)
    else {
        return;
    };
    let Some(set) = VectorSet::of_mut(&mut value) else {
        return;
    };
    let (vector, name) = (set.vector(0), set.element(0).name().to_vec());
    let mut search = Similar::new(set, &vector, SimilarOptions::default());
    assert!(search.step(set, u64::MAX) && search.remaining() == set.count().min(10));
    assert!(set.remove(&name));
    assert!(set.insert(&name, &vector, 10));
    let written = rdb::dump(&Payload::Boxed(&value), true);
    assert!(rdb::restore(&written, &limits, true).is_ok());
}
