//! ACL: users and what they may do. What a rule means is in `slotwise_shard::acl`. The control core changes users, and has every
//! core take over the change before it answers.
//!
//! - `roles.rs`: the subcommands for roles

mod roles;

use slotwise_dispatch::{permit, secrets};
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::base::sys;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::ServerState;
use slotwise_shard::acl::{self, Category, Selector, User};
use slotwise_shard::mesh::control_message::{AclChange, ControlAsk};
use slotwise_shard::mesh::message::{Ask, CoreAnswer};

use slotwise_dispatch::client::{Context, Step, ok_or_failed};
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Reveals, Run};
use slotwise_dispatch::table::commands;

/// Bits of a password that ACL GENPASS makes when it is not told how many, and at most.
const PASSWORD_BITS: i64 = 256;
/// The most bits that it makes.
const PASSWORD_BITS_MAX: i64 = 4096;
/// Entries that ACL LOG shows when it is not told how many.
const LOG_COUNT: i64 = 10;

pub(crate) const COMMANDS: &[Command] = &[Command {
    name: "ACL",
    arity: Arity::AtLeast(2),
    flags: Flags::SENTINEL,
    reveals: Reveals::ServerState,
    acl: Acl::NONE,
    keys: &[],
    docs: Docs {
        group: Group::Server,
        since: "6.0.0",
        complexity: "Varies by subcommand",
        summary: "Groups the subcommands that manage ACL users and permissions.",
        arguments: &[],
        ..Docs::PLAIN
    },
    run: Run::CONTAINER,
    subcommands: SUBCOMMANDS,
    ..Command::PLAIN
}];

