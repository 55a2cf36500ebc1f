//! Sets the fields of a hash, for HSET and FT.ADD.

use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::structures::hash::{Hash, HashLimits};
use slotwise_shard::{Class, FieldAccess, Shard};

/// Where a listpack ends, from the configuration.
#[inline]
pub fn limits(shard: &Shard) -> HashLimits {
    HashLimits {
        listpack_entries: shard.config.hash_max_listpack_entries,
        listpack_value: shard.config.hash_max_listpack_value,
    }
}

/// Sets fields to values from argument 2 on. Returns how many fields are new.
pub fn set_pairs(shard: &mut Shard, args: &Args<'_>, name: &str) -> Result<usize, ErrorReply> {
    if !args.len().is_multiple_of(2) {
        return Err(ErrorReply::wrong_arity(name));
    }
    let (key, limits) = (args.key(1), limits(shard));
    let (pairs, now) = ((args.len() - 2) / 2, shard.fields_now());
    let mut hash = shard.create_as(&args.caller, &key, Hash::new)?;
    if hash.earliest() <= now {
        shard.expire_fields(
            args.db(),
            &key,
            args.iter_from(2).step_by(2),
            FieldAccess::Other,
        );
        hash = shard.create_as(&args.caller.again(), &key, Hash::new)?;
    }
    hash.expect(pairs, limits);
    let mut created = 0;
    for at in (2..args.len()).step_by(2) {
        created += usize::from(hash.set(args.get(at), args.get(at + 1), limits));
    }
    shard.changed_by(args.db(), &key, Class::Hash, "hset", pairs as u64);
    shard.notify_subkeys(args.db(), &key, "hset", || {
        args.iter_from(2).step_by(2).collect()
    });
    Ok(created)
}
