//! The settings with which `slotwise-dump` loads a data set, which may be larger than memory.

use std::path::Path;
use std::sync::{Arc, LazyLock};

use super::source::DATABASES;
use slotwise_foundation::base::accounting;
use slotwise_foundation::config::Config;
use slotwise_store::persistence::Status;
use slotwise_store::tier::{Disk, Tiers};

/// With a scratch file, values move there from this memory use on.
const MAXMEMORY: u64 = 64 << 20;
/// The file only grows as needed.
const FILE_BYTES_MAX: u64 = 1 << 44;
/// The loading threads that can count their memory without contention.
const THREADS: usize = 16;

static TIERS: LazyLock<Arc<Tiers>> = LazyLock::new(Arc::default);

/// Keeps the values of later loads in a scratch file in this directory. It may be called once.
pub fn use_tier_dir(directory: &Path) -> Result<(), String> {
    let disk = Disk::create(directory, FILE_BYTES_MAX, 1, MAXMEMORY);
    _ = TIERS.disk.set(disk.map_err(|error| {
        format!(
            "Can't create a file in '{}': {error}. Check --tier-dir.",
            directory.display()
        )
    })?);
    accounting::begin(THREADS);
    _ = TIERS.used_memory.set(Box::new(|| {
        (accounting::background_bytes() as i64).max(0) as u64
    }));
    Ok(())
}

pub(super) fn config() -> Arc<Config> {
    let mut config = Config::default();
    config.databases = DATABASES;
    config.maxmemory = TIERS.disk.get().map_or(0, |_| MAXMEMORY);
    Arc::new(config)
}

pub(super) fn status() -> Status {
    let mut status = Status::default();
    status.tiers = TIERS.clone();
    status
}
