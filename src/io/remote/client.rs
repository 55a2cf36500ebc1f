//! A blocking RESP2 client. Its errors are plain I/O errors, because each caller words its own advice.

use std::io::{self, ErrorKind};
use std::mem::MaybeUninit;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::tls::{Stream, is_wait};
use slotwise_foundation::resp::encode_command;
use slotwise_foundation::resp::value::{REPLY_MAX, Value, ValueError};

/// Reads grow with the reply, between these sizes.
const READ_MIN: usize = 16 << 10;
const READ_MAX: usize = 256 << 10;
const LINE_MAX: usize = 64 << 10;

/// One connection, with the timeouts of its socket.
pub struct Client {
    /// Another thread may send on it, or shut it down.
    pub stream: Arc<Stream>,
    /// Bytes that were received and not consumed.
    pub input: Vec<u8>,
    /// The size of the longest reply that is accepted.
    pub reply_max: usize,
}

impl Client {
    /// Uses a connected stream.
    pub fn new(stream: Stream) -> Client {
        Client {
            stream: Arc::new(stream),
            input: Vec::new(),
            reply_max: REPLY_MAX,
        }
    }

    /// Sends a request and receives its reply. The socket's read timeout ends the wait with `WouldBlock`.
    pub fn call(&mut self, request: Vec<u8>) -> io::Result<Result<Value, ValueError>> {
        self.stream.send_all(request)?;
        self.receive(Duration::MAX, &|| Err(ErrorKind::WouldBlock.into()))
    }

    /// Waits up to `limit` for the next reply. `on_silence` runs after each read timeout, and ends the wait by failing. An invalid
    /// reply stays in `input`.
    pub fn receive(
        &mut self,
        limit: Duration,
        on_silence: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<Result<Value, ValueError>> {
        let begun = Instant::now();
        loop {
            match Value::read_up_to(&self.input, self.reply_max) {
                Ok(Some((value, length))) => {
                    self.input = self.input.split_off(length);
                    return Ok(Ok(value));
                }
                Ok(None) if begun.elapsed() >= limit => return Err(ErrorKind::TimedOut.into()),
                Ok(None) => {}
                Err(invalid) => return Ok(Err(invalid)),
            }
            match self.fill(self.input.len().clamp(READ_MIN, READ_MAX)) {
                Err(error) if is_wait(&error) => on_silence()?,
                result => _ = result?,
            }
        }
    }

    /// Removes a complete line from `input`, and returns it without its terminator. A full sync begins with lines that are not RESP.
    pub fn take_line(&mut self) -> io::Result<Option<Vec<u8>>> {
        let Some(end) = memchr::memchr(b'\n', &self.input) else {
            return match self.input.len() {
                0..=LINE_MAX => Ok(None),
                _ => Err(io::Error::other("a reply line is too long")),
            };
        };
        let mut line: Vec<u8> = self.input.drain(..=end).take(end).collect();
        line.pop_if(|last| *last == b'\r');
        Ok(Some(line))
    }

    /// Appends between one and `limit` received bytes to `input`, and returns their number. A closed connection is `UnexpectedEof`.
    pub fn fill(&mut self, limit: usize) -> io::Result<usize> {
        let mut chunk = vec![0; limit];
        loop {
            match self.stream.read(&mut chunk) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Ok(0) => return Err(io::Error::new(ErrorKind::UnexpectedEof, "connection lost")),
                read => return read.inspect(|count| self.input.extend(&chunk[..*count])),
            }
        }
    }

    /// Whether the server has neither closed the connection nor sent anything since the last reply.
    pub fn is_reusable(&self) -> bool {
        let (socket, flags) = (self.stream.socket(), libc::MSG_PEEK | libc::MSG_DONTWAIT);
        let peeked = socket.recv_with_flags(&mut [MaybeUninit::uninit()], flags);
        self.input.is_empty() && peeked.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }
}

/// An AUTH request. An empty `user` is the default user.
pub fn auth_request(user: &[u8], password: &[u8]) -> Vec<u8> {
    match user {
        [] => encode_command(&[b"AUTH", password]),
        _ => encode_command(&[b"AUTH", user, password]),
    }
}
