//! CF.SCANDUMP and CF.LOADCHUNK. Their iterators are those of BF.SCANDUMP (`bloom/chunks.rs`).

use crate::sketch::{self, READS, UPDATES, integer_in};
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Run};
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_probabilistic::cuckoo::HEADER_BYTES;
use slotwise_probabilistic::{Cuckoo, error_texts};
use slotwise_shard::Shard;

pub(super) const SCANDUMP: Command = Command {
    name: "CF.SCANDUMP",
    arity: Arity::Exactly(3),
    flags: Flags::READONLY.and(Flags::FAST),
    acl: Acl::CUCKOO,
    keys: READS,
    docs: Docs {
        group: Group::Cuckoo,
        since: "1.0.0",
        complexity: "O(N) for a chunk of N bytes",
        summary: "Returns the next chunk of a cuckoo filter, for CF.LOADCHUNK.",
        arguments: &[Argument::key("key"), Argument::integer("iterator")],
        ..Docs::PLAIN
    },
    run: Run::Shard(scandump),
    ..Command::PLAIN
};

pub(super) const LOADCHUNK: Command = Command {
    name: "CF.LOADCHUNK",
    arity: Arity::Exactly(4),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::EXPANDS),
    acl: Acl::CUCKOO,
    keys: UPDATES,
    docs: Docs {
        group: Group::Cuckoo,
        since: "1.0.0",
        complexity: "O(N) for a chunk of N bytes",
        summary: "Restores a chunk that CF.SCANDUMP returned.",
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
    let iterator = integer_in(args.get(2), 0..=i64::MAX).ok_or(error_texts::CF_POSITION)?;
    let filter: &Cuckoo = sketch::existing(shard, args, error_texts::FILTER_NOT_FOUND)?;
    let header = filter.header();
    // As in Redis, an empty filter has no chunks, not even a header.
    let next = match iterator {
        _ if filter.state().items == 0 => None,
        0 => Some((1, &header[..])),
        _ => filter
            .chunk(iterator as u64 - 1)
            .map(|it| (iterator + it.len() as i64, it)),
    };
    reply.array(2);
    reply.integer(next.map_or(0, |(iterator, _)| iterator));
    match next {
        Some((_, chunk)) => reply.bulk(chunk),
        None => reply.null(),
    }
    Ok(())
}

fn loadchunk(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let iterator = parse_i64(args.get(2)).filter(|it| *it != 0);
    match iterator.ok_or(error_texts::CF_POSITION)? {
        1 => loadchunk_header(shard, args)?,
        iterator => loadchunk_slots(shard, args, iterator)?,
    }
    reply.ok();
    Ok(())
}

fn loadchunk_header(shard: &mut Shard, args: &Args<'_>) -> Result<(), ErrorReply> {
    sketch::check_absent::<Cuckoo>(shard, args, error_texts::FILTER_EXISTS)?;
    if args.get(3).len() != HEADER_BYTES {
        return Err(error_texts::CF_HEADER_LENGTH);
    }
    let filter = Cuckoo::from_header(args.get(3)).ok_or(error_texts::CF_HEADER_CORRUPT)?;
    if !sketch::fits_maxmemory(shard, &filter) {
        return Err(error_texts::FILTER_TOO_LARGE);
    }
    sketch::store(shard, args, filter);
    Ok(())
}

fn loadchunk_slots(shard: &mut Shard, args: &Args<'_>, iterator: i64) -> Result<(), ErrorReply> {
    let chunk = args.get(3);
    let offset = u64::try_from(iterator.saturating_sub(1 + chunk.len() as i64));
    let loaded = sketch::update(shard, args, |filter: &mut Cuckoo| {
        let offset = offset.ok().filter(|_| !chunk.is_empty());
        let loaded = offset.and_then(|offset| filter.load_chunk(offset, chunk).ok());
        loaded.ok_or(error_texts::CF_CHUNK)
    })?;
    loaded.ok_or(error_texts::FILTER_NOT_FOUND)?;
    sketch::changed(shard, args);
    Ok(())
}
