//! The loop of a Sentinel: it waits for sockets, tells the Sentinel what has happened, and does what it decides.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use socket2::{SockRef, Socket};

use crate::acl::Users;
use crate::base::clock::Moment;
use crate::command::client::Client;
use crate::config::Config;
use crate::control::accept::{names, refusal, refuse};
use crate::control::listen::Listener;
use crate::control::logging;
use crate::observe::{Observatory, Shown};
use crate::remote::{Input, Polled};
use crate::script::CoreScripts;
use crate::sentinel::{Action, Ending, Level, Sentinel, Turn};
use crate::tls::{Handshake, Watcher};
use crate::web;

use super::clients::Clients;
use super::file::SentinelFile;
use super::servers::{Event, Servers};

/// Events taken from the poll at a time, at most.
const EVENTS_MAX: usize = 1024;
/// Tokens of clients begin here; below are those of listeners.
const CLIENTS_FROM: usize = 1 << 16;
/// Tokens of connections to servers begin here.
const SERVERS_FROM: usize = 1 << 40;

/// Everything a Sentinel's process is made of at start.
pub struct SentinelParts {
    /// What it watches, according to the file.
    pub sentinel: Sentinel,
    /// The file.
    pub file: SentinelFile,
    /// The configuration.
    pub config: Config,
    /// Its users.
    pub users: Users,
    /// Where it listens.
    pub listeners: Vec<Listener>,
    /// Counters, for INFO.
    pub observatory: Observatory,
    /// Set by signals that ask for the end.
    pub signals: Vec<Arc<AtomicBool>>,
}

/// A Sentinel at work.
pub struct SentinelProcess {
    pub(super) sentinel: Sentinel,
    pub(super) config: Arc<Config>,
    pub(super) users: Arc<Users>,
    pub(super) observatory: Arc<Observatory>,
    pub(super) scripting: CoreScripts,
    pub(super) clients: Clients,
    /// Unix milliseconds of this turn.
    pub(super) now: i64,
    /// The same moment on the steady clock: how long clients have been here, and idle.
    pub(super) steady_ms: i64,
    /// The process has been told to end.
    pub(super) stops: bool,
    file: SentinelFile,
    servers: Servers,
    listeners: Vec<Listener>,
    signals: Vec<Arc<AtomicBool>>,
    scripts: HashMap<u64, Child>,
    poll: Poll,
    /// Clients that may have unread input.
    readable: BTreeSet<usize>,
    next_token: usize,
    last_client: u64,
    /// The last attempt to save the file has failed.
    pub(super) unsaved: bool,
    certificates: Watcher,
}

impl SentinelProcess {
    /// Takes everything over and begins to listen.
    ///
    /// # Errors
    /// When the system gives no poll, or the file cannot be written.
    pub fn new(parts: SentinelParts) -> Result<Self, String> {
        let fails = |error: io::Error| format!("Can't wait for sockets: {error}");
        let poll = Poll::new().map_err(fails)?;
        for (token, listener) in parts.listeners.iter().enumerate() {
            let fd = listener.fd.as_raw_fd();
            let mut source = SourceFd(&fd);
            poll.registry()
                .register(&mut source, Token(token), Interest::READABLE)
                .map_err(fails)?;
        }
        let moment = Moment::now();
        let mut process = SentinelProcess {
            sentinel: parts.sentinel,
            config: Arc::new(parts.config),
            users: Arc::new(parts.users),
            scripting: CoreScripts::new(parts.observatory.scripts.clone()),
            certificates: Watcher::new(&parts.observatory.tls),
            observatory: Arc::new(parts.observatory),
            clients: Clients::default(),
            now: moment.unix_ms,
            steady_ms: moment.steady_ms,
            stops: false,
            file: parts.file,
            servers: Servers::default(),
            listeners: parts.listeners,
            signals: parts.signals,
            scripts: HashMap::new(),
            poll,
            readable: BTreeSet::new(),
            next_token: CLIENTS_FROM,
            last_client: 0,
            unsaved: false,
        };
        process.sentinel.begin();
        if !process.save() {
            return Err(
                "The configuration file is not writable. Sentinel stores its votes there: check the permissions and free disk space."
                    .to_owned(),
            );
        }
        process.carry_out();
        // Failover matters more than metrics: another process on this machine may have the port.
        if process.config.http_port != 0
            && let Err(error) = web::start(process.observatory.clone(), &process.config)
        {
            log::warn!("{error}");
        }
        Ok(process)
    }

