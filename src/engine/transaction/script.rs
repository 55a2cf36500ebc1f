//! Runs scripts: the commands that a script calls run like those of EXEC, over held shards.
//!
//! A script starts with the shards of the keys that it declares, which are borrowed or lent like those of any transaction. If it
//! needs others, its effects are undone and it starts again with all shards (`script_retry.rs`); a confined script never does. No other client sees half of its
//! effects, and the time stands still during the script.

use std::os::fd::RawFd;
use std::sync::Arc;

use crate::net::Connection;
use crate::transaction::postpone::{SLOW_SCRIPT_MS, set_slow_script};
use slotwise_commands::server::scripting;
use slotwise_commands::server::scripting::Rights;
use slotwise_dispatch::client::Client;
use slotwise_dispatch::script_lookup::{Found, Lookup};
use slotwise_dispatch::spec::{Run, Source};
use slotwise_dispatch::table::Registered;
use slotwise_dispatch::trace;
use slotwise_foundation::base::clock::{ticks, unix_us};
use slotwise_foundation::base::slot::key_slot;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_script::{Call, CoreScripts, Host, Kind, Length, STORED_BYTES_MIN, Scripts};
use slotwise_shard::observe::ScriptCause;

use crate::clients::monitor::{CommandLog, send_to_monitors};
use crate::cluster::slots::redirection_on_held;
use crate::context::{Context, Held, begin_unit_on};
use crate::core::Core;
use crate::persistence::log::end_unit_on;
use crate::replication::member::dismiss_script_writer;
use crate::request::plan::Plan;
use crate::request::window::need_of;
use host::{Leaving, ScriptHost, log_line};
use slotwise_dispatch::charge::charge;

mod host;

/// redis.REPL_AOF.
const REPL_AOF: u8 = 1;
/// redis.REPL_REPLICA.
const REPL_REPLICAS: u8 = 2;

/// What a core needs to run scripts.
pub(crate) struct Scripting {
    scripts: CoreScripts,
    /// While a script is running on this core: the socket of its client.
    running: Option<RawFd>,
    /// What monitors will see of the script that has just run: itself and the commands it called.
    lines: Vec<u8>,
    /// That script has taken a millisecond or more.
    was_slow: bool,
}

impl Scripting {
    pub fn new(scripts: Arc<Scripts>, shards: usize) -> Self {
        if shards > 1 {
            scripts.set_call_check(scripting::is_confined_call);
        }
        Scripting {
            scripts: CoreScripts::new(scripts),
            running: None,
            lines: Vec::new(),
            was_slow: false,
        }
    }

    /// The known scripts and functions, and their interpreters.
    pub fn scripts(&self) -> &CoreScripts {
        &self.scripts
    }

    /// Whether a script is running on this core.
    #[inline]
    pub fn runs(&self) -> bool {
        self.running.is_some()
    }

    /// Lets a test without an interpreter act as if a script had begun or ended.
    #[cfg(test)]
    pub fn set_running(&mut self, is_running: bool) {
        self.running = is_running.then_some(-1);
    }

    /// Whether a script has taken a millisecond or more since the last call.
    #[inline]
    pub fn was_slow(&mut self) -> bool {
        std::mem::take(&mut self.was_slow)
    }

    /// The socket of the client whose script is running.
    pub fn client_socket(&self) -> Option<RawFd> {
        self.running
    }

    /// Whether a script on any core is over its time limit.
    #[inline]
    pub fn is_busy(&self) -> bool {
        self.scripts.scripts.is_busy()
    }

    /// What monitors will see of the script that has just run.
    pub fn lines(&mut self) -> &mut Vec<u8> {
        &mut self.lines
    }
}

/// The bytes of the effects that these shards have recorded, and not passed on yet.
fn recorded_bytes(held: &Held) -> u64 {
    held.iter().map(|shard| shard.effects.len() as u64).sum()
}

