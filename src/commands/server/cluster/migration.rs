//! The commands of atomic slot migration, as Redis 8.4 and Valkey 9.0 define them.
//!
//! Those that manage jobs run on the control core. TRIMSLOTS and FLUSHSLOT from a primary or an AOF are applied with or without
//! cluster mode, and regardless of slot ownership, which may lag behind the stream.

use slotwise_cluster::SlotSet;
use slotwise_cluster::migration::{Message, wire};
use slotwise_dispatch::client::{Context, Step};
use slotwise_dispatch::handlers::parse;
use slotwise_dispatch::spec::{Acl, Argument, Arity, Behavior, Command, Docs, Flags, Group, Run};
use slotwise_foundation::base::slot::{SLOTS, Slot};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::Shards;
use slotwise_shard::replication::{SlotsRequest, SyncRequest};

use super::{Outcome, ask, ask_control, in_cluster};

const ADMIN: Flags = Flags::ADMIN.and(Flags::STALE).and(Flags::NO_ASYNC_LOADING);
const RANGES: &[Argument] = &[
    Argument::integer("start-slot"),
    Argument::integer("end-slot"),
];
const JOBS: &[Argument] = &[
    Argument::string("task-id").token("ID"),
    Argument::word("all", "ALL"),
];

pub(super) const MIGRATION: Command = Command {
    name: "MIGRATION",
    arity: Arity::AtLeast(4),
    flags: ADMIN,
    acl: Acl::NONE,
    keys: &[],
    docs: Docs {
        group: Group::Cluster,
        since: "8.4.0",
        complexity: "O(N) where N is the number of slots",
        summary: "Starts an atomic import of slots, or shows or cancels migrations.",
        arguments: &[Argument::one_of(
            "subcommand",
            &[
                Argument::block("import", RANGES).token("IMPORT").multiple(),
                Argument::one_of("cancel", JOBS).token("CANCEL"),
                Argument::one_of("status", JOBS).token("STATUS"),
            ],
        )],
        ..Docs::PLAIN
    },
    run: Run::Client(ask),
    ..Command::PLAIN
};

pub(super) const MIGRATESLOTS: Command = Command {
    name: "MIGRATESLOTS",
    arity: Arity::AtLeast(4),
    flags: ADMIN,
    acl: Acl::NONE,
    keys: &[],
    docs: Docs {
        group: Group::Cluster,
        since: "9.0.0",
        complexity: "O(N) where N is the number of slots",
        summary: "Starts atomic exports of slots to other nodes.",
        arguments: &[Argument::block(
            "migration",
            &[
                Argument::block("range", RANGES)
                    .token("SLOTSRANGE")
                    .multiple(),
                Argument::string("node-id").token("NODE"),
            ],
        )
        .multiple()],
        ..Docs::PLAIN
    },
    run: Run::Client(ask),
    ..Command::PLAIN
};

pub(super) const GETSLOTMIGRATIONS: Command = Command {
    name: "GETSLOTMIGRATIONS",
    arity: Arity::Exactly(2),
    flags: ADMIN,
    acl: Acl::NONE,
    keys: &[],
    docs: Docs {
        group: Group::Cluster,
        since: "9.0.0",
        complexity: "O(N) where N is the number of migrations",
        summary: "Lists running and recent atomic slot migrations.",
        arguments: &[],
        ..Docs::PLAIN
    },
    run: Run::Client(ask),
    ..Command::PLAIN
};

pub(super) const CANCELSLOTMIGRATIONS: Command = Command {
    name: "CANCELSLOTMIGRATIONS",
    docs: Docs {
        summary: "Cancels the atomic slot exports of this node.",
        ..GETSLOTMIGRATIONS.docs
    },
    ..GETSLOTMIGRATIONS
};

pub(super) const REBALANCE: Command = Command {
    name: "REBALANCE",
    arity: Arity::AtLeast(3),
    docs: Docs {
        since: "8.8.0",
        complexity: "O(N) where N is the number of nodes",
        summary: "Shows the state or the plan of automatic rebalancing, or gets or sets a primary's weight.",
        arguments: &[Argument::one_of(
            "subcommand",
            &[
                Argument::word("status", "STATUS"),
                Argument::word("plan", "PLAN"),
                Argument::block(
                    "weight-block",
                    &[
                        Argument::word("weight", "WEIGHT"),
                        Argument::integer("value").optional(),
                    ],
                ),
            ],
        )],
        ..GETSLOTMIGRATIONS.docs
    },
    ..GETSLOTMIGRATIONS
};

