//! A request on its way through a core.
//!
//! - `pipeline.rs`: the stages of a request, in order. Start here
//! - `cursor.rs`: the progress through a connection's input, and the bookkeeping around it
//! - `throttle.rs`, `rewind.rs`, `push_order.rs`: the steps that interrupt those stages for backpressure, rewinding and pushes
//! - `input.rs`: keeps and limits input that has to wait; `long_input.rs` receives long arguments
//! - `parse.rs`: parses requests and prefetches their keys
//! - `preload.rs`: reads their values from the disk tier
//! - `plan.rs`: decides how they run, as `window.rs` describes them
//! - `dispatch.rs`: runs one request or adds it to a batch; `wide.rs` has those that are not for a single key
//! - `combined.rs`: asks other cores once for several requests
//! - `admit.rs`: admits new requests; `checks.rs` has the checks, which a resumed batch passes again; `pause.rs` applies pauses
//! - `backpressure.rs`: makes requests wait while too much memory is in flight; `reply_limit.rs` refuses replies that do not fit
//! - `write_budget.rs`: makes writes wait for a replica
//! - `dependent.rs`: finds the requests of a pipeline that wait together; `neighbors.rs` keeps workers from separating them
//! - `removals.rs`: finds the writes that need the memory of an earlier removal
//! - `batch.rs`: fills a pipeline batch; `stream.rs` does so with the transactions of a primary
//! - `launch.rs`: sends a group of batches on its path; `finish.rs` takes it back and writes the replies
//! - `forward.rs`: moves fragments between cores, through the queues in `exchange.rs`
//! - `fragment.rs`: executes a fragment on its shard; `fragment/waits.rs` decides where it stops
//! - `execute.rs`: runs a handler and counts it; `long_command.rs` passes long work to a worker thread
//! - `query.rs`: takes the jobs of a query to all shards
//! - `suspend.rs`: suspends requests and resumes them
//! - `refuse.rs`: answers requests that do not run; `busy.rs` those that arrive while a script is over its time limit

pub(crate) mod admit;
pub(crate) mod backpressure;
pub(crate) mod batch;
pub(crate) mod busy;
mod checks;
mod combined;
mod cursor;
mod dependent;
mod dispatch;
pub(crate) mod exchange;
pub(crate) mod execute;
mod finish;
pub(crate) mod forward;
pub(crate) mod fragment;
pub(crate) mod input;
mod launch;
pub(crate) mod long_command;
pub(crate) mod long_input;
mod neighbors;
pub(crate) mod parse;
pub(crate) mod pause;
pub(crate) mod pipeline;
pub(crate) mod plan;
pub(crate) mod preload;
mod push_order;
pub(crate) mod query;
mod refuse;
mod removals;
pub(crate) mod reply_limit;
mod rewind;
mod stream;
pub(crate) mod suspend;
mod throttle;
mod wide;
pub(crate) mod window;
mod write_budget;
