//! Finds and loads the data set at a path given to `slotwise-dump`.
//!
//! The tool has no configuration, so it infers the file names, and cannot know whether `appendonly` was on. Where a directory
//! has both an AOF and a snapshot, [`Found::current`] decides from the files which one is up to date, or fails: it must never
//! yield stale data silently. Loading uses the code of startup, and changes no file.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use slotwise_commands::digest_of;
use slotwise_foundation::base::sort::ColdSort;
use slotwise_foundation::config::Config;
use slotwise_script::Scripts;
use slotwise_store::keyspace::Keyspace;
use slotwise_store::persistence::aof::hold::is_held;
use slotwise_store::persistence::aof::manifest::{self, Manifest};
use slotwise_store::persistence::aof::set::newest;
use slotwise_store::persistence::aof::taken::{self, modified_ns};
use slotwise_store::persistence::compression::{is_compressed, magic_of};
use slotwise_store::persistence::file::{Disk, RealDisk, directory_of};
use slotwise_store::persistence::guard::PRESERVED;
use slotwise_store::persistence::parts::{self, Origin};
use slotwise_store::persistence::streams::is_stream;

use super::check::BEFORE_FIX;
use super::choice::{self, Foreign, Places, own_manifest};
use super::own::{self, Files};
use super::{Recovered, foreign, functions};

/// The most databases that a server can have.
pub(super) const DATABASES: u32 = 16384;

/// One data set on disk.
#[derive(Clone, Debug)]
pub(super) enum Source {
    /// Our AOF: the path of its manifest, and the manifest.
    Own(PathBuf, Manifest),
    /// Redis's AOF: the path of its manifest or of the single file, and the files in order.
    Redis(PathBuf, Vec<PathBuf>),
    /// The files of one snapshot; at least one.
    Snapshot(Vec<PathBuf>),
}

/// What there is at a path.
pub(super) struct Found {
    /// What a server with `appendonly yes` would read.
    pub source: Source,
    /// The configured name of the snapshot beside that AOF.
    pub snapshot: Option<PathBuf>,
    /// Further data sets in the directory.
    others: Vec<PathBuf>,
    /// The path names `source` itself, not a server's directory.
    is_explicit: bool,
}

/// Which of an AOF and a snapshot has the latest data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Latest {
    /// The AOF is known to supersede the snapshot.
    Aof,
    /// The AOF, judging by file times, which a copy may have changed.
    ProbablyAof,
    Snapshot,
    Unknown,
}

impl Source {
    /// The path that names it.
    pub fn path(&self) -> &Path {
        match self {
            Source::Own(path, _) | Source::Redis(path, _) => path,
            Source::Snapshot(files) => &files[0],
        }
    }

    /// Its data files.
    pub fn files(&self) -> Vec<PathBuf> {
        match self {
            Source::Own(path, manifest) => {
                let files = manifest.generations.iter().flat_map(|one| &one.files);
                files
                    .map(|file| directory_of(path).join(&file.name))
                    .collect()
            }
            Source::Redis(_, files) | Source::Snapshot(files) => files.clone(),
        }
    }

    /// Whether it is our AOF and a server is writing it.
    pub fn is_live(&self) -> bool {
        matches!(self, Source::Own(path, manifest)
            if manifest.prefix().is_some_and(|prefix| is_held(directory_of(path), prefix)))
    }

    /// Loads the keys into one keyspace, and the function libraries. The error is the one that would stop startup.
    pub fn load(&self) -> Result<(Recovered, Arc<Scripts>), String> {
        let (config, status) = (super::tool::config(), super::tool::status());
        let recovered = match self {
            Source::Own(path, manifest) => own::recover(
                directory_of(path),
                manifest.clone(),
                &config,
                1,
                &status,
                Files::Leave,
            )
            .map_err(|halt| halt.text(true))?,
            Source::Redis(..) | Source::Snapshot(_) => {
                let files = Foreign {
                    files: self.files(),
                    is_snapshot: matches!(self, Source::Snapshot(_)),
                    is_for_tool: true,
                    ..Foreign::default()
                };
                foreign::recover(&files, &config, 1, &status).map_err(|halt| halt.text(false))?
            }
        };
        let scripts = Arc::new(Scripts::default());
        functions::apply(&recovered.functions, &scripts)?;
        Ok((recovered, scripts))
    }
}

