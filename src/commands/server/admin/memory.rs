//! MEMORY: what memory is used for.

use slotwise_dispatch::client::{Context, Step};
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Behavior, Command, Docs, Flags, Group, KeySpec, Run,
};
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::config::CompatVersion::{Redis7_4, Redis8_2, Redis8_8};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::job::{self, Handled, long};
use slotwise_shard::observe::{MemoryFacts, STARTUP_BYTES, ratio};
use slotwise_shard::{Shard, key_bytes};

use super::{Outcome, named_integer};

/// Elements looked at to estimate the size of a big value, when not told otherwise.
const DEFAULT_SAMPLES: i64 = 5;
/// Below so many bytes in use there is nothing to find for the doctor.
const WORTH_A_LOOK_BYTES: u64 = 5 << 20;

pub(super) const SUBCOMMANDS: &[Command] = &[
    Command {
        name: "DOCTOR",
        arity: Arity::Exactly(2),
        flags: Flags::NONE,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "4.0.0",
            complexity: "O(1)",
            summary: "Diagnoses memory problems.",
            arguments: &[],
            tips: &[
                "nondeterministic_output",
                "request_policy:all_shards",
                "response_policy:special",
            ],
            ..Docs::PLAIN
        },
        run: Run::Client(memory_doctor),
        ..Command::PLAIN
    },
    Command::help(Group::Server, "4.0.0", Acl::NONE, Run::Client(memory_help)),
    Command {
        name: "MALLOC-STATS",
        arity: Arity::Exactly(2),
        flags: Flags::NONE,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "4.0.0",
            complexity: "Grows with the memory in use, may be slow",
            summary: "Shows jemalloc's statistics.",
            arguments: &[],
            tips: &[
                "nondeterministic_output",
                "request_policy:all_shards",
                "response_policy:special",
            ],
            ..Docs::PLAIN
        },
        run: Run::Client(memory_malloc_stats),
        ..Command::PLAIN
    },
    Command {
        name: "PURGE",
        arity: Arity::Exactly(2),
        flags: Flags::NONE,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "4.0.0",
            complexity: "Grows with the memory in use, may be slow",
            summary: "Returns unused memory to the operating system.",
            arguments: &[],
            tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
            ..Docs::PLAIN
        },
        run: Run::Client(memory_purge),
        ..Command::PLAIN
    },
    Command {
        name: "STATS",
        arity: Arity::Exactly(2),
        flags: Flags::NONE,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "4.0.0",
            complexity: "O(1)",
            summary: "Shows a breakdown of memory usage.",
            arguments: &[],
            tips: &[
                "nondeterministic_output",
                "request_policy:all_shards",
                "response_policy:special",
            ],
            ..Docs::PLAIN
        },
        run: Run::Client(memory_stats),
        ..Command::PLAIN
    },
    Command {
        name: "USAGE",
        behavior: Behavior::IgnoresValues,
        arity: Arity::AtLeast(3),
        flags: Flags::READONLY,
        acl: Acl::NONE,
        keys: &[KeySpec::one(2, Access::RO)],
        docs: Docs {
            group: Group::Server,
            since: "4.0.0",
            complexity: "O(N) in the number of samples",
            summary: "Estimates the memory that a key and its value use, in bytes.",
            arguments: &[
                Argument::key("key"),
                Argument::integer("count").token("SAMPLES").optional(),
            ],
            ..Docs::PLAIN
        },
        run: Run::Shard(long!(memory_usage)),
        ..Command::PLAIN
    },
];

fn memory_usage(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let mut samples = DEFAULT_SAMPLES;
    let mut at = 3;
    while at < args.len() {
        if !args.is(at, "SAMPLES") || at + 1 >= args.len() {
            return Err(ErrorReply::SYNTAX);
        }
        samples = parse_i64(args.get(at + 1)).ok_or(ErrorReply::NOT_INTEGER)?;
        if samples < 0 {
            return Err(ErrorReply::SYNTAX);
        }
        at += 2;
    }
    let Some(entry) = shard.peek(args.db(), &args.key(2)) else {
        reply.null();
        return Ok(None);
    };
    let value = entry.boxed_in_memory().filter(|it| it.module().is_none());
    let sampled = if samples == 0 {
        usize::MAX
    } else {
        samples as usize
    };
    job::read(
        entry,
        args,
        reply,
        value.map_or(0, |it| it.elements().min(sampled)),
        move |entry, _, reply| {
            reply.count(key_bytes(entry, samples as usize));
            Ok(())
        },
    )
}

