//! The commands that store, merge, delete and clear values: JSON.SET, JSON.MSET, JSON.MERGE, JSON.DEL and JSON.CLEAR.

use std::sync::atomic::Ordering::Relaxed;

use super::access::{
    self, BY_PATH, BY_PATH_AND_VALUE, KEY, Outcome, PATH, PathArgument, UPDATES, VALUE, text,
    wrong_arity,
};
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Behavior, Command, Docs, Flags, Group, KeySpec, Run,
};
use slotwise_foundation::resp::request::{Args, Key};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::entry::NewValue;
use slotwise_json::{Condition, Document, Parsed, Path, Precision, error_texts};
use slotwise_shard::job::{Handled, long};
use slotwise_shard::{Class, Shard, Shards};
use slotwise_store::keyspace::Downcast;

const FORMAT: Argument = Argument::one_of(
    "format",
    &[
        Argument::word("string", "STRING"),
        Argument::word("json", "JSON"),
    ],
)
.token("FORMAT")
.optional();

pub(super) const SET: Command = Command {
    name: "JSON.SET",
    behavior: Behavior::LongWriteByPath,
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::QUICK_IF_SMALL),
    acl: Acl::JSON,
    keys: UPDATES,
    docs: Docs {
        group: Group::Json,
        since: "1.0.0",
        complexity: BY_PATH_AND_VALUE,
        summary: "Stores a JSON value at a path.",
        arguments: &[
            KEY,
            PATH,
            VALUE,
            Argument::one_of(
                "condition",
                &[Argument::word("nx", "NX"), Argument::word("xx", "XX")],
            )
            .optional(),
            Argument::one_of(
                "fpha",
                &[
                    Argument::word("bf16", "BF16"),
                    Argument::word("fp16", "FP16"),
                    Argument::word("fp32", "FP32"),
                    Argument::word("fp64", "FP64"),
                ],
            )
            .token("FPHA")
            .optional(),
            FORMAT,
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(set)),
    ..Command::PLAIN
};

pub(super) const MSET: Command = Command {
    name: "JSON.MSET",
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.and(Flags::DENYOOM),
    acl: Acl::JSON,
    keys: &[KeySpec::range(1, -1, 3, Access::RW.and(Access::UPDATE))],
    docs: Docs {
        group: Group::Json,
        since: "2.6.0",
        complexity: "That of JSON.SET for each key",
        summary: "Stores JSON values in several keys atomically.",
        arguments: &[Argument::block("triplet", &[KEY, PATH, VALUE]).multiple()],
        ..Docs::PLAIN
    },
    run: Run::plan(mset),
    ..Command::PLAIN
};

pub(super) const MERGE: Command = Command {
    name: "JSON.MERGE",
    behavior: Behavior::LongWriteByPath,
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::QUICK_IF_SMALL),
    acl: Acl::JSON,
    keys: UPDATES,
    docs: Docs {
        group: Group::Json,
        since: "2.6.0",
        complexity: BY_PATH_AND_VALUE,
        summary: "Applies a JSON merge patch to the values at a path.",
        arguments: &[KEY, PATH, VALUE, FORMAT],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(merge)),
    ..Command::PLAIN
};

pub(super) const DEL: Command = Command {
    name: "JSON.DEL",
    behavior: Behavior::LongWriteByPath,
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.and(Flags::QUICK_IF_SMALL),
    acl: Acl::JSON,
    keys: &[KeySpec::one(1, Access::RW.and(Access::DELETE))],
    docs: Docs {
        group: Group::Json,
        since: "1.0.0",
        complexity: BY_PATH,
        summary: "Deletes the values at a path.",
        arguments: &[KEY, PATH.optional()],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(del)),
    ..Command::PLAIN
};

pub(super) const FORGET: Command = Command {
    name: "JSON.FORGET",
    docs: Docs {
        summary: "Deletes the values at a path, like JSON.DEL.",
        ..DEL.docs
    },
    run: Run::Shard(long!(del)),
    ..DEL
};

pub(super) const CLEAR: Command = Command {
    name: "JSON.CLEAR",
    behavior: Behavior::LongWriteByPath,
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.and(Flags::QUICK_IF_SMALL),
    acl: Acl::JSON,
    keys: UPDATES,
    docs: Docs {
        group: Group::Json,
        since: "2.0.0",
        complexity: BY_PATH,
        summary: "Empties the arrays and objects at a path, and sets the numbers to 0.",
        arguments: &[KEY, PATH.optional()],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(clear)),
    ..Command::PLAIN
};

