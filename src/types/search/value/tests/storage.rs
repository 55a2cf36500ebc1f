//! Updates, removal and maintenance of the index.

use super::*;
use crate::index::postings::Postings;
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::relocate::{Cursor, Relocate, Relocator};

#[test]
fn an_invalid_value_removes_the_whole_document() {
    let mut index = Index::new(Arc::new(schema()));
    for (field, value) in [
        (NUMBER, "x"),
        (PLACE, "1,99"),
        (AREA, "POINT(1)"),
        (VECTOR, "abc"),
    ] {
        index
            .update(
                b"key",
                &Record::new(&[(BODY, "running"), (TAG, "a"), (VECTOR, "ab")]),
            )
            .unwrap();
        assert_eq!(
            index
                .update(b"key", &Record::new(&[(TAG, "b"), (field, value)]))
                .unwrap_err()
                .field,
            field
        );
        let info = index.info();
        assert_eq!(
            (
                info.documents,
                info.terms,
                info.records,
                info.positions,
                info.id_limit
            ),
            (0, 0, 0, 0, 1)
        );
        index.check();
    }
}

#[test]
fn added_fields_and_synonyms_apply_from_the_next_update() {
    let (mut before, mut after) = (schema(), schema());
    before.fields.truncate(1);
    after.add_synonym(b"1", b"x");
    after.add_synonym(b"1", b"z");
    let (mut corpus, record) = (
        Corpus::new(before, 1),
        Record::new(&[(TITLE, "x"), (BODY, "y"), (NUMBER, "1")]),
    );
    corpus.set(0, Some(record.clone()));
    corpus.shards[0].set_schema(Arc::new(after));
    corpus.expect(&[("x", "0"), ("y|z|@n==1", "")]);
    corpus.set(0, Some(record));
    corpus.expect(&[("y z @n==1", "0")]);
    corpus.compare_with_rebuild();
}

#[test]
fn the_comparison_with_a_rebuild_sees_a_stale_value() {
    for (field, a, b) in [
        (BODY, "x y", "y x"),
        (TAG, "x", "y"),
        (NUMBER, "1", "2"),
        (VECTOR, "aa", "ab"),
    ] {
        let [a, b] = [a, b].map(|value| Corpus::of(schema(), field, &[value]));
        assert!(a.shards[0].difference(&b.shards[0]).is_some());
    }
}

#[test]
fn deleting_documents_returns_their_memory() {
    let mut corpus = Corpus::new(schema(), 1);
    let record = |key| {
        Record(vec![
            (BODY, format!("a{key} b{key} c{key}")),
            (TAG, format!("t{key}")),
            (NUMBER, format!("{key}")),
        ])
    };
    (0..4200).for_each(|key| corpus.set(key, Some(record(key))));
    let full = corpus.shards[0].heap_bytes();
    (0..4200)
        .filter(|key| key % 10 != 0)
        .for_each(|key| corpus.set(key, None));
    assert!(corpus.shards[0].heap_bytes() < full / 4);
    let mut relocator = Relocator::moving_everything();
    relocator.set_budget(1_000_000);
    assert!(corpus.shards[0].relocate(&mut Cursor::default(), &mut relocator));
    (0..4190).for_each(|key| corpus.set(key, None));
    assert!(corpus.shards[0].heap_bytes() < full / 50);
    corpus.expect(&[("-x", "4190"), ("@n>0", "4190")]);
    corpus.set(7, Some(record(7)));
    corpus.expect(&[("a7 @tag:{t7} @n==7", "7")]);
    corpus.compare_with_rebuild();
}

#[test]
fn defragmentation_and_freeing_are_incremental() {
    let (mut corpus, random) = (Corpus::new(schema(), 1), &mut Random::new(1));
    (0..500).for_each(|key| corpus.set(key, Some(model::record(random))));
    let (mut cursor, mut relocator) = (Cursor::default(), Relocator::moving_everything());
    let steps = (0..).position(|_| {
        relocator.set_budget(50);
        corpus.shards[0].relocate(&mut cursor, &mut relocator)
    });
    assert!(steps > Some(10) && relocator.hits > 400);
    corpus.compare_with_rebuild();
    assert!((0..).position(|_| corpus.shards[0].free_some(50)) > Some(10));
}

#[test]
fn postings_agree_with_a_map_across_block_boundaries() {
    let (mut postings, mut bytes, mut model, mut random) =
        (Postings::default(), 0, BTreeMap::new(), Random::new(2));
    for round in 0..20_000 {
        let id = (62_000 + random.below(7000) + random.below(100) / 99 * 200_000) as u32;
        if random.below(4) > 0 {
            assert_eq!(
                postings.set(id, round, &mut bytes),
                model.insert(id, round).is_none()
            );
        } else {
            assert_eq!(postings.remove(id, &mut bytes), model.remove(&id).is_some());
        }
        let read = postings
            .reader(id - 20)
            .runs(id + 20)
            .flatten()
            .map(|entry| entry.payload);
        assert!(read.eq(model.range(id - 20..id + 20).map(|(_, payload)| *payload)));
    }
    assert_eq!(postings.check(), bytes);
    assert!(model.keys().all(|&id| postings.remove(id, &mut bytes)));
    assert_eq!(bytes, 0);
}

#[test]
fn dictionary_scans_resume_where_they_stopped() {
    let mut index = Index::new(Arc::new(schema()));
    index
        .update(
            b"key",
            &Record::new(&[(TAG, "b,,a"), (BODY, "cars cart bar dog")]),
        )
        .unwrap();
    let mut tags: Vec<Vec<u8>> = Vec::new();
    for _ in 0..5 {
        index.tag_values_after(TAG, tags.last().cloned().as_deref(), &mut |tag| {
            tags.push(tag.to_vec());
            false
        });
    }
    assert_eq!(tags.join(&b','), b",a,b");
    let (mut words, mut cursor) = (Vec::new(), Vec::new());
    while !index.similar_terms(b"car", 1, &mut cursor, 1, &mut |word, _| {
        words.push(word.to_vec())
    }) {}
    assert_eq!(words.join(&b','), b"bar,cars,cart");
}
