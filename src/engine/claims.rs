//! Gives background work its share of a value that workers use without a break.
//!
//! A snapshot, eviction or expiry that has skipped such a value claims its key. Commands that may be long then wait until the running
//! jobs have ended, and for as long again, within [`TURN_MS`].

use std::ops::RangeInclusive;

use crate::context::Context;
use slotwise_foundation::resp::request::KeyHash;
use slotwise_shard::mesh::locks::{Guard, Lock};
use slotwise_shard::mesh::message::CoreMessage;

const TURN_MS: RangeInclusive<i64> = 10..=100;

/// A claimed key. Times are on the steady clock.
pub(crate) struct Claim {
    /// The lock of the jobs that use the value.
    awaited: Lock,
    since_ms: i64,
    /// The end of the turn, once it has begun.
    until_ms: Option<i64>,
    _guard: Guard,
}

/// Claims a key, unless it is claimed or no longer in use.
#[cold]
pub(super) fn claim(cx: &mut Context, key: KeyHash) {
    let (awaited, locks) = (Lock::against_writes(key), &cx.links.locks);
    if cx.claims.iter().all(|it| it.awaited != awaited)
        && locks.wait(awaited, cx.callback(CoreMessage::Unlocked(awaited)))
    {
        cx.claims.push(Claim {
            awaited,
            since_ms: cx.clock.steady_ms(),
            until_ms: None,
            _guard: locks.acquire(vec![Lock::against_jobs(key)]),
        });
    }
}

/// Begins the turn that has waited for this lock with a tick, which restarts expiry.
pub(super) fn on_unlocked(cx: &mut Context, name: Lock) {
    let now_ms = cx.clock.steady_ms();
    if let Some(claim) = cx.claims.iter_mut().find(|it| it.awaited == name) {
        let turn_ms = (now_ms - claim.since_ms).clamp(*TURN_MS.start(), *TURN_MS.end());
        claim.until_ms.get_or_insert(now_ms + turn_ms);
        cx.cron.bring_forward(now_ms);
    }
}

/// Claims the key that the shard has skipped, and ends the turns that are over.
pub(super) fn tick(cx: &mut Context) {
    if let Some(key) = cx.shard.as_mut().and_then(|it| it.skipped.take()) {
        claim(cx, key);
    }
    let now_ms = cx.clock.steady_ms();
    cx.claims
        .retain(|it| it.until_ms.is_none_or(|end| now_ms < end));
    if let Some(end) = cx.claims.iter().filter_map(|it| it.until_ms).min() {
        cx.cron.bring_forward(end);
    }
}
