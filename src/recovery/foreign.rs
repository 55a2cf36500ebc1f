//! Reads files of Redis into one shard that holds all keys: a base and its incremental files, a single log, or a snapshot.
//!
//! The files are never changed: of a log with an incomplete end the complete part is read, and the set that we write from then
//! on contains it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use slotwise_foundation::base::clock::unix_ms;
use slotwise_foundation::config::Config;
use slotwise_store::keyspace::Keyspace;
use slotwise_store::persistence::Status;
use slotwise_store::persistence::aof::manifest::Manifest;
use slotwise_store::persistence::aof::offsets::position_after;

use super::choice::Foreign;
use super::executor::Executor;
use super::feed::Feed;
use super::{FunctionChange, Halt, Recovered, in_parallel};

pub(super) fn recover(
    foreign: &Foreign,
    config: &Arc<Config>,
    shards: usize,
    status: &Status,
) -> Result<Recovered, Halt> {
    let mut read = in_parallel(vec![foreign], status, |foreign| {
        read_files(foreign, config, status)
    })?;
    let mut recovered = read.pop().expect("one piece of work was given");
    recovered.keyspaces = Keyspace::redistribute(recovered.keyspaces, shards);
    Ok(recovered)
}

/// Drops repeated libraries, since each file of a snapshot contains all of them.
fn drop_repeated(functions: &mut Vec<FunctionChange>) {
    let mut sources: Vec<Vec<u8>> = Vec::new();
    functions.retain(|change| match change {
        FunctionChange::Source(source) if sources.contains(source) => false,
        FunctionChange::Source(source) => {
            sources.push(source.clone());
            true
        }
        FunctionChange::Command(_) => true,
    });
}

fn read_files(foreign: &Foreign, config: &Arc<Config>, status: &Status) -> Result<Recovered, Halt> {
    let keyspace = Keyspace::new(0, 1, config.databases as usize);
    let now = unix_ms();
    let mut feed = Feed::new(Executor::new(keyspace, config, now), config, status);
    let mut truncated_at = None;
    let last = foreign.files.len().saturating_sub(1);
    for (at, path) in foreign.files.iter().enumerate() {
        if foreign.is_snapshot {
            match foreign.is_for_tool {
                true => {
                    if let Some(end) = feed.backup(path)? {
                        truncated_at = Some((path.clone(), end));
                    }
                }
                false => feed.snapshot(path, Some(now))?,
            }
            continue;
        }
        let began = Instant::now();
        let tail_bytes = |offset| {
            path.metadata()
                .map_or(u64::MAX, |it| it.len().saturating_sub(offset))
        };
        let end = match feed.log(path, u64::MAX) {
            Err(Halt::Malformed { offset, .. })
                if at == last && tail_bytes(offset) < config.aof_load_corrupt_tail_max_size =>
            {
                log_corrupt_tail(path, tail_bytes(offset));
                truncated_at = Some((path.clone(), offset));
                break;
            }
            end => end?,
        };
        if !end.is_whole {
            truncated(path, end.offset, at == last, config)?;
            truncated_at = Some((path.clone(), end.offset));
        }
        log::info!(
            "DB loaded from {} file {}: {:.3} seconds",
            if at == 0 && foreign.has_base {
                "base"
            } else {
                "incr"
            },
            name_of(path),
            began.elapsed().as_secs_f64()
        );
    }
    let failed_commands = feed.executor.errors;
    let (keyspace, mut functions) = feed.executor.into_keyspace();
    drop_repeated(&mut functions);
    Ok(Recovered {
        pending: Default::default(),
        position: position_after(Default::default(), &[feed.offsets]),
        manifest: Manifest {
            taken: foreign.taken.clone(),
            ..Manifest::default()
        },
        keyspaces: vec![keyspace],
        functions,
        needs_base: true,
        keys: 0,
        failed_commands,
        truncated: truncated_at,
    })
}

/// Handles a log with an incomplete end: only the last one may have one, and only if the configuration allows it. The messages
/// are Redis's.
pub(super) fn truncated(
    path: &Path,
    offset: u64,
    is_last: bool,
    config: &Config,
) -> Result<(), Halt> {
    let name = name_of(path);
    if !config.aof_load_truncated {
        return Err(Halt::Fatal(format!(
            "Unexpected end of file reading the append only file {name}: the complete part ends at offset {offset}. \
             Back it up and truncate it there (slotwise-dump check --fix does both), \
             or set aof-load-truncated to yes and restart."
        )));
    }
    if !is_last {
        return Err(Halt::Fatal(format!(
            "Fatal error: the truncated file is not the last file: {name} is truncated at offset {offset}"
        )));
    }
    log::warn!("!!! Warning: short read while loading the AOF file {name}!!!");
    log::warn!(
        "AOF {name} loaded anyway because aof-load-truncated is enabled: up to offset {offset}"
    );
    Ok(())
}

pub(super) fn log_corrupt_tail(path: &Path, dropped_bytes: u64) {
    log::warn!("!!! Warning: corrupt AOF file tail!!!");
    log::warn!(
        "AOF {} loaded anyway because aof-load-corrupt-tail-max-size is enabled: {dropped_bytes} bytes are not loaded",
        name_of(path)
    );
}

fn name_of(path: &Path) -> String {
    let name = path.file_name().map(PathBuf::from).unwrap_or_default();
    name.display().to_string()
}
