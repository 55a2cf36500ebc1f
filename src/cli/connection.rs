//! The CLI's blocking connection, over TCP, TLS or a Unix socket. Error texts follow redis-cli's, which scripts match on.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use socket2::Socket;

use crate::base::sys;
use crate::resp::request::write_command;
use crate::resp::value::Value;
use crate::tls;

use super::options::Options;

/// How long the server may stay silent.
const TIMEOUT: Duration = Duration::from_secs(60);

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

pub(super) struct Connection(Box<dyn Stream>);

impl Connection {
    pub fn open(options: &Options) -> Result<Connection, String> {
        let (address, stream) = match &options.socket {
            Some(path) => (path.display().to_string(), open_unix(path)),
            None => (
                format!("{}:{}", options.host, options.port),
                open_tcp(options),
            ),
        };
        let stream =
            stream.map_err(|why| format!("Could not connect to Redis at {address}: {why}"));
        stream.map(Connection)
    }

    /// Sends a command and waits for its reply.
    pub fn call(&mut self, command: &[&[u8]]) -> Result<Value, String> {
        let reply = self.call_or_close(command)?;
        reply.ok_or_else(|| "Error: Server closed the connection".to_owned())
    }

    /// Like `call`, but returns `None` if the server closes the connection instead of replying.
    pub fn call_or_close(&mut self, command: &[&[u8]]) -> Result<Option<Value>, String> {
        let failed = |error| format!("Error: {}", reason(error));
        let mut request = Vec::new();
        write_command(&mut request, command);
        self.0.write_all(&request).map_err(failed)?;
        let (mut reply, mut chunk) = (Vec::new(), vec![0; 64 << 10]);
        loop {
            let parsed = Value::read(&reply).map_err(|_| {
                "Error: the reply is not RESP2, or is too large for slotwise-cli. Check the port and --tls, or use redis-cli."
            })?;
            if let Some((value, _)) = parsed {
                return Ok(Some(value));
            }
            match self.0.read(&mut chunk).map_err(failed)? {
                0 => return Ok(None),
                count => reply.extend(&chunk[..count]),
            }
        }
    }
}

/// The text of an error, without the errno that Rust appends.
pub(super) fn reason(error: io::Error) -> String {
    if error.kind() == ErrorKind::WouldBlock {
        return format!("No reply within {} seconds", TIMEOUT.as_secs());
    }
    let errno = error.raw_os_error();
    errno.map_or_else(|| error.to_string(), sys::error_text)
}

fn open_unix(path: &Path) -> Result<Box<dyn Stream>, String> {
    let stream = UnixStream::connect(path).map_err(reason)?;
    stream.set_read_timeout(Some(TIMEOUT)).map_err(reason)?;
    Ok(Box::new(stream))
}

fn open_tcp(options: &Options) -> Result<Box<dyn Stream>, String> {
    let stream = TcpStream::connect((options.host.as_str(), options.port)).map_err(reason)?;
    stream.set_read_timeout(Some(TIMEOUT)).map_err(reason)?;
    if !options.tls {
        return Ok(Box::new(stream));
    }
    let files = &options.tls_files;
    if files.tls_ca_cert_file.is_none() && files.tls_ca_cert_dir.is_none() {
        return Err("--tls requires --cacert or --cacertdir".to_owned());
    }
    let config = tls::of_client(files).map_err(|error| error.to_string())?;
    let host = options.sni.as_ref().unwrap_or(&options.host);
    let socket = Socket::from(stream);
    let peer = tls::meet(&socket, config, host, TIMEOUT);
    let peer = peer.map_err(|failure| format!("SSL_connect failed: {failure}"))?;
    Ok(Box::new(TlsStream(tls::Stream::new(socket, Some(peer)))))
}

struct TlsStream(tls::Stream);

impl Read for TlsStream {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.0.read(into)
    }
}

impl Write for TlsStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sealed = self.0.sealed(bytes);
        let mut socket = self.0.socket();
        socket.write_all(&sealed)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
