//! Threads that perform handshakes: a signature takes up to some milliseconds, which nobody who serves requests has.
//!
//! A socket is given to them and comes back with its channel, by a function that the giver has left. They ask for less of the
//! processor than the cores get, so that a storm of new clients holds up new clients and nobody else. One socket costs little
//! until its peer has said something, and then no peer has longer than `TIME_MAX`. Their number is bounded by `maxclients`.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};
use socket2::SockRef;

use slotwise_foundation::base::affinity::{Helper, as_helper};
use slotwise_foundation::base::sys;
use slotwise_foundation::config::Config;

use super::context::{Shared, Watcher};
use super::error::Failure;
use super::handshake::{Handshake, Peer, Progress};
use super::settings::{ClientConfig, Serving};

/// Threads at most. One makes some hundred signatures of RSA a second, or some ten thousand of ECDSA.
const THREADS_MAX: usize = 4;
/// One for each CPU, up to that.
static THREADS: LazyLock<usize> = LazyLock::new(|| {
    let cpus = as_helper(std::thread::available_parallelism);
    cpus.map_or(1, usize::from).min(THREADS_MAX)
});
/// How long a handshake may take.
const TIME_MAX: Duration = Duration::from_secs(20);
/// How often time is looked at.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Bytes read at a time.
const CHUNK: usize = 16 * 1024;
/// Events looked at together.
const EVENTS_MAX: usize = 64;
/// Handshakes begun between two polls. Each causes several events, and a storm must not starve those that are under way.
const BEGUN_MAX: usize = EVENTS_MAX / 4;
/// The token of the waker.
const WOKEN: Token = Token(usize::MAX);
/// What a client reads that speaks plain text: most of them show it.
const PLAIN: &[u8] = b"-ERR this port speaks TLS only\r\n";

/// What comes of a handshake.
pub type Outcome = Result<Peer, Failure>;

/// A socket that comes back.
#[derive(Debug)]
pub struct Secured {
    /// The socket.
    pub socket: OwnedFd,
    /// Its channel, or why there is none.
    pub outcome: Outcome,
}

type Then = Box<dyn FnOnce(Secured) + Send>;

/// Which side of the handshake is ours.
enum Side {
    /// The peer begins. How long it may say nothing at all; None for ever.
    Server(Serving, Option<Duration>),
    Client(Arc<ClientConfig>, String),
}

struct Task {
    socket: OwnedFd,
    side: Side,
    then: Then,
}

struct Thread {
    tasks: Sender<Task>,
    waker: Waker,
}

/// The threads.
#[derive(Default)]
pub struct Handshakes {
    threads: Vec<Thread>,
    next: usize,
}

impl Handshakes {
    /// Starts the threads, which also keep the context in line with its files.
    ///
    /// # Errors
    /// Where the system has no thread or poll.
    pub fn start(context: &Shared) -> io::Result<Self> {
        let mut threads = Vec::new();
        for number in 0..*THREADS {
            let poll = Poll::new()?;
            let waker = Waker::new(poll.registry(), WOKEN)?;
            let (tasks, received) = channel();
            let watched = (number == 0).then(|| Watcher::new(context));
            let thread = Helper::named(format!("tls-{number}"));
            let started = thread.spawn(move || {
                sys::be_background();
                Worker::new(poll, received, watched).run();
            });
            match started {
                Ok(_) => threads.push(Thread { tasks, waker }),
                Err(error) if threads.is_empty() => return Err(error),
                Err(_) => break, // fewer threads suffice
            }
        }
        Ok(Handshakes { threads, next: 0 })
    }

    /// The file descriptors that the threads need with `config`: a poll and a waker each.
    pub fn descriptors(config: &Config) -> usize {
        usize::from(super::context::is_asked(config)) * 2 * *THREADS
    }

    /// Whether they have been started.
    pub fn are_there(&self) -> bool {
        !self.threads.is_empty()
    }

    /// Performs the server's part on a socket, which must be a blocking one; `then` is called on the thread. The peer may say
    /// nothing for `silent_max`: some clients begin when they have their first request.
    pub fn accept(
        &mut self,
        socket: OwnedFd,
        serving: Serving,
        silent_max: Option<Duration>,
        then: impl FnOnce(Secured) + Send + 'static,
    ) {
        let side = Side::Server(serving, silent_max);
        self.give(socket, side, Box::new(then));
    }

    /// The same for the client's part, on a socket that is connected.
    pub fn connect(
        &mut self,
        socket: OwnedFd,
        (config, host): (Arc<ClientConfig>, String),
        then: impl FnOnce(Secured) + Send + 'static,
    ) {
        let side = Side::Client(config, host);
        self.give(socket, side, Box::new(then));
    }

    fn give(&mut self, socket: OwnedFd, side: Side, then: Then) {
        self.next = (self.next + 1) % self.threads.len().max(1);
        let task = Task { socket, side, then };
        match self.threads.get(self.next) {
            Some(thread) => {
                // The thread ends only with the process.
                let _ = thread.tasks.send(task);
                let _ = thread.waker.wake();
            }
            None => task.end(Err(Failure::Ended)),
        }
    }
}

impl Task {
    fn end(self, outcome: Outcome) {
        let socket = self.socket;
        (self.then)(Secured { socket, outcome });
    }
}

/// A handshake on a thread.
struct Work {
    task: Task,
    /// Since when the peer has been silent, or the handshake under way.
    since: Instant,
    /// None until the peer has said something.
    handshake: Option<Handshake>,
    out: Vec<u8>,
    /// Both sides agree, and some of `out` has not left.
    done: Option<Peer>,
}

struct Worker {
    poll: Poll,
    received: Receiver<Task>,
    work: HashMap<RawFd, Work>,
    /// Looks after the context's files, on one of the threads.
    watched: Option<Watcher>,
    chunk: Vec<u8>,
}

