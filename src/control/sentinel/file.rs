//! The configuration file of a Sentinel: its own lines beside those that any server has.

use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use slotwise_foundation::base::{sys, words};
use slotwise_foundation::config::Config;
use slotwise_sentinel::{self as sentinel, Sentinel};
use slotwise_shard::acl::Users;

use crate::config_files::{ConfigSources, current_text, rewritten_config};

/// The configuration file, without which a Sentinel cannot run: it keeps its votes there.
pub struct SentinelFile {
    pub(super) sources: Arc<ConfigSources>,
    /// Why the last save has left the settings and users in the file as they were.
    pub(super) settings_error: Option<String>,
}

impl SentinelFile {
    /// The file of `sources`, which must have one.
    pub fn new(sources: ConfigSources) -> Self {
        SentinelFile {
            sources: Arc::new(sources),
            settings_error: None,
        }
    }

    /// Saves the settings and the state; they are on disk when this returns. If the settings and users cannot be saved, the state
    /// is saved without them, because failovers depend on it.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn save(
        &mut self,
        sentinel: &Sentinel,
        config: &Config,
        users: &Users,
    ) -> std::io::Result<()> {
        let file = self.sources.file.as_ref().expect("a Sentinel has a file");
        let old = current_text(&file.path)?;
        let text = match rewritten_config(&self.sources, &old, config, users, false) {
            Ok(rewritten) => {
                self.settings_error = None;
                rewritten.text
            }
            Err(reason) => {
                if self.settings_error.as_ref() != Some(&reason) {
                    log::warn!(
                        "Saving the Sentinel's state without its settings and users: {reason}"
                    );
                }
                self.settings_error = Some(reason);
                words::text_of(&old)
                    .map_err(std::io::Error::other)?
                    .into_owned()
            }
        };
        let text = sentinel::rewrite(&text, sentinel.lines());
        sys::replace_file(&file.path, &text).or_else(|error| match error.kind() {
            // The directory is not writable, or the file is a mount point.
            ErrorKind::PermissionDenied
            | ErrorKind::ReadOnlyFilesystem
            | ErrorKind::ResourceBusy => overwrite(&file.path, text),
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
    use slotwise_foundation::config::Rewrite;

    use super::*;

    #[test]
    fn a_rewrite_of_the_settings_leaves_the_lines_of_the_sentinel_where_they_are() {
        let text = b"sentinel monitor one 127.0.0.1 6379 2\n# port\nport 5000\nsentinel myid 1\n";
        let text = Rewrite::new(text, &Config::default(), false).text(&[]);
        let text = String::from_utf8(text).expect("it is text");
        let begin = "sentinel monitor one 127.0.0.1 6379 2\n# port\nport 6379\nsentinel myid 1\n";
        assert!(text.starts_with(begin), "{text}");
    }
}
