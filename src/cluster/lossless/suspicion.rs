//! Failure detection. A replica that misses heartbeats asks the keepers to probe its primary, and seeks promotion only if most of
//! them fail too. Mistakes here cause needless failovers, but lose no write.

use std::collections::BTreeMap;

use super::record::Record;
use super::timing::Timing;
use crate::NodeId;

/// A replica's view of the primary of one epoch.
#[derive(Default)]
pub struct Suspicion {
    pub epoch: u64,
    /// The last time at which messages passed in both directions.
    contact_ms: i64,
    /// When each keeper last confirmed the suspicion.
    confirmations: BTreeMap<NodeId, i64>,
    /// The offsets of the other replicas that seek promotion.
    rivals: BTreeMap<NodeId, u64>,
    /// Since when a majority agrees.
    agreed_ms: Option<i64>,
}

impl Suspicion {
    pub fn new(epoch: u64, contact_ms: i64) -> Self {
        Suspicion {
            epoch,
            contact_ms,
            ..Suspicion::default()
        }
    }

    pub fn on_contact(&mut self, at_ms: i64) {
        *self = Suspicion::new(self.epoch, at_ms);
    }

    pub fn on_confirmation(&mut self, keeper: NodeId, now_ms: i64) {
        self.confirmations.insert(keeper, now_ms);
    }

    pub fn on_rival(&mut self, node: NodeId, offset: u64) {
        self.rivals.insert(node, offset);
    }

    pub fn silence_ms(&self, now_ms: i64) -> i64 {
        now_ms - self.contact_ms
    }

    /// Whether most keepers have confirmed the failure.
    pub fn is_confirmed(&self) -> bool {
        self.agreed_ms.is_some()
    }

    /// Whether this replica has to seek promotion. Those with a higher offset go first, which spares them a full sync.
    pub fn is_due(&mut self, record: &Record, offset: u64, now_ms: i64, timing: Timing) -> bool {
        self.confirmations
            .retain(|_, at_ms| now_ms - *at_ms <= timing.suspicion_ms());
        if !record.has_majority(|keeper| self.confirmations.contains_key(&keeper.node)) {
            self.agreed_ms = None;
            return false;
        }
        let rank = self
            .rivals
            .values()
            .filter(|other| **other > offset)
            .count() as i64;
        now_ms - *self.agreed_ms.get_or_insert(now_ms) >= rank * timing.suspicion_ms()
    }
}

struct Probe {
    requested_ms: i64,
    /// When the probing began, or the primary last answered.
    answered_ms: i64,
    /// The node has answered that it is not the running primary, for example after a restart.
    has_resigned: bool,
}

/// A keeper's probes, by the epoch of the suspected primary.
#[derive(Default)]
pub struct Probes(BTreeMap<u64, Probe>);

impl Probes {
    /// A replica suspects a primary. Returns whether this keeper agrees. It does so sooner if it cannot even connect.
    pub fn on_request(
        &mut self,
        epoch: u64,
        is_connected: bool,
        now_ms: i64,
        timing: Timing,
    ) -> bool {
        self.0
            .retain(|_, probe| now_ms - probe.requested_ms <= timing.suspicion_ms());
        let probe = self.0.entry(epoch).or_insert(Probe {
            requested_ms: now_ms,
            answered_ms: now_ms,
            has_resigned: false,
        });
        probe.requested_ms = now_ms;
        let limit_ms = if is_connected {
            timing.lease_ms
        } else {
            timing.lease_ms / 4
        };
        probe.has_resigned || now_ms - probe.answered_ms >= limit_ms
    }

    pub fn on_reply(&mut self, epoch: u64, is_serving: bool, now_ms: i64) {
        if let Some(probe) = self.0.get_mut(&epoch) {
            (probe.answered_ms, probe.has_resigned) = (now_ms, !is_serving);
        }
    }
}
