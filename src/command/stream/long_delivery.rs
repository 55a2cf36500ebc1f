//! Delivers or claims many entries on a worker thread, which changes copies of the consumer groups.

use std::ops::Range;

use hashbrown::HashSet;

use crate::keyspace::Value;
use crate::resp::request::{Args, Key};
use crate::resp::{ErrorReply, Reply};
use crate::shard::Shards;
use crate::shard::offload::{self, LONG_ELEMENTS, PreparedReply};
use crate::structures::stream::{Group, Stream};

use super::claims::{Claims, Collected};

/// Copying this many entries costs about as much as delivering or removing one.
pub(super) const COPIED_PER_CHANGED: usize = 32;

/// One of a request's streams on the worker.
pub(super) struct Source<'a> {
    pub key: Key<'a>,
    pub stream: &'a Stream,
    /// The copy of its group, and the changes to that.
    pub group: Group,
    pub claims: Claims<'a>,
}

/// The result of the worker.
pub(super) struct LongDelivery {
    /// The indexes of the keys among the arguments.
    keys: Range<usize>,
    groups: Vec<(Group, Collected)>,
    reply: PreparedReply,
}

impl LongDelivery {
    /// Has a worker call `deliver` if that is long. The request asks for up to `count` entries of the group `name` from the streams
    /// at `keys`. `available` returns how many the nth stream has, and need not count beyond its last argument. `deliver` returns
    /// false if it has found nothing.
    #[inline]
    pub fn prepare(
        shards: &Shards<'_>,
        args: &Args<'_>,
        (keys, name, count): (Range<usize>, &[u8], usize),
        available: impl Fn(usize, &Stream, &Group, usize) -> usize,
        deliver: impl FnOnce(&mut [Source<'_>], &mut Reply<'_>) -> bool,
    ) -> Result<Option<Self>, ErrorReply> {
        if !offload::is_long(count) {
            return Ok(None);
        }
        let find = |at: usize| {
            let key = args.key(at);
            let stream = offload::source::<Stream>(shards.at(&key), args, &key, count)?;
            Some((key, stream, stream.group(name)?))
        };
        let (mut copy_cost, mut found) = (0, 0usize);
        for (nth, at) in keys.clone().enumerate() {
            let Some((_, stream, group)) = find(at) else {
                return Ok(None);
            };
            copy_cost += group.pending_len() / COPIED_PER_CHANGED;
            let most = LONG_ELEMENTS.max(copy_cost + 1);
            found = found.saturating_add(available(nth, stream, group, most));
        }
        // A repeated key needs the group as its first delivery has left it.
        let is_distinct = || {
            let names: HashSet<_> = keys.clone().map(|at| args.get(at)).collect();
            names.len() == keys.len()
        };
        let count = count.min(found);
        if count <= copy_cost || !offload::is_long(count) || !is_distinct() {
            return Ok(None);
        }
        offload::prepare_on_worker(args, count, || {
            let copy = |at| {
                let (key, stream, group) = find(at)?;
                let shard = shards.at(&key);
                offload::may_replace(shard, stream).then(|| Source {
                    claims: Claims::new(shard, args.db(), key.bytes, name),
                    group: group.clone(),
                    key,
                    stream,
                })
            };
            let mut sources: Vec<_> = keys.clone().map(copy).collect::<Option<_>>()?;
            let mut has_found = false;
            let reply = PreparedReply::new(args, |reply| has_found = deliver(&mut sources, reply));
            let groups = sources
                .into_iter()
                .map(|it| (it.group, it.claims.collect()));
            has_found.then(|| LongDelivery {
                keys: keys.clone(),
                groups: groups.collect(),
                reply,
            })
        })
    }

    /// Replaces the groups, and writes the reply.
    #[cold]
    pub fn finish(
        self,
        shards: &mut Shards<'_>,
        args: &Args<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<(), ErrorReply> {
        for (at, (group, collected)) in self.keys.zip(self.groups) {
            let key = args.key(at);
            let shard = shards.of(&key);
            let stream = shard
                .write_as::<Stream>(&args.caller.again(), &key)?
                .ok_or(ErrorReply::NO_SUCH_KEY)?;
            let old = replace_group(stream, group);
            shard.discard(old);
            collected.record(shard, args.db(), &key);
        }
        self.reply.append_to(shards.any(), args, reply);
        Ok(())
    }
}

/// Puts a worker's copy of a group in the place of the original, which it returns for freeing.
pub(super) fn replace_group(stream: &mut Stream, copy: Group) -> Box<Value> {
    let old = stream
        .take_group(copy.name())
        .expect("the stream has not changed");
    stream.put_group(Box::new(copy)).expect("the name is free");
    Box::new(Value::Stream(old.into()))
}
