//! The exchange of node summaries. Only nodes that rebalance or serve the dashboard ask for them.

use bytes::Bytes;

use crate::migration::Job;
use crate::packet::Kind;
use crate::rebalance::message::{Message, Move, OpenSlot, RunningJob, Summary};
use crate::state::{Context, Jobs, NodeKey, Rebalancer};
use crate::{Action, NodeFlags, NodeId};
use slotwise_foundation::config::RebalanceMode;

/// The interval of polls is the longer of these, unless `cluster-rebalance-interval` is shorter.
const POLL_MS: i64 = 2000;
const POLL_MS_PER_NODE: i64 = 100;
/// The most open slots in a summary.
const OPEN_SLOTS_MAX: usize = 64;

impl Rebalancer {
    /// A recent summary of a node, which may be this one. Redis and Valkey nodes have none.
    pub fn summary_of(&self, node: NodeId) -> Option<&Summary> {
        self.summaries.get(&node).map(|it| &it.0)
    }

    pub(super) fn summary(&self, cx: &Context<'_>, jobs: &Jobs) -> Summary {
        let me = cx.me();
        let jobs = jobs.active().iter().map(|job| RunningJob {
            id: job.id,
            transfer: Move {
                source: job.source,
                target: job.target,
                slots: job.slots.clone(),
                bytes: job.progress.bytes,
            },
        });
        let leaving = cx
            .migrating
            .iter()
            .map(|(slot, to)| (*slot, me.id, cx.nodes[*to].id));
        let arriving = cx
            .importing
            .iter()
            .map(|(slot, from)| (*slot, cx.nodes[*from].id, me.id));
        let open = leaving
            .chain(arriving)
            .take(if me.is_primary() { OPEN_SLOTS_MAX } else { 0 });
        Summary {
            participates: cx.takes_part(),
            is_dry_run: cx.settings.rebalance == RebalanceMode::DryRun,
            weight: self.weight(),
            resources: self.resources,
            is_syncing: cx.observed.is_loading || me.is_replica() && !cx.observed.is_linked,
            replica_lags: self.replica_lags.clone(),
            jobs: jobs.collect(),
            open_slots: open
                .map(|(slot, source, target)| OpenSlot {
                    slot,
                    source,
                    target,
                })
                .collect(),
            manual_age_ms: self.manual_ms.map(|at_ms| cx.now_ms - at_ms),
            failure: self.failure.clone(),
            status: self.coordinator.as_ref().map(|it| it.status()),
        }
    }

    pub(super) fn poll_summaries(&mut self, cx: &mut Context<'_>, jobs: &mut Jobs) {
        if !(cx.takes_part() || cx.settings.has_dashboard) {
            return self.summaries.clear();
        }
        self.send(cx, jobs, cx.my_id(), Message::Poll);
        if cx.now_ms - self.polled_ms >= cx.poll_ms() {
            self.polled_ms = cx.now_ms;
            // A silent node is suspected before its summary expires.
            let oldest_ms = cx.now_ms - 3 * cx.poll_ms() - 2 * cx.settings.timeout_ms();
            self.summaries.retain(|_, (_, at_ms)| *at_ms >= oldest_ms);
            cx.send_to_all_slotwise(&Message::Poll);
        }
    }

    pub(super) fn broadcast_summary(&mut self, cx: &mut Context<'_>, jobs: &mut Jobs) {
        let message = Message::Summary(Box::new(self.summary(cx, jobs)));
        cx.send_to_all_slotwise(&message);
        self.on_message(cx, jobs, cx.myself, message);
    }

    pub(super) fn on_summary(
        &mut self,
        cx: &mut Context<'_>,
        jobs: &mut Jobs,
        sender: NodeKey,
        summary: Summary,
    ) {
        if cx.me().is_replica() && cx.me().primary == Some(sender) {
            self.store_weight(cx, summary.weight);
        }
        if let Some(status) = &summary.status {
            self.inherited_run = status.run;
        }
        if summary
            .manual_age_ms
            .is_some_and(|age_ms| age_ms < cx.settings.rebalance_interval_ms)
        {
            jobs.cancel_for(cx, super::orders::MANUAL, Job::is_automatic);
        }
        self.summaries
            .insert(cx.nodes[sender].id, (summary, cx.now_ms));
    }
}

impl Context<'_> {
    pub(super) fn poll_ms(&self) -> i64 {
        let usual_ms = POLL_MS.max(POLL_MS_PER_NODE * self.nodes.len() as i64);
        usual_ms.min(self.settings.rebalance_interval_ms)
    }

    fn send_to_all_slotwise(&mut self, message: &Message) {
        let packet = Bytes::from(message.to_packet());
        for key in self.nodes.keys() {
            self.send_to_slotwise(key, packet.clone());
        }
    }

    /// Uses the link that the other node has opened. There it knows the sender, and no published messages queue up.
    pub(super) fn send_to_slotwise(&mut self, key: NodeKey, packet: Bytes) {
        let node = &self.nodes[key];
        // Only Slotwise announces this flag. Versions that do not know the message ignore it.
        let listens = node.supports_lossless == Some(true)
            && !node.flags.has(NodeFlags::PFAIL | NodeFlags::FAIL);
        if let Some(link) = node.inbound.filter(|_| listens) {
            self.counters.sent[usize::from(Kind::Module.number())] += 1;
            self.act(Action::Send { link, packet });
        }
    }
}
