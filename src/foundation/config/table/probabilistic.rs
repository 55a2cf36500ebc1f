//! The defaults and limits of Bloom and cuckoo filters. Redis's module validates these itself, so they have their own error texts.

use std::ops::RangeInclusive;

use crate::base::number::{parse_f64, parse_i64};
use crate::config::directive::Change::AtRunTime;
use crate::config::directive::Directive;
use crate::config::directive::Role::Honoured;
use crate::config::fields::Config;
use crate::config::value::{Kind, Value};

/// A higher error rate of a Bloom filter is lowered to this one.
pub const ERROR_RATE_CAP: f64 = 0.25;
/// The largest initial capacity of a filter.
pub const CAPACITY_MAX: i64 = 1 << 30;
/// The factors by which a filter can grow. Zero means that it does not.
pub const EXPANSIONS: RangeInclusive<i64> = 0..=32_768;
/// The numbers of evictions that a cuckoo filter can allow for one insertion.
pub const ITERATIONS: RangeInclusive<i64> = 1..=65_535;
const BUCKET_SIZE_MAX: i64 = 255;

const fn directive(
    name: &'static str,
    default: &'static str,
    parse: fn(&[u8]) -> Result<Value, String>,
) -> Directive {
    Directive::new(
        name,
        None,
        Kind::Custom(parse),
        default,
        AtRunTime,
        Honoured,
    )
}

macro_rules! integer {
    ($name:literal, $default:literal, $range:expr) => {
        directive($name, $default, |word| {
            let number = parse_i64(word).ok_or_else(|| invalid($name))?;
            check_range($name, number, $range).map(Value::Number)
        })
    };
}

pub(super) const DIRECTIVES: &[Directive] = &[
    directive("bf-error-rate", "0.01", parse_error_rate),
    integer!("bf-initial-size", "100", 1..=CAPACITY_MAX),
    integer!("bf-expansion-factor", "2", EXPANSIONS),
    integer!("cf-bucket-size", "2", 1..=BUCKET_SIZE_MAX),
    integer!("cf-initial-size", "1024", 2..=CAPACITY_MAX),
    integer!("cf-max-iterations", "20", ITERATIONS),
    integer!("cf-expansion-factor", "1", EXPANSIONS),
    integer!("cf-max-expansions", "32", 1..=65_536),
];

fn invalid(name: &str) -> String {
    format!("Invalid value for `{name}`")
}

fn check_range(name: &str, number: i64, range: RangeInclusive<i64>) -> Result<i64, String> {
    let (low, high) = (range.start(), range.end());
    match range.contains(&number) {
        true => Ok(number),
        false => Err(format!(
            "Value for `{name}` must be in the range [{low}, {high}]"
        )),
    }
}

/// Keeps the rate as text, since CONFIG GET shows it as it was written.
fn parse_error_rate(word: &[u8]) -> Result<Value, String> {
    let rate = parse_f64(word).ok_or_else(|| invalid("bf-error-rate"))?;
    if rate <= 0.0 || rate >= 1.0 {
        return Err("Value for `bf-error-rate` must be in the range (0.000000, 1.000000)".into());
    }
    Ok(Value::Text(match rate > ERROR_RATE_CAP {
        true => ERROR_RATE_CAP.to_string().into(),
        false => word.into(),
    }))
}

impl Config {
    /// The valid bucket sizes: a cuckoo filter of the default capacity has at least two buckets.
    pub fn cuckoo_bucket_sizes(&self) -> RangeInclusive<i64> {
        1..=BUCKET_SIZE_MAX.min(i64::from(self.cf_initial_size) / 2)
    }

    /// The valid capacities of a cuckoo filter with the default bucket size.
    pub fn cuckoo_capacities(&self) -> RangeInclusive<i64> {
        2 * i64::from(self.cf_bucket_size)..=CAPACITY_MAX
    }

    /// Checks a directive that CONFIG SET has changed against the one that its range depends on.
    pub(in crate::config) fn check_dependent_range(&self, name: &str) -> Result<(), String> {
        let (number, range) = match name {
            "cf-bucket-size" => (self.cf_bucket_size.into(), self.cuckoo_bucket_sizes()),
            "cf-initial-size" => (self.cf_initial_size.into(), self.cuckoo_capacities()),
            _ => return Ok(()),
        };
        check_range(name, number, range).map(drop)
    }
}
