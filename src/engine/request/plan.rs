//! The plan stage: decides how the next requests of a connection run, or that they have to wait.
//!
//! `window.rs` describes the requests, and the pure planner (`transaction/plan.rs`) chooses their path.

use std::cell::OnceCell;

use crate::net::Connection;
use slotwise_dispatch::client::Client;
use slotwise_dispatch::script_lookup::Lookup;
use slotwise_dispatch::spec::{Flags, Run};
use slotwise_dispatch::table::{Registered, is_exec};
use slotwise_foundation::base::slot::shard_of;
use slotwise_foundation::resp::request::Args;
use slotwise_script::{Known, Length};
use slotwise_shard::transaction::plan::{self, Need, Order};

use crate::context::Context;
use crate::core::Core;
use crate::request::admit::admits_all;
use crate::request::parse::{Item, distinct};
use crate::request::pipeline::Disposition;
use crate::request::window::{Window, need_of, observed_flags};

/// Copying a request of this length into a fragment costs more than borrowing a parked shard for it alone.
const BORROWING_BYTES_MIN: u32 = 8 * 1024;

/// Whether the first request of an input should run on a borrowed shard even if it could share a fragment with other clients' requests.
/// With the AOF it should not, because each return of a shard takes an append.
#[inline]
fn is_worth_not_copying(cx: &Context, first: &Item) -> bool {
    first.end >= BORROWING_BYTES_MIN && !cx.config.appendonly
}

/// How consecutive requests of one connection run. The first field is their number.
#[derive(Clone, Copy)]
pub(crate) enum Plan {
    /// They run one by one, outside of a batch.
    Inline(usize, ScriptSummary),
    /// They join a batch whose fragments run in parallel.
    Parallel(usize, ScriptSummary),
    /// Like `Parallel`. They have one key each or are PUBLISH, and have passed admission together.
    Admitted(usize),
    /// One request would be alone in such a batch, and it is long or no other input waits. Running it on a borrowed shard saves the batch.
    Borrowing(ScriptSummary),
    /// They join a sequential batch.
    Sequential {
        count: usize,
        order: Order,
        /// They may return to a slot after they have left its shard.
        revisits: bool,
        scripts: ScriptSummary,
    },
    /// They read one hash slot, and form a sequential batch of their own, which reserves no memory for their replies. If those turn
    /// out to be large, the batch ends early, and its remaining requests return to the input.
    Unreserved(usize),
}

impl Plan {
    #[inline]
    pub fn inline(count: usize) -> Plan {
        Plan::Inline(count, ScriptSummary::default())
    }

    #[inline]
    pub fn count(&self) -> usize {
        match *self {
            Plan::Borrowing(_) => 1,
            Plan::Inline(count, _)
            | Plan::Parallel(count, _)
            | Plan::Admitted(count)
            | Plan::Unreserved(count)
            | Plan::Sequential { count, .. } => count,
        }
    }

    /// The order of the batch that the requests join, unless they run [`Order::Alone`].
    #[inline]
    pub fn order(&self) -> Order {
        match *self {
            Plan::Inline(..) => Order::Alone,
            Plan::Parallel(..) | Plan::Admitted(_) | Plan::Borrowing(_) => Order::Split,
            Plan::Sequential { order, .. } => order,
            Plan::Unreserved(_) => Order::Last,
        }
    }

    pub fn scripts(&self) -> ScriptSummary {
        match *self {
            Plan::Admitted(_) | Plan::Unreserved(_) => ScriptSummary::default(),
            Plan::Inline(_, scripts)
            | Plan::Parallel(_, scripts)
            | Plan::Borrowing(scripts)
            | Plan::Sequential { scripts, .. } => scripts,
        }
    }
}

/// What a batch has to know about its scripts.
#[derive(Clone, Copy, Default)]
pub(crate) struct ScriptSummary {
    pub longest: Length,
    pub has_stateful: bool,
    pub may_publish: bool,
}

