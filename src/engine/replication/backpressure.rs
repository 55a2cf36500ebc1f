//! Makes all writers wait while the control core has much of the replication stream to merge, so that a burst costs no full sync, and
//! while the journal has more than `aof-buffer-limit` to commit. Writers that wait for a replica do so one by one (`write_meter.rs`).

use crate::clients::Clients;
use crate::context::Context;
use crate::net::Awaited;

/// How often a core checks whether its writers may continue.
pub(super) const POLL_MS: i64 = 5;

impl Clients {
    /// Called between requests, after the next tick has been scheduled. While the home shard is lent, the last state holds.
    #[inline]
    pub(crate) fn update_backpressure(&mut self, cx: &mut Context) {
        let was_on = cx.restrictions.stream_backpressure;
        if let Some(shard) = &cx.shard {
            let is_merge_behind = (shard.flow.as_ref()).is_some_and(|flow| flow.has_backpressure());
            cx.restrictions.stream_backpressure = is_merge_behind || cx.is_journal_behind();
        }
        if cx.restrictions.stream_backpressure {
            cx.cron.bring_forward(cx.clock.steady_ms() + POLL_MS);
        } else if was_on {
            self.retry(cx, Awaited::Pause);
        }
        if !cx.scripting.runs() {
            self.update_write_meter(cx);
        }
    }
}
