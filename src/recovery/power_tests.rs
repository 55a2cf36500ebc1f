//! Tests what is left after a power loss, on a disk that forgets unsynced contents and names.
//!
//! The first two tests model how the server writes: units are appended, an epoch is marked without other writes in
//! between, then each log is synced in its own time, and the next epoch waits for the last of these. The power goes at any
//! moment. Any unsynced sectors may be missing, also in the middle; the file may end anywhere after the synced part.
//!
//! The others run the code that marks epochs, commits the journal, and creates, renames and removes files on [`PowerDisk`]:
//! whole lives of a server, each ended by a
//! power loss or a kill at any operation, and begun by a recovery with another number of shards. Half of the losses leave the boot ID
//! unchanged, as the failure of a volume does. The disk fills and empties at random.
//!
//! With an odd seed every value counts as large, so the logs contain loans (`effect/loan.rs`). In the lives, each unit advances the
//! replication offset by one, and the offset that a start finds must be that of its data. Only an append that is
//! kept in part does not count.

mod life;

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use memchr::memmem::rfind;

use self::life::Life;
use super::choice::{Places, choose_in};
use super::recover;
use super::tests::{MANIFEST, Scratch, World, commands, lay_down, manifest_of, start};
use slotwise_dispatch::handlers::derived::IS_ALWAYS_LARGE;
use slotwise_foundation::base::random::Random;
use slotwise_foundation::config::Config;
use slotwise_store::persistence::Status;
use slotwise_store::persistence::aof::epoch::{DirtyShards, EpochWriter};
use slotwise_store::persistence::aof::journal::{Committer, Sizes};
use slotwise_store::persistence::aof::log::STEPPED_CLOCK;
use slotwise_store::persistence::aof::manifest::{Durability, FileKind, Manifest};
use slotwise_store::persistence::aof::set::{Set, boot_id};
use slotwise_store::persistence::background::Consumer;
use slotwise_store::persistence::file::{self, Disk, Output};
use slotwise_store::persistence::parts::{self, Files};
use slotwise_store::persistence::position::Position;
use slotwise_store::persistence::power_disk::{Files as Content, PowerDisk, torn};

/// Mostly a few shards, but sometimes so many that most logs are idle during an epoch.
fn shard_count(random: &mut Random) -> usize {
    match random.below(4) {
        0 => 8 + random.below(17) as usize,
        _ => 1 + random.below(4) as usize,
    }
}

/// The random source of a run, which also chooses how values cross shards and how fast time passes.
fn begin_run(seed: u64) -> Random {
    IS_ALWAYS_LARGE.set(seed % 2 == 1);
    STEPPED_CLOCK.set(Some((0, seed % 23 * 1000)));
    Random::new(seed)
}

/// The commands of one unit. Often they end with a write to a source, a command that derives a value from it, and another write.
fn unit_commands(random: &mut Random) -> Vec<String> {
    let mut lines = commands(random);
    let (a, b, c) = (random.below(6), random.below(6), random.below(6));
    let (write, derive) = match random.below(20) {
        0 => (format!("HINCRBY h:{a} f 1"), format!("RENAME h:{a} h:{b}")),
        1 => (format!("RPUSH l:{a} {c}"), format!("RENAMENX l:{a} l:{b}")),
        2 => (
            format!("XADD x:{a} * f {c}"),
            format!("COPY x:{a} x:{b} DB 1 REPLACE"),
        ),
        3 => (
            format!("SADD t:{a} {c}"),
            format!("SDIFFSTORE t:{b} t:{a} t:{c}"),
        ),
        4 => (
            format!("ZINCRBY z:{a} 0.1 m{c}"),
            format!("ZUNIONSTORE z:{b} 3 z:{a} z:{b} z:{c} WEIGHTS 0.3 1 7"),
        ),
        5 => (
            format!("ZINCRBY z:{a} 1 m{c}"),
            format!("ZRANGESTORE z:{b} z:{a} 0 3"),
        ),
        6 => (
            format!("SETBIT s:{a} 1{c} 1"),
            format!("BITOP ONE s:{b} s:{a} s:{c}"),
        ),
        7 => (
            format!("RPUSH l:{a} {b} {c}"),
            format!("SORT l:{a} BY s:* ALPHA GET h:*->f STORE l:{b}"),
        ),
        8 => (
            format!("SADD t:{a} {b} {c}"),
            format!("SORT t:{a} BY s:* ALPHA STORE l:{b}"),
        ),
        9 => (
            format!("PFADD p:{a} {c}"),
            format!("PFMERGE p:{b} p:{a} p:{c}"),
        ),
        _ => return lines,
    };
    lines.extend([write.clone(), derive, write]);
    lines
}

