//! Reads the file by which version 0.4 mapped lengths of a cluster node's AOF to positions in its group's history. It gives a position
//! to an AOF that states none. Outside lossless mode the epoch is zero.
//!
//! ```text
//! "slotwise-checkpoints 1\n"   16 x (AOF generation, AOF bytes, epoch, offset), the newest first   CRC-64
//! ```

use std::fs;
use std::path::PathBuf;

use super::watermark::Extent;
use slotwise_cluster::lossless::policy::DataPosition;
use slotwise_foundation::base::crc64::crc64;
use slotwise_foundation::config::Config;
use slotwise_store::persistence::position::Position;

const HEADER: &[u8] = b"slotwise-checkpoints 1\n";
const CHECKPOINTS_MAX: usize = 16;

/// Estimates the position of the AOF after recovery. With `is_complete` it errs on the high side, and otherwise on the low side.
pub fn estimate(config: &Config, is_complete: bool) -> Position {
    let Ok(extent) = Extent::measure(config, false) else {
        return Position::default();
    };
    let checkpoints = Checkpoints::read(config);
    let DataPosition { epoch, offset } = match is_complete && checkpoints.0[0].1.epoch == 0 {
        true => checkpoints.position_of_intact(extent),
        false => checkpoints.position_at(extent),
    };
    let id = None;
    Position { id, epoch, offset }
}

/// Removes the file, if it exists, once the AOF states its own position.
pub fn remove(config: &Config) {
    let _ = fs::remove_file(path(config));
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
        let bytes = fs::read(path(config)).unwrap_or_default();
        let entries = bytes
            .split_last_chunk()
            .filter(|(content, checksum)| crc64(content) == u64::from_le_bytes(**checksum))
            .and_then(|(content, _)| borsh::from_slice(content.strip_prefix(HEADER)?).ok());
        Checkpoints(entries.unwrap_or_default())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shorter_aof_has_an_earlier_position() {
        let extent = |generation, bytes| Extent { generation, bytes };
        let position = |epoch, offset| DataPosition { epoch, offset };
        let mut checkpoints = Checkpoints::default();
        checkpoints.0[..4].copy_from_slice(&[
            (extent(1, 5000), position(4, 0)),
            (extent(1, 1000), position(4, 0)),
            (extent(1, 1000), position(3, 1050)),
            (extent(1, 100), position(3, 150)),
        ]);
        assert_eq!(checkpoints.position_at(extent(1, 2000)), position(4, 0));
        assert_eq!(checkpoints.position_at(extent(1, 900)), position(3, 950));
        assert_eq!(checkpoints.position_at(extent(1, 10)), position(0, 0));
        assert_eq!(checkpoints.position_at(extent(2, 900)), position(0, 0));
        let grown = checkpoints.position_of_intact(extent(1, 5005));
        assert_eq!(grown, position(4, 5));
    }
}
