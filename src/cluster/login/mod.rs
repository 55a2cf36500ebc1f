//! The login with which a link of the bus begins (docs/internals/formats.md).
//!
//! - `exchange.rs`: the login between cluster nodes, which does not reveal the password
//! - `message.rs`: the messages that precede the packets of a link

mod exchange;
mod message;

pub use exchange::{Attempt, Credentials, Nonce, Opened, REQUEST};
pub use message::{Message, Parsed};
