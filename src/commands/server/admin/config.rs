//! CONFIG. Reading needs only the configuration at hand; changes go through the control core, which puts a new
//! configuration in force on all cores before it answers.

use slotwise_dispatch::client::{Context, Step, ok_or_failed};
use slotwise_dispatch::secrets;
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Run};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::mesh::control_message::ControlAsk;
use slotwise_shard::mesh::message::{Ask, CoreAsk};

use super::Outcome;

pub(super) const SUBCOMMANDS: &[Command] = &[
    Command {
        name: "GET",
        arity: Arity::AtLeast(3),
        flags: Flags::ADMIN_ANYTIME,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "2.0.0",
            complexity: "O(N) in the number of directives given",
            summary: "Reads directives by name or pattern.",
            arguments: &[Argument::string("parameter").multiple()],
            history: &[("7.0.0", "Accepts multiple names or patterns.")],
            ..Docs::PLAIN
        },
        run: Run::Client(config_get),
        ..Command::PLAIN
    },
    Command::help(Group::Server, "5.0.0", Acl::NONE, Run::Client(config_help)),
    Command {
        name: "RESETSTAT",
        arity: Arity::Exactly(2),
        flags: Flags::ADMIN_ANYTIME,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "2.0.0",
            complexity: "O(1)",
            summary: "Resets the INFO counters.",
            arguments: &[],
            tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
            ..Docs::PLAIN
        },
        run: Run::Client(config_resetstat),
        ..Command::PLAIN
    },
    Command {
        name: "REWRITE",
        arity: Arity::Exactly(2),
        flags: Flags::ADMIN_ANYTIME,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "2.8.0",
            complexity: "O(1)",
            summary: "Saves the running configuration to the configuration file.",
            arguments: &[],
            tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
            ..Docs::PLAIN
        },
        run: Run::Client(config_rewrite),
        ..Command::PLAIN
    },
    Command {
        name: "SET",
        arity: Arity::AtLeast(4),
        flags: Flags::ADMIN_ANYTIME,
        secrets: Some(secrets::of_config_set),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "2.0.0",
            complexity: "O(N) in the number of directives given",
            summary: "Changes one or more directives atomically.",
            arguments: &[Argument::block(
                "data",
                &[Argument::string("parameter"), Argument::string("value")],
            )
            .multiple()],
            history: &[("7.0.0", "Accepts multiple directives.")],
            tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
            ..Docs::PLAIN
        },
        run: Run::Client(config_set),
        ..Command::PLAIN
    },
];

fn config_get(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let patterns: Vec<&[u8]> = args.iter_from(2).collect();
    let found = context.core.config.get(&patterns);
    reply.map(found.len());
    for (name, value) in found {
        reply.bulk(&name);
        reply.bulk(&value);
    }
    Ok(Step::Done)
}

fn config_set(context: &mut Context<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    if args.len() % 2 == 1 {
        return Err(ErrorReply::SYNTAX);
    }
    let words: Vec<&[u8]> = args.iter_from(2).collect();
    let pairs = words
        .chunks_exact(2)
        .map(|pair| (pair[0].to_vec(), pair[1].to_vec()));
    Ok(Step::Ask {
        ask: Ask::Control(ControlAsk::ConfigSet {
            pairs: pairs.collect(),
            local: context.client.is_local(),
        }),
        then: ok_or_failed,
    })
}

fn config_rewrite(context: &mut Context<'_>, _: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    if context.core.server.about.config_file.is_empty() {
        return Err(ErrorReply::NO_CONFIG_FILE);
    }
    Ok(Step::Ask {
        ask: Ask::Control(ControlAsk::ConfigRewrite { all: false }),
        then: ok_or_failed,
    })
}

/// Each core resets its own counters, because nobody else may write them.
fn config_resetstat(_: &mut Context<'_>, _: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    Ok(Step::Ask {
        ask: Ask::Cores(CoreAsk::ResetStats),
        then: ok_or_failed,
    })
}

fn config_help(_: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.help(
        "CONFIG",
        &[
            (
                "GET <pattern> [...]",
                &["Returns the directives that match a name or pattern, with their values."],
            ),
            (
                "SET <directive> <value> [...]",
                &["Changes directives atomically: if one fails, none is changed."],
            ),
            ("RESETSTAT", &["Resets the INFO counters."]),
            (
                "REWRITE",
                &["Saves the running configuration to the configuration file."],
            ),
        ],
    );
    Ok(Step::Done)
}
