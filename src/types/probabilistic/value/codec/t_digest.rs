//! The RDB encoding of a t-digest. It has no place for the buffer, so the compressed centroids are written.
//!
//! ```text
//!   double compression | double min | double max | capacity | n | buffered nodes | compressions
//!   double weight | double buffered weight | n doubles: means | n doubles: weights
//! ```
//!
//! A replica must continue with the buffer that its primary has, so its snapshots add the uncompressed nodes as a trailer.

use super::layout::{Layout, Read, Written, end, narrow};
use crate::t_digest::{COMPRESSION_MAX, Centroid, TDigestState, capacity_for, centroids_max};
use crate::{Array, TDigest, View};
use slotwise_foundation::base::module::Module;
use slotwise_foundation::codec::module::{ModuleInput, ModuleType, ModuleWriter};
use slotwise_foundation::codec::problem::Halt;

/// The largest weight, as a double.
const WEIGHT_MAX: f64 = i64::MAX as f64;

/// A partly read t-digest.
pub struct Decoded {
    compression: u32,
    extremes: (f64, f64),
    compressions: u64,
    /// The announced number of centroids.
    count: usize,
    /// The announced total weight.
    weight: f64,
    centroids: Vec<Centroid>,
}

impl Decoded {
    fn finish(&mut self) -> Option<TDigest> {
        let mut centroids = std::mem::take(&mut self.centroids);
        // After loading a digest with one observation, Redis has a centroid without weight, and its total is one too high.
        centroids.retain(|centroid| centroid.weight > 0);
        centroids.shrink_to_fit();
        let sum: f64 = centroids.iter().map(|it| it.weight as f64).sum();
        let is_consistent = (sum - self.weight).abs() <= 1.0 + sum * 1e-9;
        TDigest::from_parts(
            self.compression,
            self.extremes,
            self.compressions,
            centroids,
        )
        .filter(|_| is_consistent)
    }
}

/// Each mean and each weight is a part of its own.
impl Layout for TDigestState {
    const TYPE: ModuleType = ModuleType::new(Module::Bloom, "TDIS-TYPE", 0..=0);

    type Decoded = Decoded;

    /// A loaded digest is compressed, so the live one must be compressed before its next write too.
    fn before_write(&self) {
        self.centroids();
    }

    fn write_part(value: &View<'_, Self>, part: usize, writer: &mut ModuleWriter<'_>) -> Written {
        let state = value.state();
        let centroids = state.centroids();
        let Some(index) = part.checked_sub(1) else {
            let (min, max) = state.extremes();
            writer.double(state.compression().into());
            writer.double(min);
            writer.double(max);
            writer.unsigned(capacity_for(state.compression()) as u64);
            writer.unsigned(centroids.len() as u64);
            writer.unsigned(0);
            writer.unsigned(state.counters().compressions);
            writer.double(state.weight() as f64);
            writer.double(0.0);
            return Written::Fields;
        };
        if let Some(centroid) = centroids.get(index) {
            writer.double(centroid.mean);
        } else if let Some(centroid) = centroids.get(index - centroids.len()) {
            writer.double(centroid.weight as f64);
        } else {
            if let Some((merged, nodes)) = state.replayed_buffer() {
                let words = nodes.iter().flat_map(|it| [it.mean.to_bits(), it.weight]);
                writer.trailer(
                    [merged as u64]
                        .into_iter()
                        .chain(words)
                        .flat_map(u64::to_le_bytes),
                );
            }
            return Written::End;
        }
        Written::Fields
    }

    fn read_header(input: &mut ModuleInput<'_, '_>) -> Result<Decoded, Halt> {
        let compression = input.double()?;
        if compression.fract() != 0.0 || !(1.0..=COMPRESSION_MAX.into()).contains(&compression) {
            return Err(input.invalid("the compression is out of range"));
        }
        let compression = compression as u32;
        let extremes = (input.double()?, input.double()?);
        let (capacity, count): (usize, usize) = (narrow(input)?, narrow(input)?);
        let (buffered, compressions) = (input.unsigned()?, input.unsigned()?);
        let (weight, buffered_weight) = (input.double()?, input.double()?);
        if capacity != capacity_for(compression) || count > centroids_max(compression) {
            return Err(input.invalid("the number of nodes does not match the compression"));
        }
        let centroids = match (count, buffered, buffered_weight) {
            (_, 0, 0.0) => Vec::new(),
            // Redis 8.8 does not compress a single observation, and saves it only as the minimum and maximum.
            (0, 1, 1.0) => vec![Centroid {
                mean: extremes.0,
                weight: 1,
            }],
            _ => return Err(input.invalid("the digest is not compressed")),
        };
        Ok(Decoded {
            compression,
            extremes,
            compressions,
            count,
            weight: weight + buffered_weight,
            centroids,
        })
    }

    fn read_trailer(digest: &mut TDigest, input: &mut ModuleInput<'_, '_>) -> Result<(), Halt> {
        let Some(bytes) = input.trailer()? else {
            return Ok(());
        };
        let node = |&[mean, weight]: &[[u8; 8]; 2]| Centroid {
            mean: f64::from_le_bytes(mean),
            weight: u64::from_le_bytes(weight),
        };
        if let ([merged, words @ ..], []) = bytes.as_chunks()
            && let (nodes, []) = words.as_chunks()
            && digest.restore_buffer(
                u64::from_le_bytes(*merged) as usize,
                nodes.iter().map(node).collect(),
            )
        {
            return Ok(());
        }
        Err(input.invalid("the buffer is invalid"))
    }

    fn read_part(
        decoded: &mut Decoded,
        _: &mut Vec<Array>,
        part: usize,
        input: &mut ModuleInput<'_, '_>,
    ) -> Result<Read<Self>, Halt> {
        if part == 2 * decoded.count {
            return end(input, decoded.finish());
        }
        let number = input.double()?;
        match part.checked_sub(decoded.count) {
            None => decoded.centroids.push(Centroid {
                mean: number,
                weight: 0,
            }),
            Some(index) if number.fract() == 0.0 && (0.0..=WEIGHT_MAX).contains(&number) => {
                decoded.centroids[index].weight = number as u64;
            }
            Some(_) => return Err(input.invalid("a weight is not a count")),
        }
        Ok(Read::Fields)
    }
}
