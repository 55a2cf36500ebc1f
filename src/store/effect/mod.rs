//! Effects: what a write did, as the deterministic command that reproduces it.
//!
//! Every shard owns one ordered stream. For a deterministic handler its own request is recorded. Any other (SPOP,
//! relative expiry, floats) says what to record instead. Snapshots, the append-only file and replication read this
//! stream and nothing else. While there is no reader, recording costs one branch.
//!
//! - `block.rs`: the effects that a shard has not yet forwarded to replicas
//! - `loan.rs`: the log records of a command that is replayed with several shards
//! - `order.rs`: the order of a transaction's commands across its shards
//! - `segment.rs`: effects in the form of the replication stream
//! - `stream.rs`: the ordered effect stream of one shard, as the bytes its readers want
//! - `tap.rs`: a copy of the effects for slot migrations
//! - `transaction.rs`: assembles the parts of a cross-shard transaction
//! - `write_stamps.rs`: the last write to each hash slot, for lossless mode

mod block;
mod loan;
mod order;
mod segment;
mod stream;
mod tap;
mod transaction;
mod write_stamps;

pub use block::BlockBuffer;
pub use loan::Loan;
pub use segment::{CHUNK_MAX, Encoded, SHARED_MIN, Segment};
pub use stream::{
    Audience, EPOCH_MARK, Effects, MOMENT_MARK, SEAL_MARK, Step, TIME_MARK, TRANSACTION_MARK,
};
pub use transaction::TransactionBody;
pub use write_stamps::WriteStamps;
