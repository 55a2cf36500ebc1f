//! Users on a data core: applies changes, logs denials, checks permissions again at EXEC.

use std::sync::Arc;

use crate::acl::{self, Denial, LogEntry, Reason, Users};
use crate::command::client::{Client, Queued};
use crate::command::connection::{ConnectionFacts, client_line};
use crate::command::permit::{self, Refusal};
use crate::command::table::Registered;
use crate::mesh::Place;
use crate::net::Connection;
use crate::resp::ErrorReply;
use crate::resp::request::Args;

use crate::engine::core::Core;

impl Core {
    /// Applies a change of the users. Closes clients whose user was deleted (`asker` only after its reply), and clients that
    /// are subscribed to a channel which their user may no longer use.
    pub(in crate::engine) fn set_users(&mut self, users: Arc<Users>, asker: u64) {
        self.users = users;
        let places: Vec<Place> = self
            .connections
            .iter()
            .filter(|connection| !connection.state.is_closed())
            .map(|connection| connection.place)
            .collect();
        for place in places {
            let Some(mut connection) = self.take_connection(place) else {
                continue;
            };
            let before = connection.client.user.clone();
            if !connection.client.take_over(&self.users) {
                if connection.client.id == asker {
                    connection.client.closing = true;
                    connection.state.close_after_replies();
                } else {
                    self.shut_down(&mut connection);
                }
            } else if !Arc::ptr_eq(&before, &connection.client.user) {
                if connection.client.has_lost_subscriptions(&before) {
                    self.shut_down(&mut connection);
                } else if !connection.client.is_trusted() {
                    self.ask_blocked_again(&mut connection);
                }
            }
            self.put_back(connection);
        }
    }

    /// Counts and logs a denial.
    #[cold]
    pub(in crate::engine) fn note_denial(
        &self,
        connection: &Connection,
        command: &'static Registered,
        args: &Args<'_>,
        denial: Denial,
    ) {
        let context = match connection.client.multi {
            Some(_) => acl::Context::Multi,
            None => acl::Context::TopLevel,
        };
        let who = (&connection.client, &connection.facts(self.index));
        self.note_denial_in(context, who, command, args, denial);
    }

    /// The same for a command called by a script.
    #[cold]
    pub(in crate::engine) fn note_denial_in_script(
        &self,
        client: &Client,
        command: &'static Registered,
        args: &Args<'_>,
        denial: Denial,
    ) {
        let who = (client, &ConnectionFacts::default());
        self.note_denial_in(acl::Context::Script, who, command, args, denial);
    }

    fn note_denial_in(
        &self,
        context: acl::Context,
        who: (&Client, &ConnectionFacts),
        command: &'static Registered,
        args: &Args<'_>,
        denial: Denial,
    ) {
        let object = match denial.reason {
            Reason::Command => command.name.as_bytes(),
            Reason::Database if denial.at == 0 => command.name.as_bytes(),
            _ => args.get(denial.at),
        };
        let user = who.0.user.name().to_vec();
        self.write_denial(who, denial.reason, context, object.to_vec(), user);
    }

    /// Logs a refused AUTH or HELLO; `user` is the name that the client gave.
    #[cold]
    pub(in crate::engine) fn note_refused_password(
        &self,
        connection: &Connection,
        args: &Args<'_>,
        user: Vec<u8>,
    ) {
        // Commands inside EXEC may not block, which tells them from commands on their own.
        let context = match args.caller.deny_blocking {
            true => acl::Context::Multi,
            false => acl::Context::TopLevel,
        };
        let who = (&connection.client, &connection.facts(self.index));
        self.write_denial(who, Reason::Auth, context, args.get(0).to_vec(), user);
    }

    /// Logs that the certificate of a client names a user that may not log in.
    #[cold]
    pub(in crate::engine) fn note_refused_certificate(&self, connection: &Connection, user: &[u8]) {
        let who = (&connection.client, &connection.facts(self.index));
        let (reason, context) = (Reason::Certificate, acl::Context::TopLevel);
        self.write_denial(who, reason, context, Vec::new(), user.to_vec());
    }

    fn write_denial(
        &self,
        (client, facts): (&Client, &ConnectionFacts),
        reason: Reason,
        context: acl::Context,
        object: Vec<u8>,
        user: Vec<u8>,
    ) {
        let counters = self.counters();
        match reason {
            Reason::Command => counters.command_denied.add(1),
            Reason::Database => counters.database_denied.add(1),
            Reason::Key => counters.key_denied.add(1),
            Reason::Channel => counters.channel_denied.add(1),
            Reason::Auth => counters.auth_denied.add(1),
            Reason::Certificate => counters.certificate_denied.add(1),
        }
        let mut client = client_line(client, facts, self.clock.steady_ms());
        client.pop(); // its line end
        self.observatory.denials().record(
            LogEntry {
                count: 1,
                reason,
                context,
                object,
                user,
                client,
                id: 0,
                created_ms: self.clock.unix_ms(),
                updated_ms: self.clock.unix_ms(),
            },
            self.config.acllog_max_len,
        );
    }

    /// Whether the client may run all queued commands. Users may have changed since they were queued.
    pub(in crate::engine) fn may_still_run(&self, client: &Client, queue: &[Queued]) -> bool {
        client.is_trusted()
            || queue.iter().all(|queued| {
                let args = queued.args.args(client.caller());
                permit::check(&client.user, queued.command, &args).is_ok()
            })
    }

    /// The error for a command that the user may not run, which is logged; `None` if it may run.
    pub(in crate::engine) fn refused(
        &mut self,
        connection: &Connection,
        command: &'static Registered,
        args: &Args<'_>,
    ) -> Option<ErrorReply> {
        let user = connection.client.user.clone();
        let refusal = permit::check(&user, command, args).err()?;
        if let Refusal::Denied(denial) = refusal {
            self.note_denial(connection, command, args, denial);
        }
        Some(refusal.into_reply(&user, command))
    }

    /// The error for a queued command that the user has lost the permission to run; `None` if it may run.
    pub(in crate::engine) fn refused_at_exec(
        &mut self,
        connection: &Connection,
        command: &'static Registered,
        args: &Args<'_>,
    ) -> Option<ErrorReply> {
        let client = &connection.client;
        if client.is_trusted() {
            return None;
        }
        let refusal = permit::check(&client.user, command, args).err()?;
        if let Refusal::Denied(denial) = refusal {
            let who = (client, &connection.facts(self.index));
            self.note_denial_in(acl::Context::Multi, who, command, args, denial);
        }
        Some(refusal.into_exec_reply())
    }
}
