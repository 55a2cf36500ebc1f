//! The append-only directory of Redis: its manifest, and how it is kept up to date for a way back.
//!
//! With `appendonly yes` Redis loads only this directory, whatever snapshot lies beside it, and then overwrites the snapshot. So
//! when this server has taken over such a directory, each of its snapshots becomes the beginning of a new set there
//! ([`keep_up`]): a Redis that is started here again has what was last saved.
//!
//! ```text
//! file appendonly.aof.1.base.rdb seq 1 type b
//! file appendonly.aof.1.incr.aof seq 1 type i
//! ```
//!
//! A base, incremental files in the order of their numbers, and history files (`h`), which are waiting to be deleted.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::manifest::Taken;
use super::taken::{files_of_redis, is_accounted_for};
use crate::persistence::file::opened;
use slotwise_foundation::base::data_file::{self, Access};
use slotwise_foundation::base::number::{parse_i64, parse_u64};
use slotwise_foundation::base::sys;
use slotwise_foundation::base::words::{self, split};
use slotwise_foundation::config::Config;

/// The longest line that Redis reads.
const LINE_MAX: usize = 1024;
/// Begins the comment in which BACKUP notes the size of its incremental file.
pub const SEALED_SIZE: &str = "# slotwise-backup-1 ";

/// The files in a manifest of Redis.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RedisManifest {
    /// The base.
    pub base: Option<String>,
    /// The incremental files in order.
    pub incrementals: Vec<String>,
    /// Whether it lists history files.
    pub has_history: bool,
    /// In a backup: the size of the last file when it was sealed.
    pub sealed_bytes: Option<u64>,
}

impl RedisManifest {
    /// Parses the text. The error is Redis's, with the line number.
    pub fn parse(text: &[u8]) -> Result<RedisManifest, (usize, &'static str)> {
        const FORMAT: &str = "Invalid AOF manifest file format";
        if text.is_empty() {
            return Err((0, "Found an empty AOF manifest"));
        }
        let mut manifest = RedisManifest::default();
        let mut last = 0;
        for (at, line) in text.split_inclusive(|byte| *byte == b'\n').enumerate() {
            let wrong = |reason| (at + 1, reason);
            if let Some(size) = line.strip_prefix(SEALED_SIZE.as_bytes()) {
                manifest.sealed_bytes = parse_u64(size.trim_ascii());
            }
            if line.first() == Some(&b'#') {
                continue;
            }
            if line.last() != Some(&b'\n') || line.len() >= LINE_MAX {
                return Err(wrong("The AOF manifest file contains too long line"));
            }
            let line = line.trim_ascii();
            let words = split(line).ok_or(wrong(FORMAT))?;
            if words.len() < 6 || words.len() % 2 == 1 {
                return Err(wrong(FORMAT));
            }
            let (mut name, mut number, mut kind) = (None, 0, None);
            for pair in words.chunks_exact(2) {
                let (key, value) = (&pair[0], &pair[1]);
                if key.eq_ignore_ascii_case(b"file") {
                    if value.contains(&b'/') || value.is_empty() {
                        return Err(wrong("File can't be a path, just a filename"));
                    }
                    let value = String::from_utf8(value.clone()).map_err(|_| wrong(FORMAT))?;
                    name = Some(value);
                } else if key.eq_ignore_ascii_case(b"seq") {
                    number = parse_i64(value).unwrap_or(0);
                } else if key.eq_ignore_ascii_case(b"type") {
                    kind = value.first().copied();
                }
            }
            let (Some(name), Some(kind)) = (name, kind) else {
                return Err(wrong(FORMAT));
            };
            if number == 0 {
                return Err(wrong(FORMAT));
            }
            match kind {
                b'b' if manifest.base.is_some() => {
                    return Err(wrong("Found duplicate base file information"));
                }
                b'b' => manifest.base = Some(name),
                b'h' => manifest.has_history = true,
                b'i' if number <= last => {
                    return Err(wrong("Found a non-monotonic sequence number"));
                }
                b'i' => {
                    last = number;
                    manifest.incrementals.push(name);
                }
                _ => return Err(wrong("Unknown AOF file type")),
            }
        }
        Ok(manifest)
    }

