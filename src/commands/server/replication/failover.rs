//! FAILOVER: makes one of this primary's replicas the primary. The control core does it; this file parses the arguments.

use std::sync::atomic::Ordering::Relaxed;

use slotwise_dispatch::client::{Context, Step, ok_or_failed};
use slotwise_dispatch::handlers::parse;
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Reveals, Run};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::mesh::control_message::{ControlAsk, FailoverOrder};
use slotwise_shard::mesh::message::Ask;

use super::Outcome;

pub(super) const FAILOVER: Command = Command {
    name: "FAILOVER",
    arity: Arity::AtLeast(1),
    flags: Flags::ADMIN.and(Flags::NOSCRIPT).and(Flags::STALE),
    reveals: Reveals::ServerState,
    acl: Acl::NONE,
    keys: &[],
    docs: Docs {
        group: Group::Server,
        since: "6.2.0",
        complexity: "O(1)",
        summary: "Swaps the roles of this primary and one of its replicas.",
        arguments: &[
            Argument::block(
                "target",
                &[
                    Argument::string("host"),
                    Argument::integer("port"),
                    Argument::word("force", "FORCE").optional(),
                ],
            )
            .token("TO")
            .optional(),
            Argument::word("abort", "ABORT").optional(),
            Argument::integer("milliseconds")
                .token("TIMEOUT")
                .optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Client(failover),
    ..Command::PLAIN
};

fn failover(context: &mut Context<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    if context.core.config.cluster_enabled {
        return Err(ErrorReply::CLUSTER_FAILOVER);
    }
    if context.core.config.is_group() {
        return Err(ErrorReply::GROUP_ROLE);
    }
    let order = match args.len() == 2 && args.is(1, "ABORT") {
        true => FailoverOrder::Abort,
        false => begin(context, args)?,
    };
    Ok(Step::Ask {
        ask: Ask::Control(ControlAsk::Failover(order)),
        then: ok_or_failed,
    })
}

fn begin(context: &Context<'_>, args: &Args<'_>) -> Result<FailoverOrder, ErrorReply> {
    let (mut timeout_ms, mut target, mut force) = (None, None, false);
    let mut at = 1;
    while at < args.len() {
        let left = args.len() - at - 1;
        if args.is(at, "TIMEOUT") && left >= 1 && timeout_ms.is_none() {
            let ms = parse::integer(args, at + 1)?;
            if ms <= 0 {
                return Err(ErrorReply::FAILOVER_TIMEOUT);
            }
            timeout_ms = Some(ms);
            at += 2;
        } else if args.is(at, "TO") && left >= 2 && target.is_none() {
            let port = parse::integer(args, at + 2)?;
            let host = String::from_utf8_lossy(args.get(at + 1)).into_owned();
            target = Some((host, port));
            at += 3;
        } else if args.is(at, "FORCE") && !force {
            force = true;
            at += 1;
        } else {
            return Err(ErrorReply::SYNTAX);
        }
    }
    // The control core checks what depends on the moment. In Redis's order a failover that is under way comes first.
    let status = &context.core.server.replication;
    if status.failing_over.load(Relaxed) {
        return Err(ErrorReply::FAILOVER_UNDER_WAY);
    }
    if status.is_replica.load(Relaxed) {
        return Err(ErrorReply::FAILOVER_OF_REPLICA);
    }
    Ok(FailoverOrder::Begin {
        target,
        timeout_ms,
        force,
    })
}
