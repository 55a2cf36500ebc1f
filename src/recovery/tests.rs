//! Whole recoveries, from files on disk to shards.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::own::Files;
use super::{Choice, Halt, Recovered, check, choice, export, inspect, own, recover};
use slotwise_commands::digest_of;
use slotwise_dispatch::harness::Harness;
use slotwise_foundation::base::random::Random;
use slotwise_foundation::config::Config;
use slotwise_store::effect::Step;
use slotwise_store::keyspace::Keyspace;
use slotwise_store::persistence::Status;
use slotwise_store::persistence::aof::annotation::EpochMarker;
use slotwise_store::persistence::aof::manifest::{
    Durability, FileEntry, FileKind, Generation, Manifest,
};
use slotwise_store::persistence::aof::seal::Unsealed;
use slotwise_store::persistence::aof::set::boot_id;

/// The manifest of the sets that these tests write.
pub const MANIFEST: &str = "a.aof.slotwise.manifest";

/// A directory that is removed after the test.
pub struct Scratch {
    pub path: PathBuf,
}

impl Scratch {
    pub fn new() -> Self {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let name = format!("slotwise-recovery-{}-{number}", std::process::id());
        let path = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&path).unwrap();
        Scratch { path }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.path);
    }
}

/// Shards that run commands and log their effects, as a server does.
pub struct World {
    pub harness: Harness,
    /// The content of each shard's log.
    pub logs: Vec<Vec<u8>>,
    unsealed: Vec<Unsealed>,
    /// The moment of each log's last append, and the last moment of all.
    moments: Vec<u64>,
    moment: u64,
    pub number: u64,
    /// Writes the annotations of manifests 1 and 2.
    pub is_legacy: bool,
    /// The moment of the last epoch, and the number of markers so far.
    epoch_moment: u64,
    markers: u64,
}

impl World {
    pub fn new(shards: usize, number: u64) -> Self {
        let mut harness = Harness::new(shards);
        harness.set_now(slotwise_foundation::base::clock::unix_ms());
        World {
            harness,
            logs: vec![Vec::new(); shards],
            unsealed: vec![Unsealed::default(); shards],
            moments: vec![0; shards],
            moment: 0,
            is_legacy: false,
            epoch_moment: 0,
            markers: 0,
            number,
        }
    }

    /// The same with these keys.
    pub fn with(keyspaces: Vec<Keyspace>, number: u64) -> Self {
        let mut world = World::new(keyspaces.len(), number);
        for (shard, keyspace) in world.harness.shards.iter_mut().zip(keyspaces) {
            shard.keyspace = keyspace;
        }
        world
    }

    /// Runs commands as one unit; returns what was appended to each log.
    pub fn unit(&mut self, lines: &[String]) -> Vec<Vec<u8>> {
        for shard in &mut self.harness.shards {
            assert!(shard.effects.begin_unit());
        }
        for line in lines {
            match line.strip_prefix("SELECT ") {
                Some(db) => self.harness.caller.db = db.parse().unwrap(),
                None => {
                    self.harness.line(line);
                }
            }
        }
        let shards = &mut self.harness.shards;
        let parts: Vec<u16> = shards
            .iter()
            .filter(|shard| shard.effects.has_part())
            .map(|shard| shard.index as u16)
            .collect();
        if parts.len() > 1 {
            self.number += 1;
        }
        let step = (parts.len() > 1).then_some(Step::of(self.number, &parts));
        let mut pieces = Vec::new();
        for shard in shards {
            shard.effects.end_unit(step);
            let mut piece = shard.effects.recorded().to_vec();
            shard.effects.clear();
            let mark = format!("#TX:{}/{}", self.number, parts.len());
            if self.is_legacy
                && let Some(at) = memchr::memmem::find(&piece, mark.as_bytes())
            {
                let list: Vec<String> = parts.iter().map(u16::to_string).collect();
                let legacy = format!("#TX:{} {}", self.number, list.join(","));
                piece.splice(at..at + mark.len(), legacy.bytes());
            }
            pieces.push(piece);
        }
        self.write(&pieces);
        pieces
    }

