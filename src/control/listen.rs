//! The sockets the server listens on: one for each address, never shared with another process.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use socket2::{Domain, SockAddr, Socket, Type};

use slotwise_foundation::base::sys;
use slotwise_foundation::config::Config;

use super::context::Context;

/// How often an address in use is tried: for one second in all. The previous server may still be exiting.
const BIND_TRIES: u32 = 21;
/// Time between two tries.
const BIND_PAUSE: Duration = Duration::from_millis(50);
/// How often a running server tries to reopen an address, once per tick.
const RESTORE_TRIES: u32 = 11;

/// A listening socket.
#[derive(Debug)]
pub struct Listener {
    /// The socket.
    pub fd: OwnedFd,
    /// A unix socket.
    pub unix: bool,
    /// Clients speak TLS.
    pub tls: bool,
    /// `None` for a unix socket.
    address: Option<Address>,
}

/// Why an address cannot be listened on.
#[derive(Debug)]
pub struct ListenError {
    address: String,
    /// None for a unix socket.
    port: Option<u16>,
    error: io::Error,
}

impl ListenError {
    /// The port that it is about; none if it is about a unix socket.
    pub fn port(&self) -> Option<u16> {
        self.port
    }

    fn is_in_use(&self) -> bool {
        self.error.kind() == io::ErrorKind::AddrInUse
    }
}

impl fmt::Display for ListenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.port.is_none() {
            let advice = match self.error.kind() {
                io::ErrorKind::NotFound => {
                    "Its directory does not exist: create it, or correct 'unixsocket'."
                }
                io::ErrorKind::PermissionDenied => "Its directory must be writable by this user.",
                io::ErrorKind::AddrInUse => {
                    "Another file exists at this path: remove it, or correct 'unixsocket'."
                }
                _ => "Correct 'unixsocket'.",
            };
            let (path, error) = (&self.address, &self.error);
            return write!(
                f,
                "Could not create the unix socket '{path}': {error}. {advice}"
            );
        }
        write!(
            f,
            "Could not create server TCP listening socket {}: ",
            self.address
        )?;
        match self.error.kind() {
            io::ErrorKind::AddrInUse => write!(
                f,
                "bind: Address already in use. Another process is using this port: stop it, or choose another one with 'port' or --port."
            ),
            io::ErrorKind::AddrNotAvailable => write!(
                f,
                "bind: Cannot assign requested address. No local interface has this address: correct 'bind', or prefix \
                 the address with '-' to make it optional."
            ),
            io::ErrorKind::PermissionDenied => write!(
                f,
                "bind: Permission denied. Ports below 1024 need CAP_NET_BIND_SERVICE."
            ),
            _ => write!(f, "{}", self.error),
        }
    }
}

impl std::error::Error for ListenError {}

/// Opens all sockets that the configuration names.
pub fn listen(config: &Config) -> Result<Vec<Listener>, ListenError> {
    let mut listeners = open_all(
        &Hosts::resolve(config).for_clients(config),
        config,
        BIND_TRIES,
    )?;
    if let Some(path) = &config.unixsocket {
        listeners.push(unix(path, config).map_err(|error| ListenError {
            address: path.display().to_string(),
            port: None,
            error,
        })?);
    }
    Ok(listeners)
}

/// Opens the sockets of the cluster's bus, on the addresses on which clients are listened to.
pub fn listen_bus(config: &Config, port: u16) -> Result<Vec<Listener>, ListenError> {
    let addresses = Hosts::resolve(config).at(port);
    open_all(&addresses, config, BIND_TRIES)
}

/// Like `listen_bus`, for a running server, which must not wait for an address that is in use.
pub(super) fn listen_bus_at_once(cx: &Context, port: u16) -> Result<Vec<Listener>, ListenError> {
    open_all(&cx.hosts.at(port), &cx.config, 1)
}

/// An address to listen on.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Address {
    /// A '-' stood before the word: the machine may lack this address.
    optional: bool,
    word: String,
    /// What the word resolves to, or the error.
    ip: Result<IpAddr, String>,
    port: u16,
    /// Clients speak TLS there.
    tls: bool,
}

/// The resolved addresses of `bind`, without a port.
pub(super) struct Hosts(Vec<Address>);

impl Hosts {
    /// Blocks if `bind` has a host name.
    pub(super) fn resolve(config: &Config) -> Self {
        let host = |word: &String| {
            let bare = word.strip_prefix('-');
            let word = bare.unwrap_or(word);
            Address {
                optional: bare.is_some(),
                word: word.to_owned(),
                ip: resolve(word).map_err(|error| error.to_string()),
                port: 0,
                tls: false,
            }
        };
        Hosts(config.bind.iter().map(host).collect())
    }

    fn at(&self, port: u16) -> Vec<Address> {
        self.0
            .iter()
            .cloned()
            .map(|host| Address { port, ..host })
            .collect()
    }

