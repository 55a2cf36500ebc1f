//! Writes files that a redis-server can start from (`slotwise-dump export` and `merge`), and warns where that is needed.
//!
//! With `appendonly yes` Redis reads only its append-only directory, so a snapshot beside older append-only files is ignored,
//! and then overwritten. An export is a directory with both: the snapshot, and an append-only directory whose base has the same
//! content.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use slotwise_foundation::base::clock::unix_ms;
use slotwise_foundation::base::data_file::{self, copy_access};
use slotwise_foundation::base::module::Module;
use slotwise_foundation::base::sys::is_open_elsewhere;
use slotwise_foundation::config::{Config, SnapshotFiles};
use slotwise_script::Scripts;
use slotwise_store::keyspace::Keyspace;
use slotwise_store::keyspace::cold::ColdEntry;
use slotwise_store::persistence::aof::hold::{Held, hold_directory};
use slotwise_store::persistence::aof::redis_set;
use slotwise_store::persistence::aof::taken::files_of_redis;
use slotwise_store::persistence::compression::Compression;
use slotwise_store::persistence::file::{Output, RealDisk, directory_of};
use slotwise_store::persistence::output_file::{OutputFile, cannot_write};
use slotwise_store::persistence::parts::{self, Origin};
use slotwise_store::persistence::rdb::{Dialect, Usage};
use slotwise_store::persistence::snapshot::{self, About, Header};
use slotwise_store::persistence::streams::{follow_links, is_stream};

use super::Recovered;
use super::defects::{self, Partial};
use super::source::{self, Found};

/// The result of a merge or an export.
#[derive(Debug)]
pub struct Written {
    /// The manifest or file that was read.
    pub source: PathBuf,
    /// Number of keys.
    pub keys: u64,
    /// The RDB version of the output.
    pub version: u16,
    /// The highest number of a database with keys, plus one.
    pub databases: usize,
    /// The names of the modules that a reader needs.
    pub modules: BTreeSet<&'static str>,
}

impl Written {
    /// The servers that can read the output, and why older ones cannot.
    pub fn readers(&self) -> &'static str {
        match self.version {
            ..=10 => "Redis 7.0 or newer",
            11..=12 => "Redis 7.4 or newer, because hash fields have a TTL",
            13 => "Redis 8.6 or newer, because streams have idempotent producers",
            14.. => "Redis 8.8 or newer, because there are arrays or streams with NACKed entries",
        }
    }
}

/// File names in Redis's configuration.
#[derive(Clone, Debug)]
pub struct Names {
    /// `dbfilename`.
    pub snapshot: String,
    /// `appenddirname`.
    pub log_directory: String,
    /// `appendfilename`.
    pub log: String,
}

impl Default for Names {
    fn default() -> Self {
        let config = Config::default();
        Names {
            snapshot: config.dbfilename.clone(),
            log_directory: config.appenddirname.clone(),
            log: config.appendfilename.clone(),
        }
    }
}

/// Writes all data at `path` into the directory `out`, as files that Redis 7.0 and newer start from with `appendonly yes` and
/// with `no`. With `replace`, files of Redis that are there are superseded.
pub fn export(
    path: &Path,
    out: &Path,
    names: &Names,
    replace: bool,
    partial: Partial,
) -> Result<Written, String> {
    if is_stream(out) {
        return Err(format!(
            "An export is a directory, so it cannot be written to '{}'. 'merge' writes a single snapshot.",
            out.display()
        ));
    }
    let snapshot = out.join(&names.snapshot);
    let logs = out.join(&names.log_directory);
    let earlier = files_of_redis(out, &logs, &names.log);
    let _locks = (lock(out)?, lock(&logs)?);
    refuse_if_open(&earlier)?;
    check_output(&snapshot, &earlier, replace)?;
    // Before OUT is created: Redis would start from an empty directory without complaint.
    let loaded = Loaded::at(path, &snapshot, partial)?;
    let failed = |error: io::Error| format!("Can't write in '{}': {error}", out.display());
    data_file::create_directories(&logs).map_err(failed)?;
    let _lock = lock_link_target(&snapshot, out, replace)?;
    let mut manifest = OutputFile::replacing(&logs.join(format!("{}.manifest", names.log)), None)?;
    let model = parts::all(&snapshot)
        .into_iter()
        .chain(earlier.clone())
        .next();
    let mut output = OutputFile::replacing(&snapshot, model.as_deref())?;
    let written = loaded.write(&mut output)?;
    output.publish_snapshot()?;
    let snapshot = follow_links(&snapshot).map_err(failed)?;
    let (files, text) =
        redis_set::create(&snapshot, &logs, &names.log, &earlier).map_err(failed)?;
    for file in files {
        File::open(file)
            .and_then(|file| copy_access(&snapshot, &file))
            .map_err(failed)?;
    }
    manifest.write(&text)?;
    manifest.finish()?;
    manifest.publish()?;
    Ok(written)
}

