//! Accepted connections: limits, protected mode, and which core serves them.

use std::os::fd::{AsRawFd, IntoRawFd, OwnedFd, RawFd};
use std::sync::atomic::Ordering;

use socket2::{SockAddr, Socket};

use slotwise_foundation::base::seldom::Seldom;
use slotwise_foundation::config::{Config, ProtectedMode};
use slotwise_io::ring::Completion;
use slotwise_shard::acl::Users;
use slotwise_shard::mesh::message::{Accepted, CoreMessage};
use slotwise_shard::mesh::sync::lock;

use super::balance::Balance;
use super::context::Context;
use super::listen::Acceptor;
use super::replication::Replicas;
use super::tls::Newcomer;

/// The error for a client from another machine in protected mode.
const PROTECTED: &[u8] = b"-DENIED Redis is running in protected mode because protected mode is enabled and no password is set for the default user. In this mode connections are only accepted from the loopback interface. If you want to connect from external computers to Redis you may adopt one of the following solutions: 1) Just disable protected mode sending the command 'CONFIG SET protected-mode no' from the loopback interface by connecting to Redis from the same host the server is running, however MAKE SURE Redis is not publicly accessible from internet if you do so. Use CONFIG REWRITE to make this change permanent. 2) Alternatively you can just disable the protected mode by editing the Redis configuration file, and setting the protected mode option to 'no', and then restarting the server. 3) If you started the server manually just for testing, restart it with the '--protected-mode no' option. 4) Set up an authentication password for the default user. NOTE: You only need to do one of the above things in order for the server to start accepting connections from the outside.\r\n";
/// The error for a client with a public address, if protected mode admits private ones.
const PUBLIC_ADDRESS: &[u8] = b"-DENIED Redis is running in protected mode: no password is set for the default user, so connections are only accepted from the loopback interface and from private addresses. To accept other clients, set a password with 'requirepass' or the environment variable SLOTWISE_PASSWORD. Behind a firewall that you trust, you can set 'protected-mode no' instead.\r\n";
/// The error for a connection beyond `maxclients`.
const TOO_MANY: &[u8] = b"-ERR max number of clients reached\r\n";

/// Bounds the log lines about connections for which the system had no descriptor or memory: any client can cause many.
static REFUSED_BY_SYSTEM: Seldom = Seldom::new();

impl Acceptor {
    /// Handles a completed accept on a client listener.
    pub(super) fn on_accept_completion(
        &self,
        cx: &mut Context,
        balance: &Balance,
        replicas: &Replicas,
        completion: Completion,
    ) {
        // A listener that has been closed has no entry: connections that it still accepted are dropped.
        let Some(listener) = self.get(completion.token) else {
            return;
        };
        let (fd, unix, tls) = (listener.fd.as_raw_fd(), listener.unix, listener.tls);
        if let Some(connection) = completion.connection {
            let connected = connected(cx, replicas);
            on_accepted(cx, balance, Some(connected), connection, unix, tls);
        } else {
            let error = std::io::Error::from_raw_os_error(-completion.result);
            if let Some(more) = REFUSED_BY_SYSTEM.due() {
                log::warn!("Accepting client connection: {error}{more}");
            }
        }
        if !completion.more {
            cx.restart_accept(fd, completion.token, completion.result);
        }
    }

    /// The socket of the listener with this token.
    pub(super) fn listener(&self, token: u64) -> Option<RawFd> {
        Some(self.get(token)?.fd.as_raw_fd())
    }
}

/// Serves or refuses a new connection. For `connected`, see [`refusal`].
pub(super) fn on_accepted(
    cx: &mut Context,
    balance: &Balance,
    connected: Option<u64>,
    fd: OwnedFd,
    unix: bool,
    tls: bool,
) {
    let socket = Socket::from(fd);
    let refusal = refusal(&cx.config, &cx.users, connected, &socket, unix);
    // Over TLS nothing can be said before the handshake, and there is none for one connection too many.
    if let Some(text) = refusal
        && (!tls || text == TOO_MANY)
    {
        if !tls {
            refuse(&socket, text);
        }
        cx.counters().refused.add(1);
        return;
    }
    let (peer, local) = names(&socket, unix);
    let client = cx.next_client_id();
    let core = least_connected(cx, balance);
    let link = cx.links.core(core);
    link.connections.fetch_add(1, Ordering::Relaxed);
    let mut accepted = Accepted {
        fd: -1,
        client,
        peer,
        local,
        unix,
        tls: None,
    };
    if tls {
        let newcomer = Newcomer {
            accepted,
            core,
            refusal,
        };
        cx.begin_handshake(socket.into(), newcomer);
        return;
    }
    accepted.fd = socket.into_raw_fd();
    link.mail(CoreMessage::Accept(accepted));
    link.wake_by_event();
}

/// Connections served now.
fn connected(cx: &Context, replicas: &Replicas) -> u64 {
    // Without the lock, a client that changes cores could be counted twice or not at all.
    let _no_moves = lock(&cx.links.open_questions);
    cx.links
        .shard_cores()
        .iter()
        .map(|core| core.connections.load(Ordering::Relaxed) as u64)
        .sum::<u64>()
        + replicas.count() as u64
}

/// The core with the fewest clients, of those that serve any.
fn least_connected(cx: &Context, balance: &Balance) -> usize {
    let cores = cx.links.shard_cores().iter().enumerate();
    cores
        .take(balance.serving())
        .min_by_key(|(_, core)| core.connections.load(Ordering::Relaxed))
        .map_or(0, |(index, _)| index)
}

/// The error for a new connection that is refused; `None` if it is accepted. `connected` others are served now. It is
/// `None` for the few connections of the dashboard, which must work at `maxclients`.
pub(super) fn refusal(
    config: &Config,
    users: &Users,
    connected: Option<u64>,
    socket: &Socket,
    unix: bool,
) -> Option<&'static [u8]> {
    if connected.is_some_and(|count| count >= u64::from(config.maxclients)) {
        return Some(TOO_MANY);
    }
    let mode = config.protected_mode;
    if unix || mode == ProtectedMode::No || !users.default_user().needs_no_password() {
        return None;
    }
    let peer = socket.peer_addr().ok().and_then(|peer| peer.as_socket());
    match mode {
        _ if peer.is_some_and(|peer| mode.admits(peer.ip())) => None,
        ProtectedMode::Private => Some(PUBLIC_ADDRESS),
        _ => Some(PROTECTED),
    }
}

/// Sends the reason to a connection that is about to be closed.
pub(super) fn refuse(socket: &Socket, text: &[u8]) {
    // A socket that has just been accepted has room for one line. If not, the client only sees the close.
    let _ = socket.set_nonblocking(true);
    let _ = socket.send(text);
}

/// Peer and own address as CLIENT LIST shows them.
pub(super) fn names(socket: &Socket, unix: bool) -> (String, String) {
    let local = socket.local_addr().ok();
    if unix {
        let path = local.as_ref().and_then(SockAddr::as_pathname);
        let name = format!(
            "{}:0",
            path.map_or_else(String::new, |path| path.display().to_string())
        );
        return (name.clone(), name);
    }
    let show = |address: Option<SockAddr>| match address.and_then(|address| address.as_socket()) {
        Some(address) => address.to_string(),
        None => "?:0".to_owned(),
    };
    (show(socket.peer_addr().ok()), show(local))
}
