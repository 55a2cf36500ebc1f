//! Replies whose length only shows while they are written.
//!
//! A handler writes one batch. If the caller can wait (`Caller::waits`), it leaves the rest in `Shard::unfinished_reply`, and a worker
//! thread continues with the pinned value (`engine/request/long_command.rs`).
//!
//! A write that must copy much of a string is prepared in the same way. It has no effect until the copy is complete; then the
//! command runs and stores the new string.

use crate::keyspace::{Downcast, Value};
use crate::resp::{Caller, Reply};
use crate::structures::entry::Payload;

/// Bytes of a reply in one batch, which takes a few tenths of a millisecond.
pub const REPLY_BATCH_BYTES: usize = 256 * 1024;

/// The rest of a reply about one key.
pub trait IncrementalReply: Send {
    /// Writes the next batch; true if it was the last. The value must not have changed since the first batch.
    fn write_batch(&mut self, value: &Payload<'_, Value>, reply: &mut Reply<'_>) -> bool;

    /// Called with all pieces after the last batch, to prepend a length if the reply needs one.
    fn end(&mut self, _pieces: &mut Vec<Vec<u8>>) {}

    /// Takes the new string, if this was a write. The command then runs again and gets it from `offload::take_prepared`.
    fn take_text(&mut self) -> Option<Vec<u8>> {
        None
    }
}

/// Writes the elements of a structure into a reply.
pub trait Elements: Send {
    /// The structure.
    type Of: Downcast;

    /// Writes elements until the buffer is `batch_limit`; true if none are left.
    fn write(&mut self, of: &Self::Of, reply: &mut Reply<'_>, batch_limit: BatchLimit) -> bool;
}

impl<E: Elements> IncrementalReply for E {
    fn write_batch(&mut self, value: &Payload<'_, Value>, reply: &mut Reply<'_>) -> bool {
        let Payload::Boxed(value) = value else {
            panic!("a value does not change during its reply")
        };
        let of = Downcast::of(value).expect("a value keeps its type during its reply");
        let batch_limit = BatchLimit::after_batch(reply);
        self.write(of, reply, batch_limit)
    }
}

/// The length of a reply's buffer at which a batch ends.
#[derive(Clone, Copy, Debug)]
pub struct BatchLimit(usize);

impl BatchLimit {
    /// The limit for the first batch. There is none if the caller cannot wait.
    #[inline]
    pub fn of(caller: &Caller, reply: &Reply<'_>) -> Self {
        match caller.waits {
            true => Self::after_batch(reply),
            false => BatchLimit(usize::MAX),
        }
    }

    fn after_batch(reply: &Reply<'_>) -> Self {
        let is_forced = cfg!(test) && super::offload::IS_FORCED.get();
        BatchLimit(reply.written() + if is_forced { 1 } else { REPLY_BATCH_BYTES })
    }

    /// Whether the batch is full.
    #[inline]
    pub fn is_reached(self, reply: &Reply<'_>) -> bool {
        reply.written() >= self.0
    }
}
