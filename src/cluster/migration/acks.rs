//! Tells a target how early a Redis source may have paused writes.
//!
//! The source pauses on the first ACK whose offset is within `cluster-slot-migration-handoff-max-lag-bytes` of the end of its
//! stream, and its pause timeout counts from there. It does not announce the pause, and STREAM-EOF can arrive any time later.
//! But the stream ends at the pause, so its final length shows which ACKs were close enough. The earliest of them was sent
//! before the pause began, whatever was delayed afterwards.

use std::collections::VecDeque;

/// Most ACKs that are kept. Further ones take the time of the last, which errs on the safe side.
const ACKS_MAX: usize = 1024;

/// The offsets and send times of the ACKs that may have begun the pause, in ascending order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Acks(VecDeque<(u64, i64)>);

impl Acks {
    /// Records an ACK that is about to be sent.
    pub fn add(&mut self, offset: u64, now_ms: i64, lag_max: u64) {
        let is_full = self.0.len() >= ACKS_MAX;
        match self.0.back_mut() {
            Some(last) if last.0 == offset || is_full => last.0 = offset,
            _ => self.0.push_back((offset, now_ms)),
        }
        self.earliest_ms(offset, lag_max);
    }

    /// The send time of the first ACK that may have paused a stream of at least `length` bytes. Drops the ACKs before it, but
    /// never the last one.
    pub fn earliest_ms(&mut self, length: u64, lag_max: u64) -> Option<i64> {
        while self.0.len() > 1 && length.saturating_sub(self.0[0].0) > lag_max {
            self.0.pop_front();
        }
        self.0.front().map(|(_, sent_ms)| *sent_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(offsets: impl IntoIterator<Item = u64>, lag_max: u64) -> Acks {
        let mut acks = Acks::default();
        for (now_ms, offset) in (0..).zip(offsets) {
            acks.add(offset, now_ms, lag_max);
        }
        acks
    }

    #[test]
    fn acks_during_a_stall_do_not_move_the_time() {
        assert_eq!(sent([0, 0, 0, 0, 40], 100).earliest_ms(50, 100), Some(0));
    }

    #[test]
    fn a_long_catch_up_does_not_count_as_pause() {
        let mut acks = sent([0, 0, 500, 899, 900, 900, 990], 100);
        assert_eq!(acks.earliest_ms(1000, 100), Some(4));
    }

    #[test]
    fn a_full_list_gives_an_earlier_time() {
        let mut acks = sent(0..5000, u64::MAX);
        assert_eq!(acks.0.len(), ACKS_MAX);
        assert_eq!(acks.earliest_ms(4999, 0), Some(ACKS_MAX as i64 - 1));
    }
}
