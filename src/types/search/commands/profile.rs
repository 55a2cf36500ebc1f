//! FT.PROFILE: the reply of a query, followed by its times and by the work of its iterators, summed over the shards.

use std::time::Duration;

use super::describe::Entries;
use super::{INDEX, aggregate, command, docs, find, hybrid};
use slotwise_dispatch::query::{Origin, Outcome, Phase};
use slotwise_dispatch::spec::{Argument, Arity, Command, Flags, Run};
use slotwise_foundation::resp::Reply;
use slotwise_foundation::resp::request::{Args, OwnedArgs};
use slotwise_search::arguments::Arguments;
use slotwise_search::{Profile, error_texts};

pub(super) const PROFILE: Command = command(
    "FT.PROFILE",
    Arity::AtLeast(5),
    Flags::READONLY,
    Run::Query(profile),
    docs(
        "2.2.0",
        "That of the query",
        "Runs a query and reports its work.",
        &[
            INDEX,
            Argument::one_of(
                "type",
                &[
                    Argument::word("search", "SEARCH"),
                    Argument::word("aggregate", "AGGREGATE"),
                    Argument::word("hybrid", "HYBRID"),
                ],
            ),
            Argument::word("limited", "LIMITED").optional(),
            Argument::string("query").token("QUERY"),
            Argument::string("option").optional().multiple(),
        ],
    ),
);

fn profile(origin: &mut Origin<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mut words = Arguments::new(args, 2);
    let (kind, is_limited) = (words.keyword().unwrap_or_default(), words.accept("LIMITED"));
    if !words.accept("QUERY") || words.is_empty() {
        return Err(error_texts::search_argument(
            "The QUERY keyword is expected",
        ));
    }
    let request: OwnedArgs = args
        .iter_from(0)
        .take(2)
        .chain(args.iter_from(words.at))
        .collect();
    let request = request.args(args.caller);
    if reply.is_resp3() {
        reply.map(2);
        reply.simple("Results");
    } else {
        reply.array(2);
    }
    let report = move |results: Phase, iterators: Profile| {
        results.followed_by(move |slice, reply| {
            write_profile(slice.elapsed(), iterators, is_limited, reply);
            Ok(Phase::DONE)
        })
    };
    origin.is_profiled = true;
    match &kind[..] {
        b"SEARCH" => find::begin(origin, &request, report),
        b"AGGREGATE" => aggregate::begin(origin, &request, report),
        b"HYBRID" => hybrid::begin(origin, &request, report),
        _ => Err(error_texts::search_argument(
            "No `SEARCH`, `AGGREGATE`, or `HYBRID` provided",
        )),
    }
}

/// In Redis's terms a shard is a node, so there is one.
fn write_profile(elapsed: Duration, iterators: Profile, is_limited: bool, reply: &mut Reply<'_>) {
    if reply.is_resp3() {
        reply.simple("Profile");
    }
    reply.map(2);
    reply.simple("Shards");
    reply.array(1);
    Entries::write(reply, |map| {
        map.key("Total profile time")
            .double(elapsed.as_secs_f64() * 1000.0);
        write_iterator(&iterators, is_limited, map.key("Iterators profile"));
    });
    reply.simple("Coordinator");
    reply.map(0);
}

fn write_iterator(iterator: &Profile, is_limited: bool, reply: &mut Reply<'_>) {
    Entries::write(reply, |map| {
        map.key("Type").simple(&iterator.kind);
        if let Some(term) = &iterator.term {
            map.key("Term").bulk(term);
        }
        map.integer("Number of reading operations", iterator.count);
        let children = &iterator.children;
        if children.is_empty() {
            return;
        }
        let reply = map.key("Child iterators");
        if is_limited && iterator.kind == "UNION" {
            return reply.simple(&format!(
                "The number of iterators in the union is {}",
                children.len()
            ));
        }
        reply.array(children.len());
        children
            .iter()
            .for_each(|child| write_iterator(child, is_limited, reply));
    });
}
