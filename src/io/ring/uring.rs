//! The ring: operations queued and submitted with one system call a turn, completions handed out with their bytes.
//!
//! Flags: SINGLE_ISSUER and DEFER_TASKRUN, so that completions run when the core asks for them and on its own stack,
//! and TASKRUN_FLAG, so that it can see that some wait. Each connection has one multishot receive; sends are queued and go
//! out together. Registered descriptors and bundles were rejected: they save nothing measurable (docs/internals/experiments.md).
#![allow(unsafe_code)]

use std::collections::HashMap;
use std::io;
use std::mem::ManuallyDrop;
use std::ops::Range;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

use io_uring::{EnterFlags, IoUring, cqueue, opcode, squeue, types};

use slotwise_foundation::base::clock::{TickScale, ticks};
use slotwise_foundation::base::seldom::Seldom;

use super::buffers::{BUFFER_BYTES, Buffers, GROUP};
use super::completion::{Completion, Operation, Received};
use super::outgoing::{Outgoing, Sending};
use super::readiness::SocketProbe;
use super::syncs::Syncs;
use super::wake::{self, WakeHandle};

/// Submission entries; a fuller turn submits in between.
const SUBMISSIONS: u32 = 256;
/// Completion entries, twice the most receive buffers; the kernel keeps what overflows.
const COMPLETIONS: u32 = 2048;

/// A wait may outlast its time by so much before the timer is brought forward: limits come in whole milliseconds, and the
/// same deadline seen from two waits differs by a part of one.
const TIMER_SLACK_NS: u64 = 1_000_000;

/// Syncs that go to the thread pool after the kernel could not run one. It takes milliseconds to give up each time.
const POOL_SYNCS: u32 = 1000;

const TAG_SHIFT: u32 = 56;
const TAG_RECEIVE: u64 = 1;
const TAG_SEND: u64 = 2;
const TAG_WAKE: u64 = 3;
const TAG_EVENT: u64 = 4;
const TAG_ACCEPT: u64 = 5;
const TAG_IGNORED: u64 = 6;
const TAG_TIMER: u64 = 7;
const TAG_SYNC: u64 = 8;
const TAG_WRITABLE: u64 = 9;
const TAG_READABLE: u64 = 10;
const TAG_READ: u64 = 11;

/// One core's ring.
pub struct Ring {
    uring: IoUring,
    buffers: Buffers,
    event: Arc<OwnedFd>,
    event_armed: bool,
    probe: SocketProbe,
    /// See `is_behind`.
    is_behind: bool,
    enters: u64,
    /// The time at which the armed timer ends the wait, where the kernel reads it.
    timer: Box<types::Timespec>,
    /// When the armed timer ends the wait, in clock ticks; none when it is over.
    timer_ends: Option<u64>,
    /// What the kernel is sending, by connection place. Dropping a buffer before its completion would free memory that
    /// the kernel reads; hence the ring keeps them.
    sending: Sending,
    /// Quick sends queued since completions were last taken, with how many bytes each is to send. One that sends all of
    /// them makes no completion: it is over when the kernel has taken it, which spares an entry and, above all, being
    /// woken by it.
    quick: Vec<(u64, u32)>,
    /// How many of these the kernel has taken. The others still have to be submitted, with the memory that they name.
    quick_taken: usize,
    /// The token and file of each sync that the kernel has.
    syncing: Vec<(u64, RawFd)>,
    /// The buffers of file reads, by token. The kernel may still fill them after the ring is closed.
    reading: HashMap<u64, ManuallyDrop<Vec<u8>>, ahash::RandomState>,
    pool: Syncs,
    /// Syncs for the pool before the kernel is tried again.
    pool_syncs_left: u32,
}

