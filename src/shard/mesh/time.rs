//! The time that the fragments of a split transaction share.

use std::sync::Mutex;

use slotwise_foundation::base::clock::Moment;

use super::sync::lock;

/// The time of some consecutive transactions in the global order. It is fixed once the last of them is in all its queues, and
/// before any later transaction's time is, so times never decrease in that order.
///
/// The clock is read under the lock. So a core that has read its clock, and then finds the time open, is not ahead of it.
#[derive(Debug, Default)]
pub struct SharedTime(Mutex<Option<Moment>>);

impl SharedTime {
    /// The time, unless it is still open.
    pub fn get(&self) -> Option<Moment> {
        *lock(&self.0)
    }

    /// The time, which becomes the present one if it was open.
    pub fn fix(&self) -> Moment {
        *lock(&self.0).get_or_insert_with(Moment::now)
    }
}
