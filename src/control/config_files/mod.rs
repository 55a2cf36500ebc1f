//! The configuration file and the ACL file: how they are loaded, and how they are saved.
//!
//! Startup and the commands that save these files share one loader, so a command can try the next startup before it replaces a file.
//! Loading has no side effects. It blocks on files, so a running server does it on the `admin` worker.
//!
//! - `load_users.rs`: the users that a configuration and its ACL file define
//! - `rewrite.rs`: the verified text that CONFIG REWRITE and a Sentinel write
//! - `save_users.rs`: ACL SAVE
//! - `saved_role.rs`: saves a change of the role even if CONFIG REWRITE refuses the other settings
//! - `sources.rs`: everything that a configuration is loaded from
//! - `system.rs`: what the parser needs of the system

mod load_users;
mod rewrite;
mod save_users;
mod saved_role;
mod sources;
mod system;

pub use load_users::configured_users;
pub(crate) use load_users::reloaded_users;
pub(crate) use rewrite::rewritten_config;
pub(crate) use save_users::save_users;
pub(crate) use saved_role::SavedRole;
pub(crate) use sources::current_text;
pub use sources::{ConfigFile, ConfigSources};
pub use system::TakeLine;
