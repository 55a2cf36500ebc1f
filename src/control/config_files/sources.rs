//! Everything that a configuration is loaded from: defaults, the file with its includes, and the sources that override the file.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use slotwise_foundation::config::{Config, LoadError, Loaded, Origin, Source, load};
use slotwise_sentinel::is_sentinel_line;

use super::system::{System, TakeLine};

/// The main configuration file.
pub struct ConfigFile {
    /// Its name on the command line, which errors show.
    pub name: String,
    /// Its absolute path.
    pub path: PathBuf,
}

/// The current text of a file that is about to be replaced. It is empty if the file has been deleted since startup.
pub(crate) fn current_text(path: &Path) -> io::Result<Vec<u8>> {
    match std::fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        read => read,
    }
}

/// How this process was started. The next startup is assumed to have the same sources.
pub struct ConfigSources {
    /// Returns the lines that precede the file. They may depend on other directives.
    pub defaults: fn(&Config) -> &'static [u8],
    /// The file, if there is one.
    pub file: Option<ConfigFile>,
    /// The texts that follow the file: standard input, the command line and environment variables.
    pub overrides: Vec<(Origin<'static>, Vec<u8>)>,
    /// The working directory at startup, before `dir` changed it.
    pub working_directory: PathBuf,
    /// Whether `sentinel` lines are allowed.
    pub is_sentinel: bool,
}

impl ConfigSources {
    /// Loads all sources, with `text` as the content of the file.
    ///
    /// # Errors
    /// The first line that is wrong.
    pub fn load(&self, text: &[u8], take_line: TakeLine<'_>) -> Result<Loaded, LoadError> {
        let assumed = (self.defaults)(&Config::default());
        let loaded = self.load_between(assumed, text, &self.overrides, take_line)?;
        match (self.defaults)(&loaded.config) {
            defaults if defaults == assumed => Ok(loaded),
            defaults => self.load_between(defaults, text, &self.overrides, take_line),
        }
    }

    /// What the next startup would load if the file held `text`.
    pub(super) fn next_startup(&self, text: &[u8]) -> Result<Loaded, String> {
        let loaded = self.load(text, &mut |_, _, line| self.skips(line));
        loaded.map_err(startup_failure)
    }

    /// What `text` and its includes yield without the overrides, on top of the defaults that apply to `config`.
    pub(super) fn file_alone(&self, text: &[u8], config: &Config) -> Result<Config, String> {
        let defaults = (self.defaults)(config);
        let loaded = self.load_between(defaults, text, &[], &mut |_, _, line| self.skips(line));
        Ok(loaded.map_err(startup_failure)?.config)
    }

    /// Whether the overrides have a relative `dir`, which starts at the `dir` of the file.
    pub(super) fn has_relative_dir(&self) -> bool {
        let dir_after = |text| self.next_startup(text).map(|loaded| loaded.config.dir);
        dir_after(b"dir /probe")
            .is_ok_and(|dir| dir.starts_with("/probe") && dir != Path::new("/probe"))
    }

    fn skips(&self, line: &[u8]) -> bool {
        self.is_sentinel && is_sentinel_line(line)
    }

    fn load_between(
        &self,
        defaults: &[u8],
        text: &[u8],
        overrides: &[(Origin<'static>, Vec<u8>)],
        take_line: TakeLine<'_>,
    ) -> Result<Loaded, LoadError> {
        let mut sources = vec![Source {
            origin: Origin::File("the built-in defaults"),
            text: defaults,
        }];
        sources.extend(self.file.iter().map(|file| Source {
            origin: Origin::File(&file.name),
            text,
        }));
        sources.extend(overrides.iter().map(|(origin, text)| Source {
            origin: *origin,
            text,
        }));
        let mut system = System {
            working_directory: &self.working_directory,
            take_line,
        };
        load(&sources, &mut system)
    }
}

/// A load error in one line, for a reply.
fn startup_failure(error: LoadError) -> String {
    format!(
        "the next startup would fail reading {} {} ('{}'): {}",
        error.place, error.line_number, error.line, error.reason
    )
}
