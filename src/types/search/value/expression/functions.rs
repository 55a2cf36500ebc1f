//! The table of functions, and those of text and coordinates. Each takes time linear in the size of its arguments.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use chrono::Datelike;
use memchr::memmem;

use super::evaluate::EVALUATION_BYTES_MAX;
use super::time;
use crate::value::Value;
use slotwise_foundation::base::geo::Point;
use slotwise_foundation::base::number::parse_f64;

/// The most terms that `matched_terms()` returns.
pub const MATCHED_TERMS_MAX: usize = 100;

#[derive(Debug)]
pub(super) struct Function {
    pub name: &'static str,
    pub arity: RangeInclusive<usize>,
    pub body: Body,
}

#[derive(Debug)]
pub(super) enum Body {
    Exists,
    Case,
    /// Gets all arguments evaluated. `None` stands for null.
    Eager(fn(&[Value]) -> Option<Value>),
    /// The same for a function that can fail the query.
    Fallible(fn(&[Value]) -> Result<Value, &'static str>),
}

const fn eager(
    name: &'static str,
    arity: RangeInclusive<usize>,
    body: fn(&[Value]) -> Option<Value>,
) -> Function {
    Function {
        name,
        arity,
        body: Body::Eager(body),
    }
}

static FUNCTIONS: &[Function] = &[
    Function {
        name: "exists",
        arity: 1..=1,
        body: Body::Exists,
    },
    Function {
        name: "case",
        arity: 3..=3,
        body: Body::Case,
    },
    eager("abs", 1..=1, |args| math(args, f64::abs)),
    eager("ceil", 1..=1, |args| math(args, f64::ceil)),
    eager("exp", 1..=1, |args| math(args, f64::exp)),
    eager("floor", 1..=1, |args| math(args, f64::floor)),
    eager("log", 1..=1, |args| math(args, f64::ln)),
    eager("log2", 1..=1, |args| math(args, f64::log2)),
    eager("sqrt", 1..=1, |args| math(args, f64::sqrt)),
    eager("to_number", 1..=1, |args| math(args, |number| number)),
    eager("to_str", 1..=1, |args| {
        Some(Value::text(&args[0].to_text()?))
    }),
    eager("lower", 1..=1, |args| change_case(args, str::to_lowercase)),
    eager("upper", 1..=1, |args| change_case(args, str::to_uppercase)),
    eager("strlen", 1..=1, |args| {
        Some(Value::Number(args[0].to_text()?.len() as f64))
    }),
    eager("startswith", 2..=2, |args| {
        Some(args[0].to_text()?.starts_with(&args[1].to_text()?).into())
    }),
    eager("contains", 2..=2, contains),
    eager("substr", 3..=3, substr),
    Function {
        name: "format",
        arity: 1..=1024,
        body: Body::Fallible(format),
    },
    eager("split", 1..=3, split),
    eager("matched_terms", 0..=1, matched_terms),
    eager("geodistance", 2..=4, geodistance),
    eager("timefmt", 1..=2, time::timefmt),
    eager("parsetime", 1..=2, time::parsetime),
    eager("minute", 1..=1, |args| time::round_down(args, 60)),
    eager("hour", 1..=1, |args| time::round_down(args, 3600)),
    eager("day", 1..=1, |args| time::round_down(args, 86_400)),
    eager("month", 1..=1, time::month),
    eager("dayofweek", 1..=1, |args| {
        time::part(args, |date| date.weekday().num_days_from_sunday().into())
    }),
    eager("dayofmonth", 1..=1, |args| {
        time::part(args, |date| date.day().into())
    }),
    eager("dayofyear", 1..=1, |args| {
        time::part(args, |date| date.ordinal0().into())
    }),
    eager("monthofyear", 1..=1, |args| {
        time::part(args, |date| date.month0().into())
    }),
    eager("year", 1..=1, |args| {
        time::part(args, |date| date.year().into())
    }),
];

pub(super) fn find(name: &[u8]) -> Option<&'static Function> {
    FUNCTIONS
        .iter()
        .find(|function| name.eq_ignore_ascii_case(function.name.as_bytes()))
}

/// The text of an optional argument.
pub(super) fn text_or<'a>(argument: Option<&'a Value>, default: &'a [u8]) -> Option<Cow<'a, [u8]>> {
    argument.map_or(Some(default.into()), Value::to_text)
}

