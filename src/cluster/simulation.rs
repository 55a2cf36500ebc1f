//! Whole clusters in one test: virtual time, a network that delays, breaks and splits, machines that crash and whose
//! clocks run apart. Everything follows from a seed, so a failure comes back exactly.
//!
//! `SLOTWISE_SIM_SEED=n` runs one seed of every test with chance in it, `SLOTWISE_SIM_SEEDS=from-to` a range instead of
//! the few of an ordinary run (tools/soak.sh); a failure prints its seed. `world.rs` is the network and the
//! machines, `checks.rs` what must hold after every event, `chaos.rs` what goes wrong. `migration.rs` adds keys and moves slots.
//! `failover.rs` tests election delays and primaries that restart with less data. `rebalance.rs` adds load.
//! `addresses.rs` moves machines to new addresses, which a name server learns late.

#[cfg(test)]
mod addresses;
#[cfg(test)]
mod chaos;
#[cfg(test)]
mod checks;
#[cfg(test)]
mod failover;
#[cfg(test)]
mod migration;
#[cfg(test)]
mod rebalance;
#[cfg(test)]
mod scenarios;
#[cfg(test)]
mod world;

#[cfg(test)]
pub(super) use slotwise_foundation::base::seeds::{Seed, seeds};
