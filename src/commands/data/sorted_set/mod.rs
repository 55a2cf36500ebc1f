//! Sorted set commands, declarations beside their handlers, a file for each thing one does.
//!
//! - `blocking.rs`: commands that wait at empty sorted sets: BZPOPMIN, BZPOPMAX, BZMPOP
//! - `bounds.rs`: what the sorted set commands have in common
//! - `combine.rs`: ZUNION, ZINTER, ZDIFF, their STORE forms and ZINTERCARD
//! - `pop.rs`: ZPOPMIN, ZPOPMAX and ZMPOP: members leave from either end
//! - `range.rs`: commands that read a range of members in order, and ZRANGESTORE, which keeps what it reads
//! - `read.rs`: commands that ask about members: scores, ranks, counts
//! - `scan.rs`: ZSCAN and ZRANDMEMBER: members in no order that counts
//! - `store.rs`: where results of ZRANGESTORE, ZUNIONSTORE and their like go
//! - `write.rs`: commands that change members: ZADD, ZINCRBY, ZREM and the three that remove ranges

mod blocking;
mod bounds;
mod combine;
mod pop;
mod range;
mod read;
mod scan;
mod store;
mod write;

#[cfg(test)]
mod tests;

pub(super) use bounds::pack_limits;
pub(super) use combine::in_order;

use slotwise_dispatch::spec::Command;

pub(crate) const COMMANDS: &[Command] = &[
    blocking::BZMPOP,
    blocking::BZPOPMAX,
    blocking::BZPOPMIN,
    write::ZADD,
    read::ZCARD,
    read::ZCOUNT,
    combine::ZDIFF,
    combine::ZDIFFSTORE,
    write::ZINCRBY,
    combine::ZINTER,
    combine::ZINTERCARD,
    combine::ZINTERSTORE,
    read::ZLEXCOUNT,
    pop::ZMPOP,
    read::ZMSCORE,
    pop::ZPOPMAX,
    pop::ZPOPMIN,
    scan::ZRANDMEMBER,
    range::ZRANGE,
    range::ZRANGEBYLEX,
    range::ZRANGEBYSCORE,
    range::ZRANGESTORE,
    read::ZRANK,
    write::ZREM,
    write::ZREMRANGEBYLEX,
    write::ZREMRANGEBYRANK,
    write::ZREMRANGEBYSCORE,
    range::ZREVRANGE,
    range::ZREVRANGEBYLEX,
    range::ZREVRANGEBYSCORE,
    read::ZREVRANK,
    scan::ZSCAN,
    read::ZSCORE,
    combine::ZUNION,
    combine::ZUNIONSTORE,
];
