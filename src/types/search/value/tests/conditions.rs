//! A condition never vanishes from a query, whatever stop words or punctuation it has.

use super::*;
use crate::{Language, Scorer};
use slotwise_foundation::base::random::Random;

/// The owner of each document is its BODY. All have the title `report` and the number 1.
fn owned_by(owners: &[&str]) -> Corpus {
    let mut corpus = Corpus::new(schema(), 2);
    for (key, owner) in owners.iter().enumerate() {
        let values = [(BODY, *owner), (TITLE, "report"), (NUMBER, "1")];
        corpus.set(key, Some(Record::new(&values)));
    }
    corpus
}

const OWNERS: [&str; 6] = ["ann", "ops", r"it\-ops", "will", "it-ops", "willing"];

#[test]
fn a_parameter_is_one_word() {
    let mut corpus = owned_by(&OWNERS);
    for (value, expected) in [
        ("Ann", "0"),
        ("it-ops", "2"),
        (r"it\-ops", "2"),
        ("will", ""),
        ("it", ""),
        ("-", ""),
        (" ", ""),
        ("ann!", ""),
        (" ann", ""),
        ("the ann", ""),
        ("ann|ops", ""),
        ("\u{1}will", ""),
    ] {
        corpus.options.params.clear();
        corpus.bind("user", value);
        corpus.expect(&[
            ("@body:$user @n:[0 5]", expected),
            ("@n:[0 5] (@body:($user))=>{$weight: 2}", expected),
            ("$user @n:[0 5]", expected),
        ]);
    }
}