    /// The TCP addresses for clients.
    fn for_clients(&self, config: &Config) -> Vec<Address> {
        let at = |port, tls| {
            let all = self.at(port).into_iter();
            all.filter(|address| address.port != 0)
                .map(move |address| Address { tls, ..address })
        };
        at(config.port, false)
            .chain(at(config.tls_port, true))
            .collect()
    }
}

/// Opens all addresses or none. One that is in use is tried `tries` times.
fn open_all(
    addresses: &[Address],
    config: &Config,
    tries: u32,
) -> Result<Vec<Listener>, ListenError> {
    let mut listeners = Vec::with_capacity(addresses.len());
    for address in addresses {
        match tcp(address, config, tries) {
            Ok(listener) => listeners.push(listener),
            Err(error) if address.optional && may_be_missing(&error) => {}
            Err(error) => {
                return Err(ListenError {
                    address: format!("{}:{}", address.word, address.port),
                    port: Some(address.port),
                    error,
                });
            }
        }
    }
    Ok(listeners)
}

/// The listeners for clients.
#[derive(Default)]
pub(super) struct Acceptor {
    /// The index of a listener is the token of its accept. Indexes are not reused.
    listeners: Vec<Option<Listener>>,
    /// Addresses that a failed `rebind` has closed, and how many attempts to reopen them are left.
    lost: Vec<Address>,
    restore_tries: u32,
}

impl Acceptor {
    /// The listener with this token, unless it has been closed.
    pub(super) fn get(&self, token: u64) -> Option<&Listener> {
        self.listeners.get(token as usize)?.as_ref()
    }

    /// Applies `tcp-keepalive` to the connections that are accepted from now on.
    pub(super) fn configure(&self, config: &Config) {
        for listener in self.listeners.iter().flatten().filter(|it| !it.unix) {
            set_keepalive(config, listener.fd.as_raw_fd());
        }
    }

    /// Refuses all further connections.
    pub(super) fn stop_listening(&self) {
        for listener in self.listeners.iter().flatten() {
            sys::shutdown_socket(listener.fd.as_raw_fd());
        }
    }

    /// Accepts from a listener.
    pub(super) fn accept_from(&mut self, cx: &mut Context, listener: Listener) {
        cx.ring
            .accept(listener.fd.as_raw_fd(), self.listeners.len() as u64);
        self.listeners.push(Some(listener));
    }

    /// Takes the listeners of startup. Their connections wait in the kernel until [`Acceptor::begin_accepting`].
    pub(super) fn hold(&mut self, listeners: Vec<Listener>) {
        self.listeners.extend(listeners.into_iter().map(Some));
    }

    /// Accepts from the listeners of startup.
    pub(super) fn begin_accepting(&mut self, cx: &mut Context) {
        for (token, listener) in (0..).zip(&self.listeners) {
            if let Some(listener) = listener {
                cx.ring.accept(listener.fd.as_raw_fd(), token);
            }
        }
    }

    /// Replaces the addresses listened on by those of `config` (CONFIG SET port and bind). Sockets of addresses in both
    /// stay open, and clients stay connected. If an address cannot be opened the old ones stay in use.
    pub(super) fn rebind(
        &mut self,
        cx: &mut Context,
        config: &Config,
        hosts: &Hosts,
    ) -> Result<(), ListenError> {
        self.lost.clear();
        let wanted = hosts.for_clients(config);
        let is_at = |listener: &Listener, address: &Address| {
            let (word, port) = (&address.word, address.port);
            listener
                .address
                .as_ref()
                .is_some_and(|known| known.word == *word && known.port == port)
                && listener.tls == address.tls
        };
        let open = self.listeners.iter().flatten();
        let fresh: Vec<Address> = wanted
            .iter()
            .filter(|address| !open.clone().any(|listener| is_at(listener, address)))
            .cloned()
            .collect();
        let leaving: Vec<usize> = (0..self.listeners.len())
            .filter(|&place| {
                self.listeners[place].as_ref().is_some_and(|listener| {
                    listener.address.is_some() && !wanted.iter().any(|one| is_at(listener, one))
                })
            })
            .collect();
        match open_all(&fresh, config, 1) {
            Ok(listeners) => {
                self.close_listeners(cx, &leaving);
                listeners
                    .into_iter()
                    .for_each(|one| self.accept_from(cx, one));
                return Ok(());
            }
            Err(error) if leaving.is_empty() || !error.is_in_use() => return Err(error),
            Err(_) => {}
        }
        // A socket that is to be closed may be the obstacle: `*` and 127.0.0.1 exclude each other on one port.
        let before = self.close_listeners(cx, &leaving);
        let opened = open_all(&fresh, config, 1);
        match opened {
            Ok(listeners) => {
                listeners
                    .into_iter()
                    .for_each(|one| self.accept_from(cx, one));
                Ok(())
            }
            Err(error) => {
                (self.lost, self.restore_tries) = (before, RESTORE_TRIES);
                self.restore(cx);
                Err(error)
            }
        }
    }

