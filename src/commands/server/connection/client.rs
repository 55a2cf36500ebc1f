//! CLIENT: names, lists, closes, pauses and wakes connections.
//!
//! What concerns other connections is asked of all cores; each answers for its own.

use std::sync::atomic::Ordering::Relaxed;

use slotwise_dispatch::client::{Client, Context, FinishFn, ReplyMode, Step};
use slotwise_dispatch::handlers::parse;
use slotwise_dispatch::spec::{Acl, Argument, Arity, Behavior, Command, Docs, Flags, Group, Run};
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::base::sort::ColdSort;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::mesh::control_message::ControlAsk;
use slotwise_shard::mesh::message::{
    Ask, ClientFilter, ClientKind, ClientProperty, ClientsAsk, CoreAnswer, CoreAsk,
};

use super::filter::{self, Purpose, is_selected};
use super::line::ConnectionFacts;

pub(super) const SUBCOMMANDS: &[Command] = &[
    super::tracking::CACHING,
    Command {
        name: "CAPA",
        arity: Arity::AtLeast(3),
        flags: Flags::NOSCRIPT
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::ALLOW_BUSY),
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Connection,
            since: "8.0.0",
            complexity: "O(1)",
            summary: "Declares client capabilities. With REDIRECT, a replica redirects requests to its primary.",
            arguments: &[Argument::string("capability").multiple()],
            ..Docs::PLAIN
        },
        run: Run::Client(client_capa),
        ..Command::PLAIN
    },
    Command {
        name: "GETNAME",
        arity: Arity::Exactly(2),
        flags: Flags::NOSCRIPT
            .and(Flags::BATCHABLE)
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::QUICK),
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Connection,
            since: "2.6.9",
            complexity: "O(1)",
            summary: "Reads the connection's name.",
            arguments: &[],
            ..Docs::PLAIN
        },
        run: Run::Client(client_getname),
        ..Command::PLAIN
    },
    super::tracking::GETREDIR,
    Command::help(
        Group::Connection,
        "5.0.0",
        Acl::CONNECTION,
        Run::Client(client_help),
    ),
    Command {
        name: "ID",
        arity: Arity::Exactly(2),
        flags: Flags::NOSCRIPT
            .and(Flags::BATCHABLE)
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::QUICK),
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Connection,
            since: "5.0.0",
            complexity: "O(1)",
            summary: "Reads the connection's ID.",
            arguments: &[],
            ..Docs::PLAIN
        },
        run: Run::Client(client_id),
        ..Command::PLAIN
    },
    Command {
        name: "INFO",
        arity: Arity::Exactly(2),
        flags: Flags::NOSCRIPT.and(Flags::LOADING).and(Flags::STALE),
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Connection,
            since: "6.2.0",
            complexity: "O(1)",
            summary: "Describes this connection in one line.",
            arguments: &[],
            tips: &["nondeterministic_output"],
            ..Docs::PLAIN
        },
        run: Run::Client(client_info),
        ..Command::PLAIN
    },
    Command {
        name: "KILL",
        arity: Arity::AtLeast(3),
        flags: Flags::ADMIN_ANYTIME,
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Connection,
            since: "2.4.0",
            complexity: "O(N) in the number of connections",
            summary: "Closes the connections that match a filter.",
            arguments: &[Argument::one_of(
                "filter",
                &[
                    Argument::string("old-format")
                        .deprecated_since("2.8.12")
                        .shown("ip:port"),
                    Argument::one_of(
                        "new-format",
                        &[
                            Argument::integer("client-id")
                                .token("ID")
                                .optional()
                                .since("2.8.12"),
                            Argument::one_of(
                                "client-type",
                                &[
                                    Argument::word("normal", "NORMAL"),
                                    Argument::word("master", "MASTER").since("3.2.0"),
                                    Argument::word("slave", "SLAVE"),
                                    Argument::word("replica", "REPLICA").since("5.0.0"),
                                    Argument::word("pubsub", "PUBSUB"),
                                ],
                            )
                            .token("TYPE")
                            .optional()
                            .since("2.8.12"),
                            Argument::string("username").token("USER").optional(),
                            Argument::string("addr")
                                .shown("ip:port")
                                .token("ADDR")
                                .optional(),
                            Argument::string("laddr")
                                .shown("ip:port")
                                .token("LADDR")
                                .optional()
                                .since("6.2.0"),
                            Argument::one_of(
                                "skipme",
                                &[Argument::word("yes", "YES"), Argument::word("no", "NO")],
                            )
                            .token("SKIPME")
                            .optional(),
                            Argument::integer("maxage")
                                .token("MAXAGE")
                                .optional()
                                .since("7.4.0"),
                            Argument::string("name").token("NAME").optional(),
                            Argument::integer("idle").token("IDLE").optional(),
                            Argument::string("flags").token("FLAGS").optional(),
                            Argument::string("lib-name").token("LIB-NAME").optional(),
                            Argument::string("lib-ver").token("LIB-VER").optional(),
                            Argument::integer("db").token("DB").optional(),
                            Argument::string("capa").token("CAPA").optional(),
                            Argument::string("ip").token("IP").optional(),
                        ],
                    )
                    .multiple(),
                ],
            )],
            history: &[
                ("2.8.12", "Added the filter syntax."),
                ("2.8.12", "Added the `ID` filter."),
                ("3.2.0", "Added the type `master`."),
                (
                    "5.0.0",
                    "Added the type `replica`; `slave` remains an alias.",
                ),
                ("6.2.0", "Added the `LADDR` filter."),
            ],
            ..Docs::PLAIN
        },
        run: Run::Client(client_kill),
        ..Command::PLAIN
    },
    Command {
        name: "LIST",
        behavior: Behavior::ListsClients,
        arity: Arity::AtLeast(2),
        flags: Flags::ADMIN_ANYTIME,
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Connection,
            since: "2.4.0",
            complexity: "O(N) in the number of connections",
            summary: "Describes all connections, one line each.",
            arguments: &[
                Argument::one_of(
                    "client-type",
                    &[
                        Argument::word("normal", "NORMAL"),
                        Argument::word("master", "MASTER"),
                        Argument::word("replica", "REPLICA"),
                        Argument::word("pubsub", "PUBSUB"),
                    ],
                )
                .token("TYPE")
                .optional()
                .since("5.0.0"),
                Argument::integer("client-id")
                    .token("ID")
                    .optional()
                    .multiple()
                    .since("6.2.0"),
            ],
            history: &[
                ("2.8.12", "Added the `id` field."),
                ("5.0.0", "Added the `TYPE` filter."),
                ("6.0.0", "Added the `user` field."),
                (
                    "6.2.0",
                    "Added the fields `argv-mem`, `tot-mem`, `laddr` and `redir`, and the `ID` filter.",
                ),
                (
                    "7.0.0",
                    "Added the fields `resp`, `multi-mem`, `rbs` and `rbp`.",
                ),
                ("7.0.3", "Added the `ssub` field."),
            ],
            tips: &["nondeterministic_output"],
            ..Docs::PLAIN
        },
        run: Run::Client(client_list),
        ..Command::PLAIN
    },
    super::maintenance::MAINT_NOTIFICATIONS,
    Command {
        name: "NO-EVICT",
        arity: Arity::Exactly(3),
        flags: Flags::ADMIN_ANYTIME,
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Connection,
            since: "7.0.0",
            complexity: "O(1)",
            summary: "Exempts the connection from client eviction, or ends the exemption.",
            arguments: &[Argument::one_of(
                "enabled",
                &[Argument::word("on", "ON"), Argument::word("off", "OFF")],
            )],
            ..Docs::PLAIN
        },
        run: Run::Client(client_no_evict),
        ..Command::PLAIN
    },
    Command {
        name: "NO-TOUCH",
        arity: Arity::Exactly(3),
        flags: Flags::NOSCRIPT
            .and(Flags::BATCHABLE)
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::QUICK)
            .and(Flags::NOT_ON_SENTINEL),
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Connection,
            since: "7.2.0",
            complexity: "O(1)",
            summary: "Lets the connection read keys without updating their LRU or LFU data.",
            arguments: &[Argument::one_of(
                "enabled",
                &[Argument::word("on", "ON"), Argument::word("off", "OFF")],
            )],
            ..Docs::PLAIN
        },
        run: Run::Client(client_no_touch),
        ..Command::PLAIN
    },
    Command {
        name: "PAUSE",
        arity: Arity::AtLeast(3),
        flags: Flags::ADMIN_ANYTIME,
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Connection,
            since: "3.0.0",
            complexity: "O(1)",
            summary: "Pauses all commands, or only writes, for a given time.",
            arguments: &[
                Argument::integer("timeout"),
                Argument::one_of(
                    "mode",
                    &[
                        Argument::word("write", "WRITE"),
                        Argument::word("all", "ALL"),
                    ],
                )
                .optional()
                .since("6.2.0"),
            ],
            history: &[("6.2.0", "Added the modes `WRITE` and `ALL`.")],
            ..Docs::PLAIN
        },
        run: Run::Client(client_pause),
        ..Command::PLAIN
    },
    Command {
        name: "REPLY",
        arity: Arity::Exactly(3),
        flags: Flags::NOSCRIPT.and(Flags::LOADING).and(Flags::STALE),
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Connection,
            since: "3.2.0",
            complexity: "O(1)",
            summary: "Switches the replies to this connection on or off.",
            arguments: &[Argument::one_of(
                "action",
                &[
                    Argument::word("on", "ON"),
                    Argument::word("off", "OFF"),
                    Argument::word("skip", "SKIP"),
                ],
            )],
            ..Docs::PLAIN
        },
        run: Run::Client(client_reply),
        ..Command::PLAIN
    },
    Command {
        name: "SETINFO",
        arity: Arity::Exactly(4),
        flags: Flags::NOSCRIPT
            .and(Flags::BATCHABLE)
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::QUICK),
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Connection,
            since: "7.2.0",
            complexity: "O(1)",
            summary: "Records the name or version of the connection's client library.",
            arguments: &[Argument::one_of(
                "attr",
                &[
                    Argument::string("libname").token("LIB-NAME"),
                    Argument::string("libver").token("LIB-VER"),
                ],
            )],
            tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
            ..Docs::PLAIN
        },
        run: Run::Client(client_setinfo),
        ..Command::PLAIN
    },
    Command {
        name: "SETNAME",
        arity: Arity::Exactly(3),
        flags: Flags::NOSCRIPT
            .and(Flags::BATCHABLE)
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::QUICK),
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Connection,
            since: "2.6.9",
            complexity: "O(1)",
            summary: "Names the connection.",
            arguments: &[Argument::string("connection-name")],
            tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
            ..Docs::PLAIN
        },
        run: Run::Client(client_setname),
        ..Command::PLAIN
    },
    super::tracking::TRACKING,
    super::tracking::TRACKINGINFO,
    Command {
        name: "UNBLOCK",
        arity: Arity::AtLeast(3),
        flags: Flags::ADMIN_ANYTIME,
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Connection,
            since: "5.0.0",
            complexity: "O(log N) in the number of connections",
            summary: "Unblocks a client that is waiting in a blocking command.",
            arguments: &[
                Argument::integer("client-id"),
                Argument::one_of(
                    "unblock-type",
                    &[
                        Argument::word("timeout", "TIMEOUT"),
                        Argument::word("error", "ERROR"),
                    ],
                )
                .optional(),
            ],
            ..Docs::PLAIN
        },
        run: Run::Client(client_unblock),
        ..Command::PLAIN
    },
    Command {
        name: "UNPAUSE",
        arity: Arity::Exactly(2),
        flags: Flags::ADMIN_ANYTIME,
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Connection,
            since: "6.2.0",
            complexity: "O(N) in the number of paused clients",
            summary: "Ends a CLIENT PAUSE.",
            arguments: &[],
            ..Docs::PLAIN
        },
        run: Run::Client(client_unpause),
        ..Command::PLAIN
    },
];

