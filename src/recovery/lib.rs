//! Brings a data set back from its files: loading at startup, replay of the AOF, point-in-time restores, and the backups of
//! `slotwise-dump`.
//!
//! The store has the formats of the files. This crate lies above the commands, because replaying a log runs them. It uses no event loop and
//! no connection of the engine. Start reading at [`recover`] in this file.
//!
//! The shards that are filled here are not served yet. Each file is read by a thread of its own, with the number of shards
//! under which it was written; then whole slots are moved to the present number of shards ([`Keyspace::redistribute`]). The
//! server gives these shards to its cores and continues writing as [`Recovered::manifest`] says.
//!
//! - `choice.rs`: chooses the files to load
//! - `own.rs`, `foreign.rs`: read Slotwise's sets of files, and those of Redis
//! - `feed.rs`: reads one file into one shard, where `executor.rs` runs its commands and `script.rs` its scripts
//! - `functions.rs`: restores function libraries
//! - `damage.rs`: detects what a power loss leaves in a log
//! - `defects.rs`: finds out whether the input of `slotwise-dump` is complete
//! - `examiner.rs`: checks whether commands could be replayed
//! - `inspect.rs`: what `slotwise-dump` reports about files; `export.rs` is what it writes for Redis
//! - `check.rs`: checks files without a server, and repairs what can be repaired (`slotwise-dump check`)
//! - `judge.rs`: decides how much of each log is valid
//! - `shortened.rs`: detects a log that has lost whole appends after a clean stop
//! - `rebuild.rs`: rebuilds a lost manifest
//! - `pace.rs`: keeps the threads that replay the logs in step
//! - `rendezvous.rs`: lets these threads meet for a command that needs several shards
//! - `source.rs`: finds and loads the data set at a path given to `slotwise-dump`
//! - `history/`: lists logged commands, and loads the data set as it was at an earlier point
//! - `skipped.rs`: reports the files that startup does not load
//! - `tool.rs`: the settings for loads by `slotwise-dump`
//! - `markers.rs`: remembers across restarts that an AOF may lack writes
//! - `checkpoints.rs`: estimates the position of an AOF of version 0.4
//! - `watermark.rs`: detects that the AOF of a lossless node has become shorter or been replaced
//! - `backup/`: backups of running servers over the network, and restores into a data directory

pub mod backup;
pub mod check;
pub mod checkpoints;
pub mod choice;
mod damage;
mod defects;
mod examiner;
pub mod executor;
pub mod export;
mod feed;
mod foreign;
pub mod functions;
pub mod history;
pub mod inspect;
mod judge;
pub mod markers;
mod own;
mod pace;
mod rebuild;
mod rendezvous;
mod script;
mod shortened;
mod skipped;
mod source;
pub mod tool;
pub mod watermark;

#[cfg(test)]
mod journal_tests;
#[cfg(test)]
mod power_tests;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use slotwise_foundation::base::affinity::Helper;
use slotwise_foundation::base::clock::unix_ms;
use slotwise_foundation::config::Config;
use slotwise_store::keyspace::Keyspace;
use slotwise_store::persistence::Status;
use slotwise_store::persistence::aof::manifest::Manifest;
use slotwise_store::persistence::aof::pending::PendingChanges;
use slotwise_store::persistence::position::Position;

use own::Files;

pub use choice::{Choice, choose};
pub use defects::Partial;
use functions::FunctionChange;
pub use skipped::Skipped;

/// How often progress is logged while files are read.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);

/// A recovered data set.
pub struct Recovered {
    /// Where writing continues: the manifest after invalid data was cut off, or the default one if there was none. Its boot id
    /// and durability are those of the previous run.
    pub manifest: Manifest,
    /// The keyspaces of the present shards, in order. Expired keys have not been removed.
    pub keyspaces: Vec<Keyspace>,
    /// Changes to the function libraries, to be applied in order ([`functions::apply`]).
    pub functions: Vec<FunctionChange>,
    /// No file in the manifest contains the data: a base must be on disk before anything is acknowledged. `manifest.taken` then
    /// says what the data came from.
    pub needs_base: bool,
    /// Number of keys.
    pub keys: u64,
    /// Number of logged commands that failed on replay.
    pub failed_commands: u64,
    /// A file that was not loaded to its end, with the offset up to which it was: a Redis AOF that ends within a command or
    /// transaction, or a snapshot in which `slotwise-dump` has found further data.
    pub truncated: Option<(PathBuf, u64)>,
    /// The changes to the logs for which the disk had no space.
    pub pending: PendingChanges,
    /// How new the data is.
    pub position: Position,
}

/// Why a data set cannot be recovered.
#[derive(Debug)]
pub(crate) enum Halt {
    /// The server stops.
    Stopped,
    /// A log contains something that is no command.
    Malformed {
        path: PathBuf,
        offset: u64,
        reason: String,
    },
    /// Any other error, for the person who started the server.
    Fatal(String),
}

impl Halt {
    /// The message when the start ends. With `own` the file is one of ours.
    fn text(self, own: bool) -> String {
        match self {
            Halt::Stopped => String::new(),
            Halt::Fatal(text) => text,
            Halt::Malformed {
                path,
                offset,
                reason,
            } => {
                let advice = if own {
                    let directory = path.parent().unwrap_or(Path::new("."));
                    format!(
                        "Run 'slotwise-dump check {}' to see what can be recovered, and add --fix to repair the files.",
                        directory.display()
                    )
                } else {
                    "Make a backup of it, then use 'slotwise-dump check --fix' or redis-check-aof --fix on it.".to_owned()
                };
                format!(
                    "Bad file format reading the append only file {}: at offset {offset}: {reason}. {advice}",
                    path.display()
                )
            }
        }
    }
}

