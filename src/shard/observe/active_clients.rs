//! Counts the clients that have sent something recently: `active_clients` in INFO.
//!
//! As in Redis, that is within the last four periods of 128 ms. A client counts for the period of its last read, on any core.

use super::counters::{Counter, Observatory};

const PERIOD_MS: i64 = 128;
const PERIODS: u32 = 4;

/// The period of a time on the steady clock. Period 0 is never recent.
#[inline]
fn period_at(steady_ms: i64) -> u32 {
    ((steady_ms / PERIOD_MS) as u32).wrapping_add(PERIODS)
}

/// One core's counts. Each has its period in the high half. The low half is signed, because a client may have been counted by another core.
#[derive(Debug, Default)]
pub struct ActiveClients([Counter; PERIODS as usize]);

impl ActiveClients {
    /// Counts a read of a client, whose last one was in the period `last`.
    #[inline]
    pub fn count_read(&self, last: &mut u32, steady_ms: i64) {
        let now = period_at(steady_ms);
        if *last != now {
            self.move_client(std::mem::replace(last, now), now);
        }
    }

    #[cold]
    fn move_client(&self, from: u32, to: u32) {
        if to.wrapping_sub(from) < PERIODS {
            self.add(from, -1);
        }
        self.add(to, 1);
    }

    fn add(&self, period: u32, change: i32) {
        let clients = self.count_of(period) + change;
        self.0[(period % PERIODS) as usize]
            .set((u64::from(period) << 32) | u64::from(clients as u32));
    }

    fn count_of(&self, period: u32) -> i32 {
        let packed = self.0[(period % PERIODS) as usize].get();
        match (packed >> 32) as u32 == period {
            true => packed as i32,
            false => 0,
        }
    }
}

/// The active clients of all cores.
pub(super) fn active_clients(observatory: &Observatory, steady_ms: i64) -> u64 {
    let recent = (0..PERIODS).map(|age| period_at(steady_ms).wrapping_sub(age));
    let of_core =
        |counts: &ActiveClients| recent.clone().map(|it| counts.count_of(it)).sum::<i32>();
    let cores = observatory.cores().iter();
    let clients: i32 = cores.map(|core| of_core(&core.active_clients)).sum();
    clients.max(0) as u64
}
