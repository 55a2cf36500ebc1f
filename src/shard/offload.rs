//! How a handler passes long work to a worker thread (`engine/request/long_command.rs`).
//!
//! It calls [`read`] or [`prepare`] after its lookups and before any change. If the work is long, that fails with a marker, and the handler
//! runs again on the worker, with a shard that has only the request's declared keys.

use std::any::Any;
use std::cell::Cell;

use crate::keyspace::pins;
use crate::resp::ErrorReply;
use crate::resp::request::Args;

/// Work on this many elements is long. It takes one to a few milliseconds, and passing it on about 0.1.
pub const LONG_ELEMENTS: usize = 8192;
/// Copying or scanning this many bytes of a string takes about as long as the work on one element.
pub const BYTES_PER_ELEMENT: usize = 512;

/// The result of a computation, of a type that only its handler knows.
pub type Prepared = Box<dyn Any + Send>;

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
        PREPARED.set(Some(Box::new(result)));
        return Err(ErrorReply::LONG_WRITE);
    }
    Ok(result)
}

/// The worker's result, if the running request has one.
pub fn take_prepared<T: 'static>() -> Option<T> {
    Some(*PREPARED.take()?.downcast().ok()?)
}

#[inline]
fn is_long(elements: usize) -> bool {
    elements >= LONG_ELEMENTS || cfg!(test) && IS_FORCED.get()
}
