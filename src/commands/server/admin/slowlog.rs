//! SLOWLOG: the commands that took longest; and COMMANDLOG, which shows those with large requests and replies as well.

use slotwise_dispatch::client::{Context, Step};
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Run};
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::observe::Observatory;
use slotwise_shard::observe::slowlog::SlowLog;

use super::Outcome;

/// Entries that SLOWLOG GET gives when it is not told how many.
const DEFAULT_COUNT: usize = 10;

pub(super) const SUBCOMMANDS: &[Command] = &[
    Command {
        name: "GET",
        arity: Arity::AtLeast(2),
        flags: Flags::ADMIN.and(Flags::LOADING).and(Flags::STALE),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "2.2.12",
            complexity: "O(N) in the number of entries returned",
            summary: "Reads entries of the slow log, the newest first.",
            arguments: &[Argument::integer("count").optional()],
            history: &[(
                "4.0.0",
                "Added the client's address and name to each entry.",
            )],
            tips: &["request_policy:all_nodes", "nondeterministic_output"],
            ..Docs::PLAIN
        },
        run: Run::Client(slowlog_get),
        ..Command::PLAIN
    },
    Command::help(Group::Server, "6.2.0", Acl::NONE, Run::Client(slowlog_help)),
    Command {
        name: "LEN",
        arity: Arity::Exactly(2),
        flags: Flags::ADMIN.and(Flags::LOADING).and(Flags::STALE),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "2.2.12",
            complexity: "O(1)",
            summary: "Counts the entries of the slow log.",
            arguments: &[],
            tips: &[
                "request_policy:all_nodes",
                "response_policy:agg_sum",
                "nondeterministic_output",
            ],
            ..Docs::PLAIN
        },
        run: Run::Client(slowlog_len),
        ..Command::PLAIN
    },
    Command {
        name: "RESET",
        arity: Arity::Exactly(2),
        flags: Flags::ADMIN.and(Flags::LOADING).and(Flags::STALE),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "2.2.12",
            complexity: "O(N) in the number of entries in the log",
            summary: "Empties the slow log.",
            arguments: &[],
            tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
            ..Docs::PLAIN
        },
        run: Run::Client(slowlog_reset),
        ..Command::PLAIN
    },
];

const LOGS: Argument = Argument::one_of(
    "type",
    &[
        Argument::word("slow", "SLOW"),
        Argument::word("large-request", "LARGE-REQUEST"),
        Argument::word("large-reply", "LARGE-REPLY"),
    ],
);

pub(super) const COMMANDLOG_SUBCOMMANDS: &[Command] = &[
    Command {
        name: "GET",
        arity: Arity::Exactly(4),
        flags: Flags::ADMIN.and(Flags::LOADING).and(Flags::STALE),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "8.1.0",
            complexity: "O(N) in the number of entries returned",
            summary: "Reads entries of a command log, the newest first.",
            arguments: &[Argument::integer("count"), LOGS],
            tips: &["request_policy:all_nodes", "nondeterministic_output"],
            ..Docs::PLAIN
        },
        run: Run::Client(commandlog_get),
        ..Command::PLAIN
    },
    Command::help(
        Group::Server,
        "8.1.0",
        Acl::NONE,
        Run::Client(commandlog_help),
    ),
    Command {
        name: "LEN",
        arity: Arity::Exactly(3),
        flags: Flags::ADMIN.and(Flags::LOADING).and(Flags::STALE),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "8.1.0",
            complexity: "O(1)",
            summary: "Counts the entries of a command log.",
            arguments: &[LOGS],
            tips: &[
                "request_policy:all_nodes",
                "response_policy:agg_sum",
                "nondeterministic_output",
            ],
            ..Docs::PLAIN
        },
        run: Run::Client(commandlog_len),
        ..Command::PLAIN
    },
    Command {
        name: "RESET",
        arity: Arity::Exactly(3),
        flags: Flags::ADMIN.and(Flags::LOADING).and(Flags::STALE),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "8.1.0",
            complexity: "O(N) in the number of entries in the log",
            summary: "Empties a command log.",
            arguments: &[LOGS],
            tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
            ..Docs::PLAIN
        },
        run: Run::Client(commandlog_reset),
        ..Command::PLAIN
    },
];

