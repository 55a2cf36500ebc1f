//! One stream of changes out of many: histories and offsets, the backlog, the merge of the shards' effect streams, and
//! what is known about links. `control/replication` drives it.
//!
//! - `backlog.rs`: the last bytes of the stream
//! - `chunks.rs`: a queue of stream bytes in shared buffers
//! - `cut.rs`: what the control core asks of the shards for the stream
//! - `handshake.rs`: what a replica says to its primary until a full copy or the stream comes
//! - `history.rs`: the history of changes that a server's data belong to, and their offset in it
//! - `key_count.rs`: the check of a copy before it joins the in-sync set
//! - `link.rs`: the state of a replica's link, which its thread, the control core and the applying cores share
//! - `merge.rs`: appends the shards' segments to the backlog
//! - `milestones.rs`: offsets of the stream at past moments, for WAIT
//! - `peer.rs`: what a replica says of itself before it asks for the stream (REPLCONF), and what it then asks for
//! - `provenance.rs`: whether a full sync may destroy data that only the replica still has
//! - `psync.rs`: whether a replica may continue where it stopped: PSYNC's decision
//! - `relay.rs`: lets a data core send the stream while the control core sleeps
//! - `report.rs`: what INFO replication and ROLE say, as the control core knows it at one moment
//! - `standing.rs`: how a replica's data relate to its primary's
//! - `status.rs`: what every core knows about this server's part in replication
//! - `throttle.rs`: when writers wait for a replica that is behind
//! - `translate.rs`: rewrites the stream for Valkey replicas
//! - `commit.rs`: what is committed in lossless mode, as the data cores see it
//! - `commit_latency.rs`: how long that takes

mod backlog;
mod chunks;
pub mod commit;
pub mod commit_latency;
mod cut;
pub mod handshake;
mod history;
mod key_count;
pub mod link;
mod merge;
mod milestones;
mod peer;
pub mod provenance;
pub mod psync;
pub mod relay;
pub mod report;
mod standing;
mod status;
pub mod throttle;
mod translate;

pub use backlog::Backlog;
pub use chunks::ChunkQueue;
pub use cut::{Copy, Cut, OnEnd, Streaming};
pub use history::{History, Replid};
pub use key_count::KeyCount;
pub use merge::Merge;
pub use milestones::Milestones;
pub use peer::{Filter, PeerFacts, SlotsRequest, SyncRequest, Wanted};
pub use standing::Standing;
pub use status::Status;
pub use translate::Translator;
