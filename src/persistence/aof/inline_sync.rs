//! Decides whether a core syncs its log by itself under `appendfsync always`: it does while the disk is quick.

/// A sync that takes this long at most is quick.
const QUICK_SYNC_NS: u64 = 2_000_000;
/// Quick syncs in a row that are needed before the core syncs by itself: at first, and at most.
const QUICK_SYNCS_MIN: u32 = 32;
const QUICK_SYNCS_MAX: u32 = 1 << 17;
/// After a slow sync of its own, the core needs this many times more quick ones: on a disk that is slow now and then, only the
/// clients that write should wait.
const RELAPSE: u32 = 16;

/// Whether the core of a server with a single shard may sync its log by itself.
///
/// A sync by the ring costs a kernel thread and two switches to it and back, more than the sync itself on a disk that answers
/// in a fraction of a millisecond. Under `always`, a single shard could answer nothing during the sync anyway. So the core
/// syncs by itself while the disk is quick. After a slow sync the ring takes over, until many more syncs have been quick.
#[derive(Default)]
pub(crate) struct InlineSync {
    /// Quick syncs in a row.
    quick: u32,
    /// How many of them are needed.
    needed: u32,
}

impl InlineSync {
    pub fn is_on(&self) -> bool {
        self.needed > 0 && self.quick >= self.needed
    }

    /// Notes how long a sync has taken.
    pub fn note(&mut self, ns: u64) {
        self.needed = self.needed.max(QUICK_SYNCS_MIN);
        if ns <= QUICK_SYNC_NS {
            self.quick = self.quick.saturating_add(1);
            return;
        }
        if self.is_on() {
            self.needed = (self.needed * RELAPSE).min(QUICK_SYNCS_MAX);
        }
        self.quick = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_waited_for_when_it_has_long_been_quick_and_longer_each_time_it_was_not() {
        let mut inline_sync = InlineSync::default();
        let quick_until_it_waits = |inline_sync: &mut InlineSync| {
            let mut quick = 0;
            while !inline_sync.is_on() {
                inline_sync.note(QUICK_SYNC_NS / 2);
                quick += 1;
            }
            quick
        };
        assert_eq!(quick_until_it_waits(&mut inline_sync), QUICK_SYNCS_MIN);
        inline_sync.note(QUICK_SYNC_NS * 2);
        assert!(!inline_sync.is_on());
        inline_sync.note(QUICK_SYNC_NS * 2); // a sync by the ring now, which blocks no core
        assert_eq!(
            quick_until_it_waits(&mut inline_sync),
            RELAPSE * QUICK_SYNCS_MIN
        );
        for _ in 0..20 {
            inline_sync.note(QUICK_SYNC_NS * 2);
            assert!(quick_until_it_waits(&mut inline_sync) <= QUICK_SYNCS_MAX);
        }
    }
}
