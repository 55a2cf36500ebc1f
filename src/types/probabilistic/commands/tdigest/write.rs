//! TDIGEST.CREATE, TDIGEST.ADD, TDIGEST.RESET and TDIGEST.MERGE.
//!
//! If a digest was read since its last write, TDIGEST.ADD first compresses it (`types/probabilistic/value/t_digest.rs`). Redis has no write
//! command for that step, so it is propagated as `TDIGEST.MERGE key 1 key OVERRIDE INPLACE`. Redis ignores the last option and
//! gets the same centroids, but resets the counters of TDIGEST.INFO and drops the expiry, which is therefore sent again.

use smallvec::SmallVec;

use crate::sketch::{self, DELETES, INSERTS, MERGES, find_option};
use slotwise_dispatch::handlers::derived::{self, Replayable};
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Run};
use slotwise_foundation::base::number::{format_i64, parse_f64, parse_i64};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_probabilistic::{TDigest, error_texts};
use slotwise_shard::{Shard, Shards};
use slotwise_store::keyspace::{Downcast, KeyEntry};

const DEFAULT_COMPRESSION: u64 = 100;

pub(super) const CREATE: Command = Command {
    name: "TDIGEST.CREATE",
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::QUICK),
    acl: Acl::TDIGEST.and(Acl::FAST),
    keys: INSERTS,
    docs: Docs {
        group: Group::TDigest,
        since: "2.4.0",
        complexity: "O(1)",
        summary: "Creates an empty t-digest.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("compression")
                .token("COMPRESSION")
                .optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(create),
    ..Command::PLAIN
};

pub(super) const ADD: Command = Command {
    name: "TDIGEST.ADD",
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.and(Flags::DENYOOM),
    acl: Acl::TDIGEST,
    keys: INSERTS,
    docs: Docs {
        group: Group::TDigest,
        since: "2.4.0",
        complexity: "O(log c) amortized per value for compression c",
        summary: "Adds observations to a t-digest.",
        arguments: &[Argument::key("key"), Argument::double("value").multiple()],
        ..Docs::PLAIN
    },
    run: Run::Shard(add),
    ..Command::PLAIN
};

pub(super) const RESET: Command = Command {
    name: "TDIGEST.RESET",
    arity: Arity::Exactly(2),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::QUICK),
    acl: Acl::TDIGEST.and(Acl::FAST),
    keys: DELETES,
    docs: Docs {
        group: Group::TDigest,
        since: "2.4.0",
        complexity: "O(1)",
        summary: "Removes all observations from a t-digest.",
        arguments: &[Argument::key("key")],
        ..Docs::PLAIN
    },
    run: Run::Shard(reset),
    ..Command::PLAIN
};

