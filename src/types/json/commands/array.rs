//! The commands for arrays: JSON.ARRAPPEND, JSON.ARRINSERT, JSON.ARRPOP, JSON.ARRTRIM and JSON.ARRINDEX.

use smallvec::SmallVec;

use super::access::{
    self, BY_PATH, BY_PATH_AND_VALUE, KEY, PATH, PathArgument, READS, READS_AND_UPDATES, UPDATES,
    VALUE, integer, text, wrong_arity,
};
use super::long;
use super::output::{self, Format, Output};
use slotwise_dispatch::spec::{Acl, Argument, Arity, Behavior, Command, Docs, Flags, Group, Run};
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::resp::Reply;
use slotwise_foundation::resp::request::Args;
use slotwise_json::{
    Budget, Document, Equality, Json, JsonError, Parsed, Style, clamp_index, error_texts,
};
use slotwise_shard::Shard;
use slotwise_shard::job::{Handled, long};

pub(super) const ARRAPPEND: Command = Command {
    name: "JSON.ARRAPPEND",
    behavior: Behavior::LongWriteByPath,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::QUICK_IF_SMALL),
    acl: Acl::JSON,
    keys: UPDATES,
    docs: Docs {
        group: Group::Json,
        since: "1.0.0",
        complexity: BY_PATH_AND_VALUE,
        summary: "Appends values to the arrays at a path.",
        arguments: &[KEY, PATH, VALUE.multiple()],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(arrappend)),
    ..Command::PLAIN
};

pub(super) const ARRINSERT: Command = Command {
    name: "JSON.ARRINSERT",
    behavior: Behavior::LongWriteByPath,
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::QUICK_IF_SMALL),
    acl: Acl::JSON,
    keys: UPDATES,
    docs: Docs {
        group: Group::Json,
        since: "1.0.0",
        complexity: BY_PATH_AND_VALUE,
        summary: "Inserts values before an index of the arrays at a path.",
        arguments: &[KEY, PATH, Argument::integer("index"), VALUE.multiple()],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(arrinsert)),
    ..Command::PLAIN
};

