//! Threads, futexes and mutexes under the simulated scheduler.

use std::cell::Cell;
use std::ffi::c_void;
use std::mem::transmute;
use std::sync::OnceLock;

use kernel::scheduler::{block, futex_wait, park, unpark};
use kernel::shared::real_syscall;
use kernel::{NEVER, Result, US, with};

use crate::{Args, time};

type Routine = unsafe extern "C" fn(usize) -> usize;
type Create = unsafe extern "C" fn(*mut usize, usize, Routine, usize) -> i32;
type Join = unsafe extern "C" fn(usize, usize) -> i32;

/// `PTHREAD_DESTRUCTOR_ITERATIONS`
const DESTRUCTOR_ROUNDS: usize = 4;

static EXIT_KEY: OnceLock<libc::pthread_key_t> = OnceLock::new();

thread_local! {
    static IS_SIMULATED: Cell<bool> = const { Cell::new(false) };
}

pub fn is_simulated() -> bool {
    IS_SIMULATED.get()
}

pub unsafe fn start_main(thread: usize) {
    let mut key = 0;
    libc::pthread_key_create(&raw mut key, Some(on_exit));
    EXIT_KEY.get_or_init(|| key);
    park(thread, None);
    IS_SIMULATED.set(true);
}

unsafe extern "C" fn start_thread(thread: usize) -> usize {
    park(thread, None);
    IS_SIMULATED.set(true);
    on_exit(std::ptr::null_mut());
    let (routine, argument) = with(|kernel| kernel.thread().start);
    transmute::<usize, Routine>(routine)(argument)
}

/// A thread-specific destructor that registers itself again until the last round, so that all other destructors are simulated.
unsafe extern "C" fn on_exit(round: *mut c_void) {
    if (round as usize) < DESTRUCTOR_ROUNDS {
        libc::pthread_setspecific(*EXIT_KEY.wait(), round.wrapping_byte_add(1));
        return;
    }
    IS_SIMULATED.set(false);
    let ids = [libc::SYS_getpid, libc::SYS_gettid].map(|call| real_syscall(call, [0; 6]) as usize);
    unpark(with(|kernel| kernel.exit_thread(ids.into())));
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_create(
    handle: *mut usize,
    attributes: usize,
    routine: usize,
    argument: usize,
) -> i32 {
    let create =
        transmute::<*mut c_void, Create>(libc::dlsym(libc::RTLD_NEXT, c"pthread_create".as_ptr()));
    let host = with(|kernel| kernel.thread().host);
    let thread = with(|kernel| kernel.create_thread(host));
    assert_eq!(create(handle, attributes, start_thread, thread), 0);
    with(|kernel| {
        let thread = &mut kernel.scheduler.threads[thread];
        (thread.handle, thread.start) = (*handle, (routine, argument));
    });
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_join(handle: usize, result: usize) -> i32 {
    let is_running = with(|kernel| {
        let host = kernel.thread().host;
        let mut threads = kernel.scheduler.threads.iter();
        threads.any(|it| (it.host, it.handle) == (host, handle) && !it.has_exited)
    });
    if is_running {
        futex_wait(handle, NEVER);
    }
    transmute::<*mut c_void, Join>(libc::dlsym(libc::RTLD_NEXT, c"pthread_join".as_ptr()))(
        handle, result,
    )
}

/// jemalloc reads the clock while it holds a mutex, so the holder may have been preempted.
#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_mutex_lock(mutex: *mut libc::pthread_mutex_t) -> i32 {
    loop {
        match libc::pthread_mutex_trylock(mutex) {
            libc::EBUSY => block(with(|kernel| kernel.now + 50 * US)),
            result => return result,
        }
    }
}

pub unsafe fn futex([address, operation, value, timeout, ..]: Args) -> Result<usize> {
    let clock = match operation as i32 & !libc::FUTEX_PRIVATE_FLAG {
        libc::FUTEX_WAKE => {
            return Ok(with(|kernel| {
                kernel.futex_wake(address, value as u32 as usize)
            }));
        }
        libc::FUTEX_WAIT => None,
        libc::FUTEX_WAIT_BITSET => Some(libc::CLOCK_MONOTONIC),
        other => panic!("futex operation {other} is not simulated"),
    };
    if *(address as *const u32) != value as u32 {
        return Err(libc::EAGAIN);
    }
    let is_woken = futex_wait(address, time::deadline(timeout as _, clock));
    if is_woken {
        delay_worker();
        Ok(0)
    } else {
        Err(libc::ETIMEDOUT)
    }
}

/// Computation takes no virtual time, so a worker that is woken for a job waits instead.
unsafe fn delay_worker() {
    let latency = with(|kernel| kernel.scheduler.worker_latency);
    if latency == 0 {
        return;
    }
    let mut name = [0u8; 16];
    libc::prctl(libc::PR_GET_NAME, name.as_mut_ptr());
    let limit = match name {
        _ if name.starts_with(b"long-command") => latency,
        _ if name.starts_with(b"tier-read") => latency / 8,
        _ => return,
    };
    block(with(|kernel| kernel.now + kernel.random.range(0..limit)));
}
