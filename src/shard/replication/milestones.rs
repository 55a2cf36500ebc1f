//! Offsets of the stream at past moments, for WAIT: which offset comes after all changes with lower stamps.
//!
//! A client that has its replies and then asks in WAIT needs replicas with its own writes, and not with what others
//! have written since. Its core knows a stamp (`mesh/sequencer.rs`) above those of all these writes. The older moments are
//! the fewer are remembered. For a forgotten one a later offset is answered, which includes the writes as well.

use std::collections::VecDeque;

/// Moments remembered at most.
const MOMENTS_MAX: usize = 4096;
/// When there are more, one of two is forgotten if they are closer together than this fraction (1 / n) of their age.
const SHARE: u64 = 64;

/// See the head of the file.
#[derive(Debug, Default)]
pub struct Milestones {
    /// Stamps, each with an offset after all changes with lower stamps. Both grow.
    moments: VecDeque<(u64, u64)>,
}

impl Milestones {
    /// Notes that all changes with stamps below `stamp` stand before `offset`, the present end of the stream.
    pub fn note(&mut self, stamp: u64, offset: u64) {
        match self.moments.back_mut() {
            Some(last) if last.1 == offset => last.0 = last.0.max(stamp),
            Some(last) if last.0 >= stamp => {} // what came since has higher stamps
            _ => self.moments.push_back((stamp, offset)),
        }
        if self.moments.len() > MOMENTS_MAX {
            self.thin_out();
        }
    }

    /// Forgets more than half of the moments: some 64 remain for each factor of e in their age.
    fn thin_out(&mut self) {
        let Some(&newest) = self.moments.back() else {
            return;
        };
        let mut kept = VecDeque::with_capacity(MOMENTS_MAX + 1);
        let mut last = newest;
        kept.push_front(newest);
        for &moment in self.moments.iter().rev().skip(1) {
            if last.0 - moment.0 > (newest.0 - moment.0) / SHARE {
                kept.push_front(moment);
                last = moment;
            }
        }
        self.moments = kept;
    }

    /// An offset after all changes with stamps below this; `None` when none is known.
    pub fn behind(&self, stamp: u64) -> Option<u64> {
        let at = self.moments.partition_point(|(known, _)| *known < stamp);
        self.moments.get(at).map(|(_, offset)| *offset)
    }

    /// The highest stamp such that all changes with lower ones are known to precede `offset`.
    pub fn stamp_at(&self, offset: u64) -> Option<u64> {
        let count = self.moments.partition_point(|(_, known)| *known <= offset);
        Some(self.moments[count.checked_sub(1)?].0)
    }

    /// Forgets all moments: the stream has ended, or begins again.
    pub fn clear(&mut self) {
        self.moments.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_answered_is_behind_what_was_asked_for_and_not_much_later() {
        let mut milestones = Milestones::default();
        assert_eq!(milestones.behind(0), None);
        milestones.note(3, 100);
        milestones.note(5, 100); // these changes added nothing to the stream
        milestones.note(9, 160);
        milestones.note(9, 200); // stamp 9 was skipped: no stamp belongs to this offset
        assert_eq!(
            [0, 3, 5, 6, 9, 10].map(|stamp| milestones.behind(stamp)),
            [Some(100), Some(100), Some(100), Some(160), Some(160), None]
        );
        milestones.clear();
        assert_eq!(milestones.behind(1), None);
    }

    #[test]
    fn old_moments_are_forgotten_one_by_one_and_the_last_one_is_known() {
        let mut milestones = Milestones::default();
        for n in 1..=100_000 {
            milestones.note(n, 10 * n);
            assert_eq!(milestones.behind(n), Some(10 * n));
            assert!(milestones.moments.len() <= MOMENTS_MAX);
        }
        for stamp in [1, 777, 50_000, 99_000, 99_990, 99_999] {
            let offset = milestones.behind(stamp).expect("there are later ones");
            let late = offset - 10 * stamp;
            assert!(late <= 10 * (100_000 - stamp) / 16, "{stamp}: {offset}");
        }
    }
}
