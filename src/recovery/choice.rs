//! Chooses the files that contain the data set.
//!
//! Our own append-only set comes first. Without one, the server loads what Redis would start from, and `dump.rdb` where Redis
//! would start empty. If there is such data beside our own set, only the operator can know which of the two should be served:
//! the start stops and asks. It does not ask about files that a server of ours has written, nor about files that were there
//! when the set was begun and have the same content (`persistence/aof/taken.rs`), even if they were copied since.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use slotwise_foundation::base::sys::error_text;
use slotwise_foundation::config::Config;
use slotwise_store::persistence::aof::hold::is_held;
use slotwise_store::persistence::aof::manifest::{self, Manifest, Taken};
use slotwise_store::persistence::aof::redis_set::RedisManifest;
use slotwise_store::persistence::aof::taken::{self, is_accounted_for, modified_ns};
use slotwise_store::persistence::file::RealDisk;
use slotwise_store::persistence::parts::{self, Origin};

/// Where the data set is.
#[derive(Debug)]
pub enum Choice {
    /// There is none: the data set is empty.
    Nothing,
    /// In our own append-only files.
    Own {
        /// The directory they are in.
        directory: PathBuf,
        /// The manifest that lists them.
        manifest: Manifest,
    },
    /// In files of Redis.
    Foreign(Foreign),
}

/// Files of Redis, or a snapshot.
#[derive(Clone, Debug, Default)]
pub struct Foreign {
    /// In the order in which they are loaded; a base among them is the first.
    pub files: Vec<PathBuf>,
    /// Files that a later start must not ask about.
    pub taken: Vec<Taken>,
    /// The first one is a base.
    pub has_base: bool,
    /// A snapshot by itself, of which expired keys are left out.
    pub is_snapshot: bool,
    /// `slotwise-dump` is loading: a snapshot may be compressed or a stream, and its expired keys are kept.
    pub is_for_tool: bool,
}

impl Choice {
    /// Whether there is nothing to load.
    pub fn is_nothing(&self) -> bool {
        matches!(self, Choice::Nothing)
    }

    /// Bytes of all files.
    pub fn bytes(&self) -> u64 {
        let size = |path: &Path| fs::metadata(path).map_or(0, |facts| facts.len());
        match self {
            Choice::Nothing => 0,
            Choice::Own {
                directory,
                manifest,
            } => manifest
                .generations
                .iter()
                .flat_map(|generation| &generation.files)
                .map(|file| size(&directory.join(&file.name)))
                .sum(),
            Choice::Foreign(foreign) => foreign.files.iter().map(|path| size(path)).sum(),
        }
    }
}

/// Where a server's files may be.
#[derive(Clone, Debug)]
pub struct Places {
    /// The server's directory.
    pub dir: PathBuf,
    /// `appenddirname`.
    pub log_directory: String,
    /// `appendfilename`.
    pub log_name: String,
    /// `dbfilename`; empty for none.
    pub snapshot: String,
}

impl Places {
    /// As the configuration says.
    pub fn of(config: &Config) -> Places {
        Places {
            dir: config.dir.clone(),
            log_directory: config.appenddirname.clone(),
            log_name: config.appendfilename.clone(),
            snapshot: config.dbfilename.clone(),
        }
    }

    /// The directory of append-only files.
    pub fn logs(&self) -> PathBuf {
        self.dir.join(&self.log_directory)
    }

    /// Our manifest.
    pub fn manifest(&self) -> PathBuf {
        self.logs().join(manifest::name_of(&self.log_name))
    }

    pub(super) fn redis_manifest(&self) -> PathBuf {
        self.logs().join(format!("{}.manifest", self.log_name))
    }

    pub(super) fn single_log(&self) -> PathBuf {
        self.dir.join(&self.log_name)
    }

    pub(super) fn snapshot_file(&self) -> PathBuf {
        self.dir.join(&self.snapshot)
    }

    /// Files beside our set that contain a data set, or may: those of Redis, and the snapshot.
    fn beside(&self) -> Vec<PathBuf> {
        let mut files = taken::files_of_redis(&self.dir, &self.logs(), &self.log_name);
        if !self.snapshot.is_empty() {
            files.extend(parts::all(&self.snapshot_file()));
        }
        files
    }

    /// These files as the manifest notes them.
    fn note(&self) -> Vec<Taken> {
        taken::note_all(&self.dir, &self.beside())
    }
}

/// When a file got its present content and name, even if it was copied here with its old date.
fn arrived_ns(facts: &Metadata) -> u64 {
    let ns = i128::from(facts.ctime()) * 1_000_000_000 + i128::from(facts.ctime_nsec());
    modified_ns(facts).max(u64::try_from(ns).unwrap_or(0))
}

fn is_file(path: &Path) -> bool {
    path.is_file()
}

/// Chooses what a server with `appendonly yes` starts from.
pub fn choose(config: &Config) -> Result<Choice, String> {
    choose_in(&Places::of(config))
}

