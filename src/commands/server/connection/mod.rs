//! Connection commands: who the client is, which protocol and database it uses. CLIENT is in `client.rs`, its lines in
//! `line.rs`.
//!
//! - `filter.rs`: the filters of CLIENT LIST and CLIENT KILL
//! - `maintenance.rs`: CLIENT MAINT_NOTIFICATIONS
//! - `tracking.rs`: CLIENT TRACKING and what belongs to it: caches of clients, told when keys change

mod client;
mod filter;
mod line;
mod maintenance;
mod tracking;

pub use filter::is_selected;
pub use line::{ConnectionFacts, client_line, list_lines};

use std::sync::atomic::Ordering::Relaxed;

use slotwise_cluster::migration::Secret;
use slotwise_dispatch::distributed::{self, NODE_USER};
use slotwise_dispatch::secrets;
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::replication::{SlotsRequest, SyncRequest};

use slotwise_dispatch::client::{Client, Context, ReplyMode, Step};
use slotwise_dispatch::spec::{
    Acl, Argument, Arity, Behavior, Command, Docs, Flags, Group, Needs, Reveals, Run,
};

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "AUTH",
        arity: Arity::AtLeast(2),
        flags: Flags::NOSCRIPT
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::FAST)
            .and(Flags::NO_AUTH)
            .and(Flags::ALLOW_BUSY)
            .and(Flags::SENTINEL),
        reveals: Reveals::Connections,
        secrets: Some(secrets::of_auth),
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Connection,
            since: "1.0.0",
            complexity: "O(N) in the number of passwords of the user",
            summary: "Authenticates with a password, or with a user name and a password.",
            arguments: &[
                Argument::string("username").optional().since("6.0.0"),
                Argument::string("password"),
            ],
            history: &[("6.0.0", "Added the optional user name.")],
            ..Docs::PLAIN
        },
        run: Run::Client(auth),
        ..Command::PLAIN
    },
    Command {
        name: "CLIENT",
        behavior: Behavior::ConfiguresClient,
        arity: Arity::AtLeast(2),
        flags: Flags::SENTINEL,
        reveals: Reveals::Connections,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Connection,
            since: "2.4.0",
            complexity: "Varies by subcommand",
            summary: "Groups the subcommands that manage client connections.",
            arguments: &[],
            ..Docs::PLAIN
        },
        run: Run::CONTAINER,
        subcommands: client::SUBCOMMANDS,
        ..Command::PLAIN
    },
    Command {
        name: "ECHO",
        behavior: Behavior::OnlyReplies,
        arity: Arity::Exactly(2),
        flags: Flags::LOADING
            .and(Flags::BATCHABLE)
            .and(Flags::STALE)
            .and(Flags::FAST)
            .and(Flags::QUICK),
        reveals: Reveals::Connections,
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Connection,
            since: "1.0.0",
            complexity: "O(1)",
            summary: "Replies with its argument.",
            arguments: &[Argument::string("message")],
            ..Docs::PLAIN
        },
        run: Run::Client(echo),
        ..Command::PLAIN
    },
    Command {
        name: "HELLO",
        arity: Arity::AtLeast(1),
        flags: Flags::NOSCRIPT
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::FAST)
            .and(Flags::NO_AUTH)
            .and(Flags::ALLOW_BUSY)
            .and(Flags::SENTINEL),
        reveals: Reveals::Connections,
        secrets: Some(secrets::of_hello),
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Connection,
            since: "6.0.0",
            complexity: "O(1)",
            summary: "Negotiates the protocol version, and optionally authenticates and names the connection.",
            arguments: &[Argument::block(
                "arguments",
                &[
                    Argument::integer("protover"),
                    Argument::block(
                        "auth",
                        &[Argument::string("username"), Argument::string("password")],
                    )
                    .token("AUTH")
                    .optional(),
                    Argument::string("clientname").token("SETNAME").optional(),
                ],
            )
            .optional()],
            history: &[(
                "6.2.0",
                "Without arguments it describes the connection and changes nothing.",
            )],
            ..Docs::PLAIN
        },
        run: Run::Client(hello),
        ..Command::PLAIN
    },
    Command {
        name: "PING",
        behavior: Behavior::OnlyReplies,
        arity: Arity::AtLeast(1),
        flags: Flags::FAST
            .and(Flags::BATCHABLE)
            .and(Flags::WHILE_SUBSCRIBED)
            .and(Flags::TELLS_TROUBLE)
            .and(Flags::QUICK)
            .and(Flags::SENTINEL)
            .and(Flags::IN_STREAM),
        reveals: Reveals::ServerState,
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Connection,
            since: "1.0.0",
            complexity: "O(1)",
            summary: "Checks that the server is responding.",
            arguments: &[Argument::string("message").optional()],
            tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
            ..Docs::PLAIN
        },
        run: Run::Client(ping),
        ..Command::PLAIN
    },
    Command {
        name: "QUIT",
        arity: Arity::AtLeast(1),
        flags: Flags::NOSCRIPT
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::FAST)
            .and(Flags::NO_AUTH)
            .and(Flags::ALLOW_BUSY)
            .and(Flags::IMMEDIATE)
            .and(Flags::WHILE_SUBSCRIBED)
            .and(Flags::SENTINEL),
        reveals: Reveals::Connections,
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Connection,
            since: "1.0.0",
            complexity: "O(1)",
            summary: "Closes the connection.",
            arguments: &[],
            deprecated: Some(("7.2.0", "just closing the connection")),
            ..Docs::PLAIN
        },
        run: Run::Client(quit),
        ..Command::PLAIN
    },
    Command {
        name: "RESET",
        arity: Arity::Exactly(1),
        flags: Flags::NOSCRIPT
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::FAST)
            .and(Flags::NO_AUTH)
            .and(Flags::ALLOW_BUSY)
            .and(Flags::IMMEDIATE)
            .and(Flags::WHILE_SUBSCRIBED),
        reveals: Reveals::Connections,
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Connection,
            since: "6.2.0",
            complexity: "O(1)",
            summary: "Restores the connection to its initial state.",
            arguments: &[],
            ..Docs::PLAIN
        },
        run: Run::Client(reset),
        ..Command::PLAIN
    },
    Command {
        name: "SELECT",
        behavior: Behavior::Select,
        arity: Arity::Exactly(2),
        flags: Flags::LOADING
            .and(Flags::BATCHABLE)
            .and(Flags::STALE)
            .and(Flags::FAST)
            .and(Flags::QUICK)
            .and(Flags::IN_STREAM),
        reveals: Reveals::Connections,
        needs: Needs::NamedDatabases,
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Connection,
            since: "1.0.0",
            complexity: "O(1)",
            summary: "Selects the database for later commands.",
            arguments: &[Argument::integer("index")],
            ..Docs::PLAIN
        },
        run: Run::Client(select),
        ..Command::PLAIN
    },
];