pub(super) const MERGE: Command = Command {
    name: "TDIGEST.MERGE",
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::MOVABLE_KEYS),
    acl: Acl::TDIGEST,
    keys: MERGES,
    docs: Docs {
        group: Group::TDigest,
        since: "2.4.0",
        complexity: "O(c log c) per source for compression c",
        summary: "Merges t-digests into a destination, which is created if needed.",
        arguments: &[
            Argument::key("destination-key"),
            Argument::integer("numkeys"),
            Argument::key_of("source-key", 1).multiple(),
            Argument::integer("compression")
                .token("COMPRESSION")
                .optional(),
            Argument::word("override", "OVERRIDE").optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::plan(merge),
    ..Command::PLAIN
};

fn parse_compression(argument: &[u8]) -> Result<u64, ErrorReply> {
    match parse_i64(argument).ok_or(error_texts::TDIGEST_COMPRESSION)? {
        compression @ 1.. => Ok(compression as u64),
        _ => Err(error_texts::TDIGEST_COMPRESSION_POSITIVE),
    }
}

fn create(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    if args.len() != 2 && args.len() != 4 {
        return Err(ErrorReply::wrong_arity("tdigest.create"));
    }
    sketch::check_absent::<TDigest>(shard, args, error_texts::TDIGEST_KEY_EXISTS)?;
    let compression = match args.opt(3) {
        None => DEFAULT_COMPRESSION,
        Some(value) if find_option(args, 2, "COMPRESSION").is_some() => parse_compression(value)?,
        Some(_) => return Err(error_texts::TDIGEST_KEYWORD),
    };
    let digest = TDigest::new(compression).map_err(|_| error_texts::TDIGEST_TOO_LARGE)?;
    sketch::store(shard, args, digest);
    reply.ok();
    Ok(())
}

/// Propagates a compression of the command's digest: see the module documentation.
fn record_compression(shard: &mut Shard, args: &Args<'_>) {
    let (db, key) = (args.db(), args.get(1));
    let merge: [&[u8]; _] = [b"TDIGEST.MERGE", key, b"1", key, b"OVERRIDE", b"INPLACE"];
    shard.effects.record(db, &merge);
    let entry = shard.keyspace.find(db, &args.key(1));
    if let Some(at) = entry.and_then(KeyEntry::expire_at) {
        shard
            .effects
            .record(db, &[b"PEXPIREAT", key, &format_i64(at)]);
    }
}

fn add(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let parse = |argument| match parse_f64(argument) {
        Some(value) if value.is_finite() => Ok(value),
        Some(_) => Err(error_texts::TDIGEST_OBSERVATION_INFINITE),
        None => Err(error_texts::TDIGEST_OBSERVATION),
    };
    // A replica compresses when its primary has, not when its own clients read.
    let is_replaying = shard.replaying;
    let compressed = sketch::update(shard, args, |digest: &mut TDigest| {
        let values: SmallVec<f64, 8> = args.iter_from(2).map(parse).collect::<Result<_, _>>()?;
        let compresses = digest.was_read() && !is_replaying;
        digest.add(&values, compresses)?;
        digest.set_replayed(is_replaying);
        Ok(compresses)
    })?;
    if compressed.ok_or(error_texts::TDIGEST_NO_KEY)? {
        record_compression(shard, args);
        sketch::record_request(shard, args);
    }
    sketch::changed(shard, args);
    reply.ok();
    Ok(())
}

fn reset(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let digest = shard.write_as::<TDigest>(&args.caller, &args.key(1))?;
    digest.ok_or(error_texts::TDIGEST_NO_KEY)?.reset();
    sketch::changed(shard, args);
    reply.ok();
    Ok(())
}

/// The compression, if it is given, and whether OVERRIDE is. Redis ignores unknown arguments beside a known one.
fn merge_options(args: &Args<'_>, from: usize) -> Result<(Option<u64>, bool), ErrorReply> {
    let compression = find_option(args, from, "COMPRESSION").map(|at| match args.opt(at + 1) {
        Some(value) => parse_compression(value),
        None => Err(ErrorReply::wrong_arity("tdigest.merge")),
    });
    let overrides = find_option(args, from, "OVERRIDE").is_some();
    if from < args.len() && compression.is_none() && !overrides {
        return Err(error_texts::TDIGEST_KEYWORD);
    }
    Ok((compression.transpose()?, overrides))
}

/// Applies what [`record_compression`] has recorded.
fn merge_in_place(shard: &mut Shard, args: &Args<'_>) -> Result<(), ErrorReply> {
    let digest = shard.write_as::<TDigest>(&args.caller, &args.key(1))?;
    digest.ok_or(error_texts::TDIGEST_NO_KEY)?.compress();
    sketch::changed(shard, args);
    record_compression(shard, args);
    Ok(())
}

fn merge(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    // With an invalid key count the request is not routed by its keys, so that error comes first.
    let count = match parse_i64(args.get(2)).ok_or(error_texts::TDIGEST_NUMKEYS)? {
        ..=0 => return Err(error_texts::TDIGEST_NUMKEYS_POSITIVE),
        count if count as usize > args.len() - 3 => {
            return Err(ErrorReply::wrong_arity("tdigest.merge"));
        }
        count => count as usize,
    };
    let key = args.key(1);
    let is_own_source = count == 1 && args.get(3) == key.bytes;
    if is_own_source && args.len() == 6 && args.is(4, "OVERRIDE") && args.is(5, "INPLACE") {
        merge_in_place(shards.of(&key), args)?;
    } else {
        merge_sources(shards, args, count)?;
    }
    reply.ok();
    Ok(())
}

fn merge_sources(shards: &mut Shards<'_>, args: &Args<'_>, count: usize) -> Result<(), ErrorReply> {
    let key = args.key(1);
    let exists = shards
        .of(&key)
        .read_as::<TDigest>(&args.caller, &key)?
        .is_some();
    let (compression, overrides) = merge_options(args, 3 + count)?;
    for key in (3..3 + count).map(|at| args.key(at)) {
        let source = shards.of(&key).read_as::<TDigest>(&args.caller, &key)?;
        source.ok_or(error_texts::TDIGEST_NO_KEY)?;
    }
    let digest_at = |at| {
        let key = args.key(at);
        let entry = shards.at(&key).keyspace.find(args.db(), &key);
        let digest = entry.and_then(KeyEntry::boxed).and_then(TDigest::of);
        digest.expect("it has just been read")
    };
    let old = (exists && !overrides).then(|| digest_at(1));
    let sources = (3..3 + count).map(digest_at);
    let compression_of = |digest: &TDigest| u64::from(digest.state().compression());
    let compression = compression.or(old.map(compression_of));
    let compression = compression.or_else(|| sources.clone().map(compression_of).max());
    let merged = compression.and_then(|it| TDigest::new(it).ok());
    let mut merged = merged.ok_or(error_texts::TDIGEST_MERGE_TOO_LARGE)?;
    old.into_iter()
        .chain(sources)
        .try_for_each(|it| merged.merge(it))?;

    let shard = shards.of(&key);
    // As in Redis, the destination is a new key, without an expiry.
    shard.delete(args.db(), &key);
    merged.set_replayed(shard.replaying);
    sketch::store(shard, args, merged);
    derived::record_result(shards, args, (args.db(), &key), Replayable::Anywhere);
    Ok(())
}
