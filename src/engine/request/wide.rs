//! Dispatches commands that are not for a single key.
//!
//! If it needs only the home shard, the command runs now. Otherwise it becomes a batch, or an exclusive task if it needs all shards.

use crate::net::Connection;
use slotwise_dispatch::client::ReplyMode;
use slotwise_dispatch::spec::Run;
use slotwise_dispatch::table::Registered;
use slotwise_foundation::resp::request::{Args, OwnedArgs};
use slotwise_search_commands::distributed::{forward_change, is_shared_change};
use slotwise_search_commands::is_guarded;

use crate::clients::blocked::register;
use crate::clients::monitor::feed_monitors;
use crate::core::Core;
use crate::request::neighbors::Neighbors;
use crate::request::plan::Plan;
use crate::request::window::{need_of, prefers_home};
use crate::transaction::pending::ShardsTask;
use crate::transaction::schedule::is_shown_when_run;

impl Core {
    /// Runs a command that is not for a single key. No other command of this connection is running.
    pub(super) fn run_wide(
        &mut self,
        connection: &mut Connection,
        planned: &Plan,
        neighbors: &Neighbors<'_>,
        command: &'static Registered,
        args: &Args<'_>,
    ) {
        if let Some(begin) = command.query_for(&connection.client, args) {
            return self.begin_query(connection, (command, begin), args);
        }
        let (cx, client) = (&self.cx, &connection.client);
        match command.spec.run {
            Run::Client(handler) => self.run_client_command(connection, command, handler, args),
            Run::Script { .. } => self.run_script_wide(connection, *planned, command, args),
            _ if command.filtered_for(client).is_some() => {
                let owners = need_of(cx, command, args, false).owners.to_vec();
                let task = ShardsTask::ForClient(command, OwnedArgs::copy_of(args));
                self.run_exclusive(connection, owners, task);
            }
            _ if is_shared_change(cx.slots.map(), client, command) => {
                self.begin_query(connection, (command, forward_change), args)
            }
            Run::Plan(plan, _)
                if command.is_global() && (cx.shards > 1 || is_guarded(client, command)) =>
            {
                let task = ShardsTask::Plan(command, plan, OwnedArgs::copy_of(args));
                self.run_exclusive(connection, cx.everyone(), task);
            }
            run if cx.shards == 1 || matches!(run, Run::Any(_)) && command.spec.keys.is_empty() => {
                self.run_here(connection, neighbors, command, args)
            }
            run => match (run, &need_of(cx, command, args, false).owners[..]) {
                (Run::Keys { plan, .. } | Run::Plan(plan, _), owners @ [_, _, ..])
                    if prefers_home(cx, client, command) =>
                {
                    let task = ShardsTask::Plan(command, plan, OwnedArgs::copy_of(args));
                    self.run_exclusive(connection, owners.to_vec(), task);
                }
                (_, owners) if owners.iter().all(|it| usize::from(*it) == cx.index) => {
                    self.run_here(connection, neighbors, command, args)
                }
                (_, owners) => self
                    .exchange
                    .add_sequential(&self.cx, connection, planned, owners, command, args),
            },
        }
    }

    /// Runs a command on the home shard and writes its reply.
    fn run_here(
        &mut self,
        connection: &mut Connection,
        neighbors: &Neighbors<'_>,
        command: &'static Registered,
        args: &Args<'_>,
    ) {
        let Some(mut shard) = self.cx.shard.take() else {
            return;
        };
        if is_shown_when_run(&self.cx, command) {
            feed_monitors(&mut self.cx, &connection.client, command, args);
        }
        let start = connection.output.buffer().len();
        let mut waiting = *args;
        waiting.caller.waits = connection.client.reply_mode == ReplyMode::On || args.caller.primary;
        waiting.caller.borrows = connection.client.reply_mode == ReplyMode::On
            && matches!(command.spec.run, Run::Keys { .. });
        let wait = self.run_held(
            std::slice::from_mut(&mut shard),
            command,
            &waiting,
            connection.output.buffer(),
        );
        if let Some(wait) = wait {
            let home = (self.cx.index, connection.place);
            let waiter = register(&mut [&mut *shard], home, command, args, wait);
            self.clients.block_on_keys(&mut self.cx, connection, waiter);
        } else if self.long.started.is_none()
            || !self.place_inline_job(connection, &mut shard, neighbors, command, args)
        {
            if !shard.shared_strings.is_empty() {
                connection
                    .output
                    .insert(&mut std::mem::take(&mut shard.shared_strings));
            }
            connection.end_reply(start);
        }
        self.restore_home(shard);
    }
}
