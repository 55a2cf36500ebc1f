//! TLS connections: decrypts received records, and encrypts blocks before they are sent.

use std::sync::Arc;

use crate::base::sys;
use crate::config::TlsAuthClientsUser;
use crate::net::Connection;
use crate::tls::{Ending, Peer};

use crate::engine::core::Core;

impl Core {
    /// Begins to serve a client after its TLS handshake. Requests that came with the end of the handshake are executed.
    pub(in crate::engine) fn begin_tls(&mut self, mut connection: Box<Connection>, peer: Peer) {
        let Peer {
            channel,
            early,
            name,
        } = peer;
        let ending = channel.ending();
        connection.tls = Some(channel);
        connection.client.tls = true;
        if let Some(name) = name
            && self.config.tls_auth_clients_user == TlsAuthClientsUser::CommonName
        {
            self.log_in_by_certificate(&mut connection, &name);
        }
        if !early.is_empty() {
            self.on_bytes(&mut connection, &early);
        }
        self.on_tls_ending(&mut connection, ending);
        self.put_back(connection);
    }

    /// Logs the client in as the user named by its certificate's common name. If there is no such user, the client stays the
    /// default user, and ACL LOG tells of it.
    fn log_in_by_certificate(&mut self, connection: &mut Connection, name: &[u8]) {
        match self.users.get(name).filter(|user| user.is_enabled()) {
            Some(user) => connection.client.become_user(Arc::clone(user)),
            None => self.note_refused_certificate(connection, name),
        }
    }

    /// Decrypts records received on a connection, and executes the requests in them.
    pub(in crate::engine) fn on_records(&mut self, connection: &mut Connection, bytes: &mut [u8]) {
        let Some(channel) = &mut connection.tls else {
            return;
        };
        let opened = channel.open(bytes);
        for part in opened.parts() {
            if !part.is_empty() && connection.state.is_open() {
                self.on_bytes(connection, part);
            }
        }
        self.on_tls_ending(connection, opened.ending);
    }

    fn on_tls_ending(&mut self, connection: &mut Connection, ending: Option<Ending>) {
        match ending {
            None => {}
            // The client reads on: replies that are due, and why the connection ends.
            Some(Ending::Closed | Ending::Broken) => connection.state.half_close(),
            Some(Ending::Refused(alert)) => {
                log::debug!(
                    "Closing client {}: it ended its TLS connection with alert {alert}",
                    connection.client.peer
                );
                self.shut_down(connection);
            }
        }
    }

    /// Tells a client that the connection is being closed, not cut (close_notify). Skipped while a record is partly sent.
    pub(in crate::engine) fn say_farewell(connection: &mut Connection) {
        if let Some(channel) = &mut connection.tls
            && !connection.output.is_sending()
        {
            let _ = sys::send_at_once(connection.fd, &channel.farewell());
        }
    }
}