impl Ring {
    /// Sets the ring up for the calling thread, which alone may drive it. A small one takes less of the memory that the
    /// user may lock; the kernel keeps what does not fit, in memory of its own.
    pub fn new(is_small: bool) -> io::Result<Self> {
        let share = if is_small { 2 } else { 1 };
        let mut builder = IoUring::builder();
        builder
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_taskrun_flag()
            .setup_cqsize(COMPLETIONS / share);
        let mut uring: IoUring = builder.build(SUBMISSIONS / share)?;
        let buffers = Buffers::register(&uring, is_small)?;
        let event = wake::event()?;
        let _ = uring.completion();
        let pool = Syncs::new(WakeHandle {
            ring: None,
            event: event.clone(),
            #[cfg(any(test, debug_assertions))]
            actor: None,
        });
        Ok(Ring {
            uring,
            buffers,
            event,
            event_armed: false,
            probe: SocketProbe::new()?,
            is_behind: false,
            enters: 0,
            timer: Box::new(types::Timespec::new()),
            timer_ends: None,
            sending: Sending::default(),
            quick: Vec::new(),
            quick_taken: 0,
            syncing: Vec::new(),
            reading: HashMap::default(),
            pool,
            pool_syncs_left: 0,
        })
    }

    /// How other threads reach this ring.
    pub fn wake_handle(&self) -> WakeHandle {
        WakeHandle {
            ring: Some(self.uring.as_raw_fd()),
            event: self.event.clone(),
            #[cfg(any(test, debug_assertions))]
            actor: None,
        }
    }

    /// Receives from `fd` until told otherwise. Ends with zero at end of stream, or an errno.
    #[inline]
    pub fn receive(&mut self, fd: RawFd, token: u64) {
        self.probe.add(fd);
        self.push(
            opcode::RecvMulti::new(types::Fd(fd), GROUP)
                .build()
                .user_data(TAG_RECEIVE << TAG_SHIFT | token),
        );
    }

    /// Receives one buffer of at most `most` bytes from `fd`.
    pub fn receive_once(&mut self, fd: RawFd, token: u64, most: usize) {
        let length = most.min(BUFFER_BYTES) as u32;
        self.probe.add(fd);
        let receive =
            opcode::Recv::new(types::Fd(fd), std::ptr::null_mut(), length).buf_group(GROUP);
        self.push(
            receive
                .build()
                .flags(squeue::Flags::BUFFER_SELECT)
                .user_data(TAG_RECEIVE << TAG_SHIFT | token),
        );
    }

    /// Starts a send, as described at [`Ring::send`](super::Ring::send).
    #[inline]
    pub fn send(&mut self, fd: RawFd, token: u64, outgoing: Outgoing, patient: bool) {
        let length = u32::try_from(outgoing.len()).unwrap_or(u32::MAX);
        let mut flags = libc::MSG_NOSIGNAL | libc::MSG_WAITALL;
        if !patient {
            flags |= libc::MSG_DONTWAIT;
        }
        let kept = self.sending.of(token);
        *kept = outgoing;
        // The pointers are to heap blocks, which stay where they are when `sending` grows.
        let mut entry = match kept {
            Outgoing::Buffer { bytes, from } => {
                let send = opcode::Send::new(types::Fd(fd), bytes[*from..].as_ptr(), length);
                send.flags(flags).build()
            }
            Outgoing::Gathered(gathered) => {
                let send = opcode::SendMsg::new(types::Fd(fd), gathered.header());
                send.flags(flags as u32).build()
            }
        };
        if !patient {
            entry = entry.flags(squeue::Flags::SKIP_SUCCESS);
        }
        self.push(entry.user_data(TAG_SEND << TAG_SHIFT | token));
        // Only now: a full queue is submitted first, and all of `quick` then counts as taken.
        if !patient {
            self.quick.push((token, length));
        }
    }

    /// The bytes of a send that is over.
    #[inline]
    pub fn take_sent(&mut self, token: u64) -> Vec<u8> {
        self.sending.take_buffer(token)
    }

    /// Accepts from the listener `fd` until told otherwise.
    pub fn accept(&mut self, fd: RawFd, token: u64) {
        self.push(
            opcode::AcceptMulti::new(types::Fd(fd))
                .flags(libc::SOCK_CLOEXEC)
                .build()
                .user_data(TAG_ACCEPT << TAG_SHIFT | token),
        );
    }

    /// Puts what has been written to the file `fd` on disk; its completion says so. The caller keeps the file open until
    /// then.
    pub fn sync(&mut self, fd: RawFd, token: u64) {
        // The kernel's worker would inherit a bound core's CPUs.
        if self.pool_syncs_left > 0 || slotwise_foundation::base::affinity::are_cores_bound() {
            self.pool_syncs_left = self.pool_syncs_left.saturating_sub(1);
            return self.pool.begin(fd, token);
        }
        self.syncing.push((token, fd));
        self.push(
            opcode::Fsync::new(types::Fd(fd))
                .flags(types::FsyncFlags::DATASYNC)
                .build()
                .user_data(TAG_SYNC << TAG_SHIFT | token),
        );
    }

