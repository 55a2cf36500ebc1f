//! Sets aside what recovery removes from the logs, and the files that a new run would overwrite. These functions block.
//!
//! The ends of all logs go to one file, `<appendfilename>.dropped`, so that a restart loop adds no files. Its data is never loaded.

use std::collections::HashSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use super::manifest::{FileKind, FileName, Manifest, name_of};
use crate::persistence::file::{Disk, RealDisk, directory_of, opened};
use slotwise_foundation::base::clock::unix_ms;
use slotwise_foundation::base::data_file::{self, copy_access};
use slotwise_foundation::base::sys::sync_directory;

/// The extension of the file of saved ends, and the beginning of the line before each end.
const EXTENSION: &str = "dropped";
const MARK: &str = "#DROPPED:";

/// Truncates a log durably, after saving its end. If the disk has no space for that, it changes nothing.
pub fn truncate(path: &Path, length: u64) -> io::Result<()> {
    let mut log = opened(|| OpenOptions::new().read(true).write(true).open(path))?;
    let bytes = log.metadata()?.len().saturating_sub(length);
    if bytes == 0 {
        return Ok(());
    }
    log.seek(SeekFrom::Start(length))?;
    let is_zeros = BufReader::new(&log)
        .bytes()
        .all(|byte| matches!(byte, Ok(0)));
    let outcome = match is_zeros {
        true => "are zeros".to_owned(),
        false => format!(
            "are saved in '{}'",
            save(&mut log, path, length, bytes)?.display()
        ),
    };
    log::warn!(
        "Truncating the AOF {} at offset {length}. The {bytes} bytes after it {outcome}.",
        path.display()
    );
    log.set_len(length)?;
    log.sync_all()
}

fn save(log: &mut File, path: &Path, offset: u64, bytes: u64) -> io::Result<PathBuf> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let prefix = FileName::of(path).map_or(&*name, |it| it.prefix);
    let target = path.with_file_name(format!("{prefix}.{EXTENSION}"));
    let mut out = opened(|| data_file::options().append(true).create(true).open(&target))?;
    let before = out.metadata()?.len();
    let mut append = || {
        copy_access(path, &out)?;
        out.write_all(format!("{MARK}{} {offset} {bytes} {name:?}\r\n", unix_ms()).as_bytes())?;
        log.seek(SeekFrom::Start(offset))?;
        io::copy(log, &mut out)?;
        out.write_all(b"\r\n")?;
        out.sync_all()
    };
    append().or_else(|error| out.set_len(before).and(Err(error)))?;
    sync_directory(directory_of(path))?;
    Ok(target)
}

/// Whether `file` is a file of saved ends, and has one of a log whose name is in `names`.
pub fn has_end_of(file: &Path, names: &[String]) -> bool {
    if file
        .extension()
        .is_none_or(|extension| extension != EXTENSION)
    {
        return false;
    }
    let endings: Vec<String> = names.iter().map(|name| format!(" {name:?}\r")).collect();
    let names_log = |line: Vec<u8>| {
        line.starts_with(MARK.as_bytes())
            && endings
                .iter()
                .any(|ending| line.ends_with(ending.as_bytes()))
    };
    File::open(file).is_ok_and(|input| {
        let lines = BufReader::new(input).split(b'\n');
        lines.map_while(Result::ok).any(names_log)
    })
}

/// At startup, renames the files of the AOF `prefix` that have data and are newer than its manifest, because their names will be used
/// again. The bases of an interrupted rewrite only repeat the listed files, and are removed.
pub fn set_aside_unlisted(directory: &Path, prefix: &str, manifest: &Manifest) -> io::Result<()> {
    if !directory.is_dir() {
        return Ok(());
    }
    let listed = manifest.generations.iter().flat_map(|it| &it.files);
    let listed: HashSet<_> = listed.map(|it| Path::new(&it.name).file_name()).collect();
    let last = manifest.generations.last();
    let mut files = RealDisk.list(directory)?;
    files.retain(|path| {
        !listed.contains(&path.file_name())
            && FileName::of(path).is_some_and(|it| {
                it.prefix == prefix && it.generation >= last.map_or(0, |it| it.number)
            })
            && path.is_file()
    });
    let (empty, files): (Vec<_>, Vec<_>) = files
        .into_iter()
        .partition(|path| path.metadata().is_ok_and(|it| it.len() == 0));
    let was_rewriting = match last {
        Some(last) => {
            last.of_shard(0)
                .filter(|it| it.kind == FileKind::Incremental)
                .count()
                > 1
        }
        None => directory.join(name_of(prefix)).exists(), // it is written before the first bases
    };
    let are_redundant = was_rewriting
        && files
            .iter()
            .filter_map(|it| FileName::of(it))
            .all(|it| it.kind == FileKind::Base);
    let suffix = format!(".unlisted-{}", unix_ms());
    empty.iter().try_for_each(fs::remove_file)?;
    for path in &files {
        let name = path.display();
        if are_redundant {
            log::info!("Removing '{name}', which an interrupted rewrite has left");
            fs::remove_file(path)?;
            continue;
        }
        let mut target = path.as_os_str().to_owned();
        target.push(&suffix);
        fs::rename(path, target)?;
        log::warn!(
            "'{name}' is not in the manifest, so it is not loaded. It is preserved as '{name}{suffix}'; delete that file if you do not need it."
        );
    }
    Ok(())
}
