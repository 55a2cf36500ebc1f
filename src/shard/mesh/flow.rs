//! Sends the effects of the shards to the control core, in the order and the form of the replication stream.
//!
//! The producing end belongs to a shard and travels with it. The core that holds the shard encodes its effects as segments
//! (`effect/segment.rs`) and passes them to a sequencer (`sequencer.rs`). A cross-shard transaction or a barrier is a group there, so
//! the control core receives it as one message, however many shards take part.
//!
//! No reply is sent before the effects that it depends on have left their shard, and the transactions before them are complete. So
//! whatever a client does after a reply follows them in the stream, on any shard.
//!
//! Producers never wait for the control core. Instead, cores admit no writes while the stream has backpressure. If writes that were
//! already admitted take a shard over the limit, the stream is *lost*: nothing more is forwarded, and replicas need a full sync.

use std::sync::Arc;

pub use super::sequencer::Stamps;
use super::sequencer::{self, Assembly, Consumer, Producer, sequencer};
use super::sync::{AtomicBool, AtomicUsize, Ordering};
use super::write_budget::WriteBudget;
use crate::replication::throttle::Room;
use slotwise_foundation::base::allocator::Uncounted;
use slotwise_foundation::structures::entry::class_size;
use slotwise_store::effect::{BlockBuffer, Effects, Encoded, Segment, TransactionBody};

/// A shard adds to the shared byte counts in units of at least this, so that most messages do not touch them.
const CHARGE_MIN: usize = 16 * 1024;
/// With more unmerged bytes than this, from all shards together, new writes wait.
const BACKPRESSURE_BYTES: usize = 32 << 20;
/// Distinguishes the group IDs of barriers from those of transactions.
const BARRIER: u64 = 1 << 61;

/// A position in the shards' effects.
pub type Position = sequencer::Position<Gathered>;

/// The next item of the stream.
pub enum Item {
    /// Whole commands and transactions.
    Segment(Segment),
    /// All shards have reached the barrier with this number.
    Barrier(u64),
}

/// Bytes that count against the limit of a shard.
struct Charge {
    shard: usize,
    bytes: usize,
}

enum Content {
    Item(Item),
    /// The writes for which this stamp was reserved precede this message.
    Release(u64),
}

/// An item on its way.
pub struct Message {
    content: Content,
    charges: Vec<Charge>,
    /// The length of a transaction, less that of its parts.
    growth: i64,
    /// Moves its memory from the sender's balance to that of the control core, which frees it.
    _memory: Uncounted,
}

impl Message {
    fn new(mut item: Item, charges: Vec<Charge>) -> Self {
        let mut memory = class_size(charges.capacity() * size_of::<Charge>());
        if let Item::Segment(segment) = &mut item {
            segment.shrink();
            memory += segment.memory();
        }
        Message {
            content: Content::Item(item),
            charges,
            growth: 0,
            _memory: Uncounted::new(memory),
        }
    }
}

/// A transaction or a barrier that some of its shards have reached.
#[derive(Default)]
pub struct Gathered {
    body: TransactionBody,
    /// The length of the parts.
    bytes: usize,
    barrier: Option<u64>,
    charges: Vec<Charge>,
}

impl Assembly for Gathered {
    type Message = Message;

    fn finish(self) -> Message {
        if let Some(number) = self.barrier {
            return Message::new(Item::Barrier(number), self.charges);
        }
        let segment = self.body.finish();
        Message {
            growth: segment.len() as i64 - self.bytes as i64,
            ..Message::new(Item::Segment(segment), self.charges)
        }
    }

    fn growth(message: &Message) -> i64 {
        message.growth
    }
}

/// Bytes that have been forwarded and not merged.
struct Unmerged {
    by_shard: Box<[AtomicUsize]>,
    total: AtomicUsize,
    /// The most for one shard. Only the consuming end changes it.
    limit: AtomicUsize,
    is_lost: AtomicBool,
}

/// The producing end of one shard.
pub struct Flow {
    shard: usize,
    producer: Producer<Gathered>,
    unmerged: Arc<Unmerged>,
    write_budget: Arc<WriteBudget>,
    /// Forwarded bytes that no charge covers yet.
    uncharged: usize,
    /// This shard has exceeded the limit.
    is_lost: bool,
    buffer: BlockBuffer,
    /// The stamp that stands for writes in an open unit.
    reserved: Option<u64>,
    /// The bytes of its effects since the last `take_sent`.
    sent: usize,
}

