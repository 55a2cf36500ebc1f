//! The watermark of a lossless node: how long its AOF has been, and how far its data has got in the group's history.
//!
//! An AOF that was truncated or replaced by an older copy loads like any other. The watermark is stored outside its directory, so
//! startup can tell. It is a lower bound and may lag or be missing, but never exceeds what a crash leaves: that would take a
//! complete copy out of the in-sync set. These functions block. docs/internals/formats.md describes the file.
//!
//! Sizes can be compared only within one run, since a new AOF begins with generation 1 again. So each run writes a random number
//! to both the watermark and a marker in the AOF's directory.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::LazyLock;

use borsh::{BorshDeserialize, BorshSerialize};

use super::choice::{Places, own_manifest};
use slotwise_cluster::lossless::policy::DataPosition;
use slotwise_foundation::base::crc64::crc64;
use slotwise_foundation::base::data_file;
use slotwise_foundation::base::sys::{entropy, sync_directory};
use slotwise_foundation::config::Config;
use slotwise_store::persistence::file::{directory_of, opened};

const HEADER: &[u8] = b"slotwise-watermark 2\n";
/// Version 1 has a boot checksum of 64 bits instead of `boot` and `run`. Both versions have one size, so each can overwrite the other.
const HEADER_OF_VERSION_1: &[u8] = b"slotwise-watermark 1\n";

/// The value of `run` while the marker is not to be checked.
const UNKNOWN_RUN: u32 = 0;
/// The number of this run.
static RUN: LazyLock<u32> = LazyLock::new(|| (entropy() as u32).max(UNKNOWN_RUN + 1));

/// The size of an AOF. It only grows, since a rewrite raises the generation.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize,
)]
pub(super) struct Extent {
    pub generation: u64,
    pub bytes: u64,
}

impl Extent {
    /// Measures the AOF. With `syncs`, the result also holds after a power loss.
    pub fn measure(config: &Config, syncs: bool) -> io::Result<Self> {
        let places = Places::of(config);
        let manifest = own_manifest(&places.manifest()).map_err(io::Error::other)?;
        let generations = manifest.unwrap_or_default().generations;
        let generation = generations.last().ok_or(io::ErrorKind::NotFound)?.number;
        let (directory, mut bytes) = (places.logs(), 0);
        for listed in &generations {
            for file in &listed.files {
                let path = directory.join(&file.name);
                bytes += fs::metadata(&path)?.len();
                // Earlier generations were synced when the next one began.
                if syncs && listed.number == generation {
                    opened(|| File::open(&path))?.sync_data()?;
                }
            }
        }
        if syncs {
            sync_directory(&directory)?;
        }
        Ok(Extent { generation, bytes })
    }

    /// Keeps the maximum within a generation, which exposes a file that was truncated while in use.
    fn raise(&mut self, measured: Extent) {
        if measured.generation != self.generation || measured.bytes > self.bytes {
            *self = measured;
        }
    }
}

/// The content of the file. It has a fixed size, and is overwritten in place.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Watermark {
    /// A position whose writes are all within the measured sizes.
    pub position: DataPosition,
    /// The checksum of the kernel's boot ID. `written` holds only until the kernel restarts.
    boot: u32,
    /// The run that has last written the AOF.
    run: u32,
    written: Extent,
    synced: Extent,
}

impl Watermark {
    /// Reads the file. If it is missing or corrupt, nothing is known, which is the default value.
    pub fn read(config: &Config, boot_id: &str) -> Self {
        let bytes = opened(|| fs::read(path(config))).unwrap_or_default();
        let mut watermark = Self::parse(&bytes).unwrap_or_default();
        let boot = crc64(boot_id.as_bytes()) as u32;
        if boot_id.is_empty() || watermark.boot != boot {
            (watermark.boot, watermark.written) = (boot, watermark.synced);
        }
        watermark
    }

