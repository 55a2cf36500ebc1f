//! FT.HYBRID: ranks by text and by vector over all shards, fuses the two rankings, and runs a pipeline on the result.

use std::sync::Arc;
use std::time::Duration;

use super::aggregate::{COUNTED, Request, STEPS};
use super::cursor::Paging;
use super::hybrid_options::{DISTANCE, HybridOptions};
use super::matching::{MatchOptions, Matching, open};
use super::pipeline::{self, Aggregated, Pipeline, Rows, Then, memory_limit};
use super::rows::Page;
use super::{INDEX, command, docs};
use slotwise_dispatch::query::{Origin, Outcome, Phase, Slice};
use slotwise_dispatch::spec::{Argument, Arity, Command, Flags, Run};
use slotwise_foundation::base::background_drop::BackgroundDrop;
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_search::aggregate::{
    Builder, Combine, Environment, Explainer, Fusion, KEY, Plan, SCORE, Source,
};
use slotwise_search::arguments::Arguments;
use slotwise_search::catalog::Definition;
use slotwise_search::schema::{FieldKind, Metric, Schema};
use slotwise_search::{Profile, Query, Scorer, TagScoring, error_texts};

const SIDES: [&str; 2] = ["SEARCH", "VSIM"];
const DIALECT: u8 = 2;
const ROWS_DEFAULT: usize = 10;
/// A query without matches.
const NO_DOCUMENT: &[u8] = b"-*";

pub(super) const HYBRID: Command = command(
    "FT.HYBRID",
    Arity::AtLeast(7),
    Flags::READONLY.and(Flags::ANY_NODE),
    Run::Query(|origin, args, _| begin(origin, args, |reply, _| reply)),
    docs(
        "8.4.0",
        "That of its two searches",
        "Combines a text search and a vector search into one ranking.",
        &[
            INDEX,
            Argument::string("query").token("SEARCH"),
            Argument::block(
                "vsim",
                &[Argument::string("field"), Argument::string("parameter")],
            )
            .token("VSIM"),
            Argument::one_of(
                "method",
                &[
                    Argument::block("knn", COUNTED).token("KNN"),
                    Argument::block("range", COUNTED).token("RANGE"),
                ],
            )
            .optional(),
            Argument::one_of(
                "combine",
                &[
                    Argument::block("rrf", COUNTED).token("RRF"),
                    Argument::block("linear", COUNTED).token("LINEAR"),
                ],
            )
            .token("COMBINE")
            .optional(),
            STEPS,
            Argument::block("params", COUNTED).token("PARAMS"),
        ],
    ),
);

/// Begins a hybrid search. `finish` gets the phase that writes the rest of the reply, and can add to it.
pub(super) fn begin(
    origin: &mut Origin<'_>,
    args: &Args<'_>,
    finish: impl FnOnce(Phase, Profile) -> Phase + Send + 'static,
) -> Outcome {
    let definition = open(origin, args, args.get(1))?;
    let mut words = Arguments::new(args, 2);
    let mut hybrid = HybridOptions::parse(&mut words)?;
    let Request {
        builder,
        mut options,
        paging,
        ..
    } = Request::parse(origin, args, words.at, &mut |words| {
        hybrid.parse_clause(words)
    })?;
    if hybrid.explains_scores && paging.is_some() {
        return Err(error_texts::search_argument(
            "EXPLAINSCORE is not supported with WITHCURSOR",
        ));
    }
    options.shows_warnings = true;
    options.query.tag_scoring = TagScoring::Never;
    options.query.dialect = DIALECT;
    options.query.scorer = hybrid.scorer.unwrap_or(options.query.scorer);
    let similarity = similarity(&definition.schema, hybrid.vector.field)?;
    let plan = Arc::new(plan(
        builder,
        &hybrid,
        &definition.schema,
        &origin.shard.config,
    )?);
    let text = Ranking::of_text(&definition, &hybrid, &options, &plan)?;
    let vector = Ranking::of_vector(&definition, &hybrid, &options, &plan)?;
    let schema = definition.schema.clone();
    let ending = Ending {
        definition,
        plan,
        paging,
        combine: hybrid.combine,
        timeout: options.timeout(),
        similarity,
        explainer: Explainer {
            scorer: options.query.scorer,
            window: hybrid.window,
            radius: hybrid.vector.radius,
            epsilon: hybrid.vector.epsilon,
        },
    };
    Ok(text.run(
        &schema.clone(),
        Box::new(move |text, _, _| {
            Ok(vector.run(
                &schema,
                Box::new(|vector, slice, reply| {
                    let mut sides = [text, vector];
                    let children = sides
                        .iter_mut()
                        .map(|side| std::mem::take(&mut side.profile))
                        .collect();
                    let profile = Profile {
                        kind: "HYBRID".into(),
                        children,
                        ..Profile::default()
                    };
                    Ok(finish(ending.reply(sides, slice, reply)?, profile))
                }),
            ))
        }),
    ))
}

fn similarity(schema: &Schema, name: &[u8]) -> Result<fn(f64) -> f64, ErrorReply> {
    match schema.field(name).map(|field| &schema.fields[field].kind) {
        Some(FieldKind::Vector(vector)) if vector.metric == Metric::L2 => {
            Ok(|distance| 1.0 / (1.0 + distance))
        }
        Some(FieldKind::Vector(_)) => Ok(|distance| 1.0 - distance / 2.0),
        _ => Err(error_texts::search_argument(format_args!(
            "Expected a VECTOR field `{}`",
            ErrorReply::excerpt(name)
        ))),
    }
}

