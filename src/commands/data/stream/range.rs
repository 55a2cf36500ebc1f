//! Reading a stream by ids: XRANGE, XREVRANGE, and its length.

use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::stream::Stream;
use slotwise_shard::Shard;
use slotwise_shard::job::{self, Handled, long};

use super::{id, write_entry};
use slotwise_dispatch::handlers::parse;
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Command, Docs, Flags, Group, KeySpec, ReplySize, Run,
};

pub(super) const XLEN: Command = Command {
    name: "XLEN",
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.and(Flags::FAST).and(Flags::QUICK),
    acl: Acl::STREAM,
    keys: &[KeySpec::one(1, Access::RO)],
    docs: Docs {
        group: Group::Stream,
        since: "5.0.0",
        complexity: "O(1)",
        summary: "Counts the entries of a stream.",
        arguments: &[Argument::key("key")],
        ..Docs::PLAIN
    },
    run: Run::Shard(xlen),
    ..Command::PLAIN
};

fn xlen(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let stream = shard.read_as::<Stream>(&args.caller, &args.key(1))?;
    reply.integer(stream.map_or(0, |stream| stream.length() as i64));
    Ok(())
}

pub(super) const XRANGE: Command = Command {
    name: "XRANGE",
    arity: Arity::AtLeast(4),
    flags: Flags::READONLY,
    reply_size: ReplySize::Bounds,
    acl: Acl::STREAM,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::Stream,
        since: "5.0.0",
        complexity: "O(N) in the number of entries returned.",
        summary: "Reads a range of a stream.",
        arguments: &[
            Argument::key("key"),
            Argument::string("start"),
            Argument::string("end"),
            Argument::integer("count").token("COUNT").optional(),
        ],
        history: &[("6.2.0", "Added exclusive ranges.")],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(xrange)),
    ..Command::PLAIN
};

fn xrange(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    range(shard, args, false, reply)
}

pub(super) const XREVRANGE: Command = Command {
    name: "XREVRANGE",
    docs: Docs {
        summary: "Reads a range of a stream in reverse order.",
        arguments: &[
            Argument::key("key"),
            Argument::string("end"),
            Argument::string("start"),
            Argument::integer("count").token("COUNT").optional(),
        ],
        ..XRANGE.docs
    },
    run: Run::Shard(long!(xrevrange)),
    ..XRANGE
};

fn xrevrange(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    range(shard, args, true, reply)
}

fn range(shard: &mut Shard, args: &Args<'_>, backwards: bool, reply: &mut Reply<'_>) -> Handled {
    let (from, to) = if backwards { (3, 2) } else { (2, 3) };
    let start = id::start(args.get(from))?;
    let end = id::end(args.get(to))?;
    let mut count = usize::MAX;
    let mut at = 4;
    while at < args.len() {
        if !args.is(at, "COUNT") || at + 1 == args.len() {
            return Err(ErrorReply::SYNTAX);
        }
        count = parse::integer(args, at + 1)?.max(0) as usize;
        at += 2;
    }
    let Some(stream) = shard.read_as::<Stream>(&args.caller, &args.key(1))? else {
        reply.array(0);
        return Ok(None);
    };
    if count == 0 {
        reply.null_array();
        return Ok(None);
    }
    // A whole stream has a known length. That of another range shows only while it is written.
    let is_whole = args.get(from) == b"-" && args.get(to) == b"+";
    job::scan(stream, args, reply, move |stream, _, reply, limit| {
        if is_whole && !limit.allows(count.min(stream.length() as usize)) {
            return Ok(());
        }
        let (header, mut written) = (reply.deferred(), 0);
        let write = |entry| {
            write_entry(reply, &entry);
            written += 1;
            limit.allows(written) && limit.allows_more(reply)
        };
        match backwards {
            true => stream.range_back(start, end).take(count).all(write),
            false => stream.range(start, end).take(count).all(write),
        };
        reply.array_at(header, written);
        Ok(())
    })
}
