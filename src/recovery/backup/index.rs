//! The file that lists the nodes of a cluster backup (docs/internals/formats.md). It is written last, so it marks a complete backup.

use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use slotwise_foundation::base::slot::SLOTS;
use slotwise_foundation::config::Config;
use slotwise_store::persistence::compression::Compression;
use slotwise_store::persistence::file::{Disk, RealDisk};

use super::verifier::Summary;

/// The name of the file.
pub(super) const NAME: &str = "cluster.json";
/// The version of its format.
const VERSION: u64 = 1;

/// Ranges of hash slots.
pub(super) type Slots = Vec<RangeInclusive<u16>>;

/// A primary in a backup.
pub(super) struct Node {
    /// Its address at the time, for the operator.
    pub address: String,
    pub slots: Slots,
    pub keys: u64,
    /// The checksum of its snapshot.
    pub checksum: u64,
}

impl Node {
    /// Fails unless `summary`, of the file `snapshot`, is that of this node's snapshot.
    pub fn confirm(&self, snapshot: &Path, summary: &Summary) -> Result<(), String> {
        match summary.checksum == self.checksum {
            true => Ok(()),
            false => Err(format!(
                "'{}' does not belong to this backup: its checksum differs from the one in {NAME}",
                snapshot.display()
            )),
        }
    }
}

/// The defect of a backup whose nodes, with these slots, are not a whole cluster.
pub(super) fn unassigned_slots<'a>(slots: impl Iterator<Item = &'a Slots>) -> Option<String> {
    let assigned: usize = slots.flatten().map(ExactSizeIterator::len).sum();
    (assigned < SLOTS)
        .then(|| format!("Only {assigned} of {SLOTS} hash slots are assigned to a node."))
}

/// Whether a directory is a cluster backup, complete or not.
pub fn is_cluster_backup(directory: &Path) -> bool {
    let (has_index, has_snapshot) = (
        directory.join(NAME).exists(),
        snapshots_in(directory).next().is_some(),
    );
    // A server's `dbfilename` may be node-1.rdb too, and its directory may hold an unrelated cluster.json.
    let is_data_directory = || {
        let defaults = Config::default();
        let names = [
            &defaults.dbfilename,
            &defaults.appenddirname,
            &defaults.appendfilename,
            &defaults.cluster_config_file,
        ];
        names.iter().any(|name| directory.join(name).exists())
    };
    (has_index && has_snapshot) || ((has_index || has_snapshot) && !is_data_directory())
}

/// Fails if `path` is a cluster backup that lacks a file, so that the rest does not pass for the whole data set.
pub fn refuse_incomplete(path: &Path) -> Result<(), String> {
    is_cluster_backup(path)
        .then(|| read(path))
        .transpose()
        .map(drop)
}

/// The files `node-N.rdb` in a directory, compressed or not, each with its number.
fn snapshots_in(directory: &Path) -> impl Iterator<Item = (usize, PathBuf)> {
    let numbered = |file: PathBuf| {
        let name = file.file_name()?.to_str()?;
        let (number, suffix) = name.strip_prefix("node-")?.split_once(".rdb")?;
        let number = number.parse().ok()?;
        let is_snapshot = Compression::ALL.map(Compression::suffix).contains(&suffix);
        (is_snapshot && file.is_file()).then_some((number, file))
    };
    RealDisk
        .list(directory)
        .into_iter()
        .flatten()
        .filter_map(numbered)
}

/// The snapshot of the node with this number, counted from 1.
pub(super) fn snapshot_of(backup: &Path, number: usize) -> PathBuf {
    let paths = Compression::ALL.map(|format| snapshot_path(backup, number, format));
    paths
        .iter()
        .find(|path| path.exists())
        .unwrap_or(&paths[0])
        .clone()
}

/// The path of that snapshot in a given format.
pub(super) fn snapshot_path(backup: &Path, number: usize, format: Compression) -> PathBuf {
    backup.join(format!("node-{number}.rdb{}", format.suffix()))
}

/// Slots as in CLUSTER NODES: `0-99 105`.
pub(super) fn format_slots(slots: &Slots) -> String {
    let text = |range: &RangeInclusive<u16>| match range.start() == range.end() {
        true => range.start().to_string(),
        false => format!("{}-{}", range.start(), range.end()),
    };
    slots.iter().map(text).collect::<Vec<_>>().join(" ")
}

/// The reverse of [`format_slots`].
pub(super) fn parse_slots<'a>(ranges: impl Iterator<Item = &'a str>) -> Option<Slots> {
    let parse = |text: &str| {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let (first, last): (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
        (first <= last && usize::from(last) < SLOTS).then_some(first..=last)
    };
    ranges.map(parse).collect()
}

pub(super) fn to_text(nodes: &[Node]) -> String {
    let entry = |node: &Node| {
        json!({
            "address": node.address,
            "slots": format_slots(&node.slots),
            "keys": node.keys,
            "crc64": format!("{:016x}", node.checksum),
        })
    };
    let nodes: Vec<Value> = nodes.iter().map(entry).collect();
    format!(
        "{:#}\n",
        json!({ "slotwise-cluster-backup": VERSION, "nodes": nodes })
    )
}

/// Reads the index of the backup in this directory. Fails unless the directory has exactly the snapshots that it lists.
pub(super) fn read(backup: &Path) -> Result<Vec<Node>, String> {
    let nodes = read_partial(backup)?;
    let listed = 1..=nodes.len();
    let mut snapshots = listed.clone().map(|number| snapshot_of(backup, number));
    if let Some(missing) = snapshots.find(|file| !file.is_file()) {
        return Err(incomplete(&missing));
    }
    match snapshots_in(backup).find(|(number, _)| !listed.contains(number)) {
        Some((_, file)) => Err(format!(
            "'{}' does not belong to this backup: {NAME} does not list it",
            file.display()
        )),
        None => Ok(nodes),
    }
}

fn incomplete(missing: &Path) -> String {
    format!(
        "The cluster backup is incomplete: '{}' is missing. To read one of its snapshots by itself, give the path of that file.",
        missing.display()
    )
}

/// Reads only the index. A machine that restores one node needs no other snapshot.
pub(super) fn read_partial(backup: &Path) -> Result<Vec<Node>, String> {
    let path = backup.join(NAME);
    if !path.exists() {
        return Err(incomplete(&path));
    }
    let invalid = |why: String| format!("Can't read '{}': {why}", path.display());
    let text = fs::read(&path).map_err(|error| invalid(error.to_string()))?;
    let index: Value = serde_json::from_slice(&text).map_err(|error| invalid(error.to_string()))?;
    if index["slotwise-cluster-backup"] != VERSION {
        return Err(invalid(
            "not a cluster backup, or an unsupported version".to_owned(),
        ));
    }
    let node = |entry: &Value| {
        Some(Node {
            address: entry["address"].as_str()?.to_owned(),
            slots: parse_slots(entry["slots"].as_str()?.split_whitespace())?,
            keys: entry["keys"].as_u64()?,
            checksum: u64::from_str_radix(entry["crc64"].as_str()?, 16).ok()?,
        })
    };
    let entries = index["nodes"].as_array().filter(|nodes| !nodes.is_empty());
    entries
        .and_then(|entries| entries.iter().map(node).collect())
        .ok_or_else(|| invalid("the list of nodes is invalid".to_owned()))
}
