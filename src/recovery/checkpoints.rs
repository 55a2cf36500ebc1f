//! Maps lengths of a cluster node's AOF to positions in its group's history, to estimate how new the AOF is, even after a repair.
//!
//! The file has the first and the last checkpoint of each recent epoch, and those in between that interpolation predicts worst. Outside
//! lossless mode the epoch is zero. The file only ranks copies, so it is not synced, and may be missing. These functions block.
//!
//! ```text
//! "slotwise-checkpoints 1\n"   16 x (AOF generation, AOF bytes, epoch, offset), the newest first   CRC-64
//! ```

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::PathBuf;

use super::check::repair_marker;
use super::choice::Places;
use super::watermark::Extent;
use crate::base::crc64::crc64;
use crate::cluster::lossless::policy::DataPosition;
use crate::config::Config;
use crate::persistence::file::opened;

const HEADER: &[u8] = b"slotwise-checkpoints 1\n";
/// An AOF that ends before all checkpoints has an unknown position.
const CHECKPOINTS_MAX: usize = 16;

/// Records that the AOF in its present length has the data up to `position`.
pub fn record(config: &Config, position: DataPosition) -> io::Result<()> {
    let (old, extent) = (Checkpoints::read(config), Extent::measure(config, false)?);
    let mut new = old;
    new.add(extent, position);
    if new == old {
        return Ok(());
    }
    let mut bytes = [HEADER, &borsh::to_vec(&new.0)?].concat();
    bytes.extend(crc64(&bytes).to_le_bytes());
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(false);
    opened(|| options.open(path(config)))?.write_all(&bytes)
}

/// At startup, before the AOF is loaded: estimates its position.
pub fn estimate(config: &Config, is_lossless: bool) -> DataPosition {
    let is_repaired = repair_marker(&Places::of(config).manifest()).exists();
    let extent = Extent::measure(config, false)
        .ok()
        .filter(|_| config.appendonly);
    let position = extent
        .map(|it| match is_lossless || is_repaired {
            true => Checkpoints::read(config).position_at(it),
            false => Checkpoints::read(config).position_of_intact(it),
        })
        .filter(|it| is_lossless == (it.epoch > 0))
        .unwrap_or_default();
    if position == DataPosition::default() {
        let _ = fs::remove_file(path(config)); // if it exists, it describes another AOF
    }
    position
}

/// Outside lossless mode, after recovery has truncated what a power failure left incomplete: an offset that the AOF has reached, or zero.
/// Growth after the last checkpoint does not count, so that a replica that was in sync outranks this copy.
pub fn recovered_offset(config: &Config) -> u64 {
    let position =
        Extent::measure(config, false).map(|it| Checkpoints::read(config).position_at(it));
    position
        .ok()
        .filter(|it| it.epoch == 0)
        .map_or(0, |it| it.offset)
}

fn path(config: &Config) -> PathBuf {
    config
        .dir
        .join(format!("{}.checkpoints", config.cluster_config_file))
}

type Checkpoint = (Extent, DataPosition);

/// The newest first. Unused entries are zero.
#[derive(Clone, Copy, Default, PartialEq)]
struct Checkpoints([Checkpoint; CHECKPOINTS_MAX]);

impl Checkpoints {
    fn read(config: &Config) -> Self {
        let bytes = opened(|| fs::read(path(config))).unwrap_or_default();
        let entries = bytes
            .split_last_chunk()
            .filter(|(content, checksum)| crc64(content) == u64::from_le_bytes(**checksum))
            .and_then(|(content, _)| borsh::from_slice(content.strip_prefix(HEADER)?).ok());
        Checkpoints(entries.unwrap_or_default())
    }

    fn add(&mut self, extent: Extent, position: DataPosition) {
        let entries = &mut self.0;
        // These describe data that has been truncated or replaced.
        while entries[0].0 > extent || entries[0].1 > position {
            entries[0] = Default::default();
            entries.rotate_left(1);
        }
        // A lossless node records the position of its last write. Other offsets also count the pings after it.
        let is_same_write = position.epoch > 0 && entries[0].1.epoch == position.epoch;
        if entries[0].0 == extent && (is_same_write || entries[0].1 == position) {
            return;
        }
        let all = [&[(extent, position)], &entries[..]].concat();
        let is_full = all[CHECKPOINTS_MAX] != Default::default();
        let dropped = (all.windows(3).enumerate())
            .filter(|(_, it)| is_full && it[0].1.epoch == it[2].1.epoch)
            .min_by_key(|(_, it)| importance(it[2], it[1], it[0], extent))
            .map_or(CHECKPOINTS_MAX - 1, |(at, _)| at);
        entries[..=dropped].rotate_right(1);
        entries[0] = (extent, position);
    }