type Outcome = Result<Step, ErrorReply>;

fn client_id(context: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.integer(context.client.id as i64);
    Ok(Step::Done)
}

fn client_getname(context: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    match context.client.name.as_slice() {
        b"" => reply.null(),
        name => reply.bulk(name),
    }
    Ok(Step::Done)
}

fn client_setname(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    context.client.name = checked_name(args.get(2))?.to_vec();
    reply.ok();
    Ok(Step::Done)
}

/// A name, if it cannot break a line of CLIENT LIST.
pub(super) fn checked_name(name: &[u8]) -> Result<&[u8], ErrorReply> {
    if is_one_word(name) {
        Ok(name)
    } else {
        Err(ErrorReply::CLIENT_NAME_CHARACTERS)
    }
}

fn is_one_word(text: &[u8]) -> bool {
    text.iter().all(|byte| (b'!'..=b'~').contains(byte))
}

fn client_setinfo(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (option, value) = (args.get(2), args.get(3));
    let place = if args.is(2, "LIB-NAME") {
        &mut context.client.lib_name
    } else if args.is(2, "LIB-VER") {
        &mut context.client.lib_version
    } else {
        return Err(ErrorReply::unrecognized_option(option));
    };
    if !is_one_word(value) {
        return Err(ErrorReply::attribute_characters(option));
    }
    *place = value.to_vec();
    reply.ok();
    Ok(Step::Done)
}

