//! The directories of a set, if `dir` changes while it is written.
//!
//! CONFIG SET `dir` moves no files: the next rewrite creates its files in the new directory, as in Redis. Until that is
//! complete, and after it, the manifests in both directories name all valid files, those in the other directory by their whole
//! path. So a restart finds everything from either directory, whichever is configured then. If one manifest was written by a
//! later run than the other, which `transaction` shows, that one is valid.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use super::Set;
use crate::persistence::aof::hold::Held;
use crate::persistence::aof::manifest::{self, Generation, Manifest};
use crate::persistence::file::Disk;

/// Another directory that contains files of the set, or did.
pub struct Other {
    directory: PathBuf,
    /// Keeps other servers from starting there while its manifest names files that are written here.
    _held: Option<Held>,
}

impl Set {
    /// Where new files are created.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Creates new files in another directory from now on; a server that starts there finds the present ones.
    pub fn move_to(&mut self, directory: &Path) -> io::Result<()> {
        if self.directory == directory {
            return Ok(());
        }
        self.refuse_to_replace(directory)?;
        self.disk.make_directory(directory)?;
        let moved = Manifest {
            generations: seen_from(directory, &self.directory, &self.manifest.generations)?,
            ..self.manifest.clone()
        };
        let strays = self.strays.iter();
        let strays = strays.map(|name| name_from(directory, &self.directory, name));
        let strays = strays.collect::<io::Result<_>>()?;
        let held = match self
            .others
            .iter()
            .position(|one| one.directory == directory)
        {
            Some(back) => self.others.remove(back)._held,
            None => self.disk.hold(directory, &self.prefix)?,
        };
        self.publish_in(directory, &moved)?;
        (self.manifest, self.strays) = (moved, strays);
        self.others.push(Other {
            directory: std::mem::replace(&mut self.directory, directory.to_owned()),
            _held: std::mem::replace(&mut self.held, held),
        });
        Ok(())
    }

    /// Whether the set has been in another directory.
    pub fn has_moved(&self) -> bool {
        !self.others.is_empty()
    }

    /// Notes other directories that contain files of the set.
    pub fn lies_in(&mut self, others: Vec<Other>) {
        self.others = others;
    }

    /// Locks the other directories in which an earlier manifest lists files. False if one is in use, or its manifest does not refer
    /// to this directory, which may be a copy.
    pub(super) fn rejoin(&mut self, earlier: &Manifest) -> bool {
        let mut directories = elsewhere(earlier);
        directories.retain(|it| self.others.iter().all(|other| other.directory != *it));
        let lock = |directory: PathBuf| {
            let _held = self.disk.hold(&directory, &self.prefix).ok()?;
            let (file, _) = self
                .disk
                .open(&directory.join(manifest::name_of(&self.prefix)))
                .ok()?;
            let there = Manifest::parse(&io::read_to_string(file).ok()?).ok()?;
            elsewhere(&there)
                .contains(&self.directory)
                .then_some(Other { directory, _held })
        };
        let others: Option<Vec<_>> = directories.into_iter().map(lock).collect();
        others.map(|it| self.others.extend(it)).is_some()
    }

    /// An error if the directory contains another data set, which must not be replaced.
    fn refuse_to_replace(&self, directory: &Path) -> io::Result<()> {
        let path = directory.join(manifest::name_of(&self.prefix));
        let listed = self.disk.list(directory);
        if !listed.is_ok_and(|files| files.contains(&path)) {
            return Ok(());
        }
        let mut text = String::new();
        self.disk.open(&path)?.0.read_to_string(&mut text)?;
        let is_ours = |name: &str| {
            let whole = directory.join(name);
            let mut own = self.files();
            Path::new(name).is_absolute() || own.any(|own| self.directory.join(own) == whole)
        };
        match Manifest::parse(&text) {
            Ok(there) if names_of(&there.generations).all(is_ours) => Ok(()),
            _ => Err(io::Error::new(
                io::ErrorKind::AlreadyExists,
                format!(
                    "'{}' describes another data set: move it away first",
                    path.display()
                ),
            )),
        }
    }

