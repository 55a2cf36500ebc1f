//! Commands that change an array. All are propagated verbatim.

use super::syntax::{ARRAY, DELETES, UPDATES, parse_index, parse_indexes, write_index};
use slotwise_array::{Array, Element, SLICE_SIZE, Span, dense_bytes, error_texts};
use slotwise_dispatch::spec::{Argument, Arity, Command, Docs, Flags, Run};
use slotwise_foundation::base::number::{parse_i64, parse_u64_loose};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::{Class, Shard};
use slotwise_store::keyspace::Downcast;

pub(super) const ARSET: Command = Command {
    name: "ARSET",
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE
        .and(Flags::DENYOOM)
        .and(Flags::FAST)
        .and(Flags::QUICK),
    keys: UPDATES,
    docs: Docs {
        complexity: "O(N) for N values",
        summary: "Stores values at consecutive indexes of an array.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("index"),
            Argument::string("value").multiple(),
        ],
        ..ARRAY.docs
    },
    run: Run::Shard(arset),
    ..ARRAY
};

fn arset(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (key, start, count) = (
        args.key(1),
        parse_index(args.get(2))?,
        args.len() as u64 - 3,
    );
    let end = start
        .checked_add(count)
        .ok_or(error_texts::ARRAY_OVERFLOW)?;
    let array = shard.create_as(&args.caller, &key, Array::default)?;
    reply.count(store(array, start..end, args.iter_from(3)));
    shard.changed_by(args.db(), &key, Class::Array, "arset", count);
    Ok(())
}

/// Returns how many of the indexes were unused.
fn store<'a>(
    array: &mut Array,
    indexes: impl Iterator<Item = u64>,
    values: impl Iterator<Item = &'a [u8]>,
) -> usize {
    indexes
        .zip(values)
        .map(|(index, value)| usize::from(array.set(index, Element::new(value))))
        .sum()
}

pub(super) const ARMSET: Command = Command {
    name: "ARMSET",
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE
        .and(Flags::DENYOOM)
        .and(Flags::FAST)
        .and(Flags::QUICK),
    keys: UPDATES,
    docs: Docs {
        complexity: "O(N) for N values",
        summary: "Stores values at the given indexes of an array.",
        arguments: &[
            Argument::key("key"),
            Argument::block(
                "data",
                &[Argument::integer("index"), Argument::string("value")],
            )
            .multiple(),
        ],
        ..ARRAY.docs
    },
    run: Run::Shard(armset),
    ..ARRAY
};

fn armset(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    if !args.len().is_multiple_of(2) {
        return Err(ErrorReply::wrong_arity("armset"));
    }
    let (key, indexes) = (args.key(1), parse_indexes(args, 2)?);
    if indexes.len() > SLICE_SIZE {
        shard.check_value_size(dense_bytes(&indexes))?;
    }
    let array = shard.create_as(&args.caller, &key, Array::default)?;
    reply.count(store(
        array,
        indexes.iter().copied(),
        args.iter_from(3).step_by(2),
    ));
    shard.changed_by(
        args.db(),
        &key,
        Class::Array,
        "armset",
        indexes.len() as u64,
    );
    Ok(())
}

pub(super) const ARINSERT: Command = Command {
    name: "ARINSERT",
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE
        .and(Flags::DENYOOM)
        .and(Flags::FAST)
        .and(Flags::QUICK),
    keys: UPDATES,
    docs: Docs {
        complexity: "O(N) for N values",
        summary: "Stores values at the insert position of an array, and advances it.",
        arguments: &[Argument::key("key"), Argument::string("value").multiple()],
        ..ARRAY.docs
    },
    run: Run::Shard(arinsert),
    ..ARRAY
};

fn arinsert(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (key, count) = (args.key(1), args.len() as u64 - 2);
    let array = shard.create_as(&args.caller, &key, Array::default)?;
    let start = array.next_index();
    let end = start
        .checked_add(count)
        .ok_or(error_texts::ARRAY_INSERT_OVERFLOW)?;
    store(array, start..end, args.iter_from(2));
    array.seek(end);
    shard.changed_by(args.db(), &key, Class::Array, "arinsert", count);
    write_index(reply, end - 1);
    Ok(())
}

pub(super) const ARRING: Command = Command {
    name: "ARRING",
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::QUICK_IF_SMALL),
    keys: UPDATES,
    docs: Docs {
        complexity: "O(N) for N values, plus the retained elements if the size changes",
        summary: "Appends values to an array that is used as a ring buffer.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("size"),
            Argument::string("value").multiple(),
        ],
        ..ARRAY.docs
    },
    run: Run::Shard(arring),
    ..ARRAY
};

