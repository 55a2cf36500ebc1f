//! List commands: elements in an order that their clients choose.
//!
//! - `blocking.rs`: commands that wait at empty lists: BLPOP, BRPOP, BLMPOP, BLMOVE, BRPOPLPUSH
//! - `ends.rs`: what happens at the ends of lists: pushes, pops, and elements that go from one list to another
//! - `inside.rs`: what reaches into lists
//! - `move_many.rs`: LMOVEM and BLMOVEM

mod blocking;
mod ends;
mod inside;
mod move_many;

use slotwise_foundation::structures::quicklist::Fill;
use slotwise_shard::Shard;

use slotwise_dispatch::spec::Command;

pub(crate) const COMMANDS: &[Command] = &[
    blocking::BLMOVE,
    move_many::BLMOVEM,
    blocking::BLMPOP,
    blocking::BLPOP,
    blocking::BRPOP,
    blocking::BRPOPLPUSH,
    inside::LINDEX,
    inside::LINSERT,
    inside::LLEN,
    ends::LMOVE,
    move_many::LMOVEM,
    ends::LMPOP,
    ends::LPOP,
    inside::LPOS,
    ends::LPUSH,
    ends::LPUSHX,
    inside::LRANGE,
    inside::LREM,
    inside::LSET,
    inside::LTRIM,
    ends::RPOP,
    ends::RPOPLPUSH,
    ends::RPUSH,
    ends::RPUSHX,
];

/// The limit of a node, from the configuration.
pub(super) fn fill(shard: &Shard) -> Fill {
    Fill::new(shard.config.list_max_listpack_size.into())
        .compressing(shard.config.list_compress_depth)
}

#[cfg(test)]
mod tests;
