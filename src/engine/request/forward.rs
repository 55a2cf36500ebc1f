//! The forward path: sends fragments to the cores of their shards, and runs those that arrive.
//!
//! A sequential fragment goes from core to core, to the shard of its next request.
//!
//! A little work for the shard of a sleeping core is done here instead, by borrowing the shard.

use std::collections::VecDeque;

use crate::base::clock::ticks;
use crate::base::slot::shard_of;
use crate::command::spec::{Flags, Run};
use crate::command::table::Registered;
use crate::mesh::Fragment;
use crate::mesh::fragment::FragmentRequest;
use crate::net::Connection;
use crate::resp::request::Args;
use crate::shard::Shard;

use crate::engine::context::{Context, Held};
use crate::engine::core::Core;
use crate::engine::request::exchange::Exchange;
use crate::engine::request::fragment::Progress;
use crate::engine::request::parse::Found;

/// Most key accesses that run on a borrowed shard at once. Waking a core, sending it fragments and taking them back costs both
/// cores together as much as about a hundred quick commands; above that, the sleeping core should share the work.
pub(crate) const BORROW_MAX: usize = 128;

/// The largest request, and the largest value, with which a command that is `QUICK_IF_SMALL` runs on a borrowed shard.
const SMALL_BYTES_MAX: usize = 8 * 1024;
const SMALL_ELEMENTS_MAX: usize = 8;

/// Other commands run on a borrowed shard while they take less than this on average, which is about the cost of two wakeups.
const QUICK_MEAN_NS: u64 = 20_000;

impl Exchange {
    /// Whether the requests for a core are better run here: it sleeps, has nothing else to do, and they are few and quick.
    fn may_borrow_for(&self, cx: &Context, to: usize) -> bool {
        let requests = self.requests(to);
        let (home, sent_to) = (cx.index as u16, Some(to as u16));
        let is_counted = |it: &Fragment| it.home == home && it.sent_to == sent_to;
        cx.config.borrow
            && !cx.round.is_gating()
            && !requests.is_empty()
            && requests.iter().filter(|it| is_counted(it)).count() == self.outstanding(to)
            && !self.has_replies_for(to)
            && requests.iter().map(|it| it.weight()).sum::<usize>() <= BORROW_MAX
            && cx.links.core(to).parking.is_filled()
            && requests.iter().all(|it| is_quick(cx, it, to))
    }

    /// Sends sequential fragments on to their next shards, now that their writes so far are logged. While these can still be lost,
    /// a fragment returns home like a reply, and is launched again from there.
    pub(crate) fn pass_on(&mut self, cx: &mut Context) {
        let mut passing = std::mem::take(&mut self.passing);
        for mut fragment in passing.drain(..) {
            let is_safe = !cx.round.is_gating() && cx.links.commits.includes(fragment.commit);
            match fragment.next_shard().filter(|_| is_safe) {
                Some(shard) => {
                    fragment.barrier = cx.links.barrier();
                    self.pass_to(shard.into(), fragment);
                }
                None => self.reply(fragment),
            }
        }
        self.passing = passing;
    }
}

impl Core {
    /// Receives what the other cores have sent, and handles the replies among it.
    pub(crate) fn receive_fragments(&mut self) {
        if let Some(replies) = self.exchange.receive(self.cx.link().envelopes()) {
            self.on_replies(replies);
        }
    }

