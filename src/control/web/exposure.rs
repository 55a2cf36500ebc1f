//! Keeps the HTTP port as closed as the client ports, which can exclude people by other means than a password.

use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use slotwise_foundation::config::{Config, TlsAuthClients};
use slotwise_shard::observe::Shown;

use super::door::{self, Credentials};

/// The permission of all other users to connect to a socket.
const OTHERS_WRITE: u32 = 0o002;
/// The permission of all other users to enter a directory.
const OTHERS_SEARCH: u32 = 0o001;

/// Whether a request may see keys, arguments and clients, as far as its user's permissions allow. It must either have given a
/// password, or come from a peer that could also connect as a client.
pub(super) fn may_see_data(
    shown: &Shown,
    who: &Credentials,
    peer: SocketAddr,
    is_tls: bool,
) -> bool {
    // A user without a password accepts any credentials, so they would prove nothing.
    door::log_in(&shown.users, who).is_some_and(|user| !user.needs_no_password())
        || could_connect(&shown.config, peer, is_tls)
}

fn could_connect(config: &Config, peer: SocketAddr, is_tls: bool) -> bool {
    // If certificates are required, the HTTP port has verified one in its own handshake.
    let passes_tls = is_tls || config.tls_auth_clients != TlsAuthClients::Yes;
    let has_open_port = config.port != 0 || config.tls_port != 0 && passes_tls;
    let is_local = peer.ip().to_canonical().is_loopback();
    let mut addresses = config.bind.iter();
    has_open_port && addresses.any(|address| is_local || !is_loopback_address(address))
        || is_local && config.unixsocket.as_deref().is_some_and(is_open_to_all)
}

/// Whether an address of `bind` can be reached only from this machine.
fn is_loopback_address(address: &str) -> bool {
    let address = address.trim_start_matches('-');
    address == "localhost" || address.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Whether every local user can connect to this Unix socket.
fn is_open_to_all(socket: &Path) -> bool {
    let allows = |path: &Path, permission: u32| {
        (path.metadata()).is_ok_and(|metadata| metadata.permissions().mode() & permission != 0)
    };
    socket.canonicalize().is_ok_and(|socket| {
        let mut directories = socket.ancestors().skip(1);
        allows(&socket, OTHERS_WRITE)
            && directories.all(|directory| allows(directory, OTHERS_SEARCH))
    })
}
