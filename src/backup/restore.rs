//! Restores a backup, or an earlier state of an AOF, into a data directory.
//!
//! The result is always one snapshot, which a server loads with any shard count, with or without `appendonly`. Existing data is
//! not touched until all of the source has been verified and the new files are on disk.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

use crate::config::Config;
use crate::persistence::parts;
use crate::recovery::history::{self, Point};
use crate::recovery::{export, inspect};

use super::destination::{Destination, has_extension};
use super::index;
use super::staged::{Staged, Summary, Verifier};

/// Bytes copied at a time.
const CHUNK: usize = 1 << 20;
/// The default of `cluster-config-file`.
const NODES_FILE: &str = "nodes.conf";

/// What to restore, and how.
#[derive(Debug)]
pub struct RestoreOptions {
    /// An earlier state of an AOF; `None` for all of the source.
    pub point: Option<Point>,
    /// Only this node of a cluster backup, counted from 1.
    pub node: Option<usize>,
    /// The server's `dbfilename`.
    pub snapshot_name: String,
    /// Move existing data files aside.
    pub force: bool,
}

/// A restored data directory.
#[derive(Debug)]
pub struct Restored {
    /// Its path.
    pub directory: PathBuf,
    /// Number of keys, including expired ones.
    pub keys: u64,
    /// The `databases` setting that it needs, if the default is too low.
    pub databases: Option<usize>,
    /// The hash slots of a cluster node.
    pub slots: Option<String>,
    /// Where the earlier data files are now.
    pub moved_to: Option<PathBuf>,
}

/// Restores `source` into the directory `out`. A cluster backup yields a subdirectory for each node, unless one is chosen.
pub fn restore(
    source: &Path,
    out: &Path,
    options: &RestoreOptions,
) -> Result<Vec<Restored>, String> {
    let name = options.snapshot_name.as_str();
    if Path::new(name).file_name().is_none_or(|file| file != name) {
        return Err(format!("--dbfilename must be a file name, not '{name}'"));
    }
    fs::metadata(source).map_err(|error| format!("Can't read '{}': {error}", source.display()))?;
    if source.join(index::NAME).exists() || index::snapshot_of(source, 1).exists() {
        return restore_cluster(source, out, options);
    }
    if options.node.is_some() {
        return Err(format!(
            "--node needs a cluster backup, and '{}' is not one",
            source.display()
        ));
    }
    let destination = Destination::claim(out, &[name], source, options.force)?;
    let staged = Staged::new(&out.join(name));
    let (keys, databases) = if let Some(point) = &options.point {
        let written = history::write_snapshot(source, point, &staged.path)?;
        (written.keys, written.databases)
    } else if is_single_snapshot(source) {
        let summary = copy(source, &staged)?;
        (summary.keys, databases_needed(&summary))
    } else {
        let written = export::merge(source, &staged.path, true)?;
        (written.keys, written.databases)
    };
    Ok(vec![Restored {
        directory: out.to_owned(),
        keys,
        databases,
        slots: None,
        moved_to: destination.commit(&[staged])?,
    }])
}

/// Judges by the name, not the contents: a backup that is empty or corrupt must not pass for a short AOF.
fn is_single_snapshot(path: &Path) -> bool {
    path.is_file()
        && !has_extension(path, "aof")
        && !has_extension(path, "manifest")
        && parts::configured_name(path) == path
}

/// Copies a snapshot and verifies it.
fn copy(source: &Path, staged: &Staged) -> Result<Summary, String> {
    let name = format!("'{}'", source.display());
    let unreadable = |error| format!("Can't read {name}: {error}");
    let mut input = BufReader::with_capacity(CHUNK, File::open(source).map_err(unreadable)?);
    let mut output = Verifier::new(staged, name.clone())?;
    while let bytes @ [_, ..] = input.fill_buf().map_err(unreadable)? {
        output.append(bytes)?;
        let count = bytes.len();
        input.consume(count);
    }
    let summary = output.finish()?;
    if summary.was_unchecked {
        // Without a checksum, only decoding can reveal a corrupt value.
        inspect::readable(source)
            .map_err(|why| format!("{name} is not a valid snapshot: {why}"))?;
    }
    Ok(summary)
}

fn databases_needed(summary: &Summary) -> Option<usize> {
    let needed = summary.databases;
    (needed > u64::from(Config::default().databases)).then_some(needed as usize)
}

fn restore_cluster(
    backup: &Path,
    out: &Path,
    options: &RestoreOptions,
) -> Result<Vec<Restored>, String> {
    if options.point.is_some() {
        return Err("A cluster backup has no history of commands: --time and --before need the AOF of a node".to_owned());
    }
    let nodes = index::read(backup)?;
    let chosen: Vec<(usize, PathBuf)> = match options.node {
        Some(number) if (1..=nodes.len()).contains(&number) => vec![(number, out.to_owned())],
        Some(number) => {
            return Err(format!(
                "There is no node {number}: the backup has nodes 1 to {}",
                nodes.len()
            ));
        }
        None => (1..=nodes.len())
            .map(|number| (number, out.join(format!("node-{number}"))))
            .collect(),
    };
    if fs::canonicalize(out).ok() == fs::canonicalize(backup).ok() {
        return Err(format!(
            "'{}' is the backup itself: restore into another directory",
            out.display()
        ));
    }
    let _lock = options
        .node
        .is_none()
        .then(|| export::lock(out))
        .transpose()?;
    let names = [options.snapshot_name.as_str(), NODES_FILE];
    let mut prepared = Vec::new();
    for (number, directory) in chosen {
        let (node, source) = (&nodes[number - 1], index::snapshot_of(backup, number));
        let destination = Destination::claim(&directory, &names, &source, options.force)?;
        let files = names.map(|name| Staged::new(&directory.join(name)));
        let summary = copy(&source, &files[0])?;
        if summary.checksum != node.checksum {
            return Err(format!(
                "'{}' does not belong to this backup: its checksum differs from the one in {}",
                source.display(),
                index::NAME
            ));
        }
        let slots = index::format_slots(&node.slots);
        files[1].write(nodes_file(number, nodes.len(), &slots)?.as_bytes())?;
        prepared.push((files, destination, summary, slots)); // the files are dropped before their directory
    }
    let mut restored = Vec::new();
    for (files, destination, summary, slots) in &prepared {
        restored.push(Restored {
            directory: destination.directory.clone(),
            keys: summary.keys,
            databases: databases_needed(summary),
            slots: Some(slots.clone()),
            moved_to: destination.commit(files)?,
        });
    }
    Ok(restored)
}

/// The cluster configuration of a node that owns `slots`. It has a new ID and knows no other node, so a restored copy never
/// contacts the original cluster.
fn nodes_file(config_epoch: usize, current_epoch: usize, slots: &str) -> Result<String, String> {
    let mut id = [0; 20];
    openssl::rand::rand_bytes(&mut id)
        .map_err(|error| format!("Can't create a node ID: {error}"))?;
    let id = id.map(|byte| format!("{byte:02x}")).concat();
    Ok(format!(
        "{id} :0@0 myself,master - 0 0 {config_epoch} connected {slots}\nvars currentEpoch {current_epoch} lastVoteEpoch 0\n"
    ))
}