impl Found {
    /// Looks at a file, an AOF directory or a server's directory. A stream must be a snapshot, because only that shows whether it
    /// is complete.
    pub fn at(path: &Path) -> Result<Found, String> {
        if is_stream(path) {
            return Ok(Found::named(Source::Snapshot(vec![path.to_owned()])));
        }
        if path.is_file() {
            return Ok(Found::named(of_file(path)?));
        }
        if let Some(source) = aof_in(path)? {
            return Ok(Found::named(source));
        }
        let mut others = Vec::new();
        if let Some(source) = aof_below(path, &mut others)? {
            let mut names = snapshot_names(path);
            let snapshot = snapshot_beside(&source, &names);
            names.retain(|name| Some(name) != snapshot.as_ref());
            others.extend(names);
            return Ok(Found {
                source,
                snapshot,
                others,
                is_explicit: false,
            });
        }
        let mut names = snapshot_names(path);
        if names.iter().any(|name| has_extension(name, "rdb")) {
            names.retain(|name| has_extension(name, "rdb"));
        }
        let source = match &names[..] {
            [] => None,
            [only] => snapshot(only)?,
            [first, second, ..] => return Err(several(path, "snapshots", first, second)),
        };
        let source = source.ok_or_else(|| {
            format!(
                "Nothing to load in '{}': no manifest and no snapshot",
                path.display()
            )
        })?;
        Ok(Found {
            source,
            snapshot: None,
            others,
            is_explicit: false,
        })
    }

    /// A data set that was given by its own path.
    pub fn named(source: Source) -> Found {
        let places = places_of(directory_of(source.path()), "");
        // The parent of a directory with another name, such as a backup, need not be a server's.
        let is_in_place = has_extension(source.path(), "manifest")
            && places.log_directory == Config::default().appenddirname;
        let names = if is_in_place {
            snapshot_names(&places.dir)
        } else {
            Vec::new()
        };
        Found {
            snapshot: snapshot_beside(&source, &names),
            source,
            others: Vec::new(),
            is_explicit: true,
        }
    }

    /// Fails as startup does if an unrelated data set is beside our AOF.
    pub fn check_conflicts(&self) -> Result<(), String> {
        let Source::Own(path, manifest) = &self.source else {
            return Ok(());
        };
        let mut places = places_of(directory_of(path), manifest.prefix().unwrap_or_default());
        let snapshot = self
            .snapshot
            .as_ref()
            .filter(|name| is_configured(&self.source, name));
        places.snapshot = snapshot.map(|path| name_of(path)).unwrap_or_default();
        choice::ask_about_strangers(&places, manifest, choice::redis_set(&places)?.as_ref())
    }

    /// The defects that a server or a restore has recorded in marker files, if this is a server's directory.
    pub fn marked_defects(&self) -> Vec<String> {
        let snapshot = match (&self.source, &self.snapshot) {
            _ if self.is_explicit => return Vec::new(),
            (Source::Snapshot(files), _) => parts::configured_name(&files[0]),
            (_, Some(snapshot)) => snapshot.clone(),
            (aof, None) => places_of(directory_of(aof.path()), "")
                .dir
                .join(&Config::default().dbfilename),
        };
        let markers = [
            (
                "diverged",
                "the server is a diverged replica, so its data differs from its primary's",
            ),
            (
                "restoring",
                "a restore was interrupted, so data files may be missing",
            ),
        ];
        let defect = |(extension, meaning): (&str, &str)| {
            let marker = snapshot.with_added_extension(extension);
            marker
                .exists()
                .then(|| format!("{}: {meaning}", marker.display()))
        };
        markers.into_iter().filter_map(defect).collect()
    }

    /// The snapshot beside the AOF, and which of the two is up to date.
    pub fn rival(&self) -> Result<Option<(Source, Latest)>, String> {
        let Some(name) = &self.snapshot else {
            return Ok(None);
        };
        Ok(snapshot(name)?.map(|rival| {
            let latest = match latest(&self.source, &rival) {
                Latest::Snapshot if !is_configured(&self.source, name) => Latest::Unknown,
                latest => latest,
            };
            (rival, latest)
        }))
    }

