//! The merging t-digest (Dunning and Ertl, 2019): centroids sorted by mean, followed by a buffer of recent observations.
//!
//! *Compression* merges the buffer into the centroids. Its result depends on when it happens, and Redis compresses on every query
//! and save, which makes its replicas diverge. Here a query or a snapshot only computes and caches the compressed centroids. The
//! next write adopts them and propagates that step, so every copy compresses at the same points. Its formulas follow
//! t-digest-c (MIT; see deploy/licenses/t-digest-c.txt).

use std::f64::consts::PI;
use std::sync::OnceLock;

use super::array::TooLarge;
use super::container::{Sketch, State};
use super::distribution::Distribution;
use slotwise_foundation::base::relocate::Relocator;

/// The largest compression parameter. Its buffer holds 600,000 observations, which are sorted at once.
pub const COMPRESSION_MAX: u32 = 100_000;
/// With a tiny compression parameter and a huge weight, compression can leave up to this many centroids beyond the capacity.
const EXCESS_CENTROIDS_MAX: usize = 64;

/// A t-digest. It has no arrays.
pub type TDigest = Sketch<TDigestState>;

/// A cluster of observations.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Centroid {
    /// Their mean.
    pub mean: f64,
    /// Their number.
    pub weight: u64,
}

/// The content of a t-digest.
#[derive(Clone, Debug)]
pub struct TDigestState {
    compression: u32,
    min: f64,
    max: f64,
    /// The compressed centroids, then the buffer.
    nodes: Vec<Centroid>,
    /// The number of compressed centroids.
    merged: usize,
    merged_weight: u64,
    weight: u64,
    compressions: u64,
    /// The result of compressing a buffer that is not empty, once it has been read.
    cache: OnceLock<Vec<Centroid>>,
    /// Nothing was added since it was decoded. Encoding has compressed it, but a replica may still have the buffer.
    is_decoded: bool,
    /// The last write came from a primary or a log, which decides when the buffer is compressed.
    is_replayed: bool,
}

/// The counters of TDIGEST.INFO.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counters {
    /// Compressed centroids.
    pub merged_nodes: usize,
    /// Buffered nodes.
    pub unmerged_nodes: usize,
    /// Observations in compressed centroids.
    pub merged_weight: u64,
    /// Observations in the buffer.
    pub unmerged_weight: u64,
    /// Compressions so far.
    pub compressions: u64,
}

/// The number of observations would exceed `i64::MAX`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overflow;

/// The number of nodes for a compression parameter.
pub fn capacity_for(compression: u32) -> usize {
    6 * compression as usize + 10
}

/// The most centroids that a valid digest has.
pub fn centroids_max(compression: u32) -> usize {
    capacity_for(compression) + EXCESS_CENTROIDS_MAX
}

/// Sorts nodes, and merges neighbors while the scale function allows it. The extremes are never merged.
fn compress(nodes: &mut Vec<Centroid>, compression: u32, weight: u64) {
    nodes.sort_by(|a, b| a.mean.total_cmp(&b.mean));
    let total = weight as f64;
    let normalizer = f64::from(compression) / (2.0 * PI * total * total.ln());
    let size_limit = |rank: f64| rank / total * (1.0 - rank / total);
    let mut before = 0.0;
    nodes.dedup_by(|next, last| {
        let joined = last.weight as f64 + next.weight as f64;
        let fits = joined * normalizer <= size_limit(before).min(size_limit(before + joined));
        if fits {
            last.absorb(*next);
        } else {
            before += last.weight as f64;
        }
        fits
    });
}

impl Centroid {
    fn absorb(&mut self, other: Centroid) {
        self.weight += other.weight;
        let (added, total) = (other.weight as f64, self.weight as f64);
        let shift = (other.mean - self.mean) * added / total;
        self.mean = match shift.is_finite() {
            true => self.mean + shift,
            false => self.mean * (1.0 - added / total) + other.mean * (added / total),
        };
    }
}

