//! The client side of a Sentinel: listeners and connections on one poll. A Sentinel process has one, and so has each member of a group.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use socket2::{SockRef, Socket};

use crate::accept::{names, refusal, refuse};
use crate::config_files::ConfigSources;
use crate::listen::Listener;
use slotwise_dispatch::client::{Client, Step};
use slotwise_foundation::base::clock::Moment;
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_io::remote::{Input, Polled};
use slotwise_io::tls::Handshake;
use slotwise_script::CoreScripts;
use slotwise_shard::ServerState;
use slotwise_shard::acl::Users;

use super::clients::Clients;

/// Events taken from the poll at a time, at most.
const EVENTS_MAX: usize = 1024;
/// Tokens of clients begin here; below are those of listeners.
const CLIENTS_FROM: usize = 1 << 16;
/// The tokens from here on belong to the owner of the port.
pub(crate) const OWN_TOKENS: usize = 1 << 40;

/// The clients that a port accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    Plaintext,
    Tls,
    /// Each client chooses.
    Either,
}

impl Transport {
    fn of(tls: bool) -> Self {
        if tls { Self::Tls } else { Self::Plaintext }
    }
}

/// What answers the requests of a port.
pub(crate) trait Service {
    /// Whether a request cannot be answered yet. It is tried again after [`Port::retry_deferred`].
    fn must_wait(&mut self, port: &Port, client: &Client, args: &Args<'_>) -> bool;

    /// Answers a request, or passes it to [`Port::run_handler`].
    fn run(
        &mut self,
        port: &Port,
        client: &mut Client,
        args: &Args<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<Step, ErrorReply>;

    /// Called before the reply is queued. An error replaces a successful reply.
    fn confirm(&mut self, _port: &Port, _args: &Args<'_>) -> Result<(), ErrorReply> {
        Ok(())
    }
}

/// See the module documentation.
pub(crate) struct Port {
    pub config: Arc<Config>,
    pub users: Arc<Users>,
    /// Where a Sentinel's configuration came from. The port of a group's member has none, because it does not change users.
    pub(super) sources: Option<Arc<ConfigSources>>,
    pub server: Arc<ServerState>,
    pub(super) scripting: CoreScripts,
    pub clients: Clients,
    /// The time of this turn.
    pub now: Moment,
    /// A client has sent SHUTDOWN.
    pub stops: bool,
    pub poll: Poll,
    listeners: Vec<Listener>,
    /// If set, this replaces the transports of the listeners.
    transport: Option<Transport>,
    events: Events,
    /// Clients that may have unread input.
    readable: BTreeSet<usize>,
    next_token: usize,
    last_client: u64,
}

impl Port {
    /// Begins to accept connections.
    pub fn new(
        poll: Poll,
        listeners: Vec<Listener>,
        (config, users): (Arc<Config>, Arc<Users>),
        server: Arc<ServerState>,
    ) -> io::Result<Self> {
        for (token, listener) in listeners.iter().enumerate() {
            // A blocking accept would stop the whole loop.
            SockRef::from(&listener.fd).set_nonblocking(true)?;
            let mut source = SourceFd(&listener.fd.as_raw_fd());
            (poll.registry()).register(&mut source, Token(token), Interest::READABLE)?;
        }
        Ok(Port {
            config,
            users,
            sources: None,
            scripting: CoreScripts::new(server.scripts.clone()),
            server,
            clients: Clients::default(),
            now: Moment::now(),
            stops: false,
            poll,
            listeners,
            transport: None,
            events: Events::with_capacity(EVENTS_MAX),
            readable: BTreeSet::new(),
            next_token: CLIENTS_FROM,
            last_client: 0,
        })
    }

    /// Waits for events and accepts connections. Returns the owner's tokens that are ready, counted from [`OWN_TOKENS`].
    pub fn wait(&mut self, limit: Duration) -> io::Result<Vec<usize>> {
        let limit = match self.readable.is_empty() {
            true => limit,
            false => Duration::ZERO,
        };
        match self.poll.poll(&mut self.events, Some(limit)) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
            _ => self.now = Moment::now(),
        }
        let tokens: Vec<usize> = self.events.iter().map(|it| it.token().0).collect();
        let mut own = Vec::new();
        for token in tokens {
            match token {
                OWN_TOKENS.. => own.push(token - OWN_TOKENS),
                CLIENTS_FROM.. => _ = self.readable.insert(token),
                _ => self.accept(token),
            }
        }
        Ok(own)
    }

    /// Reads and runs the requests of the clients that are ready.
    pub fn serve_clients(&mut self, service: &mut dyn Service) {
        for token in std::mem::take(&mut self.readable) {
            self.on_client(token, service);
        }
    }

    /// Makes the clients ready whose requests have had to wait.
    pub fn retry_deferred(&mut self) {
        let clients = self.clients.open.iter();
        let deferred = clients.filter(|it| it.1.deferred.is_some());
        self.readable.extend(deferred.map(|it| *it.0));
    }

    /// Sets the transport of all listeners, and closes the connections that it no longer allows.
    pub fn set_transport(&mut self, transport: Transport) {
        if self.transport.replace(transport) == Some(transport) || transport == Transport::Either {
            return;
        }
        let others: Vec<usize> = (self.clients.open.iter())
            .filter(|(_, served)| served.link.uses_tls().map(Transport::of) != Some(transport))
            .map(|(token, _)| *token)
            .collect();
        for token in others {
            self.clients.remove(token);
        }
    }

    /// Applies `timeout`.
    pub fn close_idle(&mut self) {
        if self.config.timeout_seconds > 0 {
            let timeout_ms = i64::from(self.config.timeout_seconds) * 1000;
            self.clients.close_idle(self.now.steady_ms - timeout_ms);
        }
    }

    /// Sends the waiting replies.
    pub fn flush(&mut self) {
        self.clients.flush(self.server.observatory.core(0));
    }

    fn on_client(&mut self, token: usize, service: &mut dyn Service) {
        let Some(served) = self.clients.open.get_mut(&token) else {
            return;
        };
        let input = match served.deferred {
            Some(_) => Ok(Input::More),
            None => served.read(self.server.observatory.core(0)),
        };
        let Ok(input) = input else {
            self.clients.remove(token);
            return;
        };
        self.serve(token, service);
        match self.clients.open.get_mut(&token) {
            Some(served) if served.deferred.is_some() => {}
            Some(_) if input == Input::More => _ = self.readable.insert(token),
            Some(served) => served.closes |= input == Input::Ended,
            None => {}
        }
    }

    fn accept(&mut self, token: usize) {
        let Some(listener) = self.listeners.get(token) else {
            return;
        };
        let unix = listener.unix;
        let transport = self.transport.unwrap_or(Transport::of(listener.tls));
        while let Ok((socket, _)) = SockRef::from(&self.listeners[token].fd).accept() {
            let connected = self.clients.open.len() as u64;
            self.add_client(socket, Some(connected), unix, transport);
        }
    }

    /// Serves a new connection, unless `maxclients` or protected mode refuses it.
    pub fn add_client(
        &mut self,
        socket: Socket,
        connected: Option<u64>,
        unix: bool,
        transport: Transport,
    ) {
        if let Some(text) = refusal(&self.config, &self.users, connected, &socket, unix) {
            if transport != Transport::Tls {
                refuse(&socket, text);
            }
            self.server.observatory.core(0).refused.add(1);
            return;
        }
        self.server.observatory.core(0).accepted.add(1);
        let (peer, local) = names(&socket, unix);
        self.last_client += 1;
        let (id, fd, now_ms) = (self.last_client, socket.as_raw_fd(), self.now.steady_ms);
        let client = Client::new(id, peer, local, unix, fd, now_ms, &self.users);
        self.next_token += 1;
        let registry = self.poll.registry();
        let context = self
            .server
            .tls
            .get()
            .filter(|_| transport != Transport::Plaintext);
        let handshake = context.map(|it| Handshake::of_server(it.clients.clone()));
        let link = match handshake.transpose() {
            Ok(handshake) => Polled::new(socket, handshake, registry, Token(self.next_token)),
            Err(failure) => return log::warn!("Accepting client connection: {failure}"),
        };
        match link {
            Ok(mut link) => {
                if transport == Transport::Either {
                    link.make_tls_optional();
                }
                self.clients.add(self.next_token, link, client);
            }
            Err(error) => log::warn!("Accepting client connection: {error}"),
        }
    }
}