#[test]
fn a_condition_of_only_stop_words_or_punctuation_stays_in_the_query() {
    let mut corpus = owned_by(&OWNERS);
    for dialect in [1, 2] {
        corpus.options.dialect = dialect;
        corpus.expect(&[
            (r#"@body:("will") @n:[0 5]"#, ""),
            (r#"@body:("-") @n:[0 5]"#, ""),
            (r#"@body:(" ") @n:[0 5]"#, ""),
            (r#""will" @n:[0 5]"#, ""),
            ("@body:will @n:[0 5]", ""),
            ("@body:(will|it) @n:[0 5]", ""),
            ("@body:(it-ops) @n:[0 5]", ""),
            ("@body:(will ~ann) @n:[0 5]", ""),
            (r#"@body:("it-ops") @n:[0 5]"#, "4"),
            (r#"@body:("the ann") @n:[0 5]"#, ""),
        ]);
    }
}

#[test]
fn stop_words_narrow_and_exclude_the_matches_of_other_clauses() {
    let mut corpus = owned_by(&OWNERS);
    corpus.bind("user", "will");
    corpus.bind("word", "ann");
    corpus.expect(&[
        ("@body:will report", "3"),
        ("@body:$user report", "3"),
        ("report (@body:$user | @body:ann)", "03"),
        ("@body:will $word", ""),
        ("-@body:$user", "01245"),
        ("-@body:(ann|will)", "1245"),
        ("@body:(-will)", "01245"),
        (r#"-@body:"it-ops""#, "01235"),
    ]);
    corpus.bind("name", "it-ops");
    corpus.expect(&[("-@body:$name", "0135")]);
    corpus.options.no_stop_words = true;
    corpus.expect(&[("-@body:will", "01245"), ("report -will", "01245")]);
}

#[test]
fn unquoted_stop_words_are_ignored_if_other_clauses_remain() {
    let mut corpus = owned_by(&["built-in oven", "the oven"]);
    for dialect in [1, 2] {
        corpus.options.dialect = dialect;
        corpus.expect(&[
            ("an oven", "01"),
            ("an @n:[0 5]", "01"),
            ("@body:(an oven)", "01"),
            ("@body:(an|built)", "0"),
            ("@body:(built-in)", "0"),
            ("oven -the", "01"),
            ("-the", ""),
            ("~the", ""),
        ]);
    }
}

#[test]
fn a_field_without_text_is_an_error() {
    let mut corpus = owned_by(&OWNERS);
    for dialect in [1, 2] {
        corpus.options.dialect = dialect;
        for owner in ["", "!", "-", "~", "'"] {
            let text = format!("@body:{owner} @n:[0 5]");
            let error = corpus.parse(&text).unwrap_err();
            assert!(error.message.starts_with("Syntax error"), "{text}: {error}");
        }
    }
}

#[test]
fn an_exclusion_that_cannot_be_tested_is_an_error() {
    let mut unindexed = schema();
    unindexed.fields[TAG].options.no_index = true;
    unindexed.fields[BODY].options.no_index = true;
    let mut corpus = Corpus::of(unindexed, TITLE, &["x"]);
    corpus.options.dialect = 1;
    corpus.expect(&[("@tag:{x}", ""), ("@title:{x}", ""), ("@unknown:{x}", "")]);
    for (text, reason) in [
        ("-@tag:{x}", "`tag`, because it has the option NOINDEX"),
        ("-@body:x", "`body`, because it has the option NOINDEX"),
        ("-@title:{x}", "`title`, because it is a TEXT field"),
        ("-@unknown:{x}", "Unknown field at offset 1 near unknown"),
        ("-@n:x", "`n`, because it is a NUMERIC field"),
    ] {
        let error = corpus.parse(text).unwrap_err();
        assert!(error.message.ends_with(reason), "{text}: {error}");
    }
}

#[test]
fn infields_does_not_cancel_an_exclusion() {
    let mut corpus = owned_by(&["ann", "ops"]);
    corpus.options.in_fields = Some(vec!["title".into()]);
    corpus.expect(&[("report -@body:ann", "1"), ("report -ann", "01")]);
}

#[test]
fn a_chinese_parameter_is_split_into_words_but_loses_none() {
    let chinese = Schema {
        language: Language::parse(b"chinese").unwrap(),
        stop_words: Some(vec!["的".into()]),
        ..schema()
    };
    let mut corpus = Corpus::of(chinese, BODY, &["手机的颜色很好", "颜色", "手机 颜色很好"]);
    for (value, expected) in [
        ("颜色", "012"),
        ("手机的颜色", "0"),
        ("颜色。", ""),
        ("的", ""),
    ] {
        corpus.options.params.clear();
        corpus.bind("text", value);
        corpus.expect(&[("$text -@n:[0 5]", expected)]);
    }
    corpus.expect(&[("手机的颜色", "02"), ("手机的颜*", "0")]);
}

const STOP_WORDS: [&str; 3] = ["it", "will", "the"];
/// These have no stems, so the model need not know any.
const INDEXED_WORDS: [&str; 3] = ["ann", "ops", "x"];

/// A few words or stop words, with punctuation between and around them.
fn random_name(random: &mut Random) -> String {
    let words = [STOP_WORDS, INDEXED_WORDS].concat();
    let marks = ["-", " ", "!", ".", "|", "@", "~", ")"];
    let mut name = String::new();
    let mut is_word = random.below(5) > 0;
    for _ in 0..=random.below(4) {
        let pieces = if is_word { &words[..] } else { &marks[..] };
        name += pieces[random.below(pieces.len() as u64) as usize];
        is_word = !is_word;
    }
    name
}

fn words_of(name: &str) -> Vec<&str> {
    let pieces = name.split(|letter: char| !letter.is_ascii_alphabetic());
    pieces.filter(|word| !word.is_empty()).collect()
}

/// Whether a text has these words in sequence. A phrase without stop words skips those of the text.
fn has_words(text: &str, wanted: &[&str]) -> bool {
    let mut words = words_of(text);
    if wanted.iter().all(|word| !STOP_WORDS.contains(word)) {
        words.retain(|word| !STOP_WORDS.contains(word));
    }
    !wanted.is_empty() && words.windows(wanted.len()).any(|run| run == wanted)
}

#[test]
fn conditions_on_random_names_agree_with_a_model() {
    let random = &mut Random::new(117);
    // More documents than fit into one window of a shard.
    let owners = Vec::from_iter((0..9000).map(|_| random_name(random)));
    let mut corpus = owned_by(&Vec::from_iter(owners.iter().map(String::as_str)));
    for _ in 0..120 {
        let name = random_name(random);
        let escaped = name.replace(|letter: char| !letter.is_ascii_alphabetic(), r"\-");
        let (condition, wanted) = match random.below(3) {
            0 => ("@body:$user".to_owned(), vec![&name[..]]),
            1 => (format!("@body:{escaped}"), vec![&name[..]]),
            _ => (format!("@body:(\"{name}\")"), words_of(&name)),
        };
        let is_searchable = wanted.iter().any(|word| !STOP_WORDS.contains(word));
        corpus.options.params = vec![("user".into(), name.clone().into())];
        corpus.budget = 1 << (14 + random.below(10));
        let (text, finds_owners, finds_others) = match random.below(4) {
            0 => (format!("{condition} @n:[0 5]"), is_searchable, false),
            1 => (format!("{condition} report"), true, false),
            2 => (format!("-{condition} @n:[0 5]"), false, true),
            _ => (format!("@n:[0 5] -(-{condition})"), is_searchable, false),
        };
        // A negated parameter also excludes its words in sequence.
        let wanted = match finds_others && condition.contains('$') {
            true => words_of(&name),
            false => wanted,
        };
        let is_match = |key: &usize| match has_words(&owners[*key], &wanted) {
            true => finds_owners,
            false => finds_others,
        };
        let expected = (0..owners.len())
            .filter(is_match)
            .map(|key| key.to_string());
        let found = keys(&corpus.search(&text, top(Order::Key, usize::MAX)));
        assert!(found.into_iter().eq(expected), "{text} with {name:?}");
    }
}

#[test]
fn a_negated_pattern_excludes_all_its_terms_on_both_sides_of_each_limit() {
    // Each of the two shards expands up to 10,000 negated terms or 4 MB, and tests its documents one by one beyond that.
    for (count, length) in [
        (300, 0),
        (20_000, 0),
        (20_002, 0),
        (30_000, 0),
        (600, 20_000),
    ] {
        let padding = "x".repeat(length);
        let mut corpus = Corpus::new(schema(), 2);
        for key in 0..count + 20 {
            let word = format!(
                "{}{key}{padding}",
                if key < count { "secret" } else { "open" }
            );
            corpus.set(key, Some(Record::new(&[(BODY, &word), (TAG, &word)])));
        }
        corpus.budget = 400_000;
        let open = Vec::from_iter((count..count + 20).map(|key| key.to_string()));
        for text in [
            "-secret*",
            "-s*",
            "-@tag:{s*}",
            "-@tag:{w'*cre*'}",
            "op* -*ecr*",
        ] {
            let found = corpus.search(text, top(Order::Key, 30));
            assert_eq!((found.total, keys(&found)), (20, open.clone()), "{text}");
        }
    }
}

#[test]
fn a_negated_pattern_gives_the_same_scores_on_a_shard_that_lacks_its_terms() {
    let [whole, sharded] = [1, 2].map(|shards| {
        let mut corpus = Corpus::new(schema(), shards);
        corpus.options.scorer = Scorer::TfIdf;
        corpus.set(0, Some(Record::new(&[(BODY, "cat x x x cats")])));
        corpus.set(1, Some(Record::new(&[(BODY, "hat")])));
        let found = corpus.search("cats -ha*", top(Order::Score, 1));
        let (best, ()) = &found.hits[0];
        best.score
    });
    assert_eq!(whole, sharded);
}

#[test]
fn statistics_do_not_fit_a_query_with_other_terms() {
    let mut corpus = owned_by(&OWNERS);
    corpus.bind("user", "ann-ops");
    let as_word = corpus.parse("@body:$user rep*").unwrap();
    let as_phrase = corpus.parse("@body:'ann-ops' rep*").unwrap();
    assert!(corpus.survey(&as_word).fit(&as_word));
    assert!(!corpus.survey(&as_phrase).fit(&as_word));
}

#[test]
fn a_long_text_is_read_for_a_few_stop_words_but_not_for_many() {
    let corpus = Corpus::of(
        schema(),
        BODY,
        &[&format!("{} the end", "x ".repeat(500_000))],
    );
    for (clauses, is_ok) in [(4, true), (1000, false)] {
        let query = corpus
            .parse(&format!("end {}", "'the' ".repeat(clauses)))
            .unwrap();
        let mut search = Search::new(query.clone(), corpus.survey(&query), top(Order::Key, 1));
        while !search.step(&corpus.shards[0], &corpus, 400_000, &mut |_| ()) {}
        assert_eq!(search.check().is_ok(), is_ok);
        assert_eq!(search.finish().total, u64::from(is_ok));
    }
}

#[test]
fn a_document_with_too_many_terms_for_its_patterns_is_an_error() {
    let words = Vec::from_iter((0..20_000).map(|number| format!("w{number}")));
    let corpus = Corpus::of(schema(), BODY, &[&words.join(" ")]);
    let matches = |text: &str| {
        corpus
            .parse(text)
            .unwrap()
            .matches(&corpus.shards[0], &corpus, 0)
    };
    assert_eq!(matches(&"w1* ".repeat(50)), Ok(true));
    let error = matches(&"w1* ".repeat(500)).unwrap_err();
    assert!(
        error.message.contains("use fewer words and patterns"),
        "{error}"
    );

    // The first pattern exceeds its limit, so the scan has to test the document.
    let text = format!("-@title:w* {}", "-zz* ".repeat(500));
    let query = corpus.parse(&text).unwrap();
    let mut search = Search::new(query.clone(), corpus.survey(&query), top(Order::Key, 1));
    while !search.step(&corpus.shards[0], &corpus, usize::MAX, &mut |_| ()) {}
    assert_eq!(search.check(), Err(error));
}
