//! What others ask about replicas: INFO, ROLE, CLIENT LIST and KILL, and the numbers that every core reads.

use std::sync::atomic::Ordering::Relaxed;

use crate::context::Context;
use crate::replication::replicas::replica::Replica;
use crate::replication::replicas::stream::ReplicationStream;
use crate::replication::{Replicas, Replication};
use slotwise_commands::server::connection::{is_selected, list_lines};
use slotwise_foundation::base::clock::steady_ms;
use slotwise_shard::mesh::message::ClientFilter;
use slotwise_shard::replication::report::{ReplicaReport, Report};
use slotwise_shard::replication::{Backlog, Status};

impl Replicas {
    /// Online replicas that lag no more than `min-replicas-max-lag`.
    fn good_replicas(&self, cx: &Context, now: i64) -> u32 {
        if let Some(in_sync) = self.in_sync {
            return in_sync;
        }
        let lag = u64::from(cx.config.min_replicas_max_lag);
        let good = |replica: &&Replica| {
            replica.is_online() && !replica.diverged && replica.lag_s(now) <= lag
        };
        self.iter().filter(good).count() as u32
    }

    /// Publishes the counts that every core reads.
    pub fn publish_replicas(&mut self, cx: &Context, stream: &ReplicationStream) {
        let status = cx.server.replication.clone();
        let now = steady_ms();
        status
            .good_replicas
            .store(self.good_replicas(cx, now), Relaxed);
        let count = self.count();
        status.replicas.store(count as u32, Relaxed);
        let online = self.iter().filter(|replica| replica.is_online());
        let known = (count, online.count());
        self.report_due |= std::mem::replace(&mut self.known, known) != known;
        let own = |replica: &Replica| replica.memory() - replica.buffers();
        let memory: usize = self.iter().map(own).sum();
        status.replica_bytes.store(memory as u64, Relaxed);
        self.publish_backlog(&status, cx.config.repl_backlog_size, stream);
    }

    /// Publishes how much memory the backlog takes.
    pub(in crate::replication) fn publish_backlog(
        &self,
        status: &Status,
        size: u64,
        stream: &ReplicationStream,
    ) {
        let backlog = stream.backlog.as_ref();
        let bytes = backlog.map_or(0, |backlog| {
            (size_of::<Backlog>() + backlog.memory()) as u64
        });
        // What is beyond the backlog's size is kept for replicas only.
        let within = match self.count() {
            0 => bytes,
            _ => bytes.min(size),
        };
        status
            .excess_backlog_bytes
            .fetch_max(bytes.saturating_sub(size), Relaxed);
        status.backlog_bytes.store(within, Relaxed);
        status.beyond_backlog_bytes.store(bytes - within, Relaxed);
        let unmerged = stream.unmerged_bytes();
        status.unmerged_bytes.store(unmerged as u64, Relaxed);
        let buffers: usize = self.iter().map(Replica::buffers).sum();
        status.replica_buffer_bytes.store(buffers as u64, Relaxed);
    }
}

impl Replication {
    /// The state of replication, as far as the stream has been merged.
    pub fn report(&mut self, cx: &mut Context) -> Report {
        self.merge_stream(cx);
        self.upstream.notice_end_of_link(cx);
        self.track_divergence(cx);
        let now = steady_ms();
        let replicas = self
            .replicas
            .in_order()
            .into_iter()
            .filter(|replica| !replica.facts.is_backup()) // a Sentinel would monitor a backup forever
            .map(|replica| ReplicaReport {
                ip: replica.ip(),
                port: replica.facts.port,
                state: replica.state(),
                offset: replica.acked,
                lag_s: replica.lag_s(now),
                is_throttling: replica.throttle.has_held_writers(now),
            });
        let backlog = self.stream.backlog.as_ref();
        Report {
            link: self.upstream.link_report(cx, &self.stream),
            diverged: cx.has_diverged(),
            safety_copy: cx.server.persistence.safety_copy().clone(),
            replicas: replicas.collect(),
            good_replicas: (cx.config.min_replicas_to_write > 0
                && cx.config.min_replicas_max_lag > 0)
                .then(|| self.replicas.good_replicas(cx, now)),
            failover: self.failover_state(),
            history: self.stream.history,
            backlog: backlog.map(|backlog| (backlog.first(), backlog.len())),
            throttled_ms: self.replicas.throttling.total_ms,
        }
    }

    /// Lets INFO do without this core until its next turn, if there is no stream, no replica and no primary.
    pub fn publish_steady_report(&mut self, cx: &mut Context) {
        let has_stream = self.stream.has_flows() || self.stream.backlog.is_some();
        if !has_stream
            && self.replicas.count() == 0
            && self.upstream.link_report(cx, &self.stream).is_none()
        {
            let report = self.report(cx);
            cx.server.replication.set_steady_report(Some(report));
        }
    }

    /// CLIENT LIST.
    pub fn list_replicas(&self, filter: &ClientFilter, lines: &mut Vec<(u64, Vec<u8>)>) {
        let now = steady_ms();
        for replica in self.replicas.iter() {
            let mut facts = replica.facts_for_list();
            if let Some(backlog) = &self.stream.backlog
                && replica.needs_stream()
            {
                let behind = backlog.next().saturating_sub(replica.next) as usize;
                facts.output_queued = behind;
                facts.output_blocks = behind.div_ceil(16 * 1024);
            }
            list_lines(&replica.client, &facts, filter, now, lines);
        }
    }

    /// CLIENT KILL: closes the replicas that match and returns their number.
    pub fn kill_replicas(&mut self, cx: &Context, filter: &ClientFilter) -> usize {
        let fitting: Vec<u32> = self
            .replicas
            .iter()
            .filter(|replica| is_selected(&replica.client, &replica.facts_for_list(), filter))
            .map(|replica| replica.place)
            .collect();
        for &place in &fitting {
            self.replicas.close_replica(cx, &mut self.stream, place);
        }
        fitting.len()
    }

    /// The users have changed: replicas whose user is gone are closed.
    pub fn apply_users(&mut self, cx: &Context) {
        let users = cx.users.clone();
        let gone: Vec<u32> = self
            .replicas
            .iter_mut()
            .filter_map(|replica| {
                let stays = replica.client.take_over(&users);
                (!stays).then_some(replica.place)
            })
            .collect();
        gone.into_iter()
            .for_each(|place| self.replicas.close_replica(cx, &mut self.stream, place));
    }
}
