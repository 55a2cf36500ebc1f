//! Where a server listens, and connecting to it.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;
use std::{fmt, io};

use socket2::{Domain, Socket, Type};

use crate::tls::{self, Failure, Stream};
use slotwise_foundation::config::Config;

/// Where a server listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// Host and port.
    Tcp(String, u16),
    /// A Unix socket.
    Unix(PathBuf),
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Tcp(host, port) if host.contains(':') => write!(f, "[{host}]:{port}"),
            Address::Tcp(host, port) => write!(f, "{host}:{port}"),
            Address::Unix(path) => path.display().fmt(f),
        }
    }
}

impl Address {
    /// Connects to the first of its addresses that answers. `timeout` applies to each attempt, and to each later read and write.
    pub fn connect(&self, timeout: Duration) -> io::Result<Socket> {
        let socket = match self {
            Address::Unix(path) => Socket::from(OwnedFd::from(UnixStream::connect(path)?)),
            Address::Tcp(host, port) => {
                try_addresses((host, *port), |to| connect(to, "", timeout))?
            }
        };
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        Ok(socket)
    }
}

/// Connects this server to another one, from `bind-source-addr`, with TLS if there are `certificates`. Reads time out after a second.
pub fn dial(
    (host, port): (&str, u16),
    config: &Config,
    certificates: Option<&tls::Shared>,
    timeout: Duration,
) -> io::Result<Stream> {
    try_addresses((host, port), |address| {
        let socket = connect(address, &config.bind_source_addr, timeout)?;
        socket.set_read_timeout(Some(Duration::from_secs(1)))?;
        socket.set_write_timeout(Some(timeout))?;
        let Some(context) = certificates.map(tls::Shared::get) else {
            return Ok(Stream::new(socket, None));
        };
        let context = context.ok_or_else(|| io::Error::other("there is no TLS certificate"))?;
        tls::meet(socket, context.outgoing.clone(), host, timeout).map_err(|failure| {
            let kind = match failure {
                Failure::Late => io::ErrorKind::TimedOut,
                _ => io::ErrorKind::Other,
            };
            io::Error::new(kind, format!("TLS handshake: {failure}"))
        })
    })
}

/// Starts to connect a non-blocking socket. It resolves no names, so `bind-source-addr` applies only if it is an IP address.
pub fn start_connecting(ip: &str, port: u16, config: &Config) -> io::Result<Socket> {
    let ip = ip.parse().map_err(|_| io::ErrorKind::InvalidInput)?;
    let address = SocketAddr::new(ip, port);
    let socket = new_socket(address, config.bind_source_addr.parse().ok().as_slice())?;
    socket.set_nonblocking(true)?;
    match socket.connect(&address.into()) {
        Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => Err(error),
        _ => Ok(socket),
    }
}

/// The first success among the addresses of a host, or the last error.
fn try_addresses<T>(
    host: (&str, u16),
    attempt: impl Fn(SocketAddr) -> io::Result<T>,
) -> io::Result<T> {
    let mut result = Err(io::Error::other("the host has no address"));
    for address in host.to_socket_addrs()? {
        result = result.or_else(|_| attempt(address));
    }
    result
}

fn connect(address: SocketAddr, source: &str, timeout: Duration) -> io::Result<Socket> {
    let sources = match source {
        "" => Vec::new(),
        _ => (source, 0).to_socket_addrs()?.map(|it| it.ip()).collect(),
    };
    let socket = new_socket(address, &sources)?;
    socket.connect_timeout(&address.into(), timeout)?;
    socket.set_keepalive(true)?;
    Ok(socket)
}

/// A socket that is bound to the first of `sources` in the address family of `peer`, if there is one.
fn new_socket(peer: SocketAddr, sources: &[IpAddr]) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(peer), Type::STREAM, None)?;
    socket.set_tcp_nodelay(true)?;
    if let Some(source) = sources.iter().find(|it| it.is_ipv4() == peer.is_ipv4()) {
        socket.set_reuse_address(true)?;
        socket.bind(&SocketAddr::new(*source, 0).into())?;
    }
    Ok(socket)
}
