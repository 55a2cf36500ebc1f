//! Lets backpressure stop a pipeline ahead of admission: before a plan runs, and before each request.
//!
//! The conditions themselves are elsewhere. `backpressure.rs` limits the memory of requests and replies in flight, and `admit.rs`
//! knows when writes have to wait for replication, a snapshot, a slot migration or eviction.

use crate::net::Connection;
use slotwise_foundation::resp::request::Args;
use slotwise_shard::transaction::plan::Order;

use crate::context::Context;
use crate::core::Core;
use crate::request::backpressure::{hold, hold_inline, reserve_replies};
use crate::request::dependent::range_at;
use crate::request::parse::Item;
use crate::request::pipeline::Disposition;
use crate::request::plan::Plan;

/// Applies the limit on memory in flight to a plan, whose requests begin at `items[first]`. Returns an error if they have to wait.
///
/// Requests that join a batch reserve memory for their replies. If only some of the replies fit, `budget` is lowered, so that the
/// connection yields after those requests.
#[inline(always)]
pub(super) fn throttle_plan(
    cx: &mut Context,
    connection: &mut Connection,
    plan: &Plan,
    items: &[Item],
    first: usize,
    budget: &mut u32,
) -> Result<(), Disposition> {
    if plan.order() != Order::Alone && !connection.client.primary {
        let fitting = reserve_replies(cx, connection, items, first..first + plan.count())?;
        if fitting < plan.count() {
            *budget = (*budget).min(fitting as u32);
        }
    } else if first == 0
        && cx.has_backpressure()
        && let Some(disposition) = hold_inline(cx, connection, items)
    {
        return Err(disposition);
    }
    Ok(())
}

/// Decides for each request of a plan whether backpressure makes it wait.
///
/// No other client may run between dependent requests, such as an LRANGE and the LTRIM that follows it (`dependent.rs`). So the
/// first request of a dependent range waits if any request in that range would, and the others are not checked here.
pub(super) struct RequestThrottle {
    /// Whether writes are being throttled and several requests were parsed together. A lone request needs no such check here, because
    /// admission throttles it.
    throttles_writes: bool,
    /// The number of requests that have already been divided into dependent ranges.
    searched: usize,
}

impl RequestThrottle {
    /// Creates the throttle for requests that were parsed together.
    #[inline(always)]
    pub fn new(core: &Core, items: &[Item]) -> Self {
        RequestThrottle {
            throttles_writes: items.len() > 1 && core.throttles_writes(),
            searched: 0,
        }
    }

    /// Returns `None` if the request `items[index]` may begin. The indexes of successive calls must ascend.
    #[inline(always)]
    pub fn check(
        &mut self,
        core: &mut Core,
        connection: &mut Connection,
        all_args: &Args<'_>,
        items: &[Item],
        index: usize,
    ) -> Option<Disposition> {
        if !(self.throttles_writes || core.cx.has_backpressure()) {
            return None;
        }
        let range = range_at(items, index, &mut self.searched)?;
        core.await_throttles(connection, all_args, &range[1..])
            .or_else(|| hold(&mut core.cx, connection, all_args, range))
    }
}