    /// Reads from a file into a part of a buffer, which `take_read` returns after the completion.
    pub fn read(
        &mut self,
        fd: RawFd,
        offset: u64,
        (buffer, range): (Vec<u8>, Range<usize>),
        token: u64,
    ) {
        let part = &mut self
            .reading
            .entry(token)
            .or_insert(ManuallyDrop::new(buffer))[range];
        let read = opcode::Read::new(types::Fd(fd), part.as_mut_ptr(), part.len() as u32);
        self.push(
            read.offset(offset)
                .build()
                .user_data(TAG_READ << TAG_SHIFT | token),
        );
    }

    /// The buffer of a completed read.
    pub fn take_read(&mut self, token: u64) -> Vec<u8> {
        self.reading
            .remove(&token)
            .map(ManuallyDrop::into_inner)
            .unwrap_or_default()
    }

    /// Waits, once, until a socket takes bytes, or has failed.
    pub fn await_writable(&mut self, fd: RawFd, token: u64) {
        self.push(
            opcode::PollAdd::new(types::Fd(fd), libc::POLLOUT as u32)
                .build()
                .user_data(TAG_WRITABLE << TAG_SHIFT | token),
        );
    }

    /// Waits, once, until a socket has bytes to read, has ended, or has failed.
    pub fn await_readable(&mut self, fd: RawFd, token: u64) {
        self.push(
            opcode::PollAdd::new(types::Fd(fd), libc::POLLIN as u32)
                .build()
                .user_data(TAG_READABLE << TAG_SHIFT | token),
        );
    }

    /// Ends the multishot operation that bears `operation` and `token`.
    pub fn cancel_accept(&mut self, token: u64) {
        self.push(
            opcode::AsyncCancel::new(TAG_ACCEPT << TAG_SHIFT | token)
                .build()
                .user_data(TAG_IGNORED << TAG_SHIFT),
        );
    }

    /// Ends a connection's multishot receive; its last completion says so.
    pub fn cancel_receive(&mut self, fd: RawFd, token: u64) {
        self.probe.remove(fd);
        self.push(
            opcode::AsyncCancel::new(TAG_RECEIVE << TAG_SHIFT | token)
                .build()
                .user_data(TAG_IGNORED << TAG_SHIFT),
        );
    }

    /// Wakes another ring with the next submission.
    #[inline]
    pub fn wake(&mut self, other: &WakeHandle) {
        let Some(ring) = other.ring else {
            other.wake();
            return;
        };
        self.push(
            opcode::MsgRingData::new(types::Fd(ring), 0, TAG_WAKE << TAG_SHIFT, None)
                .build()
                .flags(squeue::Flags::SKIP_SUCCESS)
                .user_data(TAG_IGNORED << TAG_SHIFT),
        );
    }

    #[inline]
    fn push(&mut self, entry: squeue::Entry) {
        loop {
            // SAFETY: every operation is built here; those with a pointer are `send` and `read`, whose bytes the ring keeps until
            // their completion, and the timer, whose time is boxed and read by the kernel when it is submitted.
            if unsafe { self.uring.submission().push(&entry) }.is_ok() {
                return;
            }
            self.submit_now();
        }
    }

    /// Hands queued operations to the kernel, if there are any.
    pub fn submit(&mut self) {
        if !self.uring.submission().is_empty() {
            self.submit_now();
        }
    }

    /// Hands queued operations to the kernel without waiting.
    fn submit_now(&mut self) {
        self.enters += 1;
        if let Err(error) = self.uring.submit() {
            Self::tolerate(&error);
        }
        self.note_taken();
    }

    fn tolerate(error: &io::Error) {
        // EBUSY and EAGAIN: completions must be taken first; EINTR: a signal; ETIME: the wait is over.
        let known = [libc::EINTR, libc::EBUSY, libc::EAGAIN, libc::ETIME];
        assert!(
            error
                .raw_os_error()
                .is_some_and(|errno| known.contains(&errno)),
            "io_uring enter failed: {error}"
        );
    }

