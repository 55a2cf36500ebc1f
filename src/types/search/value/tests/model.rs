//! Compares random queries with a naive evaluator, for any shard count and step size, and during writes.

use std::cmp::Ordering;

use super::*;
use crate::{Scan, Scorer, compare_keys, edit_distance};
use slotwise_foundation::base::random::Random;

pub(super) fn word(random: &mut Random) -> String {
    let vocabulary = 2 << random.below(8);
    format!("w{}", random.below(vocabulary))
}

pub(super) fn words(random: &mut Random, max: u64) -> String {
    Vec::from_iter((0..=random.below(max)).map(|_| word(random))).join(" ")
}

pub(super) fn record(random: &mut Random) -> Record {
    let mut values = vec![
        (TITLE, words(random, 3)),
        (BODY, words(random, 8)),
        (VECTOR, (10 + random.below(90)).to_string()),
    ];
    for _ in 0..2 {
        values.extend([(TAG, word(random)), (NUMBER, random.below(500).to_string())]);
    }
    values.retain(|_| random.below(4) > 0);
    Record(values)
}

pub(super) fn tokens(record: &Record, field: usize) -> impl Iterator<Item = &str> {
    record.values(field).flat_map(|text| text.split(' '))
}

fn frequency(record: &Record, accept: &dyn Fn(&str) -> bool) -> f64 {
    let count = |field| tokens(record, field).filter(|token| accept(token)).count();
    (2 * count(TITLE) + count(BODY)) as f64
}

/// Returns the score of a matching document.
pub(super) type Oracle = Box<dyn Fn(&Record) -> Option<f64>>;

fn bm25(corpus: &Corpus, word: &str, is_tag: bool) -> Oracle {
    let (word, all) = (word.to_owned(), corpus.records.len() as f64);
    let occurrences = move |record: &Record| match is_tag {
        true => f64::from(record.values(TAG).any(|tag| tag == word)),
        false => frequency(record, &|token| token == word),
    };
    let matching = corpus
        .records
        .values()
        .filter(|record| occurrences(record) > 0.0)
        .count() as f64;
    let average = corpus
        .records
        .values()
        .map(|record| frequency(record, &|_| true))
        .sum::<f64>()
        / all;
    let idf = (1.0 + (all - matching + 0.5) / (matching + 0.5)).ln();
    Box::new(move |record| {
        let f = occurrences(record);
        (f > 0.0).then(|| {
            idf * f * 2.2 / (f + 1.2 * (0.25 + 0.75 * frequency(record, &|_| true) / average))
        })
    })
}

fn filter(text: String, test: impl Fn(&Record) -> bool + 'static) -> (String, Oracle) {
    (text, Box::new(move |record| test(record).then_some(0.0)))
}

fn leaf(corpus: &Corpus, random: &mut Random) -> (String, Oracle) {
    let (a, b, min, width) = (
        word(random),
        word(random),
        random.below(500),
        1 << random.below(9),
    );
    match random.below(9) {
        0 => {
            let tags = [&a, &b].map(|tag| bm25(corpus, tag, true));
            (
                format!("@tag:{{{a}|{b}}}"),
                Box::new(move |record| {
                    tags.iter()
                        .filter_map(|tag| tag(record))
                        .reduce(|a, b| a + b)
                }),
            )
        }
        1 => filter(format!("@n:[{min} ({}]", min + width), move |record| {
            record
                .values(NUMBER)
                .any(|number| (min..min + width).contains(&number.parse().unwrap()))
        }),
        2 => filter("ismissing(@tag)".into(), |record| {
            record.values(TAG).next().is_none()
        }),
        3 => filter(format!("@body:{a}*=>{{$weight: 0}}"), move |record| {
            tokens(record, BODY).any(|token| token.starts_with(&a))
        }),
        4 => filter(format!("@title:%{a}%=>{{$weight: 0}}"), move |record| {
            tokens(record, TITLE).any(|token| levenshtein(token, &a) <= 1)
        }),
        5 => {
            let (slop, in_order) = (random.below(3) as usize, random.below(2) == 0);
            filter(
                format!("@body:({a} {b})=>{{$slop: {slop}; $inorder: {in_order}; $weight: 0}}"),
                move |record| {
                    let body = Vec::from_iter(tokens(record, BODY));
                    let is_near = |i: usize, j: usize| {
                        i.abs_diff(j) <= slop + 1 && (i < j || i > j && !in_order)
                    };
                    (0..body.len()).any(|i| {
                        body[i] == a && (0..body.len()).any(|j| body[j] == b && is_near(i, j))
                    })
                },
            )
        }
        6 => filter(
            format!("@v:[VECTOR_RANGE {} $v]", min / 20),
            move |record| {
                record.values(VECTOR).any(|vector| {
                    vector
                        .bytes()
                        .map(|x| u64::from(x.abs_diff(b'5')).pow(2))
                        .sum::<u64>()
                        <= min / 20
                })
            },
        ),
        _ => (format!("'{a}'"), bm25(corpus, &a, false)),
    }
}