    /// The up-to-date data set, for writing to `out`. Logs a warning for each one that is skipped without proof that it is
    /// stale.
    pub fn current(mut self, out: &Path) -> Result<Source, String> {
        let skip = |path: &Path, reason: &str| {
            log::warn!(
                "Warning: '{}' is not read{reason}. To read it instead, give its path.",
                path.display()
            );
        };
        // The output of an earlier run is no data set of the server.
        let out = fs::canonicalize(out).ok();
        let is_out = |path: &PathBuf| out.is_some() && fs::canonicalize(path).ok() == out;
        self.snapshot.take_if(|name| {
            is_out(name)
                && !is_configured(&self.source, name)
                && Origin::of(&RealDisk, name).aof_enabled.is_none()
        });
        for other in self.others.iter().filter(|other| !is_out(other)) {
            skip(other, "");
        }
        let rival = match self.check_conflicts().and_then(|()| self.rival()) {
            Ok(rival) => rival,
            Err(text) if self.is_explicit => {
                log::warn!("Warning: {text}");
                None
            }
            Err(text) => {
                return Err(format!(
                    "{text}\nTo read one data set, give the path of its manifest or snapshot."
                ));
            }
        };
        match rival {
            None | Some((_, Latest::Aof)) => {}
            Some((rival, Latest::ProbablyAof)) => {
                skip(rival.path(), ", because the AOF was modified later")
            }
            Some((rival, _)) if self.is_explicit => {
                skip(rival.path(), ", and may be newer than the AOF")
            }
            Some((rival, Latest::Snapshot)) => {
                skip(self.source.path(), ", because the snapshot is newer");
                return Ok(rival);
            }
            Some((rival, Latest::Unknown)) => {
                return Err(format!(
                    "There are two data sets: the AOF '{}' and the snapshot '{}', which may have been saved with appendonly off, or restored. \
                     Give one of these paths instead of the directory: the snapshot if the server last ran with 'appendonly no'.",
                    self.source.path().display(),
                    rival.path().display()
                ));
            }
        }
        if self.source.is_live() {
            log::warn!(
                "Warning: a server is writing this AOF. Its writes from now on are not included."
            );
        }
        Ok(self.source)
    }
}

/// The highest number of a database with keys, plus one.
pub(super) fn databases_used(keyspace: &Keyspace) -> usize {
    let last = (0..keyspace.databases()).rfind(|db| keyspace.db(*db).keys() > 0);
    last.map_or(0, |db| db + 1)
}

fn latest(aof: &Source, snapshot: &Source) -> Latest {
    let files = aof.files();
    let superseded = match aof {
        Source::Own(_, manifest) => manifest.taken.clone(),
        _ => taken::note_all(Path::new(""), &files[..1]), // in an export, the base is the snapshot
    };
    let is_superseded = |file: &PathBuf| taken::is_known(&superseded, file, &name_of(file));
    if snapshot.files().iter().all(is_superseded) {
        return Latest::Aof;
    }
    let written_ns = |file: &Path| {
        let metadata = fs::metadata(file)
            .ok()
            .filter(|metadata| metadata.len() > 0);
        metadata.map_or(0, |metadata| modified_ns(&metadata))
    };
    let aof_ns = files.iter().map(|file| written_ns(file)).max().unwrap_or(0);
    let aof_second = (aof_ns / 1_000_000_000) as i64;
    let origin = Origin::of(&RealDisk, snapshot.path());
    let begun_second = origin.second.unwrap_or(0);
    let ended_later = written_ns(snapshot.path()) >= aof_ns;
    match (aof, origin.aof_enabled) {
        // A running server records its snapshot just after renaming it.
        (Source::Own(..), Some(true)) if aof.is_live() => Latest::ProbablyAof,
        (Source::Own(..), Some(_)) => Latest::Unknown,
        // Earlier versions and Redis record no snapshots, which leaves only the times.
        (Source::Own(..), None) if origin.is_ours && ended_later && begun_second > aof_second => {
            Latest::Snapshot
        }
        (Source::Own(..), None) => Latest::ProbablyAof,
        // Within one second, Redis may have appended during a background save, or turned the AOF off before a save.
        _ if ended_later && begun_second == aof_second && !origin.is_ours => {
            match digest(aof).is_some_and(|of_aof| Some(of_aof) == digest(snapshot)) {
                true => Latest::Aof,
                false => Latest::Unknown,
            }
        }
        _ if ended_later && begun_second >= aof_second => Latest::Snapshot,
        _ if origin.is_ours => Latest::Unknown,
        _ => Latest::ProbablyAof,
    }
}

fn digest(source: &Source) -> Option<String> {
    let (data, _) = source.load().ok()?;
    digest_of(&[&data.keyspaces[0]]).ok()
}

