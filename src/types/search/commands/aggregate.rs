//! FT.AGGREGATE.

use std::sync::Arc;

use super::cursor::Paging;
use super::first_rows::{FirstRows, Ranked};
use super::late_loading::LateColumns;
use super::matching::{MatchOptions, Matching, open};
use super::pipeline::{self, Aggregated, Input, Pipeline, Then, memory_limit};
use super::remainder::Remainder;
use super::rows::Page;
use super::{INDEX, command, docs};
use slotwise_dispatch::query::{Origin, Outcome, Phase};
use slotwise_dispatch::spec::{Argument, Arity, Command, Flags, Run};
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::Args;
use slotwise_search::aggregate::{Builder, Environment, SCORE, Source};
use slotwise_search::arguments::Arguments;
use slotwise_search::catalog::Definition;
use slotwise_search::{Order, Profile, Scorer, error_texts};

/// With at most this many matches, a cursor's first request builds all rows, which is cheap and saves repeating the query.
const SMALL_CURSOR_ROWS_MAX: usize = 1000;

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
                    return Err(error_texts::search_argument(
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
    let deferred = match paging.is_some() && !origin.is_distributed() {
        true => plan.defer_loading(),
        false => Vec::new(),
    };
    let plan = Arc::new(plan);
    let dialect = options.query.dialect;
    let operand_dialect = if origin.has_older_nodes() { 1 } else { dialect };
    let all_inputs = || pipeline::inputs(&plan, schema, dialect, operand_dialect);
    let mut inputs = all_inputs();
    if let Some(paging) = paging.as_mut().filter(|_| !deferred.is_empty()) {
        for &column in &deferred {
            inputs[column] = Input::Null;
        }
        paging.late = Some(Arc::new(LateColumns {
            query: query.clone(),
            plan: plan.clone(),
            inputs: all_inputs(),
            deferred,
        }));
    }
    let ending = Ending {
        definition: definition.clone(),
        paging,
        finish: Box::new(finish),
    };
    let pipeline = Pipeline::new(plan, inputs);
    let first_rows = FirstRows::of(origin, &pipeline, schema);
    Ok(match first_rows {
        Some(first_rows) if first_rows.are_few() => {
            first_rows.run(origin, matching, &pipeline, ending.after_ranking())
        }
        Some(first_rows) if ending.can_defer_rows(origin, first_rows, &pipeline) => {
            let remainder = Remainder {
                query: query.clone(),
                options,
                pipeline,
                total: 0,
                rows_max: first_rows.count,
            };
            ending.run_first_page(origin, matching, remainder)
        }
        _ => pipeline::run(matching, pipeline, ending.after_all_rows()),
    })
}

/// What an aggregation does with its rows.
struct Ending {
    definition: Arc<Definition>,
    paging: Option<Paging>,
    finish: Box<dyn FnOnce(Phase, Profile) -> Phase + Send>,
}

impl Ending {
    /// Writes the rows, or opens a cursor with them.
    fn after_all_rows(self) -> Then<Aggregated> {
        Box::new(move |aggregated, slice, reply| {
            let Aggregated {
                rows,
                warnings,
                profile,
            } = aggregated;
            let rest = match self.paging {
                Some(paging) => {
                    paging.reply_first_page(self.definition, rows, warnings, slice, reply)
                }
                None => {
                    let end: Then<()> = Box::new(|(), _, _| Ok(Phase::DONE));
                    Page::from(rows).write(warnings, end, slice, reply)
                }
            };
            Ok((self.finish)(rest?, profile))
        })
    }

    /// The same for rows that a search has found.
    fn after_ranking(self) -> Then<Ranked> {
        Box::new(move |ranked, slice, reply| {
            let aggregated = Aggregated {
                rows: ranked.rows,
                warnings: ranked.matching.conclude(slice),
                profile: ranked.profile,
            };
            self.after_all_rows()(aggregated, slice, reply)
        })
    }

    /// Whether it opens a cursor whose later rows can wait for the second request. That request would not belong to the
    /// transaction or script of this one. In a cluster it could not reach the other nodes, or slots that have moved.
    fn can_defer_rows(&self, origin: &Origin<'_>, rows: FirstRows, pipeline: &Pipeline) -> bool {
        self.paging.is_some()
            && rows.order == Order::Key
            && rows.offset == 0
            && pipeline.plan.has_one_segment()
            && !origin.shard.config.cluster_enabled
            && origin.clock.can_yield()
    }

    /// Builds only a cursor's first page, and leaves the remainder to the cursor.
    fn run_first_page(
        mut self,
        origin: &Origin<'_>,
        matching: Matching,
        mut remainder: Remainder,
    ) -> Phase {
        let paging = self.paging.take().expect("only a cursor defers rows");
        let page_rows = paging.page_rows();
        let first_rows = FirstRows {
            order: Order::Key,
            offset: 0,
            count: page_rows.min(remainder.rows_max),
        };
        let pipeline = remainder.pipeline.clone();
        let then: Then<Ranked> = Box::new(move |ranked, slice, reply| {
            let Ranked { rows, matching, .. } = ranked;
            if (page_rows..=SMALL_CURSOR_ROWS_MAX).contains(&rows.total) {
                let matching =
                    Matching::of_query(&self.definition, remainder.query, &remainder.options);
                self.paging = Some(paging);
                let then = self.after_all_rows();
                return Ok(pipeline::run(matching, remainder.pipeline, then));
            }
            remainder.pipeline.after_key = Some(ranked.last_key.into());
            remainder.total = rows.total;
            remainder.rows_max -= rows.remaining();
            let warnings = matching.conclude(slice);
            let page = paging.defer_rows(&self.definition, rows, remainder, slice)?;
            let rest = page.reply(self.definition, warnings, slice, reply)?;
            Ok((self.finish)(rest, ranked.profile))
        });
        first_rows.run(origin, matching, &pipeline, then)
    }
}
