//! BF.SCANDUMP and BF.LOADCHUNK.
//!
//! The first chunk is the header, with the iterator 1. The iterator of any other chunk is one more than the offset of its end in
//! the concatenated bitmaps.

use crate::sketch::{self, READS, UPDATES};
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Run};
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_probabilistic::{Bloom, ChunkError, error_texts};
use slotwise_shard::Shard;

pub(super) const SCANDUMP: Command = Command {
    name: "BF.SCANDUMP",
    arity: Arity::Exactly(3),
    flags: Flags::READONLY.and(Flags::FAST),
    acl: Acl::BLOOM,
    keys: READS,
    docs: Docs {
        group: Group::Bloom,
        since: "1.0.0",
        complexity: "O(N) for a chunk of N bytes",
        summary: "Returns the next chunk of a Bloom filter, for BF.LOADCHUNK.",
        arguments: &[Argument::key("key"), Argument::integer("iterator")],
        ..Docs::PLAIN
    },
    run: Run::Shard(scandump),
    ..Command::PLAIN
};

pub(super) const LOADCHUNK: Command = Command {
    name: "BF.LOADCHUNK",
    arity: Arity::Exactly(4),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::EXPANDS),
    acl: Acl::BLOOM,
    keys: UPDATES,
    docs: Docs {
        group: Group::Bloom,
        since: "1.0.0",
        complexity: "O(N) for a chunk of N bytes",
        summary: "Restores a chunk that BF.SCANDUMP returned.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("iterator"),
            Argument::string("data"),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(loadchunk),
    ..Command::PLAIN
};

fn scandump(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let filter: &Bloom = sketch::existing(shard, args, error_texts::FILTER_NOT_FOUND)?;
    let iterator = parse_i64(args.get(2)).ok_or(error_texts::BF_SCANDUMP_ITERATOR)?;
    reply.array(2);
    if iterator == 0 {
        reply.integer(1);
        reply.bulk(&filter.header());
        return Ok(());
    }
    let chunk = u64::try_from(iterator)
        .ok()
        .and_then(|it| filter.chunk(it - 1));
    reply.integer(chunk.map_or(0, |it| iterator + it.len() as i64));
    reply.bulk(chunk.unwrap_or_default());
    Ok(())
}

fn loadchunk(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let iterator = parse_i64(args.get(2)).ok_or(error_texts::BF_LOADCHUNK_ITERATOR)?;
    let chunk = args.get(3);
    let loaded = sketch::update(shard, args, |filter: &mut Bloom| {
        if iterator < (chunk.len() as i64).max(1) {
            return Err(error_texts::BF_CHUNK_CORRUPT);
        }
        let offset = u64::try_from(iterator - 1 - chunk.len() as i64);
        let offset = offset.map_err(|_| error_texts::BF_CHUNK_OFFSET)?;
        filter
            .load_chunk(offset, chunk)
            .map_err(|error| match error {
                ChunkError::Offset => error_texts::BF_CHUNK_OFFSET,
                ChunkError::Length => error_texts::BF_CHUNK_LENGTH,
            })
    })?;
    match loaded {
        Some(()) => sketch::changed(shard, args),
        None if iterator == 1 => {
            let filter = Bloom::from_header(chunk).ok_or(error_texts::BF_CHUNK_CORRUPT)?;
            if !sketch::fits_maxmemory(shard, &filter) {
                return Err(error_texts::FILTER_TOO_LARGE);
            }
            sketch::store(shard, args, filter);
        }
        None => return Err(error_texts::FILTER_NOT_FOUND),
    }
    reply.ok();
    Ok(())
}
