//! Stream commands: entries under ids that rise, and groups of consumers that read them.
//!
//! - `add.rs`: XADD, and XSETID, which sets what XADD counts on from
//! - `claim.rs`: pending entries that change hands: XCLAIM and XAUTOCLAIM
//! - `claims.rs`: records the changes to a group's pending entries
//! - `delete.rs`: entries that go by their ids: XDEL, XDELEX, XACKDEL, and what groups keep of an entry that has gone
//! - `group.rs`: XGROUP: groups and consumers come and go
//! - `id.rs`: ids as clients write them
//! - `info.rs`: XINFO: what a stream, its groups and its consumers look like
//! - `pending.rs`: the pending entries of a group: acknowledging them, giving them back, and listing them
//! - `producers.rs`: producers that may repeat themselves: IDMP of XADD, XCFGSET, and XIDMPRECORD for logs and replicas
//! - `range.rs`: reading a stream by ids: XRANGE, XREVRANGE, and its length
//! - `read.rs`: reading what is new in several streams: XREAD for any client, XREADGROUP for a consumer of a group
//! - `trim.rs`: XTRIM, and the options by which XADD trims as well

mod add;
mod claim;
mod claims;
mod delete;
mod group;
mod id;
mod info;
mod pending;
mod producers;
mod range;
mod read;
mod trim;

use slotwise_foundation::resp::Reply;
use slotwise_foundation::structures::listpack::{Item, TextBuffer};
use slotwise_foundation::structures::stream::{NodeLimits, StreamEntry};
use slotwise_shard::Shard;

use slotwise_dispatch::spec::Command;

pub(crate) const COMMANDS: &[Command] = &[
    pending::XACK,
    delete::XACKDEL,
    add::XADD,
    claim::XAUTOCLAIM,
    producers::XCFGSET,
    claim::XCLAIM,
    delete::XDEL,
    delete::XDELEX,
    group::XGROUP,
    producers::XIDMPRECORD,
    info::XINFO,
    range::XLEN,
    pending::XNACK,
    pending::XPENDING,
    range::XRANGE,
    read::XREAD,
    read::XREADGROUP,
    range::XREVRANGE,
    add::XSETID,
    trim::XTRIM,
];

/// When a node is full, from the configuration.
fn limits(shard: &Shard) -> NodeLimits {
    let config = &shard.config;
    NodeLimits::new(config.stream_node_max_bytes, config.stream_node_max_entries)
}

/// Writes an entry: its id, then names and values.
fn write_entry(reply: &mut Reply<'_>, entry: &StreamEntry<'_>) {
    reply.array(2);
    write_content(reply, entry);
}

/// About the bytes that `write_entry` writes.
fn reply_bytes(entry: &StreamEntry<'_>) -> usize {
    const FRAMING: usize = 8;
    let len = |item: Item<'_>| FRAMING + item.text(&mut TextBuffer::new()).len();
    4 * FRAMING
        + entry
            .pairs()
            .map(|(name, value)| len(name) + len(value))
            .sum::<usize>()
}

/// The same without the array around the two.
fn write_content(reply: &mut Reply<'_>, entry: &StreamEntry<'_>) {
    reply.bulk_id(entry.id);
    reply.array(2 * entry.len());
    for (name, value) in entry.pairs() {
        reply.bulk_item(name);
        reply.bulk_item(value);
    }
}

#[cfg(test)]
mod tests;
