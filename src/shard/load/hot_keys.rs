//! One shard's part of a HOTKEYS session (Redis 8.6): the cost of the commands for each key.
//!
//! The core that has run a command on the shard adds the cost, as for `slot_costs.rs`. The keys of a command share its cost
//! equally.

use std::sync::Arc;

use crate::Shard;
use slotwise_foundation::base::slot::Slot;
use slotwise_foundation::resp::request::Key;
use slotwise_foundation::structures::top_keys::TopKeys;

use super::Cost;

/// Sets of 16 keys that have a sum, for each measure.
const SETS: usize = 64;

/// The options of HOTKEYS START.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HotKeysOptions {
    /// Keys by the time that their commands took.
    pub time: bool,
    /// Keys by the bytes of their requests and replies.
    pub bytes: bool,
    /// How many keys a reply has at most.
    pub count: usize,
    /// One command in this many counts for its keys.
    pub sample: u64,
    /// Slots whose keys count, in ascending order; all slots if it is empty.
    pub slots: Vec<Slot>,
    /// When the session began, Unix milliseconds.
    pub begun_ms: i64,
    /// The same on the monotonic clock.
    pub begun: i64,
    /// When the session ends by itself, on the monotonic clock.
    pub until: Option<i64>,
    /// CPU time that the process had used by then, in user mode and in the kernel, milliseconds.
    pub cpu_ms: (u64, u64),
}

/// One shard's part of a session.
#[derive(Clone, Debug)]
pub struct HotKeys {
    /// The options.
    pub wanted: Arc<HotKeysOptions>,
    /// When HOTKEYS STOP ended it, on the monotonic clock.
    stopped: Option<i64>,
    /// The cost of all commands with keys.
    pub all: Cost,
    /// The cost of those for the slots that count.
    pub selected: Cost,
    /// The cost of those that counted for their keys.
    pub sampled: Cost,
    /// Keys by nanoseconds.
    pub by_time: TopKeys,
    /// Keys by bytes.
    pub by_bytes: TopKeys,
}

impl HotKeys {
    /// A new session.
    pub fn new(wanted: Arc<HotKeysOptions>) -> Self {
        let keys = |is_wanted| TopKeys::new(if is_wanted { SETS } else { 1 });
        HotKeys {
            stopped: None,
            all: Cost::default(),
            selected: Cost::default(),
            sampled: Cost::default(),
            by_time: keys(wanted.time),
            by_bytes: keys(wanted.bytes),
            wanted,
        }
    }

    /// When it ended, on the monotonic clock; `None` while it is running.
    pub fn ended(&self, now: i64) -> Option<i64> {
        self.stopped
            .or(self.wanted.until.filter(|until| now >= *until))
    }

    /// Ends it.
    pub fn stop(&mut self, now: i64) {
        self.stopped = self.ended(now).or(Some(now));
    }

    /// Counts a command. False if it does not count for its keys, because they are in other slots or the command is not
    /// sampled. `draw` gives a random number below its argument.
    pub fn count(&mut self, slot: Slot, cost: Cost, draw: impl FnOnce(u64) -> u64) -> bool {
        self.all.add(cost);
        let slots = &self.wanted.slots;
        if !slots.is_empty() && slots.binary_search(&slot).is_err() {
            return false;
        }
        self.selected.add(cost);
        if self.wanted.sample > 1 && draw(self.wanted.sample) > 0 {
            return false;
        }
        self.sampled.add(cost);
        true
    }
}

impl Shard {
    /// This shard's part of the last HOTKEYS session.
    pub fn hot_keys(&self) -> Option<&HotKeys> {
        self.hot_keys.as_deref()
    }

    /// Begins a HOTKEYS session, or deletes the last one.
    pub fn set_hot_keys(&mut self, session: Option<HotKeys>) {
        self.hot_keys = session.map(Box::new);
        self.update_charging();
    }

    /// Ends the session and keeps its results.
    pub fn stop_hot_keys(&mut self) {
        if let Some(session) = &mut self.hot_keys {
            session.stop(self.steady_ms);
        }
        self.update_charging();
    }

    /// Counts a command for the session, if there is one. See [`HotKeys::count`].
    pub(super) fn count_for_keys(&mut self, slot: Slot, cost: Cost) -> bool {
        let random = &mut self.random;
        match &mut self.hot_keys {
            Some(session) if session.ended(self.steady_ms).is_none() => {
                session.count(slot, cost, |bound| random.below(bound))
            }
            Some(_) => {
                self.update_charging(); // its duration has elapsed
                false
            }
            None => false,
        }
    }

    /// Charges a key of this shard its share of a command with `keys` keys.
    pub fn charge_key(&mut self, key: &Key<'_>, cost: Cost, keys: u64) {
        let Some(session) = &mut self.hot_keys else {
            return;
        };
        if session.wanted.time {
            session.by_time.add(key.hash, key.bytes, cost.cpu_ns / keys);
        }
        if session.wanted.bytes {
            session
                .by_bytes
                .add(key.hash, key.bytes, cost.bytes() / keys);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_ends_when_it_is_stopped_or_its_time_is_over() {
        let wanted = HotKeysOptions {
            until: Some(50),
            slots: vec![3, 9],
            sample: 4,
            ..HotKeysOptions::default()
        };
        let mut session = HotKeys::new(Arc::new(wanted));
        assert_eq!((session.ended(49), session.ended(60)), (None, Some(50)));
        let one = Cost {
            cpu_ns: 10,
            bytes_in: 3,
            bytes_out: 4,
        };
        assert!(!session.count(4, one, |_| 0), "another slot");
        assert!(!session.count(9, one, |_| 1), "not sampled");
        assert!(session.count(9, one, |_| 0));
        let bytes = [session.all, session.selected, session.sampled].map(Cost::bytes);
        assert_eq!(bytes, [21, 14, 7]);
        session.stop(20);
        assert_eq!(session.ended(60), Some(20));
    }
}