impl Worker {
    fn new(poll: Poll, received: Receiver<Task>, watched: Option<Watcher>) -> Self {
        Worker {
            poll,
            received,
            work: HashMap::new(),
            watched,
            chunk: Vec::with_capacity(CHUNK),
        }
    }

    fn run(mut self) {
        let mut events = Events::with_capacity(EVENTS_MAX);
        let mut looked = Instant::now();
        let mut begun = 0;
        loop {
            let rests = self.work.is_empty() && self.watched.is_none();
            let wait = match begun {
                BEGUN_MAX => Some(Duration::ZERO),
                _ => (!rests).then_some(LOOK_EVERY),
            };
            if let Err(error) = self.poll.poll(&mut events, wait)
                && error.kind() != io::ErrorKind::Interrupted
            {
                log::error!("Can't wait for TLS handshakes: {error}");
                std::thread::sleep(LOOK_EVERY);
            }
            for event in &events {
                if event.token() != WOKEN {
                    self.go_on(event.token().0 as RawFd);
                }
            }
            begun = 0;
            while begun < BEGUN_MAX
                && let Ok(task) = self.received.try_recv()
            {
                self.begin(task);
                begun += 1;
            }
            if looked.elapsed() >= LOOK_EVERY {
                looked = Instant::now();
                self.end_late();
                self.watched.iter_mut().for_each(Watcher::look);
            }
        }
    }

    fn begin(&mut self, task: Task) {
        let fd = task.socket.as_raw_fd();
        let both = Interest::READABLE | Interest::WRITABLE;
        let registered =
            self.poll
                .registry()
                .register(&mut SourceFd(&fd), Token(fd as usize), both);
        if registered.is_err() {
            task.end(Err(Failure::Ended));
            return;
        }
        let work = Work {
            task,
            since: Instant::now(),
            handshake: None,
            out: Vec::new(),
            done: None,
        };
        self.work.insert(fd, work);
        self.go_on(fd); // what has come before is told of in any case, but a client begins to speak itself
    }

    fn go_on(&mut self, fd: RawFd) {
        let Some(work) = self.work.get_mut(&fd) else {
            return;
        };
        if let Some(outcome) = work.step(&mut self.chunk) {
            self.end(fd, outcome);
        }
    }

    fn end(&mut self, fd: RawFd, outcome: Outcome) {
        let _ = self.poll.registry().deregister(&mut SourceFd(&fd));
        if let Some(work) = self.work.remove(&fd) {
            work.task.end(outcome);
        }
    }

    fn end_late(&mut self) {
        let late = self.work.iter().filter(|(_, work)| work.is_late());
        let late: Vec<RawFd> = late.map(|(fd, _)| *fd).collect();
        for fd in late {
            self.end(fd, Err(Failure::Late));
        }
    }
}

impl Work {
    fn is_late(&self) -> bool {
        let has_begun = self.handshake.is_some() || self.done.is_some();
        let most = match &self.task.side {
            Side::Server(_, silent_max) if !has_begun => *silent_max,
            _ => Some(TIME_MAX),
        };
        most.is_some_and(|most| self.since.elapsed() > most)
    }

    /// Reads, computes and writes as far as that goes. None if the peer has to do something.
    fn step(&mut self, chunk: &mut Vec<u8>) -> Option<Outcome> {
        if self.handshake.is_none()
            && let Side::Client(config, host) = &self.task.side
        {
            match Handshake::of_client(config.clone(), host) {
                Ok(handshake) => self.handshake = Some(handshake),
                Err(failure) => return Some(Err(failure)),
            }
            if let Some(outcome) = self.advance(&[]) {
                return Some(outcome);
            }
        }
        while self.done.is_none() {
            chunk.clear();
            match sys::receive_to(self.task.socket.as_raw_fd(), chunk, CHUNK, &mut []) {
                Ok(0) => return Some(Err(Failure::Ended)),
                Ok(_) => {
                    if let Some(outcome) = self.advance(chunk) {
                        return Some(outcome);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return Some(Err(Failure::Ended)),
            }
        }
        match self.send() {
            Ok(true) => self.done.take().map(Ok),
            Ok(false) => None,
            // A client may send requests and disconnect without waiting for its session ticket.
            Err(_) => Some(self.done.take().ok_or(Failure::Ended)),
        }
    }

    /// Gives the handshake what has come.
    fn advance(&mut self, bytes: &[u8]) -> Option<Outcome> {
        if self.handshake.is_none()
            && let Side::Server(serving, _) = &self.task.side
        {
            self.since = Instant::now();
            match Handshake::of_server(serving.clone()) {
                Ok(handshake) => self.handshake = Some(handshake),
                Err(failure) => return Some(Err(failure)),
            }
        }
        let handshake = self.handshake.as_mut()?;
        match handshake.advance_from(self.task.socket.as_raw_fd(), bytes, &mut self.out) {
            Ok(Progress::Waits) => {
                let _ = self.send(); // an error shows when more is to be read
            }
            Ok(Progress::Done(peer)) => {
                self.done = Some(peer);
                self.handshake = None;
            }
            Err(failure) => {
                if let Failure::Plain(_) = &failure
                    && let Side::Server(..) = &self.task.side
                {
                    self.out.extend_from_slice(PLAIN);
                }
                let _ = self.send(); // the alert: a socket that does not take it has other troubles
                return Some(Err(failure));
            }
        }
        None
    }

    /// Sends what the socket takes; whether that was all.
    fn send(&mut self) -> io::Result<bool> {
        while !self.out.is_empty() {
            let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
            match SockRef::from(&self.task.socket).send_with_flags(&self.out, flags) {
                Ok(sent) => drop(self.out.drain(..sent)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }
}
