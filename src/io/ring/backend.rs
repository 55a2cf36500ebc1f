//! The ring as the rooms above see it: one of two, chosen once at start.
//!
//! Each operation is one well-predicted branch away from its ring. To compile every loop twice instead was rejected: it saves
//! nothing that could be measured, and doubles the program.

use std::io;
use std::ops::Range;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::time::Duration;

use super::completion::{Completion, Received};
use super::outgoing::{Gathered, Outgoing, Slices};
use super::wake::WakeHandle;
use super::{epoll, uring};

/// What moves the bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend {
    /// The kernel's ring.
    IoUring,
    /// The same with little memory that the kernel locks.
    SmallIoUring,
    /// Readiness and plain system calls.
    Epoll,
}

impl Backend {
    /// The word of `io-backend`.
    pub fn name(self) -> &'static str {
        match self {
            Backend::IoUring | Backend::SmallIoUring => "io_uring",
            Backend::Epoll => "epoll",
        }
    }
}

/// One core's ring.
#[expect(
    clippy::large_enum_variant,
    reason = "there is one for each core, and a box would cost every operation a load"
)]
pub enum Ring {
    /// On io_uring.
    Uring(uring::Ring),
    /// On epoll.
    Epoll(epoll::Ring),
    /// In the simulator.
    #[cfg(any(test, debug_assertions))]
    Simulated(super::simulated::Ring),
}

/// The same call to either.
macro_rules! either {
    ($self:expr, $ring:ident => $call:expr) => {
        match $self {
            Ring::Uring($ring) => $call,
            Ring::Epoll($ring) => $call,
            #[cfg(any(test, debug_assertions))]
            Ring::Simulated($ring) => $call,
        }
    };
}

impl Ring {
    /// File descriptors of a ring: the io_uring or epoll instance, and an eventfd.
    pub const DESCRIPTORS: usize = 2;

    /// Sets the ring up for the calling thread, which alone may drive it.
    pub fn new(backend: Backend) -> io::Result<Self> {
        match backend {
            Backend::IoUring => uring::Ring::new(false).map(Ring::Uring),
            Backend::SmallIoUring => uring::Ring::new(true).map(Ring::Uring),
            Backend::Epoll => epoll::Ring::new().map(Ring::Epoll),
        }
    }

    /// The ring of a simulated thread.
    #[cfg(any(test, debug_assertions))]
    pub fn simulated() -> Self {
        Ring::Simulated(super::simulated::Ring::new())
    }

    /// How other threads reach this ring.
    pub fn wake_handle(&self) -> WakeHandle {
        either!(self, ring => ring.wake_handle())
    }

    /// Receives from `fd` until told otherwise. Ends with zero at end of stream, or an errno.
    #[inline]
    pub fn receive(&mut self, fd: RawFd, token: u64) {
        either!(self, ring => ring.receive(fd, token));
    }

    /// Like `receive`, but ends after one buffer of at most `most` bytes. Epoll takes one buffer per turn anyway, and goes on.
    pub fn receive_once(&mut self, fd: RawFd, token: u64, most: usize) {
        match self {
            Ring::Uring(ring) => ring.receive_once(fd, token, most),
            Ring::Epoll(ring) => ring.receive(fd, token),
            #[cfg(any(test, debug_assertions))]
            Ring::Simulated(ring) => ring.receive_once(fd, token, most),
        }
    }

    /// Whether `receive_once` keeps to its limit and ends.
    pub fn can_receive_once(&self) -> bool {
        !matches!(self, Ring::Epoll(_))
    }

    /// Sends `bytes[from..]`; the ring keeps them until the completion hands them back by `take_sent`. One send for each
    /// place (the low half of `token`) at a time.
    ///
    /// The first attempt never waits for room in the socket, so that it is over when `turn` returns; `patient` is for
    /// what such an attempt has left over.
    #[inline]
    pub fn send(&mut self, fd: RawFd, token: u64, bytes: Vec<u8>, from: usize, patient: bool) {
        let outgoing = Outgoing::Buffer { bytes, from };
        either!(self, ring => ring.send(fd, token, outgoing, patient));
    }

