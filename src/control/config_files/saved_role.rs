//! Saves a change of the role even if CONFIG REWRITE refuses the other settings.
//!
//! A Sentinel sends that command in a failover and ignores the reply. A promoted replica whose file still named the old primary would
//! follow it after a restart, and lose all writes since the failover.

use std::io;
use std::path::Path;
use std::sync::Mutex;

use slotwise_foundation::base::sys;
use slotwise_foundation::config::{Config, replace_directive};
use slotwise_shard::mesh::sync::lock;

/// The value of `replicaof` at startup, or when the file was last saved.
pub(crate) struct SavedRole(Mutex<Option<(Vec<u8>, u16)>>);

impl SavedRole {
    pub fn new(config: &Config) -> Self {
        SavedRole(Mutex::new(config.replicaof.clone()))
    }

    /// The file now has the role of `config`.
    pub fn note_saved(&self, config: &Config) {
        lock(&self.0).clone_from(&config.replicaof);
    }

    /// Changes only `replicaof` in the file, which holds `old`. Returns false if the file needs no change.
    pub fn save_if_changed(&self, path: &Path, old: &[u8], config: &Config) -> io::Result<bool> {
        // With a bus, nodes.conf has the role.
        if config.has_bus() || *lock(&self.0) == config.replicaof {
            return Ok(false);
        }
        sys::replace_file(path, &replace_directive(old, config, "replicaof"))?;
        self.note_saved(config);
        Ok(true)
    }
}
