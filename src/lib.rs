//! The programs of Slotwise, a Redis-compatible in-memory server with one thread and one shard for each CPU.
//!
//! This crate is the top layer, and may use all others. It reads the command line and the configuration, loads the data, starts the
//! data cores (`engine/`) and the control core (`control/`), and waits for them to end. docs/internals/architecture.md has a diagram
//! of all crates. None of them has a stable interface.
//!
//! - `bin/`: the two programs, `slotwise` and `slotwise-dump`
//! - `startup/`: everything from the command line to a serving process. Start reading at `startup/boot.rs`
//! - `cli/`: the built-in client for single commands and `--stat`, which runs when `slotwise` is called as `slotwise-cli`

mod cli;
pub mod startup;

/// Tells the command table which commands exist. Each program calls this function first.
pub fn declare_commands() {
    slotwise_dispatch::table::declare(&[slotwise_commands::COMMANDS, slotwise_types::COMMANDS]);
}

#[cfg(test)]
slotwise_foundation::prepare_unit_tests!();
