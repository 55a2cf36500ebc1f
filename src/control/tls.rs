//! TLS on the control core: the context in use, the threads that perform handshakes, and handing clients over to their cores.

use std::os::fd::{AsRawFd, IntoRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use slotwise_foundation::base::seldom::Seldom;
use slotwise_foundation::base::sys;
use slotwise_foundation::config::{Config, SetError};
use slotwise_io::tls::{self, Failure, Handshakes, Secured};
use slotwise_shard::mesh::message::{Accepted, CoreMessage};
use slotwise_shard::transaction::SharedLinks;

use super::context::Context;

/// One for each cause of a failed handshake: each is logged, however often the others come.
static FAILED: [Seldom; Failure::CAUSES] = [const { Seldom::new() }; Failure::CAUSES];

/// A client on its way from the listener to its core.
pub(super) struct Newcomer {
    pub accepted: Accepted,
    pub core: usize,
    /// An error that the client gets instead of being served.
    pub refusal: Option<&'static [u8]>,
}

impl Context {
    /// Takes a new context into use.
    pub(super) fn use_tls(&mut self, renewed: Option<Renewed>) {
        if let Some(Renewed(context)) = renewed {
            self.server.tls.set(context);
            self.start_handshakes();
        }
    }

    /// Starts the threads for handshakes when they are first needed.
    pub(super) fn start_handshakes(&mut self) {
        let context = &self.server.tls;
        if self.handshakes.are_there() || context.get().is_none() {
            return;
        }
        match Handshakes::start(context) {
            Ok(handshakes) => self.handshakes = handshakes,
            Err(error) => {
                static LOGGED: Seldom = Seldom::new();
                if let Some(more) = LOGGED.due() {
                    log::error!("Can't start threads for TLS handshakes: {error}{more}");
                }
            }
        }
    }

    /// Begins the handshake with a client of the TLS port. Its core gets the client afterwards.
    pub(super) fn begin_handshake(&mut self, socket: OwnedFd, newcomer: Newcomer) {
        let Some(context) = self.server.tls.get() else {
            self.links
                .core(newcomer.core)
                .connections
                .fetch_sub(1, Relaxed);
            return; // tls-port is being closed
        };
        self.start_handshakes(); // an earlier attempt may have hit the thread limit
        let (links, refused) = (self.links.clone(), self.server.clone());
        let then = move |secured| {
            if deliver(&links, newcomer, secured).is_err() {
                refused.observatory.core(links.shards()).refused.add(1);
            }
        };
        // A client that says nothing is an idle one, over TLS too.
        let idle_max = match self.config.timeout_seconds {
            0 => None,
            seconds => Some(Duration::from_secs(seconds.into())),
        };
        self.handshakes
            .accept(socket, context.clients.clone(), idle_max, then);
    }
}

/// Reads the files of the `tls-` directives, if one of `names` is such a directive.
pub(super) fn load_tls(config: &Config, names: &[&str]) -> Result<Option<Renewed>, SetError> {
    let Some(name) = names.iter().find(|name| name.starts_with("tls-")) else {
        return Ok(None);
    };
    match tls::Context::of(&Arc::new(config.clone())) {
        Ok(context) => Ok(Some(Renewed(context))),
        Err(error) => {
            log::warn!("{error}");
            let reason = "Unable to update TLS configuration. Check server logs.";
            Err(SetError::failed(name, reason))
        }
    }
}

/// A context that is not in use yet.
pub(super) struct Renewed(Option<tls::Context>);

/// Hands a client over to its core, or logs why its handshake has failed.
fn deliver(links: &Arc<SharedLinks>, newcomer: Newcomer, secured: Secured) -> Result<(), ()> {
    let Newcomer {
        mut accepted,
        core,
        refusal,
    } = newcomer;
    let link = links.core(core);
    match secured.outcome {
        Ok(mut peer) => match refusal {
            None => {
                accepted.fd = secured.socket.into_raw_fd();
                accepted.tls = Some(Box::new(peer));
                link.mail(CoreMessage::Accept(accepted));
                link.wake_by_event();
                return Ok(());
            }
            Some(text) => {
                let mut block = text.to_vec();
                peer.channel.seal(&mut block);
                block.extend(peer.channel.farewell());
                let _ = sys::send_at_once(secured.socket.as_raw_fd(), &block);
            }
        },
        Err(failure) => {
            if let Some(more) = FAILED[failure.cause()].due() {
                let (peer, local) = (&accepted.peer, &accepted.local);
                log::warn!(
                    "Error accepting a client connection: {failure} (addr={peer} laddr={local}){more}"
                );
            }
        }
    }
    link.connections.fetch_sub(1, Relaxed);
    Err(())
}
