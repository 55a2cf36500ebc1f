//! Transaction commands. They only change the state of the client, or return what is to be done. The engine watches
//! keys and runs the queue, since only it knows the shards.

use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};

use slotwise_dispatch::client::{Context, Multi, Step};
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Behavior, Command, Docs, Flags, Group, KeySpec, Run,
};

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "MULTI",
        behavior: Behavior::Multi,
        arity: Arity::Exactly(1),
        flags: Flags::NOSCRIPT
            .and(Flags::BATCHABLE)
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::FAST)
            .and(Flags::ALLOW_BUSY)
            .and(Flags::IMMEDIATE)
            .and(Flags::QUICK)
            .and(Flags::IN_STREAM),
        acl: Acl::TRANSACTION,
        keys: &[],
        docs: Docs {
            group: Group::Transactions,
            since: "1.2.0",
            complexity: "O(1)",
            summary: "Begins a transaction: the commands that follow are queued.",
            arguments: &[],
            ..Docs::PLAIN
        },
        run: Run::Client(multi),
        ..Command::PLAIN
    },
    Command {
        name: "EXEC",
        behavior: Behavior::Exec,
        arity: Arity::Exactly(1),
        flags: Flags::NOSCRIPT
            .and(Flags::BATCHABLE)
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::SKIP_SLOWLOG)
            .and(Flags::IMMEDIATE)
            .and(Flags::IN_STREAM),
        acl: Acl::TRANSACTION,
        keys: &[],
        docs: Docs {
            group: Group::Transactions,
            since: "1.2.0",
            complexity: "That of the queued commands",
            summary: "Runs the commands queued since MULTI atomically.",
            arguments: &[],
            ..Docs::PLAIN
        },
        run: Run::Client(exec),
        ..Command::PLAIN
    },
    Command {
        name: "DISCARD",
        behavior: Behavior::Discard,
        arity: Arity::Exactly(1),
        flags: Flags::NOSCRIPT
            .and(Flags::BATCHABLE)
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::FAST)
            .and(Flags::ALLOW_BUSY)
            .and(Flags::IMMEDIATE),
        acl: Acl::TRANSACTION,
        keys: &[],
        docs: Docs {
            group: Group::Transactions,
            since: "2.0.0",
            complexity: "O(N) in the number of queued commands",
            summary: "Drops the commands queued since MULTI.",
            arguments: &[],
            ..Docs::PLAIN
        },
        run: Run::Client(discard),
        ..Command::PLAIN
    },
    Command {
        name: "WATCH",
        behavior: Behavior::Watch,
        arity: Arity::AtLeast(2),
        flags: Flags::NOSCRIPT
            .and(Flags::BATCHABLE)
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::FAST)
            .and(Flags::ALLOW_BUSY)
            .and(Flags::IMMEDIATE)
            .and(Flags::QUICK),
        acl: Acl::TRANSACTION,
        keys: &[KeySpec::range(1, -1, 1, Access::RO)],
        docs: Docs {
            group: Group::Transactions,
            since: "2.2.0",
            complexity: "O(1) per key",
            summary: "Makes the next EXEC fail if any of the given keys changes.",
            arguments: &[Argument::key("key").multiple()],
            ..Docs::PLAIN
        },
        run: Run::Client(watch),
        ..Command::PLAIN
    },
    Command {
        name: "UNWATCH",
        behavior: Behavior::Unwatch,
        arity: Arity::Exactly(1),
        flags: Flags::NOSCRIPT
            .and(Flags::BATCHABLE)
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::FAST)
            .and(Flags::ALLOW_BUSY)
            .and(Flags::QUICK),
        acl: Acl::TRANSACTION,
        keys: &[],
        docs: Docs {
            group: Group::Transactions,
            since: "2.2.0",
            complexity: "O(1)",
            summary: "Stops watching all keys.",
            arguments: &[],
            ..Docs::PLAIN
        },
        run: Run::Client(unwatch),
        ..Command::PLAIN
    },
];

fn multi(
    context: &mut Context<'_>,
    _: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Step, ErrorReply> {
    if context.client.multi.is_some() {
        return Err(ErrorReply::NESTED_MULTI);
    }
    context.client.multi = Some(Box::<Multi>::default());
    reply.ok();
    Ok(Step::Done)
}

fn exec(context: &mut Context<'_>, _: &Args<'_>, _: &mut Reply<'_>) -> Result<Step, ErrorReply> {
    match &context.client.multi {
        None => Err(ErrorReply::EXEC_WITHOUT_MULTI),
        Some(multi) if multi.refused => {
            context.client.multi = None;
            Ok(Step::Fail(ErrorReply::EXEC_ABORT))
        }
        Some(_) => Ok(Step::Exec),
    }
}

fn discard(
    context: &mut Context<'_>,
    _: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Step, ErrorReply> {
    if context.client.multi.take().is_none() {
        return Err(ErrorReply::DISCARD_WITHOUT_MULTI);
    }
    reply.ok();
    Ok(Step::Unwatch)
}

fn watch(context: &mut Context<'_>, _: &Args<'_>, _: &mut Reply<'_>) -> Result<Step, ErrorReply> {
    if context.client.multi.is_some() {
        return Err(ErrorReply::WATCH_IN_MULTI);
    }
    Ok(Step::Watch)
}

fn unwatch(_: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Result<Step, ErrorReply> {
    reply.ok();
    Ok(Step::Unwatch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::desk::Desk;

    #[test]
    fn a_transaction_begins_once_and_ends_by_exec_or_discard() {
        let mut desk = Desk::new();
        assert_eq!(desk.line("EXEC"), "-ERR EXEC without MULTI\r\n");
        assert_eq!(desk.line("DISCARD"), "-ERR DISCARD without MULTI\r\n");
        assert_eq!(desk.line("MULTI"), "+OK\r\n");
        assert_eq!(desk.line("MULTI"), "-ERR MULTI calls can not be nested\r\n");
        assert_eq!(
            desk.line("WATCH k"),
            "-ERR WATCH inside MULTI is not allowed\r\n"
        );
        assert!(matches!(desk.step("EXEC"), Ok(Step::Exec)));
        assert_eq!(desk.line("DISCARD"), "+OK\r\n");
        assert!(matches!(desk.step("WATCH k"), Ok(Step::Watch)));
    }

    #[test]
    fn exec_after_a_refused_command_drops_the_queue() {
        let mut desk = Desk::new();
        desk.line("MULTI");
        desk.client.multi.as_mut().unwrap().refused = true;
        assert!(
            matches!(desk.step("EXEC"), Ok(Step::Fail(error)) if error == ErrorReply::EXEC_ABORT)
        );
        assert!(desk.client.multi.is_none());
    }
}
