//! When a reply may leave.
//!
//! - `round.rs`, `disk_gates.rs`, `gate_list.rs`: the wait for a slow disk or a split transaction
//! - `journal_gates.rs`: the wait for the journal
//! - `commit_gates.rs`, `dependencies.rs`: the wait for replicas
//! - `push_acks.rs`: the wait for pushes

pub(crate) mod commit_gates;
mod dependencies;
mod disk_gates;
pub(crate) mod gate_list;
pub(crate) mod journal_gates;
pub(crate) mod push_acks;
pub(crate) mod round;
