//! When a reply may leave.
//!
//! - `round.rs`, `disk_gates.rs`, `gate_list.rs`: the wait for a slow disk or a split transaction
//! - `journal_gates.rs`: the wait for the journal
//! - `commit_gates.rs`, `dependencies.rs`: the wait for replicas
//! - `push_acks.rs`: the wait for pushes
//! - `confirmations.rs`: the wait for subscriptions
//! - `unaffected.rs`: the replies that need not wait for a slow disk
//! - `send.rs`: sends the replies

pub(crate) mod commit_gates;
mod confirmations;
mod dependencies;
pub(crate) mod disk_gates;
pub(crate) mod gate_list;
pub(crate) mod journal_gates;
pub(crate) mod push_acks;
pub(crate) mod round;
mod send;
pub(crate) mod unaffected;
