//! The status commands. Each lists the jobs of both dialects, with the fields and state names of the server that defines it.
//! `transferred_bytes` is our addition.

use super::job::{Direction, Job, Outcome, Stage};
use super::wire::ranges_text;
use crate::state::Jobs;
use slotwise_foundation::resp::Reply;

/// The names of a job's state in Redis and in Valkey.
fn state_names(job: &Job) -> (&'static str, &'static str) {
    use Direction::{Export, Import};
    match (job.direction, job.stage) {
        (_, Stage::Preparing) => ("none", "waiting-for-ack"),
        (_, Stage::Introducing) => ("handshake-reply", "connecting"),
        (_, Stage::Proposing) => ("syncslots-reply", "reading-establish-response"),
        (Export, Stage::Opening) => ("wait-rdbchannel", "waiting-to-snapshot"),
        (Import, Stage::Opening) => ("init-rdbchannel", "waiting-for-ack"),
        (Export, Stage::Snapshot) => ("send-bulk-and-stream", "snapshotting"),
        (Import, Stage::Snapshot) => ("accumulate-buffer", "receiving-snapshot"),
        (_, Stage::Securing) => ("streaming-buffer", "receiving-snapshot"),
        (Export, Stage::Streaming) => ("send-stream", "replicating"),
        (Import, Stage::Streaming) => ("wait-stream-eof", "waiting-for-paused"),
        (_, Stage::Pausing) => ("handoff-prep", "waiting-to-pause"),
        (Export, Stage::Paused) => ("handoff", "failover-paused"),
        (Import, Stage::Paused) => ("wait-stream-eof", "failover-requested"),
        (Export, Stage::Granted) => ("stream-eof", "failover-granted"),
        (Import, Stage::Granted) => ("takeover", "failover-granted"),
        (_, Stage::Ended(Outcome::Completed)) => ("completed", "success"),
        (_, Stage::Ended(Outcome::Cancelled)) => ("canceled", "cancelled"),
        (Export, Stage::Retrying) => ("connecting", "connecting"),
        (_, Stage::Retrying | Stage::Ended(Outcome::Failed)) => ("failed", "failed"),
    }
}

/// The fields of CLUSTER INFO. The first two are Redis's.
pub fn info_fields(jobs: &Jobs) -> [(&'static str, u64); 8] {
    let (active, totals) = (jobs.active(), jobs.totals());
    let backlog = active.iter().map(|job| job.progress.backlog).sum();
    [
        ("cluster_slot_migration_active_tasks", active.len() as u64),
        (
            "cluster_slot_migration_active_trim_running",
            jobs.trims() as u64,
        ),
        (
            "cluster_slot_migration_paused_slots",
            jobs.held().len() as u64,
        ),
        ("cluster_slot_migration_backlog_bytes", backlog),
        ("cluster_slot_migration_stats_completed", totals.completed),
        ("cluster_slot_migration_stats_failed", totals.failed),
        ("cluster_slot_migration_stats_sent_bytes", totals.sent_bytes),
        (
            "cluster_slot_migration_stats_received_bytes",
            totals.received_bytes,
        ),
    ]
}

fn text(reply: &mut Reply<'_>, name: &str, value: &[u8]) {
    reply.bulk(name.as_bytes());
    reply.bulk(value);
}

fn number(reply: &mut Reply<'_>, name: &str, value: i64) {
    reply.bulk(name.as_bytes());
    reply.integer(value);
}

/// One element of CLUSTER MIGRATION STATUS. Adding `to_unix_ms` to a time of the job gives Unix time.
pub fn redis(job: &Job, to_unix_ms: i64, reply: &mut Reply<'_>) {
    let operation = match job.direction {
        Direction::Import => "import",
        Direction::Export => "migrate",
    };
    let ended_ms = if job.is_active() {
        -1
    } else {
        job.changed_ms + to_unix_ms
    };
    reply.map(13);
    text(reply, "id", job.id.as_bytes());
    text(reply, "slots", ranges_text(&job.slots, " ").as_bytes());
    text(reply, "source", job.source.as_bytes());
    text(reply, "dest", job.target.as_bytes());
    text(reply, "operation", operation.as_bytes());
    text(reply, "state", state_names(job).0.as_bytes());
    text(reply, "last_error", job.error.as_bytes());
    number(reply, "retries", job.retries as i64);
    number(reply, "create_time", job.created_ms + to_unix_ms);
    number(reply, "start_time", job.started_ms + to_unix_ms);
    number(reply, "end_time", ended_ms);
    number(reply, "write_pause_ms", job.pause_ms);
    number(reply, "transferred_bytes", job.progress.bytes as i64);
}

/// One element of CLUSTER GETSLOTMIGRATIONS.
pub fn valkey(job: &Job, to_unix_ms: i64, reply: &mut Reply<'_>) {
    let operation = match job.direction {
        Direction::Import => "IMPORT",
        Direction::Export => "EXPORT",
    };
    reply.map(13);
    text(reply, "name", job.id.as_bytes());
    text(reply, "operation", operation.as_bytes());
    text(
        reply,
        "slot_ranges",
        ranges_text(&job.slots, " ").as_bytes(),
    );
    text(reply, "target_node", job.target.as_bytes());
    text(reply, "source_node", job.source.as_bytes());
    number(reply, "create_time", (job.created_ms + to_unix_ms) / 1000);
    number(
        reply,
        "last_update_time",
        (job.changed_ms + to_unix_ms) / 1000,
    );
    number(reply, "last_ack_time", (job.heard_ms + to_unix_ms) / 1000);
    text(reply, "state", state_names(job).1.as_bytes());
    text(reply, "message", job.error.as_bytes());
    number(reply, "cow_size", 0);
    number(reply, "remaining_repl_size", job.progress.backlog as i64);
    number(reply, "transferred_bytes", job.progress.bytes as i64);
}