/// The same for these places.
pub fn choose_in(places: &Places) -> Result<Choice, String> {
    let logs = places.logs();
    let redis = redis_set(places)?;
    let manifest = own_manifest(&places.manifest())?;
    // A manifest without files was written before the first files were complete.
    let was_begun = manifest.is_some();
    if let Some(mut manifest) = manifest.filter(|manifest| !manifest.generations.is_empty()) {
        ask_about_strangers(places, &manifest, redis.as_ref())?;
        renew_notes(places, &mut manifest);
        return Ok(Choice::Own {
            directory: logs,
            manifest,
        });
    }
    if let Some(foreign) = redis {
        return Ok(Choice::Foreign(foreign));
    }
    if !was_begun {
        orphans(places)?;
        tell_of_other_sets(places);
    }
    if is_file(&places.single_log()) {
        let path = places.single_log();
        return Ok(Choice::Foreign(Foreign {
            taken: places.note(),
            files: vec![path],
            has_base: true,
            is_snapshot: false,
            is_for_tool: false,
        }));
    }
    if places.snapshot.is_empty() {
        return Ok(Choice::Nothing);
    }
    let files = parts::find(&RealDisk, &places.snapshot_file()).map_err(|why| why.to_string())?;
    let Some(first) = files.first() else {
        return Ok(Choice::Nothing);
    };
    log::info!(
        "There are no append-only files yet: the data set is loaded from {}",
        first.display()
    );
    Ok(Choice::Foreign(Foreign {
        taken: places.note(),
        files,
        has_base: true,
        is_snapshot: true,
        is_for_tool: false,
    }))
}

/// Our manifest at a path, if there is one.
pub fn own_manifest(path: &Path) -> Result<Option<Manifest>, String> {
    let text = match fs::read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => {
            return Err(format!(
                "Can't read the manifest '{}': {error}",
                path.display()
            ));
        }
    };
    let text = String::from_utf8_lossy(&text);
    match Manifest::parse(&text) {
        Ok(manifest) => Ok(Some(manifest)),
        Err(problem) => Err(format!(
            "The manifest '{}' is invalid: {problem}. It lists the files of the data set: rebuild it with 'slotwise-dump check --fix', restore it from a backup, or \
             move the directory away to start without the AOF.",
            path.display()
        )),
    }
}

/// What Redis's manifest lists, if there is one.
pub(super) fn redis_set(places: &Places) -> Result<Option<Foreign>, String> {
    let path = places.redis_manifest();
    let text = match fs::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => {
            return Err(format!(
                "Fatal error: can't open the AOF manifest file {} for reading: {error}",
                path.display()
            ));
        }
    };
    let manifest = RedisManifest::parse(&text).map_err(|(line, reason)| {
        let shown = text
            .split(|byte| *byte == b'\n')
            .nth(line.saturating_sub(1));
        format!(
            "\n*** FATAL AOF MANIFEST FILE ERROR ***\nReading the manifest file {}, at line {line}\n>>> '{}'\n{reason}",
            path.display(),
            String::from_utf8_lossy(shown.unwrap_or_default())
        )
    })?;
    let logs = places.logs();
    let mut files: Vec<PathBuf> = manifest.files().map(|name| logs.join(name)).collect();
    if files.is_empty() {
        return Ok(None);
    }
    // Redis was stopped while it upgraded an old file: the manifest names the file, but it has not been moved yet.
    if let [only] = &files[..]
        && manifest.base.as_deref() == Some(&places.log_name)
        && !is_file(only)
        && is_file(&places.single_log())
    {
        files = vec![places.single_log()];
    }
    for file in &files {
        if !is_file(file) {
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            let error = fs::metadata(file).err().map_or_else(
                || "not a regular file".to_owned(),
                |error| error_text(error.raw_os_error().unwrap_or(0)),
            );
            return Err(format!(
                "Unable to obtain the AOF file {name} length. stat: {error}. The manifest {} lists it.",
                path.display()
            ));
        }
    }
    if let Some((last, sealed)) = files.last().zip(manifest.sealed_bytes)
        && let Ok(facts) = fs::metadata(last)
        && facts.len() < sealed
    {
        return Err(format!(
            "The backup is truncated: '{}' has {} of {sealed} bytes. Copy it again, or remove the comment from '{}' to load what is left.",
            last.display(),
            facts.len(),
            path.display()
        ));
    }
    Ok(Some(Foreign {
        taken: places.note(),
        files,
        has_base: manifest.base.is_some(),
        is_snapshot: false,
        is_for_tool: false,
    }))
}

/// An error if there are append-only files without a manifest: they contain data, but nothing says which of them are valid.
pub(super) fn orphans(places: &Places) -> Result<(), String> {
    let logs = places.logs();
    let Ok(entries) = fs::read_dir(&logs) else {
        return Ok(());
    };
    for entry in entries.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if is_log_of(&places.log_name, &name) && entry.metadata().is_ok_and(|facts| facts.len() > 0)
        {
            return Err(format!(
                "There are append-only files in '{}' (such as {name}) but no manifest. Rebuild it with 'slotwise-dump check --fix', restore {} (or Redis's \
                 {}.manifest) from a backup, or move the directory away to start without them.",
                logs.display(),
                manifest::name_of(&places.log_name),
                places.log_name
            ));
        }
    }
    Ok(())
}