pub(super) fn query(corpus: &Corpus, random: &mut Random, depth: u64) -> (String, Oracle) {
    if random.below(depth + 1) == 0 {
        return leaf(corpus, random);
    }
    let ((a, left), (b, right)) = (
        query(corpus, random, depth - 1),
        query(corpus, random, depth - 1),
    );
    match random.below(5) {
        0 => (
            format!("({a} {b})"),
            Box::new(move |record| Some(left(record)? + right(record)?)),
        ),
        1 => (
            format!("({a} ~{b})"),
            Box::new(move |record| Some(left(record)? + right(record).unwrap_or(0.0))),
        ),
        2 => filter(format!("-{a}"), move |record| left(record).is_none()),
        _ => (
            format!("({a}|{b})=>{{$weight: 3}}"),
            Box::new(move |record| {
                Some(
                    3.0 * left(record)
                        .into_iter()
                        .chain(right(record))
                        .reduce(|a, b| a + b)?,
                )
            }),
        ),
    }
}

pub(super) fn corpus(seed: u64, documents: u64, shards: usize) -> Corpus {
    let (mut corpus, random) = (Corpus::new(schema(), shards), &mut Random::new(seed));
    corpus.bind("v", "55");
    for _ in 0..2 * documents {
        corpus.set(
            random.below(documents) as usize,
            (random.below(8) > 0).then(|| record(random)),
        );
    }
    corpus
}

fn compare_fields(a: &Record, b: &Record, field: usize, descending: bool) -> Ordering {
    let [a, b] = [a, b].map(|record| {
        record
            .values(field)
            .next()
            .map(|text| (text.parse::<u32>().ok(), text))
    });
    a.is_none()
        .cmp(&b.is_none())
        .then(if descending { b.cmp(&a) } else { a.cmp(&b) })
}

fn compare_with_oracle(corpus: &Corpus, text: &str, oracle: &Oracle, selection: Selection) {
    let mut all = corpus.search(text, top(Order::Score, usize::MAX));
    let expected = corpus
        .records
        .iter()
        .filter(|(key, record)| !corpus.is_hidden(key) && oracle(record).is_some())
        .count();
    assert_eq!(all.hits.len(), expected, "{text}");
    for (hit, ()) in &all.hits {
        assert!(
            oracle(&corpus.records[&hit.key[..]])
                .is_some_and(|score| (score - hit.score).abs() < 1e-4),
            "{text}: {hit:?}"
        );
    }
    all.hits.sort_by(|(a, ()), (b, ())| {
        let by_value = match selection.order {
            Order::Field {
                field, descending, ..
            } => compare_fields(
                &corpus.records[&a.key[..]],
                &corpus.records[&b.key[..]],
                field,
                descending,
            ),
            _ => b.score.total_cmp(&a.score),
        };
        by_value.then(match selection.order {
            Order::Field {
                reverses_ties: true,
                ..
            } => compare_keys(&b.key, &a.key),
            _ => compare_keys(&a.key, &b.key),
        })
    });
    all.hits.truncate(selection.limit);
    let best = corpus.search(text, selection);
    assert_eq!(
        (best.total, keys(&best)),
        (expected as u64, keys(&all)),
        "{text}"
    );
}

