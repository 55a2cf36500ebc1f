//! The effects that a shard has recorded since it last forwarded any to replicas.
//!
//! The bytes are those of the AOF. Marks say where the replication stream differs (`segment.rs`).

use super::order::{PIECES_KEPT, Piece};

/// The capacity for marks that an empty buffer keeps.
const MARKS_KEPT: usize = 256;

/// Holds the marks and pieces of a block.
#[derive(Debug, Default)]
pub struct BlockBuffer {
    pub(super) marks: Vec<Mark>,
    pub(super) pieces: Vec<Piece>,
}

impl BlockBuffer {
    /// Prepares it for the next block.
    pub fn clear(&mut self) {
        self.marks.clear();
        self.marks.shrink_to(MARKS_KEPT);
        self.pieces.clear();
        self.pieces.shrink_to(PIECES_KEPT);
    }
}

/// Effects of one shard, whole units.
#[derive(Debug)]
pub struct Block<'a> {
    /// RESP commands one after the other.
    pub bytes: &'a [u8],
    /// Marks of places in the bytes, in order.
    pub marks: &'a [Mark],
    /// The pieces of all its parts, in order.
    pub pieces: &'a [Piece],
    /// The database of the first command, unless a SELECT comes before it.
    pub db: Option<u32>,
}

/// A place in the bytes of a block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mark {
    /// Offset.
    pub at: usize,
    /// What is at this place.
    pub what: Marked,
}

/// What is at a mark.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Marked {
    /// A SELECT of this length.
    Select {
        /// Bytes.
        length: usize,
        /// What follows is for this database.
        db: u32,
    },
    /// Bytes that replicas do not get (an annotation line, redis.set_repl).
    LogsOnly {
        /// Bytes.
        length: usize,
    },
    /// A command that is in no log: PUBLISH, redis.set_repl.
    ReplicasOnly {
        /// Its database.
        db: u32,
        /// The command, as RESP.
        bytes: Box<[u8]>,
    },
    /// A part of a step over several shards. The marks within it follow.
    Part(Part),
}

/// This shard's part of a step over several shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// The step's number.
    pub number: u64,
    /// The number of shards that have a part in it.
    pub participants: usize,
    /// Bytes of the part.
    pub length: usize,
    /// Bytes of annotation and MULTI at its beginning.
    pub head: usize,
    /// Bytes of EXEC at its end.
    pub tail: usize,
    /// Number of marks within it. Offsets cannot tell: a mark at its end may belong to the next unit.
    pub marks: usize,
    /// Number of its pieces.
    pub pieces: usize,
}
