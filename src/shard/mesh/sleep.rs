//! How a core goes to sleep without missing what others leave for it.
//!
//! The sleeper announces its sleep, *then* checks everything once more; a core that leaves something *then* checks whether the
//! receiver sleeps. With a full fence between the two steps on both sides at least one of them sees the other (Dekker's
//! handshake), so that nothing is left unnoticed while its receiver sleeps. The core that wakes the sleeper resets the flag:
//! one wake-up per sleep.
//!
//! The shard takes part: it is put into the parking slot before the announcement, so that others may use it during the sleep. If it
//! is lent (to a borrower or a transaction) and something waits that needs it, the core marks the parking slot as wanted *after* it
//! has announced its sleep; the core that returns the shard checks the mark first and the sleep second. tests/loom verifies all of
//! this.

use super::parking::ParkingSlot;
use super::sync::{AtomicBool, Ordering, fence};

/// What may wait for a core; `park` asks for each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waiting {
    /// Something that does not need the shard.
    ForCore,
    /// Something that needs the shard.
    ForShard,
}

/// Whether one core sleeps.
#[derive(Debug)]
pub struct Sleep {
    sleeping: AtomicBool,
}

impl Default for Sleep {
    fn default() -> Self {
        Sleep {
            sleeping: AtomicBool::new(false),
        }
    }
}

impl Sleep {
    /// Announces that the core is about to sleep. It must check all its queues again before it does.
    #[inline]
    pub fn going_to_sleep(&self) {
        // An exchange rather than a store, which is the same instruction on x86-64: it takes its place after the exchange
        // of a late waker for loom too, which orders plain stores less strictly than the standard.
        self.sleeping.swap(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
    }

    /// The core is awake.
    #[inline]
    pub fn awake(&self) {
        self.sleeping.store(false, Ordering::Relaxed);
    }

    /// Whether the core sleeps. If so, everything that it left for others before can be seen.
    pub fn is_asleep(&self) -> bool {
        self.sleeping.load(Ordering::SeqCst)
    }

    /// Whether the caller, having left something for this core, must wake it: true for one caller only.
    #[inline]
    pub fn must_be_woken(&self) -> bool {
        fence(Ordering::SeqCst);
        self.sleeping.load(Ordering::Relaxed) && self.sleeping.swap(false, Ordering::SeqCst)
    }

    /// Puts the shard in `hand`, if any, into the parking slot if `park` is set, announces the sleep and checks once more: `waits`
    /// tells whether something of that kind waits. True: sleep now. False: there is work to do; a shard that was in `hand` is
    /// there again, or borrowed and marked as wanted.
    pub fn park<S>(
        &self,
        parking: &ParkingSlot<S>,
        hand: &mut Option<Box<S>>,
        park: bool,
        mut waits: impl FnMut(Waiting) -> bool,
    ) -> bool {
        let away = hand.is_none();
        if park && let Some(shard) = hand.take() {
            parking.park(shard);
        }
        self.going_to_sleep();
        let mut quiet = !waits(Waiting::ForCore);
        if quiet && waits(Waiting::ForShard) {
            // Work for a lent shard stays where it is until the core that has the shard wakes this one.
            quiet = away && {
                *hand = parking.take_or_want();
                hand.is_none()
            };
        }
        if !quiet {
            self.awake();
            if hand.is_none() && !away {
                *hand = parking.take_or_want();
            }
        }
        quiet
    }
}
