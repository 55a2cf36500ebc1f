//! Runs each phase of a query on all primaries. The continuation gets the outputs of their shards like those of this node's.

use std::sync::Arc;

use super::coverage::{Expectation, call_held};
use super::links::{Network, decoded, is_transient, node_request, with_retries};
use super::request::{Request, Settings, words_of};
use super::workers::REQUESTS;
use crate::query::{Codec, MakeTask, Merge, Origin, Outcome, Output, Pending, Phase, Slice, Work};
use slotwise_cluster::SlotMap;
use slotwise_cluster::members::Member;
use slotwise_foundation::base::wire::encode;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_search::error_texts;

const RUN: &str = "RUN4";
const RUN_AS_VERSION_0_5: &str = "RUN";

/// Extends a query that begins with `phase` to the whole cluster.
pub(crate) fn distribute(phase: Phase, origin: Origin<'_>, args: &Args<'_>) -> Phase {
    let verb = match origin.has_phases_of_version_0_5() {
        true => RUN_AS_VERSION_0_5,
        false => RUN,
    };
    let request = Request {
        words: words_of(origin.reader.command, args),
        is_resp3: args.caller.resp3,
        settings: Settings::of(&origin.shard.config),
        index: origin.index,
        history: Vec::new(),
    };
    let map = origin
        .shard
        .slot_map
        .clone()
        .expect("only a cluster distributes queries");
    let must_hold = !map.facts().open.is_empty();
    Box::new(Coordinator {
        verb,
        request,
        map,
        must_hold,
    })
    .extend(phase)
}

struct Coordinator {
    /// Tells the other nodes which phases the query has.
    verb: &'static str,
    request: Request,
    map: Arc<SlotMap>,
    /// Slots are moving, or `map` is outdated.
    must_hold: bool,
}

/// One phase on its way through the cluster.
struct Round {
    coordinator: Box<Coordinator>,
    request: Arc<[u8]>,
    codec: Codec,
    then: Merge,
}

/// The output of a local shard that does not meet the expectation.
struct Unexpected;

impl Coordinator {
    fn extend(self: Box<Self>, phase: Phase) -> Phase {
        match phase.0 {
            None => Phase::DONE,
            Some(Pending {
                work: Work::Shards(make, Some(codec)),
                then,
            }) => {
                let (request, must_hold) = (encode(&self.request).into(), self.must_hold);
                let round = Round {
                    coordinator: self,
                    request,
                    codec,
                    then,
                };
                if must_hold {
                    round.run_held()
                } else {
                    round.run(make)
                }
            }
            Some(Pending { work, then }) => Phase::new(
                work,
                Box::new(|outputs, slice, reply| Ok(self.extend(then(outputs, slice, reply)?))),
            ),
        }
    }
}

impl Round {
    /// Runs the local tasks while a worker asks the other primaries.
    fn run(self, make: MakeTask) -> Phase {
        let (map, request, codec) = (
            self.coordinator.map.clone(),
            self.request.clone(),
            self.codec,
        );
        let expected = |digest| Expectation {
            is_held: false,
            digest,
        };
        let own = expected(map.own_digest());
        let verb = self.coordinator.verb;
        let remote = REQUESTS.run(move || {
            let (nodes, digests): (Vec<_>, Vec<_>) =
                map.owner_digests().filter(|it| it.0 != map.my_id()).unzip();
            let replies = Network::current()?.call_all(&nodes, &|at| {
                run_request(verb, expected(digests[at]), &request)
            })?;
            decode_outputs(replies, codec)
        });
        let join = move |mut outputs: Vec<Output>| {
            remote.then(move |remote, slice, reply| match remote {
                Ok(remote) if !outputs.iter().any(|it| it.is::<Unexpected>()) => {
                    outputs.extend(remote);
                    self.finish(outputs, slice, reply)
                }
                Err(error) if !is_transient(&error) => Err(error),
                _ => Ok(self.run_held()),
            })
        };
        match own.digest {
            0 => join(Vec::new()),
            _ => Phase::new(
                Work::Shards(expecting(own, make), None),
                Box::new(|outputs, _, _| Ok(join(outputs))),
            ),
        }
    }

    /// Leaves the phase to a worker, which treats this node like the others.
    fn run_held(mut self) -> Phase {
        self.coordinator.must_hold = true;
        let (request, codec) = (self.request.clone(), self.codec);
        let index = self.coordinator.request.index.clone();
        let verb = self.coordinator.verb;
        let all = REQUESTS.run(move || {
            let replies = with_retries(&mut |network| {
                call_held(network, &|expectation| {
                    run_request(verb, expectation, &request)
                })
                .map_err(|error| match &index {
                    // Retries could not succeed, and would keep the workers from other queries.
                    Some(index)
                        if error == ErrorReply::INDEX_DIFFERS && index.is_dropped(network) =>
                    {
                        error_texts::INDEX_DROPPED
                    }
                    _ => error,
                })
            });
            decode_outputs(
                replies.map_err(|error| explain_refusal(error, verb))?,
                codec,
            )
        });
        all.then(|outputs, slice, reply| self.finish(outputs?, slice, reply))
    }

    fn finish(mut self, outputs: Vec<Output>, slice: &Slice, reply: &mut Reply<'_>) -> Outcome {
        self.coordinator
            .request
            .history
            .push((self.codec.summarize)(&outputs));
        Ok(self.coordinator.extend((self.then)(outputs, slice, reply)?))
    }
}

/// A node that has come back with an older version does not know the verb. The client's next attempt will use the older one.
fn explain_refusal(error: ErrorReply, verb: &str) -> ErrorReply {
    let has_older_node = |network: Network| {
        let mut members = network.map.facts().members.iter();
        members.any(Member::may_lack_revision_4)
    };
    if error == ErrorReply::NODE_MESSAGE
        && verb == RUN
        && Network::current().is_ok_and(has_older_node)
    {
        return ErrorReply::QUERY_PHASES_DIFFER;
    }
    error
}

fn expecting(expectation: Expectation, mut make: MakeTask) -> MakeTask {
    Box::new(move || {
        let mut task = make();
        Box::new(move |shard, slice| match expectation.check(shard) {
            Ok(()) => task(shard, slice),
            Err(_) => Ok(Some(Box::new(Unexpected))),
        })
    })
}

fn run_request(verb: &str, expectation: Expectation, request: &[u8]) -> Vec<u8> {
    node_request(verb, &[&encode(&expectation), request].concat())
}

fn decode_outputs(replies: Vec<Vec<u8>>, codec: Codec) -> Result<Vec<Output>, ErrorReply> {
    let mut outputs = Vec::new();
    for reply in replies {
        for part in decoded::<Vec<Vec<u8>>>(&reply)? {
            outputs.push((codec.decode)(&part).ok_or(ErrorReply::NODE_MESSAGE)?);
        }
    }
    Ok(outputs)
}
