//! The commands of Redis's core, each with its declaration next to its handler. The commands of module types are in `types/`.
//!
//! A handler is a plain function of a shard or a client, the arguments and a reply. It never touches a socket, and leaves to the engine
//! what has to wait. This crate uses the dispatch crate and what lies below it. It also uses the commands of search and time series,
//! because FLUSHALL drops indexes and RENAME updates compaction rules.
//!
//! Start reading at `data/string/get.rs`. docs/internals/contributing.md explains how to add a command.
//!
//! - `data/`: the commands on keys: strings, hashes, lists, sets, sorted sets, streams, bitmaps, geo indexes and HyperLogLogs
//! - `server/`: the commands about the server: connections, ACL, pub/sub, transactions, scripts, replication, the cluster, INFO and CONFIG
//! - `testing/`: fixtures for unit tests, and the tests that need the whole command table

pub mod data;
pub mod server;
#[cfg(test)]
mod testing;

use slotwise_dispatch::table::Declarations;

pub use server::admin::digest::digest_of;
pub use server::scripting::change_functions;

/// The declarations of this crate's commands, for [`slotwise_dispatch::table::declare`].
pub const COMMANDS: Declarations = &[
    server::acl::COMMANDS,
    data::bitmap::COMMANDS,
    server::cluster::COMMANDS,
    server::connection::COMMANDS,
    data::flush::COMMANDS,
    data::generic::COMMANDS,
    data::geo::COMMANDS,
    data::hash::COMMANDS,
    data::hyperloglog::COMMANDS,
    data::list::COMMANDS,
    server::pubsub::COMMANDS,
    server::replication::COMMANDS,
    server::scripting::COMMANDS,
    server::sentinel::COMMANDS,
    server::admin::COMMANDS,
    data::set::COMMANDS,
    data::sorted_set::COMMANDS,
    data::stream::COMMANDS,
    data::string::COMMANDS,
    server::transactions::COMMANDS,
];

#[cfg(test)]
slotwise_foundation::prepare_unit_tests!(slotwise_dispatch::table::declare(&[
    crate::COMMANDS,
    slotwise_types::COMMANDS
]));
