//! Parses queries. Their clauses may come in any order, and unknown words are skipped, as in Redis.

use slotwise_foundation::base::number::{parse_f64, parse_i64};
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::Args;
use slotwise_timeseries::{
    Aggregation, Aggregator, Buckets, LABELS_MAX, Matcher, RangeQuery, error_texts,
};

const AGGREGATORS_MAX: usize = 16;
/// The most times in FILTER_BY_TS.
const TIMES_MAX: usize = 65_536;
/// The most bytes of all filter expressions.
const FILTER_BYTES_MAX: usize = 1 << 20;
/// The words that end a list of labels or filters.
const KEYWORDS: &str = "AGGREGATION ALIGN COUNT EXCLUDEEMPTY FILTER FILTER_BY_TS FILTER_BY_VALUE GROUPBY LATEST SELECTED_LABELS WITHLABELS";

/// Which labels a reply includes.
#[derive(Default)]
pub(super) enum Shown {
    #[default]
    None,
    All,
    Selected(Vec<Box<[u8]>>),
}

/// A query of one series or of many.
#[derive(Default)]
pub(super) struct Request {
    pub range: RangeQuery,
    pub wants_latest: bool,
    pub excludes_empty: bool,
    pub shown: Shown,
    pub matchers: Vec<Matcher>,
    /// The label and the reducer.
    pub group_by: Option<(Box<[u8]>, Aggregator)>,
}

/// The clauses that modify AGGREGATION.
#[derive(Default)]
struct Modifiers<'a> {
    align: Option<&'a [u8]>,
    bucket_timestamp: Option<&'a [u8]>,
    reports_empty: bool,
}

/// A time or a duration.
pub(super) fn time(text: &[u8]) -> Option<i64> {
    parse_i64(text).filter(|it| *it >= 0)
}

pub(super) fn bucket_duration(text: Option<&[u8]>) -> Result<i64, ErrorReply> {
    let duration = text
        .and_then(parse_i64)
        .ok_or(error_texts::TS_AGGREGATION)?;
    (duration > 0)
        .then_some(duration)
        .ok_or(error_texts::TS_BUCKET_DURATION)
}

/// The range in the arguments `at` and `at + 1`.
pub(super) fn bounds(args: &Args<'_>, at: usize) -> Result<(i64, i64), ErrorReply> {
    let bound = |at, open, limit| {
        if args.is(at, open) {
            Some(limit)
        } else {
            time(args.get(at))
        }
    };
    Ok((
        bound(at, "-", 0).ok_or(error_texts::TS_FROM)?,
        bound(at + 1, "+", i64::MAX).ok_or(error_texts::TS_TO)?,
    ))
}

/// The arguments up to the next keyword.
fn list<'a>(args: &Args<'a>, at: usize) -> Result<Vec<&'a [u8]>, ErrorReply> {
    let indexes =
        (at..args.len()).take_while(|at| !KEYWORDS.split(' ').any(|word| args.is(*at, word)));
    let items: Vec<_> = indexes
        .take(LABELS_MAX + 1)
        .map(|at| args.get(at))
        .collect();
    (items.len() <= LABELS_MAX)
        .then_some(items)
        .ok_or(error_texts::TS_TOO_MANY_LABELS)
}

pub(super) fn parse_matchers(texts: &[&[u8]]) -> Result<Vec<Matcher>, ErrorReply> {
    if texts.len() > LABELS_MAX || texts.iter().map(|it| it.len()).sum::<usize>() > FILTER_BYTES_MAX
    {
        return Err(error_texts::TS_FILTER_TOO_LONG);
    }
    let matchers: Option<Vec<_>> = texts.iter().map(|it| Matcher::parse(it)).collect();
    match matchers.ok_or(error_texts::TS_FILTER)? {
        matchers if matchers.is_empty() => Err(error_texts::TS_FILTER_EMPTY),
        matchers if matchers.iter().any(Matcher::requires_value) => Ok(matchers),
        _ => Err(error_texts::TS_NO_MATCHER),
    }
}

/// A comma-separated list of aggregators.
pub(super) fn parse_aggregators(list: &[u8]) -> Result<Vec<Aggregator>, ErrorReply> {
    let names = list.split(|byte| *byte == b',').enumerate();
    names
        .map(|(index, name)| match name {
            _ if index == AGGREGATORS_MAX => Err(error_texts::TS_TOO_MANY_AGGREGATORS),
            b"" => Err(error_texts::TS_AGGREGATOR_EMPTY),
            _ => Aggregator::named(name).ok_or(error_texts::TS_AGGREGATOR),
        })
        .collect()
}

fn parse_aggregation(args: &Args<'_>, at: usize) -> Result<Aggregation, ErrorReply> {
    Ok(Aggregation {
        buckets: Buckets {
            duration: bucket_duration(args.opt(at + 1))?,
            alignment: 0,
        },
        aggregators: parse_aggregators(args.get(at))?,
        time_offset: 0,
        reports_empty: false,
    })
}

fn parse_times(args: &Args<'_>, at: usize) -> Result<Vec<i64>, ErrorReply> {
    let mut times: Vec<i64> = args
        .iter_from(at)
        .map_while(time)
        .take(TIMES_MAX + 1)
        .collect();
    times.sort_unstable();
    match times.len() {
        0 => Err(error_texts::TS_TIMES_MISSING),
        1..=TIMES_MAX => Ok(times),
        _ => Err(error_texts::TS_FILTER_TOO_LONG),
    }
}