fn set(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let (key, path, source) = (args.key(1), PathArgument::at(args, 2)?, text(args, 3)?);
    let (condition, precision) = set_options(args)?;
    let value = parse_value(shard, args, &key, source, precision)?;
    if path.is_root() && condition != Condition::IfPresent {
        return ok_if(
            set_root(shard, args, &key, &value, condition, "json.set")?,
            reply,
        )
        .map(|()| None);
    }
    access::try_update(
        shard,
        args,
        reply,
        "json.set",
        move |editor, _| Ok(editor.set(path.get()?, &value, condition)?),
        move |_, _, reply, updated| match updated {
            Some(((), is_changed)) => ok_if(is_changed, reply),
            None if condition == Condition::IfPresent => ok_if(false, reply),
            None => Err(error_texts::JSON_NOT_AT_ROOT),
        },
    )
}

fn set_options(args: &Args<'_>) -> Result<(Condition, Option<Precision>), ErrorReply> {
    const PRECISIONS: [(&str, Precision); 4] = [
        ("BF16", Precision::Bf16),
        ("FP16", Precision::F16),
        ("FP32", Precision::F32),
        ("FP64", Precision::F64),
    ];
    let (mut condition, mut precision, mut at) = (Condition::Always, None, 4);
    while at < args.len() {
        if args.is(at, "NX") && condition == Condition::Always {
            condition = Condition::IfAbsent;
        } else if args.is(at, "XX") && condition == Condition::Always {
            condition = Condition::IfPresent;
        } else if args.is(at, "FPHA") {
            at += 1;
            let name = text(args, at)?;
            let found = PRECISIONS
                .iter()
                .find(|(it, _)| name.eq_ignore_ascii_case(it));
            precision = Some(found.ok_or(error_texts::JSON_FPHA)?.1);
        } else {
            check_format(args, at)?;
            at += 1;
        }
        at += 1;
    }
    Ok((condition, precision))
}

/// Checks that the arguments at `at` are a FORMAT option for JSON text.
fn check_format(args: &Args<'_>, at: usize) -> Outcome {
    if !text(args, at)?.eq_ignore_ascii_case("FORMAT") {
        return Err(ErrorReply::SYNTAX);
    }
    match text(args, at + 1)? {
        "JSON" | "STRING" => Ok(()),
        "BSON" => Err(error_texts::JSON_BSON),
        _ => Err(error_texts::JSON_INPUT_FORMAT),
    }
}

/// Parses a value to store. If it is invalid, a key of the wrong type is reported first.
#[inline]
fn parse_value(
    shard: &mut Shard,
    args: &Args<'_>,
    key: &Key<'_>,
    source: &str,
    precision: Option<Precision>,
) -> Result<Parsed, ErrorReply> {
    let limits = access::limits(shard);
    let value = Parsed::with_precision(source, precision).and_then(|value| {
        limits.check(value.value().text_len())?;
        Ok(value)
    });
    value.or_else(|error| access::peek(shard, args, key).and(Err(error.into())))
}

/// Creates a document, or replaces its root and keeps its expiry. False if `condition` prevents it.
#[inline]
fn set_root(
    shard: &mut Shard,
    args: &Args<'_>,
    key: &Key<'_>,
    value: &Parsed,
    condition: Condition,
    event: &'static str,
) -> Result<bool, ErrorReply> {
    let limits = access::limits(shard);
    let new = || NewValue::Boxed(Box::new(Document::new(value).into_value()));
    let (entry, is_new) = shard.write_or_put(&args.caller, key, new);
    if is_new {
        shard.changed(args.db(), key, Class::Module, event);
        return Ok(true);
    }
    let document = entry.boxed_mut().and_then(Document::of_mut);
    let document = document.ok_or(error_texts::JSON_WRONG_TYPE)?;
    let updated = document.update(limits, |editor| {
        editor.set(&Path::DEFAULT, value, condition)
    });
    let is_changed = updated.is_changed;
    access::finish(shard, args, key, event, updated)?;
    Ok(is_changed)
}

