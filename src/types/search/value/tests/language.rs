//! Examples of each construct of the query language, and its errors.

use super::*;
use crate::{Filter, Language, Summary};

#[test]
fn words_match_by_stem_pattern_and_position() {
    let texts = [
        "Running shoes for the road",
        "a red shoe",
        "road-running, RED",
        r"users\.u\-1",
        "ÄPFEL\nBäume",
        "covid-19 isn't",
    ];
    let mut corpus = Corpus::of(schema(), BODY, &texts);
    corpus.bind("word", "Shoes");
    corpus.expect(&[
        ("run", "02"),
        ("shoes", "01"),
        ("$word", "01"),
        ("\"shoes\"", "0"),
        ("the", ""),
        ("", ""),
        ("the road", "02"),
        ("'shoes for the road'", "0"),
        ("\"road running\"", "2"),
        ("'running red'", "2"),
        ("(run red)=>{$slop: 0; $inorder: true}", "2"),
        ("@title:red", ""),
        ("@title|body:red", "12"),
        ("(road red)=>{$slop: 0}", ""),
        ("(red road)=>{$slop: 1}", "2"),
        ("(run road)=>{$inorder: true;}", "0"),
        ("sh*", "01"),
        ("s*", ""),
        ("*ing", "02"),
        ("*oa*", "02"),
        ("w'b?um*'", "4"),
        ("%apfel%", "4"),
        ("%%rod%%", "012"),
        (r"users\.u\-1", "3"),
        (r#"@body:("users\.u\-1")"#, "3"),
        ("users", ""),
        ("äpfel", "4"),
        ("covid-19, isn't", "5"),
    ]);
    corpus.options.verbatim = true;
    corpus.expect(&[("run", ""), ("shoes", "0")]);
}

#[test]
fn dialects_differ_in_precedence() {
    let mut corpus = Corpus::of(schema(), TITLE, &["x y", "x z", "y", "z"]);
    corpus.set(4, Some(Record::new(&[(TITLE, "x"), (BODY, "y")])));
    corpus.expect(&[
        ("-x y", "2"),
        ("@title:x y", "04"),
        ("(x) (y)|(z)", "0134"),
        ("@body:y|z", "134"),
    ]);
    corpus.options.dialect = 1;
    corpus.expect(&[
        ("-x y", "123"),
        ("-@title:x @title:y", "1234"),
        ("-x -y", "3"),
        ("@title:x y", "0"),
        ("(x) (y)|(z)", "014"),
        ("@body:y|z", "4"),
    ]);
    corpus.expect(&[
        ("@body:y|@title:z", "134"),
        ("@unknown:x", ""),
        ("@unknown:{x} | z", "13"),
    ]);
    for text in ["(*)", "$x", "@n>1", "*=>[KNN 1 @v $v]"] {
        assert!(
            corpus
                .parse(text)
                .unwrap_err()
                .message
                .starts_with("Syntax error"),
            "{text}"
        );
    }
}

#[test]
fn tags_match_whole_values() {
    let mut corpus = Corpus::of(schema(), TAG, &["New York, a-1", "york", "", "$x|y"]);
    corpus.set(4, Some(Record::new(&[(TITLE, "")])));
    corpus.bind("new", "new");
    corpus.bind("york", "york");
    corpus.bind("tag", "$X|y");
    corpus.expect(&[
        ("@tag:{ new york }", "0"),
        (r"@tag:{a\-1 | YORK}", "01"),
        ("@tag:{\"a-1\"}", "0"),
        ("@tag:{*ork}", "01"),
        ("@tag:{yo*}", "1"),
        ("@tag:{w'?-1'}", "0"),
        ("@tag:{$tag}", "3"),
        ("@tag:{$new york}", "0"),
        ("@tag:{$new $york}", "0"),
        (r"@tag:{\$x\|y}", "3"),
        ("@tag:{\"\"}", "2"),
        ("ismissing(@tag)", "4"),
        ("@title:''", "4"),
    ]);
}

#[test]
fn numbers_match_ranges_and_comparisons() {
    let mut corpus = Corpus::of(schema(), NUMBER, &["-inf", "-1.5", "-0", "1.5", "inf"]);
    corpus.bind("x", "1.5");
    corpus.expect(&[
        ("@n:[-inf +inf]", "01234"),
        ("@n:[(-inf (inf]", "123"),
        ("@n:[0]", "2"),
        ("@n:[1..inf]", "34"),
        ("@n:[-$x, ($x]", "12"),
        ("@n:[2 1]", ""),
        ("@n==$x", "3"),
        ("@n != 0", "0134"),
        ("@n>0", "34"),
        ("(@n>=0 @n<1e3)|@n<=-2", "023"),
    ]);
    corpus.options.filters = vec![Filter::Numeric {
        field: "n".into(),
        min: "(0".into(),
        max: "+inf".into(),
    }];
    corpus.options.in_keys = Some(vec!["1".into(), "3".into(), "9".into()]);
    corpus.expect(&[("*", "3")]);
}

#[test]
fn places_match_a_radius() {
    let corpus = Corpus::of(
        schema(),
        PLACE,
        &["-0.441,51.458", "-0.1, 51.2", "179.99 0"],
    );
    corpus.expect(&[
        ("@place:[-0.44 51.45 10 km]", "0"),
        ("@place:[-0.44 51.45 100 MI]", "01"),
        ("@place:[-179.99 0 5 km]", "2"),
        ("@place:[0 0 30000 km]", "012"),
    ]);
}

#[test]
fn shapes_relate_to_a_polygon_with_a_hole() {
    let frame = "POLYGON((0 0, 9 0, 9 9, 0 9, 0 0), (4 4, 6 4, 6 6, 4 6, 4 4))";
    let shapes = [
        "POINT(1 1)",
        "POINT (5 5)",
        "POINT(0 3)",
        "POLYGON((0 0, 2 0, 2 2, 0 0))",
        "POLYGON((3 3, 7 3, 7 7, 3 7, 3 3))",
        "POLYGON((4 4, 6 4, 6 6, 4 6, 4 4))",
        "POLYGON((-1 1, 10 1, 10 2, -1 1))",
        "POLYGON((-9 -9, 99 0, 0 99, -9 -9))",
        frame,
    ];
    let mut corpus = Corpus::of(schema(), AREA, &shapes);
    corpus.bind("frame", frame);
    corpus.expect(&[
        ("@area:[WITHIN $frame]", "038"),
        ("@area:[contains $frame]", "78"),
        ("@area:[INTERSECTS $frame]", "02345678"),
        ("@area:[DISJOINT $frame]", "1"),
    ]);
}

#[test]
fn polygons_with_many_vertices_relate_like_circles() {
    let circle = |center: f64, radius: f64| {
        let angles = (0..314).map(|step| (f64::from(step) / 50.0).sin_cos());
        let points =
            Vec::from_iter(angles.map(|(y, x)| format!("{} {}", center + radius * x, radius * y)));
        format!("POLYGON(({}))", points.join(","))
    };
    let mut corpus = Corpus::of(
        schema(),
        AREA,
        &[
            &circle(0.0, 1.0),
            &circle(0.0, 2.0),
            &circle(-2.0, 1.0),
            "POINT(1.9 1.9)",
        ],
    );
    corpus.bind("circle", &circle(0.0, 2.0));
    corpus.expect(&[
        ("@area:[WITHIN $circle]", "01"),
        ("@area:[INTERSECTS $circle]", "012"),
    ]);
}

#[test]
fn synonyms_sounds_and_languages_expand_words() {
    let mut synonyms = schema();
    synonyms.add_synonym(b"1", b"Boy");
    synonyms.add_synonym(b"1", b"child");
    let corpus = Corpus::of(
        synonyms,
        NAME,
        &["Jon Smith", "John Smyth", "Phillip", "boy", "Catherine"],
    );
    corpus.expect(&[
        ("jon smith", "01"),
        ("jon=>{$phonetic: false}", "0"),
        ("filip", "2"),
        ("child", "3"),
        ("kathryn", "4"),
    ]);
    for (language, text, query) in [
        ("german", "Die Kinder spielen", "Kindern"),
        ("greek", "Οι άνθρωποι περπατούν", "άνθρωπος"),
        ("catalan", "cantava", "cantar"),
        ("hindi", "लड़कियों", "लड़की"),
        ("indonesian", "membaca", "bacaan"),
        ("lithuanian", "namuose", "namas"),
        ("tagalog", "kumakain", "kainin"),
        ("chinese", "我喜欢编程。", "编程"),
    ] {
        let language = Language::parse(language.as_bytes()).unwrap();
        Corpus::of(
            Schema {
                language,
                ..schema()
            },
            BODY,
            &[text, "程编"],
        )
        .expect(&[(query, "0")]);
        Corpus::of(schema(), BODY, &[text]).expect(&[(query, "")]);
    }
}

#[test]
fn phrases_do_not_span_the_values_of_an_array() {
    let mut corpus = Corpus::new(schema(), 1);
    corpus.set(0, Some(Record::new(&[(BODY, "x y"), (BODY, "z")])));
    corpus.expect(&[
        ("\"y z\"", ""),
        ("(y z)=>{$slop: 98}", ""),
        ("(y z)=>{$slop: 99}", "0"),
    ]);
}

#[test]
fn invalid_queries_name_the_problem() {
    let mut corpus = Corpus::of(schema(), BODY, &["x"]);
    corpus.bind("v", "abc");
    for (text, message) in [
        ("hello (world", "Syntax error at offset 12 near world"),
        ("x @nope:y", "Unknown field at offset 2 near nope"),
        ("@body:{x}", "Expected a TAG field"),
        ("@tag:(@n:[1 2])", "Syntax error"),
        ("@body|tag:x", "Expected a TEXT field"),
        ("@n:[1 x]", "Syntax error"),
        ("$nope", "Parameter not found `nope`"),
        ("@body:''", "INDEXEMPTY"),
        ("ismissing(@n)", "INDEXMISSING"),
        ("x=>{$weight: -1}", "Invalid value (-1) for `weight`"),
        ("*=>[KNN 1 @v $v]", "blob size (3)"),
        ("@place:[0 0 1 yd]", "unit"),
        ("@area:[WITHIN $v]", "Invalid WKT"),
        (&"(".repeat(100_000), "levels of nesting"),
        (&"x ".repeat(20_000), "clauses"),
        (&"xy* ".repeat(600), "fuzzy terms"),
    ] {
        let error = corpus.parse(text).unwrap_err();
        assert!(error.message.contains(message), "{message}: {error}");
    }
    corpus.expect(&[(&("(y|x ".repeat(255) + &")".repeat(255)), "0")]);
}

#[test]
fn explain_shows_the_tree() {
    let query = Corpus::new(schema(), 1)
        .parse("shoes -@tag:{a|bc*} @n:[(1 inf]=>{$weight: 2}")
        .unwrap();
    let expected = "\
INTERSECT {
  UNION {
    shoes
    <XS(expanded)
    +shoe(expanded)
    shoe(expanded)
  }
  NOT{
    TAG:@tag {
      a
      PREFIX{bc*}
    }
  }
  NUMERIC {1.000000 < @n <= inf} => { $weight: 2; }
}
";
    assert_eq!(String::from_utf8(query.explain()).unwrap(), expected);
}

