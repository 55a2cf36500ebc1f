//! Work done ten times a second: links, pings, unreachable nodes, and the duties of a replica (specification, 3.1).

use super::Cluster;

impl Cluster {
    /// Called ten times a second.
    pub fn tick(&mut self, now_ms: i64) {
        self.env.now_ms = now_ms;

        if self.env.owes_save {
            self.env.save_durably();
        }
        self.tick_standalone();
        self.expire_probes();
        for key in self
            .members
            .check_nodes(&mut self.env, self.manual.replica())
        {
            // Enough others may have reported it already. Redis waits for the next report.
            self.fail_if_agreed(key);
            if self.members.nodes[key].is_voter() && self.me().is_voter() {
                self.members.tell_collectors(&self.env, key);
            }
        }
        self.send_queued_gossip();
        self.probe_disk();
        self.check_manual_timeout();
        self.with_jobs(self.env.now_ms, |jobs, cx| jobs.tick(cx));
        self.continue_forgetting();
        self.with_rebalancer(self.env.now_ms, |it, cx, jobs| it.tick(cx, jobs));
        self.members.request_secrets(&self.env);
        self.send_queued_gossip();
        let published = self.published.iter().flat_map(|map| &map.facts().members);
        self.env.todo.map |= !self.members.query_members().eq(published.cloned());
        self.poll_replicas();
        if self.me().is_replica() {
            self.members.replicate_if_idle(&mut self.env);
            self.fail_displaced_primary();
            self.manual_step();
            self.election_step();
            self.migrate_if_needed();
        }
        if self.health.needs_ticks() {
            self.env.todo.health = true;
        }
    }
}
