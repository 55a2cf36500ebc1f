//! Chooses the one thread that runs, and advances virtual time.
//!
//! The threads are real. One that blocks or is preempted processes the event queue until a thread is due, gives that thread its
//! permit, and waits for its own.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::atomic::Ordering::SeqCst;

use crate::shared::{permit, real_syscall};
use crate::{DRIVER, Kernel, MS, NEVER, Time, US, with};

/// The bit of a permit that lets its thread run.
pub const RUN: u32 = 1;
/// A thread that never blocks is preempted after this long.
const TIME_SLICE: Time = 500 * US;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Event {
    /// Ignored if the thread has run since the event was queued.
    Run {
        thread: usize,
        runs: u64,
    },
    Deliver {
        socket: usize,
    },
}

#[derive(Default)]
pub struct Thread {
    pub host: usize,
    /// Its `pthread_t`, start routine and argument.
    pub handle: usize,
    pub start: (usize, usize),
    pub disk_waits: i64,
    pub has_exited: bool,
    pub(crate) runs: u64,
}

#[derive(Default)]
pub struct Scheduler {
    pub threads: Vec<Thread>,
    pub current: usize,
    /// One in this many system calls is preempted.
    pub preemption_period: usize,
    /// The longest time that a long command takes. Zero unless waits are forced.
    pub worker_latency: Time,
    /// The real process and thread ID of a thread that is exiting.
    exiting: Option<(usize, usize)>,
    slice_end: Time,
    events: BinaryHeap<Reverse<(Time, Event)>>,
}

impl Kernel {
    /// The running thread.
    pub fn thread(&mut self) -> &mut Thread {
        &mut self.scheduler.threads[self.scheduler.current]
    }

    pub fn create_thread(&mut self, host: usize) -> usize {
        let thread = self.scheduler.threads.len();
        self.scheduler.threads.push(Thread {
            host,
            ..Thread::default()
        });
        self.wake(thread);
        thread
    }

    /// Ends the running thread, and returns the next.
    pub fn exit_thread(&mut self, real_ids: (usize, usize)) -> usize {
        self.thread().has_exited = true;
        let handle = self.thread().handle;
        self.futex_wake(handle, usize::MAX);
        self.scheduler.exiting = Some(real_ids);
        self.next_thread(NEVER)
    }

    pub(crate) fn end_threads(&mut self, host: usize) {
        for thread in &mut self.scheduler.threads {
            thread.has_exited |= thread.host == host;
        }
    }

    pub(crate) fn schedule(&mut self, at: Time, event: Event) {
        self.scheduler.events.push(Reverse((at, event)));
    }

    fn run_at(&mut self, at: Time, thread: usize) {
        let runs = self.scheduler.threads[thread].runs;
        self.schedule(at, Event::Run { thread, runs });
    }

    /// How long a runnable thread waits for a CPU.
    fn scheduling_delay(&mut self) -> Time {
        let limit = if self.random.one_in(40) {
            4 * MS
        } else {
            60 * US
        };
        self.random.range(0..limit)
    }

    pub(crate) fn wake(&mut self, thread: usize) {
        let delay = self.scheduling_delay();
        self.run_at(self.now + delay, thread);
    }

    pub fn resume_process(&mut self, host: usize) {
        self.hosts[host].process.is_paused = false;
        for thread in std::mem::take(&mut self.hosts[host].process.deferred) {
            self.wake(thread);
        }
    }

    /// Blocks the running thread until it is woken or `deadline` passes. Returns the thread that runs next, which may be the same.
    pub fn next_thread(&mut self, deadline: Time) -> usize {
        if deadline != NEVER {
            self.run_at(deadline, self.scheduler.current);
        }
        loop {
            let Reverse((at, event)) = self.scheduler.events.pop().expect("the driver has a timer");
            self.now = self.now.max(at);
            match event {
                Event::Deliver { socket } => self.deliver(socket),
                Event::Run { thread, runs } => {
                    let state = &self.scheduler.threads[thread];
                    let process = &mut self.hosts[state.host].process;
                    if state.has_exited || state.runs != runs {
                        continue;
                    }
                    if !process.is_paused {
                        self.make_current(thread);
                        return thread;
                    }
                    process.deferred.push(thread);
                }
            }
        }
    }

