//! Runs the long part of a command on a worker thread, so that only requests for the same keys wait.
//!
//! The worker runs the handler's job (`shard/job.rs`) on shared values. There is one rule: a write to one of the command's keys waits for it.
//!
//! - A read takes effect when it begins. Its fragment continues, and the home core inserts the reply.
//! - A write takes effect when it ends. Its fragment returns home, passes the admission checks again, and stores the worker's result.
//! - A removal takes effect before the worker performs it (`structures/deferred.rs`), so reads of its key wait as well.

use std::cell::Cell;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::clients::Clients;
use crate::clients::monitor::CommandLog;
use crate::context::{Context, Held, shard_refs};
use crate::net::{Awaited, Batch, Connection};
use crate::request::exchange::Exchange;
use slotwise_dispatch::spec::Flags;
use slotwise_dispatch::table::{Registered, is_exec};
use slotwise_foundation::base::accounting::{InFlight, count_at_end};
use slotwise_foundation::base::clock::ticks;
use slotwise_foundation::base::in_flight::Reserved;
use slotwise_foundation::base::pool::{Fallback, Pool};
use slotwise_foundation::base::sys;
use slotwise_foundation::resp::Insertion;
use slotwise_foundation::resp::request::{Args, Caller, Key, OwnedArgs};
use slotwise_foundation::structures::deferred::Removal;
use slotwise_foundation::structures::entry::Reader;
use slotwise_shard::job::{self, Computed, Job, Kind, Store, Values};
use slotwise_shard::mesh::Fragment;
use slotwise_shard::mesh::locks::{Lock, Locks};
use slotwise_shard::mesh::long_commands::{LongCommand, Version};
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::mesh::section::Section;
use slotwise_shard::mesh::sync::lock;
use slotwise_shard::{Freeing, ServerState, Shards, stored_bytes};

use crate::request::pipeline::Disposition;
use crate::request::suspend::Continuation;

/// The most long reads of a fragment at a time. The client's output limit is checked after this many.
pub(super) const READS_MAX: usize = 16;
/// When a key is released, the writes that have waited get this much time before the next long read can lock it.
const WRITERS_FIRST_MS: i64 = 2;
/// The reads that have waited behind them then pass for this long, so that a pipeline does not wait again for each one.
const READERS_TURN_MS: i64 = 2;

/// The usual memory of an element, from which the length of a job is estimated if its handler does not know it.
const STORED_ELEMENT_BYTES: usize = 32;

/// A pool for each size of job, so that short jobs do not queue behind long ones. The sizes are a factor of four apart.
static WORKERS: [OnceLock<Pool>; 4] = [const { OnceLock::new() }; 4];

thread_local! {
    /// Whether this worker has lowered its priority.
    static IS_BACKGROUND: Cell<bool> = const { Cell::new(false) };
}

/// A core's share of the long commands.
#[derive(Default)]
pub(crate) struct LongCommands {
    /// The command that the last handler has passed to a worker.
    pub started: Option<LongCommand>,
    /// The number of CPUs that the server may use.
    cpus: usize,
    /// For the lock of a key: the indexes of the connections whose reads wait behind writes.
    readers: HashMap<Lock, Vec<u32>>,
    /// Those whose key has been released since, each with the start of its turn on the steady clock, once that has begun.
    turns: HashMap<u32, Option<i64>>,
}

impl LongCommands {
    pub fn new(cpus: usize) -> Self {
        LongCommands {
            cpus,
            ..Self::default()
        }
    }

    /// Passes the job of a handler to a worker. `first` is what the handler has replied.
    #[cold]
    pub(super) fn start(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards<'_>,
        (command, args): (&'static Registered, &Args<'_>),
        job: Job,
        first: Vec<u8>,
    ) {
        assert!(
            args.caller.waits,
            "{} cannot wait for its job",
            command.name
        );
        let (keys, reader) = (command.distinct_keys(args), Arc::<Reader>::default());
        let locked = if job.kind == Kind::Detached {
            &[][..]
        } else {
            &keys
        };
        let shared = shards.share(args.db(), locked, &reader);
        let guard = Arc::new(
            cx.links.locks.acquire(
                locked
                    .iter()
                    .map(|it| Lock::against_writes(it.hashed()))
                    .collect(),
            ),
        );
        let values = Values::Held(shards, args.db());
        let entries = keys.iter().map(|key| values.entry(key));
        let bytes: usize = entries.clone().flatten().map(stored_bytes).sum();
        let long = LongCommand {
            running: cx.links.locks.for_job(keys[0].slot),
            command: command.id,
            args: Arc::new(OwnedArgs::copy_of(args)),
            outcome: Arc::default(),
            memory: Arc::default(),
            reserved: Reserved::new((2 * bytes).min(cx.allowance.limit / 2)),
            spent_before: ticks().saturating_sub(cx.clock.last()),
            at: 0,
            inputs: (job.kind == Kind::Write)
                .then(|| (guard.clone(), entries.map(Version::of).collect())),
        };
        long.memory.adopt(first.capacity() as u64);
        let (owned, caller, memory, outcome) = (
            long.args.clone(),
            args.caller,
            long.memory.clone(),
            long.outcome.clone(),
        );
        let elements = job.elements.unwrap_or(bytes / STORED_ELEMENT_BYTES);
        reader.assign(move || {
            let begun = ticks();
            let computed = memory.measure(|| job.run(&shared, &owned.args(caller), first));
            *lock(&outcome) = Some((Box::new(computed), ticks().wrapping_sub(begun)));
        });
        let running = cx.links.locks.acquire(vec![long.running]);
        let work = move || {
            reader.finish();
            drop((guard, running));
        };
        match cfg!(test) {
            true => cx.simulated_jobs.push_back(Box::new(work)),
            false => submit(self.cpus, elements, work),
        }
        self.started = Some(long);
        cx.clock.restart(ticks());
    }

