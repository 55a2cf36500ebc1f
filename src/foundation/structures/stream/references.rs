//! What groups know of an entry: whether one has yet to read or to acknowledge it, and how all forget it.

use super::{Stream, StreamId};

impl Stream {
    /// Whether a group has yet to read an entry with this id, or to acknowledge it.
    pub fn is_awaited(&self, id: StreamId) -> bool {
        self.groups()
            .any(|group| group.last_id < id || group.pending(id).is_some())
    }

    /// Makes an entry pending for no group. `had` is called with the name of each for which it was.
    pub fn forget(&mut self, id: StreamId, mut had: impl FnMut(&[u8])) {
        for group in &mut self.groups {
            if group.acknowledge(id) {
                had(group.name());
            }
        }
    }
}
