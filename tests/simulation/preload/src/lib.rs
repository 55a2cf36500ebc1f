//! The library that is preloaded into each server. It replaces the C library's functions for threads, time, entropy, sockets and
//! file I/O with calls to the simulated kernel.
//!
//! Every unsafe function here has the contract of the C function or system call that it implements.
#![allow(unsafe_op_in_unsafe_fn, clippy::missing_safety_doc)]

mod files;
mod rdtsc;
mod sockets;
mod threads;
mod time;

use std::slice;

use kernel::scheduler::block;
use kernel::shared::real_syscall;
use kernel::{Result, US, descriptor, with};

type Args = [usize; 6];

#[used]
#[unsafe(link_section = ".init_array")]
static CONSTRUCTOR: unsafe extern "C" fn() = start;

/// The driver passes the shared memory as standard error, which then becomes a copy of standard output.
unsafe extern "C" fn start() {
    libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
    kernel::shared::attach(libc::STDERR_FILENO);
    libc::dup2(libc::STDOUT_FILENO, libc::STDERR_FILENO);
    threads::start_main(libc::atoi(libc::getenv(c"SIMULATED_THREAD".as_ptr())) as usize);
    rdtsc::trap();
}

/// Defines C functions that only wrap a system call. Surplus arguments are whatever their registers hold.
macro_rules! wrappers {
    ($($name:ident => $number:ident,)*) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name(a: usize, b: usize, c: usize, d: usize, e: usize, f: usize) -> isize {
            syscall(libc::$number, a, b, c, d, e, f)
        }
    )*};
}

wrappers! {
    accept4 => SYS_accept4,
    bind => SYS_bind,
    clock_gettime => SYS_clock_gettime,
    clock_nanosleep => SYS_clock_nanosleep,
    connect => SYS_connect,
    epoll_create1 => SYS_epoll_create1,
    epoll_ctl => SYS_epoll_ctl,
    epoll_wait => SYS_epoll_wait,
    eventfd => SYS_eventfd2,
    fcntl => SYS_fcntl,
    fcntl64 => SYS_fcntl,
    fdatasync => SYS_fdatasync,
    fsync => SYS_fsync,
    ftruncate64 => SYS_ftruncate,
    getpeername => SYS_getpeername,
    getpid => SYS_getpid,
    getrandom => SYS_getrandom,
    getrusage => SYS_getrusage,
    getsockname => SYS_getsockname,
    getsockopt => SYS_getsockopt,
    gettimeofday => SYS_gettimeofday,
    ioctl => SYS_ioctl,
    listen => SYS_listen,
    nanosleep => SYS_nanosleep,
    open64 => SYS_open,
    pipe2 => SYS_pipe2,
    poll => SYS_poll,
    recv => SYS_recvfrom,
    recvmsg => SYS_recvmsg,
    pwrite64 => SYS_pwrite64,
rename => SYS_rename,
    sched_getaffinity => SYS_sched_getaffinity,
    sched_setaffinity => SYS_sched_setaffinity,
    sched_yield => SYS_sched_yield,
    send => SYS_sendto,
    sendmsg => SYS_sendmsg,
    setsockopt => SYS_setsockopt,
    shutdown => SYS_shutdown,
    socket => SYS_socket,
    socketpair => SYS_socketpair,
    unlink => SYS_unlink,
    writev => SYS_writev,
}

// The compiler requires the exact signatures of these three functions, because the standard library relies on them.

#[unsafe(no_mangle)]
unsafe extern "C" fn close(fd: libc::c_int) -> libc::c_int {
    syscall(libc::SYS_close, fd as usize, 0, 0, 0, 0, 0) as libc::c_int
}

#[unsafe(no_mangle)]
unsafe extern "C" fn read(fd: libc::c_int, buffer: *mut libc::c_void, length: usize) -> isize {
    syscall(
        libc::SYS_read,
        fd as usize,
        buffer as usize,
        length,
        0,
        0,
        0,
    )
}

