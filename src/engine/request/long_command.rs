//! Runs the long part of a command on a worker thread, so that only requests for the same keys wait.
//!
//! The worker reads pinned values (`keyspace/pins.rs`). There is one rule: a write to one of the command's keys waits for it.
//!
//! - A read takes effect when it begins. Its fragment continues, and the home core inserts the reply.
//! - A write takes effect when it ends. Its fragment returns home, and runs the request again with the worker's result.
//! - A command that reads keys by pattern runs like a write, and repeats that for each of its steps.
//! - A removal takes effect before the worker performs it (`structures/deferred.rs`), so reads of its key wait as well.

use std::cell::Cell;
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use crate::base::accounting::{InFlight, count_at_end};
use crate::base::clock::ticks;
use crate::base::in_flight::Reserved;
use crate::base::pool::{Fallback, Pool};
use crate::base::sys;
use crate::command::spec::{Flags, Scope};
use crate::command::table::Registered;
use crate::command::transactions::is_exec;
use crate::command::worker::{Task, keys_of, live_entry, version_of};
use crate::keyspace::pins::Pin;
use crate::mesh::Fragment;
use crate::mesh::long_commands::{Guard, KeyLocks, LongCommand, Outcome, PATTERNS_LOCK, slot_lock};
use crate::mesh::message::CoreMessage;
use crate::mesh::section::Section;
use crate::mesh::sync::lock;
use crate::net::{Awaited, Batch, Connection};
use crate::observe::Observatory;
use crate::resp::request::{Args, Caller, OwnedArgs};
use crate::resp::{ErrorReply, Lent};
use crate::shard::offload::{Suspended, Workers};
use crate::shard::{Class, Freeing, Shards, offload, stored_bytes};
use crate::structures::entry::Text;

use crate::engine::context::{Context, Held, shard_for};
use crate::engine::core::Core;
use crate::engine::request::pipeline::Flow;
use crate::engine::request::suspend::Continuation;

/// The most long reads of a fragment at a time. The client's output limit is checked between such groups.
pub(super) const READS_MAX: usize = 16;
/// When a key is released, the writes that have waited get this much time before the next long read can lock it.
const WRITERS_FIRST_MS: i64 = 2;
/// The reads that have waited behind them then pass for this long, so that a pipeline does not wait again for each one.
const READERS_TURN_MS: i64 = 2;

static WORKERS: OnceLock<Pool> = OnceLock::new();

thread_local! {
    /// Whether this worker has lowered its priority.
    static IS_BACKGROUND: Cell<bool> = const { Cell::new(false) };
}

/// A core's share of the long commands.
#[derive(Default)]
pub(crate) struct LongCommands {
    /// The command that the last handler has passed to a worker.
    pub started: Option<LongCommand>,
    /// While a command runs again: its memory, and the balance of this core's allocations before that.
    resumed: Option<(Arc<InFlight>, u64)>,
    /// In the simulator, which has no workers: their jobs.
    pub simulated: VecDeque<Box<dyn FnOnce() + Send>>,
    /// For the hash of a locked key: the indexes of the connections whose reads wait behind writes.
    readers: HashMap<u64, Vec<u32>>,
    /// Those whose key has been released since, each with the start of its turn on the steady clock, once that has begun.
    turns: HashMap<u32, Option<i64>>,
}

impl LongCommands {
    /// Whether a connection's reads pass the waiting writes, which could otherwise starve them.
    fn has_turn(&mut self, connection: u32, now_ms: i64) -> bool {
        let start = self.turns.get_mut(&connection);
        start.is_some_and(|it| now_ms < *it.get_or_insert(now_ms) + READERS_TURN_MS)
    }
}

/// What lasts while a command runs again with its worker's result.
pub(super) enum Rerun {
    /// The hits and misses of the held shards. The first run has counted and notified the lookups.
    Repeat(Vec<(u64, u64)>),
    /// The locks of a suspended command's previous step. No writer may pass before the next step has taken them again.
    Step(Arc<(Pin, Guard)>),
}

impl Rerun {
    fn repeat(held: &mut Held) -> Rerun {
        for shard in held.iter_mut() {
            shard
                .pushes
                .set_events(shard.config.notify_keyspace_events & !Class::Miss.bit());
        }
        Rerun::Repeat(
            held.iter()
                .map(|it| (it.stats.hits, it.stats.misses))
                .collect(),
        )
    }

