//! Arrays against a `BTreeMap`, under seeded random writes.

use std::collections::BTreeMap;

use super::*;
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::relocate::{Cursor, Relocate, Relocator};

type Entries = Vec<(u64, Vec<u8>)>;

fn text_of(element: &Element) -> Vec<u8> {
    element.with_text(<[u8]>::to_vec)
}

fn entries(array: &Array, span: Span) -> Entries {
    let (mut found, mut rest) = (Entries::new(), Some(span));
    while let Some(span) = rest {
        rest = array.visit(span, |index, element| {
            found.push((index, text_of(element)));
            !found.len().is_multiple_of(7)
        });
    }
    found
}

struct Pair {
    array: Array,
    model: BTreeMap<u64, Vec<u8>>,
    random: Random,
    indexes: Span,
}

impl Pair {
    fn new(seed: u64) -> Pair {
        let bounds = [
            (0, 40),
            (0, 300),
            (3900, 4300),
            (0, 9000),
            (0, 200_000),
            (INDEX_MAX - 5000, INDEX_MAX),
            (0, INDEX_MAX),
        ];
        let (low, high) = bounds[seed as usize % bounds.len()];
        let mut pair = Pair {
            array: Array::default(),
            model: BTreeMap::new(),
            random: Random::new(seed),
            indexes: Span::new(low, high),
        };
        (0..200).for_each(|_| pair.write());
        pair
    }

    fn index(&mut self) -> u64 {
        self.indexes.first + self.random.next_u64() % self.indexes.width()
    }

    fn set(&mut self, index: u64) {
        let suffix = ["", ".5", ".1", "x", " and a longer text"][self.random.below(5) as usize];
        let text = format!("{}{suffix}", self.random.below(1000)).into_bytes();
        assert_eq!(
            self.array.set(index, Element::new(&text)),
            self.model.insert(index, text).is_none()
        );
    }

    fn resize(&mut self, size: u64) {
        let (length, mut kept) = (self.array.length(), Vec::new());
        let mut index = self.array.next_index() % length;
        while (kept.len() as u64) < size {
            index = index.checked_sub(1).unwrap_or(length - 1);
            let Some(text) = self.model.remove(&index) else {
                break;
            };
            kept.push(text);
        }
        self.model = (0..).zip(kept.into_iter().rev()).collect();
        self.array.resize_ring(size);
    }

    fn write(&mut self) {
        let index = self.index();
        let existing = self.model.range(index..).next().map_or(index, |it| *it.0);
        match self.random.below(200) {
            0 if !self.model.is_empty() => self.resize(1 + index % 80),
            0..4 => {
                let span = Span::new(index, self.index());
                self.array.remove_span(span, &mut Array::default());
                self.model
                    .retain(|index, _| !(span.low()..=span.high()).contains(index));
            }
            4..7 => (index..=INDEX_MAX)
                .take(50)
                .for_each(|index| self.set(index)),
            7..10 => (0..=index).rev().take(50).for_each(|index| self.set(index)),
            10..20 => self.array.seek(existing + 1),
            20..70 => assert_eq!(
                self.array.remove(existing),
                self.model.remove(&existing).is_some()
            ),
            _ => self.set(index),
        }
        assert_eq!(self.array.count(), self.model.len());
        assert_eq!(
            self.array.length(),
            self.model.last_key_value().map_or(0, |it| it.0 + 1)
        );
        assert_eq!(
            self.array.get(existing).map(text_of).as_ref(),
            self.model.get(&existing)
        );
    }

    fn check(&self, span: Span) {
        let within = self.model.range(span.low()..=span.high());
        let mut expected: Entries = within.map(|(index, text)| (*index, text.clone())).collect();
        if span.is_descending() {
            expected.reverse();
        }
        assert_eq!(entries(&self.array, span), expected);
    }
}

#[test]
fn an_element_returns_the_text_that_it_was_given() {
    let numbers = "0 -0 - 007 0.0 -0.0 2.0 2.50 .5 5. 0.1 1e3 1.2.3 nan 2305843009213693951 2305843009213693952 -9223372036854775808";
    let strings = [0, 7, 8, 0x7fff, 0x8000, 70_000].map(|len| "\0".repeat(len));
    let texts: Vec<&str> = numbers
        .split(' ')
        .chain(strings.iter().map(String::as_str))
        .collect();
    for text in &texts {
        let element = Element::new(text.as_bytes());
        assert_eq!(text_of(&element.clone()), text.as_bytes());
        for other in &texts {
            assert_eq!(element == Element::new(other.as_bytes()), text == other);
        }
    }
}

#[test]
fn ranges_agree_with_the_model() {
    for mut pair in (0..21).map(Pair::new) {
        for _ in 0..100 {
            (0..10).for_each(|_| pair.write());
            let span = Span::new(pair.index(), pair.index());
            pair.check(span);
        }
        let layout = pair.array.statistics();
        assert_eq!(
            layout.dense_slices + layout.sparse_slices,
            pair.array.slices_and_blocks().0
        );
    }
}

#[test]
fn a_walk_during_writes_sees_the_original_elements() {
    for mut pair in (0..70).map(Pair::new) {
        let (original, mut walked) = (entries(&pair.array, Span::ALL), Entries::new());
        pair.array.start_walk();
        while !pair.array.walk_step(9, |index, element| {
            walked.push((index, text_of(element)));
            !index.is_multiple_of(11)
        }) {
            (0..5).for_each(|_| pair.write());
        }
        assert_eq!(walked, original);
        pair.check(Span::ALL);
    }
}

#[test]
fn a_rollback_restores_the_elements_and_the_insert_position() {
    for mut pair in (0..70).map(Pair::new) {
        let original = pair.array.duplicate();
        pair.array.start_walk();
        (0..100).for_each(|_| pair.write());
        pair.array.roll_back();
        assert_eq!(
            entries(&pair.array, Span::ALL),
            entries(&original, Span::ALL)
        );
        assert_eq!(pair.array.next_index(), original.next_index());
    }
}

#[test]
fn defragmentation_moves_every_allocation_once_and_tolerates_writes() {
    for mut pair in (0..21).map(Pair::new) {
        let (mut cursor, mut relocator) = (Cursor::default(), Relocator::moving_everything());
        while !pair.array.relocate(&mut cursor, &mut relocator) {}
        assert_eq!(
            relocator.moved_bytes,
            pair.array.memory_bytes(0) - Array::default().memory_bytes(0)
        );
        cursor = Cursor::default();
        while !pair.array.relocate(&mut cursor, &mut relocator) {
            relocator.set_budget(10);
            pair.write();
        }
        pair.check(Span::ALL);
    }
}

#[test]
fn a_removed_range_is_freed_incrementally() {
    let (mut array, mut garbage) = (Array::default(), Array::default());
    for index in 0..10_000 {
        array.set(index, Element::new(b"an allocated string"));
    }
    array.remove_span(Span::ALL, &mut garbage);
    assert_eq!(
        (1..1000).find(|_| garbage.free_incrementally(100)),
        Some(100)
    );
}
