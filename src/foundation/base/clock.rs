//! Time: the steady clock for what waits, Unix time for what expires, the cycle counter for what a command costs.
//!
//! Unix time is set now and then: by NTP after a wrong start, by hand, when a machine resumes. A key expires at a Unix time,
//! as clients, files and replicas name it. A time-out, a pause or the age of a connection is a span, and must not grow by an
//! hour when the system's clock is set back by one. Both times come from one reading of the monotonic clock: the control
//! core compares that with the system's clock ten times a second and keeps the difference here.
//!
//! Pure rooms never read any of them; the engine reads the clock once a turn and hands it down.
#![allow(unsafe_code)]

use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// How far the system's clock may be from the one here before it counts as set: less is the noise of reading both.
const SET_US_MIN: i64 = 500;
/// Two readings of the monotonic clock that are further apart say nothing about what was read between them.
const READING_US_MAX: i64 = 50;

/// By how much the system's clock has been set since the start of the process, in microseconds.
static SET_US: AtomicI64 = AtomicI64::new(0);

/// One moment on both clocks, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment {
    /// The steady clock, which never goes back. It starts as Unix time, so that its numbers look familiar.
    pub steady_ms: i64,
    /// Unix time.
    pub unix_ms: i64,
}

impl Moment {
    /// A moment of somebody who has one clock only: a test, a file that is read.
    pub fn at(ms: i64) -> Self {
        Moment {
            steady_ms: ms,
            unix_ms: ms,
        }
    }

    /// This moment.
    #[inline]
    pub fn now() -> Self {
        let steady_us = steady_us();
        Moment {
            steady_ms: steady_us / 1000,
            unix_ms: (steady_us + SET_US.load(Relaxed)) / 1000,
        }
    }
}

/// Milliseconds of `CLOCK_BOOTTIME`, which also advances while the machine is suspended. Leases use it.
pub fn boot_ms() -> i64 {
    #[cfg(any(test, debug_assertions))]
    if let Some(us) = super::sim_scheduler::unix_us() {
        return us / 1000;
    }
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: `time` is valid for writes. The standard library does not expose this clock.
    let result = unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut time) };
    assert_eq!(result, 0, "the kernel has CLOCK_BOOTTIME");
    time.tv_sec * 1000 + time.tv_nsec / 1_000_000
}

/// Milliseconds on the steady clock.
pub fn steady_ms() -> i64 {
    steady_us() / 1000
}

#[inline]
fn steady_us() -> i64 {
    #[cfg(any(test, debug_assertions))]
    if let Some(us) = super::sim_scheduler::unix_us() {
        return us;
    }
    start().1 + uptime_us() as i64
}

/// The first reading of the monotonic clock, and the system's clock at that time.
#[inline]
fn start() -> &'static (Instant, i64) {
    static START: OnceLock<(Instant, i64)> = OnceLock::new();
    START.get_or_init(|| (Instant::now(), system_us()))
}

/// Microseconds since the process first read the clock.
#[inline]
pub fn uptime_us() -> u64 {
    start().0.elapsed().as_micros() as u64
}

/// Unix microseconds at which [`uptime_us`] was zero. It changes when the system's clock is set.
#[inline]
pub fn origin_unix_us() -> i64 {
    start().1 + SET_US.load(Relaxed)
}

/// Milliseconds since the Unix epoch.
pub fn unix_ms() -> i64 {
    unix_us() / 1000
}

/// Microseconds since the Unix epoch.
pub fn unix_us() -> i64 {
    steady_us() + SET_US.load(Relaxed)
}

/// The system's own clock.
fn system_us() -> i64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |elapsed| elapsed.as_micros() as i64)
}

/// Looks whether the system's clock has been set, and follows it. Gives by how many milliseconds it was.
pub fn follow_system() -> Option<i64> {
    let before = steady_us();
    let system = system_us();
    if steady_us() - before > READING_US_MAX {
        return None; // the thread was held up; the next look is soon
    }
    let (old, new) = (SET_US.load(Relaxed), system - before);
    if (new - old).abs() < SET_US_MIN {
        return None;
    }
    SET_US.store(new, Relaxed);
    Some((new - old) / 1000)
}

