//! The work of a long command, which its handler returns for a worker thread (`engine/request/long_command.rs`).
//!
//! A handler looks up its keys, and passes the rest of its work to a function of this module as closures. They run at once if the work
//! is short or the request cannot wait. Otherwise the same closures become a [`Job`]. They own what they capture and get values by
//! shared reference, so the compiler checks that a worker reaches no shard and changes no value.

use std::cell::Cell;
use std::sync::Arc;

use super::{Shard, Shards};
use slotwise_foundation::base::budget::Budget;
use slotwise_foundation::base::test_mode;
use slotwise_foundation::resp::request::{Args, Key};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::entry::Reader;
use slotwise_store::keyspace::{FromEntry, KeyEntry};

/// Work on this many elements is long. It takes one to a few milliseconds, and passing it on about 0.1.
pub const LONG_ELEMENTS: usize = 8192;

/// Copying or scanning this many bytes of a string takes about as long as the work on one element.
pub const BYTES_PER_ELEMENT: usize = 512;

/// A reply of this many bytes is long, however few elements it has.
const LONG_REPLY_BYTES: usize = 1 << 20;

thread_local! {
    /// Set by tests: all work counts as long.
    pub static IS_FORCED: Cell<bool> = const { Cell::new(false) };
}

type Outcome = Result<(), ErrorReply>;

/// What the handler of a long command returns: a job, unless it has finished.
pub type Handled = Result<Option<Box<Job>>, ErrorReply>;

/// The last step of a write. It runs with the shards, and only if the keys are as the computation has seen them.
pub type Store = Box<dyn FnOnce(&mut Shards<'_>, &Args<'_>, &mut Reply<'_>) -> Outcome + Send>;

/// Makes the function for the command table from a handler that returns [`Handled`].
#[macro_export]
macro_rules! long {
    ($handler:expr) => {
        |target, args, reply| {
            if let Some(job) = $handler(target, args, reply)? {
                target.pass_to_engine(job, reply);
            }
            Ok(())
        }
    };
}
pub use long;

/// A computation over the values of a request's declared keys.
pub struct Job {
    /// What it needs and does.
    pub kind: Kind,
    /// The number of elements that it works on, if that is known.
    pub elements: Option<usize>,
    budget: Budget,
    work: Box<
        dyn FnOnce(&Values<'_, '_>, &Args<'_>, &mut Reply<'_>) -> Result<Option<Store>, ErrorReply>
            + Send,
    >,
}

/// The kinds of [`Job`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// It writes the reply from the values.
    Read,
    /// It writes the reply from data of its own, so no key is locked.
    Detached,
    /// It computes a [`Store`].
    Write,
}

/// The result of a [`Job`].
pub enum Computed {
    /// The reply to a read.
    Reply(Result<Vec<u8>, ErrorReply>),
    /// The last step of a write.
    Store(Store),
}

impl Job {
    /// A job that writes the rest of the reply.
    #[cold]
    pub fn read(
        elements: Option<usize>,
        work: impl FnOnce(&Values<'_, '_>, &Args<'_>, &mut Reply<'_>) -> Outcome + Send + 'static,
    ) -> Box<Job> {
        Box::new(Job {
            kind: Kind::Read,
            elements,
            budget: Budget::UNLIMITED,
            work: Box::new(|values, args, reply| work(values, args, reply).map(|()| None)),
        })
    }

