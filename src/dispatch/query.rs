//! Queries: commands that read all shards in one or more phases, and yield if they take long.
//!
//! A query is parsed once, on its client's core. In each phase every shard runs a [`Task`], and a continuation turns their outputs
//! into the next phase or the reply. Continuations see nothing but these outputs, whose number and order they must not rely on, so
//! other nodes can contribute some (`distributed/`). `engine/request/query.rs` takes the tasks to the shards.

use std::any::Any;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use slotwise_foundation::base::allocator::Allocation;
use slotwise_foundation::base::budget::Budget;
use slotwise_foundation::base::clock::{TickScale, ticks};
use slotwise_foundation::base::slot::Slot;
pub use slotwise_foundation::base::wire::Part;
use slotwise_foundation::base::wire::{decode, encode};
use slotwise_foundation::resp::request::{Args, Caller, OwnedArgs};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_search::error_texts;
use slotwise_shard::Shard;
use slotwise_shard::acl::{Need, User};

use super::client::Client;
use super::distributed::{IndexIdentity, NODE_USER, Signal, distribute, has_older_nodes};
use super::table::Registered;
use slotwise_cluster::members::{Member, REVISION_3};

/// How long a query runs before it yields.
const SLICE_NS: u64 = 250_000;
/// A client that has left cannot be told from one that has only shut down its sending side, which may still read a quick reply.
const ABANDONED_AFTER: Duration = Duration::from_secs(1);

/// Parses a request and returns its first phase.
pub type BeginFn = fn(&mut Origin<'_>, &Args<'_>, &mut Reply<'_>) -> Outcome;

/// The next phase. An error replaces what has been written of the reply.
pub type Outcome = Result<Phase, ErrorReply>;

/// The output of a task, without its type.
pub type Output = Box<dyn Any + Send>;
type AnyTask = Box<dyn FnMut(&mut Shard, &Slice) -> Result<Option<Output>, ErrorReply> + Send>;
/// Makes the task for one shard.
pub type MakeTask = Box<dyn FnMut() -> AnyTask + Send>;
/// A continuation: it turns the outputs of a phase into the next phase or the reply.
pub type Merge = Box<dyn FnOnce(Vec<Output>, &Slice, &mut Reply<'_>) -> Outcome + Send>;

/// One shard's part of a phase. It must not change keys.
pub trait Task: Send + 'static {
    /// Plain data that does not refer to the shard.
    type Output: Send + 'static;

    /// Works until the slice is over, and makes progress in any case. After `None` it is called again, and keys may have changed.
    fn run(&mut self, shard: &mut Shard, slice: &Slice)
    -> Result<Option<Self::Output>, ErrorReply>;
}

impl<O: Send + 'static, F> Task for F
where
    F: FnMut(&mut Shard, &Slice) -> Result<Option<O>, ErrorReply> + Send + 'static,
{
    type Output = O;

    fn run(&mut self, shard: &mut Shard, slice: &Slice) -> Result<Option<O>, ErrorReply> {
        self(shard, slice)
    }
}

/// The functions of a phase's [`Part`].
#[derive(Clone, Copy)]
pub struct Codec {
    /// Encodes an output for another node.
    pub encode: fn(Output) -> Vec<u8>,
    /// Decodes the output of another node.
    pub decode: fn(&[u8]) -> Option<Output>,
    /// Encodes the [`Part::summary`] of these outputs.
    pub summarize: fn(&[Output]) -> Option<Vec<u8>>,
}

impl Codec {
    fn of<P: Part>() -> Codec {
        Codec {
            encode: |output| encode(&downcast::<P>(output)),
            decode: |bytes| Some(Box::new(decode::<P>(bytes)?)),
            summarize: |outputs| {
                let parts: Vec<&P> = outputs.iter().filter_map(|it| it.downcast_ref()).collect();
                P::summary(&parts).as_ref().map(encode)
            },
        }
    }
}

thread_local! {
    static ALLOCATION: Allocation = Allocation::of_this_thread();
}

/// The time and the memory that a query may use before it yields.
#[derive(Clone, Copy)]
pub struct Slice {
    scale: TickScale,
    /// Clock ticks at the start of the query, and at the end of the slice.
    begun: u64,
    until: u64,
    /// The balance of this thread's allocations at which the slice ends, modulo 2^64.
    balance_max: Option<u64>,
}

impl Slice {
    /// The only slice of a query that cannot yield.
    pub fn unlimited(scale: TickScale) -> Slice {
        Slice {
            scale,
            begun: ticks(),
            until: u64::MAX,
            balance_max: None,
        }
    }

    /// A slice of the same query that starts now.
    #[must_use]
    pub fn renewed(self) -> Slice {
        Slice {
            until: ticks() + self.scale.ticks(SLICE_NS),
            balance_max: None,
            ..self
        }
    }

    /// The same slice, which also ends when this thread has allocated this many more bytes.
    #[must_use]
    pub fn with_room(self, bytes: usize) -> Slice {
        let balance = ALLOCATION.with(Allocation::balance);
        Slice {
            balance_max: Some(balance.wrapping_add(bytes as u64)),
            ..self
        }
    }

    /// Whether its memory is used up.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.balance_max
            .is_some_and(|max| ALLOCATION.with(Allocation::balance).wrapping_sub(max) as i64 > 0)
    }

    /// False within EXEC and scripts.
    pub fn can_yield(&self) -> bool {
        self.until != u64::MAX
    }

    /// Whether the query should yield.
    #[inline]
    pub fn is_over(&self) -> bool {
        ticks() >= self.until || self.is_full()
    }

    /// The time since the query began.
    pub fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.scale.ns(ticks().saturating_sub(self.begun)))
    }
}

