//! Makes writers wait while the replication stream is behind, so that a burst costs no full sync. The stream is behind while the
//! control core has much to merge, and while a replica has much to receive (`replication/throttle.rs`).
//! Writers also wait while the journal has more than `aof-buffer-limit` to commit.

use crate::clients::Clients;
use crate::context::Context;
use crate::net::Awaited;
use slotwise_shard::mesh::flow::ReplicaThrottle;

/// How often a core checks whether its writers may continue.
const POLL_MS: i64 = 5;

/// One core's view of the throttle for replicas.
///
/// The first core that sees the throttle open can close it again with its own writes, long before the next core checks. So that no
/// core's writers starve, each opening gives every core one iteration of its event loop, even if the core sees that opening late.
#[derive(Default)]
pub(crate) struct ThrottleView {
    last_seen: ReplicaThrottle,
    /// The last iteration in which writes run although the throttle is closed.
    open_until_turn: u64,
}

impl ThrottleView {
    /// Whether writers have to wait in the iteration with the number `turn`.
    fn holds_writers(&mut self, throttle: ReplicaThrottle, turn: u64) -> bool {
        if self.last_seen.is_closed() && throttle != self.last_seen {
            self.open_until_turn = turn + 1;
        }
        self.last_seen = throttle;
        throttle.is_closed() && turn > self.open_until_turn
    }
}

impl Clients {
    /// Called between requests, after the next tick has been scheduled. While the home shard is lent, the last state holds.
    #[inline]
    pub(crate) fn update_backpressure(&mut self, cx: &mut Context) {
        let was_on = cx.restrictions.stream_backpressure;
        if let Some(shard) = &cx.shard {
            let is_stream_behind = shard.flow.as_ref().is_some_and(|flow| {
                let throttle = flow.replica_throttle();
                (self.throttle_view).holds_writers(throttle, cx.clock.turn())
                    || flow.has_backpressure()
            });
            cx.restrictions.stream_backpressure = is_stream_behind || cx.is_journal_behind();
        }
        if cx.restrictions.stream_backpressure {
            cx.cron.bring_forward(cx.clock.steady_ms() + POLL_MS);
        } else if was_on {
            self.retry(cx, Awaited::Pause);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotwise_shard::mesh::flow::{Stamps, flows};

    #[test]
    fn a_core_that_has_missed_an_opening_lets_its_writers_run_once() {
        let (flows, end) = flows(1, Stamps::default());
        let mut view = ThrottleView::default();
        let mut holds_writers_in = |turn| view.holds_writers(flows[0].replica_throttle(), turn);
        assert!(!holds_writers_in(1));
        end.set_replica_throttle(true);
        assert!(holds_writers_in(2));
        end.set_replica_throttle(false);
        end.set_replica_throttle(true);
        assert_eq!([3, 4, 5].map(holds_writers_in), [false, false, true]);
    }
}
