//! Sends the effects of one shard to the control core, which merges them into the replication stream.
//!
//! The producing end belongs to the shard and travels with it; the core that holds the shard forwards what a turn has recorded.
//! Blocks go through one ring, and their memory comes back through another, so a steady stream allocates nothing. Neither end
//! waits: blocks that do not fit into the ring are kept at the producing end, and if more is under way than the limit, the flow
//! is lost: nothing more is forwarded, and replicas start again with a full sync.
//!
//! Each block draws a stamp from one counter before it is sent, and no reply that depends on it is sent earlier. So what a
//! client does after a reply has a higher stamp, on any shard; and a consumer that reads the counter and then empties the rings
//! has all blocks below the value read ([`FlowEnd::complete_below`]).

use std::collections::VecDeque;
use std::sync::Arc;

use super::ring::{Receiver, Sender, channel};
use super::sync::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use crate::effect::{Block, Effects};

/// Most blocks in the ring; a turn makes one.
const BLOCKS: usize = 256;
/// Largest block whose memory is returned for reuse, and the number of such blocks.
const KEEP_BYTES: usize = 128 * 1024;
const SPARES: usize = 4;

/// The counter from which the blocks of all shards draw their stamps. All cores read it in each turn, so it has a cache line of
/// its own.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct Counter(AtomicU64);

impl Counter {
    fn draw(&self) -> u64 {
        self.0.fetch_add(1, Ordering::SeqCst)
    }

    /// The stamp that is drawn next. Everything that happened before this call, as the caller sees it, has a lower one.
    #[inline]
    pub fn next(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }
}

/// The shared counter.
pub type Stamps = Arc<Counter>;

/// No block is kept.
const NOTHING: u64 = u64::MAX;

/// What both ends share.
#[derive(Debug)]
struct Shared {
    stamps: Stamps,
    /// The stamp of the first block that did not fit into the ring.
    kept_from: AtomicU64,
    /// Bytes forwarded and not taken yet.
    under_way: AtomicUsize,
    /// Some effects were not forwarded.
    lost: AtomicBool,
}

/// The producing end.
pub struct Flow {
    blocks: Sender<Block>,
    spare: Receiver<Block>,
    shared: Arc<Shared>,
    /// Blocks that did not fit into the ring.
    kept: VecDeque<Block>,
    /// Most bytes under way.
    limit: usize,
}

/// The consuming end.
pub struct FlowEnd {
    blocks: Receiver<Block>,
    spare: Sender<Block>,
    shared: Arc<Shared>,
}

/// Creates a flow with at most `limit` bytes under way; returns its two ends.
pub fn flow(limit: usize, stamps: Stamps) -> (Flow, FlowEnd) {
    let (blocks, taken) = channel(BLOCKS);
    let (returned, spare) = channel(SPARES);
    let shared = Arc::new(Shared {
        stamps,
        kept_from: AtomicU64::new(NOTHING),
        under_way: AtomicUsize::default(),
        lost: AtomicBool::default(),
    });
    let producer = Flow {
        blocks,
        spare,
        shared: shared.clone(),
        kept: VecDeque::new(),
        limit,
    };
    let taker = FlowEnd {
        blocks: taken,
        spare: returned,
        shared,
    };
    (producer, taker)
}

impl Flow {
    /// Forwards what `effects` has recorded since the last call. True if there is something new for the consuming end.
    #[inline]
    pub fn hand_on(&mut self, effects: &mut Effects) -> bool {
        if effects.has_to_hand_on() {
            effects.hand_on(self.open());
        }
        !self.kept.is_empty() && self.send()
    }

    /// Marks a cut: everything before it has been forwarded.
    pub fn barrier(&mut self, effects: &mut Effects, number: u64) -> bool {
        let block = self.open();
        effects.hand_on(block);
        block.barrier = Some(number);
        self.send()
    }

    /// The block that is being filled. A barrier is always the last thing in its block.
    fn open(&mut self) -> &mut Block {
        if self.kept.back().is_none_or(|block| block.barrier.is_some()) {
            let mut block = self.spare.pop().unwrap_or_default();
            block.stamp = self.shared.stamps.draw();
            self.kept.push_back(block);
        }
        self.kept.back_mut().expect("one has just been put there")
    }