/// Runs one history; returns the number of lost units.
fn relaxed(seed: u64) -> usize {
    let mut random = begin_run(seed);
    let scratch = Scratch::new();
    let mut world = World::new(shard_count(&mut random), 0);
    world.is_legacy = seed.is_multiple_of(3);
    let mut synced = vec![0; world.logs.len()];
    // The content after each unit, and the number of units at the last epoch that is on disk everywhere.
    let (mut moments, mut safe, mut pending) = (vec![world.content()], 0, 0);
    let units = 20 + random.below(60);
    for _ in 0..units {
        let mut lines = unit_commands(&mut random);
        if random.below(4) == 0 {
            lines.push(format!(
                "SET s:long {}",
                "v".repeat(random.below(3000) as usize)
            ));
        }
        if random.below(6) == 0 {
            // A value that looks like lost data.
            lines.push(format!(
                "SET s:zeros {}",
                "\0".repeat(random.below(3000) as usize)
            ));
        }
        world.unit(&lines);
        moments.push(world.content());
        if random.below(6) > 0 {
            continue;
        }
        world.epoch();
        pending = moments.len() - 1;
        // Each log is synced in its own time; the power may go between two of them.
        let ends: Vec<usize> = world.logs.iter().map(Vec::len).collect();
        let mut all = true;
        for (synced, end) in synced.iter_mut().zip(&ends) {
            all &= random.below(8 * ends.len() as u64) > 0;
            if all {
                *synced = *end;
            }
        }
        if !all {
            break;
        }
        safe = pending;
    }
    let left: Vec<Vec<u8>> = world
        .logs
        .iter()
        .zip(&synced)
        .map(|(log, synced)| torn(log, *synced, &mut random))
        .collect();
    let mut manifest = manifest_of("an-earlier-run", Durability::Relaxed);
    lay_down(&scratch.path, &mut manifest, &left, 1);
    let recovered = start(&scratch.path, 1 + random.below(4) as usize)
        .unwrap_or_else(|text| panic!("seed {seed}: {text}"));
    let content = World::with(recovered.keyspaces, 0).content();
    let kept = moments.iter().rposition(|moment| *moment == content);
    let kept = kept.unwrap_or_else(|| panic!("seed {seed}: what is left never was"));
    assert!(
        kept >= safe,
        "seed {seed}: {kept} units are left, {safe} were on disk"
    );
    assert!(pending >= safe);
    moments.len() - 1 - kept
}

/// `always` without a journal, as earlier versions wrote it. Every unit is on disk before the next one: only parts of the last one may be missing.
fn always(seed: u64) {
    let mut random = begin_run(seed);
    let scratch = Scratch::new();
    let mut world = World::new(shard_count(&mut random), 0);
    world.is_legacy = seed.is_multiple_of(3);
    for _ in 0..20 + random.below(30) {
        world.unit(&unit_commands(&mut random));
        world.seal();
    }
    let (before, synced) = (world.content(), world.logs.clone());
    let mut last = unit_commands(&mut random);
    if random.below(2) == 0 {
        last.push(format!(
            "SET s:long {}",
            "v".repeat(random.below(5000) as usize)
        ));
    }
    world.unit(&last);
    world.seal();
    let after = world.content();
    let left: Vec<Vec<u8>> = world
        .logs
        .iter()
        .zip(&synced)
        .map(|(log, synced)| torn(log, synced.len(), &mut random))
        .collect();
    let mut manifest = manifest_of("an-earlier-run", Durability::Always);
    lay_down(&scratch.path, &mut manifest, &left, 1);
    let recovered = start(&scratch.path, 1 + random.below(4) as usize)
        .unwrap_or_else(|text| panic!("seed {seed}: {text}"));
    let content = World::with(recovered.keyspaces, 0).content();
    assert!(
        content == before || content == after,
        "seed {seed}: something acknowledged is lost, or a unit is there in part"
    );
}