    /// Marks an epoch, if anything was written since the previous one.
    pub fn epoch(&mut self) {
        if self.moments.iter().all(|it| *it <= self.epoch_moment) {
            return;
        }
        self.number += 1;
        let dirty = self.moments.iter().map(|it| *it > self.epoch_moment);
        self.markers += dirty.clone().map(u64::from).sum::<u64>();
        let marker = |is_dirty| match is_dirty {
            _ if self.is_legacy => format!("#EPOCH:{}\r\n", self.number).into_bytes(),
            true => EpochMarker::line(self.number, self.markers),
            false => Vec::new(),
        };
        let markers: Vec<_> = dirty.map(marker).collect();
        self.write(&markers);
        self.epoch_moment = self.moment;
        self.seal();
    }

    /// Seals all logs that have new data.
    pub fn seal(&mut self) {
        for (log, unsealed) in self.logs.iter_mut().zip(&mut self.unsealed) {
            if unsealed.length() > 0 {
                unsealed.seal(log);
            }
        }
    }

    fn write(&mut self, pieces: &[Vec<u8>]) {
        self.moment += 1;
        for (at, bytes) in pieces.iter().enumerate() {
            if !bytes.is_empty() {
                let since = self.moment - std::mem::replace(&mut self.moments[at], self.moment);
                let mark = format!("#AT:{since}\r\n");
                for part in [mark.as_bytes(), bytes] {
                    self.logs[at].extend_from_slice(part);
                    self.unsealed[at].update(part);
                }
            }
        }
    }

    /// The data as one text: the digest, and all expiries.
    pub fn content(&mut self) -> String {
        let expiries: i64 = self
            .harness
            .shards
            .iter()
            .flat_map(|shard| (0..16).flat_map(|db| shard.keyspace.entries(db)))
            .filter_map(|entry| entry.expire_at())
            .fold(0, i64::wrapping_add);
        format!(
            "{} {expiries}",
            digest_of(&self.harness.keyspaces()).unwrap()
        )
    }
}

/// Random commands of all kinds: with several keys, with effects that differ from the command, on whole databases.
pub fn commands(random: &mut Random) -> Vec<String> {
    let mut lines = Vec::new();
    if random.below(3) == 0 {
        lines.push(format!("SELECT {}", random.below(3)));
    }
    for _ in 0..1 + random.below(3) {
        let (a, b, n) = (random.below(12), random.below(12), random.below(100));
        lines.push(match random.below(22) {
            0 => format!("SET s:{a} value:{n}"),
            1 => format!("MSET s:{a} {n} s:{b} {n} s:x:{n} 1"),
            2 => format!("RENAME s:{a} s:{b}"),
            3 => format!("RENAME z:{a} z:{b}"),
            4 => format!("SADD t:{a} {n} {b} m:{n}"),
            5 => format!("SUNIONSTORE t:{a} t:{b} t:{n}"),
            6 => format!("SPOP t:{a}"),
            7 => format!("RPUSH l:{a} {n} x{b} y{n}"),
            8 => format!("LMOVE l:{a} l:{b} LEFT RIGHT"),
            9 => format!("ZADD z:{a} {n} m{b} {b}.5 m{n}"),
            10 => format!("ZUNIONSTORE z:{a} 2 z:{b} t:{a}"),
            11 => format!("HSET h:{a} f{b} {n} f{n} {b}"),
            12 => format!("HINCRBYFLOAT h:{a} f{b} 0.25"),
            13 => format!("INCRBY s:n:{a} {n}"),
            14 => format!("SET s:{a} gone PX {}", 100_000 + n),
            15 => format!("PEXPIRE z:{a} {}", 200_000 + n),
            16 => format!("DEL s:{a} t:{b} l:{a} h:{n}"),
            17 => format!("COPY h:{a} h:{b} REPLACE"),
            18 => format!("XADD x:{a} * f {n} g {b}"),
            19 => format!("XTRIM x:{a} MAXLEN ~ {b}"),
            20 if random.below(8) == 0 => "FLUSHDB".to_owned(),
            20 => format!("APPEND s:{a} {n}"),
            _ if random.below(6) == 0 => "SWAPDB 0 1".to_owned(),
            _ => format!("SETRANGE s:{a} {b} {n}"),
        });
    }
    lines
}

