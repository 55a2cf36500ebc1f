//! Takes the output that is sent next, and frees it when the send has completed.
//!
//! Output leaves in one of two forms. Usually it is one buffer, which the ring owns during the send. If it has long strings or
//! several blocks, the kernel *gathers* it from where it lies. TLS has to encrypt a copy, so it always takes a buffer.

use std::ops::Range;
use std::sync::Arc;

use crate::net::SpareBuffers;
use slotwise_foundation::base::in_flight::allocated;
use slotwise_io::ring::{SLICES_MAX, Slices};

use super::block::{Block, BlockList};
use super::{BLOCK_BYTES, FREE, Output};

/// The most bytes of long strings that are copied into one buffer, which then stays in the core's own cache.
pub(super) const PIECE_BYTES: usize = 256 * 1024;
/// The same while memory is short.
const SHORT_PIECE_BYTES: usize = 16 * 1024;
/// The most gathered bytes that are offered to the socket at once. A fast reader would otherwise keep the core in one system call.
pub(super) const GATHERED_BYTES_MAX: usize = 1 << 20;
/// The most blocks that are gathered. Each has two slices.
pub(super) const GATHERED_BLOCKS_MAX: usize = SLICES_MAX / 2;

impl Output {
    /// Whether the next send should use [`Output::gather`], unless the connection has TLS.
    #[inline]
    pub fn is_worth_gathering(&self) -> bool {
        self.full.len() > 1 || matches!(self.full.front(), Some(Block::Inserted { .. }))
    }

    /// Begins a send of the next blocks that no hold keeps back. [`Output::gathered`] returns them.
    pub fn gather(&mut self) {
        debug_assert!(self.can_send());
        let mut list = BlockList::default();
        list.blocks
            .reserve_exact(GATHERED_BLOCKS_MAX.min(self.full.len() + 1));
        while self.taken < self.holds.first()
            && list.len < GATHERED_BYTES_MAX
            && list.blocks.len() < GATHERED_BLOCKS_MAX
        {
            let block = match self.pop() {
                Some(block) => {
                    self.full_bytes -= block.len();
                    block
                }
                None if self.current.is_empty() => break,
                None => {
                    self.closed_bytes += self.current.len();
                    Block::Written(std::mem::take(&mut self.current))
                }
            };
            self.taken += 1;
            self.sending_memory += block.allocated();
            self.reserved_bytes += block.reserved();
            list.push(block);
        }
        self.in_flight = list.len;
        self.gathered = Some(Arc::new(list));
    }

    /// If the running send is gathered: its blocks, and the range of their bytes to offer to the socket next.
    #[inline]
    pub fn gathered(&self) -> Option<(Arc<dyn Slices>, Range<usize>)> {
        let list = self.gathered.clone()?;
        let start = list.len - self.in_flight;
        Some((list, start..start + self.offered()))
    }

    /// The number of bytes that the running send offers to the socket at once.
    #[inline]
    pub fn offered(&self) -> usize {
        match self.gathered {
            Some(_) => self.in_flight.min(GATHERED_BYTES_MAX),
            None => self.in_flight,
        }
    }

    /// Begins a send of one buffer, and returns it. If it `saves_memory`, it copies only a little of a long string.
    #[inline]
    pub fn take(&mut self, saves_memory: bool) -> Vec<u8> {
        let written = self.written();
        let buffer = match self.full.front() {
            Some(Block::Inserted { .. }) => self.copy_inserted_blocks(saves_memory),
            _ => self.take_written_block(),
        };
        self.closed_bytes = written - self.current.len();
        (self.in_flight, self.sending_memory) = (buffer.len(), allocated(&buffer));
        buffer
    }

    #[inline]
    fn take_written_block(&mut self) -> Vec<u8> {
        self.taken += 1;
        let Some(Block::Written(mut block)) = self.pop() else {
            return std::mem::take(&mut self.current);
        };
        self.full_bytes -= block.len();
        // What was written behind a commit gate, such as the reply to WAIT, needs no send of its own.
        if self.taken == self.commit_gated && self.full.is_empty() && self.holds.first() == FREE {
            block.append(&mut self.current);
        }
        block
    }

    /// Copies the next piece of the first long string into a buffer, or as many whole strings as fit into a piece.
    fn copy_inserted_blocks(&mut self, saves_memory: bool) -> Vec<u8> {
        let piece_bytes = match saves_memory {
            // The strings of keys have reserved the memory for a copy.
            true => self.reserved_bytes.clamp(SHORT_PIECE_BYTES, BLOCK_BYTES),
            false => PIECE_BYTES,
        };
        let unsent_bytes = self.owed();
        let mut buffer = Vec::new();
        while self.taken < self.holds.first()
            && let Some(next @ Block::Inserted { .. }) = self.full.front()
            && (buffer.is_empty() || buffer.len() + next.len() <= piece_bytes)
            && let Some(Block::Inserted { before, text, at }) = self.pop()
        {
            let end = text.len().min(at + piece_bytes);
            self.full_bytes -= before.len() + (end - at);
            if buffer.is_empty() {
                buffer = before;
                let expected_bytes = unsent_bytes.min(buffer.len() + piece_bytes);
                buffer.reserve_exact(with_room_for_tls(expected_bytes) - buffer.len());
            } else {
                buffer.extend_from_slice(&before);
            }
            buffer.extend_from_slice(&text[at..end]);
            if end < text.len() {
                self.push_front(Block::Inserted {
                    before: Vec::new(),
                    text,
                    at: end,
                });
                return buffer;
            }
            self.taken += 1;
            self.orphans.extend(text.into_orphan());
        }
        if self.full.is_empty() && self.holds.first() == FREE {
            buffer.append(&mut self.current); // saves a send for the line end of the last string
        }
        buffer
    }

    /// Notes that `rest` bytes of the running send remain, which must not be zero.
    #[inline]
    pub fn set_in_flight(&mut self, rest: usize) {
        debug_assert!(rest > 0, "`end_send` ends a send");
        self.in_flight = rest;
    }

    /// Ends the running send, whether it has succeeded or not. The ring must have given up its share of the blocks.
    #[inline]
    pub fn end_send(&mut self, spare: &mut SpareBuffers) {
        (self.in_flight, self.sending_memory) = (0, 0);
        if let Some(list) = self.gathered.take() {
            self.free_gathered(list, spare);
        }
    }

    fn free_gathered(&mut self, list: Arc<BlockList>, spare: &mut SpareBuffers) {
        let list = Arc::into_inner(list).expect("the ring has given up its share");
        for (index, block) in list.blocks.into_iter().enumerate() {
            self.reserved_bytes -= block.reserved();
            let buffer = match block {
                Block::Written(buffer) => buffer,
                Block::Inserted { before, text, .. } => {
                    self.orphans.extend(text.into_orphan());
                    before
                }
            };
            // The first buffer is a spare one. The others mostly have room for a few bytes only.
            if index == 0 {
                spare.put(buffer);
            }
        }
    }
}

/// The capacity with which a buffer of this length can be encrypted in place. TLS adds up to 29 bytes to each record of 16 KB.
fn with_room_for_tls(bytes: usize) -> usize {
    bytes + bytes / 256 + 64
}