const SUBCOMMANDS: &[Command] = &[
    Command {
        name: "CAT",
        arity: Arity::AtLeast(2),
        flags: Flags::NOSCRIPT.and(Flags::LOADING).and(Flags::STALE),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "6.0.0",
            complexity: "O(1): the numbers of categories and commands are fixed",
            summary: "Shows which ACL categories exist, or which commands one contains.",
            arguments: &[Argument::string("category").optional()],
            ..Docs::PLAIN
        },
        run: Run::Client(acl_cat),
        ..Command::PLAIN
    },
    roles::DELROLE,
    Command {
        name: "DELUSER",
        arity: Arity::AtLeast(3),
        flags: Flags::ADMIN_ANYTIME,
        secrets: Some(secrets::after_subcommand),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "6.0.0",
            complexity: "O(1) per user",
            summary: "Removes users and closes their connections.",
            arguments: &[Argument::string("username").multiple()],
            tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
            ..Docs::PLAIN
        },
        run: Run::Client(acl_deluser),
        ..Command::PLAIN
    },
    Command {
        name: "DRYRUN",
        arity: Arity::AtLeast(4),
        flags: Flags::ADMIN_ANYTIME,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "7.0.0",
            complexity: "O(1)",
            summary: "Checks whether a user may run a command, without running it.",
            arguments: &[
                Argument::string("username"),
                Argument::string("command"),
                Argument::string("arg").optional().multiple(),
            ],
            ..Docs::PLAIN
        },
        run: Run::Client(acl_dryrun),
        ..Command::PLAIN
    },
    Command {
        name: "GENPASS",
        arity: Arity::AtLeast(2),
        flags: Flags::NOSCRIPT.and(Flags::LOADING).and(Flags::STALE),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "6.0.0",
            complexity: "O(1)",
            summary: "Generates a random hexadecimal password.",
            arguments: &[Argument::integer("bits").optional()],
            ..Docs::PLAIN
        },
        run: Run::Client(acl_genpass),
        ..Command::PLAIN
    },
    roles::GETROLE,
    Command {
        name: "GETUSER",
        arity: Arity::Exactly(3),
        flags: Flags::ADMIN_ANYTIME,
        secrets: Some(secrets::after_subcommand),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "6.0.0",
            complexity: "O(N) in the number of the user's passwords and rules",
            summary: "Shows a user's flags, password hashes and rules.",
            arguments: &[Argument::string("username")],
            history: &[
                ("6.2.0", "Added channel patterns."),
                (
                    "7.0.0",
                    "Added selectors. Key and channel patterns are reported as rules instead of lists.",
                ),
            ],
            ..Docs::PLAIN
        },
        run: Run::Client(acl_getuser),
        ..Command::PLAIN
    },
    Command::help(Group::Server, "6.0.0", Acl::NONE, Run::Client(acl_help)),
    Command {
        name: "LIST",
        arity: Arity::Exactly(2),
        flags: Flags::ADMIN_ANYTIME,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "6.0.0",
            complexity: "O(N) in the number of users",
            summary: "Lists all roles and users in ACL file format.",
            arguments: &[],
            ..Docs::PLAIN
        },
        run: Run::Client(acl_list),
        ..Command::PLAIN
    },
    Command {
        name: "LOAD",
        arity: Arity::Exactly(2),
        flags: Flags::ADMIN_ANYTIME,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "6.0.0",
            complexity: "O(N) in the number of users",
            summary: "Reloads the ACL file atomically; an error leaves all users unchanged.",
            arguments: &[],
            ..Docs::PLAIN
        },
        run: Run::Client(acl_load),
        ..Command::PLAIN
    },
    Command {
        name: "LOG",
        arity: Arity::AtLeast(2),
        flags: Flags::ADMIN_ANYTIME,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "6.0.0",
            complexity: "O(N) in the number of entries shown",
            summary: "Shows or clears the log of recent ACL denials.",
            arguments: &[Argument::one_of(
                "operation",
                &[Argument::integer("count"), Argument::word("reset", "RESET")],
            )
            .optional()],
            history: &[(
                "7.2.0",
                "Added each entry's ID and its creation and update times.",
            )],
            ..Docs::PLAIN
        },
        run: Run::Client(acl_log),
        ..Command::PLAIN
    },
    roles::ROLES,
    Command {
        name: "SAVE",
        arity: Arity::Exactly(2),
        flags: Flags::ADMIN_ANYTIME,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "6.0.0",
            complexity: "O(N) in the number of users",
            summary: "Saves all users to the ACL file.",
            arguments: &[],
            tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
            ..Docs::PLAIN
        },
        run: Run::Client(acl_save),
        ..Command::PLAIN
    },
    roles::SETROLE,
    Command {
        name: "SETUSER",
        arity: Arity::AtLeast(3),
        flags: Flags::ADMIN_ANYTIME,
        secrets: Some(secrets::after_subcommand),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "6.0.0",
            complexity: "O(N) in the number of rules given",
            summary: "Creates or modifies a user, applying the rules atomically.",
            arguments: &[
                Argument::string("username"),
                Argument::string("rule").optional().multiple(),
            ],
            history: &[
                ("6.2.0", "Added channel patterns."),
                (
                    "7.0.0",
                    "Added selectors and separate read and write key permissions.",
                ),
            ],
            tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
            ..Docs::PLAIN
        },
        run: Run::Client(acl_setuser),
        ..Command::PLAIN
    },
    Command {
        name: "USERS",
        arity: Arity::Exactly(2),
        flags: Flags::ADMIN_ANYTIME,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "6.0.0",
            complexity: "O(N) in the number of users",
            summary: "Lists the names of all users.",
            arguments: &[],
            ..Docs::PLAIN
        },
        run: Run::Client(acl_users),
        ..Command::PLAIN
    },
    Command {
        name: "WHOAMI",
        arity: Arity::Exactly(2),
        flags: Flags::NOSCRIPT.and(Flags::LOADING).and(Flags::STALE),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "6.0.0",
            complexity: "O(1)",
            summary: "Returns the user that the connection is authenticated as.",
            arguments: &[],
            ..Docs::PLAIN
        },
        run: Run::Client(acl_whoami),
        ..Command::PLAIN
    },
];

type Outcome = Result<Step, ErrorReply>;

fn acl_whoami(context: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.bulk(context.client.user.name());
    Ok(Step::Done)
}

fn acl_users(context: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let users = context.core.users.iter();
    reply.array(users.len());
    for user in users {
        reply.bulk(user.name());
    }
    Ok(Step::Done)
}

fn acl_list(context: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let users = context.core.users;
    reply.array(users.roles().len() + users.iter().len());
    for line in users.lines() {
        reply.bulk(&line);
    }
    Ok(Step::Done)
}

fn acl_getuser(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let Some(user) = context.core.users.get(args.get(2)) else {
        reply.null();
        return Ok(Step::Done);
    };
    // The reply has the fields of Redis's until the server has a role, because some clients read them by position.
    let shows_roles = context.core.users.roles().len() > 0;
    reply.map(2 + permission_field_count(user.selectors()) + usize::from(shows_roles));
    reply.bulk(b"flags");
    reply.set(user.flags().count());
    for flag in user.flags() {
        reply.bulk(flag.as_bytes());
    }
    reply.bulk(b"passwords");
    reply.array(user.passwords().len());
    for hash in user.passwords() {
        reply.bulk(hash);
    }
    permission_fields(user.selectors(), reply);
    if shows_roles {
        reply.bulk(b"roles");
        reply.array(user.role_names().len());
        for name in user.role_names() {
            reply.bulk(name);
        }
    }
    Ok(Step::Done)
}

