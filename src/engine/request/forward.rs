//! The forward path: sends fragments to the cores of their shards, and runs those that arrive.
//!
//! A little work for the shard of a sleeping core is done here instead, by borrowing the shard.

use crate::base::clock::ticks;
use crate::mesh::Fragment;
use crate::shard::Shard;

use crate::engine::background::publish_shard;
use crate::engine::core::Core;

/// Most key accesses that run on a borrowed shard at once. Waking a core, sending it fragments and taking them back costs both
/// cores together as much as about a hundred quick commands; above that, the sleeping core should share the work.
pub(in crate::engine) const BORROW_MAX: usize = 128;

/// Fragments that are prefetched together.
const FRAGMENTS_AHEAD: usize = 16;

impl Core {
    /// Receives what the other cores have sent, and handles the replies among it.
    pub(in crate::engine) fn receive_fragments(&mut self) {
        for from in 0..self.shards {
            while let Some(replies) = self.exchange.receive(from) {
                // Messages that the requests have caused were sent first, and precede those of the connection's next request.
                if self.link().has_mail() {
                    self.take_mail();
                }
                self.on_replies(from, replies);
            }
        }
    }

    fn on_replies(&mut self, from: usize, mut replies: Vec<Box<Fragment>>) {
        self.exchange.count_returned(from, replies.len());
        replies.iter().for_each(|fragment| fragment.prefetch());
        replies.iter().for_each(|it| it.prefetch_replies());
        for fragment in replies.drain(..) {
            self.on_fragment(from, fragment);
        }
        self.exchange.reuse(replies);
    }

    /// Runs the fragments that wait for this core's shard, as far as no earlier transaction is in its queue.
    pub(in crate::engine) fn run_inbound(&mut self) {
        if !self.exchange.has_inbound() {
            return;
        }
        if self.scripting.runs() || self.shard.is_none() && self.refuses() {
            return self.refuse_inbound();
        }
        let (mut held, mut prefetched) = (Vec::new(), 0);
        while let Some((home, mut fragment)) = self.exchange.inbound().pop_front() {
            let may_run = self.link().has_passed(fragment.barrier) && !self.pushing.is_choked();
            let Some(shard) = self.shard.take_if(|_| may_run && !self.stopping) else {
                self.exchange.inbound().push_front((home, fragment));
                break;
            };
            if prefetched == 0 {
                let inbound = std::mem::take(self.exchange.inbound());
                let next = std::iter::once(&fragment).chain(inbound.iter().map(|(_, it)| it));
                prefetched = self.prefetch_fragments(&shard, next);
                *self.exchange.inbound() = inbound;
            }
            prefetched -= 1;
            held.push(shard);
            let requests = fragment.requests.len();
            let is_done = self.run_fragment(&mut held, home, &mut fragment, false);
            self.end_unit(held.remove(0));
            if !is_done {
                self.exchange.inbound().push_front((home, fragment));
                continue;
            }
            if home != self.index {
                self.counters().remote.add(requests as u64);
            }
            self.exchange.reply(home, fragment);
        }
        self.publish();
    }

