//! Queries of one series: TS.GET, TS.RANGE, TS.REVRANGE and TS.INFO.

use super::output::{begin_entries, begin_entry, write_labels, write_rows, write_sample};
use super::request::Request;
use super::rules::{live_links, required};
use slotwise_foundation::resp::request::{Args, Key};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::job::{Handled, Job};
use slotwise_shard::{Shard, Shards};
use slotwise_store::keyspace::series_in;
use slotwise_timeseries::{RangeQuery, Rows, Rule, Sample, Samples, Scan, Series, error_texts};

/// The work after which a worker continues a reply, in decoded samples. Writing a row counts as `ROW_COST` of them.
const INLINE_WORK: usize = 32_768;
const ROW_COST: usize = 8;

/// The open bucket of the rule from `source` to `destination`, on the source's shard.
pub(super) fn open_bucket(
    shard: &Shard,
    db: usize,
    source: &Key<'_>,
    destination: &[u8],
) -> Result<Option<Sample>, ErrorReply> {
    match shard.visible(db, source).and_then(series_in) {
        Some(series) => Ok(series.rule_for(destination).and_then(Rule::latest)),
        None if shard.is_on_other_node(source.bytes) => Err(ErrorReply::TRY_AGAIN),
        None => Ok(None),
    }
}

/// What LATEST adds to the series in argument `at`.
pub(super) fn latest(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    at: usize,
) -> Result<Option<Sample>, ErrorReply> {
    let key = args.key(at);
    let series = shards.at(&key).visible(args.db(), &key).and_then(series_in);
    let Some(link) = series.and_then(Series::source).cloned() else {
        return Ok(None);
    };
    let source = Key::new(link.target());
    match shards.get(&source) {
        Some(shard) => open_bucket(shard, args.db(), &source, key.bytes),
        None => Ok(None),
    }
}

/// The newest sample, counting the open bucket `latest`.
pub(super) fn newest(series: &Series, latest: Option<Sample>) -> Option<Sample> {
    latest
        .into_iter()
        .chain(series.samples().last())
        .max_by_key(|it| it.time)
}

pub(super) fn get(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let latest = match args.len() {
        2 => None,
        3 if args.is(2, "LATEST") => latest(shards, args, 1)?,
        3 => return Err(error_texts::TS_GET_OPTION),
        _ => return Err(ErrorReply::wrong_arity("ts.get")),
    };
    let key = args.key(1);
    write_sample(
        reply,
        newest(required(shards.of(&key).read(&args.caller, &key))?, latest),
    );
    Ok(())
}

/// The rows of a range, without the length that precedes them.
struct RangeReply {
    query: RangeQuery,
    scan: Scan,
    /// The rows so far.
    count: Result<usize, ErrorReply>,
}

impl RangeReply {
    /// True after the last row or an error.
    fn write(&mut self, reply: &mut Reply<'_>, work_max: usize) -> bool {
        if !self
            .query
            .aggregation
            .as_ref()
            .is_some_and(|it| it.reports_empty)
        {
            reply.lift_budget();
        }
        let (mut work, mut rows) = (0, Rows::default());
        while let Ok(count) = self.count
            && !self.scan.is_done()
        {
            if work >= work_max {
                return false;
            }
            let step = self
                .scan
                .step(&self.query, &mut rows)
                .map_err(|_| error_texts::TS_TOO_MANY_BUCKETS);
            write_rows(reply, &rows, 0..rows.times.len());
            work += step.as_ref().unwrap_or(&0) + ROW_COST * rows.values.len();
            self.count = step
                .and_then(|_| Ok(reply.check()?))
                .map(|()| count + rows.times.len());
            rows.times.clear();
            rows.values.clear();
        }
        true
    }
}

/// Writes a whole range without yielding.
pub(super) fn write_at_once(
    reply: &mut Reply<'_>,
    series: &Series,
    query: RangeQuery,
) -> Result<(), ErrorReply> {
    let mut rows = RangeReply {
        scan: Scan::new(series, None, &query),
        query,
        count: Ok(0),
    };
    let start = reply.deferred();
    rows.write(reply, usize::MAX);
    reply.array_at(start, rows.count?);
    Ok(())
}

pub(super) fn range(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    write_range(shards, args, reply, false)
}

pub(super) fn revrange(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    write_range(shards, args, reply, true)
}