pub(super) fn on_or_off(args: &Args<'_>) -> Result<bool, ErrorReply> {
    if args.is(2, "ON") {
        Ok(true)
    } else if args.is(2, "OFF") {
        Ok(false)
    } else {
        Err(ErrorReply::SYNTAX)
    }
}

fn client_no_evict(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    context.client.no_evict = on_or_off(args)?;
    reply.ok();
    Ok(Step::Done)
}

fn client_no_touch(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    context.client.no_touch = on_or_off(args)?;
    reply.ok();
    Ok(Step::Done)
}

/// Unknown words are ignored: later servers may know them.
fn client_capa(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if (2..args.len()).any(|at| args.is(at, "REDIRECT")) {
        context.client.take_redirections();
    }
    reply.ok();
    Ok(Step::Done)
}

/// OFF and SKIP have no reply of their own.
fn client_reply(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mode = &mut context.client.reply_mode;
    if args.is(2, "ON") {
        *mode = ReplyMode::On;
        reply.ok();
    } else if args.is(2, "OFF") {
        *mode = ReplyMode::Off;
    } else if args.is(2, "SKIP") {
        if *mode != ReplyMode::Off {
            *mode = ReplyMode::SkipNext;
        }
    } else {
        return Err(ErrorReply::SYNTAX);
    }
    Ok(Step::Done)
}

