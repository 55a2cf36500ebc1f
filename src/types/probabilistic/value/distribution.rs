//! Estimates from the centroids of a t-digest, by the interpolation rules of Dunning's reference implementation.
//!
//! A centroid's observations are spread evenly around its mean, half on each side. There are two exceptions: a centroid of weight
//! one is an exact observation, and so are the minimum and the maximum. The order of the floating-point operations determines the
//! last digits of an answer, and matches Redis. The formulas follow t-digest-c (MIT; see deploy/licenses/t-digest-c.txt).

use std::cell::OnceCell;

use super::t_digest::{Centroid, TDigestState};

/// The distribution of one or more observations. After the first, a query takes logarithmic time, except for the trimmed mean.
///
/// As in Redis, a query that the minimum and maximum answer does not cause a compression.
pub struct Distribution<'a> {
    digest: &'a TDigestState,
    centers: OnceCell<Vec<f64>>,
    min: f64,
    max: f64,
    total: f64,
}

impl<'a> Distribution<'a> {
    pub(super) fn new(digest: &'a TDigestState) -> Option<Self> {
        let (min, max) = digest.extremes();
        (digest.weight() > 0).then(|| Distribution {
            digest,
            centers: OnceCell::new(),
            min,
            max,
            total: digest.weight() as f64,
        })
    }

    /// For each centroid, the weight of those before it plus half its own.
    fn centers(&self) -> &[f64] {
        self.centers.get_or_init(|| {
            let mut end = 0.0;
            let center = |centroid: &Centroid| {
                end += centroid.weight as f64;
                end - centroid.weight as f64 / 2.0
            };
            self.digest.centroids().iter().map(center).collect()
        })
    }

    /// The mean and the weight of a centroid.
    fn centroid(&self, index: usize) -> (f64, f64) {
        let centroid = self.digest.centroids()[index];
        (centroid.mean, centroid.weight as f64)
    }

    /// The value below which a `fraction` of the observations lie.
    pub fn quantile(&self, fraction: f64) -> f64 {
        let centers = self.centers();
        let last = centers.len() - 1;
        let (first_mean, first_weight) = self.centroid(0);
        let (last_mean, last_weight) = self.centroid(last);
        let rank = fraction * self.total;
        if last == 0 {
            return first_mean;
        }
        if rank < 1.0 {
            return self.min;
        }
        if rank < first_weight / 2.0 {
            return self.min + (rank - 1.0) / (first_weight / 2.0 - 1.0) * (first_mean - self.min);
        }
        let above = self.total - rank;
        if above < 1.0 || above == 1.0 && last_weight > 1.0 {
            return self.max;
        }
        if above <= last_weight / 2.0 {
            return self.max - (above - 1.0) / (last_weight / 2.0 - 1.0) * (self.max - last_mean);
        }

        let right = centers.partition_point(|it| *it <= rank).clamp(1, last);
        let (left_mean, left_weight) = self.centroid(right - 1);
        let (right_mean, right_weight) = self.centroid(right);
        let from_left = rank - centers[right - 1] - exact_half(left_weight);
        let to_right = centers[right] - rank - exact_half(right_weight);
        if from_left < 0.0 {
            return left_mean;
        }
        if to_right <= 0.0 {
            return right_mean;
        }
        let value = (left_mean * to_right + right_mean * from_left) / (to_right + from_left);
        value.min(right_mean).max(left_mean)
    }

    /// The fraction of the observations below `value`, plus half of those equal to it.
    pub fn cdf(&self, value: f64) -> f64 {
        let (centroids, centers) = (self.digest.centroids(), self.centers());
        if value < self.min {
            return 0.0;
        }
        if value > self.max {
            return 1.0;
        }
        let count = centroids.len();
        if count == 1 {
            return 0.5;
        }
        let below = centroids.partition_point(|it| it.mean < value);
        let equal = centroids[below..].partition_point(|it| it.mean == value);
        if equal > 0 {
            // Redis counts a last centroid that is alone at its mean as one observation.
            if below == count - 1 {
                return 1.0 - 0.5 / self.total;
            }
            let start = centers[below] - self.centroid(below).1 / 2.0;
            let last = below + equal - 1;
            let end = centers[last] + self.centroid(last).1 / 2.0;
            return (start + (end - start) / 2.0) / self.total;
        }
        if below == 0 {
            return self.tail(0, self.min, value);
        }
        if below == count {
            return 1.0 - self.tail(count - 1, self.max, value);
        }

        let (left_mean, left_weight) = self.centroid(below - 1);
        let (right_mean, right_weight) = self.centroid(below);
        let start = centers[below - 1] + exact_half(left_weight);
        let spread = centers[below] - exact_half(right_weight) - start;
        let offset = spread * (value - left_mean) / (right_mean - left_mean);
        // The differences overflow for observations near the limits of a double.
        let offset = if offset.is_finite() {
            offset
        } else {
            spread / 2.0
        };
        (start + offset) / self.total
    }

    /// The fraction of the observations between `extreme` and `value`, which lies before the mean of the outermost centroid.
    fn tail(&self, outermost: usize, extreme: f64, value: f64) -> f64 {
        let (mean, weight) = self.centroid(outermost);
        if value == extreme {
            return 0.5 / self.total;
        }
        (1.0 + (value - extreme) / (mean - extreme) * (weight / 2.0 - 1.0)) / self.total
    }

    /// The number of observations below `value`, plus half of those equal to it; -1 if it is below all of them.
    pub fn rank(&self, value: f64) -> i64 {
        if value < self.min {
            return -1;
        }
        if value > self.max {
            return self.total as i64;
        }
        let rank = self.cdf(value) * self.total;
        (rank.trunc() + f64::from(rank.fract() > 0.5)) as i64
    }

    /// The number of observations above `value`, plus half of those equal to it; -1 if it is above all of them.
    pub fn reverse_rank(&self, value: f64) -> i64 {
        if value > self.max {
            return -1;
        }
        if value < self.min {
            return self.total as i64;
        }
        (self.total - (self.cdf(value) * self.total).round()) as i64
    }

    /// The observation with this rank, where 0 is the smallest.
    pub fn by_rank(&self, rank: u64) -> f64 {
        match rank as f64 {
            0.0 => self.min,
            rank if rank >= self.total => f64::INFINITY,
            rank => self.quantile(rank / self.total),
        }
    }

    /// The observation with this rank, where 0 is the largest.
    pub fn by_reverse_rank(&self, rank: u64) -> f64 {
        match rank as f64 {
            0.0 => self.max,
            rank if rank >= self.total => f64::NEG_INFINITY,
            rank => self.quantile((self.total - rank - 1.0) / self.total),
        }
    }

    /// The mean of the observations between two quantiles.
    pub fn trimmed_mean(&self, low: f64, high: f64) -> f64 {
        let centroids = self.digest.centroids();
        if let [only] = centroids {
            return only.mean;
        }
        let (from, to) = ((self.total * low).floor(), (self.total * high).ceil());
        let (mut before, mut sum, mut count) = (0.0, 0.0, 0.0);
        for (mean, weight) in (0..centroids.len()).map(|index| self.centroid(index)) {
            // As in Redis, a centroid that contains both bounds counts with more than its share; its mean is the answer anyway.
            let included = (weight - (from - before).max(0.0))
                .min(to - before)
                .max(0.0);
            sum += mean * included;
            count += included;
            before += weight;
        }
        sum / count
    }
}

/// The weight on each side of a centroid's center that is not spread out: half an observation if the centroid is exact.
fn exact_half(weight: f64) -> f64 {
    if weight == 1.0 { 0.5 } else { 0.0 }
}
