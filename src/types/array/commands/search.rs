//! ARSCAN and ARGREP: the existing elements of a range.

use smallvec::SmallVec;

use super::filter::{Filter, Kind};
use super::syntax::{
    ARRAY, READS, parse_index, parse_limit, parse_span, write_element, write_index,
};
use slotwise_array::{Array, Span, error_texts};
use slotwise_dispatch::spec::{Argument, Arity, Command, Docs, Flags, Run};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::Shard;
use slotwise_shard::job::{self, Handled, Limit, long};

/// The limits of Redis.
const PREDICATES_MAX: usize = 250;
const REGEX_BYTES_MAX: usize = 2048;
/// Testing an element costs as much as searching this many bytes.
const BYTES_PER_ELEMENT: usize = 32;

const KINDS: [(&str, Kind); 4] = [
    ("EXACT", Kind::Exact),
    ("MATCH", Kind::Substring),
    ("GLOB", Kind::Glob),
    ("RE", Kind::Regex),
];

pub(super) const ARSCAN: Command = Command {
    name: "ARSCAN",
    arity: Arity::AtLeast(4),
    flags: Flags::READONLY.and(Flags::QUICK_IF_SMALL),
    keys: READS,
    docs: Docs {
        complexity: "O(N) for N returned elements",
        summary: "Lists the elements in a range of an array with their indexes.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("start"),
            Argument::integer("end"),
            Argument::integer("limit").token("LIMIT").optional(),
        ],
        ..ARRAY.docs
    },
    run: Run::Shard(long!(arscan)),
    ..ARRAY
};

fn arscan(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let span = parse_span(args)?;
    let limit = match args.len() {
        4 => None,
        6 if args.is(4, "LIMIT") => Some(parse_limit(args, 5)?),
        6 => return Err(ErrorReply::SYNTAX),
        _ => return Err(ErrorReply::wrong_arity("arscan")),
    };
    let search = Search {
        limit,
        with_values: true,
        ..Search::default()
    };
    search.run(shard, args, [Some(span.first), Some(span.last)], reply)
}

pub(super) const ARGREP: Command = Command {
    name: "ARGREP",
    arity: Arity::AtLeast(6),
    flags: Flags::READONLY,
    keys: READS,
    docs: Docs {
        complexity: "O(N*P) for N bytes in the range and P predicates",
        summary: "Finds the elements in a range of an array that match strings or patterns.",
        arguments: &[
            Argument::key("key"),
            Argument::string("start"),
            Argument::string("end"),
            Argument::one_of(
                "predicate",
                &[
                    Argument::block(
                        "exact",
                        &[Argument::word("exact", "EXACT"), Argument::string("string")],
                    ),
                    Argument::block(
                        "match",
                        &[Argument::word("match", "MATCH"), Argument::string("string")],
                    ),
                    Argument::block(
                        "glob",
                        &[Argument::word("glob", "GLOB"), Argument::string("pattern")],
                    ),
                    Argument::block(
                        "re",
                        &[Argument::word("re", "RE"), Argument::string("pattern")],
                    ),
                ],
            )
            .multiple(),
            Argument::one_of(
                "options",
                &[
                    Argument::word("and", "AND"),
                    Argument::word("or", "OR"),
                    Argument::integer("limit").token("LIMIT"),
                    Argument::word("withvalues", "WITHVALUES"),
                    Argument::word("nocase", "NOCASE"),
                ],
            )
            .optional()
            .multiple(),
        ],
        ..ARRAY.docs
    },
    run: Run::Shard(long!(argrep)),
    ..ARRAY
};

fn argrep(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let bound = |at| match args.get(at) {
        b"-" => Ok(Some(0)),
        b"+" => Ok(None),
        text => parse_index(text).map(Some),
    };
    let bounds = [bound(2)?, bound(3)?];
    Search::parse(args)?.run(shard, args, bounds, reply)
}

#[derive(Default)]
struct Search {
    filter: Filter,
    limit: Option<usize>,
    with_values: bool,
}

impl Search {
    fn parse(args: &Args<'_>) -> Result<Search, ErrorReply> {
        let mut search = Search::default();
        let mut predicates = SmallVec::<(Kind, &[u8]), 4>::new();
        let mut positions = 4..args.len();
        while let Some(at) = positions.next() {
            let mut operand = || positions.next().ok_or(ErrorReply::SYNTAX);
            match KINDS.iter().find(|(name, _)| args.is(at, name)) {
                Some(&(_, kind)) => {
                    let pattern = args.get(operand()?);
                    if predicates.len() == PREDICATES_MAX {
                        return Err(error_texts::ARRAY_PREDICATES);
                    }
                    if kind == Kind::Regex && pattern.len() > REGEX_BYTES_MAX {
                        return Err(error_texts::ARRAY_REGEX_LENGTH);
                    }
                    predicates.push((kind, pattern));
                }
                None if args.is(at, "LIMIT") => search.limit = Some(parse_limit(args, operand()?)?),
                None if args.is(at, "AND") => search.filter.needs_all = true,
                None if args.is(at, "OR") => search.filter.needs_all = false,
                None if args.is(at, "NOCASE") => search.filter.ignores_case = true,
                None if args.is(at, "WITHVALUES") => search.with_values = true,
                None => return Err(ErrorReply::SYNTAX),
            }
        }
        if predicates.is_empty() {
            return Err(ErrorReply::SYNTAX);
        }
        for (kind, pattern) in predicates {
            search.filter.add(kind, pattern)?;
        }
        Ok(search)
    }

    /// A missing bound is the highest used index.
    fn run(
        mut self,
        shard: &mut Shard,
        args: &Args<'_>,
        bounds: [Option<u64>; 2],
        reply: &mut Reply<'_>,
    ) -> Handled {
        let Some(array) = shard.read_as::<Array>(&args.caller, &args.key(1))? else {
            reply.array(0);
            return Ok(None);
        };
        let [first, last] = bounds.map(|bound| bound.unwrap_or_else(|| array.length() - 1));
        job::scan(array, args, reply, move |array, _, reply, limit| {
            self.write(array, Span::new(first, last), reply, limit)
        })
    }

    /// Replies with the matches in a span.
    fn write(
        &mut self,
        array: &Array,
        span: Span,
        reply: &mut Reply<'_>,
        limit: &mut Limit,
    ) -> Result<(), ErrorReply> {
        let (header, predicates) = (reply.deferred(), self.filter.predicates());
        let (mut work, mut found, mut verdict) = (0, 0, Ok(true));
        array.visit(span, |index, element| {
            if predicates > 0 {
                verdict = element.with_text(|text| {
                    work += (1 + text.len() / BYTES_PER_ELEMENT) * predicates;
                    self.filter.matches(text)
                });
            }
            if let Ok(true) = verdict {
                if self.with_values {
                    reply.array(2);
                }
                write_index(reply, index);
                if self.with_values {
                    write_element(reply, Some(element));
                }
                found += 1;
            }
            verdict.is_ok()
                && self.limit != Some(found)
                && limit.allows(work.max(found).min(job::LONG_ELEMENTS))
                && limit.allows_more(reply)
        });
        verdict?;
        reply.array_at(header, found);
        Ok(())
    }
}