    /// Called after the command.
    #[cold]
    pub fn end(self, core: &mut Core, held: &mut Held) {
        offload::PREPARED.take(); // it is left if the request has failed
        match self {
            Rerun::Step(lease) => drop(lease),
            Rerun::Repeat(counts) => {
                for (shard, counts) in held.iter_mut().zip(counts) {
                    (shard.stats.hits, shard.stats.misses) = counts;
                    shard.pushes.set_events(shard.config.notify_keyspace_events);
                }
            }
        }
        // The result counts toward `maxmemory` once other cores can see what it has replaced, and what has been freed.
        held.iter().for_each(|shard| core.cx.publish_shard(shard));
        core.long.resumed = None;
        core.memory.check_before_next_write();
    }
}

impl Core {
    /// Handles a handler's error or unfinished reply, which begins at `start` of `out`.
    #[cold]
    pub(super) fn fail_or_offload(
        &mut self,
        shards: &mut Shards<'_>,
        (command, args): (&'static Registered, &Args<'_>),
        error: Option<ErrorReply>,
        (out, start): (&mut Vec<u8>, usize),
    ) {
        let writes = match error {
            None => command.spec.flags.has(Flags::WRITE),
            Some(error) if error == ErrorReply::LONG_READ => false,
            Some(error) if error == ErrorReply::LONG_WRITE => true,
            Some(error) => {
                return self
                    .cx
                    .failed_for(&args.caller, command, &error, out, start);
            }
        };
        let (owned, outcome) = (
            Arc::new(OwnedArgs::copy_of(args)),
            Arc::new(Mutex::new(None)),
        );
        let first = out.split_off(start);
        // What this core has allocated for the command is in flight too: the beginning of its reply, or its last step.
        let (memory, allocated) = match self.long.resumed.take() {
            Some((memory, before)) => (memory, self.cx.stored_balance().wrapping_sub(before)),
            None => (Arc::default(), first.capacity() as u64),
        };
        memory.adopt(allocated);
        let task = Task::new(shards.any(), command, (owned.clone(), args.caller), first);
        let (keys, result, locks) = (
            keys_of(command, args),
            outcome.clone(),
            self.cx.links.locks.clone(),
        );
        let mut names: Vec<_> = keys.iter().map(|key| key.hash).collect();
        if let Some(watch) = task.suspended.as_ref().and_then(|it| it.watch.as_ref()) {
            locks.add_patterns(watch);
            names.insert(0, PATTERNS_LOCK); // its waiters resume first
        }
        let entries = keys.iter().map(|key| live_entry(shards.at(key), args, key));
        let input_bytes: usize = entries.clone().flatten().map(stored_bytes).sum();
        let reserved = Reserved::new((2 * input_bytes).min(self.cx.allowance.limit / 2));
        self.cx.note_request_size(command.id, reserved.get());
        let share = memory.clone();
        let pin = Pin::new(
            &entries.clone().flatten().collect::<Vec<_>>(),
            move |entries| {
                let begun = ticks();
                let outcome = share.measure(|| task.run(entries));
                *lock(&result) = Some((outcome, ticks().wrapping_sub(begun)));
            },
        );
        let lease = Arc::new((pin, locks.acquire(names)));
        let inputs = writes.then(|| (lease.clone(), entries.map(version_of).collect()));
        let slot = self
            .cx
            .slots
            .map()
            .and(keys.first())
            .map(|key| slot_lock(key.slot));
        let number = locks.next_number();
        let running = locks.acquire(slot.into_iter().chain([number]).collect());
        let job = move || {
            lease.0.finish();
            drop(lease);
            drop(running);
        };
        match cfg!(test) {
            true => self.long.simulated.push_back(Box::new(job)),
            false => submit(self.cpus, job),
        }
        self.long.started = Some(LongCommand {
            number,
            command: command.id,
            args: owned,
            outcome,
            memory,
            reserved,
            spent_before: ticks().saturating_sub(self.cx.clock.last()),
            at: 0,
            inputs,
        });
        self.cx.clock.restart(ticks());
    }

    /// If a request that has run inline on `shard` was passed to a worker, gives it a batch in which it waits.
    #[cold]
    pub(super) fn batch_long_command(
        &mut self,
        connection: &mut Connection,
        shard: usize,
        command: &Registered,
        args: &Args<'_>,
    ) {
        let long = self.long.started.take().expect("the command is long");
        let mut batch = self.new_batch(connection, false);
        let fragment = batch.push(shard, command, args, &mut self.exchange.pool);
        let long = reserve_reply(long, &mut fragment.out, &mut fragment.ends);
        let extras = fragment.last_section().extras();
        extras.awaited.push(long.number);
        extras.long.push(long);
        connection.batch = Some(batch);
    }

