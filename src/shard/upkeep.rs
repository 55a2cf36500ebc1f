//! Background work on search indexes, and on values such as a vector set with unlinked elements. It changes nothing that is propagated.

use std::collections::VecDeque;

use hashbrown::HashSet;

use super::state::Shard;
use slotwise_foundation::resp::request::Key;

/// Does a small unit of work on a key, which may be gone. True if more is left.
pub type UpkeepFn = fn(&mut Shard, usize, &Key<'_>) -> bool;

type Name = (usize, Box<[u8]>);

/// The keys that have background work, each once.
#[derive(Default)]
pub(super) struct Upkeep {
    queue: VecDeque<(Name, UpkeepFn)>,
    queued: HashSet<Name>,
}

impl Shard {
    /// Has the shard's core call `step` between requests until it returns false.
    pub fn schedule_upkeep(&mut self, db: usize, key: &[u8], step: UpkeepFn) {
        if self.upkeep.queued.insert((db, key.into())) {
            self.upkeep.queue.push_back(((db, key.into()), step));
        }
    }

    /// Whether [`Shard::run_upkeep`] has anything to do.
    #[inline]
    pub fn has_upkeep(&self) -> bool {
        !self.upkeep.queue.is_empty() || self.has_index_work(false)
    }

    /// Whether that is worth waking the shard's core.
    pub(super) fn has_urgent_upkeep(&self) -> bool {
        !self.upkeep.queue.is_empty() || self.has_index_work(true)
    }

    /// Works on the indexes, and on the scheduled keys in turn, until nothing is left or the time `is_over`.
    pub fn run_upkeep(&mut self, is_over: &dyn Fn() -> bool) {
        self.maintain_indexes(is_over);
        while let Some((name, step)) = self.upkeep.queue.pop_front() {
            match step(self, name.0, &Key::new(&name.1)) {
                true => self.upkeep.queue.push_back((name, step)),
                false => _ = self.upkeep.queued.remove(&name),
            }
            if is_over() {
                break;
            }
        }
    }
}