/// Writes logs as the last generation of a set.
pub fn lay_down(
    directory: &Path,
    manifest: &mut Manifest,
    logs: &[Vec<u8>],
    pieces: usize,
) -> Vec<String> {
    let number = manifest
        .generations
        .last()
        .map_or(1, |last| last.number + 1);
    let mut files = Vec::new();
    for (shard, log) in logs.iter().enumerate() {
        // Each file ends with a whole unit; a whole log is one piece.
        for piece in 0..pieces {
            let kind = FileKind::Incremental;
            let name = Manifest::file_name("a.aof", number, shard, piece as u64 + 1, kind);
            let content: &[u8] = if piece + 1 == pieces { log } else { b"" };
            std::fs::write(directory.join(&name), content).unwrap();
            files.push(FileEntry { name, shard, kind });
        }
    }
    let names = files.iter().map(|file| file.name.clone()).collect();
    manifest.generations.push(Generation {
        number,
        shards: logs.len(),
        files,
    });
    std::fs::write(directory.join(MANIFEST), manifest.to_text()).unwrap();
    names
}

pub fn manifest_of(boot: &str, durability: Durability) -> Manifest {
    Manifest {
        boot: boot.to_owned(),
        durability,
        ..Manifest::default()
    }
}

pub fn start(directory: &Path, shards: usize) -> Result<Recovered, String> {
    let choice = Choice::Own {
        directory: directory.to_owned(),
        manifest: choice::own_manifest(&directory.join(MANIFEST))?.expect("it is there"),
    };
    let config = Arc::new(Config::default());
    recover(choice, &config, shards, &Status::default())
        .map(|recovered| recovered.expect("nobody stops it"))
}

#[test]
fn logs_replay_to_what_was_there_generation_after_generation_under_any_numbers_of_shards() {
    for seed in 0..30 {
        let mut random = Random::new(seed);
        let scratch = Scratch::new();
        let mut manifest = manifest_of(&boot_id(), Durability::Relaxed);
        let mut world = World::new(1 + random.below(5) as usize, 0);
        world.is_legacy = seed % 3 == 0;
        for _ in 0..1 + random.below(3) {
            for _ in 0..40 {
                world.unit(&commands(&mut random));
                if random.below(10) == 0 {
                    world.epoch();
                }
            }
            let before = world.content();
            lay_down(
                &scratch.path,
                &mut manifest,
                &world.logs,
                1 + seed as usize % 2,
            );
            let shards = 1 + random.below(6) as usize;
            let recovered = start(&scratch.path, shards).unwrap();
            assert_eq!(recovered.keyspaces.len(), shards);
            recovered.keyspaces.iter().for_each(Keyspace::check);
            assert!(recovered.manifest.next_number > world.number || world.number == 0);
            world = World::with(recovered.keyspaces, recovered.manifest.next_number);
            assert_eq!(world.content(), before, "seed {seed}");
        }
    }
}