/// Whether `name` is a file of the set `prefix`, ours or Redis's: numbers follow the prefix, and two words.
fn is_log_of(prefix: &str, name: &str) -> bool {
    let rest = name
        .strip_prefix(prefix)
        .and_then(|rest| rest.strip_prefix('.'));
    let words: Vec<&str> = rest.unwrap_or_default().split('.').collect();
    let [numbers @ .., "base" | "incr", "aof" | "rdb"] = &words[..] else {
        return false;
    };
    let is_number =
        |word: &&str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_digit());
    !numbers.is_empty() && numbers.iter().all(is_number)
}

/// Append-only files with other names belong to another server, or to this one before `appendfilename` was changed. Redis
/// ignores them, and so does this start; but if no server is writing them, it logs them.
fn tell_of_other_sets(places: &Places) {
    let logs = places.logs();
    for entry in fs::read_dir(&logs).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if !manifest::is_manifest(&name) {
            continue;
        }
        let other = own_manifest(&entry.path()).ok().flatten();
        if let Some(prefix) = other.as_ref().and_then(Manifest::prefix)
            && prefix != places.log_name
            && !is_held(&logs, prefix)
        {
            log::warn!(
                "'{}' has append-only files named '{prefix}', which are not loaded because this server uses '{}' (appendfilename)",
                logs.display(),
                places.log_name
            );
        }
    }
}

/// Notes the present state of the files beside the set, if the manifest has another one after a copy, a change of owner or an
/// upgrade.
fn renew_notes(places: &Places, manifest: &mut Manifest) {
    let files = places.beside();
    let is_noted = |path: &PathBuf| {
        taken::is_noted(&manifest.taken, path, &taken::name_below(&places.dir, path))
    };
    if !files.iter().all(is_noted) {
        manifest.taken = taken::note_all(&places.dir, &files);
    }
    manifest.is_version_1 = false;
}

/// Stops the start if there are other data sets beside our own that it was not made from.
pub(super) fn ask_about_strangers(
    places: &Places,
    manifest: &Manifest,
    redis: Option<&Foreign>,
) -> Result<(), String> {
    let is_known =
        |path: &Path| taken::is_known(&manifest.taken, path, &taken::name_below(&places.dir, path));
    let question = |stranger: &Path| {
        Err(format!(
            "There are two data sets: the append-only files of '{own}', and '{stranger}', which they were not created \
             from. To load '{stranger}', move '{own}' away; to load the append-only files, move '{stranger}' away. Then \
             restart.",
            own = places.manifest().display(),
            stranger = stranger.display()
        ))
    };
    if let Some(redis) = redis {
        let is_stranger = |path: &PathBuf| !is_accounted_for(&manifest.taken, &places.dir, path);
        if redis.files.iter().any(is_stranger) {
            return question(&places.redis_manifest());
        }
    }
    let single = places.single_log();
    let is_empty = fs::metadata(&single).is_ok_and(|facts| facts.len() == 0);
    if is_file(&single) && !is_empty && !is_known(&single) {
        return question(&single);
    }
    let snapshot = places.snapshot_file();
    if places.snapshot.is_empty() || !is_file(&snapshot) {
        return Ok(());
    }
    if is_ours(&snapshot) || !is_newer(places, manifest, &snapshot) || is_known(&snapshot) {
        return Ok(());
    }
    question(&snapshot)
}

/// Whether we wrote a snapshot, according to its own facts.
fn is_ours(path: &Path) -> bool {
    Origin::of(&RealDisk, path).is_ours
}

/// When a snapshot was written, according to its own facts.
fn written_ns(path: &Path) -> Option<u64> {
    let second = u64::try_from(Origin::of(&RealDisk, path).second?).ok()?;
    Some(second.saturating_mul(1_000_000_000))
}

/// Whether a file is newer than the last change of our set.
fn is_newer(places: &Places, manifest: &Manifest, path: &Path) -> bool {
    let logs = places.logs();
    let files = manifest
        .generations
        .iter()
        .flat_map(|generation| &generation.files)
        .map(|file| file.name.as_str())
        .map(|name| logs.join(name))
        .chain([places.manifest()]);
    let newest = files
        .filter_map(|path| fs::metadata(path).ok())
        .map(|facts| modified_ns(&facts))
        .max();
    let Ok(facts) = fs::metadata(path) else {
        return false;
    };
    let came_ns = match manifest.is_version_1 {
        // Version 1 noted only the files that had been loaded. A copy or a new owner must not make an ignored snapshot look
        // new.
        true => written_ns(path).map_or(modified_ns(&facts), |ns| ns.min(modified_ns(&facts))),
        false => arrived_ns(&facts),
    };
    came_ns > newest.unwrap_or(0)
}
