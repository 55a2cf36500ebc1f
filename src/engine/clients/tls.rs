//! TLS connections: decrypts received records, and encrypts blocks before they are sent.

use std::sync::Arc;

use crate::net::Connection;
use slotwise_foundation::base::sys;
use slotwise_foundation::config::TlsAuthClientsUser;
use slotwise_io::tls::{Ending, Peer};
use slotwise_shard::acl::{self, Reason};

use crate::clients::Clients;
use crate::clients::permissions::write_denial;
use crate::context::Context;
use crate::core::Core;

impl Clients {
    fn on_tls_ending(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        ending: Option<Ending>,
    ) {
        match ending {
            None => {}
            // The client reads on: replies that are due, and why the connection ends.
            Some(Ending::Closed | Ending::Broken) => connection.state.half_close(),
            Some(Ending::Refused(alert)) => {
                log::debug!(
                    "Closing client {}: it ended its TLS connection with alert {alert}",
                    connection.client.peer
                );
                self.shut_down(cx, connection);
            }
        }
    }
}

impl Core {
    /// Begins to serve a client after its TLS handshake. Requests that came with the end of the handshake are executed.
    pub(crate) fn begin_tls(&mut self, mut connection: Box<Connection>, peer: Peer) {
        let Peer {
            channel,
            early,
            name,
        } = peer;
        let ending = channel.ending();
        connection.tls = Some(channel);
        connection.client.tls = true;
        if let Some(name) = name
            && self.cx.config.tls_auth_clients_user == TlsAuthClientsUser::CommonName
        {
            // Without such a user the client stays the default user, and ACL LOG reports it.
            match self.cx.users.get(&name).filter(|user| user.is_enabled()) {
                Some(user) => connection.client.become_user(Arc::clone(user)),
                None => {
                    let who = (&connection.client, &connection.facts(self.cx.index));
                    write_denial(
                        &self.cx,
                        who,
                        Reason::Certificate,
                        acl::Context::TopLevel,
                        Vec::new(),
                        name.to_vec(),
                    );
                }
            }
        }
        if !early.is_empty() {
            self.on_bytes(&mut connection, &early);
        }
        self.clients
            .on_tls_ending(&mut self.cx, &mut connection, ending);
        self.clients.put_back(&mut self.cx, connection);
    }

    /// Decrypts records received on a connection, and executes the requests in them.
    pub(crate) fn on_records(&mut self, connection: &mut Connection, bytes: &mut [u8]) {
        let Some(channel) = &mut connection.tls else {
            return;
        };
        let opened = channel.open(bytes);
        for part in opened.parts() {
            if !part.is_empty() && connection.state.is_open() {
                self.on_bytes(connection, part);
            }
        }
        self.clients
            .on_tls_ending(&mut self.cx, connection, opened.ending);
    }
}

/// Tells a client that the connection is being closed, not cut (close_notify). Skipped while a record is partly sent.
pub fn send_close_notify(connection: &mut Connection) {
    if let Some(channel) = &mut connection.tls
        && !connection.output.is_sending()
    {
        let _ = sys::send_at_once(connection.fd, &channel.farewell());
    }
}