thread_local! {
    /// The power failures that have hit a journal.
    static JOURNAL_FAILURES: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
    /// The recoveries of logs with loans.
    static LOAN_RECOVERIES: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
    /// The recoveries that have found lost appends although the boot ID was unchanged.
    static VOLUME_FAILURES: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
    /// The rewrites that have switched files while a log held data that the disk had refused.
    static REWRITES_AFTER_FAILED_APPENDS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// How a life ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Power,
    Kill,
    /// A clean stop, followed by a power loss.
    Stop,
}

/// Writes what is left of a disk into a real directory, which is emptied first.
fn lay_out(path: &Path, files: &Content, directories: &[PathBuf], boot: &str) {
    std::fs::remove_dir_all(path).unwrap();
    std::fs::create_dir_all(path).unwrap();
    for directory in directories {
        std::fs::create_dir_all(directory).unwrap();
    }
    for (path, content) in files {
        std::fs::write(path, content).unwrap();
        if path.ends_with(MANIFEST) {
            let mut manifest = Manifest::parse(std::str::from_utf8(content).unwrap()).unwrap();
            if !manifest.boot.is_empty() {
                boot.clone_into(&mut manifest.boot);
                std::fs::write(path, manifest.to_text()).unwrap();
            }
        }
    }
}

fn manifest_in(files: &Content) -> Option<Manifest> {
    let is_manifest = |path: &PathBuf| path.ends_with(MANIFEST);
    let (_, text) = files.iter().find(|(path, _)| is_manifest(path))?;
    Some(Manifest::parse(std::str::from_utf8(text).unwrap()).unwrap())
}

/// Whether a log of the last generation has commands after its last offset.
fn ends_within_append(directory: &Path, manifest: &Manifest) -> bool {
    let files = manifest.generations.last().into_iter();
    files.flat_map(|it| &it.files).any(|file| {
        let log = std::fs::read(directory.join(&file.name)).unwrap();
        file.kind == FileKind::Incremental && rfind(&log, b"\r\n*") > rfind(&log, b"\r\n#OFFSET:")
    })
}

/// Whether a start would replay a journal, or would conclude that the machine went down since these files were written.
fn is_changed_before_manifest(files: &Content) -> bool {
    manifest_in(files).is_some_and(|manifest| {
        manifest.has_journal || !manifest.boot.is_empty() && manifest.boot != boot_id()
    })
}

fn read_directory(path: &Path) -> Content {
    let mut files = Content::new();
    for entry in std::fs::read_dir(path).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.append(&mut read_directory(&path));
        } else {
            files.insert(path.clone(), std::fs::read(&path).unwrap());
        }
    }
    files
}

