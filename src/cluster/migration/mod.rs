//! Atomic slot migration: its jobs, messages and status replies (docs/internals/design/migration.md).
//!
//! The rules are part of the node's state machine, in `cluster/state/jobs/`.
//!
//! - `acks.rs`: how early a Redis source may have paused writes
//! - `job.rs`: one migration as the source or the target knows it
//! - `status.rs`: the replies of CLUSTER MIGRATION STATUS and CLUSTER GETSLOTMIGRATIONS
//! - `step.rs`: what the state machine asks of its driver, and what the driver reports
//! - `transfer.rs`: the queues and counters that the cores and the channel threads share
//! - `wire.rs`: the CLUSTER SYNCSLOTS messages of Redis and Valkey

mod acks;
mod job;
pub mod status;
mod step;
pub mod transfer;
pub mod wire;

pub use job::{Dialect, Direction, Job, JobId, Limits, Outcome, Stage};
pub use step::{BACKLOG_HIGH, ChannelId, Event, ForeignTarget, Progress, Secret, Step, Ticket};
pub use wire::{Message, Task};
