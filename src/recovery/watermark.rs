//! The watermark of a lossless node: how long its AOF has been, and how far its data has got in the group's history.
//!
//! An AOF that was truncated or replaced by an older copy loads like any other. The watermark is stored outside its directory, so
//! startup can tell. It is a lower bound and may lag or be missing, but never exceeds what a crash leaves: that would take a
//! complete copy out of the in-sync set. These functions block. docs/internals/formats.md describes the file.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::PathBuf;

use borsh::{BorshDeserialize, BorshSerialize};

use super::choice::{Places, own_manifest};
use crate::base::crc64::crc64;
use crate::base::sys::sync_directory;
use crate::cluster::lossless::policy::DataPosition;
use crate::config::Config;
use crate::persistence::file::{directory_of, opened};

const HEADER: &[u8] = b"slotwise-watermark 1\n";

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
    /// How far the data had got.
    pub position: DataPosition,
    /// The checksum of the kernel's boot ID. `written` holds only until the kernel restarts.
    boot: u64,
    written: Extent,
    synced: Extent,
}

impl Watermark {
    /// Reads the file. If it is missing or corrupt, nothing is known, which is the default value.
    pub fn read(config: &Config, boot_id: &str) -> Self {
        let bytes = opened(|| fs::read(path(config))).unwrap_or_default();
        let mut watermark = Self::parse(&bytes).unwrap_or_default();
        let boot = crc64(boot_id.as_bytes());
        if boot_id.is_empty() || watermark.boot != boot {
            (watermark.boot, watermark.written) = (boot, watermark.synced);
        }
        watermark
    }

    /// `None` if the content is corrupt.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let (content, checksum) = bytes.split_last_chunk()?;
        let watermark = borsh::from_slice(content.strip_prefix(HEADER)?).ok()?;
        (crc64(content) == u64::from_le_bytes(*checksum)).then_some(watermark)
    }

    /// Whether the AOF exists, and is at least as long as it has been.
    pub fn is_reached(&self, config: &Config) -> bool {
        Extent::measure(config, false).is_ok_and(|extent| extent >= self.written)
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
        }
        if new == old && !syncs {
            return Ok(());
        }
        let mut bytes = [HEADER, &borsh::to_vec(&new)?].concat();
        bytes.extend(crc64(&bytes).to_le_bytes());
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false);
        let mut file = opened(|| options.open(path(config)))?;
        // An earlier call may have written the same content without syncing it.
        if new != old {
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
