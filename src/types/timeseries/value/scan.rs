//! Range queries. A scan owns a clone of the samples and handles at most one chunk per step, so it can pause while its series changes.

use std::ops::RangeInclusive;

use super::aggregate::Summary;
use super::chunk::Sample;
use super::samples::Samples;
use super::value::Series;
use super::{Aggregator, Buckets};
use slotwise_foundation::base::wire::wire_struct;

/// The most values that EMPTY may add to a reply. Two samples can be 2^63 buckets apart.
pub const EMPTY_BUCKETS_MAX: usize = 10_000_000;
/// Values after which a step ends.
const STEP_VALUES: usize = 1024;

/// A query would exceed [`EMPTY_BUCKETS_MAX`].
#[derive(Debug, PartialEq, Eq)]
pub struct TooManyBuckets;

/// The AGGREGATION clause.
#[derive(Clone, Debug)]
pub struct Aggregation {
    /// One for each value of a row.
    pub aggregators: Vec<Aggregator>,
    /// One row each.
    pub buckets: Buckets,
    /// The reported time of a bucket, relative to its start.
    pub time_offset: i64,
    /// Empty buckets between the series' oldest and newest sample are reported too; with a filter, those between its matches.
    pub reports_empty: bool,
}

/// What TS.RANGE and the like ask for.
#[derive(Clone, Debug, Default)]
pub struct RangeQuery {
    /// The earliest time.
    pub from: i64,
    /// The latest time.
    pub to: i64,
    /// The newest row comes first.
    pub is_reverse: bool,
    /// Only samples at these times, which are sorted.
    pub times: Option<Vec<i64>>,
    /// Only samples with these values.
    pub values: Option<RangeInclusive<f64>>,
    /// The most rows.
    pub count: Option<usize>,
    /// Without one, each sample is a row.
    pub aggregation: Option<Aggregation>,
}

impl RangeQuery {
    /// The aggregators, if any.
    pub fn aggregators(&self) -> &[Aggregator] {
        self.aggregation.as_ref().map_or(&[], |it| &it.aggregators)
    }

    fn accepts(&self, sample: &Sample) -> bool {
        self.values
            .as_ref()
            .is_none_or(|it| it.contains(&sample.value))
            && self
                .times
                .as_ref()
                .is_none_or(|it| it.binary_search(&sample.time).is_ok())
    }

    /// Swaps a pair if the query is reverse: from time order to scan order, or back.
    fn directed<T>(&self, a: T, b: T) -> (T, T) {
        if self.is_reverse { (b, a) } else { (a, b) }
    }
}

/// A result: times, each with the same number of values.
#[derive(Debug, Default)]
pub struct Rows {
    /// The time of each row.
    pub times: Vec<i64>,
    /// The values, row by row.
    pub values: Vec<f64>,
}

wire_struct!(Rows { times, values } if |it| it.values.len() >= it.times.len() && !it.times.contains(&i64::MIN));

/// A query in progress.
pub struct Scan {
    samples: Samples,
    /// The retention limit.
    oldest: i64,
    /// The query's range, narrowed to the series.
    from: i64,
    to: i64,
    /// The chunks that are left.
    chunks: RangeInclusive<usize>,
    /// The accepted samples that are left of the current chunk, the next one last.
    pending: Vec<Sample>,
    rows_left: usize,
    /// The start of the current bucket, and its samples so far.
    start: i64,
    summary: Summary,
    /// The nearest numbers behind and ahead of that bucket, in scan order. The latter is looked up on demand.
    behind: Option<Sample>,
    ahead: Option<Option<Sample>>,
    needs_neighbors: bool,
    /// Whether a bucket has had an accepted sample.
    has_matched: bool,
    /// How many more values of empty buckets may be reported.
    pub empty_budget: usize,
}

impl Scan {
    /// Begins a query. `latest` is the open bucket of the rule whose destination the series is.
    pub fn new(series: &Series, latest: Option<Sample>, query: &RangeQuery) -> Scan {
        let (mut samples, oldest) = (series.samples().clone(), series.oldest_retained());
        if let Some(latest) =
            latest.filter(|it| samples.last().is_none_or(|last| last.time < it.time))
        {
            samples.push(latest, series.options.chunk_bytes);
        }
        let reports_empty = query
            .aggregation
            .as_ref()
            .is_some_and(|it| it.reports_empty);
        let mut from = query.from.max(oldest);
        if reports_empty {
            from = from.max(
                samples
                    .range(oldest, i64::MAX)
                    .next()
                    .map_or(0, |it| it.time),
            );
        }
        let to = query.to.min(samples.last().map_or(-1, |it| it.time));
        let uses = |aggregator| query.aggregators().contains(&aggregator);
        let mut scan = Scan {
            chunks: samples.index_of(from)..=samples.index_of(to),
            samples,
            oldest,
            from,
            to,
            pending: Vec::new(),
            rows_left: if from > to {
                0
            } else {
                query.count.unwrap_or(usize::MAX)
            },
            start: 0,
            summary: Summary::default(),
            behind: None,
            ahead: None,
            needs_neighbors: uses(Aggregator::Twa) || reports_empty && uses(Aggregator::Last),
            has_matched: false,
            empty_budget: EMPTY_BUCKETS_MAX,
        };
        if let Some(aggregation) = query.aggregation.as_ref().filter(|_| from <= to) {
            let origin = query.directed(from, to).0;
            scan.start = aggregation.buckets.start(origin);
            scan.behind = scan
                .needs_neighbors
                .then(|| scan.neighbor(origin, query.is_reverse))
                .flatten();
        }
        scan
    }

