//! Rebuilds a lost or corrupt manifest from the names of the files.
//!
//! A set begins with bases or with generation 1. The first logs after a rewrite still have the number of the previous generation.
//! Where the names allow two readings, the operator has to choose.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind::NotFound;
use std::path::{Path, PathBuf};

use slotwise_foundation::config::Config;
use slotwise_store::persistence::aof::journal;
use slotwise_store::persistence::aof::manifest::{
    self, Durability, FileEntry, FileKind, FileName, Generation, Manifest,
};
use slotwise_store::persistence::file::{Disk, RealDisk, directory_of};

/// The files of all shards, by generation and sequence.
type Groups = BTreeMap<(u64, u64), BTreeMap<usize, FileEntry>>;

/// The path and new content of a manifest that is lost at `path`, which names it, its directory or the server's directory.
pub(super) fn lost_manifest(path: &Path) -> Result<Option<(PathBuf, Manifest)>, String> {
    let named = path
        .file_name()
        .and_then(|it| it.to_str())
        .filter(|it| manifest::is_manifest(it));
    let directory = match path.join(Config::default().appenddirname) {
        _ if named.is_some() => directory_of(path).to_owned(),
        below if below.is_dir() => below,
        _ => path.to_owned(),
    };
    let files = RealDisk.list(&directory).unwrap_or_default();
    let names: Vec<FileName<'_>> = files.iter().filter_map(|it| FileName::of(it)).collect();
    for prefix in names.iter().map(|it| it.prefix).collect::<BTreeSet<_>>() {
        let name = manifest::name_of(prefix);
        let path = directory.join(&name);
        let is_lost = fs::read(&path).map_or_else(
            |error| error.kind() == NotFound,
            |text| !manifest::has_valid_checksum(&text),
        );
        if !is_lost || named.is_some_and(|it| it != name) {
            continue;
        }
        let generations =
            generations_of(names.iter().filter(|it| it.prefix == prefix)).map_err(|reason| {
                format!(
                    "The manifest '{}' is missing or invalid, and cannot be rebuilt: {reason}.",
                    path.display()
                )
            })?;
        let last = generations.last().into_iter().flat_map(|it| it.of_shard(0));
        let mut logs = last.filter(|it| it.kind == FileKind::Incremental);
        let has_journal =
            logs.any(|it| journal::format::paths(&directory.join(&it.name))[0].exists());
        drop(logs);
        // The journal has all acknowledged writes, so nothing is lost by assuming a power failure.
        let (boot, durability) = if has_journal {
            ("unknown", Durability::Always)
        } else {
            ("", Durability::Relaxed)
        };
        return Ok(Some((
            path,
            Manifest {
                boot: boot.to_owned(),
                durability,
                has_journal,
                generations,
                ..Manifest::default()
            },
        )));
    }
    Ok(None)
}

fn generations_of<'a>(
    names: impl Iterator<Item = &'a FileName<'a>>,
) -> Result<Vec<Generation>, String> {
    let (mut bases, mut logs) = (Groups::new(), Groups::new());
    for &FileName {
        prefix,
        generation,
        shard,
        sequence,
        kind,
    } in names
    {
        let groups = if kind == FileKind::Base {
            &mut bases
        } else {
            &mut logs
        };
        let name = Manifest::file_name(prefix, generation, shard, sequence, kind);
        groups
            .entry((generation, sequence))
            .or_default()
            .insert(shard, FileEntry { name, shard, kind });
    }
    let missing = |number| {
        format!("files of generation {number} are missing. Restore the directory from a backup")
    };
    let add = |generation: &mut Generation, files: &BTreeMap<usize, FileEntry>| {
        generation.files.extend(files.values().cloned());
        files
            .keys()
            .copied()
            .eq(0..generation.shards)
            .then_some(())
            .ok_or_else(|| missing(generation.number))
    };
    let ((first, sequence), files) = logs
        .pop_first()
        .ok_or("there are no incremental files. Restore the directory from a backup")?;
    let base = match sequence {
        1 => bases.get_key_value(&(first, 1)),
        _ => bases.iter().find(|((number, _), _)| *number > first),
    };
    let mut current = Generation {
        number: base.map_or(first, |(key, _)| key.0),
        shards: files.len(),
        files: Vec::new(),
    };
    match base {
        Some((_, bases)) => add(&mut current, bases)?,
        None if (first, sequence) != (1, 1) => {
            return Err(format!(
                "the base files before generation {first} are missing. Restore the directory from a backup"
            ));
        }
        None => {}
    }
    add(&mut current, &files)?;
    let mut generations = Vec::new();
    for (&(number, sequence), files) in &logs {
        if number > current.number {
            if bases.contains_key(&(number, 1)) {
                return Err(format!(
                    "generation {number} has base files, although earlier files exist. If a crash interrupted a rewrite, move these bases away. \
                     If it interrupted turning the AOF on, move all files of generation {number} away"
                ));
            }
            let next = Generation {
                number,
                shards: files.len(),
                files: Vec::new(),
            };
            generations.push(std::mem::replace(&mut current, next));
        }
        if (number, sequence) != (current.number, 1 + current.of_shard(0).count() as u64) {
            return Err(missing(number));
        }
        add(&mut current, files)?;
    }
    generations.push(current);
    Ok(generations)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rebuilds from names such as `2.0.1b` for a base, and returns them in load order, with `|` between generations.
    fn rebuilt(names: &str) -> Result<String, String> {
        let path = |name: &str| match name.strip_suffix('b') {
            Some(name) => format!("x.{name}.base.rdb").into(),
            None => format!("x.{name}.incr.aof").into(),
        };
        let paths: Vec<PathBuf> = names.split([' ', '|']).rev().map(path).collect();
        let names: Vec<_> = paths.iter().filter_map(|it| FileName::of(it)).collect();
        let short = |it: &FileEntry| {
            it.name[2..]
                .replace(".base.rdb", "b")
                .replace(".incr.aof", "")
        };
        let list = |it: &Generation| it.files.iter().map(short).collect::<Vec<_>>().join(" ");
        Ok(generations_of(names.iter())?
            .iter()
            .map(list)
            .collect::<Vec<_>>()
            .join("|"))
    }

    #[test]
    fn the_load_order_follows_from_the_names() {
        for set in [
            "1.0.1|4.0.1 4.1.1",
            "3.0.1b 3.0.1 3.0.3",
            "9.0.1b 9.1.1b 7.0.3 7.1.3|10.0.1 10.0.2",
        ] {
            assert_eq!(rebuilt(set).as_deref(), Ok(set));
        }
        assert_eq!(rebuilt("1.0.1 1.0.2 2.0.1b").as_deref(), Ok("1.0.1 1.0.2"));
    }

    #[test]
    fn incomplete_and_ambiguous_sets_are_refused() {
        for set in [
            "2.0.1b",
            "1.0.2",
            "2.0.1",
            "1.1.1",
            "1.0.1 1.0.3",
            "2.0.1b 1.0.2 1.1.2",
            "1.0.1 2.0.1b 2.0.1",
        ] {
            assert!(rebuilt(set).is_err(), "{set}");
        }
    }
}
