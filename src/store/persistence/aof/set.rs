//! The set of append-only files that is being written: which files there are, and how others replace them.
//!
//! Everything here uses the disk and waits for it, so it runs at the start or on a thread, never on a core.

mod late;
mod place;
mod replaced;

pub use place::{latest, newest};

use std::cell::RefCell;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::hold::Held;
use super::journal::{self, Replay};
use super::log::Growing;
use super::manifest::{self, Durability, FileEntry, FileKind, Generation, Manifest, Taken};
use super::pending::PendingChanges;
use crate::persistence::file::{self, Disk};
use crate::persistence::parts;
use slotwise_foundation::base::data_file::Access;

/// A set of files and their directory.
pub struct Set {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    /// The prefix of the names (`appendfilename`).
    prefix: String,
    manifest: Manifest,
    /// The lock that keeps other servers away, from the first write on.
    held: Option<Held>,
    /// The set is being created, for this many shards: the manifest does not name the files that they write to yet.
    beginning: Option<usize>,
    /// Files that shards have written to since then.
    strays: Vec<String>,
    /// The last number given to a generation.
    number: u64,
    /// Files that could not be created at the start yet.
    late: Vec<late::Late>,
    /// Other directories that contain files of the set, since `dir` was changed.
    others: Vec<place::Other>,
    /// The first of the logs that have a journal.
    journaled_log: Option<PathBuf>,
    /// What recovery could not change on a full disk. Until it has, the manifest on disk has to stay.
    pending: RefCell<PendingChanges>,
}

/// Files that will replace all present ones.
pub struct Rewrite {
    /// The files that the shards write to after the cut.
    pub logs: Vec<Box<dyn Growing>>,
    /// Where each shard's keys at the cut are written.
    pub bases: Vec<PathBuf>,
    /// Whether the replaced files are retained instead of removed.
    pub retains: bool,
    /// When the shards switched to `logs`, in Unix milliseconds.
    pub switched_ms: Option<i64>,
    /// The directory to which the names of its files are relative.
    home: PathBuf,
    generation: Generation,
}

impl Rewrite {
    /// The path of one of `logs`. They have inherited the permissions of the earlier files, and the bases get the same.
    pub(super) fn model(&self) -> Option<PathBuf> {
        let mut files = self.generation.files.iter();
        let log = files.find(|file| file.kind == FileKind::Incremental)?;
        Some(self.home.join(&log.name))
    }
}

impl Set {
    /// The set that `manifest` describes; an empty one if there is none yet.
    pub fn new(disk: Arc<dyn Disk>, directory: PathBuf, prefix: &str, manifest: Manifest) -> Self {
        Set {
            disk,
            directory,
            prefix: prefix.to_owned(),
            number: manifest.generations.last().map_or(0, |last| last.number),
            manifest,
            held: None,
            beginning: None,
            strays: Vec::new(),
            late: Vec::new(),
            others: Vec::new(),
            journaled_log: None,
            pending: RefCell::default(),
        }
    }

    /// Keeps the lock that was taken before the set was read.
    pub fn keep(&mut self, held: Option<Held>) {
        self.held = held;
    }

    /// Takes over the changes that recovery could not make.
    pub fn apply_later(&mut self, changes: PendingChanges) {
        self.pending = changes.into();
    }

    /// Whether the logs still lack these changes.
    pub fn has_pending_changes(&self) -> bool {
        !self.pending.borrow().is_empty()
    }