    /// Like `send`, for a range of bytes that lie in several places. The ring keeps its share of `source` until `take_sent`.
    pub fn send_slices(
        &mut self,
        fd: RawFd,
        token: u64,
        source: Arc<dyn Slices>,
        range: Range<usize>,
        patient: bool,
    ) {
        let outgoing = Outgoing::Gathered(Gathered::new(source, range));
        either!(self, ring => ring.send(fd, token, outgoing, patient));
    }

    /// The bytes of a send that is over. There are none after `send_slices`.
    #[inline]
    pub fn take_sent(&mut self, token: u64) -> Vec<u8> {
        either!(self, ring => ring.take_sent(token))
    }

    /// Accepts from the listener `fd` until told otherwise.
    pub fn accept(&mut self, fd: RawFd, token: u64) {
        either!(self, ring => ring.accept(fd, token));
    }

    /// Puts what has been written to the file `fd` on disk; its completion says so. The caller keeps the file open until
    /// then.
    pub fn sync(&mut self, fd: RawFd, token: u64) {
        either!(self, ring => ring.sync(fd, token));
    }

    /// The ring, if it can read files.
    pub fn for_files(&mut self) -> Option<&mut uring::Ring> {
        match self {
            Ring::Uring(ring) => Some(ring),
            _ => None,
        }
    }

    /// Waits, once, until a socket takes bytes, or has failed.
    pub fn await_writable(&mut self, fd: RawFd, token: u64) {
        either!(self, ring => ring.await_writable(fd, token));
    }

    /// Waits, once, until a socket has bytes to read, has ended, or has failed.
    pub fn await_readable(&mut self, fd: RawFd, token: u64) {
        either!(self, ring => ring.await_readable(fd, token));
    }

    /// Ends a listener's accept.
    pub fn cancel_accept(&mut self, fd: RawFd, token: u64) {
        match self {
            Ring::Uring(ring) => ring.cancel_accept(token),
            Ring::Epoll(ring) => ring.cancel_accept(fd, token),
            #[cfg(any(test, debug_assertions))]
            Ring::Simulated(_) => {}
        }
    }

    /// Ends a connection's receive; its last completion says so.
    pub fn cancel_receive(&mut self, fd: RawFd, token: u64) {
        match self {
            Ring::Uring(ring) => ring.cancel_receive(fd, token),
            Ring::Epoll(ring) => ring.cancel_receive(fd, token),
            #[cfg(any(test, debug_assertions))]
            Ring::Simulated(ring) => ring.cancel_receive(token),
        }
    }

    /// Wakes another ring, with the next `turn` at the latest.
    #[inline]
    pub fn wake(&mut self, other: &WakeHandle) {
        either!(self, ring => ring.wake(other));
    }

    /// Hands over what is queued and collects what is done. Waits when `wait` is given: until something completes, other
    /// than quick sends that go through, or about the time is over; a wait may end early.
    #[inline]
    pub fn turn(&mut self, wait: Option<Duration>) {
        either!(self, ring => ring.turn(wait));
    }

    /// Like `turn` with a wait, for a few more system calls. Between `set_asleep(true)` and `set_asleep(false)`, the
    /// probe is readable if input has arrived. Neither call is made if something is there already.
    pub fn sleep_with_probe(&mut self, limit: Duration, set_asleep: impl FnMut(bool)) {
        match self {
            Ring::Uring(ring) => ring.sleep_with_probe(limit, set_asleep),
            Ring::Epoll(ring) => ring.sleep_with_probe(limit, set_asleep),
            #[cfg(any(test, debug_assertions))]
            Ring::Simulated(ring) => ring.turn(Some(limit)),
        }
    }