fn write_range(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
    is_reverse: bool,
) -> Handled {
    let (request, key) = (Request::with_range(args, 2, is_reverse)?, args.key(1));
    let latest = match request.wants_latest {
        true => latest(shards, args, 1)?,
        false => None,
    };
    let shard = shards.of(&key);
    reply.set_budget(shard.reply_budget()); // for empty buckets
    let scan = Scan::new(
        required(shard.read(&args.caller, &key))?,
        latest,
        &request.range,
    );
    let mut rest = RangeReply {
        query: request.range,
        scan,
        count: Ok(0),
    };
    let start = reply.deferred();
    let (from, most) = (
        reply.written(),
        if args.caller.waits {
            INLINE_WORK
        } else {
            usize::MAX
        },
    );
    if rest.write(reply, most) {
        reply.array_at(start, rest.count?);
        return Ok(None);
    }
    let first_rows = reply.buffer().split_off(from);
    Ok(Some(Job::detached(move |reply| {
        let start = reply.deferred();
        reply.buffer().extend(first_rows);
        rest.write(reply, usize::MAX);
        reply.array_at(start, rest.count?);
        Ok(())
    })))
}

fn write_integers(reply: &mut Reply<'_>, fields: &[(&str, i64)]) {
    for (name, number) in fields {
        reply.simple(name);
        reply.integer(*number);
    }
}

fn write_rules(reply: &mut Reply<'_>, rules: &[Rule]) {
    begin_entries(reply, rules.len());
    for rule in rules {
        begin_entry(reply, rule.destination.target(), 3);
        reply.integer(rule.buckets.duration);
        reply.simple(&rule.aggregator.name().to_ascii_uppercase());
        reply.integer(rule.buckets.alignment);
    }
}

fn write_chunks(reply: &mut Reply<'_>, samples: &Samples) {
    reply.array(samples.count_chunks());
    for chunk in (0..samples.count_chunks()).map(|index| samples.chunk(index)) {
        let (count, size) = (chunk.count_samples(), chunk.allocated());
        reply.map(5);
        write_integers(
            reply,
            &[
                ("startTimestamp", chunk.first().time),
                ("endTimestamp", chunk.state().last.time),
                ("samples", count as i64),
                ("size", size as i64),
            ],
        );
        reply.simple("bytesPerSample");
        reply.double(size as f64 / count.max(1) as f64);
    }
}

pub(super) fn info(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    if args.len() > 3 {
        return Err(ErrorReply::wrong_arity("ts.info"));
    }
    let (key, is_debug) = (args.key(1), args.len() == 3 && args.is(2, "DEBUG"));
    let (source, rules) = live_links(shards, args.db(), &key)?;
    let default_policy = shards.any().config.ts_duplicate_policy;
    let series = required(shards.of(&key).read(&args.caller, &key))?;
    let (samples, options, oldest) = (series.samples(), series.options, series.oldest_retained());
    reply.map(if is_debug { 16 } else { 14 });
    let numbers = [
        (
            "totalSamples",
            (samples.count() - samples.count_before(oldest)) as i64,
        ),
        ("memoryUsage", series.memory_bytes() as i64),
        (
            "firstTimestamp",
            samples
                .range(oldest, i64::MAX)
                .next()
                .map_or(0, |it| it.time),
        ),
        ("lastTimestamp", samples.last().map_or(0, |it| it.time)),
        ("retentionTime", options.retention),
        ("chunkCount", samples.count_chunks() as i64),
        ("chunkSize", options.chunk_bytes.into()),
    ];
    write_integers(reply, &numbers);
    reply.simple("chunkType");
    reply.simple(if samples.is_compressed() {
        "compressed"
    } else {
        "uncompressed"
    });
    reply.simple("duplicatePolicy");
    reply.simple(options.duplicate_policy.unwrap_or(default_policy).name());
    reply.simple("labels");
    write_labels(reply, &series.labels);
    reply.simple("sourceKey");
    match source {
        Some(source) => reply.bulk(source.target()),
        None => reply.null(),
    }
    reply.simple("rules");
    write_rules(reply, &rules);
    write_integers(reply, &[("ignoreMaxTimeDiff", options.ignore.0)]);
    reply.simple("ignoreMaxValDiff");
    reply.double(options.ignore.1);
    if is_debug {
        reply.simple("keySelfName");
        reply.bulk(series.name());
        reply.simple("Chunks");
        write_chunks(reply, samples);
    }
    Ok(())
}
