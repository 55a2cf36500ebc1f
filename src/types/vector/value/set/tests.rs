//! Vector sets against a map. The black-box tests compare commands, filters and payloads with Redis.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};

use super::*;
use crate::tests::uniform;
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::relocate::{Cursor, Relocate, Relocator};

type Model = BTreeMap<Vec<u8>, (Vec<f32>, Vec<u8>)>;

fn assert_equal(set: &VectorSet, model: &Model, random: &mut Random) {
    set.graph.check();
    assert_eq!(
        (set.count(), set.nodes().count()),
        (model.len(), model.len())
    );
    assert_eq!(
        set.attributed(),
        model.values().filter(|it| !it.1.is_empty()).count()
    );
    for (node, (name, (vector, attributes))) in set.nodes().zip(model) {
        assert_eq!(set.find(name), Some(node));
        assert_eq!(set.graph.row(node), set.encode(vector));
        assert_eq!(
            set.element(node).attributes().unwrap_or_default(),
            attributes
        );
    }
    let names = [(); 2].map(|()| random.below(300).to_string());
    let [start, end] = names.each_ref().map(|name| {
        [
            Bound::Included(name.as_bytes()),
            Bound::Excluded(name.as_bytes()),
            Bound::Unbounded,
        ][random.below(3) as usize]
    });
    let expected = model
        .keys()
        .filter(|name| RangeBounds::<[u8]>::contains(&(start, end), &name[..]));
    assert!(
        set.range(start, end)
            .flatten()
            .map(|node| set.element(*node).name())
            .eq(expected)
    );
}

#[test]
fn writes_rollbacks_and_defragmentation_agree_with_a_map() {
    let random = &mut Random::new(1);
    for quantization in [Quantization::F32, Quantization::Int8, Quantization::Bits] {
        let mut set = VectorSet::new(Shape {
            dimension: 5,
            quantization,
            m: 4,
            projection: None,
        });
        let (mut model, mut cursor) = (Model::new(), Cursor::default());
        for round in 0..30 {
            let before = model.clone();
            set.preserve();
            for _ in 0..100 {
                let name = random.below(300).to_string().into_bytes();
                if random.below(30) < round {
                    assert_eq!(set.remove(&name), model.remove(&name).is_some());
                    continue;
                }
                let scale = [1.0, 1.0, 1.0, 0.0, f32::INFINITY][random.below(5) as usize];
                let vector: Vec<f32> = (0..5).map(|_| uniform(random) as f32 * scale).collect();
                assert_eq!(set.insert(&name, &vector, 10), !model.contains_key(&name));
                let entry = model.entry(name.clone()).or_default();
                entry.0 = vector;
                if random.below(2) == 0 {
                    entry.1 = vec![b'x'; random.below(3) as usize];
                    assert!(set.set_attributes(&name, &entry.1));
                }
                set.maintain(random.below(3000));
            }
            assert!(set.graph.deferred() < 80);
            let preserved = set.take_preserved().filter(|_| round % 3 == 1);
            if let Some(preserved) = preserved {
                (set, model) = (preserved, before);
            }
            if set.relocate(&mut cursor, &mut Relocator::moving_everything()) {
                cursor = Cursor::default();
            }
            assert_equal(&set, &model, random);
        }
        while set.free_chunk() {}
    }
}

#[test]
fn a_loaded_graph_without_links_is_still_searched() {
    let mut import = Import::new(Shape {
        dimension: 1,
        quantization: Quantization::Int8,
        m: 4,
        projection: None,
    });
    let vector = StoredVector {
        codes: &[127],
        range: 1.0,
        length: 1.0,
    };
    for id in 0..1000_u64 {
        import
            .add(id, (&id.to_le_bytes(), b""), vector, &[&[]])
            .unwrap();
    }
    let set = import.finish();
    let mut search = Similar::new(&set, &[1.0], SimilarOptions::default());
    while !search.step(&set, 1) {}
    assert_eq!(search.remaining(), 10);
}

#[test]
fn deep_nesting_uses_no_stack() {
    let text = ["(!".repeat(50_000), ".a".into(), ")".repeat(50_000)].concat();
    let filter = Filter::parse(text.as_bytes()).unwrap();
    assert!(filter.matches(br#"{"a":true}"#, &mut 0));
    assert!(!filter.matches(
        format!("{{\"a\":{}", "[".repeat(100_000)).as_bytes(),
        &mut 0
    ));
}
