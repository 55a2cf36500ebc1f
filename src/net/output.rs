//! Replies for a client: filled at one end, sent from the other, in blocks.
//!
//! Blocks are used because a client that does not read may have gigabytes waiting (Redis allows that by default), and a single
//! buffer would be copied each time it grows. A long string is not copied into them: it is sent from the memory of its key
//! (or copied piece by piece, for TLS or a full socket), and counts as output all the same.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::sync::Arc;

use crate::base::in_flight::{Buffered, allocated};
use crate::resp::Lent;
use crate::structures::table::prefetch_spare;

use super::shared::Shared;
use super::spares::SpareBuffers;

/// A block is closed at the end of the reply that fills it to this size.
const BLOCK_BYTES: usize = 64 * 1024;
/// Unused room that a full block may keep: it may wait for long, and only its length is counted.
const SLACK_MAX: usize = 128 * 1024;
/// Capacity of an empty block that is kept for the next replies.
pub(super) const KEEP_BYTES: usize = 16 * 1024;
/// Bytes of a long string that are sent at once: they are copied for that, and stay in the core's own cache.
const PIECE_BYTES: usize = 256 * 1024;
/// The size of such a piece if memory is short, or if it only waits for room in the socket.
const SHORT_PIECE_BYTES: usize = 16 * 1024;

/// Most bytes of long strings that are offered to the socket in one call.
const DIRECT_BYTES: usize = 1 << 20;
/// Most blocks in such a call. Each takes two of the 1,024 slices that the kernel accepts.
const DIRECT_BLOCKS: usize = 512;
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

/// A block that is sent before the current one.
#[derive(Debug)]
enum Block {
    Written(Vec<u8>),
    Lent {
        /// Bytes that precede the string.
        before: Vec<u8>,
        text: Shared,
        /// Number of its bytes that have been sent.
        at: usize,
    },
}