    /// Submits what is queued and collects what is done. Waits when `wait` is given: until something completes, other
    /// than quick sends that go through, or the time is over. One timer runs across waits, which spares each of them
    /// setting up a clock of its own; a wait may therefore end early. It is brought forward for a wait that ends before it.
    #[inline]
    pub fn turn(&mut self, wait: Option<Duration>) {
        if self.buffers.should_restore_order() && !self.has_unreaped() {
            // SAFETY: with DEFER_TASKRUN the kernel takes buffers only within this thread's calls, and all completions are taken.
            unsafe { self.buffers.restore_order() };
        }
        self.buffers.publish();
        match wait {
            None => {
                let queue = self.uring.submission();
                if !queue.is_empty() || queue.taskrun() || queue.cq_overflow() {
                    drop(queue);
                    self.enters += 1;
                    // GETEVENTS (want 0 with arguments would not run task work): deferred completions run now.
                    let pending = self.uring.submission().len() as u32;
                    // SAFETY: no signal mask is passed.
                    let entered = unsafe {
                        self.uring
                            .submitter()
                            .enter::<libc::sigset_t>(pending, 0, 1, None)
                    };
                    if let Err(error) = entered {
                        Self::tolerate(&error);
                    }
                }
            }
            Some(limit) => {
                if !self.event_armed {
                    self.arm_event();
                }
                self.time_wait(limit);
                self.enters += 1;
                self.submit_and_wait();
            }
        }
        self.note_taken();
        self.is_behind = self.uring.submission().taskrun();
    }

    /// Submits what is queued, and sleeps until there is a completion.
    ///
    /// The kernel counts such a sleep as I/O wait whenever an operation is pending, and a receive or the timer always is. Since
    /// Linux 6.15 a flag prevents that. Older kernels refuse the flag.
    #[inline]
    fn submit_and_wait(&mut self) {
        let mut flags = EnterFlags::GETEVENTS;
        flags.set(
            EnterFlags::NO_IOWAIT,
            self.uring.params().is_feature_no_iowait(),
        );
        let pending = self.uring.submission().len() as u32;
        let submitter = self.uring.submitter();
        // SAFETY: no signal mask is passed.
        let entered = unsafe { submitter.enter::<libc::sigset_t>(pending, 1, flags.bits(), None) };
        if let Err(error) = entered {
            Self::tolerate(&error);
        }
    }

    /// Makes the probe watch these sockets, and those of later receives.
    pub fn start_probe(&mut self, sockets: impl Iterator<Item = RawFd>) -> Option<RawFd> {
        self.probe.start(self.event.as_raw_fd(), sockets);
        self.probe.is_watching().then(|| self.probe.descriptor())
    }

    /// Ends that.
    pub fn stop_probe(&mut self) {
        self.probe.stop();
    }

    /// Resets the probe, and waits.
    pub fn sleep_with_probe(&mut self, limit: Duration, mut set_asleep: impl FnMut(bool)) {
        // Replies must not wait for the probe, and a new receive may find input at once.
        self.buffers.publish();
        self.submit();
        self.enters += 1;
        if !self.probe.reset() || self.has_unreaped() {
            // The kernel notifies the probe before the ring, so the completion for a discarded event may still be on its way.
            return self.turn(Some(limit));
        }
        set_asleep(true);
        self.turn(Some(limit));
        set_asleep(false);
    }

    /// Whether the kernel has completions, or work that leads to some.
    fn has_unreaped(&mut self) -> bool {
        let queue = self.uring.submission();
        let is_in_kernel = queue.taskrun() || queue.cq_overflow();
        drop(queue);
        is_in_kernel || self.has_completions()
    }

    /// Frees the table of sends, and returns the pages of the receive buffers to the kernel. False if some of these are in use.
    pub fn release_buffers(&mut self) -> bool {
        self.sending.release_memory();
        // SAFETY: with DEFER_TASKRUN the kernel fills buffers only within this thread's calls, and all completions are taken.
        !self.has_unreaped() && unsafe { self.buffers.release() }
    }