/// Runs several lives of a server in the same directory. Returns the number of lost units, or an error. With `lies` the disk
/// reports syncs that it has not done.
fn lives(seed: u64, lies: bool) -> Result<usize, String> {
    let mut random = begin_run(seed);
    let scratch = Scratch::new();
    let places = Places {
        dir: scratch.path.clone(),
        log_directory: "logs".to_owned(),
        log_name: "a.aof".to_owned(),
        snapshot: "dump.rdb".to_owned(),
    };
    let config = Arc::new(Config::default());
    let mut disk = PowerDisk::holding(&Content::new(), std::slice::from_ref(&scratch.path));
    let mut lost = 0;
    // What a start may find: moments, and the index of the first one that is recent enough.
    let (mut moments, mut safe) = (vec![World::new(1, 0).content()], 0);
    // The offset of the first moment.
    let mut first_offset = 0;
    for life in 0..4 {
        let failed = |text: &str| format!("seed {seed}, life {life}: {text}");
        let start = |shards| {
            let choice = choose_in(&places).map_err(|text| failed(&text))?;
            let status = Status::default();
            let recovered = recover(choice, &config, shards, &status);
            let had_lost_appends = status.log.had_lost_appends.load(Relaxed);
            VOLUME_FAILURES.set(VOLUME_FAILURES.get() + u64::from(had_lost_appends));
            let recovered = recovered.map_err(|text| failed(&text))?;
            let recovered = recovered.expect("nobody stops it");
            if recovered.failed_commands > 0 {
                return Err(failed("a command fails on replay"));
            }
            let (manifest, needs_base) = (recovered.manifest, recovered.needs_base);
            let mut world = World::with(recovered.keyspaces, manifest.next_number);
            let content = world.content();
            let offset = recovered.position.offset;
            let stated = offset.checked_sub(first_offset);
            let mut from_stated = moments.iter().skip(stated.unwrap_or(u64::MAX) as usize);
            let at_offset = from_stated.next();
            let next = from_stated
                .find(|it| Some(*it) != at_offset)
                .filter(|_| ends_within_append(&places.logs(), &manifest));
            if ![at_offset, next].contains(&Some(&content)) {
                return Err(failed(&format!("offset {offset} is not that of the data")));
            }
            let kept = moments.iter().rposition(|moment| *moment == content);
            match kept.ok_or_else(|| failed("what is left never was"))? {
                kept if kept < safe => Err(failed(&format!(
                    "{kept} units are left, {safe} were on disk"
                ))),
                kept => Ok((manifest, needs_base, world, content, kept, offset)),
            }
        };
        let shards = shard_count(&mut random);
        let before = read_directory(&scratch.path);
        let volume_failures = VOLUME_FAILURES.get();
        let mut started = start(shards)?;
        if random.below(4) == 0 {
            // The power goes during the recovery. If the manifest has been updated, the logs of a killed process are on disk,
            // and after a power loss so are the cuts. Before that, and in the first case also afterwards, any of the cuts may
            // be missing. No client has got a reply yet, so the next start may find an earlier moment than this one, but none
            // that is too old.
            let noted = random.below(2) == 0;
            let had_lost_appends = VOLUME_FAILURES.get() > volume_failures;
            let all_cut = noted && (had_lost_appends || is_changed_before_manifest(&before));
            // Without such a loss, the manifest is updated before the first cut.
            let is_uncut = !noted && !had_lost_appends && !is_changed_before_manifest(&before);
            for (path, content) in &before {
                let is_back = match path.ends_with(MANIFEST) {
                    true => !noted,
                    false => is_uncut || !all_cut && random.below(2) == 0,
                };
                if is_back {
                    std::fs::write(path, content).unwrap();
                }
            }
            started = start(1 + shards % 4)?;
        }
        let (manifest, needs_base, world, content, kept, offset) = started;
        let after = read_directory(&scratch.path);
        let has_loan = |bytes: &Vec<u8>| memchr::memmem::find(bytes, b"SLOTWISE-LEND-1").is_some();
        LOAN_RECOVERIES.set(LOAN_RECOVERIES.get() + u64::from(after.values().any(has_loan)));
        lost += moments.len() - 1 - kept;
        // The files that recovery has cut and synced; then it has noted that all of it is on disk.
        for file in manifest
            .generations
            .last()
            .iter()
            .flat_map(|last| &last.files)
        {
            let path = places.logs().join(&file.name);
            disk.was_changed(&path, &after[&path]);
        }
        disk.ends_at(usize::MAX);
        if lies {
            disk.lies();
        }
        if !manifest.generations.is_empty() {
            disk.sync_directory(&places.logs()).unwrap();
            let path = places.manifest();
            // The records of superseded snapshots are renewed in memory, and stored with the next manifest.
            let mut stored = Manifest::parse(std::str::from_utf8(&after[&path]).unwrap()).unwrap();
            stored.taken.clone_from(&manifest.taken);
            assert_eq!(stored.to_text(), manifest.to_text());
            assert!(manifest.boot.is_empty(), "from here on the power may go");
            let note = |output: &mut dyn Output| output.append(&after[&path]);
            file::replace(&disk, &path, false, note).unwrap();
        }
        let always = random.below(2) == 0;
        let late = life == 0 && random.below(2) == 0;
        let mut set = Set::new(Arc::new(disk.clone()), places.logs(), "a.aof", manifest);
        let durability = match always {
            true => Durability::Always,
            false => Durability::Relaxed,
        };
        set.set_run("this-run", durability, world.number + (1 << 40));
        let status = Arc::new(Status::default());
        let position = Position {
            id: Some([b'1' + life; 40]),
            epoch: 0,
            offset,
        };
        status.position.set(position, 0);
        *status.log.lock_set() = Some(set);
        let sizes = Sizes {
            segment: 1024 << random.below(4),
            growth: random.below(2) as usize,
            block: 300,
            bypass: 400 << random.below(4),
        };
        let mut this = Life {
            disk: disk.clone(),
            directory: scratch.path.clone(),
            always,
            world,
            committer: Committer::new(status.clone(), Arc::new(disk.clone()), sizes),
            status,
            logs: None,
            moments: vec![content],
            safe: 0,
            safe_if_finished: 0,
            saved: 0,
            dirty: DirtyShards::default(),
            writer: EpochWriter::default(),
            epoch: Vec::new(),
            epoch_moment: 0,
            rewriting: None,
            complete: false,
        };
        let end = [End::Power, End::Power, End::Kill, End::Stop][random.below(4) as usize];
        if end != End::Stop {
            disk.ends_at(1 + random.below(400 + 10 * shards as u64) as usize);
        }
        let ran = this.run(needs_base, late, &mut random);
        if let Err(error) = ran
            && !disk.has_ended()
        {
            return Err(failed(&error.to_string()));
        }
        disk.set_no_room(false);
        if end == End::Stop {
            this.stop().map_err(|error| failed(&error.to_string()))?;
        }
        if end == End::Power && this.always && this.complete {
            JOURNAL_FAILURES.set(JOURNAL_FAILURES.get() + 1);
        }
        let has_begun = this.logs.is_some() || late;
        if end == End::Kill && this.complete && !this.always {
            // The system has all writes, except perhaps a part of the last unit.
            this.safe = this.safe.max(this.moments.len().saturating_sub(2));
        }
        let (files, directories) = match end {
            End::Kill => disk.seen(),
            _ => disk.left(&mut random),
        };
        if !this.complete {
            // A start loads the snapshot, unless the manifest has got its first files. These may be older than the snapshot.
            let has_logs = manifest_in(&files).is_some_and(|it| !it.generations.is_empty());
            this.safe = match has_logs {
                true => this.safe_if_finished,
                false => this.saved,
            };
        }
        // Some container runtimes invent a boot ID at each start, and a volume can fail while its machine stays up.
        let boot = match random.below(2) {
            0 => boot_id(),
            _ => "an-earlier-run".to_owned(),
        };
        lay_out(&scratch.path, &files, &directories, &boot);
        if end != End::Kill {
            disk = PowerDisk::holding(&files, &directories);
        }
        if has_begun {
            (moments, safe, first_offset) = (this.moments, this.safe, offset);
        }
    }
    Ok(lost)
}

