//! FT._NODE, which answers the requests of other nodes. Payloads and replies are in the encoding of `base/wire.rs`.
//!
//! | Verb | Payload | Reply |
//! |---|---|---|
//! | RUN4 | expectation, query | the output of each shard for one phase |
//! | RUN | the same | the same, with the phases of version 0.5 |
//! | HOLD, RELEASE | ID of the hold | the node's claim; its count of moves |
//! | SUMMARY | | the state of its catalog |
//! | STAMPS | names, or none for all | their stamps |
//! | FLUSHED | | the entries that it has flushed, and whether it has keys |
//! | EXPORT | names | their entries |
//! | SCOPE | a command | the prefixes of the indexes that it names |
//! | CHANGE | a command that changes the catalog | its reply |

use std::time::Duration;

use super::catalog::{self, Summary};
use super::flushes;
use crate::sharing::Entry;
use crate::{command, docs};
use slotwise_dispatch::distributed::coverage::{Claim, Expectation};
use slotwise_dispatch::distributed::key_moves;
use slotwise_dispatch::distributed::links::{PROTOCOL, decoded};
use slotwise_dispatch::distributed::request::Request;
use slotwise_dispatch::distributed::workers::{CATALOG, ENCODING, Pool};
use slotwise_dispatch::query::{
    Codec, MakeTask, Origin, Outcome, Pending, Phase, Reach, Reader, Work,
};
use slotwise_dispatch::spec::{Argument, Arity, Command, Flags, Run};
use slotwise_dispatch::table::commands;
use slotwise_foundation::base::wire::encode;
use slotwise_foundation::resp::request::{Args, Caller, OwnedArgs};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_search::catalog::Catalog;
use slotwise_search::stamps::{Name, Stamps};

/// The outputs of a phase that took longer may be large, so a worker encodes them.
const INLINE_TIME_MAX: Duration = Duration::from_millis(1);

pub(crate) const NODE: Command = command(
    "FT._NODE",
    Arity::Exactly(4),
    Flags::READONLY
        .and(Flags::ADMIN)
        .and(Flags::SYSTEM)
        .and(Flags::NOSCRIPT)
        .and(Flags::NO_MULTI),
    Run::Query(node),
    docs(
        "8.8.0",
        "That of the query",
        "An internal command that runs a part of a query for another cluster node.",
        &[
            Argument::integer("protocol"),
            Argument::string("verb"),
            Argument::string("payload"),
        ],
    ),
);

fn node(origin: &mut Origin<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if !origin.reader.is_node() || origin.reach != Reach::Undecided {
        return Err(ErrorReply::NODES_ONLY);
    }
    let (shard, payload) = (&*origin.shard, args.get(3));
    let from_catalog = |read: Box<dyn FnOnce(&Catalog) -> Vec<u8> + Send>| {
        let catalog = shard.keyspace.catalog.clone();
        Ok(reply_from(&ENCODING, Box::new(move || Ok(read(&catalog)))))
    };
    reply.bulk(&match args.get(2) {
        _ if args.get(1) != PROTOCOL => return Err(ErrorReply::NODE_MESSAGE),
        verb @ (b"RUN" | b"RUN4") => {
            origin.is_asked_for_revision_4 = verb == b"RUN4";
            return run(origin, decoded(payload)?, args.caller);
        }
        b"HOLD" => encode(&Claim::hold(shard, decoded(payload)?)?),
        b"RELEASE" => encode(&key_moves::release(decoded(payload)?)),
        b"SCOPE" => catalog::scope(shard.catalog(), &decoded::<Vec<_>>(payload)?),
        b"FLUSHED" => return Ok(flushes::report(shard)),
        b"SUMMARY" => {
            let (is_moving, now) = (
                shard.slot_map.as_ref().is_some_and(|map| map.is_moving()),
                shard.now,
            );
            return from_catalog(Box::new(move |it| encode(&Summary::of(it, is_moving, now))));
        }
        b"STAMPS" => {
            let names = decoded(payload)?;
            return from_catalog(Box::new(|it| stamps(it, names)));
        }
        b"EXPORT" => {
            let names = decoded(payload)?;
            return from_catalog(Box::new(|it| export(it, names)));
        }
        b"CHANGE" => {
            let change = decoded(payload)?;
            return Ok(reply_from(
                &CATALOG,
                Box::new(|| catalog::lead_change(change)),
            ));
        }
        _ => return Err(ErrorReply::NODE_MESSAGE),
    });
    Ok(Phase::DONE)
}

