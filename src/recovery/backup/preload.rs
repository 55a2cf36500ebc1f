//! `preload-file`: restores a backup into the server's directory before the server loads its data.

use std::path::Path;

use crate::Partial;
use slotwise_foundation::config::Config;

use super::index::is_cluster_backup;
use super::restore::{RestoreOptions, restore};
use super::settings::{ServerConfig, Settings};

/// Replaces the server's data files if the directive is set. They are moved aside, and only after the backup has been verified.
pub fn preload(config: &Config) -> Result<(), String> {
    let Some((_, path)) = config.preload_file.split_once(':') else {
        return Ok(());
    };
    let failed = |reason: String| format!("Can't load the preload-file '{path}': {reason}");
    if Path::new(path).is_dir() || is_cluster_backup(Path::new(path)) {
        return Err(failed("name a snapshot, an AOF or its manifest".to_owned()));
    }
    log::info!("Restoring the preload-file '{path}'");
    // As in Redis, a replica may start from a backup, and serves it until its first full sync.
    let mut config = config.clone();
    config.replicaof = None;
    let options = RestoreOptions {
        point: None,
        node: None,
        settings: Settings {
            server: Some(ServerConfig {
                config,
                is_dir_known: true,
            }),
            ..Settings::default()
        },
        force: true,
        partial: Partial::Refuse,
    };
    for restored in restore(Path::new(path), &options).map_err(failed)? {
        for (old, new) in restored.moved {
            log::warn!("Moved '{}' to '{}'", old.display(), new.display());
        }
    }
    log::warn!(
        "Restored '{path}'. Remove 'preload-file', or the next start will restore it again, without the writes made since."
    );
    Ok(())
}