fn arring(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let size = match parse_i64(args.get(2)).ok_or(error_texts::ARRAY_SIZE)? {
        size @ 1.. => size as u64,
        _ => return Err(error_texts::ARRAY_SIZE_POSITIVE),
    };
    let key = args.key(1);
    let array = shard.create_as(&args.caller, &key, Array::default)?;
    let garbage = array.needs_resize(size).then(|| array.resize_ring(size));
    for value in args.iter_from(3) {
        let next = array.next_index();
        let index = if next < size { next } else { next % size };
        array.set(index, Element::new(value));
        array.seek(index + 1);
    }
    write_index(reply, array.next_index() - 1);
    shard.changed_by(
        args.db(),
        &key,
        Class::Array,
        "arring",
        args.len() as u64 - 3,
    );
    if let Some(garbage) = garbage {
        discard(shard, garbage);
    }
    Ok(())
}

pub(super) const ARSEEK: Command = Command {
    name: "ARSEEK",
    arity: Arity::Exactly(3),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::QUICK),
    keys: UPDATES,
    docs: Docs {
        complexity: "O(1)",
        summary: "Moves the insert position of an array.",
        arguments: &[Argument::key("key"), Argument::integer("index")],
        ..ARRAY.docs
    },
    run: Run::Shard(arseek),
    ..ARRAY
};

fn arseek(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (key, next) = (
        args.key(1),
        parse_u64_loose(args.get(2)).ok_or(error_texts::ARRAY_INDEX)?,
    );
    let array = shard.write_as::<Array>(&args.caller, &key)?;
    reply.integer(array.is_some().into());
    if let Some(array) = array {
        array.seek(next);
        shard.changed(args.db(), &key, Class::Array, "arseek");
    }
    Ok(())
}

pub(super) const ARDEL: Command = Command {
    name: "ARDEL",
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::QUICK),
    keys: DELETES,
    docs: Docs {
        complexity: "O(N) for N indexes",
        summary: "Removes the elements at the given indexes of an array.",
        arguments: &[Argument::key("key"), Argument::integer("index").multiple()],
        ..ARRAY.docs
    },
    run: Run::Shard(ardel),
    ..ARRAY
};

fn ardel(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let indexes = parse_indexes(args, 1)?;
    reply.count(remove(shard, args, "ardel", |array| {
        for index in &indexes {
            array.remove(*index);
        }
    })?);
    Ok(())
}

pub(super) const ARDELRANGE: Command = Command {
    name: "ARDELRANGE",
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.and(Flags::QUICK_IF_SMALL),
    keys: DELETES,
    docs: Docs {
        complexity: "O(N) for N removed elements",
        summary: "Removes the elements within ranges of an array.",
        arguments: &[
            Argument::key("key"),
            Argument::block(
                "range",
                &[Argument::integer("start"), Argument::integer("end")],
            )
            .multiple(),
        ],
        ..ARRAY.docs
    },
    run: Run::Shard(ardelrange),
    ..ARRAY
};

fn ardelrange(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    if !args.len().is_multiple_of(2) {
        return Err(ErrorReply::wrong_arity("ardelrange"));
    }
    let (bounds, mut garbage) = (parse_indexes(args, 1)?, Array::default());
    reply.count(remove(shard, args, "ardelrange", |array| {
        for [first, last] in bounds.as_chunks().0 {
            array.remove_span(Span::new(*first, *last), &mut garbage);
        }
    })?);
    discard(shard, garbage);
    Ok(())
}

/// Applies `edit`, and deletes the key if no element is left. Returns the number of removed elements.
fn remove(
    shard: &mut Shard,
    args: &Args<'_>,
    event: &'static str,
    edit: impl FnOnce(&mut Array),
) -> Result<usize, ErrorReply> {
    let key = args.key(1);
    let Some(array) = shard.write_as::<Array>(&args.caller, &key)? else {
        return Ok(0);
    };
    let before = array.count();
    edit(array);
    let removed = before - array.count();
    if removed > 0 {
        shard.changed_by(args.db(), &key, Class::Array, event, removed as u64);
    }
    if removed == before {
        shard.delete_emptied(args.db(), &key);
    }
    Ok(removed)
}

fn discard(shard: &mut Shard, garbage: Array) {
    if garbage.count() > 0 {
        shard.discard(Box::new(garbage.into_value()));
    }
}
