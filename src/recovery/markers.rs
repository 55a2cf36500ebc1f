//! Empty files beside the manifest, which tell a startup that the AOF may lack acknowledged writes.
//!
//! A cluster node keeps them until it has compared its data with its replicas', however often it restarts before that.

use std::fs;
use std::path::{Path, PathBuf};

use super::check::repair_marker;
use slotwise_foundation::base::data_file;
use slotwise_foundation::base::sys::sync_directory;
use slotwise_store::persistence::file::directory_of;

/// The path of the marker for an AOF that may lack writes.
pub fn incomplete_marker(manifest: &Path) -> PathBuf {
    let mut path = manifest.as_os_str().to_owned();
    path.push(".incomplete");
    path.into()
}

/// Whether an earlier run has found the AOF incomplete.
pub fn is_incomplete(manifest: &Path) -> bool {
    incomplete_marker(manifest).exists()
}

/// Records that the AOF may lack writes. At startup this must precede recovery, which removes the signs of a power failure.
pub fn mark_incomplete(manifest: &Path) {
    let directory = directory_of(manifest);
    let marked = data_file::create_directories(directory)
        .and_then(|()| data_file::create(&incomplete_marker(manifest)))
        .and_then(|_| sync_directory(directory));
    if let Err(error) = marked {
        log::warn!("Can't record that the AOF may lack the last writes: {error}");
    }
}

/// Removes the markers that exist. One that remains only causes another comparison.
pub fn remove(manifest: &Path) {
    for path in [repair_marker(manifest), incomplete_marker(manifest)] {
        let _ = fs::remove_file(path);
    }
}
