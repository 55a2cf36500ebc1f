//! Sends the effects of one shard to the control core, which merges them into the replication stream.
//!
//! The producing end belongs to the shard and travels with it; the core that holds the shard forwards what a turn has recorded.
//! Blocks go through one ring, and their memory comes back through another, so a steady stream allocates nothing. Neither end
//! waits for the other: blocks that do not fit into the ring go to an overflow queue under a short lock. If the blocks that have
//! not been merged exceed the limit, the flow is lost: nothing more is forwarded, and replicas start again with a full sync.
//!
//! Each block draws a stamp from one counter before it is sent, and no reply that depends on it is sent earlier. So what a
//! client does after a reply has a higher stamp, on any shard; and a consumer that reads the counter and then empties the flows
//! has everything that the blocks below the value read depend on ([`collect`]). This requires that a sent block is always within
//! the consumer's reach and never grows: a producer that held blocks back would let other shards overtake them.

use std::sync::Arc;

use super::ring::{Receiver, Sender, channel};
use super::sync::{AtomicBool, AtomicU64, AtomicUsize, Mutex, Ordering, lock};
use crate::effect::{Block, Effects};

/// Most blocks in the ring; a turn makes one. The loom model fills the ring with one block.
const BLOCKS: usize = if cfg!(loom) { 1 } else { 256 };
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

/// What both ends share.
#[derive(Debug)]
struct Shared {
    stamps: Stamps,
    /// Blocks that follow those in the ring.
    overflow: Mutex<Vec<Block>>,
    /// `overflow` has blocks, so the producer must not use the ring. Changed only under the lock.
    overflows: AtomicBool,
    /// Size of the blocks that have been sent and not given back.
    under_way: AtomicUsize,
    /// Some effects were not forwarded.
    lost: AtomicBool,
}

/// The producing end.
pub struct Flow {
    blocks: Sender<Block>,
    spare: Receiver<Block>,
    shared: Arc<Shared>,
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
        overflow: Mutex::default(),
        overflows: AtomicBool::default(),
        under_way: AtomicUsize::default(),
        lost: AtomicBool::default(),
    });
    let producer = Flow {
        blocks,
        spare,
        shared: shared.clone(),
        limit,
    };
    let taker = FlowEnd {
        blocks: taken,
        spare: returned,
        shared,
    };
    (producer, taker)
}

/// Passes all blocks that have been sent to `take`, with the index of their flow. The flows share one counter. Returns the stamp
/// below which blocks may be merged: a block with a lower stamp that is still missing has not been acknowledged to any client.
pub fn collect(flows: &mut [FlowEnd], mut take: impl FnMut(usize, Block)) -> u64 {
    // The counter is read first: what was sent until then, and what it depends on, is among the blocks.
    let below = flows.first().map_or(0, |flow| flow.shared.stamps.next());
    for (index, flow) in flows.iter_mut().enumerate() {
        flow.take_all(|block| take(index, block));
    }
    below
}

impl Flow {
    /// Forwards what `effects` has recorded since the last call. True if there is something new for the consuming end.
    #[inline]
    pub fn hand_on(&mut self, effects: &mut Effects) -> bool {
        let has_some = effects.has_to_hand_on();
        if has_some {
            self.send(effects, None);
        }
        has_some
    }

    /// Marks a cut: everything before it has been forwarded.
    pub fn barrier(&mut self, effects: &mut Effects, number: u64) {
        self.send(effects, Some(number));
    }

    fn send(&mut self, effects: &mut Effects, barrier: Option<u64>) {
        let shared = &*self.shared;
        let mut block = self.spare.pop().unwrap_or_default();
        effects.hand_on(&mut block);
        let mut size = block.size();
        let under_way = shared.under_way.load(Ordering::Relaxed);
        if under_way + size > self.limit || shared.lost.load(Ordering::Relaxed) {
            shared.lost.store(true, Ordering::Release);
            if barrier.is_none() {
                return;
            }
            // Barriers are passed on all the same, since cuts wait for them.
            block = Block::default();
            size = block.size();
        }
        shared.under_way.fetch_add(size, Ordering::Relaxed);
        (block.barrier, block.stamp) = (barrier, shared.stamps.draw());
        let pushed = match shared.overflows.load(Ordering::Acquire) {
            true => Err(block),
            false => self.blocks.push(block),
        };
        if let Err(block) = pushed {
            let mut overflow = lock(&shared.overflow);
            overflow.push(block);
            shared.overflows.store(true, Ordering::Release);
        }
    }
}