fn echo(_: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<Step, ErrorReply> {
    reply.bulk(args.get(1));
    Ok(Step::Done)
}

fn ping(
    context: &mut Context<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Step, ErrorReply> {
    match args.len() {
        1 | 2 if context.client.subscribed && !reply.is_resp3() => {
            // The shape of a message, because that is what such a client expects.
            reply.array(2);
            reply.bulk(b"pong");
            reply.bulk(args.opt(1).unwrap_or_default());
        }
        1 => reply.simple("PONG"),
        2 => reply.bulk(args.get(1)),
        _ => return Err(ErrorReply::wrong_arity("ping")),
    }
    Ok(Step::Done)
}

fn select(
    context: &mut Context<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Step, ErrorReply> {
    let db = parse_i64(args.get(1)).ok_or(ErrorReply::NOT_INTEGER)?;
    if i32::try_from(db).is_err() {
        return Err(ErrorReply::out_of_range(i32::MIN.into(), i32::MAX.into()));
    }
    if context.core.config.cluster_enabled && db != 0 {
        return Err(ErrorReply::CLUSTER_SELECT);
    }
    match u32::try_from(db) {
        Ok(db) if db < context.core.config.databases => context.client.db = db,
        _ => return Err(ErrorReply::DB_OUT_OF_RANGE),
    }
    reply.ok();
    Ok(Step::Done)
}

fn auth(
    context: &mut Context<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Step, ErrorReply> {
    let (user, password): (&[u8], &[u8]) = match args.len() {
        2 if context.core.users.default_user().needs_no_password() => {
            return Err(ErrorReply::AUTH_NO_PASSWORD);
        }
        2 => (b"default", args.get(1)),
        3 => (args.get(1), args.get(2)),
        _ => return Err(ErrorReply::SYNTAX),
    };
    if user == Secret::USER && context.core.config.cluster_enabled && !args.caller.deny_blocking {
        let request = SlotsRequest::Auth(password.to_vec());
        return Ok(Step::HandOver(SyncRequest::Slots(request)));
    }
    authenticate(context, user, password)?;
    reply.ok();
    Ok(Step::Done)
}

/// Makes the client another user, if the password is right. The core writes down what is refused.
fn authenticate(context: &mut Context<'_>, name: &[u8], password: &[u8]) -> Result<(), ErrorReply> {
    match context.core.users.get(name) {
        _ if name == NODE_USER
            && context.core.config.cluster_enabled
            && distributed::secret().matches(password) =>
        {
            context.client.become_user(distributed::node_user());
            Ok(())
        }
        Some(user) if user.accepts(password) => {
            context.client.become_user(user.clone());
            Ok(())
        }
        _ => {
            context.client.denied = Some(name.to_vec());
            Err(ErrorReply::WRONG_PASS)
        }
    }
}

fn hello(
    context: &mut Context<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Step, ErrorReply> {
    let resp3 = match args.opt(1).map(parse_i64) {
        None => None,
        Some(None) => return Err(ErrorReply::PROTO_NOT_INTEGER),
        Some(Some(2)) => Some(false),
        Some(Some(3)) => Some(true),
        Some(Some(_)) => return Err(ErrorReply::NO_PROTO),
    };
    let (mut credentials, mut name) = (None, None);
    let mut at = 2;
    while at < args.len() {
        let more = args.len() - 1 - at;
        if args.is(at, "AUTH") && more >= 2 {
            credentials = Some((args.get(at + 1), args.get(at + 2)));
            at += 3;
        } else if args.is(at, "SETNAME") && more >= 1 {
            name = Some(client::checked_name(args.get(at + 1))?);
            at += 2;
        } else {
            return Err(ErrorReply::hello_option(args.get(at)));
        }
    }
    if let Some((user, password)) = credentials {
        authenticate(context, user, password)?;
    }
    let config = &context.core.config;
    let is_public =
        context.core.server.about.is_sentinel && config.is_group() && config.group_sentinel_public;
    if !(context.client.has_proved() || is_public) {
        return Err(ErrorReply::HELLO_NO_AUTH);
    }
    if let Some(name) = name {
        context.client.name = name.to_vec();
    }
    if let Some(resp3) = resp3 {
        context.client.resp3 = resp3;
        context.client.refresh();
        reply.set_resp3(resp3);
    }
    let server = &context.core.server;
    let role = match server.replication.is_replica.load(Relaxed) {
        _ if server.about.is_sentinel => None,
        true => Some("replica"),
        false => Some("master"),
    };
    hello_reply(context.client, context.core.config, role, reply);
    Ok(Step::Done)
}

/// A Sentinel has no `role`.
fn hello_reply(client: &Client, config: &Config, role: Option<&str>, reply: &mut Reply<'_>) {
    let zone = &config.availability_zone;
    reply.map(6 + usize::from(role.is_some()) + usize::from(!zone.is_empty()));
    let version = config.compat_version.in_full();
    for (name, value) in [("server", "redis"), ("version", version)] {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"proto");
    reply.integer(if client.resp3 { 3 } else { 2 });
    reply.bulk(b"id");
    reply.integer(client.id as i64);
    let mode = match config.cluster_enabled {
        _ if role.is_none() => "sentinel",
        true => "cluster",
        false => "standalone",
    };
    reply.bulk(b"mode");
    reply.bulk(mode.as_bytes());
    if let Some(role) = role {
        reply.bulk(b"role");
        reply.bulk(role.as_bytes());
    }
    reply.bulk(b"modules");
    match role {
        Some(_) => crate::server::admin::module::write_list(config.compat_version, reply),
        None => reply.array(0),
    }
    // Valkey's clients read this field to prefer the replicas in their own zone.
    if !zone.is_empty() {
        reply.bulk(b"availability_zone");
        reply.bulk(zone.as_bytes());
    }
}

fn quit(_: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Result<Step, ErrorReply> {
    reply.ok();
    Ok(Step::Close)
}

/// The library's name and version stay: the same library still speaks.
fn reset(
    context: &mut Context<'_>,
    _: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Step, ErrorReply> {
    let client = &mut *context.client;
    client.multi = None;
    client.monitor = false;
    client.monitor_user = None;
    client.has_earlier_users = false;
    client.db = 0;
    client.resp3 = false;
    client.name.clear();
    client.reply_mode = ReplyMode::On;
    client.no_evict = false;
    client.no_touch = false;
    client.gets_notices = false;
    (client.asking, client.readonly) = (false, false);
    client.wants_debugger = false;
    client.fieldsets = None;
    client.tracking_changed = client.tracking.take().is_some();
    client.refresh();
    client.become_default(context.core.users);
    reply.set_resp3(false);
    reply.simple("RESET");
    Ok(Step::Reset)
}

#[cfg(test)]
mod tests;