/// The process is killed while it writes a transaction: some of its shards have it, and one has a part of it.
#[test]
fn a_step_half_written_when_the_process_is_killed_is_there_wholly_or_not_at_all() {
    for seed in 0..60 {
        let mut random = Random::new(seed);
        let scratch = Scratch::new();
        let mut world = World::new(1 + random.below(4) as usize, 0);
        world.is_legacy = seed % 3 == 0;
        for _ in 0..30 {
            world.unit(&commands(&mut random));
        }
        let before = world.content();
        let mut logs = world.logs.clone();
        let appended = world.unit(&[
            "MSET s:1 a s:2 b s:3 c s:4 d".to_owned(),
            "SET s:9 e".to_owned(),
        ]);
        let after = world.content();
        for (log, bytes) in logs.iter_mut().zip(&appended) {
            let there = random.below(bytes.len() as u64 + 1) as usize;
            log.extend_from_slice(&bytes[..there]);
        }
        let mut manifest = manifest_of(&boot_id(), Durability::Always);
        lay_down(&scratch.path, &mut manifest, &logs, 1);
        // A check gives the same result and changes nothing.
        let looked = check::check(&scratch.path).unwrap();
        assert!(!looked.stops_start, "{:?}", looked.lines);
        let config = Arc::new(Config::default());
        let manifest_read = choice::own_manifest(&scratch.path.join(MANIFEST))
            .unwrap()
            .unwrap();
        let status = Status::default();
        let merged = own::recover(
            &scratch.path,
            manifest_read,
            &config,
            1,
            &status,
            Files::Leave,
        );
        let merged = World::with(merged.map_err(|_: Halt| ()).unwrap().keyspaces, 0).content();
        let recovered = start(&scratch.path, 3).unwrap();
        let found = World::with(recovered.keyspaces, 0).content();
        assert!(found == before || found == after, "seed {seed}");
        assert_eq!(found, merged);
        // What was dropped is no longer on disk: a second start finds no problem.
        assert!(
            check::check(&scratch.path).unwrap().is_clean(),
            "seed {seed}"
        );
        let again = World::with(start(&scratch.path, 2).unwrap().keyspaces, 0).content();
        assert_eq!(again, found);
    }
}

const INCR: &str = "*2\r\n$4\r\nINCR\r\n$1\r\nb\r\n";

/// Starts after a power failure from one shard's two files, beside idle shards. Returns the counter of [`INCR`] and the offset.
fn after_power_failure(shards: usize, files: [&[u8]; 2]) -> (String, u64) {
    let scratch = Scratch::new();
    let mut manifest = manifest_of("an-earlier-run", Durability::Relaxed);
    let names = lay_down(&scratch.path, &mut manifest, &vec![Vec::new(); shards], 2);
    // The slot of the key is 3300.
    for (name, content) in names[3300 % shards * 2..].iter().zip(files) {
        std::fs::write(scratch.path.join(name), content).unwrap();
    }
    let recovered = start(&scratch.path, 1).unwrap();
    let counter = World::with(recovered.keyspaces, 0).harness.line("GET b");
    (counter, recovered.position.offset)
}

/// The position of a file that begins at `offset`.
fn history(offset: u64) -> String {
    format!("#HISTORY:1/{}/0/{offset}\r\n", "a".repeat(40))
}

/// A cluster node's first log, with `count` appends that each advance the offset by 100.
fn increments(count: usize) -> String {
    let body = format!("{INCR}#OFFSET:100\r\n");
    let append = format!("#AT:1\r\n#N:1/{}\r\n{body}", body.len());
    format!("{}#N:0/0\r\n{}", history(0), append.repeat(count))
}

#[test]
fn a_lost_sector_ends_the_log_wherever_it_begins() {
    let append_bytes = increments(1).len() - increments(0).len();
    for padding in 0..append_bytes {
        let padding = format!("#{}\r\n", " ".repeat(padding));
        let mut log = format!("{padding}{}", increments(30)).into_bytes();
        log[512..1024].fill(0);
        let whole = (512 - padding.len() - increments(0).len()) / append_bytes;
        for shards in [1, 2] {
            let expected = (format!("$1\r\n{whole}\r\n"), 100 * whole as u64);
            let (counter, offset) = after_power_failure(shards, [&log, b""]);
            // A single log may also keep the command of the next append.
            let has_next = shards == 1 && counter == format!("$1\r\n{}\r\n", whole + 1);
            assert!(has_next || counter == expected.0, "{counter:?}");
            assert_eq!(offset, expected.1);
        }
    }
}

