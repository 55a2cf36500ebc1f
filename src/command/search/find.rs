//! FT.SEARCH. Each shard returns its total and its best `offset + count` documents, already encoded, and the client's core merges them.

use std::sync::Arc;
use std::time::Duration;

use super::find_options::FindOptions;
use super::find_reply::{Layout, Row};
use super::matching::{Evaluation, Matching, STEP_NS, open};
use super::meter::Meter;
use super::{INDEX, command, docs};
use crate::command::query::{Origin, Outcome, Phase, Slice};
use crate::command::spec::{Argument, Arity, Command, Flags, Run};
use crate::resp::ErrorReply;
use crate::resp::request::Args;
use crate::search::schema::Schema;
use crate::search::{Hit, Hits, Index, Loader, Order, Profile, Query, Search, Selection};
use crate::shard::search::Documents;

/// A step pauses the loading of its results after this time. Doing so sooner would risk more restarts.
const LOADING_TIME_MAX: Duration = Duration::from_millis(5);
const COUNT: Argument = Argument::integer("count");

pub(super) const SEARCH: Command = command(
    "FT.SEARCH",
    Arity::AtLeast(3),
    Flags::READONLY,
    Run::Query(|origin, args, _| begin(origin, args, |reply, _| reply)),
    docs(
        "1.0.0",
        "O(N) in the number of matches",
        "Returns the documents of an index that match a query.",
        &[
            INDEX,
            Argument::string("query"),
            Argument::word("nocontent", "NOCONTENT").optional(),
            Argument::word("withscores", "WITHSCORES").optional(),
            Argument::block("return", &[COUNT, Argument::string("field").multiple()])
                .token("RETURN")
                .optional(),
            Argument::block("sortby", &[Argument::string("field"), Argument::ORDER])
                .token("SORTBY")
                .optional(),
            Argument::block("limit", &[Argument::integer("offset"), COUNT])
                .token("LIMIT")
                .optional(),
            Argument::block(
                "params",
                &[COUNT, Argument::string("name-and-value").multiple()],
            )
            .token("PARAMS")
            .optional(),
            Argument::integer("dialect").token("DIALECT").optional(),
            Argument::string("option").optional().multiple(),
        ],
    ),
);

/// Begins a search. `finish` gets the phase that writes the rest of the reply, and can add to it.
pub(super) fn begin(
    origin: &mut Origin<'_>,
    args: &Args<'_>,
    finish: impl FnOnce(Phase, Profile) -> Phase + Send + 'static,
) -> Outcome {
    begin_with(origin, args, false, finish)
}

/// The same, possibly with no time to run.
pub(super) fn begin_with(
    origin: &mut Origin<'_>,
    args: &Args<'_>,
    times_out: bool,
    finish: impl FnOnce(Phase, Profile) -> Phase + Send + 'static,
) -> Outcome {
    let definition = open(origin, args, args.get(1))?;
    let (options, mut match_options) = FindOptions::parse(args, &definition.schema, origin)?;
    // A client that asks for a timeout needs no warning.
    match_options.shows_warnings |= times_out;
    let mut matching = Matching::new(&definition, args.get(2), &match_options)?;
    if times_out {
        matching.timeout = Duration::ZERO;
    }
    let query = matching.query.clone();
    let selection = Selection {
        order: order(&options, &definition.schema, &query, origin)?,
        limit: options.offset + options.count,
        with_scores: options.with_scores,
        explain_scores: options.explain_scores,
    };
    matching.wants_scores = selection.is_scored();
    let format = (match_options.query.dialect, args.caller.resp3);
    let layout = Arc::new(Layout::new(
        options,
        definition.schema.clone(),
        query.clone(),
        format,
    )?);
    let shared = layout.clone();
    let make = move |query, statistics| Finding {
        search: Search::new(query, statistics, selection),
        layout: shared.clone(),
    };
    Ok(matching.evaluate(make, move |matched, slice, reply| {
        let mut hits = Hits::merge(matched.outputs, &query, &selection);
        let profile = std::mem::take(&mut hits.profile);
        Ok(finish(
            layout.write(hits, matched.warnings, slice, reply),
            profile,
        ))
    }))
}

fn order(
    options: &FindOptions,
    schema: &Schema,
    query: &Query,
    origin: &Origin<'_>,
) -> Result<Order, ErrorReply> {
    let Some((name, descending)) = options
        .sort_by
        .as_ref()
        .map(|(name, descending)| (name, *descending))
    else {
        return Ok(match query.knn() {
            Some(knn) if !options.with_scores && origin.has_nodes_of_version_0_3() => {
                Order::Distance {
                    position: knn.distance,
                    descending: false,
                }
            }
            _ => Order::Score,
        });
    };
    if let Some(position) = query
        .distance_names()
        .iter()
        .position(|known| known == name)
    {
        return Ok(Order::Distance {
            position,
            descending,
        });
    }
    let field = schema
        .field(name)
        .ok_or_else(|| ErrorReply::no_such_property(name))?;
    Ok(Order::Field {
        field,
        descending,
        reverses_ties: descending && !origin.has_older_nodes(),
    })
}

struct Finding {
    search: Search<Row>,
    layout: Arc<Layout>,
}

impl Evaluation for Finding {
    type Output = Hits<Row>;

    fn step(
        &mut self,
        index: &Index,
        documents: Documents<'_>,
        slice: &Slice,
        meter: &mut Meter,
    ) -> Result<bool, ErrorReply> {
        let mut loader = RowLoader {
            layout: &self.layout,
            documents,
            slice,
            meter,
            error: None,
        };
        let is_done = self
            .search
            .step_with(index, &documents, STEP_NS, &mut loader);
        self.search.check()?;
        loader.error.map_or(Ok(is_done), Err)
    }

    fn finish(self) -> Hits<Row> {
        self.search.finish()
    }
}

/// Loads the results of one step within the limits of the request.
struct RowLoader<'a> {
    layout: &'a Layout,
    documents: Documents<'a>,
    slice: &'a Slice,
    meter: &'a mut Meter,
    error: Option<ErrorReply>,
}

impl Loader<Row> for RowLoader<'_> {
    fn load(&mut self, hit: &Hit, held: usize) -> (Row, usize) {
        if self.error.is_none() {
            let row = self.layout.load(hit, self.documents, &mut |bytes| {
                self.meter.check_time(self.slice)?;
                self.meter.hold(held + bytes)
            });
            match row.and_then(|row| self.meter.hold(held + row.bytes()).map(|()| row)) {
                Ok(row) => {
                    let bytes = row.bytes();
                    return (row, bytes);
                }
                Err(error) => self.error = Some(error),
            }
        }
        (Row::default(), 0)
    }

    fn should_pause(&self) -> bool {
        self.meter.step_time(self.slice) > LOADING_TIME_MAX || self.slice.is_full()
    }
}
