//! The run stage for one request: admits it, and then runs it on the home shard or adds it to the connection's batch.

use std::cell::OnceCell;

use crate::net::Connection;
use slotwise_dispatch::client::ShardFn;
use slotwise_dispatch::spec::{Flags, Run};
use slotwise_dispatch::table::Registered;
use slotwise_dispatch::table::is_exec;
use slotwise_foundation::base::slot::shard_of;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::structures::table::prefetch_spare;
use slotwise_shard::transaction::plan::{Need, Order};

use crate::core::Core;
use crate::request::parse::{Found, Item, resolve_command};
use crate::request::pipeline::Disposition;
use crate::request::plan::{Plan, needs_home_shard};

/// The plan of a request, and what the request needs if that plan is sequential.
type Planned<'a> = (&'a Plan, Option<&'a OnceCell<Need>>);

impl Core {
    /// Runs one request, or sends it to the core that can. `args` are its [`Item::hashed_args`].
    #[inline]
    pub(super) fn dispatch(
        &mut self,
        connection: &mut Connection,
        planned: Planned<'_>,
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
        let is_alone = planned.0.order() == Order::Alone;
        let disposition = match self.admit(connection, found, args, previous, is_alone) {
            Ok(muted) => {
                self.cx.count_requests(connection, 1);
                if self.cx.journal_gates.is_on {
                    self.cx
                        .describe_reply(&mut connection.exposure, command, args, found.slot);
                }
                connection.has_written |= command.spec.flags.any(Flags::CHANGES);
                if let Run::Shard(handler) = command.spec.run {
                    args.caller.borrows = !muted;
                    args.caller.waits = !muted;
                    self.route(connection, planned.0, found, handler, args, muted)
                } else {
                    self.dispatch_wide(connection, planned, command, args, item.end)
                }
            }
            Err(disposition) => disposition,
        };
        if matches!(disposition, Disposition::Wait | Disposition::Yield) {
            connection.client.last_command = previous; // the request will come again
        }
        disposition
    }

    /// Runs a command with one key here, or adds it to the connection's batch.
    #[inline]
    fn route(
        &mut self,
        connection: &mut Connection,
        plan: &Plan,
        found: Found,
        handler: ShardFn,
        args: &Args<'_>,
        muted: bool,
    ) -> Disposition {
        let (command, is_alone) = (found.command, plan.order() == Order::Alone);
        let owner = shard_of(found.slot, self.cx.shards);
        let mut shard =
            if is_alone && owner == self.cx.index && !self.cx.crosses_link(command, || *args) {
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
                    .add_request(&self.cx, connection, plan, owner, (command, args));
                return if is_alone {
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
            let round = self.cx.round.number();
            connection.unlogged.note(round, shard.uncommitted);
        }
        let out = connection.output.buffer();
        let start = out.len();
        prefetch_spare(out, 192);
        self.execute(&mut shard, command, handler, args, out);
        let is_long = self.long.started.is_some();
        if is_long {
            self.long.batch_long_command(
                &self.cx,
                &mut self.exchange,
                connection,
                owner,
                (command, args),
            );
        } else {
            if !shard.shared_strings.is_empty() {
                connection.output.insert(&mut shard.shared_strings);
            }
            if muted {
                connection.end_reply(start);
            } else {
                connection.output.close_reply();
            }
        }
        match is_alone {
            true => self.restore_home(shard),
            false => {
                let mut held = vec![shard];
                self.unblock_held(&mut held);
                self.release_shards(held);
                connection.barrier = self.cx.links.barrier(); // it may have seen newer transactions there
            }
        }
        if is_long {
            Disposition::Stop
        } else {
            Disposition::Next
        }
    }

    /// Runs a command that is not for a single key.
    #[inline(never)]
    fn dispatch_wide(
        &mut self,
        connection: &mut Connection,
        (plan, need): Planned<'_>,
        command: &'static Registered,
        args: &Args<'_>,
        end: u32,
    ) -> Disposition {
        let is_batched = plan.order() != Order::Alone;
        if !is_batched && self.cx.shard.is_none() {
            // Of the commands that a busy or loading server runs, those about clients need no shard.
            let waits = match command.spec.run {
                Run::Client(_) if self.cx.refuses_most() => false,
                _ => self.cx.refuses_most() || needs_home_shard(&self.cx, command, args),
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
                .map_or(&[][..], |it| &it.owners);
            self.add_to_batch(connection, (plan, owners), command, args);
            return Disposition::Next;
        }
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
        self.run_wide(connection, plan, command, args);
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