#[test]
fn the_offset_at_which_a_file_begins_does_not_count_if_the_previous_file_has_lost_appends() {
    let next = format!("{}#OFFSET:0\r\n#N:3/0\r\n", history(300));
    for shards in [1, 2] {
        for length in 0..=next.len() {
            let files = [increments(2), next[..length].to_owned()];
            let found = after_power_failure(shards, files.each_ref().map(String::as_bytes));
            assert_eq!(found, ("$1\r\n2\r\n".to_owned(), 200), "{length}");
        }
    }
}

#[test]
fn appends_from_before_a_change_to_always_are_kept_without_the_journal() {
    let scratch = Scratch::new();
    let mut manifest = manifest_of("an-earlier-run", Durability::Always);
    manifest.has_journal = true;
    let logs = [increments(3).into_bytes(), Vec::new()];
    lay_down(&scratch.path, &mut manifest, &logs, 1);
    let mut left = World::with(start(&scratch.path, 1).unwrap().keyspaces, 0);
    assert_eq!(left.harness.line("GET b"), "$1\r\n3\r\n");
}

#[test]
fn damage_in_the_middle_stops_the_start_and_mending_keeps_one_moment_of_all_shards() {
    for seed in 0..30 {
        let mut random = Random::new(seed);
        let scratch = Scratch::new();
        let mut world = World::new(1 + random.below(4) as usize, 0);
        let (mut moments, mut ends) = (vec![world.content()], Vec::new());
        for _ in 0..60 {
            world.unit(&commands(&mut random));
            moments.push(world.content());
            ends.push(world.logs.clone());
            if random.below(5) == 0 {
                world.epoch();
            }
        }
        let mut logs = world.logs.clone();
        let hit = (0..logs.len())
            .max_by_key(|shard| logs[*shard].len())
            .unwrap();
        let from = random.below(logs[hit].len() as u64) as usize;
        let command = logs[hit][from..].windows(3).position(|at| at == b"\r\n*");
        let Some(at) = command.map(|at| from + at + 2) else {
            continue;
        };
        logs[hit][at] = b'?';
        let mut manifest = manifest_of(&boot_id(), Durability::Relaxed);
        lay_down(&scratch.path, &mut manifest, &logs, 1);
        let text = start(&scratch.path, 2).err().expect("it is refused");
        assert!(
            text.contains("Bad file format") && text.contains("slotwise-dump check"),
            "{text}"
        );
        let found = check::check(&scratch.path).unwrap();
        assert!(found.stops_start && found.lines.iter().any(|line| line.contains("corrupt")));
        let copies = found.mend.expect("it can be mended").apply().unwrap();
        assert!(!copies.is_empty());
        let recovered = start(&scratch.path, 3).unwrap();
        let content = World::with(recovered.keyspaces, 0).content();
        let lost = ends.iter().position(|logs| logs[hit].len() > at).unwrap();
        assert_eq!(
            content, moments[lost],
            "seed {seed}: all before the unit that is damaged"
        );
    }
}

/// Logs of an earlier version contain no moments: then they are cut to the last epoch before the damage, or without one each
/// log by itself.
#[test]
fn damaged_logs_without_moments_are_cut_to_an_epoch_however_long_ago_that_was() {
    for epochs in [0, 1, 100] {
        let scratch = Scratch::new();
        let mut world = World::new(4, 0);
        world.is_legacy = true;
        let mut moments = Vec::new();
        for round in 0..epochs + 20 {
            world.unit(
                &(0..8)
                    .map(|n| format!("SET s:{n} {round}"))
                    .collect::<Vec<_>>(),
            );
            moments.push(world.content());
            if round < epochs {
                world.epoch();
            }
        }
        let mut logs: Vec<Vec<u8>> = world.logs.iter().map(|log| without_moments(log)).collect();
        // After the first epoch of one log, where the others have many more; or at its end.
        let first = memchr::memmem::find(&logs[2], b"#SEAL:").map(|at| at + 24);
        let at = first.unwrap_or(logs[2].len() - 12);
        logs[2][at] = b'?';
        let mut manifest = manifest_of(&boot_id(), Durability::Relaxed);
        lay_down(&scratch.path, &mut manifest, &logs, 1);
        let found = check::check(&scratch.path).unwrap();
        assert!(found.stops_start, "{:?}", found.lines);
        found.mend.unwrap().apply().unwrap();
        let mut left = World::with(start(&scratch.path, 2).unwrap().keyspaces, 0);
        match epochs {
            0 => assert_eq!(left.harness.line("DBSIZE"), ":8\r\n"),
            _ => assert_eq!(left.content(), moments[0]),
        }
    }
}

