//! FT.AGGREGATE.

use super::cursor::Paging;
use super::matching::{MatchOptions, Matching, open};
use super::pipeline::{self, Aggregated, memory_limit};
use super::rows::Page;
use super::{INDEX, command, docs};
use crate::command::query::{Origin, Outcome, Phase};
use crate::command::spec::{Argument, Arity, Command, Flags, Run};
use crate::resp::ErrorReply;
use crate::resp::request::Args;
use crate::search::aggregate::{Builder, Environment, SCORE, Source};
use crate::search::arguments::Arguments;
use crate::search::{Profile, Scorer};

/// The documentation of a count and that many arguments.
pub(super) const COUNTED: &[Argument] = &[
    Argument::integer("count"),
    Argument::string("argument").multiple(),
];
pub(super) const STEPS: Argument = Argument::one_of(
    "step",
    &[
        Argument::block("load", COUNTED).token("LOAD"),
        Argument::block(
            "apply",
            &[
                Argument::string("expression"),
                Argument::string("name").token("AS"),
            ],
        )
        .token("APPLY"),
        Argument::string("filter").token("FILTER"),
        Argument::block("groupby", COUNTED).token("GROUPBY"),
        Argument::block(
            "reduce",
            &[
                Argument::string("function"),
                Argument::block("arguments", COUNTED),
                Argument::string("name").token("AS").optional(),
            ],
        )
        .token("REDUCE"),
        Argument::block("sortby", COUNTED).token("SORTBY"),
        Argument::block(
            "limit",
            &[Argument::integer("offset"), Argument::integer("count")],
        )
        .token("LIMIT"),
    ],
)
.optional()
.multiple();

pub(super) const AGGREGATE: Command = command(
    "FT.AGGREGATE",
    Arity::AtLeast(3),
    Flags::READONLY,
    Run::Query(|origin, args, _| begin(origin, args, |reply, _| reply)),
    docs(
        "1.1.0",
        "O(N log M) for N matches and M rows or groups",
        "Groups, transforms and sorts the documents that match a query.",
        &[
            INDEX,
            Argument::string("query"),
            STEPS,
            Argument::word("addscores", "ADDSCORES").optional(),
            Argument::word("withcursor", "WITHCURSOR").optional(),
            Argument::string("option").optional().multiple(),
        ],
    ),
);

/// The steps and options that follow the query.
pub(super) struct Request {
    pub builder: Builder,
    pub options: MatchOptions,
    pub paging: Option<Paging>,
    adds_scores: bool,
}

impl Request {
    /// `parse_other` may consume a clause that only the caller knows.
    pub fn parse<'a>(
        origin: &mut Origin<'_>,
        args: &Args<'a>,
        at: usize,
        parse_other: &mut dyn FnMut(&mut Arguments<'a>) -> Result<bool, ErrorReply>,
    ) -> Result<Request, ErrorReply> {
        let options = MatchOptions::new(origin, args);
        let shard = &mut *origin.shard;
        let mut builder = Builder::new(
            shard.config.search_max_aggregate_results,
            shard.random.next_u64(),
        );
        builder.groups_max = shard.config.search_max_aggregate_groups;
        let mut request = Request {
            builder,
            options,
            paging: None,
            adds_scores: false,
        };
        let mut words = Arguments::new(args, at);
        while !words.is_empty() {
            if parse_other(&mut words)?
                || request.builder.parse_clause(&mut words)?
                || request.options.parse_one(args, &mut words.at)?
            {
                continue;
            }
            match &words.keyword().unwrap_or_default()[..] {
                b"ADDSCORES" => request.adds_scores = true,
                b"WITHCURSOR" => request.paging = Some(Paging::parse(&mut words, shard)?),
                b"FORMAT" if !args.caller.resp3 && words.accept("EXPAND") => {
                    return Err(ErrorReply::search_argument(
                        "EXPAND format is only supported with RESP3",
                    ));
                }
                b"FORMAT" => words.require("STRING")?,
                // Rows are always counted and ordered.
                b"WITHCOUNT" | b"WITHOUTCOUNT" | b"NOSORT" => {}
                b"RETURN" | b"HIGHLIGHT" | b"SUMMARIZE" => {
                    return Err(words.unsupported(origin.reader.command));
                }
                _ => return Err(words.unknown()),
            }
        }
        if let Some(paging) = &mut request.paging {
            paging.attach_to(origin);
            paging.timeout = request.options.timeout();
            request.options.page_rows = paging.page_rows();
        }
        Ok(request)
    }
}

/// Begins an aggregation. `finish` gets the phase that writes the rest of the reply, and can add to it.
pub(super) fn begin(
    origin: &mut Origin<'_>,
    args: &Args<'_>,
    finish: impl FnOnce(Phase, Profile) -> Phase + Send + 'static,
) -> Outcome {
    let definition = open(origin, args, args.get(1))?;
    let Request {
        builder,
        options,
        mut paging,
        adds_scores,
    } = Request::parse(origin, args, 3, &mut |_| Ok(false))?;
    let matching = Matching::new(&definition, args.get(2), &options)?;
    let (schema, query) = (&definition.schema, &matching.query);
    let distances = query
        .distance_names()
        .iter()
        .enumerate()
        .map(|(position, name)| (&name[..], Source::Distance(position)));
    let mut plan = builder.finish(Environment {
        yielded: distances
            .chain(adds_scores.then_some((SCORE, Source::Score)))
            .collect(),
        available: vec![(SCORE, Source::Score)],
        nearest: query
            .knn()
            .map(|knn| (knn.k, Source::Distance(knn.distance))),
        normalizes_scores: options.query.scorer == Scorer::Bm25StdNorm,
        ..Environment::new(
            &|name| schema.field(name).is_some(),
            memory_limit(&origin.shard.config),
        )
    })?;
    // The pages of a distributed query do not return to the other nodes.
    let late = paging
        .as_ref()
        .filter(|_| !origin.is_distributed())
        .map_or_else(Vec::new, |_| plan.defer_loading());
    let dialect = options.query.dialect;
    let operand_dialect = if origin.has_older_nodes() { 1 } else { dialect };
    let mut inputs = pipeline::inputs(&plan, schema, dialect, operand_dialect);
    if let Some(paging) = &mut paging {
        paging.load_late(&late, &mut inputs);
    }
    Ok(pipeline::run(
        matching,
        plan,
        inputs,
        Box::new(
            |Aggregated {
                 rows,
                 warnings,
                 profile,
             },
             slice,
             reply| {
                let rest = match paging {
                    Some(paging) => {
                        paging.reply_first_page(definition, rows, warnings, slice, reply)
                    }
                    None => Page::from(rows).write(
                        warnings,
                        Box::new(|(), _, _| Ok(Phase::DONE)),
                        slice,
                        reply,
                    ),
                };
                Ok(finish(rest?, profile))
            },
        ),
    ))
}
