//! A connected socket with or without TLS, for the links between servers: the control core's ring and threads that may
//! wait use it side by side.
//!
//! The channel is locked to encrypt or decrypt, never while waiting for the socket. There is one sender of whole blocks at a
//! time, as without TLS; short messages are sealed and sent under the lock.

use std::borrow::Cow;
use std::io::{self, Read};
use std::net::Shutdown;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use socket2::Socket;

use super::channel::{Channel, Ending};
use super::error::Failure;
use super::handshake::{Handshake, Peer, Progress};
use super::settings::ClientConfig;

/// Bytes read, or encrypted under the lock, at a time.
const CHUNK: usize = 64 * 1024;

/// A connection to another server.
#[derive(Debug)]
pub struct Stream {
    socket: Socket,
    tunnel: Option<Arc<Tunnel>>,
}

struct Tunnel {
    channel: Mutex<Channel>,
    /// What a thread has received and not read.
    rest: Mutex<Rest>,
}

#[derive(Default)]
struct Rest {
    plain: Vec<u8>,
    at: usize,
    sealed: Vec<u8>,
}

impl std::fmt::Debug for Tunnel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tunnel")
    }
}

fn lock<T>(what: &Mutex<T>) -> MutexGuard<'_, T> {
    // A panic ends the process, so a poisoned lock is never met.
    what.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Stream {
    /// A socket and, if it speaks TLS, its peer after the handshake.
    pub fn new(socket: Socket, peer: Option<Peer>) -> Self {
        let tunnel = peer.map(|Peer { channel, early, .. }| {
            Arc::new(Tunnel {
                channel: Mutex::new(*channel),
                rest: Mutex::new(Rest {
                    plain: early,
                    ..Rest::default()
                }),
            })
        });
        Stream { socket, tunnel }
    }

    /// The socket, for its options and addresses. Bytes go through the other functions.
    pub fn socket(&self) -> &Socket {
        &self.socket
    }

    /// Whether it speaks TLS.
    pub fn is_tls(&self) -> bool {
        self.tunnel.is_some()
    }

    /// Another handle on the same connection.
    ///
    /// # Errors
    /// Where the system has no descriptor left.
    pub fn try_clone(&self) -> io::Result<Self> {
        Ok(Stream {
            socket: self.socket.try_clone()?,
            tunnel: self.tunnel.clone(),
        })
    }

    /// Shuts the connection down, so that a blocked reader gets end-of-file.
    pub fn shut_down(&self) {
        let _ = self.socket.shutdown(Shutdown::Both); // it may have ended by itself
    }

    /// Makes a block ready to be sent over the socket. All of it has to be, in this order.
    pub fn seal(&self, block: &mut Vec<u8>) {
        if let Some(tunnel) = &self.tunnel {
            lock(&tunnel.channel).seal(block);
        }
    }

    /// The same for bytes that stay the caller's.
    pub fn sealed<'a>(&self, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        match &self.tunnel {
            None => Cow::Borrowed(bytes),
            Some(tunnel) => {
                let mut block = Vec::with_capacity(bytes.len() + bytes.len() / 128);
                for chunk in bytes.chunks(CHUNK) {
                    lock(&tunnel.channel).seal_into(chunk, &mut block);
                }
                Cow::Owned(block)
            }
        }
    }

    /// Sends a few bytes at once or not at all; whether they were sent. An encrypted connection ends where the socket does
    /// not take them: what follows could not be read.
    pub fn send_now(&self, bytes: &[u8]) -> bool {
        let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
        let is_sent = |bytes: &[u8]| {
            let sent = self.socket.send_with_flags(bytes, flags);
            sent.is_ok_and(|sent| sent == bytes.len())
        };
        let Some(tunnel) = &self.tunnel else {
            return is_sent(bytes);
        };
        let mut channel = lock(&tunnel.channel);
        let mut block = bytes.to_vec();
        channel.seal(&mut block);
        let done = is_sent(&block);
        if !done {
            self.shut_down();
        }
        done
    }

    /// Like `receive`, but returns the bytes, which are not copied without TLS.
    pub fn plaintext<'a>(&self, bytes: &'a mut [u8]) -> (Cow<'a, [u8]>, bool) {
        if self.tunnel.is_none() {
            return (Cow::Borrowed(bytes), true);
        }
        let mut plain = Vec::new();
        let is_open = self.receive(bytes, &mut plain);
        (plain.into(), is_open)
    }

    /// Adds what the ring has received to `into`. False if nothing follows it.
    pub fn receive(&self, bytes: &mut [u8], into: &mut Vec<u8>) -> bool {
        let Some(tunnel) = &self.tunnel else {
            into.extend_from_slice(bytes);
            return true;
        };
        let mut rest = lock(&tunnel.rest);
        let from = std::mem::take(&mut rest.at);
        into.extend_from_slice(&std::mem::take(&mut rest.plain)[from..]);
        tunnel.open(bytes, into).is_none()
    }

    /// Reads some bytes, as a socket does: it waits as long as the socket's time-out, and nothing comes at the end.
    ///
    /// # Errors
    /// Those of the socket, and records that cannot be read.
    pub fn read(&self, into: &mut [u8]) -> io::Result<usize> {
        let Some(tunnel) = &self.tunnel else {
            return (&self.socket).read(into);
        };
        let rest = &mut *lock(&tunnel.rest);
        while rest.at == rest.plain.len() {
            rest.plain.clear();
            rest.at = 0;
            match lock(&tunnel.channel).ending() {
                Some(Ending::Closed) => return Ok(0),
                Some(ending) => {
                    let text = format!("the TLS connection has ended: {ending:?}");
                    return Err(io::Error::new(io::ErrorKind::InvalidData, text));
                }
                None => {}
            }
            rest.sealed.resize(CHUNK, 0);
            let count = (&self.socket).read(&mut rest.sealed)?;
            if count == 0 {
                return Ok(0);
            }
            tunnel.open(&mut rest.sealed[..count], &mut rest.plain);
        }
        let count = into.len().min(rest.plain.len() - rest.at);
        into[..count].copy_from_slice(&rest.plain[rest.at..rest.at + count]);
        rest.at += count;
        Ok(count)
    }

    /// Sends all bytes on a blocking socket.
    pub fn send_all(&self, mut bytes: Vec<u8>) -> io::Result<()> {
        self.seal(&mut bytes);
        send_all(&self.socket, &bytes)
    }
}