    fn on_replies(&mut self, mut replies: Vec<Box<Fragment>>) {
        // Messages that the requests have caused were sent first, and precede those of the connection's next request.
        if !replies.is_empty() && self.cx.link().has_mail() {
            self.take_mail();
        }
        replies.iter().for_each(|it| it.prefetch_replies());
        self.on_fragments(replies.drain(..));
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
        let mut held = Vec::new();
        while let Some(mut fragment) = self.exchange.inbound().pop_front() {
            if fragment.job.is_some() {
                self.queries.waiting.push_back(fragment);
                continue;
            }
            if fragment.is_slow {
                self.aof.flush_fragments(&mut self.cx);
            }
            let may_run = self.cx.link().has_passed(fragment.barrier)
                && !self.clients.outbox.is_choked()
                && self
                    .exchange
                    .take_credit(fragment.sections.len(), self.cx.turn_ns());
            let Some(shard) = self.cx.shard.take_if(|_| may_run && !self.cx.stopping) else {
                self.exchange.inbound().push_front(fragment);
                break;
            };
            held.push(shard);
            let before = fragment.remaining().len();
            let progress = self.run_fragment(&mut held, &mut fragment, None);
            self.restore_home(held.remove(0));
            if usize::from(fragment.home) != self.cx.index {
                let ran = before.saturating_sub(fragment.remaining().len());
                self.cx.counters().remote.add(ran as u64);
            }
            match progress {
                Progress::Done => self.exchange.reply(fragment),
                Progress::Suspended => self.exchange.inbound().push_front(fragment),
                Progress::Elsewhere => self.exchange.passing.push(fragment),
            }
            // Other cores may be idle until they get these fragments.
            if self.exchange.has_outgoing()
                && self.exchange.has_inbound()
                && self.exchange.is_due(&self.cx)
            {
                self.send_to_cores();
                self.cx.ring.submit();
                self.exchange.note(ticks());
            }
        }
        self.cx.publish();
    }

    /// Sends everything that waits for other cores.
    pub(crate) fn flush_outgoing(&mut self) {
        for to in self.exchange.take_pending().into_iter().map(usize::from) {
            if to == self.cx.index {
                if let Some(replies) = self.exchange.take_own_replies() {
                    self.on_replies(replies);
                }
                continue;
            }
            if self.cx.scripting.runs() {
                self.refuse_outgoing(to);
            } else if self.exchange.may_borrow_for(&self.cx, to) {
                self.run_borrowed(to);
            }
            if self.exchange.send(to, self.cx.links.core(to).envelopes()) {
                self.cx.counters().batches.add(1);
                self.cx.wake(to);
            }
        }
    }

    /// Takes the parked shard of a core, if no earlier work waits for it and replies need not wait for its log.
    fn borrow_free(&mut self, owner: usize) -> Option<Box<Shard>> {
        let mut shard = self.cx.links.core(owner).parking.borrow()?;
        let is_free = !shard.log.as_ref().is_some_and(|log| log.is_slow())
            && self.cx.uncommitted(&mut shard) == 0
            && !self.cx.links.core(owner).has_scheduled()
            && !shard.blocked.has_ready();
        if is_free {
            return Some(shard);
        }
        self.release_shards(vec![shard]);
        None
    }

    /// Logs what has run on a borrowed shard, and returns it.
    pub(super) fn return_borrowed(&mut self, mut held: Held) {
        self.unblock_held(&mut held);
        self.end_transaction(&mut held);
        self.flush_pushes(); // before the owner causes later ones
        self.return_shards(held);
    }

    /// Borrows the shard of an admitted request with one key, unless the request needs what only a fragment provides.
    pub(super) fn borrow_inline(
        &mut self,
        connection: &mut Connection,
        found: Found,
        args: &Args<'_>,
    ) -> Option<Box<Shard>> {
        let (cx, command) = (&self.cx, found.command);
        let owner = shard_of(found.slot, cx.shards);
        let applies = cx.config.borrow
            && owner != cx.index
            && self.exchange.outstanding(owner) == 0
            && self.exchange.pool.open.is_none()
            && !(cx.round.is_gating() || cx.has_gates() || cx.scripting.runs() || self.transactions.has_new())
            // The log of the home shard has to get the connection's earlier writes first.
            && connection.unlogged.round != cx.round.number()
            && !(connection.batch.is_some() || connection.tracks || connection.client.subscribed)
            && !(command.follows_links || command.spec.flags.has(Flags::QUICK_IF_SMALL))
            && args.len() <= BORROW_MAX
            && !cx.has_backpressure()
            && is_quick_command(cx, command, owner);
        let mut shard = applies.then(|| self.borrow_free(owner))??;
        if self.cx.links.locks.has_any()
            || shard.slot_map.is_some() && !shard.serves(found.slot) && !args.caller.primary
        {
            self.release_shards(vec![shard]);
            return None;
        }
        self.cx.advance_clock(&mut shard);
        shard.replaying = args.caller.primary;
        connection.unlogged.exclusive_round = self.cx.round.number();
        self.cx.counters().borrowed.add(1);
        self.reading.has_borrowed = true;
        Some(shard)
    }