fn math(args: &[Value], apply: fn(f64) -> f64) -> Option<Value> {
    Some(Value::Number(apply(args[0].to_number()?)))
}

fn change_case(args: &[Value], convert: fn(&str) -> String) -> Option<Value> {
    let Value::Text(text) = &args[0] else {
        return None;
    };
    let mut result = Vec::new();
    for chunk in text.utf8_chunks() {
        result.extend_from_slice(convert(chunk.valid()).as_bytes());
        result.extend_from_slice(chunk.invalid());
    }
    Some(Value::text(&result))
}

fn contains(args: &[Value]) -> Option<Value> {
    let (text, needle) = (args[0].to_text()?, args[1].to_text()?);
    Some(Value::Number(
        memmem::find_iter(&text, &needle).count() as f64
    ))
}

/// A negative offset counts from the end, and a negative count takes the rest.
fn substr(args: &[Value]) -> Option<Value> {
    let text = args[0].to_text()?;
    let (offset, count) = (args[1].to_number()?.trunc(), args[2].to_number()?);
    let start = if offset < 0.0 {
        text.len() as f64 + offset
    } else {
        offset
    };
    let rest = &text[text.len().min(start as usize)..];
    let length = if count < 0.0 {
        rest.len()
    } else {
        rest.len().min(count as usize)
    };
    Some(Value::text(&rest[..length]))
}

fn format(args: &[Value]) -> Result<Value, &'static str> {
    let Value::Text(template) = &args[0] else {
        return Err("The first argument of format must be a string");
    };
    let (mut rest, mut values) = (&**template, args[1..].iter());
    let mut result = Vec::new();
    while let Some(at) = memchr::memchr(b'%', rest) {
        result.extend_from_slice(&rest[..at]);
        match rest.get(at + 1).ok_or("Bad format string!")? {
            b'%' => result.push(b'%'),
            b's' => {
                let value = values.next().ok_or("Not enough arguments for format")?;
                result.extend_from_slice(value.to_text().as_deref().unwrap_or(b"(null)"))
            }
            _ => return Err("Unknown format specifier passed"),
        }
        rest = &rest[at + 2..];
    }
    result.extend_from_slice(rest);
    Ok(Value::text(&result))
}

fn byte_set(bytes: &[u8]) -> [bool; 256] {
    let mut set = [false; 256];
    for byte in bytes {
        set[usize::from(*byte)] = true;
    }
    set
}

fn split(args: &[Value]) -> Option<Value> {
    let text = args[0].to_text()?;
    let separators = byte_set(&text_or(args.get(1), b",")?);
    let stripped = byte_set(&text_or(args.get(2), b" ")?);
    let is_kept = |byte: &u8| !stripped[usize::from(*byte)];
    let parts = text
        .split(|byte| separators[usize::from(*byte)])
        .filter_map(|part| {
            part.get(part.iter().position(is_kept)?..=part.iter().rposition(is_kept)?)
        })
        // A list of this length already fails the evaluation.
        .take(EVALUATION_BYTES_MAX / size_of::<Value>());
    Some(Value::List(parts.map(Value::text).collect()))
}

/// The parser passes the document's terms as the first argument.
fn matched_terms(args: &[Value]) -> Option<Value> {
    let Value::List(terms) = &args[0] else {
        return None;
    };
    let count = match args.get(1).and_then(Value::to_number) {
        Some(count) if count >= 1.0 => MATCHED_TERMS_MAX.min(count as usize),
        _ => MATCHED_TERMS_MAX,
    };
    (!terms.is_empty()).then(|| Value::List(terms.iter().take(count).cloned().collect()))
}

/// Meters, rounded to centimeters.
fn geodistance(mut args: &[Value]) -> Option<Value> {
    let meters = take_point(&mut args)?.distance(take_point(&mut args)?);
    args.is_empty()
        .then(|| Value::Number((meters * 100.0).round() / 100.0))
}

/// Takes two numbers, or one text with both.
fn take_point(args: &mut &[Value]) -> Option<Point> {
    let first = args.split_off_first()?;
    let (longitude, latitude) = match first.to_number() {
        Some(longitude) => (longitude, args.split_off_first()?.to_number()?),
        None => {
            let text = first.to_text()?;
            let at = memchr::memchr2(b',', b' ', &text)?;
            (
                parse_f64(&text[..at])?,
                parse_f64(text[at + 1..].trim_ascii())?,
            )
        }
    };
    Some(Point {
        longitude,
        latitude,
    })
}