#[test]
fn repairing_the_end_of_an_idle_log_keeps_the_later_epochs_of_the_others() {
    let scratch = Scratch::new();
    let mut world = World::new(4, 0);
    world.unit(&["MSET a 1 b 2 c 3 d 4".to_owned()]);
    for _ in 0..100 {
        world.unit(&["INCR a".to_owned()]);
        world.epoch();
    }
    let mut logs = world.logs.clone();
    let idle = logs
        .iter_mut()
        .filter(|it| !it.is_empty())
        .min_by_key(|it| it.len());
    idle.unwrap().extend(b"garbage\r\n");
    let mut manifest = manifest_of(&boot_id(), Durability::Relaxed);
    lay_down(&scratch.path, &mut manifest, &logs, 1);
    let found = check::check(&scratch.path).unwrap();
    assert!(found.stops_start, "{:?}", found.lines);
    found.mend.unwrap().apply().unwrap();
    let mut left = World::with(start(&scratch.path, 2).unwrap().keyspaces, 0);
    assert_eq!(left.content(), world.content());
}

/// A log as earlier versions wrote it, including seals.
fn without_moments(log: &[u8]) -> Vec<u8> {
    let (mut out, mut unsealed) = (Vec::new(), Unsealed::default());
    for line in log.split_inclusive(|byte| *byte == b'\n') {
        if line.starts_with(b"#SEAL:") {
            unsealed.seal(&mut out);
        } else if !line.starts_with(b"#AT:") {
            unsealed.update(line);
            out.extend_from_slice(line);
        }
    }
    out
}

