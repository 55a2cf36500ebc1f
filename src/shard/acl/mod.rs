//! Users and what they may do: pure decisions over values.
//!
//! A [`Users`] set never changes. The control core builds another one for every change and hands it to all cores, so
//! whoever holds one sees every user as of one moment. What commands exist comes in as a [`Catalog`], because the
//! commands themselves stand further down the house. Start with `user.rs`.
//!
//! - `catalog.rs`: what users' rules need to know of the commands: their names, categories and subcommands
//! - `category.rs`: the categories that commands fall into, with the words of ACL CAT in its order
//! - `databases.rs`: the databases that a selector may access
//! - `default_password.rs`: how `requirepass` combines with a definition of the default user
//! - `error.rs`: what can be wrong with a rule or with the definition of a user or role, and the client error it becomes
//! - `file.rs`: ACL files: one line for each user and each role
//! - `foreign.rs`: commands and categories of Redis and Valkey that this server lacks
//! - `log.rs`: the log of denials: who was refused what, and how often of late
//! - `permissions.rs`: the selectors of one user or one role
//! - `role.rs`: named permissions that several users can share
//! - `saved.rs`: users and roles as lines that load again
//! - `selector.rs`: a selector: commands, keys and channels that go together
//! - `shared.rs`: single definitions, as the members of a standalone group exchange them
//! - `users.rs`: all users and roles as of one moment

mod catalog;
mod category;
mod databases;
mod default_password;
mod error;
mod file;
mod foreign;
mod log;
mod permissions;
mod role;
mod saved;
mod selector;
mod shared;
#[cfg(test)]
mod tests;
mod user;
mod users;

pub use catalog::{Catalog, Entry};
pub use category::Category;
pub use databases::DatabaseNeed;
#[cfg(test)]
pub use error::SetUserError;
pub use error::{RoleLineError, UserLineError};
pub use foreign::{is_foreign_command, is_path_hash_command};
pub use log::{Context, DenialLog, LogEntry};
pub use saved::Definition;
pub use selector::{Need, Selector};
pub use shared::Redefined;
pub use user::{Asked, ChannelNeed, Denial, Reason, User};
pub use users::{Users, has_blanks};