/// The number of fields that [`permission_fields`] writes.
fn permission_field_count(selectors: &[Selector]) -> usize {
    selector_field_count(&selectors[0]) + 1
}

/// Writes the fields of the root selector, and then the field that lists the other selectors.
fn permission_fields(selectors: &[Selector], reply: &mut Reply<'_>) {
    let (root, others) = selectors
        .split_first()
        .expect("every user and role has a root selector");
    selector_fields(root, reply);
    reply.bulk(b"selectors");
    reply.array(others.len());
    for selector in others {
        reply.map(selector_field_count(selector));
        selector_fields(selector, reply);
    }
}

fn selector_field_count(selector: &Selector) -> usize {
    3 + usize::from(selector.databases_text().is_some())
}

fn selector_fields(selector: &Selector, reply: &mut Reply<'_>) {
    reply.bulk(b"commands");
    reply.bulk(&selector.commands_text());
    reply.bulk(b"keys");
    reply.bulk(&selector.keys_text());
    reply.bulk(b"channels");
    reply.bulk(&selector.channels_text());
    if let Some(databases) = selector.databases_text() {
        reply.bulk(b"databases");
        reply.bulk(databases.as_bytes());
    }
}

fn acl_cat(_: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    match args.len() {
        2 => {
            reply.array(Category::NAMES.len());
            for (_, name) in Category::NAMES {
                reply.bulk(name.as_bytes());
            }
        }
        3 => {
            let category = Category::named(args.get(2))
                .ok_or_else(|| ErrorReply::unknown_category(args.get(2)))?;
            let all = commands().all().iter();
            let found: Vec<_> = all
                .filter(|command| command.spec.categories().any(category))
                .collect();
            reply.array(found.len());
            for command in found {
                reply.bulk(command.name.as_bytes());
            }
        }
        _ => return Err(ErrorReply::subcommand_syntax(args.get(1), "ACL")),
    }
    Ok(Step::Done)
}

fn acl_genpass(_: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let bits = match args.len() {
        2 => PASSWORD_BITS,
        3 => parse_i64(args.get(2)).ok_or(ErrorReply::NOT_INTEGER)?,
        _ => return Err(ErrorReply::subcommand_syntax(args.get(1), "ACL")),
    };
    if !(1..=PASSWORD_BITS_MAX).contains(&bits) {
        return Err(ErrorReply::GENPASS_BITS);
    }
    let digits = (bits as usize).div_ceil(4);
    let mut password = String::with_capacity(digits + 16);
    while password.len() < digits {
        password += &format!("{:016x}", sys::entropy());
    }
    reply.bulk(&password.as_bytes()[..digits]);
    Ok(Step::Done)
}

fn acl_dryrun(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let user = context.core.users.get(args.get(2));
    let user = user.ok_or_else(|| ErrorReply::user_not_found(args.get(2)))?;
    let inner = args.from(3);
    let missing = || ErrorReply::command_not_found(inner.get(0));
    let command = commands().resolve(&inner).ok_or_else(missing)?;
    if !command.subcommands.is_empty() && inner.len() > 1 {
        return Err(missing());
    }
    if !command.spec.arity.accepts(inner.len()) {
        return Err(ErrorReply::wrong_arity(&command.name));
    }
    match permit::denial(user, command, &inner) {
        None => reply.ok(),
        Some(denial) => reply.bulk(&explained(user, denial, &command.name, &inner)),
    }
    Ok(Step::Done)
}

/// A denial in the words of ACL DRYRUN, which names the key or channel.
fn explained(user: &User, denial: acl::Denial, command: &str, args: &Args<'_>) -> Vec<u8> {
    if denial.reason == acl::Reason::Database {
        let text = b" has no permissions to access database ";
        return [b"User ", user.name(), text, args.get(denial.at)].concat();
    }
    let (what, object): (&[u8], &[u8]) = match denial.reason {
        acl::Reason::Key => (b"key", args.get(denial.at)),
        acl::Reason::Channel => (b"channel", args.get(denial.at)),
        _ => (b"command", command.as_bytes()),
    };
    let verb: &[u8] = match denial.reason {
        acl::Reason::Key | acl::Reason::Channel => b"access",
        _ => b"run",
    };
    [
        b"User ",
        user.name(),
        b" has no permissions to ",
        verb,
        b" the '",
        object,
        b"' ",
        what,
    ]
    .concat()
}

fn acl_setuser(context: &mut Context<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    Ok(change(
        context,
        AclChange::SetUser {
            name: args.get(2).to_vec(),
            rules: args.iter_from(3).map(<[u8]>::to_vec).collect(),
        },
    ))
}

