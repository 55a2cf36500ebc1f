//! The thread of a replica's link to its primary: it connects, talks until the copy or the stream comes, and passes
//! the stream to the first core. Whatever may take long there (names, connecting, files) holds up nobody else.
//!
//! What it does to this server's data and history it asks of the control core and the first core (`replication/link.rs`),
//! which do not listen once the link has been replaced by another one.

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use slotwise_foundation::base::affinity::Helper;
use slotwise_foundation::base::clock::steady_ms;
use slotwise_io::remote::{Client, dial};
use slotwise_io::tls::{Stream, is_wait};
use slotwise_shard::ServerState;
use slotwise_shard::mesh::control_message::ControlMessage;
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::replication::Replid;
use slotwise_shard::replication::handshake::{Beginning, Handshake, Settings, step_level};
use slotwise_shard::replication::link::{Attempt, FeedMessage, LinkEvent, PrimaryLink};
use slotwise_shard::replication::report::LinkState;
use slotwise_shard::transaction::SharedLinks;

/// Time between two attempts, and between two acknowledgements.
const SECOND: Duration = Duration::from_secs(1);
/// The same after copies that could not be taken in: twice as long for each, up to so many seconds.
const UNUSABLE_PAUSE_MAX_S: u32 = 60;
/// With a token, commits wait for this link. The time between attempts begins at this and grows by a quarter, up to a second.
const FIRST_RETRY: Duration = Duration::from_millis(3);
/// How often a pause between attempts checks whether the link has ended.
const POLL: Duration = Duration::from_millis(20);
/// Bytes read at a time before the snapshot or the stream begins.
const HANDSHAKE_READ: usize = 1024;

/// Why a link ends.
#[derive(Debug)]
pub(in crate::replication) enum Failure {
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
pub(in crate::replication) struct Thread {
    pub link: Arc<PrimaryLink>,
    pub links: Arc<SharedLinks>,
    pub server: Arc<ServerState>,
    pub host: String,
    pub port: u16,
    /// The data in the last safety copy of this link: their history, and the number of changes of all shards.
    pub copied: Cell<Option<(Replid, u64)>>,
}

/// What comes from the primary.
pub(in crate::replication) struct Incoming {
    pub client: Client,
    thread: Thread,
    heard: Instant,
}

impl Incoming {
    /// Reads some bytes; nothing at the end of the stream. Waits for `repl-timeout` at most.
    pub fn read_some(&mut self, into: &mut [u8]) -> Result<usize, Failure> {
        let input = &mut self.client.input;
        if input.is_empty() {
            return self.wait_for(|client| client.stream.read(into));
        }
        let count = input.len().min(into.len());
        into[..count].copy_from_slice(input.drain(..count).as_slice());
        Ok(count)
    }

    /// Repeats a read that times out, for up to `repl-timeout`, and counts its bytes. Zero is the end of the stream.
    fn wait_for(
        &mut self,
        mut read: impl FnMut(&mut Client) -> io::Result<usize>,
    ) -> Result<usize, Failure> {
        let status = &self.thread.server.replication;
        while !self.thread.is_over() {
            match read(&mut self.client) {
                Ok(count) => {
                    self.heard = Instant::now();
                    self.thread.link.last_io_ms.store(steady_ms(), Relaxed);
                    status.bytes_in.fetch_add(count as u64, Relaxed);
                    return Ok(count);
                }
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(0),
                Err(error) if !is_wait(&error) => return Err(error.into()),
                Err(_) if self.heard.elapsed() > status.timeout() => return Err(Failure::Silent),
                Err(_) => {}
            }
        }
        Err(Failure::Stopped)
    }

    /// Buffers more input. False at the end of the stream.
    fn fill(&mut self) -> Result<bool, Failure> {
        Ok(self.wait_for(|client| client.fill(HANDSHAKE_READ))? > 0)
    }

