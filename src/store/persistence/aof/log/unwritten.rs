//! The data that a log holds for its next append: an epoch marker, or what the disk has refused.
//!
//! The data is kept in order, each piece with its file and offset. So a rewrite can switch the log to another file meanwhile. If that
//! rewrite fails, the earlier file is still completed once the disk has room. If it succeeds, its bases have the data.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use super::{Frame, Log, LogFile};
use crate::persistence::aof::writer::Failure;

/// Whole appends, with their annotations.
pub(super) struct Unwritten {
    pub file: Arc<LogFile>,
    /// The length of the file before them.
    pub from: u64,
    pub bytes: Vec<u8>,
    /// They are more than annotations.
    has_commands: bool,
}

/// The files of all logs before the switch of a rewrite.
#[derive(Default)]
pub struct EarlierFiles(Vec<Weak<LogFile>>);

impl EarlierFiles {
    /// Adds those of a log that is about to switch.
    pub fn add(&mut self, log: &Log) {
        let earlier = log.earlier.iter().map(|end| &end.file);
        self.0
            .extend(earlier.chain([&log.file]).map(Arc::downgrade));
    }

    /// Notes that the rewrite has succeeded, so that the logs drop what they still hold for these files.
    pub fn mark_replaced(&self) {
        for file in self.0.iter().filter_map(Weak::upgrade) {
            file.is_replaced.store(true, Ordering::SeqCst);
        }
    }
}

impl Log {
    /// Keeps an append for [`Log::write_unwritten`].
    pub(super) fn keep_unwritten(&mut self, mut frame: Frame, bytes: &[u8], has_commands: bool) {
        let framed = [&frame.before, bytes, &frame.behind].concat();
        self.file
            .release_at(self.length + framed.len() as u64, frame.ticket.take());
        self.unwritten.push_back(Unwritten {
            file: self.file.clone(),
            from: self.length,
            bytes: framed,
            has_commands,
        });
        self.take_over(frame, bytes.len());
    }

    /// Takes whole commands while an earlier append waits for its retry, without trying the disk.
    pub fn keep_for_retry(&mut self, commands: &[u8]) {
        let frame = self.frame(commands, None);
        self.keep_unwritten(frame, commands, true);
        self.give_up_unwritten();
    }

    /// Writes what the log holds, oldest first.
    pub(super) fn write_unwritten(&mut self) -> io::Result<()> {
        while let Some(Unwritten {
            file, from, bytes, ..
        }) = self.unwritten.front()
        {
            if file.is_replaced.load(Ordering::SeqCst) {
                file.ends_here();
            } else {
                file.append(bytes, *from)?;
                file.give_up(false);
            }
            self.unwritten.pop_front();
        }
        Ok(())
    }

    /// After a failed write: no read waits for what the log holds. The engine holds the replies to writes until the log has recovered.
    pub(super) fn give_up_unwritten(&self) {
        let mut previous = None;
        for piece in &self.unwritten {
            if previous.replace(Arc::as_ptr(&piece.file)) != Some(Arc::as_ptr(&piece.file)) {
                piece.file.give_up(true);
            }
        }
    }

    /// Takes back what the writer thread could not write, and ends the thread. Returns the error, if there was one.
    pub fn take_back(&mut self) -> Option<io::Error> {
        let Failure { error, chunks } = self.deferred.as_ref()?.writer.take_failure()?;
        self.unwritten
            .extend(chunks.into_iter().map(|chunk| Unwritten {
                file: chunk.file,
                from: chunk.from,
                bytes: chunk.bytes,
                has_commands: true,
            }));
        self.deferred = None;
        self.drop_reached();
        Some(error)
    }

    /// Whether the log holds data for its next append.
    pub fn has_unwritten(&self) -> bool {
        !self.unwritten.is_empty()
    }

    /// Whether that data includes commands that no base file has.
    pub fn has_unwritten_commands(&self) -> bool {
        let is_needed = |piece: &Unwritten| !piece.file.is_replaced.load(Ordering::SeqCst);
        self.unwritten
            .iter()
            .any(|piece| piece.has_commands && is_needed(piece))
    }

    /// Drops that data, because the AOF is turned off.
    pub fn drop_unwritten(&mut self) {
        for piece in self.unwritten.drain(..) {
            piece.file.ends_here();
        }
    }

    /// Bytes that the log or its writer thread holds.
    pub fn unwritten_bytes(&self) -> u64 {
        let deferred = self.deferred.as_ref();
        let queued = deferred.map_or(0, |deferred| deferred.writer.bytes());
        let held: usize = self.unwritten.iter().map(|piece| piece.bytes.len()).sum();
        queued + held as u64
    }

    /// The size of the current file, including what a thread is about to write.
    pub fn file_bytes(&self) -> u64 {
        let is_current = |piece: &&Unwritten| Arc::ptr_eq(&piece.file, &self.file);
        let first = self.unwritten.iter().find(is_current);
        first.map_or(self.length, |piece| piece.from)
    }
}