fn client_info(context: &mut Context<'_>, _: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    let filter = ClientFilter {
        ids: vec![context.client.id],
        ..ClientFilter::default()
    };
    Ok(list(context, filter))
}

fn client_list(context: &mut Context<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    let filter = filter::parse(context, args, Purpose::List)?;
    Ok(list(context, filter))
}

fn list(context: &Context<'_>, filter: ClientFilter) -> Step {
    let ask = ClientsAsk::List(filter);
    // The control core's only clients are replicas, and waking it costs more than the listing.
    let ask = match context.core.server.replication.replicas.load(Relaxed) {
        0 => Ask::Cores(CoreAsk::Clients(ask)),
        _ => Ask::Clients(ask),
    };
    Step::Ask {
        ask,
        then: list_reply,
    }
}

fn list_reply(
    _: &mut Context<'_>,
    answers: Vec<CoreAnswer>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let mut lines = Vec::new();
    for answer in answers {
        if let CoreAnswer::Lines(some) = answer {
            lines.extend(some);
        }
    }
    lines.cold_sort_by_key(|(order, _)| *order);
    let mut text = Vec::with_capacity(lines.iter().map(|(_, line)| line.len()).sum());
    for (_, line) in lines {
        text.extend_from_slice(&line);
    }
    reply.verbatim("txt", &text);
    Ok(())
}

/// The kind of clients that a word means, in any case.
pub(super) fn kind_named(word: &[u8]) -> Result<ClientKind, ErrorReply> {
    match word.to_ascii_lowercase().as_slice() {
        b"normal" => Ok(ClientKind::Normal),
        b"slave" | b"replica" => Ok(ClientKind::Replica),
        b"pubsub" => Ok(ClientKind::PubSub),
        b"master" | b"primary" => Ok(ClientKind::Primary),
        _ => Err(ErrorReply::unknown_client_type(word)),
    }
}

fn client_kill(context: &mut Context<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    let (mut filter, then): (_, FinishFn) = if args.len() == 3 {
        let filter = ClientFilter {
            properties: vec![(ClientProperty::Peer(args.get(2).to_vec()), true)],
            ..ClientFilter::default()
        };
        (filter, killed_one)
    } else {
        (filter::parse(context, args, Purpose::Kill)?, killed_many)
    };
    // One's own connection closes after the reply, so it is no matter for the cores.
    let own_facts = ConnectionFacts::default();
    context.client.closing |= is_selected(context.client, &own_facts, &filter);
    filter.not = Some(context.client.id);
    Ok(Step::Ask {
        ask: Ask::Clients(ClientsAsk::Kill(filter)),
        then,
    })
}

fn killed(client: &Client, answers: &[CoreAnswer]) -> usize {
    sum(answers) + usize::from(client.closing)
}

fn sum(answers: &[CoreAnswer]) -> usize {
    let counts = answers.iter().map(|answer| match answer {
        CoreAnswer::Count(count) => *count,
        _ => 0,
    });
    counts.sum()
}

fn killed_one(
    context: &mut Context<'_>,
    answers: Vec<CoreAnswer>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    if killed(context.client, &answers) == 0 {
        return Err(ErrorReply::NO_SUCH_CLIENT);
    }
    reply.ok();
    Ok(())
}

fn killed_many(
    context: &mut Context<'_>,
    answers: Vec<CoreAnswer>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    reply.count(killed(context.client, &answers));
    Ok(())
}

