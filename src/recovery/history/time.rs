//! Times as users read and write them. All values are Unix milliseconds.

use chrono::{DateTime, Local, MappedLocalTime, NaiveDateTime, SecondsFormat, TimeZone};

/// Unix seconds above this are taken for a mistake, such as milliseconds.
const SECONDS_MAX: i64 = 99_999_999_999;

/// RFC 3339 in the local time zone, which the server's log uses too.
pub fn format_time(unix_ms: i64) -> String {
    match Local.timestamp_millis_opt(unix_ms).single() {
        Some(time) => time.to_rfc3339_opts(SecondsFormat::Millis, true),
        None => format!("{unix_ms} ms"),
    }
}

/// Parses RFC 3339, a local date and time, or Unix seconds. Digits below a millisecond are ignored.
pub fn parse_time(text: &str) -> Result<i64, String> {
    if let Some(unix_ms) = parse_unix(text) {
        return Ok(unix_ms);
    }
    if let Ok(time) = DateTime::parse_from_rfc3339(text) {
        return Ok(time.timestamp_millis());
    }
    let spaced = text.replacen('T', " ", 1);
    let local = ["%Y-%m-%d %H:%M:%S%.f", "%Y-%m-%d %H:%M"]
        .iter()
        .find_map(|format| NaiveDateTime::parse_from_str(&spaced, format).ok())
        .ok_or("expected 'YYYY-MM-DD HH:MM:SS[.mmm]' in local time, RFC 3339, or Unix seconds")?;
    match Local.from_local_datetime(&local) {
        MappedLocalTime::Single(time) => Ok(time.timestamp_millis()),
        _ => Err("this local time is skipped or repeated by a clock change: add a UTC offset such as +01:00".to_owned()),
    }
}

fn parse_unix(text: &str) -> Option<i64> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let mut digits = seconds.bytes().chain(fraction.bytes());
    if !digits.all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let seconds = seconds
        .parse::<i64>()
        .ok()
        .filter(|it| *it <= SECONDS_MAX)?;
    let milliseconds: i64 = format!("{fraction:0<3}")[..3].parse().ok()?;
    Some(milliseconds + 1000 * seconds)
}
