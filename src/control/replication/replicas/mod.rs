//! The replicas of this server.
//!
//! `stream.rs` is the stream that they follow; `replica.rs` keeps one replica's connection; `full_sync.rs` answers PSYNC and
//! decides who needs a copy, which `copy.rs` makes and sends; `flows.rs` sends the stream to another Slotwise over several
//! connections; `sender.rs` writes it to a socket; `wait.rs` is WAIT and WAITAOF; `report.rs` is what INFO and ROLE say of replicas.

pub(in crate::control::replication) mod copy;
pub(in crate::control::replication) mod flows;
pub(in crate::control::replication) mod full_sync;
pub(in crate::control::replication) mod replica;
pub(in crate::control::replication) mod report;
mod sender;
pub(in crate::control::replication) mod stream;
pub(in crate::control::replication) mod wait;