    fn send(&mut self) -> bool {
        let kept: usize = self.kept.iter().map(|block| block.bytes.len()).sum();
        let under_way = self.shared.under_way.load(Ordering::Relaxed);
        if under_way + kept > self.limit || self.shared.lost.load(Ordering::Relaxed) {
            self.shared.lost.store(true, Ordering::Release);
            // Barriers are passed on all the same, since cuts wait for them.
            self.kept.retain(|block| block.barrier.is_some());
            for block in &mut self.kept {
                (block.bytes, block.marks) = (Vec::new(), Vec::new());
            }
        }
        let mut has_sent = false;
        let was_kept = self.shared.kept_from.load(Ordering::Relaxed) != NOTHING;
        while let Some(block) = self.kept.pop_front() {
            let bytes = block.bytes.len();
            self.shared.under_way.fetch_add(bytes, Ordering::Relaxed);
            if let Err(block) = self.blocks.push(block) {
                self.shared.under_way.fetch_sub(bytes, Ordering::Relaxed);
                self.shared.kept_from.store(block.stamp, Ordering::SeqCst);
                self.kept.push_front(block);
                return has_sent;
            }
            has_sent = true;
        }
        if was_kept {
            self.shared.kept_from.store(NOTHING, Ordering::SeqCst);
        }
        has_sent || self.shared.lost.load(Ordering::Relaxed)
    }
}

impl FlowEnd {
    /// Takes the oldest block.
    pub fn take(&mut self) -> Option<Block> {
        let block = self.blocks.pop()?;
        let bytes = block.bytes.len();
        self.shared.under_way.fetch_sub(bytes, Ordering::Relaxed);
        Some(block)
    }

    /// Returns the memory of a block.
    pub fn give_back(&mut self, mut block: Block) {
        if block.bytes.capacity() <= KEEP_BYTES {
            block.bytes.clear();
            block.marks.clear();
            (block.db, block.barrier, block.stamp) = (None, None, 0);
            let _ = self.spare.push(block); // if the ring is full there are enough of them
        }
    }

    /// Whether there is a block to take.
    pub fn has_some(&mut self) -> bool {
        !self.blocks.is_empty()
    }

    /// Bytes forwarded and not taken yet.
    pub fn under_way(&self) -> usize {
        self.shared.under_way.load(Ordering::Relaxed)
    }

    /// Whether some effects were not forwarded.
    pub fn is_lost(&self) -> bool {
        self.shared.lost.load(Ordering::Acquire)
    }

    /// Whether the producer keeps blocks that did not fit into the ring.
    pub fn is_stuck(&self) -> bool {
        self.shared.kept_from.load(Ordering::SeqCst) != NOTHING
    }

    /// The stamps drawn so far by all flows that share the counter. Read this before emptying the rings.
    pub fn stamps(&self) -> u64 {
        self.shared.stamps.next()
    }

    /// A consumer that has emptied the ring after reading `stamps` has all blocks of this flow below the returned stamp.
    pub fn complete_below(&self, stamps: u64) -> u64 {
        stamps.min(self.shared.kept_from.load(Ordering::SeqCst))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::request::{Caller, OwnedArgs};

    fn change(effects: &mut Effects, key: &str) {
        let request: OwnedArgs = [&b"DEL"[..], key.as_bytes()].into_iter().collect();
        effects.begin();
        effects.count(1);
        effects.end(&request.args(Caller::default()));
    }

    fn streaming() -> Effects {
        let mut effects = Effects::default();
        effects.set_streamed(true);
        effects
    }

    #[test]
    fn blocks_arrive_in_order_whatever_the_ring_has_room_for() {
        let (mut from, mut to) = flow(1 << 20, Stamps::default());
        let mut effects = streaming();
        let mut sent = Vec::new();
        for number in 0..3 * BLOCKS {
            change(&mut effects, &number.to_string());
            sent.extend_from_slice(effects.recorded());
            from.hand_on(&mut effects);
            effects.clear();
        }
        assert!(to.is_stuck());
        assert!(to.complete_below(to.stamps()) <= BLOCKS as u64);
        let mut got = Vec::new();
        while let Some(block) = to.take() {
            got.extend_from_slice(&block.bytes);
            to.give_back(block);
        }
        assert!(got.len() < sent.len() && sent.starts_with(&got));
        from.barrier(&mut effects, 7);
        let mut barrier = None;
        while let Some(block) = to.take() {
            got.extend_from_slice(&block.bytes);
            barrier = block.barrier;
            to.give_back(block);
        }
        assert_eq!((got, barrier, to.is_lost()), (sent, Some(7), false));
        assert!(!to.is_stuck());
    }

    #[test]
    fn a_flow_beyond_its_limit_is_lost_and_takes_no_more_memory() {
        let (mut from, mut to) = flow(10_000, Stamps::default());
        let mut effects = streaming();
        for number in 0..1000 {
            change(&mut effects, &number.to_string());
            from.hand_on(&mut effects);
            effects.clear();
        }
        assert!(to.is_lost() && from.kept.is_empty());
        let mut bytes = 0;
        while let Some(block) = to.take() {
            bytes += block.bytes.len();
        }
        assert!(bytes <= 10_000);
    }
}