/// Claims the file that `snapshot` links to, if that is outside the locked `directory`.
fn lock_link_target(snapshot: &Path, directory: &Path, replace: bool) -> Result<Vec<Held>, String> {
    let target = follow_links(snapshot).map_err(|error| cannot_write(snapshot, &error))?;
    match fs::canonicalize(directory_of(&target)).ok() == fs::canonicalize(directory).ok() {
        true => Ok(Vec::new()),
        false => claim_snapshot(&target, replace),
    }
}

/// Writes all data at `path` into the snapshot `out`. With `replace`, an existing snapshot is replaced atomically.
pub fn merge(
    path: &Path,
    out: &Path,
    compression: Compression,
    replace: bool,
    partial: Partial,
) -> Result<Written, String> {
    let _locks = claim_snapshot(out, replace)?;
    let output = match parts::all(out).first().filter(|_| !is_stream(out)) {
        Some(earlier) => OutputFile::replacing(out, Some(earlier))?,
        None => OutputFile::open(out)?,
    };
    let mut output = output.compressed(compression);
    let written = Loaded::at(path, out, partial)?.write(&mut output)?;
    output.publish_snapshot()?;
    Ok(written)
}

/// Writes all data at `path` into `output`, which the caller publishes.
pub(crate) fn merge_into(
    path: &Path,
    output: &mut OutputFile,
    partial: Partial,
) -> Result<Written, String> {
    Loaded::at(path, output.path(), partial)?.write(output)
}

/// Fails if a snapshot must not be written to `out`. The result keeps servers away from it, if that is needed.
pub(crate) fn claim_snapshot(out: &Path, replace: bool) -> Result<Vec<Held>, String> {
    if is_stream(out) {
        return Ok(Vec::new());
    }
    let target = follow_links(out).map_err(|error| cannot_write(out, &error))?;
    // A backup may be written into the directory of a running server, but not over the server's own snapshot.
    let is_from_server = |file: &PathBuf| Origin::of(&RealDisk, file).aof_enabled.is_some();
    let mut directories = BTreeSet::new();
    for path in [out, &target] {
        if path.ends_with(Names::default().snapshot) || parts::all(path).iter().any(is_from_server)
        {
            directories.extend(fs::canonicalize(directory_of(path)).ok());
        }
    }
    let locks = directories.iter().filter_map(|it| lock(it).transpose());
    let locks = locks.collect::<Result<_, _>>()?;
    check_output(out, &[], replace)?;
    check_output(&target, &[], replace)?;
    Ok(locks)
}

/// Fails if a server is using the directory. `None` if it does not exist.
pub fn lock(directory: &Path) -> Result<Option<Held>, String> {
    let held = directory.is_dir().then(|| hold_directory(directory));
    held.transpose()
        .map_err(|error| format!("Can't write in '{}': {error}.", directory.display()))
}

