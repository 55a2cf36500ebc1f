//! The defaults of new time series.

use crate::base::number::{parse_f64, parse_i64};
use crate::config::directive::Change::AtRunTime;
use crate::config::directive::Directive;
use crate::config::directive::Role::{Accepted, Honoured};
use crate::config::timeseries::{Aggregator, Buckets, CHUNK_BYTES, RULES_MAX};
use crate::config::value::{Kind, Value};

const fn directive(name: &'static str, default: &'static str, kind: Kind) -> Directive {
    Directive::new(name, None, kind, default, AtRunTime, Honoured)
}

/// Each with its index in `DuplicatePolicy::ALL`.
const POLICIES: &[(&str, u8)] = &[
    ("block", 0),
    ("last", 1),
    ("first", 2),
    ("min", 3),
    ("max", 4),
    ("sum", 5),
];

pub(super) const DIRECTIVES: &[Directive] = &[
    directive("ts-retention-policy", "0", Kind::Number(0, i64::MAX)),
    directive(
        "ts-encoding",
        "compressed",
        Kind::Choice(&[("compressed", 1), ("uncompressed", 0)]),
    ),
    directive(
        "ts-chunk-size-bytes",
        "4096",
        Kind::Custom(parse_chunk_size),
    ),
    directive("ts-duplicate-policy", "block", Kind::Choice(POLICIES)),
    directive("ts-ignore-max-time-diff", "0", Kind::Number(0, i64::MAX)),
    directive(
        "ts-ignore-max-val-diff",
        "0",
        Kind::Custom(parse_value_difference),
    ),
    directive(
        "ts-compaction-policy",
        "",
        Kind::Text {
            unset_when_empty: true,
            check: check_compaction_policy,
        },
    ),
    Directive::new(
        "ts-num-threads",
        None,
        Kind::Number(1, 16),
        "3",
        AtRunTime,
        Accepted("queries run on all shards"),
    ),
];

fn parse_chunk_size(word: &[u8]) -> Result<Value, String> {
    let bytes = parse_i64(word).filter(|it| CHUNK_BYTES.contains(it) && it % 8 == 0);
    Ok(Value::Number(bytes.ok_or(
        "argument must be a multiple of 8 between 48 and 1048576 inclusive",
    )?))
}

fn parse_value_difference(word: &[u8]) -> Result<Value, String> {
    parse_f64(word)
        .filter(|it| *it >= 0.0)
        .ok_or("argument must be a nonnegative number")?;
    Ok(Value::Text(word.into()))
}

fn check_compaction_policy(text: &[u8]) -> Result<(), &'static str> {
    DefaultRule::parse_list(text)
        .map(drop)
        .ok_or("expected rules such as avg:1M:7d, separated by semicolons")
}

/// A rule of `ts-compaction-policy`: `aggregator:duration:retention[:alignment]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DefaultRule {
    /// The rule's aggregator.
    pub aggregator: Aggregator,
    /// Its buckets.
    pub buckets: Buckets,
    /// The retention of its destination, in milliseconds.
    pub retention: i64,
}

fn milliseconds(text: &[u8]) -> Option<i64> {
    let (digits, unit) = text.split_at(text.iter().take_while(|it| it.is_ascii_digit()).count());
    parse_i64(digits)?.checked_mul(match unit {
        b"" | b"m" => 1,
        b"s" | b"S" => 1000,
        b"M" => 60_000,
        b"h" | b"H" => 3_600_000,
        b"d" | b"D" => 86_400_000,
        _ => return None,
    })
}

impl DefaultRule {
    pub(in crate::config) fn parse_list(text: &[u8]) -> Option<Vec<DefaultRule>> {
        let rules = text
            .split(|byte| *byte == b';')
            .filter(|it| !it.is_empty())
            .map(Self::parse);
        rules
            .collect::<Option<Vec<_>>>()
            .filter(|rules| rules.len() <= RULES_MAX)
    }

    fn parse(text: &[u8]) -> Option<DefaultRule> {
        let mut fields = text.splitn(4, |byte| *byte == b':');
        let aggregator = Aggregator::named(fields.next()?)?;
        let (duration, retention) = (milliseconds(fields.next()?)?, milliseconds(fields.next()?)?);
        let alignment = fields.next().map_or(Some(0), milliseconds)?;
        (duration > 0).then_some(DefaultRule {
            aggregator,
            buckets: Buckets {
                duration,
                alignment,
            },
            retention,
        })
    }

    /// The key that it creates for a source, such as `cpu_AVG_60000`.
    pub fn destination_of(&self, source: &[u8]) -> Vec<u8> {
        let name = self.aggregator.name().to_ascii_uppercase();
        let suffix = match self.buckets {
            Buckets {
                duration,
                alignment: 0,
            } => format!("_{name}_{duration}"),
            Buckets {
                duration,
                alignment,
            } => format!("_{name}_{duration}_{alignment}"),
        };
        [source, suffix.as_bytes()].concat()
    }
}
