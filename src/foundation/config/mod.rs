//! The configuration: every directive of Redis 7.2 and our own, how files, the command line and CONFIG SET give them
//! values, and the `Config` that the rest of the server reads.
//!
//! `table/` declares each directive once. `value.rs` and `special.rs` are the types, `file.rs`, `command_line.rs`,
//! `set.rs` and `rewrite.rs` the four ways in and out. The room opens no file: texts come in and go out.
//!
//! - `budgets.rs`: the memory budgets of a request
//! - `choice.rs`: directives whose value is one word of a list
//! - `directive.rs`: what a configuration directive is, and how one is found by name
//! - `environment.rs`: the environment variables that stand for options
//! - `fields.rs`: [`Config`]: the configuration in force, with a typed field for each directive that code reads
//! - `group.rs`: the settings of a standalone group
//! - `listing.rs`: the table as text
//! - `modules.rs`: the directives that the arguments of `loadmodule` stand for
//! - `protected_mode.rs`: the addresses that protected mode admits
//! - `scorer.rs`: the scoring functions of search
//! - `timeseries.rs`: the options of a time series that directives can set
//! - `title.rs`: `proc-title-template`: what `ps` shows of the server

mod budgets;
mod choice;
mod command_line;
mod directive;
mod environment;
mod fields;
mod file;
mod group;
mod listing;
mod modules;
mod protected_mode;
mod rewrite;
mod scorer;
mod set;
mod special;
mod table;
pub mod timeseries;
mod title;
mod value;

#[cfg(test)]
mod tests;

pub use choice::{
    AppendFsync, ChannelDefault, CompatVersion, DisklessLoad, EndpointType, IoBackend, LogFormat,
    LogLevel, LogTimestampFormat, MaxmemoryPolicy, OnOom, OnTimeout, OomScoreAdj, Pin,
    PropagationErrors, ProtectedAction, ProtectedMode, RdbVersion, RebalanceMode, SnapshotFiles,
    Supervised, SyslogFacility, TlsAuthClients, TlsAuthClientsUser,
};
pub use command_line::{CommandLine, Invocation};
pub use directive::{
    Change, Directive, FileDirective, Role, accepted, all, find, honoured, is_sensitive, refused,
};
pub use environment::{
    PASSWORD_VARIABLE, REDIS_ARGS_VARIABLE, SECOND_PASSWORD_VARIABLE, default_user_line,
    password_options, redis_args_options,
};
pub use fields::{
    AUTO_MAXMEMORY_PERCENT, ClientMemory, Config, RenamedCommand, ShutdownWay, SlotMetrics,
};
pub use file::{
    AclLines, LoadError, Loaded, Locations, Origin, Source, Surroundings, check_directive, load,
};
pub use group::{BUS_PORT_OFFSET, MemberAddress};
pub use listing::listing;
pub use modules::{is_retired_library, module_directives};
pub use rewrite::{Rewrite, replace_directive};
pub use scorer::Scorer;
pub use set::{Changed, SetContext, SetError};
pub use special::BufferLimits;
pub use table::probabilistic;
pub use value::{Kind, Value, memory};