#[unsafe(no_mangle)]
unsafe extern "C" fn write(fd: libc::c_int, buffer: *const libc::c_void, length: usize) -> isize {
    syscall(
        libc::SYS_write,
        fd as usize,
        buffer as usize,
        length,
        0,
        0,
        0,
    )
}

#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: i64,
    a: usize,
    b: usize,
    c: usize,
    d: usize,
    e: usize,
    f: usize,
) -> isize {
    let args = [a, b, c, d, e, f];
    // A panic of this library must reach the real standard error.
    let result = if threads::is_simulated() && !std::thread::panicking() {
        simulate(number, args)
    } else {
        real(number, args)
    };
    result.unwrap_or_else(|error| {
        *libc::__errno_location() = error;
        usize::MAX
    }) as isize
}

unsafe fn real(number: i64, args: Args) -> Result<usize> {
    let result = real_syscall(number, args);
    usize::try_from(result).map_err(|_| -result as i32)
}

#[allow(non_upper_case_globals)]
unsafe fn simulate(number: i64, args: Args) -> Result<usize> {
    use libc::*;
    if let Some(until) = with(|kernel| kernel.preemption(number != SYS_clock_gettime)) {
        block(until);
    }
    if number == SYS_epoll_wait
        && let Some(signal) = with(|kernel| kernel.host().process.signal.take())
    {
        raise(signal);
    }
    let [a, b, c, d, ..] = args;
    match number {
        SYS_futex => return threads::futex(args),
        SYS_open => return files::open(args),
        SYS_poll => return sockets::poll(slice::from_raw_parts_mut(a as _, b), c as i32),
        SYS_socket | SYS_eventfd2 | SYS_epoll_create1 => return sockets::create(number, args),
        SYS_getpid => return Ok(with(|kernel| kernel.host().process.id)),
        SYS_getrandom => {
            with(|kernel| (a..a + b).for_each(|at| *(at as *mut u8) = kernel.random.bits() as u8));
            return Ok(b);
        }
        SYS_clock_gettime => *(b as *mut timespec) = time::now(a as i32),
        SYS_gettimeofday => {
            let timespec { tv_sec, tv_nsec } = time::now(CLOCK_REALTIME);
            *(a as *mut timeval) = timeval {
                tv_sec,
                tv_usec: tv_nsec / 1000,
            };
        }
        SYS_nanosleep => block(time::deadline(a as _, None)),
        SYS_clock_nanosleep => block(time::deadline(
            c as _,
            (b as i32 == TIMER_ABSTIME).then_some(a as i32),
        )),
        SYS_sched_yield => block(with(|kernel| kernel.now + 20 * US)),
        SYS_getrusage => {
            let ru_nvcsw = with(|kernel| kernel.thread().disk_waits);
            *(b as *mut rusage) = rusage {
                ru_nvcsw,
                ..std::mem::zeroed()
            };
        }
        // Every host has eight CPUs.
        SYS_sched_getaffinity => {
            (c as *mut u8).write_bytes(0, b);
            *(c as *mut u8) = 0xff;
        }
        SYS_sched_setaffinity | SYS_sched_setattr => {}
        // A thread that waited on one of these in the real kernel would stop the simulation.
        SYS_pipe2 | SYS_socketpair | SYS_io_uring_setup => return Err(ENOSYS),
        SYS_read | SYS_write | SYS_writev | SYS_close | SYS_fcntl | SYS_ioctl | SYS_fsync
        | SYS_fdatasync | SYS_ftruncate | SYS_pwrite64
            if (a as i32) < descriptor::FIRST =>
        {
            return files::call(number, args);
        }
        SYS_read | SYS_write | SYS_writev | SYS_close | SYS_fcntl | SYS_ioctl | SYS_accept4
        | SYS_bind | SYS_connect | SYS_epoll_ctl | SYS_epoll_wait | SYS_getpeername
        | SYS_getsockname | SYS_getsockopt | SYS_listen | SYS_recvfrom | SYS_recvmsg
        | SYS_sendto | SYS_sendmsg | SYS_setsockopt | SYS_shutdown => {
            return sockets::call(number, a as i32, [b, c, d]);
        }
        _ => return real(number, args),
    }
    Ok(0)
}
