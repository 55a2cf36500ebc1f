//! Makes writes wait for their bytes of the replication stream, while the write meter is on (`replication/write_meter.rs`).

use slotwise_dispatch::client::Client;
use slotwise_dispatch::spec::Run;
use slotwise_dispatch::table::{Registered, is_exec};
use slotwise_foundation::resp::request::Args;
use slotwise_shard::mesh::write_budget::{WriteBudget, Writer};

use crate::context::Context;
use crate::core::Core;
use crate::net::{Awaited, Connection};
use crate::request::checks::{self, Obstacle, is_sentinel_hello};
use crate::request::parse::{Found, Item, resolve_command};
use crate::request::pause::may_write;
use crate::request::pipeline::Disposition;

impl Core {
    /// Takes the bytes that a range of requests (`dependent.rs`) will write, or suspends its first request until they are free.
    #[cold]
    pub(super) fn await_write_budget(
        &mut self,
        connection: &mut Connection,
        all_args: &Args<'_>,
        range: &[Item],
    ) -> Option<Disposition> {
        let client = &connection.client;
        // The commands of a transaction count at its EXEC.
        let is_queued =
            client.multi.is_some() && !range.iter().any(|item| item.command.is_some_and(is_exec));
        if client.primary || is_queued {
            return None;
        }
        let cx = &mut self.cx;
        let budget = cx.write_meter.scarce_budget()?;
        let bytes = writes_of(cx, client, all_args, range)
            .map(|(command, args)| match &client.multi {
                Some(multi) if is_exec(command) => (multi.queue.iter())
                    .map(|queued| (queued.command, queued.args.args(client.caller())))
                    .filter(|(command, args)| may_write(cx, command, args, client))
                    .map(|(command, args)| expected_bytes(budget, command, &args))
                    .sum(),
                _ => expected_bytes(budget, command, &args),
            })
            .sum();
        if bytes == 0 || cx.write_meter.take(connection.place, bytes) {
            return None;
        }
        // An error or a pause does not wait for the budget.
        cx.restrictions.out_of_memory = false; // each request is checked for that in its turn
        let would_write = writes_of(cx, client, all_args, range).any(|(command, args)| {
            let outcome = checks::check(cx, client, command, &args);
            matches!(outcome, Ok(()) | Err(Obstacle::NeedsShard))
        });
        if !would_write {
            return None;
        }
        if connection.batch.is_none() {
            let writer = Writer {
                core: cx.index,
                place: connection.place,
            };
            cx.write_meter.wait(writer, bytes, cx.clock.steady_ms());
        }
        Some(self.clients.suspended.defer(cx, connection, Awaited::Pause))
    }
}

/// The requests that may add to the replication stream.
fn writes_of<'a>(
    cx: &'a Context,
    client: &'a Client,
    all_args: &'a Args<'a>,
    range: &'a [Item],
) -> impl Iterator<Item = (&'static Registered, Args<'a>)> {
    range.iter().filter_map(move |item| {
        let mut args = item.hashed_args(all_args);
        let Found { command, .. } = resolve_command(cx, &mut args, item).ok()?;
        let writes = may_write(cx, command, &args, client) && !is_sentinel_hello(command, &args);
        writes.then_some((command, args))
    })
}

/// Most writes enter the stream as they were sent. A script is replaced by its effects.
fn expected_bytes(budget: &WriteBudget, command: &Registered, args: &Args<'_>) -> u64 {
    let request_bytes = args.wire_bytes() as u64;
    match (&command.spec.run, args.opt(1)) {
        (Run::Script { .. }, Some(name)) => budget.script_bytes(name).max(request_bytes),
        _ => request_bytes,
    }
}
