//! Virtual clocks, including the CPU's time-stamp counter.

use kernel::{NEVER, SECOND, Time, with};

const RDTSC: [u8; 2] = [0x0f, 0x31];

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

unsafe extern "C" {
    fn __sigaction(signal: i32, new: *const libc::sigaction, old: *mut libc::sigaction) -> i32;
}

/// Makes RDTSC raise SIGSEGV, whose handler emulates it.
pub unsafe fn trap_rdtsc() {
    let action = libc::sigaction {
        sa_sigaction: on_fault as *const () as usize,
        sa_flags: libc::SA_SIGINFO | libc::SA_NODEFER,
        ..std::mem::zeroed()
    };
    __sigaction(libc::SIGSEGV, &raw const action, std::ptr::null_mut());
    assert_eq!(libc::prctl(libc::PR_SET_TSC, libc::PR_TSC_SIGSEGV), 0);
}

/// Keeps the server from replacing that handler.
#[unsafe(no_mangle)]
unsafe extern "C" fn sigaction(
    signal: i32,
    new: *const libc::sigaction,
    old: *mut libc::sigaction,
) -> i32 {
    let new = if signal == libc::SIGSEGV {
        std::ptr::null()
    } else {
        new
    };
    __sigaction(signal, new, old)
}

unsafe extern "C" fn on_fault(_: i32, info: &libc::siginfo_t, context: &mut libc::ucontext_t) {
    let registers = &mut context.uc_mcontext.gregs;
    if info.si_code != libc::SI_KERNEL
        || *(registers[libc::REG_RIP as usize] as *const [u8; 2]) != RDTSC
    {
        libc::signal(libc::SIGSEGV, libc::SIG_DFL); // a real fault, which now repeats and ends the process
        return;
    }
    let ticks = with(|kernel| kernel.read_clock(libc::CLOCK_MONOTONIC)) as i64;
    registers[libc::REG_RAX as usize] = ticks & 0xffff_ffff;
    registers[libc::REG_RDX as usize] = ticks >> 32;
    registers[libc::REG_RIP as usize] += RDTSC.len() as i64;
}
