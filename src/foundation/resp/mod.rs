//! The protocol of clients: bytes to requests, replies to bytes, and every error text a client can read.
//!
//! - `encode.rs`: appends lines with a number, and bulk strings
//! - `error.rs`: every error text a client can read, in one place, because clients match on them byte for byte
//! - `insertion.rs`: long parts of replies that stay outside the buffer of replies
//! - `parser.rs`: requests out of bytes, in place
//! - `reply.rs`: a reply on its way into the output buffer, in RESP2 or RESP3
//! - `request.rs`: a request as a handler sees it: arguments that point into the bytes as they arrived, copied nowhere
//! - `uri.rs`: `redis://` and `rediss://` URIs, for the command-line tools
//! - `value.rs`: parses the replies of other servers

mod encode;
pub mod error;
mod insertion;
pub mod parser;
pub mod reply;
pub mod request;
pub mod uri;
pub mod value;

pub use error::ErrorReply;
pub use insertion::{INSERTED_MIN, InsertedText, Insertion};
pub use reply::Reply;
pub use request::{Args, Caller, Key, Span, encode_command, write_command};
