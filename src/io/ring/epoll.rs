//! The ring where io_uring is not to be had: epoll tells which sockets have something, plain calls move the bytes.
//!
//! Readiness is told once for each change (EPOLLET), so that a request costs one receive and one send, and one wait serves all
//! that have come meanwhile. Nothing is asked of the kernel twice to find out that there is no more: a receive that does not
//! fill its room has taken all there was.
//!
//! What is known of a socket stands at its descriptor's number. Numbers are used again, and the kernel forgets a socket
//! that is closed without a word, so `watched` is a guess that `watch` corrects, and what an event says is a hint: every call
//! answers at once when there is nothing.
//!
//! Unlike io_uring, this ring holds no reference to a socket. The caller must keep the descriptor open until its operations have
//! completed, which a shutdown brings about. Otherwise they would continue on the next socket that gets the number.
#![allow(unsafe_code)]

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::time::Duration;

use hashbrown::HashMap;

use super::arena::Arena;
use super::completion::{Completion, Operation, Received};
use super::outgoing::{Outgoing, Sending};
use super::readiness::readable;
use super::syncs::Syncs;
use super::wake::{self, WakeHandle};

/// Sockets that one wait tells of at most; the kernel keeps the others for the next one.
const EVENTS_MAX: usize = 256;
/// After this much input in one turn, the rest stays in the sockets.
const TURN_BYTES: usize = 512 * 1024;
/// Connections accepted in one turn at most.
const ACCEPTS_MAX: usize = 64;
/// Bytes sent with one call, and for one completion, at most: both are counted in 32 bits.
const SEND_MAX: usize = 1 << 30;
/// What stands for the wake-up descriptor among the events.
const WOKEN: u64 = u64::MAX;

const READABLE: u32 = (libc::EPOLLIN | libc::EPOLLRDHUP) as u32;
const WRITABLE: u32 = libc::EPOLLOUT as u32;
const FAILED: u32 = (libc::EPOLLERR | libc::EPOLLHUP) as u32;
/// Told with the last bytes or after them: the end, which no further event announces.
const ENDED: u32 = libc::EPOLLRDHUP as u32 | FAILED;

/// Who is told when there is something to read.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Reader {
    #[default]
    Nobody,
    Receive(u64),
    Accept(u64),
    Readable(u64),
}

/// Who is told when there is room to write.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Writer {
    #[default]
    Nobody,
    /// A send that found no room for everything, and the number of its bytes that have been sent.
    Send {
        token: u64,
        sent: usize,
    },
    Writable(u64),
}

/// What is known of a socket.
#[derive(Clone, Copy, Default)]
struct Watched {
    reader: Reader,
    writer: Writer,
    /// What the kernel tells of, as far as is known; zero for nothing.
    events: u32,
}

/// One core's ring.
pub struct Ring {
    epoll: OwnedFd,
    wake: WakeHandle,
    /// By descriptor. An array would make each core pay for the sockets of all cores.
    watched: HashMap<RawFd, Watched>,
    events: Vec<libc::epoll_event>,
    /// Sockets that have something, and what.
    ready: Vec<(RawFd, u32)>,
    done: Vec<Completion>,
    /// `done` holds more than quick sends that have gone through.
    is_pressing: bool,
    /// See `is_behind`.
    is_behind: bool,
    arena: Arena,
    syncs: Syncs,
    /// The bytes of sends, by connection place, until their completion has been taken.
    sending: Sending,
    calls: u64,
}

impl Ring {
    /// Sets the ring up.
    pub fn new() -> io::Result<Self> {
        // SAFETY: takes no pointers.
        let epoll = unsafe { libc::epoll_create1(libc::EPOLL_CLOEXEC) };
        if epoll < 0 {
            return Err(io::Error::last_os_error());
        }
        let wake = WakeHandle {
            ring: None,
            #[cfg(any(test, debug_assertions))]
            actor: None,
            event: wake::event()?,
        };
        let ring = Ring {
            // SAFETY: the descriptor was just made and belongs to nobody else.
            epoll: unsafe { OwnedFd::from_raw_fd(epoll) },
            syncs: Syncs::new(wake.clone()),
            wake,
            watched: HashMap::new(),
            events: Vec::with_capacity(EVENTS_MAX),
            ready: Vec::new(),
            done: Vec::new(),
            is_pressing: false,
            is_behind: false,
            arena: Arena::new(),
            sending: Sending::default(),
            calls: 0,
        };
        // Each write to it is told of, so nobody has to read it.
        let events = (libc::EPOLLIN | libc::EPOLLET) as u32;
        ring.control(
            libc::EPOLL_CTL_ADD,
            ring.wake.event.as_raw_fd(),
            events,
            WOKEN,
        )?;
        Ok(ring)
    }

