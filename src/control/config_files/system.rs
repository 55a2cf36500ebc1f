//! What the parser of configuration files needs of the system: included files, the command table and the rules of users.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use slotwise_dispatch::table;
use slotwise_foundation::base::glob;
use slotwise_foundation::base::sort::ColdSort;
use slotwise_foundation::config::{Origin, Surroundings};
use slotwise_shard::acl::{RoleLineError, UserLineError, Users};

/// A function that implements [`Surroundings::take_line`].
pub type TakeLine<'a> = &'a mut dyn FnMut(Origin<'_>, usize, &[u8]) -> bool;

/// The [`Surroundings`] of a real process.
pub(super) struct System<'a> {
    pub working_directory: &'a Path,
    pub take_line: TakeLine<'a>,
}

impl Surroundings for System<'_> {
    fn take_line(&mut self, origin: Origin<'_>, number: usize, line: &[u8]) -> bool {
        (self.take_line)(origin, number, line)
    }

    fn include(
        &mut self,
        directory: &[u8],
        pattern: &[u8],
    ) -> Result<Vec<(String, Vec<u8>)>, String> {
        let path =
            Path::new(OsStr::from_bytes(directory)).join(Path::new(OsStr::from_bytes(pattern)));
        let read = |path: &Path| {
            std::fs::read(path)
                .map(|text| (path.display().to_string(), text))
                .map_err(|error| format!("'{}': {error}", path.display()))
        };
        let name = path
            .file_name()
            .map(|name| name.as_bytes().to_vec())
            .unwrap_or_default();
        if !glob::is_pattern(&name) {
            return Ok(vec![read(&path)?]);
        }
        let directory = match path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        };
        let Ok(entries) = std::fs::read_dir(directory) else {
            return Ok(Vec::new());
        };
        let mut found: Vec<PathBuf> = entries
            .flatten()
            .filter(|entry| glob::matches(&name, entry.file_name().as_bytes(), false))
            .map(|entry| entry.path())
            .collect();
        found.cold_sort();
        found.iter().map(|path| read(path)).collect()
    }

    fn is_command(&self, name: &str) -> bool {
        table::is_known(name)
    }

    fn check_user(&self, words: &[Vec<u8>], is_duplicate: bool) -> Result<(), String> {
        if is_duplicate {
            return Err(UserLineError::Duplicate(words[0].clone()).to_string());
        }
        let users = Users::new(b"", table::catalog());
        match users.with_lines(&[words.to_vec()], false, table::catalog()) {
            // Any line may define a role, so `configured_users` checks the roles once all lines are known.
            Err(error) if !error.is_missing_role() => Err(error.to_string()),
            _ => Ok(()),
        }
    }

    fn check_role(&self, words: &[Vec<u8>], is_duplicate: bool) -> Result<(), String> {
        if is_duplicate {
            return Err(RoleLineError::Duplicate(words[0].clone()).to_string());
        }
        let users = Users::new(b"", table::catalog());
        let checked = users.with_role_lines(&[words.to_vec()], false, table::catalog());
        checked.map(drop).map_err(|error| error.to_string())
    }

    fn working_directory(&self) -> Vec<u8> {
        self.working_directory.as_os_str().as_bytes().to_vec()
    }
}
