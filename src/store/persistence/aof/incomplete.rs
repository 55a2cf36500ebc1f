//! Marks the AOF as incomplete at the moment when an append fails.
//!
//! Unless `appendfsync` is `always`, the writes of that append still reach readers and replicas. If the process then dies, only this marker tells the
//! next start that a replica may have more (`recovery/markers.rs`). It needs no fsync, since files are never trusted after a reboot.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Mutex, MutexGuard, PoisonError};

use slotwise_foundation::base::data_file;

/// See the module documentation.
#[derive(Default)]
pub struct IncompleteMarker {
    /// `None` on a server that does not compare its files with replicas.
    path: Mutex<Option<PathBuf>>,
    was_created: AtomicBool,
}

impl IncompleteMarker {
    fn path(&self) -> MutexGuard<'_, Option<PathBuf>> {
        self.path.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes failed appends create this file.
    pub fn set_path(&self, path: PathBuf) {
        *self.path() = Some(path);
    }

    /// Creates the file. The thread whose append has failed calls this after it has published the error, since the marker of
    /// healthy files is removed, and before any reply is released.
    #[cold]
    pub fn create(&self) {
        let path = self.path().clone();
        // The control core also creates it, and logs a failure.
        if path.is_some_and(|path| data_file::create(&path).is_ok()) {
            self.was_created.store(true, SeqCst);
        }
    }

    /// Whether the file was created since the last call.
    pub fn take_created(&self) -> bool {
        self.was_created.swap(false, SeqCst)
    }
}
