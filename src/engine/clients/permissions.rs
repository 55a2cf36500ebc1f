//! Users on a data core: applies changes, logs denials, checks permissions again at EXEC.

use std::sync::Arc;

use crate::net::Connection;
use slotwise_commands::server::connection::{ConnectionFacts, client_line};
use slotwise_dispatch::client::{Client, Queued};
use slotwise_dispatch::permit::{self, Refusal};
use slotwise_dispatch::revocation::is_revoked;
use slotwise_dispatch::table::Registered;
use slotwise_foundation::resp::request::Args;
use slotwise_shard::acl::{self, LogEntry, Reason, User, Users};

use crate::clients::Clients;
use crate::context::Context;

impl Clients {
    /// Applies a change of the users. Closes clients whose user was deleted, or whose subscriptions or MONITOR have been
    /// revoked; `asker` only after its reply.
    pub fn set_users(&mut self, cx: &mut Context, users: Arc<Users>, asker: u64) {
        let affected = users.affected_since(&cx.users);
        cx.users = users;
        User::drop_local_copies();
        cx.admission_version += 1;
        if affected.is_nobody() {
            return;
        }
        let places = self.connections.find(|connection| {
            connection.client.has_earlier_users || affected.includes(&connection.client.user)
        });
        for place in places {
            let Some(mut connection) = self.connections.take(place) else {
                continue;
            };
            let before = connection.client.user.clone();
            let exists = connection.client.take_over(&cx.users);
            let has_changed = !Arc::ptr_eq(&before, &connection.client.user);
            // The primary's stream needs no user.
            let has_lost_user = !exists && !connection.client.primary;
            if has_lost_user || is_revoked(&connection.client, &before, &cx.users) {
                if connection.client.id == asker {
                    connection.client.closing = true;
                    connection.state.close_after_replies();
                } else {
                    // Requests that wait in its batch are refused.
                    connection.client.authenticated = false;
                    self.shut_down(cx, &mut connection);
                }
            } else if has_changed && !connection.client.is_trusted() {
                self.recheck_blocked(cx, &mut connection);
            }
            self.put_back(cx, connection);
        }
    }
}

/// Logs a refused AUTH or HELLO; `user` is the name that the client gave.
#[cold]
pub fn note_refused_password(
    cx: &Context,
    connection: &Connection,
    args: &Args<'_>,
    user: Vec<u8>,
) {
    // Commands inside EXEC may not block, which tells them from commands on their own.
    let context = match args.caller.deny_blocking {
        true => acl::Context::Multi,
        false => acl::Context::TopLevel,
    };
    let who = (&connection.client, &connection.facts(cx.index));
    write_denial(cx, who, Reason::Auth, context, args.get(0).to_vec(), user);
}

/// Counts a denial and adds it to the ACL log.
pub fn write_denial(
    cx: &Context,
    (client, facts): (&Client, &ConnectionFacts),
    reason: Reason,
    context: acl::Context,
    object: Vec<u8>,
    user: Vec<u8>,
) {
    let counters = cx.counters();
    match reason {
        Reason::Command => counters.command_denied.add(1),
        Reason::Database => counters.database_denied.add(1),
        Reason::Key => counters.key_denied.add(1),
        Reason::Channel => counters.channel_denied.add(1),
        Reason::Auth => counters.auth_denied.add(1),
        Reason::Certificate => counters.certificate_denied.add(1),
    }
    let mut client = client_line(client, facts, cx.clock.steady_ms());
    client.pop(); // its line end
    cx.server.observatory.denials().record(
        LogEntry {
            count: 1,
            reason,
            context,
            object,
            user,
            client,
            id: 0,
            created_ms: cx.clock.unix_ms(),
            updated_ms: cx.clock.unix_ms(),
        },
        cx.config.acllog_max_len,
    );
}

/// Whether the client may run all queued commands. Users may have changed since they were queued.
pub fn may_still_run(client: &Client, queue: &[Queued]) -> bool {
    client.is_trusted()
        || queue.iter().all(|queued| {
            let args = queued.args.args(client.caller());
            permit::check(&client.user, queued.command, &args).is_ok()
        })
}

/// Counts and logs a refusal that is due to the client's permissions.
#[cold]
pub fn note_refusal(
    cx: &Context,
    (client, facts): (&Client, &ConnectionFacts),
    context: acl::Context,
    command: &'static Registered,
    args: &Args<'_>,
    refusal: &Refusal,
) {
    let Refusal::Denied(denial) = refusal else {
        return;
    };
    let object = match denial.reason {
        Reason::Command => command.name.as_bytes(),
        Reason::Database if denial.at == 0 => command.name.as_bytes(),
        _ => args.get(denial.at),
    };
    write_denial(
        cx,
        (client, facts),
        denial.reason,
        context,
        object.to_vec(),
        client.user.name().to_vec(),
    );
}

/// Checks the permissions for a blocked or queued command again, and logs a refusal.
pub fn check_again(
    cx: &Context,
    connection: &Connection,
    context: acl::Context,
    command: &'static Registered,
    args: &Args<'_>,
) -> Option<Refusal> {
    let client = Some(&connection.client).filter(|it| !it.is_trusted())?;
    let refusal = permit::check_with_config(&cx.config, &client.user, command, args).err()?;
    note_refusal(
        cx,
        (client, &connection.facts(cx.index)),
        context,
        command,
        args,
        &refusal,
    );
    Some(refusal)
}
