//! Vector indexes against a brute-force model.

use std::collections::BTreeMap;

use roaring::RoaringBitmap;

use super::*;
use slotwise_foundation::base::random::Random;

const SMALL_GRAPH: Algorithm = Algorithm::Hnsw(HnswOptions {
    m: 8,
    ef_construction: 40,
    ef_runtime: 40,
    epsilon: 0.01,
});

pub(super) fn uniform(random: &mut Random) -> f64 {
    random.below(2_000_001) as f64 / 1e6 - 1.0
}

struct Model {
    index: VectorIndex,
    documents: BTreeMap<u32, Vec<u8>>,
}

fn source(documents: &BTreeMap<u32, Vec<u8>>) -> impl FnMut(u32, &mut Vec<u8>) {
    |document, out| out.extend(&documents[&document])
}

impl Model {
    fn new(element: ElementType, dimension: usize, metric: Metric, algorithm: Algorithm) -> Model {
        Model {
            index: VectorIndex::new(
                Space {
                    element,
                    dimension,
                    metric,
                },
                algorithm,
            ),
            documents: BTreeMap::new(),
        }
    }

    fn blob(&self, mut value: impl FnMut(usize) -> f64) -> Vec<u8> {
        let (space, mut blob) = (self.index.space, Vec::new());
        (0..space.dimension).for_each(|at| space.element.encode(value(at), &mut blob));
        blob
    }

    fn insert(&mut self, document: u32, blobs: Vec<u8>) {
        match self.index.insert(document, document.into(), &blobs) {
            Ok(()) => self.documents.insert(document, blobs),
            Err(_) => self.documents.remove(&document),
        };
    }

    fn remove(&mut self, document: u32) {
        assert_eq!(
            self.index.remove(document),
            self.documents.remove(&document).is_some()
        );
    }

    fn maintain(&mut self, mut budget: u64) {
        self.index
            .maintain(&mut source(&self.documents), &mut budget);
    }

    fn settle(&mut self) {
        self.maintain(u64::MAX);
        assert!(!self.index.needs_maintenance());
        self.index.parts.iter().for_each(|it| it.graph.check());
    }

    fn search(&self, blob: &[u8], target: Target, filter: Option<&RoaringBitmap>) -> Vec<Neighbor> {
        let mut search = self.index.search(blob, VectorQuery::new(target)).unwrap();
        while !search.step(&self.index, filter, &mut source(&self.documents), &mut 0) {}
        let mut found = search.finish();
        found.sort();
        found
    }

    /// The `count` nearest, with ties.
    fn truth(&self, query: &[u8], count: usize, filter: Option<&RoaringBitmap>) -> Vec<Neighbor> {
        let mut all = Vec::new();
        for (&document, blobs) in &self.documents {
            if filter.is_none_or(|it| it.contains(document)) {
                let distances = blobs
                    .chunks(query.len())
                    .map(|it| self.index.space.distance(query, it));
                all.push(Neighbor {
                    document,
                    distance: distances.fold(f64::INFINITY, f64::min),
                });
            }
        }
        all.sort();
        let limit = all.get(count - 1).map_or(f64::INFINITY, |it| it.distance);
        all.retain(|it| it.distance <= limit);
        all
    }

    /// The recall of KNN and range queries, with and without a filter.
    fn recall(&self, queries: &[Vec<u8>]) -> f64 {
        let most: RoaringBitmap = (0..5000).filter(|it| it % 5 > 0).collect();
        let mut sum = 0.0;
        for (number, query) in queries.iter().enumerate() {
            let filter = (number % 2 == 0).then_some(&most);
            let truth = self.truth(query, 10, filter);
            for target in [Target::Nearest(10), Target::Within(truth[9].distance)] {
                let found = self.search(query, target, filter);
                sum += found
                    .iter()
                    .take(10)
                    .filter(|it| truth.contains(it))
                    .count() as f64
                    / 20.0;
            }
        }
        sum / queries.len() as f64
    }
}

#[test]
fn distances_have_their_documented_meaning() {
    for element in ElementType::ALL {
        for (metric, expected) in [
            (Metric::L2, 18.0),
            (Metric::Ip, -3.0),
            (Metric::Cosine, 0.2),
        ] {
            let model = Model::new(element, 2, metric, Algorithm::Flat);
            let (a, b) = (
                model.blob(|at| [3.0, 4.0][at]),
                model.blob(|at| [0.0, 1.0][at]),
            );
            assert!((model.index.space.distance(&a, &b) - expected).abs() < 1e-7);
        }
    }
}