impl Core {
    /// Handles a request for a script that is in no batch: refuses it, runs it on the home shard, or adds it to a new batch.
    pub(crate) fn run_script_wide(
        &mut self,
        connection: &mut Connection,
        plan: Plan,
        command: &'static Registered,
        args: &Args<'_>,
    ) {
        // Errors in the request itself are found without a shard.
        let is_eval =
            matches!(command.spec.run, Run::Script { source, .. } if source != Source::Function);
        let is_debugged = connection.client.wants_debugger && is_eval;
        let found = if is_debugged {
            connection.client.wants_debugger = false;
            Err(ErrorReply::NO_SCRIPT_DEBUGGER)
        } else {
            self.cx.scripting.scripts().script_of(command, args)
        };
        let found = match found {
            Ok(found) => found,
            Err(error) => {
                // A redirection comes first, and only the holder of the shard can decide on it.
                if let [owner] = self.cx.owners_of(command, args)[..]
                    && usize::from(owner) != self.cx.index
                    && self.cx.slots.map().is_some()
                    && !is_debugged
                {
                    return self.exchange.add_request(
                        &self.cx,
                        connection,
                        &plan,
                        owner.into(),
                        command,
                        args,
                    );
                }
                // The deletion of the function may be uncommitted, which only a shard knows.
                if !is_eval && self.cx.links.lossless.tracked_term().is_some() {
                    let Some(shard) = &self.cx.shard else {
                        return self.exchange.add_sequential(
                            &self.cx,
                            connection,
                            &plan,
                            &[self.cx.index as u16],
                            command,
                            args,
                        );
                    };
                    self.cx.depend_on_functions(shard, false);
                }
                return refuse_script(
                    &mut self.cx,
                    &mut self.command_log,
                    connection,
                    command,
                    args,
                    &error,
                );
            }
        };
        let known = found.known;
        if known.length == Length::Long {
            self.aof.flush_fragments(&mut self.cx);
        }
        let is_wide = known.is_wide || connection.client.primary;
        let mut owners = need_of(&self.cx, command, args, is_wide).owners;
        let is_local = owners.iter().all(|it| usize::from(*it) == self.cx.index);
        if let Some(shard) = self.cx.shard.take_if(|_| is_local) {
            let mut held = vec![shard];
            let (client, out) = (&connection.client, connection.output.buffer());
            let start = out.len();
            let stays = self.run_found_script(client, &mut held, command, args, Ok(found), out);
            self.restore_home(held.remove(0));
            if stays {
                show_script(&mut self.cx);
                connection.end_reply(start);
            }
            self.clients.write_postponed(&mut self.cx, connection);
            if stays {
                return;
            }
            owners = self.cx.everyone().into();
        }
        let plan = Plan::Inline(1, plan.scripts().with(&known));
        self.exchange
            .add_sequential(&self.cx, connection, &plan, &owners, command, args);
    }

    /// Runs a script over the held shards. False if it needs others: its effects are undone, and it has to start again with all
    /// shards.
    #[must_use]
    pub(crate) fn run_script(
        &mut self,
        client: &Client,
        held: &mut Held,
        command: &'static Registered,
        args: &Args<'_>,
        out: &mut Vec<u8>,
        may_restart: bool,
    ) -> bool {
        // A request that cannot restart was confined when it was planned. Its function may have been replaced since.
        let can_restart =
            may_restart && (!args.caller.deny_blocking || self.clients.outbox.is_buffering());
        let found = match self.cx.scripting.scripts().script_of(command, args) {
            Ok(it)
                if it.kind() == Kind::Functions
                    && !(can_restart || it.known.is_confined)
                    && held.len() < self.cx.shards =>
            {
                Err(ErrorReply::LIBRARY_REPLACED)
            }
            found => found,
        };
        self.run_found_script(client, held, command, args, found, out)
    }

    /// The same after the script was found.
    fn run_found_script(
        &mut self,
        client: &Client,
        held: &mut Held,
        command: &'static Registered,
        args: &Args<'_>,
        found: Result<Found, ErrorReply>,
        out: &mut Vec<u8>,
    ) -> bool {
        let begun = ticks();
        let start = out.len();
        let shown = self.cx.scripting.lines.len();
        note_script(&mut self.cx, client, command, args);
        if matches!(
            command.spec.run,
            Run::Script {
                source: Source::Function,
                ..
            }
        ) {
            let is_stateful = found.as_ref().is_ok_and(|it| it.known.is_stateful);
            for shard in held.iter() {
                self.cx.depend_on_functions(shard, is_stateful);
            }
        }
        let recorded_before = self.cx.write_meter.is_on().then(|| recorded_bytes(held));
        let outcome = found
            .and_then(|found| self.run_script_checked(client, held, command, args, &found, out));
        if let (Some(before), Ok(true)) = (recorded_before, &outcome)
            && let Some(budget) = self.cx.write_meter.scarce_budget()
        {
            budget.note_script(args.get(1), recorded_bytes(held).saturating_sub(before));
        }
        match outcome {
            Ok(true) => {}
            Ok(false) => {
                out.truncate(start);
                self.cx.scripting.lines.truncate(shown);
                return false;
            }
            Err(error) => {
                self.cx
                    .failed_for(&args.caller, command, &error, out, start);
            }
        }
        if self.cx.restrictions.read_only && out[start..].starts_with(b"-READONLY ") {
            dismiss_script_writer(&mut self.cx, client.id);
        }
        // The time of the called commands is counted for them and for the script.
        self.cx.clock.restart(begun);
        if held.iter().any(|shard| shard.is_charging()) {
            let shards = held.iter_mut().map(|shard| &mut **shard);
            let cost = (self.cx.command_ns(), out.len() - start);
            charge(shards, command, args, cost);
        }
        self.command_log
            .ran(&mut self.cx, command, args, out.len() - start);
        true
    }