impl ScriptSummary {
    #[must_use]
    pub fn with(self, script: &Known) -> Self {
        ScriptSummary {
            longest: self.longest.max(script.length),
            has_stateful: self.has_stateful | script.is_stateful,
            may_publish: self.may_publish | script.may_publish,
        }
    }
}

/// What a plan depends on besides the requests. Other cores change some of it, so it is read once.
#[derive(Clone, Copy)]
pub(super) struct Conditions {
    /// The order of the connection's open batch.
    pub open: Option<Order>,
    /// The home shard, if requests can run on it now.
    pub home: Option<u16>,
    /// See [`observed_flags`].
    pub observed: Option<Flags>,
    /// See [`Core::first_after_removal`].
    pub after_removal: Option<usize>,
}

impl Core {
    /// Plans the first of these requests, whose arguments are `all`. For a sequential plan, `needs` gets the shards of each.
    #[inline]
    pub(super) fn plan(
        &mut self,
        connection: &mut Connection,
        all: &Args<'_>,
        items: &[Item],
        needs: &mut Vec<OnceCell<Need>>,
        is_first: bool,
    ) -> Result<Plan, Disposition> {
        let cx = &self.cx;
        if cx.shards == 1 && connection.batch.is_none() {
            let may_publish = |it: &Item| it.command.is_some_and(|it| !it.has_one_key());
            if distinct(items).any(may_publish)
                && !self.clients.barrier.is_clear(cx)
                && publishes(cx, &connection.client, all, items)
            {
                self.await_subscribers(connection, items)?;
            }
            return Ok(Plan::inline(items.len()));
        }
        let is_home_ready = cx.shard.is_some() && cx.link().has_passed(connection.barrier);
        let conditions = Conditions {
            open: connection.batch.as_ref().map(|batch| batch.order),
            home: is_home_ready.then_some(cx.index as u16),
            observed: observed_flags(self),
            after_removal: self.first_after_removal(connection, all, items),
        };
        let plan = match self.plan_single_keys(connection, (all, items), conditions) {
            Some(plan) => plan?,
            None => self.plan_in_full(connection, (all, items), needs, conditions)?,
        };
        let may_borrow = is_first
            && (plan.count(), plan.order()) == (1, Order::Split)
            && (is_worth_not_copying(&self.cx, &items[0])
                || self
                    .completions
                    .iter()
                    .all(|completion| completion.received.is_none()));
        Ok(if may_borrow {
            Plan::Borrowing(plan.scripts())
        } else {
            plan
        })
    }

