//! The users and roles that the members of a standalone group share (docs/internals/design/group-users.md).
//!
//! Each member starts with the users of its own files. The members exchange only what has been changed at run time, and keep that in
//! memory. A definition is opaque here: it is the text that an ACL file has after the name.
//!
//! - `change.rs`: the last change of one user or role
//! - `exchange.rs`: what a member sends to the others, when it is up to date, and when a change is committed
//! - `file.rs`: the file that remembers which changes have been saved
//! - `ledger.rs`: all changes that a member knows, and whether each overrides its files
//! - `message.rs`: the message on the bus

mod change;
mod exchange;
mod file;
mod ledger;
mod message;
#[cfg(test)]
mod tests;

pub use change::{Digest, Kind, Name, Stamp};
pub use exchange::{Exchange, Receipt, SaveProgress, Standing};
pub use file::SavedChanges;
pub use ledger::{Configured, Edit, Ledger};
pub use message::{Message, RULES_BYTES_MAX};
