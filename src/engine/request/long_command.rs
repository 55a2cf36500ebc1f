//! Runs the long part of a command on a worker thread, so that only requests for the same keys wait.
//!
//! The worker runs the handler's job (`shard/job.rs`) on shared values. There is one rule: a write to one of the command's keys waits for it.
//!
//! - A read takes effect when it begins. Its fragment continues, and the home core inserts the reply.
//! - A write takes effect when it ends. Its fragment returns home, passes the admission checks again, and stores the worker's result.
//! - A removal takes effect before the worker performs it (`structures/deferred.rs`), so reads of its key wait as well.
//!
//! A job that would let other clients into its pipeline runs on the shard instead (`neighbors.rs`).

use std::cell::Cell;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::clients::Clients;
use crate::clients::monitor::CommandLog;
use crate::context::{Context, Held, shard_refs};
use crate::core::Core;
use crate::net::{Awaited, Batch, Connection};
use slotwise_dispatch::client::ShardFn;
use slotwise_dispatch::spec::Flags;
use slotwise_dispatch::table::{Registered, is_exec};
use slotwise_foundation::base::accounting::{InFlight, count_at_end};
use slotwise_foundation::base::clock::ticks;
use slotwise_foundation::base::in_flight::Reserved;
use slotwise_foundation::base::pool::{Fallback, Pool};
use slotwise_foundation::base::sys;
use slotwise_foundation::resp::Insertion;
use slotwise_foundation::resp::request::{Args, Caller, Key, KeyHash, OwnedArgs};
use slotwise_foundation::structures::deferred::Removal;
use slotwise_foundation::structures::entry::Reader;
use slotwise_shard::job::{self, Computed, Job, Kind, Store, Values};
use slotwise_shard::mesh::Fragment;
use slotwise_shard::mesh::locks::{Lock, Locks};
use slotwise_shard::mesh::long_commands::{LongCommand, Version};
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::mesh::section::Section;
use slotwise_shard::mesh::sync::lock;
use slotwise_shard::transaction::plan::Order;
use slotwise_shard::{Freeing, ServerState, ShardGuard, Shards, stored_bytes};

use crate::request::neighbors::{Neighbors, Placement};
use crate::request::parse::{Item, LOOKAHEAD, resolve_command};
use crate::request::pipeline::Disposition;
use crate::request::plan::Plan;
use crate::request::suspend::Continuation;

/// The most long reads of a section at a time. One that can stop waits for its workers before it has more.
pub(super) const READS_MAX: usize = LOOKAHEAD;
/// When a key is released, the writes that have waited get this much time before the next long read can lock it.
const WRITERS_FIRST_MS: i64 = 2;
/// The reads that have waited behind them then pass for this long, so that a pipeline does not wait again for each one.
const READERS_TURN_MS: i64 = 2;

/// How often a range of requests waits for locks. Readers that take turns on several of its keys could keep it waiting for ever, so it
/// then begins anyway, and its shard waits for their workers.
pub(super) const RANGE_WAITS_MAX: u8 = 4;

/// The usual memory of an element, from which the length of a job is estimated if its handler does not know it.
const STORED_ELEMENT_BYTES: usize = 32;

/// A pool for each size of job, so that short jobs do not queue behind long ones. The sizes are a factor of four apart.
static WORKERS: [OnceLock<Pool>; 4] = [const { OnceLock::new() }; 4];

thread_local! {
    /// Whether this worker has lowered its priority.
    static IS_BACKGROUND: Cell<bool> = const { Cell::new(false) };
}

/// A long command whose handler has returned a job, which has not begun.
pub(crate) struct Started {
    long: LongCommand,
    /// The number of elements that the job works on.
    elements: usize,
    work: Box<dyn FnOnce() + Send>,
}

impl Started {
    /// Whether the command takes effect only when its job has ended.
    pub fn is_write(&self) -> bool {
        self.long.inputs.is_some()
    }

    /// The lock that is held until the job has ended.
    pub fn running(&self) -> Lock {
        self.long.running
    }
}

/// A core's share of the long commands.
#[derive(Default)]
pub(crate) struct LongCommands {
    /// The job of the last handler. The caller of the handler passes it to a worker, or runs it itself.
    pub started: Option<Started>,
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