fn plan(
    builder: Builder,
    hybrid: &HybridOptions<'_>,
    schema: &Schema,
    config: &Config,
) -> Result<Plan, ErrorReply> {
    let (mut names, mut yielded) = (hybrid.score_names, Vec::new());
    if !builder.has_load() {
        yielded.push((KEY, Source::Key));
        names[2].get_or_insert(SCORE);
    }
    yielded.extend(
        (0..)
            .zip(names)
            .filter_map(|(which, name)| Some((name?, Source::Fused(which)))),
    );
    let mut plan = builder.finish(Environment {
        yielded,
        available: vec![(SCORE, Source::Fused(2))],
        default_rows: Some(ROWS_DEFAULT),
        ..Environment::new(&|name| schema.field(name).is_some(), memory_limit(config))
    })?;
    if hybrid.explains_scores {
        plan.explain_scores()?;
    }
    Ok(plan)
}

/// One of the two searches.
struct Ranking {
    matching: Matching,
    plan: Plan,
}

impl Ranking {
    fn of_text(
        definition: &Arc<Definition>,
        hybrid: &HybridOptions<'_>,
        options: &MatchOptions,
        plan: &Plan,
    ) -> Result<Ranking, ErrorReply> {
        let matching = Matching::new(definition, hybrid.text, options)?;
        if matching.query.knn().is_some() {
            return Err(error_texts::search_argument(
                "KNN is not allowed in the SEARCH clause of FT.HYBRID",
            ));
        }
        let normalizes = options.query.scorer == Scorer::Bm25StdNorm;
        Ok(Ranking {
            matching,
            plan: plan.ranking(Source::Score, hybrid.window, normalizes),
        })
    }

    fn of_vector(
        definition: &Arc<Definition>,
        hybrid: &HybridOptions<'_>,
        options: &MatchOptions,
        plan: &Plan,
    ) -> Result<Ranking, ErrorReply> {
        let mut filter = hybrid.vector.filter;
        if let Some(text) = filter
            && Query::parse(&definition.schema, text, &options.query)?.matches_nothing()
        {
            // A filter of stop words would be left out beside the vector range.
            filter = Some(NO_DOCUMENT);
        }
        let text = hybrid.vector.query(filter, hybrid.window);
        let matching = Matching::new(definition, &text, options)?;
        let position = matching
            .query
            .distance_names()
            .iter()
            .position(|name| name == DISTANCE.as_bytes());
        let distance = Source::Distance(position.ok_or(ErrorReply::SYNTAX)?);
        let window = matching.query.knn().map_or(hybrid.window, |knn| knn.k);
        Ok(Ranking {
            matching,
            plan: plan.ranking(distance, window, false),
        })
    }

    fn run(self, schema: &Schema, then: Then<Aggregated>) -> Phase {
        let inputs = pipeline::inputs(&self.plan, schema, DIALECT, DIALECT);
        let pipeline = Pipeline::new(Arc::new(self.plan), inputs);
        pipeline::run(self.matching, pipeline, then)
    }
}

/// What is done with the two rankings.
struct Ending {
    definition: Arc<Definition>,
    plan: Arc<Plan>,
    paging: Option<Paging>,
    combine: Combine,
    timeout: Duration,
    similarity: fn(f64) -> f64,
    explainer: Explainer,
}

impl Ending {
    fn reply(self, sides: [Aggregated; 2], slice: &Slice, reply: &mut Reply<'_>) -> Outcome {
        let mut warnings = Vec::new();
        for (side, name) in sides.iter().zip(SIDES) {
            warnings.extend(
                side.warnings
                    .iter()
                    .map(|warning| format!("{warning} ({name})")),
            );
        }
        if let Some(paging) = self.paging {
            reply.map(3);
            for (side, name) in sides.into_iter().zip(SIDES) {
                reply.simple(name);
                reply.integer(paging.clone().open(&self.definition, side.rows, slice)? as i64);
            }
            write_warnings(&warnings, reply);
            return Ok(Phase::DONE);
        }
        let fusion = Fusion::new(
            self.plan,
            sides.map(|side| side.rows.into_inner()),
            self.combine,
            self.similarity,
            self.explainer,
        );
        let mut fusion = BackgroundDrop::new(fusion, Fusion::bytes);
        let write: Then<Rows> =
            Box::new(|rows, slice, reply| write_results(rows.into(), warnings, slice, reply));
        pipeline::repeat(
            move |_| fusion.step(),
            Box::new(move |merge, slice, reply| {
                pipeline::merge(merge, self.timeout, write, slice, reply)
            }),
            slice,
            reply,
        )
    }
}

fn write_results(
    page: Page,
    warnings: Vec<String>,
    slice: &Slice,
    reply: &mut Reply<'_>,
) -> Outcome {
    reply.map(4);
    reply.simple("total_results");
    reply.count(page.total);
    reply.simple("results");
    reply.array(page.count);
    let end: Then<()> = Box::new(move |(), slice, reply| {
        write_warnings(&warnings, reply);
        reply.simple("execution_time");
        reply.double(slice.elapsed().as_secs_f64() * 1000.0);
        Ok(Phase::DONE)
    });
    page.write_rows(false, end, slice, reply)
}

fn write_warnings(warnings: &[String], reply: &mut Reply<'_>) {
    reply.simple("warnings");
    reply.array(warnings.len());
    warnings.iter().for_each(|warning| reply.simple(warning));
}
