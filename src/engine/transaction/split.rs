//! The split path: the fragments of a group of batches run in parallel, each on its shard, and no shard waits for another.
//!
//! The group is one transaction in the global order. It counts as having happened when it is in all its queues, because every
//! later request lets it run first (`Links::barrier`). So it is atomic although nothing is locked. The logs record its fragments
//! atomically, and replies wait until that is complete (`mesh/commits.rs`).

use std::sync::Arc;

use crate::mesh::message::CoreMessage;
use crate::mesh::section::Section;
use crate::shard::Shard;
use crate::transaction::{Outcome, Split, Transaction, Work};

use crate::engine::context::Context;
use crate::engine::core::Core;
use crate::engine::request::fragment::Progress;

impl Core {
    /// Sends the pushes that fragments have caused, before their home cores can ask whether those were delivered.
    pub(crate) fn flush_invalidations(&mut self, ran: &[(Arc<Transaction>, Outcome)]) {
        let needs_acks = |section: &Section| section.has(|it| !it.ack_cores.is_empty());
        if self.clients.has_pushes()
            && ran.iter().any(
                |(_, it)| matches!(it, Outcome::Fragment(it) if it.sections.iter().any(needs_acks)),
            )
        {
            self.flush_pushes();
        }
    }

    /// Runs the fragment for a shard whose queue has reached the transaction. `None` if the transaction was given up.
    pub(crate) fn run_split(
        &mut self,
        mut shard: Box<Shard>,
        transaction: &Transaction,
        split: &Split,
    ) -> (Box<Shard>, Option<Outcome>) {
        let index = shard.index;
        if !split.begin() {
            note_logged(&mut self.cx, transaction, index);
            return (shard, None);
        }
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
        let mut held = vec![shard];
        self.transactions.is_in_split = true;
        let is_done = self.run_fragment(&mut held, &mut fragment, Some(split)) == Progress::Done;
        (self.cx.clock.limit, self.transactions.is_in_split) = (outer, false);
        let mut shard = held.remove(0);
        if let Some(step) = step {
            shard.effects.end_fragment(step);
        }
        let (counters, requests) = (self.cx.counters(), fragment.requests.len() as u64);
        match (transaction.home == self.cx.index, index == self.cx.index) {
            (false, _) => counters.remote.add(requests),
            (true, false) => counters.borrowed.add(requests),
            (true, true) => {}
        }
        self.cx.publish_shard(&shard);
        // It stops early only if the server stops within a script. Then the transaction never commits.
        let is_done = is_done && !self.cx.stopping;
        (shard, is_done.then_some(Outcome::Fragment(fragment)))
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