    /// The files to load, in order.
    pub fn files(&self) -> impl Iterator<Item = &str> {
        self.base
            .iter()
            .chain(&self.incrementals)
            .map(String::as_str)
    }
}

/// A number that is in no file name of an earlier set.
fn next_number(earlier: &[PathBuf]) -> u64 {
    let number = |path: &PathBuf| {
        let name = path.file_name()?.to_str()?;
        name.rsplit('.').nth(2)?.parse::<u64>().ok()
    };
    earlier.iter().filter_map(number).max().unwrap_or(0) + 1
}

/// Creates the files of a set in `logs` that begins with a snapshot; `earlier` are the files that are there. Returns the new files
/// and the text of their manifest: until the caller has written that, the earlier files are valid.
pub fn create(
    snapshot: &Path,
    logs: &Path,
    prefix: &str,
    earlier: &[PathBuf],
) -> io::Result<([PathBuf; 2], Vec<u8>)> {
    let number = next_number(earlier);
    let base = format!("{prefix}.{number}.base.rdb");
    let log = format!("{prefix}.{number}.incr.aof");
    // Redis replaces both files and never modifies them, so they can be hard links to the same data.
    if fs::hard_link(snapshot, logs.join(&base)).is_err() {
        opened(|| fs::copy(snapshot, logs.join(&base)))?;
        opened(|| File::open(logs.join(&base)))?.sync_all()?;
    }
    opened(|| data_file::create_for_appending(&logs.join(&log), Access::Like(snapshot)))?
        .sync_all()?;
    opened(|| sys::sync_directory(logs))?;
    let files = [logs.join(&base), logs.join(&log)];
    Ok((files, manifest_text(&base, &log, number)))
}

/// The manifest of a base and one incremental file with this sequence number.
pub fn manifest_text(base: &str, log: &str, number: u64) -> Vec<u8> {
    let mut manifest = Vec::new();
    for (name, kind) in [(base, "b"), (log, "i")] {
        manifest.extend_from_slice(b"file ");
        match name
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\''))
        {
            true => manifest.extend_from_slice(name.as_bytes()),
            false => words::quote(&mut manifest, name.as_bytes()),
        }
        manifest.extend_from_slice(format!(" seq {number} type {kind}\n").as_bytes());
    }
    manifest
}

/// Where Redis's own manifest is kept once a snapshot of this server has taken the place of its files.
fn kept_manifest(manifest: &Path) -> PathBuf {
    let mut name = manifest.as_os_str().to_owned();
    name.push(".before-slotwise");
    PathBuf::from(name)
}

