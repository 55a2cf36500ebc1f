//! Runs the commands of a log on a shard that is not being served yet.
//!
//! There is no client, engine or reply: the table's handler is called as the engine would call it, on one shard that holds
//! either all keys, or the share of the shard whose log it is. Expired keys stay (`Shard::replaying`); nothing is evicted,
//! recorded or published. Commands between MULTI and EXEC run when EXEC has been read, so an incomplete unit has no effect.
//! A command that was logged with a loan also gets the shards of other logs (`rendezvous.rs`).

use std::collections::HashMap;
use std::sync::Arc;

use slotwise_dispatch::admit::foreign_key;
use slotwise_dispatch::keys::key_places;
use slotwise_dispatch::query::{Query, Reader};
use slotwise_dispatch::spec::{Behavior, Flags, Run};
use slotwise_dispatch::table::{Registered, commands};
use slotwise_foundation::base::slot::Slot;
use slotwise_foundation::codec::problem::ForeignKey;
use slotwise_foundation::config::{Config, PropagationErrors};
use slotwise_foundation::resp::request::{Args, Caller, Key, OwnedArgs};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::{Shard, Shards, key_bytes};
use slotwise_store::effect::Loan;
use slotwise_store::keyspace::Keyspace;

use super::functions::FunctionChange;
use super::pace::Runner;
use super::rendezvous::{Absence, Seat};
use super::script::Stage;

/// Errors of replayed commands that are logged one by one.
const ERRORS_LOGGED_MAX: u64 = 10;
/// Elements freed at a time after a command that has released something big.
const FREE_BUDGET: usize = 4096;
/// Elements that are sampled to estimate the size of a value.
const SIZE_SAMPLES: usize = 5;
/// A longer argument is not looked up as a key for that estimate.
const KEY_BYTES_MAX: usize = 128 << 10;

/// Why a command cannot be replayed.
#[derive(Debug, PartialEq, Eq)]
pub enum Fault {
    /// There is no such command.
    Unknown(String),
    /// The command is for a key of a type that only another server has.
    ForeignKey(Box<ForeignKey>),
    /// The arguments do not fit the command; the error text.
    Request(String),
    /// A script or function in a log of our own, which never contains any.
    Script(String),
    /// A key that belongs to another shard's log.
    Foreign(Vec<u8>, Slot),
    /// A database that this server does not have.
    Database(Vec<u8>),
    /// A loan between shards whose logs are not replayed together.
    Loan,
    /// The replay of another log has failed, and this one depends on it.
    Interrupted,
}

/// A thread's connection to those that replay the other logs of its generation.
#[derive(Clone, Copy)]
pub(super) struct Peers<'a> {
    pub runner: &'a Runner<'a>,
    pub seat: &'a Seat<'a>,
}

/// Runs commands; see the head of the file.
pub struct Executor {
    shard: Box<Shard>,
    /// An empty shard that stands in while `shard` is lent.
    spare: Option<Box<Shard>>,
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
            spare: None,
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

    /// Takes the next command of a log that is replayed alone.
    pub fn take(&mut self, args: &Args<'_>) -> Result<(), Fault> {
        self.take_among(args, None)
    }

