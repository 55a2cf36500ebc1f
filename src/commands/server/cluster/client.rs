//! ASKING, READONLY, READWRITE: by these a client asks a node to serve slots that are not simply its own.

use slotwise_dispatch::client::{Context, Step};
use slotwise_dispatch::spec::{Acl, Arity, Command, Docs, Flags, Group, Reveals, Run};
use slotwise_foundation::resp::Reply;
use slotwise_foundation::resp::request::Args;

use super::{Outcome, in_cluster};

pub(super) const ASKING: Command = Command {
    name: "ASKING",
    arity: Arity::Exactly(1),
    flags: Flags::FAST.and(Flags::ASKS),
    reveals: Reveals::Topology,
    acl: Acl::CONNECTION,
    keys: &[],
    docs: Docs {
        group: Group::Cluster,
        since: "3.0.0",
        complexity: "O(1)",
        summary: "Marks the next command as following an ASK redirection.",
        arguments: &[],
        ..Docs::PLAIN
    },
    run: Run::Client(asking),
    ..Command::PLAIN
};

pub(super) const READONLY: Command = Command {
    name: "READONLY",
    arity: Arity::Exactly(1),
    flags: Flags::LOADING.and(Flags::STALE).and(Flags::FAST),
    reveals: Reveals::Topology,
    acl: Acl::CONNECTION,
    keys: &[],
    docs: Docs {
        group: Group::Cluster,
        since: "3.0.0",
        complexity: "O(1)",
        summary: "Lets this connection read from a replica.",
        arguments: &[],
        ..Docs::PLAIN
    },
    run: Run::Client(readonly),
    ..Command::PLAIN
};

pub(super) const READWRITE: Command = Command {
    name: "READWRITE",
    docs: Docs {
        summary: "Turns READONLY mode off for this connection.",
        ..READONLY.docs
    },
    run: Run::Client(readwrite),
    ..READONLY
};

fn asking(context: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    in_cluster(context.core.config)?;
    context.client.asking = true;
    context.client.refresh();
    reply.ok();
    Ok(Step::Done)
}

fn readonly(context: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if !context.client.redirects {
        in_cluster(context.core.config)?;
    }
    context.client.readonly = true;
    reply.ok();
    Ok(Step::Done)
}

fn readwrite(context: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if !context.client.redirects {
        in_cluster(context.core.config)?;
    }
    context.client.readonly = false;
    reply.ok();
    Ok(Step::Done)
}
