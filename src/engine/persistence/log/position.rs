//! In a cluster: keeps the [position](slotwise_store::persistence::position) in the logs current.
//!
//! Appends record it themselves. What becomes known only after the last one, such as a replica's offset, is logged on its own.

use super::Aof;
use crate::context::Context;
use slotwise_shard::Shard;

/// What the first core has seen of the position.
#[derive(Default)]
pub(super) struct Seen {
    /// The counted bytes at the previous tick.
    counted: i64,
    /// The counted bytes and the version that the logs are known to state exactly.
    logged: (i64, u64),
}

/// Counts what a shard has added to the replication stream. Called before each append.
pub(super) fn count_streamed(cx: &Context, shard: &mut Shard) {
    let bytes = shard.flow.as_mut().map(|flow| flow.take_sent());
    if let Some(bytes) = bytes.filter(|bytes| *bytes != 0) {
        cx.server.persistence.position.count(bytes);
    }
    // Some commands are replicated but not logged.
    if shard.log.as_mut().is_some_and(|log| log.on_streamed(bytes)) {
        queue_position(cx, shard);
    }
}

/// Queues the position in a shard's log, unless its next append records it anyway. False if nothing was queued.
pub(super) fn queue_position(cx: &Context, shard: &mut Shard) -> bool {
    let log = shard.log.as_mut().filter(|_| shard.effects.is_empty());
    let is_queued = log.is_some_and(|log| log.queue_position());
    if is_queued {
        cx.server.persistence.log.dirty.insert(shard.index);
    }
    is_queued
}

impl Aof {
    /// At shutdown: queues what [`Aof::position_tick`] may not have logged yet.
    pub(super) fn queue_final_position(&self, cx: &Context, shard: &mut Shard) {
        let tracker = &cx.server.persistence.position;
        if tracker.has_unlogged() || shard.index == 0 && self.position.logged.1 != tracker.version()
        {
            queue_position(cx, shard);
        }
    }

    /// On the first core: logs the position once the writes have paused. Pings alone cause no append.
    pub(super) fn position_tick(&mut self, cx: &mut Context) {
        let tracker = &cx.server.persistence.position;
        let current = (tracker.counted(), tracker.version());
        let seen = &mut self.position;
        if std::mem::replace(&mut seen.counted, current.0) != current.0 || seen.logged == current {
            return;
        }
        if seen.logged.1 == current.1 && !tracker.has_unlogged() {
            seen.logged = current;
            return;
        }
        cx.with_home(|cx, shard| {
            if queue_position(cx, shard) {
                self.position.logged = current;
                self.append(cx, shard);
            }
        });
    }
}