    /// The probe for `sleep_with_probe`, if there can be one. `sockets` are those with a receive.
    pub fn start_probe(&mut self, sockets: impl Iterator<Item = RawFd>) -> Option<RawFd> {
        match self {
            Ring::Uring(ring) => ring.start_probe(sockets),
            Ring::Epoll(ring) => Some(ring.probe()),
            #[cfg(any(test, debug_assertions))]
            Ring::Simulated(_) => None,
        }
    }

    /// Saves what the probe costs while it is not used.
    pub fn stop_probe(&mut self) {
        if let Ring::Uring(ring) = self {
            ring.stop_probe();
        }
    }

    /// Returns the pages of the receive buffers to the kernel, until they are used again. False if some are in use.
    pub fn release_buffers(&mut self) -> bool {
        match self {
            Ring::Uring(ring) => ring.release_buffers(),
            Ring::Epoll(ring) => ring.release_buffers(),
            #[cfg(any(test, debug_assertions))]
            Ring::Simulated(_) => true,
        }
    }

    /// Bytes of the receive buffers that are never freed, and of the queues that are shared with the kernel.
    pub fn memory(&self) -> (usize, usize) {
        match self {
            Ring::Uring(ring) => ring.memory(),
            Ring::Epoll(_) => (super::arena::CHUNK_BYTES, 0),
            #[cfg(any(test, debug_assertions))]
            Ring::Simulated(_) => (0, 0),
        }
    }

    /// Starts the queued sends and wake-ups before the next `turn`. Epoll starts them when they are queued.
    pub fn submit(&mut self) {
        match self {
            Ring::Uring(ring) => ring.submit(),
            Ring::Epoll(_) => {}
            #[cfg(any(test, debug_assertions))]
            Ring::Simulated(ring) => ring.submit(),
        }
    }

    /// Whether the kernel still has input that came before the last turn: it passes on a limited number of sockets in one call. The
    /// next turns bring the rest first.
    pub fn is_behind(&self) -> bool {
        either!(self, ring => ring.is_behind())
    }

    /// Whether completions wait to be taken.
    #[inline]
    pub fn has_completions(&mut self) -> bool {
        either!(self, ring => ring.has_completions())
    }

    /// Takes all completions to the end of `into`. To be called after `turn` and before the next sends are queued.
    #[inline]
    pub fn completions(&mut self, into: &mut Vec<Completion>) {
        either!(self, ring => ring.completions(into));
    }

    /// Gives the memory of a receive back.
    #[inline]
    pub fn recycle(&mut self, received: Received) {
        either!(self, ring => ring.recycle(received));
    }

    /// The kernel ran out of buffers (a receive ended with ENOBUFS): provides more if many connections need them.
    pub fn grow_buffers(&mut self) {
        if let Ring::Uring(ring) = self {
            ring.grow_buffers();
        }
    }

    /// The same, if no more buffers may be provided.
    pub fn note_behind(&mut self) {
        if let Ring::Uring(ring) = self {
            ring.note_behind();
        }
    }

