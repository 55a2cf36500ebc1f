//! The current and the retained files of an AOF, and the period that each covers.
//!
//! A *segment* is what one manifest lists: the data set at a rewrite, and the writes up to the next one. Each segment loads
//! without the others. There is a gap between two segments if the AOF or retention was off in between.

use std::path::{Path, PathBuf};

use crate::choice::own_manifest;
use crate::judge::{Ending, judge};
use crate::own::{Logs, read_journal};
use crate::source::{Found, Source, cannot_read};
use crate::{Halt, defects};
use slotwise_foundation::base::clock::unix_ms;
use slotwise_store::persistence::Status;
use slotwise_store::persistence::aof::hold::is_held;
use slotwise_store::persistence::aof::manifest::{self, FileKind, Manifest};
use slotwise_store::persistence::aof::recovery::Position;
use slotwise_store::persistence::aof::retention;
use slotwise_store::persistence::file::{RealDisk, directory_of};
use slotwise_store::persistence::parts::Origin;

use super::cursor::{Cursor, Event};

/// See the head of the file.
pub(super) struct Segment {
    pub directory: PathBuf,
    pub manifest: Manifest,
    /// When its history ends; `None` if that is its last write.
    pub end_ms: Option<i64>,
    /// The exact time of its bases, if the preceding segment ends there.
    base_ms: Option<i64>,
}

/// The valid part of one generation's logs.
pub(super) struct Readable<'a> {
    pub logs: Logs<'a>,
    ends: Vec<Position>,
    /// The server has finished writing the logs, so an incomplete end is damage, and not a write that was never acknowledged.
    pub is_closed: bool,
}

/// The time of a generation's first append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FirstWrite {
    /// An earlier version wrote the logs, without times.
    Unknown,
    At(i64),
    Never,
}

impl Readable<'_> {
    pub fn shards(&self) -> usize {
        self.ends.len()
    }

    pub fn cursor(&self, shard: usize) -> Cursor<'_> {
        Cursor::new(&self.logs, shard, self.ends[shard])
    }

    pub fn first_write(&self) -> Result<FirstWrite, Halt> {
        let mut first = FirstWrite::Never;
        for shard in 0..self.shards() {
            let mut cursor = self.cursor(shard);
            while let Some(event) = cursor.advance()? {
                if matches!(event, Event::Append | Event::Command) {
                    let time = cursor.context.unix_ms();
                    first = first.min(time.map_or(FirstWrite::Unknown, FirstWrite::At));
                    break;
                }
            }
        }
        Ok(first)
    }
}

impl Segment {
    /// Its generations, oldest first. After a crash, the last one ends where startup would truncate it.
    pub fn generations(&self) -> Result<Vec<Readable<'_>>, Halt> {
        let all = &self.manifest.generations;
        let (mut readable, journal) = (Vec::new(), read_journal(&self.directory, &self.manifest)?);
        let ending = Ending::of(&self.manifest, &journal);
        let prefix = self.manifest.prefix();
        let is_live = prefix.is_some_and(|prefix| is_held(&self.directory, prefix));
        let has_crashed = ending != Ending::Synced && !is_live;
        for (at, generation) in all.iter().enumerate() {
            let logs = Logs::new(&self.directory, generation, at + 1 == all.len(), &journal);
            let ends = if logs.is_last && has_crashed {
                match judge(&logs, ending, &Status::default()) {
                    // A restore may end before the corruption. Otherwise it meets the same error.
                    Err(Halt::Malformed { .. }) if matches!(ending, Ending::Crash(_)) => logs.all(),
                    judged => judged?.verdict.keep,
                }
            } else {
                logs.all()
            };
            let is_closed = !logs.is_last || self.manifest.boot.is_empty() && !is_live;
            readable.push(Readable {
                logs,
                ends,
                is_closed,
            });
        }
        Ok(readable)
    }

    /// What its logs lack.
    pub fn defects(&self) -> Result<Vec<String>, Halt> {
        let path = self.directory.join(self.manifest.name());
        defects::of_logs(&Source::Own(path, self.manifest.clone())).map_err(Halt::Fatal)
    }

    /// The earliest time for which the data set is known, given the segment's `generations`.
    pub fn start_ms(&self, generations: &[Readable<'_>]) -> Result<Option<i64>, Halt> {
        // A base records its time only in seconds, so the end of that second is the first safe time.
        let of_header = || {
            let base = generations.first()?.logs.base(0)?;
            let second = Origin::of(&RealDisk, &base).second?;
            Some(second.saturating_add(1).saturating_mul(1000))
        };
        let mut start = self.base_ms.or_else(of_header);
        for generation in generations {
            match generation.first_write()? {
                FirstWrite::Unknown => start = None,
                FirstWrite::At(time) => start = Some(start.map_or(time, |start| start.min(time))),
                FirstWrite::Never => {}
            }
        }
        Ok(start)
    }

    /// Whether a rewrite of this segment produced `next`. Then `next` begins with the file that this one would continue in.
    fn is_continued_by(&self, next: &Manifest) -> bool {
        let (Some(prefix), Some(last), Some(first)) = (
            self.manifest.prefix(),
            self.manifest.generations.last(),
            next.generations.first(),
        ) else {
            return false;
        };
        let sequence = 1 + last.of_shard(0).count() as u64;
        let name = Manifest::file_name(prefix, last.number, 0, sequence, FileKind::Incremental);
        first
            .of_shard(0)
            .any(|file| Path::new(&file.name).ends_with(&name))
    }
}

