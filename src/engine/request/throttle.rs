//! Lets backpressure and locked keys stop a pipeline ahead of admission: before a plan runs, and before each request.
//!
//! The conditions themselves are elsewhere. `backpressure.rs` limits the memory of requests and replies in flight, `admit.rs` knows when
//! writes have to wait for replication, a snapshot, a slot migration, a pause or eviction, `long_command.rs` knows the locks, and
//! `write_budget.rs` makes writes wait for a replica.

use crate::net::Connection;
use slotwise_foundation::resp::request::Args;
use slotwise_shard::transaction::plan::Order;

use crate::context::Context;
use crate::core::Core;
use crate::request::backpressure::{Fit, hold, hold_inline, reserve_replies};
use crate::request::cursor::Requests;
use crate::request::dependent::{are_dependent, are_related, range_at};
use crate::request::parse::Item;
use crate::request::pipeline::Disposition;
use crate::request::plan::Plan;

/// Applies the limit on memory in flight to a plan, whose requests begin at index `first`. Returns the plan that runs, or an error if
/// the requests have to wait.
///
/// Requests that join a batch reserve memory for their replies. If only some of the replies fit, `budget` is lowered, so that the
/// connection yields after those requests.
#[inline(always)]
pub(super) fn throttle_plan(
    cx: &mut Context,
    connection: &mut Connection,
    plan: Plan,
    all_args: &Args<'_>,
    requests: &Requests,
    first: usize,
    budget: &mut u32,
) -> Result<Plan, Disposition> {
    if plan.order() != Order::Alone && !connection.client.primary {
        match reserve_replies(
            cx,
            connection,
            all_args,
            requests,
            first..first + plan.count(),
        )? {
            Fit::All => {}
            Fit::First(count) => *budget = (*budget).min(count as u32),
            Fit::Unreserved(count) => return Ok(Plan::Unreserved(count)),
        }
    } else if first == 0
        && cx.has_backpressure()
        && let Some(disposition) = hold_inline(cx, connection, &requests.items)
    {
        return Err(disposition);
    }
    Ok(plan)
}

/// Decides for each request of a plan whether backpressure or a locked key makes it wait.
///
/// No other client may run within a range of requests, such as an LRANGE and the LTRIM that follows it (`dependent.rs`). So the
/// first request of a range waits if any request in that range would, and the others do not wait.
pub(super) struct RequestThrottle {
    /// Whether several requests were parsed together. Admission itself makes a lone write wait.
    is_pipelined: bool,
    /// Whether such requests meet a reason for writes to wait that cannot change while they begin.
    holds_writes: bool,
    /// Whether writes have to ask for their bytes of the replication stream.
    is_metered: bool,
    /// The number of requests that have already been divided into ranges, for each of the three checks.
    searched_dependent: usize,
    searched_related: usize,
    searched_metered: usize,
}

impl RequestThrottle {
    /// Creates the throttle for requests that were parsed together.
    #[inline(always)]
    pub fn new(core: &Core, items: &[Item]) -> Self {
        let is_pipelined = items.len() > 1;
        RequestThrottle {
            is_pipelined,
            holds_writes: is_pipelined && core.cx.may_hold_writes(),
            is_metered: core.cx.write_meter.is_on(),
            searched_dependent: 0,
            searched_related: 0,
            searched_metered: 0,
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
        let throttles_writes =
            self.holds_writes | (self.is_pipelined & core.lacks_memory_for_writes());
        if throttles_writes | core.cx.links.locks.has_any()
            && let Some(disposition) = self.check_related(core, connection, all_args, items, index)
        {
            return Some(disposition);
        }
        if !(core.cx.has_backpressure() | self.is_metered) {
            return None;
        }
        if core.cx.has_backpressure()
            && let Some(range) = range_at(items, index, are_dependent, &mut self.searched_dependent)
            && let Some(disposition) = hold(&mut core.cx, connection, all_args, range)
        {
            return Some(disposition);
        }
        if !self.is_metered {
            return None;
        }
        let range = range_at(items, index, are_related, &mut self.searched_metered)?;
        core.await_write_budget(connection, all_args, range)
    }

    #[cold]
    fn check_related(
        &mut self,
        core: &mut Core,
        connection: &mut Connection,
        all_args: &Args<'_>,
        items: &[Item],
        index: usize,
    ) -> Option<Disposition> {
        let range = match &connection.client {
            client if !client.authenticated => return None,
            // A primary has already decided what runs between the commands of its stream.
            client if client.primary => &items[index..=index],
            _ => range_at(items, index, are_related, &mut self.searched_related)?,
        };
        let throttled = core.await_throttles(connection, all_args, &range[1..]);
        if throttled.is_some() || !core.cx.links.locks.has_any() {
            return throttled;
        }
        core.long
            .await_keys(&core.cx, &mut core.clients, connection, all_args, range)
    }
}