#[test]
fn highlighting_marks_matches_and_summaries_keep_their_context() {
    let query = Corpus::new(schema(), 1)
        .parse("run sho* -two @title:one")
        .unwrap();
    let text = b"One two Running three four five six shoes, seven eight.";
    let show = |field, summary| {
        String::from_utf8(query.highlight(field, text, Some((b"[", b"]")), summary)).unwrap()
    };
    let summary = Summary {
        fragments: 2,
        words: 3,
        ..Summary::default()
    };
    assert_eq!(
        show(BODY, None),
        "One two [Running] three four five six [shoes], seven eight."
    );
    assert_eq!(
        show(BODY, Some(&summary)),
        "two [Running] three... six [shoes], seven... "
    );
    assert_eq!(show(TAG, Some(&summary)), "One two Running three four five");
}

#[test]
fn chinese_words_have_patterns_synonyms_and_highlights() {
    let mut chinese = Schema {
        language: Language::parse(b"chinese").unwrap(),
        ..schema()
    };
    chinese.add_synonym(b"1", "电脑".as_bytes());
    chinese.add_synonym(b"1", "计算机".as_bytes());
    let long = format!("我{}", "电话".repeat(500));
    let corpus = Corpus::of(chinese, BODY, &["我的电脑很好", &long]);
    corpus.expect(&[
        ("电脑*", "0"),
        ("电*", "01"),
        ("计算机", "0"),
        ("话", ""),
        ("我的电*", "0"),
        ("*脑很好", "0"),
    ]);
    let marked = corpus.parse("电脑").unwrap().highlight(
        BODY,
        "电话和电脑".as_bytes(),
        Some((b"[", b"]")),
        None,
    );
    assert_eq!(marked, "电话和[电脑]".as_bytes());
}

