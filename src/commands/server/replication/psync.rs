//! PSYNC and SYNC: the connection of a client becomes that of a replica, and moves to the control core.
//!
//! Errors are replied here as far as possible: once the connection has left its core, an error closes it.

use std::sync::atomic::Ordering::Relaxed;

use slotwise_dispatch::client::{Context, Step};
use slotwise_dispatch::handlers::parse;
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Reveals, Run};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::replication::SyncRequest;

use super::Outcome;

pub(super) const PSYNC: Command = Command {
    name: "PSYNC",
    arity: Arity::AtLeast(3),
    flags: Flags::ADMIN
        .and(Flags::NOSCRIPT)
        .and(Flags::NO_ASYNC_LOADING)
        .and(Flags::NO_MULTI),
    reveals: Reveals::ServerState,
    acl: Acl::NONE,
    keys: &[],
    docs: Docs {
        group: Group::Server,
        since: "2.8.0",
        complexity: "",
        summary: "Requests the replication stream from an offset. Sent by replicas.",
        arguments: &[
            Argument::string("replicationid"),
            Argument::integer("offset"),
        ],
        ..Docs::PLAIN
    },
    run: Run::Client(psync),
    ..Command::PLAIN
};

pub(super) const SYNC: Command = Command {
    name: "SYNC",
    arity: Arity::Exactly(1),
    flags: Flags::ADMIN
        .and(Flags::NOSCRIPT)
        .and(Flags::NO_ASYNC_LOADING)
        .and(Flags::NO_MULTI),
    reveals: Reveals::ServerState,
    acl: Acl::NONE,
    keys: &[],
    docs: Docs {
        group: Group::Server,
        since: "1.0.0",
        complexity: "",
        summary: "Requests a full sync followed by the replication stream. Sent by old replicas.",
        arguments: &[],
        ..Docs::PLAIN
    },
    run: Run::Client(sync),
    ..Command::PLAIN
};

fn psync(context: &mut Context<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    let status = &context.core.server.replication;
    let takes_over = args.len() > 3 && args.is(3, "FAILOVER");
    if takes_over && !status.is_replica.load(Relaxed) {
        return Err(ErrorReply::FAILOVER_OF_PRIMARY);
    }
    if !takes_over {
        may_sync(context)?;
    }
    let from = parse::integer(args, 2).inspect_err(|_| {
        log::warn!(
            "Replica {} asks for synchronization but with a wrong offset",
            context.client.peer
        );
    })?;
    Ok(Step::HandOver(SyncRequest::Partial {
        id: args.get(1).to_vec(),
        from,
        takes_over,
    }))
}

fn sync(context: &mut Context<'_>, _: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    may_sync(context)?;
    Ok(Step::HandOver(SyncRequest::Legacy))
}

/// Whether a replica can be served now; the error says why not.
fn may_sync(context: &Context<'_>) -> Result<(), ErrorReply> {
    let status = &context.core.server.replication;
    if status.failing_over.load(Relaxed) {
        return Err(ErrorReply::SYNC_WHILE_FAILING_OVER);
    }
    if status.is_replica.load(Relaxed) && !status.link_is_up.load(Relaxed) {
        return Err(ErrorReply::SYNC_WITHOUT_PRIMARY);
    }
    let facts = context.client.peer_facts.as_deref();
    if facts.is_some_and(|facts| !facts.filter.is_everything() && !facts.takes_marked) {
        return Err(ErrorReply::FILTER_WITHOUT_MARK);
    }
    Ok(())
}