pub(super) fn of_file(path: &Path) -> Result<Source, String> {
    if has_extension(path, "manifest") {
        let empty = || {
            format!(
                "'{}' lists no files: the initial AOF was never completed",
                path.display()
            )
        };
        return of_manifest(path)?.ok_or_else(empty);
    }
    if has_extension(path, "rdb") || parts::configured_name(path) != path {
        let mut files = parts::set_of(path);
        files.retain(|file| file == path || file.is_file()); // `defects::of_names` reports the missing ones
        return Ok(Source::Snapshot(files));
    }
    // Under another name, a file must begin like an AOF. An empty one is what a failed backup leaves.
    let may_be_aof = matches!(
        &magic_of(path)[..],
        [b'*' | b'#', ..] | b"REDI" | b"VALK" | b"VCS\x01"
    );
    if !has_extension(path, "aof") && !may_be_aof {
        return Ok(Source::Snapshot(vec![path.to_owned()]));
    }
    // This reads a snapshot with another extension too, since an AOF may begin with one.
    Ok(Source::Redis(path.to_owned(), vec![path.to_owned()]))
}

/// `None` if the manifest lists no files.
fn of_manifest(path: &Path) -> Result<Option<Source>, String> {
    let (directory, name) = (directory_of(path), name_of(path));
    if !manifest::is_manifest(&name) {
        let places = places_of(
            directory,
            name.strip_suffix(".manifest").unwrap_or_default(),
        );
        return Ok(choice::redis_set(&places)?.map(|set| Source::Redis(path.to_owned(), set.files)));
    }
    let Some(manifest) = own_manifest(path)?.filter(|one| !one.generations.is_empty()) else {
        return Ok(None);
    };
    let prefix = manifest.prefix().unwrap_or_default().to_owned();
    let manifest =
        newest(directory, &prefix, manifest).map_err(|error| cannot_read(path, &error))?;
    Ok(Some(Source::Own(path.to_owned(), manifest)))
}

/// The AOF whose manifest is in `directory`. Ours comes before Redis's.
fn aof_in(directory: &Path) -> Result<Option<Source>, String> {
    fs::read_dir(directory).map_err(|error| cannot_read(directory, &error))?;
    let (own, redis): (Vec<_>, Vec<_>) = manifests_in(directory)
        .into_iter()
        .partition(|path| manifest::is_manifest(&name_of(path)));
    for manifests in [&own, &redis] {
        let mut sources = Vec::new();
        for path in manifests {
            sources.extend(of_manifest(path)?);
        }
        match &sources[..] {
            [] => {}
            [_] => return Ok(sources.pop()),
            [first, second, ..] => {
                return Err(several(directory, "manifests", first.path(), second.path()));
            }
        }
    }
    if own.is_empty() {
        choice::orphans(&places_of(directory, &Config::default().appendfilename))?;
    }
    Ok(None)
}

/// The AOF of a server's directory. Adds the ones that it skips to `others`.
fn aof_below(dir: &Path, others: &mut Vec<PathBuf>) -> Result<Option<Source>, String> {
    let defaults = Config::default();
    let usual = dir.join(&defaults.appenddirname);
    let mut sources = Vec::new();
    for entry in entries(dir) {
        if entry.is_file() && has_extension(&entry, "aof") {
            sources.push((entry.clone(), of_file(&entry)));
        } else if entry.is_dir() && (entry == usual || !manifests_in(&entry).is_empty()) {
            sources.extend(aof_in(&entry).transpose().map(|source| (entry, source)));
        }
    }
    // The order of startup; within a kind, the default name comes first.
    let rank = |(path, source): &(PathBuf, Result<Source, String>)| {
        let is_redis = matches!(source, Ok(Source::Redis(..)));
        let is_usual = *path == usual || name_of(path) == defaults.appendfilename;
        (path.is_file(), is_redis, !is_usual)
    };
    sources.cold_sort_by_key(rank);
    if let [first, second, ..] = &sources[..]
        && rank(first) == rank(second)
    {
        return Err(several(dir, "AOFs", &first.0, &second.0));
    }
    let mut sources = sources.into_iter();
    let first = sources.next();
    others.extend(sources.map(|(path, _)| path));
    first.map(|(_, source)| source).transpose()
}

