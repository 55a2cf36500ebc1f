//! Runs the commands of a log on a shard that is not being served yet.
//!
//! There is no client, engine or reply: the table's handler is called as the engine would call it, on one shard that holds
//! either all keys, or the share of the shard whose log it is. Expired keys stay (`Shard::replaying`); nothing is evicted,
//! recorded or published. Commands between MULTI and EXEC run when EXEC has been read, so an incomplete unit has no effect.

use std::collections::HashMap;
use std::sync::Arc;

use crate::base::slot::Slot;
use crate::command::keys::key_places;
use crate::command::query::{Query, Reader};
use crate::command::spec::{Flags, Run};
use crate::command::table::{Registered, commands};
use crate::config::{Config, PropagationErrors};
use crate::keyspace::Keyspace;
use crate::resp::request::{Args, Caller, OwnedArgs};
use crate::resp::{ErrorReply, Reply};
use crate::shard::{Shard, Shards};

use super::functions::FunctionChange;
use super::script::Stage;

/// Errors of replayed commands that are logged one by one.
const ERRORS_LOGGED_MAX: u64 = 10;
/// Elements freed at a time after a command that has released something big.
const FREE_BUDGET: usize = 4096;

/// Why a command cannot be replayed.
#[derive(Debug, PartialEq, Eq)]
pub enum Fault {
    /// There is no such command.
    Unknown(String),
    /// The arguments do not fit the command; the error text.
    Request(String),
    /// A script or function in a log of our own, which never contains any.
    Script(String),
    /// A key that belongs to another shard's log.
    Foreign(Vec<u8>, Slot),
    /// A database that this server does not have.
    Database(Vec<u8>),
}

/// Runs commands; see the head of the file.
pub struct Executor {
    shard: Box<Shard>,
    total: usize,
    caller: Caller,
    out: Vec<u8>,
    /// Commands between MULTI and EXEC; entries from index `queued` on are only kept for reuse.
    queue: Vec<OwnedArgs>,
    queued: usize,
    in_multi: bool,
    /// Changes of function libraries, in order.
    pub functions: Vec<FunctionChange>,
    /// Commands run.
    pub commands: u64,
    /// Commands that returned an error.
    pub errors: u64,
    /// Commands by their names in the table, if `rename-command` has changed some. The scripts of an old AOF can call any.
    original: HashMap<&'static str, &'static Registered>,
    /// The environment for scripts, created with the first one.
    stage: Option<Box<Stage>>,
}

impl Executor {
    /// An executor for the share `keyspace`, at `now` in Unix milliseconds.
    pub fn new(keyspace: Keyspace, config: &Arc<Config>, now: i64) -> Self {
        let total = keyspace.shards();
        let mut shard = Box::new(Shard::with_keyspace(keyspace, config.clone(), 0));
        shard.pushes.set_events(0);
        shard.set_now(now);
        shard.replaying = true;
        shard.builds_indexes = false;
        let renamed = !config.renamed_commands.is_empty();
        let original = commands().top().iter().filter(|_| renamed);
        Executor {
            shard,
            total,
            caller: Caller {
                deny_blocking: true,
                ..Caller::default()
            },
            out: Vec::new(),
            queue: Vec::new(),
            queued: 0,
            in_multi: false,
            functions: Vec::new(),
            commands: 0,
            errors: 0,
            original: original
                .map(|command| (command.spec.name, *command))
                .collect(),
            stage: None,
        }
    }

    /// The environment for scripts.
    pub(super) fn stage(&mut self) -> &mut Stage {
        let (config, now) = (&self.shard.config, self.shard.now);
        self.stage
            .get_or_insert_with(|| Box::new(Stage::new(config, now)))
    }

    pub(super) fn config(&self) -> Arc<Config> {
        self.shard.config.clone()
    }

    pub(super) fn now(&self) -> i64 {
        self.shard.now
    }

    pub(super) fn db(&self) -> usize {
        self.caller.db as usize
    }

    /// Whether this shard holds all keys.
    pub(super) fn holds_all(&self) -> bool {
        self.total == 1
    }

    /// The shard, to load keys from a base.
    pub fn shard(&mut self) -> &mut Shard {
        &mut self.shard
    }

    /// The result: the keys, and the changes of function libraries.
    pub fn into_keyspace(self) -> (Keyspace, Vec<FunctionChange>) {
        (self.shard.keyspace, self.functions)
    }

    /// Begins another file: commands are for database 0 until one is selected, and no unit is open.
    pub fn begin_file(&mut self) {
        self.caller.db = 0;
        self.abandon();
    }

    /// Whether a unit is open.
    pub fn is_midway(&self) -> bool {
        self.in_multi
    }

    /// Drops the open unit.
    pub fn abandon(&mut self) {
        self.in_multi = false;
        self.queued = 0;
    }

    /// Takes the next command of the log.
    pub fn take(&mut self, args: &Args<'_>) -> Result<(), Fault> {
        // MULTI and EXEC need no look-up in the table.
        match args.get(0).len() {
            5 if args.is(0, "multi") => {
                self.abandon();
                self.in_multi = true;
                return Ok(());
            }
            4 if self.in_multi && args.is(0, "exec") => return self.run_queue(),
            _ => {}
        }
        if self.in_multi {
            if self.queued == self.queue.len() {
                self.queue.push(OwnedArgs::default());
            }
            let place = &mut self.queue[self.queued];
            place.clear();
            args.iter_from(0).for_each(|part| place.push(part));
            self.queued += 1;
            return Ok(());
        }
        self.run(args)
    }

