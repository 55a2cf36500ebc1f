//! Keeps replicas within `client-output-buffer-limit`. Either writers wait for a replica (`replication/throttle.rs`), or the
//! replica is dropped when it is too far behind.

use std::sync::atomic::Ordering::Relaxed;

use smallvec::SmallVec;

use crate::context::Context;
use crate::replication::Replication;
use crate::replication::replicas::replica::{Replica, Replicas, Stage};
use crate::replication::replicas::stream::ReplicationStream;
use crate::replication::replicas::transfer::STALLED_AFTER;
use slotwise_foundation::base::clock::steady_ms;
use slotwise_foundation::base::seldom::Seldom;
use slotwise_foundation::base::sys;
use slotwise_foundation::config::Config;
use slotwise_shard::ServerState;
use slotwise_shard::mesh::flow::FlowEnd;
use slotwise_shard::replication::throttle::{Limits, OutputLimits, Phase, Progress, Room};

/// The index of the replicas' class in `client-output-buffer-limit`.
const REPLICA_CLASS: usize = 1;
/// Bytes of one shard's effects that may wait for this core, at least. Backpressure begins far earlier, so only a huge transaction
/// or script reaches it.
const UNMERGED_LIMIT_MIN: usize = 2 << 30;
/// No replica is closed for a shortage of memory if that would free less than this.
const ENDANGERING_BYTES_MIN: u64 = 4 << 20;
/// The least time between two measurements of the free memory and of the sockets' queues.
const SAMPLE_INTERVAL_MS: i64 = 50;

static THROTTLED: Seldom = Seldom::new();

/// The state of throttling that concerns all replicas. Times are in milliseconds on the steady clock.
#[derive(Default)]
pub(in crate::replication) struct Throttling {
    /// How long writers have waited for replicas.
    pub total_ms: u64,
    /// While writers wait: the time up to which `total_ms` has been counted.
    counted_until_ms: Option<i64>,
    /// Each acknowledgement and each send may let a write begin, so the control core must not leave them to the data cores.
    pub is_tight: bool,
    /// The unsent bytes that would fill the memory of the process, and when that and the sockets' queues are measured next.
    memory_bytes: u64,
    next_sample_ms: i64,
}

impl Throttling {
    fn count_time(&mut self, is_throttled: bool, now_ms: i64) {
        if let Some(counted_until_ms) = self.counted_until_ms {
            self.total_ms += (now_ms - counted_until_ms) as u64;
        }
        self.counted_until_ms = is_throttled.then_some(now_ms);
    }
}

fn output_limits(config: &Config) -> OutputLimits {
    let limits = &config.client_output_buffer_limit[REPLICA_CLASS];
    OutputLimits {
        // A limit below the backlog's size would make no sense: that much is kept anyway.
        hard: (limits.hard_bytes > 0).then(|| limits.hard_bytes.max(config.repl_backlog_size)),
        soft: (limits.soft_bytes > 0).then_some(limits.soft_bytes),
        soft_seconds: limits.soft_seconds,
    }
}

/// The most bytes of one shard that may wait for the merge, before all replicas are dropped. Where writers wait for replicas, no
/// write may cost a replica, so there is no limit.
fn unmerged_limit(config: &Config) -> usize {
    match config.wants_lossless() || config.repl_throttling_enabled {
        true => usize::MAX,
        false => (config.repl_backlog_size as usize).max(UNMERGED_LIMIT_MIN),
    }
}

/// Whether a replica has been sent its snapshot, and has not loaded it yet. After a transfer from disk, it is sent the stream meanwhile.
fn is_loading(replica: &Replica) -> bool {
    let has_loaded = replica.has_acked || replica.has_continued || replica.is_legacy;
    replica.stage == Stage::Silent || replica.stage == Stage::Follows && !has_loaded
}

