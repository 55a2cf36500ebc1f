//! The run stage for one request: admits it, and then runs it on a shard or adds it to the connection's batch.
//!
//! A command with one key, such as GET or SET, takes the short way through `route`. All other commands take `dispatch_wide`.

use std::cell::OnceCell;

use crate::net::Connection;
use slotwise_dispatch::client::ShardFn;
use slotwise_dispatch::spec::{Flags, Run};
use slotwise_dispatch::table::{Registered, is_exec};
use slotwise_foundation::base::slot::shard_of;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::structures::table::prefetch_spare;
use slotwise_shard::transaction::plan::{Need, Order};

use crate::core::Core;
use crate::request::neighbors::Neighbors;
use crate::request::parse::{Found, Item, resolve_command};
use crate::request::pipeline::Disposition;
use crate::request::plan::{Plan, needs_home_shard};

/// What the plan stage has decided for one request.
#[derive(Clone, Copy)]
pub(super) struct RequestPlan<'a> {
    /// The plan that covers the request.
    pub plan: &'a Plan,
    /// The slots and shards that the request uses. This is only meaningful if the plan is sequential.
    pub need: Option<&'a OnceCell<Need>>,
    /// The requests that were parsed with it.
    pub neighbors: &'a Neighbors<'a>,
}

impl RequestPlan<'_> {
    /// Whether the request joins no batch.
    #[inline(always)]
    pub fn runs_inline(&self) -> bool {
        self.plan.order() == Order::Alone
    }
}

impl Core {
    /// Looks up the command of a request and admits it. Then runs it, or adds it to the connection's batch. `args` must be the request's
    /// [`Item::hashed_args`].
    #[inline]
    pub(super) fn dispatch(
        &mut self,
        connection: &mut Connection,
        planned: RequestPlan<'_>,
        args: &mut Args<'_>,
        item: &Item,
    ) -> Disposition {
        let found = match resolve_command(&self.cx, args, item) {
            Ok(found) => found,
            Err(error) => {
                return self.clients.refuse_unknown(
                    &mut self.cx,
                    connection,
                    item.command,
                    args,
                    &error,
                );
            }
        };
        let command = found.command;
        let previous = connection.client.last_command.replace(command);
        let disposition = match self.admit(connection, found, args, previous, planned) {
            Ok(is_muted) => {
                self.cx.count_requests(connection, 1);
                if self.cx.journal_gates.is_on {
                    // With `appendfsync always`, the reply will wait until the writes that it may reveal are durable.
                    self.cx
                        .describe_reply(&mut connection.exposure, command, args, found.slot);
                }
                if command.spec.flags.any(Flags::CHANGES) {
                    let is_write = command.spec.flags.has(Flags::WRITE);
                    self.cx.note_change(connection, is_write);
                }
                if let Run::Shard(handler) = command.spec.run {
                    args.caller.borrows = !is_muted;
                    args.caller.waits = !is_muted;
                    self.route(connection, planned, found, handler, args, is_muted)
                } else {
                    self.dispatch_wide(connection, planned, command, args, item.end)
                }
            }
            Err(disposition) => disposition,
        };
        if disposition.is_postponed() {
            // The request will be dispatched again, and must then see the same previous command.
            connection.client.last_command = previous;
        }
        disposition
    }

