//! The part of a long command that runs on a worker thread, with pinned values instead of a keyspace.

use std::sync::Arc;

use crate::base::clock::Moment;
use crate::command::keys::key_places;
use crate::command::spec::Run;
use crate::command::table::Registered;
use crate::config::Config;
use crate::keyspace::{KeyEntry, Value, pins};
use crate::mesh::long_commands::{Outcome, Version};
use crate::persistence::rdb;
use crate::resp::Reply;
use crate::resp::request::{Args, Caller, Key, OwnedArgs};
use crate::shard::offload::Suspended;
use crate::shard::{IncrementalReply, Shard, Shards, offload};

/// Short batches are joined up to this size. The client's core sends such a piece as it is, but would copy a short one.
const MIN_PIECE_BYTES: usize = 64 * 1024;

/// A request, and what it needs of its shard.
pub(crate) struct Task {
    command: &'static Registered,
    args: Arc<OwnedArgs>,
    caller: Caller,
    /// The rest of a reply and its beginning. Without them, the handler runs again.
    unfinished: Option<(Box<dyn IncrementalReply>, Vec<u8>)>,
    /// What the handler has left for its next step.
    pub suspended: Option<Suspended>,
    config: Arc<Config>,
    time: Moment,
    seed: u64,
}

impl Task {
    /// Takes over from a handler that has written `first` on `shard`.
    pub fn new(
        shard: &mut Shard,
        command: &'static Registered,
        (args, caller): (Arc<OwnedArgs>, Caller),
        first: Vec<u8>,
    ) -> Task {
        Task {
            command,
            args,
            caller: Caller {
                waits: false,
                borrows: false,
                ..caller
            },
            unfinished: shard.unfinished_reply.take().map(|rest| (rest, first)),
            suspended: offload::take_prepared(),
            config: shard.config.clone(),
            time: shard.time(),
            seed: shard.random.next_u64(),
        }
    }

    /// Runs it with the entries of its keys.
    pub fn run(mut self, entries: &mut Vec<KeyEntry>) -> Outcome {
        let Some((mut rest, first)) = self.unfinished.take() else {
            return self.run_handler(entries);
        };
        let (value, mut pieces, mut is_complete) = (entries[0].payload(), vec![first], false);
        while !is_complete {
            let mut piece = Vec::new();
            while !is_complete && piece.len() < MIN_PIECE_BYTES {
                let reply = &mut Reply::new(&mut piece, self.caller.resp3);
                is_complete = rest.write_batch(&value, reply);
            }
            pieces.push(piece);
        }
        rest.end(&mut pieces);
        rest.take_text().map_or(Outcome::Reply(pieces), |text| {
            Outcome::Prepared(Box::new(text))
        })
    }

    fn run_handler(self, entries: &mut Vec<KeyEntry>) -> Outcome {
        let (args, command, mut out) = (self.args.args(self.caller), self.command, Vec::new());
        let mut shard = Shard::new(0, 1, self.config, self.seed);
        shard.set_clock(self.time);
        (shard.expiry_paused, shard.replaying) = (true, self.caller.primary);
        for entry in entries.extract_if(.., |it| it.boxed().is_none_or(is_readable)) {
            let name = entry.key().to_vec();
            shard
                .keyspace
                .insert_entry(args.db(), &Key::new(&name), entry);
        }
        let reply = &mut Reply::new(&mut out, self.caller.resp3);
        // A core may run this in the middle of a write that has yet to take its own result.
        let outer = offload::PREPARED.replace(self.suspended.map(|it| Box::new(it) as _));
        let result = match command.spec.run {
            Run::Shard(handler) => command.within_budget(handler, &mut shard, &args, reply),
            Run::Plan(plan, _) => command.plan_within_budget(
                plan,
                &mut Shards::new(&mut [&mut shard], 1),
                &args,
                reply,
            ),
            _ => unreachable!("{} does not run on a worker", command.name),
        };
        entries.extend(
            keys_of(command, &args)
                .iter()
                .filter_map(|key| shard.keyspace.remove(args.db(), key)),
        );
        match (offload::PREPARED.replace(outer), result) {
            (Some(prepared), _) => Outcome::Prepared(prepared),
            (None, Ok(())) => Outcome::Reply(vec![out]),
            (None, Err(error)) => Outcome::Failed(error),
        }
    }
}

/// Whether a handler on a worker finds this value. A t-digest changes when it is read, and the others register with their keyspace.
pub(crate) fn is_readable(value: &Value) -> bool {
    !matches!(
        value,
        Value::TDigest(_) | Value::Series(_) | Value::VectorSet(_)
    )
}

/// The declared keys of a request, each once.
pub(crate) fn keys_of<'a>(command: &Registered, args: &Args<'a>) -> Vec<Key<'a>> {
    let places = key_places(command.spec, args).unwrap_or_default();
    let mut keys: Vec<_> = places
        .iter()
        .map(|(place, _)| args.key(*place as usize))
        .collect();
    keys.sort_unstable_by_key(|key| key.bytes);
    keys.dedup_by_key(|key| key.bytes);
    keys
}

/// The entry of a key, unless it has expired.
pub(crate) fn live_entry<'a>(
    shard: &'a Shard,
    args: &Args<'_>,
    key: &Key<'_>,
) -> Option<&'a KeyEntry> {
    shard
        .keyspace
        .find(args.db(), key)
        .filter(|entry| !shard.is_due(entry))
}

/// The version of such an entry's value.
pub(crate) fn version_of(entry: Option<&KeyEntry>) -> Version {
    let Some(entry) = entry else {
        return Version::Missing;
    };
    match (entry.boxed().and_then(pins::address), entry.text()) {
        (Some(address), _) => Version::Pinned(address),
        (_, Some(text)) => Version::Shared(text),
        _ => Version::Copied(rdb::dump(&entry.payload(), false)),
    }
}
