//! Statistics of a replica's link to its primary: connection attempts, uptime and downtime, for INFO replication.

use super::info::Lines;

/// Statistics since the present primary was configured. Times are milliseconds on the steady clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkStats {
    /// Attempts since the link last went down.
    current_attempts: u64,
    total_attempts: u64,
    up_since_ms: Option<i64>,
    down_since_ms: Option<i64>,
    /// The sum of the outages that have ended.
    past_downtime_ms: i64,
}

impl LinkStats {
    /// Starts over, for another primary.
    pub fn reset(&mut self) {
        *self = LinkStats::default();
    }

    /// Counts a connection attempt.
    pub fn on_attempt(&mut self) {
        self.current_attempts += 1;
        self.total_attempts += 1;
    }

    /// Records that the link is up.
    pub fn on_up(&mut self, now_ms: i64) {
        self.past_downtime_ms = self.downtime_ms(now_ms);
        (self.up_since_ms, self.down_since_ms) = (Some(now_ms), None);
    }

    /// Records that the link is down, unless it was down already.
    pub fn on_down(&mut self, now_ms: i64) {
        if self.up_since_ms.take().is_some() {
            self.down_since_ms = Some(now_ms);
            self.current_attempts = 0;
        }
    }

    fn downtime_ms(self, now_ms: i64) -> i64 {
        let current = self.down_since_ms.map_or(0, |since| now_ms - since);
        self.past_downtime_ms + current.max(0)
    }

    pub(super) fn write(self, lines: &mut Lines, now_ms: i64) {
        // The primary buffers writes during a full sync, never the replica.
        lines.put("replica_full_sync_buffer_size", 0);
        lines.put("replica_full_sync_buffer_peak", 0);
        lines.put("master_current_sync_attempts", self.current_attempts);
        lines.put("master_total_sync_attempts", self.total_attempts);
        if let Some(since) = self.up_since_ms {
            let seconds = (now_ms - since).max(0) / 1000;
            lines.put("master_link_up_since_seconds", seconds);
        }
        lines.put("total_disconnect_time_sec", self.downtime_ms(now_ms) / 1000);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outages_add_up_and_restart_the_current_attempts() {
        let mut stats = LinkStats::default();
        for (down_ms, up_ms) in [(0, 1_000), (5_000, 7_000), (10_000, 13_000)] {
            for _ in 0..2 {
                stats.on_down(down_ms);
                stats.on_attempt();
            }
            stats.on_up(up_ms);
        }
        let mut lines = Lines::default();
        stats.write(&mut lines, 20_000);
        assert!(lines.text().ends_with(
            "master_current_sync_attempts:2\r\nmaster_total_sync_attempts:6\r\n\
             master_link_up_since_seconds:7\r\ntotal_disconnect_time_sec:5\r\n"
        ));
    }
}
