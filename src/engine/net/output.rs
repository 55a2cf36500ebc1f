//! Replies for a client: filled at one end, sent from the other, in blocks.
//!
//! Blocks are used because a client that does not read may have gigabytes waiting (Redis allows that by default), and a single
//! buffer would be copied each time it grows. A long string is not copied into them: it is sent from the memory of its key,
//! and counts as output all the same.
//!
//! - `output/block.rs`: the two kinds of blocks
//! - `output/sending.rs`: takes what is sent next

mod block;
mod sending;

use std::collections::VecDeque;
use std::sync::Arc;

use slotwise_foundation::base::in_flight::{Buffered, Reserved, allocated};
use slotwise_foundation::resp::{InsertedText, Insertion};
use slotwise_foundation::structures::table::prefetch_spare;

use self::block::{Block, BlockList};
use self::sending::{GATHERED_BYTES_MAX, PIECE_BYTES};
use super::shared::Shared;
use super::spares::SpareBuffers;

/// A block is closed at the end of the reply that fills it to this size.
const BLOCK_BYTES: usize = 64 * 1024;
/// Unused room that a full block may keep: it may wait for long, and only its length is counted.
const SLACK_MAX: usize = 128 * 1024;
/// Capacity of an empty block that is kept for the next replies.
pub(super) const KEEP_BYTES: usize = 16 * 1024;
/// From this size on, a reply is sent like a long string, so that TLS does not copy it whole.
const HUGE_BYTES: usize = 8 << 20;
/// The capacity for blocks that an empty output keeps.
const KEEP_BLOCKS: usize = 16;

/// Up to this many unsent bytes are shown as Redis's fixed buffer (`obl`), more as its list (`oll`, `omem`).
const SHOWN_AS_BUFFER: usize = 16 * 1024;

/// A client's unsent output, in the terms of CLIENT LIST.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shown {
    /// `obl`: bytes, if they are few.
    pub buffered: usize,
    /// `oll`: blocks, if there are many bytes.
    pub blocks: usize,
    /// `omem`: memory of these blocks in bytes.
    pub queued: usize,
}

/// What output can wait for.
#[derive(Clone, Copy)]
pub enum Hold {
    /// Other cores pass on the pushes that its requests have caused.
    Pushes,
    /// Other cores confirm its subscriptions.
    Subscriptions,
    /// The disk gets the writes that it depends on. While this can be necessary, all new output is held.
    Disk,
    /// The in-sync replicas get those writes.
    Replicas,
    /// The journal commits them.
    Journal,
}

/// For each [`Hold`], the number of the first block that waits for it, or `FREE`. Later blocks wait too.
#[derive(Debug)]
struct Holds([u64; 5]);

const FREE: u64 = u64::MAX;

impl Default for Holds {
    fn default() -> Self {
        Holds([FREE; 5])
    }
}

impl Holds {
    /// The number of the first block that waits for anything.
    #[inline]
    fn first(&self) -> u64 {
        self.0.into_iter().fold(FREE, u64::min)
    }
}

/// The unsent output of a client.
#[derive(Debug, Default)]
pub struct Output {
    /// Where replies are written.
    current: Vec<u8>,
    /// Full blocks that are sent before `current`.
    full: VecDeque<Block>,
    full_bytes: usize,
    /// The blocks of the running send, if the kernel gathers it. The ring shares them.
    gathered: Option<Arc<BlockList>>,
    /// The memory of the full blocks, and of what is being sent.
    full_memory: usize,
    sending_memory: usize,
    /// All its memory, which is in flight.
    buffered: Buffered,
    /// What all its blocks reserve of the allowance, including those that are being sent.
    reserved_bytes: usize,
    /// That reservation, as last counted.
    reserved: Reserved,
    /// The bytes that have left `current`, and those of inserted texts that take memory or reserve it.
    closed_bytes: usize,
    /// The number of blocks, counted like `taken`, that `adopt_strings` has checked.
    checked: u64,
    /// Inserted strings that no key holds any more and that have to be freed.
    orphans: Vec<Vec<u8>>,
    /// Bytes passed to the ring and not sent yet.
    in_flight: usize,
    /// Number of blocks passed to the ring since the connection began.
    taken: u64,
    holds: Holds,
    /// Number of blocks up to the last commit gate.
    commit_gated: u64,
    /// Number of blocks that have a journal gate, or need none.
    journal_gated: u64,
}

