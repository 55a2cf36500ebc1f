//! A blocking RESP2 client. Its errors are plain I/O errors, because each tool words its own advice.

use std::io::{self, BufRead, BufReader, ErrorKind, Read};

use crate::resp::value::Value;
use crate::resp::write_command;
use crate::tls::Stream;

/// Bytes read at a time.
const CHUNK: usize = 256 * 1024;

struct Input(Stream);

impl Read for Input {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.0.read(into) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                read => return read,
            }
        }
    }
}

/// One connection.
pub struct Client(BufReader<Input>);

impl Client {
    /// Uses a connected stream, with the timeouts of its socket.
    pub fn new(stream: Stream) -> Client {
        Client(BufReader::with_capacity(CHUNK, Input(stream)))
    }

    /// Whether the connection is encrypted.
    pub fn is_tls(&self) -> bool {
        self.0.get_ref().0.is_tls()
    }

    /// Sends a command.
    pub fn send(&self, command: &[&[u8]]) -> io::Result<()> {
        let mut request = Vec::new();
        write_command(&mut request, command);
        self.0.get_ref().0.send_all(request)
    }

    /// Sends a command and waits for its reply. The inner error has the bytes of an invalid or oversized reply. If the server
    /// closes the connection, the outer one is `UnexpectedEof`.
    pub fn call(&mut self, command: &[&[u8]]) -> io::Result<Result<Value, Vec<u8>>> {
        self.send(command)?;
        let mut reply = Vec::new();
        loop {
            let before = reply.len();
            match self.0.fill_buf()? {
                [] => return Err(ErrorKind::UnexpectedEof.into()),
                bytes => reply.extend_from_slice(bytes),
            }
            match Value::read(&reply) {
                Ok(None) => self.0.consume(reply.len() - before),
                Ok(Some((value, length))) => {
                    self.0.consume(length - before);
                    return Ok(Ok(value));
                }
                Err(_) => return Ok(Err(reply)),
            }
        }
    }

    /// The received bytes, for a reply that is not RESP, such as a snapshot.
    pub fn input(&mut self) -> &mut dyn BufRead {
        &mut self.0
    }
}