#[test]
fn random_words_are_found_in_every_language() {
    let mut random = slotwise_foundation::base::random::Random::new(1);
    let scripts = [
        'a'..='z',
        'a'..='z',
        'à'..='ž',
        'ա'..='ֆ',
        'א'..='ײ',
        'अ'..='ौ',
        'а'..='џ',
        'ぁ'..='ヺ',
        '一'..='他',
    ]
    .map(Vec::from_iter);
    for language in (0..).map_while(Language::from_number) {
        let mut corpus = Corpus::new(
            Schema {
                language,
                stop_words: Some(Vec::new()),
                ..schema()
            },
            1,
        );
        for letters in scripts.iter().cycle().take(200) {
            let mut word = String::new();
            for _ in 0..=random.below(9) {
                let letters = if random.below(4) == 0 {
                    &scripts[0]
                } else {
                    letters
                };
                word.push(letters[random.below(letters.len() as u64) as usize]);
            }
            let text = format!("x {word}");
            corpus.set(0, Some(Record::new(&[(BODY, &text), (NAME, &text)])));
            corpus.expect(&[(&text, "0")]);
        }
    }
}

#[test]
fn wildcards_match_like_key_patterns() {
    let mut random = slotwise_foundation::base::random::Random::new(1);
    let mut word = |letters: &[u8], length| {
        String::from_iter(
            (0..length).map(|_| char::from(letters[random.below(letters.len() as u64) as usize])),
        )
    };
    for round in 0..400 {
        // The padding moves the states across the end of a machine word.
        let padding = "a".repeat(round % 70);
        let (text, pattern) = (
            padding.clone() + &word(b"ab", 1 + round % 6),
            padding + &word(b"ab?**", 4),
        );
        let matches =
            slotwise_foundation::base::glob::matches(pattern.as_bytes(), text.as_bytes(), false);
        let query = format!("@tag:{{w'{}'}}", pattern.replace('b', "é"));
        Corpus::of(schema(), TAG, &[&text.replace('b', "é")])
            .expect(&[(&query, if matches { "0" } else { "" })]);
    }
}

