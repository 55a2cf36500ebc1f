//! The modules that all other crates of Slotwise use. `src/lib.rs` describes them.
//!
//! Test support for those crates, such as the simulator's hooks, is compiled with debug assertions. A feature would make `cargo build`
//! and `cargo test` each compile the server.

#[path = "../base/mod.rs"]
pub mod base;
#[path = "../config/mod.rs"]
pub mod config;
#[path = "../resp/mod.rs"]
pub mod resp;
#[path = "../structures/mod.rs"]
pub mod structures;

#[cfg(all(test, not(asan), not(miri)))]
#[global_allocator]
static ALLOCATOR: base::allocator::Jemalloc = base::allocator::Jemalloc;
