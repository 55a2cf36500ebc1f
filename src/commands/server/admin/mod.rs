//! Server commands: what the server is, how it is set up, what it has counted, and how it stops.
//!
//! - `backup.rs`: BACKUP (Redis 8.10)
//! - `client_classes.rs`: size classes of clients, by which `maxmemory-clients` chooses whom to close, and DEBUG
//!   CLIENT-EVICTION
//! - `command.rs`: COMMAND: what the table says of every command, as clients and tools read it
//! - `config.rs`: CONFIG
//! - `debug.rs`: DEBUG: what tests and tools do to a server and no application should
//! - `debug_tools.rs`: words of DEBUG that fill the server, end it the hard way, or tell of its insides
//! - `digest.rs`: DEBUG DIGEST and DEBUG DIGEST-VALUE
//! - `info.rs`: INFO
//! - `latency.rs`: LATENCY: slow events over time, and how long commands take
//! - `lolwut.rs`: LOLWUT: a drawing, another one each time, and the version below it
//! - `memory.rs`: MEMORY: what memory is used for
//! - `module.rs`: MODULE, which lists the built-in modules
//! - `slowlog.rs`: SLOWLOG: the commands that took longest; and COMMANDLOG, which shows those with large requests and replies as well
//! - `snapshot.rs`: SAVE and BGSAVE, LASTSAVE, DEBUG RELOAD: `shard/saving.rs` does the work
//! - `hotkeys.rs`: HOTKEYS (Redis 8.6)

mod backup;
pub mod client_classes;
mod command;
mod config;
mod debug;
mod debug_tools;
pub(crate) mod digest;
mod hotkeys;
mod info;
mod latency;
mod lolwut;
mod memory;
pub(super) mod module;
mod slowlog;
mod snapshot;

#[cfg(test)]
mod tests;

pub use snapshot::{prepare_reload, reload_snapshot, save_here};

use slotwise_foundation::base::clock::unix_us;
use slotwise_foundation::config::ShutdownWay;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::mesh::control_message::ControlAsk;
use slotwise_shard::mesh::message::{Ask, CoreAnswer};

use slotwise_dispatch::client::{Context, Step};
use slotwise_dispatch::spec::{
    Acl, Argument, Arity, Behavior, Command, Docs, Flags, Group, Reveals, Run,
};

