//! The messages with which cold values are read before their requests run (`engine/request/preload.rs`).

use std::sync::Arc;

use super::Place;
use slotwise_store::tier::Record;

/// The core and the connection that wait. The last owner resumes it.
pub type Requester = Arc<(usize, Place)>;

/// A key of the receiver's shard, with its database.
pub type WantedKey = (usize, Box<[u8]>);

/// The read of one value.
pub struct ValueRead {
    /// Who waits for the value.
    pub requester: Requester,
    /// The key of the value.
    pub key: WantedKey,
    /// The record that was read.
    pub record: Record,
    /// In clock ticks.
    pub begun: u64,
    /// `None` until it has succeeded.
    pub bytes: Option<Vec<u8>>,
}
