//! TLS without a socket: what the `tls-` directives name, handshakes, and records afterwards.
//!
//! OpenSSL performs handshakes and verifies certificates. `context.rs` holds the configuration in use and reloads it.
//! `handshake.rs` exchanges bytes until it yields a [`Channel`] (`channel.rs`), which encrypts and decrypts data. The threads
//! of `handshakes.rs` run handshakes on sockets, so that no core waits for one.
//!
//! - `certificate.rs`: loads certificates and private keys
//! - `error.rs`: why a configuration or a handshake failed
//! - `ffi.rs`: OpenSSL functions that the `openssl` crate does not expose
//! - `files.rs`: the files that certificates and keys come from, and whether they have changed since
//! - `keys.rs`: the traffic keys of TLS 1.3
//! - `library.rs`: OpenSSL's record layer
//! - `records.rs`: the record layer of TLS 1.3, in place
//! - `settings.rs`: translates the `tls-` directives into OpenSSL contexts
//! - `stream.rs`: a connected socket with or without TLS, for the links between servers

mod certificate;
mod channel;
mod context;
mod error;
mod ffi;
mod files;
mod handshake;
mod handshakes;
mod keys;
mod library;
mod records;
mod settings;
mod stream;

#[cfg(test)]
mod tests;

pub use certificate::Facts;
pub use channel::{Channel, Ending, Opened};
pub use context::{Context, Shared, Watcher, of_client};
pub use error::{ContextError, Failure};
pub use handshake::{Handshake, Peer, Progress, is_abandoned};
pub use handshakes::{Handshakes, Outcome, Secured};
pub use keys::capture_secrets;
pub use library::library_bytes;
pub use settings::{ClientConfig, Serving};
pub use stream::{Stream, is_wait, meet};
