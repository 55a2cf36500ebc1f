//! What a restore knows about the server that is to load its files, and the refusal of files that this server would not load.
//!
//! With the server's configuration everything is known. Without it the default names are assumed, unless the files in the
//! directory suggest that the server uses others.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use crate::inspect::snapshot_names;
use slotwise_foundation::config::Config;
use slotwise_store::persistence::file::{Disk, RealDisk};
use slotwise_store::persistence::parts::{self, Origin};
use slotwise_store::persistence::streams::is_stream;

/// Length of the ID with which each line of a cluster configuration file begins.
const NODE_ID_BYTES: usize = 40;

/// A server's configuration, read by another process.
#[derive(Debug)]
pub struct ServerConfig {
    /// The directives.
    pub config: Config,
    /// False if `dir` is relative or not set, and so depends on where the server is started.
    pub is_dir_known: bool,
}

/// The settings given on the command line.
#[derive(Debug, Default)]
pub struct Settings {
    /// The server's configuration.
    pub server: Option<ServerConfig>,
    /// Its `dir`.
    pub dir: Option<PathBuf>,
    /// Its `dbfilename`.
    pub dbfilename: Option<String>,
    /// Its `cluster-config-file`.
    pub cluster_config_file: Option<String>,
}

impl Settings {
    pub(super) fn config(&self) -> Option<&Config> {
        self.server.as_ref().map(|server| &server.config)
    }

    fn configured_dir(&self) -> Option<&Path> {
        let server = self.server.as_ref().filter(|server| server.is_dir_known);
        server.map(|server| &*server.config.dir)
    }

    /// The directory to restore into.
    pub(super) fn directory(&self) -> Result<&Path, String> {
        let directory = match (self.dir.as_deref(), self.configured_dir()) {
            (Some(given), Some(configured)) if real_path(given) != real_path(configured) => {
                return Err(conflict("dir", &given.to_string_lossy(), &configured.to_string_lossy()));
            }
            (given, configured) => given.or(configured).ok_or(
                "The configuration has no absolute 'dir', so the data directory depends on where the server is started. \
                 Give it after SOURCE.",
            )?,
        };
        match is_stream(directory) || directory.is_file() {
            true => Err(format!(
                "'{}' is not a directory. A configuration file goes after --config.",
                directory.display()
            )),
            false => Ok(directory),
        }
    }

    /// The name of the snapshot in `directory`. `source` is the backup, which may be there too.
    pub(super) fn snapshot_name(&self, directory: &Path, source: &Path) -> Result<String, String> {
        let configured = self.config().map(|config| &config.dbfilename);
        let name = match agreed("dbfilename", self.dbfilename.as_ref(), configured)? {
            Some(name) => name.clone(),
            None => default_snapshot_name(directory, source)?,
        };
        match Path::new(&name).file_name().is_some_and(|it| *it == *name) {
            true => Ok(name),
            false => Err(format!(
                "dbfilename must be a file name, not '{name}': the server would load no snapshot"
            )),
        }
    }

    /// The path of the cluster configuration file of the node in `directory`.
    pub(super) fn nodes_file(&self, directory: &Path) -> Result<PathBuf, String> {
        let given = self.cluster_config_file.as_ref();
        let configured = self.config().map(|config| &config.cluster_config_file);
        if let Some(name) = agreed("cluster-config-file", given, configured)? {
            return Ok(directory.join(name));
        }
        let default = directory.join(&Config::default().cluster_config_file);
        let files = RealDisk.list(directory).unwrap_or_default();
        match files.iter().find(|file| is_nodes_file(file)) {
            Some(other) if !default.exists() => {
                Err(unclear("cluster-config-file", other, &default))
            }
            _ => Ok(default),
        }
    }

