//! The replicas that a primary outside cluster mode has lost. Nothing tells it whether one died or was removed on purpose, so a loss
//! is reported for a limited time.

use crate::replication::report::ReplicaReport;
use slotwise_foundation::base::sort::ColdSort;

/// How long a loss is reported. The alert SlotwiseReplicaLost uses the same time.
const REPORTED_MS: i64 = 3_600_000;

/// Follows the list of replicas. A new replica replaces a lost one, so both lists together never exceed the peak of the first.
#[derive(Clone, Debug, Default)]
pub struct LostReplicas {
    connected: Vec<String>,
    /// Addresses with the time of the loss, the oldest first.
    lost: Vec<(String, i64)>,
}

impl LostReplicas {
    /// The state after seeing the current replicas.
    pub fn updated(&self, replicas: &[ReplicaReport], now_ms: i64) -> Self {
        // Tools that read the replication stream announce no port.
        let servers = replicas.iter().filter(|it| it.port != 0);
        let mut connected: Vec<_> = servers.map(|it| format!("{}:{}", it.ip, it.port)).collect();
        connected.cold_sort();
        connected.dedup();
        let recent = self.lost.iter().filter(|it| now_ms - it.1 < REPORTED_MS);
        let mut lost: Vec<_> = recent.cloned().collect();
        lost.extend(self.connected.iter().map(|it| (it.clone(), now_ms)));
        let missing = lost.len().saturating_sub(connected.len());
        lost.retain(|it| connected.binary_search(&it.0).is_err());
        lost.drain(..lost.len().saturating_sub(missing));
        LostReplicas { connected, lost }
    }

    /// The number of lost replicas, and the address of the last one.
    pub fn latest(&self) -> Option<(usize, &str)> {
        self.lost.last().map(|it| (self.lost.len(), it.0.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::report::ReplicaState;

    #[test]
    fn a_loss_ends_with_a_return_a_replacement_or_time() {
        let replica = |port: &u16| ReplicaReport {
            ip: "host".into(),
            port: *port,
            state: ReplicaState::Online,
            offset: 0,
            lag_s: 0,
            is_throttling: false,
        };
        let mut state = LostReplicas::default();
        let mut check = |ports: &[u16], now_ms, expected: Option<(usize, &str)>| {
            state = state.updated(&ports.iter().map(replica).collect::<Vec<_>>(), now_ms);
            assert_eq!(state.latest(), expected, "{ports:?} at {now_ms}");
        };
        check(&[0, 1, 2, 2], 0, None);
        check(&[1, 2], 1, None);
        check(&[], 2, Some((2, "host:2")));
        check(&[2], 3, Some((1, "host:1")));
        check(&[2, 3], 4, None);
        check(&[2], 5, Some((1, "host:3")));
        check(&[2], 4 + REPORTED_MS, Some((1, "host:3")));
        check(&[2], 5 + REPORTED_MS, None);
    }
}
