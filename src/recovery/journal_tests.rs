//! Cuts the power at any operation of the journal, with torn commits, recycled segments and a disk that is often full.
//!
//! The replay must leave a prefix of all appends, with every one below the watermark. Nothing is executed, which makes a
//! failure cheap enough for thousands. `power_tests.rs` runs whole recoveries.

use std::io::{self, Read};
use std::sync::Arc;

use super::tests::{MANIFEST, Scratch, World, manifest_of, start};
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::sys::is_disk_full;
use slotwise_foundation::resp::request::write_parts;
use slotwise_store::persistence::Status;
use slotwise_store::persistence::aof::journal::{Commands, Committer, Replay, Sizes, mask_of};
use slotwise_store::persistence::aof::log::Log;
use slotwise_store::persistence::aof::manifest::{Durability, Manifest};
use slotwise_store::persistence::aof::reader::{Item, LogReader};
use slotwise_store::persistence::aof::set::Set;
use slotwise_store::persistence::file::RealDisk;
use slotwise_store::persistence::power_disk::{Files, PowerDisk};

const RUNS: u64 = 2500;
/// The disks that are drawn from the end of each run, with different unsynced sectors.
const FAILURES_PER_RUN: usize = 4;

struct Append {
    shard: usize,
    position: u64,
    /// The only argument of its command.
    value: Vec<u8>,
}

/// Appends and commits until the power fails.
fn run(
    disk: &PowerDisk,
    status: &Arc<Status>,
    mut logs: Vec<Log>,
    random: &mut Random,
) -> Vec<Append> {
    let sizes = Sizes {
        segment: 1024 << random.below(4),
        growth: random.below(2) as usize,
        block: 300,
        bypass: 500 << random.below(4),
    };
    let (journal, mut appends) = (&status.log.journal, Vec::new());
    let mut committer = Committer::new(status.clone(), Arc::new(disk.clone()), sizes);
    journal.open(logs.iter_mut());
    committer.commit().unwrap();
    disk.ends_at(1 + random.below(200) as usize);
    disk.set_full((random.below(4) == 0).then(|| random.next_u64()));
    let check = |result: io::Result<()>| {
        assert!(
            result
                .err()
                .is_none_or(|it| is_disk_full(&it) || disk.has_ended())
        )
    };
    while !disk.has_ended() {
        for _ in 0..=random.below(4) {
            let (shard, longest) = (
                random.below(logs.len() as u64) as usize,
                16 << random.below(8),
            );
            let value = vec![appends.len() as u8; 1 + random.below(longest) as usize];
            let mut bytes = Vec::new();
            write_parts(&mut bytes, 1, [&value[..]].into_iter());
            let commands = if bytes.len() < 1000 {
                Commands::Borrowed(&bytes)
            } else {
                Commands::Owned(bytes.clone())
            };
            logs[shard].append_to_journal((journal, shard), commands, None, false);
            appends.push(Append {
                shard,
                position: journal.position_for(mask_of(shard)),
                value,
            });
        }
        check(committer.commit());
        check(committer.update_logs(random.below(4) == 0, random.below(8) == 0));
        if random.below(8) == 0 {
            check(committer.release_space().map(drop));
        }
    }
    appends
}

/// The arguments of the commands in a log, which must be complete and sealed.
fn values_in(log: impl Read) -> Vec<Vec<u8>> {
    let mut reader = LogReader::new(log, 0);
    let mut values = Vec::new();
    while let Some(item) = reader.next_item().unwrap() {
        if let Item::Command(args) = item {
            values.push(args.get(0).to_vec());
        }
    }
    assert_eq!(reader.sealed_to(), reader.offset());
    values
}

