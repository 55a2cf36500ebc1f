//! The thread of a replica's link to its primary: it connects, talks until the copy or the stream comes, and passes
//! the stream to the first core. Whatever may take long there (names, connecting, files) holds up nobody else.
//!
//! What it does to this server's data and history it asks of the control core and the first core (`replication/link.rs`),
//! which do not listen once the link has been replaced by another one.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use crate::base::affinity::Helper;
use crate::base::clock::steady_ms;
use crate::config::Config;
use crate::engine::SharedLinks;
use crate::mesh::control_message::ControlMessage;
use crate::mesh::message::CoreMessage;
use crate::observe::Observatory;
use crate::replication::handshake::{Beginning, Handshake, Settings, step_level};
use crate::replication::link::{Attempt, FeedMessage, LinkEvent, PrimaryLink};
use crate::replication::report::LinkState;
use crate::tls::Stream;

/// Time between two attempts, and between two acknowledgements.
const SECOND: Duration = Duration::from_secs(1);
/// The same after copies that could not be taken in: twice as long for each, up to so many seconds.
const UNUSABLE_PAUSE_MAX_S: u32 = 60;
/// With a token, commits wait for this link. The time between attempts begins at this and grows by a quarter, up to a second.
const FIRST_RETRY: Duration = Duration::from_millis(3);
/// How often a pause between attempts checks whether the link has ended.
const POLL: Duration = Duration::from_millis(20);
/// The longest line taken before the copy or the stream.
const LINE_MAX: usize = 64 * 1024;

/// Why a link ends.
#[derive(Debug)]
pub(in crate::control::replication) enum Failure {
    /// It was told to.
    Stopped,
    /// The primary was silent for longer than `repl-timeout`.
    Silent,
    /// As the text says, which is logged.
    Told(String),
    /// The primary cannot answer yet: logged as something usual.
    NotYet(String),
    /// The copy that came cannot be taken in: the next one may be no better, and costs the primary as much.
    Unusable(String),
    /// The other end does not take over, as FAILOVER had asked for.
    Refused(String),
    /// It has been logged.
    Logged,
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Failure::Told(error.to_string())
    }
}

/// How a connection went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ended {
    /// The stream was followed.
    WasUp,
    /// It was not.
    Failed,
    /// The copy that came could not be taken in.
    Unusable,
}

/// The thread's own view.
#[derive(Clone)]
pub(in crate::control::replication) struct Thread {
    pub link: Arc<PrimaryLink>,
    pub links: Arc<SharedLinks>,
    pub observatory: Arc<Observatory>,
    pub host: String,
    pub port: u16,
}

/// What comes from the primary.
pub(in crate::control::replication) struct Incoming {
    pub socket: Arc<Stream>,
    link: Arc<PrimaryLink>,
    observatory: Arc<Observatory>,
    /// What has been read and not been used.
    pub rest: Vec<u8>,
    heard: Instant,
}

impl Incoming {
    /// What comes over a socket, for a thread.
    pub fn new(socket: Arc<Stream>, thread: &Thread) -> Self {
        Incoming {
            socket,
            link: thread.link.clone(),
            observatory: thread.observatory.clone(),
            rest: Vec::new(),
            heard: Instant::now(),
        }
    }

