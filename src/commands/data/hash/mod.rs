//! Hash commands: fields with their values under one key, and when they expire.
//!
//! - `expiry.rs`: fields that expire (Redis 7.4), and the commands that read
//! - `fields.rs`: fields by name: setting, reading, removing and counting them, and arithmetic on their values
//! - `import.rs`: HIMPORT
//! - `options.rs`: argument parsing for HEXPIRE, HGETEX and HSETEX
//! - `whole.rs`: a hash as a whole: all fields or values, a scan over them, some drawn at random

mod expiry;
mod fields;
mod import;
mod options;
mod whole;

use slotwise_dispatch::spec::Command;

use slotwise_dispatch::handlers::hash_fields::limits;

pub(crate) const COMMANDS: &[Command] = &[
    fields::HDEL,
    fields::HEXISTS,
    expiry::HEXPIRE,
    expiry::HEXPIREAT,
    expiry::HEXPIRETIME,
    fields::HGET,
    whole::HGETALL,
    expiry::HGETDEL,
    expiry::HGETEX,
    import::HIMPORT,
    fields::HINCRBY,
    fields::HINCRBYFLOAT,
    whole::HKEYS,
    fields::HLEN,
    fields::HMGET,
    fields::HMSET,
    expiry::HPERSIST,
    expiry::HPEXPIRE,
    expiry::HPEXPIREAT,
    expiry::HPEXPIRETIME,
    expiry::HPTTL,
    whole::HRANDFIELD,
    whole::HSCAN,
    fields::HSET,
    expiry::HSETEX,
    fields::HSETNX,
    fields::HSTRLEN,
    expiry::HTTL,
    whole::HVALS,
];

#[cfg(test)]
mod expiry_tests;
#[cfg(test)]
mod tests;