    /// This thread's memory without the buffer for a script's reply, modulo 2^64. It is needed only while `maxmemory` applies.
    #[inline]
    fn balance_without_reply(&self, out: &Vec<u8>) -> Option<u64> {
        let balance = || self.cx.stored_balance().wrapping_sub(out.capacity() as u64);
        self.memory.is_limited().then(balance)
    }

    /// Remembers what a script has added to the memory, so that the planner can tell whether a batch fits (`request/removals.rs`).
    fn note_stored(&self, found: &Found, balance_before: u64, out: &Vec<u8>) {
        let balance = self.balance_without_reply(out).unwrap_or(balance_before);
        let bytes = (balance.wrapping_sub(balance_before) as i64).max(0) as u64;
        let stays_small =
            bytes <= STORED_BYTES_MIN && found.known.stored_bytes == Some(STORED_BYTES_MIN);
        if !stays_small {
            let scripts = &self.cx.scripting.scripts;
            scripts.with_reach(found.kind(), found.name(), |reach| reach.note_stored(bytes));
        }
    }

    fn run_script_checked(
        &mut self,
        client: &Client,
        held: &mut Held,
        command: &'static Registered,
        args: &Args<'_>,
        found: &Found,
        out: &mut Vec<u8>,
    ) -> Result<bool, ErrorReply> {
        let Run::Script { source, read_only } = command.spec.run else {
            unreachable!("{} runs no script", command.name)
        };
        let (name, kind, flags) = (found.name(), found.kind(), found.known.flags);
        if self.cx.slots.map().is_some() {
            Rights::check_cluster(flags)?;
            let commands = std::iter::once((command, *args));
            if let Some(error) = redirection_on_held(&self.cx, held, &args.caller, commands) {
                return Err(error);
            }
        }
        let restrictions = self.cx.restrictions;
        let rights = Rights::of(flags, read_only, restrictions, client.primary, || {
            self.memory.is_short() && self.is_out_of_memory(held, &args.caller)
        })?;
        let request = scripting::read(args)?;
        let call = Call {
            name,
            keys: &request.keys,
            args: &request.args,
        };
        let is_shared = found.known.is_stateful && self.cx.shards > 1;
        let mut interpreter = match is_shared {
            // The library was replaced after the request was planned.
            true if held.len() < self.cx.shards => return Ok(false),
            true => self.cx.scripting.scripts.take_stateful()?,
            false => self.cx.scripting.scripts.take(kind)?,
        };
        let reply_budget = held[0].reply_budget();
        let start = out.len();
        let time = self.cx.config.busy_reply_threshold_ms;
        let per_ms = self.cx.server.observatory.scale.ticks(1_000_000);
        let busy_at = match time {
            0 => u64::MAX,
            _ => ticks().saturating_add(time.saturating_mul(per_ms)),
        };
        let outer = self.cx.scripting.running.replace(client.fd);
        let is_unit = begin_unit_on(held);
        let may_retry = held.len() < self.cx.shards && !found.known.is_confined;
        // An EXEC that can be rolled back has begun the attempt already.
        let is_attempt = !self.clients.outbox.is_buffering();
        if is_attempt {
            self.clients.outbox.begin_attempt(held, may_retry);
        }
        let begun = ticks();
        let pushed_before = self.cx.allowance.pushed_bytes;
        let balance_before = self.balance_without_reply(out);
        let mut host = ScriptHost {
            slow_at: Some(begun + per_ms * SLOW_SCRIPT_MS),
            now: self.cx.clock.unix_ms(),
            time_us: None,
            turn_at: busy_at,
            is_busy: false,
            name,
            source,
            request: args,
            core: self,
            held,
            client,
            stand_in: None,
            db: args.caller.db,
            rights,
            slot: request.keys.first().map(|key| key_slot(key)),
            has_written: false,
            has_set_repl: false,
            may_retry,
            left: None,
            writes: 0,
            pushed_before,
            logged: Vec::new(),
        };
        let mut reply = Reply::new(out, args.caller.resp3).within(reply_budget);
        let errors = interpreter.run(&mut host, &call, &mut reply);
        let was_busy = host.is_busy;
        if host.slow_at.is_none() {
            set_slow_script(&mut host.core.cx, host.held, false);
        }
        if host.has_set_repl {
            host.set_repl(REPL_AOF | REPL_REPLICAS);
        }
        let (left, logged) = (host.left, std::mem::take(&mut host.logged));
        let length = Length::of(self.cx.ns_since(begun));
        if length != found.known.length {
            let scripts = &self.cx.scripting.scripts;
            scripts.with_reach(kind, name, |reach| reach.set_length(length));
        }
        if let Some(before) = balance_before {
            self.note_stored(found, before, out);
        }
        self.cx.scripting.running = outer;
        self.cx.scripting.was_slow = length == Length::Long;
        match left {
            _ if !is_attempt => {}
            Some(_) => self.clients.outbox.roll_back_attempt(held),
            None => self
                .clients
                .outbox
                .commit_attempt(&self.cx, held, may_retry),
        }
        if is_unit {
            end_unit_on(&self.cx, held);
        }
        // If the server ends before the script does, other requests stay refused: no client may see the script's changes.
        if was_busy && !self.cx.stopping {
            self.cx.scripting.scripts.scripts.end_busy(self.cx.index);
            self.cx.restrictions.busy = self.cx.scripting.is_busy();
            log::info!("The slow script {name} has ended");
        }
        if is_shared {
            self.cx.scripting.scripts.put_back_stateful(interpreter);
        } else {
            let counters = self.cx.counters();
            match kind {
                Kind::Eval => counters.lua_eval_bytes.set(interpreter.memory() as u64),
                Kind::Functions => counters.lua_function_bytes.set(interpreter.memory() as u64),
            }
            self.cx.scripting.scripts.put_back(kind, interpreter);
        }
        if let Some(why) = left {
            self.cx.counters().scripts_again.add(1);
            if why == Leaving::ForGood {
                let scripts = &self.cx.scripting.scripts;
                scripts.with_reach(kind, name, |reach| reach.leaves());
            }
            return Ok(false);
        }
        if held.len() > 1 {
            count_wide_run(&self.cx, found, command, args);
        }
        logged
            .iter()
            .for_each(|(level, line)| log_line(*level, line));
        errors.iter().for_each(|error| self.cx.count_error(error));
        // An error that the script has passed on from a command is counted already, and is a failure of the script too.
        if !errors.is_empty() || out.get(start) == Some(&b'-') {
            self.cx.counters_of(command).failed.add(1);
        }
        Ok(true)
    }
}

