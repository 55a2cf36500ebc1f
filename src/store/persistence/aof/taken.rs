//! Files of other kinds beside a set: the snapshot, and files that Redis has left.
//!
//! The manifest notes the files that were there when the set was begun, so that a later start does not ask whether they are
//! another data set. Comparing name, size and time costs nothing; the checksum recognizes a file that was copied, renamed or
//! given a new owner. Each snapshot saved while the set is written is recorded too, so one without a record was restored, or
//! saved with `appendonly no`.

use std::fs::{self, File, Metadata};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;

use xxhash_rust::xxh64::Xxh64;

use super::manifest::Taken;
use super::status::LogStatus;
use crate::persistence::file::{RealDisk, opened};
use crate::persistence::guard;
use crate::persistence::parts::{self, Origin};
use slotwise_foundation::base::sort::ColdSort;
use slotwise_foundation::config::Config;

/// In a longer file the checksum covers this many pieces of [`PIECE`] bytes, the beginning and the end included. Snapshots end
/// with a checksum of the whole file, and logs grow at their end.
const PIECES: u64 = 64;
const PIECE: u64 = 1 << 20;

/// When a file's content was last changed, in Unix nanoseconds.
pub fn modified_ns(facts: &Metadata) -> u64 {
    let ns = i128::from(facts.mtime()) * 1_000_000_000 + i128::from(facts.mtime_nsec());
    u64::try_from(ns).unwrap_or(0)
}

/// A checksum of a file's content.
fn checksum_of(path: &Path) -> io::Result<u64> {
    let mut file = opened(|| File::open(path))?;
    let length = file.metadata()?.len();
    let mut hash = Xxh64::new(length);
    let mut piece = Vec::new();
    let last = length.saturating_sub(PIECE);
    let is_short = length <= PIECES * PIECE;
    let pieces = if is_short {
        length.div_ceil(PIECE)
    } else {
        PIECES
    };
    for number in 0..pieces {
        let from = match is_short {
            true => number * PIECE,
            false => {
                last / (PIECES - 1) * number
                    + if number == PIECES - 1 {
                        last % (PIECES - 1)
                    } else {
                        0
                    }
            }
        };
        file.seek(SeekFrom::Start(from))?;
        piece.clear();
        (&mut file).take(PIECE).read_to_end(&mut piece)?;
        hash.update(&piece);
    }
    Ok(hash.digest())
}

/// Notes a file under the path that it has, or will have, relative to the server's directory.
pub fn note(path: &Path, name: &str) -> io::Result<Taken> {
    let facts = fs::metadata(path)?;
    Ok(Taken {
        name: name.to_owned(),
        bytes: facts.len(),
        modified_ns: modified_ns(&facts),
        checksum: Some(checksum_of(path)?),
    })
}

/// Whether a file is one of those noted: by name and time, or else by content.
pub fn is_known(taken: &[Taken], path: &Path, name: &str) -> bool {
    let Ok(facts) = fs::metadata(path) else {
        return false;
    };
    let alike: Vec<&Taken> = taken
        .iter()
        .filter(|one| one.bytes == facts.len())
        .collect();
    let is_it = |one: &Taken| {
        one.name == name
            && (one.modified_ns == modified_ns(&facts)
                || one.checksum.is_none() && is_as_old(path, one))
    };
    if alike.iter().any(|one| is_it(one)) {
        return true;
    }
    let has = |checksum| alike.iter().any(|one| one.checksum == Some(checksum));
    !alike.is_empty() && checksum_of(path).is_ok_and(has)
}

/// Whether a file could be one that was noted without a checksum, since it has the same size and was not written later. A log
/// only grows, and a snapshot contains the time at which it was written.
fn is_as_old(path: &Path, noted: &Taken) -> bool {
    let second = Origin::of(&RealDisk, path).second.unwrap_or(0);
    u64::try_from(second).is_ok_and(|second| second <= noted.modified_ns / 1_000_000_000)
}

/// Whether a file is noted exactly as it is now, including its time, so that the next check costs nothing.
pub fn is_noted(taken: &[Taken], path: &Path, name: &str) -> bool {
    fs::metadata(path).is_ok_and(|facts| {
        taken.iter().any(|one| {
            one.name == name
                && one.bytes == facts.len()
                && one.modified_ns == modified_ns(&facts)
                && one.checksum.is_some()
        })
    })
}

/// Whether a file contains nothing that this server does not have: it was noted, it is a snapshot that this server or an
/// earlier one of ours has written, or it is empty.
pub fn is_accounted_for(taken: &[Taken], dir: &Path, path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|facts| facts.len() == 0)
        || is_known(taken, path, &name_below(dir, path))
        || Origin::of(&RealDisk, path).is_ours
}

/// A file's path relative to the server's directory.
pub fn name_below(dir: &Path, path: &Path) -> String {
    path.strip_prefix(dir)
        .unwrap_or(path)
        .to_string_lossy()
        .into_owned()
}

/// Whether `name` is a name that Redis gives to a file of the set `prefix` in its append-only directory, the manifest included.
fn is_redis_file(prefix: &str, name: &str) -> bool {
    let Some(rest) = name
        .strip_prefix(prefix)
        .and_then(|rest| rest.strip_prefix('.'))
    else {
        return false;
    };
    let words: Vec<&str> = rest.split('.').collect();
    match words[..] {
        ["manifest"] => true,
        [number, "base" | "incr", "rdb" | "aof"] => {
            number.bytes().all(|byte| byte.is_ascii_digit())
        }
        _ => false,
    }
}

