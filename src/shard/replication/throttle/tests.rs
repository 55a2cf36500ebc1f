//! Tests the throttle of one replica against a model of its writers.

use super::*;

const MEGABYTE: u64 = 1 << 20;
const WRITE_BYTES: u64 = 10_000;
const REJOINING: Phase = Phase::Rejoining { lag_ms: 400 };

fn limits(hard_mb: u64, soft_mb: u64, soft_seconds: u64) -> Limits {
    let bytes = |megabytes| (megabytes > 0).then_some(megabytes * MEGABYTE);
    Limits {
        output: OutputLimits {
            hard: bytes(hard_mb),
            soft: bytes(soft_mb),
            soft_seconds,
        },
        memory_bytes: 1 << 40,
    }
}

fn default_limits() -> Limits {
    limits(256, 64, 60)
}

fn with_memory(megabytes: u64, limits: Limits) -> Limits {
    Limits {
        memory_bytes: megabytes * MEGABYTE,
        ..limits
    }
}

/// A primary whose writers add 100 KB per millisecond as far as there is room, and its replica.
struct Model {
    throttle: Throttle,
    limits: Limits,
    written: u64,
    progress: Progress,
    /// Whether the replica acknowledges what it is sent.
    acknowledges: bool,
    now_ms: i64,
}

impl Model {
    fn new(limits: Limits) -> Self {
        Model {
            throttle: Throttle::default(),
            limits,
            written: 0,
            progress: Progress::default(),
            acknowledges: true,
            now_ms: 0,
        }
    }

    fn unsent(&self) -> u64 {
        self.written - self.progress.sent
    }

    /// Runs for a while, in which the replica takes `sent_per_ms` bytes per millisecond. Returns the bytes written.
    fn run(&mut self, phase: Phase, duration_ms: i64, sent_per_ms: u64) -> u64 {
        let written_before = self.written;
        for _ in 0..duration_ms {
            self.now_ms += 1;
            self.progress.sent = self.written.min(self.progress.sent + sent_per_ms);
            if self.acknowledges {
                self.progress.acknowledged = self.progress.sent;
            }
            let room = (self.throttle).update(
                phase,
                self.progress,
                self.written,
                self.limits,
                self.now_ms,
            );
            self.written += (room.bytes / WRITE_BYTES).min(10) * WRITE_BYTES;
        }
        self.written - written_before
    }
}

#[test]
fn a_slow_replica_stays_at_half_of_its_lowest_limit() {
    for (limits, expected_mb) in [
        (default_limits(), 32),
        (limits(16, 0, 0), 8),
        (limits(0, 200, 60), 100),
        (limits(16, 64, 60), 8),
        (limits(0, 0, 0), 32),
        (with_memory(20, default_limits()), 10),
    ] {
        let mut model = Model::new(limits);
        model.run(Phase::Streaming, 5000, 10_000);
        assert!(model.unsent().abs_diff(expected_mb * MEGABYTE) <= WRITE_BYTES);
        let written = model.run(Phase::Streaming, 5000, 10_000);
        assert!(written.abs_diff(5000 * 10_000) <= WRITE_BYTES);
    }
}

#[test]
fn a_long_full_sync_slows_writers_down_within_its_limit() {
    for (limits, expected_mb) in [
        (default_limits(), 256),
        (limits(16, 0, 0), 16),
        (limits(0, 64, 60), 64),
        (limits(256, 64, 0), 64),
        (limits(16, 64, 0), 16),
        (with_memory(100, default_limits()), 75),
        (with_memory(100, limits(0, 0, 0)), 75),
    ] {
        let mut model = Model::new(limits);
        for _ in 0..30 {
            assert!(model.run(Phase::FullSync, 10_000, 0) > 0);
        }
        let limit_bytes = expected_mb * MEGABYTE;
        assert!((limit_bytes / 10 * 9..limit_bytes).contains(&model.unsent()));
    }
}

#[test]
fn writers_never_wait_for_a_replica_that_keeps_up_or_is_ignored() {
    for (phase, sent_per_ms) in [(Phase::InSync, 100_000), (Phase::Ignored, 1)] {
        let mut model = Model::new(default_limits());
        assert_eq!(model.run(phase, 5000, sent_per_ms), 5000 * 100_000);
    }
}