    /// Before a write runs again: gives its handler the worker's result, unless a key has changed in spite of its lock.
    #[cold]
    pub(super) fn resume_write(
        &mut self,
        held: &mut Held,
        long: LongCommand,
        args: &Args<'_>,
    ) -> Rerun {
        self.long.resumed = Some((long.memory, self.cx.stored_balance()));
        let (Some((lease, versions)), Some((Outcome::Prepared(result), spent))) =
            (long.inputs, lock(&long.outcome).take())
        else {
            return Rerun::repeat(held);
        };
        let keys = keys_of(self.cx.table.by_id(long.command), args);
        let current = keys.iter().map(|key| {
            let shard = shard_for(held, key.bytes).expect("a command has the shards of its keys");
            version_of(live_entry(shard, args, key))
        });
        let is_step = result.is::<Suspended>();
        if !lease.0.has_changed() && current.eq(versions) {
            offload::PREPARED.set(Some(result));
        }
        self.cx
            .clock
            .restart(ticks().wrapping_sub(long.spent_before + spent));
        match is_step {
            true => Rerun::Step(lease),
            false => Rerun::repeat(held),
        }
    }

    /// Defers a request for a locked key. A read that may be long waits once behind deferred writes, or readers could starve them.
    #[cold]
    pub(super) fn await_keys(
        &mut self,
        connection: &mut Connection,
        command: &'static Registered,
        args: &Args<'_>,
    ) -> Option<Flow> {
        let (cx, flags) = (&self.cx, command.spec.flags);
        let written = match &connection.client.multi {
            Some(multi) if is_exec(command) => multi
                .queue
                .iter()
                .find_map(|it| locked_key(cx, it.command, &it.args(args.caller))),
            Some(_) => return None,
            None => locked_key(cx, command, args),
        };
        let is_contended = |hash: &u64| cx.links.locks.waiters(*hash) > Some(0);
        let is_short =
            (flags.has(Flags::FAST) || command.quick) && args.len() < offload::LONG_ELEMENTS;
        let (hash, reason) = match written {
            Some(hash) => (hash, Awaited::Key(hash)),
            None if is_short || cx.holds_writes() => return None,
            None if self
                .long
                .has_turn(connection.place.index, cx.clock.steady_ms()) =>
            {
                return None;
            }
            None => (
                keys_of(command, args)
                    .iter()
                    .map(|key| key.hash)
                    .chain(reads_by_pattern(command, args).then_some(PATTERNS_LOCK))
                    .find(is_contended)?,
                Awaited::Writers,
            ),
        };
        let is_locked = cx
            .links
            .locks
            .wait(hash, cx.callback(CoreMessage::Unlocked(hash)));
        if is_locked && reason == Awaited::Writers {
            self.long
                .readers
                .entry(hash)
                .or_default()
                .push(connection.place.index);
        }
        is_locked.then(|| self.clients.suspended.defer(cx, connection, reason))
    }

    /// Resumes the requests for a lock that has been released. The next tick resumes the reads that waited behind them.
    pub(crate) fn on_unlocked(&mut self, hash: u64) {
        self.clients.retry(&mut self.cx, Awaited::Key(hash));
        if let Some(readers) = self.long.readers.remove(&hash) {
            self.long
                .turns
                .extend(readers.into_iter().map(|it| (it, None)));
            self.cx
                .cron
                .bring_forward(self.cx.clock.steady_ms() + WRITERS_FIRST_MS);
        }
    }

    /// Suspends a batch that is back until its locks are released, and then inserts the workers' replies. True if it has to wait.
    #[cold]
    pub(super) fn awaits_workers(&mut self, connection: &Connection, batch: &mut Batch) -> bool {
        let (mut in_flight, mut waits, mut resumed) =
            (batch.in_flight.take(), false, batch.resumed);
        batch.for_each_section(|section| {
            if waits || !section.is_waiting() {
                return;
            }
            let resume = || self.cx.callback(CoreMessage::Resume(connection.place));
            let locks = &mut section.extras().awaited;
            waits = locks
                .iter()
                .any(|it| self.cx.links.locks.wait(*it, resume()));
            if waits {
                let begun = &mut self.clients.suspended.begun;
                begun.insert(connection.place.index, Continuation::Batch);
                return;
            }
            locks.clear();
            resumed = self.cx.clock.last();
            self.insert_replies(
                section,
                connection.client.caller(),
                in_flight.get_or_insert_default(),
            );
        });
        (batch.in_flight, batch.resumed) = (in_flight, resumed);
        waits
    }

