//! The time as a core knows it. The clocks are read once a turn, and every millisecond of a long one; ticks measure shorter times.

use slotwise_foundation::base::clock::{Moment, TickScale, ticks};
use slotwise_shard::observe::Timing;

/// The time of the turn, and when its last command ended.
pub(super) struct Clock {
    now: Moment,
    /// The time of the running request, if it shares that with shards that are not held for it (`transaction/time.rs`).
    pub(super) limit: Option<Moment>,
    /// `last` when `now` was read.
    read_at: u64,
    /// Ticks at the beginning of the turn.
    begun: u64,
    /// Ticks at the end of the last command: the next one's time counts from here.
    last: u64,
    /// How long the last turn took, in nanoseconds.
    spent_ns: u64,
    /// Number of turns that have ended. Unlike the INFO counter it is never reset.
    turn: u64,
    /// Ticks that the core has spent writing logs.
    pub logging: u64,
}

impl Clock {
    pub(super) fn new() -> Self {
        let now = ticks();
        Clock {
            now: Moment::now(),
            limit: None,
            read_at: now,
            begun: now,
            last: now,
            spent_ns: 0,
            turn: 0,
            logging: 0,
        }
    }

    /// Reads the clocks.
    #[inline]
    pub(super) fn read(&mut self) {
        (self.now, self.read_at) = (Moment::now(), self.last);
    }

    /// The time for the next request. Slow commands before it must not shorten its TTLs or keep expired keys alive.
    #[inline]
    pub(super) fn refresh(&mut self, scale: TickScale) -> Moment {
        if scale.ns(self.last.saturating_sub(self.read_at)) >= 1_000_000 {
            self.read();
        }
        self.now
    }

    /// The time of this turn.
    #[inline]
    pub(super) fn moment(&self) -> Moment {
        self.now
    }

    /// Unix milliseconds of this turn: for expiry, clients and files.
    #[inline]
    pub(super) fn unix_ms(&self) -> i64 {
        self.now.unix_ms
    }

    /// This turn on the steady clock, in milliseconds: for timeouts and ages.
    #[inline]
    pub(super) fn steady_ms(&self) -> i64 {
        self.now.steady_ms
    }

    /// Begins a turn.
    #[inline]
    pub(super) fn begin_turn(&mut self) {
        self.last = ticks();
        self.begun = self.last;
        self.read();
    }

    /// The start of a measurement for requests that were read at this time.
    #[inline]
    pub fn timing(&self, read_at: u64) -> Timing {
        Timing {
            read_at,
            logging_before: self.logging,
            ..Timing::default()
        }
    }

    /// Ticks at the beginning of the turn.
    pub(super) fn begun(&self) -> u64 {
        self.begun
    }

    /// Notes how long the turn took.
    pub(super) fn end_turn(&mut self, spent_ns: u64) {
        self.spent_ns = spent_ns;
    }

    /// How long the last turn took, in nanoseconds.
    pub(super) fn spent_ns(&self) -> u64 {
        self.spent_ns
    }

    /// Ticks at the end of the last command.
    #[inline]
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// Starts measuring the next command at `ticks`.
    #[inline]
    pub(super) fn restart(&mut self, ticks: u64) {
        self.last = ticks;
    }

    /// The number of this turn.
    pub fn turn(&self) -> u64 {
        self.turn
    }

    /// Ends the input of this turn.
    pub fn next_turn(&mut self) {
        self.turn += 1;
    }
}
