//! Runs sequential batches with all their shards.
//!
//! Gathering shards takes many times as long as most requests do. So the core that brings the last shard runs the batch, whichever
//! core its client is on, and then the batches that follow in the queues of these shards. The other cores go on reading, parsing and
//! sending.

use std::sync::Arc;

use crate::base::clock::ticks;
use crate::shard::Holder;
use crate::transaction::plan::merge;
use crate::transaction::{Transaction, Work};

use crate::engine::context::{Context, Held};
use crate::engine::core::Core;

/// No further batch begins when the shards have been held for this long: a few times what it takes to gather them.
const HOLD_NS: u64 = 1_000_000;

impl Core {
    /// Runs a batch whose shards have all arrived, and those behind it.
    pub(super) fn run_batches(&mut self, first: Arc<Transaction>) {
        let mut held = self.acquire(first.take_shards());
        let until = ticks() + self.cx.observatory.scale.ticks(HOLD_NS);
        let mut next = Some(first);
        while let Some(transaction) = next {
            self.run_batch(&transaction, &mut held);
            let is_over = ticks() >= until
                || self.cx.stopping
                || held.iter().any(|shard| shard.blocked.has_ready());
            next = if is_over {
                None
            } else {
                take_next(&self.cx, &held)
            };
        }
        self.release_shards(held);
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