fn client_pause(context: &mut Context<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    let writes_only = match args.len() {
        3 => false,
        4 if args.is(3, "WRITE") => true,
        4 if args.is(3, "ALL") => false,
        4 => return Err(ErrorReply::PAUSE_MODE),
        _ => return Err(ErrorReply::subcommand_syntax(args.get(1), "CLIENT")),
    };
    let now = context.core.steady_ms;
    // Zero means "no pause" to the cores: a pause that is over at once ends a moment ago instead.
    let until_ms = parse::timeout_ms(args, 2, now)?.unwrap_or(now).max(1);
    Ok(set_pause(until_ms, writes_only, !args.caller.deny_blocking))
}

fn client_unpause(_: &mut Context<'_>, _: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    Ok(set_pause(0, false, false))
}

fn set_pause(until_ms: i64, writes_only: bool, waits: bool) -> Step {
    Step::Ask {
        ask: Ask::Control(ControlAsk::SetPause {
            until_ms,
            writes_only,
            waits,
        }),
        then: slotwise_dispatch::client::ok_or_failed,
    }
}

fn client_unblock(_: &mut Context<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    let error = match args.len() {
        3 => false,
        4 if args.is(3, "TIMEOUT") => false,
        4 if args.is(3, "ERROR") => true,
        4 => return Err(ErrorReply::UNBLOCK_REASON),
        _ => return Err(ErrorReply::subcommand_syntax(args.get(1), "CLIENT")),
    };
    let id = parse_i64(args.get(2)).ok_or(ErrorReply::NOT_INTEGER)?;
    Ok(Step::Ask {
        ask: Ask::Cores(CoreAsk::Unblock {
            client: id as u64,
            error,
        }),
        then: |_, answers, reply| {
            reply.count(sum(&answers));
            Ok(())
        },
    })
}

fn client_help(_: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.help(
        "CLIENT",
        &[
            ("CACHING (YES|NO)", &["Turns tracking on or off for the next command, in OPTIN or OPTOUT mode."]),
            ("GETNAME", &["Returns the name of this connection."]),
            ("GETREDIR", &["Returns the ID of the client that receives this connection's invalidation messages."]),
            ("ID", &["Returns the ID of this connection."]),
            ("INFO", &["Describes this connection in one line."]),
            ("KILL <ip:port>", &["Closes the connection from that address."]),
            (
                "KILL <option> <value> [<option> <value> [...]]",
                &[
                    "Closes the connections that match all filters:",
                    "* the filters of LIST",
                    "* SKIPME (YES|NO): skips this connection (default: yes)",
                ],
            ),
            (
                "LIST [<option> <value> [...]]",
                &[
                    "Lists the connections that match all filters, one per line:",
                    "* ID <client-id> [...], TYPE (NORMAL|MASTER|REPLICA|PUBSUB), ADDR, LADDR, IP, USER, NAME, LIB-NAME, LIB-VER, DB, FLAGS, CAPA",
                    "* any of these after NOT-, such as NOT-TYPE",
                    "* MAXAGE <seconds>, IDLE <seconds>: connected or idle for at least this long",
                    "* SKIPME (YES|NO): skips this connection (default: no)",
                ],
            ),
            (
                "MAINT_NOTIFICATIONS (ON|OFF) [MOVING-ENDPOINT-TYPE <type>]",
                &["Turns SMIGRATED pushes on or off. They name the successor of a failed primary."],
            ),
            ("NO-EVICT (ON|OFF)", &["Exempts this connection from eviction."]),
            ("NO-TOUCH (ON|OFF)", &["Stops this connection's reads from updating LRU or LFU data."]),
            (
                "PAUSE <timeout> [WRITE|ALL]",
                &["Pauses all commands, or only writes, for the given number of milliseconds."],
            ),
            ("REPLY (ON|OFF|SKIP)", &["Turns replies to this connection on or off, or skips the next one."]),
            ("SETINFO (LIB-NAME|LIB-VER) <value>", &["Records the name or version of the client library."]),
            ("SETNAME <name>", &["Names this connection."]),
            (
                "TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> [...]] [OPTIN] [OPTOUT] [NOLOOP]",
                &["Turns client-side caching invalidation messages on or off."],
            ),
            ("TRACKINGINFO", &["Shows this connection's tracking settings."]),
            ("UNBLOCK <client-id> [TIMEOUT|ERROR]", &["Unblocks a blocked client."]),
            ("UNPAUSE", &["Ends a CLIENT PAUSE."]),
        ],
    );
    Ok(Step::Done)
}
