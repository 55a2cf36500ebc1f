//! BACKUP (Redis 8.10). The control core does the work (`control/backup`).

use std::os::unix::ffi::OsStrExt;

use super::Outcome;
use slotwise_dispatch::client::{ClientFn, Context, Step, ok_or_failed};
use slotwise_dispatch::spec::{Acl, Arity, Command, Docs, Flags, Group, Reveals, Run};
use slotwise_foundation::resp::Reply;
use slotwise_foundation::resp::request::Args;
use slotwise_shard::mesh::control_message::{BackupOrder, ControlAsk};
use slotwise_shard::mesh::message::Ask;

const SINCE: &str = "8.10.0";
const FLAGS: Flags = Flags::ADMIN.and(Flags::NOSCRIPT).and(Flags::STALE);

pub(super) const BACKUP: Command = Command {
    name: "BACKUP",
    arity: Arity::AtLeast(2),
    reveals: Reveals::ServerState,
    docs: docs("Groups the subcommands that write a backup to the server's disk."),
    run: Run::CONTAINER,
    subcommands: &[
        subcommand(
            "ABORT",
            "Cancels a backup that is not sealed.",
            |_, _, _| ask(BackupOrder::Abort),
        ),
        subcommand("CLEANUP", "Deletes the files of a backup.", |_, _, _| {
            ask(BackupOrder::Cleanup)
        }),
        Command::help(Group::Server, SINCE, Acl::NONE, Run::Client(help)),
        subcommand(
            "LIST",
            "Lists the files of a backup that are ready to be copied.",
            list,
        ),
        // The writes of a running transaction are not in the replication stream yet.
        Command {
            flags: FLAGS.and(Flags::NO_MULTI),
            ..subcommand(
                "SEAL",
                "Completes a backup with all writes so far.",
                |_, _, _| ask(BackupOrder::Seal),
            )
        },
        subcommand(
            "START",
            "Takes a snapshot, and records the writes after it.",
            |_, _, _| ask(BackupOrder::Start),
        ),
        subcommand("STATUS", "Returns the state of the backup.", status),
    ],
    ..Command::PLAIN
};

const fn docs(summary: &'static str) -> Docs {
    Docs {
        group: Group::Server,
        since: SINCE,
        complexity: "O(1); the files are written in the background",
        summary,
        ..Docs::PLAIN
    }
}

const fn subcommand(name: &'static str, summary: &'static str, run: ClientFn) -> Command {
    Command {
        name,
        arity: Arity::Exactly(2),
        flags: FLAGS,
        docs: docs(summary),
        run: Run::Client(run),
        ..Command::PLAIN
    }
}

fn ask(order: BackupOrder) -> Outcome {
    Ok(Step::Ask {
        ask: Ask::Control(ControlAsk::Backup(order)),
        then: ok_or_failed,
    })
}

fn list(context: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let files = context.core.server.persistence.backup().complete_files();
    reply.array(files.len());
    files
        .iter()
        .for_each(|path| reply.bulk(path.as_os_str().as_bytes()));
    Ok(Step::Done)
}

fn status(context: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let status = context.core.server.persistence.backup();
    reply.map(4);
    for text in ["state", status.state.name(), "error", &status.error] {
        reply.bulk(text.as_bytes());
    }
    for (name, ms) in [("start_time", status.start_ms), ("end_time", status.end_ms)] {
        reply.bulk(name.as_bytes());
        reply.integer(ms / 1000);
    }
    Ok(Step::Done)
}

fn help(_: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let subcommands = BACKUP.subcommands.iter().filter(|it| it.name != "HELP");
    let lines: Vec<_> = subcommands
        .map(|it| (it.name, std::slice::from_ref(&it.docs.summary)))
        .collect();
    reply.help("BACKUP", &lines);
    Ok(Step::Done)
}