    /// The next `count` bytes, or fewer where only `left` bytes come; they stay to be read.
    pub fn look_ahead(&mut self, count: usize, left: Option<u64>) -> Result<Vec<u8>, Failure> {
        let count = left.map_or(count, |left| {
            count.min(usize::try_from(left).unwrap_or(count))
        });
        while self.client.input.len() < count && self.fill()? {}
        Ok(self.client.input.iter().take(count).copied().collect())
    }

    /// The next line without its end.
    pub fn line(&mut self) -> Result<Vec<u8>, Failure> {
        loop {
            if let Some(line) = self.client.take_line()? {
                return Ok(line);
            }
            if !self.fill()? {
                return Err(Failure::Told("connection lost".to_owned()));
            }
        }
    }

    fn send(&self, requests: Vec<u8>) -> Result<(), Failure> {
        self.client.stream.send_all(requests).map_err(|error| {
            Failure::Told(format!(
                "Sending command to master in replication handshake: {error}"
            ))
        })
    }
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
        self.link.is_stopped() || self.server.persistence.stopping.load(Relaxed)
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
                    if self.server.persistence.stopping.load(Relaxed) =>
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
        if self.server.replication.diverged.load(Relaxed) && previous != Ended::Unusable {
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
        let client = Client::new(self.connect(attempt)?);
        log::log!(step_level(is_quiet), "MASTER <-> REPLICA sync started");
        self.link.set_socket(Some(client.stream.clone()));
        self.link.last_io_ms.store(steady_ms(), Relaxed);
        self.link.set_state(LinkState::Handshake);
        let mut incoming = Incoming {
            client,
            thread: self.clone(),
            heard: Instant::now(),
        };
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
    pub(super) fn connect(&self, attempt: &Attempt) -> Result<Stream, Failure> {
        let config = &attempt.config;
        let timeout = Duration::from_secs(config.repl_timeout_s.max(1).into());
        let certificates = config.tls_replication.then_some(&self.server.tls);
        dial(
            (self.host.as_str(), self.port),
            config,
            certificates,
            timeout,
        )
        .map_err(|error| {
            Failure::Told(match error.kind() {
                io::ErrorKind::TimedOut => "Timeout connecting to the MASTER...".to_owned(),
                io::ErrorKind::ConnectionRefused => {
                    format!("Error condition on socket for SYNC: {error}")
                }
                _ => format!("Unable to connect to MASTER: {error}"),
            })
        })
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
            password: config.peer_password().to_vec(),
            port: match config.replica_announce_port {
                0 if config.tls_replication && config.tls_port != 0 => config.tls_port,
                0 => config.port,
                port => port,
            },
            address: config.replica_announce_ip.clone(),
            position: attempt.position,
            failover: attempt.failover,
            token: self.link.token,
            node: attempt.node,
            is_quiet,
        };
        let (mut handshake, first) = Handshake::begin(settings);
        incoming.send(first)?;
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
                        incoming.send(next.send)?;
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
        let (link, status) = (&self.link, &self.server.replication);
        link.received.store(offset, Relaxed);
        link.last_io_ms.store(steady_ms(), Relaxed);
        link.set_state(LinkState::Connected);
        let mut first = std::mem::take(&mut incoming.client.input);
        incoming.client.stream.receive(&mut [], &mut first); // what TLS has decrypted ahead
        self.tell_first(CoreMessage::Feed(FeedMessage::Read {
            link: link.generation,
            stream: incoming.client.stream.clone(),
            socket: incoming.client.stream.socket().try_clone()?,
            first,
        }));
        let mut has_ended = false;
        loop {
            link.acknowledge(link.applied.load(Relaxed), status);
            // A multishot receive of io_uring misses a reset that came while much was unread. So an end that this thread has seen
            // counts too, after the applying core has had one more wait to handle the last bytes.
            let is_closed = link.wait_until_closed(SECOND) || has_ended;
            if self.is_over() {
                return Err(Failure::Stopped);
            }
            if link.has_unread() {
                link.last_io_ms.store(steady_ms(), Relaxed);
            }
            has_ended = link.has_ended();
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
