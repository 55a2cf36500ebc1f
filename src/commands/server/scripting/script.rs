//! SCRIPT: the cache of scripts, and the end of one that runs too long.

use slotwise_dispatch::client::{Context, Step};
use slotwise_dispatch::spec::{Acl, Argument, Arity, Behavior, Command, Docs, Flags, Group, Run};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_script::{Running, Sha};

type Outcome = Result<Step, ErrorReply>;

pub(super) const SCRIPT: Command = Command {
    name: "SCRIPT",
    arity: Arity::AtLeast(2),
    flags: Flags::NONE,
    behavior: Behavior::ManagesScripts,
    acl: Acl::NONE,
    keys: &[],
    docs: Docs {
        group: Group::Scripting,
        since: "2.6.0",
        complexity: "Depends on subcommand.",
        summary: "Groups the subcommands that manage the Lua script cache.",
        arguments: &[],
        ..Docs::PLAIN
    },
    run: Run::CONTAINER,
    subcommands: &[
        Command {
            name: "DEBUG",
            arity: Arity::Exactly(3),
            flags: Flags::NOSCRIPT,
            acl: Acl::SCRIPTING,
            keys: &[],
            docs: Docs {
                group: Group::Scripting,
                since: "3.2.0",
                complexity: "O(1)",
                summary: "Accepts a debug mode. The Lua debugger itself is not supported.",
                arguments: &[Argument::one_of(
                    "mode",
                    &[
                        Argument::word("yes", "YES"),
                        Argument::word("sync", "SYNC"),
                        Argument::word("no", "NO"),
                    ],
                )],
                ..Docs::PLAIN
            },
            run: Run::Client(script_debug),
            ..Command::PLAIN
        },
        Command {
            name: "EXISTS",
            arity: Arity::AtLeast(3),
            flags: Flags::NOSCRIPT,
            acl: Acl::SCRIPTING,
            keys: &[],
            docs: Docs {
                group: Group::Scripting,
                since: "2.6.0",
                complexity: "O(N) with N being the number of scripts to check (so checking a single script is an O(1) operation).",
                summary: "Checks which Lua scripts are cached.",
                arguments: &[Argument::string("sha1").multiple()],
                tips: &[
                    "request_policy:all_shards",
                    "response_policy:agg_logical_and",
                ],
                ..Docs::PLAIN
            },
            run: Run::Client(script_exists),
            ..Command::PLAIN
        },
        Command {
            name: "FLUSH",
            arity: Arity::AtLeast(2),
            flags: Flags::NOSCRIPT,
            acl: Acl::SCRIPTING,
            keys: &[],
            docs: Docs {
                group: Group::Scripting,
                since: "2.6.0",
                complexity: "O(N) with N being the number of scripts in cache",
                summary: "Drops all cached Lua scripts.",
                arguments: &[Argument::one_of(
                    "flush-type",
                    &[
                        Argument::word("async", "ASYNC"),
                        Argument::word("sync", "SYNC"),
                    ],
                )
                .optional()
                .since("6.2.0")],
                history: &[("6.2.0", "Added `ASYNC` and `SYNC`.")],
                tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
                ..Docs::PLAIN
            },
            run: Run::Client(script_flush),
            ..Command::PLAIN
        },
        Command::help(
            Group::Scripting,
            "5.0.0",
            Acl::SCRIPTING,
            Run::Client(script_help),
        ),
        Command {
            name: "KILL",
            arity: Arity::Exactly(2),
            flags: Flags::NOSCRIPT.and(Flags::ALLOW_BUSY),
            acl: Acl::SCRIPTING,
            keys: &[],
            docs: Docs {
                group: Group::Scripting,
                since: "2.6.0",
                complexity: "O(1)",
                summary: "Kills the running Lua script if it has not written yet.",
                arguments: &[],
                tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
                ..Docs::PLAIN
            },
            run: Run::Client(script_kill),
            ..Command::PLAIN
        },
        Command {
            name: "LOAD",
            arity: Arity::Exactly(3),
            flags: Flags::NOSCRIPT.and(Flags::STALE),
            behavior: Behavior::LoadsScript,
            acl: Acl::SCRIPTING,
            keys: &[],
            docs: Docs {
                group: Group::Scripting,
                since: "2.6.0",
                complexity: "O(N) with N being the length in bytes of the script body.",
                summary: "Caches a Lua script without running it.",
                arguments: &[Argument::string("script")],
                tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
                ..Docs::PLAIN
            },
            run: Run::Client(script_load),
            ..Command::PLAIN
        },
        Command {
            name: "SHOW",
            arity: Arity::Exactly(3),
            flags: Flags::NOSCRIPT.and(Flags::STALE),
            acl: Acl::SCRIPTING,
            keys: &[],
            docs: Docs {
                group: Group::Scripting,
                since: "8.0.0",
                complexity: "O(N) in the length of the script",
                summary: "Returns the source of a cached Lua script.",
                arguments: &[Argument::string("sha1")],
                ..Docs::PLAIN
            },
            run: Run::Client(script_show),
            ..Command::PLAIN
        },
    ],
    ..Command::PLAIN
};