/// Fails if Redis, which takes no locks, has a file of its AOF open.
pub(crate) fn refuse_if_open(files: &[PathBuf]) -> Result<(), String> {
    let is_open = |path: &&PathBuf| File::open(path).is_ok_and(|file| is_open_elsewhere(&file));
    // The test does not work on directories, such as those of retained files.
    let files: Vec<&PathBuf> = files.iter().filter(|path| path.is_file()).collect();
    let open: Vec<&PathBuf> = files.iter().copied().filter(is_open).collect();
    // Redis does not keep its manifest open. If every file seems open, the system cannot tell.
    match open.first().filter(|_| open.len() < files.len()) {
        Some(file) => Err(format!(
            "Can't replace '{}': a running server is using it; stop the server first.",
            file.display()
        )),
        None => Ok(()),
    }
}

/// Fails if `out` is a file of an AOF, or, unless `replace` is set, if it or any of `others` exists.
fn check_output(out: &Path, others: &[PathBuf], replace: bool) -> Result<(), String> {
    for manifest in source::manifests_in(directory_of(out)) {
        let mut files = source::of_file(&manifest)
            .map(|aof| aof.files())
            .unwrap_or_default();
        files.push(manifest);
        let is_lock = out.extension().is_some_and(|extension| extension == "lock");
        if is_lock || files.iter().any(|file| file.file_name() == out.file_name()) {
            return Err(format!(
                "'{}' belongs to an AOF: choose another name",
                out.display()
            ));
        }
    }
    let mut existing = parts::all(out);
    existing.extend(out.exists().then(|| out.to_owned()));
    match existing.first().or(others.first()).filter(|_| !replace) {
        Some(file) => Err(format!(
            "'{}' already exists; use --force to overwrite it",
            file.display()
        )),
        None => Ok(()),
    }
}

/// A data set in memory.
struct Loaded {
    /// The manifest or file that was read.
    source: PathBuf,
    data: Recovered,
    scripts: Arc<Scripts>,
}

impl Loaded {
    /// Loads the up-to-date data set at `path`, for writing to `out`.
    fn at(path: &Path, out: &Path, partial: Partial) -> Result<Loaded, String> {
        let found = Found::at(path)?;
        let mut defects = found.marked_defects();
        let source = found.current(out)?;
        // This precedes the load, during which a running server may stop. The load describes an error better.
        let of_logs = defects::of_logs(&source);
        let (data, scripts) = source.load()?;
        defects.extend(defects::of_names(&source));
        defects.extend(of_logs?);
        defects.extend(defects::of_load(&source, &data));
        partial.accept(&defects)?;
        Ok(Loaded {
            source: source.path().to_owned(),
            data,
            scripts,
        })
    }

    fn write(mut self, out: &mut OutputFile) -> Result<Written, String> {
        write_loaded(
            &mut self.data.keyspaces[0],
            &self.scripts,
            &self.source,
            out,
        )
    }
}

/// Writes a data set that was loaded from `source` into `out`, which the caller publishes.
pub(super) fn write_loaded(
    keyspace: &mut Keyspace,
    scripts: &Scripts,
    source: &Path,
    out: &mut OutputFile,
) -> Result<Written, String> {
    keyspace.refresh_format_flags(usize::MAX); // so that the oldest possible RDB version is written
    let about = About {
        header: Header {
            now: unix_ms(),
            functions: scripts.libraries().codes().map(<[u8]>::to_vec).collect(),
            ..Header::default()
        },
        dialect: Dialect::Redis,
        compress: true,
        check_sum: true,
        incremental_sync: false,
        key_delay_us: 0,
        usage: &|_| Usage::None,
    };
    let mut output = Versioned { out, version: None };
    let keys = snapshot::write(&mut output, &[&*keyspace], &about);
    let version = output.version;
    let keys = keys.map_err(|error| out.failed(&error))?;
    out.finish()?;
    Ok(Written {
        source: source.to_owned(),
        keys,
        version: version.expect("a snapshot begins with its version"),
        databases: source::databases_used(keyspace),
        modules: (0..keyspace.databases())
            .flat_map(|db| keyspace.entries(db))
            .filter_map(|entry| Some(entry.module()?.name()))
            .chain(
                keyspace
                    .catalog
                    .has_entries()
                    .then_some(Module::Search.name()),
            )
            .collect(),
    })
}

