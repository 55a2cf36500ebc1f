//! MODULE: lists the built-in modules. Nothing can be loaded or unloaded.

use slotwise_dispatch::client::{Context, Step};
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Run};
use slotwise_foundation::config::CompatVersion;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_store::keyspace::built_in_modules;

use super::Outcome;

pub(super) const SUBCOMMANDS: &[Command] = &[
    Command::help(Group::Server, "5.0.0", Acl::NONE, Run::Client(module_help)),
    Command {
        name: "LIST",
        arity: Arity::Exactly(2),
        flags: Flags::ADMIN.and(Flags::NOSCRIPT),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "4.0.0",
            complexity: "O(N) in the number of modules",
            summary: "Lists the built-in modules.",
            arguments: &[],
            tips: &["nondeterministic_output_order"],
            ..Docs::PLAIN
        },
        run: Run::Client(module_list),
        ..Command::PLAIN
    },
    Command {
        name: "LOAD",
        arity: Arity::AtLeast(3),
        flags: Flags::ADMIN
            .and(Flags::NOSCRIPT)
            .and(Flags::NO_ASYNC_LOADING),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "4.0.0",
            complexity: "O(1)",
            summary: "Loads a module. Not supported.",
            arguments: &[
                Argument::string("path"),
                Argument::string("arg").optional().multiple(),
            ],
            ..Docs::PLAIN
        },
        run: Run::Client(module_load),
        ..Command::PLAIN
    },
    Command {
        name: "LOADEX",
        arity: Arity::AtLeast(3),
        flags: Flags::ADMIN
            .and(Flags::NOSCRIPT)
            .and(Flags::NO_ASYNC_LOADING),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "7.0.0",
            complexity: "O(1)",
            summary: "Loads a module with configuration directives. Not supported.",
            arguments: &[
                Argument::string("path"),
                Argument::block(
                    "configs",
                    &[Argument::string("name"), Argument::string("value")],
                )
                .token("CONFIG")
                .optional()
                .multiple()
                .multiple_token(),
                Argument::string("args").token("ARGS").optional().multiple(),
            ],
            ..Docs::PLAIN
        },
        run: Run::Client(module_loadex),
        ..Command::PLAIN
    },
    Command {
        name: "UNLOAD",
        arity: Arity::Exactly(3),
        flags: Flags::ADMIN
            .and(Flags::NOSCRIPT)
            .and(Flags::NO_ASYNC_LOADING),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "4.0.0",
            complexity: "O(1)",
            summary: "Unloads a module.",
            arguments: &[Argument::string("name")],
            ..Docs::PLAIN
        },
        run: Run::Client(module_unload),
        ..Command::PLAIN
    },
];

fn module_list(context: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    write_list(context.core.config.compat_version, reply);
    Ok(Step::Done)
}

/// The reply of MODULE LIST, which HELLO includes. A built-in module has no path, like Redis's own `vectorset`.
pub(crate) fn write_list(reported: CompatVersion, reply: &mut Reply<'_>) {
    let modules = built_in_modules();
    reply.array(modules.len());
    for module in modules {
        reply.map(4);
        reply.bulk(b"name");
        reply.bulk(module.name().as_bytes());
        reply.bulk(b"ver");
        reply.integer(reported.of_module(module).into());
        reply.bulk(b"path");
        reply.bulk(b"");
        reply.bulk(b"args");
        reply.array(0);
    }
}

/// Who may not change modules learns that first, as in Redis.
fn check_allowed(context: &Context<'_>) -> Result<(), ErrorReply> {
    let allowed = context.core.config.enable_module_command;
    match allowed.allows(context.client.is_local()) {
        true => Ok(()),
        false => Err(ErrorReply::MODULE_NOT_ALLOWED),
    }
}

fn module_load(context: &mut Context<'_>, _: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    check_allowed(context)?;
    Err(ErrorReply::not_in_this_build("MODULE LOAD"))
}

fn module_loadex(context: &mut Context<'_>, _: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    check_allowed(context)?;
    Err(ErrorReply::not_in_this_build("MODULE LOADEX"))
}

fn module_unload(context: &mut Context<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    check_allowed(context)?;
    let mut names = built_in_modules().into_iter().map(|module| module.name());
    match names.any(|name| name.as_bytes() == args.get(2)) {
        true => Err(ErrorReply::MODULE_HAS_TYPES),
        false => Err(ErrorReply::NO_SUCH_MODULE),
    }
}

fn module_help(_: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.help(
        "MODULE",
        &[
            ("LIST", &["Lists the built-in modules."]),
            (
                "LOAD <path> [<arg> ...]",
                &["Loads a module. Not supported."],
            ),
            (
                "LOADEX <path> [[CONFIG NAME VALUE] [CONFIG NAME VALUE]] [ARGS ...]",
                &["Loads a module with configuration directives. Not supported."],
            ),
            ("UNLOAD <name>", &["Unloads a module."]),
        ],
    );
    Ok(Step::Done)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::desk::Desk;
    use slotwise_dispatch::table::commands;
    use slotwise_foundation::base::module::Module;

    #[test]
    fn a_module_is_listed_exactly_if_it_has_commands() {
        let list = Desk::new().line("MODULE LIST");
        for module in Module::ALL {
            let mut groups = commands().all().iter().map(|it| it.spec.docs.group);
            let has_commands = groups.any(|group| group.module() == Some(module));
            assert_eq!(built_in_modules().contains(&module), has_commands);
            let name = format!("\r\n{}\r\n$3\r\nver\r\n:", module.name());
            assert_eq!(list.contains(&name), has_commands, "{list}");
        }
    }
}
