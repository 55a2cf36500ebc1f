//! The configuration file of a Sentinel: its own lines beside those that any server has.

use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use slotwise_dispatch::table::catalog;
use slotwise_foundation::base::sys;
use slotwise_foundation::config::{self, Config};
use slotwise_sentinel::{self as sentinel, Sentinel};
use slotwise_shard::acl::Users;

/// The configuration file, without which a Sentinel cannot run: it keeps its votes there.
pub struct SentinelFile {
    /// Where it is.
    pub path: PathBuf,
}

impl SentinelFile {
    /// Saves the settings and the state; they are on disk when this returns.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn save(&self, sentinel: &Sentinel, config: &Config, users: &Users) -> std::io::Result<()> {
        let old = std::fs::read(&self.path).or_else(|error| match error.kind() {
            ErrorKind::NotFound => Ok(Vec::new()),
            _ => Err(error),
        })?;
        let lines = match config.aclfile {
            Some(_) => Vec::new(),
            None => users.config_lines(&config.requirepass, catalog()),
        };
        let text = config::rewrite(&old, config, &lines, false);
        let text = sentinel::rewrite(&text, sentinel.lines());
        sys::replace_file(&self.path, &text).or_else(|error| match error.kind() {
            // The directory is not writable, or the file is a mount point.
            ErrorKind::PermissionDenied
            | ErrorKind::ReadOnlyFilesystem
            | ErrorKind::ResourceBusy => overwrite(&self.path, text),
            _ => Err(error),
        })
    }
}

/// Rewrites a file in place. The content changes in a single write, and the file is valid before and after it because
/// a difference in length is padded with newlines. A full disk fails the padding, before any content has changed.
fn overwrite(path: &Path, mut text: Vec<u8>) -> std::io::Result<()> {
    let file = std::fs::OpenOptions::new().write(true).open(path)?;
    let (old_length, length) = (file.metadata()?.len() as usize, text.len());
    if length > old_length {
        file.write_all_at(&vec![b'\n'; length - old_length], old_length as u64)?;
        file.sync_data()?;
    }
    text.resize(length.max(old_length), b'\n');
    file.write_all_at(&text, 0)?;
    file.sync_data()?;
    file.set_len(length as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rewrite_of_the_settings_leaves_the_lines_of_the_sentinel_where_they_are() {
        let text = b"sentinel monitor one 127.0.0.1 6379 2\n# port\nport 5000\nsentinel myid 1\n";
        let text = config::rewrite(text, &Config::default(), &[], false);
        let text = String::from_utf8(text).expect("it is text");
        let begin = "sentinel monitor one 127.0.0.1 6379 2\n# port\nport 6379\nsentinel myid 1\n";
        assert!(text.starts_with(begin), "{text}");
    }
}
