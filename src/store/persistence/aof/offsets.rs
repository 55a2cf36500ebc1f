//! Writes and reads the annotations by which the logs of a cluster node state their [position](crate::persistence::position).
//!
//! ```text
//! #HISTORY:<version>/<ID>/<epoch>/<offset>    before a file's first append, and when the ID or the epoch has changed
//! #OFFSET:<bytes>                             after the commands of an append: how far they have advanced the offset
//! ```
//!
//! The position is that of the highest version, plus the advances in the files that all shards began together. A sum does not depend
//! on the order of the logs, so it holds wherever recovery truncates them.

use std::sync::Arc;

use super::annotation::{split, unsigned};
use crate::persistence::position::{Position, PositionTracker};
use slotwise_foundation::base::number::{format_i64, format_u64, parse_i64};

const HISTORY_MARK: &[u8] = b"#HISTORY:";
const OFFSET_MARK: &[u8] = b"#OFFSET:";

/// Produces the annotations of one log.
pub(super) struct OffsetWriter {
    tracker: Arc<PositionTracker>,
    /// The offset at which the current files began.
    start: u64,
    /// The version of the file's last `#HISTORY`.
    version: Option<u64>,
    /// The part of the offset that the next append records.
    pending: i64,
    /// The shard has a replication stream. Without one or a feed, the logged commands advance the offset.
    is_streamed: bool,
}

/// What an append records. It takes effect when the append has succeeded.
pub(super) struct Recorded {
    version: u64,
    unstreamed: i64,
}

impl OffsetWriter {
    pub fn new(tracker: Arc<PositionTracker>, start: u64) -> Self {
        OffsetWriter {
            tracker,
            start,
            version: None,
            pending: 0,
            is_streamed: false,
        }
    }

    /// Notes the bytes that the shard has added to the stream; `None` without a stream.
    pub fn on_streamed(&mut self, bytes: Option<i64>) {
        self.is_streamed = bytes.is_some();
        self.pending += bytes.unwrap_or(0);
    }

    pub fn has_pending(&self) -> bool {
        self.pending != 0
    }

    /// Writes the lines before and after an append of `commands` bytes.
    pub fn annotate(
        &mut self,
        commands: usize,
        mut before: impl FnMut(&[u8]),
        mut after: impl FnMut(&[u8]),
    ) -> Recorded {
        let mut version = self.tracker.version();
        if self.version != Some(version) {
            let mut position;
            (version, position) = self.tracker.versioned();
            position.offset = self.start;
            let (number, text) = (format_u64(version), position.to_text());
            for piece in [HISTORY_MARK, number.as_bytes(), b"/", &text, b"\r\n"] {
                before(piece);
            }
        }
        self.pending += self.tracker.take_unlogged();
        let is_counted = self.is_streamed || self.tracker.is_fed();
        let unstreamed = if is_counted { 0 } else { commands as i64 };
        let advance = format_i64(self.pending + unstreamed);
        for piece in [OFFSET_MARK, advance.as_bytes(), b"\r\n"] {
            after(piece);
        }
        Recorded {
            version,
            unstreamed,
        }
    }

    pub fn on_appended(&mut self, recorded: &Recorded) {
        (self.version, self.pending) = (Some(recorded.version), 0);
        if recorded.unstreamed > 0 {
            self.tracker.count(recorded.unstreamed);
        }
    }
}

/// What one file says about the position.
#[derive(Clone, Copy, Debug, Default)]
pub struct FileOffsets {
    /// The last position that it states, with its version.
    history: Option<(u64, Position)>,
    advance: i64,
    /// It has keys or commands.
    pub has_data: bool,
}

impl FileOffsets {
    /// Those of a base or a snapshot.
    pub fn of_snapshot(position: Position) -> Self {
        FileOffsets {
            history: Some((0, position)),
            advance: 0,
            has_data: true,
        }
    }

    /// Reads an annotation, which may be of any kind.
    #[inline]
    pub fn read(&mut self, text: &[u8]) {
        if let Some(bytes) = text.strip_prefix(OFFSET_MARK) {
            self.advance = self.advance.saturating_add(parse_i64(bytes).unwrap_or(0));
        } else if let Some(text) = text.strip_prefix(HISTORY_MARK) {
            self.history = split(text, b'/').and_then(|(version, position)| {
                Some((unsigned(version)?, Position::parse(position)?))
            });
        }
    }
}