/// The keys that a client may read with one command. The default may read all.
#[derive(Clone, Default)]
pub struct Reader {
    /// The declared name of the command.
    pub command: &'static str,
    restricted: Option<Arc<Restricted>>,
}

struct Restricted {
    user: Arc<User>,
    command: u16,
    first_argument: Box<[u8]>,
    db: u32,
    has_hidden_keys: bool,
}

impl Reader {
    /// The permissions of `client` for a request.
    pub fn of(client: &Client, command: &Registered, args: &Args<'_>) -> Reader {
        let is_restricted = !client.is_trusted() && !client.primary;
        let restricted = is_restricted.then(|| {
            Arc::new(Restricted {
                user: client.user.clone(),
                command: command.id,
                first_argument: args.opt(1).unwrap_or_default().into(),
                db: args.caller.db,
                has_hidden_keys: client.has_hidden_keys(),
            })
        });
        Reader {
            command: command.spec.name,
            restricted,
        }
    }

    /// Whether its permissions have to be checked.
    pub fn is_restricted(&self) -> bool {
        self.restricted.is_some()
    }

    /// Whether it is another cluster node.
    pub fn is_node(&self) -> bool {
        self.restricted
            .as_ref()
            .is_some_and(|it| it.user.name() == NODE_USER)
    }

    /// Whether it may read this key.
    pub fn may_read(&self, key: &[u8]) -> bool {
        self.allows(key, false, Need::READ)
    }

    /// Whether it may learn the name of this key, which the permission to read or to write the key allows.
    #[inline]
    pub fn may_see(&self, key: &[u8]) -> bool {
        self.restricted.as_ref().is_none_or(|restricted| {
            !restricted.has_hidden_keys || restricted.user.may_see_key(restricted.db, key)
        })
    }

    /// Whether it may use every key that starts with `prefix`.
    pub fn may_use_prefix(&self, prefix: &[u8], need: Need) -> bool {
        self.allows(prefix, true, need)
    }

    fn allows(&self, name: &[u8], is_prefix: bool, need: Need) -> bool {
        self.restricted.as_ref().is_none_or(|it| {
            it.user.may_find(
                (it.command, &it.first_argument),
                it.db,
                name,
                is_prefix,
                need,
            )
        })
    }
}

/// The slots whose keys must all be on this cluster node while a query runs.
#[derive(Clone, Copy)]
struct Coverage {
    /// `None` for all slots.
    slot: Option<Slot>,
    caller: Caller,
}

impl Coverage {
    fn check(&self, shard: &Shard) -> Result<(), ErrorReply> {
        super::routing::require_whole_slots(shard, self.slot, &self.caller)
    }
}

/// Whether a query involves other cluster nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// It cannot wait for them.
    Atomic,
    /// It has not needed them.
    Undecided,
    /// It runs on all primaries.
    Coordinator,
    /// It is a part of another node's query.
    Participant,
}

/// Connects a cursor with the queries that open and read it, so that the engine can count its memory.
#[derive(Default)]
pub struct CursorAccount {
    /// The estimated size of its rows when it was opened, and zero until then.
    pub opened_bytes: AtomicUsize,
    /// Its place among the large queries (`mesh/large_queries.rs`).
    pub ticket: OnceLock<Box<dyn Any + Send + Sync>>,
}