    /// Removes any journal of these files.
    fn remove_journals<'a>(&self, files: impl Iterator<Item = &'a FileEntry>) {
        let first_logs = files.filter(|it| it.shard == 0 && it.kind == FileKind::Incremental);
        for path in first_logs.flat_map(|it| journal::format::paths(&self.path(&it.name))) {
            self.remove_old(&path);
        }
    }

    fn hold(&mut self) -> io::Result<()> {
        self.disk.make_directory(&self.directory)?;
        if self.held.is_none() {
            self.held = self.disk.hold(&self.directory, &self.prefix)?;
        }
        Ok(())
    }

    /// Whether the manifest does not name the files yet that the shards write to.
    pub fn is_beginning(&self) -> bool {
        self.beginning.is_some()
    }

    /// The manifest of the present files.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Creates a new set, which replaces the present one once its bases are written: see `finish`.
    pub fn begin_anew(&mut self, shards: usize) -> io::Result<Rewrite> {
        self.beginning = Some(shards); // first, since after a failure here the next attempt starts from the beginning
        self.hold()?;
        if self.manifest.generations.is_empty() {
            self.publish()?; // unlisted files in this directory are not valid
        }
        let number = self.next_generation();
        let names: Vec<String> = (0..shards)
            .map(|shard| self.name(number, shard, 1, FileKind::Incremental))
            .collect();
        self.strays.extend(names.iter().cloned());
        self.rewrite_into(number, names.clone())
            .inspect_err(|_| self.remove_strays(names))
    }

    /// At the start of the server: creates the files that the shards write to, and removes those of earlier runs that wrote nothing.
    pub fn begin(&mut self, shards: usize) -> io::Result<Vec<Box<dyn Growing>>> {
        self.hold()?;
        let before = (self.manifest.clone(), self.number);
        let unused = self.take_empty_generations();
        let number = self.next_generation();
        self.manifest.generations.push(Generation {
            number,
            shards,
            files: Vec::new(),
        });
        let files = self.add_incrementals();
        if files.is_err() {
            (self.manifest, self.number) = before; // the next attempt creates the same files
        } else {
            self.remove_journals(before.0.generations.iter().flat_map(|it| &it.files));
            for file in unused.iter().flat_map(|it| &it.files) {
                self.remove_old(&self.path(&file.name));
            }
        }
        files
    }

    /// Unlists the generations whose files are all empty. The first stays, to show where the set begins if the manifest is lost.
    fn take_empty_generations(&mut self) -> Vec<Generation> {
        if self.has_pending_changes()
            || !self.others.is_empty()
            || self.manifest.generations.is_empty()
        {
            return Vec::new();
        }
        let is_empty = |file: &FileEntry| {
            self.disk
                .open(&self.directory.join(&file.name))
                .is_ok_and(|(_, bytes)| bytes == 0)
        };
        self.manifest
            .generations
            .extract_if(1.., |it| it.files.iter().all(is_empty))
            .collect()
    }

    /// Prepares to replace all files: creates a new file for each shard to continue in. Such a file is valid as soon as
    /// something is written to it, so it is in the manifest before that.
    pub fn prepare(&mut self) -> io::Result<Rewrite> {
        if let Some(shards) = self.beginning {
            return self.begin_anew(shards); // the last attempt has failed
        }
        self.catch_up()?;
        if self.lacks_files() {
            return self.replace_lost();
        }
        let before = self.manifest.clone();
        let logs = match self.add_incrementals() {
            Ok(logs) => logs,
            Err(error) => {
                self.manifest = before;
                return Err(error);
            }
        };
        let names: Vec<String> = match self.manifest.generations.last() {
            Some(last) => (0..last.shards)
                .filter_map(|shard| last.of_shard(shard).last())
                .map(|file| file.name.clone())
                .collect(),
            None => Vec::new(),
        };
        let number = self.next_generation();
        let (generation, bases) = self.generation_of(number, names);
        Ok(Rewrite {
            logs,
            bases,
            retains: false,
            switched_ms: None,
            home: self.directory.clone(),
            generation,
        })
    }

    /// Files were removed by mistake: creates a new set, as the files that the shards write to can no longer be found.
    fn replace_lost(&mut self) -> io::Result<Rewrite> {
        log::warn!(
            "Append-only files in '{}' were removed while in use: rewriting the AOF",
            self.directory.display()
        );
        let shards = self
            .manifest
            .generations
            .last()
            .map_or(0, |last| last.shards);
        let is_there = |name: &str| self.disk.open(&self.path(name)).is_ok();
        if !self.files().any(is_there) {
            self.manifest.generations.clear(); // else the remaining files stay listed until the new set is complete
        }
        self.held = None; // the lock is in a directory that may have been removed
        self.begin_anew(shards)
    }

    /// The bases are on disk: from now on they and the files written since the cut are the set, and all others are removed.
    pub fn finish(&mut self, rewrite: Rewrite) -> io::Result<()> {
        self.disk.sync_directory(&self.directory)?;
        let journaled = self.journaled_log.as_ref().and_then(|it| it.file_name());
        let has_journal = rewrite
            .generation
            .of_shard(0)
            .any(|it| Path::new(&it.name).file_name() == journaled);
        let new = Manifest {
            generations: place::seen_from(&self.directory, &rewrite.home, &[rewrite.generation])?,
            has_journal,
            durability: durability_with(has_journal),
            ..self.manifest.clone()
        };
        let old = self.manifest.clone();
        // A set that is replaced by a new one, not rewritten, ended at some earlier time.
        let was_rewritten = !self.is_beginning();
        let end_ms = rewrite.switched_ms.filter(|_| was_rewritten);
        self.record_replacement(end_ms);
        self.replace_manifest(new)?; // after an error, either manifest may be on disk; both describe the same data
        self.beginning = None;
        if rewrite.retains
            && !(was_rewritten && has_journal)
            && let Err(error) =
                Replay::read(&self.directory, &old).and_then(|replay| replay.apply())
        {
            log::warn!("The retained AOF files lack the writes in their journal: {error}");
        }
        self.remove_replaced(&old, rewrite.retains, end_ms);
        if !self.tell_others() {
            log::warn!(
                "Can't update the manifest in another directory that contains append-only files"
            );
        }
        Ok(())
    }

    /// A rewrite has failed: removes its bases. The files that shards have continued in stay, if they are part of the set.
    pub fn abandon(&mut self, rewrite: &Rewrite) {
        for base in &rewrite.bases {
            let _ = self.disk.remove(base); // it may never have been created
        }
        let logs = rewrite.generation.files.iter();
        self.remove_strays(logs.map(|file| file.name.clone()).collect());
    }

    /// Removes those of these files that no manifest can list any more, since the next attempt creates others.
    fn remove_strays(&mut self, names: Vec<String>) {
        let removed: Vec<String> = self
            .strays
            .extract_if(.., |name| names.contains(name))
            .collect();
        for name in removed {
            self.remove_old(&self.path(&name));
        }
    }

    /// Notes what an acknowledgement promises from now on.
    pub fn set_durability(&mut self, durability: Durability) -> io::Result<()> {
        self.manifest.durability = durability;
        self.publish()
    }

    /// Records that the logs beginning with `first_log` have a journal, or that all logs are complete without one.
    pub fn set_journal(&mut self, first_log: Option<&Path>) -> io::Result<()> {
        let has_journal = first_log.is_some();
        // A set that is beginning records it when it lists these files.
        if self.manifest.has_journal != has_journal && !self.is_beginning() {
            self.replace_manifest(Manifest {
                has_journal,
                durability: durability_with(has_journal),
                ..self.manifest.clone()
            })?;
        }
        self.journaled_log = first_log.map(Path::to_owned);
        Ok(())
    }

    fn replace_manifest(&mut self, new: Manifest) -> io::Result<()> {
        let old = std::mem::replace(&mut self.manifest, new);
        self.publish().inspect_err(|_| self.manifest = old)
    }

    /// Notes more files beside the set, found in another directory that contains a part of it.
    pub fn lies_beside(&mut self, new: Vec<Taken>) {
        let taken = &mut self.manifest.taken;
        taken.extend(
            new.into_iter()
                .filter(|one| !taken.contains(one))
                .collect::<Vec<_>>(),
        );
    }

    /// Records that the set supersedes the snapshot `files`, which have replaced the earlier ones of the configured `name`.
    pub fn supersede(&mut self, name: &str, files: Vec<Taken>) -> io::Result<()> {
        let taken = &mut self.manifest.taken;
        taken.retain(|one| {
            one.name != name && parts::configured_name(Path::new(&one.name)) != Path::new(name)
        });
        taken.extend(files);
        // Until then the manifest on disk lists other files, for which this is not true.
        if self.is_beginning() || self.is_late() {
            return Ok(());
        }
        self.publish()
    }

    /// Sets what the next manifest says about the present run of the server.
    pub fn set_run(&mut self, boot: &str, durability: Durability, next_number: u64) {
        boot.clone_into(&mut self.manifest.boot);
        self.manifest.durability = durability;
        self.manifest.next_number = next_number;
    }

    /// Syncs the incremental files by name, whichever thread has written them.
    pub fn sync_logs(&self) -> io::Result<()> {
        let files = self.manifest.generations.iter().flat_map(|it| &it.files);
        for entry in files.filter(|it| it.kind == FileKind::Incremental) {
            file::opened(|| fs::File::open(self.directory.join(&entry.name)))?.sync_data()?;
        }
        Ok(())
    }

    /// Notes a clean stop: all files are synced and no more will be written.
    pub fn end(&mut self) -> io::Result<()> {
        self.replace_manifest(Manifest {
            boot: String::new(),
            has_journal: false,
            ..self.manifest.clone()
        })
    }

    /// Writes the manifest to disk.
    pub fn publish(&self) -> io::Result<()> {
        self.publish_in(&self.directory, &self.manifest)?;
        self.tell_others(); // repeated when a rewrite has made room
        Ok(())
    }

    fn publish_in(&self, directory: &Path, manifest: &Manifest) -> io::Result<()> {
        self.pending.borrow_mut().apply()?;
        let text = manifest.to_text();
        let name = manifest::name_of(&self.prefix);
        // Servers that share the directory may have the same process number, if each runs in its own container.
        let temporary = directory.join(format!("temp-{name}"));
        let path = directory.join(name);
        file::replace_by(&*self.disk, &temporary, &path, false, |output| {
            output.append(text.as_bytes())
        })
    }

    fn next_generation(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    fn name(&self, generation: u64, shard: usize, sequence: u64, kind: FileKind) -> String {
        Manifest::file_name(&self.prefix, generation, shard, sequence, kind)
    }

    /// The listed file that grants the fewest permissions. New files get the same, so that they reveal nothing that it protects.
    fn most_private_file(&self) -> Option<PathBuf> {
        let with_permission_count = |path: PathBuf| {
            let mode = fs::metadata(&path).ok()?.mode();
            Some(((mode & 0o077).count_ones(), path))
        };
        let paths = self.files().map(|name| self.path(name));
        let (_, path) = paths.filter_map(with_permission_count).min()?;
        Some(path)
    }

    fn open_all(&self, names: &[String]) -> io::Result<Vec<Box<dyn Growing>>> {
        let model = self.most_private_file();
        let open = |name: &String| {
            self.disk
                .grow(&self.path(name), Access::like(model.as_deref()))
        };
        let files = names.iter().map(open).collect::<io::Result<Vec<_>>>()?;
        self.disk.sync_directory(&self.directory)?;
        Ok(files)
    }

    /// Adds a file to continue in for each shard of the last generation.
    fn add_incrementals(&mut self) -> io::Result<Vec<Box<dyn Growing>>> {
        let Some(last) = self.manifest.generations.last() else {
            return Ok(Vec::new());
        };
        let names: Vec<String> = (0..last.shards)
            .map(|shard| {
                let sequence = 1 + last.of_shard(shard).count() as u64;
                self.name(last.number, shard, sequence, FileKind::Incremental)
            })
            .collect();
        let files = self.open_all(&names)?;
        if let Some(last) = self.manifest.generations.last_mut() {
            last.files
                .extend(names.into_iter().enumerate().map(|(shard, name)| {
                    let kind = FileKind::Incremental;
                    FileEntry { name, shard, kind }
                }));
        }
        self.publish()?;
        Ok(files)
    }

    fn rewrite_into(&self, number: u64, names: Vec<String>) -> io::Result<Rewrite> {
        let logs = self.open_all(&names)?;
        let (generation, bases) = self.generation_of(number, names);
        Ok(Rewrite {
            logs,
            bases,
            retains: false,
            switched_ms: None,
            home: self.directory.clone(),
            generation,
        })
    }

    /// A generation with a base for each shard, followed by these files.
    fn generation_of(&self, number: u64, logs: Vec<String>) -> (Generation, Vec<PathBuf>) {
        let shards = logs.len();
        let entry = |shard, name, kind| FileEntry { name, shard, kind };
        let mut files: Vec<FileEntry> = (0..shards)
            .map(|shard| {
                let name = self.name(number, shard, 1, FileKind::Base);
                entry(shard, name, FileKind::Base)
            })
            .collect();
        let bases = files.iter().map(|file| self.path(&file.name)).collect();
        let logs = logs.into_iter().enumerate();
        files.extend(logs.map(|(shard, name)| entry(shard, name, FileKind::Incremental)));
        let generation = Generation {
            number,
            shards,
            files,
        };
        (generation, bases)
    }
}

