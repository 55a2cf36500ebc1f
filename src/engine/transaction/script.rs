//! Runs scripts: the commands that a script calls run like those of EXEC, over held shards.
//!
//! A script starts with the shards of the keys that it declares, which are borrowed or lent like those of any transaction. If it
//! needs others, its effects are undone and it starts again with all shards (`script_retry.rs`); a confined script never does. No other client sees half of its
//! effects, and the time stands still during the script.

use std::os::fd::RawFd;
use std::sync::Arc;

use crate::base::clock::{ticks, unix_us};
use crate::base::slot::key_slot;
use crate::command::client::Client;
use crate::command::scripting::{Found, Rights};
use crate::command::spec::{Run, Source};
use crate::command::table::Registered;
use crate::command::{scripting, trace};
use crate::net::Connection;
use crate::resp::request::{Args, OwnedArgs};
use crate::resp::{ErrorReply, Reply};
use crate::script::{Call, CoreScripts, Host, Kind, Length, Scripts};
use crate::shard::Shard;
use crate::transaction::Owners;

use crate::command::charge::charge;
use crate::engine::clients::monitor::{CommandLog, send_to_monitors};
use crate::engine::cluster::slots::redirection_on_held;
use crate::engine::context::{Context, Held, begin_unit_on};
use crate::engine::core::Core;
use crate::engine::persistence::log::end_unit_on;
use crate::engine::transaction::pending::ShardsTask;
use host::{Leaving, ScriptHost, log_line};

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

    /// The socket of the client whose script is running.
    pub fn client_socket(&self) -> Option<RawFd> {
        self.running
    }

    /// Whether a script on any core is over its time limit.
    pub fn is_busy(&self) -> bool {
        self.scripts.scripts.is_busy()
    }

    /// What monitors will see of the script that has just run.
    pub fn lines(&mut self) -> &mut Vec<u8> {
        &mut self.lines
    }
}

impl Core {
    /// Handles a request for a script: refuses it, or runs it as soon as all shards are held.
    pub(crate) fn run_script_wide(
        &mut self,
        connection: &mut Connection,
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
                    return self.add_request(connection, owner.into(), command, args);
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
        if found.known.is_wide && self.cx.shards > 1 {
            let scripts = &self.cx.scripting.scripts;
            scripts.with_reach(found.kind(), found.name(), |reach| reach.takes_all());
        }
        let is_wide = found.known.is_wide || connection.client.primary;
        let participants = first_shards(&self.cx, command, args, is_wide);
        if let [owner] = participants[..]
            && self.forwards_script(owner, found.known.length)
        {
            return self.add_request(connection, owner.into(), command, args);
        }
        let Some(shard) = self.take_for_script(connection, &participants) else {
            let task = ShardsTask::Script(command, OwnedArgs::copy_of(args));
            self.run_exclusive(connection, participants.to_vec(), task);
            return;
        };
        let mut held = vec![shard];
        let (client, out) = (&connection.client, connection.output.buffer());
        let start = out.len();
        let stays = self.run_found_script(client, &mut held, command, args, Ok(found), out);
        if stays {
            show_script(&mut self.cx);
            connection.end_reply(start);
        }
        // Kept shards may share fences that are not written yet, so none is returned to its core by itself.
        match held.pop() {
            Some(shard) if shard.index == self.cx.index => self.restore_home(shard),
            Some(shard) => self.put_back_kept(shard),
            None => {}
        }
        if !stays {
            self.run_exclusive(
                connection,
                self.cx.everyone(),
                ShardsTask::Script(command, OwnedArgs::copy_of(args)),
            );
        }
    }

    /// Whether a script for one shard is forwarded to its core, because the shard is not held and is not worth borrowing.
    fn forwards_script(&self, owner: u16, length: Length) -> bool {
        let core = usize::from(owner);
        let is_idle = self.completions.is_empty() && self.clients.connections.ready() == 0;
        let may_borrow = self.cx.config.borrow
            && (length == Length::Short || length == Length::Medium && is_idle)
            && self.exchange.outstanding(core) == 0
            && self.cx.links.core(core).parking.is_filled();
        core != self.cx.index && !may_borrow && !self.transactions.are_kept(&self.cx, &[owner])
    }