    /// Runs the requests for a core on its parked shard, if that is free. What cannot run stays queued.
    fn run_borrowed(&mut self, to: usize) {
        let Some(shard) = self.borrow_free(to) else {
            return;
        };
        let mut fragments = VecDeque::from(self.exchange.take_requests(to));
        let (mut held, mut own) = (vec![shard], Vec::new());
        while !fragments.is_empty() && !held[0].blocked.has_ready() {
            if has_large_value(&self.cx, &held[0], &fragments[0]) {
                break;
            }
            let before = fragments[0].remaining().len();
            let progress = self.run_fragment(&mut held, &mut fragments[0], None);
            let ran = before - fragments[0].remaining().len();
            self.cx.counters().borrowed.add(ran as u64);
            if progress == Progress::Suspended {
                break;
            }
            let fragment = fragments.pop_front().expect("it has just run");
            match progress {
                Progress::Done if usize::from(fragment.home) == self.cx.index => own.push(fragment),
                _ => self.exchange.passing.push(fragment),
            }
        }
        self.return_borrowed(held);
        for fragment in fragments.drain(..) {
            self.exchange.pass_to(to, fragment);
        }
        self.exchange.reuse(fragments.into());
        if !own.is_empty() {
            self.on_replies(own);
        }
    }

    /// Called between the inputs of two connections. In a long turn it exchanges work with the other cores and sends the finished
    /// replies, so that neither the cores nor the clients wait for the end of the turn.
    #[inline]
    pub(crate) fn between_inputs(&mut self) {
        if self.cx.scripting.runs() || self.cx.stopping {
            return;
        }
        self.catch_up();
        if self.cx.shards == 1 {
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

/// Whether a command that is only quick on small values has a large one, in its request or in this shard.
fn has_large_value(cx: &Context, shard: &Shard, fragment: &Fragment) -> bool {
    let first = fragment.ends.len();
    let requests = &fragment.requests[first..fragment.end_of_run_from(first, shard.index)];
    let depends_on_size = |request: &&FragmentRequest| {
        let flags = cx.table.by_id(request.command).spec.flags;
        flags.has(Flags::QUICK_IF_SMALL)
    };
    requests.iter().filter(depends_on_size).any(|request| {
        let args = fragment.args(request);
        let entry = shard.keyspace.find(args.db(), &args.key(1));
        let value = entry.and_then(|entry| entry.boxed_in_memory());
        args.wire_bytes() > SMALL_BYTES_MAX
            || value.is_some_and(|value| value.elements() > SMALL_ELEMENTS_MAX)
    })
}

/// Whether a fragment cannot hold up this core's clients for long.
fn is_quick(cx: &Context, fragment: &Fragment, owner: usize) -> bool {
    let is_one_exec = !fragment.execs.is_empty() && fragment.sections.len() == 1;
    !fragment.is_slow && (is_one_exec || has_quick_commands(cx, fragment, owner))
}

/// Whether each request of a fragment is known to be quick on this shard.
pub(crate) fn is_quick_on(cx: &Context, shard: &Shard, fragment: &Fragment) -> bool {
    has_quick_commands(cx, fragment, shard.index) && !has_large_value(cx, shard, fragment)
}

fn has_quick_commands(cx: &Context, fragment: &Fragment, owner: usize) -> bool {
    let mut requests = fragment.remaining().iter();
    requests.all(|it| is_quick_command(cx, cx.table.by_id(it.command), owner))
}

#[inline]
fn is_quick_command(cx: &Context, command: &Registered, owner: usize) -> bool {
    command.quick
        || command.spec.flags.any(Flags::FAST.and(Flags::BLOCKING))
        || matches!(command.spec.run, Run::Script { .. })
        || command.publishes()
        || !command.spec.keys.is_empty() && has_been_quick(cx, command.id, owner)
}

/// Whether a command has run on this core or on `owner`, and was quick on average.
fn has_been_quick(cx: &Context, command: u16, owner: usize) -> bool {
    let [here, there] =
        [cx.index, owner].map(|core| &cx.observatory.core(core).commands[usize::from(command)]);
    let mean =
        (here.ticks.get() + there.ticks.get()).checked_div(here.calls.get() + there.calls.get());
    mean.is_some_and(|it| cx.observatory.scale.ns(it) < QUICK_MEAN_NS)
}