    /// Bytes of the receive buffers, and of the queues.
    pub fn memory(&self) -> (usize, usize) {
        let parameters = self.uring.params();
        let queues = parameters.sq_entries() as usize * size_of::<squeue::Entry>()
            + parameters.cq_entries() as usize * size_of::<cqueue::Entry>();
        (self.buffers.count() * BUFFER_BYTES, queues)
    }

    /// Whether the last turn has left something for the next one: the kernel limits how many sockets it reads in one call.
    pub fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// After the kernel was given the queue. It leaves entries there where it lacks memory, or room for completions.
    #[inline]
    fn note_taken(&mut self) {
        if self.uring.submission().is_empty() {
            self.quick_taken = self.quick.len();
        }
    }

    /// Sees to it that a wait of `limit` that begins now ends in time. What that takes goes out with the wait itself.
    #[inline]
    fn time_wait(&mut self, limit: Duration) {
        let scale = TickScale::measured();
        let ends = ticks().saturating_add(scale.ticks(limit.as_nanos() as u64));
        let armed = self.timer_ends;
        if armed.is_some_and(|armed| armed <= ends.saturating_add(scale.ticks(TIMER_SLACK_NS))) {
            return;
        }
        self.timer_ends = Some(ends);
        *self.timer = types::Timespec::new()
            .sec(limit.as_secs())
            .nsec(limit.subsec_nanos());
        let entry = match armed {
            None => opcode::Timeout::new(&raw const *self.timer)
                .build()
                .user_data(TAG_TIMER << TAG_SHIFT),
            // Refused when it has just gone off: then that ends the wait, and the next one arms it anew.
            Some(_) => opcode::TimeoutUpdate::new(TAG_TIMER << TAG_SHIFT, &raw const *self.timer)
                .build()
                .flags(squeue::Flags::SKIP_SUCCESS)
                .user_data(TAG_IGNORED << TAG_SHIFT),
        };
        self.push(entry);
    }

    fn arm_event(&mut self) {
        self.event_armed = true;
        let fd = self.event.as_raw_fd();
        self.push(
            opcode::PollAdd::new(types::Fd(fd), libc::POLLIN as u32)
                .multi(true)
                .build()
                .user_data(TAG_EVENT << TAG_SHIFT),
        );
    }

    /// Whether completions wait to be taken.
    pub fn has_completions(&mut self) -> bool {
        !self.uring.completion().is_empty()
    }

    /// Takes all completions to the end of `into`. Sends that were queued since the last `turn` are not among them.
    #[inline]
    pub fn completions(&mut self, into: &mut Vec<Completion>) {
        while self.uring.submission().cq_overflow() {
            // The kernel keeps what found no room, a failed send's completion perhaps among it.
            self.drain(into);
            self.submit_now();
        }
        self.drain(into);
        for (token, result) in self.pool.take() {
            into.push(Completion::of(Operation::Sync, token, result));
        }
        if self.quick.is_empty() {
            return;
        }
        // Those that failed or sent a part have said so. The others are over if the kernel has taken them.
        let told = into
            .iter()
            .filter(|completion| completion.operation == Operation::Send)
            .count();
        let mut taken = std::mem::take(&mut self.quick_taken);
        self.quick.retain(|&(token, length)| {
            let said = told > 0
                && into.iter().any(|completion| {
                    completion.operation == Operation::Send && completion.token == token
                });
            let is_over = taken > 0;
            taken -= usize::from(is_over);
            if is_over && !said {
                into.push(Completion::of(Operation::Send, token, length as i32));
            }
            !is_over && !said
        });
    }

