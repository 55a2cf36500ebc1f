//! A simulated machine, with its clocks, its disk and at most one server process.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use crate::{Kernel, SECOND, Time};

/// How long it takes to read a clock.
pub const CLOCK_READING: Time = 500;

#[derive(Default)]
pub struct Host {
    /// The third byte of its address. The fourth is its number.
    pub subnet: u8,
    pub clock: Clock,
    pub disk: Disk,
    pub process: Process,
    pub is_powered_off: bool,
    /// When the server started or sent PSYNC. At these times its data may have been replaced.
    pub resets: Vec<Time>,
}

#[derive(Default)]
pub struct Process {
    pub id: usize,
    /// Real descriptors of files on the simulated disk, and whether each is a snapshot or an AOF. Only those are slow to read.
    pub files: BTreeMap<i32, bool>,
    /// The process is paused after this many more I/O calls, so that a fault hits it in the middle of its work.
    pub pause_after: Option<u64>,
    pub is_paused: bool,
    /// A signal that the next call of `epoll_wait` delivers.
    pub signal: Option<i32>,
    /// The objects of the simulated descriptors.
    pub(crate) descriptors: Vec<Option<usize>>,
    /// Addresses with the threads that wait on them, oldest first.
    pub(crate) futexes: Vec<(usize, usize)>,
    /// Threads that became runnable during a pause.
    pub(crate) deferred: Vec<usize>,
}

#[derive(Default)]
pub struct Disk {
    /// Upper bounds on the duration of each call.
    pub next_read_latency: Time,
    pub write_latency: Time,
    pub sync_latency: Time,
    /// These calls do not return while the flag is set.
    pub stalls_syncs: bool,
    pub stalls_writes: bool,
    /// Writes fail with ENOSPC.
    pub is_full: bool,
    /// By inode, the length that survives a power loss.
    pub synced: BTreeMap<u64, u64>,
    /// By inode of a journal, the offset and length of each unsynced write.
    pub overwritten: BTreeMap<u64, Vec<(u64, usize)>>,
}

#[derive(Default)]
pub struct Clock {
    pub drift_ppm: i64,
    pub booted_at: Time,
    /// Time that `CLOCK_MONOTONIC` has missed, unlike `CLOCK_BOOTTIME`.
    pub suspended: Time,
    pub wall_offset: i64,
}

impl Clock {
    const UNIX_START: Time = 1_800_000_000 * SECOND;
    const BOOT_DURATION: Time = 100 * SECOND;

    pub fn read(&self, id: libc::clockid_t, now: Time) -> Time {
        let local =
            |span: Time| span.saturating_add_signed(span as i64 * self.drift_ppm / 1_000_000);
        match id {
            libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => {
                (Self::UNIX_START + local(now)).saturating_add_signed(self.wall_offset)
            }
            libc::CLOCK_PROCESS_CPUTIME_ID | libc::CLOCK_THREAD_CPUTIME_ID => now / 100,
            libc::CLOCK_BOOTTIME => Self::BOOT_DURATION + local(now - self.booted_at),
            _ => Self::BOOT_DURATION + local(now - self.booted_at - self.suspended),
        }
    }
}

/// A host's address. It exists only in the simulated network.
pub fn address(host: usize) -> Ipv4Addr {
    crate::with(|kernel| kernel.address(host))
}

impl Kernel {
    pub fn address(&self, host: usize) -> Ipv4Addr {
        Ipv4Addr::new(127, 1, self.hosts[host].subnet, host as u8)
    }

    /// The host of the running thread.
    pub fn host(&mut self) -> &mut Host {
        let host = self.thread().host;
        &mut self.hosts[host]
    }

    /// Reads a clock of the running thread. That takes time, so that loops which wait for a clock end.
    pub fn read_clock(&mut self, id: libc::clockid_t) -> Time {
        self.now += CLOCK_READING;
        let now = self.now;
        self.host().clock.read(id, now)
    }

    /// The time at which the running thread's clocks will have advanced by `span`.
    pub fn deadline(&mut self, span: Time) -> Time {
        let rate = (1_000_000 + self.host().clock.drift_ppm) as u64;
        span.checked_mul(1_000_000)
            .map_or(crate::NEVER, |span| self.now + span.div_ceil(rate))
    }

    /// Returns the main thread of a new process.
    pub fn start_process(&mut self, host: usize) -> usize {
        let thread = self.create_thread(host);
        self.hosts[host].process.id = 1000 + thread;
        self.hosts[host].resets.push(self.now);
        thread
    }

    /// Ends the threads of a dead process, and closes its descriptors.
    pub fn end_process(&mut self, host: usize) {
        self.end_threads(host);
        let process = std::mem::take(&mut self.hosts[host].process);
        for object in process.descriptors.into_iter().flatten() {
            self.release(object);
        }
    }
}