    /// How other threads reach this ring.
    pub fn wake_handle(&self) -> WakeHandle {
        self.wake.clone()
    }

    fn control(&self, operation: i32, fd: RawFd, events: u32, mark: u64) -> io::Result<()> {
        let mut event = libc::epoll_event { events, u64: mark };
        // SAFETY: the event is live and only read.
        match unsafe { libc::epoll_ctl(self.epoll.as_raw_fd(), operation, fd, &raw mut event) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }

    #[inline]
    fn of(&mut self, fd: RawFd) -> &mut Watched {
        if self.watched.len() == self.watched.capacity() {
            self.drop_unused();
        }
        self.watched.entry(fd).or_default()
    }

    /// Makes room in `watched`. The entries of sockets without an operation hold only a guess.
    #[cold]
    fn drop_unused(&mut self) {
        let is_used = |it: &Watched| it.reader != Reader::Nobody || it.writer != Writer::Nobody;
        self.watched.retain(|_, socket| is_used(socket));
        self.watched.reserve(self.watched.len() + 8);
    }

    /// Has the kernel tell of these events, and at once when there is something already. A failure is told like one of the
    /// socket's.
    fn watch(&mut self, fd: RawFd, events: u32) {
        self.calls += 1;
        let known = std::mem::replace(&mut self.of(fd).events, events);
        let (first, other) = match known {
            0 => (libc::EPOLL_CTL_ADD, libc::EPOLL_CTL_MOD),
            _ => (libc::EPOLL_CTL_MOD, libc::EPOLL_CTL_ADD),
        };
        let wanted = events | libc::EPOLLET as u32;
        let mark = fd as u64;
        let watched =
            self.control(first, fd, wanted, mark)
                .or_else(|error| match error.raw_os_error() {
                    Some(libc::EEXIST) => self.control(other, fd, wanted, mark),
                    Some(libc::ENOENT) => {
                        // This is a new socket, so the operation that is being added must be the only one.
                        debug_assert_ne!(
                            events,
                            READABLE | WRITABLE,
                            "a socket was closed with an operation pending"
                        );
                        self.control(other, fd, wanted, mark)
                    }
                    _ => Err(error),
                });
        if let Err(error) = watched {
            log::warn!("Can't watch a connection: {error}");
            self.of(fd).events = 0;
            slotwise_foundation::base::sys::shutdown_socket(fd); // receives and sends find its end
            self.ready.push((fd, events | FAILED));
        }
    }

    /// The kernel tells nothing more of a socket.
    fn forget(&mut self, fd: RawFd) {
        self.calls += 1;
        self.of(fd).events = 0;
        let _ = self.control(libc::EPOLL_CTL_DEL, fd, 0, 0); // it may have been closed
    }

    /// Receives from `fd` until told otherwise. Ends with zero at end of stream, or an errno.
    pub fn receive(&mut self, fd: RawFd, token: u64) {
        self.read_for(fd, Reader::Receive(token));
    }

    /// Accepts from the listener `fd` until told otherwise.
    pub fn accept(&mut self, fd: RawFd, token: u64) {
        // SAFETY: takes no pointers. Without this an accept could wait for a connection that has gone meanwhile.
        unsafe {
            let flags = libc::fcntl(fd, libc::F_GETFL);
            libc::fcntl(fd, libc::F_SETFL, flags | libc::O_NONBLOCK);
        }
        self.read_for(fd, Reader::Accept(token));
    }

    /// Waits, once, until a socket has bytes to read, has ended, or has failed.
    pub fn await_readable(&mut self, fd: RawFd, token: u64) {
        self.read_for(fd, Reader::Readable(token));
    }

    fn read_for(&mut self, fd: RawFd, reader: Reader) {
        let socket = self.of(fd);
        socket.reader = reader;
        let writes = match socket.writer {
            Writer::Nobody => 0,
            _ => WRITABLE,
        };
        self.watch(fd, READABLE | writes);
    }

    /// Waits, once, until a socket takes bytes, or has failed.
    pub fn await_writable(&mut self, fd: RawFd, token: u64) {
        self.write_for(fd, Writer::Writable(token));
    }

    fn write_for(&mut self, fd: RawFd, writer: Writer) {
        let socket = self.of(fd);
        socket.writer = writer;
        let reads = match socket.reader {
            Reader::Nobody => 0,
            _ => READABLE,
        };
        self.watch(fd, WRITABLE | reads);
    }

    /// Ends a listener's accept.
    pub fn cancel_accept(&mut self, fd: RawFd, token: u64) {
        self.stop_reading(fd, Reader::Accept(token));
    }

    /// Ends a connection's receive; its last completion says so.
    pub fn cancel_receive(&mut self, fd: RawFd, token: u64) {
        if self.stop_reading(fd, Reader::Receive(token)) {
            self.complete(Completion::of(Operation::Receive, token, -libc::ECANCELED));
        }
    }

    fn stop_reading(&mut self, fd: RawFd, reader: Reader) -> bool {
        let socket = self.of(fd);
        if socket.reader != reader {
            return false;
        }
        socket.reader = Reader::Nobody;
        match socket.writer {
            Writer::Nobody => self.forget(fd),
            _ => self.watch(fd, WRITABLE),
        }
        true
    }

    /// Starts a send, as described at [`Ring::send`](super::Ring::send).
    #[inline]
    pub fn send(&mut self, fd: RawFd, token: u64, outgoing: Outgoing, patient: bool) {
        let length = outgoing.len();
        *self.sending.of(token) = outgoing;
        let result = self.send_now(fd, token);
        let sent = usize::try_from(result).unwrap_or(0);
        if patient && sent < length && (result >= 0 || result == -libc::EAGAIN) {
            self.sending.of(token).advance(sent);
            self.write_for(fd, Writer::Send { token, sent });
            return;
        }
        // A quick one that has sent everything is no reason to stay awake.
        self.is_pressing |= patient || sent < length;
        self.done
            .push(Completion::of(Operation::Send, token, result));
    }

    /// Offers the rest of a send to the socket. Returns the number of bytes that it has taken, or a negative errno.
    #[inline]
    fn send_now(&mut self, fd: RawFd, token: u64) -> i32 {
        self.calls += 1;
        let flags = libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT;
        let result = match self.sending.of(token) {
            Outgoing::Buffer { bytes, from } => {
                let rest = &bytes[*from..];
                // SAFETY: the bytes are live for the call.
                unsafe { libc::send(fd, rest.as_ptr().cast(), rest.len().min(SEND_MAX), flags) }
            }
            // SAFETY: the header and all that it points to are live for the call.
            Outgoing::Gathered(gathered) => unsafe { libc::sendmsg(fd, gathered.header(), flags) },
        };
        match result {
            sent @ 0.. => sent as i32,
            _ => -last_errno(),
        }
    }

    /// The bytes of a send that is over.
    #[inline]
    pub fn take_sent(&mut self, token: u64) -> Vec<u8> {
        self.sending.take_buffer(token)
    }

    /// Puts what has been written to the file `fd` on disk; its completion says so. The caller keeps the file open until
    /// then.
    pub fn sync(&mut self, fd: RawFd, token: u64) {
        self.syncs.begin(fd, token);
    }

    /// Wakes another ring.
    #[inline]
    pub fn wake(&mut self, other: &WakeHandle) {
        self.calls += 1;
        other.wake();
    }

    fn complete(&mut self, completion: Completion) {
        self.is_pressing = true;
        self.done.push(completion);
    }

    /// Whether there is something to be taken, quick sends that have gone through aside.
    pub fn has_completions(&self) -> bool {
        self.is_pressing || !self.ready.is_empty()
    }

    /// Asks the kernel what there is. Waits when `wait` is given and nothing is there yet: until something is, or the time is
    /// over.
    #[inline]
    pub fn turn(&mut self, wait: Option<Duration>) {
        let timeout = match wait {
            Some(limit) if !self.has_completions() => timeout_ms(limit),
            _ => 0,
        };
        self.calls += 1;
        // SAFETY: the kernel writes at most as many events as there is room for.
        let found = unsafe {
            let (epoll, events) = (self.epoll.as_raw_fd(), self.events.as_mut_ptr());
            libc::epoll_wait(epoll, events, EVENTS_MAX as i32, timeout)
        };
        if found < 0 {
            let errno = last_errno();
            assert!(errno == libc::EINTR, "epoll_wait failed: {errno}");
            return;
        }
        self.is_behind = found as usize == EVENTS_MAX;
        // SAFETY: the kernel has written so many.
        unsafe { self.events.set_len(found as usize) };
        let earlier = self.ready.len();
        for event in &self.events {
            match event.u64 {
                WOKEN => {
                    self.is_pressing = true;
                    self.done.push(Completion::of(Operation::Wake, 0, 0));
                }
                fd => match self.ready[..earlier]
                    .iter_mut()
                    .find(|it| it.0 == fd as RawFd)
                {
                    Some((_, events)) => *events |= event.events,
                    None => self.ready.push((fd as RawFd, event.events)),
                },
            }
        }
    }

    /// Waits without taking events, which `epoll_wait` would do before this thread can say that it is awake.
    pub fn sleep_with_probe(&mut self, limit: Duration, mut set_asleep: impl FnMut(bool)) {
        if !self.has_completions() {
            self.calls += 1;
            set_asleep(true);
            drop(readable([self.probe()], timeout_ms(limit)));
            set_asleep(false);
        }
        self.turn(None);
    }

    /// The descriptor that is readable while there are events.
    pub fn probe(&self) -> RawFd {
        self.epoll.as_raw_fd()
    }

    /// Frees the table of sends, and returns the memory for receiving to the kernel. False if some of that is in use.
    pub fn release_buffers(&mut self) -> bool {
        self.sending.release_memory();
        self.arena.release()
    }

    /// Whether the last turn has left input in the kernel: one wait tells of [`EVENTS_MAX`] sockets at most.
    pub fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Takes all completions to the end of `into`. To be called after `turn`.
    #[inline]
    pub fn completions(&mut self, into: &mut Vec<Completion>) {
        for (token, result) in self.syncs.take() {
            into.push(Completion::of(Operation::Sync, token, result));
        }
        into.append(&mut self.done);
        self.is_pressing = false;
        let mut ready = std::mem::take(&mut self.ready);
        let (mut handled, mut bytes) = (0, 0);
        while let Some(&(fd, events)) = ready.get(handled).filter(|_| bytes < TURN_BYTES) {
            let before = into.len();
            self.on_event(fd, events, into);
            bytes += into[before..]
                .iter()
                .filter_map(|it| it.received.as_deref())
                .map(<[u8]>::len)
                .sum::<usize>();
            handled += 1;
        }
        ready.drain(..handled);
        self.is_behind |= !ready.is_empty();
        // What is left of them comes first in the next turn.
        ready.append(&mut self.ready);
        self.ready = ready;
    }

    #[inline]
    fn on_event(&mut self, fd: RawFd, events: u32, into: &mut Vec<Completion>) {
        let Watched { reader, writer, .. } = *self.of(fd);
        if events & (READABLE | FAILED) != 0 {
            match reader {
                Reader::Receive(token) => self.receive_now(fd, token, events, into),
                Reader::Accept(token) => self.accept_now(fd, token, into),
                Reader::Readable(token) => {
                    self.of(fd).reader = Reader::Nobody;
                    into.push(Completion::of(Operation::Readable, token, events as i32));
                }
                // Another thread may read the socket now, and each of its packets would wake this one.
                Reader::Nobody if writer == Writer::Nobody => self.forget(fd),
                Reader::Nobody => {}
            }
        }
        if events & (WRITABLE | FAILED) != 0 {
            match writer {
                Writer::Nobody if events & (READABLE | FAILED) == 0 => self.be_quiet(fd),
                Writer::Nobody => {}
                Writer::Send { token, sent } => self.send_on(fd, token, sent, into),
                Writer::Writable(token) => {
                    self.of(fd).writer = Writer::Nobody;
                    if reader == Reader::Nobody {
                        self.forget(fd); // a duplicate of the descriptor would keep it registered after it is closed
                    }
                    into.push(Completion::of(Operation::Writable, token, events as i32));
                }
            }
        }
    }

    #[inline]
    fn receive_now(&mut self, fd: RawFd, token: u64, events: u32, into: &mut Vec<Completion>) {
        let (at, room) = self.arena.room();
        self.calls += 1;
        // SAFETY: the arena has so much room there.
        let got = unsafe { libc::recv(fd, at.cast(), room, libc::MSG_DONTWAIT) };
        let result = match got {
            0 => 0,
            1.. => {
                let got = got as usize;
                if got == room || events & ENDED != 0 {
                    self.ready.push((fd, events & !WRITABLE));
                }
                into.push(Completion {
                    more: true,
                    received: Some(self.arena.filled(got)),
                    ..Completion::of(Operation::Receive, token, got as i32)
                });
                return;
            }
            _ => match last_errno() {
                libc::EAGAIN => return,
                libc::EINTR => {
                    self.ready.push((fd, events));
                    return;
                }
                errno => -errno,
            },
        };
        let socket = self.of(fd);
        socket.reader = Reader::Nobody;
        socket.events = 0; // it will be closed soon
        into.push(Completion::of(Operation::Receive, token, result));
    }

    fn accept_now(&mut self, fd: RawFd, token: u64, into: &mut Vec<Completion>) {
        for _ in 0..ACCEPTS_MAX {
            self.calls += 1;
            let nowhere = std::ptr::null_mut();
            // SAFETY: the peer's address is not asked for.
            let accepted =
                unsafe { libc::accept4(fd, nowhere, std::ptr::null_mut(), libc::SOCK_CLOEXEC) };
            if accepted >= 0 {
                into.push(Completion {
                    more: true,
                    // SAFETY: the descriptor was just made and belongs to nobody else.
                    connection: Some(unsafe { OwnedFd::from_raw_fd(accepted) }),
                    ..Completion::of(Operation::Accept, token, accepted)
                });
                continue;
            }
            match last_errno() {
                libc::EAGAIN => return,
                libc::EINTR | libc::ECONNABORTED => {}
                errno => {
                    self.of(fd).reader = Reader::Nobody;
                    into.push(Completion::of(Operation::Accept, token, -errno));
                    return;
                }
            }
        }
        self.ready.push((fd, READABLE));
    }

    /// There is room again for the rest of a send.
    fn send_on(&mut self, fd: RawFd, token: u64, sent_before: usize, into: &mut Vec<Completion>) {
        let result = self.send_now(fd, token);
        let sent_now = usize::try_from(result).unwrap_or(0);
        let rest = self.sending.of(token);
        rest.advance(sent_now);
        let sent = sent_before + sent_now;
        let is_over = rest.len() == 0 || sent >= SEND_MAX;
        if !is_over && (result > 0 || result == -libc::EAGAIN) {
            self.write_for(fd, Writer::Send { token, sent });
            return;
        }
        let socket = self.of(fd);
        socket.writer = Writer::Nobody;
        if socket.reader == Reader::Nobody {
            self.forget(fd);
        }
        let result = if sent > 0 { sent as i32 } else { result };
        into.push(Completion::of(Operation::Send, token, result));
    }

    /// Room that nobody waits for is told of no more. A TCP socket says it only after it was full; a unix socket says it with
    /// each reply that is read.
    #[cold]
    fn be_quiet(&mut self, fd: RawFd) {
        match self.of(fd).reader {
            Reader::Nobody => self.forget(fd),
            _ => self.watch(fd, READABLE),
        }
    }

    /// Takes back the memory of what was received.
    #[inline]
    pub fn recycle(&mut self, received: Received) {
        self.arena.give_back(received);
    }

    /// System calls made so far.
    pub fn enters(&self) -> u64 {
        self.calls
    }
}

/// Rounded up, because a thread that wakes early would only sleep again.
fn timeout_ms(limit: Duration) -> i32 {
    i32::try_from(limit.as_micros().div_ceil(1000)).unwrap_or(i32::MAX)
}

#[inline]
fn last_errno() -> i32 {
    io::Error::last_os_error()
        .raw_os_error()
        .unwrap_or(libc::EIO)
}
