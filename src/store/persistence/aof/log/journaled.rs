//! A log behind the [journal](crate::persistence::aof::journal): its holder frames the appends, and the journal's thread writes its file.

use std::io;
use std::sync::Arc;

use super::{Log, LogFile, LogPosition};
use crate::persistence::aof::journal::{Append, Commands, Journal};
use crate::persistence::aof::order::Numbering;
use crate::persistence::aof::writer::{Chunk, Deferred};

/// A log's file when the journal takes it over, and the earlier appends that may not be on disk.
pub(in crate::persistence::aof) struct Handover {
    pub file: Arc<LogFile>,
    /// Its length with these appends.
    pub length: u64,
    /// The number of its last append, or the last number of the earlier files.
    pub number: u64,
    /// The ends of the files before it.
    pub earlier: Vec<LogPosition>,
    /// The thread of a slow disk, and what that could not write.
    deferred: Option<Box<Deferred>>,
    failed: Vec<Chunk>,
}

impl Handover {
    /// Writes the earlier appends.
    pub fn write(&mut self) -> io::Result<()> {
        if let Some(deferred) = self.deferred.take() {
            deferred.writer.drain();
            if let Some(failure) = deferred.writer.take_failure() {
                self.failed = failure.chunks;
                return Err(failure.error);
            }
        }
        while let Some(chunk) = self.failed.first() {
            chunk.file.append(&chunk.bytes, chunk.from)?;
            self.failed.remove(0).file.give_up(false);
        }
        Ok(())
    }

    /// Whether some of the earlier appends could not be written. They were made under another policy.
    pub fn has_failed(&self) -> bool {
        !self.failed.is_empty()
    }

    /// The files that have these appends, each with its length.
    pub fn ends(&self) -> impl Iterator<Item = (&Arc<LogFile>, u64)> {
        let earlier = self.earlier.iter().map(|it| (&it.file, it.to));
        earlier
            .chain([(&self.file, self.length)])
            .filter(|(_, to)| *to > 0)
    }
}

impl Log {
    /// Whether it appends through the journal.
    #[inline]
    pub fn is_journaled(&self) -> bool {
        self.is_journaled
    }

    /// Queues a seal, unless the log ends with one. Recovery checks what follows a commit of the journal without reading what precedes it.
    pub fn seal_for_journal(&mut self) {
        if self.unsealed.length() > 0 {
            self.queue_sealed(b"");
        }
    }

    pub(in crate::persistence::aof) fn enter_journal(&mut self) -> Handover {
        assert!(!self.has_unwritten(), "the log has no failed append");
        assert_eq!(self.unsealed.length(), 0, "the log ends with a seal");
        let base = self.file.numbering.as_ref().map_or(0, Numbering::base);
        (self.is_journaled, self.slow, self.dependencies) = (true, false, None);
        Handover {
            file: self.file.clone(),
            length: self.length,
            number: self.number.unwrap_or(base),
            earlier: std::mem::take(&mut self.earlier),
            deferred: self.deferred.take(),
            failed: Vec::new(),
        }
    }

    /// Writes its file itself again, after the journal has been closed.
    pub fn leave_journal(&mut self) {
        assert_eq!(
            self.file.written_of(u64::MAX),
            self.length,
            "the journal has completed the file"
        );
        self.is_journaled = false;
    }

    /// Like [`Log::append`], for the log of `shard`. `is_shared` says that the commands include a part of a cross-shard transaction.
    pub fn append_to_journal(
        &mut self,
        (journal, shard): (&Journal, usize),
        commands: Commands<'_>,
        second: Option<i64>,
        is_shared: bool,
    ) {
        for marker in self.unwritten.drain(..) {
            journal.append(Append {
                shard,
                offset: marker.from,
                number: 0,
                before: &[],
                commands: Commands::Borrowed(&marker.bytes),
                behind: &[],
                is_shared: false,
            });
        }
        let length = commands.bytes().len();
        if length > 0 {
            self.seal_next();
            let mut frame = self.frame(commands.bytes(), second);
            self.file.release(frame.ticket.take()); // the journal has its own order
            journal.append(Append {
                shard,
                offset: self.length,
                number: frame.number.unwrap_or(0),
                before: &frame.before,
                commands,
                behind: &frame.behind,
                is_shared,
            });
            self.take_over(frame, length);
        }
    }
}