fn stamps(catalog: &Catalog, names: Vec<Name>) -> Vec<u8> {
    let mut stamps: Stamps = catalog.stamps.clone();
    stamps.retain(|name, _| names.is_empty() || names.contains(name));
    encode(&stamps)
}

pub(super) fn export(catalog: &Catalog, names: Vec<Name>) -> Vec<u8> {
    let entries = names
        .into_iter()
        .filter_map(|name| Entry::export(catalog, name));
    encode(&entries.collect::<Vec<_>>())
}

/// Has a worker write the whole reply.
fn reply_from(
    pool: &'static Pool,
    payload: Box<dyn FnOnce() -> Result<Vec<u8>, ErrorReply> + Send>,
) -> Phase {
    let written = pool.run(|| {
        let mut out = Vec::new();
        Reply::new(&mut out, false).bulk(&payload()?);
        Ok(out)
    });
    written.then(|written, _, reply| {
        *reply.buffer() = written?;
        Ok(Phase::DONE)
    })
}

fn run(
    origin: &mut Origin<'_>,
    (expectation, mut request): (Expectation, Request),
    caller: Caller,
) -> Outcome {
    expectation.check(origin.shard)?;
    let phase = parse(origin, &mut request, caller)?;
    replay(phase, request.history.into_iter(), expectation)
}

/// Parses a query as its coordinator has, which also applies the user's permissions.
pub(super) fn parse(origin: &mut Origin<'_>, request: &mut Request, caller: Caller) -> Outcome {
    let words: OwnedArgs = request.words.iter().map(Vec::as_slice).collect();
    let args = words.args(Caller {
        resp3: request.is_resp3,
        ..caller
    });
    let command = commands()
        .find(args.get(0))
        .filter(|it| it.spec.arity.accepts(args.len()));
    let Some(Run::Query(begin)) = command.map(|it| it.spec.run) else {
        return Err(ErrorReply::NODE_MESSAGE);
    };
    (origin.reader, origin.reach, origin.index) =
        (Reader::default(), Reach::Participant, request.index.take());
    let config = request.settings.applied_to(&origin.shard.config);
    let own = std::mem::replace(&mut origin.shard.config, config);
    let phase = begin(
        origin,
        &args,
        &mut Reply::new(&mut Vec::new(), request.is_resp3),
    );
    origin.shard.config = own;
    phase
}

/// Passes through the earlier phases with their summaries in place of their tasks, and runs the next.
fn replay(
    phase: Phase,
    mut history: std::vec::IntoIter<Option<Vec<u8>>>,
    expectation: Expectation,
) -> Outcome {
    let Pending { work, then } = phase.0.ok_or(ErrorReply::NODE_MESSAGE)?;
    let summary = match work {
        Work::Shards(make, Some(codec)) => match history.next() {
            Some(summary) => summary
                .map(|it| (codec.decode)(&it).ok_or(ErrorReply::NODE_MESSAGE))
                .transpose()?,
            None => return Ok(run_tasks(make, codec, expectation)),
        },
        Work::Home => None,
        Work::Shards(_, None) | Work::Worker(_) => return Err(ErrorReply::NODE_MESSAGE),
    };
    Ok(Phase::resume(move |slice, _| {
        let mut written = Vec::new();
        let next = then(
            Vec::from_iter(summary),
            slice,
            &mut Reply::new(&mut written, false),
        )?;
        // A query that has begun its reply has no further phase.
        match written.is_empty() {
            true => replay(next, history, expectation),
            false => Err(ErrorReply::NODE_MESSAGE),
        }
    }))
}

fn run_tasks(mut make: MakeTask, codec: Codec, expectation: Expectation) -> Phase {
    let checked: MakeTask = Box::new(move || {
        let mut task = make();
        Box::new(move |shard, slice| expectation.check(shard).and_then(|()| task(shard, slice)))
    });
    Phase::new(
        Work::Shards(checked, None),
        Box::new(move |outputs, slice, reply| {
            let encode_all =
                move || encode(&outputs.into_iter().map(codec.encode).collect::<Vec<_>>());
            if slice.elapsed() > INLINE_TIME_MAX {
                return Ok(reply_from(&ENCODING, Box::new(|| Ok(encode_all()))));
            }
            reply.bulk(&encode_all());
            Ok(Phase::DONE)
        }),
    )
}