    /// Tries to reopen the addresses that a failed `rebind` has closed. Called ten times a second.
    pub(super) fn restore(&mut self, cx: &mut Context) {
        match open_all(&self.lost, &cx.config, 1) {
            Ok(listeners) => listeners
                .into_iter()
                .for_each(|one| self.accept_from(cx, one)),
            Err(error) if error.is_in_use() && self.restore_tries > 1 => {
                self.restore_tries -= 1;
                return;
            }
            Err(error) => log::error!("Can't listen on the old address again: {error}"),
        }
        self.lost.clear();
    }

    /// Closes the listeners at these places and returns their addresses.
    fn close_listeners(&mut self, cx: &mut Context, places: &[usize]) -> Vec<Address> {
        let mut addresses = Vec::new();
        for &place in places {
            if let Some(listener) = self.listeners[place].take() {
                // The accept in the ring holds the socket for a while. The shutdown frees its address at once.
                slotwise_foundation::base::sys::shutdown_socket(listener.fd.as_raw_fd());
                let fd = listener.fd.as_raw_fd();
                cx.ring.cancel_accept(fd, place as u64);
                addresses.extend(listener.address);
            }
        }
        addresses
    }
}

/// Whether an optional address may fail with this error: the machine lacks it, or its whole family.
fn may_be_missing(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(
            libc::EADDRNOTAVAIL
                | libc::EAFNOSUPPORT
                | libc::EPROTONOSUPPORT
                | libc::ESOCKTNOSUPPORT
                | libc::EPFNOSUPPORT
                | libc::ENOPROTOOPT
        )
    )
}

fn tcp(wanted: &Address, config: &Config, mut tries: u32) -> io::Result<Listener> {
    let address = SocketAddr::new(wanted.ip.clone().map_err(io::Error::other)?, wanted.port);
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.cloexec(), None)?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    while let Err(error) = socket.bind(&address.into()) {
        tries -= 1;
        if error.kind() != io::ErrorKind::AddrInUse || tries == 0 {
            return Err(error);
        }
        std::thread::sleep(BIND_PAUSE);
    }
    // Accepted sockets inherit these options, which saves five system calls for each.
    socket.set_tcp_nodelay(true)?;
    set_keepalive(config, socket.as_raw_fd());
    socket.listen(config.tcp_backlog)?;
    Ok(Listener {
        fd: socket.into(),
        unix: false,
        tls: wanted.tls,
        address: Some(wanted.clone()),
    })
}

/// Applies `tcp-keepalive`: the first probe follows after that time, and three more after a third of it each.
fn set_keepalive(config: &Config, fd: RawFd) {
    let seconds = config.tcp_keepalive_seconds as i32;
    sys::set_socket_option(
        fd,
        libc::SOL_SOCKET,
        libc::SO_KEEPALIVE,
        (seconds > 0).into(),
    );
    if seconds > 0 {
        sys::set_socket_option(fd, libc::IPPROTO_TCP, libc::TCP_KEEPIDLE, seconds);
        sys::set_socket_option(
            fd,
            libc::IPPROTO_TCP,
            libc::TCP_KEEPINTVL,
            (seconds / 3).max(1),
        );
        sys::set_socket_option(fd, libc::IPPROTO_TCP, libc::TCP_KEEPCNT, 3);
    }
}

fn resolve(name: &str) -> io::Result<IpAddr> {
    use std::net::ToSocketAddrs;
    match name {
        "*" => return Ok(Ipv4Addr::UNSPECIFIED.into()),
        "::*" => return Ok(Ipv6Addr::UNSPECIFIED.into()),
        _ => {}
    }
    (name, 0)
        .to_socket_addrs()?
        .next()
        .map(|address| address.ip())
        .ok_or_else(|| io::Error::from(io::ErrorKind::AddrNotAvailable))
}

fn unix(path: &Path, config: &Config) -> io::Result<Listener> {
    // Remove a socket that a killed server has left. Any other file at this path is not ours to remove.
    if std::fs::symlink_metadata(path).is_ok_and(|known| known.file_type().is_socket()) {
        std::fs::remove_file(path)?;
    }
    let socket = Socket::new(Domain::UNIX, Type::STREAM.cloexec(), None)?;
    socket.bind(&SockAddr::unix(path)?)?;
    socket.listen(config.tcp_backlog)?;
    if !config.unixsocketgroup.is_empty() {
        let group = slotwise_foundation::base::sys::group_id(&config.unixsocketgroup)?;
        std::os::unix::fs::chown(path, None, Some(group))?;
    }
    if config.unixsocketperm != 0 {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(config.unixsocketperm))?;
    }
    Ok(Listener {
        fd: socket.into(),
        unix: true,
        tls: false,
        address: None,
    })
}