/// A kind of damage to a log: its name, the change, whether a start continues with it, and how many of the last units may be
/// lost.
type Damage = (&'static str, fn(&mut Vec<u8>), bool, usize);

#[test]
fn a_check_says_what_a_start_does_and_a_repair_costs_what_was_written_last() {
    fn last_command(log: &[u8]) -> usize {
        memchr::memmem::rfind(log, b"*3\r\n$3\r\nSET").unwrap()
    }
    let damages: [Damage; 8] = [
        ("nothing", |_| {}, true, 0),
        (
            "zeros behind the end",
            |log| log.resize(log.len() + 5000, 0),
            true,
            0,
        ),
        (
            "another line end",
            |log| *log.last_mut().unwrap() = b'?',
            true,
            0,
        ),
        (
            "three bytes less",
            |log| log.truncate(log.len() - 3),
            true,
            1,
        ),
        (
            "zeros instead of the last bytes",
            |log| {
                let end = log.len();
                log[end - 5..].fill(0);
            },
            true,
            1,
        ),
        (
            "another first byte",
            |log| {
                let at = last_command(log);
                log[at] = b'+';
            },
            false,
            1,
        ),
        (
            "another command",
            |log| {
                let at = last_command(log) + 9;
                log[at] = b'X';
            },
            false,
            1,
        ),
        (
            "another value in the middle",
            |log| {
                let at =
                    memchr::memmem::find(&log[log.len() / 2..], b"value").unwrap() + log.len() / 2;
                log[at] ^= 1;
            },
            false,
            40,
        ),
    ];
    for shards in [1, 4] {
        for (what, damage, starts, lost_max) in damages {
            let scratch = Scratch::new();
            let mut world = World::new(shards, 0);
            let mut moments = vec![world.content()];
            for n in 0..60 {
                world.unit(&[format!("SET key:{n} value:{n}")]);
                moments.push(world.content());
                if n % 8 == 7 && n < 56 {
                    world.seal();
                }
            }
            let mut logs = world.logs.clone();
            // The last log that was written to.
            let hit = (0..shards)
                .max_by_key(|shard| world.moments[*shard])
                .unwrap();
            damage(&mut logs[hit]);
            let mut manifest = manifest_of(&boot_id(), Durability::Relaxed);
            lay_down(&scratch.path, &mut manifest, &logs, 1);
            let found = check::check(&scratch.path).unwrap();
            assert_eq!(
                found.stops_start, !starts,
                "{what}, {shards} shards: {:?}",
                found.lines
            );
            let is_intact = lost_max == 0 && !logs[hit].ends_with(&[0]);
            assert_eq!(found.is_clean(), is_intact, "{what}: {:?}", found.lines);
            if !starts {
                assert!(start(&scratch.path, 2).is_err(), "{what}, {shards} shards");
                found.mend.expect("it can be mended").apply().unwrap();
            }
            let recovered = start(&scratch.path, 2).unwrap_or_else(|text| panic!("{what}: {text}"));
            let content = World::with(recovered.keyspaces, 0).content();
            let kept = moments.iter().rposition(|moment| *moment == content);
            let kept =
                kept.unwrap_or_else(|| panic!("{what}, {shards} shards: what is left never was"));
            assert!(
                60 - kept <= lost_max,
                "{what}, {shards} shards: {kept} of 60"
            );
            assert!(check::check(&scratch.path).unwrap().is_clean(), "{what}");
        }
    }
}

#[test]
fn a_log_that_is_missing_stops_the_start_and_cannot_be_mended() {
    for shards in [1, 4] {
        let scratch = Scratch::new();
        let mut world = World::new(shards, 0);
        (0..20).for_each(|n| drop(world.unit(&[format!("SET key:{n} 1")])));
        let mut manifest = manifest_of(&boot_id(), Durability::Relaxed);
        let names = lay_down(&scratch.path, &mut manifest, &world.logs, 1);
        std::fs::remove_file(scratch.path.join(&names[0])).unwrap();
        let found = check::check(&scratch.path).unwrap();
        assert!(found.stops_start && found.mend.is_none());
        assert!(found.lines[0].contains(&names[0]), "{:?}", found.lines);
        assert!(start(&scratch.path, 2).err().unwrap().contains(&names[0]));
    }
}

#[test]
fn what_redis_would_refuse_in_a_log_is_refused_with_file_and_offset() {
    let ok = "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n1\r\n";
    for (rest, text) in [
        (
            "*1\r\n$3\r\nFOO\r\n",
            "Unknown command 'FOO' reading the append only file",
        ),
        ("*1\r\n$3\r\nSET\r\n", "invalid command"),
        (
            "*2\r\n$6\r\nSELECT\r\n$2\r\n99\r\n",
            "selects database '99'",
        ),
        (
            "*3\r\n$5\r\nFCALL\r\n$1\r\nf\r\n$1\r\n0\r\n",
            "has a script at offset 27",
        ),
        ("nonsense", "offset 27"),
    ] {
        let scratch = Scratch::new();
        let logs = [format!("{ok}{rest}").into_bytes()];
        let mut manifest = manifest_of(&boot_id(), Durability::Relaxed);
        let names = lay_down(&scratch.path, &mut manifest, &logs, 1);
        let said = start(&scratch.path, 1).err().expect(rest);
        assert!(said.contains(text) && said.contains(&names[0]), "{said}");
    }
    // A key of another shard.
    let scratch = Scratch::new();
    let logs = [ok.as_bytes().to_vec(), ok.as_bytes().to_vec()];
    let mut manifest = manifest_of(&boot_id(), Durability::Relaxed);
    lay_down(&scratch.path, &mut manifest, &logs, 1);
    let said = start(&scratch.path, 1).err().unwrap();
    assert!(said.contains("belongs to another shard's file"), "{said}");
}

#[test]
fn scripts_in_a_log_are_run_again() {
    let script = |words: &[&str]| {
        let owned: slotwise_foundation::resp::request::OwnedArgs =
            words.iter().map(|word| word.as_bytes()).collect();
        let mut log = format!("*{}\r\n", words.len()).into_bytes();
        for word in owned.args(Default::default()).iter_from(0) {
            log.extend(format!("${}\r\n", word.len()).bytes());
            log.extend([word, b"\r\n"].concat());
        }
        log
    };
    let sha = slotwise_script::Sha::of(b"return redis.call('INCR', KEYS[1])");
    let logs = [[
        script(&["SET", "n", "40"]),
        script(&[
            "EVAL",
            "redis.call('SET', KEYS[1], redis.call('GET', 'n') + ARGV[1]); \
             redis.call('SELECT', 4); redis.call('PING'); redis.call('SET', 'four', 'x'); \
             return redis.pcall('INCR', 'four')",
            "1",
            "n",
            "1",
        ]),
        script(&["EVAL", "return redis.call('INCR', 'word')", "0"]),
        script(&["SET", "word", "w"]),
        script(&["EVAL", "return redis.call('INCR', 'word')", "0"]),
        script(&["SCRIPT", "LOAD", "return redis.call('INCR', KEYS[1])"]),
        script(&["MULTI"]),
        script(&["EVALSHA", sha.as_str(), "1", "n"]),
        script(&["EXEC"]),
        script(&["EVALSHA", &"0".repeat(40), "0"]),
        script(&["EVAL", "return nonsense(", "0"]),
        script(&["SET", "last", "1"]),
    ]
    .concat()];
    let scratch = Scratch::new();
    let mut manifest = manifest_of(&boot_id(), Durability::Relaxed);
    lay_down(&scratch.path, &mut manifest, &logs, 1);
    let recovered = start(&scratch.path, 2).unwrap();
    let in_four = recovered.keyspaces.iter().flat_map(|one| one.entries(4));
    let in_four: Vec<&[u8]> = in_four.map(|entry| entry.key()).collect();
    assert_eq!(in_four, [b"four"]);
    let mut world = World::with(recovered.keyspaces, 0);
    for (key, value) in [("n", "42"), ("word", "w"), ("last", "1")] {
        let reply = world.harness.line(&format!("GET {key}"));
        assert!(reply.ends_with(&format!("{value}\r\n")), "{key}: {reply}");
    }
}

#[test]
fn a_snapshot_of_all_that_lies_there_is_made_without_touching_it() {
    let scratch = Scratch::new();
    let mut random = Random::new(5);
    let mut world = World::new(3, 0);
    for _ in 0..60 {
        world.unit(&commands(&mut random));
    }
    let mut manifest = manifest_of(&boot_id(), Durability::Relaxed);
    lay_down(&scratch.path, &mut manifest, &world.logs, 1);
    let out = scratch.path.join("out.rdb");
    export::merge(
        &scratch.path,
        &out,
        slotwise_store::persistence::compression::Compression::None,
        false,
        crate::Partial::Refuse,
    )
    .unwrap();
    let other = Scratch::new();
    std::fs::rename(&out, other.path.join("dump.rdb")).unwrap();
    let text = inspect::info(&other.path).unwrap().text;
    assert!(text.contains("snapshot, version 10"), "{text}");
    let places = choice::Places {
        dir: other.path.clone(),
        log_directory: "logs".to_owned(),
        log_name: "a.aof".to_owned(),
        snapshot: "dump.rdb".to_owned(),
    };
    let chosen = choice::choose_in(&places).unwrap();
    let config = Arc::new(Config::default());
    let recovered = recover(chosen, &config, 2, &Status::default());
    let recovered = recovered.unwrap().unwrap();
    assert!(recovered.needs_base && recovered.manifest.taken.len() == 1);
    assert_eq!(
        World::with(recovered.keyspaces, 0).content(),
        world.content()
    );
}
