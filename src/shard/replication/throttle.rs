//! Decides how much writers may still add to the stream, so that one replica stays within its output buffer limit.
//!
//! A replica may be behind by its *allowance*, and the rest of that is its [`Room`]. The allowance depends on the replica's [`Phase`]:
//!
//! | Phase | Allowance |
//! |---|---|
//! | It streams | Half of its lowest limit. |
//! | It rejoins its in-sync set | What it acknowledges within one lease, so that it comes close enough to be admitted. |
//! | Either, and it is further behind | What it had then, less half of what it has taken since. Writers keep half of its speed. |
//! | It takes a full sync | Grows toward its limit, ever more slowly. Writers slow down, but never stop for the whole sync. |

/// The allowance of a streaming replica that has no output buffer limit. The default limits give the same.
const ALLOWANCE_WITHOUT_LIMITS: u64 = 32 << 20;
/// The allowance of a rejoining member that has had nothing to acknowledge lately.
const REJOINING_ALLOWANCE_MIN: u64 = 64 << 10;
/// After this long, a full sync has used half of the room between the usual allowance and its limit.
const FULL_SYNC_HALF_TIME_MS: u64 = 10_000;
/// An asynchronous replica that has taken no bytes for this long counts as stopped, and writers no longer wait for it.
const STOPPED_AFTER_MS: i64 = 2000;
/// A replica is reported as throttling the writers for this long after they last waited for it. They wait in short, frequent bursts.
const REPORTED_FOR_MS: i64 = 1000;

/// The output buffer limits of replicas, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutputLimits {
    /// A replica that is further behind is dropped at once.
    pub hard: Option<u64>,
    /// A replica that stays further behind for `soft_seconds` is dropped.
    pub soft: Option<u64>,
    /// See `soft`.
    pub soft_seconds: u64,
}

/// All that limits how far a replica may be behind.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// What the operator has configured.
    pub output: OutputLimits,
    /// The unsent bytes that would fill the memory of the process.
    pub memory_bytes: u64,
}

impl Limits {
    /// The allowance of a streaming replica.
    fn usual_allowance(self) -> u64 {
        let lower = self.output.hard.into_iter().chain(self.output.soft).min();
        let configured = lower.map_or(ALLOWANCE_WITHOUT_LIMITS, |bytes| bytes / 2);
        configured.min(self.memory_bytes / 2)
    }

    /// The allowance of a replica whose full sync has taken this long since it had `initial_bytes` unsent.
    fn allowance_in_full_sync(self, initial_bytes: u64, elapsed_ms: u64) -> u64 {
        let configured = match (self.output.hard, self.output.soft) {
            (Some(hard), Some(soft)) if self.output.soft_seconds == 0 => hard.min(soft),
            (hard, soft) => hard.or(soft).unwrap_or(u64::MAX),
        };
        // The clients need some of the free memory too.
        let last = configured.min(self.memory_bytes / 4 * 3);
        let first = self.usual_allowance().max(initial_bytes).min(last);
        let used_share = elapsed_ms as f64 / (elapsed_ms + FULL_SYNC_HALF_TIME_MS) as f64;
        first + ((last - first) as f64 * used_share) as u64
    }
}

/// What writers may still add to the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// At most that of [`Room::UNLIMITED`].
    pub bytes: u64,
    /// Writers may have to wait soon, so each write has to be counted.
    pub is_tight: bool,
    /// The room will hardly grow by waiting, so one write may exceed it.
    pub is_drained: bool,
}

impl Room {
    /// Writers wait for no replica. Two bits stay free, so that a room fits into one atomic.
    pub const UNLIMITED: Room = Room {
        bytes: u64::MAX >> 2,
        is_tight: false,
        is_drained: true,
    };

    /// The room that respects both replicas.
    pub fn and(self, other: Room) -> Room {
        Room {
            bytes: self.bytes.min(other.bytes),
            is_tight: self.is_tight || other.is_tight,
            is_drained: self.is_drained && other.is_drained,
        }
    }

    /// Whether every write has to wait.
    pub fn is_exhausted(self) -> bool {
        self.bytes == 0 && !self.is_drained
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
    /// The same for a member that is not in its in-sync set.
    Rejoining {
        /// The lag to which the writers have to let it catch up.
        lag_ms: i64,
    },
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
    /// The bytes in the send queue of its socket. On a slow link, the socket takes more only at intervals of several seconds.
    pub queued: u64,
}

/// The reason why a replica has an allowance.
#[derive(Clone, Copy, Debug, Default)]
enum Allowance {
    #[default]
    None,
    /// It begins again when the limits change.
    FullSync {
        began_ms: i64,
        initial_bytes: u64,
        limits: OutputLimits,
    },
    /// Writers have stopped waiting for its full sync. It may now be so far behind that waiting again would stop them for long.
    Forfeited,
    /// It limits the unsent bytes.
    Streaming { bytes: u64 },
    /// It limits the unacknowledged bytes, because those in the sockets add to the lag as well.
    Rejoining { bytes: u64, recent: RecentBytes },
}

/// The bytes that a replica has acknowledged in the current period, and in the one before.
#[derive(Clone, Copy, Debug, Default)]
struct RecentBytes {
    began_ms: i64,
    current: u64,
    previous: u64,
}

impl RecentBytes {
    /// Adds bytes, and returns about as many as were added within one period.
    fn add(&mut self, bytes: u64, period_ms: i64, now_ms: i64) -> u64 {
        if now_ms - self.began_ms >= period_ms {
            self.began_ms = now_ms;
            self.previous = std::mem::take(&mut self.current);
        }
        self.current += bytes;
        self.current.max(self.previous)
    }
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

