//! Batches the stream of a primary. One core parses and routes all of it, so this work limits a replica's rate.
//!
//! A primary wraps each split transaction in MULTI and EXEC. If all of it has arrived, its commands go from the input straight into
//! the batch, instead of through the queue of MULTI. And a full batch starts to run while this core parses the requests behind it.

use std::cell::OnceCell;

use crate::net::Connection;
use slotwise_dispatch::spec::{Behavior, Flags, Run};
use slotwise_dispatch::table::is_exec;
use slotwise_foundation::base::clock::ticks;
use slotwise_foundation::resp::request::Args;
use slotwise_shard::transaction::plan::Order;

use crate::core::{COMMANDS_MAX, Core};
use crate::request::cursor::{Cursor, Requests};
use crate::request::parse::{Item, LOOKAHEAD, Stop, resolve_command};
use crate::request::pipeline::Disposition;
use crate::request::plan::{Conditions, Plan};
use crate::request::window::{Window, observed_flags};

/// A transaction with more requests is queued, which is incremental.
pub(super) const TRANSACTION_REQUESTS_MAX: usize = 8192;
/// This many requests are worth waking the core of a shard.
const EARLY_REQUESTS_PER_SHARD: usize = 240;

/// The number of requests with which a batch starts early. After twice as many, the stream waits for it, and other connections run.
fn early_requests(core: &Core) -> usize {
    EARLY_REQUESTS_PER_SHARD * core.cx.shards.clamp(4, 16)
}

impl Core {
    /// Handles parsed requests of the stream if they are a transaction. `None` leaves them, or the first of them, to the planner.
    #[inline(never)]
    pub(super) fn batch_stream(
        &mut self,
        connection: &mut Connection,
        bytes: &[u8],
        requests: &mut Requests,
        stop: &mut Stop,
        cursor: &mut Cursor,
    ) -> Option<Disposition> {
        let Requests { spans, items, .. } = requests;
        let all = Args::new(bytes, spans, connection.client.caller());
        let (first, last) = (*items.first()?, *items.last()?);
        let is_transaction = first.command.is_some_and(|it| it.is(Behavior::Multi))
            && first.len() == 1
            && may_skip_queue(self, connection);
        if is_transaction && matches!(stop, Stop::Used(..)) && connection.batch.is_some() {
            // Its rest is likely to arrive while the batch runs.
            connection.parser.restart();
            return Some(Disposition::Wait);
        }
        if (cursor.budget as usize) < LOOKAHEAD
            && cursor.weight < 2 * early_requests(self)
            && launch_early(self, connection)
        {
            cursor.budget = COMMANDS_MAX;
        }
        if let [_, commands @ .., _] = &items[..]
            && is_transaction
            && cursor.budget > 0
            && last.command.is_some_and(is_exec)
            && last.len() == 1
            && may_split(self, connection, &all, commands)
        {
            add_transaction(self, connection, &all, commands);
            for item in [first, last] {
                let command = item.command.expect("it is MULTI or EXEC");
                self.command_log
                    .count_run(&self.cx, command, &item.args(&all), 0, 0);
            }
            connection.client.last_command = last.command;
            cursor.advance(items);
            return Some(if cursor.weight < 2 * early_requests(self) {
                Disposition::Next
            } else {
                Disposition::Yield
            });
        }
        if items.len() > LOOKAHEAD {
            items.truncate(LOOKAHEAD);
            connection.parser.restart();
            *stop = Stop::More(items[LOOKAHEAD - 1].end as usize);
        }
        None
    }
}

/// Starts the requests of the stream's batch so far, if there are enough. False if later ones have to wait for their end.
fn launch_early(core: &mut Core, connection: &mut Connection) -> bool {
    let Some(batch) = connection.batch.as_mut().filter(|it| it.is_split()) else {
        return false;
    };
    if batch.unlaunched_requests() < early_requests(core) {
        return true;
    }
    let fragments = batch.launch_early(&mut core.exchange.pool);
    core.aof.flush_earlier_writes(&mut core.cx, connection);
    core.transactions
        .add_split(&core.cx, 1, fragments.len(), fragments);
    core.enqueue_new(false);
    core.cx.ring.submit();
    core.cx.clock.restart(ticks());
    true
}

/// Whether nothing can make the next transaction of the stream wait, or needs to see its commands one by one.
fn may_skip_queue(core: &Core, connection: &Connection) -> bool {
    let cx = &core.cx;
    cx.shards > 1
        && connection.client.multi.is_none()
        && connection
            .batch
            .as_ref()
            .is_none_or(|it| it.order == Order::Split)
        && !(cx.has_restrictions()
            || cx.links.locks.has_any()
            || core.tiering.is_on
            || core.aof.awaits_disk(cx, connection))
}

/// Whether the commands of a transaction can run on their shards in parallel.
fn may_split(core: &Core, connection: &Connection, all: &Args<'_>, commands: &[Item]) -> bool {
    let (client, observed) = (&connection.client, observed_flags(core));
    let is_unobserved = observed == Some(Flags::NONE);
    let accepts_simple = is_unobserved && !client.heavy;
    let fits = |item: &Item| {
        let (open, home, needs) = (None, None, [OnceCell::new()]);
        let window = Window::new(
            core,
            client,
            (all, std::slice::from_ref(item)),
            &needs,
            Conditions {
                open,
                home,
                observed,
                after_removal: None,
            },
        );
        window
            .running(0)
            .is_some_and(|command| match command.spec.run {
                Run::Client(_) => command.is(Behavior::Select) && is_unobserved,
                Run::Every { .. } => false,
                _ => window.orders[0] == Order::Split,
            })
    };
    let has_data = |item: &Item| {
        item.command
            .is_some_and(|it| !matches!(it.spec.run, Run::Client(_)))
    };
    commands.iter().any(has_data)
        && commands
            .iter()
            .all(|it| accepts_simple && it.is_simple() || fits(it))
}

/// Adds the commands of a transaction that `may_split` to the stream's batch.
fn add_transaction(
    core: &mut Core,
    connection: &mut Connection,
    all: &Args<'_>,
    mut commands: &[Item],
) {
    let plan = Plan::Admitted(commands.len());
    let (batch, _) = core.exchange.open_batch(&core.cx, connection, &plan);
    let requests = batch.requests + commands.len() as u64 + 2;
    batch.begin_replayed_exec();
    loop {
        let (simple, rest) =
            commands.split_at(commands.iter().take_while(|it| it.is_simple()).count());
        core.exchange
            .add_admitted(&core.cx, connection, &plan, all, simple);
        let [item, rest @ ..] = rest else {
            break;
        };
        let mut args = item.hashed_args(all);
        let found = resolve_command(&core.cx, &mut args, item).expect("the planner has found it");
        connection.client.last_command = Some(found.command);
        connection.commands += 1;
        core.cx.clock.restart(ticks());
        core.add_to_batch(connection, &plan, &[], found.command, &args);
        commands = rest;
    }
    let (batch, _) = core.exchange.open_batch(&core.cx, connection, &plan);
    batch.end_exec(false);
    batch.requests = requests;
}