    /// Runs a command with one key on the home shard or on a borrowed shard, or adds it to the connection's batch. `is_muted` says that
    /// CLIENT REPLY suppresses its reply.
    #[inline]
    fn route(
        &mut self,
        connection: &mut Connection,
        planned: RequestPlan<'_>,
        found: Found,
        handler: ShardFn,
        args: &Args<'_>,
        is_muted: bool,
    ) -> Disposition {
        let command = found.command;
        let RequestPlan {
            plan, neighbors, ..
        } = planned;
        let runs_inline = planned.runs_inline();
        let owner = shard_of(found.slot, self.cx.shards);

        // An inline request for this core's own shard runs now, or waits if that shard is lent. With `Plan::Borrowing`, the core tries to
        // borrow the shard of a sleeping core. Any other request joins the batch and runs later.
        let mut shard =
            if runs_inline && owner == self.cx.index && !self.cx.crosses_link(command, || *args) {
                let Some(shard) = self.cx.shard.take() else {
                    return Disposition::Wait;
                };
                shard
            } else if let Plan::Borrowing(_) = plan
                && let Some(mut held) = self.borrow_inline(connection, found, args)
            {
                held.remove(0)
            } else {
                self.exchange
                    .add_request(&self.cx, connection, plan, owner, command, args);
                return if runs_inline {
                    Disposition::Stop
                } else {
                    Disposition::Next
                };
            };
        debug_assert!(
            !shard.blocked.has_ready(),
            "blocked clients are served before another request runs"
        );
        if command.spec.flags.any(Flags::CHANGES) {
            // The connection's later requests for other shards must not be logged before this write.
            let round = self.cx.round.number();
            connection.unlogged.note(round, shard.uncommitted);
        }

        if neighbors.follows_long_read(neighbors.index) {
            self.run_behind_long_read(connection, &mut shard, command, handler, args);
            self.restore_home(shard);
            return Disposition::Stop;
        }

        // Run the handler, which writes its reply directly into the connection's output buffer.
        let out = connection.output.buffer();
        let start = out.len();
        prefetch_spare(out, 192);
        self.execute(&mut shard, command, handler, args, out);
        // If the handler has returned a job that goes to a worker thread, the connection waits for the result in a batch.
        let is_long = self.long.started.is_some()
            && self.place_inline_job(connection, &mut shard, neighbors, command, args);
        if !is_long {
            if !shard.shared_strings.is_empty() {
                // Long strings are sent from the memory of their keys instead of being copied into the buffer.
                connection.output.insert(&mut shard.shared_strings);
            }
            if is_muted {
                connection.end_reply(start);
            } else {
                connection.output.close_reply();
            }
        }

        // Return the home shard, or release the borrowed one. In either case, first serve the clients that are blocked on a key that the
        // command has changed.
        if runs_inline {
            self.restore_home(shard);
        } else {
            let mut held = vec![shard];
            self.unblock_held(&mut held);
            self.release_shards(held);
            // The request may have seen newer transactions on the borrowed shard, so later requests must run after those too.
            connection.barrier = self.cx.links.barrier();
        }
        if is_long {
            Disposition::Stop
        } else {
            Disposition::Next
        }
    }

    /// Runs a command that has no key or several keys, or adds it to the connection's batch. `end` is the offset in the input at which the
    /// request ends.
    #[inline(never)]
    fn dispatch_wide(
        &mut self,
        connection: &mut Connection,
        planned: RequestPlan<'_>,
        command: &'static Registered,
        args: &Args<'_>,
        end: u32,
    ) -> Disposition {
        let RequestPlan {
            plan,
            need,
            neighbors,
        } = planned;
        let is_batched = plan.order() != Order::Alone;
        if !is_batched && self.cx.shard.is_none() {
            // This core does not hold its shard. A busy or loading server still runs the commands that concern only clients.
            let waits = match command.spec.run {
                Run::Client(_) if self.cx.refuses_most() => false,
                _ => {
                    self.cx.refuses_most()
                        || needs_home_shard(&self.cx, &connection.client, command, args)
                }
            };
            if waits {
                return Disposition::Wait;
            }
        }
        if connection.client.primary
            && self
                .following
                .feed_command(&self.cx, command, args, end.into())
        {
            return Disposition::Next;
        }
        if is_batched {
            let owners = need
                .and_then(OnceCell::get)
                .map_or(&[][..], |need| &need.owners);
            self.add_to_batch(connection, plan, owners, command, args);
            return Disposition::Next;
        }
        // A command that drops a large search index with its documents, or that deletes the keys of whole hash slots, stays in the input
        // while the keys are deleted incrementally. It is then admitted again.
        if command.is_global()
            && let Some(disposition) =
                self.defer_large_drop(connection, command, args)
                    .or_else(|| {
                        self.clients
                            .defer_trim(&mut self.cx, connection, command, args)
                    })
        {
            return disposition;
        }
        self.run_wide(connection, plan, neighbors, command, args);
        if command.spec.flags.any(Flags::CHANGES) || is_exec(command) {
            self.cx.round.note_writes(connection);
        }
        if connection.state.is_waiting()
            || connection.batch.is_some()
            || !connection.state.is_open()
        {
            Disposition::Stop
        } else {
            Disposition::Next
        }
    }
}
