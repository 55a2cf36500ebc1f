//! Answers requests that do not run: unknown commands, failed admission checks, an EXEC that ends without running its commands.

use crate::net::Connection;
use slotwise_dispatch::permit::Refusal;
use slotwise_dispatch::table::{Registered, is_exec};
use slotwise_foundation::base::seldom::Seldom;
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::Args;
use slotwise_shard::acl;

use crate::clients::Clients;
use crate::clients::permissions::note_refusal;
use crate::context::Context;
use crate::replication::member::dismiss_writer;
use crate::request::pipeline::Disposition;
use crate::transaction::multi::forget_watches;

/// Limits the log lines that clients can cause without a password.
static CROSS_PROTOCOL: Seldom = Seldom::new();

impl Clients {
    /// Answers a request that an admission check has refused.
    #[cold]
    pub fn reject(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        command: &'static Registered,
        args: &Args<'_>,
        refusal: Refusal,
    ) -> Disposition {
        if let Refusal::Denied(_) = refusal {
            let context = match connection.client.multi {
                Some(_) => acl::Context::Multi,
                None => acl::Context::TopLevel,
            };
            let who = (&connection.client, &connection.facts(cx.index));
            note_refusal(cx, who, context, command, args, &refusal);
        }
        let error = refusal.into_reply(&connection.client.user, command);
        if error == ErrorReply::READONLY {
            dismiss_writer(cx, connection);
        }
        self.refuse_command(cx, connection, command, &error)
    }

    /// Ends the transaction of a connection with an error. As in Redis, EXEC gets it even without a transaction.
    #[cold]
    pub fn abort_exec(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        error: &ErrorReply,
    ) -> Disposition {
        connection.client.multi = None;
        forget_watches(cx, connection);
        self.write_error(cx, connection, error);
        Disposition::Refused
    }

    /// Refuses a known command and counts it as rejected.
    #[cold]
    pub fn refuse_command(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        command: &Registered,
        error: &ErrorReply,
    ) -> Disposition {
        cx.counters_of(command).rejected.add(1);
        match is_exec(command) {
            true => self.abort_exec(cx, connection, &ErrorReply::exec_abort(error)),
            false => self.refuse(cx, connection, error),
        }
    }

    /// Answers a request that does not run.
    #[cold]
    pub fn refuse(
        &mut self,
        cx: &Context,
        connection: &mut Connection,
        error: &ErrorReply,
    ) -> Disposition {
        if let Some(multi) = &mut connection.client.multi {
            multi.refused = true;
        }
        self.write_error(cx, connection, error);
        Disposition::Refused
    }

    /// Refuses a request whose command does not exist or does not take that many arguments.
    #[cold]
    pub fn refuse_unknown(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        named: Option<&'static Registered>,
        args: &Args<'_>,
        error: &ErrorReply,
    ) -> Disposition {
        if named.is_some_and(is_exec) {
            connection.client.take_turn();
            connection.client.last_command = named;
            return self.abort_exec(cx, connection, &ErrorReply::EXEC_WITH_ARGUMENTS);
        }
        if named.is_none() && is_http(args.get(0)) {
            if let Some(more) = CROSS_PROTOCOL.due() {
                log::warn!(
                    "Possible SECURITY ATTACK detected. It looks like somebody is sending POST or Host: commands to this \
                     server. This is likely due to an attacker attempting to use Cross Protocol Scripting to compromise \
                     it. Connection from {} aborted.{more}",
                    connection.client.peer
                );
            }
            self.shut_down(cx, connection);
            return Disposition::Stop;
        }
        // It still counts as the next command for CLIENT REPLY SKIP, CLIENT CACHING and ASKING.
        let client = &mut connection.client;
        client.take_turn();
        // An unknown subcommand counts as an unknown command.
        let known = named.and_then(|_| cx.table.resolve(args));
        client.last_command = known.filter(|known| known.subcommands.is_empty() || args.len() == 1);
        if let Some(command) = client.last_command {
            cx.counters_of(command).rejected.add(1);
        }
        self.refuse(cx, connection, error)
    }
}

/// Whether the "command" was sent by a browser that was tricked into connecting to this server.
fn is_http(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
}
