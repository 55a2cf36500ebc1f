//! The forward path: sends fragments to the cores of their shards. `engine/drain.rs` runs them.
//!
//! A sequential fragment goes from core to core, to the shard of its next request.
//!
//! A little work for the shard of a sleeping core is done here instead, by borrowing the shard.

use crate::net::Connection;
use slotwise_dispatch::spec::{Flags, Run};
use slotwise_dispatch::table::Registered;
use slotwise_foundation::base::clock::ticks;
use slotwise_foundation::base::slot::shard_of;
use slotwise_foundation::resp::request::Args;
use slotwise_shard::Shard;
use slotwise_shard::mesh::Fragment;
use slotwise_shard::mesh::fragment::FragmentRequest;

use crate::context::{Context, Held};
use crate::core::Core;
use crate::request::exchange::Exchange;
use crate::request::parse::Found;

/// Most key accesses that run on a borrowed shard at once. Waking a core, sending it fragments and taking them back costs both
/// cores together as much as about a hundred quick commands; above that, the sleeping core should share the work.
pub(crate) const BORROW_MAX: usize = 128;

/// The largest request, and the largest value, with which a command that is `QUICK_IF_SMALL` runs on a borrowed shard.
const SMALL_BYTES_MAX: usize = 8 * 1024;
const SMALL_ELEMENTS_MAX: usize = 8;

/// Other commands run on a borrowed shard while they take less than this on average, which is about the cost of two wakeups.
const QUICK_MEAN_NS: u64 = 20_000;

impl Exchange {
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
        let replies = self.exchange.receive(self.cx.link().envelopes());
        self.on_replies(replies);
    }

    pub(crate) fn on_replies(&mut self, replies: Vec<Box<Fragment>>) {
        // Messages that the requests have caused were sent first, and precede those of the connection's next request.
        if !replies.is_empty() && self.cx.link().has_mail() {
            self.take_mail();
        }
        replies.iter().for_each(|it| it.prefetch_replies());
        self.on_fragments(replies);
    }

    /// Sends everything that waits for other cores.
    pub(crate) fn flush_outgoing(&mut self) {
        for to in self.exchange.take_pending().into_iter().map(usize::from) {
            if to == self.cx.index {
                let replies = self.exchange.take_own_replies();
                self.on_replies(replies);
                continue;
            }
            if self.cx.scripting.runs() {
                self.refuse_forwarded(to);
            } else if !self.cx.round.is_gating() && self.exchange.has_only_few_for(to, BORROW_MAX) {
                self.run_borrowed(to);
            }
            if self.exchange.send(to, self.cx.links.core(to).envelopes()) {
                self.cx.counters().batches.add(1);
                self.cx.wake(to);
            }
        }
    }

    /// Borrows the shard of an admitted request with one key, unless the request needs what only a fragment provides.
    pub(super) fn borrow_inline(
        &mut self,
        connection: &mut Connection,
        found: Found,
        args: &Args<'_>,
    ) -> Option<Held> {
        let (cx, command) = (&self.cx, found.command);
        let owner = shard_of(found.slot, cx.shards);
        let applies = owner != cx.index
&& self.exchange.pool.open.is_none()
            && !(cx.round.is_gating() || cx.has_restrictions() || cx.scripting.runs() || self.transactions.has_new())
            // The log of the home shard has to get the connection's earlier writes first.
            && connection.unlogged.round != cx.round.number()
            && !(connection.batch.is_some() || connection.gets_pushes())
            && !(command.follows_links || command.spec.flags.has(Flags::QUICK_IF_SMALL))
            && args.len() <= BORROW_MAX
            && !cx.has_backpressure()
            && is_quick_command(cx, command, owner);
        let mut held = applies.then(|| self.try_acquire(&[owner as u16]))??;
        if !(self.cx.replies_at_once(&mut held[0])
            && self.cx.can_run(&held[0], || Some(found.slot)))
        {
            self.release_shards(held);
            return None;
        }
        held[0].replaying = args.caller.primary;
        connection.unlogged.exclusive_round = self.cx.round.number();
        self.cx.counters().borrowed.add(1);
        self.reading.has_borrowed = true;
        Some(held)
    }

    /// Called between the inputs of two connections. In a long turn it exchanges work with the other cores and sends the finished
    /// replies, so that neither the cores nor the clients wait for the end of the turn.
    #[inline]
    pub(crate) fn between_inputs(&mut self) {
        if self.cx.scripting.runs() || self.cx.stopping {
            return;
        }
        self.catch_up();
        // The next input may cause events for a subscription that is still unconfirmed. PUBLISH waits for such subscriptions itself.
        if self.clients.subscribers.is_due()
            && (self.cx.shards == 1 || self.cx.config.notify_keyspace_events != 0)
        {
            self.schedule();
        }
        if self.cx.shards == 1 {
            return;
        }
        if self.exchange.is_due(&self.cx) {
            self.exchange_now();
            self.cx.clock.restart(ticks());
            self.exchange.note(self.cx.clock.last());
        } else if self.cx.link().has_scheduled() {
            self.run_queued(false);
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
pub(crate) fn is_quick_on(cx: &Context, shard: &Shard, fragment: &Fragment) -> bool {
    let is_one_exec = !fragment.execs.is_empty() && fragment.sections.len() == 1;
    let is_quick =
        |it: &FragmentRequest| is_quick_command(cx, cx.table.by_id(it.command), shard.index);
    !fragment.is_slow
        && (is_one_exec || fragment.remaining().iter().all(is_quick))
        && !has_large_value(cx, shard, fragment)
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
    let [here, there] = [cx.index, owner]
        .map(|core| &cx.server.observatory.core(core).commands[usize::from(command)]);
    let mean =
        (here.ticks.get() + there.ticks.get()).checked_div(here.calls.get() + there.calls.get());
    mean.is_some_and(|it| cx.server.observatory.scale.ns(it) < QUICK_MEAN_NS)
}
