//! Times as users read and write them. All values are Unix milliseconds.
//!
//! A written time is split into its date, time of day and zone, in any order. Nothing is guessed: a spelling with two possible
//! meanings is an error that says why.

use chrono::{
    DateTime, Datelike, FixedOffset, Local, Month, NaiveDate, NaiveDateTime, NaiveTime,
    SecondsFormat, TimeZone, Weekday,
};

use slotwise_foundation::base::system::zone_abbreviation;
use slotwise_shard::observe::local_time;

const EXPECTED: &str =
    "expected a date and a time such as 'YYYY-MM-DD HH:MM:SS[.mmm] [+HH:MM]', or Unix time";
const USE_OFFSET: &str = "give a UTC offset such as +01:00";

/// Abbreviations that are accepted in any local time zone, by their offset in hours. CST, CDT, IST and BST have several meanings.
const ZONES: &[(i32, &[&str])] = &[
    (-8, &["PST"]),
    (-7, &["PDT", "MST"]),
    (-6, &["MDT"]),
    (-5, &["EST"]),
    (-4, &["EDT"]),
    (0, &["Z", "UT", "UTC", "GMT", "WET"]),
    (1, &["CET", "WEST"]),
    (2, &["CEST", "EET", "SAST"]),
    (3, &["EEST", "MSK"]),
    (8, &["HKT", "AWST"]),
    (9, &["JST", "KST"]),
    (10, &["AEST"]),
    (11, &["AEDT"]),
    (12, &["NZST"]),
    (13, &["NZDT"]),
];

/// RFC 3339 in the local time zone, which the server's log uses too.
pub fn format_time(unix_ms: i64) -> String {
    match DateTime::from_timestamp_millis(unix_ms).map(local_time) {
        Some(time) => time.to_rfc3339_opts(SecondsFormat::Millis, true),
        None => format!("{unix_ms} ms"),
    }
}

/// Parses Unix time, or a date and time, which is local unless it has a zone. Digits below a millisecond are ignored.
pub fn parse_time(text: &str) -> Result<i64, String> {
    let text = text.trim_matches(|it: char| it.is_whitespace() || "\"'[]\u{feff}".contains(it));
    if let Some(unix_ms) = parse_unix(text.strip_prefix('@').unwrap_or(text)) {
        return Ok(unix_ms);
    }
    let text = normalize(text);
    let fields = Fields::split(&text).ok_or(EXPECTED)?;
    let time = fields.date()?.and_time(fields.time_of_day()?);
    Ok(time.and_utc().timestamp_millis() - 1000 * i64::from(fields.offset_s(time)?))
}

/// Seconds with an optional fraction, or milliseconds.
fn parse_unix(text: &str) -> Option<i64> {
    let (whole, fraction) = text.split_once(['.', ',']).unwrap_or((text, ""));
    if !is_digits(whole) || !is_digits(fraction) {
        return None;
    }
    match whole.len() {
        8 => None, // YYYYMMDD
        1..=11 => format!("{whole}{fraction:0<3.3}").parse().ok(),
        13 => whole.parse().ok(),
        _ => None,
    }
}

fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Converts to upper case, with spaces between the fields and a decimal point in the seconds.
fn normalize(text: &str) -> String {
    // JavaScript and mail headers append the name of the zone to its offset.
    let has_offset = |head: &&str| {
        head.rsplit(['+', '-'])
            .next()
            .is_some_and(|it| it.len() == 4 && is_digits(it))
    };
    let text = text
        .split(" (")
        .next()
        .filter(has_offset)
        .unwrap_or(text)
        .to_ascii_uppercase();
    if let Ok((time, zone)) = NaiveDateTime::parse_and_remainder(&text, "%Y%m%dT%H%M%S%.f") {
        return format!("{time} {zone}");
    }
    let is_digit = |index: usize| text.as_bytes().get(index).is_some_and(u8::is_ascii_digit);
    let replace = |(index, character): (usize, char)| {
        let is_between_digits = is_digit(index.wrapping_sub(1)) && is_digit(index + 1);
        match character {
            ',' if is_between_digits && text[..index].contains(':') => '.',
            'T' | '_' if is_between_digits => ' ',
            ',' | '(' | ')' => ' ',
            '\u{2212}' | '\u{2013}' => '-',
            other => other,
        }
    };
    text.char_indices().map(replace).collect()
}

/// The fields of a written time.
#[derive(Default)]
struct Fields<'a> {
    date: Vec<&'a str>,
    weekday: Option<&'a str>,
    clock: Option<&'a str>,
    /// AM or PM.
    meridiem: Option<&'a str>,
    offset: Option<&'a str>,
    zone: Option<&'a str>,
}

impl<'a> Fields<'a> {
    /// `None` if a field is repeated.
    fn split(text: &'a str) -> Option<Self> {
        let mut fields = Fields::default();
        for word in text.split_whitespace() {
            match word.split_once(':').filter(|(head, _)| is_digits(head)) {
                Some((_, "M" | "S" | "C" | "X")) => {} // the process ID and role that begin a log line
                Some(_) => {
                    let suffix = word.trim_start_matches(|it| matches!(it, '0'..='9' | ':' | '.'));
                    set_once(&mut fields.clock, word.strip_suffix(suffix)?)?;
                    fields.add(suffix)?;
                }
                None => fields.add(word)?,
            }
        }
        Some(fields)
    }

