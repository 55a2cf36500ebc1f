//! TS.NRANGE and TS.NREVRANGE: an outer join by time of the same range of several series. A missing value is NaN.

use super::output::write_value;
use super::read::latest;
use super::request::{Request, parse_aggregators, time};
use super::rules::required;
use slotwise_dispatch::handlers::module_types::find_option;
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::resp::request::{Args, OwnedArgs};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::Shards;
use slotwise_timeseries::{Aggregator, EMPTY_BUCKETS_MAX, RangeQuery, Rows, Scan, error_texts};

/// Each key holds a decoded chunk while the reply is written.
const KEYS_MAX: usize = 1024;

/// One series, and its rows that have been read but not written.
struct Column {
    aggregators: Vec<Aggregator>,
    scan: Scan,
    rows: Rows,
    next: usize,
}

/// Gives the query that all keys share the aggregators of one.
fn with_aggregators<'a>(query: &'a mut RangeQuery, aggregators: &[Aggregator]) -> &'a RangeQuery {
    if let Some(aggregation) = &mut query.aggregation {
        aggregators.clone_into(&mut aggregation.aggregators);
    }
    query
}

impl Column {
    fn width(&self) -> usize {
        self.aggregators.len().max(1)
    }

    fn time(&self) -> Option<i64> {
        self.rows.times.get(self.next).copied()
    }

    /// Reads until there is a next row or the range has ended.
    fn fill(&mut self, query: &mut RangeQuery) -> Result<(), ErrorReply> {
        while self.time().is_none() && !self.scan.is_done() {
            (self.rows, self.next) = (Rows::default(), 0);
            let step = self
                .scan
                .step(with_aggregators(query, &self.aggregators), &mut self.rows);
            step.map_err(|_| error_texts::TS_TOO_MANY_BUCKETS)?;
        }
        Ok(())
    }

    fn write(&mut self, reply: &mut Reply<'_>, time: i64) {
        let (has_row, width) = (self.time() == Some(time), self.width());
        for index in self.next * width..(self.next + 1) * width {
            write_value(
                reply,
                if has_row {
                    self.rows.values[index]
                } else {
                    f64::NAN
                },
            );
        }
        self.next += usize::from(has_row);
    }
}

/// Returns the query, and the aggregators of each key.
fn parse(args: &Args<'_>, is_reverse: bool) -> Result<(Request, Vec<Vec<Aggregator>>), ErrorReply> {
    let keys = match time(args.get(1)).unwrap_or(0) as usize {
        0 => return Err(error_texts::TS_NUMKEYS),
        keys if keys > args.len() - 4 => {
            return Err(ErrorReply::wrong_arity(if is_reverse {
                "ts.nrevrange"
            } else {
                "ts.nrange"
            }));
        }
        keys if keys > KEYS_MAX => return Err(error_texts::TS_TOO_MANY_KEYS),
        keys => keys,
    };
    let Some(at) = find_option(args, keys + 4, "AGGREGATION") else {
        return Ok((
            Request::with_range(args, keys + 2, is_reverse)?,
            vec![Vec::new(); keys],
        ));
    };
    let lists = args
        .iter_from(at + 1)
        .take_while(|it| parse_i64(it).is_none());
    if lists.clone().count() != keys {
        return Err(error_texts::TS_AGGREGATORS_PER_KEY);
    }
    // With only the first list, the clauses are those of TS.RANGE.
    let clauses: OwnedArgs = (keys + 2..at + 2)
        .chain(at + 1 + keys..args.len())
        .map(|index| args.get(index))
        .collect();
    let request = Request::with_range(&clauses.args(args.caller), 0, is_reverse)?;
    Ok((
        request,
        lists.map(parse_aggregators).collect::<Result<_, _>>()?,
    ))
}

pub(super) fn nrange(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
    is_reverse: bool,
) -> Result<(), ErrorReply> {
    let (request, lists) = parse(args, is_reverse)?;
    let (mut query, mut columns) = (request.range, Vec::new());
    let empty_budget = EMPTY_BUCKETS_MAX / lists.len();
    for (at, aggregators) in (2..).zip(lists) {
        let key = args.key(at);
        let latest = match request.wants_latest {
            true => latest(shards, args, at)?,
            false => None,
        };
        let series = required(shards.of(&key).read(&args.caller, &key))?;
        let mut scan = Scan::new(series, latest, with_aggregators(&mut query, &aggregators));
        scan.empty_budget = empty_budget;
        columns.push(Column {
            aggregators,
            scan,
            rows: Rows::default(),
            next: 0,
        });
    }
    let width = columns.iter().map(Column::width).sum();
    let (start, mut count) = (reply.deferred(), 0);
    while query.count != Some(count) {
        columns.iter_mut().try_for_each(|it| it.fill(&mut query))?;
        let times = columns.iter().filter_map(Column::time);
        let Some(time) = times.reduce(if is_reverse { i64::max } else { i64::min }) else {
            break;
        };
        reply.array(2);
        reply.integer(time);
        reply.array(width);
        columns.iter_mut().for_each(|it| it.write(reply, time));
        reply.check()?;
        count += 1;
    }
    reply.array_at(start, count);
    Ok(())
}
