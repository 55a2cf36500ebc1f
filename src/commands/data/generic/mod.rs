//! Commands on keys of any type. One file for each thing that is done to a key.
//!
//! - `dump.rs`: a value as bytes and back: DUMP, RESTORE, RESTORE-ASKING
//! - `exists.rs`: whether keys are there, and that they are not: EXISTS, TOUCH, DEL, UNLINK
//! - `expire.rs`: when keys expire: setting it, asking for it, taking it away
//! - `key_copy.rs`: serializes the keys of a MIGRATE, and deletes them once they have arrived
//! - `migrate.rs`: MIGRATE: keys to another server, which has them before they are gone here
//! - `moves.rs`: taking a value to another key or another database: RENAME, RENAMENX, COPY, MOVE
//! - `object.rs`: what a key holds: TYPE and OBJECT
//! - `random_permitted_key.rs`: RANDOMKEY for a client that may not see all keys
//! - `scan.rs`: looking through the keyspace: SCAN and RANDOMKEY; `list_keys.rs` runs KEYS and a long SCAN
//! - `sort.rs`: SORT and SORT_RO
//! - `wait.rs`: WAIT and WAITAOF: until replicas, or disks, have what this client has written

use slotwise_dispatch::spec::Command;

mod dump;
mod exists;
mod expire;
pub mod key_copy;
mod list_keys;
mod migrate;
mod moves;
mod object;
mod random_permitted_key;
pub(crate) mod scan;
mod sort;
mod wait;

pub(crate) const COMMANDS: &[Command] = &[
    moves::COPY,
    exists::DEL,
    dump::DUMP,
    exists::EXISTS,
    expire::EXPIRE,
    expire::EXPIREAT,
    expire::EXPIRETIME,
    scan::KEYS,
    migrate::MIGRATE,
    migrate::MIGRATE_INTENT,
    moves::MOVE,
    object::OBJECT,
    expire::PERSIST,
    expire::PEXPIRE,
    expire::PEXPIREAT,
    expire::PEXPIRETIME,
    expire::PTTL,
    scan::RANDOMKEY,
    moves::RENAME,
    moves::RENAMENX,
    dump::RESTORE,
    dump::RESTORE_ASKING,
    scan::SCAN,
    sort::SORT,
    sort::SORT_RO,
    exists::TOUCH,
    expire::TTL,
    object::TYPE,
    exists::UNLINK,
    wait::WAIT,
    wait::WAITAOF,
];