/// This server has written its snapshot: makes the set of Redis that it has taken over (`taken`) begin with it. A set that
/// contains anything else, or is in use, stays as it is. Redis's own files stay too, with a copy of their manifest; those of
/// earlier snapshots go. Returns whether there is such a set.
pub fn keep_up(config: &Config, taken: &[Taken]) -> io::Result<bool> {
    let (dir, prefix) = (&config.dir, &config.appendfilename);
    let logs = dir.join(&config.appenddirname);
    let path = logs.join(format!("{prefix}.manifest"));
    let text = match opened(|| fs::read(&path)) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error),
    };
    let Ok(manifest) = RedisManifest::parse(&text) else {
        return Ok(false);
    };
    let files: Vec<PathBuf> = manifest.files().map(|name| logs.join(name)).collect();
    let is_taken = |path: &PathBuf| is_accounted_for(taken, dir, path);
    let is_in_use = |path: &PathBuf| {
        opened(|| File::open(path)).is_ok_and(|file| sys::is_open_elsewhere(&file))
    };
    if files.is_empty() || !files.iter().all(is_taken) || files.iter().any(is_in_use) {
        return Ok(false);
    }
    let kept = kept_manifest(&path);
    let is_first = !kept.exists();
    if is_first {
        opened(|| sys::replace_file(&kept, &text))?;
    }
    let earlier = files_of_redis(dir, &logs, prefix);
    let (_, manifest) = create(&dir.join(&config.dbfilename), &logs, prefix, &earlier)?;
    opened(|| sys::replace_file(&path, &manifest))?;
    if !is_first {
        for file in &files {
            fs::remove_file(file)?; // an earlier snapshot
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_lists_its_base_and_its_incremental_files_in_order() {
        let text = b"# comment\n\
            file a.2.base.rdb seq 2 type b\n\
            FILE a.1.base.rdb SEQ 1 TYPE h\n\
            file \"a \\x41\" seq 3 type i newer thing\n\
            file a.4.incr.aof seq 4 type i\n";
        let manifest = RedisManifest::parse(text).unwrap();
        let files: Vec<&str> = manifest.files().collect();
        assert_eq!(files, ["a.2.base.rdb", "a A", "a.4.incr.aof"]);
        assert!(manifest.has_history);
    }

    #[test]
    fn what_redis_refuses_is_refused_with_its_text_and_the_line() {
        let good = "file a seq 1 type i\n";
        for (text, line, reason) in [
            ("", 0, "Found an empty AOF manifest"),
            ("\n", 1, "Invalid AOF manifest file format"),
            ("file a seq 1\n", 1, "Invalid AOF manifest file format"),
            (
                "file a seq 1 type i",
                1,
                "The AOF manifest file contains too long line",
            ),
            (
                "file a/b seq 1 type i\n",
                1,
                "File can't be a path, just a filename",
            ),
            (
                "file a seq 0 type i\n",
                1,
                "Invalid AOF manifest file format",
            ),
            ("file a seq 1 type x\n", 1, "Unknown AOF file type"),
            (
                "file b seq 1 type i\n",
                2,
                "Found a non-monotonic sequence number",
            ),
        ] {
            let text = if line == 2 {
                format!("{good}{text}")
            } else {
                text.to_owned()
            };
            assert_eq!(
                RedisManifest::parse(text.as_bytes()),
                Err((line, reason)),
                "{text}"
            );
        }
        let long = format!("file {} seq 1 type i\n", "a".repeat(2000));
        let two_bases = b"file a seq 1 type b\nfile b seq 2 type b\n";
        assert!(RedisManifest::parse(long.as_bytes()).is_err());
        assert_eq!(
            RedisManifest::parse(two_bases),
            Err((2, "Found duplicate base file information"))
        );
    }
    #[test]
    fn a_set_that_was_taken_over_begins_with_each_new_snapshot_and_any_other_stays() {
        let scratch =
            std::env::temp_dir().join(format!("slotwise-redis-set-{}", std::process::id()));
        let logs = scratch.join("appendonlydir");
        fs::create_dir_all(&logs).unwrap();
        let mut config = Config::default();
        config.dir = scratch.clone();
        let snapshot = scratch.join("dump.rdb");
        let manifest = logs.join("appendonly.aof.manifest");
        fs::write(&snapshot, b"first").unwrap();
        assert!(!keep_up(&config, &[]).unwrap(), "there is none");
        let log = logs.join("appendonly.aof.1.incr.aof");
        let text = b"file appendonly.aof.1.incr.aof seq 1 type i\n";
        fs::write(&log, b"*1\r\n$4\r\nPING\r\n").unwrap();
        fs::write(&manifest, text).unwrap();
        assert!(
            !keep_up(&config, &[]).unwrap(),
            "it belongs to another server"
        );
        let taken = crate::persistence::aof::taken::beside(&config);
        let in_use = File::open(&log).unwrap();
        assert!(!keep_up(&config, &taken).unwrap(), "a Redis is running");
        drop(in_use);
        let base_of = || {
            let now = RedisManifest::parse(&fs::read(&manifest).unwrap()).unwrap();
            fs::read(logs.join(now.base.unwrap())).unwrap()
        };
        // Only a snapshot of ours counts as one.
        let ours = |key: &str| {
            let mut text = b"REDIS0010\xfa\x0cslotwise-ver\x051.0.0".to_vec();
            text.extend_from_slice(key.as_bytes());
            text
        };
        for key in ["first", "second", "third"] {
            fs::remove_file(&snapshot).unwrap(); // as a rename does, this leaves linked files alone
            fs::write(&snapshot, ours(key)).unwrap();
            assert!(keep_up(&config, &taken).unwrap());
            assert_eq!(base_of(), ours(key));
        }
        assert_eq!(fs::read(kept_manifest(&manifest)).unwrap(), text);
        assert!(log.is_file());
        assert_eq!(files_of_redis(&scratch, &logs, "appendonly.aof").len(), 4);
        fs::remove_dir_all(&scratch).unwrap();
    }
}