impl Block {
    /// The memory that only this block holds.
    fn allocated(&self) -> usize {
        match self {
            Block::Lent {
                before,
                text: Shared::Owned(text),
                ..
            } => allocated(before) + allocated(text),
            Block::Written(bytes) | Block::Lent { before: bytes, .. } => allocated(bytes),
        }
    }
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
    /// The memory of the full blocks, and of the block that is being sent.
    full_memory: usize,
    sending_memory: usize,
    /// All its memory, unless it `is_unread`.
    buffered: Buffered,
    /// The client has stopped reading, so the output counts toward `maxmemory`.
    is_unread: bool,
    /// The bytes that have left `current`, or were inserted without being shared.
    closed_bytes: usize,
    /// The number of blocks, counted like `taken`, that `adopt_strings` has checked.
    checked: u64,
    /// Lent strings that no key holds any more and that have to be freed.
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
        self.full.push_back(block);
        self.measure();
    }

    #[inline]
    fn pop(&mut self) -> Option<Block> {
        let block = self.full.pop_front()?;
        self.full_memory -= block.allocated();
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

    /// Counts that memory as in flight, if the client reads.
    #[inline]
    pub fn measure(&mut self) {
        self.buffered
            .set(if self.is_unread { 0 } else { self.allocated() });
    }

    /// Takes over the strings of new blocks whose keys have been deleted or overwritten since.
    pub fn adopt_strings(&mut self) {
        let checked = std::mem::replace(&mut self.checked, self.taken + self.full.len() as u64);
        for block in self
            .full
            .iter_mut()
            .skip(checked.saturating_sub(self.taken) as usize)
        {
            if let Block::Lent { text: shared, .. } = block
                && let Shared::Value(text) = shared
                && Arc::strong_count(text) == 1
            {
                self.full_memory += allocated(text);
                *shared = Shared::Owned(text.clone());
            }
        }
    }

    /// Sets whether the client has stopped reading.
    pub fn set_unread(&mut self, is_unread: bool) {
        if !std::mem::replace(&mut self.is_unread, is_unread) && is_unread {
            for block in &self.full {
                if let Block::Lent { text, .. } = block {
                    text.count_as_stored();
                }
            }
        }
    }

    /// The bytes that have been written since the connection began, without shared ones.
    #[inline]
    pub fn written(&self) -> usize {
        self.closed_bytes + self.current.len()
    }

    /// Appends a reply and the texts that belong into it. A large one is not copied.
    pub fn append(&mut self, mut reply: Vec<u8>, mut lent: Vec<Lent>) {
        if lent.is_empty() {
            lent.extend(Lent::detach(&mut reply, 0, 0));
        }
        lent.iter_mut().for_each(|it| it.at += self.current.len());
        self.current.append(&mut reply);
        if !lent.is_empty() {
            self.insert(&mut lent);
        }
    }

    /// Appends bytes without copying them. A line end must follow.
    pub fn append_shared(&mut self, text: Shared) {
        if self.is_unread {
            text.count_as_stored();
        }
        let before = std::mem::take(&mut self.current);
        self.full_bytes += before.len() + text.len();
        self.closed_bytes += before.len();
        self.push(Block::Lent {
            before,
            text,
            at: 0,
        });
    }

    /// Inserts long strings into what was written to the buffer since the last block was closed.
    #[cold]
    pub fn insert(&mut self, lent: &mut Vec<Lent>) {
        let Some(first) = lent.first() else {
            return;
        };
        let (start, mut from) = (first.at, 0);
        let rest = self.current.split_off(start);
        for Lent { at, text } in lent.drain(..) {
            self.current
                .extend_from_slice(&rest[std::mem::replace(&mut from, at - start)..from]);
            let is_owned = Arc::strong_count(&text) == 1;
            let is_early = self.owed() < DIRECT_BYTES;
            if is_owned && is_early && text.len() < KEEP_BYTES {
                // A worker's short reply leaves in one send with what follows it, such as an invalidation.
                self.current.extend_from_slice(&text);
                continue;
            }
            let before = std::mem::take(&mut self.current);
            self.full_bytes += before.len() + text.len();
            self.closed_bytes += before.len() + if is_owned { text.len() } else { 0 };
            if is_owned && is_early && text.len() < PIECE_BYTES {
                // It is a piece of a long reply.
                let blocks = [Some(before), Arc::into_inner(text)];
                let blocks = blocks.into_iter().flatten().filter(|it| !it.is_empty());
                blocks.for_each(|it| self.push(Block::Written(it)));
                continue;
            }
            let text = if is_owned {
                Shared::Owned(text)
            } else {
                Shared::Value(text)
            };
            self.push(Block::Lent {
                before,
                text,
                at: 0,
            });
        }
        self.current.extend_from_slice(&rest[from..]);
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

    /// Its memory in bytes. A buffer for few bytes belongs to the core, is lent for a turn, and does not count.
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
        for block in &self.full {
            if let Block::Lent { text, .. } = block {
                all += text.len() as u64;
                unique += u64::from(text.is_unique()) * text.len() as u64;
            }
        }
        (all, unique)
    }

    /// Capacity of the current block.
    pub fn capacity(&self) -> usize {
        self.current.capacity()
    }

    /// Takes the next block for the ring. If it `saves_memory`, it copies only a little of a long string.
    #[inline]
    pub fn take(&mut self, saves_memory: bool) -> Vec<u8> {
        let written = self.written();
        let block = self.take_block(if saves_memory {
            SHORT_PIECE_BYTES
        } else {
            PIECE_BYTES
        });
        self.closed_bytes = written - self.current.len();
        (self.in_flight, self.sending_memory) = (block.len(), allocated(&block));
        block
    }

    #[inline]
    fn take_block(&mut self, piece_bytes: usize) -> Vec<u8> {
        let block = match self.pop() {
            Some(Block::Written(mut block)) => {
                self.full_bytes -= block.len();
                // What was written behind a commit gate, such as the reply to WAIT, needs no send of its own.
                if self.taken + 1 == self.commit_gated
                    && self.full.is_empty()
                    && self.holds.first() == FREE
                {
                    block.append(&mut self.current);
                }
                block
            }
            Some(Block::Lent { before, text, at }) => {
                let mut piece = self.take_piece(before, text, at, piece_bytes);
                // Short strings share a send.
                while matches!(self.full.front(), Some(Block::Lent { before, text, at: 0 }) if piece.len() + before.len() + text.len() <= piece_bytes)
                    && self.taken < self.holds.first()
                    && let Some(Block::Lent { before, text, at }) = self.pop()
                {
                    piece.append(&mut self.take_piece(before, text, at, piece_bytes));
                }
                return piece;
            }
            None => std::mem::take(&mut self.current),
        };
        self.taken += 1;
        block
    }

    /// Whether the next block is a long string that `send_direct` can send.
    #[inline]
    pub fn starts_with_lent(&self) -> bool {
        self.holds.first() == FREE && matches!(self.full.front(), Some(Block::Lent { .. }))
    }

    /// Offers the leading long strings to `write` without copying them, and drops the bytes that it takes. Returns their number, and
    /// whether it took all. The reply's line end always remains, so that its last send goes through the ring.
    #[cold]
    pub fn send_direct(&mut self, write: impl FnOnce(&[IoSlice<'_>]) -> usize) -> (usize, bool) {
        let (mut slices, mut offered) = (Vec::new(), 0);
        for block in self.full.iter().take(DIRECT_BLOCKS) {
            let (Block::Lent { before, text, at }, true) = (block, offered < DIRECT_BYTES) else {
                break;
            };
            let rest = &text[*at..text.len().min(at + DIRECT_BYTES)];
            slices.extend([IoSlice::new(before), IoSlice::new(rest)]);
            offered += before.len() + rest.len();
        }
        let sent = write(&slices);
        let mut left = sent;
        while let Some(Block::Lent { before, text, at }) = self.full.front_mut() {
            let of_header = left.min(before.len());
            before.drain(..of_header);
            let of_text = (left - of_header).min(text.len() - *at);
            (*at, left) = (*at + of_text, left - of_header - of_text);
            if *at < text.len() {
                break;
            }
            if let Some(Block::Lent { text, .. }) = self.pop() {
                self.orphans.extend(text.into_orphan());
                self.taken += 1;
            }
        }
        self.full_bytes -= sent;
        (sent, sent == offered)
    }

    /// Takes the next bytes of a long string for the ring.
    #[cold]
    fn take_piece(&mut self, before: Vec<u8>, text: Shared, at: usize, bytes: usize) -> Vec<u8> {
        let end = text.len().min(at + bytes);
        let mut piece = before;
        piece.reserve_exact(end - at + 2); // for the line end that follows
        piece.extend_from_slice(&text[at..end]);
        self.full_bytes -= piece.len();
        if end < text.len() {
            let rest = Block::Lent {
                before: Vec::new(),
                text,
                at: end,
            };
            self.full_memory += rest.allocated();
            self.full.push_front(rest);
        } else {
            self.taken += 1;
            self.orphans.extend(text.into_orphan());
            if self.full.is_empty() && self.holds.first() == FREE {
                piece.append(&mut self.current); // saves a send for that line end
            }
        }
        piece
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

    /// The bytes passed to the ring have been sent, except `rest`.
    #[inline]
    pub fn sent(&mut self, rest: usize) {
        self.in_flight = rest;
        if rest == 0 {
            self.sending_memory = 0;
        }
    }

    /// Drops everything that has not been passed to the ring.
    pub fn clear(&mut self) {
        self.current = Vec::new();
        for block in std::mem::take(&mut self.full) {
            if let Block::Lent { text, .. } = block {
                self.orphans.extend(text.into_orphan());
            }
        }
        (self.full_bytes, self.full_memory) = (0, 0);
    }

    /// Takes a spare buffer for the next replies, if there is none yet.
    #[inline]
    pub fn lend(&mut self, spare: &mut SpareBuffers) {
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
    pub fn release(&mut self, spare: &mut SpareBuffers) {
        if self.current.is_empty() && self.current.capacity() > 0 {
            spare.put(std::mem::take(&mut self.current));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::structures::entry::Text;

    #[test]
    fn short_replies_of_workers_need_no_sends_of_their_own() {
        let mut output = Output::default();
        output.buffer().extend_from_slice(b"+OK\r\n\n\n");
        let reply = |at, text: &[u8]| Lent {
            at,
            text: Text::new(text.to_vec()),
        };
        output.insert(&mut vec![reply(5, b":1\r"), reply(6, b":22\r")]);
        assert_eq!(output.take(false), b"+OK\r\n:1\r\n:22\r\n");
    }

    #[test]
    fn under_a_gate_only_what_is_cleared_leaves() {
        let mut output = Output::default();
        output.buffer().extend_from_slice(b"before");
        output.hold_new(Hold::Disk);
        assert_eq!(output.take(false), b"before");
        output.sent(0);
        output.buffer().extend_from_slice(b"first");
        let first = output.close();
        output.buffer().extend_from_slice(b"second");
        assert!(!output.can_send() && output.has_held(Hold::Disk, 0));
        output.pass(Hold::Disk, first);
        assert_eq!(output.take(false), b"first");
        output.sent(0);
        assert!(!output.can_send() && !output.is_done());
        output.end_hold(Hold::Disk);
        assert!(!output.has_held(Hold::Disk, 0));
        assert_eq!(output.take(false), b"second");
    }

    #[test]
    fn a_long_string_is_sent_in_pieces_from_its_own_memory_and_its_last_reader_keeps_it() {
        let texts = [
            Text::new(vec![b'a'; 600_000]),
            Text::new(vec![b'b'; 70_000]),
        ];
        let mut output = Output::default();
        output
            .buffer()
            .extend_from_slice(b"+OK\r\n$600000\r\n\r\n$70000\r\n\r\n+END\r\n");
        let lent = |(text, at): (&Text, usize)| Lent {
            at,
            text: text.clone(),
        };
        let mut both = texts.iter().zip([14, 24]).map(lent).collect();
        output.insert(&mut both);
        output.close_reply();
        assert_eq!(output.owed(), 670_000 + 32);
        drop(texts);
        let (mut sent, mut pieces) = (Vec::new(), 0);
        while output.can_send() {
            let block = output.take(false);
            assert!(block.len() <= PIECE_BYTES + 100);
            sent.extend(block);
            output.sent(0);
            pieces += 1;
        }
        let (a, b) = ("a".repeat(600_000), "b".repeat(70_000));
        let expected = format!("+OK\r\n$600000\r\n{a}\r\n$70000\r\n{b}\r\n+END\r\n");
        assert!(sent == expected.as_bytes());
        assert!(output.is_done() && output.owed() == 0);
        assert_eq!(
            pieces, 3,
            "the second string and what follows fit into the last piece of the first"
        );
        assert_eq!(output.take_orphans().len(), 2);
    }

    #[test]
    fn under_a_gate_a_long_string_leaves_whole_or_not_at_all() {
        let text = Text::new(vec![b'a'; 600_000]);
        let mut output = Output::default();
        output.hold(Hold::Disk);
        output.buffer().extend_from_slice(b"$600000\r\n\r\n");
        output.insert(&mut vec![Lent { at: 9, text }]);
        let all = output.close();
        assert!(!output.can_send() && output.has_held(Hold::Disk, 0));
        output.pass(Hold::Disk, all);
        let mut sent = 0;
        while output.can_send() {
            sent += output.take(false).len();
            output.sent(0);
        }
        assert_eq!(sent, 600_000 + 11);
    }

    #[test]
    fn bytes_leave_in_order_block_by_block() {
        let mut output = Output::default();
        let mut expected = Vec::new();
        for i in 0..100u8 {
            let reply = vec![i; 3000];
            output.buffer().extend_from_slice(&reply);
            output.close_reply();
            expected.extend(reply);
        }
        assert_eq!(output.owed(), 300_000);
        let mut sent = Vec::new();
        while output.can_send() {
            let block = output.take(false);
            assert!(output.is_sending() && !output.can_send());
            sent.extend(block);
            output.sent(0);
        }
        assert_eq!(sent, expected);
        assert!(output.is_done());
    }

    #[test]
    fn long_strings_arrive_whole_however_much_the_socket_takes() {
        let text = Text::new((0..3 * DIRECT_BYTES / 2).map(|it| it as u8).collect());
        for most in [3, 1000, DIRECT_BYTES + 5, usize::MAX] {
            let (mut output, mut expected, mut received) =
                (Output::default(), Vec::new(), Vec::new());
            for _ in 0..2 {
                output.buffer().extend_from_slice(b"head");
                let (at, text) = (output.buffer().len(), text.clone());
                expected.extend([&b"head"[..], &text, b"end"].concat());
                output.buffer().extend_from_slice(b"end");
                output.insert(&mut vec![Lent { at, text }]);
            }
            while output.has_more() {
                if output.starts_with_lent() {
                    let (_, took_all) = output.send_direct(|slices| {
                        let start = received.len();
                        received.extend(slices.iter().flat_map(|it| it.iter()).take(most));
                        received.len() - start
                    });
                    if took_all {
                        continue;
                    }
                }
                received.extend(output.take(false));
                output.sent(0);
                assert_eq!(output.owed(), expected.len() - received.len());
            }
            assert!(received == expected, "{most}");
        }
    }
}