/// Whether a replica is silent although it has its snapshot, or while a transfer has stalled. Replicas can share a transfer, so one
/// that stalls may hold up the others.
fn has_stalled_in_full_sync(cx: &Context, replica: &Replica, now_ms: i64) -> bool {
    let active_ms = replica.acked_ms.max(replica.throttle.progress_ms());
    let is_silent = now_ms - active_ms >= STALLED_AFTER.as_millis() as i64;
    let stalled_transfers = cx.server.replication.stalled_transfers.load(Relaxed);
    is_silent && (is_loading(replica) || stalled_transfers > 0)
}

impl Replicas {
    /// Checks every replica against the limit of its output.
    pub(super) fn limit_replicas(&mut self, cx: &Context, stream: &mut ReplicationStream) {
        let places: Vec<u32> = self.iter().map(|replica| replica.place).collect();
        for place in places {
            self.limit_replica(cx, stream, place);
        }
    }

    /// Notes that writers wait for a replica, and logs when that begins.
    fn report_throttling(&mut self, place: u32, now_ms: i64) {
        let Some(replica) = self.get_mut(place) else {
            return;
        };
        if !replica.throttle.has_held_writers(now_ms)
            && let Some(more) = THROTTLED.due()
        {
            let name = replica.name();
            log::info!("Slowing down writes, because replica {name} is behind.{more}");
        }
        replica.throttle.note_held_writers(now_ms);
    }

    /// Closes a replica that is too far behind, unless writers wait for it instead.
    pub(super) fn limit_replica(
        &mut self,
        cx: &Context,
        stream: &mut ReplicationStream,
        place: u32,
    ) {
        let Some(backlog) = &stream.backlog else {
            return;
        };
        let Some(replica) = self.get_mut(place).filter(|replica| replica.needs_stream()) else {
            return;
        };
        if replica.throttle.is_protecting() {
            replica.over_soft_ms = 0;
            return;
        }
        let unsent_bytes = backlog.next().saturating_sub(replica.next);
        let exceeds = |limit: Option<u64>| limit.is_some_and(|bytes| unsent_bytes > bytes);
        let limits = output_limits(&cx.config);
        let now_ms = steady_ms();
        if !exceeds(limits.soft) {
            replica.over_soft_ms = 0;
        } else if replica.over_soft_ms == 0 {
            replica.over_soft_ms = now_ms;
        }
        let has_lagged_too_long = replica.over_soft_ms > 0
            && now_ms - replica.over_soft_ms > limits.soft_seconds as i64 * 1000;
        // In a small container, the default limits are more than the data leaves free. Closing frees what exceeds the backlog.
        let own_bytes = unsent_bytes.saturating_sub(cx.config.repl_backlog_size);
        let endangers_process =
            own_bytes >= ENDANGERING_BYTES_MIN && cx.server.is_filled_by(own_bytes);
        if !exceeds(limits.hard) && !has_lagged_too_long && !endangers_process {
            return;
        }
        let could_throttle =
            !cx.config.repl_throttling_enabled && stream.has_flows() && !replica.facts.is_backup();
        let advice = match could_throttle {
            _ if endangers_process => " Its unsent writes do not fit into the available memory.",
            true => {
                " If this replica works but is slower than its primary, 'repl-throttling-enabled yes' makes writers wait for it."
            }
            false => "",
        };
        let line = self.line_of(place);
        log::warn!(
            "Client {line} scheduled to be closed ASAP for overcoming of output buffer limits.{advice}"
        );
        cx.counters().output_limit_closed.add(1);
        self.close_replica(cx, stream, place);
    }
}