/// Writes snapshots in both forms, one after the other. A start must find the last complete one, or the one that was being
/// written.
fn saves(seed: u64) {
    let mut random = Random::new(seed);
    let directory = PathBuf::from("/data");
    let path = directory.join("dump.rdb");
    let mut disk = PowerDisk::holding(&Content::new(), std::slice::from_ref(&directory));
    let (mut done, mut number) = (0, 0);
    for life in 0..6 {
        let fail = |text: String| -> ! { panic!("seed {seed}, life {life}: {text}") };
        let found = parts::find(&disk, &path).unwrap_or_else(|text| fail(text.to_string()));
        let mut texts: Vec<String> = Vec::new();
        for file in &found {
            let mut text = String::new();
            disk.open(file)
                .unwrap()
                .0
                .read_to_string(&mut text)
                .unwrap();
            texts.push(text);
        }
        let read = |text: &String| text.split(' ').map(|word| word.parse().unwrap()).collect();
        let facts: Vec<Vec<usize>> = texts.iter().map(read).collect();
        let of = facts.first().map_or(0, |facts| facts[0]);
        if of < done
            || facts
                .iter()
                .any(|facts| facts[0] != of || facts[2] != found.len())
        {
            fail(format!("{done} was complete, found {facts:?}"));
        }
        disk.ends_at(1 + random.below(60) as usize);
        let mut save = || -> io::Result<()> {
            number += 1;
            let shared: Arc<dyn Disk> = Arc::new(disk.clone());
            let parts = 1 + random.below(4) as usize;
            let (mut files, parts) = match random.below(3) {
                0 => (Files::alone(shared, path.clone()), 1),
                1 => (Files::one(shared, path.clone()), 1),
                _ => (
                    Files::set(shared, path.clone(), number as i64 * 10, parts),
                    parts,
                ),
            };
            let write = |files: &mut Files| {
                for part in 0..parts {
                    let mut output = files.open(part)?;
                    output.append(format!("{number} {part} {parts}").as_bytes())?;
                    output.sync()?;
                }
                files.commit()
            };
            let written = write(&mut files);
            if written.is_err() && random.below(4) > 0 {
                files.abandon();
            }
            written.map(|()| done = number)
        };
        while save().is_ok() {}
        if random.below(3) > 0 {
            let (files, directories) = disk.left(&mut random);
            disk = PowerDisk::holding(&files, &directories);
        }
    }
}