#[test]
fn a_replica_is_reported_for_a_while_after_writers_last_waited() {
    let mut throttle = Throttle::default();
    assert!(!throttle.has_held_writers(0));
    throttle.note_held_writers(0);
    assert!(throttle.has_held_writers(REPORTED_FOR_MS));
    assert!(!throttle.has_held_writers(REPORTED_FOR_MS + 1));
}

#[test]
fn a_stopped_replica_loses_its_protection_unless_it_is_in_sync() {
    for (phase, is_protected) in [
        (Phase::Streaming, false),
        (REJOINING, false),
        (Phase::InSync, true),
    ] {
        let mut model = Model::new(default_limits());
        model.run(phase, 1000, 10_000);
        assert!(model.run(phase, STOPPED_AFTER_MS - 1, 0) <= WRITE_BYTES);
        assert!(model.throttle.is_protecting());
        assert_eq!(model.run(phase, 1, 0) == 0, is_protected);
        assert_eq!(model.throttle.is_protecting(), is_protected);
    }
}

#[test]
fn a_replica_whose_socket_drains_has_not_stopped() {
    let mut model = Model::new(default_limits());
    for queued in (0..10).rev() {
        model.progress.queued = queued;
        model.run(Phase::Streaming, STOPPED_AFTER_MS / 2, 0);
        assert!(model.throttle.is_protecting());
    }
}

#[test]
fn writers_do_not_wait_again_for_a_replica_that_has_left_the_in_sync_set() {
    let mut model = Model::new(default_limits());
    model.run(Phase::InSync, 1000, 10_000);
    model.run(Phase::InSync, 600, 0);
    model.acknowledges = false;
    assert_eq!(model.run(REJOINING, 100, 10_000), 100 * 100_000);
    model.acknowledges = true;
    model.run(REJOINING, 1, 10_000);
    assert!(model.throttle.is_protecting());
}

#[test]
fn writers_do_not_wait_for_a_full_sync_that_has_stalled_once() {
    let mut model = Model::new(default_limits());
    model.run(Phase::FullSync, 5000, 0);
    for phase in [Phase::StalledFullSync, Phase::FullSync] {
        assert_eq!(model.run(phase, 100, 0), 100 * 100_000);
        assert!(!model.throttle.is_protecting());
    }
    model.run(Phase::Streaming, 1, 0);
    assert!(model.throttle.is_protecting());
}

#[test]
fn writers_keep_half_of_the_speed_of_a_replica_that_catches_up() {
    let mut model = Model::new(default_limits());
    model.run(Phase::FullSync, 30_000, 0);
    let written = model.run(Phase::Streaming, 1000, 20_000);
    assert!(written.abs_diff(1000 * 10_000) <= 100_000);
    model.run(Phase::Streaming, 30_000, 20_000);
    assert!(model.unsent().abs_diff(32 * MEGABYTE) <= WRITE_BYTES);
}

#[test]
fn a_rejoining_member_catches_up_to_its_lag_and_then_costs_no_throughput() {
    let mut model = Model::new(default_limits());
    model.run(Phase::Streaming, 1000, 3000);
    let written = model.run(REJOINING, 10_000, 3000);
    assert!(written.abs_diff(10_000 * 1500) <= 100_000);
    model.run(REJOINING, 15_000, 3000);
    assert!(model.unsent() <= 400 * 3000);
    let written = model.run(REJOINING, 10_000, 3000);
    assert!(written.abs_diff(10_000 * 3000) <= 100_000);
}

#[test]
fn a_lowered_limit_does_not_stop_the_writers() {
    let mut model = Model::new(default_limits());
    model.run(Phase::Streaming, 1000, 10_000);
    model.limits = limits(2, 0, 0);
    let written = model.run(Phase::Streaming, 1000, 10_000);
    assert!(written.abs_diff(1000 * 5000) <= 100_000);
    model.run(Phase::Streaming, 10_000, 10_000);
    assert!(model.unsent() <= MEGABYTE);

    let mut model = Model::new(default_limits());
    model.run(Phase::FullSync, 1000, 0);
    model.limits = limits(60, 0, 0);
    assert!(model.run(Phase::FullSync, 100, 0) > 0);
    model.run(Phase::FullSync, 100_000, 0);
    assert!(model.unsent() < 60 * MEGABYTE);
}