#[test]
fn queries_agree_with_a_naive_evaluator_for_any_shard_count() {
    for (seed, documents, queries) in [(1, 10, 100), (2, 300, 200), (3, 6500, 20)] {
        let (mut whole, mut sharded, random) = (
            corpus(seed, documents, 1),
            corpus(seed, documents, 3),
            &mut Random::new(seed),
        );
        whole.compare_with_rebuild();
        for _ in 0..queries {
            let (text, oracle) = query(&whole, random, 3);
            let order = match random.below(8) as usize {
                field @ ..=NUMBER => Order::Field {
                    field,
                    descending: random.below(2) == 0,
                    reverses_ties: random.below(2) == 0,
                },
                _ => Order::Score,
            };
            let selection = top(order, (1 << random.below(10)) - 1);
            whole.hidden = (random.below(4) == 0).then_some(b'7');
            whole.options.scorer = Scorer::Bm25Std;
            compare_with_oracle(&whole, &text, &oracle, selection);

            whole.options.scorer =
                [Scorer::Bm25Std, Scorer::Bm25StdNorm, Scorer::TfIdf][random.below(3) as usize];
            (sharded.options.scorer, sharded.hidden, sharded.budget) =
                (whole.options.scorer, whole.hidden, 1 << random.below(20));
            let text = if random.below(5) == 0 {
                text + "=>[KNN 7 @v $v]"
            } else {
                text
            };
            let [a, b] = [&whole, &sharded].map(|corpus| {
                let found = corpus.search(&text, selection);
                (
                    found.total,
                    keys(&found),
                    Vec::from_iter(found.hits.iter().map(|(hit, ())| hit.score)),
                )
            });
            assert_eq!(a, b, "{text}");
        }
    }
}

#[test]
fn a_paused_query_finds_each_unchanged_match_once_and_only_current_matches() {
    let (mut corpus, random) = (corpus(4, 300, 1), &mut Random::new(4));
    for _ in 0..300 {
        let (text, oracle) = query(&corpus, random, 2);
        let query = corpus.parse(&text).unwrap();
        let mut scan = Scan::new(query.clone(), corpus.survey(&query), true);
        let mut search = Search::new(
            query.clone(),
            corpus.survey(&query),
            top(Order::Score, 1000),
        );
        let (mut unchanged, mut scanned, mut done) = (corpus.records.clone(), Vec::new(), false);
        while !done {
            let verify = |key: &[u8]| assert!(oracle(&corpus.records[key]).is_some(), "{text}");
            done = search.step(&corpus.shards[0], &corpus, 5000, &mut |hit| {
                verify(&hit.key)
            });
            done &= scan.step(&corpus.shards[0], &corpus, 5000, &mut |found| {
                verify(found.key);
                scanned.push(found.key.to_vec());
                1000
            });
            let key = random.below(300) as usize;
            corpus.set(key, (random.below(3) > 0).then(|| record(random)));
            unchanged.remove(key.to_string().as_bytes());
        }
        let mut searched = Vec::from_iter(
            search
                .finish()
                .hits
                .into_iter()
                .map(|(hit, ())| hit.key.to_vec()),
        );
        searched.sort();
        assert!(searched.is_sorted_by(|a, b| a < b), "{text}");
        unchanged.retain(|_, record| oracle(record).is_some());
        for mut found in [scanned, searched] {
            found.retain(|key| unchanged.contains_key(key));
            found.sort();
            assert!(found.iter().eq(unchanged.keys()), "{text}");
        }
    }
    corpus.compare_with_rebuild();
}

#[test]
fn the_test_of_a_single_document_agrees_with_a_naive_evaluator() {
    let corpus = corpus(6, 6500, 1);
    let random = &mut Random::new(6);
    let index = &corpus.shards[0];
    for _ in 0..200 {
        let (text, oracle) = query(&corpus, random, 3);
        let query = corpus.parse(&text).unwrap();
        for (key, record) in corpus.records.iter().step_by(97) {
            let matches = query.matches(index, &corpus, index.id(key).unwrap());
            assert_eq!(matches, Ok(oracle(record).is_some()), "{text}: {record:?}");
        }
    }
}

fn levenshtein(a: &str, b: &str) -> usize {
    let (mut x, mut y) = (a.chars(), b.chars());
    match (x.next(), y.next()) {
        (None, _) | (_, None) => a.chars().count() + b.chars().count(),
        (first, second) if first == second => levenshtein(x.as_str(), y.as_str()),
        _ => {
            1 + levenshtein(x.as_str(), y.as_str())
                .min(levenshtein(a, y.as_str()))
                .min(levenshtein(x.as_str(), b))
        }
    }
}

#[test]
fn the_edit_distance_agrees_with_its_definition() {
    let mut random = Random::new(5);
    for max in (0..=4).cycle().take(4000) {
        let [a, b] = [(); 2].map(|()| {
            String::from_iter(
                (0..random.below(7)).map(|_| ['a', 'é', '程'][random.below(3) as usize]),
            )
        });
        assert_eq!(
            edit_distance(a.as_bytes(), b.as_bytes(), max),
            Some(levenshtein(&a, &b)).filter(|&distance| distance <= max)
        );
    }
}
