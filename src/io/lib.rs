//! Sockets and TLS: the kernel's interfaces for network I/O, encryption, and connections to other servers.
//!
//! This crate uses only the foundation. It moves bytes, and knows no command and no client. The engine and the control core own the
//! connections.
//!
//! Start reading at `ring/backend.rs`, which has the operations that a core can submit.
//!
//! - `ring/`: one core's receives, sends, accepts, file syncs and wakeups, over io_uring or epoll
//! - `tls/`: certificates, handshakes and records, without a socket
//! - `remote/`: connections to other servers: a blocking client, and a non-blocking connection

pub mod remote;
pub mod ring;
pub mod tls;

#[cfg(test)]
slotwise_foundation::prepare_unit_tests!();