    /// A shortcut for the most frequent input: commands with one key each and PUBLISH, whose order no other client can observe.
    #[inline]
    fn plan_single_keys(
        &mut self,
        connection: &mut Connection,
        (all, items): (&Args<'_>, &[Item]),
        conditions: Conditions,
    ) -> Option<Result<Plan, Disposition>> {
        let (cx, client, open) = (&self.cx, &connection.client, conditions.open);
        let observed = conditions.observed?;
        let (mut flags, mut are_regular, mut publishes) = (Flags::NONE, true, false);
        for item in distinct(items) {
            let command = item.command?;
            let has_one_key = command.has_one_key();
            if !(has_one_key || is_publish(item))
                || command.may_be_long_write(|| item.args(all))
                || cx.crosses_link(command, || item.hashed_args(all))
            {
                return None;
            }
            flags = flags.and(command.spec.flags);
            are_regular &=
                command.weight == 1 && (item.is_simple() || command.spec.arity.accepts(item.len()));
            publishes |= !has_one_key;
        }
        let applies = !flags.any(observed)
            && conditions.after_removal.is_none()
            && client.multi.is_none()
            && may_batch(cx, client)
            && !(client.heavy | client.subscribed | connection.tracks)
            && open.is_none_or(|open| open == Order::Split)
            && !self.aof.awaits_disk(cx, connection);
        if !applies {
            return None;
        }
        if publishes
            && !client.primary
            && let Err(disposition) = self.await_subscribers(connection, items)
        {
            return Some(Err(disposition));
        }
        let (cx, client, home) = (&self.cx, &connection.client, conditions.home);
        let is_local = |item: &Item| {
            Some(shard_of(item.slot, cx.shards) as u16) == home
                || is_publish(item) && home.is_some()
        };
        let plan = match open.is_none() && items.iter().all(is_local) {
            true => Plan::inline(items.len()),
            false if are_regular && admits_all(cx, &self.memory, client, flags, items) => {
                Plan::Admitted(items.len())
            }
            false => Plan::Parallel(items.len(), ScriptSummary::default()),
        };
        #[cfg(test)]
        {
            let needs = vec![OnceCell::new(); items.len()];
            let window = Window::new(self, client, (all, items), &needs, conditions);
            let full = plan::plan(&window.orders, open, home, |index| window.need(index));
            // Malformed requests need no shard, and another core may create a link at any time.
            let is_comparable = |index| window.running(index).is_some_and(|it| !it.follows_links);
            if (0..items.len()).all(is_comparable) {
                assert_eq!(
                    full,
                    Some((plan.count(), plan.order())),
                    "the planners agree"
                );
            }
        }
        Some(Ok(plan))
    }

    #[inline(never)]
    fn plan_in_full(
        &mut self,
        connection: &mut Connection,
        (all, items): (&Args<'_>, &[Item]),
        needs: &mut Vec<OnceCell<Need>>,
        conditions: Conditions,
    ) -> Result<Plan, Disposition> {
        let (cx, Conditions { open, home, .. }) = (&self.cx, conditions);
        if cx.refuses_most() && !connection.client.primary {
            let alone = Plan::inline(items.len());
            return open.map_or(Ok(alone), |_| Err(Disposition::Wait));
        }
        needs.clear();
        needs.resize_with(items.len(), OnceCell::new);
        let window = Window::new(self, &connection.client, (all, items), needs, conditions);
        let need = |index| window.need(index);
        // A first key on another shard saves finding the shards of all others.
        let is_remote = items[0].key > 0
            && shard_of(items[0].slot, cx.shards) != cx.index
            && window
                .running(0)
                .is_some_and(|it| matches!(it.spec.run, Run::Keys { .. }));
        // Only a batch can put a subscriber's replies behind messages that are on their way.
        let needs_batch = is_remote
            || connection.client.subscribed && !self.clients.outbox.is_current(cx)
            || window.has_unconfined_exec();
        let (count, order) = plan::plan(&window.orders, open, home.filter(|_| !needs_batch), need)
            .ok_or(Disposition::Wait)?;
        // The home shard's log keeps the order of its own writes. An open batch gets here only if it has begun inline, with a long write.
        let stays_in_one_log = || {
            let mut owners = (0..count).flat_map(|index| &need(index).owners);
            (order == Order::Alone || open.is_some())
                && owners.all(|it| usize::from(*it) == cx.index)
                && connection.unlogged.exclusive_round != cx.round.number()
        };
        if self.aof.awaits_disk(cx, connection) && !stays_in_one_log() {
            return Err(open.map_or(Disposition::Yield, |_| Disposition::Wait));
        }
        if let (Order::Alone, None, Some(command)) = (order, home, window.running(0))
            && needs_home_shard(cx, &connection.client, command, &items[0].args(all))
        {
            connection.needs_shard = true;
            return Err(Disposition::Wait);
        }
        let scripts = window.scripts.get();
        let plan = match order {
            Order::Alone => Plan::Inline(count, scripts),
            Order::Split => Plan::Parallel(count, scripts),
            Order::Sequential | Order::Blocking | Order::Last => {
                // A batch with a request for several shards is exclusive anyway.
                let widest = (0..count).map(|index| need(index).owners.len()).max();
                let revisits = widest > Some(1) || plan::revisits_a_slot((0..count).map(need));
                Plan::Sequential {
                    count,
                    order,
                    revisits,
                    scripts,
                }
            }
        };
        let publishes = window.publishes || scripts.may_publish;
        drop(window);
        if publishes {
            self.await_subscribers(connection, &items[..count])?;
        }
        Ok(plan)
    }

    /// Whether the next plan would add the first `count` of these requests to a sequential batch, and with them the EXEC for which they
    /// are queued.
    #[cold]
    pub(super) fn can_join_sequential(
        &self,
        connection: &Connection,
        all: &Args<'_>,
        items: &[Item],
        count: usize,
    ) -> bool {
        let conditions = Conditions {
            open: Some(Order::Sequential),
            home: None,
            observed: observed_flags(self),
            after_removal: None,
        };
        let needs = vec![OnceCell::new(); items.len()];
        let window = Window::new(self, &connection.client, (all, items), &needs, conditions);
        let planned = plan::plan(&window.orders, conditions.open, None, |index| {
            window.need(index)
        });
        let joining = planned.map_or(0, |(joining, _)| joining);
        let leaves_exec = items
            .get(joining)
            .and_then(|item| item.command)
            .is_some_and(is_exec);
        let has_used_other_logs = connection.unlogged.exclusive_round == self.cx.round.number();
        joining >= count && !(leaves_exec || has_used_other_logs)
    }

    /// Defers requests that publish until the subscriptions that arrived before them have run.
    fn await_subscribers(
        &mut self,
        connection: &mut Connection,
        items: &[Item],
    ) -> Result<(), Disposition> {
        if items
            .last()
            .is_some_and(|it| it.end as usize > connection.drained_input)
            && let Some(question) = self
                .clients
                .ask_for_subscriptions(&mut self.cx, &self.completions)
        {
            return Err(self.clients.defer_publisher(&self.cx, connection, question));
        }
        Ok(())
    }
}

/// Whether a request publishes, and needs no particular shard for that.
#[inline]
fn is_publish(item: &Item) -> bool {
    item.key == 0
        && item
            .command
            .is_some_and(|it| it.publishes() && it.spec.keys.is_empty())
}

/// Whether one of these requests may publish. With several shards, [`Window`] finds that out.
#[inline(never)]
fn publishes(cx: &Context, client: &Client, all: &Args<'_>, items: &[Item]) -> bool {
    let publishes = |command: &Registered, args: Args<'_>| match command.spec.run {
        Run::Script { source, .. } if args.len() > 2 => {
            let known = cx.scripting.scripts().known(source, &args);
            known.is_none_or(|it| it.may_publish)
        }
        _ => command.publishes(),
    };
    let mut queued = client.multi.iter().flat_map(|multi| &multi.queue);
    !client.primary
        && !cx.refuses_most()
        && items.iter().any(|item| match item.command {
            Some(command) if is_exec(command) => {
                queued.any(|it| publishes(it.command, it.args(all.caller)))
            }
            Some(command) => publishes(command, item.args(all)),
            None => false,
        })
}

/// Whether the requests of a client can be admitted before earlier ones have finished.
#[inline]
pub fn may_batch(cx: &Context, client: &Client) -> bool {
    client.may_batch() && !cx.refuses_most()
}

/// Whether a command that runs by itself uses this core's shard without queueing for it.
#[cold]
pub fn needs_home_shard(
    cx: &Context,
    client: &Client,
    command: &'static Registered,
    args: &Args<'_>,
) -> bool {
    match command.spec.run {
        // A loading server runs the same ones.
        Run::Client(_) => !command.spec.flags.any(Flags::LOADING.and(Flags::FAST)),
        _ if command.query_for(client, args).is_some() => true,
        // It may be forwarded to another node, as a query.
        _ if command.changes_search_catalog() && cx.slots.map().is_some() => true,
        _ => {
            let owners = need_of(cx, command, args, false).owners;
            owners.iter().all(|shard| usize::from(*shard) == cx.index)
        }
    }
}