/// Reads the chosen files, for `shards` shards. Returns `None` if the server is told to stop during that (`status.stopping`).
/// The text of an error is for the person who started the server. Invalid data is cut off from our own files, and the rest is
/// synced; other files are not changed.
pub fn recover(
    choice: Choice,
    config: &Arc<Config>,
    shards: usize,
    status: &Status,
) -> Result<Option<Recovered>, String> {
    let started = Instant::now();
    status.keys_loaded.store(0, Relaxed);
    status.keys_expired.store(0, Relaxed);
    status.load_begins(unix_ms(), choice.bytes());
    let is_own = matches!(choice, Choice::Own { .. });
    let outcome = match choice {
        Choice::Nothing => Ok(Recovered {
            manifest: Manifest::default(),
            keyspaces: empty(config, shards),
            functions: Vec::new(),
            needs_base: false,
            keys: 0,
            failed_commands: 0,
            truncated: None,
            pending: PendingChanges::default(),
            position: Position::default(),
        }),
        Choice::Own {
            directory,
            manifest,
        } => {
            let load =
                |manifest| own::recover(&directory, manifest, config, shards, status, Files::Cut);
            load(manifest.clone()).or_else(|halt| {
                load(check::drop_corrupt_tail(
                    halt, &directory, manifest, config, status,
                )?)
            })
        }
        Choice::Foreign(files) => foreign::recover(&files, config, shards, status),
    };
    match outcome {
        Ok(mut recovered) => {
            recovered.keys = recovered.keyspaces.iter().map(keys_of).sum();
            status.keys_loaded.store(recovered.keys, Relaxed);
            log::info!(
                "DB loaded from append only file: {:.3} seconds, {} keys",
                started.elapsed().as_secs_f64(),
                recovered.keys
            );
            Ok(Some(recovered))
        }
        Err(Halt::Stopped) => Ok(None),
        Err(halt) => Err(halt.text(is_own)),
    }
}

/// Reads one of our sets again while the server runs, and no shard writes to it (DEBUG LOADAOF). The files are not changed.
pub fn read_again(
    directory: &Path,
    manifest: Manifest,
    config: &Arc<Config>,
    shards: usize,
    status: &Status,
) -> Result<Recovered, String> {
    own::recover(directory, manifest, config, shards, status, Files::Leave)
        .map_err(|halt| halt.text(true))
}

fn keys_of(keyspace: &Keyspace) -> u64 {
    (0..keyspace.databases())
        .map(|db| keyspace.db(db).keys() as u64)
        .sum()
}

/// Empty keyspaces of `shards` shards.
fn empty(config: &Config, shards: usize) -> Vec<Keyspace> {
    (0..shards)
        .map(|index| Keyspace::new(index, shards, config.databases as usize))
        .collect()
}

/// Processes each of `items` on a thread of its own, and logs the progress of reading that `status` has. Returns the first
/// error in the order of the items. [`Halt::Stopped`] comes last, because another error can cause it.
fn in_parallel<T: Send, R: Send>(
    items: Vec<T>,
    status: &Status,
    work: impl Fn(T) -> Result<R, Halt> + Sync,
) -> Result<Vec<R>, Halt> {
    std::thread::scope(|scope| {
        let (work, started, count) = (&work, Instant::now(), items.len());
        let threads: Vec<_> = items
            .into_iter()
            .enumerate()
            .map(|(index, item)| {
                Helper::named(format!("loading-{index}"))
                    .near_shard(index, count)
                    .spawn_scoped(scope, move || work(item))
                    .map_err(|error| Halt::Fatal(format!("Can't start a thread: {error}")))
            })
            .collect();
        let mut said = Instant::now();
        let is_over = |threads: &[Result<std::thread::ScopedJoinHandle<'_, _>, Halt>]| {
            threads
                .iter()
                .all(|thread| thread.as_ref().map_or(true, |thread| thread.is_finished()))
        };
        let mut nap = Duration::from_micros(50);
        while !is_over(&threads) {
            std::thread::sleep(nap);
            nap = (nap * 2).min(Duration::from_millis(20));
            if said.elapsed() >= PROGRESS_EVERY {
                said = Instant::now();
                log_progress(status, started);
            }
        }
        let (mut results, mut is_stopped) = (Vec::new(), false);
        for thread in threads {
            let failed = |_| Halt::Fatal("A loader thread failed".to_owned());
            match thread?.join().map_err(failed)? {
                Err(Halt::Stopped) => is_stopped = true,
                result => results.push(result?),
            }
        }
        match is_stopped {
            true => Err(Halt::Stopped),
            false => Ok(results),
        }
    })
}

/// Logs how much has been read and how long the rest will take at that pace.
fn log_progress(status: &Status, started: Instant) {
    let (total, done) = (
        status.load_total.load(Relaxed),
        status.load_done.load(Relaxed),
    );
    let share = done as f64 / total.max(1) as f64;
    let spent = started.elapsed().as_secs_f64();
    log::info!(
        "Loading: {:.0}% of {total} bytes, about {:.0} seconds left",
        (share * 100.0).min(100.0),
        if share > 0.0 {
            (spent / share - spent).max(0.0)
        } else {
            0.0
        }
    );
}

#[cfg(test)]
slotwise_foundation::prepare_unit_tests!(slotwise_dispatch::table::declare(&[
    slotwise_commands::COMMANDS,
    slotwise_types::COMMANDS
]));