/// Redis's files in a server's directory: its append-only directory `logs`, and the single log of versions before 7.0.
pub fn files_of_redis(dir: &Path, logs: &Path, prefix: &str) -> Vec<PathBuf> {
    let mut found: Vec<PathBuf> = opened(|| fs::read_dir(logs))
        .into_iter()
        .flatten()
        .flatten()
        .filter(|entry| is_redis_file(prefix, &entry.file_name().to_string_lossy()))
        .map(|entry| entry.path())
        .collect();
    found.cold_sort();
    found.push(dir.join(prefix));
    found.retain(|path| path.is_file());
    found
}

/// Files beside those of a server, to be noted when its set is begun.
pub fn beside(config: &Config) -> Vec<Taken> {
    let logs = config.dir.join(&config.appenddirname);
    let mut files = files_of_redis(&config.dir, &logs, &config.appendfilename);
    if !config.dbfilename.is_empty() {
        files.extend(
            parts::find(&RealDisk, &config.dir.join(&config.dbfilename)).unwrap_or_default(),
        );
    }
    note_all(&config.dir, &files)
}

/// Records the server's own snapshot in the manifest, if the AOF has every write that the snapshot has. Waits for the disk.
pub fn record_snapshot(config: &Config, status: &LogStatus) {
    if !status.on.load(Relaxed) || status.trouble().is_some() || config.dbfilename.is_empty() {
        return;
    }
    let Some(recorded) = status
        .lock_set()
        .as_ref()
        .map(|set| set.manifest().taken.clone())
    else {
        return;
    };
    let files = parts::find(&RealDisk, &config.dir.join(&config.dbfilename)).unwrap_or_default();
    let is_recorded = |file: &PathBuf| is_noted(&recorded, file, &name_below(&config.dir, file));
    if files.iter().all(is_recorded) || files.iter().any(|file| guard::is_unknown(file)) {
        return;
    }
    let files = note_all(&config.dir, &files);
    if let Some(set) = &mut *status.lock_set()
        && let Err(error) = set.supersede(&config.dbfilename, files)
    {
        log::warn!("Can't record the snapshot in the AOF manifest: {error}");
    }
}

/// Notes these files in a server's directory, without those that cannot be read.
pub fn note_all(dir: &Path, files: &[PathBuf]) -> Vec<Taken> {
    files
        .iter()
        .filter_map(|path| note(path, &name_below(dir, path)).ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_known_by_its_time_or_its_content_whatever_it_is_called() {
        let directory = std::env::temp_dir().join(format!("slotwise-taken-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        let (path, copy) = (directory.join("dump.rdb"), directory.join("copy.rdb"));
        for length in [0, 5, PIECE as usize, 3 * PIECE as usize + 7] {
            let mut content = vec![7; length];
            fs::write(&path, &content).unwrap();
            let taken = [note(&path, "dump.rdb").unwrap()];
            assert!(is_known(&taken, &path, "dump.rdb") && is_noted(&taken, &path, "dump.rdb"));
            fs::write(&copy, &content).unwrap();
            assert!(is_known(&taken, &copy, "copy.rdb"), "{length}");
            if let Some(last) = content.last_mut() {
                *last = 8;
                fs::write(&copy, &content).unwrap();
                assert!(!is_known(&taken, &copy, "copy.rdb"), "{length}");
            }
            content.push(7);
            fs::write(&copy, &content).unwrap();
            assert!(!is_known(&taken, &copy, "copy.rdb"), "{length}");
        }
        // A long file, of which only pieces are in the checksum: the end is among them.
        let long = File::create(&copy).unwrap();
        long.set_len(PIECES * PIECE + 12345).unwrap();
        let before = checksum_of(&copy).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&long, b"x", PIECES * PIECE + 12344).unwrap();
        assert_ne!(checksum_of(&copy).unwrap(), before);
        fs::remove_dir_all(&directory).unwrap();
    }

    #[test]
    fn without_a_checksum_a_copy_is_known_by_its_size_and_by_when_it_was_written() {
        let path = std::env::temp_dir().join(format!("slotwise-old-{}", std::process::id()));
        let snapshot = |second: &str| [b"REDIS0010\xfa\x05ctime\x04", second.as_bytes()].concat();
        fs::write(&path, snapshot("5000")).unwrap();
        let noted = Taken {
            modified_ns: 5_000_900_000_000,
            checksum: None,
            ..note(&path, "dump.rdb").unwrap()
        };
        let is_known = |name| is_known(std::slice::from_ref(&noted), &path, name);
        assert!(is_known("dump.rdb") && !is_known("other.rdb"));
        fs::write(&path, snapshot("5001")).unwrap();
        assert!(!is_known("dump.rdb"), "Redis has saved since");
        fs::write(&path, b"a log of 21 bytes....").unwrap();
        assert!(is_known("dump.rdb"));
        fs::remove_file(&path).unwrap();
    }

    #[test]
    fn names_of_redis_are_told_from_ours_and_from_those_of_another_set() {
        for (name, is) in [
            ("a.aof.manifest", true),
            ("a.aof.12.base.rdb", true),
            ("a.aof.1.incr.aof", true),
            ("a.aof.1.0.1.incr.aof", false),
            ("a.aof.slotwise.manifest", false),
            ("b.aof.1.incr.aof", false),
        ] {
            assert_eq!(is_redis_file("a.aof", name), is, "{name}");
        }
    }
}
