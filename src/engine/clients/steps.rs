//! What the handler of a client command leaves to its core: a [`Step`].
//!
//! Such a command stands by itself, within EXEC or within a script, and each has a function here that does every kind of step or
//! says why it is not possible there.

use std::time::{Duration, Instant};

use crate::net::Connection;
use slotwise_dispatch::client::{ClientFn, Context as Invocation, Step};
use slotwise_dispatch::spec::Flags;
use slotwise_dispatch::table::Registered;
use slotwise_foundation::resp::request::{Args, OwnedArgs};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::mesh::control_message::{ControlAsk, ControlMessage};
use slotwise_shard::mesh::message::{Ask, CoreMessage};

use crate::clients::Clients;
use crate::clients::monitor::{CommandLog, feed_monitors, monitor_ended};
use crate::clients::permissions::note_refused_password;
use crate::cluster::exec::describe_transaction;
use crate::context::{Context, Held, shard_refs};
use crate::core::Core;
use crate::persistence::reload::reload_held;
use crate::questions::Asked;
use crate::transaction::multi::{Exec, forget_watches};
use crate::transaction::pending::ShardsTask;

impl Core {
    /// Takes the step of a command that stands by itself.
    pub(crate) fn take_step(
        &mut self,
        connection: &mut Connection,
        command: &'static Registered,
        args: &Args<'_>,
        step: Step,
        start: usize,
    ) {
        match step {
            Step::Done => {
                self.clients.subscribers.end_reply(connection, start);
                self.clients
                    .subscribers
                    .await_confirmation(&self.cx, connection);
            }
            Step::Close => {
                connection.end_reply(start);
                connection.state.close_after_replies();
            }
            Step::Ask { ask, then } => {
                self.questions.ask(
                    &mut self.cx,
                    &mut self.clients,
                    &mut self.aof,
                    connection,
                    (ask, vec![Asked::new(command, args, then)]),
                    None,
                );
            }
            Step::Watch => {
                let (owners, args) = (self.cx.owners_of(command, args), OwnedArgs::copy_of(args));
                self.run_exclusive(
                    connection,
                    owners.to_vec(),
                    ShardsTask::Watch(command, args),
                );
            }
            Step::Unwatch => {
                forget_watches(&mut self.cx, connection);
                connection.end_reply(start);
            }
            Step::Fail(error) => {
                forget_watches(&mut self.cx, connection);
                self.clients.write_error(&self.cx, connection, &error);
                self.cx.counters_of(command).failed.add(1);
            }
            Step::Reset => {
                forget_watches(&mut self.cx, connection);
                monitor_ended(&self.cx, connection.client.id);
                self.clients.subscribers.forget(&self.cx, connection);
                connection.end_reply(start);
                self.clients
                    .subscribers
                    .await_confirmation(&self.cx, connection);
            }
            Step::Whole(plan) => {
                let task = ShardsTask::Plan(command, plan, OwnedArgs::copy_of(args));
                self.run_exclusive(connection, self.cx.everyone(), task);
            }
            Step::Reload(what) => {
                let step = ShardsTask::Reload(what, command, OwnedArgs::copy_of(args));
                self.run_exclusive(connection, self.cx.everyone(), step);
            }
            Step::Exec => self.exec(connection, None, command, args),
            Step::Await(wanted) => self.begin_awaiting(connection, command, wanted),
            Step::HandOver(request) => {
                self.clients
                    .begin_handover(&mut self.cx, connection, request)
            }
            Step::Subscription { topic, begins } => {
                let subscribers = &mut self.clients.subscribers;
                let out =
                    subscribers.change(&self.cx, connection, (topic, begins), args.iter_from(1));
                // Confirmations are messages: CLIENT REPLY does not suppress them.
                connection.end_reply(start);
                subscribers.confirm(connection, out);
            }
            Step::Migrate(what) => self.migrate(connection, command, args, *what, None),
            Step::Stall { time, only } => {
                stall(&self.cx, time, only);
                self.command_log.ran(&mut self.cx, command, args, 0);
                connection.end_reply(start);
            }
        }
    }

    /// Takes the step of a command within EXEC, whose reply begins at `start` of the replies. Returns nothing if the EXEC goes on
    /// when others have answered.
    pub(crate) fn take_step_in_exec(
        &mut self,
        connection: &mut Connection,
        mut exec: Box<Exec>,
        (command, args, start): (&'static Registered, &Args<'_>, usize),
        step: Step,
    ) -> Option<Box<Exec>> {
        match step {
            Step::Close => connection.state.close_after_replies(),
            Step::Ask { mut ask, then } => {
                if let Ask::Control(ControlAsk::Cluster(ask)) = &mut ask {
                    describe_transaction(&mut exec, command, args, ask);
                }
                let requests = vec![Asked::new(command, args, then)];
                self.aof.flush_all(&mut self.cx, &mut exec.held); // the EXEC's unit stays open
                self.clients.outbox.stamp(&self.cx, &exec.held);
                self.questions.ask(
                    &mut self.cx,
                    &mut self.clients,
                    &mut self.aof,
                    connection,
                    (ask, requests),
                    Some(exec),
                );
                return None;
            }
            Step::Migrate(what) => {
                self.migrate(connection, command, args, *what, Some(exec));
                return None;
            }

            Step::Subscription { topic, begins } => {
                self.clients.announce_now(&self.cx, &mut exec.held, |it| {
                    exec.out.extend(it.change(
                        &self.cx,
                        connection,
                        (topic, begins),
                        args.iter_from(1),
                    ))
                });
                connection.needs_confirmation = true;
            }
            Step::Whole(_) | Step::Reload(_) | Step::Stall { .. } => {
                let counts_itself = matches!(step, Step::Whole(_));
                if let Err(error) =
                    self.take_step_in_script(&mut exec.held, command, args, step, &mut exec.out)
                {
                    self.cx.failed(command, &error, &mut exec.out, start);
                }
                if !counts_itself {
                    self.command_log.ran(&mut self.cx, command, args, 0);
                }
            }
            // Watches have ended by now, and the other commands run at once instead of being queued.
            Step::Unwatch
            | Step::Done
            | Step::Watch
            | Step::Exec
            | Step::Fail(_)
            | Step::Await(_)
            | Step::HandOver(_)
            | Step::Reset => {}
        }
        Some(exec)
    }

