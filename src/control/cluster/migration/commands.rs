//! The subcommands of CLUSTER that start, show and cancel atomic slot migrations.

use slotwise_cluster::Cluster;
use slotwise_cluster::migration::wire::is;
use slotwise_cluster::migration::{Direction, Job, Message, status, wire};
use slotwise_cluster::state::JOBS_MAX;
use slotwise_foundation::base::clock::Moment;
use slotwise_foundation::resp::{ErrorReply, Reply};

/// Runs a request, whose upper-case subcommand is `name`. `None` if it does not concern migration.
pub(in crate::cluster) fn run_subcommand(
    cluster: &mut Cluster,
    name: &[u8],
    args: &[&[u8]],
    reply: &mut Reply<'_>,
) -> Option<Result<(), ErrorReply>> {
    let now = Moment::now();
    Some(match name {
        b"MIGRATION" => migration(cluster, now, &args[2..], reply),
        b"MIGRATESLOTS" => migrate_slots(cluster, now, &args[2..]).map(|()| reply.ok()),
        b"GETSLOTMIGRATIONS" => {
            reply.array(cluster.jobs().iter().count());
            for job in cluster.jobs().iter() {
                status::valkey(job, now.unix_ms - now.steady_ms, reply);
            }
            Ok(())
        }
        b"CANCELSLOTMIGRATIONS" => {
            let is_export = |job: &Job| job.direction == Direction::Export;
            if !cluster.jobs().active().iter().any(is_export) {
                return Some(Err(ErrorReply::NO_MIGRATIONS));
            }
            cluster.with_jobs(now.steady_ms, |jobs, cx| jobs.cancel(cx, is_export));
            reply.ok();
            Ok(())
        }
        // A subcommand of DEBUG.
        b"SLOTMIGRATION" => {
            let at_pause = is(args[2], "PREVENT-PAUSE");
            if !at_pause && !is(args[2], "PREVENT-FAILOVER") {
                return Some(Err(ErrorReply::SYNTAX));
            }
            cluster.with_jobs(now.steady_ms, |jobs, _| {
                jobs.prevent_handoff(at_pause, args[3] != b"0")
            });
            reply.ok();
            Ok(())
        }
        // From this replica's primary, which must never get an error. A client's connection is handed over instead.
        b"SYNCSLOTS" => {
            if let Ok(notice) = Message::parse(&args[2..]) {
                cluster.with_jobs(now.steady_ms, |jobs, cx| jobs.primary_notice(cx, notice));
            }
            reply.ok();
            Ok(())
        }
        _ => return None,
    })
}

/// CLUSTER MIGRATION.
fn migration(
    cluster: &mut Cluster,
    now: Moment,
    args: &[&[u8]],
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    if is(args[0], "IMPORT") {
        let id = cluster.with_jobs(now.steady_ms, |jobs, cx| {
            jobs.import_slots(cx, wire::ranges(&args[1..])?)
        })?;
        reply.bulk(id.as_bytes());
        return Ok(());
    }
    if !is(args[0], "STATUS") && !is(args[0], "CANCEL") {
        return Err(ErrorReply::UNKNOWN_ARGUMENT);
    }
    let id = match args[1..] {
        [word] if is(word, "ALL") => None,
        [word, id] if is(word, "ID") => Some(id),
        [word] | [word, _] if !is(word, "ALL") && !is(word, "ID") => {
            return Err(ErrorReply::UNKNOWN_ARGUMENT);
        }
        _ => return Err(ErrorReply::wrong_arity("cluster|migration")),
    };
    let is_meant = |job: &Job| id.is_none_or(|id| id == job.id.as_bytes());
    if is(args[0], "CANCEL") {
        reply.count(cluster.with_jobs(now.steady_ms, |jobs, cx| jobs.cancel(cx, is_meant)));
        return Ok(());
    }
    let jobs: Vec<&Job> = cluster.jobs().iter().filter(|job| is_meant(job)).collect();
    reply.array(jobs.len());
    for job in jobs {
        status::redis(job, now.unix_ms - now.steady_ms, reply);
    }
    Ok(())
}

/// CLUSTER MIGRATESLOTS.
fn migrate_slots(cluster: &mut Cluster, now: Moment, mut args: &[&[u8]]) -> Result<(), ErrorReply> {
    let mut orders = Vec::new();
    while let [word, rest @ ..] = args {
        if !is(word, "SLOTSRANGE") {
            return Err(ErrorReply::SYNTAX);
        }
        match wire::leading_ranges(rest)? {
            (slots, [word, name, rest @ ..]) if is(word, "NODE") => {
                orders.push((slots, *name));
                args = rest;
            }
            _ => return Err(ErrorReply::SYNTAX),
        }
        if orders.len() > JOBS_MAX {
            return Err(ErrorReply::TOO_MANY_MIGRATIONS);
        }
    }
    cluster.with_jobs(now.steady_ms, |jobs, cx| jobs.migrate_slots(cx, orders))
}
