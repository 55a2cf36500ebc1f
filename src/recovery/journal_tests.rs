//! Cuts the power at any operation of the journal, with torn commits, recycled segments and a disk that is often full.
//!
//! The replay must leave a prefix of all appends, with every one below the watermark. Nothing is parsed or executed, which makes a
//! failure cheap enough for thousands. `power_tests.rs` runs whole recoveries.

use std::io::{self, Read};
use std::sync::Arc;

use super::power_disk::{Files, PowerDisk};
use super::tests::{MANIFEST, Scratch, World, manifest_of, start};
use crate::base::random::Random;
use crate::base::sys::is_disk_full;
use crate::persistence::Status;
use crate::persistence::aof::journal::{Commands, Committer, Replay, Sizes, mask_of};
use crate::persistence::aof::log::Log;
use crate::persistence::aof::manifest::{Durability, Manifest};
use crate::persistence::aof::seal::Unsealed;
use crate::persistence::aof::set::Set;
use crate::persistence::file::RealDisk;

const RUNS: u64 = 2500;
/// The disks that are drawn from the end of each run, with different unsynced sectors.
const FAILURES_PER_RUN: usize = 4;

struct Append {
    shard: usize,
    position: u64,
    /// With their seal.
    bytes: Vec<u8>,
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
            let mut bytes = vec![appends.len() as u8; 1 + random.below(longest) as usize];
            let commands = if bytes.len() < 1000 {
                Commands::Borrowed(&bytes)
            } else {
                Commands::Owned(bytes.clone())
            };
            logs[shard].append_to_journal((journal, shard), commands, None, false);
            let mut unsealed = Unsealed::default();
            unsealed.update(&bytes);
            unsealed.seal(&mut bytes);
            appends.push(Append {
                shard,
                position: journal.position_for(mask_of(shard)),
                bytes,
            });
        }
        check(committer.commit());
        check(committer.update_logs(random.below(4) == 0, random.below(8) == 0));
    }
    appends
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
        files.into_iter().map(|it| Log::new(it, 0)).collect(),
        &mut random,
    );
    let promised = appends.partition_point(|it| it.position <= status.log.journal.watermark());
    let mut lost = 0;
    for _ in 0..FAILURES_PER_RUN {
        for (path, content) in disk.left(&mut random).0 {
            let _ = std::fs::remove_file(&path); // truncating it would make ext4 write it to disk
            std::fs::write(path, content).unwrap();
        }
        let replay = Replay::read(&scratch.path, &manifest, true)
            .unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        assert!(replay.is_complete(), "seed {seed}: {:?}", replay.problems);
        let mut logs = Vec::new();
        for file in &manifest.generations[0].files {
            let mut content = Vec::new();
            replay
                .open(&scratch.path.join(&file.name))
                .unwrap()
                .read_to_end(&mut content)
                .unwrap();
            logs.push(content);
        }
        let mut rests: Vec<&[u8]> = logs.iter().map(Vec::as_slice).collect();
        let kept = appends
            .iter()
            .map_while(|it| {
                rests[it.shard]
                    .strip_prefix(&it.bytes[..])
                    .map(|rest| rests[it.shard] = rest)
            })
            .count();
        assert!(
            kept >= promised,
            "seed {seed}: {kept} of {promised} appends are left"
        );
        assert!(
            rests.iter().all(|it| it.is_empty()),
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

/// The first recovery drops an incomplete transaction, which makes a log shorter than the journal says. It fails to update the manifest.
#[test]
fn a_repeated_recovery_finds_the_same_data() {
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
    let manifest = Manifest {
        has_journal: true,
        generations: set.manifest().generations.clone(),
        ..manifest_of("an-earlier-run", Durability::Always)
    };
    for _ in 0..2 {
        std::fs::write(scratch.path.join(MANIFEST), manifest.to_text()).unwrap();
        let recovered = start(&scratch.path, 1).unwrap();
        assert_eq!(World::with(recovered.keyspaces, 0).content(), expected);
    }
}
