//! The server's allowance for memory in flight, and the queue of the large requests that wait for it.
//!
//! `engine/request/backpressure.rs` decides which requests those are.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering::Relaxed};

use super::place::Place;
use super::sync::lock;

/// If nothing has been granted for this long, the present load counts as one that waiting does not reduce.
const STUCK_MS: i64 = 1000;
/// Beside such a load, requests may use this fraction of the limit, and at least the second size.
const HEADROOM_DIVISOR: i64 = 4;
const HEADROOM_MIN: i64 = 256 << 10;
/// For how long a command is expected to be large after one of its requests was.
const LARGE_MS: i64 = 2000;
/// More than there are commands.
const COMMANDS: usize = 1024;

/// A connection that waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waiter {
    /// Its core.
    pub core: usize,
    /// Its place there.
    pub place: Place,
    /// The bytes that it expects to need.
    pub bytes: usize,
    /// The memory of its input, which stays in flight while it waits.
    pub held: usize,
}

#[derive(Default)]
struct Queue {
    waiters: VecDeque<Waiter>,
    /// The sum of their `held` bytes.
    held: usize,
    /// The further load that waiting does not reduce, such as that of slow clients.
    baseline: i64,
    /// When the baseline is raised, unless there is a grant before.
    stuck_at_ms: i64,
}

/// See the module documentation. Times are on the steady clock.
#[repr(align(128))]
pub struct Allowance {
    /// Buffered and reserved bytes, as far as the cores have reported them.
    load: AtomicI64,
    /// The length of the queue.
    waiting: AtomicUsize,
    queue: Mutex<Queue>,
    /// By command: the size of its last large request, and until when that is expected of the next ones.
    large: Box<[(AtomicUsize, AtomicI64)]>,
}

impl Default for Allowance {
    fn default() -> Self {
        Allowance {
            load: 0.into(),
            waiting: 0.into(),
            queue: Mutex::default(),
            large: (0..COMMANDS).map(|_| Default::default()).collect(),
        }
    }
}

impl Allowance {
    /// Reports a change of the load.
    pub fn add(&self, bytes: i64) {
        self.load.fetch_add(bytes, Relaxed);
    }

    /// The buffered and reserved bytes of all cores.
    #[inline]
    pub fn load(&self) -> usize {
        self.load.load(Relaxed).max(0) as usize
    }

    /// Whether requests wait.
    #[inline]
    pub fn has_waiters(&self) -> bool {
        self.waiting.load(Relaxed) > 0
    }

    /// Queues a request.
    pub fn wait(&self, waiter: Waiter) {
        let mut queue = lock(&self.queue);
        queue.waiters.push_back(waiter);
        queue.held += waiter.held;
        self.waiting.store(queue.waiters.len(), Relaxed);
    }

    /// Takes the oldest request if it may proceed, and adds its bytes to the load.
    pub fn grant(&self, limit: usize, now_ms: i64) -> Option<Waiter> {
        let mut queue = lock(&self.queue);
        let (load, limit) = (self.load.load(Relaxed), limit as i64);
        let running = (load - queue.held as i64).max(0);
        if now_ms >= queue.stuck_at_ms {
            queue.baseline = running;
        }
        if load > limit && running > queue.baseline + (limit / HEADROOM_DIVISOR).max(HEADROOM_MIN) {
            return None;
        }
        let waiter = queue.waiters.pop_front()?;
        queue.held -= waiter.held;
        (queue.baseline, queue.stuck_at_ms) = (queue.baseline.min(running), now_ms + STUCK_MS);
        self.add(waiter.bytes as i64);
        self.waiting.store(queue.waiters.len(), Relaxed);
        Some(waiter)
    }

    /// Notes that a request of this command has needed this many bytes.
    pub fn note_large(&self, command: u16, bytes: usize, now_ms: i64) {
        let (size, until_ms) = &self.large[usize::from(command) % COMMANDS];
        size.store(bytes, Relaxed);
        until_ms.store(now_ms + LARGE_MS, Relaxed);
    }

    /// The size of a command's last large request, if that was recent.
    #[inline]
    pub fn recent_size(&self, command: u16, now_ms: i64) -> Option<usize> {
        let (size, until_ms) = &self.large[usize::from(command) % COMMANDS];
        (now_ms < until_ms.load(Relaxed)).then(|| size.load(Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: usize = 1 << 20;

    fn with_waiters(bytes: usize) -> Allowance {
        let (allowance, place) = (Allowance::default(), Place::default());
        (0..9).for_each(|core| {
            allowance.wait(Waiter {
                core,
                place,
                bytes,
                held: 0,
            })
        });
        allowance
    }

    fn granted(allowance: &Allowance, now_ms: i64) -> Vec<usize> {
        std::iter::from_fn(|| allowance.grant(16 * MB, now_ms))
            .map(|it| it.core)
            .collect()
    }

    #[test]
    fn requests_proceed_in_order_until_the_limit_is_exceeded() {
        let allowance = with_waiters(6 * MB);
        assert_eq!(granted(&allowance, 1), [0, 1, 2]);
        allowance.add(-6 * MB as i64);
        assert_eq!(granted(&allowance, 2), [3]);
    }

    #[test]
    fn the_oldest_request_proceeds_beside_a_load_that_does_not_go_away() {
        let allowance = with_waiters(100 * MB);
        assert_eq!(granted(&allowance, 1), [0]);
        assert!(granted(&allowance, STUCK_MS).is_empty());
        assert_eq!(granted(&allowance, STUCK_MS + 1), [1]);
        allowance.add(-100 * MB as i64);
        assert_eq!(granted(&allowance, STUCK_MS + 2), [2]);
    }
}
