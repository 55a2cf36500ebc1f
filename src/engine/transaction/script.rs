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
use crate::command::spec::{Run, Source};
use crate::command::table::Registered;
use crate::command::{admit, scripting, trace};
use crate::net::Connection;
use crate::resp::request::{Args, OwnedArgs};
use crate::resp::{ErrorReply, Reply};
use crate::script::{self, Call, CoreScripts, Host, Kind, Known, Scripts, Sha, Shebang};
use crate::shard::Shard;
use crate::transaction::Owners;

use crate::engine::clients::monitor::{CommandLog, send_to_monitors};
use crate::engine::cluster::slot_costs::charge;
use crate::engine::cluster::slots::redirection_on_held;
use crate::engine::context::{Context, Held};
use crate::engine::core::Core;
use crate::engine::persistence::log::{begin_unit_on, end_unit_on};
use crate::engine::transaction::pending::ShardsTask;
use host::{Leaving, ScriptHost, log_line};

mod host;

/// What a script may do, determined before it starts.
#[derive(Clone, Copy)]
struct Rights {
    /// It must not write.
    read_only: bool,
    /// Memory was used up when it started, and it has not declared that it can run then.
    short_of_memory: bool,
}

/// redis.REPL_AOF.
const REPL_AOF: u8 = 1;
/// redis.REPL_REPLICA.
const REPL_REPLICAS: u8 = 2;

/// The name of a script.
enum Name {
    Script(Sha),
    Function(String),
}

impl Name {
    fn as_str(&self) -> &str {
        match self {
            Name::Script(sha) => sha.as_str(),
            Name::Function(name) => name,
        }
    }
}

/// A script that is about to run.
struct Found {
    name: Name,
    known: Known,
}