impl TDigestState {
    /// The compression parameter.
    pub fn compression(&self) -> u32 {
        self.compression
    }

    /// The smallest and the largest observation. Without any, they are `f64::MAX` and `f64::MIN`.
    pub fn extremes(&self) -> (f64, f64) {
        (self.min, self.max)
    }

    /// The number of observations.
    pub fn weight(&self) -> u64 {
        self.weight
    }

    fn has_buffer(&self) -> bool {
        self.merged < self.nodes.len()
    }

    /// The compressed centroids. Once they have been read, the next write must compress first: see [`TDigest::was_read`].
    pub fn centroids(&self) -> &[Centroid] {
        if !self.has_buffer() {
            return &self.nodes;
        }
        self.cache.get_or_init(|| {
            let mut nodes = self.nodes.clone();
            compress(&mut nodes, self.compression, self.weight);
            nodes.shrink_to_fit();
            nodes
        })
    }

    /// If a primary may continue with the same buffer: the number of compressed centroids, and all nodes.
    pub fn replayed_buffer(&self) -> Option<(usize, &[Centroid])> {
        (self.is_replayed && self.has_buffer()).then_some((self.merged, &self.nodes))
    }

    /// The counters, in which a cached compression counts as done.
    pub fn counters(&self) -> Counters {
        match self.cache.get() {
            Some(centroids) => Counters {
                merged_nodes: centroids.len(),
                unmerged_nodes: 0,
                merged_weight: self.weight,
                unmerged_weight: 0,
                compressions: self.compressions.wrapping_add(1),
            },
            None => Counters {
                merged_nodes: self.merged,
                unmerged_nodes: self.nodes.len() - self.merged,
                merged_weight: self.merged_weight,
                unmerged_weight: self.weight - self.merged_weight,
                compressions: self.compressions,
            },
        }
    }

    fn empty(compression: u32) -> Self {
        TDigestState {
            compression,
            min: f64::MAX,
            max: f64::MIN,
            nodes: Vec::new(),
            merged: 0,
            merged_weight: 0,
            weight: 0,
            compressions: 0,
            cache: OnceLock::new(),
            is_decoded: false,
            is_replayed: false,
        }
    }

    fn compress(&mut self) {
        if !self.has_buffer() {
            return;
        }
        match self.cache.take() {
            Some(centroids) => self.nodes = centroids,
            None => compress(&mut self.nodes, self.compression, self.weight),
        }
        (self.merged, self.merged_weight) = (self.nodes.len(), self.weight);
        self.compressions = self.compressions.wrapping_add(1);
    }

    /// Adds nodes with the total weight `weight`. After an error nothing has changed.
    fn extend(
        &mut self,
        weight: u64,
        nodes: impl Iterator<Item = Centroid>,
        compress_first: bool,
    ) -> Result<(), Overflow> {
        if self.weight.saturating_add(weight) > i64::MAX as u64 {
            return Err(Overflow);
        }
        if compress_first {
            self.compress();
        }
        self.is_decoded = false;
        self.cache.take();
        let limit = capacity_for(self.compression) - 1;
        for node in nodes {
            if self.nodes.len() >= limit {
                self.compress();
            }
            let len = self.nodes.len();
            if len == self.nodes.capacity() {
                self.nodes
                    .reserve_exact(len.max(8).min(limit.saturating_sub(len)));
            }
            self.nodes.push(node);
            self.weight += node.weight;
            if node.mean < self.min {
                self.min = node.mean;
            }
            if node.mean > self.max {
                self.max = node.mean;
            }
        }
        Ok(())
    }
}

impl State for TDigestState {
    fn heap_bytes(&self, _: usize) -> usize {
        (self.nodes.capacity() + self.cache.get().map_or(0, Vec::len)) * size_of::<Centroid>()
    }

