//! Data structures in memory. They read no clock, no entropy and no configuration: what they need comes in.
//!
//! - `bitmap.rs`: strings as arrays of bits, the first bit being the highest of the first byte
//! - `blob.rs`: a key with a value behind a handle of one word
//! - `deferred.rs`: a box whose content another thread can edit
//! - `draw.rs`: several members of a collection at random: SRANDMEMBER, SPOP and HRANDFIELD with a count
//! - `entry.rs`: one key with what it holds, in one allocation for the usual small value
//! - `hash.rs`: the hash as a value: fields with their values in a packed row, or in a table
//! - `hyperloglog.rs`: HyperLogLog: how many different elements were seen, within 0.81 %, in at most 12 KiB
//! - `intset.rs`: the intset: a sorted row of integers in one run of bytes, byte for byte Redis's
//! - `item_map.rs`: a temporary map from elements of collections to values
//! - `list.rs`: the value of a list key: a listpack while it is small, a quicklist above
//! - `listpack.rs`: the listpack
//! - `member.rs`: one member of a big sorted set: score and bytes in one allocation, behind a handle of one pointer
//! - `members.rs`: the members of a big set, or the fields of a big hash
//! - `ordered.rs`: the order of a big sorted set: members by score, then by bytes, with ranks in logarithmic time
//! - `ordered_walk.rs`: a walk over an ordered set that other commands may interrupt
//! - `quicklist.rs`: the quicklist
//! - `set.rs`: the set as a value: a sorted row of integers, a packed row of anything short, or a table
//! - `stream.rs`: the stream: entries in the order of their ids, and the groups that read it
//! - `table.rs`: the hash table that carries the keyspace, one per hash slot and database, and the big hashes
//! - `thin.rs`: an owned run of bytes behind an 8-byte handle
//! - `times.rs`: when the fields of a big hash expire
//! - `unaligned.rs`: a box whose handle needs no alignment
//! - `zset.rs`: a sorted set in either of its forms, behind one set of operations
//! - `top_keys.rs`: the keys with the largest sums, in bounded memory, by the space-saving algorithm

pub mod bitmap;
pub mod blob;
pub mod deferred;
mod draw;
pub mod entry;
pub mod hash;
pub mod hyperloglog;
pub mod intset;
pub mod item_map;
pub mod list;
pub mod listpack;
pub mod member;
pub mod members;
pub mod ordered;
pub mod ordered_walk;
pub mod quicklist;
pub mod set;
pub mod stream;
pub mod table;
pub mod thin;
pub mod times;
pub mod top_keys;
pub mod unaligned;
pub mod zset;
