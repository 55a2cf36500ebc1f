//! CLIENT MAINT_NOTIFICATIONS, by which a client asks to be told of failovers (`cluster/notices.rs`).
//!
//! It succeeds even while `cluster-maint-notifications` is off. Libraries send it only when they connect, so turning the directive on
//! would otherwise not reach the existing connections.

use super::client::on_or_off;
use slotwise_dispatch::client::{Context, Step};
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Run};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};

/// They apply only to MOVING, which is never sent. SMIGRATED has to name nodes as CLUSTER SLOTS does.
const ENDPOINT_TYPES: [&str; 5] = [
    "INTERNAL-IP",
    "INTERNAL-FQDN",
    "EXTERNAL-IP",
    "EXTERNAL-FQDN",
    "NONE",
];

pub(super) const MAINT_NOTIFICATIONS: Command = Command {
    name: "MAINT_NOTIFICATIONS",
    arity: Arity::AtLeast(3),
    // Libraries send it while they connect, whatever the state of the server.
    flags: Flags::NOSCRIPT
        .and(Flags::LOADING)
        .and(Flags::STALE)
        .and(Flags::ALLOW_BUSY)
        .and(Flags::NOT_ON_SENTINEL),
    acl: Acl::CONNECTION,
    keys: &[],
    docs: Docs {
        group: Group::Connection,
        since: "8.0.0",
        complexity: "O(1)",
        summary: "Subscribes to SMIGRATED pushes, which name the successor of a failed primary.",
        arguments: &[
            Argument::one_of(
                "enabled",
                &[Argument::word("on", "ON"), Argument::word("off", "OFF")],
            ),
            Argument::string("type")
                .token("MOVING-ENDPOINT-TYPE")
                .optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Client(client_maint_notifications),
    ..Command::PLAIN
};

fn client_maint_notifications(
    context: &mut Context<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Step, ErrorReply> {
    let is_on = on_or_off(args)?;
    let has_type = args.len() == 5
        && args.is(3, "MOVING-ENDPOINT-TYPE")
        && ENDPOINT_TYPES.iter().any(|it| args.is(4, it));
    if args.len() > 3 && !has_type {
        return Err(ErrorReply::SYNTAX);
    }
    context.client.gets_notices = is_on;
    reply.ok();
    Ok(Step::Done)
}