fn ok_if(is_stored: bool, reply: &mut Reply<'_>) -> Outcome {
    match is_stored {
        true => reply.ok(),
        false => reply.null(),
    }
    Ok(())
}

/// Evaluates all paths on the documents as they are, and writes only if all triplets are valid.
fn mset(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (mut writes, mut growth) = (Vec::with_capacity(args.len() / 3), 0);
    for at in (1..args.len()).step_by(3) {
        let key = args.key(at);
        let shard = shards.of(&key);
        let limits = access::limits(shard);
        let document = access::peek(shard, args, &key)?;
        let path = PathArgument::at(args, at + 1)?;
        let mut plan = match document {
            _ if path.is_root() => None,
            Some(document) => Some((document, document.plan_set(path.get()?, limits)?)),
            None => return Err(error_texts::JSON_NOT_AT_ROOT),
        };
        let value = Parsed::new(text(args, at + 2)?)?;
        // Triplets may share a key, so each is checked against the growth of all.
        match &mut plan {
            Some((document, plan)) => {
                growth += plan.check(&value)?;
                limits.check(document.root().text_len() + growth)?;
            }
            None => {
                growth += value.value().text_len();
                limits.check(value.value().text_len())?;
            }
        }
        writes.push((key, plan.map(|(_, plan)| plan), value));
    }
    for (key, plan, value) in &writes {
        let shard = shards.of(key);
        let written = match plan {
            None => set_root(shard, args, key, value, Condition::Always, "json.mset").map(drop),
            Some(plan) => {
                let limits = access::limits(shard);
                let document = shard
                    .write_as::<Document>(&args.caller, key)?
                    .expect("the plan is for this document");
                let updated = document.update(limits, |editor| editor.set_planned(plan, value));
                access::finish(shard, args, key, "json.mset", updated);
                Ok(())
            }
        };
        debug_assert!(written.is_ok(), "each triplet has been checked");
    }
    shards.record_parts(args, b"JSON.MSET", 3);
    reply.ok();
    Ok(())
}

fn merge(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let (key, path, source) = (args.key(1), PathArgument::at(args, 2)?, text(args, 3)?);
    (4..args.len())
        .step_by(2)
        .try_for_each(|at| check_format(args, at))?;
    let patch = parse_value(shard, args, &key, source, None)?;
    if path.is_root() && access::peek(shard, args, &key)?.is_none() {
        return ok_if(
            set_root(shard, args, &key, &patch, Condition::Always, "json.merge")?,
            reply,
        )
        .map(|()| None);
    }
    access::try_update(
        shard,
        args,
        reply,
        "json.merge",
        move |editor, _| Ok(editor.merge(path.get()?, &patch)?),
        |_, _, reply, updated| ok_if(updated.ok_or(error_texts::JSON_NOT_AT_ROOT)?.1, reply),
    )
}

/// Also deletes the key if the root's last child is removed, unless the write comes from a server that keeps it. Either
/// outcome is propagated as a command that means the same to every server.
fn del(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let (key, path) = (args.key(1), PathArgument::optional(args, 2)?);
    if path.is_root() {
        let exists = access::peek(shard, args, &key)?.is_some() && shard.delete(args.db(), &key);
        if exists {
            shard.changed(args.db(), &key, Class::Module, "json.del");
        }
        reply.count(exists.into());
        return Ok(None);
    }
    access::try_update(
        shard,
        args,
        reply,
        "json.del",
        move |editor, _| Ok((editor.delete(path.get()?)?, editor.root().is_empty())),
        |shard, args, reply, updated| {
            let key = args.key(1);
            if let Some(((_, true), true)) = updated {
                if shard.replaying && shard.snapshots.is_from_redis_7.load(Relaxed) {
                    shard.effects.record(args.db(), &[b"JSON.CLEAR", key.bytes]);
                } else {
                    shard.delete(args.db(), &key);
                    shard.effects.record(args.db(), &[b"JSON.DEL", key.bytes]);
                }
            }
            reply.count(updated.map_or(0, |((deleted, _), _)| deleted));
            Ok(())
        },
    )
}

fn clear(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    if args.len() > 3 {
        return Err(wrong_arity(args));
    }
    let path = PathArgument::lenient(args, 2);
    access::update(shard, args, reply, "json.clear", move |editor, reply| {
        let cleared = editor.clear(path.get()?)?;
        reply.count(cleared);
        Ok(())
    })
}
