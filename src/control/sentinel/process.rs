//! The loop of a Sentinel: it waits for sockets, tells the Sentinel what has happened, and does what it decides.

use std::collections::HashMap;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use mio::{Poll, Token};
use socket2::Socket;

use crate::listen::Listener;
use crate::{logging, web};
use slotwise_foundation::config::Config;
use slotwise_io::tls::Watcher;
use slotwise_sentinel::{Action, Ending, Level, Sentinel, Turn};
use slotwise_shard::ServerState;
use slotwise_shard::acl::Users;
use slotwise_shard::observe::Shown;

use super::file::SentinelFile;
use super::monitor::Monitor;
use super::port::{OWN_TOKENS, Port, Transport};
use super::servers::{Event, Servers};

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
    pub server: ServerState,
    /// Set by signals that ask for the end.
    pub signals: Vec<Arc<AtomicBool>>,
}

/// A Sentinel at work.
pub struct SentinelProcess {
    monitor: Monitor,
    port: Port,
    servers: Servers,
    signals: Vec<Arc<AtomicBool>>,
    scripts: HashMap<u64, Child>,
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
        let settings = (Arc::new(parts.config), Arc::new(parts.users));
        let mut process = SentinelProcess {
            monitor: Monitor {
                sentinel: parts.sentinel,
                file: parts.file,
                unsaved: false,
            },
            certificates: Watcher::new(&parts.server.tls),
            port: Port::new(poll, parts.listeners, settings, Arc::new(parts.server))
                .map_err(fails)?,
            servers: Servers::default(),
            signals: parts.signals,
            scripts: HashMap::new(),
        };
        process.port.sources = Some(process.monitor.file.sources.clone());
        process.monitor.sentinel.begin();
        if !process.monitor.save(&process.port) {
            return Err(
                "The configuration file is not writable. Sentinel stores its votes there: check the permissions and free disk space."
                    .to_owned(),
            );
        }
        process.carry_out();
        // Failover matters more than metrics: another process on this machine may have the port.
        if process.port.config.http_port != 0
            && let Err(error) = web::start(process.port.server.clone(), &process.port.config)
        {
            log::warn!("{error}");
        }
        Ok(process)
    }

    /// Watches and serves until it is told to stop.
    pub fn run(mut self) {
        let mut next_tick = Instant::now();
        while !self.port.stops {
            match self
                .port
                .wait(next_tick.saturating_duration_since(Instant::now()))
            {
                Ok(ready) => ready.into_iter().for_each(|it| self.on_server(it as u64)),
                Err(error) => return log::error!("Can't wait for sockets: {error}"),
            }
            let users = self.port.users.clone();
            self.port.serve_clients(&mut self.monitor);
            if !Arc::ptr_eq(&users, &self.port.users) {
                self.update_window();
            }
            if Instant::now() >= next_tick {
                self.monitor.sentinel.tick(self.port.now.unix_ms);
                self.port.retry_deferred();
                self.reap_scripts();
                self.port.close_idle();
                if let Some(due) = self.port.server.look(self.port.now.steady_ms) {
                    self.port.server.observatory.allocator.measure(due);
                }
                self.certificates.look();
                for connection in self.port.server.window.take_connections() {
                    self.port.add_client(
                        Socket::from(connection),
                        None,
                        true,
                        Transport::Plaintext,
                    );
                }
                self.update_window();
                next_tick =
                    Instant::now() + Duration::from_millis(self.monitor.sentinel.pause_ms());
            }
            self.carry_out();
            self.port.flush();
            self.port.stops |= self.signals.iter().any(|signal| signal.load(Relaxed));
        }
        log::warn!("User requested shutdown...");
    }

    fn on_server(&mut self, connection: u64) {
        for event in self.servers.ready(connection) {
            match event {
                Event::Connected(local) => self.monitor.sentinel.connected(connection, &local),
                Event::Received(value) => {
                    self.monitor
                        .sentinel
                        .received(connection, value, self.port.now.unix_ms)
                }
                Event::Closed => self.monitor.sentinel.closed(connection),
            }
        }
    }

    /// Publishes the state for the HTTP thread. Called with each tick, and when the ACL users change.
    fn update_window(&self) {
        if self.port.config.http_port == 0 {
            return;
        }
        self.port
            .clients
            .count(self.port.server.observatory.core(0));
        self.port.server.window.show(Shown {
            config: self.port.config.clone(),
            users: self.port.users.clone(),
            replication: None,
            cluster_is_up: None,
            cluster_info: None,
            cluster: None,
            group: None,
            lost_replicas: Default::default(),
            sentinel: Some(self.monitor.sentinel.status(self.monitor.unsaved)),
        });
    }

    /// Does what the Sentinel has decided: first the file is written, then everything else in order.
    fn carry_out(&mut self) {
        let Turn { save, actions } = self.monitor.sentinel.end_turn();
        if save || self.monitor.unsaved {
            self.monitor.save(&self.port);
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
                let token = Token(OWN_TOKENS + connection as usize);
                let (config, tls) = (&self.port.config, &self.port.server.tls);
                let registry = self.port.poll.registry();
                let begun =
                    self.servers
                        .connect(connection, (&ip, port), config, tls, registry, token);
                if begun.is_err() {
                    self.monitor.sentinel.closed(connection);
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
                let withheld = tells_epoch && self.monitor.unsaved;
                if withheld || !self.servers.send(connection, &request) {
                    self.servers.close(connection);
                    self.monitor.sentinel.closed(connection);
                }
            }
            Action::Event { level, name, text } => {
                write_log(level, &format!("{name} {text}"));
                if level != Level::Debug {
                    self.port.clients.publish(name, &text);
                }
            }
            Action::Log(level, text) => write_log(level, &text),
            Action::SetLogLevel(word) => self.set_log_level(&word),
            Action::LogDelay(until) => {
                let until = chrono::DateTime::from_timestamp_millis(until).unwrap_or_default();
                let until = slotwise_shard::observe::local_time(until);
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
        let context = slotwise_foundation::config::SetContext {
            client_is_local: true,
            loading: false,
        };
        if let Ok(changed) = self
            .port
            .config
            .set(&[(b"loglevel", word.as_bytes())], context)
        {
            self.port.config = Arc::new(changed.config);
            logging::set_level(self.port.config.loglevel);
        }
    }

    fn run_script(&mut self, job: u64, words: &[String]) {
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).stdin(Stdio::null());
        match command.spawn() {
            Ok(child) => {
                self.monitor.sentinel.script_started(job, child.id());
                self.scripts.insert(job, child);
            }
            Err(error) => {
                log::warn!("Can't run '{}': {error}", words[0]);
                // As Redis reports a program that cannot be run.
                self.monitor
                    .sentinel
                    .script_ended(job, Ending::Exited(2), self.port.now.unix_ms);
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
            self.monitor
                .sentinel
                .script_ended(job, ending, self.port.now.unix_ms);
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
