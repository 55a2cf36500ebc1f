//! The ACL subcommands for roles, as in Valkey 9.2.

use slotwise_dispatch::client::{Context, Step};
use slotwise_dispatch::secrets;
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Run};
use slotwise_foundation::resp::Reply;
use slotwise_foundation::resp::request::Args;
use slotwise_shard::mesh::control_message::AclChange;

use super::{Outcome, change, permission_field_count, permission_fields};

pub(super) const DELROLE: Command = Command {
    name: "DELROLE",
    arity: Arity::AtLeast(3),
    flags: Flags::ADMIN_ANYTIME,
    acl: Acl::NONE,
    keys: &[],
    docs: Docs {
        group: Group::Server,
        since: "9.2.0",
        complexity: "O(N) in the number of users",
        summary: "Removes roles that no user holds.",
        arguments: &[Argument::string("rolename").multiple()],
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..Docs::PLAIN
    },
    run: Run::Client(acl_delrole),
    ..Command::PLAIN
};

pub(super) const GETROLE: Command = Command {
    name: "GETROLE",
    arity: Arity::Exactly(3),
    flags: Flags::ADMIN_ANYTIME,
    acl: Acl::NONE,
    keys: &[],
    docs: Docs {
        group: Group::Server,
        since: "9.2.0",
        complexity: "O(N) in the number of users",
        summary: "Shows a role's rules and the users that hold it.",
        arguments: &[Argument::string("rolename")],
        ..Docs::PLAIN
    },
    run: Run::Client(acl_getrole),
    ..Command::PLAIN
};

pub(super) const ROLES: Command = Command {
    name: "ROLES",
    arity: Arity::Exactly(2),
    flags: Flags::ADMIN_ANYTIME,
    acl: Acl::NONE,
    keys: &[],
    docs: Docs {
        group: Group::Server,
        since: "9.2.0",
        complexity: "O(N) in the number of roles",
        summary: "Lists the names of all roles.",
        arguments: &[],
        ..Docs::PLAIN
    },
    run: Run::Client(acl_roles),
    ..Command::PLAIN
};

pub(super) const SETROLE: Command = Command {
    name: "SETROLE",
    arity: Arity::AtLeast(3),
    flags: Flags::ADMIN_ANYTIME,
    secrets: Some(secrets::after_subcommand),
    acl: Acl::NONE,
    keys: &[],
    docs: Docs {
        group: Group::Server,
        since: "9.2.0",
        complexity: "O(N) in the number of rules given and of users",
        summary: "Creates or modifies a role, applying the rules atomically.",
        arguments: &[
            Argument::string("rolename"),
            Argument::string("rule").optional().multiple(),
        ],
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..Docs::PLAIN
    },
    run: Run::Client(acl_setrole),
    ..Command::PLAIN
};

fn acl_delrole(context: &mut Context<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    let names = args.iter_from(2).map(<[u8]>::to_vec).collect();
    Ok(change(context, AclChange::DelRole(names)))
}

fn acl_getrole(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let users = context.core.users;
    let Some(role) = users.role(args.get(2)) else {
        reply.null();
        return Ok(Step::Done);
    };
    reply.map(permission_field_count(role.selectors()) + 1);
    permission_fields(role.selectors(), reply);
    let holders: Vec<_> = users.holders_of(role.name()).collect();
    reply.bulk(b"users");
    reply.array(holders.len());
    for holder in holders {
        reply.bulk(holder.name());
    }
    Ok(Step::Done)
}

fn acl_roles(context: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let roles = context.core.users.roles();
    reply.array(roles.len());
    for role in roles {
        reply.bulk(role.name());
    }
    Ok(Step::Done)
}

fn acl_setrole(context: &mut Context<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    let name = args.get(2).to_vec();
    let rules = args.iter_from(3).map(<[u8]>::to_vec).collect();
    Ok(change(context, AclChange::SetRole { name, rules }))
}
