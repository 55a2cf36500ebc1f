//! A log behind the [journal](crate::persistence::aof::journal): its holder frames the appends, and the journal's thread writes its file.

use std::io;
use std::sync::Arc;

use super::{Log, LogFile, LogPosition};
use crate::persistence::aof::journal::{Commands, Journal};
use crate::persistence::aof::writer::{Chunk, Deferred};

/// A log's file when the journal takes it over, and the earlier appends that may not be on disk.
pub(in crate::persistence::aof) struct Handover {
    pub file: Arc<LogFile>,
    /// Its length with these appends.
    pub length: u64,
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

    pub(in crate::persistence::aof) fn enter_journal(&mut self) -> Handover {
        assert!(!self.has_left(), "the log has no failed append");
        (self.is_journaled, self.slow, self.dependencies) = (true, false, None);
        Handover {
            file: self.file.clone(),
            length: self.length,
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
        if self.has_left() {
            let marker = std::mem::take(&mut self.left);
            journal.append(
                (shard, self.length),
                [&[]; 2],
                Commands::Borrowed(&marker),
                false,
            );
            self.length += marker.len() as u64;
        }
        let length = commands.bytes().len();
        if length > 0 {
            self.seal_next();
            let mut frame = self.frame(commands.bytes(), second);
            self.file.release(frame.ticket.take()); // the journal has its own order
            journal.append(
                (shard, self.length),
                [&frame.before, &frame.behind],
                commands,
                is_shared,
            );
            self.take_over(frame, length);
        }
    }
}