    /// Fails if the server cannot become a node of a restored cluster, or if the settings cannot apply to several `nodes`.
    pub(super) fn check_cluster(&self, nodes: usize, is_one_chosen: bool) -> Result<(), String> {
        if self.config().is_some_and(|config| !config.cluster_enabled) {
            return Err("This is a cluster backup, but the configuration lacks 'cluster-enabled yes'. To load one node's keys into a standalone server, restore its node-N.rdb.".to_owned());
        }
        let configured = self.config().map(|config| &config.cluster_config_file);
        let nodes_file = self.cluster_config_file.as_ref().or(configured);
        let is_of_one_node =
            self.configured_dir().is_some() || nodes_file.is_some_and(|name| name.contains('/'));
        match is_of_one_node && !is_one_chosen {
            true => Err(format!(
                "'dir' or 'cluster-config-file' is the path of one node. Choose that node with --node, from 1 to {nodes}."
            )),
            false => Ok(()),
        }
    }

    /// Fails if the server would refuse to start with keys in this many databases.
    pub(super) fn check_databases(&self, used: usize) -> Result<(), String> {
        match self.config() {
            Some(config) if used > config.databases as usize => Err(format!(
                "The server would not load this data, which has keys in database {}: {}. Nothing was changed.",
                used - 1,
                match config.cluster_enabled {
                    true => "a cluster node has only database 0".to_owned(),
                    false => format!("it needs 'databases {used}' or more"),
                }
            )),
            _ => Ok(()),
        }
    }
}

/// The value of a directive, which both an option and the configuration may give.
fn agreed<'a>(
    directive: &str,
    given: Option<&'a String>,
    configured: Option<&'a String>,
) -> Result<Option<&'a String>, String> {
    match (given, configured) {
        (Some(given), Some(configured)) if given != configured => {
            Err(conflict(directive, given, configured))
        }
        _ => Ok(given.or(configured)),
    }
}

fn conflict(directive: &str, given: &str, configured: &str) -> String {
    format!(
        "The server would not load '{given}': its {directive} is '{configured}'. If its command line overrides that, append \
         the option here too: -- --{directive} {given}"
    )
}

fn unclear(directive: &str, found: &Path, default: &Path) -> String {
    let name = found.file_name().unwrap_or_default().display();
    let default = default.file_name().unwrap_or_default().display();
    format!(
        "'{}' suggests that the server would not load '{default}'. Give its configuration with --config FILE, or the name that it \
         uses: --{directive} {name} or --{directive} {default}. Nothing was changed.",
        found.display()
    )
}

/// The default `dbfilename`, unless the directory has only other snapshots, or a newer one. The `source` does not count.
fn default_snapshot_name(directory: &Path, source: &Path) -> Result<String, String> {
    let name = Config::default().dbfilename.clone();
    let default = directory.join(&name);
    let saved_at = |name: &Path| {
        parts::all(name)
            .pop()
            .map(|it| Origin::of(&RealDisk, &it).second)
    };
    let source = real_path(&parts::configured_name(source));
    let is_rival =
        |other: &&PathBuf| saved_at(other) > saved_at(&default) && real_path(other) != source;
    match snapshot_names(directory).iter().find(is_rival) {
        Some(other) => Err(unclear("dbfilename", other, &default)),
        None => Ok(name),
    }
}

fn is_nodes_file(path: &Path) -> bool {
    let mut head = [0; NODE_ID_BYTES + 1];
    path.is_file()
        && File::open(path).is_ok_and(|mut file| file.read_exact(&mut head).is_ok())
        && head[..NODE_ID_BYTES].iter().all(u8::is_ascii_hexdigit)
        && head[NODE_ID_BYTES] == b' '
}

/// An absolute path without symbolic links, as far as it exists.
fn real_path(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolve = |part| {
        Some(
            fs::canonicalize(part)
                .ok()?
                .join(path.strip_prefix(part).ok()?),
        )
    };
    let resolved = path.ancestors().find_map(resolve);
    resolved.unwrap_or(path)
}
