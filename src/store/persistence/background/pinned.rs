//! Keeps a slow snapshot from blocking a full disk tier.
//!
//! Each queued reference to a cold value pins a whole segment. If the writer does not release them soon, another thread reads the
//! values into the queue. There they count toward the snapshot's memory limit, as they would without a tier.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::{Chunk, Feed};
use crate::tier::{Disk, read_all};

/// The time that the writer gets first.
const GRACE: Duration = Duration::from_millis(20);

impl Feed {
    /// See the module documentation. It returns at once.
    pub fn release_segments(self: Arc<Self>, disk: &Arc<Disk>) {
        if self.is_releasing.swap(true, SeqCst) {
            return;
        }
        let file = disk.clone();
        disk.spawn(move || {
            std::thread::sleep(GRACE);
            if self.is_over() {
                let _unneeded = std::mem::take(&mut self.queue().chunks); // the writer may be blocked
            }
            while file.is_pinned() && !self.is_memory_full() && !self.is_over() && self.read_last()
            {
            }
            self.is_releasing.store(false, SeqCst);
        });
    }

    /// Reads the values of the last chunk that has references. False if there is none.
    fn read_last(&self) -> bool {
        let unread = |chunk: &Chunk| chunk.cold.unread().cloned();
        let Some(records) = self.queue().chunks.iter().rev().find_map(unread) else {
            return false;
        };
        let values = read_all(records.iter());
        let has_records = |chunk: &&mut Chunk| {
            chunk
                .cold
                .unread()
                .is_some_and(|it| Arc::ptr_eq(it, &records))
        };
        if let Some(chunk) = self.queue().chunks.iter_mut().rfind(has_records) {
            chunk.cold.set_values(values);
            self.in_flight.fetch_add(chunk.cold.value_bytes(), SeqCst);
            self.count_memory(0, chunk.cold.value_bytes());
        }
        self.settle();
        true
    }
}
