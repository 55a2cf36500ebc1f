//! How a handler passes long work to a worker thread (`engine/request/long_command.rs`).
//!
//! It calls [`read`] or [`prepare`] after its lookups and before any change. If the work is long, that fails with a marker, and the handler
//! runs again on the worker, with a shard that has only the request's declared keys.
//!
//! A removal whose result is known in advance takes effect at once instead, and the handler passes the work to [`defer`].
//! A handler that reads undeclared keys alternates between the worker and its shards with [`suspend`].

use std::any::Any;
use std::cell::Cell;
use std::sync::Arc;

use super::Shard;
use super::lazy_free::Freeing;
use crate::keyspace::pattern_watch::PatternWatch;
use crate::keyspace::{Downcast, ValueType, pins};
use crate::resp::request::{Args, Key};
use crate::resp::{ErrorReply, Lent, Reply};
use crate::structures::deferred::{Job, Removal};
use crate::structures::entry::Text;

/// Work on this many elements is long. It takes one to a few milliseconds, and passing it on about 0.1.
pub const LONG_ELEMENTS: usize = 8192;
/// Copying or scanning this many bytes of a string takes about as long as the work on one element.
pub const BYTES_PER_ELEMENT: usize = 512;

/// The number of elements from which a copy's size is estimated.
const SIZE_SAMPLES: usize = 16;

/// The result of a computation, of a type that only its handler knows.
pub type Prepared = Box<dyn Any + Send>;

/// Runs a removal on a worker. It gets the hash of the key, whose requests wait, and the memory that the job frees.
pub type Workers = Box<dyn Fn(u64, Freeing, Job) + Send>;

thread_local! {
    /// Passes that result out of the handler on the worker, and into it on the core.
    pub static PREPARED: Cell<Option<Prepared>> = const { Cell::new(None) };
    /// Set by the simulator: all work counts as long.
    pub static IS_FORCED: Cell<bool> = const { Cell::new(false) };
}

/// Lets the worker write the reply if the rest of the handler reads about this many elements, and that is long.
#[inline]
pub fn read(args: &Args<'_>, elements: usize) -> Result<(), ErrorReply> {
    match is_long(elements) && args.caller.waits {
        true => Err(ErrorReply::LONG_READ),
        false => Ok(()),
    }
}

/// For work whose length shows only while it runs: the number of elements after which the handler stops, and calls [`read`] with it.
#[inline]
pub fn search_limit(args: &Args<'_>) -> usize {
    match args.caller.waits {
        true => LONG_ELEMENTS,
        false => usize::MAX,
    }
}

/// For a read that ends when it has found `wanted` of `elements`. `find` gets how many it may examine, and returns how many it has found.
#[inline]
pub fn search(
    args: &Args<'_>,
    elements: usize,
    wanted: usize,
    find: impl FnOnce(usize) -> usize,
) -> Result<usize, ErrorReply> {
    read(args, elements.min(wanted))?;
    let found = find(search_limit(args));
    if found < wanted {
        read(args, elements)?;
    }
    Ok(found)
}

/// Computes what a write stores, from about this many elements. If that is long, the worker does, and the handler then runs a third
/// time on the same data to store the result.
#[inline]
pub fn prepare<T: Send + 'static>(
    args: &Args<'_>,
    elements: usize,
    compute: impl FnOnce() -> T,
) -> Result<T, ErrorReply> {
    if is_long(elements) {
        if args.caller.waits {
            return Err(ErrorReply::LONG_WRITE);
        }
        if let Some(result) = take_prepared() {
            return Ok(result);
        }
    }
    let result = compute();
    if pins::is_reading() {
        return Err(complete(result));
    }
    Ok(result)
}

/// Ends a handler on the worker with the returned marker. Its next run gets `result` from [`take_prepared`].
pub fn complete<T: Send + 'static>(result: T) -> ErrorReply {
    PREPARED.set(Some(Box::new(result)));
    ErrorReply::LONG_WRITE
}

/// Like [`prepare`], for a write that is cheaper in place if no worker helps. It then gets `None`.
pub fn prepare_on_worker<T: Send + 'static>(
    args: &Args<'_>,
    elements: usize,
    compute: impl FnOnce() -> Option<T>,
) -> Result<Option<T>, ErrorReply> {
    prepare(args, elements, || pins::is_reading().then(compute)?)
}

/// A command between two steps.
pub struct Suspended {
    /// The undeclared keys that it reads, once it is ready to. Writes to them wait for it.
    pub watch: Option<Arc<PatternWatch>>,
    /// Only its handler knows the type.
    pub state: Prepared,
}

/// Ends a step with the returned marker. After a step on the shards the handler runs on the worker, and vice versa. It gets a
/// [`Suspended`] from [`take_prepared`], unless a declared key has changed; then it has to run to its end.
pub fn suspend<T: Send + 'static>(watch: Option<Arc<PatternWatch>>, state: T) -> ErrorReply {
    let state = Box::new(state);
    complete(Suspended { watch, state })
}

/// Lets a worker complete a removal from a key.
#[cold]
pub fn defer(shard: &Shard, key: &Key<'_>, removal: Removal) {
    match &shard.workers {
        Some(submit) => submit(
            key.hash,
            Freeing::estimated(removal.bytes_before - removal.bytes_after),
            removal.job,
        ),
        None => (removal.job)(),
    }
}

/// The value from which a write removes up to `count` elements, if that may be long. This does not count as an access.
#[inline]
pub fn source<'a, T: Downcast>(
    shard: &'a Shard,
    args: &Args<'_>,
    key: &Key<'_>,
    count: usize,
) -> Option<&'a T> {
    if !is_long(count) {
        return None;
    }
    let entry = shard.keyspace.find(args.db(), key);
    T::of(entry.filter(|it| !shard.is_due(it))?.boxed()?)
}

/// Whether a worker may build a changed copy of a value, for [`Shard::put_changed_copy`]. One that a snapshot is scanning is changed in place.
pub fn may_replace(shard: &Shard, value: &impl ValueType) -> bool {
    !value.is_walking() && fits_allowance(shard, value)
}

/// Whether a temporary copy of a value fits the allowance for memory in flight. Waiting would not help a larger one.
pub fn fits_allowance(shard: &Shard, value: &impl ValueType) -> bool {
    value.allocated(SIZE_SAMPLES) <= shard.config.in_flight_allowance()
}

/// The end of a write's reply, written by the worker.
pub struct PreparedReply(pub Vec<u8>);

impl PreparedReply {
    /// Collects what `write` writes, which must be at least one element.
    pub fn new(args: &Args<'_>, write: impl FnOnce(&mut Reply<'_>)) -> Self {
        let mut bytes = Vec::new();
        write(&mut Reply::new(&mut bytes, args.caller.resp3));
        PreparedReply(bytes)
    }

    /// Appends it to `reply`, if possible without a copy.
    pub fn append_to(mut self, shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) {
        if !args.caller.borrows {
            return reply.buffer().append(&mut self.0);
        }
        // A shared string belongs to the reply that has the next byte.
        let at = reply.written();
        reply.buffer().extend(self.0.pop());
        let text = Text::new(self.0);
        shard.shared_strings.push(Lent { at, text });
    }
}

/// The worker's result, if the running request has one.
pub fn take_prepared<T: 'static>() -> Option<T> {
    Some(*PREPARED.take()?.downcast().ok()?)
}

/// Whether the work on this many elements is long.
#[inline]
pub fn is_long(elements: usize) -> bool {
    elements >= LONG_ELEMENTS || cfg!(test) && IS_FORCED.get()
}
