//! Connections to watched servers: requests out, replies in.

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::Arc;

use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use socket2::{Domain, SockAddr, Socket, Type};

use crate::base::seldom::Seldom;
use crate::resp::value::Value;
use crate::tls::{ClientConfig, Failure, Session};

static TLS_FAILED: Seldom = Seldom::new();

/// Bytes that wait to be sent to a server at most. With more the connection is closed.
const UNSENT_MAX: usize = 16 << 20;

struct Server {
    socket: Socket,
    connected: bool,
    /// The connection can be used, and the Sentinel knows it.
    is_told: bool,
    session: Session,
    /// Bytes for the socket.
    unsent: Vec<u8>,
    unread: Vec<u8>,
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
    /// Begins to connect, from `bind` if that is given, over TLS with `tls`.
    pub fn connect(
        &mut self,
        connection: u64,
        (ip, port): (&str, u16),
        bind: Option<IpAddr>,
        tls: Option<Arc<ClientConfig>>,
        registry: &Registry,
        token: Token,
    ) -> io::Result<()> {
        let ip: IpAddr = ip
            .parse()
            .map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
        let address = SocketAddr::new(ip, port);
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        socket.set_nonblocking(true)?;
        socket.set_tcp_nodelay(true)?;
        if let Some(from) = bind.filter(|from| from.is_ipv4() == ip.is_ipv4()) {
            socket.bind(&SockAddr::from(SocketAddr::new(from, 0)))?;
        }
        if let Err(error) = socket.connect(&SockAddr::from(address))
            && error.raw_os_error() != Some(libc::EINPROGRESS)
        {
            return Err(error);
        }
        let both = Interest::READABLE | Interest::WRITABLE;
        registry.register(&mut SourceFd(&socket.as_raw_fd()), token, both)?;
        let mut unsent = Vec::new();
        let session = match tls {
            None => Session::Plain,
            Some(config) => {
                Session::of_client(config, &ip.to_string(), &mut unsent).map_err(failed)?
            }
        };
        let server = Server {
            socket,
            connected: false,
            is_told: false,
            session,
            unsent,
            unread: Vec::new(),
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
        server.session.send(request.to_vec(), &mut server.unsent);
        !server.connected || server.flush().is_ok()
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
            if let Some(error) = self.socket.take_error()? {
                return Err(error);
            }
            if self.socket.peer_addr().is_err() {
                return Ok(()); // still connecting
            }
            self.connected = true;
        }
        self.flush()?;
        let mut buffer = [0; 16 * 1024];
        let mut has_ended = false;
        while !has_ended {
            match self.socket.read(&mut buffer) {
                Ok(0) => has_ended = true,
                Ok(count) => {
                    let bytes = &mut buffer[..count];
                    let received = self
                        .session
                        .receive(bytes, &mut self.unread, &mut self.unsent);
                    has_ended = !received.map_err(failed)?;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.flush()?;
        if !self.is_told && self.session.is_open() {
            self.is_told = true;
            let local = self.socket.local_addr()?.as_socket();
            events.push(Event::Connected(
                local.map_or_else(String::new, |local| local.ip().to_string()),
            ));
        }
        let mut at = 0;
        while let Some((value, length)) = Value::read(&self.unread[at..])
            .map_err(|_| io::Error::from(io::ErrorKind::InvalidData))?
        {
            at += length;
            events.push(Event::Received(value));
        }
        self.unread.drain(..at);
        match has_ended {
            true => Err(io::ErrorKind::UnexpectedEof.into()),
            false => Ok(()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        let mut sent = 0;
        while sent < self.unsent.len() {
            match self.socket.write(&self.unsent[sent..]) {
                Ok(count) => sent += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.unsent.drain(..sent);
        match self.unsent.len() {
            0..UNSENT_MAX => Ok(()),
            _ => Err(io::ErrorKind::StorageFull.into()),
        }
    }
}
