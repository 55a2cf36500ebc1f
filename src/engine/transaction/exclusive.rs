//! Runs sequential batches with all their shards.
//!
//! Gathering shards takes many times as long as most requests do. So the core that brings the last shard runs the batch, whichever
//! core its client is on, and then the batches that follow in the queues of these shards. The other cores go on reading, parsing and
//! sending.
//!
//! If the shards are parked and their queues are empty, a core runs its own new batches without queueing them. Either way, the batches
//! share one append to each log.

use std::sync::Arc;

use slotwise_foundation::base::clock::ticks;
use slotwise_shard::transaction::plan::merge;
use slotwise_shard::transaction::{Owners, Transaction, Work};
use slotwise_shard::{Holder, ShardGuard};

use crate::context::{Context, Held};
use crate::core::Core;

/// No further batch begins when the shards have been held for this long: a few times what it takes to gather them.
const HOLD_NS: u64 = 1_000_000;
/// Batches with different shards share about this many at most. Each request has some work for every held shard.
const SHARED_SHARDS_MAX: usize = 16;

impl Core {
    /// Runs a batch whose shards have all arrived, and those behind it.
    pub(super) fn run_batches(&mut self, first: Arc<Transaction>) {
        let mut held = self.acquire(first.take_shards());
        let until = ticks() + self.cx.server.observatory.scale.ticks(HOLD_NS);
        let mut next = Some(first);
        while let Some(transaction) = next {
            self.run_batch(&transaction, &mut held);
            next = if self.must_release(&held, until) {
                None
            } else {
                take_next(&self.cx, &held)
            };
        }
        self.release_shards(held);
    }

    /// Runs the first of this core's new transactions, as long as they are batches whose shards it can borrow.
    pub(super) fn run_new_batches(&mut self) {
        let mut until = None;
        while let Some(shards) = shared_shards(&self.transactions.to_schedule) {
            let until = *until
                .get_or_insert_with(|| ticks() + self.cx.server.observatory.scale.ticks(HOLD_NS));
            if self.cx.scripting.runs() || self.cx.refuses_most() || self.must_release(&[], until) {
                return;
            }
            self.aof.flush_home(&mut self.cx); // the connections' earlier writes
            self.flush_pushes();
            let Some(mut held) = self.try_acquire(&shards) else {
                return;
            };
            // The others stay in the list, where a busy script finds them to refuse them.
            while self
                .transactions
                .to_schedule
                .first()
                .is_some_and(|it| fits(it, &shards))
            {
                let transaction = self.transactions.to_schedule.remove(0);
                self.run_batch(&transaction, &mut held);
                if self.must_release(&held, until) {
                    break;
                }
            }
            self.release_shards(held);
        }
    }

    fn must_release(&self, held: &[ShardGuard], until: u64) -> bool {
        ticks() >= until || self.cx.stopping || held.iter().any(|shard| shard.blocked.has_ready())
    }

    fn run_batch(&mut self, transaction: &Transaction, held: &mut Held) {
        let Some(mut fragment) = transaction.take_batch() else {
            return; // its home core has refused it
        };
        self.cx.clock.read();
        if self.unblock_held(held) {
            self.run_fragment(held, &mut fragment, None);
        }
        for shard in held.iter() {
            // Blocked clients come first. If they need more shards, the rest of the batch returns with these.
            merge(
                &mut fragment.shards,
                &shard.blocked.needs().collect::<Vec<_>>(),
            );
        }
        fragment.needs_several = true;
        self.exchange.passing.push(fragment);
    }
}

/// The shards for the first of these transactions and for some that follow it, if they are batches.
fn shared_shards(transactions: &[Arc<Transaction>]) -> Option<Owners> {
    let first = transactions
        .first()
        .filter(|it| matches!(it.work, Work::Batch { .. }))?;
    let mut shards = Owners::from(&first.participants[..]);
    for next in transactions.iter().take_while(|it| it.is_quick_batch()) {
        if shards.len() >= SHARED_SHARDS_MAX || next.participants.len() > SHARED_SHARDS_MAX {
            break;
        }
        merge(&mut shards, &next.participants);
    }
    Some(shards)
}

/// Whether a transaction is a batch that can run with these shards. A slow one must not keep others than its own.
fn fits(transaction: &Transaction, shards: &[u16]) -> bool {
    let own = &transaction.participants[..];
    matches!(transaction.work, Work::Batch { .. }) && own == shards
        || transaction.is_quick_batch() && own.iter().all(|it| shards.binary_search(it).is_ok())
}

/// Takes the oldest transaction from the queues of the held shards, if it is a batch that needs no others.
fn take_next(cx: &Context, held: &Held) -> Option<Arc<Transaction>> {
    let queues = held.iter().map(|shard| cx.links.core(shard.index));
    let next = queues
        .min_by_key(|queue| queue.first_sequence())?
        .first_scheduled()?;
    let is_first = |shard: &u16| {
        let index = usize::from(*shard);
        held.binary_search_by_key(&index, |it| it.index).is_ok()
            && cx.links.core(index).first_sequence() == next.sequence()
    };
    let may_run_here =
        next.runs_anywhere() || matches!(next.work, Work::Batch { .. }) && next.home == cx.index;
    (may_run_here && next.participants.iter().all(is_first)).then_some(())?;
    for shard in &next.participants {
        cx.links.core(usize::from(*shard)).unschedule();
    }
    Some(next)
}