    fn run_queue(&mut self) -> Result<(), Fault> {
        let queue = std::mem::take(&mut self.queue);
        let count = std::mem::take(&mut self.queued);
        self.in_multi = false;
        let outcome = queue[..count].iter().try_for_each(|owned| {
            let args = owned.args(Caller::default());
            self.run(&args)
        });
        self.queue = queue;
        outcome
    }

    fn run(&mut self, args: &Args<'_>) -> Result<(), Fault> {
        let mut args = *args;
        args.caller = self.caller;
        let command = self.find(&args)?;
        self.commands += 1;
        if command.name.starts_with("function|") {
            // Libraries belong to the server, not to a shard.
            let change = OwnedArgs::copy_of(&args);
            self.functions.push(FunctionChange::Command(change));
            return Ok(());
        }
        // PFCOUNT is no write command, but it stores its result in the value.
        let keeps = command.spec.flags.has(Flags::MAY_REPLICATE) && command.first_key > 0;
        if !command.spec.flags.has(Flags::WRITE) && !keeps {
            return self.run_other(command, &args);
        }
        let mut out = std::mem::take(&mut self.out);
        out.clear();
        let outcome = self.execute(command, &args, &mut out);
        self.out = out;
        if let Err(error) = outcome? {
            self.failed(command, &error);
        }
        self.shard.demote_while_loading();
        self.shard.snapshots.await_tier();
        while self.shard.has_garbage() {
            self.shard.free_some(FREE_BUDGET);
        }
        Ok(())
    }

    /// Runs a command from a log, or from a script in it. An error reply is no fault.
    pub(super) fn execute(
        &mut self,
        command: &'static Registered,
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) -> Result<Result<(), ErrorReply>, Fault> {
        let mut reply = Reply::new(out, args.caller.resp3);
        let outcome = match command.spec.run {
            Run::Shard(handler) => {
                let place = usize::from(command.first_key).max(1);
                let key = args.key(place);
                if usize::from(key.slot) % self.total != self.shard.index {
                    return Err(Fault::Foreign(key.bytes.to_vec(), key.slot));
                }
                let args = args.with_key(place, key.hash, key.slot);
                handler(&mut self.shard, &args, &mut reply)
            }
            Run::Keys { plan, .. } | Run::Plan(plan, _) => {
                if self.total > 1 && !command.is_global() {
                    for (place, _) in key_places(command.spec, args).unwrap_or_default() {
                        let key = args.key(place as usize);
                        if usize::from(key.slot) % self.total != self.shard.index {
                            return Err(Fault::Foreign(key.bytes.to_vec(), key.slot));
                        }
                    }
                }
                let mut held = [&mut *self.shard];
                plan(&mut Shards::new(&mut held, self.total), args, &mut reply)
            }
            Run::Any(handler) => handler(&mut self.shard, args, &mut reply),
            Run::Every { part, .. } => part(&mut self.shard, args, &mut reply),
            Run::Script { source, .. } => return self.run_script(command, args, source),
            Run::Query(begin) if self.holds_all() => {
                Query::run_atomically(begin, &mut [&mut *self.shard], Reader::default(), args)
                    .into_reply()
                    .map(|it| reply.buffer().extend(it))
            }
            Run::Client(_) | Run::Query(_) => Ok(()),
        };
        Ok(outcome)
    }

    pub(super) fn find(&self, args: &Args<'_>) -> Result<&'static Registered, Fault> {
        let name = args.get(0);
        let found = commands().for_effects().find(name).or_else(|| {
            let name = String::from_utf8_lossy(name).to_ascii_uppercase();
            self.original.get(name.as_str()).copied()
        });
        let Some(command) = found else {
            return Err(Fault::Unknown(String::from_utf8_lossy(name).into_owned()));
        };
        let command = match args.opt(1) {
            Some(word) if !command.subcommands.is_empty() => {
                command.subcommand(word).ok_or_else(|| {
                    let word = String::from_utf8_lossy(word);
                    Fault::Unknown(format!("{}|{word}", command.name))
                })?
            }
            _ => command,
        };
        if !command.spec.arity.accepts(args.len()) {
            let error = ErrorReply::wrong_arity(&command.name);
            let text = String::from_utf8_lossy(error.as_bytes()).into_owned();
            return Err(Fault::Request(text));
        }
        Ok(command)
    }

    /// Runs a command that changes no data by itself: SELECT sets the database of the next ones, scripts are stored or run, and
    /// others (PUBLISH) have no lasting effect.
    #[cold]
    fn run_other(&mut self, command: &'static Registered, args: &Args<'_>) -> Result<(), Fault> {
        if command.name == "select" {
            let number = crate::base::number::parse_i64(args.get(1));
            let databases = self.shard.keyspace.databases();
            match number.and_then(|number| usize::try_from(number).ok()) {
                Some(db) if db < databases => self.caller.db = db as u32,
                _ => return Err(Fault::Database(args.get(1).to_vec())),
            }
        } else if let Run::Script { source, .. } = command.spec.run {
            if let Err(error) = self.run_script(command, args, source)? {
                self.failed(command, &error);
            }
        } else if command.name == "script|load"
            && let Err(error) = self.stage().add(args.get(2))
        {
            self.failed(command, &error);
        }
        Ok(())
    }

    #[cold]
    fn failed(&mut self, command: &'static Registered, error: &ErrorReply) {
        self.errors += 1;
        if self.errors <= ERRORS_LOGGED_MAX {
            log::warn!(
                "== CRITICAL == The append-only file has a command that fails: '{}' after processing the command '{}'",
                String::from_utf8_lossy(error.as_bytes()),
                command.name
            );
        }
        assert!(
            self.shard.config.propagation_error_behavior != PropagationErrors::Panic,
            "This server panicked sending an error to its AOF-loading-client after processing the command '{}'",
            command.name
        );
    }
}
