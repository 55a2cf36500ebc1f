//! Faults in machine code (a bad address, a bad instruction, a division by zero), and SIGABRT: a report, then the end.
//!
//! A handler of signals may do next to nothing: no allocation, no lock, a small stack. So it notes where the thread stands and
//! wakes another one, which has waited for that since the start, finds out the names and writes the report. The handler
//! waits for some seconds at most: the fault may lie in the allocator, which the other thread needs too.

#![allow(unsafe_code)]

use std::io::{PipeReader, Read};
use std::os::fd::{IntoRawFd, RawFd};
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicUsize, Ordering};

use super::affinity::Helper;

/// Frames of a stack that a report shows.
const FRAMES_MAX: usize = 64;
/// How often the handler looks whether the report is written, and how long it waits in between, in nanoseconds.
const LOOKS_MAX: usize = 2000;
const LOOK_NS: i64 = 10_000_000;

/// Where a report goes beside standard error; negative for nowhere.
static REPORT_FD: AtomicI32 = AtomicI32::new(-1);
/// What wakes the thread that writes it; negative when there is none.
static WAKE_FD: AtomicI32 = AtomicI32::new(-1);
/// Nothing is to be written: `crash-log-enabled no`, or a report has been.
static IS_SILENT: AtomicBool = AtomicBool::new(false);
static IS_WRITTEN: AtomicBool = AtomicBool::new(false);
/// What has happened: the signal, the address that was accessed, the thread, and the places of its stack.
static SIGNAL: AtomicI32 = AtomicI32::new(0);
static ADDRESS: AtomicUsize = AtomicUsize::new(0);
static THREAD: AtomicI32 = AtomicI32::new(0);
static FRAMES: [AtomicUsize; FRAMES_MAX] = [const { AtomicUsize::new(0) }; FRAMES_MAX];

/// Says whether faults leave a report.
pub fn be_silent(is_silent: bool) {
    IS_SILENT.store(is_silent, Ordering::Relaxed);
}

/// Makes faults leave a report before they end the process: on standard error and on `log`, a descriptor that stays open.
/// `report` puts it together from what has happened and the stack.
pub fn report_faults(log: RawFd, report: impl FnOnce(&str, &str) -> String + Send + 'static) {
    REPORT_FD.store(log, Ordering::Relaxed);
    if let Ok((wait, wake)) = std::io::pipe() {
        let thread = Helper::named("report");
        // Without that thread the first line of the report is all there is.
        if thread.spawn(move || write_when_woken(wait, report)).is_ok() {
            WAKE_FD.store(wake.into_raw_fd(), Ordering::Relaxed);
        }
    }
    for signal in [
        libc::SIGSEGV,
        libc::SIGBUS,
        libc::SIGFPE,
        libc::SIGILL,
        libc::SIGABRT,
    ] {
        // SAFETY: an all-zero `sigaction` is a valid one (no flags, an empty mask), completed by the next lines.
        let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
        action.sa_sigaction = on_fault as *const () as usize;
        // On the stack that each thread has for signals, since its own may be what is used up; once only, so that a
        // fault in the handler ends the process.
        action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK | libc::SA_RESETHAND;
        // SAFETY: the handler has the signature that SA_SIGINFO asks for and does only what is allowed in one.
        unsafe { libc::sigaction(signal, &raw const action, std::ptr::null_mut()) };
    }
}

fn write_when_woken(mut wait: PipeReader, report: impl FnOnce(&str, &str) -> String) {
    if wait.read_exact(&mut [0]).is_ok() {
        write_out(report(&what(), &stack()).as_bytes());
        IS_WRITTEN.store(true, Ordering::Release);
    }
}

/// The thread and its signal, in words.
fn what() -> String {
    let thread = THREAD.load(Ordering::Relaxed);
    let name = std::fs::read_to_string(format!("/proc/self/task/{thread}/comm"));
    let signal = SIGNAL.load(Ordering::Relaxed);
    let word = match signal {
        libc::SIGSEGV => "SIGSEGV",
        libc::SIGBUS => "SIGBUS",
        libc::SIGFPE => "SIGFPE",
        libc::SIGILL => "SIGILL",
        _ => "SIGABRT",
    };
    let address = match signal {
        libc::SIGABRT => String::new(),
        _ => format!(", accessing address {:#x}", ADDRESS.load(Ordering::Relaxed)),
    };
    let name = name.unwrap_or_default();
    format!(
        "crashed by signal {signal} ({word}) on thread {}{address}",
        name.trim()
    )
}