    #[inline]
    fn drain(&mut self, into: &mut Vec<Completion>) {
        let mut woken_by_event = false;
        let mut rearm = false;
        for entry in self.uring.completion() {
            let data = entry.user_data();
            let operation = match data >> TAG_SHIFT {
                TAG_RECEIVE => Operation::Receive,
                TAG_SEND => Operation::Send,
                TAG_ACCEPT => Operation::Accept,
                TAG_SYNC => {
                    let token = data & ((1 << TAG_SHIFT) - 1);
                    let at = self.syncing.iter().position(|sync| sync.0 == token);
                    let (_, fd) = self.syncing.swap_remove(at.expect("a sync completes once"));
                    if sync_did_not_run(entry.result()) {
                        self.pool_syncs_left = POOL_SYNCS;
                        self.pool.begin(fd, token);
                        continue;
                    }
                    Operation::Sync
                }
                TAG_READ => Operation::Read,
                TAG_WRITABLE => Operation::Writable,
                TAG_READABLE => Operation::Readable,
                TAG_WAKE => Operation::Wake,
                TAG_EVENT => {
                    woken_by_event = true;
                    rearm = !cqueue::more(entry.flags());
                    Operation::Wake
                }
                TAG_TIMER => {
                    self.timer_ends = None;
                    continue;
                }
                _ => continue,
            };
            let token = data & ((1 << TAG_SHIFT) - 1);
            let more = cqueue::more(entry.flags());
            let mut received = cqueue::buffer_select(entry.flags())
                .map(|id| self.buffers.received(id, entry.result().max(0) as usize));
            // Input of one connection that continues in the next buffer is handed out as a whole.
            if let Some(last) = into.last_mut().filter(|last| last.token == token)
                && let Some(earlier) = &mut last.received
                && let Some(next) = received.take()
            {
                received = self.buffers.join(earlier, next);
                if received.is_none() {
                    (last.result, last.more) = (earlier.len() as i32, more);
                    continue;
                }
            }
            into.push(Completion {
                operation,
                token,
                result: entry.result(),
                more,
                received,
                // SAFETY: the kernel has just made this descriptor for this completion, which is read once.
                connection: (operation == Operation::Accept && entry.result() >= 0)
                    .then(|| unsafe { OwnedFd::from_raw_fd(entry.result()) }),
            });
        }
        if woken_by_event {
            self.drain_event();
            self.event_armed &= !rearm;
        }
    }

    fn drain_event(&self) {
        let mut count = [0u8; 8];
        // SAFETY: eight bytes are read into a live array; the descriptor is non-blocking.
        unsafe { libc::read(self.event.as_raw_fd(), count.as_mut_ptr().cast(), 8) };
    }

    /// Gives a receive's buffer back to the kernel.
    #[inline]
    pub fn recycle(&mut self, received: Received) {
        self.buffers.provide(received);
    }

    /// The kernel ran out of buffers (a receive ended with ENOBUFS): provides more if many connections need them.
    pub fn grow_buffers(&mut self) {
        self.buffers.grow();
        self.note_behind();
    }

    /// Notes that input has stayed in a socket for lack of buffers.
    pub fn note_behind(&mut self) {
        self.is_behind = true;
    }

    /// System calls made so far.
    pub fn enters(&self) -> u64 {
        self.enters
    }
}