fn durability_with(has_journal: bool) -> Durability {
    match has_journal {
        true => Durability::Always,
        false => Durability::Relaxed,
    }
}

/// Earlier versions gave the manifest of every set the same name: renames one that they have left after its set. The caller
/// holds the directory.
pub fn settle_name(directory: &Path) -> io::Result<()> {
    let path = directory.join(manifest::NAME);
    let Ok(text) = fs::read_to_string(&path) else {
        return Ok(()); // an error is reported where the manifest is needed
    };
    let name = Manifest::parse(&text).map_or_else(|_| manifest::NAME.to_owned(), |one| one.name());
    let settled = directory.join(&name);
    if name == manifest::NAME || settled.exists() {
        return Ok(());
    }
    match fs::rename(&path, &settled) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()), // another server that starts here has renamed it
        renamed => renamed.and_then(|()| file::RealDisk.sync_directory(directory)),
    }
}

/// The ID of this boot of the machine, which tells whether it was restarted since a manifest was written.
pub fn boot_id() -> String {
    let text = file::opened(|| fs::read_to_string("/proc/sys/kernel/random/boot_id"));
    text.unwrap_or_default().trim().to_owned()
}

/// The directory of the append-only files in a configuration.
pub fn directory(dir: &Path, appenddirname: &str) -> PathBuf {
    dir.join(appenddirname)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::persistence::faulty_disk::FaultyDisk;

    fn names(set: &Set) -> Vec<Vec<String>> {
        let generations = set.manifest().generations.iter();
        let names = |one: &Generation| one.files.iter().map(|file| file.name.clone()).collect();
        generations.map(names).collect()
    }

    fn on(disk: &FaultyDisk, manifest: Manifest) -> Set {
        Set::new(Arc::new(disk.clone()), "/aof".into(), "a", manifest)
    }

    fn read_back(disk: &FaultyDisk) -> Manifest {
        let files = disk.files.lock().unwrap();
        let text = &files[Path::new("/aof/a.slotwise.manifest")];
        Manifest::parse(std::str::from_utf8(text).unwrap()).unwrap()
    }

    #[test]
    fn each_start_adds_a_generation_and_a_rewrite_leaves_one() {
        let disk = FaultyDisk::default();
        let mut set = on(&disk, Manifest::default());
        set.set_run("boot", Durability::Always, 9);
        assert_eq!(set.begin(1).unwrap().len(), 1);
        let mut set = on(&disk, read_back(&disk));
        assert_eq!(set.begin(2).unwrap().len(), 2);
        assert_eq!(
            names(&set),
            [
                vec!["a.1.0.1.incr.aof"],
                vec!["a.2.0.1.incr.aof", "a.2.1.1.incr.aof"]
            ]
        );
        let rewrite = set.prepare().unwrap();
        assert_eq!(
            read_back(&disk),
            *set.manifest(),
            "it stands there before the cut"
        );
        assert_eq!(names(&set)[1].len(), 4);
        for base in &rewrite.bases {
            disk.files
                .lock()
                .unwrap()
                .insert(base.clone(), b"base".to_vec());
        }
        set.finish(rewrite).unwrap();
        let left = vec![
            "a.3.0.1.base.rdb",
            "a.3.1.1.base.rdb",
            "a.2.0.2.incr.aof",
            "a.2.1.2.incr.aof",
        ];
        assert_eq!(names(&set).concat(), left);
        assert_eq!(read_back(&disk), *set.manifest());
        assert_eq!(read_back(&disk).next_number, 9);
        assert_eq!(
            disk.files.lock().unwrap().len(),
            left.len() + 1,
            "the rest is gone"
        );
        // The next one never gets a name that is in use.
        let rewrite = set.prepare().unwrap();
        set.abandon(&rewrite);
        let again = set.prepare().unwrap();
        assert_eq!(again.logs.len(), 2);
        let all: Vec<String> = names(&set).concat();
        let mut unique = all.clone();
        unique.sort_unstable();
        unique.dedup();
        assert_eq!(unique.len(), all.len());
    }

    #[test]
    fn a_set_that_could_not_be_begun_is_begun_again_in_other_files() {
        let disk = FaultyDisk::default();
        let mut set = on(&disk, Manifest::default());
        let failed = set.begin_anew(2).unwrap();
        assert!(read_back(&disk).generations.is_empty());
        set.abandon(&failed);
        let again = set.prepare().unwrap();
        assert_eq!(again.logs.len(), 2);
        for base in &again.bases {
            assert!(!failed.bases.contains(base));
            let mut files = disk.files.lock().unwrap();
            files.insert(base.clone(), b"base".to_vec());
        }
        set.finish(again).unwrap();
        assert_eq!(names(&set)[0].len(), 4);
        assert_eq!(disk.files.lock().unwrap().len(), 5, "nothing else is left");
        assert_eq!(set.prepare().unwrap().logs.len(), 2);
    }

    #[test]
    fn whatever_fails_the_manifest_on_disk_names_files_that_are_there() {
        for fails_at in 0..60 {
            let disk = FaultyDisk {
                fails_at: Some(fails_at),
                ..FaultyDisk::default()
            };
            let mut set = on(&disk, Manifest::default());
            let work = |set: &mut Set| -> io::Result<()> {
                set.begin(2)?;
                let rewrite = set.prepare()?;
                for base in &rewrite.bases {
                    disk.files
                        .lock()
                        .unwrap()
                        .insert(base.clone(), b"base".to_vec());
                }
                set.finish(rewrite)
            };
            let done = work(&mut set).is_ok();
            assert!(!done || fails_at > 15, "{fails_at}");
            let files = disk.files.lock().unwrap();
            let Some(text) = files.get(Path::new("/aof/a.slotwise.manifest")) else {
                continue;
            };
            let manifest = Manifest::parse(std::str::from_utf8(text).unwrap()).unwrap();
            for file in manifest.generations.iter().flat_map(|one| &one.files) {
                let path = Path::new("/aof").join(&file.name);
                assert!(files.contains_key(&path), "{fails_at}: {}", file.name);
            }
        }
    }
}
