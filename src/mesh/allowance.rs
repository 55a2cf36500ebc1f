//! The server's allowance for memory in flight, and the queues of the large requests that wait for it.
//!
//! `engine/request/backpressure.rs` decides which requests those are.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering::Relaxed};

use super::large_queries::LargeQueries;
use super::place::Place;
use super::sync::lock;

/// Input, replies of up to `MEDIUM_BYTES_MAX` and larger replies have a queue each, so that slow clients in one do not delay the others.
/// A queue that has had no grant for this long is *stuck*: the present load counts as one that waiting does not reduce.
const STUCK_MS: [i64; 3] = [250, 250, 1000];
const MEDIUM_BYTES_MAX: usize = 256 << 10;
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
    /// It needs the memory to receive the rest of a request.
    pub is_input: bool,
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
    /// The last attempt has left a request waiting.
    is_blocked: bool,
    /// Until this time the newest requests go first. After a queue was stuck, the old ones are likely to come from slow clients too.
    newest_first_until_ms: i64,
}

impl Queue {
    /// Takes a request if the load of the `running` ones allows that, or if the server `has_room` anyway.
    fn take(
        &mut self,
        (running, headroom, has_room): (i64, i64, bool),
        now_ms: i64,
        stuck_ms: i64,
    ) -> Option<Waiter> {
        let oldest_bytes = self.waiters.front()?.bytes as i64;
        let is_stuck = now_ms >= self.stuck_at_ms;
        let waiter = if is_stuck {
            self.baseline = running;
            if self.is_blocked {
                self.baseline += oldest_bytes; // leaves the headroom to the newest requests
                self.newest_first_until_ms = now_ms + stuck_ms;
            }
            self.waiters.pop_front()
        } else if has_room || running <= self.baseline + headroom {
            self.baseline = self.baseline.min(running);
            match now_ms < self.newest_first_until_ms {
                true => self.waiters.pop_back(),
                false => self.waiters.pop_front(),
            }
        } else {
            None
        };
        self.is_blocked = waiter.is_none();
        waiter
            .inspect(|it| (self.held, self.stuck_at_ms) = (self.held - it.held, now_ms + stuck_ms))
    }
}

/// See the module documentation. Times are on the steady clock.
#[repr(align(128))]
pub struct Allowance {
    /// Buffered and reserved bytes, as far as the cores have reported them.
    load: AtomicI64,
    /// The length of all queues.
    waiting: AtomicUsize,
    queues: Mutex<[Queue; 3]>,
    /// By command: the size of its last large request, and until when that is expected of the next ones.
    large: Box<[(AtomicUsize, AtomicI64)]>,
    /// The queries that have outgrown their reservation.
    pub queries: LargeQueries,
}

impl Default for Allowance {
    fn default() -> Self {
        Allowance {
            load: 0.into(),
            waiting: 0.into(),
            queues: Mutex::default(),
            large: (0..COMMANDS).map(|_| Default::default()).collect(),
            queries: LargeQueries::default(),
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
        let index = if waiter.is_input {
            0
        } else {
            1 + usize::from(waiter.bytes > MEDIUM_BYTES_MAX)
        };
        let queue = &mut lock(&self.queues)[index];
        queue.waiters.push_back(waiter);
        queue.held += waiter.held;
        self.waiting.fetch_add(1, Relaxed);
    }

    /// Takes a request that may proceed, and adds its bytes to the load.
    pub fn grant(&self, limit: usize, now_ms: i64) -> Option<Waiter> {
        let mut queues = lock(&self.queues);
        let (load, limit) = (self.load.load(Relaxed), limit as i64);
        let running = (load - queues.iter().map(|it| it.held as i64).sum::<i64>()).max(0);
        let room = (
            running,
            (limit / HEADROOM_DIVISOR).max(HEADROOM_MIN),
            load <= limit,
        );
        // Replies come first: their requests hold input already.
        let waiter = [1, 2, 0]
            .into_iter()
            .find_map(|it| queues[it].take(room, now_ms, STUCK_MS[it]))?;
        self.add(waiter.bytes as i64);
        self.waiting.fetch_sub(1, Relaxed);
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
                is_input: false,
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
    fn a_stuck_queue_grants_its_oldest_and_its_newest_request() {
        let (allowance, stuck_ms) = (with_waiters(100 * MB), STUCK_MS[2]);
        assert_eq!(granted(&allowance, 1), [0]);
        assert!(granted(&allowance, stuck_ms).is_empty());
        assert_eq!(granted(&allowance, stuck_ms + 1), [1, 8]);
        allowance.add(-100 * MB as i64);
        assert_eq!(granted(&allowance, stuck_ms + 2), [7]);
    }
}
