//! A non-blocking connection with its buffers, with or without TLS. The handshake runs in the event loop, which therefore must be
//! able to spare a millisecond.

use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsRawFd;

use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use socket2::Socket;

use crate::tls::{Channel, Failure, Handshake, Progress};

/// The state of a socket after a read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Input {
    /// More may be available without a further event from the poll.
    More,
    /// Nothing is available now.
    Drained,
    /// The peer has closed its sending side. It may still read.
    Ended,
}

/// The first byte of a TLS client, which is the type of a handshake record. No RESP request begins with it.
const HANDSHAKE_RECORD: u8 = 0x16;

enum Tls {
    Off,
    /// The first byte of the client decides.
    Optional(Box<Handshake>),
    Handshake(Box<Handshake>),
    Established(Box<Channel>),
}

/// One connection. Dropping it removes it from the poll.
pub struct Polled {
    /// The non-blocking socket.
    pub socket: Socket,
    /// Plaintext that was received and not consumed.
    pub input: Vec<u8>,
    /// Plaintext for the next `flush`.
    pub output: Vec<u8>,
    /// Bytes that the socket has not taken.
    unsent: Vec<u8>,
    tls: Tls,
}

impl Polled {
    /// Registers a socket with a poll. With a `handshake`, it uses TLS.
    pub fn new(
        socket: Socket,
        handshake: Option<Handshake>,
        registry: &Registry,
        token: Token,
    ) -> io::Result<Polled> {
        socket.set_nonblocking(true)?;
        let both = Interest::READABLE | Interest::WRITABLE;
        registry.register(&mut SourceFd(&socket.as_raw_fd()), token, both)?;
        Ok(Polled {
            socket,
            input: Vec::new(),
            output: Vec::new(),
            unsent: Vec::new(),
            tls: handshake.map_or(Tls::Off, |it| Tls::Handshake(Box::new(it))),
        })
    }

    /// Lets an accepted connection go without its handshake, if the client begins with plaintext.
    pub fn make_tls_optional(&mut self) {
        self.tls = match std::mem::replace(&mut self.tls, Tls::Off) {
            Tls::Handshake(handshake) => Tls::Optional(handshake),
            other => other,
        };
    }

    /// Whether the connection uses TLS; `None` while that depends on the client's first byte.
    pub fn uses_tls(&self) -> Option<bool> {
        match self.tls {
            Tls::Off => Some(false),
            Tls::Optional(_) => None,
            Tls::Handshake(_) | Tls::Established(_) => Some(true),
        }
    }

    /// Queues the first message of a TLS client.
    pub fn start_handshake(&mut self) -> Result<(), Failure> {
        self.decrypt(&mut []).map(drop)
    }

    /// Whether the handshake is over, or there is none.
    pub fn is_established(&self) -> bool {
        !matches!(self.tls, Tls::Optional(_) | Tls::Handshake(_))
    }

    /// The number of bytes that wait to be sent.
    pub fn queued(&self) -> usize {
        self.output.len() + self.unsent.len()
    }

    /// Reads one buffer into `input`, and also returns the number of bytes on the wire. `on_failure` reports a failed handshake.
    pub fn read(
        &mut self,
        on_failure: impl FnOnce(Failure) -> io::Error,
    ) -> io::Result<(Input, usize)> {
        let mut buffer = [0; 16 * 1024];
        let count = match self.socket.read(&mut buffer) {
            Ok(0) => return Ok((Input::Ended, 0)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok((Input::Drained, 0)),
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok((Input::More, 0)),
            read => read?,
        };
        let is_open = self.decrypt(&mut buffer[..count]).map_err(|failure| {
            let _ = self.socket.write(&self.unsent); // the TLS alert
            on_failure(failure)
        })?;
        Ok((if is_open { Input::More } else { Input::Ended }, count))
    }

    /// Returns false if the peer has ended the TLS session.
    fn decrypt(&mut self, bytes: &mut [u8]) -> Result<bool, Failure> {
        match &mut self.tls {
            Tls::Off => self.input.extend_from_slice(bytes),
            Tls::Optional(_) => {
                if bytes.first() == Some(&HANDSHAKE_RECORD)
                    && let Tls::Optional(handshake) = std::mem::replace(&mut self.tls, Tls::Off)
                {
                    self.tls = Tls::Handshake(handshake);
                } else {
                    self.tls = Tls::Off;
                }
                return self.decrypt(bytes);
            }
            Tls::Established(channel) => {
                let opened = channel.open(bytes);
                self.input.extend(opened.parts().concat());
                return Ok(opened.ending.is_none());
            }
            Tls::Handshake(handshake) => {
                let fd = self.socket.as_raw_fd();
                if let Progress::Done(peer) = handshake.advance_from(fd, bytes, &mut self.unsent)? {
                    self.input.extend_from_slice(&peer.early);
                    let is_open = peer.channel.ending().is_none();
                    self.tls = Tls::Established(peer.channel);
                    return Ok(is_open);
                }
            }
        }
        Ok(true)
    }

    /// Sends what the socket takes. Fails if `queued_max` bytes or more remain.
    pub fn flush(&mut self, queued_max: usize) -> io::Result<()> {
        if self.is_established() && !self.output.is_empty() {
            if let Tls::Established(channel) = &mut self.tls {
                channel.seal(&mut self.output);
            }
            self.unsent.extend(std::mem::take(&mut self.output));
        }
        while !self.unsent.is_empty() {
            match self.socket.write(&self.unsent) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                sent => drop(self.unsent.drain(..sent?)),
            }
        }
        match self.queued() < queued_max {
            true => Ok(()),
            false => Err(ErrorKind::StorageFull.into()),
        }
    }

    /// Closes the connection, with TLS's close_notify if the socket takes it.
    pub fn close(mut self) {
        if let Tls::Established(channel) = &mut self.tls {
            let _ = self.socket.write(&channel.farewell());
        }
    }
}
