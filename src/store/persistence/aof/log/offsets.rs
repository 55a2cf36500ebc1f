//! A log that records the [replication offset](crate::persistence::aof::offsets) of its appends.

use std::sync::Arc;

use super::Log;
use crate::persistence::aof::offsets::OffsetWriter;
use crate::persistence::position::PositionTracker;

impl Log {
    /// Records offsets in a new file. `start` is the result of [`PositionTracker::begin_files`].
    pub fn record_offsets(&mut self, tracker: &Arc<PositionTracker>, start: u64) {
        assert_eq!(self.length, 0, "offsets count from the start of a file");
        self.offsets = Some(Box::new(OffsetWriter::new(tracker.clone(), start)));
    }

    /// Notes the bytes that the shard has added to the replication stream; `None` without a stream. True if some are not recorded.
    #[inline]
    pub fn on_streamed(&mut self, bytes: Option<i64>) -> bool {
        self.offsets.as_mut().is_some_and(|offsets| {
            offsets.on_streamed(bytes);
            offsets.has_pending()
        })
    }

    /// Queues the current position without a command. False if the log records none, or is failing.
    pub fn queue_position(&mut self) -> bool {
        let is_healthy = self.has_file() && !self.is_stuck() && !self.has_unwritten();
        let Some(offsets) = self.offsets.as_mut().filter(|_| is_healthy) else {
            return false;
        };
        let (mut lines, mut last) = (Vec::new(), Vec::new());
        let recorded = offsets.annotate(0, |it| lines.extend(it), |it| last.extend(it));
        offsets.on_appended(&recorded);
        lines.append(&mut last);
        self.queue_sealed(&lines);
        true
    }
}
