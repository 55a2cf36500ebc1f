//! Returns requests to the input that were parsed or batched ahead of time.
//!
//! The parser runs up to 32 requests ahead, so it has to be rewound when one of them cannot begin.
//!
//! A batch also runs ahead: the requests that follow a blocking command such as BLPOP join its batch, on the assumption that it will
//! find data. The functions here record what is needed to take them back. If the command does block, `net/rewind.rs` restores them.
//! The same happens to the reads of a [`Plan::Unreserved`] that follow large replies.

use crate::net::{Batch, Connection};
use slotwise_dispatch::spec::Flags;
use slotwise_dispatch::table::Registered;
use slotwise_shard::transaction::plan::Order;

use crate::request::cursor::{Cursor, Requests};
use crate::request::parse::{Item, Stop};
use crate::request::plan::Plan;

/// The most requests that join a batch after a blocking command. It bounds the work that is wasted if the command does block.
const REWIND_MAX: u32 = 128;

/// Makes the parser continue with the first request that has not begun.
pub(super) fn rewind_parser(
    connection: &mut Connection,
    requests: &Requests,
    cursor: &Cursor,
    stop: &Stop,
) {
    if cursor.long.is_some()
        && let Some(first) = requests.items.first()
    {
        // The long arguments of this request are not in the input buffer, so it cannot be parsed again. The parser keeps the result.
        let spans = &requests.spans[..first.spans_to as usize];
        connection.parser.put_back(first.end as usize, spans);
    } else if !matches!(stop, Stop::Used(offset, _) if *offset == cursor.bytes) {
        // The parser's state stays valid only if it belongs to an incomplete request that begins exactly at the cursor.
        connection.parser.restart();
    }
}

/// If the batch may end after the request that has just joined it, records the position after it as a point to rewind to.
/// `commands` is the number of commands that the connection has begun so far.
#[inline(always)]
pub(super) fn mark_rewind_point(
    batch: &mut Batch,
    plan: &Plan,
    item: &Item,
    commands: u64,
    cursor: &mut Cursor,
) {
    let is_blocking = |command: &Registered| command.spec.flags.has(Flags::BLOCKING);
    let is_unreserved = matches!(plan, Plan::Unreserved(_));
    if batch.order >= Order::Blocking && (is_unreserved || item.command.is_some_and(is_blocking)) {
        let fragment = batch.fragment_for(0);
        if is_unreserved {
            fragment.last_section().extras().is_unreserved = true;
        }
        let requests = fragment.requests.len();
        batch.rewind.mark(requests, commands, cursor.bytes);
        cursor.budget = cursor.budget.min(REWIND_MAX);
    }
}

/// Copies the part of the consumed input that follows the batch's first rewind point, because the input buffer is about to be reused.
#[inline(always)]
pub(super) fn keep_rewindable_input(connection: &mut Connection, consumed: &[u8]) {
    if let Some(batch) = &mut connection.batch {
        batch.rewind.keep(consumed);
    }
}