    /// Shares the values that the job of a handler needs, and locks their keys. `first` is what the handler has replied.
    #[cold]
    pub(super) fn start(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards<'_>,
        (command, args): (&'static Registered, &Args<'_>),
        mut job: Job,
        first: Vec<u8>,
    ) {
        assert!(
            args.caller.waits,
            "{} cannot wait for its job",
            command.name
        );
        let mut reply_bytes = 0;
        // The reply to a write must not fail, because it may hold elements that the write has removed.
        if command.spec.flags.has(Flags::READONLY) {
            let size = || command.reply_size(shards.at(&args.key(command.first_key.into())), args);
            let expected_bytes = command.has_one_key().then(size).flatten();
            let room = cx.room_for_reply(expected_bytes.unwrap_or(0));
            job.limit_reply(room.budget);
            reply_bytes = room.reserved_bytes;
        }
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
            reserved: Reserved::new((2 * bytes).min(cx.allowance.limit / 2).max(reply_bytes)),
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
        let work = Box::new(move || {
            reader.finish();
            drop((guard, running));
        });
        self.started = Some(Started {
            long,
            elements,
            work,
        });
    }

    /// Passes the job of the last handler to a worker. For a read, it reserves the place of the reply.
    #[cold]
    pub(super) fn pass_to_worker(
        &mut self,
        cx: &mut Context,
        section: &mut Section,
        out: &mut Vec<u8>,
        ends: &mut Vec<usize>,
    ) {
        let started = self.started.take().expect("the command is long");
        match cfg!(test) {
            true => cx.simulated_jobs.push_back(started.work),
            false => submit(self.cpus, started.elements, started.work),
        }
        cx.clock.restart(ticks());
        let mut long = started.long;
        if long.inputs.is_none() {
            // Every reply ends with this byte. The rest is inserted before it later.
            long.at = out.len();
            out.push(b'\n');
            ends.push(out.len());
        }
        let extras = section.extras();
        extras.awaited.push(long.running);
        extras.long.push(long);
    }

    /// Whether a connection's reads pass the waiting writes, which could otherwise starve them.
    fn has_turn(&mut self, connection: u32, now_ms: i64) -> bool {
        let start = self.turns.get_mut(&connection);
        start.is_some_and(|it| now_ms < *it.get_or_insert(now_ms) + READERS_TURN_MS)
    }