/// Ticks of a steady counter: the time-stamp counter where the CPU has one, else nanoseconds.
///
/// A reading costs some eight nanoseconds where a system clock costs twenty-five, and each command is timed.
#[inline]
pub fn ticks() -> u64 {
    #[cfg(any(test, debug_assertions))]
    if let Some(ns) = super::sim_scheduler::now_ns() {
        return ns;
    }
    #[cfg(target_arch = "x86_64")]
    {
        // SAFETY: RDTSC reads a register and has no precondition on any x86-64 CPU.
        unsafe { core::arch::x86_64::_rdtsc() }
    }
    #[cfg(not(target_arch = "x86_64"))]
    {
        static START: OnceLock<Instant> = OnceLock::new();
        START.get_or_init(Instant::now).elapsed().as_nanos() as u64
    }
}

/// Converts ticks to nanoseconds by a scale measured once at start.
#[derive(Clone, Copy, Debug)]
pub struct TickScale {
    /// Nanoseconds per tick, as a 32.32 fixed-point number.
    ns_per_tick: u64,
    /// Its reciprocal, which saves a 128-bit division in every event-loop iteration.
    ticks_per_ns: u64,
}

impl TickScale {
    /// Measures the counter against the monotonic clock; takes two milliseconds, once a process.
    pub fn measured() -> Self {
        #[cfg(any(test, debug_assertions))]
        if super::sim_scheduler::is_active() {
            return TickScale {
                ns_per_tick: 1 << 32,
                ticks_per_ns: 1 << 32,
            };
        }
        static SCALE: OnceLock<TickScale> = OnceLock::new();
        *SCALE.get_or_init(|| {
            let (start, start_ticks) = both_clocks();
            while start.elapsed().as_nanos() < 2_000_000 {
                std::hint::spin_loop();
            }
            let (end, end_ticks) = both_clocks();
            let ns = end.duration_since(start).as_nanos();
            let passed = end_ticks.wrapping_sub(start_ticks).max(1);
            TickScale {
                ns_per_tick: ((ns << 32) / u128::from(passed)) as u64,
                ticks_per_ns: ((u128::from(passed) << 32) / ns) as u64,
            }
        })
    }

    /// Nanoseconds in so many ticks.
    #[inline]
    pub fn ns(self, ticks: u64) -> u64 {
        ((u128::from(ticks) * u128::from(self.ns_per_tick)) >> 32) as u64
    }

    /// Ticks in so many nanoseconds.
    #[inline]
    pub fn ticks(self, ns: u64) -> u64 {
        ((u128::from(ns) * u128::from(self.ticks_per_ns)) >> 32) as u64
    }
}

/// One moment on both clocks: of several readings the one that was least held up between them. A thread that loses its
/// processor there would put the two milliseconds apart, and everything that is measured with them later.
fn both_clocks() -> (Instant, u64) {
    let read = || {
        let before = ticks();
        let now = Instant::now();
        (ticks().wrapping_sub(before), now, before)
    };
    let (width, now, before) = (0..16)
        .map(|_| read())
        .min_by_key(|reading| reading.0)
        .expect("sixteen readings");
    (now, before.wrapping_add(width / 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_clocks_start_as_unix_time() {
        let system = system_us() / 1000;
        let now = Moment::now();
        // The system's clock may be set while this runs, but hardly by a minute.
        assert!((now.unix_ms - system).abs() < 60_000, "{now:?} {system}");
        assert!((now.steady_ms - system).abs() < 60_000, "{now:?} {system}");
        assert!(steady_ms() >= now.steady_ms);
    }

    #[test]
    fn the_scale_turns_ticks_into_time_and_back() {
        let scale = TickScale::measured();
        let ticks = scale.ticks(1_000_000);
        let ns = scale.ns(ticks);
        assert!((999_000..=1_001_000).contains(&ns), "{ns}");
    }
}
