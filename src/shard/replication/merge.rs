//! The serial step of the merge: appends segments to the backlog.
//!
//! The data cores have encoded and ordered them (`mesh/flow.rs`). What remains is a SELECT wherever one segment ends in another
//! database than the next one needs.

use super::Backlog;
use slotwise_store::effect::Segment;

/// The end of the merged stream.
#[derive(Debug, Default)]
pub struct Merge {
    /// The selected database; `None` if a SELECT must precede the next command.
    db: Option<u32>,
}

impl Merge {
    /// Returns the database at a barrier. A replica may begin there without knowing it, so a SELECT precedes the next command.
    pub fn barrier(&mut self) -> u32 {
        self.db.take().unwrap_or(0)
    }

    /// Appends a segment, and returns by how many bytes the stream has grown.
    pub fn append(&mut self, segment: Segment, mut backlog: Option<&mut Backlog>) -> u64 {
        let mut bytes = 0;
        for chunk in segment.into_chunks(&mut self.db) {
            bytes += chunk.len() as u64;
            if let Some(backlog) = &mut backlog {
                backlog.append_chunk(chunk);
            }
        }
        bytes
    }
}