    /// Defers a range of related requests if one of them needs a locked key. Reads that may be long wait once behind deferred writes,
    /// or readers could starve those.
    #[cold]
    pub(super) fn await_keys(
        &mut self,
        cx: &Context,
        clients: &mut Clients,
        connection: &mut Connection,
        all: &Args<'_>,
        range: &[Item],
    ) -> Option<Disposition> {
        if range.len() > 1 && connection.pacing.lock_waits >= RANGE_WAITS_MAX {
            return None;
        }
        let requests = || {
            range.iter().filter_map(|item| {
                let mut args = item.hashed_args(all);
                let command = resolve_command(cx, &mut args, item).ok()?.command;
                Some((command, args))
            })
        };
        let multi = connection.client.multi.as_ref();
        if multi.is_some() && !requests().any(|(command, _)| is_exec(command)) {
            return None; // they are only queued
        }
        let queue = multi.iter().flat_map(|multi| &multi.queue);
        let queued = queue.map(|queued| (queued.command, queued.args(all.caller)));
        let locked = queued
            .chain(requests())
            .find_map(|(command, args)| locked_key(cx, command, &args));
        // The first lock of one kind that has this many waiters, among the keys on which the requests may start a job.
        let find_job_lock = |kind: fn(KeyHash) -> Lock, waiters_min: usize| {
            let may_be_long = |(command, args): &(&Registered, Args<'_>)| {
                let is_short =
                    command.spec.flags.has(Flags::FAST) && args.len() < job::LONG_ELEMENTS;
                !is_short && !cx.holds_writes()
            };
            requests()
                .filter(may_be_long)
                .flat_map(|(command, args)| command.distinct_keys(&args))
                .map(|key| kind(key.hashed()))
                .find(|name| cx.links.locks.waiters(*name) >= Some(waiters_min))
        };
        let (name, reason) = match locked.or_else(|| find_job_lock(Lock::against_jobs, 0)) {
            Some(name) => (name, Awaited::Key(name)),
            None => {
                let name = find_job_lock(Lock::against_writes, 1)?;
                if self.has_turn(connection.place.index, cx.clock.steady_ms()) {
                    return None;
                }
                (name, Awaited::Writers)
            }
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
        if is_locked && range.len() > 1 && connection.batch.is_none() {
            connection.pacing.lock_waits += 1;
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

impl Core {
    /// Runs the job of the last handler on this core, and completes its command. The reply is appended to `out`.
    #[cold]
    pub(super) fn run_job_here(
        &mut self,
        held: &mut [ShardGuard],
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) {
        let started = self.long.started.take().expect("the command is long");
        let long = started.long;
        let command = self.cx.table.by_id(long.command);
        (started.work)();
        match take_outcome(&long).expect("the job has run").0 {
            Computed::Reply(reply) => {
                let start = out.len();
                match reply {
                    Ok(reply) => out.extend_from_slice(&reply),
                    Err(error) => self.cx.failed(command, &error, out, start),
                }
                self.command_log
                    .ran(&mut self.cx, command, args, out.len() - start);
            }
            Computed::Store(store) => {
                self.execute_plan(&mut shard_refs(held), command, store, args, out);
                self.end_long_write(held, long);
            }
        }
    }

    /// Ends a long write that has stored its result. That counts toward `maxmemory` once other cores can see what it has replaced, and
    /// what has been freed.
    pub(super) fn end_long_write(&mut self, held: &[ShardGuard], long: LongCommand) {
        held.iter().for_each(|shard| self.cx.publish_shard(shard));
        drop(long);
        self.memory.check_before_next_write();
    }

    /// Continues a request that has begun inline and returned a job. Returns true if the job has gone to a worker, for which the
    /// connection then waits in a batch. Otherwise the reply is in the connection's output buffer.
    #[cold]
    pub(super) fn place_inline_job(
        &mut self,
        connection: &mut Connection,
        shard: &mut ShardGuard,
        neighbors: &Neighbors<'_>,
        command: &'static Registered,
        args: &Args<'_>,
    ) -> bool {
        let is_write = self.long.started.as_ref().is_some_and(Started::is_write);
        let placement = neighbors.place_job(self, connection, args, is_write);
        neighbors.placement.set(Some(placement));
        let fragment = match placement {
            Placement::Shard => {
                let out = connection.output.buffer();
                self.run_job_here(std::slice::from_mut(shard), args, out);
                return false;
            }
            Placement::WorkerWithBatch => {
                let plan = Plan::Sequential {
                    count: 1,
                    order: Order::Sequential,
                    revisits: false,
                    scripts: Default::default(),
                };
                let owners = [shard.index as u16];
                self.exchange
                    .add_sequential(&self.cx, connection, &plan, &owners, command, args);
                connection
                    .batch
                    .as_mut()
                    .expect("the request is in a batch")
                    .fragment_for(0)
            }
            Placement::Worker | Placement::WorkerWithReads { .. } => {
                let batch = self.exchange.new_batch(&self.cx, connection, false);
                let batch = connection.batch.insert(batch);
                batch.push(shard.index, command, args, &mut self.exchange.pool)
            }
        };
        self.end_inline_request(fragment);
        true
    }

    /// Runs a read on the home shard whose reply has to follow that of a worker. It joins the batch in which the connection waits.
    #[cold]
    pub(super) fn run_behind_long_read(
        &mut self,
        connection: &mut Connection,
        shard: &mut ShardGuard,
        command: &'static Registered,
        handler: ShardFn,
        args: &Args<'_>,
    ) {
        let batch = connection
            .batch
            .as_mut()
            .expect("the long read has a batch");
        let fragment = batch.push(shard.index, command, args, &mut self.exchange.pool);
        let mut args = *args;
        args.caller.borrows = false;
        self.execute(shard, command, handler, &args, &mut fragment.out);
        self.end_inline_request(fragment);
    }

    /// Completes the last request of a fragment, which has begun inline.
    fn end_inline_request(&mut self, fragment: &mut Fragment) {
        fragment.commit = self.cx.round.commit(); // the reply leaves in a later round
        if self.long.started.is_some() {
            let section = &mut fragment.sections[0];
            self.long
                .pass_to_worker(&mut self.cx, section, &mut fragment.out, &mut fragment.ends);
        } else {
            fragment.ends.push(fragment.out.len());
        }
        fragment.measure();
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
            reply.pop(); // `pass_to_worker` has written the last byte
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
