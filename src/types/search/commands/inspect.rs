//! FT._LIST, FT.TAGVALS, FT.SYNDUMP and FT.EXPLAIN.

use std::collections::VecDeque;

use super::find_options::FindOptions;
use super::matching::{Matching, open, refresh, require_access};
use super::{INDEX, command, docs};
use slotwise_dispatch::query::{Origin, Outcome, Phase, Slice};
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Flags, Run};
use slotwise_foundation::resp::reply::Deferred;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_search::error_texts;
use slotwise_search::schema::FieldKind;
use slotwise_shard::Shard;
use slotwise_shard::acl::Need;
use slotwise_shard::search::DB;

/// The tag values of one shard, sorted.
type Values = VecDeque<Vec<u8>>;

const EXPLAINED: &[Argument] = &[
    INDEX,
    Argument::string("query"),
    Argument::integer("dialect").token("DIALECT").optional(),
];

pub(super) const LIST: Command = Command {
    acl: Acl::SEARCH.and(Acl::ADMIN),
    ..command(
        "FT._LIST",
        Arity::Exactly(1),
        Flags::READONLY,
        Run::Query(list),
        docs(
            "2.0.0",
            "O(N) in the number of indexes",
            "Lists the indexes.",
            &[],
        ),
    )
};

pub(super) const TAGVALS: Command = command(
    "FT.TAGVALS",
    Arity::Exactly(3),
    Flags::READONLY,
    Run::Query(tagvals),
    docs(
        "1.0.0",
        "O(N) in the number of values",
        "Returns the distinct values of a TAG field.",
        &[INDEX, Argument::string("field")],
    ),
);

pub(super) const SYNDUMP: Command = command(
    "FT.SYNDUMP",
    Arity::Exactly(2),
    Flags::READONLY,
    Run::Query(syndump),
    docs(
        "1.2.0",
        "O(N) in the number of synonyms",
        "Returns the synonym groups of each term.",
        &[INDEX],
    ),
);

pub(super) const EXPLAIN: Command = command(
    "FT.EXPLAIN",
    Arity::AtLeast(3),
    Flags::READONLY,
    Run::Query(explain),
    docs(
        "1.0.0",
        "O(N) in the length of the query",
        "Returns the parsed form of a query.",
        EXPLAINED,
    ),
);

pub(super) const EXPLAINCLI: Command = command(
    "FT.EXPLAINCLI",
    Arity::AtLeast(3),
    Flags::READONLY,
    Run::Query(explaincli),
    docs(
        "1.0.0",
        "O(N) in the length of the query",
        "Returns the parsed form of a query as an array of lines.",
        EXPLAINED,
    ),
);

fn list(origin: &mut Origin<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let schemas = origin.shard.catalog().indexes.values().map(|it| &it.schema);
    let shown: Vec<_> = schemas
        .filter(|it| args.db() == DB && require_access(&origin.reader, it, Need::READ).is_ok())
        .collect();
    reply.set(shown.len());
    shown.iter().for_each(|schema| reply.bulk(&schema.name));
    Ok(Phase::DONE)
}

fn tagvals(origin: &mut Origin<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    let definition = open(origin, args, args.get(1))?;
    let field = definition
        .schema
        .field(args.get(2))
        .ok_or(error_texts::TAGVALS_NO_FIELD)?;
    if !matches!(definition.schema.fields[field].kind, FieldKind::Tag { .. }) {
        return Err(error_texts::TAGVALS_NOT_TAG);
    }
    let mut values = Values::new();
    let task = move |shard: &mut Shard, slice: &Slice| {
        if !refresh(shard, &definition, slice)? {
            return Ok(None);
        }
        let (after, mut is_done) = (values.back().cloned(), true);
        shard.local_index(&definition)?.0.index.tag_values_after(
            field,
            after.as_deref(),
            &mut |value| {
                values.push_back(value.to_vec());
                is_done = !slice.is_over();
                is_done
            },
        );
        Ok(is_done.then(|| std::mem::take(&mut values)))
    };
    Ok(Phase::scatter(
        move || task.clone(),
        |parts, slice, reply| write_union(parts, (reply.deferred(), 0), slice, reply),
    ))
}

/// Merges the shards' values into a set, of which `count` are written.
fn write_union(
    mut parts: Vec<Values>,
    (header, mut count): (Deferred, usize),
    slice: &Slice,
    reply: &mut Reply<'_>,
) -> Outcome {
    while let Some(least) = parts.iter().filter_map(Values::front).min().cloned() {
        reply.bulk(&least);
        count += 1;
        parts
            .iter_mut()
            .filter(|part| part.front() == Some(&least))
            .for_each(|part| _ = part.pop_front());
        if slice.is_over() {
            return Ok(Phase::resume(move |slice, reply| {
                write_union(parts, (header, count), slice, reply)
            }));
        }
    }
    reply.set_at(header, count);
    Ok(Phase::DONE)
}

fn syndump(origin: &mut Origin<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let definition = open(origin, args, args.get(1))?;
    reply.map(definition.schema.synonyms.len());
    for (term, groups) in definition.schema.synonyms.iter() {
        reply.bulk(term);
        reply.array(groups.len());
        groups.iter().for_each(|group| reply.bulk(group));
    }
    Ok(Phase::DONE)
}

fn explanation(origin: &mut Origin<'_>, args: &Args<'_>) -> Result<Vec<u8>, ErrorReply> {
    let definition = open(origin, args, args.get(1))?;
    let (_, options) = FindOptions::parse(args, &definition.schema, origin)?;
    Ok(Matching::new(&definition, args.get(2), &options)?
        .query
        .explain())
}

fn explain(origin: &mut Origin<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.bulk(&explanation(origin, args)?);
    Ok(Phase::DONE)
}

fn explaincli(origin: &mut Origin<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let text = explanation(origin, args)?;
    let lines = text.split(|byte| *byte == b'\n');
    reply.array(lines.clone().count());
    lines.for_each(|line| reply.status(line));
    Ok(Phase::DONE)
}