/// The noted places of the stack, with the names of their functions.
fn stack() -> String {
    let mut lines = String::new();
    let places = FRAMES.iter().map(|place| place.load(Ordering::Relaxed));
    for (number, place) in places.take_while(|place| *place != 0).enumerate() {
        let mut is_named = false;
        backtrace::resolve(place as *mut _, |symbol| {
            is_named = true;
            let name = symbol
                .name()
                .map_or_else(|| "?".to_owned(), |name| format!("{name:#}"));
            lines += &format!("{number:4}: {place:#x} {name}");
            if let (Some(file), Some(line)) = (symbol.filename(), symbol.lineno()) {
                lines += &format!(" at {}:{line}", file.display());
            }
            lines.push('\n');
        });
        if !is_named {
            lines += &format!("{number:4}: {place:#x}\n");
        }
    }
    lines
}

fn write_out(text: &[u8]) {
    for fd in [libc::STDERR_FILENO, REPORT_FD.load(Ordering::Relaxed)] {
        if fd >= 0 {
            // SAFETY: write is allowed in a signal handler, and the text is live.
            unsafe { libc::write(fd, text.as_ptr().cast(), text.len()) };
        }
    }
}

/// Has the report written, and lets the signal end the process as it would have.
extern "C" fn on_fault(signal: i32, info: *mut libc::siginfo_t, _: *mut libc::c_void) {
    if !IS_SILENT.swap(true, Ordering::Relaxed) {
        note(signal, info);
        // "crashed by signal" is Redis's text, which tools look for. It comes at once; the names of functions may take seconds.
        write_out(b"\n=== SLOTWISE BUG REPORT: crashed by signal ===\n");
        let wake = WAKE_FD.load(Ordering::Relaxed);
        // SAFETY: write is allowed in a signal handler; a negative descriptor only makes it fail.
        let is_woken = unsafe { libc::write(wake, [0u8].as_ptr().cast(), 1) } == 1;
        let pause = libc::timespec {
            tv_sec: 0,
            tv_nsec: LOOK_NS,
        };
        for _ in 0..LOOKS_MAX {
            if !is_woken || IS_WRITTEN.load(Ordering::Acquire) {
                break;
            }
            // SAFETY: nanosleep is allowed in a signal handler, and the time is live.
            unsafe { libc::nanosleep(&raw const pause, std::ptr::null_mut()) };
        }
    }
    // Process 1 of a container ignores the signal that follows, and would go on running.
    if std::process::id() == 1 {
        // SAFETY: _exit is allowed in a signal handler.
        unsafe { libc::_exit(128 + signal) };
    }
    // SAFETY: raise is allowed in a signal handler; the default action is in force again (SA_RESETHAND).
    unsafe { libc::raise(signal) };
}

/// Notes what the report is to say.
fn note(signal: i32, info: *mut libc::siginfo_t) {
    SIGNAL.store(signal, Ordering::Relaxed);
    if signal != libc::SIGABRT {
        // SAFETY: the kernel hands over a valid siginfo, and the other signals carry an address.
        let address = unsafe { (*info).si_addr() } as usize;
        ADDRESS.store(address, Ordering::Relaxed);
    }
    // SAFETY: takes nothing and cannot fail.
    THREAD.store(unsafe { libc::gettid() }, Ordering::Relaxed);
    let mut place = 0;
    // SAFETY: nothing else walks stacks with this crate, so there is nothing to be in step with; it allocates nothing.
    unsafe {
        backtrace::trace_unsynchronized(|frame| {
            FRAMES[place].store(frame.ip() as usize, Ordering::Relaxed);
            place += 1;
            place < FRAMES_MAX
        });
    }
}
