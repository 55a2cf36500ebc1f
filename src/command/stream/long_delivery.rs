//! Delivers or claims many entries on a worker thread, which changes a copy of the consumer group.

use crate::keyspace::Value;
use crate::resp::request::{Args, Key};
use crate::resp::{ErrorReply, Reply};
use crate::shard::Shard;
use crate::shard::offload::{self, LONG_ELEMENTS, PreparedReply};
use crate::structures::stream::{Group, Stream};

use super::claims::{Claims, Collected};

/// Copying this many pending entries costs about as much as delivering one.
const COPIED_PER_DELIVERED: usize = 32;

/// The result of the worker.
pub(super) struct LongDelivery {
    group: Group,
    collected: Collected,
    reply: PreparedReply,
}

impl LongDelivery {
    /// Has a worker call `deliver` if that is long. The request asks for up to `count` entries. `available` returns how many there
    /// are, and need not count beyond its last argument.
    #[inline]
    pub fn prepare(
        shard: &Shard,
        args: &Args<'_>,
        (key, name, count): (&Key<'_>, &[u8], usize),
        available: impl FnOnce(&Stream, &Group, usize) -> usize,
        deliver: impl FnOnce(&Stream, &mut Group, &mut Claims<'_>, &mut Reply<'_>),
    ) -> Result<Option<Self>, ErrorReply> {
        let stream = offload::source::<Stream>(shard, args, key, count);
        let Some((stream, group)) = stream.and_then(|it| Some((it, it.group(name)?))) else {
            return Ok(None);
        };
        let copy_cost = group.pending_len() / COPIED_PER_DELIVERED;
        let count = count.min(available(stream, group, LONG_ELEMENTS.max(copy_cost + 1)));
        if count <= copy_cost {
            return Ok(None);
        }
        offload::prepare_on_worker(args, count, || {
            let mut group = offload::may_replace(shard, stream).then(|| group.clone())?;
            let mut claims = Claims::new(shard, args.db(), key.bytes, name);
            let reply = PreparedReply::new(args, |reply| {
                deliver(stream, &mut group, &mut claims, reply)
            });
            Some(LongDelivery {
                group,
                collected: claims.collect(),
                reply,
            })
        })
    }

    /// Replaces the group, and writes the reply.
    #[cold]
    pub fn finish(
        self,
        shard: &mut Shard,
        args: &Args<'_>,
        key: &Key<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<(), ErrorReply> {
        let stream = shard
            .write_as::<Stream>(&args.caller.again(), key)?
            .ok_or(ErrorReply::NO_SUCH_KEY)?;
        let old = stream
            .take_group(self.group.name())
            .expect("the stream has not changed");
        stream
            .put_group(Box::new(self.group))
            .expect("the name is free");
        shard.discard(Box::new(Value::Stream(old.into())));
        self.collected.record(shard, args.db(), key);
        self.reply.append_to(shard, args, reply);
        Ok(())
    }
}