impl Replication {
    /// Publishes how much writers may still add to the stream. Called in every iteration of the control core.
    pub(super) fn throttle_writers(&mut self, cx: &Context) {
        let now_ms = steady_ms();
        let offset = self.stream.history.offset;
        let is_sample_due = now_ms >= self.replicas.throttling.next_sample_ms;
        if is_sample_due && self.stream.has_flows() {
            self.replicas.throttling.next_sample_ms = now_ms + SAMPLE_INTERVAL_MS;
            self.replicas.throttling.memory_bytes = self.memory_for_unsent(cx);
        }
        let limits = Limits {
            output: output_limits(&cx.config),
            memory_bytes: self.replicas.throttling.memory_bytes,
        };
        let has_waiting_writes = (self.stream.flows()).is_some_and(FlowEnd::has_waiting_writes);
        let mut common = Room::UNLIMITED;
        let mut rooms = SmallVec::<(u32, Room), 4>::new();
        for place in 0..self.replicas.places.len() as u32 {
            let phase =
                (self.replicas.get(place)).map(|replica| self.phase_of(cx, replica, now_ms));
            let Some((replica, phase)) = self.replicas.get_mut(place).zip(phase) else {
                continue;
            };
            let progress = Progress {
                sent: replica.next.saturating_sub(1),
                acknowledged: replica.acked,
                queued: match is_sample_due && phase != Phase::Ignored {
                    true => sys::queued_bytes(replica.fd(), libc::TIOCOUTQ) as u64,
                    false => replica.throttle.progress().queued,
                },
            };
            let room = (replica.throttle).update(phase, progress, offset, limits, now_ms);
            common = common.and(room);
            if room != Room::UNLIMITED {
                rooms.push((place, room));
            }
        }
        rooms.retain(|(_, room)| {
            room.is_exhausted() || has_waiting_writes && room.bytes == common.bytes
        });
        for (place, _) in &rooms {
            self.replicas.report_throttling(*place, now_ms);
        }
        self.replicas
            .throttling
            .count_time(!rooms.is_empty(), now_ms);
        self.replicas.throttling.is_tight = common.is_tight || has_waiting_writes;
        if let Some(flows) = self.stream.flows_mut() {
            flows.set_room(common);
            flows.set_limit(unmerged_limit(&cx.config));
        }
    }

    /// The unsent bytes at which a replica would be closed for a shortage of memory. All replicas share these bytes.
    fn memory_for_unsent(&self, cx: &Context) -> u64 {
        let next = self.stream.history.offset + 1;
        let unsent_bytes = next.saturating_sub(self.replicas.needed().unwrap_or(next));
        let other_bytes = (cx.server.observatory.used_memory()).saturating_sub(unsent_bytes);
        let free_bytes = ServerState::usable_memory().saturating_sub(other_bytes);
        free_bytes.max(cx.config.repl_backlog_size + ENDANGERING_BYTES_MIN)
    }

    fn phase_of(&self, cx: &Context, replica: &Replica, now_ms: i64) -> Phase {
        // Only a primary produces its stream. A replica cannot slow down the stream that it passes on.
        if !self.stream.has_flows()
            || !replica.needs_stream()
            || replica.facts.is_backup()
            || replica.diverged
        {
            return Phase::Ignored;
        }
        match replica.stage {
            Stage::Follows if self.is_awaited_by_commits(replica) => Phase::InSync,
            _ if !cx.config.repl_throttling_enabled => Phase::Ignored,
            Stage::Follows if replica.has_acked && replica.facts.token.is_some() => {
                // A member is admitted with a lag of up to twice this (`cluster/lossless/tenure.rs`).
                let lag_ms = cx.config.cluster_lossless_timeout_ms;
                Phase::Rejoining { lag_ms }
            }
            Stage::Follows if !is_loading(replica) => Phase::Streaming,
            _ if has_stalled_in_full_sync(cx, replica, now_ms) => Phase::StalledFullSync,
            _ => Phase::FullSync,
        }
    }

    /// Whether commits wait for acknowledgements on this connection. A replica that has reconnected may still have an older one.
    fn is_awaited_by_commits(&self, replica: &Replica) -> bool {
        let (Some(rule), Some(token)) = (self.lossless.rule(), replica.facts.token) else {
            return false;
        };
        let is_newer = |other: &Replica| {
            other.came > replica.came
                && (other.facts.token).is_some_and(|other| other.replica.node == token.replica.node)
        };
        rule.waits_for.contains(&token.replica) && !self.replicas.iter().any(is_newer)
    }
}