/// Seeds: a hundred by default, or `SLOTWISE_POWER_SEEDS` of them (tools/soak.sh).
fn seeds() -> std::ops::Range<u64> {
    let text = std::env::var("SLOTWISE_POWER_SEEDS").unwrap_or_default();
    let mut words = text.split('-').filter_map(|word| word.parse().ok());
    match (words.next(), words.next()) {
        (Some(first), Some(end)) => first..end,
        _ => 0..100,
    }
}

#[test]
fn after_a_loss_of_power_one_moment_is_left_not_older_than_the_last_epoch_on_disk() {
    let lost: usize = seeds().map(relaxed).sum();
    assert!(lost > 0, "the model loses something now and then");
}

#[test]
fn after_a_loss_of_power_nothing_that_was_synced_one_by_one_is_missing() {
    seeds().for_each(always);
}

#[test]
fn whenever_the_power_goes_or_the_process_is_killed_a_start_finds_all_that_was_promised() {
    // A life costs much more than one log, so the default is a fifth of the seeds.
    let share = std::env::var("SLOTWISE_POWER_SEEDS").map_or(40, |_| usize::MAX);
    let (mut lost, mut failures) = (0, Vec::new());
    for seed in seeds().take(share) {
        let outcome = std::panic::catch_unwind(|| lives(seed, false));
        match outcome.unwrap_or_else(|_| Err(format!("seed {seed} has panicked"))) {
            Ok(units) => lost += units,
            Err(text) => failures.push(text),
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
    if seeds().count() < 40 {
        return; // too few to meet every case
    }
    println!("{} power failures with a journal", JOURNAL_FAILURES.get());
    assert!(JOURNAL_FAILURES.get() > 0);
    println!("{} recoveries of logs with loans", LOAN_RECOVERIES.get());
    assert!(LOAN_RECOVERIES.get() > 0);
    println!("{} losses without a reboot", VOLUME_FAILURES.get());
    assert!(VOLUME_FAILURES.get() > 0);
    let rewrites = REWRITES_AFTER_FAILED_APPENDS.get();
    println!("{rewrites} logs switched files after a failed append");
    assert!(rewrites > 0);
    assert!(lost > 0, "the model loses something now and then");
}

/// The power goes while the first manifest is published, after a snapshot that is newer than the synced part of the logs.
#[test]
fn a_new_aof_takes_precedence_as_soon_as_its_manifest_is_on_disk() {
    lives(607, false).unwrap();
}

/// The first rewrite fails and its logs are removed. Then they get a journal, and their fsync fails.
#[test]
fn a_journal_outlives_the_logs_of_a_failed_first_rewrite() {
    lives(2759, false).unwrap();
}

#[test]
fn a_disk_that_does_not_sync_its_directories_is_noticed() {
    let noticed = (0..60).filter(|seed| lives(*seed, true).is_err());
    assert!(noticed.take(3).count() == 3);
}

#[test]
fn whenever_the_power_goes_one_whole_snapshot_is_there_and_it_is_clear_which() {
    seeds().for_each(saves);
}
