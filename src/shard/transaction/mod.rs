//! Work that spans shards: the planner, and the transactions that stand in the shards' queues.
//!
//! A transaction enters the queues of all its participants with one sequence number (`mesh::Links::schedule`), so any two shards see
//! the transactions they share in the same order: there is no deadlock and no starvation. At the head of its queue a
//! participant either runs its own part at once (a split transaction), or lends its shard to the home core (an exclusive one).
//!
//! - `links.rs`: the links between all cores, with the types that travel over them
//! - `plan.rs`: chooses the execution path for the requests of a connection
//! - `shared.rs`: the state that the participants of a transaction share

mod links;
#[cfg(test)]
mod model_tests;
pub mod plan;
mod shared;

pub use links::SharedLinks;
pub use plan::Owners;
pub use shared::{Announcement, Outcome, Split, Tally, Transaction, Work};
