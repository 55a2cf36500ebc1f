//! The split path: the fragments of a group of batches run in parallel, each on its shard, and no shard waits for another.
//!
//! The group is one transaction in the global order. It counts as having happened when it is in all its queues, because every
//! later request lets it run first (`Links::barrier`). So it is atomic although nothing is locked. The logs record its fragments
//! atomically, and replies wait until that is complete (`mesh/commits.rs`).

use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::transaction::{Outcome, Split, Transaction, Work};

use crate::context::{Context, Held};
use crate::core::Core;
use crate::request::fragment::Progress;

impl Core {
    /// Runs the part of a split transaction that is first in the queue of the held shard. `None` if there is nothing to hand back.
    pub(crate) fn run_split(
        &mut self,
        held: &mut Held,
        transaction: &Transaction,
    ) -> Option<Outcome> {
        let outbox = &mut self.clients.outbox;
        outbox.stamp(&self.cx, held);
        outbox.set_split(Some(transaction.sequence()));
        self.cx.links.core(held[0].index).begin_split();
        let mut outcome = None;
        match &transaction.work {
            Work::Split(split) if split.begin() => {
                outcome = self.run_part(held, transaction, split)
            }
            Work::Announce(it) => outbox.announce_on(&self.cx, &mut held[0], transaction.home, it),
            _ => note_logged(&mut self.cx, transaction, held[0].index), // it was given up
        }
        self.clients.outbox.set_split(None);
        self.unblock_held(held);
        outcome
    }

    fn run_part(
        &mut self,
        held: &mut Held,
        transaction: &Transaction,
        split: &Split,
    ) -> Option<Outcome> {
        let (index, shard) = (held[0].index, &mut *held[0]);
        let step = split.step_on(index).filter(|_| shard.effects.begin_unit());
        if step.is_some() {
            shard.uncommitted = split.commit();
        }
        let mut fragment = transaction.take_fragment(index);
        let time = transaction
            .time()
            .filter(|_| fragment.shared_time_requests() > 0);
        let time = time.map(|time| time.fix());
        if let Some(time) = time {
            // Only the simulator asserts this: a reload sets the clock of its shards by itself.
            #[cfg(test)]
            assert!(
                shard.time() <= time,
                "the shard's clock has passed the transaction's time"
            );
            (shard.now, shard.steady_ms) = (time.unix_ms, time.steady_ms);
        }
        let outer = std::mem::replace(&mut self.cx.clock.limit, time);
        self.transactions.is_in_split = true;
        let is_done = self.run_fragment(held, &mut fragment, Some(split)) == Progress::Done;
        (self.cx.clock.limit, self.transactions.is_in_split) = (outer, false);
        if let Some(step) = step {
            held[0].effects.end_fragment(step);
        }
        // It stops early only if the server stops within a script. Then the transaction never commits.
        (is_done && !self.cx.stopping).then_some(Outcome::Fragment(fragment))
    }
}

/// Notes that a shard's fragment of a transaction is in its log.
pub fn note_logged(cx: &mut Context, transaction: &Transaction, shard: usize) {
    if let Work::Split(split) = &transaction.work {
        for core in split.logged_on(shard, &cx.links.commits) {
            cx.send(core, CoreMessage::Complete);
        }
    }
}