/// The configured names of the snapshots in a directory, newest first.
pub fn snapshot_names(dir: &Path) -> Vec<PathBuf> {
    let mut files = entries(dir);
    files.retain(|file| {
        let is_copy = [PRESERVED, BEFORE_FIX]
            .iter()
            .any(|word| name_of(file).contains(word));
        file.is_file() && !has_extension(file, "aof") && !is_copy
    });
    files.retain(|file| has_extension(file, "rdb") || Origin::of(&RealDisk, file).second.is_some());
    files.sort_by_cached_key(|file| std::cmp::Reverse(Origin::of(&RealDisk, file).second));
    let mut names = Vec::new();
    for name in files.iter().map(|file| parts::configured_name(file)) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

/// The name that most likely is the `dbfilename` of the AOF's server.
fn snapshot_beside(aof: &Source, names: &[PathBuf]) -> Option<PathBuf> {
    let configured = names.iter().find(|name| is_configured(aof, name));
    configured.or(names.first()).cloned()
}

/// Whether a snapshot has the default name, or one that the manifest records.
fn is_configured(aof: &Source, snapshot: &Path) -> bool {
    let is_it =
        |name: &str| parts::configured_name(Path::new(name)) == Path::new(&name_of(snapshot));
    is_it(&Config::default().dbfilename)
        || matches!(aof, Source::Own(_, manifest) if manifest.taken.iter().any(|one| is_it(&one.name)))
}

fn snapshot(name: &Path) -> Result<Option<Source>, String> {
    let files = parts::find(&RealDisk, name).map_err(|why| why.to_string())?;
    if let Some(file) = files.iter().find(|file| is_compressed(file)) {
        return Err(format!(
            "'{}' is compressed, so a server cannot load it. Give its path to 'slotwise-dump restore'.",
            file.display()
        ));
    }
    let second_of = |file: &PathBuf| Origin::of(&RealDisk, file).second;
    for file in parts::all(name).iter().filter(|file| !files.contains(file)) {
        if let Some(missing) = parts::set_of(file).iter().find(|part| !part.is_file())
            && let Some(older) = files
                .first()
                .filter(|older| second_of(older) <= second_of(file))
        {
            return Err(format!(
                "The latest snapshot is incomplete: '{}' is missing. To read the one before it, give its path, '{}'.",
                missing.display(),
                older.display()
            ));
        }
        log::warn!(
            "Warning: '{}' is not read: it belongs to an older snapshot.",
            file.display()
        );
    }
    Ok((!files.is_empty()).then_some(Source::Snapshot(files)))
}

/// The configuration of a server whose AOF directory is `logs`, without a snapshot.
fn places_of(logs: &Path, prefix: &str) -> Places {
    let logs = match logs.file_name() {
        Some(_) => logs.to_owned(),
        None => fs::canonicalize(logs).unwrap_or_else(|_| logs.to_owned()),
    };
    Places {
        dir: logs
            .parent()
            .map_or(&*logs, |_| directory_of(&logs))
            .to_owned(),
        log_directory: name_of(&logs),
        log_name: prefix.to_owned(),
        snapshot: String::new(),
    }
}

/// The AOF in the same directory whose manifest lists `file`.
pub(super) fn aof_listing(file: &Path) -> Option<Source> {
    let directory = directory_of(file);
    let is_listed = |listed: &PathBuf| listed.file_name() == file.file_name();
    manifests_in(directory)
        .iter()
        .filter_map(|manifest| of_manifest(manifest).ok()?)
        .find(|aof| aof.files().iter().any(is_listed))
}

pub(super) fn manifests_in(directory: &Path) -> Vec<PathBuf> {
    let mut found = entries(directory);
    found.retain(|path| has_extension(path, "manifest"));
    found
}

/// The sorted entries of a directory, without temporary files.
fn entries(directory: &Path) -> Vec<PathBuf> {
    let mut found = RealDisk.list(directory).unwrap_or_default();
    found.retain(|path| !name_of(path).starts_with("temp-"));
    found.cold_sort();
    found
}

pub(super) fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|found| found == extension)
}

pub(super) fn name_of(path: &Path) -> String {
    path.file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned()
}

fn several(directory: &Path, what: &str, first: &Path, second: &Path) -> String {
    format!(
        "'{}' has several {what}: name one ('{}' or '{}')",
        directory.display(),
        first.display(),
        second.display()
    )
}

pub(super) fn cannot_read(path: &Path, error: &io::Error) -> String {
    format!("Can't read '{}': {error}", path.display())
}