pub(super) const ARRPOP: Command = Command {
    name: "JSON.ARRPOP",
    behavior: Behavior::LongWriteByPath,
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.and(Flags::QUICK_IF_SMALL),
    acl: Acl::JSON,
    keys: READS_AND_UPDATES,
    docs: Docs {
        group: Group::Json,
        since: "1.0.0",
        complexity: BY_PATH_AND_VALUE,
        summary: "Removes and returns an element of the arrays at a path.",
        arguments: &[
            KEY,
            Argument::one_of(
                "format",
                &[
                    Argument::word("strings", "STRINGS"),
                    Argument::word("expand1", "EXPAND1"),
                    Argument::word("expand", "EXPAND"),
                ],
            )
            .token("FORMAT")
            .optional(),
            Argument::block("path_index", &[PATH, Argument::integer("index").optional()])
                .optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(arrpop)),
    ..Command::PLAIN
};

pub(super) const ARRTRIM: Command = Command {
    name: "JSON.ARRTRIM",
    behavior: Behavior::LongWriteByPath,
    arity: Arity::Exactly(5),
    flags: Flags::WRITE.and(Flags::QUICK_IF_SMALL),
    acl: Acl::JSON,
    keys: UPDATES,
    docs: Docs {
        group: Group::Json,
        since: "1.0.0",
        complexity: BY_PATH,
        summary: "Trims the arrays at a path to a range of elements.",
        arguments: &[
            KEY,
            PATH,
            Argument::integer("start"),
            Argument::integer("stop"),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(arrtrim)),
    ..Command::PLAIN
};

pub(super) const ARRINDEX: Command = Command {
    name: "JSON.ARRINDEX",
    arity: Arity::AtLeast(4),
    flags: Flags::READONLY.and(Flags::QUICK_IF_SMALL),
    acl: Acl::JSON,
    keys: READS,
    docs: Docs {
        group: Group::Json,
        since: "1.0.0",
        complexity: BY_PATH_AND_VALUE,
        summary: "Finds the first occurrence of a value in the arrays at a path.",
        arguments: &[
            KEY,
            PATH,
            Argument::string("json-value"),
            Argument::block(
                "range",
                &[
                    Argument::integer("start"),
                    Argument::integer("stop").optional(),
                ],
            )
            .optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(arrindex)),
    ..Command::PLAIN
};

fn arrappend(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let path = PathArgument::at(args, 2)?;
    insert(shard, args, reply, path, None, "json.arrappend")
}

fn arrinsert(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let (path, index) = (PathArgument::at(args, 2)?, integer(args, 3)?);
    insert(shard, args, reply, path, Some(index), "json.arrinsert")
}

fn insert(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
    path: PathArgument,
    index: Option<i64>,
    event: &'static str,
) -> Handled {
    let mut values = SmallVec::<Parsed, 2>::new();
    for at in 3 + usize::from(index.is_some())..args.len() {
        values.push(Parsed::new(text(args, at)?)?);
    }
    if values.is_empty() {
        return Err(wrong_arity(args));
    }
    access::update(shard, args, reply, event, move |editor, reply| {
        let outcomes = editor.insert(path.get()?, index, &values)?;
        output::lengths(reply, &outcomes, path.is_legacy, error_texts::JSON_NO_ARRAY)
    })
}

fn arrpop(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    // As the last argument, FORMAT is a path.
    let (format, path_at) = match args.len() > 3 && args.is(2, "FORMAT") {
        true => (Format::parse(args, 3, "STRINGS")?, 4),
        false => (Format::Text, 2),
    };
    if path_at > 2 && !reply.is_resp3() {
        return Err(error_texts::JSON_FORMAT_RESP2);
    }
    let path = PathArgument::optional(args, path_at)?;
    // Redis ignores an index that is not an integer.
    let index = args.opt(path_at + 1).and_then(parse_i64).unwrap_or(-1);
    if path.is_legacy && format != Format::Text {
        return Err(error_texts::JSON_FORMAT_LEGACY);
    }
    access::try_update(
        shard,
        args,
        reply,
        "json.arrpop",
        move |editor, reply| {
            let outcomes = editor.pop(path.get()?, index)?;
            let write = |reply: &mut Reply<'_>, element: &Option<Parsed>| match element {
                Some(element) => {
                    let element = element.value();
                    let written = Output::write(reply, element, Style::default(), |out| {
                        out.value(element, format)
                    });
                    debug_assert!(written.is_ok(), "compact text is not limited");
                }
                None => reply.null(),
            };
            match path.is_legacy {
                true => write(reply, outcomes.last().ok_or(error_texts::JSON_NO_ARRAY)?),
                false => output::each(reply, &outcomes, write),
            }
            Ok(())
        },
        move |shard, args, _, updated| {
            updated.ok_or(error_texts::JSON_NO_KEY)?;
            if path_at > 2 && shard.effects.has_changed() {
                // Redis would refuse FORMAT from the AOF or a primary, whose connections use RESP2.
                let mut effect = vec![args.get(0), args.get(1)];
                effect.extend(args.iter_from(path_at));
                shard.effects.record(args.db(), &effect);
            }
            Ok(())
        },
    )
}

fn arrtrim(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let (path, start, stop) = (
        PathArgument::at(args, 2)?,
        integer(args, 3)?,
        integer(args, 4)?,
    );
    access::update(shard, args, reply, "json.arrtrim", move |editor, reply| {
        let outcomes = editor.trim(path.get()?, start, stop)?;
        output::lengths(reply, &outcomes, path.is_legacy, error_texts::JSON_NO_ARRAY)
    })
}

fn arrindex(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let (path, source) = (PathArgument::at(args, 2)?, text(args, 3)?);
    let bound = |at| {
        if at < args.len() {
            integer(args, at)
        } else {
            Ok(0)
        }
    };
    let (start, stop) = (bound(4)?, bound(5)?);
    if args.len() > 6 {
        return Err(wrong_arity(args));
    }
    let wanted = Document::new(&Parsed::new(source).map_err(error_texts::json_operand)?);
    let root = access::read(shard, args, &args.key(1))?.ok_or(error_texts::JSON_NO_PATH)?;
    long::read(root, args, reply, move |root, _, reply, budget| {
        let matches = path.get()?.select(root, budget)?;
        let mut find = |array: Json<'_>| match array.is_array() {
            true => arrindex_in(array, wanted.root(), (start, stop), budget).map(Some),
            false => Ok(None),
        };
        if path.is_legacy {
            let found = find(*matches.first().ok_or(error_texts::JSON_NO_PATH)?)?;
            reply.integer(found.ok_or(error_texts::JSON_EXPECTED_ARRAY)?);
            return Ok(());
        }
        let found: Vec<_> = matches.into_iter().map(find).collect::<Result<_, _>>()?;
        reply.array(found.len());
        for index in found {
            match index {
                Some(index) => reply.integer(index),
                None => reply.null(),
            }
        }
        Ok(())
    })
}

/// The index of the first equal element, or -1. `stop` is exclusive, and 0 means the end.
fn arrindex_in(
    array: Json<'_>,
    wanted: Json<'_>,
    (start, stop): (i64, i64),
    budget: &mut Budget,
) -> Result<i64, JsonError> {
    let len = array.len();
    let start = clamp_index(start, len);
    let stop = if stop > 0 {
        stop
    } else {
        (len as i64 + stop).max(0)
    };
    for (index, (_, element)) in (start as i64..stop).zip(array.children_from(start)) {
        if element.equals(wanted, Equality::ByType, budget)? {
            return Ok(index);
        }
    }
    Ok(-1)
}