    /// `None` if the content is corrupt.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let (content, checksum) = bytes.split_last_chunk()?;
        let current = content.strip_prefix(HEADER);
        let body = current.or_else(|| content.strip_prefix(HEADER_OF_VERSION_1))?;
        let mut watermark: Self = borsh::from_slice(body).ok()?;
        if current.is_none() {
            watermark.run = UNKNOWN_RUN;
        }
        (crc64(content) == u64::from_le_bytes(*checksum)).then_some(watermark)
    }

    /// Whether the AOF is the one that was measured, and is at least as long as it has been.
    pub fn is_reached(&self, config: &Config) -> bool {
        let is_marked = |text: String| text == marker_text(self.run);
        (self.run == UNKNOWN_RUN
            || opened(|| fs::read_to_string(marker_path(config))).is_ok_and(is_marked))
            && Extent::measure(config, false).is_ok_and(|extent| extent >= self.written)
    }

    /// Records the current state. With `syncs`, the record also holds after a power loss.
    pub fn advance(
        config: &Config,
        boot_id: &str,
        position: DataPosition,
        syncs: bool,
    ) -> io::Result<()> {
        let old = Self::read(config, boot_id);
        let mut new = Watermark { position, ..old };
        if config.appendonly {
            new.written.raise(Extent::measure(config, false)?);
            if syncs && new.synced != new.written {
                new.synced.raise(Extent::measure(config, true)?);
            }
            if new.run != *RUN || !marker_path(config).exists() {
                // A crash must not leave two different numbers.
                new.run = UNKNOWN_RUN;
                new.write(config, &old, true)?;
                write_marker(config)?;
                return Watermark { run: *RUN, ..new }.write(config, &new, syncs);
            }
        }
        new.write(config, &old, syncs)
    }

    /// Replaces `old` in the file.
    fn write(&self, config: &Config, old: &Self, syncs: bool) -> io::Result<()> {
        if self == old && !syncs {
            return Ok(());
        }
        let mut bytes = [HEADER, &borsh::to_vec(self)?].concat();
        bytes.extend(crc64(&bytes).to_le_bytes());
        let mut options = data_file::options();
        options.write(true).create(true).truncate(false);
        let mut file = opened(|| options.open(path(config)))?;
        // An earlier call may have written the same content without syncing it.
        if self != old {
            file.write_all(&bytes)?;
        }
        if syncs { file.sync_data() } else { Ok(()) }
    }

    /// Removes the file durably. This must precede any legitimate truncation of the AOF.
    pub fn remove(config: &Config) -> Result<(), String> {
        let path = path(config);
        if !config.has_bus() || !path.exists() {
            return Ok(());
        }
        fs::remove_file(&path)
            .and_then(|()| sync_directory(directory_of(&path)))
            .map_err(|error| format!("Can't remove {}: {error}", path.display()))
    }
}

fn path(config: &Config) -> PathBuf {
    config
        .dir
        .join(format!("{}.watermark", config.cluster_config_file))
}

fn marker_path(config: &Config) -> PathBuf {
    let mut path = Places::of(config).manifest().into_os_string();
    path.push(".run");
    path.into()
}

fn marker_text(run: u32) -> String {
    format!("{run:08x}\n")
}

/// Durably marks the AOF as this run's.
fn write_marker(config: &Config) -> io::Result<()> {
    let path = marker_path(config);
    let mut file = opened(|| data_file::create(&path))?;
    file.write_all(marker_text(*RUN).as_bytes())?;
    file.sync_data()?;
    drop(file);
    sync_directory(directory_of(&path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_read_and_has_the_same_size() {
        let fields: [u64; 7] = [5, 900, 0x1111_1111_2222_2222, 3, 700, 3, 600];
        let mut bytes = [HEADER_OF_VERSION_1, &borsh::to_vec(&fields).unwrap()].concat();
        bytes.extend(crc64(&bytes).to_le_bytes());
        let extent = |bytes| Extent {
            generation: 3,
            bytes,
        };
        let expected = Watermark {
            position: DataPosition {
                epoch: 5,
                offset: 900,
            },
            boot: 0x2222_2222,
            run: UNKNOWN_RUN,
            written: extent(700),
            synced: extent(600),
        };
        assert_eq!(Watermark::parse(&bytes), Some(expected));
        assert_eq!(
            bytes.len(),
            HEADER.len() + borsh::to_vec(&expected).unwrap().len() + 8
        );
    }
}
