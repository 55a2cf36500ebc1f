//! The exchange of messages without a network, for `tests/fuzz`. The code that consumes a message runs too, not only its decoder.

use std::sync::Arc;

use super::participant::parse;
use crate::MERGE_WORDS;
use crate::sharing::Entry;
use slotwise_dispatch::distributed::links::decoded;
use slotwise_dispatch::distributed::request::{Request, Settings};
use slotwise_dispatch::query::{Origin, Pending, Reader, Slice, Work};
use slotwise_dispatch::spec::Run;
use slotwise_dispatch::table::commands;
use slotwise_foundation::base::clock::TickScale;
use slotwise_foundation::base::wire::encode;
use slotwise_foundation::resp::request::{Caller, OwnedArgs};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::{Shard, Shards};

/// Runs `definitions` on one node and copies them to another, which then runs `writes` and a query. `transmit` may change each message.
pub fn exchange(
    definitions: &[&str],
    writes: &[&str],
    query: &str,
    transmit: &mut dyn FnMut(Vec<u8>) -> Vec<u8>,
) -> Result<(), ErrorReply> {
    let mut shard = Shard::new(0, 1, Arc::default(), 1);
    let entries = transmit(export(definitions)?);
    merge(&mut shard, &entries)?;
    run_lines(&mut shard, writes)?;
    let mut request = decoded(&transmit(encode(&Request {
        words: query.split(' ').map(Vec::from).collect(),
        is_resp3: true,
        settings: Settings::of(&shard.config),
        index: None,
        history: Vec::new(),
    })))?;
    let (slice, caller, mut out) = (
        Slice::unlimited(TickScale::measured()),
        Caller::default(),
        Vec::new(),
    );
    let mut origin = Origin::new(&mut shard, Reader::default(), caller, &slice);
    origin.is_asked_for_revision_4 = true;
    let mut phase = parse(&mut origin, &mut request, caller)?;
    while let Some(Pending { work, then }) = phase.0 {
        let mut outputs = Vec::new();
        if let Work::Shards(mut make, Some(codec)) = work {
            for _ in 0..2 {
                let output = make()(&mut shard, &slice)?.expect("the slice is unlimited");
                outputs.push(
                    (codec.decode)(&transmit((codec.encode)(output)))
                        .ok_or(ErrorReply::NODE_MESSAGE)?,
                );
            }
            (codec.summarize)(&outputs);
        }
        phase = then(outputs, &slice, &mut Reply::new(&mut out, request.is_resp3))?;
    }
    Ok(())
}

fn export(definitions: &[&str]) -> Result<Vec<u8>, ErrorReply> {
    let mut shard = Shard::new(0, 1, Arc::default(), 1);
    run_lines(&mut shard, definitions)?;
    merge(&mut shard, &encode(&Vec::<Entry>::new()))?;
    let names = shard.catalog().stamps.keys().cloned().collect();
    Ok(super::participant::export(shard.catalog(), names))
}

fn merge(shard: &mut Shard, entries: &[u8]) -> Result<(), ErrorReply> {
    run(shard, MERGE_WORDS.into_iter().chain([entries]).collect())
}

fn run_lines(shard: &mut Shard, lines: &[&str]) -> Result<(), ErrorReply> {
    lines
        .iter()
        .try_for_each(|line| run(shard, line.split(' ').map(str::as_bytes).collect()))
}

fn run(shard: &mut Shard, words: OwnedArgs) -> Result<(), ErrorReply> {
    let (args, mut out) = (words.args(Caller::default()), Vec::new());
    let reply = &mut Reply::new(&mut out, false);
    match commands().find(args.get(0)).map(|it| it.spec.run) {
        Some(Run::Shard(handler)) => handler(shard, &args, reply),
        Some(Run::Plan(plan, _) | Run::Keys { plan, .. }) => {
            plan(&mut Shards::new(&mut [shard], 1), &args, reply)
        }
        _ => Err(ErrorReply::SYNTAX),
    }
}