    /// Takes the step of a command that a script has called; it holds these shards.
    pub(crate) fn take_step_in_script(
        &mut self,
        held: &mut Held,
        command: &'static Registered,
        args: &Args<'_>,
        step: Step,
        out: &mut Vec<u8>,
    ) -> Result<(), ErrorReply> {
        match step {
            Step::Whole(plan) => {
                self.execute_plan(&mut shard_refs(held), command, plan, args, out);
                Ok(())
            }
            Step::Reload(what) => {
                let outcome = reload_held(&mut self.cx, &mut self.aof, held, what);
                outcome.map(|()| Reply::new(out, args.caller.resp3).ok())
            }
            Step::Fail(error) => Err(error),
            // Commands that have to wait for other cores are not allowed in scripts, as their flags say.
            Step::Ask { .. } | Step::Migrate(_) => Err(ErrorReply::text(
                "ERR This Redis command is not allowed from script",
            )),
            Step::Stall { time, only } => {
                stall(&self.cx, time, only);
                Ok(())
            }
            Step::Done
            | Step::Close
            | Step::Watch
            | Step::Unwatch
            | Step::Reset
            | Step::Exec
            | Step::Await(_)
            | Step::HandOver(_)
            | Step::Subscription { .. } => Ok(()),
        }
    }

    /// Runs a command that concerns the client or the server rather than keys.
    pub(crate) fn run_client_command(
        &mut self,
        connection: &mut Connection,
        command: &'static Registered,
        handler: ClientFn,
        args: &Args<'_>,
    ) {
        if !command.spec.flags.has(Flags::BATCHABLE) {
            self.cx.publish(); // it may report counts
        }
        let mut out = std::mem::take(connection.output.buffer());
        let start = out.len();
        let step = self.clients.call_client(
            &mut self.cx,
            &mut self.command_log,
            connection,
            (command, args),
            &mut out,
            handler,
        );
        *connection.output.buffer() = out;
        // EXEC is shown after its commands.
        if !matches!(step, Step::Exec) && !command.spec.flags.has(Flags::BLOCKING) {
            feed_monitors(&mut self.cx, &connection.client, command, args);
        }
        self.take_step(connection, command, args, step, start);
    }
}

/// DEBUG SLEEP: stops serving for `time`, on all cores or only on core `only`.
#[cold]
pub fn stall(cx: &Context, time: Duration, only: Option<usize>) {
    let until = Instant::now() + time;
    if only.is_none() {
        cx.links.tell_control(ControlMessage::Stall { until });
    }
    let sleepers = (0..cx.shards).filter(|core| only.is_none_or(|only| only == *core));
    for core in sleepers.filter(|&core| core != cx.index) {
        let link = cx.links.core(core);
        link.mail(CoreMessage::Stall { until });
        // Not through this core's ring, which submits nothing while the core sleeps.
        link.wake_by_event();
    }
    if only.is_none_or(|only| only == cx.index) {
        std::thread::sleep(time);
    }
}

impl Clients {
    /// Calls a client command's handler.
    pub(crate) fn call_client(
        &mut self,
        cx: &mut Context,
        command_log: &mut CommandLog,
        connection: &mut Connection,
        (command, args): (&'static Registered, &Args<'_>),
        out: &mut Vec<u8>,
        handler: ClientFn,
    ) -> Step {
        if command_log.slow_runs() > 0 {
            command_log.write_slow_runs(cx, &mut self.connections, Some(connection)); // the command may be SLOWLOG or LATENCY
        }
        let start = out.len();
        let core = cx.view(cx.clock.unix_ms());
        let mut context = Invocation {
            client: &mut connection.client,
            core: &core,
        };
        let mut reply = Reply::new(out, args.caller.resp3);
        let outcome = handler(&mut context, args, &mut reply);
        let step = outcome.unwrap_or_else(|error| {
            cx.failed_for(&args.caller, command, &error, out, start);
            Step::Done
        });
        if connection.client.closing {
            connection.state.close_after_replies(); // CLIENT KILL of the client itself
        }
        self.subscribers.note_tracking(cx, connection);
        if let Some(user) = connection.client.denied.take() {
            note_refused_password(cx, connection, args, user);
        }
        match step {
            // Commands that have not ended are counted when they do.
            Step::Ask { .. }
            | Step::Whole(_)
            | Step::Reload(_)
            | Step::Exec
            | Step::Migrate(_)
            | Step::Stall { .. } => {}
            _ => command_log.ran(cx, command, args, out.len() - start),
        }
        step
    }
}