    fn insert_replies(
        &mut self,
        section: &mut Section,
        caller: Caller,
        in_flight: &mut Vec<(Arc<InFlight>, Reserved)>,
    ) {
        let extras = section.extras.get_or_insert_default();
        let write = extras.long.last().filter(|it| it.inputs.is_some());
        section.spent += write
            .and_then(|it| Some(lock(&it.outcome).as_ref()?.1))
            .unwrap_or(0);
        for long in extras.long.extract_if(.., |it| it.inputs.is_none()) {
            let (command, at) = (self.cx.table.by_id(long.command), long.at);
            let (outcome, spent) = lock(&long.outcome).take().expect("the worker has finished");
            in_flight.push((long.memory, long.reserved));
            let mut pieces = vec![Vec::new()];
            match outcome {
                Outcome::Reply(reply) => pieces = reply,
                Outcome::Failed(error) => self.cx.failed(command, &error, &mut pieces[0], 0),
                Outcome::Prepared(_) => unreachable!("{} only reads", command.name),
            }
            section.spent += spent;
            let bytes = pieces.iter().map(Vec::len).sum();
            self.command_log
                .count_run(&self.cx, command, &long.args.args(caller), spent, bytes);
            pieces.retain(|piece| !piece.is_empty());
            pieces.last_mut().and_then(Vec::pop); // `reserve_reply` has written the last byte
            let index = extras.lent.partition_point(|it| it.at <= at);
            let pieces = pieces.into_iter().map(|piece| Lent {
                at,
                text: Text::new(piece),
            });
            extras.lent.splice(index..index, pieces);
        }
        extras.is_over_budget |=
            extras.lent.iter().map(|it| it.text.len()).sum::<usize>() > section.reply_budget;
    }
}

/// Drops the requests of a closed connection from the next one that may block, which would pop an element for nobody.
pub(super) fn end_before_blocking(cx: &Context, fragment: &mut Fragment) {
    // No EXEC follows such a request in a batch.
    let after_execs = fragment.execs.last().map_or(0, |it| it.requests.end);
    let blocking = (fragment.ends.len().max(after_execs)..fragment.requests.len()).find(|at| {
        let command = cx.table.by_id(fragment.requests[*at].command);
        command.spec.flags.has(Flags::BLOCKING)
    });
    if let Some(at) = blocking {
        fragment.requests.truncate(at);
    }
}

/// For a read, ends its reply in `out` with the last byte of any reply. The rest is inserted before that later.
pub(super) fn reserve_reply(
    mut long: LongCommand,
    out: &mut Vec<u8>,
    ends: &mut Vec<usize>,
) -> LongCommand {
    if long.inputs.is_none() {
        long.at = out.len();
        out.push(b'\n');
        ends.push(out.len());
    }
    long
}

/// The name of a lock for which a request has to wait.
pub(super) fn locked_key(
    cx: &Context,
    command: &'static Registered,
    args: &Args<'_>,
) -> Option<u64> {
    let (locks, writes) = (&cx.links.locks, command.spec.flags.any(Flags::CHANGES));
    let keys = (writes || locks.has_exclusive()).then(|| keys_of(command, args))?;
    keys.iter()
        .map(|key| if writes { key.hash } else { !key.hash })
        .find(|name| locks.waiters(*name).is_some())
        .or_else(|| (writes && locks.is_locked_by_pattern(&keys)).then_some(PATTERNS_LOCK))
}

/// Whether a request reads further keys besides those that it declares.
fn reads_by_pattern(command: &Registered, args: &Args<'_>) -> bool {
    command.spec.flags.has(Flags::MOVABLE_KEYS) && command.scope(args) == Scope::All
}

/// The workers to which a shard passes its long removals.
pub(crate) fn workers(locks: Arc<KeyLocks>, observatory: Arc<Observatory>, cpus: usize) -> Workers {
    Box::new(move |hash, freeing, job| {
        let observatory = observatory.clone();
        observatory.freeing.replace(Freeing::default(), freeing);
        let guard = locks.acquire_exclusive(hash);
        submit(cpus, move || {
            count_at_end(job); // until then, the whole estimate still applies
            observatory.freeing.replace(freeing, Freeing::default());
            drop(guard);
        });
    })
}

/// Runs a job on a worker thread.
fn submit(cpus: usize, job: impl FnOnce() + Send + 'static) {
    let (idle, core) = (Duration::from_secs(10), std::thread::current().id());
    let start = || Pool::new("long-command", cpus.max(2), idle, Fallback::Caller);
    WORKERS.get_or_init(start).submit(move || {
        // At the thread limit it runs on the core, which must keep its priority.
        if std::thread::current().id() != core && !IS_BACKGROUND.replace(true) {
            sys::be_background();
        }
        job();
    });
}