pub(super) const TRIMSLOTS: Command = Command {
    name: "TRIMSLOTS",
    behavior: Behavior::TrimsSlots,
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.and(Flags::SYSTEM),
    acl: Acl::KEYSPACE.and(Acl::DANGEROUS),
    keys: &[],
    docs: Docs {
        group: Group::Server,
        since: "8.4.0",
        complexity: "O(N) where N is the number of keys in the slots",
        summary: "Deletes the keys of slot ranges. They must belong to another node.",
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
    run: Run::whole(trimslots),
    ..Command::PLAIN
};

pub(super) const FLUSHSLOT: Command = Command {
    name: "FLUSHSLOT",
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.and(Flags::ADMIN).and(Flags::SYSTEM),
    behavior: Behavior::FlushesSlot,
    acl: Acl::KEYSPACE,
    keys: &[],
    docs: Docs {
        group: Group::Cluster,
        since: "9.0.0",
        complexity: "O(N) where N is the number of keys in the slot",
        summary: "Deletes the keys of a slot.",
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
    run: Run::whole(flushslot),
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
        summary: "Carries the protocol of atomic slot migration between nodes.",
        arguments: &[Argument::string("argument").multiple()],
        ..Docs::PLAIN
    },
    run: Run::Client(syncslots),
    ..Command::PLAIN
};

/// The slots whose keys a request deletes, if it is a valid TRIMSLOTS or CLUSTER FLUSHSLOT.
pub fn deleted_slots(command: &Command, args: &Args<'_>) -> Option<SlotSet> {
    match command.behavior {
        Behavior::TrimsSlots => trimmed_slots(args).ok(),
        Behavior::FlushesSlot => flushed_slot(args).ok(),
        _ => None,
    }
}

fn trimmed_slots(args: &Args<'_>) -> Result<SlotSet, ErrorReply> {
    if !args.is(1, "RANGES") {
        return Err(ErrorReply::MISSING_RANGES);
    }
    if parse::integer(args, 2)?.checked_mul(2) != Some(args.len() as i64 - 3) {
        return Err(ErrorReply::INVALID_RANGE_COUNT);
    }
    wire::ranges(&args.iter_from(3).collect::<Vec<_>>())
}

fn trimslots(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let slots = trimmed_slots(args)?;
    let any = shards.any();
    if let Some(map) = any.slot_map.as_ref().filter(|_| !any.replaying)
        && let Some(slot) = slots.iter().find(|slot| map.is_here(*slot))
    {
        return Err(ErrorReply::slot_is_served(slot));
    }
    flush(shards, args, &slots, reply)
}

fn flushslot(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    flush(shards, args, &flushed_slot(args)?, reply)
}

fn flushed_slot(args: &Args<'_>) -> Result<SlotSet, ErrorReply> {
    let slot = slot_at(args, 2)?;
    match args.len() {
        3 => {}
        4 if args.is(3, "SYNC") || args.is(3, "ASYNC") => {}
        _ => return Err(ErrorReply::SYNTAX),
    }
    Ok(SlotSet::range(slot, slot))
}

/// From a primary, this only describes a job: imported keys and their cleanup arrive as ordinary writes. From any other client it
/// turns the connection into a migration channel.
fn syncslots(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let message = Message::parse(&args.iter_from(2).collect::<Vec<_>>());
    if args.caller.primary {
        let is_notice = matches!(
            message,
            Ok(Message::Task(_) | Message::Establish(..) | Message::Finish(..))
        );
        if is_notice && context.core.config.cluster_enabled {
            return Ok(ask_control(args));
        }
        reply.ok();
        return Ok(Step::Done);
    }
    in_cluster(context.core.config)?;
    match message? {
        first @ (Message::Introduce(_) | Message::OpenSnapshot(_) | Message::Establish(..))
            if !args.caller.deny_blocking =>
        {
            let request = SlotsRequest::Message(Box::new(first));
            Ok(Step::HandOver(SyncRequest::Slots(request)))
        }
        _ => Err(ErrorReply::NOT_A_MIGRATION_LINK),
    }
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
    // Redis and Valkey do not know each other's command, so a client's is propagated key by key.
    let by_key = !shards.any().replaying;
    if by_key {
        in_cluster(&shards.any().config)?;
    }
    let parts: Vec<&[u8]> = args.iter_from(0).collect();
    for shard in shards.iter_mut() {
        for db in 0..shard.keyspace.databases() {
            shard.flush_slots(db, slots, by_key);
        }
    }
    if !by_key {
        shards.record_everywhere(args.db(), &parts);
    }
    reply.ok();
    Ok(())
}
