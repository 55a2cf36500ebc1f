//! Suggestion dictionaries against a map.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::repeat_with;

use super::*;
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::relocate::{Cursor, Relocate, Relocator};

type Model = BTreeMap<String, Suggestion>;

fn word(random: &mut Random) -> String {
    (0..random.below(6))
        .map(|_| ['a', 'b', 'B', 'é'][random.below(4) as usize])
        .collect()
}

fn change(dictionary: &mut Suggestions, model: &mut Model, random: &mut Random) {
    let text = word(random);
    if random.below(3) == 0 {
        assert_eq!(
            dictionary.remove(text.as_bytes()),
            model.remove(&text).is_some()
        );
    } else {
        let suggestion = Suggestion::new(
            text.as_bytes(),
            random.below(9) as f32 - 2.0,
            word(random).as_bytes(),
        );
        dictionary.insert(Suggestion::new(
            suggestion.text(),
            suggestion.score,
            suggestion.payload_bytes(),
        ));
        model.insert(text, suggestion);
    }
}

fn assert_same(dictionary: &Suggestions, model: &Model) {
    assert_eq!(dictionary.len(), model.len());
    assert!(
        model
            .values()
            .all(|it| dictionary.get(it.text()) == Some(it))
    );
    assert_eq!(
        dictionary.heap_bytes() - size_of::<Suggestions>(),
        model.values().map(Suggestion::heap_bytes).sum::<usize>()
    );
}

fn starts_within(text: &[char], prefix: &[char], edits: usize) -> bool {
    let skip = |from_text: usize, from_prefix: usize, edits| {
        text.len() >= from_text && starts_within(&text[from_text..], &prefix[from_prefix..], edits)
    };
    prefix.is_empty()
        || (text.first() == prefix.first() && skip(1, 1, edits))
        || (edits > 0 && (skip(1, 1, 0) || skip(0, 1, 0) || skip(1, 0, 0)))
}

#[test]
fn completions_are_all_matches_in_the_order_of_their_scores() {
    let (mut dictionary, mut model, mut random) =
        (Suggestions::default(), Model::new(), Random::new(1));
    let letters = |text: &str| text.to_lowercase().chars().collect::<Vec<_>>();
    for round in 0..1000 {
        change(&mut dictionary, &mut model, &mut random);
        let (prefix, edits) = (word(&mut random), round % 2);
        let expected = model
            .keys()
            .filter(|it| starts_within(&letters(it), &letters(&prefix), edits));
        let expected: BTreeSet<_> = expected.map(String::as_bytes).collect();
        let mut search = Completion::new(&dictionary, prefix.as_bytes(), edits == 1);
        assert_eq!(
            repeat_with(|| search.count_step()).flatten().next(),
            Some(expected.len()),
            "{prefix}"
        );
        let found: Vec<_> = repeat_with(|| search.next_step())
            .flatten()
            .take(expected.len())
            .collect();
        assert!(found.is_sorted_by_key(|(it, score)| (-score, it.folded(), it.text())));
        assert_eq!(
            found
                .iter()
                .map(|(it, _)| it.text())
                .collect::<BTreeSet<_>>(),
            expected
        );
    }
}

#[test]
fn the_best_completions_do_not_need_a_scan() {
    let mut dictionary = Suggestions::default();
    for number in 10_000..30_000 {
        dictionary.insert(Suggestion::new(
            format!("a{number}").as_bytes(),
            (number / 5000) as f32,
            &[],
        ));
    }
    let mut search = Completion::new(&dictionary, b"a", false);
    assert!(
        repeat_with(|| search.next_step())
            .take(300)
            .flatten()
            .count()
            >= 10
    );
}

#[test]
fn a_walk_preserves_the_content_during_writes_and_defragmentation() {
    let (mut dictionary, mut model, mut random) =
        (Suggestions::default(), Model::new(), Random::new(2));
    let mut relocator = Relocator::moving_everything();
    for _ in 0..30 {
        let (before, mut cursor) = (model.clone(), Cursor::default());
        dictionary.start_walk();
        change(&mut dictionary, &mut model, &mut random);
        while !dictionary.relocate(&mut cursor, &mut relocator) {
            change(&mut dictionary, &mut model, &mut random);
        }
        let mut preserved = dictionary.finish_walk().unwrap();
        assert_same(&preserved, &before);
        while !preserved.free_incrementally(3) {}
        assert_same(&dictionary, &model);
    }
    let (mut relocator, mut cursor) = (Relocator::moving_everything(), Cursor::default());
    while !dictionary.relocate(&mut cursor, &mut relocator) {}
    let payloads = model.values().filter(|it| it.payload.is_some()).count();
    assert!(payloads > 0);
    assert_eq!(
        relocator.hits,
        2 * (model.len() + payloads) as u64 - u64::from(model.contains_key(""))
    );
}
