//! The key specifications and the access to values that the commands of module types share.

use crate::spec::{Access, KeySpec};
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::Args;
use slotwise_shard::Shard;
use slotwise_store::keyspace::ValueType;

/// The key of a command that reads it.
pub const READS: &[KeySpec] = &[KeySpec::one(1, Access::RO.and(Access::ACCESS))];

/// The key of a command that creates it or adds to it.
pub const INSERTS: &[KeySpec] = &[KeySpec::one(1, Access::RW.and(Access::INSERT))];

/// The key of a command that changes what it holds.
pub const UPDATES: &[KeySpec] = &[KeySpec::one(1, Access::RW.and(Access::UPDATE))];

/// The key of a command that changes it, and replies with some of its content.
pub const READS_AND_UPDATES: &[KeySpec] = &[KeySpec::one(
    1,
    Access::RW.and(Access::ACCESS).and(Access::UPDATE),
)];

/// The key of a command that removes from it.
pub const DELETES: &[KeySpec] = &[KeySpec::one(1, Access::RW.and(Access::DELETE))];

/// The destination and the sources of a merge.
pub const MERGES: &[KeySpec] = &[
    KeySpec::one(1, Access::RW.and(Access::UPDATE)),
    KeySpec::counted(2, Access::RO.and(Access::ACCESS)),
];

/// The index of the first argument from `from` on that is `option`.
pub fn find_option(args: &Args<'_>, from: usize, option: &str) -> Option<usize> {
    (from..args.len()).find(|at| args.is(*at, option))
}

/// Runs `edit` on the value of the command's key, if that exists. The caller reports a change with [`changed`].
#[inline]
pub fn update<T: ValueType, R>(
    shard: &mut Shard,
    args: &Args<'_>,
    edit: impl FnOnce(&mut T) -> Result<R, ErrorReply>,
) -> Result<Option<R>, ErrorReply> {
    let result = shard.update(&args.caller, &args.key(1), |entry| {
        edit(
            entry
                .boxed_mut()
                .and_then(T::of_mut)
                .ok_or(ErrorReply::WRONG_TYPE)?,
        )
    });
    result.transpose()
}

/// Reports that the command's key has changed.
#[inline]
pub fn changed(shard: &mut Shard, args: &Args<'_>) {
    shard.changed_without_event(args.db(), &args.key(1));
}