fn memory_stats(context: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let server = context.core.server;
    let memory = MemoryFacts::now(server);
    let databases: Vec<usize> = (0..context.core.config.databases as usize)
        .filter(|db| {
            server
                .observatory
                .sum(|core| core.keys.get(*db).map_or(0, |keys| keys.get()))
                > 0
        })
        .collect();
    let interpreters = server
        .observatory
        .sum(|core| core.lua_eval_bytes.get() + core.lua_function_bytes.get())
        + server.scripts.stateful_bytes();
    let mut newer = vec![
        (Redis7_4, "overhead.db.hashtable.lut", memory.tables),
        (Redis7_4, "overhead.db.hashtable.rehashing", 0),
        (Redis7_4, "db.dict.rehashing.count", 0),
        (Redis7_4, "allocator.muzzy", memory.allocator.muzzy),
        (Redis8_2, "replica.fullsync.buffer", 0),
        (Redis8_2, "script.VMs", interpreters),
        (
            Redis8_8,
            "clients.normal.shared",
            server.observatory.sum(|core| core.output_shared.get()),
        ),
        (
            Redis8_8,
            "clients.normal.unshared",
            server.observatory.sum(|core| core.output_unshared.get()),
        ),
    ];
    newer.retain(|(since, ..)| context.core.config.compat_version.is_at_least(*since));
    reply.map(27 + databases.len() + newer.len());
    let mut put = |name: &str, bytes: u64| named_integer(reply, name, bytes as i64);
    put("peak.allocated", memory.peak);
    put("total.allocated", memory.used);
    put("startup.allocated", STARTUP_BYTES);
    put("replication.backlog", memory.backlog);
    put("clients.slaves", memory.replicas);
    put("clients.normal", memory.clients);
    put("cluster.links", 0);
    put("aof.buffer", 0);
    put("lua.caches", 0);
    put("functions.caches", 0);
    for db in databases {
        // Tables are counted together; each database answers for its part of the keys.
        let keys = server
            .observatory
            .sum(|core| core.keys.get(db).map_or(0, |keys| keys.get()));
        let share = u128::from(memory.tables) * u128::from(keys) / u128::from(memory.keys.max(1));
        reply.bulk(format!("db.{db}").as_bytes());
        reply.map(3);
        named_integer(reply, "overhead.hashtable.main", share as i64);
        named_integer(reply, "overhead.hashtable.expires", 0);
        named_integer(reply, "overhead.hashtable.slot-to-keys", 0);
    }
    let mut put = |name: &str, bytes: u64| named_integer(reply, name, bytes as i64);
    put("overhead.total", memory.overhead());
    put("keys.count", memory.keys);
    put("keys.bytes-per-key", memory.bytes_per_key());
    put("dataset.bytes", memory.dataset());
    named_double(reply, "dataset.percentage", memory.dataset_percentage());
    named_double(reply, "peak.percentage", memory.peak_percentage());
    let allocator = &memory.allocator;
    named_integer(reply, "allocator.allocated", allocator.allocated as i64);
    named_integer(reply, "allocator.active", allocator.active as i64);
    named_integer(reply, "allocator.resident", allocator.resident as i64);
    for (times_name, bytes_name, whole, part) in [
        (
            "allocator-fragmentation.ratio",
            "allocator-fragmentation.bytes",
            allocator.active,
            allocator.allocated,
        ),
        (
            "allocator-rss.ratio",
            "allocator-rss.bytes",
            allocator.resident,
            allocator.active,
        ),
        (
            "rss-overhead.ratio",
            "rss-overhead.bytes",
            memory.resident,
            allocator.resident,
        ),
        (
            "fragmentation",
            "fragmentation.bytes",
            memory.resident,
            memory.used,
        ),
    ] {
        let (times, bytes) = ratio(whole, part);
        named_double(reply, times_name, times);
        named_integer(reply, bytes_name, bytes);
    }
    for (_, name, value) in newer {
        named_integer(reply, name, value as i64);
    }
    Ok(Step::Done)
}

fn named_double(reply: &mut Reply<'_>, name: &str, value: f64) {
    reply.bulk(name.as_bytes());
    reply.double(value);
}

fn memory_doctor(context: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let memory = MemoryFacts::now(context.core.server);
    let mut report = String::new();
    if memory.used < WORTH_A_LOOK_BYTES {
        report.push_str("There is too little data to diagnose memory usage.\n");
    } else {
        if memory.peak as f64 / memory.used as f64 > 1.5 {
            report.push_str(
                "- High peak: memory usage was far above its current level, and the allocator may still hold those \
                 pages. Run MEMORY PURGE to release them.\n",
            );
        }
        let fragmentation = ratio(memory.allocator.active, memory.allocator.allocated);
        if fragmentation.0 > 1.1 && fragmentation.1 > 10 << 20 {
            report.push_str("- High fragmentation: allocator pages are only partly used, typically after many values of \
             different sizes were deleted. See activedefrag and active-defrag-ignore-bytes.\n");
        }
        let overhead = ratio(memory.resident, memory.allocator.resident);
        if overhead.0 > 1.1 && overhead.1 > 10 << 20 {
            report.push_str("- High RSS overhead: much memory is in use outside the allocator, such as kernel or thread buffers.\n");
        }
        if memory.clients > memory.used / 4 {
            report.push_str(
                "- Large client buffers: look for large output buffers in CLIENT LIST.\n",
            );
        }
        if report.is_empty() {
            report.push_str("No memory problems were found.\n");
        }
    }
    reply.verbatim("txt", report.as_bytes());
    Ok(Step::Done)
}

fn memory_malloc_stats(_: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.verbatim("txt", &slotwise_foundation::base::allocator::report());
    Ok(Step::Done)
}

fn memory_purge(context: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    slotwise_foundation::base::allocator::purge();
    context.core.server.observatory.allocator.refresh();
    reply.ok();
    Ok(Step::Done)
}

fn memory_help(_: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.help(
        "MEMORY",
        &[
            ("DOCTOR", &["Diagnoses memory problems."]),
            ("MALLOC-STATS", &["Shows jemalloc's statistics."]),
            ("PURGE", &["Returns unused memory to the operating system."]),
            ("STATS", &["Shows a breakdown of memory usage."]),
            (
                "USAGE <key> [SAMPLES <count>]",
                &[
                    "Estimates a key's memory in bytes, sampling <count> elements of a large value",
                    "(default: 5, 0 means all).",
                ],
            ),
        ],
    );
    Ok(Step::Done)
}
