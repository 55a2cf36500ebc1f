//! Virtual clocks.

use kernel::scheduler::block;
use kernel::{NEVER, SECOND, Time, US, with};

pub fn now(clock: libc::clockid_t) -> libc::timespec {
    let time = with(|kernel| kernel.read_clock(clock));
    libc::timespec {
        tv_sec: (time / SECOND) as _,
        tv_nsec: (time % SECOND) as _,
    }
}

/// When a timeout ends. It is an absolute time if a `clock` is given, and null for no timeout.
pub unsafe fn deadline(timeout: *const libc::timespec, clock: Option<libc::clockid_t>) -> Time {
    let Some(timeout) = timeout.as_ref() else {
        return NEVER;
    };
    let time = (timeout.tv_sec as Time)
        .saturating_mul(SECOND)
        .saturating_add(timeout.tv_nsec as Time);
    with(|kernel| {
        let start = clock.map_or(0, |id| kernel.read_clock(id));
        kernel.deadline(time.saturating_sub(start))
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn time(result: Option<&mut libc::time_t>) -> libc::time_t {
    let mut now: libc::timespec = std::mem::zeroed();
    libc::clock_gettime(libc::CLOCK_REALTIME, &raw mut now);
    if let Some(result) = result {
        *result = now.tv_sec;
    }
    now.tv_sec
}

#[unsafe(no_mangle)]
extern "C" fn sleep(seconds: u32) -> u32 {
    usleep(seconds * 1_000_000)
}

#[unsafe(no_mangle)]
extern "C" fn usleep(microseconds: u32) -> u32 {
    block(with(|kernel| {
        kernel.deadline(Time::from(microseconds) * US)
    }));
    0
}