    /// System calls made so far.
    pub fn enters(&self) -> u64 {
        either!(self, ring => ring.enters())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{Shutdown, TcpListener, TcpStream};
    use std::os::fd::AsRawFd;
    use std::os::unix::net::UnixStream;
    use std::time::Instant;

    use super::super::completion::Operation;
    use super::*;

    /// Declares each test once per backend, so that a run without io_uring can leave those out by name.
    macro_rules! on_each_backend {
        ($($test:ident),*) => {
            on_each_backend!(io_uring, IoUring: $($test)*);
            on_each_backend!(small_io_uring, SmallIoUring: $($test)*);
            on_each_backend!(epoll, Epoll: $($test)*);
        };
        ($module:ident, $backend:ident: $($test:ident)*) => {
            mod $module {
                $(#[test]
                fn $test() {
                    super::$test(&mut super::Ring::new(super::Backend::$backend).unwrap());
                })*
            }
        };
    }

    on_each_backend!(
        all_that_comes_is_received_and_then_the_end,
        a_send_takes_what_has_room_and_a_patient_one_takes_the_rest,
        slices_are_sent_in_order_from_any_offset,
        a_receive_that_was_ended_begins_anew_with_what_has_come_meanwhile,
        a_descriptor_that_is_used_again_is_a_new_connection,
        connections_are_accepted_until_that_is_ended,
        files_are_synced_sockets_awaited_and_sleepers_woken
    );

    impl Slices for Vec<Vec<u8>> {
        fn slice_count(&self) -> usize {
            self.len()
        }

        fn for_each_slice<'a>(&'a self, visit: &mut dyn FnMut(&'a [u8])) {
            self.iter().for_each(|slice| visit(slice));
        }
    }

    fn slices_are_sent_in_order_from_any_offset(ring: &mut Ring) {
        // They are far more than the socket takes at once.
        let slice = |index: usize| vec![index as u8; index % 3 * 2000];
        let slices = Arc::new(Vec::from_iter((0..super::super::SLICES_MAX).map(slice)));
        let expected = slices.concat();
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        let mut send = |from: usize, patient: bool| {
            let source = slices.clone();
            ring.send_slices(
                ours.as_raw_fd(),
                7,
                source,
                from..expected.len() - 1,
                patient,
            );
            let sent = next(ring, Operation::Send)[0].result as usize;
            assert!(ring.take_sent(7).is_empty());
            from + sent
        };
        let mut sent = send(1, false);
        assert!(sent < expected.len() / 2);
        let reader = std::thread::spawn(move || {
            let mut received = Vec::new();
            theirs.read_to_end(&mut received).unwrap();
            received
        });
        while sent < expected.len() - 1 {
            sent = send(sent, true);
        }
        ours.shutdown(Shutdown::Write).unwrap();
        assert!(reader.join().unwrap() == expected[1..expected.len() - 1]);
        assert_eq!(Arc::strong_count(&slices), 1);
    }

    /// The next completions of this kind, of which there must be some.
    fn next(ring: &mut Ring, operation: Operation) -> Vec<Completion> {
        let begun = Instant::now();
        while begun.elapsed() < Duration::from_secs(30) {
            ring.turn(Some(Duration::from_millis(100)));
            let mut all = Vec::new();
            ring.completions(&mut all);
            all.retain(|completion| completion.operation == operation);
            if !all.is_empty() {
                return all;
            }
        }
        panic!("no {operation:?} is over");
    }

    fn all_that_comes_is_received_and_then_the_end(ring: &mut Ring) {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        ring.receive(ours.as_raw_fd(), 7);
        let sent: Vec<u8> = (0..300_000u32).map(|n| n as u8).collect();
        let bytes = sent.clone();
        let peer = std::thread::spawn(move || theirs.write_all(&bytes).unwrap());
        let (mut got, mut has_ended) = (Vec::new(), false);
        while !has_ended {
            for completion in next(ring, Operation::Receive) {
                assert_eq!(completion.token, 7);
                match completion.received {
                    Some(received) => {
                        got.extend_from_slice(&received);
                        ring.recycle(received);
                    }
                    None if completion.result == -libc::ENOBUFS => ring.grow_buffers(),
                    None => {
                        assert_eq!(completion.result, 0);
                        has_ended = true;
                    }
                }
                if !completion.more && !has_ended {
                    ring.receive(ours.as_raw_fd(), 7);
                }
            }
        }
        peer.join().unwrap();
        assert!(got == sent);
    }

    fn a_send_takes_what_has_room_and_a_patient_one_takes_the_rest(ring: &mut Ring) {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        let bytes: Vec<u8> = (0..5_000_000u32).map(|n| (n / 7) as u8).collect();
        ring.send(ours.as_raw_fd(), 3, bytes.clone(), 0, false);
        let first = next(ring, Operation::Send);
        let sent = first[0].result as usize;
        assert!(first.len() == 1 && first[0].token == 3 && (1..bytes.len()).contains(&sent));
        let rest = ring.take_sent(3);
        ring.send(ours.as_raw_fd(), 3, rest, sent, true);
        let expected = bytes.len();
        let peer = std::thread::spawn(move || {
            let mut got = vec![0; expected];
            theirs.read_exact(&mut got).unwrap();
            got
        });
        assert_eq!(
            next(ring, Operation::Send)[0].result as usize,
            bytes.len() - sent
        );
        assert!(ring.take_sent(3) == bytes && peer.join().unwrap() == bytes);
        // The other side has gone.
        ring.send(ours.as_raw_fd(), 3, bytes, 0, false);
        assert_eq!(next(ring, Operation::Send)[0].result, -libc::EPIPE);
    }

    fn a_receive_that_was_ended_begins_anew_with_what_has_come_meanwhile(ring: &mut Ring) {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        let fd = ours.as_raw_fd();
        ring.receive(fd, 1);
        ring.turn(None);
        ring.cancel_receive(fd, 1);
        let ended = next(ring, Operation::Receive);
        assert_eq!((ended[0].result, ended[0].more), (-libc::ECANCELED, false));
        theirs.write_all(b"late").unwrap();
        ring.receive(fd, 2);
        let mut come = next(ring, Operation::Receive);
        assert_eq!(come[0].token, 2);
        let received = come[0].received.take().unwrap();
        assert_eq!(&received[..], b"late");
        ring.recycle(received);
    }

    fn a_descriptor_that_is_used_again_is_a_new_connection(ring: &mut Ring) {
        for round in 0..3 {
            let (ours, mut theirs) = UnixStream::pair().unwrap();
            ring.receive(ours.as_raw_fd(), round);
            theirs.write_all(b"x").unwrap();
            let mut come = next(ring, Operation::Receive);
            assert_eq!(come[0].token, round);
            ring.recycle(come[0].received.take().unwrap());
            ours.shutdown(Shutdown::Both).unwrap();
            if round > 0 {
                assert_eq!(next(ring, Operation::Receive)[0].result, 0);
            }
        }
    }

    fn connections_are_accepted_until_that_is_ended(ring: &mut Ring) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        ring.accept(listener.as_raw_fd(), 5);
        let address = listener.local_addr().unwrap();
        let mut accepted = 0;
        for _ in 0..3 {
            let _client = TcpStream::connect(address).unwrap();
            let one = next(ring, Operation::Accept);
            assert!(one.iter().all(|one| one.connection.is_some() && one.more));
            accepted += one.len();
        }
        assert_eq!(accepted, 3);
        ring.cancel_accept(listener.as_raw_fd(), 5);
        ring.turn(None);
        ring.completions(&mut Vec::new());
        let _client = TcpStream::connect(address).unwrap();
        ring.turn(Some(Duration::from_millis(20)));
        let mut all = Vec::new();
        ring.completions(&mut all);
        assert!(all.iter().all(|one| one.connection.is_none()));
    }

