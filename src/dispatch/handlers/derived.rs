//! Propagates a value that a command has moved, copied or computed from other keys, which may be on other shards.
//!
//! Replicas get the command, as from Redis. A shard's log gets a small result by value, which it can replay alone. For a large one,
//! the logs of all the command's shards record a loan (`effect/loan.rs`), and the command runs again during replay.

use smallvec::SmallVec;

use crate::keys::key_places;
use crate::table::commands;
use slotwise_foundation::resp::request::{Args, Key};
use slotwise_shard::{Shard, Shards, key_bytes};
use slotwise_store::effect::{Audience, Loan};
use slotwise_store::keyspace::{KeyEntry, Value};

/// A value of this many bytes or elements is large. Serializing a smaller one costs no more than making the replay threads meet.
const LARGE_BYTES: usize = 64 << 10;
const LARGE_ELEMENTS: usize = 1024;

#[cfg(any(test, debug_assertions))]
thread_local! {
    /// Set by tests: every value counts as large.
    pub static IS_ALWAYS_LARGE: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Who gets the same result by running the request on the same data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replayable {
    /// Nobody.
    Never,
    /// Slotwise, but not every version of Redis or Valkey that can be its replica.
    BySlotwise,
    /// All of these.
    Anywhere,
}

impl Replayable {
    /// For a deterministic request, which other servers treat alike if it `is_portable`.
    pub fn portable_if(is_portable: bool) -> Self {
        match is_portable {
            true => Replayable::Anywhere,
            false => Replayable::BySlotwise,
        }
    }
}

/// The keys that a request has read besides its destination.
struct Sources {
    /// Their shards, ascending, without that of the destination.
    shards: SmallVec<usize, 8>,
    /// One of them has expired but could not be deleted, as on a writable replica. A replay would find it.
    has_expired_key: bool,
}

impl Sources {
    /// The keys that the command declares. Replay checks the same ones.
    fn declared(shards: &Shards<'_>, args: &Args<'_>, destination: &Key<'_>) -> Sources {
        let command = commands().for_effects().find(args.get(0));
        let places = command.and_then(|it| key_places(it.spec, args));
        let mut sources = Sources {
            shards: SmallVec::new(),
            has_expired_key: false,
        };
        for (place, _) in places.expect("the command has run") {
            let key = args.key(place as usize);
            if key.bytes == destination.bytes {
                continue;
            }
            let shard = shards.at(&key);
            let entry = shard.keyspace.find(args.db(), &key);
            sources.has_expired_key |= entry.is_some_and(|it| shard.is_due(it));
            if !shards.together(&key, destination) {
                sources.add(shard.index);
            }
        }
        sources
    }

    fn add(&mut self, shard: usize) {
        if let Err(at) = self.shards.binary_search(&shard) {
            self.shards.insert(at, shard);
        }
    }
}

/// Propagates a request that has replaced or deleted `key` in the database `db`, and has only read its other keys.
#[inline]
pub fn record_result(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    (db, key): (usize, &Key<'_>),
    replayable: Replayable,
) {
    let is_plain = replayable == Replayable::Anywhere && shards.held() == 1;
    if !is_plain && shards.any().effects.wanted() {
        let sources = Sources::declared(shards, args, key);
        record(shards, args, (db, key), &sources, replayable);
    }
}

/// The same for a request that may have read any key of any shard.
pub fn record_result_of_all_shards(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    key: &Key<'_>,
    replayable: Replayable,
) {
    if shards.any().effects.wanted() {
        let (mut sources, total) = (Sources::declared(shards, args, key), shards.total());
        sources.shards = (0..total).filter(|it| *it != key.shard(total)).collect();
        record(shards, args, (args.db(), key), &sources, replayable);
    }
}

/// Logs a request that has moved a value from its first key to `to` on another shard. It must run within
/// [`Shards::replicate_as_move`].
pub fn log_move(shards: &mut Shards<'_>, args: &Args<'_>, to: &Key<'_>) {
    let (db, from) = (args.db(), args.key(1));
    let source = from.shard(shards.total());
    if !log_request_if_large(shards, args, (db, to), &[source]) {
        shards.of(&from).effects.record(db, &[b"DEL", from.bytes]);
        shards.of(to).record_value(db, to);
    }
}

fn record(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    (db, key): (usize, &Key<'_>),
    sources: &Sources,
    replayable: Replayable,
) {
    let replayable = match sources.has_expired_key {
        true => Replayable::Never,
        false => replayable,
    };
    if replayable == Replayable::Anywhere && sources.shards.is_empty() {
        return; // the request itself is the effect
    }
    // A slot migration gets what is recorded for any audience, so there must be only one form.
    if replayable == Replayable::Never || shards.at(key).effects.is_tapped() {
        return record_outcome(shards.of(key), db, key);
    }
    if !log_request_if_large(shards, args, (db, key), &sources.shards) {
        let audience = match replayable {
            Replayable::Anywhere => Audience::Logs,
            _ => Audience::All,
        };
        let shard = shards.of(key);
        shard.record_for(audience, |shard| record_outcome(shard, db, key));
    } else if replayable != Replayable::Anywhere {
        let shard = shards.of(key);
        shard.record_for(Audience::Replicas, |shard| record_outcome(shard, db, key));
    }
    if replayable == Replayable::Anywhere && shards.at(key).effects.streamed() {
        record_request(shards.of(key), args, Audience::Replicas);
        for shard in shards.iter_mut() {
            if sources.shards.binary_search(&shard.index).is_ok() {
                shard.effects.ensure_streamed_part(); // its later writes must follow the command
            }
        }
    }
}

/// Records the value of a key, or its deletion.
fn record_outcome(shard: &mut Shard, db: usize, key: &Key<'_>) {
    match shard.keyspace.find(db, key) {
        Some(_) => shard.record_value(db, key),
        None => shard.effects.record(db, &[b"DEL", key.bytes]),
    }
}

fn record_request(shard: &mut Shard, args: &Args<'_>, audience: Audience) {
    let request: SmallVec<&[u8], 8> = args.iter_from(0).collect();
    shard.record_for(audience, |shard| shard.effects.record(args.db(), &request));
}

/// If the value of `key` is large, writes the request to the log of its shard, with a loan of the `lenders`. Returns whether it has.
fn log_request_if_large(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    (db, key): (usize, &Key<'_>),
    lenders: &[usize],
) -> bool {
    let borrower = key.shard(shards.total());
    let takes_part = |index| index == borrower || lenders.binary_search(&index).is_ok();
    let participants = || shards.iter().filter(|shard| takes_part(shard.index));
    // Only a transaction keeps the records of a loan together.
    let can_log =
        |it: &Shard| it.effects.reaches_log() && (lenders.is_empty() || it.effects.is_in_unit());
    if !participants().all(can_log) || !shards.at(key).keyspace.find(db, key).is_some_and(is_large)
    {
        return false;
    }
    if lenders.is_empty() {
        record_request(shards.of(key), args, Audience::Logs);
        return true;
    }
    assert_eq!(participants().count(), 1 + lenders.len(), "all are held");
    let number = participants().fold(0, |last, it| last.max(it.effects.last_loan())) + 1;
    for shard in shards.iter_mut().filter(|shard| takes_part(shard.index)) {
        let loan = match shard.index == borrower {
            true => Loan::Borrow {
                number,
                lenders: lenders.to_vec(),
                command: *args,
            },
            false => Loan::Lend { number, borrower },
        };
        shard.effects.record_loan(args.db(), &loan);
    }
    true
}

fn is_large(entry: &KeyEntry) -> bool {
    #[cfg(any(test, debug_assertions))]
    if IS_ALWAYS_LARGE.get() {
        return true;
    }
    // A sample bounds the time for a large document. Only an exact size finds one large element among small ones.
    entry.boxed().map_or(0, Value::elements) >= LARGE_ELEMENTS
        || key_bytes(entry, 1) >= LARGE_BYTES
        || key_bytes(entry, 0) >= LARGE_BYTES
}