/// The consuming end of all flows.
pub struct FlowEnd {
    consumer: Consumer<Gathered>,
    unmerged: Arc<Unmerged>,
    write_budget: Arc<WriteBudget>,
    /// The charges that have been received, and are still pending in the write budget.
    unsettled: u64,
    /// The length of all received segments, plus the initial value that the creator of the flows has set.
    pub received: i64,
}

/// Creates a flow for each shard, and their common end. They have no limit until that end sets one.
pub fn flows(shards: usize, stamps: Stamps) -> (Vec<Flow>, FlowEnd) {
    let (producers, consumer) = sequencer(shards, stamps);
    let unmerged = Arc::new(Unmerged {
        by_shard: (0..shards).map(|_| AtomicUsize::default()).collect(),
        total: AtomicUsize::default(),
        limit: AtomicUsize::new(usize::MAX),
        is_lost: AtomicBool::default(),
    });
    let write_budget = Arc::new(WriteBudget::new(shards));
    let flow = |(shard, producer)| Flow {
        shard,
        producer,
        unmerged: unmerged.clone(),
        write_budget: write_budget.clone(),
        uncharged: 0,
        is_lost: false,
        buffer: BlockBuffer::default(),
        reserved: None,
        sent: 0,
    };
    let flows = producers.into_iter().enumerate().map(flow).collect();
    let end = FlowEnd {
        consumer,
        unmerged,
        write_budget,
        unsettled: 0,
        received: 0,
    };
    (flows, end)
}

impl Flow {
    /// Forwards what `effects` has recorded since the last call. True if there is something new for the consuming end.
    #[inline]
    pub fn hand_on(&mut self, effects: &mut Effects) -> bool {
        effects.has_to_hand_on() && self.forward(effects)
    }

    /// The bytes that this shard has added to the stream since the last call. Those of all shards add up to the segments' lengths.
    #[inline]
    pub fn take_sent(&mut self) -> i64 {
        std::mem::take(&mut self.sent) as i64 + std::mem::take(&mut self.producer.growth)
    }

    /// Whether new writes should wait for the control core.
    #[inline]
    pub fn has_backpressure(&self) -> bool {
        self.unmerged.total.load(Ordering::Relaxed) > BACKPRESSURE_BYTES
    }

    /// The budget that makes new writes wait for a replica.
    #[inline]
    pub fn write_budget(&self) -> &Arc<WriteBudget> {
        &self.write_budget
    }

    /// Called after `hand_on` in lossless mode. Reserves a stamp for new writes that could not be sent: those of an open unit, behind
    /// an unsent group, or in a lost stream. So nothing later is committed without them. True if the consuming end has something new.
    pub fn cover(&mut self, stamps: &Stamps, has_writes: bool, is_in_unit: bool) -> bool {
        if has_writes && (is_in_unit || self.is_lost || self.producer.is_held()) {
            self.reserved.get_or_insert_with(|| stamps.reserve());
        }
        let sent = self.reserved.take_if(|_| !is_in_unit && !self.is_lost);
        sent.is_some_and(|stamp| {
            self.producer.send(Message {
                content: Content::Release(stamp),
                charges: Vec::new(),
                growth: 0,
                _memory: Uncounted::new(0),
            })
        })
    }

    /// Forwards what has been recorded, and then a barrier. All shards must do so, and the caller wakes the control core.
    pub fn barrier(&mut self, effects: &mut Effects, number: u64) {
        self.hand_on(effects);
        if !self.is_lost {
            let shards = self.unmerged.by_shard.len();
            self.producer.join(BARRIER | number, shards, |group| {
                group.barrier = Some(number)
            });
        }
    }

    fn forward(&mut self, effects: &mut Effects) -> bool {
        let (mut buffer, mut is_new) = (std::mem::take(&mut self.buffer), false);
        let block = effects.hand_on(&mut buffer);
        if !self.is_lost {
            block.encode(|encoded| is_new |= self.send(encoded));
        }
        buffer.clear();
        self.buffer = buffer;
        is_new
    }

