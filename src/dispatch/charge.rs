//! Charges what a command took to its slot, if `cluster-slot-stats-enabled` is set or the rebalancer samples it,
//! and to its keys during a session of HOTKEYS.
//!
//! The shard's switch for this is tested together with two others that every command tests anyway, so it costs nothing while it
//! is off. What a script calls is charged with the script; EXEC charges the commands that it runs.

use smallvec::SmallVec;

use crate::spec::Flags;
use crate::table::Registered;
use slotwise_foundation::resp::request::{Args, Key};
use slotwise_shard::{Cost, Shard};

use super::routing::{Keys, keys_of};

fn first_key<'a>(command: &Registered, args: &Args<'a>) -> Option<Key<'a>> {
    if command.first_key > 0 {
        return Some(args.key(usize::from(command.first_key)));
    }
    let mut keys = Keys::new();
    keys_of(command, args, &mut keys);
    Some(Key::new(keys.first()?))
}

/// Charges a command that has just run on one of these shards, and has replied with `bytes` bytes after `cpu_ns`.
#[cold]
pub fn charge<'a>(
    shards: impl IntoIterator<Item = &'a mut Shard>,
    command: &Registered,
    args: &Args<'_>,
    (cpu_ns, bytes): (u64, usize),
) {
    if args.caller.from_script {
        return;
    }
    let Some(first) = first_key(command, args) else {
        return;
    };
    let mut shards: SmallVec<&mut Shard, 1> = shards.into_iter().collect();
    let count = shards[0].keyspace.shards();
    let owner = first.shard(count);
    let Some(shard) = shards.iter_mut().find(|shard| shard.index == owner) else {
        return;
    };
    let cost = Cost {
        cpu_ns,
        bytes_in: args.wire_bytes() as u64,
        bytes_out: match args.caller.primary {
            true => 0, // no reply is sent
            false => bytes as u64,
        },
    };
    let is_quick = command.spec.flags.has(Flags::QUICK);
    if !shard.charge(&first, cost, is_quick, args.caller.primary) {
        return;
    }
    let mut keys = Keys::new();
    keys_of(command, args, &mut keys);
    let key_count = keys.len() as u64;
    for key in keys.into_iter().map(Key::new) {
        let owner = key.shard(count);
        if let Some(shard) = shards.iter_mut().find(|shard| shard.index == owner) {
            shard.charge_key(&key, cost, key_count);
        }
    }
}
