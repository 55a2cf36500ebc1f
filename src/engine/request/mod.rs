//! A request on its way through a core.
//!
//! - `input.rs`: parses requests and dispatches them; `long_input.rs` receives long arguments
//! - `plan.rs`: asks the planner for their execution path; `slot_changes.rs` groups changes of the cluster's slots
//! - `admit.rs`: admission checks; `pause.rs` holds requests during CLIENT PAUSE
//! - `batch.rs`: fills a pipeline batch and writes its replies
//! - `forward.rs`: moves fragments between cores, through the queues in `exchange.rs`
//! - `fragment.rs`: executes a fragment on its shard
//! - `execute.rs`: runs a handler and counts it; `long_reply.rs` writes a long reply incrementally
//! - `refuse.rs`: answers requests that do not run; `busy.rs` those that arrive while a script is over its time limit
//! - `popular.rs`: samples which keys clients ask for most

pub(in crate::engine) mod admit;
mod batch;
pub(in crate::engine) mod busy;
pub(in crate::engine) mod exchange;
pub(in crate::engine) mod execute;
pub(in crate::engine) mod forward;
mod fragment;
pub(in crate::engine) mod input;
mod long_input;
pub(in crate::engine) mod long_reply;
pub(in crate::engine) mod pause;
pub(in crate::engine) mod plan;
pub(in crate::engine) mod popular;
mod refuse;
mod slot_changes;
