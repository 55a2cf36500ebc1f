//! What one shard has done in one turn or a few, as it is sent to the merge of all shards' streams.
//!
//! The bytes are those of the log. Marks say where replicas get something else than logs, and what the merge must know.

/// Effects of one shard, whole units.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Block {
    /// RESP commands one after the other.
    pub bytes: Vec<u8>,
    /// Marks of places in the bytes, in order.
    pub marks: Vec<Mark>,
    /// The database of the first command, unless a SELECT comes before it.
    pub db: Option<u32>,
    /// The number of a cut: this block ends what the shard did before it.
    pub barrier: Option<u64>,
    /// Its place among the blocks of all shards. A change by a client that has seen another change has a higher stamp
    /// than that.
    pub stamp: u64,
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
    /// A command that all shards of a step record alike, and that replicas get once: FLUSHALL, SWAPDB.
    Everywhere {
        /// Bytes.
        length: usize,
    },
    /// A part of a step over several shards. The marks within it follow.
    Part(Part),
}

/// This shard's part of a step over several shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// The step's number.
    pub number: u64,
    /// The shards that have a part in it, ascending.
    pub shards: Box<[u16]>,
    /// Bytes of the part.
    pub length: usize,
    /// Bytes of annotation and MULTI at its beginning.
    pub head: usize,
    /// Bytes of EXEC at its end.
    pub tail: usize,
    /// Number of marks within it. Offsets cannot tell: a mark at its end may belong to the next unit.
    pub marks: usize,
}

impl Mark {
    /// Bytes of memory that the mark takes.
    pub fn size(&self) -> usize {
        size_of::<Mark>()
            + match &self.what {
                Marked::ReplicasOnly { bytes, .. } => bytes.len(),
                Marked::Part(part) => size_of_val(&*part.shards),
                _ => 0,
            }
    }
}

impl Block {
    /// Bytes of memory that the block takes, without spare capacity. Linear in the number of marks.
    pub fn size(&self) -> usize {
        size_of::<Block>() + self.bytes.len() + self.marks.iter().map(Mark::size).sum::<usize>()
    }

    /// Whether there is nothing in it.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.marks.is_empty() && self.barrier.is_none()
    }
}