    /// Notes that writers wait for this replica.
    pub fn note_held_writers(&mut self, now_ms: i64) {
        self.held_ms = Some(now_ms);
    }

    /// Whether writers have recently waited for this replica.
    pub fn has_held_writers(&self, now_ms: i64) -> bool {
        self.held_ms
            .is_some_and(|held_ms| now_ms - held_ms <= REPORTED_FOR_MS)
    }

    /// The progress of the last update.
    pub fn progress(&self) -> Progress {
        self.progress
    }

    /// When the replica last made progress, or had been sent everything.
    pub fn progress_ms(&self) -> i64 {
        self.progress_ms
    }

    /// Takes the current state of the replica and the offset of the stream, and returns the room that the replica has left.
    pub fn update(
        &mut self,
        phase: Phase,
        progress: Progress,
        offset: u64,
        limits: Limits,
        now_ms: i64,
    ) -> Room {
        let before = std::mem::replace(&mut self.progress, progress);
        let unsent = offset.saturating_sub(progress.sent);
        let is_in_full_sync = matches!(phase, Phase::FullSync | Phase::StalledFullSync);
        let has_ended_full_sync = !is_in_full_sync
            && matches!(
                self.allowance,
                Allowance::FullSync { .. } | Allowance::Forfeited
            );
        if progress != before || unsent == 0 || has_ended_full_sync {
            self.progress_ms = now_ms;
        }
        if phase == Phase::InSync {
            self.acknowledged_in_sync = Some(progress.acknowledged);
        }
        // Writers have already waited for a replica that has left the in-sync set. They wait again only once it acknowledges more,
        // because the kernel of a frozen replica can still take bytes.
        let has_stopped = now_ms - self.progress_ms >= STOPPED_AFTER_MS
            || self.acknowledged_in_sync == Some(progress.acknowledged);
        let usual = limits.usual_allowance();
        match (phase, self.allowance) {
            (Phase::Ignored, _) => self.allowance = Allowance::None,
            (Phase::Streaming | Phase::Rejoining { .. }, _) if has_stopped => {
                self.allowance = Allowance::None
            }
            (Phase::StalledFullSync, _) | (Phase::FullSync, Allowance::Forfeited) => {
                self.allowance = Allowance::Forfeited
            }
            (Phase::FullSync, _) => return self.update_full_sync(unsent, limits, now_ms),
            (Phase::Streaming | Phase::InSync, allowance) => {
                let newly_sent = progress.sent.saturating_sub(before.sent);
                let left = match allowance {
                    Allowance::Streaming { bytes } => bytes.saturating_sub(newly_sent.div_ceil(2)),
                    _ => unsent,
                };
                let bytes = left.clamp(usual, unsent + usual);
                self.allowance = Allowance::Streaming { bytes };
                return Room {
                    bytes: bytes.saturating_sub(unsent).min(Room::UNLIMITED.bytes),
                    is_tight: unsent > usual / 2,
                    is_drained: unsent <= usual / 4,
                };
            }
            (Phase::Rejoining { lag_ms }, allowance) => {
                let unacknowledged = offset.saturating_sub(progress.acknowledged);
                let newly_acknowledged = progress.acknowledged.saturating_sub(before.acknowledged);
                let (left, mut recent) = match allowance {
                    Allowance::Rejoining { bytes, recent } => {
                        (bytes.saturating_sub(newly_acknowledged.div_ceil(2)), recent)
                    }
                    _ => (unacknowledged, RecentBytes::default()),
                };
                let within_lag = recent.add(newly_acknowledged, lag_ms, now_ms);
                let target = within_lag.max(REJOINING_ALLOWANCE_MIN).min(usual);
                let bytes = left.clamp(target, unacknowledged + usual);
                self.allowance = Allowance::Rejoining { bytes, recent };
                return Room {
                    bytes: bytes
                        .saturating_sub(unacknowledged)
                        .min(Room::UNLIMITED.bytes),
                    is_tight: true,
                    is_drained: unacknowledged <= target / 4,
                };
            }
        }
        Room::UNLIMITED
    }

    fn update_full_sync(&mut self, unsent: u64, limits: Limits, now_ms: i64) -> Room {
        let (began_ms, initial_bytes) = match self.allowance {
            Allowance::FullSync {
                began_ms,
                initial_bytes,
                limits: earlier,
            } if earlier == limits.output => (began_ms, initial_bytes),
            _ => (now_ms, unsent),
        };
        self.allowance = Allowance::FullSync {
            began_ms,
            initial_bytes,
            limits: limits.output,
        };
        let allowed = limits.allowance_in_full_sync(initial_bytes, (now_ms - began_ms) as u64);
        Room {
            bytes: allowed.saturating_sub(unsent).min(Room::UNLIMITED.bytes),
            is_tight: true,
            // A write that does not fit waits for the end of the sync. Otherwise all later writes would have to.
            is_drained: false,
        }
    }
}

#[cfg(test)]
mod tests;
