//! The append-only files at start: opened once the data are in, before anybody is served.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use slotwise_foundation::base::affinity::Helper;
use slotwise_foundation::base::sys::{error_text, is_disk_full};
use slotwise_foundation::config::Config;
use slotwise_recovery::check::repair_marker;
use slotwise_recovery::choice::Places;
use slotwise_recovery::{Choice, Recovered, Skipped, checkpoints, export, markers};
use slotwise_shard::ServerState;
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::transaction::SharedLinks;
use slotwise_store::persistence::Status;
use slotwise_store::persistence::aof::dropped::set_aside_unlisted;
use slotwise_store::persistence::aof::health::{Event, Loss};
use slotwise_store::persistence::aof::hold::Held;
use slotwise_store::persistence::aof::journal::{CloseReason, Committer};
use slotwise_store::persistence::aof::log::Log;
use slotwise_store::persistence::aof::manifest::{Durability, FileKind, Manifest};
use slotwise_store::persistence::aof::retention::Limits;
use slotwise_store::persistence::aof::rewrite::{NUMBERS_OF_A_RUN, durability};
use slotwise_store::persistence::aof::set::{Set, boot_id, latest, settle_name};
use slotwise_store::persistence::file::{Disk, RealDisk};
use slotwise_store::persistence::loading::StartupData;
use slotwise_store::persistence::position::Position;
use slotwise_store::tier::unreadable;

use super::recover;

/// Where the data set comes from, and the hold on the append-only files, as long as they are read and written.
pub(super) struct Chosen {
    choice: Choice,
    held: Option<Held>,
}

impl Chosen {
    /// Whether there is nothing to read.
    pub fn is_nothing(&self) -> bool {
        self.choice.is_nothing()
    }
}

/// Holds the append-only files, then finds out which hold the data set: another server that ends may still be changing
/// them. The text of an error is for whoever started the server.
pub(super) fn choose(config: &Config) -> Result<Chosen, String> {
    let directory = config.dir.join(&config.appenddirname);
    let mut held = None;
    if directory.is_dir() {
        held = RealDisk
            .hold(&directory, &config.appendfilename)
            .map_err(|error| cannot_open(&directory, &error))?;
        settle_name(&directory).map_err(|error| cannot_open(&directory, &error))?;
    }
    Ok(Chosen {
        choice: slotwise_recovery::choose(config)?,
        held,
    })
}

fn cannot_open(directory: &Path, error: &io::Error) -> String {
    let advice = match error.kind() {
        io::ErrorKind::ResourceBusy => {
            "To share a directory, give each server its own 'appendfilename' and 'dbfilename'"
        }
        _ => "Check the directory's permissions and free disk space, or start with 'appendonly no'",
    };
    format!(
        "Can't open the append-only files in '{}': {error}. {advice}.",
        directory.display()
    )
}

/// Whether the chosen files have all that the previous run acknowledged.
fn has_all_writes(choice: &Choice) -> bool {
    match choice {
        Choice::Nothing => false,
        Choice::Own { manifest, .. } => {
            // A clean shutdown syncs the files and removes the boot ID.
            manifest.durability == Durability::Always
                || manifest.boot.is_empty()
                || manifest.boot == boot_id()
        }
        Choice::Foreign(files) => !files.is_snapshot,
    }
}