impl Request {
    /// A query whose range is in the arguments `at` and `at + 1`.
    pub fn with_range(args: &Args<'_>, at: usize, is_reverse: bool) -> Result<Request, ErrorReply> {
        let (from, to) = bounds(args, at)?;
        let range = RangeQuery {
            from,
            to,
            is_reverse,
            ..RangeQuery::default()
        };
        let mut request = Request {
            range,
            ..Request::default()
        };
        let modifiers = request.parse_clauses(args, at + 2)?;
        if request.group_by.is_some() && request.range.aggregators().len() > 1 {
            return Err(error_texts::TS_GROUPED_AGGREGATORS);
        }
        if request.group_by.is_some() && request.excludes_empty {
            return Err(error_texts::TS_GROUPED_EXCLUDE_EMPTY);
        }
        let Some(aggregation) = &mut request.range.aggregation else {
            return modifiers
                .align
                .map_or(Ok(request), |_| Err(error_texts::TS_ALIGN_ALONE));
        };
        aggregation.reports_empty = modifiers.reports_empty;
        aggregation.buckets.alignment =
            match &modifiers.align.unwrap_or(b"0").to_ascii_lowercase()[..] {
                b"start" | b"-" if args.is(at, "-") => return Err(error_texts::TS_ALIGN_START),
                b"end" | b"+" if args.is(at + 1, "+") => return Err(error_texts::TS_ALIGN_END),
                b"start" | b"-" => from,
                b"end" | b"+" => to,
                other => time(other).ok_or(error_texts::TS_ALIGN)?,
            };
        aggregation.time_offset = match &modifiers
            .bucket_timestamp
            .unwrap_or(b"-")
            .to_ascii_lowercase()[..]
        {
            b"start" | b"low" | b"-" => 0,
            b"mid" | b"~" => aggregation.buckets.duration / 2,
            b"end" | b"high" | b"+" => aggregation.buckets.duration,
            _ => return Err(error_texts::TS_BUCKET_TIMESTAMP),
        };
        Ok(request)
    }

    /// TS.MGET.
    pub fn without_range(args: &Args<'_>) -> Result<Request, ErrorReply> {
        let mut request = Request::default();
        request.parse_clauses(args, 1)?;
        Ok(Request {
            group_by: None,
            excludes_empty: false,
            ..request
        })
    }

    fn parse_clauses<'a>(
        &mut self,
        args: &Args<'a>,
        mut at: usize,
    ) -> Result<Modifiers<'a>, ErrorReply> {
        let mut modifiers = Modifiers::default();
        while let Some(word) = args.opt(at) {
            at += 1;
            let (range, operand) = (&mut self.range, args.opt(at).unwrap_or_default());
            match &word.to_ascii_uppercase()[..] {
                b"LATEST" => self.wants_latest = true,
                b"EXCLUDEEMPTY" => self.excludes_empty = true,
                b"EMPTY" => modifiers.reports_empty = true,
                b"ALIGN" => modifiers.align = Some(operand),
                b"BUCKETTIMESTAMP" => modifiers.bucket_timestamp = Some(operand),
                b"AGGREGATION" => {
                    (range.aggregation, at) = (Some(parse_aggregation(args, at)?), at + 2)
                }
                b"FILTER_BY_TS" => at += range.times.insert(parse_times(args, at)?).len(),
                b"FILTER_BY_VALUE" => {
                    let max = args.opt(at + 1).ok_or(error_texts::TS_VALUES_MISSING)?;
                    range.values = Some(
                        parse_f64(operand).ok_or(error_texts::TS_MIN)?
                            ..=parse_f64(max).ok_or(error_texts::TS_MAX)?,
                    );
                }
                b"COUNT" if at == args.len() => return Err(error_texts::TS_COUNT_MISSING),
                b"COUNT" => match parse_i64(operand).ok_or(error_texts::TS_COUNT)? {
                    count @ 1.. => range.count = Some(count as usize),
                    _ => return Err(error_texts::TS_COUNT_RANGE),
                },
                other => at += self.parse_label_clause(other, args, at)?,
            }
        }
        Ok(modifiers)
    }

    /// Returns the number of the clause's operands.
    fn parse_label_clause(
        &mut self,
        keyword: &[u8],
        args: &Args<'_>,
        at: usize,
    ) -> Result<usize, ErrorReply> {
        match (keyword, &self.shown) {
            (b"WITHLABELS", Shown::Selected(_)) | (b"SELECTED_LABELS", Shown::All) => {
                Err(error_texts::TS_BOTH_LABEL_OPTIONS)
            }
            (b"WITHLABELS", _) => {
                self.shown = Shown::All;
                Ok(0)
            }
            (b"SELECTED_LABELS", _) => {
                let names = list(args, at)?;
                self.shown = Shown::Selected(names.iter().map(|it| Box::from(*it)).collect());
                (!names.is_empty())
                    .then_some(names.len())
                    .ok_or(error_texts::TS_SELECTED_LABELS)
            }
            (b"FILTER", _) => {
                self.matchers = parse_matchers(&list(args, at)?)?;
                Ok(self.matchers.len())
            }
            (b"GROUPBY", _) => {
                let name = args
                    .opt(at + 2)
                    .filter(|_| args.is(at + 1, "REDUCE"))
                    .ok_or(error_texts::TS_GROUP_BY)?;
                let reducer = Aggregator::named(name).filter(|it| {
                    !matches!(it, Aggregator::First | Aggregator::Last | Aggregator::Twa)
                });
                self.group_by =
                    Some((args.get(at).into(), reducer.ok_or(error_texts::TS_REDUCER)?));
                Ok(3)
            }
            _ => Ok(0),
        }
    }
}
