//! What commands have in common that take something from the first of several keys that has any, or wait for that.

use std::ops::Range;

use slotwise_foundation::resp::request::{Args, Key};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::{Shard, Shards};
use slotwise_store::keyspace::Downcast;
use slotwise_store::keyspace::blocked::{Awaits, Wait};

use slotwise_dispatch::spec::Access;

/// What these commands do with a key.
pub(super) const TAKES: Access = Access::RW.and(Access::ACCESS).and(Access::DELETE);
/// History of commands that are older than time-outs with fractions.
pub(super) const TIMEOUT_HISTORY: &[(&str, &str)] = &[("6.0.0", "The timeout may be fractional.")];

/// Runs `take` on the first key of `keys` (places among the arguments) that holds a `T`. Where none does, the command has
/// to wait until the time `until`, in Unix milliseconds, and the reply is what it reads if that comes.
pub(super) fn take_or_wait<T: Downcast>(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    keys: Range<usize>,
    (awaits, until): (Awaits, Option<i64>),
    reply: &mut Reply<'_>,
    take: impl FnOnce(&mut Shard, &Key<'_>, &mut Reply<'_>) -> Result<(), ErrorReply>,
) -> Result<(), ErrorReply> {
    for key in keys.clone().map(|index| args.key(index)) {
        let Some(shard) = shards.get(&key) else {
            continue; // another key has made the command run again
        };
        if shard.write_as::<T>(&args.caller, &key)?.is_none() {
            continue;
        }
        if !shards.claim() {
            return Ok(()); // the wait has been ended elsewhere
        }
        return take(shards.of(&key), &key, reply);
    }
    reply.null_array();
    shards.block(Wait {
        awaits,
        keys: keys.map(|index| index as u32).collect(),
        target: None,
        until,
        wake_on_delete: false,
        retry_at: None,
        again: None,
    });
    Ok(())
}
