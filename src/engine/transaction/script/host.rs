//! The server as seen by a running script: which commands it may call, and what happens between them.

use crate::transaction::postpone::set_slow_script;
use slotwise_commands::server::connection::ConnectionFacts;
use slotwise_commands::server::scripting::{CROSSED, Rights, called_command, cluster_refusal};
use slotwise_dispatch::client::{Client, Context as Invocation, Step};
use slotwise_dispatch::keys::{key_places, routed_places};
use slotwise_dispatch::spec::{Flags, Run, Source};
use slotwise_dispatch::table::Registered;
use slotwise_dispatch::{permit, trace};
use slotwise_foundation::base::budget::Budget;
use slotwise_foundation::base::clock::{ticks, unix_us};
use slotwise_foundation::base::slot::{Slot, key_slot};
use slotwise_foundation::config::CompatVersion;
use slotwise_foundation::resp::request::{Args, Caller, OwnedArgs};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_script::{Host, Pulse, Running};
use slotwise_shard::{Shard, acl};
use slotwise_store::effect::Audience;

use super::{REPL_AOF, REPL_REPLICAS};
use crate::clients::permissions::note_refusal;
use crate::cluster::slots::redirection_on_held;
use crate::context::Held;
use crate::core::Core;
use crate::transaction::script_retry::{links_to_others, needs_others};

/// A script over its time limit runs for this long between two turns of its core.
const TURN_NS: u64 = 250_000;

/// The client name that MONITOR shows for the commands of scripts.
const SHOWN_AS: &str = "lua";

/// Why a script has to start again with all shards.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Leaving {
    /// It needs another shard, or changes more than the undo log may hold. That will be so next time too.
    ForGood,
    /// The undo log would have to copy a big value, because a snapshot scans it now.
    ForOnce,
}

/// The server as seen by the running script.
pub(super) struct ScriptHost<'a> {
    pub(super) core: &'a mut Core,
    pub(super) held: &'a mut Held,
    pub(super) client: &'a Client,
    /// The client for commands that concern a client, created when one is called.
    pub(super) stand_in: Option<Box<Client>>,
    /// The database that the script has selected.
    pub(super) db: u32,
    /// Unix milliseconds of the whole script.
    pub(super) now: i64,
    /// The time that TIME returns to the script, once it was called. It stands still until the script is over its time limit,
    /// and moves on then, since a script may wait for it.
    pub(super) time_us: Option<i64>,
    pub(super) rights: Rights,
    /// In cluster mode: the slot of the keys used so far.
    pub(super) slot: Option<Slot>,
    pub(super) has_written: bool,
    /// redis.set_repl has been called.
    pub(super) has_set_repl: bool,
    /// Whether other shards exist than the held ones, so that its effects may have to be undone.
    pub(super) may_retry: bool,
    /// Set when it has to start again with all shards.
    pub(super) left: Option<Leaving>,
    /// Number of write commands so far.
    pub(super) writes: u32,
    /// The core's count of message bytes when the script began. Its messages stay in memory until it ends.
    pub(super) pushed_before: usize,
    /// Lines for the server's log, which are written when the script has ended.
    pub(super) logged: Vec<(u8, String)>,
    /// Clock ticks at which the script exceeds its time limit, and from then on, at which the core next answers its clients.
    pub(super) turn_at: u64,
    pub(super) is_busy: bool,
    /// Clock ticks from which it counts as slow; `None` once it does.
    pub(super) slow_at: Option<u64>,
    /// The script's name, and the request that began it.
    pub(super) name: &'a str,
    pub(super) source: Source,
    pub(super) request: &'a Args<'a>,
}

