//! What paths match, which are invalid, and the limits of their evaluation.

use crate::{Budget, Document, Expected, JsonError, Parsed, Path};

fn select(document: &str, path: &str) -> Result<String, JsonError> {
    let document = Document::new(&Parsed::new(document).unwrap());
    let root = document.root();
    let matches = Path::parse(path)?.select(root, &mut Budget::of(root))?;
    let texts: Vec<_> = matches.iter().map(|value| format!("{value:?}")).collect();
    Ok(texts.join(" "))
}

/// Each line is a path, `=>`, and its matches.
fn assert_matches(document: &str, lines: &str) {
    for line in lines.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (path, expected) = line.split_once(" =>").unwrap();
        assert_eq!(select(document, path).unwrap(), expected.trim(), "{path}");
    }
}

#[test]
fn names_match_members_in_both_syntaxes() {
    let document = r#"{"a":{"b":1,"a":2},"x y":3,"q\"'\\":4,"é":5,"$k-1":6,"7":[8]}"#;
    assert_matches(
        document,
        r#"
        $.a.b => 1
        .a.b => 1
        a.b => 1
        ["a"].b => 1
        $ => {"a":{"b":1,"a":2},"x y":3,"q\"'\\":4,"é":5,"$k-1":6,"7":[8]}
        $.a . [ 'a' , "b", 'none' ] => 2 1
        $['x y','é'] => 3 5
        $[' é'] => 5
        $["q\"'\\"] => 4
        $['q"\'\\'] => 4
        $k-1 => 6
        $.7[0] => 8
        $.7.0 =>
        $[7] =>
        $.a.* => 1 2
        $..a => {"b":1,"a":2} 2
        $..[0] => 8
        "#,
    );
}

#[test]
fn indexes_and_slices_match_elements() {
    assert_matches(
        "[0,1,2,3,4]",
        "
        $[1,-1,1] => 1 4 1
        $[5] =>
        $[-9] => 0
        $[99999999999999999999] =>
        $[1:3] => 1 2
        $[-2:] => 3 4
        $[:-3] => 0 1
        $[::2] => 0 2 4
        $[1::3] => 1 4
        $[3:1] =>
        $[::99999999999999999999] => 0
        $[*] => 0 1 2 3 4
        ",
    );
}

#[test]
fn filters_compare_by_value_and_hold_for_any_pair() {
    let document = r#"{"limit":2,"v":[
        {"id":0,"n":1,"s":"Abc","l":[1,5],"o":{"x":1,"y":2},"p":{"y":2.0,"x":1}},
        {"id":1,"n":2.0,"s":"b1","l":[],"t":true},
        {"id":2,"n":"2","s":"\n","t":null}]}"#;
    assert_matches(
        document,
        r#"
        $.v[?(@.n==2)].id => 1
        $.v[?@.n != 2].id => 0 2
        $.v[?(@.n<$.limit)].id => 0
        $.v[?(@.n>=1.5)].id => 1
        $.v[?(@.s<"A")].id => 2
        $.v[?(@.t)].id => 1 2
        $.v[?(@.t==null)].id => 2
        $.v[?(@.t>false)].id => 1
        $.v[?(@.none==@.none)].id =>
        $.v[?(@.l[*]>4)].id => 0
        $.v[?(@.l[?(@==5)])].id => 0
        $.v[?(@.o==@.p)].id => 0
        $.v[?(@.id==0 || @.id==1 && @.t)].id => 0 1
        $.v[?((@.id==0 || @.id==1) && @.t)].id => 1
        $.v[?(@.s=~"(?i)^a.C$")].id => 0
        $.v[?(@.s=~"\\d")].id => 1
        $.v[?(@.s=~"(")].id =>
        $[?(@==2)] => 2
        "#,
    );
}