impl FlowEnd {
    /// Takes all blocks that have been sent, oldest first.
    fn take_all(&mut self, mut take: impl FnMut(Block)) {
        // Read before the ring is emptied. While the flag is set the ring gets no blocks, so it ends with the one that precedes
        // the overflow.
        let overflows = self.shared.overflows.load(Ordering::Acquire);
        while let Some(block) = self.blocks.pop() {
            take(block);
        }
        if overflows {
            let mut overflow = lock(&self.shared.overflow);
            self.shared.overflows.store(false, Ordering::Release);
            let blocks = std::mem::take(&mut *overflow);
            drop(overflow);
            blocks.into_iter().for_each(take);
        }
    }

    /// Returns a block that has been merged. Until then it counts against the limit.
    pub fn give_back(&mut self, mut block: Block) {
        let size = block.size();
        self.shared.under_way.fetch_sub(size, Ordering::Relaxed);
        if block.bytes.capacity() <= KEEP_BYTES {
            block.bytes.clear();
            block.marks.clear();
            (block.db, block.barrier, block.stamp) = (None, None, 0);
            let _ = self.spare.push(block); // if the ring is full there are enough of them
        }
    }

    /// Whether there is a block to take.
    pub fn has_some(&mut self) -> bool {
        !self.blocks.is_empty() || self.shared.overflows.load(Ordering::Acquire)
    }

    /// Bytes forwarded and not merged yet.
    pub fn under_way(&self) -> usize {
        self.shared.under_way.load(Ordering::Relaxed)
    }

    /// Whether some effects were not forwarded.
    pub fn is_lost(&self) -> bool {
        self.shared.lost.load(Ordering::Acquire)
    }
}

#[cfg(all(test, not(loom)))]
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

    fn collected(end: &mut FlowEnd) -> Vec<Block> {
        let mut blocks = Vec::new();
        let below = collect(std::slice::from_mut(end), |_, block| blocks.push(block));
        assert!(blocks.iter().all(|block| block.stamp < below));
        blocks
    }

    #[test]
    fn all_blocks_arrive_in_order_whatever_the_ring_has_room_for() {
        let (mut from, mut to) = flow(1 << 20, Stamps::default());
        let mut effects = streaming();
        for count in [3 * BLOCKS, 1, BLOCKS] {
            let mut sent = Vec::new();
            for number in 0..count {
                change(&mut effects, &number.to_string());
                sent.extend_from_slice(effects.recorded());
                from.hand_on(&mut effects);
                effects.clear();
            }
            from.barrier(&mut effects, 7);
            let blocks = collected(&mut to);
            assert_eq!((blocks.len(), blocks[count].barrier), (count + 1, Some(7)));
            let got = blocks.iter().flat_map(|block| &block.bytes);
            assert!(got.eq(&sent));
            blocks.into_iter().for_each(|block| to.give_back(block));
            assert!(!to.is_lost() && !to.has_some() && to.under_way() == 0);
        }
    }

    #[test]
    fn everything_that_is_not_merged_counts_against_the_limit() {
        let write: fn(&mut Effects) = |effects| change(effects, "key");
        let publish: fn(&mut Effects) = |effects| {
            effects.tell_replicas(0, 2, [&b"PUBLISH"[..], &[b'x'; 500]].into_iter());
        };
        for record in [write, publish] {
            let (mut from, mut to) = flow(10_000, Stamps::default());
            let (mut effects, mut unmerged) = (streaming(), Vec::new());
            for _ in 0..1000 {
                record(&mut effects);
                from.hand_on(&mut effects);
                effects.clear();
                unmerged.extend(collected(&mut to));
            }
            let size: usize = unmerged.iter().map(Block::size).sum();
            assert!(to.is_lost() && (9_000..=10_000).contains(&size), "{size}");
        }
    }
}
