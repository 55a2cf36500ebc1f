//! The blocks that a client's output consists of, and a list of them that the kernel sends without a copy.

use smallvec::SmallVec;

use crate::net::Shared;
use slotwise_foundation::base::in_flight::allocated;
use slotwise_io::ring::Slices;

/// The string of a key reserves its length of the allowance for memory in flight, as a copy would take it, up to this many bytes.
///
/// The string starts to take memory of its own when its key changes. A short write such as SETRANGE can cause that, and never waits
/// for the allowance. So only pacing the readers bounds that memory. The limit keeps one huge reply from slowing all other clients.
pub(super) const RESERVED_MAX: usize = 1 << 20;

/// A part of the output that is complete.
#[derive(Debug)]
pub(super) enum Block {
    /// Bytes that were written to the output.
    Written(Vec<u8>),
    /// A long text that was not copied.
    Inserted {
        /// Bytes that precede the text.
        before: Vec<u8>,
        text: Shared,
        /// Number of its bytes that have been taken for sending.
        at: usize,
    },
}

impl Block {
    /// The bytes that remain to be sent, in order.
    #[inline]
    pub fn slices(&self) -> [&[u8]; 2] {
        match self {
            Block::Written(bytes) => [bytes, &[]],
            Block::Inserted { before, text, at } => [before, &text[*at..]],
        }
    }

    /// The number of those bytes.
    #[inline]
    pub fn len(&self) -> usize {
        let [written, inserted] = self.slices();
        written.len() + inserted.len()
    }

    /// The text, if it has one that was not copied.
    #[inline]
    pub fn text(&self) -> Option<&Shared> {
        match self {
            Block::Written(_) => None,
            Block::Inserted { text, .. } => Some(text),
        }
    }

    /// The memory that only this block holds.
    #[inline]
    pub fn allocated(&self) -> usize {
        match self {
            Block::Inserted {
                before,
                text: Shared::Owned(text),
                ..
            } => allocated(before) + allocated(text),
            Block::Written(bytes) | Block::Inserted { before: bytes, .. } => allocated(bytes),
        }
    }

    /// What it reserves of the allowance. See [`RESERVED_MAX`].
    #[inline]
    pub fn reserved(&self) -> usize {
        match self.text() {
            Some(Shared::Value(text)) => text.len().min(RESERVED_MAX),
            _ => 0,
        }
    }
}

/// Blocks that are sent together.
#[derive(Debug, Default)]
pub(super) struct BlockList {
    pub blocks: SmallVec<Block, 2>,
    /// The sum of their lengths.
    pub len: usize,
}

impl BlockList {
    pub fn push(&mut self, block: Block) {
        self.len += block.len();
        self.blocks.push(block);
    }
}

impl Slices for BlockList {
    fn slice_count(&self) -> usize {
        2 * self.blocks.len()
    }

    fn for_each_slice<'a>(&'a self, visit: &mut dyn FnMut(&'a [u8])) {
        self.blocks.iter().flat_map(Block::slices).for_each(visit);
    }
}
