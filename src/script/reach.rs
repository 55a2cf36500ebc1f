//! Remembers whether a script or function uses only the shards of the keys that it declares, how long it runs, and how much it stores.
//!
//! After one has used another shard, a number of its runs start with all shards. Then one starts with those of its keys again,
//! because the keys that a script uses may depend on its arguments. The number grows with each failure, so that a script that
//! always uses other shards loses hardly any time.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU8, AtomicU32, Ordering::Relaxed};

use super::analysis::Properties;

/// Number of runs with all shards after the first failure, its factor for each further one, and its maximum.
const FIRST: u32 = 32;
const GROWTH: u32 = 8;
const MOST: u32 = 1 << 20;

/// The least memory that a run is expected to add, in bytes. Most scripts stay below it, so their estimate never changes.
pub const STORED_BYTES_MIN: u64 = 128;

/// See the head of the file. All cores share it; a run that is counted only once for two cores does no harm.
#[derive(Debug, Default)]
pub struct Reach {
    /// Number of runs that start with all shards from now on.
    left: AtomicU32,
    /// That number after the last failure.
    last: AtomicU32,
    /// The [`Length`] of the last run, counted from the longest: that is assumed before the first.
    length: AtomicU8,
    /// The binary logarithm of [`Reach::stored_bytes`], or zero if no run has been measured.
    stored_log2: AtomicU8,
    /// The result of the static analysis, set by the first core that compiles it.
    pub(super) properties: OnceLock<Properties>,
}

/// How long a script runs, which decides whether a core runs it on a borrowed shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Length {
    /// Shorter than waking another core.
    #[default]
    Short,
    /// Worth waking another core if this one has more to do.
    Medium,
    /// It would hold up the clients of this core.
    Long,
}

impl Length {
    /// The length of a run of this many nanoseconds.
    pub fn of(ns: u64) -> Self {
        match ns {
            0..15_000 => Length::Short,
            15_000..1_000_000 => Length::Medium,
            _ => Length::Long,
        }
    }
}

impl Reach {
    /// Counts a run; whether it starts with all shards.
    pub fn takes_all(&self) -> bool {
        let left = self.left.load(Relaxed);
        if left > 0 {
            self.left.store(left - 1, Relaxed);
        }
        left > 0
    }

    /// Whether the next run starts with all shards.
    pub fn is_wide(&self) -> bool {
        self.left.load(Relaxed) > 0 || self.properties.get().is_some_and(|it| it.is_stateful)
    }

    /// How long the last run took.
    pub fn length(&self) -> Length {
        [Length::Long, Length::Medium, Length::Short][usize::from(self.length.load(Relaxed))]
    }

    /// Notes how long a run took.
    pub fn set_length(&self, length: Length) {
        self.length
            .store(Length::Long as u8 - length as u8, Relaxed);
    }

    /// The memory that the next run is expected to add, unless no run has been measured.
    pub fn stored_bytes(&self) -> Option<u64> {
        let log2 = self.stored_log2.load(Relaxed);
        (log2 > 0).then(|| 1 << log2)
    }

    /// Notes the memory that a run has added. The estimate rises at once, and halves with each smaller run.
    /// It is a power of two, so that the cores rarely have to write it.
    pub fn note_stored(&self, bytes: u64) {
        let previous = self.stored_log2.load(Relaxed);
        let measured = bytes.max(STORED_BYTES_MIN).next_power_of_two().ilog2() as u8;
        let next = measured.max(previous.saturating_sub(1));
        if next != previous {
            self.stored_log2.store(next, Relaxed);
        }
    }

    /// Notes that a run has used another shard.
    pub fn leaves(&self) {
        let last = self.last.load(Relaxed);
        let next = last.saturating_mul(GROWTH).clamp(FIRST, MOST);
        self.last.store(next, Relaxed);
        self.left.store(next, Relaxed);
    }
}

/// Two functions are equal whatever is remembered of their runs.
impl PartialEq for Reach {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Reach {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_that_always_leaves_its_shards_tries_less_and_less_often() {
        let reach = Reach::default();
        let mut attempts = 0;
        for _ in 0..10_000_000 {
            if !reach.takes_all() {
                attempts += 1;
                reach.leaves();
            }
        }
        assert!((5..20).contains(&attempts), "{attempts}");
        assert!(reach.is_wide());
    }

    #[test]
    fn the_estimate_of_stored_memory_rises_at_once_and_falls_by_halves() {
        let reach = Reach::default();
        assert_eq!(reach.stored_bytes(), None);
        let estimates = [0, 1000, 0, 300, 0, 0, 0].map(|bytes| {
            reach.note_stored(bytes);
            reach.stored_bytes()
        });
        assert_eq!(estimates, [128, 1024, 512, 512, 256, 128, 128].map(Some));
    }
}