fn send_all(socket: &Socket, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match socket.send_with_flags(bytes, libc::MSG_NOSIGNAL) {
            Ok(sent) => bytes = &bytes[sent..],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Performs the client's part of a handshake on a socket that waits. The peer may take this long.
///
/// # Errors
/// Why there is no connection.
pub fn meet(
    socket: Socket,
    config: Arc<ClientConfig>,
    host: &str,
    patience: Duration,
) -> Result<Stream, Failure> {
    let begun = Instant::now();
    let mut handshake = Handshake::of_client(config, host)?;
    let (mut out, mut chunk, mut received) = (Vec::new(), vec![0; 16 * 1024], 0);
    loop {
        let progress = handshake.advance(&chunk[..received], &mut out);
        send_all(&socket, &out).ok(); // the next read reports a failure
        out.clear();
        if let Progress::Done(peer) = progress? {
            return Ok(Stream::new(socket, Some(peer)));
        }
        received = loop {
            match (&socket).read(&mut chunk) {
                Ok(0) => return Err(Failure::Ended),
                Ok(count) => break count,
                Err(error) if is_wait(&error) && begun.elapsed() < patience => {}
                Err(error) if is_wait(&error) => return Err(Failure::Late),
                Err(_) => return Err(Failure::Ended),
            }
        };
    }
}

impl AsRawFd for Stream {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}

impl Tunnel {
    /// Opens records and adds their bytes to `into`. The reason, if nothing follows them.
    fn open(&self, bytes: &mut [u8], into: &mut Vec<u8>) -> Option<Ending> {
        let opened = lock(&self.channel).open(bytes);
        opened
            .parts()
            .iter()
            .for_each(|part| into.extend_from_slice(part));
        opened.ending
    }
}

/// Whether a read or write has only timed out or was interrupted.
pub fn is_wait(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut | io::ErrorKind::Interrupted
    )
}