    pub fn make_current(&mut self, thread: usize) {
        self.scheduler.current = thread;
        self.scheduler.slice_end = self.now + TIME_SLICE;
        self.thread().runs += 1;
        self.trace(thread);
    }

    /// Accounts for a system call. If the thread is preempted before the call, returns when it continues.
    pub fn preemption(&mut self, is_io: bool) -> Option<Time> {
        let mut period = self.scheduler.preemption_period;
        if is_io {
            self.now += 3 * US;
            let process = &mut self.host().process;
            if let Some(calls) = process.pause_after {
                process.pause_after = calls.checked_sub(1);
                if calls == 0 {
                    process.is_paused = true;
                    self.wake(DRIVER);
                    return Some(self.now);
                }
            }
        } else {
            period *= 8;
        }
        let is_preempted = self.now > self.scheduler.slice_end || self.random.one_in(period);
        is_preempted.then(|| self.now + self.scheduling_delay())
    }

    pub fn futex_wake(&mut self, address: usize, limit: usize) -> usize {
        let waiters = self
            .host()
            .process
            .futexes
            .extract_if(.., |it| it.0 == address);
        let woken: Vec<_> = waiters.take(limit).collect();
        woken.iter().for_each(|&(_, thread)| self.wake(thread));
        woken.len()
    }
}

/// Blocks until `address` is woken. False if `deadline` came first.
pub fn futex_wait(address: usize, deadline: Time) -> bool {
    let entry = (address, with(|kernel| kernel.scheduler.current));
    with(|kernel| kernel.host().process.futexes.push(entry));
    block(deadline);
    with(|kernel| {
        kernel
            .host()
            .process
            .futexes
            .extract_if(.., |it| *it == entry)
            .count()
            == 0
    })
}

/// Runs other threads until this server thread is woken or `deadline` passes.
pub fn block(deadline: Time) {
    let (own, next) = with(|kernel| (kernel.scheduler.current, kernel.next_thread(deadline)));
    if next != own {
        unpark(next);
        park(own, None);
    }
}

pub fn unpark(thread: usize) {
    permit(thread).fetch_or(RUN, SeqCst);
    let address = permit(thread).as_ptr() as usize;
    // SAFETY: the address is that of a futex.
    unsafe {
        real_syscall(
            libc::SYS_futex,
            [address, libc::FUTEX_WAKE as _, 1, 0, 0, 0],
        )
    };
}

/// Waits until the thread's permit has bits set, and takes them. Returns zero after `timeout`, which is in real time.
pub fn park(thread: usize, timeout: Option<&libc::timespec>) -> u32 {
    let address = permit(thread).as_ptr() as usize;
    let timeout = timeout.map_or(0, |it| std::ptr::from_ref(it) as usize);
    while permit(thread).load(SeqCst) == 0 {
        let args = [address, libc::FUTEX_WAIT as _, 0, timeout, 0, 0];
        // SAFETY: the address is that of a futex, and the timeout is null or live.
        if unsafe { real_syscall(libc::SYS_futex, args) } == -libc::ETIMEDOUT as isize {
            break;
        }
    }
    let bits = permit(thread).swap(0, SeqCst);
    if bits & RUN != 0 {
        await_exiting_thread();
    }
    bits
}

/// The C library reuses a stack only when its thread is gone. Without this wait, addresses would depend on real timing.
fn await_exiting_thread() {
    let Some((process, thread)) = with(|kernel| kernel.scheduler.exiting.take()) else {
        return;
    };
    let pause = libc::timespec {
        tv_sec: 0,
        tv_nsec: 20_000,
    };
    // SAFETY: signal 0 only tests for existence, and the duration is live.
    unsafe {
        while real_syscall(libc::SYS_tgkill, [process, thread, 0, 0, 0, 0]) == 0 {
            real_syscall(libc::SYS_nanosleep, [&raw const pause as _, 0, 0, 0, 0, 0]);
        }
    }
}
