//! Requests on a large document. Each gets about a millisecond on its shard, and starts again on a worker if it needs more.

use super::access::{Outcome, finish, limits, peek};
use crate::keyspace::pins;
use crate::resp::ErrorReply;
use crate::resp::request::{Args, Key};
use crate::shard::{Shard, offload};
use crate::structures::json::{Budget, Document, Editor, Json, Updated};

/// Searching this much text takes about as long as the work on one element of a collection.
const BYTES_PER_ELEMENT: usize = 32;

/// Whether a request on this document may be long.
#[inline]
pub(super) fn is_large(root: Json<'_>) -> bool {
    offload::is_long(root.text_len() / BYTES_PER_ELEMENT)
}

/// Runs a read with its budget.
#[inline]
pub(super) fn read_or_offload(
    args: &Args<'_>,
    root: Json<'_>,
    read: impl FnOnce(&mut Budget) -> Outcome,
) -> Outcome {
    let is_attempt = args.caller.waits && is_large(root);
    let mut budget = match is_attempt {
        true => Budget::short(),
        false => Budget::of(root),
    };
    let outcome = read(&mut budget);
    match is_attempt && budget.is_spent() {
        true => Err(ErrorReply::LONG_READ),
        false => outcome,
    }
}

/// Like `access::try_update`, for a large document that has been looked up. A worker changes a copy, which shares the unchanged parts.
#[inline(never)]
pub(super) fn update_or_offload<T: Send + 'static>(
    shard: &mut Shard,
    args: &Args<'_>,
    key: &Key<'_>,
    event: &'static str,
    operation: impl FnOnce(&mut Editor<'_>) -> Result<T, ErrorReply>,
) -> Result<(T, bool), ErrorReply> {
    let limits = limits(shard);
    let updated: Updated<Result<T, ErrorReply>> = if pins::is_reading() {
        let document = peek(shard, args, key)?.expect("the document is pinned");
        let mut copy = document.copy();
        if !offload::fits_allowance(shard, &copy) {
            return Err(offload::complete(())); // the shard changes it in place
        }
        let mut updated = copy.update(limits, operation);
        updated.removed = None;
        return Err(offload::complete((
            updated.is_changed.then_some(copy),
            updated,
        )));
    } else if let Some((copy, updated)) = offload::take_prepared::<(Option<Document>, _)>() {
        if let Some(copy) = copy {
            shard.put_changed_copy(&args.caller, key, copy);
        }
        updated
    } else {
        let document = shard.write_as::<Document>(&args.caller.again(), key)?;
        document
            .expect("it has just been found")
            .update(limits, |editor| match args.caller.waits {
                true => editor
                    .attempt(operation)
                    .unwrap_or(Err(ErrorReply::LONG_WRITE)),
                false => operation(editor),
            })
    };
    let is_changed = updated.is_changed;
    Ok((finish(shard, args, key, event, updated)?, is_changed))
}