    fn add(&mut self, word: &'a str) -> Option<()> {
        let offset = word.trim_start_matches("UTC").trim_start_matches("GMT");
        let is_name =
            !word.contains(|it: char| it.is_ascii_digit()) && word.parse::<Month>().is_err();
        match word {
            "" | "AT" => Some(()),
            "AM" | "PM" => set_once(&mut self.meridiem, word),
            _ if offset.starts_with(['+', '-']) => set_once(&mut self.offset, offset),
            _ if word.parse::<Weekday>().is_ok() => set_once(&mut self.weekday, word),
            _ if is_name && self.clock.is_some() => set_once(&mut self.zone, word),
            _ => {
                self.date.push(word);
                Some(())
            }
        }
    }

    fn date(&self) -> Result<NaiveDate, String> {
        let written = self.date.join(" ");
        let parts: Vec<&str> = written
            .split([' ', '-', '/', '.'])
            .filter(|it| !it.is_empty())
            .collect();
        let is_year = |part: &str| part.len() == 4 && is_digits(part);
        let formats: &[&str] = match parts[..] {
            [] if self.clock.is_some() => return Err(format!("the date is missing: {EXPECTED}")),
            [all] if all.len() == 8 && is_digits(all) => &["%Y%m%d"],
            [year, _, _] if is_year(year) => &["%Y %m %d", "%Y %B %d"],
            [_, _, year] if is_year(year) && written.matches('.').count() == 2 => {
                &["%d %m %Y", "%d %B %Y"]
            }
            [_, _, year] if is_year(year) => &["%d %m %Y", "%m %d %Y", "%d %B %Y", "%B %d %Y"],
            [_, _] | [_, _, _] if self.clock.is_some() => {
                return Err(format!("the date needs a four-digit year: {EXPECTED}"));
            }
            _ => return Err(EXPECTED.to_owned()),
        };
        let parse = |format: &&str| NaiveDate::parse_from_str(&parts.join(" "), format).ok();
        let weekday = self.weekday.and_then(|name| name.parse::<Weekday>().ok());
        match formats.iter().filter_map(parse).collect::<Vec<_>>()[..] {
            [] => Err(format!("'{written}' is not a valid date: {EXPECTED}")),
            [one, other] if one != other => Err(format!(
                "the order of day and month is ambiguous: write {one} or {other}"
            )),
            [date, ..] if weekday.is_some_and(|day| day != date.weekday()) => {
                Err(format!("{date} is a {}", date.format("%A")))
            }
            [date, ..] => Ok(date),
        }
    }

    fn time_of_day(&self) -> Result<NaiveTime, String> {
        let clock = self
            .clock
            .ok_or("the time of day is missing: add 00:00 for the start of the day")?;
        let (text, formats) = match self.meridiem {
            Some(meridiem) => (
                format!("{clock} {meridiem}"),
                ["%I:%M:%S%.f %p", "%I:%M %p"],
            ),
            None => (clock.to_owned(), ["%H:%M:%S%.f", "%H:%M"]),
        };
        let time = formats
            .iter()
            .find_map(|format| NaiveTime::parse_from_str(&text, format).ok());
        time.ok_or_else(|| format!("'{text}' is not a valid time of day"))
    }

    /// The seconds by which the written `time` is ahead of UTC.
    fn offset_s(&self, time: NaiveDateTime) -> Result<i32, String> {
        if let Some(offset) = self.offset {
            return parse_offset(offset)
                .ok_or_else(|| format!("'{offset}' is not valid: {USE_OFFSET}"));
        }
        let local = Local.from_local_datetime(&time);
        let local: Vec<_> = local.earliest().into_iter().chain(local.latest()).collect();
        let Some(zone) = self.zone else {
            return match local[..] {
                [one, other] if one == other => Ok(one.offset().local_minus_utc()),
                [one, other] => Err(format!(
                    "a clock change repeats this local time: add {} or {}",
                    one.offset(),
                    other.offset()
                )),
                _ => Err(format!(
                    "a clock change skips this local time: {USE_OFFSET}"
                )),
            };
        };
        let is_named =
            |second| zone_abbreviation(second).is_some_and(|it| it.eq_ignore_ascii_case(zone));
        let own = local.iter().find(|time| is_named(time.timestamp()));
        let common = ZONES.iter().find(|(_, names)| names.contains(&zone));
        own.map(|time| time.offset().local_minus_utc())
            .or(common.map(|(hours, _)| hours * 3600))
            .ok_or_else(|| format!("the time zone '{zone}' is ambiguous or unknown: {USE_OFFSET}"))
    }
}

fn set_once<'a>(field: &mut Option<&'a str>, word: &'a str) -> Option<()> {
    field.replace(word).is_none().then_some(())
}

/// `+1`, `+01`, `+0100` or `+01:00`, in seconds.
fn parse_offset(text: &str) -> Option<i32> {
    let (sign, digits) = text.split_at(1);
    let (hours, minutes) = match digits.split_once(':') {
        Some(parts) => parts,
        None if digits.len() == 4 => digits.split_at_checked(2)?,
        None => (digits, "00"),
    };
    let offset: FixedOffset = format!("{sign}{hours:0>2}:{minutes}").parse().ok()?;
    (matches!(hours.len(), 1 | 2) && minutes.len() == 2).then_some(offset.local_minus_utc())
}
