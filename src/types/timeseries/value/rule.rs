//! A compaction rule. It lives in its source, summarizes the bucket of the newest sample, and returns what its destination must store.

use super::Link;
use super::aggregate::Summary;
use super::chunk::Sample;
use super::samples::Samples;
use super::{Aggregator, Buckets};

/// The most chunks with a checkpoint, per rule.
const CHECKPOINTS_MAX: usize = 4;

/// A change to the destination of a rule.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Compacted {
    /// The value of a bucket.
    Put(Sample),
    /// The buckets that start in this range, inclusive, have no value any more.
    Remove(i64, i64),
}

/// The bucket that has not been written to the destination yet.
#[derive(Clone, Copy, Debug, Default)]
pub struct OpenBucket {
    /// See [`Buckets::start`].
    pub start: i64,
    /// Its samples.
    pub summary: Summary,
    /// For `Twa`: the sample before the bucket, until the first one within it has been interpolated with it.
    pub before: Option<Sample>,
}

impl OpenBucket {
    fn add(&mut self, sample: Sample) {
        self.summary.add(sample);
        if !sample.value.is_nan() && self.before.is_some() {
            self.summary =
                self.summary
                    .interpolated((self.start, sample.time), self.before.take(), None);
        }
    }
}

/// Summaries of the first samples of the open bucket, so that a change near its end does not decode all of it again. They only save
/// time: a replica or a restarted server computes the same values without them.
#[derive(Clone, Debug)]
struct Checkpoints {
    /// Each covers the samples before its time. They are at the starts of the newest chunks, oldest first.
    at_chunks: Vec<(i64, OpenBucket)>,
    /// Covers all samples but the newest, which a counter changes many times.
    before_newest: OpenBucket,
}

/// See the module documentation.
#[derive(Clone, Debug)]
pub struct Rule {
    /// The series that gets one sample per bucket.
    pub destination: Link,
    /// The value of that sample.
    pub aggregator: Aggregator,
    /// The buckets.
    pub buckets: Buckets,
    /// `None` before the first sample.
    pub open: Option<OpenBucket>,
    /// Present once the open bucket has been recomputed.
    checkpoints: Option<Box<Checkpoints>>,
}

impl Rule {
    /// A rule that continues the bucket `open`.
    pub fn new(
        destination: Link,
        aggregator: Aggregator,
        buckets: Buckets,
        open: Option<OpenBucket>,
    ) -> Rule {
        Rule {
            destination,
            aggregator,
            buckets,
            open,
            checkpoints: None,
        }
    }

    fn interpolates(&self) -> bool {
        self.aggregator == Aggregator::Twa
    }

    /// The value of the open bucket so far.
    pub fn latest(&self) -> Option<Sample> {
        self.result(self.open.as_ref()?, None)
    }

    /// The value of a bucket that `after` follows.
    fn result(&self, bucket: &OpenBucket, after: Option<Sample>) -> Option<Sample> {
        let after = after.filter(|it| self.interpolates() && !it.value.is_nan());
        let summary = bucket.summary.interpolated(
            (bucket.start, self.buckets.end(bucket.start)),
            None,
            after,
        );
        summary.has_input(self.aggregator).then(|| Sample {
            time: bucket.start.max(0),
            value: summary.value(self.aggregator),
        })
    }

    /// Takes the source's newest sample, and returns the value of the bucket that it closes.
    pub(super) fn append(&mut self, sample: Sample) -> Option<Sample> {
        let buckets = self.buckets;
        if let Some(open) = &mut self.open
            && (open.start..=buckets.last(open.start)).contains(&sample.time)
        {
            if let Some(checkpoints) = &mut self.checkpoints {
                checkpoints.before_newest = *open;
            }
            open.add(sample);
            return None;
        }
        self.checkpoints = None;
        let closed = self.open.filter(|open| open.start < sample.time);
        let before = closed.filter(|_| self.interpolates());
        let before = before.and_then(|it| {
            (it.summary.count > 0.0)
                .then_some(it.summary.last)
                .or(it.before)
        });
        let open = OpenBucket {
            start: buckets.start(sample.time),
            summary: Summary::default(),
            before,
        };
        self.open.insert(open).add(sample);
        self.result(&closed?, Some(sample))
    }

