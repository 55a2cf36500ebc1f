//! Expressions and their results or errors, as text.

use super::Expression;
use crate::value::Value;

fn show(value: &Value) -> String {
    match (value, value.to_text()) {
        (_, Some(text)) => String::from_utf8_lossy(&text).into_owned(),
        (Value::List(items), _) => items.iter().map(show).collect::<Vec<_>>().join("|"),
        _ => "null".to_owned(),
    }
}

fn run(text: &str) -> String {
    let result = Expression::parse(text.as_bytes()).and_then(|expression| {
        expression.evaluate(&|index| match &*expression.fields()[index] {
            b"n" | b"a-b" => Value::text(b"10"),
            b"t" => Value::Number(1_709_210_096.0),
            b"large" => Value::text(&vec![b'x'; 9 << 20]),
            _ => Value::Null,
        })
    });
    match result {
        Ok((value, _)) => show(&value),
        Err(error) => String::from_utf8_lossy(error.as_bytes()).into_owned(),
    }
}

fn check(cases: &[(&str, &str)]) {
    for (text, expected) in cases {
        assert_eq!(run(text), *expected, "{text}");
    }
}

#[test]
fn operators_have_the_precedence_of_c() {
    check(&[
        ("1+2*3-4", "3"),
        ("10-3-2", "5"),
        ("2*2^3^2", "1024"),
        ("(1+2)*-3", "-9"),
        ("@n-1", "9"),
        ("7%4", "3"),
        ("1e-2+.5", "0.51"),
        ("1/3", "0.333333333333"),
        ("-1/0", "-inf"),
        ("0/0", "nan"),
        ("0*-1", "0"),
        ("1 || 0 && 0", "1"),
        ("!0 && 1 < 2 == 1", "1"),
    ]);
}

#[test]
fn text_converts_to_numbers_and_other_mismatches_are_null_or_false() {
    check(&[
        ("@n > 9", "1"),
        ("@n > '9'", "0"),
        (r"@a\-b == 10.0", "1"),
        ("'x' * 2", "null"),
        ("@none < 1", "0"),
        ("@none != 'x'", "1"),
        ("@none == NULL", "1"),
        ("case(exists(@none), 1, 'no')", "no"),
    ]);
}

#[test]
fn functions_of_numbers_text_and_coordinates() {
    check(&[
        ("sqrt(abs(-16)) + log2(8) + log(exp(1))", "8"),
        ("floor(1.5) + CEIL(1.5)", "3"),
        (r"upper('é\'s')", "É'S"),
        ("lower(\"AB\")", "ab"),
        ("strlen(to_str(123))", "3"),
        ("startswith('abc', 'ab')", "1"),
        ("contains('banana', 'an')", "2"),
        ("contains('ab', '')", "3"),
        ("substr('hello', 1, 3)", "ell"),
        ("substr('hello', -2, -1)", "lo"),
        ("substr('hello', inf, inf)", ""),
        ("format('%s%% %s', 5, @none)", "5% (null)"),
        (
            "format('%s')",
            "SEARCH_PARSE_ARGS Not enough arguments for format",
        ),
        ("upper(1)", "null"),
        ("split(' a, b,,c ')", "a|b|c"),
        ("split('-a;b-', ';', '-')", "a|b"),
        ("geodistance('0,0', 0, 1)", "111226.3"),
        ("geodistance(0, 0, 1)", "null"),
    ]);
}

#[test]
fn functions_of_dates() {
    check(&[
        ("timefmt(@t)", "2024-02-29T12:34:56Z"),
        ("timefmt(month(@t))", "2024-02-01T00:00:00Z"),
        ("timefmt(hour(@t), '%T')", "12:00:00"),
        ("@t - minute(@t)", "56"),
        ("parsetime(timefmt(@t)) == @t", "1"),
        ("parsetime('29.2.2024', '%d.%m.%Y') == day(@t)", "1"),
        ("parsetime('2024-02-29T12:34:56Z', '%FT%T%z') == @t", "1"),
        ("parsetime('2024-02-29T14:34:56+02', '%FT%T%z') == @t", "1"),
        (
            "parsetime('Thursday 29 February 2024', '%a %Od %b %Y') == day(@t)",
            "1",
        ),
        ("parsetime('02/24', '%m/%y') == month(@t)", "1"),
        ("year(parsetime('01/02/69', '%D'))", "1969"),
        ("dayofweek(@t)", "4"),
        ("dayofmonth(@t)", "29"),
        ("dayofyear(@t)", "59"),
        ("monthofyear(@t)", "1"),
        ("year(@t)", "2024"),
        ("year(1e300)", "null"),
        ("timefmt(@t, '%')", "null"),
    ]);
}

#[test]
fn malformed_and_oversized_expressions_are_errors() {
    for text in ["", "1 +", "(1", "'a", "@", "1 2", "1e", "abs(1,)", "1 = 1"] {
        assert!(run(text).contains("Syntax error at offset"), "{text}");
    }
    assert!(run("price").contains("Unknown symbol 'price'"));
    assert!(run("abs()").contains("expects 1 arguments, but got 0"));
    for nested in ["(", "!", "-", "2^", "abs("] {
        assert!(run(&nested.repeat(10_000)).contains("nesting levels"));
    }
    assert!(run("upper(@large)").contains("bytes processed"));
    check(&[
        (&format!("{}1", "1+".repeat(30_000)), "30001"),
        ("exists(@large)", "1"),
    ]);
}