/// Whether the result of a sync says nothing about the disk, which is then logged. The kernel runs fsync on a worker thread, and
/// cancels it if it cannot start one. Other errors must not be retried: a second fsync can succeed although data was lost.
fn sync_did_not_run(result: i32) -> bool {
    static LOGGED: Seldom = Seldom::new();
    let did_not_run = matches!(-result, libc::ECANCELED | libc::EAGAIN | libc::EINTR);
    if did_not_run && let Some(more) = LOGGED.due() {
        log::warn!(
            "io_uring could not run an fsync: {}. Syncing on a server thread instead. Check the thread limit \
             ('ulimit -u' or TasksMax).{more}",
            io::Error::from_raw_os_error(-result)
        );
    }
    did_not_run
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;
    use std::time::Instant;

    use super::super::buffers::JOINED_BYTES_MAX;
    use super::*;

    fn buffer(bytes: &[u8]) -> Outgoing {
        Outgoing::Buffer {
            bytes: bytes.to_vec(),
            from: 0,
        }
    }

    #[test]
    fn a_send_is_over_when_the_kernel_has_taken_it_and_not_before() {
        let mut ring = Ring::new(false).expect("this kernel has rings");
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        let taken = |ring: &mut Ring| {
            let mut done = Vec::new();
            ring.completions(&mut done);
            let sends = done
                .iter()
                .filter(|one| one.operation == Operation::Send)
                .map(|one| (one.token, one.result));
            sends.collect::<Vec<_>>()
        };
        ring.send(ours.as_raw_fd(), 3, buffer(b"first"), false);
        ring.turn(None);
        ring.send(ours.as_raw_fd(), 4, buffer(b"second"), false);
        assert_eq!(
            taken(&mut ring),
            [(3, 5)],
            "the second still needs its bytes"
        );
        ring.turn(None);
        assert_eq!(taken(&mut ring), [(4, 6)]);
        assert_eq!(taken(&mut ring), []);
        let mut all = [0; 11];
        theirs.read_exact(&mut all).unwrap();
        assert_eq!(&all, b"firstsecond");
        drop(theirs);
        ring.send(ours.as_raw_fd(), 3, buffer(b"third"), false);
        ring.turn(None);
        assert_eq!(taken(&mut ring), [(3, -libc::EPIPE)], "and once only");
    }

    #[test]
    fn a_wait_ends_in_its_time_though_a_longer_one_is_timed_already() {
        let mut ring = Ring::new(false).expect("this kernel has rings");
        ring.wake_handle().wake();
        ring.turn(Some(Duration::from_secs(600)));
        ring.completions(&mut Vec::new());
        let long = ring.timer_ends.expect("the timer runs on");
        ring.wake_handle().wake();
        ring.turn(Some(Duration::from_secs(500)));
        ring.completions(&mut Vec::new());
        let shorter = ring.timer_ends.expect("the timer runs on");
        assert!(shorter < long, "however little shorter the wait is");
        let begun = Instant::now();
        ring.turn(Some(Duration::from_millis(20)));
        assert!(begun.elapsed() >= Duration::from_millis(15));
        assert!(begun.elapsed() < Duration::from_secs(300));
        ring.completions(&mut Vec::new());
        assert_eq!(ring.timer_ends, None, "it has ended the wait");
    }

    /// The receive buffers of a ring after each of `connections` has sent `bytes` at once.
    fn buffers_after(connections: usize, bytes: usize) -> usize {
        let mut ring = Ring::new(false).expect("this kernel has rings");
        let mut pairs: Vec<_> = (0..connections)
            .map(|_| UnixStream::pair().unwrap())
            .collect();
        for (token, (ours, theirs)) in pairs.iter_mut().enumerate() {
            theirs.write_all(&vec![0; bytes]).unwrap();
            ring.receive(ours.as_raw_fd(), token as u64);
        }
        let (mut left, mut has_run_out) = (connections * bytes, false);
        while left > 0 {
            let mut done = Vec::new();
            ring.turn(Some(Duration::from_secs(10)));
            ring.completions(&mut done);
            for completion in done {
                if let Some(received) = completion.received {
                    left -= received.len();
                    ring.recycle(received);
                } else {
                    assert_eq!(completion.result, -libc::ENOBUFS);
                    ring.grow_buffers();
                    has_run_out = true;
                }
                if !completion.more {
                    let ours = &pairs[completion.token as usize].0;
                    ring.receive(ours.as_raw_fd(), completion.token);
                }
            }
        }
        assert!(has_run_out);
        ring.buffers.count()
    }

    #[test]
    fn long_input_is_handed_out_in_one_piece_up_to_a_limit_even_after_buffers_came_back_out_of_order()
     {
        let mut ring = Ring::new(false).expect("this kernel has rings");
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        ring.receive(ours.as_raw_fd(), 1);
        for round in 0..40 {
            let length = [BUFFER_BYTES + 1, JOINED_BYTES_MAX, JOINED_BYTES_MAX + 1][round % 3];
            let sent = Vec::from_iter((0..length).map(|at| (at / 100 + round) as u8));
            theirs.write_all(&sent).unwrap();
            let mut pieces = Vec::new();
            while pieces
                .iter()
                .map(|piece: &Received| piece.len())
                .sum::<usize>()
                < length
            {
                let mut done = Vec::new();
                ring.turn(Some(Duration::from_secs(10)));
                ring.completions(&mut done);
                pieces.extend(
                    done.into_iter()
                        .filter_map(|completion| completion.received),
                );
            }
            assert!(pieces.iter().flat_map(|piece| piece.iter()).eq(&sent));
            assert_eq!(pieces.len(), length.div_ceil(JOINED_BYTES_MAX), "{round}");
            pieces
                .into_iter()
                .rev()
                .for_each(|piece| ring.recycle(piece));
            ring.turn(None);
        }
    }

    #[test]
    fn receive_buffers_grow_for_many_connections_but_not_for_much_input() {
        assert_eq!(buffers_after(12, 128 << 10), 64);
        assert!(buffers_after(100, 10) >= 128);
    }
}