/// Brings back the data set that was chosen, opens the files that it goes on in, and hands both to the cores. The text
/// of an error is for whoever started the server.
pub(super) fn start(
    Chosen { choice, held }: Chosen,
    config: &Arc<Config>,
    links: &SharedLinks,
    server: &ServerState,
) -> Result<(), String> {
    let shards = links.shards();
    let directory = config.dir.join(&config.appenddirname);
    let failed = |error: io::Error| cannot_open(&directory, &error);
    let prefix = &config.appendfilename;
    let (choice, others) = match choice {
        Choice::Own {
            directory,
            manifest,
        } => {
            let (manifest, others) =
                latest(&RealDisk, &directory, prefix, manifest).map_err(failed)?;
            let choice = Choice::Own {
                directory,
                manifest,
            };
            (choice, others)
        }
        other => (other, Vec::new()),
    };
    let skipped = Skipped::with_aof(config, &choice);
    skipped.preserve();
    let may_lose_writes = matches!(&choice, Choice::Own { manifest, .. } if manifest.boot != boot_id() && !manifest.has_journal);
    let manifest_path = Places::of(config).manifest();
    let mut is_complete = has_all_writes(&choice) && !markers::is_incomplete(&manifest_path);
    if config.has_bus() && !(is_complete || choice.is_nothing()) {
        markers::mark_incomplete(&manifest_path);
    }
    let is_own = matches!(choice, Choice::Own { .. });
    let Some(recovered) = recover::bring_back(choice, config, shards, server)? else {
        return Ok(()); // told to stop meanwhile
    };
    let was_repaired = repair_marker(&manifest_path).exists();
    let had_lost_appends = server.persistence.log.had_lost_appends.load(Relaxed);
    let was_truncated = server.persistence.log.was_truncated.load(Relaxed);
    if was_repaired || had_lost_appends || may_lose_writes && was_truncated {
        skipped.preserve_superseded();
    }
    let (mut position, tracker) = (recovered.position, &server.persistence.position);
    if config.has_bus() {
        // A crash of the process leaves whole appends, so something else has shortened the log.
        if is_complete && (had_lost_appends || server.persistence.log.was_torn.load(Relaxed)) {
            is_complete = false;
            markers::mark_incomplete(&manifest_path);
        }
        match is_own && position == Position::default() {
            true => position = checkpoints::estimate(config, is_complete && !was_repaired),
            false => checkpoints::remove(config),
        }
        tracker.set(position, 0);
    } else {
        markers::remove(&manifest_path);
    }
    let data = match was_repaired {
        true => StartupData::Repaired,
        false => StartupData::of(position, recovered.keys, is_complete),
    };
    server.persistence.set_startup_data(data, recovered.keys);
    let was_torn = server.persistence.log.was_torn.load(Relaxed);
    let is_intact = is_complete && !(was_repaired || had_lost_appends || was_torn);
    (server.persistence.started_from_complete_aof).store(is_intact, Relaxed);
    let Recovered {
        manifest,
        mut keyspaces,
        needs_base,
        pending,
        ..
    } = recovered;
    let status = &server.persistence.log;
    let first = manifest.next_number.max(1);
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    set_aside_unlisted(&directory, prefix, &manifest).map_err(failed)?;
    let mut set = Set::new(disk.clone(), directory.clone(), prefix, manifest);
    set.keep(held);
    set.lies_in(others);
    set.apply_later(pending);
    set.resume_cleanup(Limits::of(config).is_some());
    set.set_run(&boot_id(), durability(config), first + NUMBERS_OF_A_RUN);
    status.numbers_from(first);
    let mut write_first = |set: &mut Set| {
        let mut rewrite = set.begin_anew(shards)?;
        let bases = &rewrite.bases;
        let written = recover::write_bases(&*disk, bases, &mut keyspaces, config, server);
        written.inspect_err(|_| set.abandon(&rewrite))?;
        let files = std::mem::take(&mut rewrite.logs);
        set.finish(rewrite)?;
        Ok(files)
    };
    let made = match needs_base {
        true => write_first(&mut set),
        false => set.begin(shards),
    };
    // Reading needs no room, and what needs some is refused until there is (MISCONF).
    let is_full = made.as_ref().err().is_some_and(is_disk_full);
    let files = match made {
        Ok(files) => files,
        Err(error) if is_full => {
            log::warn!(
                "No disk space for append-only files in '{}' ({error}): reads are served, and writes are refused until space is freed",
                directory.display()
            );
            match needs_base {
                true => Vec::new(), // the server goes on trying, as after a rewrite that has failed
                false => set.begin_late(shards),
            }
        }
        Err(error) => return Err(failed(error)),
    };
    let is_complete = !files.is_empty();
    let before = bytes_of(&directory, set.manifest(), |_| true);
    // What has come since a base was written is growth, whenever that was.
    let bases = bytes_of(&directory, set.manifest(), |kind| kind == FileKind::Base);
    status.base_bytes.store(bases, Relaxed);
    status.earlier_bytes.store(before, Relaxed);
    status
        .added_generations
        .store(set.manifest().generations.len().saturating_sub(1), Relaxed);
    let is_late = set.is_late();
    if is_full {
        status.health.report(match is_complete {
            true => Event::StartedWithoutFiles,
            false => Event::StartedWithoutBase,
        });
    }
    let mut locked = status.lock_set();
    // CONFIG SET may have changed `appendfsync` during the load. A later change finds the AOF on, and records itself.
    let mut logs: Vec<Log> = files
        .into_iter()
        .map(|it| Log::new(it, 0).dated(shards).numbered(&status.order))
        .collect();
    if config.has_bus() {
        let start = tracker.begin_files();
        for log in &mut logs {
            log.record_offsets(tracker, start);
        }
    }
    if status.always.load(Relaxed) && !is_full {
        Committer::start(&server.persistence).map_err(|error| {
            format!("Can't start the thread for 'appendfsync always': {error}. Raise 'ulimit -u' or TasksMax.")
        })?;
        status.journal.open(logs.iter_mut());
    } else if !is_full
        && set.manifest().durability == Durability::Always
        && let Err(error) = set.set_durability(Durability::Relaxed)
    {
        log::warn!("Can't record the appendfsync change in the AOF manifest: {error}");
    }
    *locked = Some(set);
    status.on.store(is_complete, Relaxed);
    status.complete.store(is_complete, Relaxed);
    drop(locked);
    recover::hand_over(keyspaces, links);
    let _ = status.journal.flush(); // after a failure, writes are refused until its thread succeeds
    hand_out(logs, links);
    if is_late {
        await_room(server.persistence.clone())?;
    }
    Ok(())
}