/// What a query knows when it begins.
pub struct Origin<'a> {
    /// Any shard, for what all of them know: the configuration, the time and the definitions of indexes.
    pub shard: &'a mut Shard,
    /// The client's permissions.
    pub reader: Reader,
    /// The cursor that the query opens, reads or deletes. Set by the command.
    pub cursor: Option<Arc<CursorAccount>>,
    /// The query's clock, which keeps running if it begins again.
    pub clock: Slice,
    /// The query runs within FT.PROFILE. Set by that command.
    pub is_profiled: bool,
    /// Nothing may change between the query's phases, so it holds all shards as within EXEC. Set by the command.
    pub needs_all_shards: bool,
    caller: Caller,
    coverage: Option<Coverage>,
    /// Whether the query involves other nodes.
    pub reach: Reach,
    /// The index of a distributed query.
    pub index: Option<IndexIdentity>,
    /// For a part of another node's query: that node has chosen the phases of revision 4 of the protocol.
    pub is_asked_for_revision_4: bool,
}

impl<'a> Origin<'a> {
    /// The origin of a query that has not yet declared which slots it needs.
    pub fn new(shard: &'a mut Shard, reader: Reader, caller: Caller, slice: &Slice) -> Self {
        Origin {
            shard,
            reader,
            cursor: None,
            clock: *slice,
            is_profiled: false,
            needs_all_shards: false,
            caller,
            coverage: None,
            reach: if slice.can_yield() {
                Reach::Undecided
            } else {
                Reach::Atomic
            },
            index: None,
            is_asked_for_revision_4: false,
        }
    }

    /// Declares that the query needs all keys of a slot, or of all slots if it is `None`. In cluster mode, that may distribute it.
    /// Otherwise it fails unless this node has these keys for as long as it runs.
    pub fn require_slots(&mut self, slot: Option<Slot>) -> Result<(), ErrorReply> {
        let Some(map) = self
            .shard
            .slot_map
            .as_ref()
            .filter(|_| self.reach != Reach::Participant)
        else {
            return Ok(());
        };
        let coverage = Coverage {
            slot,
            caller: self.caller,
        };
        let local = coverage.check(self.shard);
        let needs_others = match &local {
            // Some clients cannot follow a redirection of a command without keys. It remains for when a distributed query would fail.
            Err(error) if error.code() == b"MOVED" => {
                let mut members = map.facts().members.iter();
                map.require_readable().is_ok() && !members.any(|it| it.has_slots && it.is_failing)
            }
            Err(error) => [
                ErrorReply::QUERY_LACKS_SLOTS,
                ErrorReply::QUERY_DURING_MIGRATION,
            ]
            .contains(error),
            // Slots may start to move to a new primary.
            Ok(()) => slot.is_none() && self.reach != Reach::Atomic && !map.facts().is_replica,
        };
        match self.reach {
            _ if !needs_others || !map.shares_catalog() => {
                self.coverage = Some(coverage);
                local
            }
            Reach::Atomic if slot.is_some() => local,
            Reach::Atomic => Err(ErrorReply::QUERY_CANNOT_WAIT),
            _ => {
                self.reach = Reach::Coordinator;
                map.require_readable()
            }
        }
    }

    /// Whether some of its nodes are of version 0.2, with whose phases and outputs the others must agree.
    pub fn has_older_nodes(&self) -> bool {
        self.is_distributed() && self.shard.slot_map.as_deref().is_some_and(has_older_nodes)
    }

    /// The same for version 0.3 or older.
    pub fn has_nodes_of_version_0_3(&self) -> bool {
        self.is_distributed() && self.members().any(|member| member.predates(REVISION_3))
    }

    /// Whether it must have the phases of version 0.5, which loads the results of a search while it ranks them. The coordinator
    /// decides that for all nodes, because they learn of an upgraded node at different times.
    pub fn has_phases_of_version_0_5(&self) -> bool {
        match self.reach {
            Reach::Atomic | Reach::Undecided => false,
            Reach::Coordinator => self.members().any(Member::may_lack_revision_4),
            Reach::Participant => !self.is_asked_for_revision_4,
        }
    }

    fn members(&self) -> impl Iterator<Item = &Member> {
        let map = self.shard.slot_map.iter();
        map.flat_map(|map| &map.facts().members)
    }

