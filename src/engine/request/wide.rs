//! Dispatches commands that are not for a single key.
//!
//! If all keys are on the home shard, the command runs now. If all are on one other shard, it is forwarded. Otherwise it becomes a
//! transaction (`transaction/schedule.rs`).

use std::sync::atomic::Ordering::Relaxed;

use crate::command::cursor_begins;
use crate::command::spec::Run;
use crate::command::table::Registered;
use crate::net::{Awaited, Connection};
use crate::resp::request::{Args, OwnedArgs};

use crate::engine::clients::blocked::register;
use crate::engine::clients::monitor::feed_monitors;
use crate::engine::core::Core;
use crate::engine::request::input::cursor_owner;
use crate::engine::transaction::pending::ShardsTask;
use crate::engine::transaction::schedule::is_shown_when_run;

impl Core {
    /// Runs a command that is not for a single key. No other command of this connection is running.
    pub(crate) fn run_wide(
        &mut self,
        connection: &mut Connection,
        command: &'static Registered,
        args: &Args<'_>,
    ) {
        let is_alone = self.cx.shards == 1;
        let (plan, owners) = match command.spec.run {
            Run::Client(handler) => {
                return self.run_client_command(connection, command, handler, args);
            }
            Run::Script { .. } => return self.run_script_wide(connection, command, args),
            Run::Any(_) => return self.run_here(connection, command, args),
            Run::Every { .. } if is_alone => return self.run_here(connection, command, args),
            Run::Publish(_) => {
                self.clients.outbox.begin_publish(connection.place);
                self.run_here(connection, command, args);
                return self.clients.outbox.end_publish();
            }
            // A fragment could run between a push and the move that the push owes to a blocked client.
            Run::Every { .. } if self.cx.links.waiters.moving.load(Relaxed) > 0 => {
                let task = ShardsTask::Plan(command, None, OwnedArgs::copy_of(args));
                return self.run_exclusive(connection, self.cx.everyone(), task);
            }
            Run::Every { .. } => {
                feed_monitors(&mut self.cx, &connection.client, command, args);
                return self.add_to_batch(connection, command, args);
            }
            Run::Cursor { begin, .. }
                if !is_alone && cursor_begins(args.opt(1).unwrap_or_default()) =>
            {
                (begin, self.cx.everyone().into())
            }
            Run::Cursor { .. } => {
                return match cursor_owner(&self.cx, args) {
                    owner if owner == self.cx.index => self.run_here(connection, command, args),
                    owner => self.add_request(connection, owner, command, args),
                };
            }
            Run::Whole(plan) => (plan, self.cx.everyone().into()),
            Run::Reach { plan, everything } if everything(args) => {
                (plan, self.cx.everyone().into())
            }
            Run::Keys { plan, .. } | Run::Plan(plan) | Run::Reach { plan, .. } => {
                (plan, self.cx.owners_of(command, args))
            }
            Run::Shard(_) | Run::Container => {
                unreachable!("{} is dispatched elsewhere", command.name)
            }
        };
        match owners[..] {
            [] => self.run_here(connection, command, args),
            [one] if usize::from(one) == self.cx.index => self.run_here(connection, command, args),
            [one] if !self.transactions.are_kept(&self.cx, &[one]) => {
                self.add_request(connection, one.into(), command, args)
            }
            _ => {
                let task = ShardsTask::Plan(command, Some(plan), OwnedArgs::copy_of(args));
                self.run_exclusive(connection, owners.to_vec(), task);
            }
        }
    }

    /// Runs a command on the home shard and writes its reply.
    fn run_here(
        &mut self,
        connection: &mut Connection,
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
        if let Some(wait) = self.run_on(&mut shard, command, args, connection.output.buffer()) {
            let home = (self.cx.index, connection.place);
            let waiter = register(&mut [&mut *shard], home, command, args, wait);
            self.clients.block_on_keys(&mut self.cx, connection, waiter);
        } else if self.clients.outbox.is_counting() {
            connection.output.buffer().truncate(start);
            connection.state.wait_for(Awaited::Receivers);
        } else {
            connection.end_reply(start);
        }
        self.restore_home(shard);
    }
}