impl Found {
    fn kind(&self) -> Kind {
        match self.name {
            Name::Script(_) => Kind::Eval,
            Name::Function(_) => Kind::Functions,
        }
    }
}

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

    /// What is known of the script that a request names, without caching a new one: the request may yet be refused.
    pub fn known(&self, source: Source, text: &[u8]) -> Option<Known> {
        let scripts = &self.scripts;
        let sha = match source {
            Source::Function => return Some(scripts.function(text).ok()??.1),
            Source::Sha => Sha::parse(text)?,
            Source::Body => match scripts.find_recent(text) {
                Some((_, known)) => return Some(known),
                None => Sha::of(text),
            },
        };
        let script = scripts.find(&sha).ok()??;
        let known = script.known();
        if source == Source::Body {
            scripts.remember(sha, script);
        }
        Some(known)
    }

    /// The same, but a new script is cached.
    pub fn learn(&mut self, command: &'static Registered, args: &Args<'_>) -> Option<Known> {
        Some(self.script_of(command, args).ok()?.known)
    }

    /// Whether a script on any core is over its time limit.
    pub fn is_busy(&self) -> bool {
        self.scripts.scripts.is_busy()
    }

    /// What monitors will see of the script that has just run.
    pub fn lines(&mut self) -> &mut Vec<u8> {
        &mut self.lines
    }

    /// Whether a request runs a script that has declared that it does not write.
    pub fn is_reading_script(&self, command: &Registered, args: &Args<'_>) -> bool {
        self.script_flags(command, args).is_some_and(|flags| {
            !flags.has(script::Flags::COMPATIBLE) && flags.has(script::Flags::NO_WRITES)
        })
    }

    /// Whether a request runs a script that has declared its flags and may write. A script without a declaration is judged by
    /// the commands that it calls.
    pub fn is_writing_script(&self, command: &Registered, args: &Args<'_>) -> bool {
        self.script_flags(command, args).is_some_and(|flags| {
            !flags.has(script::Flags::COMPATIBLE) && !flags.has(script::Flags::NO_WRITES)
        })
    }

    /// The flags that the script of a request has declared.
    fn script_flags(&self, command: &Registered, args: &Args<'_>) -> Option<script::Flags> {
        let Run::Script { source, .. } = command.spec.run else {
            return None;
        };
        let text = args.opt(1)?;
        match source {
            Source::Body => Shebang::of_script(text).ok().map(|found| found.flags),
            Source::Sha => Sha::parse(text)
                .and_then(|sha| self.scripts.find(&sha).ok().flatten())
                .map(|script| script.flags),
            Source::Function => {
                let found = self.scripts.function(text).ok().flatten();
                found.map(|(_, known)| known.flags)
            }
        }
    }

    /// The script or function that a request names, compiled on this core and cached.
    fn script_of(
        &mut self,
        command: &'static Registered,
        args: &Args<'_>,
    ) -> Result<Found, ErrorReply> {
        let Run::Script { source, .. } = command.spec.run else {
            unreachable!("{} runs no script", command.name)
        };
        let text = args.get(1);
        if source == Source::Function {
            let found = self.scripts.function(text)?;
            let (name, known) = found.ok_or(ErrorReply::FUNCTION_NOT_FOUND)?;
            scripting::split(args).map_err(|error| {
                if error == ErrorReply::NOT_INTEGER {
                    ErrorReply::BAD_NUMBER_OF_KEYS
                } else {
                    error
                }
            })?;
            let name = Name::Function(name);
            return Ok(Found { name, known });
        }
        if source == Source::Sha && text.len() != 40 {
            return Err(ErrorReply::NO_SCRIPT);
        }
        scripting::split(args)?;
        let sha = match source {
            Source::Sha => Sha::parse(text).ok_or(ErrorReply::NO_SCRIPT)?,
            _ => match self.scripts.find_recent(text) {
                Some((sha, known)) => {
                    let name = Name::Script(sha);
                    return Ok(Found { name, known });
                }
                None => Sha::of(text),
            },
        };
        let name = Name::Script(sha);
        if let Some(script) = self.scripts.find(&sha)? {
            let known = script.known();
            if source == Source::Body {
                self.scripts.remember(sha, script);
            }
            return Ok(Found { name, known });
        }
        if source == Source::Sha {
            return Err(ErrorReply::NO_SCRIPT);
        }
        let known = self.scripts.learn(sha, text)?;
        Ok(Found { name, known })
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
            self.cx.scripting.script_of(command, args)
        };
        let found = match found {
            Ok(found) => found,
            Err(error) => {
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
            scripts.with_reach(found.kind(), found.name.as_str(), |reach| reach.takes_all());
        }
        let is_wide = found.known.is_wide || connection.client.primary;
        let participants = first_shards(&self.cx, command, args, is_wide);
        if let [owner] = participants[..]
            && self.forwards_script(owner, found.known.is_long)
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

    /// Whether a script for one shard is forwarded to its core, because the shard is not held and cannot be borrowed. A long
    /// script borrows none, since it would hold up the clients of this core.
    fn forwards_script(&self, owner: u16, is_long: bool) -> bool {
        let core = usize::from(owner);
        let may_borrow = self.cx.config.borrow
            && !is_long
            && self.exchange.outstanding(core) == 0
            && self.cx.links.core(core).berth.is_filled();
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
        shard.set_clock(self.cx.clock.moment());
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
        let found = self.cx.scripting.script_of(command, args);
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
            charge(&self.cx, shards, command, args, out.len() - start);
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
        let (name, kind, flags) = (found.name.as_str(), found.kind(), found.known.flags);
        let declared = !flags.has(script::Flags::COMPATIBLE);
        let no_writes = declared && flags.has(script::Flags::NO_WRITES);
        if self.cx.slots.map().is_some() {
            if declared && flags.has(script::Flags::NO_CLUSTER) {
                return Err(ErrorReply::SCRIPT_NO_CLUSTER);
            }
            let commands = std::iter::once((command, *args));
            if let Some(error) = redirection_on_held(&self.cx, held, &args.caller, commands) {
                return Err(error);
            }
        }
        if read_only && declared && !no_writes {
            return Err(ErrorReply::SCRIPT_MAY_WRITE);
        }
        let allow_oom = script::Flags::ALLOW_OOM.and(script::Flags::NO_WRITES);
        let own = held
            .iter()
            .position(|shard| shard.index == self.cx.index)
            .unwrap_or(0);
        let short = !(declared && flags.any(allow_oom))
            && self.memory.is_short()
            && !self
                .memory
                .make_room_on(&mut self.cx, &mut self.clients, &mut held[own]);
        if short && declared {
            return Err(ErrorReply::SCRIPT_OUT_OF_MEMORY);
        }
        let obeys = client.primary;
        if self.cx.gates.read_only && declared && !no_writes && !obeys {
            return Err(ErrorReply::READONLY);
        }
        if self.cx.gates.stale && !obeys && !(declared && flags.has(script::Flags::ALLOW_STALE)) {
            return Err(ErrorReply::MASTERDOWN);
        }
        if let Some(trouble) = self.cx.gates.trouble
            && !obeys
            && declared
            && !no_writes
        {
            return Err(admit::misconfigured(trouble));
        }
        if self.cx.gates.lacks_replicas && declared && !no_writes {
            return Err(ErrorReply::NO_REPLICAS);
        }
        let rights = Rights {
            read_only: read_only || no_writes,
            short_of_memory: short,
        };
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
            may_cross: !declared || flags.has(script::Flags::ALLOW_CROSS_SLOT),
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
        let is_long = ticks().saturating_sub(begun) > per_ms;
        if is_long != found.known.is_long {
            let scripts = &self.cx.scripting.scripts;
            scripts.with_reach(kind, name, |reach| reach.set_long(is_long));
        }
        self.cx.scripting.running = outer;
        match left {
            Some(_) => self.clients.outbox.roll_back_attempt(&self.cx, held),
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