    /// Whether a connection's reads pass the waiting writes, which could otherwise starve them.
    fn has_turn(&mut self, connection: u32, now_ms: i64) -> bool {
        let start = self.turns.get_mut(&connection);
        start.is_some_and(|it| now_ms < *it.get_or_insert(now_ms) + READERS_TURN_MS)
    }

    /// If a request that has run inline on `shard` was passed to a worker, gives it a batch in which it waits.
    #[cold]
    pub(super) fn batch_long_command(
        &mut self,
        cx: &Context,
        exchange: &mut Exchange,
        connection: &mut Connection,
        shard: usize,
        command: &Registered,
        args: &Args<'_>,
    ) {
        let long = self.started.take().expect("the command is long");
        let mut batch = exchange.new_batch(cx, connection, false);
        let fragment = batch.push(shard, command, args, &mut exchange.pool);
        fragment.commit = cx.round.commit(); // the reply leaves in a later round
        let long = reserve_reply(long, &mut fragment.out, &mut fragment.ends);
        let extras = fragment.last_section().extras();
        extras.awaited.push(long.running);
        extras.long.push(long);
        connection.batch = Some(batch);
    }

    /// Defers a request for a locked key. A read that may be long waits once behind deferred writes, or readers could starve them.
    #[cold]
    pub(super) fn await_keys(
        &mut self,
        cx: &Context,
        clients: &mut Clients,
        connection: &mut Connection,
        command: &'static Registered,
        args: &Args<'_>,
    ) -> Option<Disposition> {
        let flags = command.spec.flags;
        let written = match &connection.client.multi {
            Some(multi) if is_exec(command) => multi
                .queue
                .iter()
                .find_map(|it| locked_key(cx, it.command, &it.args(args.caller))),
            Some(_) => return None,
            None => locked_key(cx, command, args),
        };
        let is_contended = |name: &Lock| cx.links.locks.waiters(*name) > Some(0);
        let is_short = flags.has(Flags::FAST) && args.len() < job::LONG_ELEMENTS;
        let may_wait = !is_short && !cx.holds_writes();
        let claimed = || {
            let keys = command.distinct_keys(args);
            keys.iter()
                .map(|key| Lock::against_jobs(key.hashed()))
                .find(|name| cx.links.locks.waiters(*name).is_some())
        };
        let (name, reason) = match written.or_else(|| may_wait.then(claimed)?) {
            Some(name) => (name, Awaited::Key(name)),
            None if !may_wait => return None,
            None if self.has_turn(connection.place.index, cx.clock.steady_ms()) => {
                return None;
            }
            None => (
                command
                    .distinct_keys(args)
                    .iter()
                    .map(|key| Lock::against_writes(key.hashed()))
                    .find(is_contended)?,
                Awaited::Writers,
            ),
        };
        let is_locked = cx
            .links
            .locks
            .wait(name, cx.callback(CoreMessage::Unlocked(name)));
        if is_locked && reason == Awaited::Writers {
            self.readers
                .entry(name)
                .or_default()
                .push(connection.place.index);
        }
        is_locked.then(|| clients.suspended.defer(cx, connection, reason))
    }