/// Counts the run of a script with several shards, if it has needed them.
fn count_wide_run(cx: &Context, found: &Found, command: &'static Registered, args: &Args<'_>) {
    let cause = if found.known.is_stateful {
        ScriptCause::LibraryState
    } else if found.known.is_wide {
        let scripts = &cx.scripting.scripts;
        scripts.with_reach(found.kind(), found.name(), |reach| reach.takes_all());
        ScriptCause::UndeclaredKeys
    } else if args.get(2) != b"1" && cx.owners_of(command, args).len() > 1 {
        ScriptCause::DeclaredKeys
    } else {
        return;
    };
    cx.counters().paths.count_script(found.name(), cause);
}

/// Replies with the error because of which a script does not run.
#[cold]
fn refuse_script(
    cx: &mut Context,
    command_log: &mut CommandLog,
    connection: &mut Connection,
    command: &'static Registered,
    args: &Args<'_>,
    error: &ErrorReply,
) {
    note_script(cx, &connection.client, command, args);
    show_script(cx);
    let out = connection.output.buffer();
    let start = out.len();
    cx.failed_for(&args.caller, command, error, out, start);
    command_log.ran(cx, command, args, 0);
    connection.end_reply(start);
}

/// Notes a request for a script for monitors, which see it before the commands that it calls, and also if it fails.
fn note_script(cx: &mut Context, client: &Client, command: &Registered, args: &Args<'_>) {
    if cx.has_monitors() {
        let source = trace::monitor_source(client);
        let line = trace::monitor_line(command, args, &source, unix_us());
        cx.scripting.lines.extend(line);
    }
}

/// Sends the script that has just run to monitors, as one block.
pub fn show_script(cx: &mut Context) {
    let lines = std::mem::take(&mut cx.scripting.lines);
    send_to_monitors(cx, lines);
}
