//! Tells other threads whether a sleeping ring has input, without waking its thread.
//!
//! A *probe* is a descriptor that is readable from the arrival of input until the ring's thread has said that it is awake
//! ([`Ring::sleep_with_probe`](super::Ring::sleep_with_probe)).
#![allow(unsafe_code)]

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use smallvec::SmallVec;

/// Which of these descriptors are readable, after waiting up to `timeout_ms` for one. All count as readable if the call fails.
pub fn readable(
    fds: impl IntoIterator<Item = RawFd>,
    timeout_ms: i32,
) -> impl Iterator<Item = bool> {
    let entry = |fd| libc::pollfd {
        fd,
        events: libc::POLLIN,
        revents: 0,
    };
    let mut entries: SmallVec<libc::pollfd, 16> = fds.into_iter().map(entry).collect();
    // SAFETY: the kernel writes to as many entries as there are, before the call returns.
    let found = unsafe { libc::poll(entries.as_mut_ptr(), entries.len() as _, timeout_ms) };
    entries
        .into_iter()
        .map(move |it| found < 0 || it.revents != 0)
}

/// Probes that are checked together in constant time. The events of its epoll instance are never taken, so that stays readable
/// for as long as a member is.
#[derive(Debug)]
pub struct ProbeSet(Poll);

impl ProbeSet {
    /// An empty set, which takes one descriptor.
    pub fn new() -> io::Result<Self> {
        Poll::new().map(ProbeSet)
    }

    /// Adds a probe.
    pub fn insert(&self, probe: RawFd) -> io::Result<()> {
        let registry = self.0.registry();
        registry.register(&mut SourceFd(&probe), Token(0), Interest::READABLE)
    }

    /// Removes a probe, if it is a member.
    pub fn remove(&self, probe: RawFd) {
        let _ = self.0.registry().deregister(&mut SourceFd(&probe));
    }

    /// Whether some member is readable.
    pub fn has_input(&self) -> bool {
        readable([self.0.as_raw_fd()], 0).any(|is_readable| is_readable)
    }
}

/// The probe of an io_uring: an epoll instance that watches the ring's sockets too, which adds a little to each packet.
///
/// The ring empties a socket before its wait returns, and epoll drops the event of a socket that is no longer ready. So sockets
/// are also watched for writability: the event of an arrival then stays until `reset`. Rejected: an eventfd that is registered
/// with the ring, because the kernel may signal it late; and the ring's own descriptor, which shows nothing while the kernel
/// copies the input, or while a send has locked the socket.
pub(super) struct SocketProbe {
    epoll: Poll,
    /// All sockets with a receive are registered.
    is_watching: bool,
}

impl SocketProbe {
    /// A probe that watches nothing.
    pub fn new() -> io::Result<Self> {
        Poll::new().map(|epoll| SocketProbe {
            epoll,
            is_watching: false,
        })
    }

    pub fn descriptor(&self) -> RawFd {
        self.epoll.as_raw_fd()
    }

    /// Starts to watch a ring's wakeup descriptor and its sockets, unless it does already.
    pub fn start(&mut self, wakeups: RawFd, sockets: impl Iterator<Item = RawFd>) {
        if !std::mem::replace(&mut self.is_watching, true) {
            self.register(wakeups, Interest::READABLE);
            sockets.for_each(|socket| self.add(socket));
        }
    }

    /// Stops watching.
    pub fn stop(&mut self) {
        if self.is_watching
            && let Ok(empty) = SocketProbe::new()
        {
            *self = empty;
        }
    }

    /// Notes a socket on which the ring begins to receive.
    #[inline]
    pub fn add(&mut self, socket: RawFd) {
        if self.is_watching {
            self.register(socket, Interest::READABLE | Interest::WRITABLE);
        }
    }

    /// Notes a socket that may move to another ring. Closing one needs no call.
    pub fn remove(&self, socket: RawFd) {
        if self.is_watching {
            let _ = self.epoll.registry().deregister(&mut SourceFd(&socket));
        }
    }

    fn register(&mut self, fd: RawFd, interest: Interest) {
        let result = self
            .epoll
            .registry()
            .register(&mut SourceFd(&fd), Token(0), interest);
        self.is_watching &= result
            .err()
            .is_none_or(|it| it.kind() == io::ErrorKind::AlreadyExists);
    }

    /// Whether it covers all sockets. Registering one can fail at the limit of epoll watches.
    pub fn is_watching(&self) -> bool {
        self.is_watching
    }

    /// Discards the events so far. False if one of them is for input that is still unread.
    pub fn reset(&mut self) -> bool {
        let mut events = Events::with_capacity(64);
        while self.epoll.poll(&mut events, Some(Duration::ZERO)).is_ok()
            && !events.iter().any(|it| it.is_readable())
        {
            if events.iter().count() < events.capacity() {
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::net::UnixStream;

    use super::super::{Backend, Ring};
    use super::*;

    fn input_shows_until_the_thread_is_awake(backend: Backend) {
        let (mut ring, set) = (Ring::new(backend).unwrap(), ProbeSet::new().unwrap());
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        ring.receive(ours.as_raw_fd(), 1);
        set.insert(ring.start_probe([ours.as_raw_fd()].into_iter()).unwrap())
            .unwrap();
        for _ in 0..3 {
            let mut seen = Vec::new();
            ring.sleep_with_probe(Duration::from_secs(60), |is_asleep| {
                seen.push((is_asleep, set.has_input()));
                if is_asleep {
                    theirs.write_all(b"x").unwrap();
                }
            });
            assert_eq!(seen, [(true, false), (false, true)]);
            let mut completions = Vec::new();
            ring.completions(&mut completions);
            ring.recycle(completions.pop().unwrap().received.unwrap());
        }
    }

    #[test]
    fn input_shows_until_the_thread_is_awake_on_epoll() {
        input_shows_until_the_thread_is_awake(Backend::Epoll);
    }

    mod io_uring {
        #[test]
        fn input_shows_until_the_thread_is_awake() {
            super::input_shows_until_the_thread_is_awake(super::Backend::IoUring);
        }
    }
}
