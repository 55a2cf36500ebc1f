//! Runs the work that is queued for one shard: split transactions in the global order, and forwarded fragments between them.
//!
//! The owner and a borrower use the same loop. They differ only in how much they take on.

use slotwise_foundation::base::clock::ticks;
use slotwise_shard::mesh::Fragment;
use slotwise_shard::transaction::{Outcome, Transaction, Work};
use slotwise_shard::{Holder, Shard};

use crate::context::Held;
use crate::core::Core;
use crate::persistence::log::Outcomes;
use crate::request::forward::{BORROW_MAX, is_quick_on};
use crate::request::fragment::Progress;

impl Core {
    /// Runs what is queued for the home shard. If it `may_lend`, an exclusive transaction that is next then gets the shard.
    pub(crate) fn run_queued(&mut self, may_lend: bool) {
        let is_in_script = self.cx.scripting.runs();
        if is_in_script || self.cx.shard.is_none() && self.cx.refuses_most() {
            self.refuse_forwarded(self.cx.index);
        }
        while (self.cx.link().has_scheduled() || self.exchange.has_inbound())
            && !(is_in_script || self.cx.stopping)
            && let Some(shard) = self.cx.take_home()
        {
            let (mut held, has_inbound) = (vec![shard], self.exchange.has_inbound());
            let is_exchange_due = self.drain(&mut held, &mut Vec::new());
            self.restore_home(held.remove(0));
            if has_inbound {
                self.cx.publish();
            }
            if is_exchange_due {
                self.send_to_cores();
                self.cx.ring.submit();
                self.exchange.note(ticks());
            } else if !(may_lend && self.lend_home()) {
                break;
            }
        }
    }

    /// Offers the home shard to the next transaction. False if that is not exclusive.
    fn lend_home(&mut self) -> bool {
        if self.cx.stopping
            || self
                .cx
                .link()
                .first_scheduled()
                .is_none_or(|it| it.is_split())
        {
            return false;
        }
        self.catch_up();
        if let Some(shard) = self.cx.take_home() {
            let shard = self.release_one(shard);
            self.transactions.lent_since = Some(ticks());
            match self.cx.lend(shard) {
                Some(shard) => self.acquire_home(shard),
                None => self.cx.counters().lends.add(1),
            }
        }
        true
    }

    /// Runs this core's quick work for the shard of a sleeping core, which saves waking that.
    pub(crate) fn run_borrowed(&mut self, owner: usize) {
        if let Some(shard) = self.cx.borrow(owner) {
            let (mut held, mut replies) = (self.acquire(vec![shard]), Vec::new());
            self.drain(&mut held, &mut replies);
            self.release_shards(held);
            self.on_replies(replies);
        }
    }

    /// Runs queued work on one held shard. A borrower gets its own finished fragments in `replies`. True if the owner has stopped
    /// early, because other cores may be idle until they get theirs.
    fn drain(&mut self, held: &mut Held, replies: &mut Vec<Box<Fragment>>) -> bool {
        let (owner, is_home) = (held[0].index, held[0].index == self.cx.index);
        let horizon = match self.cx.links.barrier() {
            barrier if is_home => self.exchange.horizon(barrier, self.cx.turn_ns()),
            barrier => barrier,
        };
        let (mut outcomes, mut budget) = (None, BORROW_MAX);
        while !self.cx.stopping {
            let next = self.cx.links.core(owner).first_scheduled().filter(|it| {
                let is_due = it.is_split() && it.sequence() <= horizon;
                is_due && (is_home || self.may_run_borrowed(&held[0], it, &mut budget))
            });
            if let Some(next) = next {
                // Other cores must not wait for long work to get the results of earlier transactions.
                if next.is_long(BORROW_MAX) && outcomes.is_some() {
                    self.submit_outcomes(held, outcomes.take());
                    self.aof.flush_all(&mut self.cx, held);
                    self.cx.ring.submit();
                }
                let outcome = self.run_split(held, &next).map(|it| (next, it));
                outcomes.get_or_insert_with(Vec::new).extend(outcome);
                continue;
            }
            self.submit_outcomes(held, outcomes.take());
            let Some(mut fragment) = self.next_forwarded(&mut held[0], &mut budget) else {
                break;
            };
            let is_own = usize::from(fragment.home) == self.cx.index;
            match self.run_fragment(held, &mut fragment, None) {
                Progress::Suspended => self.exchange.queue(owner).push_front(fragment),
                Progress::Done if is_home => self.exchange.reply(fragment),
                Progress::Done if is_own => replies.push(fragment),
                Progress::Done | Progress::Elsewhere => self.exchange.passing.push(fragment),
            }
            self.unblock_held(held);
            if is_home && self.exchange.has_inbound() && self.exchange.is_due(&self.cx) {
                return true;
            }
        }
        self.submit_outcomes(held, outcomes);
        false
    }

    /// Whether a borrower runs a split transaction. Takes its key accesses from `budget`.
    fn may_run_borrowed(&self, shard: &Shard, next: &Transaction, budget: &mut usize) -> bool {
        if next.home != self.cx.index || next.is_long(*budget) || shard.blocked.has_ready() {
            return false;
        }
        *budget -= next.weight();
        match (&next.work, &*next.outcome(shard.index)) {
            (Work::Split(split), Some(Outcome::Fragment(it))) if split.batches > 1 => {
                is_quick_on(&self.cx, shard, it)
            }
            _ => true,
        }
    }

    /// Takes the next forwarded fragment for a held shard, if it may run now.
    fn next_forwarded(&mut self, shard: &mut Shard, budget: &mut usize) -> Option<Box<Fragment>> {
        let (cx, is_home) = (&self.cx, shard.index == self.cx.index);
        let mut fragment = self.exchange.queue(shard.index).pop_front()?;
        while is_home && fragment.job.is_some() {
            self.queries.waiting.push_back(fragment);
            fragment = self.exchange.queue(shard.index).pop_front()?;
        }
        let may_run = cx.links.core(shard.index).has_passed(fragment.barrier)
            && !(shard.blocked.has_ready() || self.clients.outbox.is_choked())
            && match is_home {
                true => self
                    .exchange
                    .take_credit(fragment.sections.len(), cx.turn_ns()),
                false => {
                    fragment.weight() <= *budget
                        && cx.replies_at_once(shard)
                        && is_quick_on(cx, shard, &fragment)
                }
            };
        if !may_run {
            self.exchange.queue(shard.index).push_front(fragment);
            return None;
        }
        *budget = budget.saturating_sub(fragment.weight());
        if fragment.is_slow && self.aof.has_unlogged() {
            self.aof.flush(&mut self.cx, shard);
        }
        Some(fragment)
    }

    /// Posts the pushes of the split transactions that have run, if any have, and then hands their fragments back.
    fn submit_outcomes(&mut self, held: &mut Held, outcomes: Option<Outcomes>) {
        if let Some(outcomes) = outcomes {
            self.cx.publish_shard(&held[0]);
            self.post_pushes(held);
            self.cx.links.core(held[0].index).end_splits();
            self.aof
                .submit_fragments(&mut self.cx, &mut held[0], outcomes);
        }
    }
}