    /// A job that writes the rest of the reply from what it has captured.
    pub fn detached(work: impl FnOnce(&mut Reply<'_>) -> Outcome + Send + 'static) -> Box<Job> {
        let mut job = Job::read(None, |_, _, reply| work(reply));
        job.kind = Kind::Detached;
        job
    }

    /// A job that computes what `store` writes. Its handler must not have changed anything.
    #[cold]
    pub fn write<T: Send + 'static>(
        elements: Option<usize>,
        compute: impl FnOnce(&Values<'_, '_>, &Args<'_>) -> T + Send + 'static,
        store: impl FnOnce(&mut Shards<'_>, &Args<'_>, &mut Reply<'_>, T) -> Outcome + Send + 'static,
    ) -> Box<Job> {
        Box::new(Job {
            kind: Kind::Write,
            elements,
            budget: Budget::UNLIMITED,
            work: Box::new(|values, args, _| {
                let result = compute(values, args);
                Ok(Some(Box::new(|shards, args, reply| {
                    store(shards, args, reply, result)
                })))
            }),
        })
    }

    /// Lowers the budget of the reply, if it is higher than this.
    pub fn limit_reply(&mut self, budget: Budget) {
        self.budget = self.budget.min(budget);
    }

    /// Runs the job with these entries, which are sorted by key. `out` has what its handler has replied.
    pub fn run(self, entries: &[KeyEntry], args: &Args<'_>, mut out: Vec<u8>) -> Computed {
        let reply = &mut Reply::new(&mut out, args.caller.resp3).within(self.budget);
        let outcome = match (self.work)(&Values::Shared(entries), args, reply) {
            Ok(Some(store)) => return Computed::Store(store),
            outcome => outcome.and_then(|_| Ok(reply.check()?)),
        };
        out.shrink_to_fit();
        Computed::Reply(outcome.map(|()| out))
    }
}

impl Shard {
    /// Leaves the job of a long command for the engine, which runs it on a worker thread.
    #[cold]
    pub fn pass_to_engine(&mut self, mut job: Box<Job>, reply: &Reply<'_>) {
        job.budget = reply.budget();
        assert!(self.job.replace(job).is_none(), "the engine takes each job");
    }
}

impl Shards<'_> {
    /// Like [`Shard::pass_to_engine`], for a command with several shards.
    pub fn pass_to_engine(&mut self, job: Box<Job>, reply: &Reply<'_>) {
        self.any().pass_to_engine(job, reply);
    }

    /// The entries of those `keys` that exist, for a job that `reader` runs.
    pub fn share(&mut self, db: usize, keys: &[Key<'_>], reader: &Arc<Reader>) -> Vec<KeyEntry> {
        let share = |key| {
            Values::Held(self, db).entry(key)?;
            Some(
                self.of(key)
                    .keyspace
                    .find_to_move(db, key)?
                    .share(reader, |it| Box::new(it.copy())),
            )
        };
        keys.iter().filter_map(share).collect()
    }
}

/// Read access to the declared keys of a request.
pub enum Values<'a, 's> {
    /// In this database of the held shards.
    Held(&'a Shards<'s>, usize),
    /// On a worker, sorted by key.
    Shared(&'a [KeyEntry]),
}

impl<'a> Values<'a, '_> {
    /// The entry of a key, unless it has expired. This does not count as an access.
    pub fn entry(&self, key: &Key<'_>) -> Option<&'a KeyEntry> {
        match *self {
            Values::Held(shards, db) => {
                let shard = shards.at(key);
                shard.keyspace.find(db, key).filter(|it| !shard.is_due(it))
            }
            Values::Shared(all) => {
                all.get(all.binary_search_by_key(&key.bytes, KeyEntry::key).ok()?)
            }
        }
    }

    /// The value of a key, if it has this type.
    pub fn get<I: FromEntry>(&self, key: &Key<'_>) -> Option<&'a I> {
        I::of_entry(self.entry(key)?)
    }

    /// For a job with one key: the value that its handler has found.
    pub fn only<I: FromEntry>(&self) -> &'a I {
        let Values::Shared([entry]) = *self else {
            panic!("the job has one value")
        };
        I::of_entry(entry).expect("a shared value keeps its type")
    }
}

/// How much a computation may do on its shard. When the limit refuses more, the computation has to return, and starts again on a worker.
pub struct Limit {
    elements: usize,
    reply_bytes: usize,
    /// The number of elements that were refused.
    refused: Option<usize>,
}

impl Limit {
    fn none() -> Limit {
        Limit {
            elements: usize::MAX,
            reply_bytes: usize::MAX,
            refused: None,
        }
    }

    #[inline]
    fn of(args: &Args<'_>, reply: &Reply<'_>) -> Limit {
        let elements = if is_long(0) { 0 } else { LONG_ELEMENTS };
        match args.caller.waits {
            true => Limit {
                elements,
                reply_bytes: reply.written() + LONG_REPLY_BYTES,
                refused: None,
            },
            false => Limit::none(),
        }
    }

    /// The least number of elements that it refuses; `usize::MAX` if there is no limit.
    pub fn elements(&self) -> usize {
        self.elements
    }

    /// Whether the computation may work on this many elements in all.
    #[inline]
    pub fn allows(&mut self, elements: usize) -> bool {
        let is_allowed = elements < self.elements || self.elements == usize::MAX;
        if !is_allowed {
            self.refused = Some(elements);
        }
        is_allowed
    }

    /// Whether the computation may add to this reply.
    #[inline]
    pub fn allows_more(&mut self, reply: &Reply<'_>) -> bool {
        reply.written() < self.reply_bytes || self.allows(LONG_ELEMENTS)
    }

    /// The length of refused work. It is unknown if the computation has counted up to the limit.
    fn estimate(&self) -> Option<usize> {
        self.refused.filter(|it| *it > LONG_ELEMENTS)
    }
}

/// Whether the work on this many elements is long.
#[inline]
pub fn is_long(elements: usize) -> bool {
    elements >= LONG_ELEMENTS || test_mode::is_on() && IS_FORCED.get()
}

/// Replies from about this many elements of the request's only value.
#[inline]
pub fn read<I: FromEntry>(
    input: &I,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
    elements: usize,
    work: impl FnOnce(&I, &Args<'_>, &mut Reply<'_>) -> Outcome + Send + 'static,
) -> Handled {
    if !(is_long(elements) && args.caller.waits) {
        return work(input, args, reply).map(|()| None);
    }
    Ok(Some(Job::read(Some(elements), |values, args, reply| {
        work(values.only(), args, reply)
    })))
}

/// Replies with an array that has one element for each argument after the key.
#[inline]
pub fn read_each<I: FromEntry>(
    input: Option<&I>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
    write: impl Fn(Option<&I>, &[u8], &mut Reply<'_>) -> Outcome + Send + 'static,
) -> Handled {
    reply.array(args.len() - 2);
    let work = move |input: Option<&I>, args: &Args<'_>, reply: &mut Reply<'_>| {
        args.iter_from(2).try_for_each(|it| write(input, it, reply))
    };
    match input {
        Some(input) => read(input, args, reply, args.len(), move |input, args, reply| {
            work(Some(input), args, reply)
        }),
        None => work(None, args, reply).map(|()| None),
    }
}

/// Like [`read`], for work whose length shows only while it runs.
#[inline]
pub fn scan<I: FromEntry>(
    input: &I,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
    mut work: impl FnMut(&I, &Args<'_>, &mut Reply<'_>, &mut Limit) -> Outcome + Send + 'static,
) -> Handled {
    let exceeded = attempt(args, reply, |reply, limit| work(input, args, reply, limit))?;
    Ok(exceeded.map(|it| {
        Job::read(it.estimate(), move |values, args, reply| {
            work(values.only(), args, reply, &mut Limit::none())
        })
    }))
}

/// Like [`scan`], for several keys.
#[inline]
pub fn scan_keys(
    shards: &Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
    work: impl Fn(&Values<'_, '_>, &Args<'_>, &mut Reply<'_>, &mut Limit) -> Outcome + Send + 'static,
) -> Handled {
    let exceeded = attempt(args, reply, |reply, limit| {
        work(&Values::Held(shards, args.db()), args, reply, limit)
    })?;
    Ok(exceeded.map(|it| {
        Job::read(it.estimate(), move |values, args, reply| {
            work(values, args, reply, &mut Limit::none())
        })
    }))
}

/// Runs a read on the shard. If it exceeds its limit, takes back its reply and returns that limit.
#[inline]
fn attempt(
    args: &Args<'_>,
    reply: &mut Reply<'_>,
    work: impl FnOnce(&mut Reply<'_>, &mut Limit) -> Outcome,
) -> Result<Option<Limit>, ErrorReply> {
    let (start, mut limit) = (reply.deferred(), Limit::of(args, reply));
    let outcome = work(reply, &mut limit);
    if limit.refused.is_none() {
        return outcome.map(|()| None);
    }
    reply.rewind(start);
    Ok(Some(limit))
}

/// Computes a result from the values, and stores it. `compute` returns `None` if its limit refuses the work.
#[inline]
pub fn write<T: Send + 'static>(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
    compute: impl Fn(&Values<'_, '_>, &Args<'_>, &mut Limit) -> Option<T> + Send + 'static,
    store: impl FnOnce(&mut Shards<'_>, &Args<'_>, &mut Reply<'_>, T) -> Outcome + Send + 'static,
) -> Handled {
    let mut limit = Limit::of(args, reply);
    if let Some(result) = compute(&Values::Held(shards, args.db()), args, &mut limit) {
        return store(shards, args, reply, result).map(|()| None);
    }
    Ok(Some(Job::write(
        limit.estimate(),
        move |values, args| compute(values, args, &mut Limit::none()).expect("there is no limit"),
        store,
    )))
}