    fn relocate(&mut self, _: &mut usize, relocator: &mut Relocator) -> bool {
        relocator.vec(&mut self.nodes);
        if let Some(centroids) = self.cache.get_mut() {
            relocator.vec(centroids);
        }
        true
    }
}

impl TDigest {
    /// An empty digest with a positive compression parameter. Its nodes are allocated as they are needed.
    pub fn new(compression: u64) -> Result<TDigest, TooLarge> {
        match u32::try_from(compression) {
            Ok(valid @ 1..=COMPRESSION_MAX) => {
                Ok(Sketch::with_arrays(TDigestState::empty(valid), []))
            }
            _ => Err(TooLarge),
        }
    }

    /// A decoded digest, or `None` if its parts are inconsistent. Every centroid has a positive weight.
    pub fn from_parts(
        compression: u32,
        (min, max): (f64, f64),
        compressions: u64,
        centroids: Vec<Centroid>,
    ) -> Option<TDigest> {
        let mut digest = TDigest::new(compression.into()).ok()?;
        let mut weights = centroids.iter().map(|it| it.weight);
        let weight = weights.try_fold(0, u64::checked_add)?;
        let has_extremes = min.is_finite() && max.is_finite() && (weight == 0 || min <= max);
        if !has_extremes || centroids.len() > centroids_max(compression) {
            return None;
        }
        digest.state = TDigestState {
            min,
            max,
            merged: centroids.len(),
            nodes: centroids,
            merged_weight: weight,
            weight,
            compressions,
            is_decoded: true,
            ..digest.state
        };
        Some(digest)
    }

    /// Gives a decoded digest its [`TDigestState::replayed_buffer`] back. False if that is invalid.
    pub fn restore_buffer(&mut self, merged: usize, nodes: Vec<Centroid>) -> bool {
        let state = &mut self.state;
        let is_valid = (merged.saturating_add(1)..=centroids_max(state.compression) + 1)
            .contains(&nodes.len())
            && nodes.iter().all(|it| it.weight > 0)
            && nodes
                .iter()
                .map(|it| it.weight)
                .try_fold(0, u64::checked_add)
                .is_some();
        if is_valid {
            let sum = |nodes: &[Centroid]| nodes.iter().map(|it| it.weight).sum();
            (state.merged, state.merged_weight, state.weight) =
                (merged, sum(&nodes[..merged]), sum(&nodes));
            (state.nodes, state.is_replayed) = (nodes, true);
            state.compressions = state.compressions.wrapping_sub(1);
            state.centroids(); // saving has read them
        }
        is_valid
    }

    /// Notes whether the last write came from a primary or a log.
    pub fn set_replayed(&mut self, is_replayed: bool) {
        self.state.is_replayed = is_replayed;
    }

    /// Removes all observations.
    pub fn reset(&mut self) {
        self.state = TDigestState::empty(self.state.compression);
    }

    /// Whether the compressed centroids were read or saved, but may not have replaced the buffer in every copy yet.
    pub fn was_read(&self) -> bool {
        self.state.cache.get().is_some() || self.state.is_decoded
    }

    /// Merges the buffer into the centroids. That changes no answer until more is added.
    pub fn compress(&mut self) {
        self.state.compress();
    }

    /// Adds finite observations: all of them, or none. A primary passes [`TDigest::was_read`] as `compress_first`.
    pub fn add(&mut self, values: &[f64], compress_first: bool) -> Result<(), Overflow> {
        let nodes = values.iter().map(|&mean| Centroid { mean, weight: 1 });
        self.state
            .extend(values.len() as u64, nodes, compress_first)
    }

    /// Adds the observations of another digest.
    pub fn merge(&mut self, source: &TDigest) -> Result<(), Overflow> {
        let centroids = source.state.centroids().iter().copied();
        self.state.extend(source.state.weight, centroids, true)
    }

    /// The distribution of the observations, or `None` if there are none.
    pub fn distribution(&self) -> Option<Distribution<'_>> {
        Distribution::new(&self.state)
    }
}