pub(crate) const COMMANDS: &[Command] = &[
    backup::BACKUP,
    Command {
        name: "COMMAND",
        arity: Arity::AtLeast(1),
        flags: Flags::LOADING.and(Flags::STALE).and(Flags::SENTINEL),
        reveals: Reveals::ServerState,
        behavior: Behavior::RepliesMuch,
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "2.8.13",
            complexity: "O(N) in the total number of commands",
            summary: "Describes all commands.",
            arguments: &[],
            tips: &["nondeterministic_output_order"],
            ..Docs::PLAIN
        },
        run: Run::Client(command::command),
        subcommands: command::SUBCOMMANDS,
        ..Command::PLAIN
    },
    Command {
        name: "CONFIG",
        arity: Arity::AtLeast(2),
        flags: Flags::NONE,
        reveals: Reveals::ServerState,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "2.0.0",
            complexity: "Varies by subcommand",
            summary: "Groups the subcommands that read and change the configuration.",
            arguments: &[],
            ..Docs::PLAIN
        },
        run: Run::CONTAINER,
        subcommands: config::SUBCOMMANDS,
        ..Command::PLAIN
    },
    Command {
        name: "INFO",
        arity: Arity::AtLeast(1),
        flags: Flags::LOADING.and(Flags::STALE).and(Flags::SENTINEL),
        reveals: Reveals::ServerState,
        acl: Acl::DANGEROUS,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "1.0.0",
            complexity: "O(1)",
            summary: "Reports server status and statistics by section.",
            arguments: &[Argument::string("section").optional().multiple()],
            history: &[("7.0.0", "Accepts multiple sections.")],
            tips: &[
                "nondeterministic_output",
                "request_policy:all_shards",
                "response_policy:special",
            ],
            ..Docs::PLAIN
        },
        run: Run::Client(info::info),
        ..Command::PLAIN
    },
    Command {
        name: "LOLWUT",
        arity: Arity::AtLeast(1),
        flags: Flags::READONLY.and(Flags::FAST),
        reveals: Reveals::ServerState,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "5.0.0",
            complexity: "",
            summary: "Draws a picture and shows the version.",
            arguments: &[Argument::integer("version").token("VERSION").optional()],
            ..Docs::PLAIN
        },
        run: Run::Client(lolwut::lolwut),
        ..Command::PLAIN
    },
    Command {
        name: "MEMORY",
        arity: Arity::AtLeast(2),
        flags: Flags::NONE,
        reveals: Reveals::ServerState,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "4.0.0",
            complexity: "Varies by subcommand",
            summary: "Groups the subcommands that inspect memory usage.",
            arguments: &[],
            ..Docs::PLAIN
        },
        run: Run::CONTAINER,
        subcommands: memory::SUBCOMMANDS,
        ..Command::PLAIN
    },
    Command {
        name: "MODULE",
        arity: Arity::AtLeast(2),
        flags: Flags::NONE,
        reveals: Reveals::ServerState,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "4.0.0",
            complexity: "Varies by subcommand",
            summary: "Groups the module subcommands. Modules cannot be loaded.",
            arguments: &[],
            ..Docs::PLAIN
        },
        run: Run::CONTAINER,
        subcommands: module::SUBCOMMANDS,
        ..Command::PLAIN
    },
    Command {
        name: "COMMANDLOG",
        arity: Arity::AtLeast(2),
        flags: Flags::NONE,
        reveals: Reveals::ServerState,
        behavior: Behavior::RepliesMuch,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "8.1.0",
            complexity: "Varies by subcommand",
            summary: "Groups the subcommands for the logs of slow and large commands.",
            arguments: &[],
            ..Docs::PLAIN
        },
        run: Run::CONTAINER,
        subcommands: slowlog::COMMANDLOG_SUBCOMMANDS,
        ..Command::PLAIN
    },
    Command {
        name: "SLOWLOG",
        arity: Arity::AtLeast(2),
        flags: Flags::NONE,
        reveals: Reveals::ServerState,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "2.2.12",
            complexity: "Varies by subcommand",
            summary: "Groups the slow log subcommands.",
            arguments: &[],
            ..Docs::PLAIN
        },
        run: Run::CONTAINER,
        subcommands: slowlog::SUBCOMMANDS,
        ..Command::PLAIN
    },
    Command {
        name: "LATENCY",
        arity: Arity::AtLeast(2),
        flags: Flags::NONE,
        reveals: Reveals::ServerState,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "2.8.13",
            complexity: "Varies by subcommand",
            summary: "Groups the latency monitoring subcommands.",
            arguments: &[],
            ..Docs::PLAIN
        },
        run: Run::CONTAINER,
        subcommands: latency::SUBCOMMANDS,
        ..Command::PLAIN
    },
    Command {
        name: "MONITOR",
        arity: Arity::Exactly(1),
        flags: Flags::ADMIN_ANYTIME,
        reveals: Reveals::ServerState,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "1.0.0",
            complexity: "",
            summary: "Shows every command as it is processed.",
            arguments: &[],
            ..Docs::PLAIN
        },
        run: Run::Client(monitor),
        ..Command::PLAIN
    },
    Command {
        name: "TIME",
        behavior: Behavior::OnlyReplies,
        arity: Arity::Exactly(1),
        flags: Flags::LOADING
            .and(Flags::IN_FRAGMENT)
            .and(Flags::STALE)
            .and(Flags::FAST)
            .and(Flags::QUICK),
        reveals: Reveals::ServerState,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "2.6.0",
            complexity: "O(1)",
            summary: "Reads the server's clock.",
            arguments: &[],
            tips: &["nondeterministic_output"],
            ..Docs::PLAIN
        },
        run: Run::Client(time),
        ..Command::PLAIN
    },
    Command {
        name: "SHUTDOWN",
        arity: Arity::AtLeast(1),
        flags: Flags::ADMIN_ANYTIME
            .and(Flags::NO_MULTI)
            .and(Flags::ALLOW_BUSY)
            .and(Flags::SENTINEL),
        reveals: Reveals::ServerState,
        behavior: Behavior::ShutsDown,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "1.0.0",
            complexity: "O(N) in the total number of keys if it saves, otherwise O(1)",
            summary: "Stops the server.",
            arguments: &[
                Argument::one_of(
                    "save-selector",
                    &[
                        Argument::word("nosave", "NOSAVE"),
                        Argument::word("save", "SAVE"),
                    ],
                )
                .optional(),
                Argument::word("now", "NOW").optional().since("7.0.0"),
                Argument::word("force", "FORCE").optional().since("7.0.0"),
                Argument::word("abort", "ABORT").optional().since("7.0.0"),
            ],
            history: &[("7.0.0", "Added `NOW`, `FORCE` and `ABORT`.")],
            ..Docs::PLAIN
        },
        run: Run::Client(shutdown),
        ..Command::PLAIN
    },
    hotkeys::HOTKEYS,
    snapshot::BGSAVE,
    snapshot::BGREWRITEAOF,
    snapshot::LASTSAVE,
    snapshot::SAVE,
    Command {
        name: "DEBUG",
        behavior: Behavior::InspectsData,
        arity: Arity::AtLeast(2),
        flags: Flags::ADMIN_ANYTIME.and(Flags::SYSTEM),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "1.0.0",
            complexity: "Varies by subcommand",
            summary: "Groups the subcommands for testing and debugging the server.",
            arguments: &[],
            ..Docs::PLAIN
        },
        run: Run::Client(debug::debug),
        ..Command::PLAIN
    },
];