/// The position after the files of one generation, which begins at `position`. Each shard's files are in load order.
pub fn position_after(mut position: Position, shards: &[Vec<FileOffsets>]) -> Position {
    for at in 0..shards.iter().map(Vec::len).max().unwrap_or(0) {
        let files = || shards.iter().filter_map(|files| files.get(at));
        let stated = files().filter_map(|file| file.history);
        if let Some((_, start)) = stated.max_by_key(|(version, _)| *version) {
            let advance = files().fold(0, |sum, file| file.advance.saturating_add(sum));
            let offset = start.offset.saturating_add_signed(advance);
            position = Position { offset, ..start };
        } else if files().any(|file| file.has_data) {
            position = Position::default(); // written by an earlier version, or outside a cluster
        }
    }
    position
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(digit: u8, offset: u64) -> Position {
        Position {
            id: Some([digit; 40]),
            epoch: 0,
            offset,
        }
    }

    /// Appends commands that have added `streamed` bytes to the stream, and reads the annotations back.
    fn append(writer: &mut OffsetWriter, file: &mut FileOffsets, streamed: Option<i64>) {
        writer.on_streamed(streamed);
        writer.tracker.count(streamed.unwrap_or(0));
        let (mut before, mut after) = (Vec::new(), Vec::new());
        let recorded = writer.annotate(100, |it| before.extend(it), |it| after.extend(it));
        writer.on_appended(&recorded);
        for line in [before, after] {
            file.read(line.trim_ascii());
        }
    }

    #[test]
    fn every_prefix_of_the_appends_has_its_exact_position() {
        let tracker = Arc::new(PositionTracker::default());
        tracker.set(at(b'a', 1000), 0);
        let start = tracker.begin_files();
        let mut writers = [0, 1].map(|_| OffsetWriter::new(tracker.clone(), start));
        let mut files = [0, 1].map(|_| vec![FileOffsets::default()]);
        let mut check = |shard: usize, streamed, expected| {
            append(&mut writers[shard], &mut files[shard][0], streamed);
            assert_eq!(position_after(Position::default(), &files), expected);
            assert_eq!(tracker.current(), expected);
        };
        check(1, Some(31), at(b'a', 1031));
        tracker.add(14);
        check(0, Some(40), at(b'a', 1085));
        tracker.set(at(b'b', 20), tracker.counted());
        check(1, Some(5), at(b'b', 25));
        check(0, None, at(b'b', 125));
    }

    #[test]
    fn the_append_of_a_fed_write_states_its_offset_whatever_the_control_core_has_seen() {
        let tracker = Arc::new(PositionTracker::default());
        tracker.set(at(b'a', 900), 0);
        let mut writer = OffsetWriter::new(tracker.clone(), tracker.begin_files());
        let mut files = [vec![FileOffsets::default()]];
        tracker.begin_feed(1000);
        for offset in [1030, 1060] {
            tracker.feed(30);
            tracker.set(at(b'a', 1000), tracker.counted());
            append(&mut writer, &mut files[0][0], None);
            assert_eq!(
                position_after(Position::default(), &files),
                at(b'a', offset)
            );
        }
        tracker.end_feed();
        tracker.set(at(b'a', 1060), tracker.counted());
        append(&mut writer, &mut files[0][0], None);
        assert_eq!(position_after(Position::default(), &files), at(b'a', 1160));
    }

    #[test]
    fn writes_without_annotations_make_the_position_unknown() {
        let (base, empty) = (
            FileOffsets::of_snapshot(at(b'a', 7)),
            FileOffsets::default(),
        );
        let unannotated = FileOffsets {
            has_data: true,
            ..empty
        };
        let after = |files: &[FileOffsets]| position_after(at(b'b', 1), &[files.to_vec()]);
        assert_eq!(after(&[empty]), at(b'b', 1));
        assert_eq!(after(&[base, empty]), at(b'a', 7));
        assert_eq!(after(&[base, unannotated]), Position::default());
    }
}
