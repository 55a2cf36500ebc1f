//! Scores, the order of results, and vector queries.

use super::*;
use crate::{Hit, Holdings, Loader, Scorer};

#[test]
fn each_scorer_follows_its_formula() {
    let mut corpus = Corpus::of(schema(), BODY, &["", "y w", "w w"]);
    corpus.set(0, Some(Record::new(&[(BODY, "x x w w y"), (TAG, "a")])));
    corpus.options.payload = Some("b".into());
    // Three documents with an average length of 3. The words are 3 apart.
    let bm25 = (8.0f64 / 3.0).ln() * 4.4 / 3.8 + 1.6f64.ln() * 2.2 / 2.8;
    for (name, expected) in [
        ("BM25STD", bm25),
        ("BM25STD.NORM", 1.0),
        ("BM25STD.TANH", (bm25 / 4.0).tanh()),
        ("BM25", (4.0 / 4.4 + 1.0 / 3.4) / 3.0),
        ("TFIDF", 5.0 / 2.0 / 3.0),
        ("TFIDF.DOCNORM", 5.0 / 5.0 / 3.0),
        ("DISMAX", 3.0),
        ("DOCSCORE", 1.0),
        ("HAMMING", 1.0 / 3.0),
    ] {
        corpus.options.scorer = Scorer::parse(name.as_bytes()).unwrap();
        let (hit, ()) = &corpus
            .search(
                "x y",
                Selection {
                    explain_scores: true,
                    ..top(Order::Score, 1)
                },
            )
            .hits[0];
        assert!(
            (hit.score - expected).abs() < 1e-6,
            "{name}: {} != {expected}",
            hit.score
        );
        let explanation = hit.explanation.as_ref().unwrap();
        if name == "BM25STD" {
            assert_eq!(
                explanation.text,
                format!("Final BM25 : words BM25 {bm25:.2} * document score 1.00")
            );
            assert_eq!(explanation.children[0].children.len(), 2);
        }
    }
}

#[test]
fn all_shards_expand_a_prefix_to_the_same_terms() {
    let mut corpus = Corpus::of(schema(), BODY, &["abd", "abc", "abb", "aba", "abe"]);
    corpus.options.max_expansions = 3;
    corpus.expect(&[("ab*", "123")]);
    assert!(corpus.survey(&corpus.parse("ab*").unwrap()).is_truncated());
    assert!(!corpus.survey(&corpus.parse("abc*").unwrap()).is_truncated());
}

#[test]
fn knn_selects_the_nearest_of_all_shards_before_sorting() {
    let mut corpus = Corpus::new(schema(), 3);
    for (key, vector) in ["ae", "ad", "ac", "ab", "ca", "aa"].into_iter().enumerate() {
        corpus.set(
            key,
            Some(Record::new(&[(VECTOR, vector), (NUMBER, &key.to_string())])),
        );
    }
    corpus.bind("v", "aa");
    let nearest = corpus.search("*=>[KNN 3 @v $v]", top(Order::Score, 10));
    assert_eq!(
        (nearest.total, keys(&nearest).concat()),
        (3, "532".to_owned())
    );
    assert_eq!(nearest.hits[2].0.distances, [Some(4.0)]);
    assert_eq!(
        keys(&corpus.search(
            "*=>[KNN 3 @v $v]",
            top(
                Order::Field {
                    field: NUMBER,
                    descending: false,
                    reverses_ties: false
                },
                1
            )
        )),
        ["2"]
    );
    corpus.expect(&[
        ("@n<3=>[KNN 2 @v $v AS d]", "12"),
        ("*=>[KNN 0 @v $v]", ""),
        ("@n>9=>[KNN 2 @v $v]", ""),
        (
            "@v:[VECTOR_RANGE 4 $v]=>{$YIELD_DISTANCE_AS: d} @n<5",
            "234",
        ),
        ("-@v:[VECTOR_RANGE 4 $v]=>[KNN 1 @v $v]", "1"),
    ]);
    corpus.hidden = Some(b'5');
    corpus.expect(&[("*=>[KNN 3 @v $v]", "234")]);
}

#[test]
fn the_profile_counts_the_matches_of_each_clause() {
    let profile = Corpus::of(schema(), BODY, &["x", "x y", "z"])
        .search("x|y", top(Order::Score, 0))
        .profile;
    assert_eq!((&profile.kind[..], profile.count), ("UNION", 2));
    assert_eq!(
        Vec::from_iter(profile.children.iter().map(|child| child.count)),
        [2, 1]
    );
}

#[test]
fn a_search_restarts_if_a_result_changes_before_it_is_loaded() {
    struct Slow;
    impl Loader<()> for Slow {
        fn load(&mut self, _: &Hit, _: Holdings) -> ((), usize) {
            ((), 0)
        }

        fn should_pause(&self) -> bool {
            true
        }
    }
    let mut corpus = Corpus::new(schema(), 1);
    (0..5).for_each(|key| corpus.set(key, Some(Record::new(&[(BODY, "x")]))));
    let query = corpus.parse("x").unwrap();
    let mut search = Search::new(query.clone(), corpus.survey(&query), top(Order::Score, 2));
    assert!(!search.step_with(&corpus.shards[0], &corpus, usize::MAX, &mut Slow));
    corpus.set(0, None);
    corpus.set(1, Some(Record::new(&[(BODY, "y")])));
    while !search.step_with(&corpus.shards[0], &corpus, usize::MAX, &mut Slow) {}
    let hits = search.finish();
    assert_eq!((hits.total, keys(&hits).concat()), (3, "23".to_owned()));
}
