//! Set commands: different members without an order.
//!
//! - `algebra.rs`: sets out of sets: intersections, unions and differences, replied, counted or stored
//! - `members.rs`: members by name: adding, removing, asking for and moving them; all of them, at once or by a scan
//! - `random.rs`: members at random: drawn, or drawn and removed

mod algebra;
mod members;
mod random;

use slotwise_foundation::structures::set::SetLimits;
use slotwise_shard::Shard;

use slotwise_dispatch::spec::Command;

pub(crate) const COMMANDS: &[Command] = &[
    members::SADD,
    members::SCARD,
    algebra::SDIFF,
    algebra::SDIFFCARD,
    algebra::SDIFFSTORE,
    algebra::SINTER,
    algebra::SINTERCARD,
    algebra::SINTERSTORE,
    members::SISMEMBER,
    members::SMEMBERS,
    members::SMISMEMBER,
    members::SMOVE,
    random::SPOP,
    random::SRANDMEMBER,
    members::SREM,
    members::SSCAN,
    algebra::SUNION,
    algebra::SUNIONCARD,
    algebra::SUNIONSTORE,
];

/// Where the small forms end, from the configuration.
fn limits(shard: &Shard) -> SetLimits {
    SetLimits {
        intset_entries: shard.config.set_max_intset_entries,
        listpack_entries: shard.config.set_max_listpack_entries,
        listpack_value: shard.config.set_max_listpack_value,
    }
}

#[cfg(test)]
mod tests;