impl Output {
    /// The buffer for the next reply. Call `close_reply` after writing it.
    #[inline]
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.current
    }

    /// Ends a reply: closes the block if it is full.
    #[inline]
    pub fn close_reply(&mut self) {
        if self.current.len() >= BLOCK_BYTES {
            self.close_full_block();
        }
    }

    fn close_full_block(&mut self) {
        if self.current.len() < HUGE_BYTES {
            return self.close_block();
        }
        let reply = std::mem::take(&mut self.current);
        self.append(reply, Vec::new());
    }

    fn close_block(&mut self) {
        let mut block = std::mem::take(&mut self.current);
        if block.capacity() > block.len() + SLACK_MAX {
            block.shrink_to_fit();
        }
        self.full_bytes += block.len();
        self.closed_bytes += block.len();
        self.push(Block::Written(block));
    }

    fn push(&mut self, block: Block) {
        self.full_memory += block.allocated();
        self.reserved_bytes += block.reserved();
        self.full.push_back(block);
        self.measure();
    }

    /// Puts the rest of a block back.
    fn push_front(&mut self, block: Block) {
        self.full_memory += block.allocated();
        self.reserved_bytes += block.reserved();
        self.full.push_front(block);
    }

    #[inline]
    fn pop(&mut self) -> Option<Block> {
        let block = self.full.pop_front()?;
        self.full_memory -= block.allocated();
        self.reserved_bytes -= block.reserved();
        if self.full.is_empty() {
            self.full.shrink_to(KEEP_BLOCKS);
        }
        Some(block)
    }

    /// The memory that only this output holds.
    #[inline]
    pub fn allocated(&self) -> usize {
        let list = self.full.capacity().saturating_sub(KEEP_BLOCKS) * size_of::<Block>();
        allocated(&self.current) + list + self.full_memory + self.sending_memory
    }

    /// Counts that memory as in flight.
    #[inline]
    pub fn measure(&mut self) {
        self.buffered.set(self.allocated());
        self.reserved.set(self.reserved_bytes);
    }

    /// Takes over the strings of new blocks whose keys have been deleted or overwritten since.
    pub fn adopt_strings(&mut self) {
        let checked = std::mem::replace(&mut self.checked, self.taken + self.full.len() as u64);
        for block in self
            .full
            .iter_mut()
            .skip(checked.saturating_sub(self.taken) as usize)
        {
            let reserved = block.reserved();
            if let Block::Inserted { text: shared, .. } = block
                && let Shared::Value(text) = shared
                && let Some(bytes) = text.take_if_unique()
            {
                self.full_memory += allocated(&bytes);
                self.reserved_bytes -= reserved;
                *shared = Shared::Owned(bytes);
            }
        }
    }

    /// The texts that are unsent or being sent, and were not copied.
    fn inserted_texts(&self) -> impl Iterator<Item = &Shared> {
        let gathered = self.gathered.iter().flat_map(|list| &list.blocks);
        gathered.chain(&self.full).filter_map(Block::text)
    }

    /// The bytes that have been written since the connection began, with shared ones as far as they reserve memory.
    #[inline]
    pub fn written(&self) -> usize {
        self.closed_bytes + self.current.len()
    }

    /// Appends a reply and the texts that belong into it. A large one is not copied.
    pub fn append(&mut self, mut reply: Vec<u8>, mut inserted: Vec<Insertion>) {
        if inserted.is_empty() {
            inserted.extend(Insertion::detach(&mut reply, 0, 0));
        }
        inserted
            .iter_mut()
            .for_each(|it| it.at += self.current.len());
        self.current.append(&mut reply);
        if !inserted.is_empty() {
            self.insert(&mut inserted);
        }
    }

    /// Appends bytes without copying them. A line end must follow.
    pub fn append_shared(&mut self, text: Shared) {
        let before = std::mem::take(&mut self.current);
        self.full_bytes += before.len() + text.len();
        self.closed_bytes += before.len();
        let block = Block::Inserted {
            before,
            text,
            at: 0,
        };
        self.closed_bytes += block.reserved();
        self.push(block);
    }

    /// Inserts long strings into what was written to the buffer since the last block was closed.
    pub fn insert(&mut self, inserted: &mut Vec<Insertion>) {
        let Some(first) = inserted.first() else {
            return;
        };
        let (start, mut from) = (first.at, 0);
        let rest = self.current.split_off(start);
        for mut inserted in inserted.drain(..) {
            let to = inserted.at - start;
            self.current.extend_from_slice(&rest[from..to]);
            from = to;
            inserted.adopt();
            self.append_text(inserted.text);
        }
        self.current.extend_from_slice(&rest[from..]);
    }

    /// Appends a long text, usually without copying it.
    fn append_text(&mut self, text: InsertedText) {
        let is_early = self.owed() < GATHERED_BYTES_MAX;
        match text {
            InsertedText::Value(text) => self.append_shared(Shared::Value(text)),
            // A worker's short reply leaves in one send with what follows it, such as an invalidation.
            InsertedText::Owned(bytes) if is_early && bytes.len() < KEEP_BYTES => {
                self.current.extend_from_slice(&bytes);
            }
            // TLS can encrypt a written block in place.
            InsertedText::Owned(bytes) if is_early && bytes.len() < PIECE_BYTES => {
                self.close();
                self.current = bytes;
                self.close();
            }
            InsertedText::Owned(bytes) => {
                self.closed_bytes += bytes.len();
                self.append_shared(Shared::Owned(bytes));
            }
        }
    }

    /// Whether a block can be passed to the ring now.
    #[inline]
    pub fn can_send(&self) -> bool {
        self.in_flight == 0
            && self.taken < self.holds.first()
            && (!self.current.is_empty() || !self.full.is_empty())
    }

    /// Holds all output that has not been passed to the ring.
    pub fn hold(&mut self, hold: Hold) {
        self.holds.0[hold as usize] = self.taken;
    }

    /// Holds the output that is written from now on.
    pub fn hold_new(&mut self, hold: Hold) {
        self.holds.0[hold as usize] = self.close();
    }

    /// Releases the first `blocks` blocks of the connection from a hold.
    pub fn pass(&mut self, hold: Hold, blocks: u64) {
        self.holds.0[hold as usize] = blocks.max(self.holds.0[hold as usize]);
    }

    /// Ends a hold.
    pub fn end_hold(&mut self, hold: Hold) {
        self.pass(hold, FREE);
    }

    /// Whether a hold is in force.
    pub fn has_hold(&self, hold: Hold) -> bool {
        self.holds.0[hold as usize] != FREE
    }

    /// Closes the current block. Returns the number of blocks so far.
    pub fn close(&mut self) -> u64 {
        if !self.current.is_empty() {
            self.close_block();
        }
        self.taken + self.full.len() as u64
    }

    /// Whether there are blocks behind a hold, beside the first `ignored` ones.
    pub fn has_held(&self, hold: Hold, ignored: u64) -> bool {
        let blocks = self.taken + (self.full.len() + usize::from(!self.current.is_empty())) as u64;
        self.holds.0[hold as usize].max(ignored) < blocks
    }

    /// Whether there is unsent output after the last commit gate.
    pub fn has_output_after_commit_gate(&self) -> bool {
        !self.current.is_empty()
            || !self.full.is_empty() && self.taken + self.full.len() as u64 > self.commit_gated
    }

    /// Holds that output, and whatever follows. Returns the argument for `open_commit_gate`.
    pub fn add_commit_gate(&mut self) -> u64 {
        let first = &mut self.holds.0[Hold::Replicas as usize];
        *first = self.commit_gated.min(*first);
        self.commit_gated = self.close();
        self.commit_gated
    }

    /// Opens the oldest commit gate.
    pub fn open_commit_gate(&mut self, blocks: u64) {
        self.pass(
            Hold::Replicas,
            if blocks < self.commit_gated {
                blocks
            } else {
                FREE
            },
        );
    }

    /// Whether there is output after the last journal gate. What waits for [`Hold::Disk`] may depend on appends that are yet to come.
    #[inline]
    pub fn needs_journal_gate(&self) -> bool {
        let blocks = self.taken + (self.full.len() + usize::from(!self.current.is_empty())) as u64;
        self.journal_gated.max(self.taken) < blocks.min(self.holds.0[Hold::Disk as usize])
    }

    /// Holds that output, and whatever follows. Returns the argument for `open_journal_gate`.
    pub fn add_journal_gate(&mut self) -> u64 {
        let first = &mut self.holds.0[Hold::Journal as usize];
        *first = self.journal_gated.min(*first);
        self.journal_gated = self.close().min(self.holds.0[Hold::Disk as usize]);
        self.journal_gated
    }

    /// Lets that output pass without a gate.
    pub fn skip_journal_gate(&mut self) {
        if !(self.full.is_empty() && self.can_send()) {
            self.journal_gated = self.close().min(self.holds.0[Hold::Disk as usize]);
        }
    }

    /// Opens the oldest journal gate.
    pub fn open_journal_gate(&mut self, blocks: u64) {
        self.pass(
            Hold::Journal,
            if blocks < self.journal_gated {
                blocks
            } else {
                FREE
            },
        );
    }

    /// Whether there is output beside what is being sent.
    pub fn has_more(&self) -> bool {
        !self.current.is_empty() || !self.full.is_empty()
    }

    /// Whether a send is running.
    pub fn is_sending(&self) -> bool {
        self.in_flight > 0
    }

    /// Bytes being sent.
    pub fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Whether all output has been sent.
    pub fn is_done(&self) -> bool {
        self.in_flight == 0 && self.current.is_empty() && self.full.is_empty()
    }

    /// Unsent bytes, including those being sent.
    #[inline]
    pub fn owed(&self) -> usize {
        self.current.len() + self.full_bytes + self.in_flight
    }

    /// Number of full blocks that wait.
    pub fn blocks(&self) -> usize {
        self.full.len()
    }

    /// What CLIENT LIST shows about it.
    pub fn shown(&self) -> Shown {
        let owed = self.owed();
        if owed <= SHOWN_AS_BUFFER {
            return Shown {
                buffered: owed,
                ..Shown::default()
            };
        }
        let under_way = usize::from(self.in_flight > 0);
        Shown {
            buffered: 0,
            blocks: self.full.len() + under_way + usize::from(!self.current.is_empty()),
            queued: self.memory(),
        }
    }

    /// Its memory in bytes. A buffer for few bytes belongs to the core, is used for one turn, and does not count.
    #[inline]
    pub fn memory(&self) -> usize {
        match self.owed() <= SHOWN_AS_BUFFER {
            true => 0,
            false => self.current.capacity() + self.full_bytes + self.in_flight,
        }
    }

    /// The bytes that it holds by reference, and the part of them that nothing else refers to. This reads all blocks.
    pub fn referenced_bytes(&self) -> (u64, u64) {
        let (mut all, mut unique) = (0, 0);
        for text in self.inserted_texts() {
            all += text.len() as u64;
            unique += u64::from(text.is_unique()) * text.len() as u64;
        }
        (all, unique)
    }

    /// Capacity of the current block.
    pub fn capacity(&self) -> usize {
        self.current.capacity()
    }

    /// Whether [`Output::take_orphans`] has any.
    #[inline]
    pub fn has_orphans(&self) -> bool {
        !self.orphans.is_empty()
    }

    /// Takes long strings that were sent or dropped, and whose memory has to be freed incrementally.
    pub fn take_orphans(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.orphans)
    }

    /// Drops everything that has not been passed to the ring.
    pub fn clear(&mut self) {
        self.current = Vec::new();
        for block in std::mem::take(&mut self.full) {
            self.reserved_bytes -= block.reserved();
            if let Block::Inserted { text, .. } = block {
                self.orphans.extend(text.into_orphan());
            }
        }
        (self.full_bytes, self.full_memory) = (0, 0);
    }

    /// Takes a spare buffer for the next replies, if there is none yet.
    #[inline]
    pub fn take_spare_buffer(&mut self, spare: &mut SpareBuffers) {
        if self.current.capacity() == 0
            && let Some(buffer) = spare.take()
        {
            // It was last used long ago, and a write that misses the cache stalls all later ones.
            prefetch_spare(&buffer, 0);
            prefetch_spare(&buffer, 64);
            prefetch_spare(&buffer, 128);
            self.current = buffer;
        }
    }

    /// Returns the current block if it is empty: an idle connection holds no buffer.
    #[inline]
    pub fn return_spare_buffer(&mut self, spare: &mut SpareBuffers) {
        if self.current.is_empty() && self.current.capacity() > 0 {
            spare.put(std::mem::take(&mut self.current));
        }
    }
}

#[cfg(test)]
mod tests;
