//! TLS from the first byte of a connection to its last, for a loop that serves a few connections and may spend a millisecond
//! on a handshake: the Sentinel's.

use std::sync::Arc;

use super::channel::Channel;
use super::error::Failure;
use super::handshake::{Handshake, Progress};
use super::settings::{ClientConfig, Serving};

/// A connection's way through TLS, or past it.
pub enum Session {
    /// It speaks plain text.
    Plain,
    /// The handshake is under way; what is to be sent behind it.
    Meets(Box<Handshake>, Vec<u8>),
    /// Both sides agree.
    Speaks(Box<Channel>),
}

impl Session {
    /// Waits for a client.
    ///
    /// # Errors
    /// Where the configuration cannot be used.
    pub fn of_server(serving: Serving) -> Result<Self, Failure> {
        let handshake = Handshake::of_server(serving)?;
        Ok(Session::Meets(Box::new(handshake), Vec::new()))
    }

    /// Begins to speak to a server; the first bytes to be sent are added to `out`.
    ///
    /// # Errors
    /// Where the configuration cannot be used.
    pub fn of_client(
        config: Arc<ClientConfig>,
        host: &str,
        out: &mut Vec<u8>,
    ) -> Result<Self, Failure> {
        let mut handshake = Handshake::of_client(config, host)?;
        handshake.advance(&[], out)?;
        Ok(Session::Meets(Box::new(handshake), Vec::new()))
    }

    /// Whether the handshake is over, or there is none.
    pub fn is_open(&self) -> bool {
        !matches!(self, Session::Meets(..))
    }

    /// Takes bytes of the socket: adds what the peer says to `into`, and what the socket has to send to `out`. False if
    /// nothing follows.
    ///
    /// # Errors
    /// Why the handshake has failed.
    pub fn receive(
        &mut self,
        bytes: &mut [u8],
        into: &mut Vec<u8>,
        out: &mut Vec<u8>,
    ) -> Result<bool, Failure> {
        match self {
            Session::Plain => into.extend_from_slice(bytes),
            Session::Speaks(channel) => {
                let opened = channel.open(bytes);
                opened
                    .parts()
                    .iter()
                    .for_each(|part| into.extend_from_slice(part));
                return Ok(opened.ending.is_none());
            }
            Session::Meets(handshake, waiting) => {
                if let Progress::Done(peer) = handshake.advance(bytes, out)? {
                    into.extend_from_slice(&peer.early);
                    let waiting = std::mem::take(waiting);
                    let is_open = peer.channel.ending().is_none();
                    *self = Session::Speaks(peer.channel);
                    self.send(waiting, out);
                    return Ok(is_open);
                }
            }
        }
        Ok(true)
    }

    /// Adds to `out` what the socket has to send to say `bytes`; during the handshake they wait.
    pub fn send(&mut self, mut bytes: Vec<u8>, out: &mut Vec<u8>) {
        if bytes.is_empty() {
            return;
        }
        match self {
            Session::Plain => {}
            Session::Meets(_, waiting) => return waiting.append(&mut bytes),
            Session::Speaks(channel) => channel.seal(&mut bytes),
        }
        out.append(&mut bytes);
    }
}