    /// Watches and serves until it is told to stop.
    pub fn run(mut self) {
        let mut events = Events::with_capacity(EVENTS_MAX);
        let mut next_tick = Instant::now();
        while !self.stops {
            let wait = match self.readable.is_empty() {
                true => next_tick.saturating_duration_since(Instant::now()),
                false => Duration::ZERO,
            };
            match self.poll.poll(&mut events, Some(wait)) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    log::error!("Can't wait for sockets: {error}");
                    return;
                }
            }
            let moment = Moment::now();
            (self.now, self.steady_ms) = (moment.unix_ms, moment.steady_ms);
            for event in &events {
                match event.token().0 {
                    token if token >= SERVERS_FROM => self.on_server((token - SERVERS_FROM) as u64),
                    token if token >= CLIENTS_FROM => {
                        self.readable.insert(token);
                    }
                    token => self.accept(token),
                }
            }
            for token in std::mem::take(&mut self.readable) {
                self.on_client(token);
            }
            if Instant::now() >= next_tick {
                self.sentinel.tick(self.now);
                let deferred = self
                    .clients
                    .open
                    .iter()
                    .filter(|it| it.1.deferred.is_some());
                self.readable.extend(deferred.map(|it| *it.0));
                self.reap_scripts();
                if self.config.timeout_seconds > 0 {
                    let timeout_ms = i64::from(self.config.timeout_seconds) * 1000;
                    self.clients.close_idle(self.steady_ms - timeout_ms);
                }
                if let Some(due) = self.observatory.look(self.steady_ms) {
                    self.observatory.allocator.measure(due);
                }
                self.certificates.look();
                for connection in self.observatory.window.take_connections() {
                    self.add_client(Socket::from(connection), None, true, false);
                }
                self.update_window();
                next_tick = Instant::now() + Duration::from_millis(self.sentinel.pause_ms());
            }
            self.carry_out();
            self.clients.flush(self.observatory.core(0));
            self.stops |= self.signals.iter().any(|signal| signal.load(Relaxed));
        }
        log::warn!("User requested shutdown...");
    }

    fn on_server(&mut self, connection: u64) {
        for event in self.servers.ready(connection) {
            match event {
                Event::Connected(local) => self.sentinel.connected(connection, &local),
                Event::Received(value) => self.sentinel.received(connection, value, self.now),
                Event::Closed => self.sentinel.closed(connection),
            }
        }
    }

    fn on_client(&mut self, token: usize) {
        let Some(served) = self.clients.open.get_mut(&token) else {
            return;
        };
        let input = match served.deferred {
            Some(_) => Ok(Input::More),
            None => served.read(self.observatory.core(0)),
        };
        let Ok(input) = input else {
            self.clients.remove(token);
            return;
        };
        self.serve(token);
        match self.clients.open.get_mut(&token) {
            Some(served) if served.deferred.is_some() => {} // the next tick tries again
            Some(_) if input == Input::More => _ = self.readable.insert(token),
            Some(served) => served.closes |= input == Input::Ended,
            None => {}
        }
    }

    /// Accepts new connections.
    fn accept(&mut self, token: usize) {
        let Some(listener) = self.listeners.get(token) else {
            return;
        };
        let (unix, tls) = (listener.unix, listener.tls);
        if SockRef::from(&listener.fd).set_nonblocking(true).is_err() {
            return; // the next accept would block the whole loop
        }
        while let Ok((socket, _)) = SockRef::from(&self.listeners[token].fd).accept() {
            let connected = self.clients.open.len() as u64;
            self.add_client(socket, Some(connected), unix, tls);
        }
    }

    /// Serves a new connection, unless `maxclients` or protected mode refuses it.
    fn add_client(&mut self, socket: Socket, connected: Option<u64>, unix: bool, tls: bool) {
        if let Some(text) = refusal(&self.config, &self.users, connected, &socket, unix) {
            if !tls {
                refuse(&socket, text);
            }
            self.observatory.core(0).refused.add(1);
            return;
        }
        self.observatory.core(0).accepted.add(1);
        let (peer, local) = names(&socket, unix);
        self.last_client += 1;
        let fd = socket.as_raw_fd();
        let client = Client::new(
            self.last_client,
            peer,
            local,
            unix,
            fd,
            self.steady_ms,
            &self.users,
        );
        self.next_token += 1;
        let registry = self.poll.registry();
        let context = self.observatory.tls.get().filter(|_| tls);
        let handshake = context.map(|it| Handshake::of_server(it.clients.clone()));
        let link = match handshake.transpose() {
            Ok(handshake) => Polled::new(socket, handshake, registry, Token(self.next_token)),
            Err(failure) => return log::warn!("Accepting client connection: {failure}"),
        };
        match link {
            Ok(link) => self.clients.add(self.next_token, link, client),
            Err(error) => log::warn!("Accepting client connection: {error}"),
        }
    }

    /// Publishes the state for the HTTP thread. Called with each tick, and when the ACL users change.
    pub(super) fn update_window(&self) {
        if self.config.http_port == 0 {
            return;
        }
        self.clients.count(self.observatory.core(0));
        self.observatory.window.show(Shown {
            config: self.config.clone(),
            users: self.users.clone(),
            replication: None,
            cluster_is_up: None,
            cluster_info: None,
            cluster: None,
            lost_replicas: Default::default(),
            sentinel: Some(self.sentinel.status(self.unsaved)),
        });
    }

    /// Writes the file. False when that fails; then it is tried again with each turn.
    pub(super) fn save(&mut self) -> bool {
        let outcome = self.file.save(&self.sentinel, &self.config, &self.users);
        match &outcome {
            Ok(()) => {
                log::info!("Sentinel new configuration saved on disk");
                self.sentinel.saved();
            }
            Err(error) if !self.unsaved => log::warn!(
                "WARNING: Sentinel was not able to save the new configuration on disk!!!: {error}. Until it can, this \
                 Sentinel takes no part in elections."
            ),
            Err(_) => {}
        }
        self.unsaved = outcome.is_err();
        !self.unsaved
    }

    /// Does what the Sentinel has decided: first the file is written, then everything else in order.
    fn carry_out(&mut self) {
        let Turn { save, actions } = self.sentinel.end_turn();
        if save || self.unsaved {
            self.save();
        }
        for action in actions {
            self.act(action);
        }
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Connect {
                connection,
                ip,
                port,
            } => {
                let token = Token(SERVERS_FROM + connection as usize);
                let (config, tls) = (&self.config, &self.observatory.tls);
                let registry = self.poll.registry();
                let begun =
                    self.servers
                        .connect(connection, (&ip, port), config, tls, registry, token);
                if begun.is_err() {
                    self.sentinel.closed(connection);
                }
            }
            Action::Close(connection) => self.servers.close(connection),
            Action::Send {
                connection,
                request,
                tells_epoch,
            } => {
                // An epoch must not be told before it is saved. The connection is closed instead: the other side asks
                // again, and so does this one.
                let withheld = tells_epoch && self.unsaved;
                if withheld || !self.servers.send(connection, &request) {
                    self.servers.close(connection);
                    self.sentinel.closed(connection);
                }
            }
            Action::Event { level, name, text } => {
                write_log(level, &format!("{name} {text}"));
                if level != Level::Debug {
                    self.clients.publish(name, &text);
                }
            }
            Action::Log(level, text) => write_log(level, &text),
            Action::SetLogLevel(word) => self.set_log_level(&word),
            Action::LogDelay(until) => {
                let until = chrono::DateTime::from_timestamp_millis(until).unwrap_or_default();
                let until = crate::observe::local_time(until);
                log::info!(
                    "Next failover delay: I will not start a failover before {}",
                    until.format("%a %b %e %H:%M:%S %Y")
                );
            }
            Action::RunScript { job, words } => self.run_script(job, &words),
            Action::KillScript(job) => {
                if let Some(child) = self.scripts.get_mut(&job) {
                    let _ = child.kill();
                }
            }
            Action::Exit(status) => std::process::exit(status),
        }
    }

    fn set_log_level(&mut self, word: &str) {
        let context = crate::config::SetContext {
            client_is_local: true,
            loading: false,
        };
        if let Ok(changed) = self.config.set(&[(b"loglevel", word.as_bytes())], context) {
            self.config = Arc::new(changed.config);
            logging::set_level(self.config.loglevel);
        }
    }

    fn run_script(&mut self, job: u64, words: &[String]) {
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).stdin(Stdio::null());
        match command.spawn() {
            Ok(child) => {
                self.sentinel.script_started(job, child.id());
                self.scripts.insert(job, child);
            }
            Err(error) => {
                log::warn!("Can't run '{}': {error}", words[0]);
                // As Redis reports a program that cannot be run.
                self.sentinel.script_ended(job, Ending::Exited(2), self.now);
            }
        }
    }

    fn reap_scripts(&mut self) {
        let mut ended = Vec::new();
        self.scripts.retain(|job, child| match child.try_wait() {
            Ok(None) => true,
            Ok(Some(status)) => {
                ended.push((*job, ending(status)));
                false
            }
            Err(_) => {
                ended.push((*job, Ending::Exited(2)));
                false
            }
        });
        for (job, ending) in ended {
            self.sentinel.script_ended(job, ending, self.now);
        }
    }
}

fn ending(status: ExitStatus) -> Ending {
    match status.signal() {
        Some(signal) => Ending::Killed(signal),
        None => Ending::Exited(status.code().unwrap_or(2)),
    }
}

fn write_log(level: Level, text: &str) {
    match level {
        Level::Debug => log::trace!("{text}"),
        Level::Verbose => log::debug!("{text}"),
        Level::Notice => log::info!("{text}"),
        Level::Warning => log::warn!("{text}"),
    }
}
