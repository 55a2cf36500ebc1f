//! Commands that read an array by position, and its metadata. An unused index reads as nil.

use super::syntax::{ARRAY, READS, parse_index, parse_span, write_element, write_index};
use slotwise_array::{Array, INDEX_MAX, SLICE_SIZE, Span, error_texts};
use slotwise_dispatch::spec::{Argument, Arity, Command, Docs, Flags, Run};
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::Shard;
use slotwise_shard::job::{self, Handled, long};

/// The most indexes of ARGETRANGE, as in Redis.
const RANGE_MAX: u64 = 1_000_000;

pub(super) const ARGET: Command = Command {
    name: "ARGET",
    arity: Arity::Exactly(3),
    flags: Flags::READONLY.and(Flags::FAST).and(Flags::QUICK),
    keys: READS,
    docs: Docs {
        complexity: "O(1)",
        summary: "Reads the element at an index of an array.",
        arguments: &[Argument::key("key"), Argument::integer("index")],
        ..ARRAY.docs
    },
    run: Run::Shard(arget),
    ..ARRAY
};

fn arget(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let array = shard.read_as::<Array>(&args.caller, &args.key(1))?;
    let index = parse_index(args.get(2))?;
    write_element(reply, array.and_then(|array| array.get(index)));
    Ok(())
}

pub(super) const ARMGET: Command = Command {
    name: "ARMGET",
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY.and(Flags::FAST).and(Flags::QUICK),
    keys: READS,
    docs: Docs {
        complexity: "O(N) for N indexes",
        summary: "Reads the elements at the given indexes of an array.",
        arguments: &[Argument::key("key"), Argument::integer("index").multiple()],
        ..ARRAY.docs
    },
    run: Run::Shard(long!(armget)),
    ..ARRAY
};

fn armget(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    if args.len() > 3 {
        reply.set_budget(shard.reply_budget()); // indexes can be repeated
    }
    let array = shard.read_as::<Array>(&args.caller, &args.key(1))?;
    job::read_each(array, args, reply, |array, index, reply| {
        let index = parse_index(index)?;
        write_element(reply, array.and_then(|array| array.get(index)));
        Ok(())
    })
}

pub(super) const ARGETRANGE: Command = Command {
    name: "ARGETRANGE",
    arity: Arity::Exactly(4),
    flags: Flags::READONLY,
    keys: READS,
    docs: Docs {
        complexity: "O(N) for N indexes",
        summary: "Reads every index in a range of an array.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("start"),
            Argument::integer("end"),
        ],
        ..ARRAY.docs
    },
    run: Run::Shard(long!(argetrange)),
    ..ARRAY
};

fn argetrange(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let span = parse_span(args)?;
    let array = shard.read_as::<Array>(&args.caller, &args.key(1))?;
    if span.width() > RANGE_MAX {
        return Err(error_texts::ARRAY_RANGE);
    }
    reply.array(span.width() as usize);
    let Some(array) = array else {
        (0..span.width()).for_each(|_| reply.null());
        return Ok(None);
    };
    write_spans(array, args, reply, [Some(span), None])
}

pub(super) const ARLASTITEMS: Command = Command {
    name: "ARLASTITEMS",
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    keys: READS,
    docs: Docs {
        complexity: "O(N) for N elements",
        summary: "Reads the elements before the insert position of an array.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("count"),
            Argument::word("rev", "REV").optional(),
        ],
        ..ARRAY.docs
    },
    run: Run::Shard(long!(arlastitems)),
    ..ARRAY
};

fn arlastitems(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let count = parse_i64(args.get(2)).ok_or(error_texts::ARRAY_COUNT)?;
    let array = match args.len() {
        _ if count <= 0 => None,
        4 if !args.is(3, "REV") => return Err(ErrorReply::SYNTAX),
        5.. => return Err(ErrorReply::wrong_arity("arlastitems")),
        _ => shard.read_as::<Array>(&args.caller, &args.key(1))?,
    };
    let Some(array) = array else {
        reply.array(0);
        return Ok(None);
    };
    let count = array.count().min(count as usize);
    let [newer, older] = array.latest(count as u64);
    let spans = match args.len() {
        3 => [older.map(Span::reversed), newer.map(Span::reversed)],
        _ => [newer, older],
    };
    reply.array(count);
    write_spans(array, args, reply, spans)
}