/// The log that the argument at `index` names.
fn log_of<'a>(
    observatory: &'a Observatory,
    args: &Args<'_>,
    index: usize,
) -> Result<&'a SlowLog, ErrorReply> {
    let logs = [
        ("SLOW", &observatory.slow_log),
        ("LARGE-REQUEST", &observatory.large_requests),
        ("LARGE-REPLY", &observatory.large_replies),
    ];
    let found = logs.iter().find(|(word, _)| args.is(index, word));
    found
        .map(|(_, log)| *log)
        .ok_or(ErrorReply::COMMANDLOG_TYPE)
}

/// How many entries the client asks for; -1 asks for all.
fn count(word: &[u8]) -> Result<usize, ErrorReply> {
    parse_i64(word)
        .filter(|count| *count >= -1)
        .map(|count| usize::try_from(count).unwrap_or(usize::MAX))
        .ok_or(ErrorReply::SLOWLOG_COUNT)
}

fn commandlog_get(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let count = count(args.get(2))?;
    let log = log_of(&context.core.server.observatory, args, 3)?;
    write_newest(log, count, reply);
    Ok(Step::Done)
}

fn commandlog_len(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.count(log_of(&context.core.server.observatory, args, 2)?.len());
    Ok(Step::Done)
}

fn commandlog_reset(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    log_of(&context.core.server.observatory, args, 2)?.reset();
    reply.ok();
    Ok(Step::Done)
}

fn commandlog_help(_: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.help(
        "COMMANDLOG",
        &[
            (
                "GET <count> <type>",
                &[
                    "The newest entries of a log (-1 means all), each with its id, the time it ended, its",
                    "duration in microseconds (SLOW) or its size in bytes (LARGE-REQUEST, LARGE-REPLY), its",
                    "arguments, and the client's address and name.",
                ],
            ),
            ("LEN <type>", &["Counts the entries of a log."]),
            ("RESET <type>", &["Clears a log."]),
        ],
    );
    Ok(Step::Done)
}

fn slowlog_get(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let count = match args.len() {
        2 => DEFAULT_COUNT,
        3 => count(args.get(2))?,
        _ => return Err(ErrorReply::subcommand_syntax(args.get(1), "SLOWLOG")),
    };
    write_newest(&context.core.server.observatory.slow_log, count, reply);
    Ok(Step::Done)
}

fn write_newest(log: &SlowLog, count: usize, reply: &mut Reply<'_>) {
    let entries = log.newest(count);
    reply.array(entries.len());
    for entry in entries {
        reply.array(6);
        reply.integer(entry.id as i64);
        reply.integer(entry.time_s);
        reply.integer(entry.amount as i64);
        reply.array(entry.args.len());
        for arg in &entry.args {
            reply.bulk(arg);
        }
        reply.bulk(entry.peer.as_bytes());
        reply.bulk(&entry.name);
    }
}

fn slowlog_len(context: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.count(context.core.server.observatory.slow_log.len());
    Ok(Step::Done)
}

fn slowlog_reset(context: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    context.core.server.observatory.slow_log.reset();
    reply.ok();
    Ok(Step::Done)
}

fn slowlog_help(_: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.help(
        "SLOWLOG",
        &[
            (
                "GET [<count>]",
                &[
                    "The newest entries (default: 10, -1 means all), each with its id, the time it",
                    "ended, its duration in microseconds, its arguments, and the client's address and",
                    "name.",
                ],
            ),
            ("LEN", &["How many entries there are."]),
            ("RESET", &["Clears the slow log."]),
        ],
    );
    Ok(Step::Done)
}
