//! Reads a server's configuration for `slotwise-dump`, with the parser, includes and defaults of startup.

use crate::backup::ServerConfig;
use crate::base::words;
use crate::config::{Invocation, Origin, Surroundings};

use super::boot::{System, read_config_in};

/// Notices an absolute `dir`. The loaded configuration cannot tell, since a relative one is joined to our working directory.
#[derive(Default)]
struct DirWatcher {
    is_absolute: bool,
}

impl Surroundings for DirWatcher {
    fn include(
        &mut self,
        directory: &[u8],
        pattern: &[u8],
    ) -> Result<Vec<(String, Vec<u8>)>, String> {
        System.include(directory, pattern)
    }

    fn is_command(&self, name: &str) -> bool {
        System.is_command(name)
    }

    fn check_user(&self, lines: &[Vec<Vec<u8>>]) -> Result<(), String> {
        System.check_user(lines)
    }

    fn working_directory(&self) -> Vec<u8> {
        System.working_directory()
    }

    fn take_line(&mut self, _: Origin<'_>, _: usize, line: &[u8]) -> bool {
        if let Some([name, path]) = words::split(line).as_deref() {
            self.is_absolute |= name.eq_ignore_ascii_case(b"dir") && path.starts_with(b"/");
        }
        false
    }
}

/// The configuration of a server that is started with these arguments.
pub fn config_of(arguments: &[Vec<u8>]) -> Result<ServerConfig, String> {
    let Invocation::Run(line) = Invocation::parse(arguments) else {
        return Err("These arguments do not start a server".to_owned());
    };
    let mut watcher = DirWatcher::default();
    let (loaded, _) = read_config_in(&line, &mut watcher)?;
    Ok(ServerConfig {
        config: loaded.config,
        is_dir_known: watcher.is_absolute,
    })
}