    fn send(&mut self, encoded: Encoded<'_>) -> bool {
        let bytes = encoded.len();
        let charge = self.charge(size_of::<Message>() + bytes);
        self.sent += bytes;
        match encoded {
            _ if self.is_lost => true,
            Encoded::Local(segment) => self
                .producer
                .send(Message::new(Item::Segment(segment), Vec::from_iter(charge))),
            Encoded::Part {
                number,
                participants,
                body,
            } => self.producer.join(number, participants, |group| {
                group.body.add(body, participants);
                group.bytes += bytes;
                group.charges.extend(charge);
            }),
        }
    }

    /// Counts bytes against the limit. The message that carries them must also carry the charge, if there is one.
    fn charge(&mut self, bytes: usize) -> Option<Charge> {
        self.uncharged += bytes;
        if self.uncharged < CHARGE_MIN {
            return None;
        }
        let (shard, bytes, unmerged) = (
            self.shard,
            std::mem::take(&mut self.uncharged),
            &self.unmerged,
        );
        unmerged.total.fetch_add(bytes, Ordering::Relaxed);
        self.write_budget.reserve(bytes as u64);
        let limit = unmerged.limit.load(Ordering::Relaxed);
        if unmerged.by_shard[shard].fetch_add(bytes, Ordering::Relaxed) + bytes > limit {
            self.is_lost = true;
            unmerged.is_lost.store(true, Ordering::SeqCst);
        }
        Some(Charge { shard, bytes })
    }
}

impl FlowEnd {
    /// Passes items to `take` in stream order, and subtracts their size from `budget`. False if the budget ended first.
    ///
    /// If the stream `is_lost` afterwards, the items may depend on dropped writes and must not reach a replica.
    pub fn receive(&mut self, budget: &mut usize, mut take: impl FnMut(Item)) -> bool {
        let mut released = Vec::new();
        let is_done = self.consumer.receive(budget, |message| {
            for Charge { shard, bytes } in message.charges {
                self.unmerged.by_shard[shard].fetch_sub(bytes, Ordering::Relaxed);
                self.unmerged.total.fetch_sub(bytes, Ordering::Relaxed);
                self.unsettled += bytes as u64;
            }
            let bytes = match &message.content {
                Content::Item(Item::Segment(segment)) => segment.len(),
                _ => 0,
            };
            self.received += bytes as i64;
            match message.content {
                Content::Item(item) => take(item),
                Content::Release(stamp) => released.push(stamp),
            }
            size_of::<Message>() + bytes
        });
        for stamp in released {
            self.consumer.release(stamp);
        }
        is_done
    }

    /// Sets the most unmerged bytes of one shard. An unchanged limit causes no write to the memory that all cores read.
    pub fn set_limit(&self, bytes: usize) {
        if self.unmerged.limit.load(Ordering::Relaxed) != bytes {
            self.unmerged.limit.store(bytes, Ordering::Relaxed);
        }
    }

    /// Publishes the room that the replicas have left after all items that have been received.
    pub fn set_room(&mut self, room: Room) {
        self.write_budget.set_room(room);
        self.settle_received();
    }

    /// Ends the claim of the received items on the write budget. The published room must include them, or they must have been sent.
    pub fn settle_received(&mut self) {
        if self.unsettled > 0 {
            self.write_budget
                .release(std::mem::take(&mut self.unsettled));
        }
    }

    /// Whether any write waits for a replica.
    pub fn has_waiting_writes(&self) -> bool {
        self.write_budget.has_waiting()
    }

    /// How far the items have been received.
    pub fn progress(&self) -> &Consumer<Gathered> {
        &self.consumer
    }

    /// Whether there is an item to receive, or a loss to handle.
    pub fn has_work(&self) -> bool {
        self.consumer.has_work() || self.is_lost()
    }

    /// The approximate number of bytes that have been forwarded and not received.
    pub fn unmerged_bytes(&self) -> usize {
        self.unmerged.total.load(Ordering::Relaxed)
    }

    /// Whether some effects were not forwarded.
    pub fn is_lost(&self) -> bool {
        self.unmerged.is_lost.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests;