    /// Prefetches the first of these fragments, and the keys of those that have only one. Returns how many it has covered.
    fn prefetch_fragments<'a>(
        &mut self,
        shard: &Shard,
        fragments: impl Iterator<Item = &'a Box<Fragment>> + Clone,
    ) -> usize {
        let first = fragments.take(FRAGMENTS_AHEAD);
        first.clone().for_each(|it| it.prefetch_requests());
        let single = |fragment: &'a Fragment| match fragment.keys() {
            [key] => Some((fragment.caller.db, *key)),
            _ => None,
        };
        self.prefetch_keys(shard, first.clone().filter_map(|it| single(it)));
        first.count()
    }

    /// Sends everything that waits for other cores.
    pub(in crate::engine) fn flush_outgoing(&mut self) {
        for to in self.exchange.take_pending() {
            if to == self.index {
                let replies = self.exchange.take_replies_for(to);
                self.on_replies(to, replies);
                continue;
            }
            if self.scripting.runs() {
                self.refuse_outgoing(to);
            } else if self.may_borrow_for(to) {
                self.run_borrowed(to);
            }
            if self.exchange.send(to) {
                self.counters().batches.add(1);
                self.wake(to);
            }
        }
    }

    /// Whether the requests for a core are better run here: it sleeps, has nothing else to do, and they are few and quick.
    fn may_borrow_for(&self, to: usize) -> bool {
        let requests = self.exchange.requests(to);
        self.config.borrow
            && !self.durable.is_gating()
            && !requests.is_empty()
            && requests.len() == self.exchange.outstanding(to)
            && !self.exchange.has_replies_for(to)
            && requests.iter().map(|it| it.weight()).sum::<usize>() <= BORROW_MAX
            && self.links.core(to).berth.is_filled()
            && requests.iter().all(|it| self.is_quick(it))
    }

    /// Whether a fragment cannot hold up this core's clients for long.
    fn is_quick(&self, fragment: &Fragment) -> bool {
        fragment.requests.iter().all(|request| {
            let command = self.table.by_id(request.command);
            command.quick || !fragment.execs.is_empty() && fragment.script_client.is_none()
        })
    }

    /// Runs the requests for a core on its parked shard, if that is free. What cannot run stays queued.
    fn run_borrowed(&mut self, to: usize) {
        let Some(mut shard) = self.links.core(to).berth.borrow() else {
            return;
        };
        // This core has released its replies for this turn already, so nothing may run whose effects on others have to wait.
        let is_free = !shard.log.as_ref().is_some_and(|log| log.is_slow())
            && self.uncommitted(&mut shard) == 0
            && !self.links.core(to).has_scheduled()
            && !shard.blocked.has_ready();
        if !is_free {
            return self.give_back(vec![shard]);
        }
        shard.set_clock(self.moment());
        let mut fragments = self.exchange.take_requests(to);
        let (mut held, mut done) = (vec![shard], 0);
        while done < fragments.len() && !held[0].blocked.has_ready() {
            if done % FRAGMENTS_AHEAD == 0 {
                self.prefetch_fragments(&held[0], fragments[done..].iter());
            }
            let requests = fragments[done].requests.len();
            if !self.run_fragment(&mut held, self.index, &mut fragments[done], false) {
                break;
            }
            self.counters().borrowed.add(requests as u64);
            done += 1;
        }
        let mut shard = held.remove(0);
        if shard.news.has_some() {
            self.take_news(&mut shard, 0); // from keys that expired outside of commands
        }
        self.settle(&mut shard);
        publish_shard(self.observatory.core(to), &shard);
        let wake = shard.wants_its_core();
        let link = self.links.core(to);
        if link.berth.put(shard) || wake || link.has_scheduled() {
            self.wake(to);
        }
        for fragment in fragments.drain(done..) {
            self.exchange.put_back(to, fragment);
        }
        self.on_replies(to, fragments);
    }

    /// Called between the inputs of two connections. In a long turn it exchanges work with the other cores and sends the finished
    /// replies, so that neither the cores nor the clients wait for the end of the turn.
    #[inline]
    pub(in crate::engine) fn between_inputs(&mut self) {
        /// The longest time between two exchanges, apart from the input of one connection.
        const INTERVAL_NS: u64 = 40_000;
        if self.shards == 1 || self.scripting.runs() || self.stopping {
            return;
        }
        let now = ticks();
        if now.wrapping_sub(self.exchange.last_ticks) > self.observatory.scale.ticks(INTERVAL_NS) {
            self.exchange_now();
            self.clock.restart(ticks());
            self.exchange.last_ticks = self.clock.last();
        } else if self.link().has_scheduled() {
            self.serve_queue(false);
        }
    }
}