/// Writes an element or a null for each index.
fn write_spans(
    array: &Array,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
    spans: [Option<Span>; 2],
) -> Handled {
    job::scan(array, args, reply, move |array, _, reply, limit| {
        for span in spans.into_iter().flatten() {
            if !limit.allows(span.width() as usize) {
                break;
            }
            let mut written = 0;
            array.visit(span, |index, element| {
                let position = index.abs_diff(span.first);
                (written..position).for_each(|_| reply.null());
                write_element(reply, Some(element));
                written = position + 1;
                limit.allows_more(reply)
            });
            (written..span.width()).for_each(|_| reply.null());
        }
        Ok(())
    })
}

pub(super) const ARCOUNT: Command = Command {
    name: "ARCOUNT",
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.and(Flags::FAST).and(Flags::QUICK),
    keys: READS,
    docs: Docs {
        complexity: "O(1)",
        summary: "Counts the elements of an array.",
        arguments: &[Argument::key("key")],
        ..ARRAY.docs
    },
    run: Run::Shard(arcount),
    ..ARRAY
};

fn arcount(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let array = shard.read_as::<Array>(&args.caller, &args.key(1))?;
    reply.count(array.map_or(0, Array::count));
    Ok(())
}

pub(super) const ARLEN: Command = Command {
    name: "ARLEN",
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.and(Flags::FAST).and(Flags::QUICK),
    keys: READS,
    docs: Docs {
        complexity: "O(1)",
        summary: "Returns the highest used index of an array plus one.",
        arguments: &[Argument::key("key")],
        ..ARRAY.docs
    },
    run: Run::Shard(arlen),
    ..ARRAY
};

fn arlen(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let array = shard.read_as::<Array>(&args.caller, &args.key(1))?;
    write_index(reply, array.map_or(0, Array::length));
    Ok(())
}

pub(super) const ARNEXT: Command = Command {
    name: "ARNEXT",
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.and(Flags::FAST).and(Flags::QUICK),
    keys: READS,
    docs: Docs {
        complexity: "O(1)",
        summary: "Returns the insert position of an array.",
        arguments: &[Argument::key("key")],
        ..ARRAY.docs
    },
    run: Run::Shard(arnext),
    ..ARRAY
};

fn arnext(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let array = shard.read_as::<Array>(&args.caller, &args.key(1))?;
    match array.map_or(0, Array::next_index) {
        next @ ..=INDEX_MAX => write_index(reply, next),
        _ => reply.null(),
    }
    Ok(())
}

pub(super) const ARINFO: Command = Command {
    name: "ARINFO",
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY,
    keys: READS,
    docs: Docs {
        complexity: "O(1), or O(N) for N slices with FULL",
        summary: "Describes the size and memory layout of an array.",
        arguments: &[
            Argument::key("key"),
            Argument::word("full", "FULL").optional(),
        ],
        ..ARRAY.docs
    },
    run: Run::Shard(arinfo),
    ..ARRAY
};

fn arinfo(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let is_full = match args.len() {
        2 => false,
        3 if args.is(2, "FULL") => true,
        _ => return Err(ErrorReply::SYNTAX),
    };
    let array = shard.read_as::<Array>(&args.caller, &args.key(1))?;
    let array = array.ok_or(ErrorReply::NO_SUCH_KEY)?;
    let (slices, blocks) = array.slices_and_blocks();
    reply.map(if is_full { 12 } else { 7 });
    for (name, value) in [
        ("count", array.count() as u64),
        ("len", array.length()),
        ("next-insert-index", array.next_index() % (INDEX_MAX + 1)),
        ("slices", slices as u64),
        ("directory-size", slices as u64),
        (
            "super-dir-entries",
            if blocks > 1 { blocks as u64 } else { 0 },
        ),
        ("slice-size", SLICE_SIZE as u64),
    ] {
        reply.bulk(name.as_bytes());
        write_index(reply, value);
    }
    if is_full {
        write_statistics(array, reply);
    }
    Ok(())
}

fn write_statistics(array: &Array, reply: &mut Reply<'_>) {
    let sums = array.statistics();
    reply.bulk(b"dense-slices");
    reply.count(sums.dense_slices);
    reply.bulk(b"sparse-slices");
    reply.count(sums.sparse_slices);
    for (name, sum, count) in [
        ("avg-dense-size", sums.dense_cells, sums.dense_slices),
        ("avg-dense-fill", sums.dense_elements, sums.dense_cells),
        ("avg-sparse-size", sums.sparse_cells, sums.sparse_slices),
    ] {
        reply.bulk(name.as_bytes());
        reply.double(sum as f64 / count.max(1) as f64);
    }
}
