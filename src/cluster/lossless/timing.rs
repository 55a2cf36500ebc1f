//! The intervals that derive from `cluster-lossless-timeout`, in milliseconds.

/// The timeouts of this node.
#[derive(Clone, Copy, Debug, Default)]
pub struct Timing {
    /// `cluster-lossless-timeout`: the length of a lease, and the silence after which a primary can be replaced.
    pub lease_ms: i64,
    /// The smallest `cluster-lossless-timeout` in the cluster. It sets the rate of periodic messages, so that no node times out between two.
    pub shortest_lease_ms: i64,
    /// `cluster-node-timeout`.
    pub node_timeout_ms: i64,
}

impl Timing {
    /// The interval of the timer, and of Raft's ticks.
    pub fn tick_ms(self) -> i64 {
        (self.shortest_lease_ms / 16).clamp(1, 100)
    }

    /// The interval of heartbeats and of retransmissions.
    pub fn heartbeat_ms(self) -> i64 {
        2 * self.tick_ms()
    }

    /// The silence after which a replica asks the keepers to probe its primary.
    pub fn suspicion_ms(self) -> i64 {
        self.lease_ms / 2
    }

    /// The silence after which a replica is removed from the in-sync set.
    pub fn removal_ms(self) -> i64 {
        self.lease_ms * 3 / 2
    }

    /// How long a primary holds output without progress.
    pub fn stall_ms(self) -> i64 {
        self.node_timeout_ms.max(self.shortest_stall_ms())
    }

    /// The least that `stall_ms` can be. A failover takes less, so a primary that has been cut off for this long has been replaced
    /// if that is possible.
    pub fn shortest_stall_ms(self) -> i64 {
        4 * self.lease_ms
    }
}