#[test]
fn an_invalid_blob_leaves_the_document_without_vectors() {
    let mut model = Model::new(ElementType::F32, 2, Metric::L2, SMALL_GRAPH);
    for invalid in [vec![], vec![0; 12], [[0; 8], [0xff; 8]].concat()] {
        model.insert(1, vec![0; 8]);
        assert!(model.index.insert(1, 0, &invalid).is_err());
        assert!(model.index.is_empty());
    }
}

#[test]
fn flat_is_exact_for_every_type_metric_and_magnitude() {
    let random = &mut Random::new(1);
    let shapes = [
        (3, 0.0, 2.0),
        (40, 0.0, 100.0),
        (20, 100.0, 1.0),
        (20, 0.0, 1e-22),
        (20, 0.0, 1e19),
        (5, 0.0, 1e60),
    ];
    for (element, metric) in ElementType::ALL
        .into_iter()
        .flat_map(|it| Metric::ALL.map(|metric| (it, metric)))
    {
        for (dimension, center, spread) in shapes {
            let mut model = Model::new(element, dimension, metric, Algorithm::Flat);
            for _ in 0..100 {
                let count = 1 + random.below(2);
                let blobs = (0..count)
                    .flat_map(|_| model.blob(|_| center + spread * uniform(random)))
                    .collect();
                model.insert(random.below(150) as u32, blobs);
                model.remove(random.below(150) as u32);
                model.maintain(0);
            }
            model.insert(0, model.blob(|_| 0.0));
            let even: RoaringBitmap = (0..200).step_by(2).collect();
            for (blobs, filter) in model.documents.values().zip([None, Some(&even), None]) {
                let query = &blobs[..model.index.space.blob_len()];
                let truth = model.truth(query, 5, filter);
                for target in [
                    Target::Nearest(5),
                    Target::Within(truth.last().unwrap().distance),
                ] {
                    assert_eq!(
                        model.search(query, target, filter),
                        truth,
                        "{:?} {spread}",
                        model.index.space
                    );
                }
            }
        }
    }
}

#[test]
fn recall_survives_difficult_data_and_replacement() {
    type Shape = fn(usize, u64, f64) -> f64;
    let shapes: [(&str, usize, Metric, Shape); 6] = [
        ("plain", 20, Metric::Cosine, |_, _, noise| noise),
        ("a line", 1, Metric::L2, |_, _, noise| noise),
        ("far from the origin", 20, Metric::L2, |_, _, noise| {
            1000.0 + noise
        }),
        ("tight clusters", 20, Metric::L2, |at, group, noise| {
            noise + if at as u64 == group { 500.0 } else { 0.0 }
        }),
        ("unequal lengths", 20, Metric::Ip, |_, group, noise| {
            noise * (group + 1) as f64
        }),
        ("duplicates", 8, Metric::L2, |_, group, noise| {
            if group < 3 { 1.0 } else { noise }
        }),
    ];
    for (name, dimension, metric, shape) in shapes {
        let mut random = Random::new(2);
        let mut model = Model::new(ElementType::F32, dimension, metric, SMALL_GRAPH);
        let mut draw = |model: &Model| {
            let group = random.below(10);
            model.blob(|at| shape(at, group, uniform(&mut random)))
        };
        for document in (0..1200).chain((0..1200).step_by(2)) {
            model.insert(document, draw(&model));
            model.maintain(100_000);
        }
        model.settle();
        let queries: Vec<_> = (0..20).map(|_| draw(&model)).collect();
        let recall = model.recall(&queries);
        assert!(recall > 0.9, "{name}: {recall}");
        model.settle();
        let stats = model.index.stats();
        assert!(
            stats.recall_expected == 10 && stats.recall_found > 5,
            "{name}: {stats:?}"
        );
    }
}

#[test]
fn queries_continue_across_changes_and_removal_frees_the_memory() {
    let random = &mut Random::new(3);
    let mut model = Model::new(ElementType::F32, 20, Metric::L2, SMALL_GRAPH);
    let query = model.blob(|_| 0.1);
    model.insert(1500, query.clone());
    for round in 0..100 {
        let options = VectorQuery {
            exact: round % 2 == 0,
            ..VectorQuery::new(Target::Nearest(3))
        };
        let mut search = model.index.search(&query, options).unwrap();
        while !search.step(&model.index, None, &mut source(&model.documents), &mut 0) {
            match random.below(4) {
                0 => model.remove(random.below(1500) as u32),
                _ => model.insert(random.below(1500) as u32, model.blob(|_| uniform(random))),
            }
            model.maintain(random.below(60_000));
        }
        assert_eq!(search.finish()[0].document, 1500);
    }
    model.settle();
    (0..=1500).for_each(|document| model.remove(document));
    model.settle();
    assert!(model.index.bytes() < 10_000);
}
