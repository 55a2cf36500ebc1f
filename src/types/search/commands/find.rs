//! FT.SEARCH: turns its options into a search for one page (`ranking.rs`), and passes that page to the writer of the reply.

use std::sync::Arc;
use std::time::Duration;

use super::find_options::FindOptions;
use super::find_reply::Layout;
use super::matching::{Matching, open};
use super::ranking::{FoundPage, PageSearch};
use super::{INDEX, command, docs};
use slotwise_dispatch::query::{Origin, Outcome, Phase};
use slotwise_dispatch::spec::{Argument, Arity, Command, Flags, Run};
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::Args;
use slotwise_search::schema::{FieldKind, Schema};
use slotwise_search::{Order, Profile, Query, Selection, error_texts};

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
    let order = order(&options, &definition.schema, &query, origin)?;
    let limit = options.offset + options.count;
    let is_sorted_by_number = matches!(
        order,
        Order::Field { field, .. } if definition.schema.fields[field].kind == FieldKind::Numeric
    );
    let selection = Selection {
        order,
        limit,
        with_scores: options.with_scores,
        explain_scores: options.explain_scores,
        // The total stays exact wherever the search could not stop early, or counting is free.
        caps_total: options.without_count
            && is_sorted_by_number
            && limit > 0
            && !query.has_vectors()
            && !query.has_stored_total()
            && !origin.has_phases_of_version_0_5(),
    };
    let offset = options.offset;
    let format = (match_options.query.dialect, args.caller.resp3);
    let layout = Arc::new(Layout::new(
        options,
        definition.schema.clone(),
        query,
        format,
    )?);
    let search = PageSearch::new(origin, selection, offset, layout.clone());
    Ok(search.run(
        matching,
        Box::new(move |FoundPage { mut hits, matching }, slice, reply| {
            let profile = std::mem::take(&mut hits.profile);
            let warnings = matching.conclude(slice);
            Ok(finish(layout.write(hits, warnings, slice, reply), profile))
        }),
    ))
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
        .ok_or_else(|| error_texts::no_such_property(name))?;
    Ok(Order::Field {
        field,
        descending,
        reverses_ties: descending && !origin.has_older_nodes(),
    })
}
