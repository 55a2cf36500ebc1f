//! Backs up every primary of a cluster, concurrently.
//!
//! Each node takes its snapshot at its own time, so a key that migrates meanwhile could be missing from all of them. The backup
//! therefore fails if a slot is migrating, or if the owners of the slots differ afterwards.

use std::fs;
use std::path::{Path, PathBuf};

use crate::Partial;
use slotwise_foundation::base::affinity::Helper;
use slotwise_foundation::base::data_file;
use slotwise_foundation::base::sort::ColdSort;
use slotwise_store::persistence::compression::Compression;
use slotwise_store::persistence::output_file::OutputFile;
use slotwise_store::persistence::streams::is_stream;

use super::connection::{Access, Address, Connection};
use super::index::{self, Slots};
use super::progress::Progress;
use super::transfer;
use super::verifier::Summary;

/// A line of CLUSTER NODES.
struct Line {
    address: Address,
    is_myself: bool,
    is_primary: bool,
    is_migrating: bool,
    config_epoch: u64,
    slots: Slots,
}

/// A primary, as it describes itself.
#[derive(PartialEq, Eq)]
struct Primary {
    address: Address,
    config_epoch: u64,
    slots: Slots,
}

/// Writes a snapshot of each primary of the cluster that `seed` belongs to into the directory `out`, which must be new or empty.
pub fn back_up_cluster(
    seed: &Address,
    access: &Access,
    out: &Path,
    compression: Compression,
    partial: Partial,
    progress: &Progress,
) -> Result<Vec<(PathBuf, Summary)>, String> {
    if is_stream(out) {
        return Err(format!(
            "A cluster backup is a directory, so it cannot be written to '{}'.",
            out.display()
        ));
    }
    let existed = out.exists();
    if existed && !fs::read_dir(out).is_ok_and(|mut entries| entries.next().is_none()) {
        return Err(format!(
            "'{}' already exists: a cluster backup needs a new or empty directory",
            out.display()
        ));
    }
    let primaries = survey(seed, access)?;
    partial.accept(
        index::unassigned_slots(primaries.iter().map(|primary| &primary.slots)).as_slice(),
    )?;
    data_file::create_directories(out)
        .map_err(|error| format!("Can't create '{}': {error}", out.display()))?;
    let outcome = write(seed, access, &primaries, out, compression, progress);
    if outcome.is_err() && !existed {
        let _ = fs::remove_dir(out); // only if it is empty
    }
    outcome
}

fn write(
    seed: &Address,
    access: &Access,
    primaries: &[Primary],
    out: &Path,
    compression: Compression,
    progress: &Progress,
) -> Result<Vec<(PathBuf, Summary)>, String> {
    let paths = (1..=primaries.len()).map(|number| index::snapshot_path(out, number, compression));
    let files = paths
        .clone()
        .map(|path| OutputFile::create(&path, false).map(|file| file.compressed(compression)));
    let mut files = files.collect::<Result<Vec<_>, _>>()?;
    let summaries = std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for (primary, staged) in primaries.iter().zip(&mut files) {
            let thread = Helper::named("backup").spawn_scoped(scope, move || {
                let mut connection = Connection::open(&primary.address, access)?;
                let info = connection.call(&[b"INFO"])?;
                transfer::receive(connection, &info, staged, progress)
            });
            threads.push(thread.map_err(|error| format!("Can't start a thread: {error}"))?);
        }
        let joined = threads.into_iter().map(|thread| thread.join());
        joined
            .map(|outcome| outcome.map_err(|_| "A transfer thread failed".to_owned())?)
            .collect::<Result<Vec<Summary>, String>>()
    })?;
    if survey(seed, access)? != primaries {
        return Err("Hash slots changed their owner during the backup, so it could miss keys. Try again when the resharding or failover is complete.".to_owned());
    }
    let describe = |(primary, summary): (&Primary, &Summary)| index::Node {
        address: primary.address.to_string(),
        slots: primary.slots.clone(),
        keys: summary.keys,
        checksum: summary.checksum,
    };
    let nodes: Vec<index::Node> = primaries.iter().zip(&summaries).map(describe).collect();
    let mut index = OutputFile::create(&out.join(index::NAME), false)?;
    index.write(index::to_text(&nodes).as_bytes())?;
    index.finish()?;
    files
        .iter()
        .chain([&index])
        .try_for_each(OutputFile::publish)?;
    Ok(paths.zip(summaries).collect())
}

/// The primaries that own slots, ordered by slot. Each is asked itself, since only it reports its migrations.
fn survey(seed: &Address, access: &Access) -> Result<Vec<Primary>, String> {
    let mut primaries = Vec::new();
    for line in nodes_of(seed, access)? {
        // A primary without slots may be importing one, but then the slot's owner reports the migration.
        if !line.is_primary || line.slots.is_empty() {
            continue;
        }
        let address = line.address;
        let own = nodes_of(&address, access)?
            .into_iter()
            .find(|it| it.is_myself);
        if own.as_ref().is_some_and(|own| own.is_migrating) {
            return Err(format!(
                "{address} is migrating hash slots, so a backup could miss keys. Try again when the resharding is complete; \
                 'redis-cli --cluster fix' completes an interrupted one."
            ));
        }
        let Some(own) = own.filter(|own| own.is_primary && own.slots == line.slots) else {
            return Err(format!(
                "{seed} and {address} disagree about the owners of hash slots. Try again when the resharding or failover is complete."
            ));
        };
        primaries.push(Primary {
            address,
            config_epoch: own.config_epoch,
            slots: own.slots,
        });
    }
    if primaries.is_empty() {
        return Err(format!(
            "{seed} knows no primary with hash slots, so there is nothing to back up."
        ));
    }
    primaries.cold_sort_by_key(|primary| *primary.slots[0].start());
    Ok(primaries)
}

fn nodes_of(address: &Address, access: &Access) -> Result<Vec<Line>, String> {
    let mut connection = Connection::open(address, access)?;
    let text = connection.call(&[b"CLUSTER", b"NODES"])?;
    let parse =
        |line| parse_line(line, address).ok_or_else(|| connection.unexpected(str::as_bytes(line)));
    text.lines().map(parse).collect()
}

/// Parses `id ip:port@bus[,hostname] flags primary ping pong epoch link slots...` from the node at `asked`.
fn parse_line(line: &str, asked: &Address) -> Option<Line> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [_, endpoint, flags, _, _, _, config_epoch, _, slots @ ..] = &fields[..] else {
        return None;
    };
    let has_flag = |flag| flags.split(',').any(|one| one == flag);
    let (host, port) = endpoint.split(['@', ',']).next()?.rsplit_once(':')?;
    let is_migration = |slot: &&str| slot.starts_with('[');
    Some(Line {
        address: match has_flag("myself") {
            true => asked.clone(), // a node may not know its own address
            false => Address::Tcp(host.to_owned(), port.parse().ok()?),
        },
        is_myself: has_flag("myself"),
        is_primary: has_flag("master"),
        is_migrating: slots.iter().any(is_migration),
        config_epoch: config_epoch.parse().ok()?,
        slots: index::parse_slots(slots.iter().copied().filter(|slot| !is_migration(slot)))?,
    })
}
