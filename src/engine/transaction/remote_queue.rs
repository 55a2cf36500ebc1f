//! Serves the queue of a sleeping core, which saves waking it.
//!
//! A core that sleeps leaves its shard in the parking slot. Another core that takes the shard serves the transactions that wait for
//! it, in their order: the home core of a transaction does so right after it has scheduled that one, and every core that returns a
//! shard lends it to the next transaction. If the sleeping core were woken instead, it would be awake for the next transaction,
//! which then could not borrow the shard and would wake all its participants too, for as long as the load lasts.

use std::sync::Arc;

use crate::shard::Shard;
use crate::transaction::{Outcome, Transaction, Work};

use crate::engine::context::Context;
use crate::engine::core::Core;
use crate::engine::request::forward::{BORROW_MAX, is_quick_on};

impl Core {
    /// Serves the queues of sleeping participants of a transaction that has just been scheduled.
    pub(crate) fn fetch_shards(&mut self, transaction: &Arc<Transaction>) {
        let is_worth_it = match &transaction.work {
            Work::Lend | Work::Batch { .. } => true,
            Work::Split(split) => split.is_quick(BORROW_MAX.min(split.batches * BORROW_MAX / 8)),
        };
        if !self.cx.config.borrow || !is_worth_it {
            return;
        }
        for &participant in &transaction.participants {
            let core = usize::from(participant);
            if core != self.cx.index
                && self.cx.links.core(core).has_scheduled()
                && self.exchange.outstanding(core) == 0
                && let Some(shard) = self.cx.links.core(core).parking.borrow()
            {
                self.serve_queue_of(shard);
            }
        }
    }

    /// Runs the parts of this core's transactions that are next in the queue of a held shard, and returns the shard.
    fn serve_queue_of(&mut self, mut shard: Box<Shard>) {
        let owner = shard.index;
        let (mut ran, mut budget) = (Vec::new(), BORROW_MAX);
        while let Some(next) = self.cx.links.core(owner).first_scheduled()
            && next.home == self.cx.index
            && next.sequence() <= self.cx.links.barrier()
            && let Work::Split(split) = &next.work
            && split.is_quick(budget)
            && !shard.blocked.has_ready()
            && (split.batches == 1
                || matches!(&*next.outcome(owner), Some(Outcome::Fragment(it)) if is_quick_on(&self.cx, &shard, it)))
        {
            self.cx.links.core(owner).unschedule();
            budget -= split.weight();
            let outcome;
            (shard, outcome) = self.run_split(shard, &next, split);
            ran.extend(outcome.map(|outcome| (next, outcome)));
        }
        self.release_shards(vec![shard]);
        self.flush_invalidations(&ran);
        for (transaction, outcome) in ran {
            self.aof
                .submit_outcome(&mut self.cx, transaction, owner, outcome);
        }
    }
}

/// Hands another core's shard on to the transaction that is next in its queue, if that needs the whole shard: whichever core
/// has begun it. Otherwise returns the shard.
pub fn lend_on(cx: &mut Context, shard: Box<Shard>) -> Option<Box<Shard>> {
    let owner = shard.index;
    let link = cx.links.core(owner);
    if !link.has_scheduled()
        || link.parking.is_wanted()
        || !cx.config.borrow
        || shard.blocked.has_ready()
        || shard.is_background_work_overdue(cx.clock.steady_ms())
    {
        return Some(shard);
    }
    lend_to_next(cx, shard)
}

/// Like [`lend_on`], even if the shard's own core wants it.
pub(super) fn lend_to_next(cx: &mut Context, mut shard: Box<Shard>) -> Option<Box<Shard>> {
    let (owner, link) = (shard.index, cx.links.core(shard.index));
    while let Some(next) = link.first_scheduled()
        && !next.is_split()
        && (next.home != cx.index && !next.runs_anywhere() || !cx.scripting.runs())
    {
        link.unschedule();
        if next.is_given_up() {
            continue;
        }
        let is_complete = next.arrive(owner, Outcome::Fetched(shard));
        if next.is_given_up() {
            // Its home core may have looked for fetched shards before this one arrived.
            match next.take_back(owner) {
                Some(Outcome::Fetched(back)) => shard = back,
                _ => return None,
            }
            continue;
        }
        if is_complete {
            cx.on_complete(next);
        }
        return None;
    }
    Some(shard)
}
