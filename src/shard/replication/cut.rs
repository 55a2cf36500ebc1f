//! What the control core asks of the shards for the stream: to begin it, to end it, to mark one moment in it, and to copy
//! the data set as it is at that moment.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use slotwise_cluster::SlotSet;
use slotwise_store::persistence::background::{Consumer, Ending};
use slotwise_store::persistence::file::Disk;
use slotwise_store::persistence::rdb::Dialect;
use slotwise_store::persistence::status::Purpose;

/// What the shards send to the stream from a cut on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Streaming {
    /// The shards send their changes; those that did not before begin here.
    On,
    /// Like `On`, with new flows for all shards.
    Anew,
    /// The shards send nothing any more.
    Off,
    /// Nothing changes.
    Same,
}

/// Called on the writer's thread at the end of a copy.
pub type OnEnd = Box<dyn FnOnce(&Ending) + Send>;

/// A copy of the data set at the moment of a cut.
pub struct Copy {
    /// Whether it is for replicas or for a backup.
    pub purpose: Purpose,
    /// Receives the copy.
    pub consumer: Box<dyn Consumer>,
    /// Where files are made.
    pub disk: Arc<dyn Disk>,
    /// A path that temporary names are made from.
    pub spill: PathBuf,
    /// How it has hashes in which fields expire.
    pub dialect: Dialect,
    /// Told how the copy has ended, if it had begun.
    pub on_end: OnEnd,
}

/// One moment of all shards, marked by a barrier in the stream if there is one.
pub struct Cut {
    /// The barrier's number.
    pub number: u64,
    /// What the shards send to the stream from then on.
    pub streaming: Streaming,
    /// The copy to make, if any.
    pub copy: Option<Copy>,
    /// Receives the slots of this node and their number of keys, before the barrier is sent.
    pub key_count: Option<Arc<OnceLock<(SlotSet, usize)>>>,
}
