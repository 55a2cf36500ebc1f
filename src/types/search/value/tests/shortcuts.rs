//! Compares each shortcut of evaluation with the result of looking at all documents or terms.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use super::model::{corpus, query, tokens, word, words};
use super::*;
use crate::index::dictionary::Dictionary;
use crate::text::{Matcher, Pattern};
use crate::{Scorer, TagScoring, edit_distance};
use slotwise_foundation::base::random::Random;

#[test]
fn the_best_matches_of_a_filter_are_the_first_of_all_its_matches() {
    let mut corpus = corpus(5, 6500, 1);
    for text in [
        "*",
        "@tag:{w1}",
        "@tag:{w1} @n>99",
        "@tag:{w1|w2} @tag:{w0}",
        "@tag:{w1*}",
    ] {
        corpus.options.tag_scoring = TagScoring::Always;
        let all = corpus.search(text, top(Order::Score, usize::MAX));
        corpus.options.tag_scoring = TagScoring::OrderOnly;
        assert_eq!(
            keys(&corpus.search(text, top(Order::Score, 20))),
            keys(&all)[..20],
            "{text}"
        );
    }
}

/// Compares a search that may stop early or prune with the start of a search that keeps all matches.
fn compare_with_all_matches(corpus: &mut Corpus, text: &str, selection: Selection, budget: usize) {
    corpus.budget = usize::MAX;
    let mut expected = corpus.search(text, top(selection.order, usize::MAX));
    expected.hits.truncate(selection.limit);
    if selection.caps_total {
        expected.total = expected.total.min(selection.limit as u64);
    }
    corpus.budget = budget;
    let best = corpus.search(text, selection);
    assert_eq!(
        (best.total, best.hits),
        (expected.total, expected.hits),
        "{text} {selection:?} {:?}",
        corpus.options.scorer
    );
}

#[test]
fn the_older_scorers_prune_without_losing_a_result() {
    let mut corpus = corpus(7, 12_000, 2);
    let random = &mut Random::new(7);
    let scorers = [
        Scorer::TfIdf,
        Scorer::TfIdfDocNorm,
        Scorer::Bm25,
        Scorer::DisMax,
    ];
    for scorer in scorers.into_iter().cycle().take(120) {
        let text = match random.below(3) {
            0 => format!("{} {}*", word(random), word(random)),
            _ => query(&corpus, random, 2).0,
        };
        corpus.options.scorer = scorer;
        let selection = top(Order::Score, 1 << random.below(10));
        compare_with_all_matches(&mut corpus, &text, selection, 1 << (12 + random.below(10)));
    }
}

/// The numbers have ties, gaps and second values, and the limits reach beyond the longest shortlist.
#[test]
fn a_search_that_stops_early_returns_the_first_of_all_matches() {
    let mut corpus = corpus(8, 24_000, 1);
    let random = &mut Random::new(8);
    let by_number = |descending| Order::Field {
        field: NUMBER,
        descending,
        reverses_ties: descending,
    };
    let orders = [by_number(false), by_number(true), Order::Key, Order::Score];
    let mut early_stops = 0;
    for order in orders.into_iter().cycle().take(160) {
        let text = match random.below(5) {
            0 | 1 => "*".to_owned(),
            2 => format!("@tag:{{{}}}", word(random)),
            // The first documents of one direction do not match, so the shortlist has to grow.
            3 => format!("@n:[{} +inf]", random.below(200)),
            _ => query(&corpus, random, 1).0,
        };
        corpus.hidden = (random.below(5) == 0).then_some(b'7');
        let selection = Selection {
            caps_total: matches!(order, Order::Field { .. }) && random.below(3) > 0,
            ..top(order, 1 << random.below(14))
        };
        compare_with_all_matches(&mut corpus, &text, selection, 1 << (12 + random.below(10)));
        let visited = |limit| {
            corpus
                .search(&text, Selection { limit, ..selection })
                .profile
                .count
        };
        early_stops += usize::from(visited(selection.limit) < visited(0) / 2);
    }
    assert!(
        early_stops > 30,
        "only {early_stops} searches stopped early"
    );
}

/// Each document has at most one number here, so a shortlist begins at the range of the query.
#[test]
fn a_search_within_a_range_of_its_sort_field_stops_early() {
    let mut corpus = Corpus::new(schema(), 1);
    let random = &mut Random::new(11);
    for key in 0..20_000 {
        let number = random.below(5000).to_string();
        let values = [(TAG, &word(random)[..]), (NUMBER, &number)];
        corpus.set(
            key,
            Some(Record::new(&values[..1 + usize::from(key % 50 > 0)])),
        );
    }
    for descending in [false, true].into_iter().cycle().take(100) {
        let order = Order::Field {
            field: NUMBER,
            descending,
            reverses_ties: descending,
        };
        let selection = Selection {
            caps_total: true,
            ..top(order, 1 + random.below(30) as usize)
        };
        let low = random.below(5000);
        let exclusive = ["", "("][random.below(2) as usize];
        let range = format!(
            "@n:[{exclusive}{low} {exclusive}{}]",
            low + (1 << random.below(13))
        );
        for text in [
            range.clone(),
            format!("{range} @tag:{{w0}}"),
            format!("{range} | @tag:{{w9}}"),
        ] {
            compare_with_all_matches(&mut corpus, &text, selection, 1 << (12 + random.below(10)));
        }
        let visited = corpus.search("@n:[1000 4000]", selection).profile.count;
        assert!(visited < 100, "{visited} matches were visited");
    }
}