fn script_debug(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let wants = args.is(2, "yes") || args.is(2, "sync");
    context.client.wants_debugger = wants;
    if args.is(2, "no") {
        reply.ok();
        return Ok(Step::Done);
    }
    if wants {
        return Err(ErrorReply::NO_SCRIPT_DEBUGGER);
    }
    Err(ErrorReply::SCRIPT_DEBUG_MODE)
}

fn script_exists(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let scripts = &context.core.scripting.scripts;
    reply.array(args.len() - 2);
    for digest in args.iter_from(2) {
        let known = Sha::parse(digest).is_some_and(|sha| scripts.find(&sha).is_some());
        reply.integer(known.into());
    }
    Ok(Step::Done)
}

fn script_flush(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let known = match args.len() {
        2 => true,
        3 => args.is(2, "sync") || args.is(2, "async"),
        _ => false,
    };
    if !known {
        return Err(ErrorReply::SCRIPT_FLUSH_OPTION);
    }
    context.core.scripting.scripts.flush();
    reply.ok();
    Ok(Step::Done)
}

fn script_help(_: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.help(
        "SCRIPT",
        &[
            (
                "DEBUG (YES|SYNC|NO)",
                &[
                    "Turn debugging off. The Lua debugger is not supported: after YES or SYNC,",
                    "the client's next EVAL is refused.",
                ],
            ),
            (
                "EXISTS <sha1> [<sha1> ...]",
                &["Report for each digest whether its script is cached."],
            ),
            (
                "FLUSH [ASYNC|SYNC]",
                &["Delete all cached scripts. A large cache is freed in the background."],
            ),
            (
                "KILL",
                &["Kill a script that is over its time limit and has not written."],
            ),
            ("LOAD <script>", &["Cache a script without running it."]),
            ("SHOW <sha1>", &["Return the source of a cached script."]),
        ],
    );
    Ok(Step::Done)
}

fn script_kill(context: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    kill(context, reply, true)
}

/// SCRIPT KILL and FUNCTION KILL.
pub(super) fn kill(context: &mut Context<'_>, reply: &mut Reply<'_>, eval: bool) -> Outcome {
    match context.core.scripting.scripts.kill(eval) {
        Ok(true) => {
            reply.ok();
            Ok(Step::Done)
        }
        Ok(false) => Err(ErrorReply::NOT_BUSY),
        Err(Running {
            has_written: true, ..
        }) => Err(ErrorReply::UNKILLABLE),
        Err(Running { is_eval: true, .. }) => Err(ErrorReply::BUSY_SCRIPT),
        Err(_) => Err(ErrorReply::BUSY_FUNCTION),
    }
}

fn script_load(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let sha = context.core.scripting.load(args.get(2))?;
    reply.bulk(&sha.0);
    Ok(Step::Done)
}

fn script_show(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let script = Sha::parse(args.get(2))
        .and_then(|sha| context.core.scripting.scripts.find(&sha))
        .ok_or(ErrorReply::NO_SCRIPT_TO_SHOW)?;
    reply.bulk(&script.body);
    Ok(Step::Done)
}