#[test]
fn spherical_edges_follow_great_circles_across_the_antimeridian_and_the_poles() {
    let mut spherical = schema();
    spherical.fields[AREA].kind = FieldKind::GeoShape(Coordinates::Spherical);
    let pacific = "POLYGON((170 -10, -170 -10, -170 10, 170 10, 170 -10))";
    let shapes = [
        "POINT(-180 0)",
        "POINT(0 0)",
        "POINT(0 45)",
        "POINT(0 65)",
        "POINT(33 90)",
        "POINT(170 3)",
        "POLYGON((170 -5, 175 0, 170 5, 170 -5))",
        "POLYGON((160 1, -160 1, -160 2, 160 1))",
        pacific,
    ];
    let mut corpus = Corpus::of(spherical, AREA, &shapes);
    corpus.bind("pacific", pacific);
    // At longitude 0, its edges are at the latitudes 59.2 and 67.2.
    corpus.bind("band", "POLYGON((-60 40, 60 40, 60 50, -60 50, -60 40))");
    corpus.bind("arctic", "POLYGON((0 80, 120 80, -120 80, 0 80))");
    corpus.bind("equator", "POLYGON((0 0, 120 0, -120 0, 0 0))");
    corpus.expect(&[
        ("@area:[WITHIN $pacific]", "068"),
        ("@area:[INTERSECTS $pacific]", "05678"),
        ("@area:[CONTAINS $pacific]", "8"),
        ("@area:[WITHIN $band]", "3"),
        ("@area:[WITHIN $arctic]", "4"),
    ]);
    assert!(
        corpus
            .parse("@area:[WITHIN $equator]")
            .unwrap_err()
            .message
            .contains("hemisphere")
    );
}