    /// Takes the next command of the log. With `peers`, it may wait for them.
    pub(super) fn take_among(
        &mut self,
        args: &Args<'_>,
        peers: Option<Peers<'_>>,
    ) -> Result<(), Fault> {
        // MULTI and EXEC need no look-up in the table.
        match args.get(0).len() {
            5 if args.is(0, "multi") => {
                self.abandon();
                self.in_multi = true;
                return Ok(());
            }
            4 if self.in_multi && args.is(0, "exec") => return self.run_queue(peers),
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
        self.run(args, peers)
    }

    fn run_queue(&mut self, peers: Option<Peers<'_>>) -> Result<(), Fault> {
        let queue = std::mem::take(&mut self.queue);
        let count = std::mem::take(&mut self.queued);
        self.in_multi = false;
        let outcome = queue[..count].iter().try_for_each(|owned| {
            let args = owned.args(Caller::default());
            self.run(&args, peers)
        });
        self.queue = queue;
        outcome
    }

    fn run(&mut self, args: &Args<'_>, peers: Option<Peers<'_>>) -> Result<(), Fault> {
        let mut args = *args;
        args.caller = self.caller;
        let command = match self.find(&args) {
            Ok(command) => command,
            Err(fault) => return self.run_loan(&Loan::parse(&args).ok_or(fault)?, peers),
        };
        self.commands += 1;
        if command.manages_functions() {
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
        if let Some(peers) = peers {
            await_turn(peers.runner, &[&mut *self.shard], &args);
        }
        let mut out = std::mem::take(&mut self.out);
        out.clear();
        let outcome = self.execute(command, &args, &mut out);
        self.out = out;
        if let Err(error) = outcome? {
            self.failed(command, &error);
        }
        release_memory(&mut self.shard);
        Ok(())
    }

    /// Checks a loan's record without running it. Returns the command of a borrower.
    pub(super) fn check_loan(&self, loan: &Loan<'_>) -> Result<Option<&'static Registered>, Fault> {
        let (own, partners) = (self.shard.index, loan.partners());
        if partners.iter().any(|it| *it >= self.total || *it == own) {
            return Err(Fault::Loan);
        }
        let Loan::Borrow { command: args, .. } = loan else {
            return Ok(None);
        };
        let command = self.find(args)?;
        if !command.spec.flags.has(Flags::WRITE)
            || !matches!(command.spec.run, Run::Plan(..))
            || command.is_global()
        {
            return Err(Fault::Request(format!(
                "'{}' cannot borrow shards",
                command.name
            )));
        }
        self.check_keys(command, args, partners)
            .map(|()| Some(command))
    }

    /// Checks that each key belongs to this shard or to one of the `others`.
    fn check_keys(
        &self,
        command: &Registered,
        args: &Args<'_>,
        others: &[usize],
    ) -> Result<(), Fault> {
        for (place, _) in key_places(command.spec, args).unwrap_or_default() {
            let key = args.key(place as usize);
            let owner = key.shard(self.total);
            if owner != self.shard.index && !others.contains(&owner) {
                return Err(Fault::Foreign(key.bytes.to_vec(), key.slot));
            }
        }
        Ok(())
    }

    /// Lends the shard, or runs a command with borrowed ones. If a log has lost its record of the loan, the command fails.
    #[cold]
    fn run_loan(&mut self, loan: &Loan<'_>, peers: Option<Peers<'_>>) -> Result<(), Fault> {
        let (command, peers) = (self.check_loan(loan)?, peers.ok_or(Fault::Loan)?);
        let outcome = match (loan, command) {
            (Loan::Borrow { command: args, .. }, Some(command)) => {
                self.borrow(loan, command, args, peers)
            }
            _ => self.lend(loan, peers.seat),
        };
        match outcome {
            Err(Absence::Failed) => return Err(Fault::Interrupted),
            Err(Absence::Missing(shard)) => {
                let name = command.map_or("of another shard", |it| &it.name);
                self.count_failure(
                    name,
                    &format!("the log of shard {shard} lacks its part of the command"),
                );
            }
            Ok(()) => {}
        }
        Ok(())
    }

    fn lend(&mut self, loan: &Loan<'_>, seat: &Seat<'_>) -> Result<(), Absence> {
        let spare = self.spare.take().unwrap_or_else(|| {
            let keyspace = Keyspace::new(self.shard.index, self.total, 1);
            Box::new(Shard::with_keyspace(keyspace, self.config(), 0))
        });
        let shard = std::mem::replace(&mut self.shard, spare);
        let (shard, outcome) = seat.lend((loan.number(), loan.partners()[0]), shard);
        self.spare = Some(std::mem::replace(
            &mut self.shard,
            shard.ok_or(Absence::Failed)?,
        ));
        outcome
    }

    fn borrow(
        &mut self,
        loan: &Loan<'_>,
        command: &'static Registered,
        args: &Args<'_>,
        peers: Peers<'_>,
    ) -> Result<(), Absence> {
        let Run::Plan(plan, _) = command.spec.run else {
            unreachable!("the loan has been checked")
        };
        self.out.clear();
        let outcome = peers.seat.borrow(loan.number(), loan.partners(), |lent| {
            let mut held: Vec<&mut Shard> = lent.into_iter().map(|it| &mut *it).collect();
            let at = held.partition_point(|it| it.index < self.shard.index);
            held.insert(at, &mut self.shard);
            await_turn(peers.runner, &held, args);
            let mut shards = Shards::new(&mut held, self.total);
            let outcome = plan(&mut shards, args, &mut Reply::new(&mut self.out, false));
            shards.iter_mut().for_each(release_memory);
            outcome
        })?;
        self.commands += 1;
        if let Err(error) = outcome {
            self.failed(command, &error);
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
                    self.check_keys(command, args, &[])?;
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
            return Err(match foreign_key(args) {
                Some(key) => Fault::ForeignKey(key),
                None => Fault::Unknown(String::from_utf8_lossy(name).into_owned()),
            });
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
        if command.is(Behavior::Select) {
            let number = slotwise_foundation::base::number::parse_i64(args.get(1));
            let databases = self.shard.keyspace.databases();
            match number.and_then(|number| usize::try_from(number).ok()) {
                Some(db) if db < databases => self.caller.db = db as u32,
                _ => return Err(Fault::Database(args.get(1).to_vec())),
            }
        } else if let Run::Script { source, .. } = command.spec.run {
            if let Err(error) = self.run_script(command, args, source)? {
                self.failed(command, &error);
            }
        } else if command.is(Behavior::LoadsScript)
            && let Err(error) = self.stage().add(args.get(2))
        {
            self.failed(command, &error);
        }
        Ok(())
    }

    fn failed(&mut self, command: &'static Registered, error: &ErrorReply) {
        self.count_failure(&command.name, &String::from_utf8_lossy(error.as_bytes()));
    }

    #[cold]
    fn count_failure(&mut self, name: &str, error: &str) {
        self.errors += 1;
        if self.errors <= ERRORS_LOGGED_MAX {
            log::warn!(
                "== CRITICAL == The append-only file has a command that fails: '{error}' after processing the command '{name}'"
            );
        }
        assert!(
            self.shard.config.propagation_error_behavior != PropagationErrors::Panic,
            "This server panicked sending an error to its AOF-loading-client after processing the command '{name}'"
        );
    }
}

/// Demotes and frees what a command has left, before the next one allocates.
#[inline]
fn release_memory(shard: &mut Shard) {
    shard.demote_while_loading();
    shard.snapshots.await_tier();
    while shard.has_garbage() {
        shard.free_some(FREE_BUDGET);
    }
}

/// Lets a command that builds a whole value at once wait for the earlier appends of all logs.
#[inline]
fn await_turn(runner: &Runner<'_>, held: &[&mut Shard], args: &Args<'_>) {
    let name = args.get(0);
    let ends_with =
        |end: &[u8]| name[name.len().saturating_sub(end.len())..].eq_ignore_ascii_case(end);
    if ends_with(b"store") || ends_with(b"copy") || ends_with(b"sort") || ends_with(b"bitop") {
        let bytes = args
            .iter_from(1)
            .map(|it| source_bytes(held, args.db(), it));
        runner.await_turn(bytes.sum::<usize>() as u64);
    }
}

/// Estimates the size of an argument, and of the value that it names.
fn source_bytes(held: &[&mut Shard], db: usize, argument: &[u8]) -> usize {
    let key = (argument.len() <= KEY_BYTES_MAX).then(|| Key::new(argument));
    let entry = key.and_then(|key| {
        let owns = |it: &&&mut Shard| it.index == key.shard(it.keyspace.shards());
        held.iter().find(owns)?.keyspace.find(db, &key)
    });
    argument.len() + entry.map_or(0, |it| key_bytes(it, SIZE_SAMPLES))
}
