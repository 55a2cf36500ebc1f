//! The CLI's blocking connection, over TCP, TLS or a Unix socket. Error texts follow redis-cli's, which scripts match on.

use std::io::{self, ErrorKind};
use std::time::Duration;

use slotwise_foundation::base::sys;
use slotwise_foundation::resp::encode_command;
use slotwise_foundation::resp::value::Value;
use slotwise_io::remote::{Address, Client};
use slotwise_io::tls::{self, Stream};

use super::options::Options;

/// How long the server may stay silent.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Connection(Client);

impl Connection {
    pub fn open(options: &Options) -> Result<Connection, String> {
        let (name, address) = match &options.socket {
            Some(path) => (path.display().to_string(), Address::Unix(path.clone())),
            None => (
                format!("{}:{}", options.host, options.port),
                Address::Tcp(options.host.clone(), options.port),
            ),
        };
        let stream = connect(&address, options)
            .map_err(|why| format!("Could not connect to Redis at {name}: {why}"))?;
        Ok(Connection(Client::new(stream)))
    }

    /// Sends a command and waits for its reply.
    pub fn call(&mut self, command: &[&[u8]]) -> Result<Value, String> {
        let reply = self.call_or_close(command)?;
        reply.ok_or_else(|| "Error: Server closed the connection".to_owned())
    }

    /// Like `call`, but returns `None` if the server closes the connection instead of replying.
    pub fn call_or_close(&mut self, command: &[&[u8]]) -> Result<Option<Value>, String> {
        const INVALID: &str = "Error: the reply is not RESP2, or is too large for slotwise-cli. Check the port and --tls, or use redis-cli.";
        match self.0.call(encode_command(command)) {
            Ok(reply) => reply.map(Some).map_err(|_| INVALID.to_owned()),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(None),
            Err(error) => Err(format!("Error: {}", reason(error))),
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

fn connect(address: &Address, options: &Options) -> Result<Stream, String> {
    let socket = address.connect(TIMEOUT).map_err(reason)?;
    if !options.tls || options.socket.is_some() {
        return Ok(Stream::new(socket, None));
    }
    let files = &options.tls_files;
    if files.tls_ca_cert_file.is_none() && files.tls_ca_cert_dir.is_none() {
        return Err("--tls requires --cacert or --cacertdir".to_owned());
    }
    let config = tls::of_client(files).map_err(|error| error.to_string())?;
    let host = options.sni.as_ref().unwrap_or(&options.host);
    tls::meet(socket, config, host, TIMEOUT).map_err(|why| format!("SSL_connect failed: {why}"))
}