/// A shortlist needs an index of 1,024 documents, and has at most a quarter of the index and at most 16,384 documents.
#[test]
fn a_search_is_exact_on_both_sides_of_each_limit_of_a_shortlist() {
    let order = Order::Field {
        field: NUMBER,
        descending: false,
        reverses_ties: false,
    };
    for (documents, limit, stops_early) in [
        (1023, 10, false),
        (1024, 10, true),
        (4000, 1000, true),
        (4000, 1001, false),
        (70_000, 16_384, true),
        (70_000, 16_385, false),
    ] {
        let mut corpus = Corpus::new(schema(), 1);
        for key in 0..documents {
            let number = (key * 7919 % documents).to_string();
            corpus.set(key, Some(Record::new(&[(NUMBER, &number)])));
        }
        let selection = top(order, limit);
        compare_with_all_matches(&mut corpus, "*", selection, 1 << 16);
        let visited = corpus.search("*", selection).profile.count as usize;
        assert_eq!(visited < documents, stops_early, "{limit} of {documents}");
    }
}

#[test]
fn a_search_does_not_trust_its_shortlist_after_an_update() {
    let mut corpus = Corpus::new(schema(), 1);
    let numbered = |number: usize| Some(Record::new(&[(NUMBER, &number.to_string())]));
    // The lowest numbers are far apart, so that each takes a step of its own.
    for key in 0..20_000 {
        corpus.set(key, numbered(key % 5000 * 4 + key / 5000));
    }
    let query = corpus.parse("*").unwrap();
    let ascending = Order::Field {
        field: NUMBER,
        descending: false,
        reverses_ties: false,
    };
    let mut search = Search::new(query.clone(), corpus.survey(&query), top(ascending, 3));
    assert!(!search.step(&corpus.shards[0], &corpus, 1, &mut |_| ()));
    corpus.set(10_000, numbered(1_000_000));
    while !search.step(&corpus.shards[0], &corpus, 10_000, &mut |_| ()) {}
    assert_eq!(keys(&search.finish()), ["0", "5000", "15000"]);
}

#[test]
fn a_phrase_is_found_in_short_and_long_documents() {
    let mut corpus = Corpus::new(schema(), 1);
    let random = &mut Random::new(9);
    for _ in 0..900 {
        let length_max = 2 << random.below(9);
        let record = Record::new(&[(BODY, &words(random, length_max))]);
        corpus.set(random.below(600) as usize, Some(record));
    }
    for _ in 0..300 {
        let phrase = Vec::from_iter((0..2 + random.below(2)).map(|_| word(random)));
        let has_phrase = |record: &Record| {
            let body = Vec::from_iter(tokens(record, BODY));
            body.windows(phrase.len()).any(|run| run == phrase)
        };
        let text = format!("\"{}\"", phrase.join(" "));
        let expected = corpus.records.values().filter(|record| has_phrase(record));
        let found = corpus.search(&text, top(Order::Score, 0));
        assert_eq!(found.total, expected.count() as u64, "{text}");
    }
}

/// The budget decides where windows and steps end, which a client of the server cannot choose.
#[test]
fn pruning_returns_the_first_of_all_matches_wherever_windows_end() {
    let mut corpus = corpus(6, 30_000, 1);
    let random = &mut Random::new(6);
    for _ in 0..150 {
        let rare_tag = format!("@tag:{{w{}}}", 32 + random.below(224));
        let low = random.below(500);
        let condition = match random.below(3) {
            0 => format!("@n:[{low} {}]", low + 30),
            1 => format!("@tag:{{{}|{}}}", word(random), word(random)),
            _ => "ismissing(@tag) | @n:[0 50]".to_owned(),
        };
        let text = format!("{rare_tag} ({condition})");
        corpus.hidden = (random.below(4) == 0).then_some(b'7');
        corpus.budget = usize::MAX;
        let mut expected = corpus.search(&text, top(Order::Score, usize::MAX));
        let limit = 1 + random.below(3) as usize;
        expected.hits.truncate(limit);

        corpus.budget = 1 << (10 + random.below(12));
        let best = corpus.search(&text, top(Order::Score, limit));
        assert_eq!(
            (best.total, best.hits),
            (expected.total, expected.hits),
            "{text}"
        );
    }
}

/// The dictionary has many leaves, terms that share their first eight bytes, and bytes that are not valid UTF-8.
#[test]
fn a_fuzzy_word_expands_to_exactly_the_terms_within_its_distance() {
    const PIECES: [&[u8]; 9] = [
        b"a",
        b"b",
        b"c",
        b"abca",
        b"\0",
        b"\xc3\xa9",
        b"\xe7\xa8\x8b",
        b"\xc3",
        b"\xff",
    ];
    let random = &mut Random::new(10);
    let term = |random: &mut Random| {
        let kinds = 4 + random.below(6);
        let pieces = (0..random.below(9)).map(|_| PIECES[random.below(kinds) as usize]);
        Vec::from_iter(pieces).concat()
    };
    let terms = BTreeSet::from_iter((0..12_000).map(|_| term(random)));
    let mut dictionary = Dictionary::default();
    for text in &terms {
        let id = dictionary.intern(text);
        dictionary.set(id, 0, 0);
    }
    for distance in (0..=4).cycle().take(150) {
        let word = term(random);
        let step_budget = 1 << random.below(24);
        let mut found = Vec::new();
        let mut start = Some(Vec::new());
        while let Some(next) = start {
            let mut matcher = Matcher::new(Pattern::Fuzzy(distance), &word);
            start = dictionary.expand(
                &mut matcher,
                &next,
                &mut step_budget.clone(),
                &mut |text, _| {
                    found.push(text.to_vec());
                    ControlFlow::Continue(())
                },
            );
        }
        let is_near = |text: &&Vec<u8>| edit_distance(&word, text, distance).is_some();
        let expected = Vec::from_iter(terms.iter().filter(is_near).cloned());
        assert_eq!(found, expected, "{} within {distance}", word.escape_ascii());
    }
}