    /// The position of an AOF that may have grown since the last checkpoint. It errs on the high side, and
    /// [`Self::position_at`] on the low side, so that an intact copy outranks a repaired one in case of doubt.
    fn position_of_intact(&self, extent: Extent) -> DataPosition {
        let is_reached = |it: &Checkpoint| it.0.generation == extent.generation && it.0 <= extent;
        match self.0.iter().position(is_reached) {
            None => DataPosition::default(),
            Some(0) => {
                let (last, mut position) = self.0[0];
                position.offset += extent.bytes - last.bytes;
                position
            }
            Some(_) => self.position_at(extent),
        }
    }

    fn position_at(&self, extent: Extent) -> DataPosition {
        let is_known = extent.generation <= self.0[0].0.generation;
        let Some(at) = self.0.iter().position(|it| is_known && it.0 <= extent) else {
            return DataPosition::default();
        };
        let mut position = self.0[at].1;
        if let Some((end, next)) = self.0[..at].last()
            && (end.generation, next.epoch) == (extent.generation, position.epoch)
        {
            position.offset = interpolate(self.0[at], (*end, *next), extent);
        }
        position
    }
}

/// The offset at an `extent` between two checkpoints of one generation and epoch.
fn interpolate(older: Checkpoint, newer: Checkpoint, extent: Extent) -> u64 {
    let growth = u128::from(newer.1.offset.saturating_sub(older.1.offset));
    let since_older = |it: Extent| u128::from(it.bytes.saturating_sub(older.0.bytes));
    older.1.offset + (growth * since_older(extent) / since_older(newer.0).max(1)) as u64
}

/// The error that dropping `middle` would cause, weighted in favor of checkpoints near the `end` of the AOF.
fn importance(older: Checkpoint, middle: Checkpoint, newer: Checkpoint, end: Extent) -> u128 {
    if newer.0.generation < end.generation || older.0 == newer.0 {
        return 0;
    }
    if older.0.generation != newer.0.generation {
        return u128::MAX;
    }
    let error = interpolate(older, newer, middle.0).abs_diff(middle.1.offset);
    (u128::from(error) << 32) / u128::from(end.bytes.saturating_sub(older.0.bytes).isqrt() + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shorter_aof_has_an_earlier_position() {
        let extent = |generation, bytes| Extent { generation, bytes };
        let position = |epoch, offset| DataPosition { epoch, offset };
        let mut checkpoints = Checkpoints::default();
        for bytes in 100..=1000 {
            checkpoints.add(extent(1, bytes), position(3, bytes + 50));
        }
        // After a restart without replicas, the offset stays zero.
        checkpoints.add(extent(1, 1000), position(4, 0));
        checkpoints.add(extent(1, 5000), position(4, 0));
        assert_eq!(checkpoints.position_at(extent(1, 2000)), position(4, 0));
        assert_eq!(checkpoints.position_at(extent(1, 900)), position(3, 950));
        assert_eq!(checkpoints.position_at(extent(1, 10)), position(0, 0));
        assert_eq!(checkpoints.position_at(extent(2, 900)), position(0, 0));
        checkpoints.add(extent(1, 900), position(3, 950));
        assert_eq!(checkpoints.position_at(extent(1, 2000)), position(3, 950));
    }

    #[test]
    fn estimates_follow_idle_periods_and_changes_of_the_workload() {
        let extent = |bytes| Extent {
            generation: 1,
            bytes,
        };
        let (mut checkpoints, mut bytes, mut offset) = (Checkpoints::default(), 100, 0);
        for (logged, streamed) in [(60, 30), (0, 14), (1000, 990)] {
            for _ in 0..1000 {
                (bytes, offset) = (bytes + logged, offset + streamed);
                checkpoints.add(extent(bytes), DataPosition { epoch: 0, offset });
            }
        }
        let offset_at = |bytes| checkpoints.position_at(extent(bytes)).offset;
        assert_eq!(
            [60_040, 60_100, 61_100, bytes + 5].map(offset_at),
            [29_970, 44_000, 44_990, offset]
        );
        assert_eq!(
            checkpoints.position_of_intact(extent(bytes + 5)).offset,
            offset + 5
        );
    }
}
