//! Asks the planner (`transaction/plan.rs`) for the path of the next requests, and prepares it.

use std::cell::OnceCell;

use crate::base::slot::shard_of;
use crate::command::client::Client;
use crate::command::spec::{Flags, Group, Run};
use crate::command::table::Registered;
use crate::config::PipelineOrder;
use crate::net::Connection;
use crate::resp::request::Args;
use crate::transaction::plan::{self, Kind, Order, Plan};

use crate::engine::context::Context;
use crate::engine::core::Core;
use crate::engine::request::parse::Item;
use crate::engine::request::window::{Window, need_of, observed_flags};

/// How the requests of the current run are executed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Path {
    /// One by one. A request for another shard becomes a sequential batch, for which the connection waits.
    #[default]
    Direct,
    /// Plain requests: those for the home shard run at once, the others join the batch.
    Mixed,
    /// All join the batch.
    Batch(Order),
}

impl Core {
    /// Chooses the path for the first of these requests, whose arguments are `all`. Returns how many take it, or `None` if the
    /// connection has to wait.
    #[inline]
    pub(crate) fn plan(
        &mut self,
        connection: &mut Connection,
        all: &Args<'_>,
        items: &[Item],
    ) -> Option<usize> {
        self.reading.current = 0;
        if self.cx.shards == 1 {
            return Some(items.len());
        }
        let is_home_ready =
            self.cx.shard.is_some() && self.cx.link().has_passed(connection.barrier);
        let (client, order) = (
            &connection.client,
            connection.batch.as_ref().map(|it| it.order),
        );
        let is_plain = |item: &Item| {
            item.command.is_some_and(|command| {
                command.plain && !self.cx.crosses_link(command, || item.hashed_args(all))
            })
        };
        let usual = match self.cx.config.pipeline_order {
            PipelineOrder::Relaxed => Order::Relaxed,
            PipelineOrder::Strict => Order::Split,
        };
        let is_usual = items.iter().all(is_plain)
            && client.multi.is_none()
            && may_batch(&self.cx, client)
            && !(client.heavy | client.subscribed | connection.tracks | self.cx.has_monitors())
            && order.is_none_or(|order| order == usual)
            && (usual == Order::Relaxed || observed_flags(self) == Some(Flags::NONE))
            && !((connection.unlogged.is_ordered || usual == Order::Split)
                && self.aof.awaits_disk(&self.cx, connection));
        (self.reading.remote, self.reading.is_lone) = (None, items.len() == 1);
        if !is_usual {
            return self.plan_in_full(connection, all, items, is_home_ready);
        }
        if usual == Order::Split {
            let is_local = |it: &Item| shard_of(it.slot, self.cx.shards) == self.cx.index;
            let runs_here = order.is_none() && is_home_ready && items.iter().all(is_local);
            self.reading.ends_batch = false;
            self.reading.path = match runs_here {
                true => Path::Direct,
                false => Path::Batch(usual),
            };
            return Some(items.len());
        }
        self.reading.path = batch_path(&self.cx, connection, Order::Relaxed, is_home_ready);
        if connection.batch.is_none() {
            let mut owners = items.iter().map(|it| shard_of(it.slot, self.cx.shards));
            self.reading.remote = owners.find(|owner| *owner != self.cx.index);
        }
        Some(items.len())
    }