    /// Takes the only shard that a script needs, if it is this core's or is kept for the present requests.
    fn take_for_script(
        &mut self,
        connection: &Connection,
        participants: &[u16],
    ) -> Option<Box<Shard>> {
        let [owner] = *participants else {
            return None;
        };
        if usize::from(owner) == self.cx.index {
            if !self.transactions.is_pinned() {
                self.release_kept_shards(); // the script may run long
            }
            return self.cx.shard.take();
        }
        if connection.client.primary || !self.transactions.are_kept(&self.cx, &[owner]) {
            return None;
        }
        let mut shard = self.transactions.take_kept(owner.into())?;
        self.cx.advance_clock(&mut shard);
        Some(shard)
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
    ) -> bool {
        let found = self.cx.scripting.scripts().script_of(command, args);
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
        let outcome = found
            .and_then(|found| self.run_script_checked(client, held, command, args, &found, out));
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
        let gates = self.cx.gates;
        let rights = Rights::of(flags, read_only, gates, client.primary, || {
            let own = held.iter().position(|shard| shard.index == self.cx.index);
            let (cx, clients, shard) =
                (&mut self.cx, &mut self.clients, &mut held[own.unwrap_or(0)]);
            self.memory.is_short() && !self.memory.make_room_on(cx, clients, shard)
        })?;
        let request = scripting::read(args)?;
        let call = Call {
            name,
            keys: &request.keys,
            args: &request.args,
        };
        let mut interpreter = self.cx.scripting.scripts.take(kind)?;
        let start = out.len();
        let time = self.cx.config.busy_reply_threshold_ms;
        let per_ms = self.cx.observatory.scale.ticks(1_000_000);
        let busy_at = match time {
            0 => u64::MAX,
            _ => ticks().saturating_add(time.saturating_mul(per_ms)),
        };
        let outer = self.cx.scripting.running.replace(client.fd);
        let is_unit = begin_unit_on(held);
        let may_retry = held.len() < self.cx.shards && !found.known.is_confined;
        self.clients.outbox.begin_attempt(held, may_retry);
        let mut host = ScriptHost {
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
            logged: Vec::new(),
        };
        let begun = ticks();
        let errors = interpreter.run(&mut host, &call, &mut Reply::new(out, args.caller.resp3));
        let was_busy = host.is_busy;
        if host.has_set_repl {
            host.set_repl(REPL_AOF | REPL_REPLICAS);
        }
        let (left, logged) = (host.left, std::mem::take(&mut host.logged));
        let length = Length::of(self.cx.ns_since(begun));
        if length != found.known.length {
            let scripts = &self.cx.scripting.scripts;
            scripts.with_reach(kind, name, |reach| reach.set_length(length));
        }
        self.cx.scripting.running = outer;
        match left {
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
            self.cx.gates.busy = self.cx.scripting.is_busy();
            log::info!("The slow script {name} has ended");
        }
        let counters = self.cx.counters();
        match kind {
            Kind::Eval => counters.lua_eval_bytes.set(interpreter.memory() as u64),
            Kind::Functions => counters.lua_function_bytes.set(interpreter.memory() as u64),
        }
        self.cx.scripting.scripts.put_back(kind, interpreter);
        if let Some(why) = left {
            self.cx.counters().scripts_again.add(1);
            if why == Leaving::ForGood {
                let scripts = &self.cx.scripting.scripts;
                scripts.with_reach(kind, name, |reach| reach.leaves());
            }
            return Ok(false);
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

/// The shards of a request's keys, or this core's if it has none, or all if it `is_wide`.
pub fn first_shards(
    cx: &Context,
    command: &'static Registered,
    args: &Args<'_>,
    is_wide: bool,
) -> Owners {
    if is_wide {
        return cx.everyone().into();
    }
    let mut owners = cx.owners_of(command, args);
    if owners.is_empty() {
        owners.push(cx.index as u16);
    }
    owners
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
