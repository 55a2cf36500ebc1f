//! Remembers that a primary's snapshot is that of a clean shutdown, so that no replica can be newer at the next startup.
//!
//! Positions cannot show that for a replica whose ID has no order. The snapshot cannot say it either, since it stops being final
//! with the next write. These functions block.

use std::fs;
use std::path::PathBuf;

use super::raft_file::snapshot_proof;
use slotwise_cluster::lossless::file::Proof;
use slotwise_foundation::base::sys::sync_directory;
use slotwise_foundation::config::Config;
use slotwise_store::persistence::file::{RealDisk, directory_of, replace};

fn path(config: &Config) -> PathBuf {
    format!("{}.final", config.cluster_config_file).into()
}

/// Identifies the snapshot that a startup would load.
fn content(config: &Config) -> Option<Vec<u8>> {
    let Proof::Snapshot { bytes, checksum } = snapshot_proof(config)? else {
        return None;
    };
    Some([&b"slotwise-final 1\n"[..], &bytes.to_le_bytes(), &checksum].concat())
}

/// At shutdown, after the final snapshot.
pub(super) fn record(config: &Config) {
    if let Some(content) = content(config)
        && let Err(error) = replace(&RealDisk, &path(config), false, |it| it.append(&content))
    {
        log::warn!("Can't record that the snapshot is complete: {error}");
    }
}

/// At startup: whether the final snapshot will be loaded. Removes the record, which must not outlast the first write.
pub(super) fn take(config: &Config) -> bool {
    let path = path(config);
    let Ok(recorded) = fs::read(&path) else {
        return false;
    };
    let removed = fs::remove_file(&path).and_then(|()| sync_directory(directory_of(&path)));
    removed.is_ok() && !config.appendonly && content(config) == Some(recorded)
}
