//! Work that spans shards.
//!
//! - `pending.rs`: the transactions that this core has begun, and the connections that wait for them
//! - `postpone.rs`: keeps a slow script from stopping other shards through an exclusive transaction
//! - `split.rs`: the split path, on which the fragments of a batch run in parallel
//! - `schedule.rs`: the shards' queues, and the exclusive path, which gathers shards on one core
//! - `exclusive.rs`: runs the sequential batches of all cores with the gathered shards
//! - `unblock.rs`: serves blocked clients whose keys have changed
//! - `multi.rs`: MULTI, EXEC and WATCH
//! - `script.rs`: EVAL and FCALL; `script_retry.rs` rolls back a script that needs other shards than those of its keys
//! - `time.rs`: gives a command one time on all its shards
//! - `busy.rs`: transactions while a script is over its time limit

pub(super) mod busy;
mod exclusive;
pub(crate) mod multi;
pub(crate) mod pending;
mod postpone;
pub(crate) mod schedule;
pub(crate) mod script;
pub(crate) mod script_retry;
pub(crate) mod split;
mod time;
mod unblock;