    /// Whether several nodes run the query.
    pub fn is_distributed(&self) -> bool {
        matches!(self.reach, Reach::Coordinator | Reach::Participant)
    }
}

/// What a query does next.
pub struct Phase(pub Option<Pending>);

/// A phase that has yet to run.
pub struct Pending {
    /// What precedes the continuation.
    pub work: Work,
    /// The continuation.
    pub then: Merge,
}

/// What precedes a continuation.
pub enum Work {
    /// A task on each shard. With a codec, that includes the shards of other nodes.
    Shards(MakeTask, Option<Codec>),
    /// Other requests.
    Home,
    /// The end of a worker thread's job.
    Worker(Arc<Signal>),
}

impl Phase {
    /// The reply is complete.
    pub const DONE: Phase = Phase(None);

    /// A phase that does `work`, and then continues with `then`.
    pub fn new(work: Work, then: Merge) -> Phase {
        Phase(Some(Pending { work, then }))
    }

    /// Runs a task on each shard, and then `then` with their outputs.
    pub fn scatter<T: Task<Output: Part>>(
        make: impl FnMut() -> T + Send + 'static,
        then: impl FnOnce(Vec<T::Output>, &Slice, &mut Reply<'_>) -> Outcome + Send + 'static,
    ) -> Phase {
        let mut phase = Phase::scatter_locally(make, then);
        if let Some(Pending {
            work: Work::Shards(_, codec),
            ..
        }) = &mut phase.0
        {
            *codec = Some(Codec::of::<T::Output>());
        }
        phase
    }

    /// The same for the shards of this node only.
    pub fn scatter_locally<T: Task>(
        mut make: impl FnMut() -> T + Send + 'static,
        then: impl FnOnce(Vec<T::Output>, &Slice, &mut Reply<'_>) -> Outcome + Send + 'static,
    ) -> Phase {
        let make = move || -> AnyTask {
            let mut task = make();
            Box::new(move |shard, slice| Ok(task.run(shard, slice)?.map(|it| Box::new(it) as _)))
        };
        let then: Merge = Box::new(|outputs, slice, reply| {
            then(outputs.into_iter().map(downcast).collect(), slice, reply)
        });
        Phase::new(Work::Shards(Box::new(make), None), then)
    }

    /// Lets other requests run, and continues with `then`. The reply so far is kept.
    pub fn resume(then: impl FnOnce(&Slice, &mut Reply<'_>) -> Outcome + Send + 'static) -> Phase {
        let then: Merge = Box::new(|_, slice, reply| then(slice, reply));
        Phase::new(Work::Home, then)
    }

    /// Continues with `then` when a worker has finished.
    pub fn after(
        signal: Arc<Signal>,
        then: impl FnOnce(&Slice, &mut Reply<'_>) -> Outcome + Send + 'static,
    ) -> Phase {
        Phase::new(
            Work::Worker(signal),
            Box::new(|_, slice, reply| then(slice, reply)),
        )
    }

    /// Continues with `last` when this phase and those that follow from it have completed their reply.
    #[must_use]
    pub fn followed_by(
        self,
        last: impl FnOnce(&Slice, &mut Reply<'_>) -> Outcome + Send + 'static,
    ) -> Phase {
        let Some(Pending { work, then }) = self.0 else {
            return Phase::resume(last);
        };
        let then: Merge = Box::new(|outputs, slice, reply| match then(outputs, slice, reply)? {
            Phase(None) => last(slice, reply),
            next => Ok(next.followed_by(last)),
        });
        Phase::new(work, then)
    }
}

fn downcast<T: 'static>(output: Output) -> T {
    *output
        .downcast()
        .expect("an output comes from a task of its phase")
}

/// A task on its way to a shard and back.
pub struct Job {
    /// The index of its shard.
    pub shard: usize,
    /// The slices that it has had.
    pub slices: u32,
    /// The bytes that it may allocate in this round even under backpressure.
    pub room: usize,
    task: AnyTask,
    result: Option<Result<Output, ErrorReply>>,
    clock: Slice,
    coverage: Option<Coverage>,
}

impl Job {
    /// Whether it needs no more slices.
    pub fn is_done(&self) -> bool {
        self.result.is_some()
    }

    /// Runs it for one slice, which may allocate about `room` bytes.
    pub fn run(&mut self, shard: &mut Shard, room: usize) {
        self.run_within(shard, &self.clock.renewed().with_room(room));
    }

    fn run_within(&mut self, shard: &mut Shard, slice: &Slice) {
        debug_assert!(shard.index == self.shard && !self.is_done());
        self.slices += 1;
        let covered = self.coverage.map_or(Ok(()), |it| it.check(shard));
        shard.keyspace.read_error.take(); // from background work
        let result = covered.and_then(|()| (self.task)(shard, slice));
        self.result = shard
            .keyspace
            .read_error
            .take()
            .map_or(result, Err)
            .transpose();
    }
}

/// A query that has begun.
pub struct Query {
    /// The jobs of the current phase, except those that are on their way.
    pub jobs: Vec<Box<Job>>,
    /// The number of completed phases.
    pub phase: usize,
    /// What the current phase waits for instead of jobs. The core takes it, and merges after the signal.
    pub awaited: Option<Arc<Signal>>,
    /// See [`Origin::cursor`].
    pub cursor: Option<Arc<CursorAccount>>,
    /// Other nodes contribute to it.
    pub is_distributed: bool,
    /// See [`Origin::needs_all_shards`].
    pub needs_all_shards: bool,
    /// Its only job yields the query that replaces it.
    is_restarting: bool,
    then: Option<Merge>,
    out: Vec<u8>,
    error: Option<ErrorReply>,
    reply_budget: Budget,
    resp3: bool,
    home: usize,
    shards: usize,
    clock: Slice,
    coverage: Option<Coverage>,
}

/// Runs a merge step. `budget` is for the whole reply, including what earlier steps have written.
fn merge_into(
    mut reply: Reply<'_>,
    mut budget: Budget,
    then: Merge,
    outputs: Vec<Output>,
    slice: &Slice,
) -> Outcome {
    budget.charge(reply.written())?;
    reply.set_budget(budget);
    let next = then(outputs, slice, &mut reply)?;
    reply
        .check()
        .inspect_err(|_| *reply.buffer() = Vec::new())?;
    Ok(next)
}

impl Query {
    /// Parses a request.
    pub fn begin(
        begin: BeginFn,
        shard: &mut Shard,
        reader: Reader,
        args: &Args<'_>,
        clock: Slice,
    ) -> Query {
        let (caller, mut out) = (args.caller, Vec::new());
        let mut origin = Origin::new(shard, reader, caller, &clock);
        let mut outcome = begin(&mut origin, args, &mut Reply::new(&mut out, caller.resp3));
        let (coverage, cursor) = (origin.coverage, origin.cursor.take());
        let needs_all_shards = origin.needs_all_shards;
        let is_distributed = origin.reach == Reach::Coordinator;
        if is_distributed {
            outcome = outcome.map(|phase| distribute(phase, origin, args));
        }
        let mut query = Query {
            jobs: Vec::new(),
            phase: 0,
            cursor,
            is_distributed,
            needs_all_shards,
            is_restarting: false,
            then: None,
            out,
            error: None,
            reply_budget: shard.reply_budget(),
            resp3: caller.resp3,
            coverage,
            awaited: None,
            home: shard.index,
            shards: shard.keyspace.shards(),
            clock,
        };
        query.enter(outcome);
        query
    }

    /// The cursor that it has opened or advanced. With one, it cannot begin again.
    pub fn open_cursor(&self) -> Option<&Arc<CursorAccount>> {
        self.cursor
            .as_ref()
            .filter(|it| it.opened_bytes.load(Relaxed) > 0)
    }

    /// Discards all results. The next job parses the request again.
    pub fn restart(&mut self, begin: BeginFn, reader: Reader, args: &Args<'_>) {
        let (caller, args) = (args.caller, OwnedArgs::copy_of(args));
        (self.jobs, self.out, self.error, self.awaited, self.coverage) = Default::default();
        self.is_restarting = true;
        self.then = Some(Box::new(|_, _, _| Ok(Phase::DONE)));
        let task: AnyTask = Box::new(move |shard, slice| {
            let query = Query::begin(begin, shard, reader.clone(), &args.args(caller), *slice);
            Ok(Some(Box::new(query)))
        });
        self.add_job(self.home, task);
    }

    /// Runs a request to its end. `held` are all shards, in order.
    pub fn run_atomically(
        begin: BeginFn,
        held: &mut [&mut Shard],
        reader: Reader,
        args: &Args<'_>,
    ) -> Query {
        let slice = Slice::unlimited(TickScale::measured());
        let mut query = Query::begin(begin, held[0], reader, args, slice);
        query.run_on(held, &slice);
        query
    }

    /// Runs phases until the reply is complete or the slice is over. `held` are all shards, in order.
    pub fn run_on(&mut self, held: &mut [&mut Shard], slice: &Slice) {
        while !self.is_done() && self.awaited.is_none() && !slice.is_over() {
            for job in self.jobs.iter_mut().filter(|job| !job.is_done()) {
                job.run_within(held[job.shard], slice);
            }
            self.merge_within(slice);
        }
    }

    /// Begins the next phase if all jobs are done. None may be on its way.
    pub fn merge(&mut self) {
        self.merge_within(&self.clock.renewed());
    }

    fn merge_within(&mut self, slice: &Slice) {
        let has_failed = self
            .jobs
            .iter()
            .any(|job| matches!(job.result, Some(Err(_))));
        let is_due = has_failed || self.jobs.iter().all(|job| job.is_done());
        let Some(then) = self.then.take_if(|_| is_due) else {
            return;
        };
        self.jobs.sort_unstable_by_key(|job| job.shard);
        let mut outputs: Result<Vec<_>, _> =
            self.jobs.drain(..).filter_map(|job| job.result).collect();
        if self.is_restarting
            && let Ok(outputs) = &mut outputs
        {
            *self = downcast(outputs.remove(0));
            return;
        }
        let reply = Reply::new(&mut self.out, self.resp3);
        let outcome =
            outputs.and_then(|outputs| merge_into(reply, self.reply_budget, then, outputs, slice));
        self.phase += 1;
        self.enter(outcome);
    }

    fn enter(&mut self, outcome: Outcome) {
        match outcome {
            Err(error) => self.error = Some(error),
            Ok(Phase(None)) => {}
            Ok(Phase(Some(Pending {
                work: Work::Shards(mut make, _),
                then,
            }))) => {
                (0..self.shards).for_each(|shard| self.add_job(shard, make()));
                self.then = Some(then);
            }
            Ok(Phase(Some(Pending {
                work: Work::Worker(signal),
                then,
            }))) => (self.awaited, self.then) = (Some(signal), Some(then)),
            Ok(Phase(Some(Pending {
                work: Work::Home,
                then,
            }))) => self.resume_at_home(then),
        }
    }

    /// Makes a continuation a job for the home shard, so that it takes turns with other long work. It takes the reply along.
    fn resume_at_home(&mut self, then: Merge) {
        let (mut work, resp3) = (Some((then, std::mem::take(&mut self.out))), self.resp3);
        let budget = self.reply_budget;
        let task: AnyTask = Box::new(move |_, slice| {
            let (then, mut out) = work.take().expect("a finished job does not run again");
            let next = merge_into(Reply::new(&mut out, resp3), budget, then, Vec::new(), slice)?;
            Ok(Some(Box::new((out, next))))
        });
        self.add_job(self.home, task);
        self.then = Some(Box::new(|mut outputs, _, reply| {
            let (out, next): (Vec<u8>, Phase) = downcast(outputs.remove(0));
            *reply.buffer() = out;
            Ok(next)
        }));
    }

    fn add_job(&mut self, shard: usize, task: AnyTask) {
        let (clock, coverage) = (self.clock, self.coverage);
        self.jobs.push(Box::new(Job {
            shard,
            slices: 0,
            room: 0,
            task,
            result: None,
            clock,
            coverage,
        }));
    }

    /// Ends it with an error if it has run for long. Called while its connection is half-closed.
    pub fn cancel_if_abandoned(&mut self) {
        if !self.is_done() && self.clock.elapsed() > ABANDONED_AFTER {
            (self.then, self.error) = (None, Some(error_texts::QUERY_ABANDONED));
        }
    }

    /// Ends it with this reply.
    pub fn abort(&mut self, reply: Vec<u8>) {
        (self.then, self.out) = (None, reply);
    }

    /// Whether the reply is complete.
    pub fn is_done(&self) -> bool {
        self.then.is_none()
    }

    /// The error with which it has ended.
    pub fn error(&self) -> Option<&ErrorReply> {
        self.error.as_ref()
    }

    /// The size of the reply so far.
    pub fn reply_bytes(&self) -> usize {
        self.out.len()
    }

    /// The reply of a query that is done.
    pub fn into_reply(self) -> Result<Vec<u8>, ErrorReply> {
        self.error.map_or(Ok(self.out), Err)
    }
}
