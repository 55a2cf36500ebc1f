//! The date functions of expressions. Timestamps are Unix seconds, and dates are in UTC.

use std::fmt::Write;

use chrono::format::{Parsed, StrftimeItems, parse_and_remainder};
use chrono::{DateTime, Datelike, Days, NaiveDate, NaiveTime, Utc};

use super::functions::text_or;
use crate::value::Value;

/// A format expands to a multiple of its length.
const FORMAT_BYTES_MAX: usize = 1024;

fn date_time(value: &Value) -> Option<DateTime<Utc>> {
    let seconds = value.to_number().filter(|seconds| seconds.is_finite())?;
    DateTime::from_timestamp(seconds.floor() as i64, 0)
}

fn format_argument(args: &[Value]) -> Option<String> {
    let format =
        text_or(args.get(1), b"%FT%TZ").filter(|format| format.len() <= FORMAT_BYTES_MAX)?;
    String::from_utf8(format.into_owned()).ok()
}

fn midnight(date: NaiveDate) -> i64 {
    date.and_time(NaiveTime::MIN).and_utc().timestamp()
}

pub(super) fn part(args: &[Value], select: fn(NaiveDate) -> f64) -> Option<Value> {
    Some(Value::Number(select(date_time(&args[0])?.date_naive())))
}

pub(super) fn round_down(args: &[Value], unit_seconds: u32) -> Option<Value> {
    let unit = f64::from(unit_seconds);
    Some(Value::Number((args[0].to_number()? / unit).floor() * unit))
}

pub(super) fn month(args: &[Value]) -> Option<Value> {
    let first = date_time(&args[0])?.date_naive().with_day(1)?;
    Some(Value::Number(midnight(first) as f64))
}

pub(super) fn timefmt(args: &[Value]) -> Option<Value> {
    let mut text = String::new();
    write!(
        text,
        "{}",
        date_time(&args[0])?.format(&format_argument(args)?)
    )
    .ok()?;
    Some(Value::text(text.as_bytes()))
}

/// Translates a format of strptime to one with which chrono accepts the same input.
fn lenient_format(format: &str) -> String {
    let (mut lenient, mut rest) = (String::new(), format.chars());
    while let Some(character) = rest.next() {
        lenient.push(character);
        if character == '%' {
            // The modifiers E and O select a locale's alternative forms, of which there are none.
            match rest.find(|it| !matches!(it, 'E' | 'O')) {
                Some('b' | 'h') => lenient.push('B'),
                Some('a') => lenient.push('A'),
                Some('z') => lenient.push_str("#z"),
                other => lenient.extend(other),
            }
        }
    }
    lenient
}

/// Parts that the format lacks are those of the Unix epoch.
pub(super) fn parsetime(args: &[Value]) -> Option<Value> {
    let (text, format) = (args[0].to_text()?, lenient_format(&format_argument(args)?));
    let mut parsed = Parsed::new();
    parse_and_remainder(
        &mut parsed,
        str::from_utf8(&text).ok()?,
        StrftimeItems::new(&format),
    )
    .ok()?;
    if let Some(timestamp) = parsed.timestamp() {
        return Some(Value::Number(timestamp as f64));
    }
    if let (None, Some(year)) = (parsed.year(), parsed.year_mod_100()) {
        // POSIX puts the years from 69 on in the 20th century.
        let century = parsed
            .year_div_100()
            .unwrap_or(if year < 69 { 20 } else { 19 });
        parsed
            .set_year(i64::from(century) * 100 + i64::from(year))
            .ok()?;
    }
    let date = parsed.to_naive_date().ok().or_else(|| {
        // Like timegm, this carries surplus days into the next month.
        let first = NaiveDate::from_ymd_opt(
            parsed.year().unwrap_or(1970),
            parsed.month().unwrap_or(1),
            1,
        )?;
        first.checked_add_days(Days::new(u64::from(parsed.day().unwrap_or(1)) - 1))
    })?;
    let hour = parsed.hour_div_12().unwrap_or(0) * 12 + parsed.hour_mod_12().unwrap_or(0);
    let seconds = hour * 3600 + parsed.minute().unwrap_or(0) * 60 + parsed.second().unwrap_or(0);
    let timestamp = midnight(date) + i64::from(seconds) - i64::from(parsed.offset().unwrap_or(0));
    Some(Value::Number(timestamp as f64))
}
