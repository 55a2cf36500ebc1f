//! The forward path: sends fragments to the cores of their shards, and runs those that arrive.
//!
//! A little work for the shard of a sleeping core is done here instead, by borrowing the shard.

use crate::base::clock::ticks;
use crate::mesh::Fragment;
use crate::shard::Shard;

use crate::engine::context::Context;
use crate::engine::core::Core;
use crate::engine::request::exchange::Exchange;
use crate::engine::request::parse::Reading;

/// Most key accesses that run on a borrowed shard at once. Waking a core, sending it fragments and taking them back costs both
/// cores together as much as about a hundred quick commands; above that, the sleeping core should share the work.
pub(crate) const BORROW_MAX: usize = 128;

/// Fragments that are prefetched together.
const FRAGMENTS_AHEAD: usize = 16;

impl Exchange {
    /// Whether the requests for a core are better run here: it sleeps, has nothing else to do, and they are few and quick.
    fn may_borrow_for(&self, cx: &Context, to: usize) -> bool {
        let requests = self.requests(to);
        cx.config.borrow
            && !cx.round.is_gating()
            && !requests.is_empty()
            && requests.len() == self.outstanding(to)
            && !self.has_replies_for(to)
            && requests.iter().map(|it| it.weight()).sum::<usize>() <= BORROW_MAX
            && cx.links.core(to).parking.is_filled()
            && requests.iter().all(|it| is_quick(cx, it))
    }
}

impl Reading {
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
}

impl Core {
    /// Receives what the other cores have sent, and handles the replies among it.
    pub(crate) fn receive_fragments(&mut self) {
        for from in 0..self.cx.shards {
            while let Some(replies) = self.exchange.receive(from) {
                // Messages that the requests have caused were sent first, and precede those of the connection's next request.
                if self.cx.link().has_mail() {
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
    pub(crate) fn run_inbound(&mut self) {
        if !self.exchange.has_inbound() {
            return;
        }
        if self.cx.scripting.runs() || self.cx.shard.is_none() && self.cx.refuses_most() {
            return self.exchange.refuse_inbound(&mut self.cx);
        }
        let (mut held, mut prefetched) = (Vec::new(), 0);
        while let Some((home, mut fragment)) = self.exchange.inbound().pop_front() {
            let may_run = self.cx.link().has_passed(fragment.barrier)
                && !self.clients.outbox.is_choked()
                && self.exchange.take_credit(self.cx.turn_ns());
            let Some(shard) = self.cx.shard.take_if(|_| may_run && !self.cx.stopping) else {
                self.exchange.inbound().push_front((home, fragment));
                break;
            };
            if prefetched == 0 {
                let inbound = std::mem::take(self.exchange.inbound());
                let next = std::iter::once(&fragment).chain(inbound.iter().map(|(_, it)| it));
                prefetched = self.reading.prefetch_fragments(&shard, next);
                *self.exchange.inbound() = inbound;
            }
            prefetched -= 1;
            held.push(shard);
            let requests = fragment.requests.len();
            let is_done = self.run_fragment(&mut held, home, &mut fragment, false);
            self.restore_home(held.remove(0));
            if !is_done {
                self.exchange.inbound().push_front((home, fragment));
                continue;
            }
            if home != self.cx.index {
                self.cx.counters().remote.add(requests as u64);
            }
            self.exchange.reply(home, fragment);
        }
        self.cx.publish();
    }

    /// Sends everything that waits for other cores.
    pub(crate) fn flush_outgoing(&mut self) {
        for to in self.exchange.take_pending() {
            if to == self.cx.index {
                let replies = self.exchange.take_replies_for(to);
                self.on_replies(to, replies);
                continue;
            }
            if self.cx.scripting.runs() {
                self.refuse_outgoing(to);
            } else if self.exchange.may_borrow_for(&self.cx, to) {
                self.run_borrowed(to);
            }
            if self.exchange.send(to) {
                self.cx.counters().batches.add(1);
                self.cx.wake(to);
            }
        }
    }

    /// Runs the requests for a core on its parked shard, if that is free. What cannot run stays queued.
    fn run_borrowed(&mut self, to: usize) {
        let Some(mut shard) = self.cx.links.core(to).parking.borrow() else {
            return;
        };
        // This core has released its replies for this turn already, so nothing may run whose effects on others have to wait.
        let is_free = !shard.log.as_ref().is_some_and(|log| log.is_slow())
            && self.cx.uncommitted(&mut shard) == 0
            && !self.cx.links.core(to).has_scheduled()
            && !shard.blocked.has_ready();
        if !is_free {
            return self.release_shards(vec![shard]);
        }
        let mut fragments = self.exchange.take_requests(to);
        let (mut held, mut done) = (vec![shard], 0);
        while done < fragments.len() && !held[0].blocked.has_ready() {
            if done % FRAGMENTS_AHEAD == 0 {
                self.reading
                    .prefetch_fragments(&held[0], fragments[done..].iter());
            }
            let requests = fragments[done].requests.len();
            if !self.run_fragment(&mut held, self.cx.index, &mut fragments[done], false) {
                break;
            }
            self.cx.counters().borrowed.add(requests as u64);
            done += 1;
        }
        self.release_shards(held);
        for fragment in fragments.drain(done..) {
            self.exchange.put_back(to, fragment);
        }
        self.on_replies(to, fragments);
    }

    /// Called between the inputs of two connections. In a long turn it exchanges work with the other cores and sends the finished
    /// replies, so that neither the cores nor the clients wait for the end of the turn.
    #[inline]
    pub(crate) fn between_inputs(&mut self) {
        if self.cx.shards == 1 || self.cx.scripting.runs() || self.cx.stopping {
            return;
        }
        if self.exchange.is_due(&self.cx) {
            self.exchange_now();
            self.cx.clock.restart(ticks());
            self.exchange.note(self.cx.clock.last());
        } else if self.cx.link().has_scheduled() {
            self.serve_queue(false);
        }
    }
}

/// Whether a fragment cannot hold up this core's clients for long.
fn is_quick(cx: &Context, fragment: &Fragment) -> bool {
    fragment.requests.iter().all(|request| {
        let command = cx.table.by_id(request.command);
        command.quick || !fragment.execs.is_empty() && fragment.script_client.is_none()
    })
}
