//! Slot commands that Redis 8.4 and Valkey 9.0 write to their replicas and AOFs, mostly during atomic slot migration.
//!
//! They are applied with or without cluster mode, and regardless of slot ownership, which may lag behind the stream. Clients
//! cannot run them.

use crate::base::slot::{SLOTS, Slot};
use crate::cluster::SlotSet;
use crate::command::client::{Context, Step};
use crate::command::parse;
use crate::command::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Run};
use crate::resp::request::Args;
use crate::resp::{ErrorReply, Reply};
use crate::shard::Shards;

use super::Outcome;

pub(super) const TRIMSLOTS: Command = Command {
    name: "TRIMSLOTS",
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.and(Flags::SYSTEM),
    acl: Acl::KEYSPACE.and(Acl::DANGEROUS),
    keys: &[],
    docs: Docs {
        group: Group::Server,
        since: "8.4.0",
        complexity: "O(N) where N is the number of keys in the slots",
        summary: "Deletes the keys of slot ranges. Only accepted from a primary.",
        arguments: &[
            Argument::integer("numranges").token("RANGES"),
            Argument::block(
                "slots",
                &[Argument::integer("startslot"), Argument::integer("endslot")],
            )
            .multiple(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Whole(trimslots),
    ..Command::PLAIN
};

pub(super) const FLUSHSLOT: Command = Command {
    name: "FLUSHSLOT",
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.and(Flags::ADMIN).and(Flags::SYSTEM),
    acl: Acl::KEYSPACE,
    keys: &[],
    docs: Docs {
        group: Group::Cluster,
        since: "9.0.0",
        complexity: "O(N) where N is the number of keys in the slot",
        summary: "Deletes the keys of a slot. Only accepted from a primary.",
        arguments: &[
            Argument::integer("slot"),
            Argument::one_of(
                "flush-type",
                &[
                    Argument::word("async", "ASYNC"),
                    Argument::word("sync", "SYNC"),
                ],
            )
            .optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Whole(flushslot),
    ..Command::PLAIN
};

pub(super) const SYNCSLOTS: Command = Command {
    name: "SYNCSLOTS",
    arity: Arity::AtLeast(3),
    flags: Flags::ADMIN.and(Flags::STALE).and(Flags::SYSTEM),
    acl: Acl::NONE,
    keys: &[],
    docs: Docs {
        group: Group::Cluster,
        since: "8.4.0",
        complexity: "O(1)",
        summary: "Reports the progress of an atomic slot migration. Only accepted from a primary.",
        arguments: &[Argument::string("argument").multiple()],
        ..Docs::PLAIN
    },
    run: Run::Client(syncslots),
    ..Command::PLAIN
};

fn trimslots(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let bounds = parse::integer(args, 2)?.checked_mul(2);
    if !args.is(1, "RANGES") || bounds != Some(args.len() as i64 - 3) {
        return Err(ErrorReply::SYNTAX);
    }
    let mut slots = SlotSet::default();
    for at in (3..args.len()).step_by(2) {
        let (first, last) = (slot_at(args, at)?, slot_at(args, at + 1)?);
        if first > last {
            return Err(ErrorReply::slot_range(first, last));
        }
        if let Some(slot) = (first..=last).find(|slot| !slots.insert(*slot)) {
            return Err(ErrorReply::slot_is_repeated(slot));
        }
    }
    flush(shards, args, &slots, reply)
}

fn flushslot(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let slot = slot_at(args, 2)?;
    match args.len() {
        3 => {}
        4 if args.is(3, "SYNC") || args.is(3, "ASYNC") => {}
        _ => return Err(ErrorReply::SYNTAX),
    }
    flush(shards, args, &SlotSet::range(slot, slot), reply)
}

/// Changes no data: imported keys arrive as ordinary writes, and the primary propagates the cleanup of a failed import.
fn syncslots(_: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if !args.caller.primary {
        return Err(ErrorReply::ONLY_FROM_PRIMARY);
    }
    reply.ok();
    Ok(Step::Done)
}

fn slot_at(args: &Args<'_>, at: usize) -> Result<Slot, ErrorReply> {
    let slot = Slot::try_from(parse::integer(args, at)?).ok();
    slot.filter(|slot| usize::from(*slot) < SLOTS)
        .ok_or(ErrorReply::INVALID_SLOT)
}

fn flush(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    slots: &SlotSet,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    if !shards.any().replaying {
        return Err(ErrorReply::ONLY_FROM_PRIMARY);
    }
    let parts: Vec<&[u8]> = args.iter_from(0).collect();
    for shard in shards.iter_mut() {
        for db in 0..shard.keyspace.databases() {
            shard.flush_slots(db, slots);
        }
        shard.effects.record_everywhere(args.db(), &parts);
    }
    reply.ok();
    Ok(())
}
