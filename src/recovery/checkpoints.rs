//! Maps lengths of a lossless node's AOF to positions in its group's history, to estimate how new a truncated or repaired AOF is.
//!
//! The file has the first and the last checkpoint of each recent epoch. It only ranks copies for a takeover, so it is not synced, and
//! may be missing. These functions block.
//!
//! ```text
//! "slotwise-checkpoints 1\n"   16 x (AOF generation, AOF bytes, epoch, offset), the newest first   CRC-64
//! ```

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::PathBuf;

use super::watermark::Extent;
use crate::base::crc64::crc64;
use crate::cluster::lossless::policy::DataPosition;
use crate::config::Config;
use crate::persistence::file::opened;

const HEADER: &[u8] = b"slotwise-checkpoints 1\n";
/// Older checkpoints are dropped. An AOF that ends before all others has an unknown position.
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
pub fn estimate(config: &Config) -> DataPosition {
    let extent = Extent::measure(config, false)
        .ok()
        .filter(|_| config.appendonly);
    let position = extent
        .map(|it| Checkpoints::read(config).position_at(it))
        .unwrap_or_default();
    if position == DataPosition::default() {
        discard(config);
    }
    position
}

/// Removes checkpoints that describe another AOF.
pub fn discard(config: &Config) {
    let _ = fs::remove_file(path(config)); // there usually are none
}

fn path(config: &Config) -> PathBuf {
    config
        .dir
        .join(format!("{}.checkpoints", config.cluster_config_file))
}

/// The newest first. Unused entries are zero.
#[derive(Clone, Copy, Default, PartialEq)]
struct Checkpoints([(Extent, DataPosition); CHECKPOINTS_MAX]);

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
        while entries[0].0 > extent || entries[0].1.epoch > position.epoch {
            entries[0] = Default::default();
            entries.rotate_left(1);
        }
        if (entries[0].0, entries[0].1.epoch) == (extent, position.epoch) {
            return;
        }
        if entries[1].1.epoch != position.epoch {
            entries.rotate_right(1);
        }
        entries[0] = (extent, position);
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
            // A write takes about as many bytes in the stream as in the AOF.
            let offset = next.offset.saturating_sub(end.bytes - extent.bytes);
            position.offset = position.offset.max(offset);
        }
        position
    }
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
}
