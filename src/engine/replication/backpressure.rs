//! Makes writers wait while the control core is behind with the replication stream, so that a burst costs no full sync.
//! They also wait while the journal has more than `aof-buffer-limit` to commit.

use crate::engine::clients::Clients;
use crate::engine::context::Context;
use crate::net::Awaited;

/// How often a core checks whether its writers may continue.
const POLL_MS: i64 = 5;

impl Clients {
    /// Called between requests, after the next tick has been scheduled. While the home shard is lent, the last state holds.
    #[inline]
    pub(crate) fn update_backpressure(&mut self, cx: &mut Context) {
        let was_on = cx.gates.stream_backpressure;
        if let Some(shard) = &cx.shard {
            cx.gates.stream_backpressure =
                shard.flow.as_ref().is_some_and(|it| it.has_backpressure())
                    || cx.is_journal_behind();
        }
        if cx.gates.stream_backpressure {
            cx.cron.bring_forward(cx.clock.steady_ms() + POLL_MS);
        } else if was_on {
            self.retry(cx, Awaited::Pause);
        }
    }
}
