//! Decides when writers wait for one replica, so that the replica stays within its output buffer limit.
//!
//! Writers wait while the replica has more unsent bytes than its *allowance*. The allowance depends on the replica's [`Phase`]:
//!
//! | Phase | Allowance |
//! |---|---|
//! | It streams | Half of its lower output buffer limit. |
//! | It streams, and began further behind | What it had then, less half of what it has taken since. Writers keep half of its speed. |
//! | It takes a full sync | Grows toward the hard limit, ever more slowly. Writers slow down, but never stop for the whole sync. |

/// The allowance of a streaming replica that has no output buffer limit. The default limits give the same.
const ALLOWANCE_WITHOUT_LIMITS: u64 = 32 << 20;
/// After this long, a full sync has used half of the room between the usual allowance and the hard limit.
const FULL_SYNC_HALF_TIME_MS: u64 = 10_000;
/// An asynchronous replica that has taken no bytes for this long counts as stopped, and writers no longer wait for it.
const STOPPED_AFTER_MS: i64 = 2000;
/// A replica is reported as throttling the writers for this long after they last waited for it. They wait in short, frequent bursts.
const REPORTED_FOR_MS: i64 = 1000;

/// The output buffer limits of replicas, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct OutputLimits {
    /// A replica that is further behind is dropped at once.
    pub hard: Option<u64>,
    /// A replica that stays further behind is dropped after a while.
    pub soft: Option<u64>,
}

impl OutputLimits {
    /// The allowance of a streaming replica.
    fn usual_allowance(self) -> u64 {
        let lower = self.hard.into_iter().chain(self.soft).min();
        lower.map_or(ALLOWANCE_WITHOUT_LIMITS, |bytes| bytes / 2)
    }

    /// The allowance of a replica whose full sync has taken this long so far.
    fn allowance_in_full_sync(self, elapsed_ms: u64) -> u64 {
        let Some(hard) = self.hard else {
            return u64::MAX;
        };
        let usual = self.usual_allowance();
        let used_share = elapsed_ms as f64 / (elapsed_ms + FULL_SYNC_HALF_TIME_MS) as f64;
        usual + ((hard - usual) as f64 * used_share) as u64
    }
}

/// What a replica is doing, as far as the writers are concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Writers never wait for it.
    Ignored,
    /// It receives or loads a snapshot, while the stream accumulates for it.
    FullSync,
    /// It has stopped during its full sync. Writers no longer wait for that full sync, even if it continues.
    StalledFullSync,
    /// It applies the stream. Writers wait for it as long as it makes progress.
    Streaming,
    /// It applies the stream, and commits wait for it. The rules of the in-sync set decide whether it makes progress.
    InSync,
}

/// How far a replica has got in the stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The offset up to which its connection has taken the stream.
    pub sent: u64,
    /// The offset that it has acknowledged.
    pub acknowledged: u64,
}

/// The reason why a replica has an allowance.
#[derive(Clone, Copy, Debug, Default)]
enum Allowance {
    #[default]
    None,
    FullSync {
        began_ms: i64,
    },
    /// Writers have stopped waiting for its full sync. It may now be so far behind that waiting again would stop them for long.
    Forfeited,
    Streaming {
        bytes: u64,
    },
}

/// The throttle of one replica. Times are in milliseconds on the steady clock.
#[derive(Debug, Default)]
pub struct Throttle {
    allowance: Allowance,
    /// The offset that the replica had acknowledged when it was last in the in-sync set.
    acknowledged_in_sync: Option<u64>,
    progress: Progress,
    /// When the replica last made progress, or had been sent everything.
    progress_ms: i64,
    /// When writers last had to wait for it.
    held_ms: Option<i64>,
}

impl Throttle {
    /// Whether writers wait for this replica when it falls behind. The output buffer limits do not apply to it then.
    pub fn is_protecting(&self) -> bool {
        !matches!(self.allowance, Allowance::None | Allowance::Forfeited)
    }

    /// Whether writers have recently waited for this replica.
    pub fn has_held_writers(&self, now_ms: i64) -> bool {
        self.held_ms
            .is_some_and(|held_ms| now_ms - held_ms <= REPORTED_FOR_MS)
    }

