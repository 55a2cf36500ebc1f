//! Restores a backup, or an earlier state of an AOF, into a data directory.
//!
//! The result is always one snapshot, which a server loads with any shard count, with or without `appendonly`. Existing data is
//! not touched until all of the source has been verified and the new files are on disk.

use std::fs;
use std::path::{Path, PathBuf};

use crate::history::{self, Point};
use crate::source::has_extension;
use crate::{Partial, defects, export, inspect};
use slotwise_store::persistence::output_file::OutputFile;
use slotwise_store::persistence::parts;
use slotwise_store::persistence::streams::is_stream;

use super::destination::Destination;
use super::index;
use super::settings::Settings;
use super::verifier::{Summary, verify};

/// What to restore, and how.
#[derive(Debug)]
pub struct RestoreOptions {
    /// An earlier state of an AOF; `None` for all of the source.
    pub point: Option<Point>,
    /// Only this node of a cluster backup, counted from 1.
    pub node: Option<usize>,
    /// Where the server looks for its files.
    pub settings: Settings,
    /// Move existing data files aside.
    pub force: bool,
    /// What to do if the source lacks data.
    pub partial: Partial,
}

/// A restored data directory.
#[derive(Debug)]
pub struct Restored {
    /// Its path.
    pub directory: PathBuf,
    /// The `dbfilename` that loads it.
    pub snapshot_name: String,
    /// Number of keys, including expired ones.
    pub keys: u64,
    /// The highest number of a database with keys, plus one.
    pub databases: usize,
    /// The cluster configuration file and the hash slots of a cluster node.
    pub node: Option<(PathBuf, String)>,
    /// The old and the new path of each file or directory that was moved aside.
    pub moved: Vec<(PathBuf, PathBuf)>,
}

/// Restores `source` into the server's directory. A cluster backup yields a subdirectory for each node, unless one is chosen.
pub fn restore(source: &Path, options: &RestoreOptions) -> Result<Vec<Restored>, String> {
    let settings = &options.settings;
    let out = settings.directory()?;
    if settings
        .config()
        .is_some_and(|config| config.replicaof.is_some())
    {
        return Err("The configuration has 'replicaof', so the primary's data would replace the restored data. Restore the backup on the primary, or remove that directive.".to_owned());
    }
    if !is_stream(source) {
        fs::metadata(source)
            .map_err(|error| format!("Can't read '{}': {error}", source.display()))?;
        if index::is_cluster_backup(source) {
            return restore_cluster(source, out, options);
        }
    }
    if options.node.is_some() {
        return Err(format!(
            "--node needs a cluster backup, and '{}' is not one",
            source.display()
        ));
    }
    let snapshot_name = settings.snapshot_name(out, source)?;
    let target = out.join(&snapshot_name);
    let destination =
        Destination::claim(out, &[&target], settings.config(), source, options.force)?;
    let mut output = destination.create(&target)?;
    let (keys, databases) = if let Some(point) = &options.point {
        let written = history::write_snapshot(source, point, &mut output, options.partial)?;
        (written.keys, written.databases)
    } else if is_stream(source) || is_single_snapshot(source) {
        let summary = copy(source, &mut output)?;
        (summary.keys, summary.databases as usize)
    } else {
        let written = export::merge_into(source, &mut output, options.partial)?;
        (written.keys, written.databases)
    };
    settings.check_databases(databases)?;
    Ok(vec![Restored {
        directory: out.to_owned(),
        snapshot_name,
        keys,
        databases,
        node: None,
        moved: destination.commit(&[output])?,
    }])
}

/// Judges by the name, not the contents: a backup that is empty or corrupt must not pass for a short AOF.
fn is_single_snapshot(path: &Path) -> bool {
    path.is_file()
        && !has_extension(path, "aof")
        && !has_extension(path, "manifest")
        && parts::configured_name(path) == path
        && !defects::is_fragment(path)
}

/// Copies a snapshot and verifies it.
fn copy(source: &Path, output: &mut OutputFile) -> Result<Summary, String> {
    let summary = verify(source, Some(output))?;
    // Only decoding reveals a value that a server cannot load, such as one of an unknown module.
    inspect::readable(output.path())
        .map_err(|why| format!("'{}' is not a valid snapshot: {why}", source.display()))?;
    Ok(summary)
}

fn restore_cluster(
    backup: &Path,
    out: &Path,
    options: &RestoreOptions,
) -> Result<Vec<Restored>, String> {
    if options.point.is_some() {
        return Err("A cluster backup has no history of commands: --time and --before need the AOF of a node".to_owned());
    }
    let (settings, nodes) = (&options.settings, index::read_partial(backup)?);
    settings.check_cluster(nodes.len(), options.node.is_some())?;
    let chosen: Vec<(usize, PathBuf)> = match options.node {
        Some(number) if (1..=nodes.len()).contains(&number) => vec![(number, out.to_owned())],
        Some(number) => {
            return Err(format!(
                "There is no node {number}: the backup has nodes 1 to {}",
                nodes.len()
            ));
        }
        None => (1..=index::read(backup)?.len())
            .map(|number| (number, out.join(format!("node-{number}"))))
            .collect(),
    };
    let unassigned = index::unassigned_slots(nodes.iter().map(|node| &node.slots));
    options.partial.accept(unassigned.as_slice())?;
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
    let mut prepared = Vec::new();
    for (number, directory) in chosen {
        let (node, source) = (&nodes[number - 1], index::snapshot_of(backup, number));
        let snapshot_name = settings.snapshot_name(&directory, &source)?;
        let (snapshot, nodes_path) = (
            directory.join(&snapshot_name),
            settings.nodes_file(&directory)?,
        );
        if snapshot == nodes_path {
            return Err("dbfilename and cluster-config-file must differ".to_owned());
        }
        let targets = [&*snapshot, &*nodes_path];
        let destination = Destination::claim(
            &directory,
            &targets,
            settings.config(),
            &source,
            options.force,
        )?;
        let mut files = [
            destination.create(&snapshot)?,
            destination.create(&nodes_path)?,
        ];
        let summary = copy(&source, &mut files[0])?;
        node.confirm(&source, &summary)?;
        settings.check_databases(summary.databases as usize)?;
        let slots = index::format_slots(&node.slots);
        files[1].write(nodes_file(number, nodes.len(), &slots)?.as_bytes())?;
        files[1].finish()?;
        let restored = Restored {
            directory,
            snapshot_name,
            keys: summary.keys,
            databases: summary.databases as usize,
            node: Some((nodes_path, slots)),
            moved: Vec::new(),
        };
        prepared.push((files, destination, restored)); // the files are dropped before their directory
    }
    let commit = |(files, destination, restored): ([OutputFile; 2], Destination, Restored)| {
        Ok(Restored {
            moved: destination.commit(&files)?,
            ..restored
        })
    };
    prepared.into_iter().map(commit).collect()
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
