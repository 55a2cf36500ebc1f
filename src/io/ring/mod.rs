//! One core's way to its sockets: receive, send, accept, sync, wake. It knows no protocol and owns no connection.
//!
//! `backend.rs` is what the others see; behind it io_uring (`uring.rs`) or, where that is not to be had, epoll
//! (`epoll.rs`) does the work.
//!
//! - `arena.rs`: where the epoll ring receives to
//! - `buffers.rs`: the registered buffer ring: where the kernel puts what multishot receives bring
//! - `completion.rs`: what a ring hands out: completions, and the bytes that came with them
//! - `outgoing.rs`: the memory that a send transmits: one buffer, or slices that the kernel gathers
//! - `probe.rs`: is io_uring to be had here?
//! - `readiness.rs`: tells other threads whether a sleeping ring has input
//! - `syncs.rs`: runs fsync on a thread pool: with epoll, for cores bound to CPUs, and when io_uring cannot run it
//! - `wake.rs`: how threads wake a ring that waits: by a counter of the kernel's (eventfd) that the ring watches

mod arena;
mod backend;
mod buffers;
mod completion;
mod epoll;
mod outgoing;
mod probe;
mod readiness;
#[cfg(any(test, debug_assertions))]
mod simulated;
mod syncs;
mod uring;
mod wake;

pub use backend::{Backend, Ring};
pub use completion::{Completion, Operation};
pub use outgoing::{SLICES_MAX, Slices};
pub use probe::probe;
pub use readiness::{ProbeSet, readable};
pub use syncs::start_sync_thread;
pub use wake::WakeHandle;
