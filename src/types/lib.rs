//! The types that Redis provides as modules, and arrays. Each has one folder with its value and its commands. Only search also has parts in
//! the shard and engine crates, which keep its indexes current.
//!
//! Each folder has two crates. `value/` has the data structure, its RDB encoding and its error texts. It lies below the store, whose
//! `Value` enum lists all types (`store/keyspace/types/`). `commands/` has the declarations and handlers. It lies above the dispatch crate.
//! With one crate for both, the keyspace would need dynamic dispatch.
//!
//! This crate itself only gathers the declarations. Start reading at the `lib.rs` of a type's `value/`.
//!
//! - `array/`: sparse sequences of strings (`AR*`)
//! - `json/`: JSON documents and JSONPath (`JSON.*`)
//! - `probabilistic/`: Bloom and cuckoo filters, the count-min sketch, Top-K and the t-digest (`BF.*`, `CF.*`, `CMS.*`, `TOPK.*`,
//!   `TDIGEST.*`)
//! - `search/`: full-text, numeric, geo and vector indexes, their queries and aggregations (`FT.*`)
//! - `timeseries/`: time series and their compaction rules (`TS.*`)
//! - `vector/`: nearest-neighbor search and vector sets (`V*`)

use slotwise_dispatch::table::Declarations;

/// The declarations of the commands of all module types, for [`slotwise_dispatch::table::declare`].
pub const COMMANDS: Declarations = &[
    slotwise_array_commands::COMMANDS,
    slotwise_json_commands::COMMANDS,
    slotwise_probabilistic_commands::BLOOM_COMMANDS,
    slotwise_probabilistic_commands::COUNT_MIN_COMMANDS,
    slotwise_probabilistic_commands::CUCKOO_COMMANDS,
    slotwise_probabilistic_commands::T_DIGEST_COMMANDS,
    slotwise_probabilistic_commands::TOP_K_COMMANDS,
    slotwise_search_commands::COMMANDS,
    slotwise_timeseries_commands::COMMANDS,
    slotwise_vector_commands::COMMANDS,
];