/// Returns the number of appends that the failures have lost.
fn fail(seed: u64) -> usize {
    let (mut random, scratch, status) = (
        Random::new(seed),
        Scratch::new(),
        Arc::new(Status::default()),
    );
    let disk = PowerDisk::holding(&Files::new(), std::slice::from_ref(&scratch.path));
    disk.ends_at(usize::MAX);
    let mut set = Set::new(
        Arc::new(disk.clone()),
        scratch.path.clone(),
        "a",
        Manifest::default(),
    );
    let files = set.begin([1, 2, 3, 8][random.below(4) as usize]).unwrap();
    let manifest = Manifest {
        has_journal: true,
        ..set.manifest().clone()
    };
    let appends = run(
        &disk,
        &status,
        files
            .into_iter()
            .map(|file| Log::new(file, 0).numbered(&status.log.order))
            .collect(),
        &mut random,
    );
    let promised = appends.partition_point(|it| it.position <= status.log.journal.watermark());
    let mut lost = 0;
    for _ in 0..FAILURES_PER_RUN {
        for (path, content) in disk.left(&mut random).0 {
            let _ = std::fs::remove_file(&path); // truncating it would make ext4 write it to disk
            std::fs::write(path, content).unwrap();
        }
        let replay = Replay::read(&scratch.path, &manifest)
            .unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        assert!(replay.is_complete(), "seed {seed}: {:?}", replay.problems);
        let mut logs = Vec::new();
        for file in &manifest.generations[0].files {
            let content = replay.open(&scratch.path.join(&file.name)).unwrap();
            logs.push(values_in(content).into_iter());
        }
        let kept = appends
            .iter()
            .take_while(|append| {
                let value = logs[append.shard].next();
                assert!(
                    value.iter().all(|value| *value == append.value),
                    "seed {seed}"
                );
                value.is_some()
            })
            .count();
        assert!(
            kept >= promised,
            "seed {seed}: {kept} of {promised} appends are left"
        );
        assert!(
            logs.iter().all(|rest| rest.len() == 0),
            "seed {seed}: the logs are no prefix of the appends"
        );
        lost += appends.len() - kept;
    }
    lost
}

#[test]
fn ten_thousand_power_failures_lose_nothing_below_the_watermark() {
    assert!(
        (0..RUNS).map(fail).sum::<usize>() > 0,
        "uncommitted appends are lost at times"
    );
}

/// Leaves the files of a server whose only append has bypassed the journal, and ends with a part of an incomplete transaction.
/// Returns their directory, their manifest and the data that recovery must find.
fn crash_within_transaction(has_checkpoint: bool) -> (Scratch, Manifest, String) {
    let (scratch, status) = (Scratch::new(), Arc::new(Status::default()));
    let (disk, directory) = (Arc::new(RealDisk), scratch.path.clone());
    let mut set = Set::new(disk.clone(), directory, "a.aof", Manifest::default());
    let files = set.begin(2).unwrap().into_iter();
    let mut logs: Vec<Log> = files
        .map(|it| Log::new(it, 0).numbered(&status.log.order))
        .collect();
    let sizes = Sizes {
        segment: 1024,
        growth: 0,
        block: 300,
        bypass: 100,
    };
    let (journal, mut committer) = (
        &status.log.journal,
        Committer::new(status.clone(), disk, sizes),
    );
    journal.open(logs.iter_mut());
    committer.commit().unwrap();
    let mut world = World::new(2, 0);
    world.unit(&[format!("SET b {}", "v".repeat(1000))]);
    let expected = world.content();
    world.unit(&["MSET a 1 b 2".to_owned()]);
    let commands = Commands::Borrowed(&world.logs[0]);
    logs[0].append_to_journal((journal, 0), commands, None, true);
    committer.commit().unwrap();
    committer.update_logs(true, has_checkpoint).unwrap();
    let manifest = Manifest {
        has_journal: true,
        generations: set.manifest().generations.clone(),
        ..manifest_of("an-earlier-run", Durability::Always)
    };
    (scratch, manifest, expected)
}

/// The first recovery drops an incomplete transaction, which makes a log shorter than the journal says. Then the old manifest returns.
#[test]
fn a_repeated_recovery_finds_the_same_data() {
    let (scratch, manifest, expected) = crash_within_transaction(true);
    for _ in 0..2 {
        std::fs::write(scratch.path.join(MANIFEST), manifest.to_text()).unwrap();
        let recovered = start(&scratch.path, 1).unwrap();
        assert_eq!(World::with(recovered.keyspaces, 0).content(), expected);
    }
}

#[test]
fn a_recovery_that_cannot_update_the_manifest_truncates_no_log() {
    let (scratch, manifest, expected) = crash_within_transaction(false);
    std::fs::write(scratch.path.join(MANIFEST), manifest.to_text()).unwrap();
    let obstacle = scratch
        .path
        .join(format!("temp-{}.rdb", std::process::id()));
    std::fs::create_dir(&obstacle).unwrap();
    let pending_changes = || {
        let recovered = start(&scratch.path, 1).unwrap();
        assert_eq!(World::with(recovered.keyspaces, 0).content(), expected);
        recovered.pending
    };
    assert_eq!(pending_changes().cuts.len(), 1);
    let mut pending = pending_changes();
    std::fs::remove_dir(&obstacle).unwrap();
    pending.apply().unwrap();
    assert!(pending_changes().is_empty());
}