    /// The names of all files, as in the manifest.
    pub(super) fn files(&self) -> impl Iterator<Item = &str> {
        names_of(&self.manifest.generations)
    }

    /// Writes the names of the present files to the manifests in the other directories. False if that fails, perhaps on a full
    /// disk: a server that starts there would miss some files.
    pub(super) fn tell_others(&self) -> bool {
        let tell = |other: &Other| {
            let generations = &self.manifest.generations;
            let manifest = Manifest {
                generations: seen_from(&other.directory, &self.directory, generations)?,
                ..self.manifest.clone()
            };
            self.publish_in(&other.directory, &manifest)
        };
        let told = self.others.iter().map(tell);
        told.fold(true, |well, told| well & told.is_ok())
    }

    /// Whether files that the manifest names have been removed while they are in use.
    pub(super) fn lacks_files(&self) -> bool {
        let own = self.disk.list(&self.directory).unwrap_or_default();
        let mut here = self.files().filter(|name| !Path::new(name).is_absolute());
        here.any(|name| !own.contains(&self.directory.join(name)))
    }
}

/// The valid state of the set that the manifest in `directory` describes, and the other directories that contain files of it.
/// Those are locked too, as another server may be writing there.
pub fn latest(
    disk: &dyn Disk,
    directory: &Path,
    prefix: &str,
    found: Manifest,
) -> io::Result<(Manifest, Vec<Other>)> {
    let mut others = Vec::new();
    for other in elsewhere(&found) {
        let held = disk.hold(&other, prefix).map_err(|error| {
            io::Error::new(error.kind(), format!("in '{}': {error}", other.display()))
        })?;
        log::warn!(
            "The append-only files of '{}' are still in '{}' after a change of 'dir': the next rewrite moves them",
            directory.display(),
            other.display()
        );
        others.push(Other {
            directory: other,
            _held: held,
        });
    }
    Ok((newest(directory, prefix, found)?, others))
}

/// The manifest that [`latest`] returns, without taking any lock.
pub fn newest(directory: &Path, prefix: &str, mut found: Manifest) -> io::Result<Manifest> {
    for other in elsewhere(&found) {
        let text = fs::read_to_string(other.join(manifest::name_of(prefix)));
        if let Some(there) = text.ok().and_then(|text| Manifest::parse(&text).ok())
            && there.next_number > found.next_number
            && !there.generations.is_empty()
        {
            found = Manifest {
                generations: seen_from(directory, &other, &there.generations)?,
                taken: found.taken,
                ..there
            };
        }
    }
    Ok(found)
}

/// The other directories in which a manifest lists files.
fn elsewhere(manifest: &Manifest) -> BTreeSet<PathBuf> {
    let paths = names_of(&manifest.generations).map(Path::new);
    paths
        .filter(|path| path.is_absolute())
        .filter_map(|path| Some(path.parent()?.to_owned()))
        .collect()
}

/// The names of all files of these generations.
pub(super) fn names_of(generations: &[Generation]) -> impl Iterator<Item = &str> {
    let files = generations.iter().flat_map(|one| &one.files);
    files.map(|file| file.name.as_str())
}

/// Rewrites names relative to `home` as a manifest in `place` has to name them.
pub(super) fn seen_from(
    place: &Path,
    home: &Path,
    generations: &[Generation],
) -> io::Result<Vec<Generation>> {
    let mut seen = generations.to_vec();
    for file in seen.iter_mut().flat_map(|one| &mut one.files) {
        file.name = name_from(place, home, &file.name)?;
    }
    Ok(seen)
}

fn name_from(place: &Path, home: &Path, name: &str) -> io::Result<String> {
    let path = home.join(name);
    let name = match path.parent() == Some(place) {
        true => Path::new(path.file_name().unwrap_or_default()),
        false => &path,
    };
    let no_text = || {
        io::Error::new(
            io::ErrorKind::InvalidInput,
            "the directory name is not valid UTF-8",
        )
    };
    name.to_str().map(str::to_owned).ok_or_else(no_text)
}