    fn files_are_synced_sockets_awaited_and_sleepers_woken(ring: &mut Ring) {
        let mut file = tempfile();
        file.write_all(b"data").unwrap();
        ring.sync(file.as_raw_fd(), 9);
        let done = next(ring, Operation::Sync);
        assert_eq!((done[0].token, done[0].result), (9, 0));
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        ring.await_writable(ours.as_raw_fd(), 8);
        assert_eq!(next(ring, Operation::Writable)[0].token, 8);
        theirs.write_all(b"some").unwrap();
        for _ in 0..2 {
            // Unread input is reported again by the next wait.
            ring.await_readable(ours.as_raw_fd(), 8);
            assert_eq!(next(ring, Operation::Readable)[0].token, 8);
        }
        let handle = ring.wake_handle();
        let waker = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(20));
            handle.wake();
        });
        let begun = Instant::now();
        ring.turn(Some(Duration::from_secs(600)));
        assert!(begun.elapsed() < Duration::from_secs(300));
        waker.join().unwrap();
    }

    fn tempfile() -> std::fs::File {
        let path = std::env::temp_dir().join(format!("slotwise-ring-{}", std::process::id()));
        let file = std::fs::File::create(&path).unwrap();
        std::fs::remove_file(&path).unwrap();
        file
    }
}
