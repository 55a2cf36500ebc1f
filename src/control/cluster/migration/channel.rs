//! A connection between the source and the target of a migration. One thread writes its outbox to the socket, and another reads
//! (`reader.rs`), so that neither connecting nor TLS nor a slow peer delays a core.

use std::io;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use super::reader::Reader;
use slotwise_cluster::migration::transfer::{Cargo, Outbox, Report, Signals, Transfer, lock};
use slotwise_cluster::migration::{ChannelId, Message, Secret};
use slotwise_foundation::base::affinity::Helper;
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::value::Value;
use slotwise_io::remote::{Client, auth_request, dial};
use slotwise_io::tls::Stream;
use slotwise_shard::ServerState;
use slotwise_shard::transaction::SharedLinks;

/// Small chunks are joined up to this size for one system call.
const SEND_BYTES: usize = 64 * 1024;
/// The pause after each batch of a paced copy.
const PACE: Duration = Duration::from_micros(300);

/// What a channel's threads need of the server.
#[derive(Clone)]
pub(super) struct Surroundings {
    pub links: Arc<SharedLinks>,
    pub server: Arc<ServerState>,
    pub config: Arc<Config>,
}

/// How a channel gets its socket.
pub(super) enum Origin {
    /// The peer has connected, and has sent these bytes after its first request.
    Accepted(Stream, Vec<u8>),
    /// This node connects to that address and port.
    Dialed(String, u16, Option<Secret>),
}

#[derive(Default)]
struct State {
    stream: Option<Arc<Stream>>,
    import: Option<Arc<Transfer>>,
    is_closed: bool,
}

/// The part of a channel that its threads share with the control core.
pub(super) struct Channel {
    pub id: ChannelId,
    pub outbox: Arc<Outbox>,
    state: Mutex<State>,
    changed: Condvar,
}

impl Channel {
    /// Starts the threads. A failure is reported as the end of the channel.
    pub(super) fn open(id: ChannelId, origin: Origin, around: Surroundings) -> Arc<Channel> {
        let channel = Arc::new(Channel {
            id,
            outbox: Arc::default(),
            state: Mutex::default(),
            changed: Condvar::new(),
        });
        channel.spawn("slots-writer", around, move |channel, around| {
            channel.run(origin, around)
        });
        channel
    }

    fn spawn(
        self: &Arc<Self>,
        name: &str,
        around: Surroundings,
        work: impl FnOnce(&Arc<Channel>, &Surroundings) -> Result<(), String> + Send + 'static,
    ) {
        let (channel, links) = (self.clone(), around.links.clone());
        let started = Helper::named(name).spawn(move || {
            if let Err(reason) = work(&channel, &around) {
                around.links.report(Report::Closed(channel.id, reason));
            }
        });
        if let Err(error) = started {
            links.report(Report::Closed(
                self.id,
                format!("Can't start a thread: {error}"),
            ));
        }
    }

    /// Queues a message.
    pub(super) fn send(&self, message: &Message) {
        self.outbox.push(Cargo::Message, [message.encode()]);
    }

    /// Lets the reader apply commands.
    pub(super) fn receive(&self, import: Arc<Transfer>) {
        lock(&self.state).import = Some(import);
        self.changed.notify_all();
    }

    /// Waits for [`Channel::receive`]. `None` if the channel is closed first.
    pub(super) fn await_import(&self) -> Option<Arc<Transfer>> {
        let waits = |state: &mut State| state.import.is_none() && !state.is_closed;
        let state = self.changed.wait_while(lock(&self.state), waits);
        state.unwrap_or_else(PoisonError::into_inner).import.clone()
    }

    /// Ends the channel. Messages are still sent, unless data is queued before them.
    pub(super) fn close(&self) {
        let mut state = lock(&self.state);
        (state.is_closed, state.import) = (true, None);
        self.changed.notify_all();
        if !self.outbox.close()
            && let Some(stream) = &state.stream
        {
            stream.shut_down();
        }
    }

    /// Sends a request, and waits for its reply until the channel is closed.
    fn call(&self, client: &mut Client, request: Vec<u8>) -> io::Result<Value> {
        client.stream.send_all(request)?;
        let on_silence = || match lock(&self.state).is_closed {
            true => Err(io::ErrorKind::TimedOut.into()),
            false => Ok(()),
        };
        Ok(client.receive(Duration::MAX, &on_silence)??)
    }

    /// The writer's thread.
    fn run(self: &Arc<Self>, origin: Origin, around: &Surroundings) -> Result<(), String> {
        let timeout = Duration::from_secs(around.config.repl_timeout_s.max(1).into());
        let lost = |error: io::Error| format!("Connection lost: {error}");
        let client = match origin {
            Origin::Accepted(stream, input) => Client {
                input,
                ..Client::new(stream)
            },
            Origin::Dialed(ip, port, secret) => {
                let mut client = around
                    .connect(&ip, port, timeout)
                    .map_err(|error| format!("Unable to connect to {ip}:{port}: {error}"))?;
                if let Some(request) = around.auth_request(secret)
                    && let Value::Error(text) = self.call(&mut client, request).map_err(lost)?
                {
                    let text = String::from_utf8_lossy(&text);
                    return Err(format!("Failed to AUTH to the other node: {text}"));
                }
                client
            }
        };
        let stream = client.stream.clone();
        let socket = stream.socket();
        // The state machine times a silent peer out, and closes the channel.
        let prepared = socket
            .set_nonblocking(false)
            .and_then(|()| socket.set_read_timeout(None));
        prepared
            .and_then(|()| socket.set_write_timeout(Some(timeout)))
            .map_err(lost)?;
        lock(&self.state).stream = Some(stream.clone());
        self.spawn("slots-reader", around.clone(), move |channel, around| {
            Reader::new(channel, &client.stream.clone(), around).run(client)
        });
        let mut outcome = Ok(());
        while outcome.is_ok() {
            let chunks = self.outbox.take(SEND_BYTES);
            let sizes: Vec<_> = chunks
                .iter()
                .map(|(cargo, bytes)| (*cargo, bytes.len()))
                .collect();
            let joined = chunks
                .into_iter()
                .map(|(_, bytes)| bytes)
                .reduce(|mut all, next| {
                    all.extend_from_slice(&next);
                    all
                });
            let Some(bytes) = joined else {
                break;
            };
            outcome = stream.send_all(bytes);
            if self.outbox.is_slowed() && sizes.iter().any(|(cargo, _)| *cargo == Cargo::Keys) {
                std::thread::sleep(PACE);
            }
            self.outbox.sent(sizes.into_iter(), &*around.links);
        }
        stream.shut_down();
        outcome.map_err(lost)
    }
}

impl Surroundings {
    pub fn connect(&self, ip: &str, port: u16, timeout: Duration) -> io::Result<Client> {
        let certificates = self.config.tls_replication.then_some(&self.server.tls);
        dial((ip, port), &self.config, certificates, timeout).map(Client::new)
    }

    /// The AUTH for a peer: its internal secret, or else the credentials that a replica would use.
    pub fn auth_request(&self, secret: Option<Secret>) -> Option<Vec<u8>> {
        let (user, password) = (&self.config.masteruser, &self.config.masterauth);
        match secret {
            Some(secret) => Some(auth_request(Secret::USER, &secret.0)),
            None => (!password.is_empty()).then(|| auth_request(user, password)),
        }
    }
}
