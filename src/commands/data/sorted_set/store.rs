//! Where results of ZRANGESTORE, ZUNIONSTORE and their like go.

use slotwise_dispatch::handlers::derived::{self, Replayable};
use slotwise_foundation::resp::Reply;
use slotwise_foundation::resp::request::{Args, Key};
use slotwise_foundation::structures::entry::NewValue;
use slotwise_foundation::structures::zset::Zset;
use slotwise_shard::{Class, Shards};
use slotwise_store::keyspace::{Downcast, Value};

/// Puts a result in place of whatever `key` held, or deletes the key when the result is empty, and replies the number
/// of members.
pub(super) fn store(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    key: &Key<'_>,
    result: Zset,
    event: &'static str,
    replayable: Replayable,
    reply: &mut Reply<'_>,
) {
    let count = result.len();
    reply.count(count);
    let shard = shards.of(key);
    if count > 0 {
        let value = NewValue::<Value>::Boxed(Box::new(result.into_value()));
        shard.put(&args.caller, key, value, false);
        shard.changed(args.db(), key, Class::Zset, event);
    } else if shard.delete(args.db(), key) {
        shard.changed(args.db(), key, Class::Generic, "del");
    } else {
        return;
    }
    derived::record_result(shards, args, (args.db(), key), replayable);
}
