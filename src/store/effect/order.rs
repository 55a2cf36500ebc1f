//! The order of a transaction's commands across its shards.
//!
//! Each shard describes what it records for replicas as *pieces*, which `transaction.rs` sorts by position. In a split transaction,
//! a position comes from the request. Shards that one core holds together draw it from a common counter. Positions never decrease
//! within a shard's unit, so sorting cannot reorder the writes to a key.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The capacity that an empty list of pieces keeps.
pub(super) const PIECES_KEPT: usize = 1024;

/// The distance between the positions of two requests. The pieces of a multi-key command lie between them.
const STRIDE: u64 = 1 << 32;

/// The last position that the shards of a unit have drawn. Only their holder uses it.
pub type PositionCounter = Arc<AtomicU64>;

/// Bytes that stay together in the replication stream.
#[derive(Clone, Copy, Debug)]
pub struct Piece {
    pub(super) position: u64,
    pub(super) length: usize,
    pub(super) db: u32,
    /// If it is the array header and command name of a share: the number of arguments that follow as other pieces. Otherwise zero.
    pub(super) arguments: u32,
}

impl Piece {
    /// Whether it is a whole command, as opposed to a piece of a share.
    pub(super) fn is_command(&self) -> bool {
        matches!(self.position as u32, 0 | u32::MAX)
    }
}

/// The pieces of one shard's current unit.
#[derive(Debug, Default)]
pub(super) struct Order {
    pub pieces: Vec<Piece>,
    pub counter: Option<PositionCounter>,
    /// The position of the next command, unless there is a counter.
    position: u64,
}

impl Order {
    /// The request with this index begins.
    #[inline]
    pub fn begin_request(&mut self, index: u32) {
        self.position = self.position.max((u64::from(index) + 1) * STRIDE);
    }

    /// Adds a command.
    #[inline]
    pub fn push(&mut self, db: u32, length: usize) {
        if let Some(counter) = &self.counter {
            self.position = counter.load(Relaxed) + STRIDE;
            counter.store(self.position, Relaxed);
        }
        self.pieces.push(Piece {
            position: self.position,
            length,
            db,
            arguments: 0,
        });
    }

    /// Divides the last command, a share of a multi-key request, into its header and one piece per key. `keys` yields each key's
    /// index in that request and the length of its `step` arguments. The first share sets `common`, the position of all shares.
    pub fn divide(
        &mut self,
        common: &mut Option<u64>,
        step: usize,
        keys: impl Iterator<Item = (u32, usize)>,
    ) {
        // Without a position of its own, it could be joined with the shares of another request.
        if self.position == 0 || !self.position.is_multiple_of(STRIDE) {
            return;
        }
        let at = self.pieces.len() - 1;
        let mut header = self.pieces[at];
        header.position = *common.get_or_insert(self.position) + 1;
        for (index, length) in keys {
            header.length -= length;
            header.arguments += step as u32;
            self.pieces.push(Piece {
                position: header.position + u64::from(index),
                length,
                db: header.db,
                arguments: 0,
            });
        }
        self.pieces[at] = header;
        self.position += STRIDE - 1;
    }

    /// The unit has ended.
    #[inline]
    pub fn clear(&mut self) {
        self.pieces.clear();
        self.pieces.shrink_to(PIECES_KEPT);
        (self.counter, self.position) = (None, 0);
    }
}
