//! Dispatches commands that are not for a single key.
//!
//! If it needs only the home shard, the command runs now. Otherwise it becomes a batch, or an exclusive task if it needs all shards.

use crate::command::client::ReplyMode;
use crate::command::cursor_begins;
use crate::command::distributed::{forward_change, is_shared_change};
use crate::command::search::is_guarded;
use crate::command::spec::Run;
use crate::command::table::Registered;
use crate::net::Connection;
use crate::resp::request::{Args, OwnedArgs};

use crate::engine::clients::blocked::register;
use crate::engine::clients::monitor::feed_monitors;
use crate::engine::core::Core;
use crate::engine::request::dispatch::cursor_owner;
use crate::engine::request::plan::Plan;
use crate::engine::request::window::{need_of, prefers_home};
use crate::engine::transaction::pending::ShardsTask;
use crate::engine::transaction::schedule::is_shown_when_run;

impl Core {
    /// Runs a command that is not for a single key. No other command of this connection is running.
    pub(crate) fn run_wide(
        &mut self,
        connection: &mut Connection,
        planned: &Plan,
        command: &'static Registered,
        args: &Args<'_>,
    ) {
        let is_alone = self.cx.shards == 1;
        let plan = match command.spec.run {
            Run::Client(handler) => {
                return self.run_client_command(connection, command, handler, args);
            }
            Run::Query(begin) => return self.begin_query(connection, (command, begin), args),
            Run::Script { .. } => return self.run_script_wide(connection, *planned, command, args),
            Run::Cursor { begin, .. }
                if !is_alone && cursor_begins(args.opt(1).unwrap_or_default()) =>
            {
                begin
            }
            Run::Cursor { .. } => {
                return match cursor_owner(&self.cx, args) {
                    owner if owner == self.cx.index => {
                        self.run_here(connection, planned, command, args)
                    }
                    owner => self.add_request(connection, planned, owner, command, args),
                };
            }
            Run::Whole(_) if is_shared_change(self.cx.slots.map(), &connection.client, command) => {
                return self.begin_query(connection, (command, forward_change), args);
            }
            Run::Whole(plan) if !is_alone || is_guarded(&connection.client, command) => plan,
            _ if is_alone => return self.run_here(connection, planned, command, args),
            Run::Keys { plan, .. } | Run::Plan(plan)
                if prefers_home(&self.cx, &connection.client, command)
                    && self.cx.owners_of(command, args).len() > 1 =>
            {
                let task = ShardsTask::Plan(command, plan, OwnedArgs::copy_of(args));
                return self.run_exclusive(
                    connection,
                    self.cx.owners_with_links(command, args).to_vec(),
                    task,
                );
            }
            _ => {
                let owners = need_of(&self.cx, command, args, false).owners;
                return match owners.iter().all(|it| usize::from(*it) == self.cx.index) {
                    true => self.run_here(connection, planned, command, args),
                    false => self.add_sequential(connection, (planned, &owners), command, args),
                };
            }
        };
        let task = ShardsTask::Plan(command, plan, OwnedArgs::copy_of(args));
        self.run_exclusive(connection, self.cx.everyone(), task);
    }

    /// Runs a command on the home shard and writes its reply.
    fn run_here(
        &mut self,
        connection: &mut Connection,
        planned: &Plan,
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
        self.clients.outbox.published = None;
        self.clients.outbox.is_publishing = matches!(command.spec.run, Run::Publish(_));
        let wait = self.run_on(&mut shard, command, args, connection.output.buffer());
        self.clients.outbox.is_publishing = false;
        let published = self.clients.outbox.published.take();
        let client = &connection.client;
        let counts = planned.is_lone
            && client.reply_mode == ReplyMode::On
            && !(client.subscribed || client.primary);
        if let Some(publication) = published.filter(|_| counts) {
            connection.output.buffer().truncate(start);
            connection.publication = Some(publication);
        } else if let Some(wait) = wait {
            let home = (self.cx.index, connection.place);
            let waiter = register(&mut [&mut *shard], home, command, args, wait);
            self.clients.block_on_keys(&mut self.cx, connection, waiter);
        } else {
            connection.end_reply(start);
        }
        self.restore_home(shard);
    }
}