    #[inline(never)]
    fn plan_in_full(
        &mut self,
        connection: &mut Connection,
        all: &Args<'_>,
        items: &[Item],
        is_home_ready: bool,
    ) -> Option<usize> {
        let open = connection.batch.as_ref().map(|batch| batch.order);
        (self.reading.path, self.reading.ends_batch) = (Path::Direct, false);
        if self.cx.refuses_most() && !connection.client.primary {
            return open.is_none().then_some(items.len());
        }
        if connection
            .batch
            .as_ref()
            .is_some_and(|batch| batch.is_closed)
        {
            return None;
        }
        let mut needs = std::mem::take(&mut self.reading.cells);
        needs.clear();
        needs.resize_with(items.len(), OnceCell::new);
        let (home, is_ordered) = (self.cx.index as u16, open > Some(Order::Relaxed));
        let window = Window::new(self, &connection.client, (all, items), &needs, is_ordered);
        let ready = is_home_ready.then_some(home);
        let plan = plan::plan(&window.kinds, open, ready, |index| window.need(index));
        let is_local = |index| window.need(index).owners.iter().all(|it| *it == home);
        // The home shard's log keeps the order of its own writes.
        let stays_in_one_log = || {
            matches!(plan, Plan::Direct(count) if (0..count).all(is_local))
                && connection.unlogged.exclusive_round != self.cx.round.number()
        };
        let awaits_disk = self.aof.awaits_disk(&self.cx, connection) && !stays_in_one_log();
        let needs_home = !is_home_ready
            && matches!((&plan, window.running(0)), (Plan::Direct(_), Some(command))
                if needs_home_shard(&self.cx, command, &items[0].args(all)));
        let publishes = matches!(plan, Plan::Batch(count, _) | Plan::Direct(count)
            if window.publishes && items[count - 1].end as usize > connection.drained_input);
        let mut is_last = false;
        if let Plan::Batch(count, Order::Sequential) = plan {
            (0..count).for_each(|index| _ = window.need(index));
            is_last = window.kinds[count - 1] == Kind::Last;
        }
        drop(window);
        let planned = match plan {
            Plan::Flush => None,
            _ if awaits_disk => {
                self.reading.waits = open.is_none();
                None
            }
            _ if needs_home => {
                connection.needs_shard = true;
                None
            }
            _ if publishes && self.clients.barrier.must_wait(&mut self.cx, connection) => None,
            Plan::Direct(count) => Some(count),
            Plan::Batch(count, order) => {
                self.reading.path = batch_path(&self.cx, connection, order, is_home_ready);
                if order == Order::Sequential {
                    let reading = &mut self.reading;
                    reading.needs.clear();
                    let planned = needs[..count].iter_mut().filter_map(OnceCell::take);
                    reading.needs.extend(planned);
                    reading.revisits = plan::revisits_a_slot(&reading.needs);
                    reading.ends_batch = is_last;
                }
                Some(count)
            }
        };
        self.reading.cells = needs;
        planned
    }
}

#[inline]
fn batch_path(cx: &Context, connection: &Connection, order: Order, is_home_ready: bool) -> Path {
    let open = connection.batch.as_ref();
    let order = open.map_or(order, |batch| batch.order.max(order));
    // Only a fragment puts a client's own invalidations between its replies.
    let defers = connection.tracks || open.is_some_and(|batch| batch.has_fragment(cx.index));
    match order > Order::Relaxed || defers || !is_home_ready {
        true => Path::Batch(order),
        false => Path::Mixed,
    }
}

/// Whether the requests of a client can be admitted before earlier ones have finished.
#[inline]
pub fn may_batch(cx: &Context, client: &Client) -> bool {
    client.may_batch() && !cx.refuses_most()
}

/// Whether a command that runs by itself uses this core's shard without queueing for it.
#[cold]
pub fn needs_home_shard(cx: &Context, command: &'static Registered, args: &Args<'_>) -> bool {
    match command.spec.run {
        // A loading server runs the same ones.
        Run::Client(_) => !command.spec.flags.any(Flags::LOADING.and(Flags::FAST)),
        Run::Query(_) => true,
        // It may be forwarded to another node, as a query.
        Run::Whole(_) if command.spec.docs.group == Group::Search && cx.slots.map().is_some() => {
            true
        }
        _ => {
            let owners = need_of(cx, command, args, false).owners;
            owners.iter().all(|shard| usize::from(*shard) == cx.index)
        }
    }
}
