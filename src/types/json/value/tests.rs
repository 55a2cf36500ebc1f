//! Documents against a plain tree of values, and the parser's shortcut against the parser.

use super::*;
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::relocate::{Cursor, Relocate, Relocator};

const LIMITS: UpdateLimits = UpdateLimits {
    bytes_max: 1 << 29,
    is_replayed: false,
};

#[derive(Clone)]
enum Model {
    /// Canonical text.
    Scalar(String),
    /// The names of an array's elements are empty.
    Container(bool, Vec<(String, Model)>),
}

fn pick<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    choices[random.below(choices.len() as u64) as usize]
}

fn random_name(random: &mut Random) -> String {
    let padding = match random.below(400) {
        0 => 70_000,
        1..8 => 2000,
        _ => 0,
    };
    format!("k{}{}", random.below(2000), "x".repeat(padding))
}

fn random_float(random: &mut Random) -> f64 {
    random.next_u64() as i64 as f64 / 10f64.powi(pick(random, &[4, 17, 19, 20, 20, 21, 24, 30]))
}

fn float_text(value: f64) -> String {
    Number::Float(value).with_text(|text| String::from_utf8(text.into()).unwrap())
}

impl Model {
    /// A value with about `size` scalars.
    fn random(random: &mut Random, size: u64) -> Model {
        if size <= 1 && random.below(8) > 0 {
            return Model::Scalar(match random.below(40) {
                0 => format!("\"{}\"", "long\\n".repeat(pick(random, &[100, 170, 900]))),
                1..20 => random.below(2000).to_string(),
                _ => pick(random, &["null", "true", "-1.5", r#""]\\\"},""#, r#""é""#]).into(),
            });
        }
        let (is_object, len) = (
            random.below(2) == 0,
            pick(random, &[1, 3, 20, size]).min(size),
        );
        if size >= 60 && random.below(10) == 0 {
            let elements = (0..size).map(|_| {
                (
                    String::new(),
                    Model::Scalar(float_text(random_float(random))),
                )
            });
            return Model::Container(false, elements.collect());
        }
        let mut children: Vec<(String, Model)> = Vec::new();
        for _ in 0..len {
            let name = if is_object {
                random_name(random)
            } else {
                String::new()
            };
            if !is_object || children.iter().all(|(other, _)| *other != name) {
                children.push((name, Model::random(random, (size - 1) / len)));
            }
        }
        Model::Container(is_object, children)
    }

    fn text(&self) -> String {
        match self {
            Model::Scalar(text) => text.clone(),
            Model::Container(false, elements) => {
                let texts: Vec<_> = elements.iter().map(|(_, value)| value.text()).collect();
                format!("[{}]", texts.join(","))
            }
            Model::Container(true, members) => {
                let text = |(name, value): &(String, Model)| format!("\"{name}\":{}", value.text());
                format!(
                    "{{{}}}",
                    members.iter().map(text).collect::<Vec<_>>().join(",")
                )
            }
        }
    }

    fn parsed(&self) -> Parsed {
        Parsed::new(&self.text()).unwrap()
    }

    /// A random value within this one. Appends its steps to `path`.
    fn descend(&mut self, random: &mut Random, path: &mut String) -> &mut Model {
        let stays =
            random.below(3) == 0 || !matches!(self, Model::Container(_, all) if !all.is_empty());
        match (stays, self) {
            (false, Model::Container(is_object, children)) => {
                let at = random.below(children.len() as u64) as usize;
                *path += &step(*is_object, &children[at].0, at);
                children[at].1.descend(random, path)
            }
            (_, this) => this,
        }
    }

    /// The values that `$..*` matches.
    fn descendants(&self, found: &mut Vec<String>) {
        if let Model::Container(_, children) = self {
            found.extend(children.iter().map(|(_, child)| child.text()));
            children
                .iter()
                .for_each(|(_, child)| child.descendants(found));
        }
    }

    /// RFC 7396, with Redis's order of members.
    fn merge(&mut self, patch: &Model) {
        let Model::Container(true, changes) = patch else {
            *self = patch.clone();
            return;
        };
        if !matches!(self, Model::Container(true, _)) {
            *self = Model::Container(true, Vec::new());
        }
        let Model::Container(_, members) = self else {
            return;
        };
        for (name, change) in changes {
            let at = members.iter().position(|(other, _)| other == name);
            match (at, change.text() == "null") {
                (Some(at), true) => drop(members.swap_remove(at)),
                (Some(at), false) => members[at].1.merge(change),
                (None, true) => {}
                (None, false) => {
                    let mut new = Model::Scalar("null".into());
                    new.merge(change);
                    members.push((name.clone(), new));
                }
            }
        }
    }
}

fn step(is_object: bool, name: &str, at: usize) -> String {
    if is_object {
        format!(".{name}")
    } else {
        format!("[{at}]")
    }
}

fn path(text: &str) -> Path {
    Path::parse(text).unwrap()
}

fn document(text: &str) -> Document {
    Document::new(&Parsed::new(text).unwrap())
}

fn text_of(document: &Document) -> String {
    format!("{:?}", document.root())
}

/// Applies one random operation to both.
fn write(editor: &mut Editor<'_>, model: &mut Model, random: &mut Random) -> Result<(), JsonError> {
    let mut at = String::from("$");
    let target = model.descend(random, &mut at);
    let size = pick(random, &[0, 1, 1, 1, 5, 40, 300]);
    let (new, choice) = (Model::random(random, size), random.below(40));
    match target {
        _ if choice == 0 && at != "$" => {
            editor.set(&path(&at), &new.parsed(), Condition::IfPresent)?;
            *target = new;
        }
        Model::Scalar(text) if text.starts_with('"') && choice < 30 => {
            let suffix = format!("\"{}\"", "\\t.".repeat(size as usize));
            let parsed = Parsed::new(&suffix)?;
            editor.append_string(&path(&at), parsed.value().as_string().unwrap())?;
            *text = format!("{}{}", &text[..text.len() - 1], &suffix[1..]);
        }
        Model::Scalar(text) if text.parse::<i64>().is_ok() && choice < 30 => {
            let sum = text.parse::<i64>().unwrap() - 999;
            let outcomes = editor.calculate(&path(&at), Arithmetic::Add, Number::Int(-999))?;
            assert_eq!(outcomes.last(), Some(&Number::Int(sum)));
            *text = sum.to_string();
        }
        Model::Container(is_object, children) if choice < 16 && !children.is_empty() => {
            let index = random.below(children.len() as u64) as usize;
            let child = at + &step(*is_object, &children[index].0, index);
            assert_eq!(editor.delete(&path(&child))?, 1);
            match is_object {
                true => drop(children.swap_remove(index)),
                false => drop(children.remove(index)),
            }
        }
        Model::Container(true, members) if choice < 36 => {
            let name = random_name(random);
            editor.set(
                &path(&format!("{at}.{name}")),
                &new.parsed(),
                Condition::IfAbsent,
            )?;
            if members.iter().all(|(other, _)| *other != name) {
                members.push((name, new));
            }
        }
        Model::Container(false, elements) if choice < 37 => {
            let index = random.below(elements.len() as u64 + 1) as usize;
            editor.insert(
                &path(&at),
                Some(index as i64),
                &[new.parsed(), new.parsed()],
            )?;
            elements.splice(index..index, vec![(String::new(), new); 2]);
        }
        Model::Container(false, elements) => {
            let start = random.below(elements.len() as u64 / 2 + 1) as usize;
            editor.trim(&path(&at), start as i64, -2)?;
            elements.truncate(elements.len().saturating_sub(1).max(1));
            elements.drain(..start.min(elements.len()));
        }
        _ if at == "$" && !matches!(new, Model::Container(true, _)) => {}
        _ => {
            editor.merge(&path(&at), &new.parsed())?;
            target.merge(&new);
        }
    }
    Ok(())
}

fn write_some(document: &mut Document, model: &mut Model, random: &mut Random) {
    for _ in 0..random.below(12) {
        let updated = document.update(LIMITS, |editor| write(editor, model, random));
        updated.result.unwrap();
        if let Some(mut removed) = updated.removed {
            while !removed.free_some(3) {}
        }
    }
}

fn random_pair(seed: u64) -> (Document, Model, Random) {
    let mut random = Random::new(seed);
    let model = Model::random(&mut random, [3, 60, 1500][seed as usize % 3]);
    (Document::new(&model.parsed()), model, random)
}

#[test]
fn edits_and_queries_agree_with_the_model() {
    for seed in 0..24 {
        let (mut document, mut model, mut random) = random_pair(seed);
        for _ in 0..20 {
            write_some(&mut document, &mut model, &mut random);
            assert!(text_of(&document) == model.text(), "seed {seed}");
        }
        document.check();
        let (root, mut expected) = (document.root(), Vec::new());
        model.descendants(&mut expected);
        let found = path("$..*").select(root, &mut Budget::of(root)).unwrap();
        let found: Vec<_> = found.iter().map(|value| format!("{value:?}")).collect();
        assert!(found == expected, "seed {seed}");
    }
}

#[test]
fn walks_and_copies_keep_the_content_of_their_beginning() {
    for seed in [2, 5, 8, 11, 14, 17] {
        let (mut document, mut model, mut random) = random_pair(seed);
        let (copy, before, address) = (document.copy(), model.clone(), document.address());
        document.begin_walk();
        write_some(&mut document, &mut model, &mut random);
        document.roll_back();
        model = before.clone();

        document.begin_walk();
        let mut written = Vec::<u8>::new();
        while !(document.walk_serializer().unwrap()).write_some(9000, |text| written.extend(text)) {
            write_some(&mut document, &mut model, &mut random);
            assert_eq!(document.address(), address);
        }
        assert!(written == before.text().as_bytes(), "seed {seed}");
        if let Some(mut old) = document.end_walk() {
            while !old.free_some(5) {}
        }
        assert!(text_of(&copy) == before.text() && text_of(&document) == model.text());
        document.check();
    }
}

/// Documents of about 1 MB, each with the path of a number.
fn large_documents() -> [(Document, Path); 3] {
    let joined =
        |child: fn(usize) -> String, len| (0..len).map(child).collect::<Vec<_>>().join(",");
    let numbers = joined(|n| n.to_string(), 160_000);
    let members = joined(
        |n| format!(r#""key:{n}":{{"n":{n},"name":"some text"}}"#),
        24_000,
    );
    let rows = joined(|_| format!("[{}1]", "1234,".repeat(1000)), 200);
    [
        (document(&format!("[{numbers}]")), path("$[80000]")),
        (document(&format!("{{{members}}}")), path("$.key:12345.n")),
        (
            document(&format!(r#"{{"rows":[{rows}]}}"#)),
            path("$.rows[77][500]"),
        ),
    ]
}

#[test]
fn a_large_document_is_compact_and_an_edit_copies_little_of_it() {
    for (mut document, number) in large_documents() {
        let (len, exact) = (document.root().text_len(), document.allocated(0));
        assert!((len..len * 8 / 5).contains(&exact), "{exact} for {len}");
        assert!(document.allocated(5).abs_diff(exact) < exact / 5);
        document.begin_walk();
        let add = |editor: &mut Editor<'_>| {
            editor.calculate(&number, Arithmetic::Add, Number::Int(1 << 40))
        };
        assert!(document.update(LIMITS, add).is_changed);
        assert!((1..32 * 1024).contains(&document.walk_kept_bytes()));
        drop(document.end_walk());
        let steps = (1..).find(|_| document.free_some(10)).unwrap();
        assert!(steps > 20, "freed in {steps} steps");
    }
}

#[test]
fn removing_a_large_part_leaves_it_to_lazy_free() {
    let [_, _, (mut document, _)] = large_documents();
    let updated = document.update(LIMITS, |editor| editor.clear(&path("$.rows")));
    assert!(updated.removed.unwrap().free_cost() > 900);
    assert_eq!(text_of(&document), r#"{"rows":[]}"#);
    assert_eq!(document.address(), None, "it is one text again");
}

#[test]
fn the_index_follows_members_that_are_added_and_removed() {
    let mut document = document("{}");
    let member = |n: usize| path(&format!("$.m{n}"));
    for n in 0..3000 {
        let value = Parsed::new(&n.to_string()).unwrap();
        let set = document.update(LIMITS, |editor| {
            editor.set(&member(n), &value, Condition::Always)
        });
        assert!(set.is_changed);
    }
    for n in 0..3000 {
        if n % 700 == 0 {
            document.check();
        }
        let deleted = document.update(LIMITS, |editor| editor.delete(&member(n * 7 % 3000)));
        assert_eq!(deleted.result, Ok(1));
    }
    assert_eq!(text_of(&document), "{}");
}

#[test]
fn a_pass_of_defragmentation_moves_every_allocation_and_tolerates_writes() {
    for seed in 0..9 {
        let (mut document, mut model, mut random) = random_pair(seed);
        for (budget, has_writes) in [(0, false), (usize::MAX, false), (30, true)] {
            let (mut relocator, mut cursor) = (Relocator::moving_everything(), Cursor::default());
            relocator.set_budget(budget);
            while !document.relocate(&mut cursor, &mut relocator) {
                relocator.set_budget(budget);
                if has_writes {
                    write_some(&mut document, &mut model, &mut random);
                }
            }
            if !has_writes {
                assert_eq!(relocator.moved_bytes, document.allocated(0), "seed {seed}");
            }
            assert!(text_of(&document) == model.text(), "seed {seed}");
        }
    }
}

#[test]
fn a_failed_operation_changes_no_match() {
    for padding in [0, 5000] {
        let text = format!(
            r#"{{"a":[1,2],"b":[{}],"c":"{}"}}"#,
            u64::MAX,
            "x".repeat(padding)
        );
        let mut document = document(&text);
        let nested = Parsed::new(&format!("{}{}", "[".repeat(126), "]".repeat(126))).unwrap();
        let long = Parsed::new(&format!("\"{}\"", "y".repeat(100))).unwrap();
        let limits = UpdateLimits {
            bytes_max: text.len() + 250,
            ..LIMITS
        };
        let (all, arrays) = (path("$.*[*]"), path("$.*"));
        let updated = document.update(limits, |editor| {
            [
                editor
                    .calculate(&all, Arithmetic::Add, Number::Int(1))
                    .err(),
                editor
                    .insert(&arrays, Some(2), &[Parsed::new("0").unwrap()])
                    .err(),
                editor.set(&all, &nested, Condition::Always).err(),
                editor.set(&all, &long, Condition::Always).err(),
            ]
        });
        use JsonError::{InsertOutOfBounds, Overflow, TooDeep, TooLarge};
        assert_eq!(
            updated.result,
            [Overflow, InsertOutOfBounds, TooDeep, TooLarge].map(Some)
        );
        assert!(!updated.is_changed && text_of(&document) == text);
    }
}

fn load(text: &[u8], piece_len: usize) -> Option<String> {
    let mut loader = Loader::default();
    for piece in text.chunks(piece_len) {
        loader.text.extend_from_slice(piece);
        assert!(loader.advance(false).ok()?.is_none());
    }
    let document = loader.advance(true).ok()?.unwrap();
    document.check();
    Some(text_of(&document))
}

#[test]
fn loading_in_pieces_accepts_exactly_what_the_parser_does() {
    let mut outcomes = [0; 2];
    for seed in 0..60 {
        let mut random = Random::new(seed);
        let mut text = Model::random(&mut random, 400).text().into_bytes();
        for _ in 0..seed % 3 {
            let at = random.below(text.len() as u64) as usize;
            text[at] = pick(&mut random, b" ,:\"\\[]{}1e\xff");
        }
        let parsed = str::from_utf8(&text)
            .ok()
            .and_then(|text| Parsed::new(text).ok());
        let expected = parsed.map(|parsed| format!("{:?}", parsed.value()));
        assert!(
            load(&text, pick(&mut random, &[1, 700, 9000])) == expected,
            "seed {seed}"
        );
        outcomes[usize::from(expected.is_some())] += 1;
    }
    assert!(outcomes.iter().all(|count| *count > 10), "{outcomes:?}");
}

#[test]
fn loading_checks_the_depth_and_the_names_of_large_containers() {
    let long = format!("\"{}\"", "x".repeat(5000));
    let nested = |depth| format!("{}{long},[]{}", "[".repeat(depth), "]".repeat(depth));
    assert_eq!(load(nested(126).as_bytes(), 100), Some(nested(126)));
    assert_eq!(load(nested(127).as_bytes(), 100), None);
    assert_eq!(load(nested(100_000).as_bytes(), 100), None);
    let twice = format!(r#"{{"a":{long},"b":1e2,"a":2}}"#);
    assert_eq!(load(twice.as_bytes(), 100).unwrap(), r#"{"a":2,"b":100.0}"#);
}

#[test]
fn text_becomes_canonical() {
    for (source, canonical) in [
        (
            " [ 1 , 1.0,1.50,1E2,-0,1e30,1e-7 ]\n",
            "[1,1.0,1.5,100.0,-0.0,1e30,1e-7]",
        ),
        (
            "[18446744073709551615,18446744073709551616]",
            "[18446744073709551615,1.8446744073709552e19]",
        ),
        (r#""\/\u00e9\u000A\u001F\ud83d\ude00""#, r#""/é\n\u001f😀""#),
        (
            r#"{"a": 1, "b": {"c":1,"c":2}, "\u0061": 3}"#,
            r#"{"a":3,"b":{"c":2}}"#,
        ),
    ] {
        assert_eq!(text_of(&document(source)), canonical);
    }
}

#[test]
fn the_shortcut_agrees_with_the_parser() {
    const TOKENS: &[&str] = &[
        "0", "0", "00", "1", "5", "999999", "1234567", "-", ".", ".", ".0000", "e", "E+", "\"",
        "\\", "\\n", "\\u0041", "\\/", "\t", "é", " ", ",", "]", "true",
    ];
    let (mut random, mut recognized) = (Random::new(1), 0);
    for _ in 0..40_000 {
        let mut word = |max| -> String {
            (0..=random.below(max))
                .map(|_| pick(&mut random, TOKENS))
                .collect()
        };
        let (a, b, name) = (word(5), word(2), word(1));
        let source = match random.below(4) {
            0 => format!("[\"{a}\", {b}]"),
            1 => format!(r#"{{"{name}": 1,"0":[], "{b}":{{}}}}"#),
            2 => format!(
                "{}.{}",
                random.next_u64() >> random.below(64),
                random.next_u64() >> random.below(64)
            ),
            _ => a,
        };
        let (mut copied, mut converted) = (Vec::new(), Vec::new());
        let precision = pick(
            &mut random,
            &[None, Some(Precision::F16), Some(Precision::F32)],
        );
        let source = if precision.is_some() {
            format!("[{source}]")
        } else {
            source
        };
        if let Some(depth) = plain::copy(&source, precision, &mut copied) {
            assert_eq!(
                parse::convert(&source, precision, &mut converted),
                Ok(depth),
                "{source}"
            );
            assert_eq!(copied, converted, "{source}");
            recognized += 1;
        }
    }
    assert!(recognized > 10_000, "{recognized}");
}

#[test]
fn any_float_survives_its_text() {
    let mut random = Random::new(1);
    for _ in 0..5000 {
        let value = f64::from_bits(random.next_u64());
        if value.is_finite() {
            let text = float_text(value);
            assert_eq!(
                document(&text).root().content(),
                Content::Number(Number::Float(value))
            );
        }
    }
}

#[test]
fn narrow_floats_print_their_shortest_decimal() {
    for (precision, value, expected) in [
        (Precision::F16, 0.1, Some(0.1)),
        (Precision::F16, 1.23456, Some(1.234)),
        (Precision::F16, 2049.0, Some(2048.0)),
        (Precision::F16, 65519.0, Some(65504.0)),
        (Precision::F16, 65520.0, None),
        (Precision::F16, 1e-9, Some(0.0)),
        (Precision::Bf16, 1.23456, Some(1.234)),
        (Precision::Bf16, 1.00001e-30, Some(1e-30)),
        (Precision::F32, 0.123456789, Some(0.12345679)),
        (Precision::F32, 1e39, None),
    ] {
        assert_eq!(precision.shorten(value), expected, "{precision:?} {value}");
    }
}

#[test]
fn a_decimal_has_the_value_of_its_text_and_is_shortest_only_if_canonical() {
    let (mut random, mut recognized) = (Random::new(1), 0);
    for _ in 0..20_000 {
        let near_power = f64::from_bits(((1000 + random.below(70)) << 52) + random.below(5) - 2);
        let any = random_float(&mut random);
        let canonical = float_text(pick(
            &mut random,
            &[any, any, f64::from(any as f32), near_power],
        ));
        let (exact, _) = decimal::Decimal::read(canonical.as_bytes(), 0).unwrap();
        for digits in exact.digits - 1..exact.digits + 2 {
            let (decimal, mut text) = (decimal::Decimal { digits, ..exact }, Vec::new());
            decimal.write(&mut text);
            let text = String::from_utf8(text).unwrap();
            assert_eq!(text == canonical, digits == exact.digits, "{text}");
            assert_eq!(Ok(decimal.to_f64()), text.parse(), "{text}");
            if decimal.is_shortest() {
                assert_eq!(float_text(decimal.to_f64()), text);
                recognized += 1;
            }
        }
    }
    assert!(recognized > 15_000, "{recognized}");
}

#[test]
fn packed_arrays_keep_their_text_and_their_elements() {
    let mut random = Random::new(1);
    let roundings: [fn(f64) -> f64; 3] = [
        |it| it,
        |it| f64::from(it as f32),
        |it| (it % 1.0 * 64.0).round() / 64.0,
    ];
    for round in roundings {
        for (odd, is_packed) in [
            ("0.0", true),
            ("-0.0", true),
            ("0", true),
            ("-12", true),
            ("1e-7", true),
            ("1e30", false),
            ("1e-300", false),
            ("null", false),
            ("[0.5]", false),
        ] {
            let len = pick(&mut random, &[300, 301, 1000]);
            let mut elements: Vec<_> = (0..len)
                .map(|_| float_text(round(random_float(&mut random))))
                .collect();
            elements[pick(&mut random, &[0, 7, len - 1])] = odd.into();
            let text = format!("[{}]", elements.join(","));
            let mut loader = Loader::default();
            loader.text.extend(text.bytes());
            for document in [document(&text), loader.advance(true).unwrap().unwrap()] {
                document.check();
                assert_eq!(text_of(&document), text);
                assert_eq!(
                    matches!(document.root().0, view::Stored::Packed(_)),
                    is_packed,
                    "{odd}"
                );
                let children = document.root().children().map(|(_, it)| format!("{it:?}"));
                assert_eq!(children.collect::<Vec<_>>(), elements);
            }
        }
    }
}