/// Calls `work` with the segments of the AOF at `path`, oldest first, and with a defect for each retained one that is unreadable.
pub(super) fn with_segments<T>(
    path: &Path,
    work: impl FnOnce(&[Segment], Vec<String>) -> Result<T, Halt>,
) -> Result<T, String> {
    // Before the manifest is read: it lists every file that was written up to now.
    let now_ms = unix_ms();
    let source = Found::at(path)?.source;
    let is_live = source.is_live();
    let Source::Own(manifest_path, manifest) = source else {
        return Err(format!(
            "'{}' is not a Slotwise AOF, so it has no history of commands. Give the directory of a server that ran with \
             'appendonly yes'. For a Redis AOF, use redis-check-aof --truncate-to-timestamp.",
            source.path().display()
        ));
    };
    let directory = directory_of(&manifest_path);
    let (segments, unreadable) =
        segments_in(directory, manifest.clone(), is_live.then_some(now_ms))?;
    work(&segments, unreadable).map_err(|halt| {
        let latest = own_manifest(&manifest_path).ok().flatten();
        let was_rewritten =
            is_live && latest.is_some_and(|it| it.generations != manifest.generations);
        match was_rewritten {
            true => format!(
                "{}\nThe server began or finished an AOF rewrite meanwhile. Try again.",
                halt.text(true)
            ),
            false => halt.text(true),
        }
    })
}

/// The retained segments in an AOF directory, and then that of its current `manifest`, which ends at `end_ms`. Also returns a
/// defect for each retained one that is unreadable.
pub(super) fn segments_in(
    directory: &Path,
    manifest: Manifest,
    end_ms: Option<i64>,
) -> Result<(Vec<Segment>, Vec<String>), String> {
    let prefix = manifest.prefix().unwrap_or_default().to_owned();
    let mut segments: Vec<Segment> = Vec::new();
    let mut add = |directory: &Path, manifest: Manifest, end_ms| {
        let previous = segments.last().filter(|it| it.is_continued_by(&manifest));
        segments.push(Segment {
            directory: directory.to_owned(),
            base_ms: previous.and_then(|it| it.end_ms),
            manifest,
            end_ms,
        });
    };
    let mut unreadable = Vec::new();
    let retained = retention::list(directory, &prefix);
    for one in retained.map_err(|error| cannot_read(directory, &error))? {
        match own_manifest(&one.directory.join(manifest::name_of(&prefix))) {
            Ok(Some(manifest)) => add(&one.directory, manifest, Some(one.end_ms)),
            Ok(None) if !one.directory.exists() => {} // a running server has just removed it
            Ok(None) => unreadable.push(format!("'{}' has no manifest", one.directory.display())),
            Err(text) => unreadable.push(text),
        }
    }
    add(directory, manifest, end_ms);
    Ok((segments, unreadable))
}

/// The part of a command ID that names its file: generation, shard and sequence. It stays the same when the file is retained.
pub(super) fn file_id(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let mut numbers: Vec<&str> = name.rsplit('.').skip(2).take(3).collect();
    numbers.reverse();
    numbers.join(".")
}