    /// Reads some bytes; nothing at the end of the stream. Waits for `repl-timeout` at most.
    pub fn read_some(&mut self, into: &mut [u8]) -> Result<usize, Failure> {
        if !self.rest.is_empty() {
            let count = self.rest.len().min(into.len());
            into[..count].copy_from_slice(&self.rest[..count]);
            self.rest.drain(..count);
            return Ok(count);
        }
        loop {
            if self.is_over() {
                return Err(Failure::Stopped);
            }
            match self.socket.read(into) {
                Ok(count) => {
                    self.note(count);
                    return Ok(count);
                }
                Err(error) if is_silence(&error) => {
                    if self.heard.elapsed() > self.observatory.replication.timeout() {
                        return Err(Failure::Silent);
                    }
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Whether nothing is to be waited for any more.
    pub fn is_over(&self) -> bool {
        self.link.is_stopped() || self.observatory.snapshots.stopping.load(Relaxed)
    }

    pub(in crate::control::replication) fn note(&mut self, count: usize) {
        self.heard = Instant::now();
        self.link.last_io_ms.store(steady_ms(), Relaxed);
        let bytes = &self.observatory.replication.bytes_in;
        bytes.fetch_add(count as u64, Relaxed);
    }

    /// The next `count` bytes, or fewer where only `left` bytes come; they stay to be read.
    pub fn look_ahead(&mut self, count: usize, left: Option<u64>) -> Result<Vec<u8>, Failure> {
        let count = left.map_or(count, |left| {
            count.min(usize::try_from(left).unwrap_or(count))
        });
        let mut ahead = std::mem::take(&mut self.rest);
        let mut chunk = [0; 64];
        while ahead.len() < count {
            match self.read_some(&mut chunk)? {
                0 => break,
                read => ahead.extend_from_slice(&chunk[..read]),
            }
        }
        let first = ahead[..count.min(ahead.len())].to_vec();
        self.rest = ahead;
        Ok(first)
    }

    /// The next line without its end.
    pub fn line(&mut self) -> Result<Vec<u8>, Failure> {
        let mut line = Vec::new();
        let mut chunk = [0; 1024];
        loop {
            let count = self.read_some(&mut chunk)?;
            if count == 0 {
                return Err(Failure::Told("connection lost".to_owned()));
            }
            match chunk[..count].iter().position(|byte| *byte == b'\n') {
                Some(end) => {
                    line.extend_from_slice(&chunk[..end]);
                    let mut rest = chunk[end + 1..count].to_vec();
                    rest.append(&mut self.rest);
                    self.rest = rest;
                    if line.last() == Some(&b'\r') {
                        line.pop();
                    }
                    return Ok(line);
                }
                None => line.extend_from_slice(&chunk[..count]),
            }
            if line.len() > LINE_MAX {
                return Err(Failure::Told(
                    "a reply line from the primary is too long".to_owned(),
                ));
            }
        }
    }
}

/// Whether a read has only found nothing to read.
pub(in crate::control::replication) fn is_silence(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut | io::ErrorKind::Interrupted
    )
}

impl Thread {
    /// Begins the thread.
    pub fn start(self) -> io::Result<()> {
        let thread = Helper::named("primary-link");
        thread.spawn(move || self.run()).map(drop)
    }

    fn run(self) {
        let mut unusable_pause_s = 1;
        let mut ended = Ended::Failed;
        let first_retry = self.link.token.map_or(SECOND, |_| FIRST_RETRY);
        let mut retry = first_retry;
        while !self.is_over() {
            let begun = Instant::now();
            ended = self.attempt(ended, first_retry < retry && retry < SECOND);
            let (since, pause) = match ended {
                // A link that was up is made again at once.
                Ended::WasUp => (begun, Duration::ZERO),
                Ended::Failed => (begun, retry),
                Ended::Unusable => {
                    unusable_pause_s = (unusable_pause_s * 2).min(UNUSABLE_PAUSE_MAX_S);
                    log::info!("Retrying the full sync in {unusable_pause_s} seconds");
                    (Instant::now(), SECOND * unusable_pause_s)
                }
            };
            retry = (retry + retry / 4).min(SECOND);
            if pause.is_zero() {
                unusable_pause_s = 1;
                retry = first_retry;
            }
            while since.elapsed() < pause && !self.is_over() {
                std::thread::sleep(pause.saturating_sub(since.elapsed()).min(POLL));
            }
        }
        self.drop_connection();
    }

    /// Whether the link is to end.
    pub fn is_over(&self) -> bool {
        self.link.is_stopped() || self.observatory.snapshots.stopping.load(Relaxed)
    }

    fn drop_connection(&self) {
        self.link.disconnect();
        self.link.set_socket(None);
        self.link.last_io_ms.store(0, Relaxed);
    }

    /// Tells the control core.
    pub fn tell(&self, event: LinkEvent) {
        let control = self.links.control();
        control.mail(ControlMessage::Link(self.link.generation, event));
        control.wake_by_event();
    }

    /// Tells the first core.
    pub fn tell_first(&self, message: CoreMessage) {
        let first = self.links.core(0);
        first.mail(message);
        first.wake_by_event();
    }

    /// Asks and waits for the answer, which does not come when the link has been replaced or the server stops.
    pub fn ask<T>(&self, ask: impl FnOnce(mpsc::Sender<T>)) -> Result<T, Failure> {
        let (answer, answered) = mpsc::channel();
        ask(answer);
        loop {
            match answered.recv_timeout(Duration::from_millis(100)) {
                Ok(answer) => return Ok(answer),
                Err(mpsc::RecvTimeoutError::Disconnected) => return Err(Failure::Stopped),
                Err(mpsc::RecvTimeoutError::Timeout)
                    if self.observatory.snapshots.stopping.load(Relaxed) =>
                {
                    return Err(Failure::Stopped);
                }
                Err(mpsc::RecvTimeoutError::Timeout) => {}
            }
        }
    }

    /// One connection from beginning to end.
    fn attempt(&self, previous: Ended, is_quiet: bool) -> Ended {
        self.link.set_state(LinkState::Connect);
        let Ok(mut attempt) = self.ask(|answer| self.tell(LinkEvent::Attempt(answer))) else {
            return Ended::Failed;
        };
        // Only a full sync repairs a diverged replica. If the primary's snapshot is unreadable too, following the stream is
        // better than requesting snapshots in a loop.
        if self.observatory.replication.diverged.load(Relaxed) && previous != Ended::Unusable {
            attempt.position = None;
        }
        let mut was_up = false;
        let outcome = self.follow(&attempt, is_quiet, &mut was_up);
        self.drop_connection();
        self.link.set_state(LinkState::Connect);
        self.link.is_syncing.store(false, Relaxed);
        match outcome {
            Err(Failure::Told(ref text) | Failure::NotYet(ref text)) if is_quiet && !was_up => {
                log::debug!("{text}")
            }
            Err(Failure::Told(ref text)) => log::warn!("{text}"),
            Err(Failure::NotYet(ref text)) => log::info!("{text}"),
            Err(Failure::Refused(ref text) | Failure::Unusable(ref text)) => log::warn!("{text}"),
            Err(Failure::Silent) => log::warn!("Timeout connecting to the MASTER..."),
            Ok(()) | Err(Failure::Stopped | Failure::Logged) => {}
        }
        let refused = matches!(outcome, Err(Failure::Refused(_)));
        let since_ms = steady_ms();
        self.tell(LinkEvent::Lost { refused, since_ms });
        match outcome {
            _ if was_up => Ended::WasUp,
            Err(Failure::Unusable(_)) if !self.is_over() => Ended::Unusable,
            _ => Ended::Failed,
        }
    }

    fn follow(&self, attempt: &Attempt, is_quiet: bool, was_up: &mut bool) -> Result<(), Failure> {
        log::log!(
            step_level(is_quiet),
            "Connecting to MASTER {}:{}",
            self.host,
            self.port
        );
        self.link.set_state(LinkState::Connecting);
        let socket = Arc::new(self.connect(attempt)?);
        log::log!(step_level(is_quiet), "MASTER <-> REPLICA sync started");
        self.link.set_socket(Some(socket.clone()));
        self.link.last_io_ms.store(steady_ms(), Relaxed);
        self.link.set_state(LinkState::Handshake);
        let mut incoming = Incoming::new(socket, self);
        let beginning = self.converse(attempt, is_quiet, &mut incoming)?;
        self.link
            .is_mute
            .store(beginning == Beginning::Legacy, Relaxed);
        let offset = match beginning {
            Beginning::Continue(id) => {
                log::info!("Successful partial resynchronization with master.");
                self.ask(|answer| self.tell(LinkEvent::Continues(id, answer)))?;
                log::info!("MASTER <-> REPLICA sync: Master accepted a Partial Resynchronization.");
                attempt.position.map_or(0, |(_, from)| from - 1)
            }
            Beginning::Full(id, offset) => {
                self.copy(attempt, &mut incoming, Some((id, offset)))?;
                offset
            }
            Beginning::Legacy => {
                self.copy(attempt, &mut incoming, None)?;
                0
            }
        };
        *was_up = true;
        self.stream(&mut incoming, offset)
    }

    /// Connects to the first address of the host that answers.
    fn connect(&self, attempt: &Attempt) -> Result<Stream, Failure> {
        let failed =
            |error: io::Error| Failure::Told(format!("Unable to connect to MASTER: {error}"));
        let addresses = (self.host.as_str(), self.port)
            .to_socket_addrs()
            .map_err(failed)?;
        let timeout = Duration::from_secs(attempt.config.repl_timeout_s.max(1).into());
        let mut last = io::Error::from(io::ErrorKind::AddrNotAvailable);
        for address in addresses {
            if self.is_over() {
                return Err(Failure::Stopped);
            }
            match self.connect_to(address, attempt, timeout) {
                Ok(socket) => return Ok(socket),
                Err(error) => last = error,
            }
        }
        if last.kind() == io::ErrorKind::TimedOut {
            return Err(Failure::Told(
                "Timeout connecting to the MASTER...".to_owned(),
            ));
        }
        if last.kind() == io::ErrorKind::ConnectionRefused {
            return Err(Failure::Told(format!(
                "Error condition on socket for SYNC: {last}"
            )));
        }
        Err(failed(last))
    }

    fn converse(
        &self,
        attempt: &Attempt,
        is_quiet: bool,
        incoming: &mut Incoming,
    ) -> Result<Beginning, Failure> {
        let config = &attempt.config;
        let settings = Settings {
            user: config.masteruser.clone(),
            password: config.masterauth.clone(),
            port: match config.replica_announce_port {
                0 if config.tls_replication && config.tls_port != 0 => config.tls_port,
                0 => config.port,
                port => port,
            },
            address: config.replica_announce_ip.clone(),
            position: attempt.position,
            failover: attempt.failover,
            token: self.link.token,
            is_quiet,
        };
        let (mut handshake, first) = Handshake::begin(settings);
        send_all(&incoming.socket, &first)?;
        loop {
            let line = incoming.line().map_err(|failure| match failure {
                Failure::Told(text) => {
                    Failure::Told(format!("Failed to read response from the server: {text}"))
                }
                other => other,
            })?;
            match handshake.on_line(&line) {
                Ok(next) => {
                    if !next.send.is_empty() {
                        send_all(&incoming.socket, &next.send)?;
                    }
                    if let Some(beginning) = next.begins {
                        self.link
                            .is_slotwise
                            .store(handshake.is_slotwise(), Relaxed);
                        return Ok(beginning);
                    }
                }
                Err(refused) if attempt.failover && handshake.is_at_the_end() => {
                    return Err(Failure::Refused(refused.text));
                }
                Err(refused) if refused.is_passing => return Err(Failure::NotYet(refused.text)),
                Err(refused) => return Err(Failure::Told(refused.text)),
            }
        }
    }

    /// Lets the first core read the stream, and acknowledges what has been applied once a second.
    fn stream(&self, incoming: &mut Incoming, offset: u64) -> Result<(), Failure> {
        let (link, status) = (&self.link, &self.observatory.replication);
        link.received.store(offset, Relaxed);
        link.last_io_ms.store(steady_ms(), Relaxed);
        link.set_state(LinkState::Connected);
        let mut first = std::mem::take(&mut incoming.rest);
        incoming.socket.receive(&mut [], &mut first); // what TLS has decrypted ahead
        self.tell_first(CoreMessage::Feed(FeedMessage::Read {
            link: link.generation,
            stream: incoming.socket.clone(),
            socket: incoming.socket.socket().try_clone()?,
            first,
        }));
        loop {
            link.acknowledge(link.applied.load(Relaxed), status);
            let is_closed = link.wait_until_closed(SECOND);
            if self.is_over() {
                return Err(Failure::Stopped);
            }
            if link.has_unread() {
                link.last_io_ms.store(steady_ms(), Relaxed);
            }
            let is_silent =
                steady_ms() - link.last_io_ms.load(Relaxed) > status.timeout().as_millis() as i64;
            if is_silent {
                log::warn!("MASTER timeout: no data nor PING received...");
            }
            if is_silent || is_closed {
                log::warn!("Connection with master lost.");
                return Err(Failure::Logged);
            }
        }
    }
}

impl Thread {
    /// Connects to an address, over TLS where `tls-replication` says so.
    pub fn connect_to(
        &self,
        address: SocketAddr,
        attempt: &Attempt,
        timeout: Duration,
    ) -> io::Result<Stream> {
        dial(
            address,
            &self.host,
            &attempt.config,
            &self.observatory,
            timeout,
        )
    }
}

/// Connects to another server's port for clients, with TLS if `tls-replication` says so.
pub(in crate::control) fn dial(
    address: SocketAddr,
    host: &str,
    config: &Config,
    observatory: &Observatory,
    timeout: Duration,
) -> io::Result<Stream> {
    let certificates = config.tls_replication.then_some(&observatory.tls);
    crate::remote::dial((host, address.port()), config, certificates, timeout)
}

/// Sends all of it, waiting for room.
pub(in crate::control::replication) fn send_all(
    stream: &Stream,
    bytes: &[u8],
) -> Result<(), Failure> {
    let sealed = stream.sealed(bytes);
    let mut bytes = &sealed[..];
    while !bytes.is_empty() {
        match stream.socket().send_with_flags(bytes, libc::MSG_NOSIGNAL) {
            Ok(sent) => bytes = &bytes[sent..],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => {
                return Err(Failure::Told(format!(
                    "Sending command to master in replication handshake: {error}"
                )));
            }
        }
    }
    Ok(())
}