impl ScriptHost<'_> {
    /// The script is over its time limit: every core replies BUSY from now on.
    #[cold]
    fn begin_busy(&mut self) {
        let is_eval = self.source != Source::Function;
        self.core.cx.scripting.scripts.scripts.begin_busy(Running {
            core: self.core.cx.index,
            name: self.name.to_owned(),
            shards: self.held.iter().map(|shard| shard.index as u16).collect(),
            command: self.request.iter_from(0).map(<[u8]>::to_vec).collect(),
            since_ms: self.now,
            is_eval,
            has_written: self.has_written,
            killed: false,
        });
        log::warn!(
            "Slow script detected: still in execution after {} milliseconds. You can try killing it with {} KILL. \
             It is called {}.",
            self.core.cx.config.busy_reply_threshold_ms,
            if is_eval { "SCRIPT" } else { "FUNCTION" },
            self.name
        );
        let home = self.core.cx.index;
        for core in (0..self.core.cx.shards).filter(|&core| core != home) {
            self.core.cx.wake(core);
        }
    }

    /// Runs a turn of the core, in which no client sees anything of the script.
    fn run_turn(&mut self) {
        self.core.aof.flush_all(&mut self.core.cx, self.held);
        let outbox = &mut self.core.clients.outbox;
        let messages = outbox.buffer_script(None);
        let of_exec = outbox.suspend_exec(self.request.caller.deny_blocking);
        // Earlier requests get their replies now, so their messages have to leave first.
        self.core.post_pushes(self.held);
        self.core.busy_turn(self.held);
        for shard in self.held.iter_mut() {
            self.core.cx.adopt_term(shard); // that turn may have brought the slot map of a promotion
        }
        self.core.clients.outbox.buffer_script(messages);
        self.core.clients.outbox.resume_exec(of_exec);
    }

    /// The reason why the client's permissions do not allow a command in a script, if so. The only place that checks them.
    fn forbidden(&self, command: &'static Registered, args: &Args<'_>) -> Option<Vec<u8>> {
        if self.client.is_trusted() {
            return None;
        }
        let user = &self.client.user;
        let refusal = permit::check_with_config(&self.core.cx.config, user, command, args).err()?;
        let who = (self.client, &ConnectionFacts::default());
        note_refusal(
            &self.core.cx,
            who,
            acl::Context::Script,
            command,
            args,
            &refusal,
        );
        let reply = refusal.into_reply(user, command);
        let text = reply.as_bytes();
        Some(text.strip_prefix(b"NOPERM ").unwrap_or(text).to_vec())
    }

    /// The reason why a command may not run, if so.
    fn refusal(&self, command: &'static Registered, args: &Args<'_>) -> Option<Vec<u8>> {
        let flags = command.spec.flags;
        if flags.has(Flags::NOSCRIPT)
            && !self
                .core
                .cx
                .scripting
                .scripts
                .scripts
                .is_everything_allowed()
        {
            return Some(b"This Redis command is not allowed from script".to_vec());
        }
        if let Some(reason) = self.forbidden(command, args) {
            return Some([b"ACL failure in script: ", &reason[..]].concat());
        }
        let cx = &self.core.cx;
        if command.publishes()
            && !args.caller.primary
            && cx.endangers_process(cx.allowance.pushed_bytes - self.pushed_before)
        {
            return Some([b"-", ErrorReply::OVER_BUDGET.as_bytes()].concat());
        }
        self.rights
            .refusal(flags, self.core.cx.restrictions, self.has_written)
    }

    /// The reason why this cluster node may not run a command, if so.
    fn refusal_by_slot(
        &mut self,
        command: &'static Registered,
        args: &Args<'_>,
    ) -> Option<Vec<u8>> {
        let commands = std::iter::once((command, *args));
        if let Some(error) = redirection_on_held(&self.core.cx, self.held, &args.caller, commands) {
            return Some(cluster_refusal(&error, command).into());
        }
        let places = routed_places(command.spec, args)?;
        let slot = key_slot(args.get(places.first()?.0 as usize));
        if !self.rights.may_cross_slots() && *self.slot.get_or_insert(slot) != slot {
            return Some(CROSSED.as_bytes().to_vec());
        }
        None
    }

    /// Whether the script has to start again with all shards before it runs this command.
    fn leaves(
        &mut self,
        command: &'static Registered,
        args: &Args<'_>,
        is_elsewhere: bool,
    ) -> bool {
        /// The size of the undo log is checked after this many write commands.
        const WRITES: u32 = 32;
        if is_elsewhere || links_to_others(&self.core.cx, self.held, command, args) {
            self.left = Some(Leaving::ForGood);
        } else if command.spec.flags.any(Flags::CHANGES) {
            self.writes += 1;
            let is_full = self.writes.is_multiple_of(WRITES)
                && self.held.iter().any(|shard| shard.is_undo_log_full());
            let db = self.db as usize;
            let has_key = |test: &dyn Fn(&Shard, &[u8]) -> bool| {
                let places = key_places(command.spec, args).unwrap_or_default();
                let mut keys = places.iter().map(|(place, _)| args.get(*place as usize));
                keys.any(|key| {
                    let owner = self.core.cx.owner_of(key);
                    let mut held = self.held.iter();
                    held.any(|shard| shard.index == owner && test(shard, key))
                })
            };
            let may_move = self.held.len() > 1 && command.spec.flags.has(Flags::MOVES_VALUE);
            let is_costly = (may_move || command.spec.flags.has(Flags::COSTLY_UNDO))
                && has_key(&|shard, key| shard.is_costly_to_undo(db, key, may_move));
            if is_full || is_costly {
                self.left = Some(Leaving::ForGood);
            } else if self
                .held
                .iter()
                .any(|shard| shard.snapshot_scan().is_some())
                && has_key(&|shard, key| shard.undo_needs_copy(db, key))
            {
                self.left = Some(Leaving::ForOnce);
            }
        }
        self.left.is_some()
    }

    /// Runs a command that concerns the client rather than keys.
    fn call_client(
        &mut self,
        command: &'static Registered,
        handler: slotwise_dispatch::client::ClientFn,
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) {
        let start = out.len();
        for shard in self.held.iter() {
            self.core.cx.publish_shard(shard);
        }
        let (now, caller) = (self.now, args.caller);
        let client = self.client;
        let cx = &self.core.cx;
        let stand_in = self
            .stand_in
            .get_or_insert_with(|| client.stand_in(cx.clock.steady_ms(), &cx.users));
        (stand_in.db, stand_in.resp3) = (caller.db, caller.resp3);
        stand_in.script_us = Some(*self.time_us.get_or_insert_with(unix_us));
        let core = self.core.cx.view(now);
        let mut context = Invocation {
            client: stand_in,
            core: &core,
        };
        let outcome = handler(&mut context, args, &mut Reply::new(out, caller.resp3));
        self.db = stand_in.db;
        let outcome = outcome.and_then(|step| {
            if self.may_retry && matches!(step, Step::Whole(_) | Step::Reload(_)) {
                self.left = Some(Leaving::ForGood);
                return Ok(());
            }
            self.core
                .take_step_in_script(self.held, command, args, step, out)
        });
        if let Err(error) = outcome {
            self.core.cx.failed(command, &error, out, start);
        }
        self.core
            .command_log
            .ran(&mut self.core.cx, command, args, 0);
    }
}

