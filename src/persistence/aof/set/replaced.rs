//! Removes or retains the files that a rewrite has replaced, also if a crash interrupts that.
//!
//! Meanwhile `<manifest>.replaced` holds a copy of the previous manifest. Names alone would not tell these files from those of another
//! data set, over which an operator has copied a backup.

use std::io;
use std::path::{Path, PathBuf};

use super::Set;
use super::place::names_of;
use crate::persistence::aof::manifest::{self, Manifest};
use crate::persistence::aof::retention;

impl Set {
    fn record_path(&self) -> PathBuf {
        self.path(&format!("{}.replaced", manifest::name_of(&self.prefix)))
    }

    /// Records that the listed files are about to be replaced. The record is not synced: without it, a crash only leaves old files.
    pub(super) fn record_replacement(&self) {
        let created = self.disk.create(&self.record_path());
        if let Err(error) = created.and_then(|mut it| it.append(self.manifest.to_text().as_bytes()))
        {
            log::info!("Can't record which files the AOF rewrite replaces: {error}");
        }
    }

    /// Removes the files of `old` that are no longer listed. With `retains` it retains them, as a history that ends at `end_ms`.
    pub(super) fn remove_replaced(&mut self, old: &Manifest, retains: bool, end_ms: Option<i64>) {
        let strays = std::mem::take(&mut self.strays);
        let kept = self.manifest.generations.iter().flat_map(|it| &it.files);
        let kept: Vec<_> = kept.cloned().collect();
        if retains {
            retention::retain(
                &*self.disk,
                &self.directory,
                &self.prefix,
                old,
                &kept,
                end_ms,
            );
        }
        let old = old.generations.iter().flat_map(|it| &it.files);
        self.remove_journals(old.clone().filter(|it| !kept.contains(it)));
        let names = old.map(|it| &it.name).chain(&strays);
        for name in names.filter(|name| kept.iter().all(|it| it.name != **name)) {
            self.remove_old(&self.path(name));
        }
        self.remove_old(&self.record_path());
    }

    /// Removes a file that is no longer needed, if it exists.
    pub(super) fn remove_old(&self, path: &Path) {
        if let Err(error) = self.disk.remove(path)
            && error.kind() != io::ErrorKind::NotFound
        {
            log::warn!("Can't remove the old file '{}': {error}", path.display());
        }
    }

    /// At startup, once the listed files are loaded: completes the cleanup after a rewrite.
    pub fn resume_cleanup(&mut self, retains: bool) {
        let Ok((record, _)) = self.disk.open(&self.record_path()) else {
            return;
        };
        let text = io::read_to_string(record).unwrap_or_default();
        let mut old = Manifest::parse(&text).unwrap_or_default();
        let first = self.manifest.generations.first().map_or(0, |it| it.number);
        let was_replaced = old.generations.iter().all(|it| it.number < first);
        // This directory may be a copy, so files in another one may belong to another server.
        if !was_replaced || names_of(&old.generations).any(|it| Path::new(it).is_absolute()) {
            old.generations.clear();
        }
        let is_left = |name: &str| {
            self.files().all(|it| it != name) && self.disk.open(&self.path(name)).is_ok()
        };
        let are_any_left = names_of(&old.generations).any(is_left);
        self.remove_replaced(&old, retains && are_any_left, None);
    }
}
