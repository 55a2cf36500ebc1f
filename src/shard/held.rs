//! Shards that one core holds together.

use std::ops::DerefMut;

use slotwise_foundation::base::slot::{key_slot, shard_of};

use super::{Shard, ShardGuard};

/// Shards that a core holds for one command or transaction, in ascending order.
pub type Held = Vec<ShardGuard>;

/// The held shard with this index.
#[inline]
pub fn find_shard(held: &mut [impl DerefMut<Target = Shard>], index: usize) -> Option<&mut Shard> {
    let found = held.iter_mut().find(|shard| shard.index == index);
    found.map(|shard| &mut **shard)
}

/// The held shards in the form that `Shards::new` takes.
pub fn shard_refs(held: &mut [ShardGuard]) -> Vec<&mut Shard> {
    held.iter_mut().map(|shard| &mut **shard).collect()
}

/// The shard of a key, if it is held.
pub fn shard_for<'a>(
    held: &'a mut [impl DerefMut<Target = Shard>],
    key: &[u8],
) -> Option<&'a mut Shard> {
    let shards = held.first()?.keyspace.shards();
    find_shard(held, shard_of(key_slot(key), shards))
}

/// Begins an atomic group of effects on these shards, for a transaction or a cross-shard command. False if one has begun already.
pub fn begin_unit_on(shards: &mut [impl DerefMut<Target = Shard>]) -> bool {
    let (mut begun, mut counter, is_shared) = (false, None, shards.len() > 1);
    for shard in shards {
        let begins = shard.effects.begin_unit();
        if begins && is_shared && shard.effects.streamed() {
            shard.effects.order_by(counter.get_or_insert_default());
        }
        begun |= begins;
    }
    begun
}
