//! A blocking connection to a server, with TLS and authentication.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use slotwise_foundation::resp::encode_command;
use slotwise_foundation::resp::value::Value;
pub use slotwise_io::remote::Address;
use slotwise_io::remote::Client;
use slotwise_io::tls::{self, ClientConfig};

/// Bytes read at a time.
const CHUNK: usize = 256 << 10;

/// How to connect and log in.
pub struct Access {
    /// The ACL user; `None` for the default user.
    pub user: Option<String>,
    /// The password.
    pub password: Option<Vec<u8>>,
    /// The TLS configuration; `None` for plain text.
    pub tls: Option<Arc<ClientConfig>>,
    /// The TLS server name, if it is not the host.
    pub sni: Option<String>,
    /// How long the server may be silent.
    pub timeout: Duration,
}

/// An authenticated connection. Its errors name the server.
pub(super) struct Connection {
    pub address: Address,
    client: Client,
    /// The server has replied before, so the TLS settings are right.
    has_answered: bool,
}

impl Connection {
    pub fn open(address: &Address, access: &Access) -> Result<Connection, String> {
        let socket = address
            .connect(access.timeout)
            .map_err(|error| format!("Can't connect to {address}: {error}"))?;
        let stream = match (&access.tls, address) {
            (Some(config), Address::Tcp(host, _)) => {
                let name = access.sni.as_ref().unwrap_or(host);
                tls::meet(socket, config.clone(), name, access.timeout)
                    .map_err(|why| format!("TLS handshake with {address} failed: {why}"))?
            }
            _ => tls::Stream::new(socket, None),
        };
        let mut connection = Connection {
            address: address.clone(),
            client: Client::new(stream),
            has_answered: false,
        };
        if let Some(password) = &access.password {
            let mut command: Vec<&[u8]> = vec![b"AUTH"];
            command.extend(access.user.as_ref().map(String::as_bytes));
            command.push(password);
            connection.call(&command)?;
        }
        Ok(connection)
    }

    /// Sends a command and returns its status or bulk reply. An error reply is an error.
    pub fn call(&mut self, command: &[&[u8]]) -> Result<String, String> {
        match self.ask(command)? {
            Value::Status(text) | Value::Bulk(Some(text)) => {
                Ok(String::from_utf8_lossy(&text).into_owned())
            }
            Value::Error(text) => Err(self.refused(command[0], &text)),
            other => Err(self.unexpected(format!("{other:?}").as_bytes())),
        }
    }

    /// Sends a command and returns its reply, which may be an error reply.
    pub fn ask(&mut self, command: &[&[u8]]) -> Result<Value, String> {
        let reply = self.client.call(encode_command(command));
        self.answered(reply)?
            .map_err(|_| self.unexpected(&self.client.input))
    }

    /// Explains why a reply is missing.
    fn answered<T>(&mut self, reply: io::Result<T>) -> Result<T, String> {
        self.has_answered |= reply.is_ok();
        let hint = match self.client.stream.is_tls() {
            _ if self.has_answered => "Check the server's log.",
            true => "If it requires a client certificate, give --cert and --key.",
            false => "If this is a TLS port, give --tls.",
        };
        reply.map_err(|error| format!("{}. {hint}", self.lost(&error)))
    }

    /// Sends a command and returns the first line of its reply, which begins with `+` or `$`.
    pub fn request(&mut self, command: &[&[u8]]) -> Result<Vec<u8>, String> {
        let sent = self.client.stream.send_all(encode_command(command));
        let line = sent.and_then(|()| self.line());
        let line = self.answered(line)?;
        match line.split_first() {
            Some((b'+' | b'$', _)) => Ok(line),
            Some((b'-', text)) => Err(self.refused(command[0], text)),
            _ => Err(self.unexpected(&line)),
        }
    }

    /// The next line that is not empty. A server sends empty ones while it prepares a snapshot.
    fn line(&mut self) -> io::Result<Vec<u8>> {
        loop {
            match self.client.take_line()? {
                Some(line) if line.is_empty() => {}
                Some(line) => return Ok(line),
                None => _ = self.client.fill(CHUNK)?,
            }
        }
    }

    /// Appends at most `limit` received bytes to `into`, and at least one.
    pub fn receive(&mut self, into: &mut Vec<u8>, limit: u64) -> Result<(), String> {
        if self.client.input.is_empty() {
            self.client.fill(CHUNK).map_err(|error| self.lost(&error))?;
        }
        let count = limit.min(self.client.input.len() as u64) as usize;
        into.extend_from_slice(self.client.input.drain(..count).as_slice());
        Ok(())
    }

    fn lost(&self, error: &io::Error) -> String {
        let address = &self.address;
        match error.kind() {
            io::ErrorKind::UnexpectedEof => format!("{address} closed the connection"),
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => {
                format!("{address} did not respond within --timeout")
            }
            _ => format!("The connection to {address} failed: {error}"),
        }
    }

    pub fn refused(&self, name: &[u8], error: &[u8]) -> String {
        let advice = match error.split(|byte| *byte == b' ').next() {
            Some(b"NOAUTH") => "\nGive the password in REDISCLI_AUTH or with --pass.",
            Some(b"NOPERM") => {
                "\nThe user needs +sync +replconf +info, and +cluster|nodes for --cluster."
            }
            _ if error.ends_with(b"TLS only") => "\nGive --tls and --cacert.",
            _ => "",
        };
        let error = String::from_utf8_lossy(error).replace(char::is_control, " ");
        format!(
            "{} refused {}: {error}{advice}",
            self.address,
            name.escape_ascii()
        )
    }

    pub fn unexpected(&self, line: &[u8]) -> String {
        let shown = line[..line.len().min(60)].escape_ascii();
        format!(
            "Unexpected reply from {}: '{shown}'. Check the port, and whether it needs --tls.",
            self.address
        )
    }
}
