//! Time buckets, and the summary from which every aggregator is computed. Queries, rules and GROUPBY share them.

use super::Aggregator;
use super::chunk::Sample;

/// What is known about some samples. Only `nans` includes NaN.
#[derive(Clone, Copy, Debug, Default)]
pub struct Summary {
    /// Their number. Counts are doubles because Redis stores them so.
    pub count: f64,
    /// The number of NaNs.
    pub nans: f64,
    /// Their sum.
    pub sum: f64,
    /// Their mean, if the sum has overflowed.
    pub mean: f64,
    /// The sum of their squares.
    pub squares: f64,
    /// The least value.
    pub min: f64,
    /// The greatest value.
    pub max: f64,
    /// The oldest.
    pub first: Sample,
    /// The newest.
    pub last: Sample,
    /// The integral from the oldest to the newest, with linear interpolation.
    pub area: f64,
}

/// The point at `time` on the line from `a` to `b`.
fn interpolate(a: Sample, b: Sample, time: i64) -> Sample {
    let value = a.value + (time - a.time) as f64 * (b.value - a.value) / (b.time - a.time) as f64;
    Sample { time, value }
}

impl Summary {
    /// Adds a sample that is older or newer than all others.
    #[inline]
    pub fn add(&mut self, sample: Sample) {
        let value = sample.value;
        if value.is_nan() {
            self.nans += 1.0;
            return;
        }
        if self.count == 0.0 {
            (self.first, self.last, self.min, self.max) = (sample, sample, value, value);
        } else {
            (self.min, self.max) = (self.min.min(value), self.max.max(value));
            self.integrate_to(sample);
        }
        let (sum, count) = (self.sum + value, self.count + 1.0);
        if !sum.is_finite() {
            let earlier = if count > 1.0 { self.average() } else { 0.0 };
            // Unlike a weighted sum, this is exact for equal values.
            self.mean = match earlier.is_finite() {
                true => earlier + (value / count - earlier / count),
                false => earlier + value,
            };
        }
        (self.sum, self.count) = (sum, count);
        self.squares += value * value;
    }

    #[inline]
    fn integrate_to(&mut self, sample: Sample) {
        let end = if sample.time < self.first.time {
            &mut self.first
        } else {
            &mut self.last
        };
        self.area += (end.value / 2.0 + sample.value / 2.0) * end.time.abs_diff(sample.time) as f64;
        *end = sample;
    }

    /// Extends the integral to the bounds of a bucket, on each side that has a neighboring sample. The result only serves `Twa`.
    #[must_use]
    pub(super) fn interpolated(
        mut self,
        (from, to): (i64, i64),
        before: Option<Sample>,
        after: Option<Sample>,
    ) -> Self {
        let from = from.max(0);
        if self.count == 0.0 {
            if let Some((before, after)) = before.zip(after) {
                self.add(interpolate(before, after, from));
                self.add(interpolate(before, after, to));
            }
            return self;
        }
        if let Some(before) = before.filter(|_| from < self.first.time) {
            self.integrate_to(interpolate(before, self.first, from));
        }
        if let Some(after) = after.filter(|_| to > self.last.time) {
            self.integrate_to(interpolate(self.last, after, to));
        }
        self
    }

    /// Whether there is a sample that `aggregator` considers.
    pub fn has_input(&self, aggregator: Aggregator) -> bool {
        match aggregator {
            Aggregator::CountNan | Aggregator::CountAll => self.value(aggregator) > 0.0,
            _ => self.count > 0.0,
        }
    }

    fn average(&self) -> f64 {
        if self.sum.is_finite() {
            self.sum / self.count
        } else {
            self.mean
        }
    }

    fn variance(&self, degrees_of_freedom: f64) -> f64 {
        let deviations = self.squares - self.sum * (self.sum / self.count);
        // Rounding can make the difference negative.
        if self.count == 1.0 || deviations < 0.0 {
            0.0
        } else {
            deviations / degrees_of_freedom
        }
    }

    /// The result of an aggregator.
    pub fn value(&self, aggregator: Aggregator) -> f64 {
        match aggregator {
            Aggregator::Count => self.count,
            Aggregator::CountNan => self.nans,
            Aggregator::CountAll => self.count + self.nans,
            Aggregator::Sum => self.sum,
            _ if self.count == 0.0 => f64::NAN,
            Aggregator::Min => self.min,
            Aggregator::Max => self.max,
            Aggregator::Range => self.max - self.min,
            Aggregator::Avg => self.average(),
            Aggregator::First => self.first.value,
            Aggregator::Last => self.last.value,
            Aggregator::VarP => self.variance(self.count),
            Aggregator::VarS => self.variance(self.count - 1.0),
            Aggregator::StdP => self.variance(self.count).sqrt(),
            Aggregator::StdS => self.variance(self.count - 1.0).sqrt(),
            Aggregator::Twa if self.first.time == self.last.time => self.last.value,
            Aggregator::Twa => self.area / (self.last.time - self.first.time) as f64,
        }
    }
}
