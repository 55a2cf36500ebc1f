//! Requests on a large document. Each gets about a millisecond on its shard, and starts again on a worker if it needs more.

use super::access::{Outcome, finish};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Insertion, Reply};
use slotwise_json::{Budget, Document, Editor, Json, UpdateLimits};
use slotwise_shard::Shard;
use slotwise_shard::job::{self, Handled, Job};

/// Searching this much text takes about as long as the work on one element of a collection.
const BYTES_PER_ELEMENT: usize = 32;

/// Whether a request on this document may be long.
#[inline]
pub(super) fn is_large(root: Json<'_>) -> bool {
    job::is_long(root.text_len() / BYTES_PER_ELEMENT)
}

/// Runs a read with its budget.
#[inline]
pub(super) fn read(
    root: Json<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
    work: impl Fn(Json<'_>, &Args<'_>, &mut Reply<'_>, &mut Budget) -> Outcome + Send + 'static,
) -> Handled {
    let (is_attempt, start) = (args.caller.waits && is_large(root), reply.deferred());
    let mut budget = if is_attempt {
        Budget::short()
    } else {
        Budget::of(root)
    };
    let outcome = work(root, args, reply, &mut budget);
    if !(is_attempt && budget.is_spent()) {
        return outcome.map(|()| None);
    }
    reply.rewind(start);
    Ok(Some(Job::read(None, move |values, args, reply| {
        let root = values.only::<Document>().root();
        work(root, args, reply, &mut Budget::of(root))
    })))
}

/// The job for `access::try_update`. It changes a copy of the document, which shares the unchanged parts.
pub(super) fn update<T: Send + 'static>(
    limits: UpdateLimits,
    event: &'static str,
    operation: impl Fn(&mut Editor<'_>, &mut Reply<'_>) -> Result<T, ErrorReply> + Send + 'static,
    then: impl FnOnce(&mut Shard, &Args<'_>, &mut Reply<'_>, Option<(T, bool)>) -> Outcome
    + Send
    + 'static,
) -> Box<Job> {
    Job::write(
        None,
        move |values, args| {
            let (mut copy, mut out) = (values.only::<Document>().copy(), Vec::new());
            let mut updated = copy.update(limits, |editor| {
                operation(editor, &mut Reply::new(&mut out, args.caller.resp3))
            });
            updated.removed = None;
            (updated.is_changed.then_some(copy), updated, out)
        },
        move |shards, args, reply, (copy, updated, mut out)| {
            let (key, is_changed) = (args.key(1), updated.is_changed);
            let shard = shards.of(&key);
            if let Some(copy) = copy {
                shard.put_changed_copy(&args.caller, &key, copy);
            }
            let result = finish(shard, args, &key, event, updated)?;
            if args.caller.borrows
                && let Some(last) = out.pop()
            {
                // A shared string belongs to the reply that has the next byte.
                let text = std::mem::replace(&mut out, vec![last]);
                shard
                    .shared_strings
                    .push(Insertion::owned(reply.written(), text));
            }
            reply.buffer().append(&mut out);
            then(shard, args, reply, Some((result, is_changed)))
        },
    )
}
