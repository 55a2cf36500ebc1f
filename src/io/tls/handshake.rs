//! A handshake without I/O: bytes of the peer go in, bytes for it come out, until there is a channel.

use std::net::IpAddr;
use std::os::fd::RawFd;
use std::sync::Arc;

use openssl::ssl::{ErrorCode, Ssl, SslRef, SslStream};

use slotwise_foundation::base::sys;

use super::certificate::common_name;
use super::channel::Channel;
use super::error::Failure;
use super::library::Buffers;
use super::settings::{ClientConfig, Serving};
use super::{ffi, keys};

/// The content types that the first record can have.
const HANDSHAKE: u8 = 22;
const ALERT: u8 = 21;

/// A handshake under way.
pub struct Handshake {
    /// `None` once the handshake has succeeded or failed.
    stream: Option<SslStream<Buffers>>,
    has_begun: bool,
}

/// How far a handshake is.
pub enum Progress {
    /// The peer has to say more.
    Waits,
    /// Both sides agree.
    Done(Peer),
}

/// A peer that a handshake has been made with.
#[derive(Debug)]
pub struct Peer {
    /// What is said from now on goes through it.
    pub channel: Box<Channel>,
    /// What the peer has said already, in plain text.
    pub early: Vec<u8>,
    /// The common name of its certificate: none if it has shown no certificate, or one without a usable name.
    pub name: Option<Vec<u8>>,
}

impl Peer {
    /// One that has been served already.
    pub fn known(channel: Box<Channel>) -> Self {
        Peer {
            channel,
            early: Vec::new(),
            name: None,
        }
    }
}

impl Handshake {
    /// Waits for a client.
    ///
    /// # Errors
    /// Where the configuration cannot be used.
    pub fn of_server(serving: Serving) -> Result<Self, Failure> {
        let mut ssl = Ssl::new(&serving)?;
        ssl.set_accept_state();
        Handshake::new(ssl)
    }

    /// Speaks to a server. A name goes along, an address does not.
    ///
    /// # Errors
    /// Where the configuration cannot be used.
    pub fn of_client(config: Arc<ClientConfig>, host: &str) -> Result<Self, Failure> {
        let mut ssl = Ssl::new(&config)?;
        ssl.set_connect_state();
        let name = host.trim_end_matches('.');
        let is_valid = (1..=253).contains(&name.len()) && !name.contains(['\0', ':']);
        if is_valid && name.parse::<IpAddr>().is_err() {
            ssl.set_hostname(name)?;
        }
        Handshake::new(ssl)
    }

    fn new(mut ssl: Ssl) -> Result<Self, Failure> {
        keys::prepare(&mut ssl);
        Ok(Handshake {
            stream: Some(SslStream::new(ssl, Buffers::default())?),
            has_begun: false,
        })
    }

    /// Like `advance`, for bytes from `socket`, but computes nothing for a client that has left.
    ///
    /// # Errors
    /// Where there will be no channel.
    pub fn advance_from(
        &mut self,
        socket: RawFd,
        bytes: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Progress, Failure> {
        // An alert or plain text costs nothing, and tells the operator why the client has left.
        let is_costly = match bytes.first() {
            None | Some(&ALERT) => false,
            Some(&first) => self.has_begun || first == HANDSHAKE,
        };
        match &self.stream {
            Some(stream) if is_costly && is_abandoned(stream.ssl(), socket) => Err(Failure::Ended),
            _ => self.advance(bytes, out),
        }
    }

    /// Takes what has come and adds to `out` what is to be sent, also where it fails: then it says why.
    ///
    /// # Errors
    /// Where there will be no channel.
    pub fn advance(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<Progress, Failure> {
        if !self.has_begun && !bytes.is_empty() {
            self.has_begun = true;
            if !matches!(bytes[0], HANDSHAKE | ALERT) {
                return Err(Failure::Plain(bytes[..bytes.len().min(16)].to_vec()));
            }
        }
        let mut stream = self.stream.take().ok_or(Failure::Ended)?;
        stream.get_mut().set_input(bytes);
        let result = stream.do_handshake();
        let flight = std::mem::take(&mut stream.get_mut().output);
        out.extend_from_slice(&flight);
        match result {
            Ok(()) => Ok(Progress::Done(finish(stream, &flight))),
            Err(error) if error.code() == ErrorCode::WANT_READ => {
                self.stream = Some(stream);
                Ok(Progress::Waits)
            }
            Err(error) => Err(Failure::of(&error, stream.ssl())),
        }
    }
}

/// Whether a client has closed its connection before the server's Finished message. One that closes later may have sent
/// requests, which must still run.
pub fn is_abandoned(ssl: &SslRef, socket: RawFd) -> bool {
    ssl.is_server() && ssl.finished(&mut [0]) == 0 && sys::has_peer_closed(socket)
}

/// Creates the channel, and decrypts what arrived together with the last handshake message.
fn finish(stream: SslStream<Buffers>, last_flight: &[u8]) -> Peer {
    let certificate = stream.ssl().peer_certificate();
    let name = certificate.as_deref().and_then(common_name);
    ffi::clear_errors();
    let mut unread = stream.get_ref().unread().to_vec();
    let mut channel = Box::new(Channel::new(stream, last_flight));
    let early = channel.open(&mut unread).parts().concat();
    Peer {
        channel,
        early,
        name,
    }
}