impl Host for ScriptHost<'_> {
    fn call(&mut self, args: &OwnedArgs, resp3: bool, out: &mut Vec<u8>) -> Result<(), Vec<u8>> {
        let mut args = args.args(Caller {
            db: self.db,
            deny_blocking: true,
            from_script: true,
            resp3,
            borrows: false,
            waits: false,
            ..self.request.caller
        });
        let found = called_command(self.core.cx.table, &args);
        if let Ok(command) = found
            && command.has_one_key()
        {
            let key = args.key(command.first_key.into());
            args = args.with_key(command.first_key.into(), key.hash, key.slot);
        }
        let is_elsewhere = self.held.len() < self.core.cx.shards
            && found.is_ok_and(|command| needs_others(&self.core.cx, self.held, command, &args));
        let refusal = match found {
            // The analysis has excluded this, so it is only a safety net.
            Ok(_) if is_elsewhere && !self.may_retry => {
                Some(b"Script attempted to access an undeclared key".to_vec())
            }
            // Its slots are checked when the script runs again with all shards.
            Ok(command) if is_elsewhere => self.refusal(command, &args),
            Ok(command) if self.core.cx.slots.map().is_some() => {
                let refusal = self.refusal(command, &args);
                refusal.or_else(|| self.refusal_by_slot(command, &args))
            }
            Ok(command) => self.refusal(command, &args),
            Err(text) => Some(text.as_bytes().to_vec()),
        };
        if let Some(text) = refusal {
            let error = match text.strip_prefix(b"-") {
                Some(text) => ErrorReply::text(text),
                None => ErrorReply::text([b"ERR ", &text[..]].concat()),
            };
            self.core.cx.count_error(&error);
            if let Ok(command) = found {
                self.core.cx.counters_of(command).rejected.add(1);
            }
            return Err(text);
        }
        let command = found.expect("what was not found has been refused");
        if self.may_retry && self.leaves(command, &args, is_elsewhere) {
            return Err(Vec::new());
        }
        self.has_written |= command.spec.flags.has(Flags::WRITE);
        if self.core.cx.has_monitors() && trace::is_monitored(command) {
            let line = trace::monitor_line(command, &args, SHOWN_AS, unix_us());
            self.core.cx.scripting.lines.extend(line);
        }
        self.core.cx.clock.restart(ticks()); // what the script has computed since its last command is not this one's time
        match command.spec.run {
            Run::Client(handler) => self.call_client(command, handler, &args, out),
            _ => self
                .core
                .run_held_for(self.client, self.held, command, &args, out),
        }
        match self.left {
            Some(_) => Err(Vec::new()),
            None => Ok(()),
        }
    }

    fn is_over(&self) -> bool {
        self.left.is_some()
    }

    fn budget(&self) -> Budget {
        self.held[0].budget()
    }

    fn pulse(&mut self) -> Pulse {
        #[cfg(test)]
        slotwise_foundation::base::sim_scheduler::compute(1_000_000);
        let now = ticks();
        if self.slow_at.take_if(|at| now >= *at).is_some() {
            set_slow_script(&mut self.core.cx, self.held, true);
        }
        if now < self.turn_at {
            return Pulse::Continue;
        }
        if !self.is_busy {
            self.is_busy = true;
            self.begin_busy();
        }
        self.turn_at = now.wrapping_add(self.core.cx.server.observatory.scale.ticks(TURN_NS));
        self.run_turn();
        if self.core.cx.stopping {
            self.core
                .aof
                .abandon_transaction(&mut self.core.cx, self.held, self.client.fd);
            return Pulse::Kill;
        }
        self.time_us = self.time_us.map(|last| last.max(unix_us()));
        let scripts = &self.core.cx.scripting.scripts.scripts;
        if scripts.update_busy(self.core.cx.index, self.has_written) {
            Pulse::Kill
        } else {
            Pulse::Continue
        }
    }

    fn set_repl(&mut self, flags: u8) {
        self.has_set_repl = true;
        let audience = match (flags & REPL_AOF != 0, flags & REPL_REPLICAS != 0) {
            (true, true) => Audience::All,
            (true, false) => Audience::Logs,
            (false, true) => Audience::Replicas,
            (false, false) => Audience::Nobody,
        };
        for shard in self.held.iter_mut() {
            shard.effects.set_audience(audience);
        }
    }

    fn may_run(&mut self, args: &OwnedArgs) -> Option<bool> {
        let args = args.args(Caller {
            db: self.db,
            ..Caller::default()
        });
        let command = self.core.cx.table.find(args.get(0))?;
        let command = match (command.subcommands.is_empty(), args.opt(1)) {
            (false, Some(word)) => command.subcommand(word)?,
            _ => command,
        };
        let client = self.client;
        Some(client.is_trusted() || permit::denial(&client.user, command, &args).is_none())
    }

    fn has_wrong_arity(&self, args: &OwnedArgs) -> bool {
        let (cx, args) = (&self.core.cx, args.args(Caller::default()));
        cx.config
            .compat_version
            .is_at_least(CompatVersion::Redis8_8)
            && cx
                .table
                .resolve(&args)
                .is_some_and(|it| !it.spec.arity.accepts(args.len()))
    }

    fn log(&mut self, level: u8, line: &[u8]) {
        let line = String::from_utf8_lossy(line);
        match self.may_retry {
            true => self.logged.push((level, line.into_owned())),
            false => log_line(level, &line),
        }
    }
}

/// redis.log.
pub(super) fn log_line(level: u8, line: &str) {
    match level {
        0 => log::debug!("{line}"),
        1 | 2 => log::info!("{line}"),
        _ => log::warn!("{line}"),
    }
}