type Outcome = Result<Step, ErrorReply>;

/// A bulk string under a name, within a map.
fn named(reply: &mut Reply<'_>, name: &str, value: &str) {
    reply.bulk(name.as_bytes());
    reply.bulk(value.as_bytes());
}

/// An integer under a name, within a map.
fn named_integer(reply: &mut Reply<'_>, name: &str, value: i64) {
    reply.bulk(name.as_bytes());
    reply.integer(value);
}

/// The turn's time would do for one command, but two TIMEs in one pipeline should differ.
fn time(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let now = match context.client.script_us {
        Some(now) => now,
        // Recovery runs a script as of the time of its log.
        None if args.caller.from_script => context.core.now * 1000,
        None => unix_us(),
    };
    reply.array(2);
    reply.bulk_integer(now / 1_000_000);
    reply.bulk_integer(now % 1_000_000);
    Ok(Step::Done)
}

/// The engine ends what is known of the client as a MONITOR when it goes.
fn monitor(context: &mut Context<'_>, _: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    context.client.monitor_user = Some(context.client.user.clone());
    Ok(Step::Ask {
        ask: Ask::Control(ControlAsk::SetMonitor {
            core: context.core.index as u16,
            client: context.client.id,
            on: true,
        }),
        then: monitor_begins,
    })
}

fn monitor_begins(
    context: &mut Context<'_>,
    _: Vec<CoreAnswer>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    context.client.monitor = true;
    reply.ok();
    Ok(())
}

/// Where all goes well there is no answer: the connection closes.
fn shutdown(_: &mut Context<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    let (mut way, mut abort) = (ShutdownWay::default(), false);
    for place in 1..args.len() {
        if args.is(place, "NOSAVE") && way.save != Some(true) {
            way.save = Some(false);
        } else if args.is(place, "SAVE") && way.save != Some(false) {
            way.save = Some(true);
        } else if args.is(place, "NOW") {
            way.now = true;
        } else if args.is(place, "FORCE") {
            way.force = true;
        } else if args.is(place, "SAFE") {
            way.safe = true;
        } else if args.is(place, "FAILOVER") {
            way.failover = true;
        } else if args.is(place, "ABORT") {
            abort = true;
        } else {
            return Err(ErrorReply::SYNTAX);
        }
    }
    if abort && args.len() > 2 {
        return Err(ErrorReply::SYNTAX);
    }
    let ask = if abort {
        ControlAsk::AbortShutdown
    } else {
        ControlAsk::Shutdown(way)
    };
    Ok(Step::Ask {
        ask: Ask::Control(ask),
        then: slotwise_dispatch::client::ok_or_failed,
    })
}