    /// Resumes the requests for a lock that has been released. The next tick resumes the reads that waited behind them.
    pub(crate) fn on_unlocked(&mut self, cx: &mut Context, clients: &mut Clients, name: Lock) {
        clients.retry(cx, Awaited::Key(name));
        if let Some(readers) = self.readers.remove(&name) {
            self.turns.extend(readers.into_iter().map(|it| (it, None)));
            cx.cron
                .bring_forward(cx.clock.steady_ms() + WRITERS_FIRST_MS);
        }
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

/// A lock for which a request has to wait.
pub(super) fn locked_key(
    cx: &Context,
    command: &'static Registered,
    args: &Args<'_>,
) -> Option<Lock> {
    let mut locked = None;
    let mut check = |name| locked = locked.or_else(|| cx.links.locks.waiters(name).map(|_| name));
    let writes = command.spec.flags.any(Flags::CHANGES);
    let awaits_migrate = writes && !args.caller.primary && !command.publishes();
    command.for_each_key(args, |key| {
        check(match writes {
            true => Lock::against_writes(key.hashed()),
            false => Lock::against_reads(key.hashed()),
        });
        if awaits_migrate {
            check(Lock::against_slot_writes(key.slot));
        }
    });
    if awaits_migrate && (command.follows_links || command.spec.keys.is_empty()) {
        check(Lock::against_undeclared_writes());
    }
    locked
}

/// The result of a worker that has finished, and the clock ticks that it took.
fn take_outcome(long: &LongCommand) -> Option<(Computed, u64)> {
    let (computed, spent) = lock(&long.outcome).take()?;
    Some((*computed.downcast().expect("it is a job's result"), spent))
}

/// The last step of a write whose worker has finished. `None` if a key has changed in spite of its lock; the handler then runs again.
#[cold]
pub(super) fn take_store(
    cx: &mut Context,
    held: &mut Held,
    long: &mut LongCommand,
    args: &Args<'_>,
) -> Option<Store> {
    let ((_, versions), (Computed::Store(store), spent)) =
        (long.inputs.take()?, take_outcome(long)?)
    else {
        unreachable!("the command writes")
    };
    cx.clock
        .restart(ticks().wrapping_sub(long.spent_before + spent));
    let (keys, mut held) = (
        cx.table.by_id(long.command).distinct_keys(args),
        shard_refs(held),
    );
    let shards = Shards::new(&mut held, cx.shards);
    let values = Values::Held(&shards, args.db());
    keys.iter()
        .map(|key| Version::of(values.entry(key)))
        .eq(versions)
        .then_some(store)
}

/// The function with which a shard passes its long removals to workers.
pub(crate) fn remover(
    locks: Arc<Locks>,
    server: Arc<ServerState>,
    cpus: usize,
) -> impl Fn(&Key<'_>, Freeing, Removal) {
    move |key, freeing, removal| {
        let server = server.clone();
        server
            .observatory
            .freeing
            .replace(Freeing::default(), freeing);
        let guard = locks.acquire(vec![
            Lock::against_writes(key.hashed()),
            Lock::against_reads(key.hashed()),
        ]);
        submit(
            cpus,
            freeing.expected as usize / STORED_ELEMENT_BYTES,
            move || {
                count_at_end(removal.job); // until then, the whole estimate still applies
                server
                    .observatory
                    .freeing
                    .replace(freeing, Freeing::default());
                drop(guard);
            },
        );
    }
}

/// Runs the work on this many elements on a worker thread.
fn submit(cpus: usize, elements: usize, job: impl FnOnce() + Send + 'static) {
    let (idle, core) = (Duration::from_secs(10), std::thread::current().id());
    let start = || Pool::new("long-command", cpus.max(2), idle, Fallback::Caller);
    let size = (elements / job::LONG_ELEMENTS).max(1).ilog(4) as usize;
    WORKERS[size.min(WORKERS.len() - 1)]
        .get_or_init(start)
        .submit(move || {
            // At the thread limit it runs on the core, which must keep its priority.
            if std::thread::current().id() != core && !IS_BACKGROUND.replace(true) {
                sys::be_background();
            }
            job();
        });
}

impl Clients {
    /// Suspends a batch that is back until its locks are released, and then inserts the workers' replies. True if it has to wait.
    #[cold]
    pub(super) fn awaits_workers(
        &mut self,
        cx: &mut Context,
        command_log: &mut CommandLog,
        connection: &Connection,
        batch: &mut Batch,
    ) -> bool {
        let (mut in_flight, mut waits, mut resumed) =
            (batch.in_flight.take(), false, batch.resumed);
        batch.for_each_section(|section| {
            if waits || !section.is_waiting() {
                return;
            }
            let resume = || cx.callback(CoreMessage::Resume(connection.place));
            let locks = &mut section.extras().awaited;
            waits = locks.iter().any(|it| cx.links.locks.wait(*it, resume()));
            if waits {
                let begun = &mut self.suspended.begun;
                begun.insert(connection.place.index, Continuation::Batch);
                return;
            }
            locks.clear();
            resumed = cx.clock.last();
            command_log.insert_replies(
                cx,
                section,
                connection.client.caller(),
                in_flight.get_or_insert_default(),
            );
        });
        (batch.in_flight, batch.resumed) = (in_flight, resumed);
        waits
    }
}

impl CommandLog {
    fn insert_replies(
        &mut self,
        cx: &mut Context,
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
            let (command, at) = (cx.table.by_id(long.command), long.at);
            let (outcome, spent) = take_outcome(&long).expect("the worker has finished");
            in_flight.push((long.memory, long.reserved));
            let Computed::Reply(reply) = outcome else {
                unreachable!("{} only reads", command.name)
            };
            let mut reply = reply.unwrap_or_else(|error| {
                let mut out = Vec::new();
                cx.failed(command, &error, &mut out, 0);
                out
            });
            section.spent += spent;
            self.count_run(cx, command, &long.args.args(caller), spent, reply.len());
            reply.pop(); // `reserve_reply` has written the last byte
            let index = extras.inserted.partition_point(|it| it.at <= at);
            extras.inserted.insert(index, Insertion::owned(at, reply));
        }
        extras.is_over_budget |= extras
            .inserted
            .iter()
            .map(|it| it.text.len())
            .sum::<usize>()
            > section.reply_budget;
    }
}
