//! Closes stalled clients when their buffers do not fit below `maxmemory` beside the data.
//!
//! `in_flight.rs` finds the clients that have stalled. Their buffers do not count toward `maxmemory`, so nothing is evicted or refused
//! until the periodic check closes them. Counting the buffers instead would race with the cores that evict.

use crate::clients::Clients;
use crate::context::Context;
use crate::net::Connection;

/// Stalled clients may exceed `maxmemory` by this fraction of the allowance for memory in flight. A cache is always full, and would
/// otherwise close every client that pauses with a few unread replies.
const TOLERANCE_DIVISOR: usize = 4;

impl Clients {
    /// Closes a stalled client if memory is short, unless other stalled clients have much larger buffers and therefore go first.
    #[cold]
    pub(super) fn limit_stalled(&mut self, cx: &mut Context, connection: &mut Connection) {
        let observatory = &cx.server.observatory;
        let bytes = connection.pacing.stalled_bytes as u64;
        let bytes_of_all = observatory.stalled_client_bytes.get();
        // Waiting for these buffers is pointless, so they must not cause backpressure.
        cx.links.allowance.raise_baseline(bytes_of_all as usize);
        let mean_bytes = bytes_of_all / observatory.stalled_clients.get().max(1);
        if bytes <= mean_bytes / 2 || !exceeds_maxmemory(cx, bytes_of_all) {
            return;
        }
        log::warn!(
            "Closing client {} ({}): it has stopped reading its replies or sending its request, \
             and its buffers of {bytes} bytes do not fit below maxmemory",
            connection.client.id,
            connection.client.peer
        );
        cx.counters().evicted_clients.add(1);
        self.shut_down(cx, connection);
    }
}

/// Whether the data and these buffers of stalled clients together take more than `maxmemory`.
fn exceeds_maxmemory(cx: &Context, stalled_bytes: u64) -> bool {
    if cx.config.maxmemory == 0 {
        return false;
    }
    // A reply that is sent from the memory of its key has a size, but takes no memory of its own.
    let taken = stalled_bytes.min(cx.server.observatory.in_flight_memory());
    let free = cx
        .config
        .maxmemory
        .saturating_sub(cx.server.stored_memory());
    taken.saturating_sub(free) > (cx.allowance.limit / TOLERANCE_DIVISOR) as u64
}

/// Updates the server's sums of stalled clients for a connection whose buffers have this size.
pub(super) fn count_stalled(cx: &Context, connection: &mut Connection, bytes: usize) {
    let client = &connection.client;
    let may_be_closed = connection.pacing.is_stalled && !(client.no_evict || client.primary);
    let new = if may_be_closed { bytes } else { 0 };
    let old = std::mem::replace(&mut connection.pacing.stalled_bytes, new);
    if new != old {
        let observatory = &cx.server.observatory;
        let bytes_change = new.wrapping_sub(old) as u64;
        let count_change = u64::from(new > 0).wrapping_sub(u64::from(old > 0));
        observatory.stalled_client_bytes.add(cx.index, bytes_change);
        observatory.stalled_clients.add(cx.index, count_change);
    }
}
