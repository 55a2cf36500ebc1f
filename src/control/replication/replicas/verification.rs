//! The primary's side of the key count that a replica must confirm before it joins the in-sync set (`replication/key_count.rs`).
//!
//! A cut counts the keys, and the merge puts the result into the stream at the cut's barrier. A replica with another count reports
//! that it has diverged, so acknowledging that offset confirms the copy. One count is in progress at a time.

use std::sync::{Arc, OnceLock};

use crate::context::Context;
use crate::replication::{Replicas, Replication};
use slotwise_cluster::lossless::policy::ReplicaId;
use slotwise_cluster::{NodeId, SlotSet};
use slotwise_foundation::base::clock::steady_ms;
use slotwise_shard::replication::{Cut, KeyCount, Streaming};

/// A count whose barrier has not been merged.
pub(super) struct PendingCount {
    pub cut: u64,
    pub replica: NodeId,
    result: Arc<OnceLock<(SlotSet, usize)>>,
}

impl PendingCount {
    /// The bytes for the stream, once the keys are counted.
    pub fn request(&self) -> Option<Vec<u8>> {
        let (slots, keys) = self.result.get()?.clone();
        Some(
            KeyCount {
                replica: self.replica,
                keys,
                slots,
            }
            .to_request(),
        )
    }
}

impl Replication {
    /// Whether a count may extend the stream. A failover or a shutdown relies on the final offset.
    pub(super) fn may_send_count(&self, cx: &Context) -> bool {
        !cx.is_in_final_save && !self.lossless.is_fenced() && cx.pause_asked_for().0 <= steady_ms()
    }

    /// Starts a count if a replica needs one. Called in every event-loop iteration.
    pub(super) fn begin_key_count(&mut self, cx: &Context) {
        let unverified = self
            .replicas
            .iter()
            .find(|it| it.key_count_offset.is_none() && self.lossless.is_joining(it));
        let Some(token) = unverified.and_then(|it| it.facts.token) else {
            return;
        };
        if self.stream.count.is_none() && self.stream.has_flows() && self.may_send_count(cx) {
            let result = Arc::new(OnceLock::new());
            let cut = self.stream.request_cut(cx, |number| Cut {
                number,
                streaming: Streaming::Same,
                copy: None,
                key_count: Some(result.clone()),
            });
            self.stream.count = Some(PendingCount {
                cut,
                replica: token.replica.node,
                result,
            });
        }
    }
}

impl Replicas {
    /// Sets the offset that the selected online replicas have to acknowledge. With `None`, they need a new count.
    pub fn set_key_count_offset(
        &mut self,
        selects: impl Fn(ReplicaId) -> bool,
        offset: Option<u64>,
    ) {
        let links = self.iter().filter(|it| {
            it.is_online() && it.facts.token.is_some_and(|token| selects(token.replica))
        });
        for place in links.map(|it| it.place).collect::<Vec<_>>() {
            if let Some(replica) = self.get_mut(place) {
                replica.key_count_offset = offset;
            }
        }
    }
}