    fn neighbor(&self, time: i64, is_later: bool) -> Option<Sample> {
        match is_later {
            true => self.samples.number_after(time),
            false => self
                .samples
                .number_before(time)
                .filter(|it| it.time >= self.oldest),
        }
    }

    /// Whether it has more than one chunk left to read.
    pub fn is_long(&self) -> bool {
        !self.is_done() && self.chunks.start() < self.chunks.end()
    }

    /// Whether all rows have been returned.
    pub fn is_done(&self) -> bool {
        self.rows_left == 0
    }

    /// Appends the next rows, if any. Returns the work done, in samples and values. `query` is the one that it began with.
    pub fn step(&mut self, query: &RangeQuery, rows: &mut Rows) -> Result<usize, TooManyBuckets> {
        let before = rows.values.len();
        let decoded = if self.pending.is_empty() && !self.is_done() {
            self.decode_chunk(query)
        } else {
            0
        };
        while !self.is_done()
            && rows.values.len() < before + STEP_VALUES
            && (!self.pending.is_empty() || self.chunks.is_empty())
        {
            if let Some(aggregation) = &query.aggregation {
                self.aggregate(query, aggregation, rows)?;
            } else if let Some(sample) = self.pending.pop() {
                rows.times.push(sample.time);
                rows.values.push(sample.value);
                self.rows_left -= 1;
            } else {
                self.rows_left = 0;
            }
        }
        Ok(decoded + rows.values.len() - before)
    }

    fn decode_chunk(&mut self, query: &RangeQuery) -> usize {
        let next = if query.is_reverse {
            self.chunks.next_back()
        } else {
            self.chunks.next()
        };
        let Some(chunk) = next.map(|index| self.samples.chunk(index)) else {
            return 0;
        };
        chunk.decode(&mut self.pending);
        self.pending
            .retain(|it| (self.from..=self.to).contains(&it.time) && query.accepts(it));
        if !query.is_reverse {
            self.pending.reverse();
        }
        chunk.count_samples()
    }

    /// Adds pending samples to the current bucket. If that completes it, reports it and moves to the next.
    fn aggregate(
        &mut self,
        query: &RangeQuery,
        aggregation: &Aggregation,
        rows: &mut Rows,
    ) -> Result<(), TooManyBuckets> {
        let buckets = aggregation.buckets;
        let bucket = self.start..=buckets.last(self.start);
        while let Some(sample) = self.pending.pop_if(|it| bucket.contains(&it.time)) {
            self.summary.add(sample);
        }
        if self.pending.is_empty() && !self.chunks.is_empty() {
            return Ok(());
        }
        let is_empty = self.summary.count + self.summary.nans == 0.0;
        let is_filtered = query.values.is_some() || query.times.is_some();
        self.has_matched |= !is_empty;
        if is_filtered && !self.has_matched {
            match self.pending.last() {
                Some(first) => self.start = buckets.start(first.time),
                None => self.rows_left = 0,
            }
            return Ok(());
        }
        let width = aggregation.aggregators.len();
        if is_empty && aggregation.reports_empty {
            self.empty_budget = self.empty_budget.checked_sub(width).ok_or(TooManyBuckets)?;
        }
        self.close_bucket(query, aggregation, rows);
        let end = query.directed(self.from, self.to).1;
        let next = buckets.start(self.pending.last().map_or(end, |it| it.time));
        if next == self.start || is_filtered && self.pending.is_empty() {
            self.rows_left = 0;
        } else if aggregation.reports_empty {
            let gap = (next.abs_diff(self.start) / buckets.duration as u64) as usize - 1;
            if gap.min(self.rows_left).saturating_mul(width) > self.empty_budget {
                return Err(TooManyBuckets);
            }
            self.start += query.directed(buckets.duration, -buckets.duration).0;
        } else {
            self.start = next;
        }
        Ok(())
    }

    fn close_bucket(&mut self, query: &RangeQuery, aggregation: &Aggregation, rows: &mut Rows) {
        let (summary, buckets, behind) = (
            std::mem::take(&mut self.summary),
            aggregation.buckets,
            self.behind,
        );
        if summary.count > 0.0 {
            (self.behind, self.ahead) = (Some(query.directed(summary.first, summary.last).1), None);
        }
        if !aggregation.reports_empty
            && !aggregation
                .aggregators
                .iter()
                .any(|it| summary.has_input(*it))
        {
            return;
        }
        if self.needs_neighbors && self.ahead.is_none() {
            let pending = self.pending.iter().rfind(|it| !it.value.is_nan()).copied();
            let edge = self
                .pending
                .first()
                .map_or(query.directed(self.from, self.to).1, |it| it.time);
            self.ahead = Some(pending.or_else(|| self.neighbor(edge, !query.is_reverse)));
        }
        let (before, after) = query.directed(behind, self.ahead.flatten());
        let bounds = (
            self.start.max(self.from),
            buckets.end(self.start).min(self.to),
        );
        rows.times
            .push(self.start.saturating_add(aggregation.time_offset).max(0));
        rows.values
            .extend(aggregation.aggregators.iter().map(|&aggregator| {
                match aggregator {
                    Aggregator::Twa => summary
                        .interpolated(bounds, before, after)
                        .value(aggregator),
                    Aggregator::Last if summary.count == 0.0 => {
                        before.map_or(f64::NAN, |it| it.value)
                    }
                    _ => summary.value(aggregator),
                }
            }));
        self.rows_left -= 1;
    }
}
