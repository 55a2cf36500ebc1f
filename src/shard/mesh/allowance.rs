//! The server's allowance for memory in flight, and the queue of the large requests that wait for it.
//!
//! `engine/request/backpressure.rs` decides which requests those are. Waiting pays only while memory is freed quickly. Otherwise
//! what depends on clients becomes the *baseline*, above which the whole allowance is free again.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed, Ordering::SeqCst};

use super::large_queries::LargeQueries;
use super::place::Place;
use super::sync::lock;

/// Clients count as slow unless the queue advances by the allowance, or by these bytes, within this time: more than 1 Gbit/s.
const PROGRESS_BYTES: usize = 16 << 20;
const PROGRESS_MS: i64 = 100;
/// After this many such intervals without any grant, all memory joins the baseline, such as that of requests for a busy shard.
const STUCK_INTERVALS: u32 = 10;
/// Each such advance lowers the baseline by this fraction of it, so that brief pauses of fast clients do not add up.
const DECAY_DIVISOR: usize = 8;
/// Requests that have waited may exceed the allowance by half, and at least by this much.
const HEADROOM_MIN: usize = 256 << 10;

/// A connection that waits.
pub struct Waiter {
    /// Its core.
    pub core: usize,
    /// Its place there.
    pub place: Place,
    /// The bytes that it expects to need: at most half of the allowance.
    pub bytes: usize,
}

/// A fair queue: smaller requests pass larger ones, but cannot starve them.
#[derive(Default)]
struct Queue {
    /// Ordered by their size plus the virtual time of their arrival.
    waiters: VecDeque<(usize, Waiter)>,
    /// The granted bytes per waiter.
    virtual_time: usize,
    /// The bytes that have been granted since the deadline was set.
    progress: usize,
    stuck_intervals: u32,
}

/// See the module documentation.
#[derive(Default)]
#[repr(align(128))]
pub struct Allowance {
    /// Buffered and reserved bytes, as far as the cores have reported them.
    total: AtomicI64,
    baseline: AtomicI64,
    /// When the baseline is raised, on the steady clock; zero for never.
    deadline_ms: AtomicI64,
    /// Sequentially consistent with `total`: a new waiter sees freed memory, or the core that freed it sees the waiter.
    has_waiters: AtomicBool,
    queue: Mutex<Queue>,
    /// The queries with large temporary results.
    pub queries: LargeQueries,
}

impl Allowance {
    /// Reports a change of the total.
    pub fn add(&self, bytes: i64, limit: usize) {
        let total = self.total.fetch_add(bytes, SeqCst) + bytes;
        self.baseline.fetch_min(total.max(0), Relaxed);
        if self.free(limit) > 0 {
            self.deadline_ms.store(0, Relaxed);
        }
    }

    /// The buffered and reserved bytes of all cores.
    #[inline]
    pub fn total(&self) -> usize {
        self.total.load(SeqCst).max(0) as usize
    }

    /// The part of them above the baseline.
    #[inline]
    pub fn load(&self) -> usize {
        self.total()
            .saturating_sub(self.baseline.load(Relaxed) as usize)
    }

    /// The bytes that are free. None are while requests wait.
    #[inline]
    pub fn free(&self, limit: usize) -> usize {
        match self.has_waiters.load(SeqCst) {
            true => 0,
            false => limit.saturating_sub(self.load()),
        }
    }

    /// Leaves at least this many bytes of the total out of the load.
    pub fn raise_baseline(&self, bytes: usize) {
        let baseline = self.total().min(bytes);
        self.baseline.fetch_max(baseline as i64, Relaxed);
    }

    /// Queues a request.
    pub fn wait(&self, waiter: Waiter) {
        let mut queue = lock(&self.queue);
        // The more memory slow clients have taken, the likelier it is that older waiters are slow too.
        let priority = 1 + self.baseline.load(Relaxed) as usize / PROGRESS_BYTES;
        let rank = queue.virtual_time + waiter.bytes / priority;
        let index = queue.waiters.partition_point(|it| it.0 <= rank);
        queue.waiters.insert(index, (rank, waiter));
        self.has_waiters.store(true, SeqCst);
    }

    /// Takes a request that may proceed, and adds its bytes to the total. It leaves room for smaller ones.
    /// `held` bytes of the total are freed only when their clients read or send.
    pub fn grant(&self, limit: usize, held: usize, now_ms: i64) -> Option<Waiter> {
        let mut queue = lock(&self.queue);
        if (1..=now_ms).contains(&self.deadline_ms.load(Relaxed)) {
            queue.stuck_intervals += 1;
            let is_stuck = queue.stuck_intervals.is_multiple_of(STUCK_INTERVALS);
            self.raise_baseline(if is_stuck { usize::MAX } else { held });
            self.deadline_ms.store(0, Relaxed);
        }
        let room = limit
            .saturating_add(HEADROOM_MIN.max(limit / 2))
            .saturating_sub(self.load());
        let first = queue.waiters.front();
        if first.is_none_or(|it| (limit - limit / 4).min(2 * it.1.bytes) > room) {
            if self.free(limit) == 0 && self.deadline_ms.load(Relaxed) == 0 {
                self.deadline_ms.store(now_ms + PROGRESS_MS, Relaxed);
                queue.progress = 0;
            }
            return None;
        }
        let (_, waiter) = queue.waiters.pop_front()?;
        queue.virtual_time += waiter.bytes.div_ceil(queue.waiters.len() + 1);
        (queue.progress, queue.stuck_intervals) = (queue.progress + waiter.bytes, 0);
        if queue.progress >= limit.min(PROGRESS_BYTES) {
            let decay = (std::mem::take(&mut queue.progress) / DECAY_DIVISOR) as i64;
            let baseline = self.baseline.load(Relaxed) - decay;
            self.baseline.fetch_min(baseline.max(0), Relaxed);
            self.deadline_ms.store(0, Relaxed);
        }
        self.has_waiters.store(!queue.waiters.is_empty(), SeqCst);
        self.add(waiter.bytes as i64, limit);
        Some(waiter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: usize = 1 << 20;
    const LIMIT: usize = 16 * MB;

    fn wait(allowance: &Allowance, cores: std::ops::Range<usize>, bytes: usize) {
        let place = Place::default();
        cores.for_each(|core| allowance.wait(Waiter { core, place, bytes }));
    }

    fn granted(allowance: &Allowance, now_ms: i64) -> Vec<usize> {
        let next = || Some(allowance.grant(LIMIT, usize::MAX, now_ms)?.core);
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn requests_wait_for_memory_that_is_freed_quickly() {
        let allowance = Allowance::default();
        wait(&allowance, 0..20, 8 * MB);
        assert_eq!(granted(&allowance, 1), [0, 1]);
        for core in 2..20 {
            allowance.add(-8 * MB as i64, LIMIT);
            assert_eq!(granted(&allowance, 20 * core as i64), [core]);
        }
    }

    #[test]
    fn slow_clients_delay_no_smaller_request_and_others_only_briefly() {
        let allowance = Allowance::default();
        wait(&allowance, 0..5, 8 * MB);
        assert_eq!(granted(&allowance, 1), [0, 1]);
        wait(&allowance, 5..6, MB);
        assert_eq!(granted(&allowance, 2), [5]);
        assert_eq!(granted(&allowance, 1 + PROGRESS_MS), [2, 3]);
    }
}
