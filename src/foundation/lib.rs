//! The modules that all other crates of Slotwise use. `src/lib.rs` describes them.
//!
//! Test support for those crates, such as the simulator's hooks, is compiled with debug assertions. A feature would make `cargo build`
//! and `cargo test` each compile the server.

pub mod base;
pub mod config;
pub mod resp;
pub mod structures;

#[cfg(all(test, not(asan), not(miri)))]
#[global_allocator]
static ALLOCATOR: base::allocator::Jemalloc = base::allocator::Jemalloc;