fn acl_deluser(context: &mut Context<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    if args.iter_from(2).any(|name| name == b"default") {
        return Err(ErrorReply::DEFAULT_USER_STAYS);
    }
    let names = args.iter_from(2).map(<[u8]>::to_vec).collect();
    Ok(change(context, AclChange::DelUser(names)))
}

fn acl_load(context: &mut Context<'_>, _: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    with_file(context, AclChange::Load)
}

fn acl_save(context: &mut Context<'_>, _: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    with_file(context, AclChange::Save)
}

fn with_file(context: &mut Context<'_>, what: AclChange) -> Outcome {
    if context.core.config.aclfile.is_none() {
        return Err(ErrorReply::NO_ACL_FILE);
    }
    Ok(change(context, what))
}

fn change(context: &Context<'_>, change: AclChange) -> Step {
    Step::Ask {
        ask: Ask::Control(ControlAsk::ChangeUsers {
            change,
            asker: context.client.id,
        }),
        then: changed,
    }
}

/// A number for DELUSER, OK for the others.
fn changed(
    context: &mut Context<'_>,
    answers: Vec<CoreAnswer>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    match answers[..] {
        [CoreAnswer::Count(count)] => {
            reply.count(count);
            Ok(())
        }
        _ => ok_or_failed(context, answers, reply),
    }
}

fn acl_log(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let server: &ServerState = context.core.server;
    let count = match args.len() {
        2 => LOG_COUNT,
        3 if args.is(2, "RESET") => {
            server.observatory.denials().reset();
            reply.ok();
            return Ok(Step::Done);
        }
        3 => parse_i64(args.get(2)).ok_or(ErrorReply::NOT_INTEGER)?,
        _ => return Err(ErrorReply::subcommand_syntax(args.get(1), "ACL")),
    };
    let entries = server
        .observatory
        .denials()
        .newest(usize::try_from(count).unwrap_or(0));
    reply.array(entries.len());
    for entry in entries {
        reply.map(10);
        reply.bulk(b"count");
        reply.integer(entry.count as i64);
        reply.bulk(b"reason");
        reply.bulk(entry.reason.name().as_bytes());
        reply.bulk(b"context");
        reply.bulk(entry.context.name().as_bytes());
        reply.bulk(b"object");
        reply.bulk(&entry.object);
        reply.bulk(b"username");
        reply.bulk(&entry.user);
        reply.bulk(b"age-seconds");
        reply.double((context.core.now - entry.updated_ms) as f64 / 1000.0);
        reply.bulk(b"client-info");
        reply.bulk(&entry.client);
        reply.bulk(b"entry-id");
        reply.integer(entry.id as i64);
        reply.bulk(b"timestamp-created");
        reply.integer(entry.created_ms);
        reply.bulk(b"timestamp-last-updated");
        reply.integer(entry.updated_ms);
    }
    Ok(Step::Done)
}

fn acl_help(_: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.help(
        "ACL",
        &[
            (
                "CAT [<category>]",
                &["Shows which ACL categories exist, or which commands one contains."],
            ),
            (
                "DELROLE <rolename> [<rolename> ...]",
                &["Removes roles that no user holds."],
            ),
            (
                "DELUSER <username> [<username> ...]",
                &["Removes users and closes their connections."],
            ),
            (
                "DRYRUN <username> <command> [<arg> ...]",
                &["Checks whether the user may run the command, without running it."],
            ),
            (
                "GETROLE <rolename>",
                &["Shows a role's rules and the users that hold it."],
            ),
            (
                "GETUSER <username>",
                &["Shows a user's flags, password hashes and rules."],
            ),
            (
                "GENPASS [<bits>]",
                &["Generates a random password (default: 256 bits)."],
            ),
            ("LIST", &["Lists all roles and users in ACL file format."]),
            ("LOAD", &["Reloads the ACL file."]),
            (
                "LOG [<count> | RESET]",
                &["Shows recent ACL denials. RESET clears the log."],
            ),
            ("ROLES", &["Lists all role names."]),
            ("SAVE", &["Saves all roles and users to the ACL file."]),
            (
                "SETROLE <rolename> <rule> [<rule> ...]",
                &["Creates or modifies a role. The rule role=<rolename> gives it to a user."],
            ),
            (
                "SETUSER <username> <rule> [<rule> ...]",
                &["Creates or modifies a user."],
            ),
            ("USERS", &["Lists all user names."]),
            ("WHOAMI", &["Returns the user of this connection."]),
        ],
    );
    Ok(Step::Done)
}

#[cfg(test)]
mod tests;