    /// Takes the current state of the replica, and returns whether writers have to wait for it now.
    pub fn update(
        &mut self,
        phase: Phase,
        progress: Progress,
        unsent_bytes: u64,
        limits: OutputLimits,
        now_ms: i64,
    ) -> bool {
        let newly_sent = progress.sent.saturating_sub(self.progress.sent);
        if progress != self.progress || unsent_bytes == 0 || phase == Phase::FullSync {
            self.progress = progress;
            self.progress_ms = now_ms;
        }
        if phase == Phase::InSync {
            self.acknowledged_in_sync = Some(progress.acknowledged);
        }
        // Writers have already waited for a replica that has left the in-sync set. They wait again only once it acknowledges more,
        // because the kernel of a frozen replica can still take bytes.
        let has_stopped = now_ms - self.progress_ms >= STOPPED_AFTER_MS
            || self.acknowledged_in_sync == Some(progress.acknowledged);
        self.allowance = match (phase, self.allowance) {
            (Phase::Ignored, _) => Allowance::None,
            (Phase::Streaming, _) if has_stopped => Allowance::None,
            (Phase::StalledFullSync, _) | (Phase::FullSync, Allowance::Forfeited) => {
                Allowance::Forfeited
            }
            (Phase::FullSync, Allowance::FullSync { began_ms }) => Allowance::FullSync { began_ms },
            (Phase::FullSync, _) => Allowance::FullSync { began_ms: now_ms },
            (Phase::Streaming | Phase::InSync, Allowance::Streaming { bytes }) => {
                Allowance::Streaming {
                    bytes: bytes.saturating_sub(newly_sent.div_ceil(2)),
                }
            }
            (Phase::Streaming | Phase::InSync, _) => Allowance::Streaming {
                bytes: unsent_bytes,
            },
        };
        let allowed_bytes = match self.allowance {
            Allowance::None | Allowance::Forfeited => u64::MAX,
            Allowance::FullSync { began_ms } => {
                limits.allowance_in_full_sync((now_ms - began_ms) as u64)
            }
            Allowance::Streaming { bytes } => bytes.max(limits.usual_allowance()),
        };
        let must_wait = unsent_bytes > allowed_bytes;
        if must_wait {
            self.held_ms = Some(now_ms);
        }
        must_wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEGABYTE: u64 = 1 << 20;
    const DEFAULT_LIMITS: OutputLimits = OutputLimits {
        hard: Some(256 * MEGABYTE),
        soft: Some(64 * MEGABYTE),
    };

    /// A primary whose writers add 100 KB per millisecond unless they are held, and its replica.
    struct Model {
        throttle: Throttle,
        limits: OutputLimits,
        written: u64,
        sent: u64,
        acknowledged: u64,
        now_ms: i64,
    }

    impl Model {
        fn new(limits: OutputLimits) -> Self {
            Model {
                throttle: Throttle::default(),
                limits,
                written: 0,
                sent: 0,
                acknowledged: 0,
                now_ms: 0,
            }
        }

        fn unsent(&self) -> u64 {
            self.written - self.sent
        }

        /// Runs for a while, in which the replica takes `sent_per_ms` bytes per millisecond. Returns the bytes written.
        fn run(&mut self, phase: Phase, duration_ms: i64, sent_per_ms: u64) -> u64 {
            let written_before = self.written;
            for _ in 0..duration_ms {
                self.now_ms += 1;
                self.sent = self.written.min(self.sent + sent_per_ms);
                let progress = Progress {
                    sent: self.sent,
                    acknowledged: self.acknowledged,
                };
                let unsent = self.unsent();
                if !(self.throttle).update(phase, progress, unsent, self.limits, self.now_ms) {
                    self.written += 100_000;
                }
            }
            self.written - written_before
        }
    }

    #[test]
    fn a_slow_replica_stays_at_half_of_its_lower_limit() {
        for (hard, soft, expected) in [
            (Some(256), Some(64), 32),
            (Some(16), None, 8),
            (None, Some(200), 100),
            (None, None, 32),
        ] {
            let mut model = Model::new(OutputLimits {
                hard: hard.map(|megabytes| megabytes * MEGABYTE),
                soft: soft.map(|megabytes| megabytes * MEGABYTE),
            });
            model.run(Phase::Streaming, 5000, 10_000);
            assert!(model.unsent().abs_diff(expected * MEGABYTE) <= 100_000);
            let written = model.run(Phase::Streaming, 5000, 10_000);
            assert!(written.abs_diff(5000 * 10_000) <= 100_000);
            assert!(model.throttle.has_held_writers(model.now_ms));
        }
    }

    #[test]
    fn writers_never_wait_for_a_replica_that_keeps_up_or_is_ignored() {
        for (phase, sent_per_ms) in [(Phase::InSync, 100_000), (Phase::Ignored, 1)] {
            let mut model = Model::new(DEFAULT_LIMITS);
            assert_eq!(model.run(phase, 5000, sent_per_ms), 5000 * 100_000);
            assert!(!model.throttle.has_held_writers(model.now_ms));
        }
    }

    #[test]
    fn a_replica_is_reported_for_a_while_after_writers_last_waited() {
        let mut model = Model::new(DEFAULT_LIMITS);
        model.run(Phase::Streaming, 1000, 0);
        let last_reported_ms = model.now_ms + REPORTED_FOR_MS;
        assert!(model.throttle.has_held_writers(last_reported_ms));
        assert!(!model.throttle.has_held_writers(last_reported_ms + 1));
    }

    #[test]
    fn a_stopped_replica_loses_its_protection_unless_it_is_in_sync() {
        for (phase, is_protected) in [(Phase::Streaming, false), (Phase::InSync, true)] {
            let mut model = Model::new(DEFAULT_LIMITS);
            model.run(phase, 1000, 10_000);
            assert!(model.run(phase, STOPPED_AFTER_MS - 1, 0) <= 100_000);
            assert!(model.throttle.is_protecting());
            assert_eq!(model.run(phase, 1, 0) == 0, is_protected);
            assert_eq!(model.throttle.is_protecting(), is_protected);
        }
    }

    #[test]
    fn writers_do_not_wait_again_for_a_replica_that_has_left_the_in_sync_set() {
        let mut model = Model::new(DEFAULT_LIMITS);
        model.run(Phase::InSync, 1000, 10_000);
        model.run(Phase::InSync, 600, 0);
        assert_eq!(model.run(Phase::Streaming, 100, 10_000), 100 * 100_000);
        model.acknowledged = model.sent;
        model.run(Phase::Streaming, 1, 10_000);
        assert!(model.throttle.is_protecting());
    }

    #[test]
    fn writers_do_not_wait_for_a_full_sync_that_has_stalled_once() {
        let mut model = Model::new(DEFAULT_LIMITS);
        model.run(Phase::FullSync, 5000, 0);
        for phase in [Phase::StalledFullSync, Phase::FullSync] {
            assert_eq!(model.run(phase, 100, 0), 100 * 100_000);
            assert!(!model.throttle.is_protecting());
        }
        model.run(Phase::Streaming, 1, 10_000);
        assert!(model.throttle.is_protecting());
    }

    #[test]
    fn a_long_full_sync_slows_writers_down_within_the_hard_limit() {
        let mut model = Model::new(DEFAULT_LIMITS);
        for _ in 0..60 {
            assert!(model.run(Phase::FullSync, 5000, 0) > 0);
        }
        assert!((240 * MEGABYTE..256 * MEGABYTE).contains(&model.unsent()));
    }

    #[test]
    fn writers_keep_half_of_the_speed_of_a_replica_that_catches_up() {
        let mut model = Model::new(DEFAULT_LIMITS);
        model.run(Phase::FullSync, 30_000, 0);
        let written = model.run(Phase::Streaming, 1000, 20_000);
        assert!(written.abs_diff(1000 * 10_000) <= 100_000);
        model.run(Phase::Streaming, 30_000, 20_000);
        assert!(model.unsent().abs_diff(32 * MEGABYTE) <= 100_000);
    }
}