/// Notes the RDB version of a snapshot while it is written, since a stream cannot be read back.
struct Versioned<'a> {
    out: &'a mut OutputFile,
    version: Option<u16>,
}

impl Output for Versioned<'_> {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let digits = || str::from_utf8(bytes.strip_prefix(b"REDIS")?.get(..4)?).ok();
        self.version = self.version.or_else(|| digits()?.parse().ok());
        self.out.append(bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.out.sync()
    }
}

/// The file that a Redis with `appendonly yes` and the default names would load from a directory, ignoring any snapshot.
pub fn passed_over(dir: &Path) -> Option<PathBuf> {
    loaded_first(dir, &Names::default())
}

fn loaded_first(dir: &Path, names: &Names) -> Option<PathBuf> {
    let logs = dir.join(&names.log_directory);
    let found = files_of_redis(dir, &logs, &names.log);
    // Its other files are valid only if the manifest lists them; a single log is valid by itself.
    let is_single = |path: &PathBuf| path.parent() != Some(&logs);
    let counts =
        |path: &PathBuf| is_single(path) || path.extension().is_some_and(|ext| ext == "manifest");
    found.into_iter().find(counts)
}

/// A warning if a Redis started in the server's directory would not load what is written there now.
pub fn warning(config: &Config) -> Option<String> {
    let names = Names {
        snapshot: config.dbfilename.clone(),
        log_directory: config.appenddirname.clone(),
        log: config.appendfilename.clone(),
    };
    let file = loaded_first(&config.dir, &names)?;
    let (file, snapshot) = (file.display(), &config.dbfilename);
    let dir = match config.dir.as_os_str().is_empty() {
        true => Path::new(".").display(),
        false => config.dir.display(),
    };
    let is_kept_up = config.appendonly && config.snapshot_files == SnapshotFiles::One;
    Some(match is_kept_up {
        true => format!(
            "'{file}' belongs to Redis and is updated with each snapshot. Run SAVE before you go back to Redis, which \
             does not see later writes, or use 'slotwise-dump export {dir} DIRECTORY' to export all data."
        ),
        false => format!(
            "'{file}' belongs to Redis and is not updated: Redis started here with 'appendonly yes' loads it instead of \
             this server's data, and then overwrites {snapshot}. To go back to Redis, use 'slotwise-dump export {dir} \
             DIRECTORY'."
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::Scratch;
    use slotwise_store::persistence::aof::redis_set::RedisManifest;

    #[test]
    fn an_export_into_a_directory_of_redis_takes_the_place_of_its_files_and_of_none_by_name() {
        let scratch = Scratch::new();
        let (names, logs) = (Names::default(), scratch.path.join("appendonlydir"));
        fs::create_dir_all(&logs).unwrap();
        let snapshot = scratch.path.join("source.rdb");
        fs::write(&snapshot, b"REDIS0010\xff\0\0\0\0\0\0\0\0").unwrap();
        let old = logs.join("appendonly.aof.7.incr.aof");
        fs::write(&old, b"old").unwrap();
        let refused = export(&snapshot, &scratch.path, &names, false, Partial::Refuse).unwrap_err();
        assert!(
            refused.contains("--force") && refused.contains("appendonly.aof.7"),
            "{refused}"
        );
        assert_eq!(
            export(&snapshot, &scratch.path, &names, true, Partial::Refuse)
                .unwrap()
                .keys,
            0
        );
        let manifest =
            RedisManifest::parse(&fs::read(logs.join("appendonly.aof.manifest")).unwrap()).unwrap();
        let files: Vec<&str> = manifest.files().collect();
        assert_eq!(
            files,
            ["appendonly.aof.8.base.rdb", "appendonly.aof.8.incr.aof"]
        );
        assert!(files.iter().all(|name| logs.join(name).is_file()));
        assert_eq!(fs::read(&old).unwrap(), b"old");
    }
}