    fn empty_bucket(&self, samples: &Samples, start: i64) -> OpenBucket {
        let before = self.interpolates().then(|| samples.number_before(start));
        OpenBucket {
            start,
            summary: Summary::default(),
            before: before.flatten(),
        }
    }

    fn summarize(&self, samples: &Samples, start: i64) -> OpenBucket {
        let mut bucket = self.empty_bucket(samples, start);
        samples
            .range(start, self.buckets.last(start))
            .for_each(|sample| bucket.add(sample));
        bucket
    }

    /// Recomputes the bucket of the newest sample. The samples before `changed` are as they were.
    fn recompute_open(&mut self, samples: &Samples, start: i64, changed: i64) {
        let mut at_chunks = self
            .checkpoints
            .take()
            .map_or_else(Vec::new, |it| it.at_chunks);
        let unchanged = changed.min(samples.last().map_or(0, |it| it.time));
        at_chunks.retain(|(time, bucket)| *time <= unchanged && bucket.start == start);
        let (from, mut bucket) = at_chunks
            .last()
            .copied()
            .unwrap_or_else(|| (start, self.empty_bucket(samples, start)));
        let mut before_newest = bucket;
        for index in samples.index_of(from)..samples.count_chunks() {
            let decoded = samples.decoded(index);
            let (last, others) = decoded.split_last().expect("no chunk is empty");
            if decoded[0].time > from {
                at_chunks.drain(..at_chunks.len().saturating_sub(CHECKPOINTS_MAX - 1));
                at_chunks.push((decoded[0].time, bucket));
            }
            others
                .iter()
                .filter(|it| it.time >= from)
                .for_each(|it| bucket.add(*it));
            before_newest = bucket;
            bucket.add(*last);
        }
        self.open = Some(bucket);
        self.checkpoints = Some(Box::new(Checkpoints {
            at_chunks,
            before_newest,
        }));
    }

    /// Takes a new value of the newest sample in constant time. False if [`Rule::revise`] has to recompute buckets.
    fn replace_newest(&mut self, sample: Sample) -> bool {
        let Some(checkpoints) = &self.checkpoints else {
            return false;
        };
        // The first number of a bucket is interpolated into the previous bucket too.
        if self.interpolates() && checkpoints.before_newest.summary.count == 0.0 {
            return false;
        }
        self.open.insert(checkpoints.before_newest).add(sample);
        true
    }

    /// Drops the checkpoints if retention may have freed samples that they cover.
    pub(super) fn on_trim(&mut self, samples: &Samples) {
        self.checkpoints
            .take_if(|it| samples.number_before(it.before_newest.start).is_none());
    }

    /// Recomputes buckets after the sample at `from == to` was changed, or all from `from` to `to` were removed.
    pub(super) fn revise(&mut self, samples: &Samples, from: i64, to: i64) -> Vec<Compacted> {
        if samples
            .last()
            .is_some_and(|newest| newest.time == from && self.replace_newest(newest))
        {
            return Vec::new();
        }
        let buckets = self.buckets;
        let start_of = |sample: Sample| buckets.start(sample.time);
        let (first, last) = (buckets.start(from), buckets.start(to));
        let (newest, mut changes) = (samples.last().map(start_of), Vec::new());
        if buckets.end(first) < last {
            changes.push(Compacted::Remove(buckets.end(first), last - 1));
        }
        let mut starts = vec![first, last];
        if self.interpolates() {
            starts.extend(samples.number_before(from).map(start_of));
            starts.extend(samples.number_after(to).map(start_of));
        }
        // Removing the newest samples reopens an earlier bucket.
        let was_open = self.open.map(|open| open.start);
        starts.extend(newest.filter(|_| was_open > newest));
        starts.sort_unstable();
        starts.dedup();
        if newest.is_none() {
            (self.open, self.checkpoints) = (None, None);
        }
        for start in starts {
            let removal = Compacted::Remove(start.max(0), start.max(0));
            if Some(start) == newest {
                self.recompute_open(samples, start, from);
                changes.extend((was_open > newest).then_some(removal));
            } else {
                let after = self
                    .interpolates()
                    .then(|| samples.number_after(buckets.last(start)));
                changes.push(
                    self.result(&self.summarize(samples, start), after.flatten())
                        .map_or(removal, Compacted::Put),
                );
            }
        }
        changes
    }
}