/// How often it is looked whether a full disk has room.
const ROOM_LOOK: Duration = Duration::from_millis(250);

/// A thread makes the files that a start on a full disk could not, when there is room.
fn await_room(status: Arc<Status>) -> Result<(), String> {
    let thread = Helper::named("room");
    let waits = thread.spawn(move || {
        while !status.stopping.load(Relaxed) {
            std::thread::sleep(ROOM_LOOK);
            let mut set = status.log.lock_set();
            if set.as_mut().is_none_or(|set| set.catch_up().is_ok()) {
                // This thread or a rewrite has made them, or the AOF was turned off.
                status.log.health.report(Event::FilesCreated);
                if set.is_some() {
                    log::info!(
                        "Disk space for append-only files is available again: accepting writes"
                    );
                }
                break;
            }
        }
    });
    waits
        .map(drop)
        .map_err(|error| format!("Can't start the thread that waits for disk space: {error}"))
}

/// Says what keeps a Redis from finding the data of this server in its directory, if anything does.
pub(super) fn tell_way_back(config: &Config) {
    if let Some(text) = export::warning(config) {
        log::warn!("{text}");
    }
}

/// Marks the AOF as complete after the cores have ended, so that a start after a power loss keeps all of it. It syncs the logs
/// first, because a core cannot sync a shard that is held elsewhere, as all are after the final snapshot.
/// Returns whether the files are complete.
pub(super) fn end(server: &ServerState) -> bool {
    let log = &server.persistence.log;
    if log.journal.flush().is_err() || !log.complete.load(Relaxed) {
        return false;
    }
    if log.journal.is_open() {
        return log.trouble().is_none() && *log.journal.close(CloseReason::Shutdown).wait();
    }
    let mut set = log.lock_set();
    let Some(set) = set.as_mut() else {
        return false;
    };
    // Also after a failed append: the earlier writes are still worth keeping.
    if let Err(error) = set.sync_logs() {
        log::warn!("Fail to fsync the AOF file: {error}");
        let errno = error.raw_os_error().unwrap_or(libc::EIO);
        log.health.report(Event::SyncFailed(errno));
    }
    let warn = |error: &io::Error| {
        log::warn!("Can't record in the manifest that the files are complete: {error}")
    };
    log.trouble().is_none() && set.end().inspect_err(warn).is_ok()
}

/// After [`end`]: an error if acknowledged writes may be missing from the AOF or the final snapshot. Its text is for the operator.
pub(super) fn check_nothing_is_lost(server: &ServerState) -> Result<(), String> {
    let status = &server.persistence;
    if let keys @ 1.. = unreadable::left_out() {
        return Err(format!(
            "The final snapshot lacks {keys} keys whose values the disk tier could not read. All other keys are saved. Check the disk \
             before you restart, and prefer the data of a replica if there is one."
        ));
    }
    let problem = match status.log.health.loss() {
        None => return Ok(()),
        Some(Loss::Unwritten(errno)) => format!(
            "The last writes could not be written to the AOF ({}), so their clients got no reply",
            error_text(errno)
        ),
        Some(Loss::Unsynced(errno)) => format!(
            "The last acknowledged writes may be missing from the AOF, because its fsync has failed ({})",
            error_text(errno)
        ),
        Some(Loss::NoFiles) => {
            "Acknowledged writes are not stored, because the AOF could not be created".to_owned()
        }
    };
    let changes = server.observatory.sum(|core| core.changes.get());
    let advice = match status.unsaved(changes) {
        0 => "The snapshot has them. To start from it, move the AOF directory away",
        _ => "Check the disk before you restart, and prefer the data of a replica if there is one",
    };
    Err(format!("{problem}. {advice}."))
}

/// Each core gets its log.
fn hand_out(logs: Vec<Log>, links: &SharedLinks) {
    for (log, core) in logs.into_iter().zip(links.shard_cores()) {
        core.mail(CoreMessage::KeepLog(Box::new(log)));
        core.wake_by_event();
    }
}

/// Bytes of the files of some kinds that a manifest names.
fn bytes_of(directory: &Path, manifest: &Manifest, counts: impl Fn(FileKind) -> bool) -> u64 {
    let files = manifest.generations.iter().flat_map(|one| &one.files);
    let size = |name: &str| std::fs::metadata(directory.join(name)).map_or(0, |meta| meta.len());
    files
        .filter(|file| counts(file.kind))
        .map(|file| size(&file.name))
        .sum()
}
