//! Automatic rebalancing, as far as it is independent of the node table (docs/internals/design/rebalance.md).
//!
//! - `history.rs`: smoothed loads, and the decision when to plan
//! - `message.rs`: what nodes tell each other
//! - `planner.rs`: chooses the moves
//! - `units.rs`: groups slots into the units that move together

pub(super) mod history;
pub mod message;
pub(super) mod planner;
mod units;

#[cfg(test)]
mod tests;
