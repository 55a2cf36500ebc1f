//! What the handler of a client command leaves to its core: a [`Step`].
//!
//! Such a command stands by itself, within EXEC or within a script, and each has a function here that does every kind of step or
//! says why it is not possible there.

use std::time::{Duration, Instant};

use crate::command::client::{ClientFn, Context, CoreView, Step};
use crate::command::table::Registered;
use crate::mesh::control_message::ControlMessage;
use crate::mesh::message::CoreMessage;
use crate::net::Connection;
use crate::resp::request::{Args, OwnedArgs};
use crate::resp::{ErrorReply, Reply};
use crate::transaction::Work;

use crate::engine::core::{Core, Held};
use crate::engine::questions::Question;
use crate::engine::transaction::multi::Exec;
use crate::engine::transaction::pending::{Pending, ShardsTask};

impl Core {
    /// This core as the handlers of client commands see it; `now` is the time for them, in Unix milliseconds.
    pub(in crate::engine) fn view(&self, now: i64) -> CoreView<'_> {
        CoreView {
            index: self.index,
            shards: self.shards,
            now,
            steady_ms: self.clock.steady_ms(),
            config: &self.config,
            users: &self.users,
            observatory: &self.observatory,
            scripting: self.scripting.scripts(),
        }
    }

    /// Calls a client command's handler.
    pub(in crate::engine) fn call_client(
        &mut self,
        connection: &mut Connection,
        command: &'static Registered,
        args: &Args<'_>,
        out: &mut Vec<u8>,
        handler: ClientFn,
    ) -> Step {
        if self.monitoring.slow_runs() > 0 {
            self.write_slow_runs(Some(connection)); // the command may be SLOWLOG or LATENCY
        }
        let start = out.len();
        let core = self.view(self.clock.unix_ms());
        let mut context = Context {
            client: &mut connection.client,
            core: &core,
        };
        let mut reply = Reply::new(out, args.caller.resp3);
        let outcome = handler(&mut context, args, &mut reply);
        let step = outcome.unwrap_or_else(|error| {
            self.failed(command, &error, out, start);
            if connection.client.primary {
                self.feed_failed(&command.name, &error);
            }
            Step::Done
        });
        if connection.client.closing {
            connection.state.close_after_replies(); // CLIENT KILL of the client itself
        }
        self.note_tracking(connection);
        if let Some(user) = connection.client.denied.take() {
            self.note_refused_password(connection, args, user);
        }
        match step {
            // Commands that have not ended are counted when they do.
            Step::Ask { .. }
            | Step::Whole(_)
            | Step::Reload(_)
            | Step::Exec
            | Step::Migrate(_)
            | Step::Stall { .. } => {}
            _ => self.ran(command, args, out.len() - start),
        }
        step
    }

    /// Takes the step of a command that stands by itself.
    pub(in crate::engine) fn take_step(
        &mut self,
        connection: &mut Connection,
        command: &'static Registered,
        args: &Args<'_>,
        step: Step,
        start: usize,
    ) {
        match step {
            Step::Done => {
                self.after_reply(connection, start);
                self.await_confirmation(connection);
            }
            Step::Close => {
                self.after_reply(connection, start);
                connection.state.close_after_replies();
            }
            Step::Ask { ask, then } => {
                self.ask(connection, command, args, Question { ask, then }, None);
            }
            Step::Watch => self.watch(connection, args),
            Step::Unwatch => {
                self.forget_watches(connection);
                self.after_reply(connection, start);
            }
            Step::Fail(error) => {
                self.forget_watches(connection);
                self.write_error(connection, &error);
                self.counters_of(command).failed.add(1);
            }
            Step::Reset => {
                self.forget_watches(connection);
                self.monitor_ended(connection.client.id);
                self.forget_subscriptions(connection);
                self.note_tracking(connection);
                self.after_reply(connection, start);
                self.await_confirmation(connection);
            }
            Step::Whole(plan) => {
                if self.shards == 1 && self.shard.is_some() {
                    self.run_plan_here(connection, command, plan, args);
                } else {
                    let step = ShardsTask::Plan(command, plan, OwnedArgs::copy_of(args));
                    self.begin(connection, self.everyone(), Pending::Lent(step), Work::Lend);
                }
            }
            Step::Reload(what) => {
                let step = ShardsTask::Reload(what, command, OwnedArgs::copy_of(args));
                self.begin(connection, self.everyone(), Pending::Lent(step), Work::Lend);
            }
            Step::Exec => {
                let mut shown = Vec::new();
                self.monitor_lines(&mut shown, &connection.client, command, args);
                self.exec(connection, command, shown);
            }
            Step::Await(wanted) => self.begin_awaiting(connection, command, wanted),
            Step::HandOver(request) => self.begin_handover(connection, request),
            Step::Subscription { topic, begins } => {
                self.settle_messages(connection);
                let mut out = std::mem::take(connection.output.buffer());
                let change = (topic, begins);
                self.change_subscriptions(connection, change, args, &mut out, &mut Held::new());
                *connection.output.buffer() = out;
                // Confirmations are messages: CLIENT REPLY does not suppress them.
                let end = connection.output.buffer().len();
                self.after_reply(connection, end);
                self.confirm_later(connection);
            }
            Step::Migrate(what) => self.migrate(connection, command, args, *what, None),
            Step::Stall { time, only } => {
                self.stall(time, only);
                self.ran(command, args, 0);
                self.after_reply(connection, start);
            }
        }
    }

    /// Takes the step of a command within EXEC, whose reply begins at `start` of the replies. Returns nothing if the EXEC goes on
    /// when others have answered.
    pub(in crate::engine) fn take_step_in_exec(
        &mut self,
        connection: &mut Connection,
        mut exec: Box<Exec>,
        (command, args, start): (&'static Registered, &Args<'_>, usize),
        step: Step,
    ) -> Option<Box<Exec>> {
        match step {
            Step::Close => connection.state.close_after_replies(),
            Step::Ask { ask, then } => {
                let question = Question { ask, then };
                self.settle_all(&mut exec.held); // the EXEC's unit stays open
                self.ask(connection, command, args, question, Some(exec));
                return None;
            }
            Step::Migrate(what) => {
                self.migrate(connection, command, args, *what, Some(exec));
                return None;
            }
            Step::Stall { time, only } => {
                self.stall(time, only);
                self.ran(command, args, 0);
            }
            Step::Subscription { topic, begins } => {
                std::mem::swap(connection.output.buffer(), &mut exec.messages);
                self.settle_messages(connection);
                std::mem::swap(connection.output.buffer(), &mut exec.messages);
                let (mut out, mut held) = (
                    std::mem::take(&mut exec.out),
                    std::mem::take(&mut exec.held),
                );
                let change = (topic, begins);
                self.change_subscriptions(connection, change, args, &mut out, &mut held);
                (exec.out, exec.held) = (out, held);
            }
            Step::Whole(plan) => {
                let mut out = std::mem::take(&mut exec.out);
                self.plan_held(&mut exec.held, command, plan, args, &mut out);
                exec.out = out;
            }
            Step::Reload(what) => {
                let outcome = self.reload_held(&mut exec.held, what);
                self.ran(command, args, 0);
                let mut reply = Reply::new(&mut exec.out, args.caller.resp3);
                match outcome {
                    Ok(()) => reply.ok(),
                    Err(error) => self.failed(command, &error, &mut exec.out, start),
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
    pub(in crate::engine) fn take_step_in_script(
        &mut self,
        held: &mut Held,
        command: &'static Registered,
        args: &Args<'_>,
        step: Step,
        out: &mut Vec<u8>,
    ) -> Result<(), ErrorReply> {
        match step {
            Step::Whole(plan) => {
                self.plan_held(held, command, plan, args, out);
                Ok(())
            }
            Step::Reload(what) => {
                let outcome = self.reload_held(held, what);
                outcome.map(|()| Reply::new(out, args.caller.resp3).ok())
            }
            Step::Fail(error) => Err(error),
            // Commands that have to wait for other cores are not allowed in scripts, as their flags say.
            Step::Ask { .. } | Step::Migrate(_) => Err(ErrorReply::text(
                "ERR This Redis command is not allowed from script",
            )),
            Step::Stall { time, only } => {
                self.stall(time, only);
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

    /// DEBUG SLEEP: stops serving for `time`, on all cores or only on core `only`.
    #[cold]
    pub(in crate::engine) fn stall(&mut self, time: Duration, only: Option<usize>) {
        let until = Instant::now() + time;
        if only.is_none() {
            self.links.tell_control(ControlMessage::Stall { until });
        }
        let sleepers = (0..self.shards).filter(|core| only.is_none_or(|only| only == *core));
        for core in sleepers.filter(|&core| core != self.index) {
            let link = self.links.core(core);
            link.mail(CoreMessage::Stall { until });
            // Not through this core's ring, which submits nothing while the core sleeps.
            link.wake_by_event();
        }
        if only.is_none_or(|only| only == self.index) {
            std::thread::sleep(time);
        }
    }
}
