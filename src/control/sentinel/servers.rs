//! Connections to watched servers: requests out, replies in.

use std::collections::HashMap;
use std::io;

use mio::{Registry, Token};

use slotwise_foundation::base::seldom::Seldom;
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::value::Value;
use slotwise_io::remote::{Input, Polled, start_connecting};
use slotwise_io::tls::{self, Failure, Handshake};

static TLS_FAILED: Seldom = Seldom::new();

/// Bytes that wait to be sent to a server at most. With more the connection is closed.
const UNSENT_MAX: usize = 16 << 20;

struct Server {
    link: Polled,
    connected: bool,
    /// The connection can be used, and the Sentinel knows it.
    is_told: bool,
}

/// What has happened on a connection.
pub(super) enum Event {
    /// It has been made; our own address on it.
    Connected(String),
    /// A reply or a message has come.
    Received(Value),
    /// It has ended, or could not be made.
    Closed,
}

/// All connections to servers, by number.
#[derive(Default)]
pub(super) struct Servers {
    open: HashMap<u64, Server>,
}

impl Servers {
    /// Begins to connect, over TLS if `tls-replication` is set.
    pub fn connect(
        &mut self,
        connection: u64,
        (ip, port): (&str, u16),
        config: &Config,
        certificates: &tls::Shared,
        registry: &Registry,
        token: Token,
    ) -> io::Result<()> {
        let socket = start_connecting(ip, port, config)?;
        let context = certificates.get().filter(|_| config.tls_replication);
        let handshake = context.map(|it| Handshake::of_client(it.outgoing.clone(), ip));
        let handshake = handshake.transpose().map_err(failed)?;
        let mut link = Polled::new(socket, handshake, registry, token)?;
        link.start_handshake().map_err(failed)?;
        let server = Server {
            link,
            connected: false,
            is_told: false,
        };
        self.open.insert(connection, server);
        Ok(())
    }

    /// Closes a connection.
    pub fn close(&mut self, connection: u64) {
        self.open.remove(&connection); // the system takes a closed socket out of the poll
    }

    /// Sends a request, now or when the connection has been made. False if it has failed.
    pub fn send(&mut self, connection: u64, request: &[u8]) -> bool {
        let Some(server) = self.open.get_mut(&connection) else {
            return true; // closed in the same turn
        };
        server.link.output.extend_from_slice(request);
        !server.connected || server.link.flush(UNSENT_MAX).is_ok()
    }

    /// The connection is ready to be read or written.
    pub fn ready(&mut self, connection: u64) -> Vec<Event> {
        let Some(server) = self.open.get_mut(&connection) else {
            return Vec::new();
        };
        let mut events = Vec::new();
        if server.advance(&mut events).is_err() {
            self.open.remove(&connection);
            events.push(Event::Closed);
        }
        events
    }
}

/// A handshake has gone wrong: the log says why, since the Sentinel only sees that the server does not answer.
fn failed(failure: Failure) -> io::Error {
    if let Some(more) = TLS_FAILED.due() {
        log::warn!("Can't connect to a server over TLS: {failure}{more}");
    }
    io::Error::other(failure.to_string())
}

impl Server {
    fn advance(&mut self, events: &mut Vec<Event>) -> io::Result<()> {
        if !self.connected {
            if let Some(error) = self.link.socket.take_error()? {
                return Err(error);
            }
            if self.link.socket.peer_addr().is_err() {
                return Ok(()); // still connecting
            }
            self.connected = true;
        }
        let mut input = Input::More;
        while input == Input::More {
            (input, _) = self.link.read(failed)?;
        }
        self.link.flush(UNSENT_MAX)?;
        if !self.is_told && self.link.is_established() {
            self.is_told = true;
            let local = self.link.socket.local_addr()?.as_socket();
            events.push(Event::Connected(
                local.map_or_else(String::new, |local| local.ip().to_string()),
            ));
        }
        let mut at = 0;
        while let Some((value, length)) = Value::read(&self.link.input[at..])? {
            at += length;
            events.push(Event::Received(value));
        }
        self.link.input.drain(..at);
        match input == Input::Ended {
            true => Err(io::ErrorKind::UnexpectedEof.into()),
            false => Ok(()),
        }
    }
}