#[test]
fn filters_have_the_operators_and_functions_of_redis_8_10() {
    let document = r#"[
        {"id":0,"n":7,"s":"né","l":[1,5],"o":{"x":1},"f":false},
        {"id":1,"n":-2.5,"s":"","l":[],"o":{},"o~":3},
        {"id":2,"n":"7","s":"nine","l":[5.0,"a"]}]"#;
    assert_matches(
        document,
        r#"
        $[?!@.f].id => 1 2
        $[?!(@.f || @.id == 1) && @.s].id => 2
        $[?@.l == [1.0, 5] && @.o == {'x':0,"x":1}].id => 0
        $[?@.n in [7, null]].id => 0
        $[?5 nin @.l].id => 1
        $[?@.l subsetof [5,1]].id => 0 1
        $[?@.l anyof ['a']].id => 2
        $[?@.l noneof [5]].id => 1
        $[?@.s size 2].id => 0
        $[?@.o empty true].id => 1
        $[?1 + @.n * 2 - 3 - 4 == 8].id => 0
        $[?(@.n + 1) % 5 / 2 == 1.5].id => 0
        $[?-@.n > 0].id => 1
        $[?@.n / 0].id =>
        $[0].l[?@ * 2 == 10 || @ in [1]] => 1 5
        $[?floor(@.n) == -3 && @.n.abs().ceiling() == 3].id => 1
        $[?count(@.*) == length(@.s)].id => 2
        $[?match(@.s, "n.")].id => 0
        $[?search(concat(@.s, "!"), "e!")].id => 2
        $[?avg(@.l) == 3 && stddev(@.l) == 2 && sum(@.l) == min(@.l) + max(@.l)].id => 0
        $[?sum(@.l)].id => 0
        $[?last(@.l) == index(@.l, 1) && first(@.l) == 5].id => 2
        $[?"x" in @.o.keys()].id => 0
        $[?@.o~ == "x" || @.o~ == 3].id => 0 1
        $[?@.l.append(1).length() == 1].id => 1
        $[?length(@.l, 1) || unknown(@)].id =>
        "#,
    );
}

#[test]
fn an_invalid_path_is_reported_with_its_position() {
    for (path, position, expected) in [
        ("", 0, Expected::Name),
        ("$..", 3, Expected::Name),
        ("$.é", 2, Expected::Name),
        ("a b", 2, Expected::Segment),
        (".a[", 3, Expected::Selector),
        ("$['a\\n']", 2, Expected::Selector),
        ("$[01]", 3, Expected::ClosingBracket),
        ("$[1:x]", 4, Expected::ClosingBracket),
        ("$['a',1]", 6, Expected::QuotedName),
        ("$[1,]", 4, Expected::Index),
        ("$[1:2:-1]", 6, Expected::Step),
        ("$[?(!)]", 5, Expected::Operand),
        ("$[?(@.a==[1,])]", 12, Expected::Operand),
        ("$[?(@.a=1)]", 7, Expected::Operator),
    ] {
        let error = JsonError::Path { position, expected };
        assert_eq!(select("1", path), Err(error), "{path}");
    }
}

#[test]
fn explosive_paths_exhaust_the_budget() {
    let deep = format!("{}1{}", "[".repeat(127), "]".repeat(127));
    assert_eq!(select(&deep, "$..*").unwrap().split(' ').count(), 127);
    for path in [
        format!("${}.x", "..*".repeat(10)),
        format!("$[?{}1{}]", "(".repeat(100), ")".repeat(100)),
        format!("${}{}", "..[?$".repeat(60), "]".repeat(60)),
        format!("$[?{}@]", "!".repeat(9999)),
        format!("$[?{}@]", "-".repeat(9999)),
        format!("$[?@{}]", ".abs()".repeat(9999)),
        format!("$[?{}]", "abs(".repeat(9999)),
        format!("$[?{}]", "[".repeat(9999)),
        format!("$[?@.append({}@)]", "$..*,".repeat(9999)),
        format!("$.{}", "a".repeat(2 << 20)),
    ] {
        assert_eq!(select(&deep, &path), Err(JsonError::PathTooComplex));
    }
}

#[test]
fn regular_expressions_are_limited_in_size_and_work() {
    let document = format!(r#"["é{}"]"#, "ab".repeat(20_000));
    let matching = |pattern: &str| select(&document, &format!("$[?@=~'{pattern}']"));
    assert_eq!(matching("(a+|b+)+c").unwrap(), "", "no backtracking");
    // The DFA gives up at a Unicode word boundary.
    assert!(!matching(r"\\béab").unwrap().is_empty());
    let too_slow = matching(r"\\b([ab]{50}){50}c");
    assert_eq!(too_slow, Err(JsonError::PathTooComplex));
    let too_large = matching("((a{1000}){1000}){1000}");
    assert_eq!(too_large, Err(JsonError::PatternTooLarge));
}
