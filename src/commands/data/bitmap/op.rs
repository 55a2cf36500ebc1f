//! BITOP: whole strings combined bit by bit.

use std::borrow::Cow;

use crate::data::string::with_bytes;
use slotwise_dispatch::handlers::derived::{self, Replayable};
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Behavior, Command, Docs, Flags, Group, KeySpec, Run,
};
use slotwise_foundation::base::number::format_i64;
use slotwise_foundation::resp::request::{Args, Key};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::bitmap::{self, Combine};
use slotwise_foundation::structures::entry::{INLINE_MAX, NewValue, Payload, Text};
use slotwise_shard::job::{self, Handled, long};
use slotwise_shard::{Class, Shards};
use slotwise_store::keyspace::KeyEntry;

pub(super) const BITOP: Command = Command {
    name: "BITOP",
    behavior: Behavior::LongWrite,
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.and(Flags::DENYOOM),
    acl: Acl::BITMAP,
    keys: &[
        KeySpec::one(2, Access::OW.and(Access::UPDATE)),
        KeySpec::range(3, -1, 1, Access::RO.and(Access::ACCESS)),
    ],
    docs: Docs {
        group: Group::Bitmap,
        since: "2.6.0",
        complexity: "O(N)",
        summary: "Stores the result of a bitwise operation on strings.",
        arguments: &[
            Argument::one_of(
                "operation",
                &[
                    Argument::word("and", "AND"),
                    Argument::word("or", "OR"),
                    Argument::word("xor", "XOR"),
                    Argument::word("not", "NOT"),
                    Argument::word("diff", "DIFF"),
                    Argument::word("diff1", "DIFF1"),
                    Argument::word("andor", "ANDOR"),
                    Argument::word("one", "ONE"),
                ],
            ),
            Argument::key("destkey"),
            Argument::key_of("key", 1).multiple(),
        ],
        history: &[("8.2.0", "Added `DIFF`, `DIFF1`, `ANDOR` and `ONE`.")],
        ..Docs::PLAIN
    },
    run: Run::plan(long!(bitop)),
    ..Command::PLAIN
};

/// Makes the result of an operation from its operands.
type Operation = fn(&[&[u8]]) -> Vec<u8>;

fn bitop(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let words: [(&str, Operation); 8] = [
        ("AND", |sources| bitmap::combine(Combine::And, sources)),
        ("OR", |sources| bitmap::combine(Combine::Or, sources)),
        ("XOR", |sources| bitmap::combine(Combine::Xor, sources)),
        ("NOT", |sources| bitmap::invert(sources[0])),
        ("ONE", bitmap::in_one),
        ("DIFF", |sources| {
            bitmap::against_others(sources, |first, others| first & !others)
        }),
        ("DIFF1", |sources| {
            bitmap::against_others(sources, |first, others| !first & others)
        }),
        ("ANDOR", |sources| {
            bitmap::against_others(sources, |first, others| first & others)
        }),
    ];
    let found = words.iter().find(|(word, _)| args.is(1, word));
    let (word, operation) = *found.ok_or(ErrorReply::SYNTAX)?;
    if word == "NOT" && args.len() != 4 {
        return Err(ErrorReply::BITOP_NOT);
    }
    if matches!(word, "DIFF" | "DIFF1" | "ANDOR") && args.len() < 5 {
        return Err(ErrorReply::bitop_sources(word));
    }
    let keys: Vec<Key<'_>> = (3..args.len()).map(|at| args.key(at)).collect();
    // Reading counts hits, updates access times and deletes expired keys.
    let mut bytes = 0;
    for key in &keys {
        bytes += with_bytes(shards.of(key).read(&args.caller, key), <[u8]>::len)?;
    }
    // Valkey and Redis before 8.2 lack the other operators, so replicas get their result.
    let replayable = Replayable::portable_if(matches!(word, "AND" | "OR" | "XOR" | "NOT"));
    job::write(
        shards,
        args,
        reply,
        move |values, args, limit| {
            let source = |at| match values.entry(&args.key(at)).map(KeyEntry::payload) {
                Some(Payload::Bytes(bytes)) => Cow::Borrowed(bytes),
                Some(Payload::Int(number)) => Cow::Owned(format_i64(number).to_vec()),
                // A missing one stays in its place: AND finds zeros there.
                Some(Payload::Boxed(_)) | None => Cow::Borrowed(&[][..]),
            };
            let sources: Vec<_> = (3..args.len()).map(source).collect();
            let slices: Vec<&[u8]> = sources.iter().map(|source| &**source).collect();
            limit
                .allows(bytes / job::BYTES_PER_ELEMENT)
                .then(|| operation(&slices))
        },
        move |shards, args, reply, result| {
            reply.count(result.len());
            store(shards, args, &args.key(2), result, replayable);
            Ok(())
        },
    )
}

/// Replaces the value of the key by the result; an empty one deletes the key.
fn store(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    key: &Key<'_>,
    result: Vec<u8>,
    replayable: Replayable,
) {
    let shard = shards.of(key);
    if !result.is_empty() {
        let value = if result.len() > INLINE_MAX {
            NewValue::Long(Text::new(result))
        } else {
            NewValue::Bytes(&result)
        };
        shard.put(&args.caller, key, value, false);
        if let Some(entry) = shard.edit(args.db(), key) {
            entry.set_raw(true); // it was computed, not given by a client
        }
        shard.changed(args.db(), key, Class::String, "set");
    } else if shard.delete(args.db(), key) {
        shard.changed(args.db(), key, Class::Generic, "del");
    } else {
        return;
    }
    derived::record_result(shards, args, (args.db(), key), replayable);
}
