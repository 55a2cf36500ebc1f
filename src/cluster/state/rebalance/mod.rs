//! Automatic rebalancing in the cluster state machine (docs/internals/design/rebalance.md). It only starts atomic migrations.
//!
//! - `coordinator.rs`: rounds of measurements, and the execution of plans
//! - `members.rs`: which primaries take part, which one coordinates, and what stops all moves
//! - `orders.rs`: the source's and the target's own checks
//! - `summaries.rs`: the exchange of node summaries

mod coordinator;
mod members;
mod orders;
mod summaries;

use std::collections::BTreeMap;

use crate::migration::JobId;
use crate::rebalance::message::{Loads, Message, Resources, State, Status, Summary};
use crate::state::{Context, Jobs, NodeKey, Nodes};
use crate::{Action, NodeId};
use slotwise_foundation::config::RebalanceMode;
use slotwise_foundation::resp::ErrorReply;

/// A node's part in rebalancing, and the summaries of the others.
#[derive(Default)]
pub struct Rebalancer {
    /// The weight of this node's group, unless it is 1. Saved in nodes.conf.
    pub(super) weight: Option<u16>,
    resources: Resources,
    replica_lags: Vec<(NodeId, u64)>,
    /// The last summary of each node, this one included, and when it arrived.
    summaries: BTreeMap<NodeId, (Summary, i64)>,
    polled_ms: i64,
    /// Since when this node takes part.
    enabled_ms: Option<i64>,
    /// The other nodes get this node's summary at the next tick.
    has_changed: bool,
    /// When this node last took part in a manual migration.
    manual_ms: Option<i64>,
    failure: Option<(JobId, String)>,
    /// The node that waits for the running measurement.
    measuring_for: Option<NodeId>,
    coordinator: Option<Box<coordinator::Coordinator>>,
    /// `Status::run` of the last coordinator.
    inherited_run: Option<bool>,
    /// It may move slots without lossless mode, and has logged that.
    is_unprotected: bool,
}

impl Rebalancer {
    /// Takes the current state of the server. The lags are the bytes that each online replica has not acknowledged.
    pub fn observe_resources(&mut self, resources: Resources, replica_lags: Vec<(NodeId, u64)>) {
        (self.resources, self.replica_lags) = (resources, replica_lags);
    }

    /// The result of `Action::MeasureSlots`.
    pub fn slots_measured(&mut self, cx: &mut Context<'_>, jobs: &mut Jobs, mut loads: Loads) {
        loads.slots.retain(|it| cx.me().slots.contains(it.slot));
        if let Some(node) = self.measuring_for.take() {
            self.send(cx, jobs, node, Message::Loads(loads));
        }
    }

    /// The weight of this node's group.
    pub fn weight(&self) -> u16 {
        self.weight.unwrap_or(1)
    }

    /// CLUSTER REBALANCE WEIGHT.
    pub fn set_weight(
        &mut self,
        cx: &mut Context<'_>,
        jobs: &mut Jobs,
        weight: u16,
    ) -> Result<(), ErrorReply> {
        if cx.me().is_replica() {
            return Err(ErrorReply::WEIGHT_ON_REPLICA);
        }
        self.store_weight(cx, weight);
        self.broadcast_summary(cx, jobs);
        Ok(())
    }

    fn store_weight(&mut self, cx: &mut Context<'_>, weight: u16) {
        if weight != self.weight() {
            self.weight = Some(weight).filter(|it| *it != 1);
            cx.save_durably();
        }
    }

    /// The coordinator and its status, as far as this node knows them.
    pub fn status(&self, nodes: &Nodes, mode: RebalanceMode) -> (Option<NodeId>, Status) {
        let coordinator = self
            .elect_coordinator(nodes)
            .filter(|_| mode != RebalanceMode::Off);
        let known = coordinator.and_then(|id| self.summary_of(id)?.status.clone());
        let (state, reason) = match coordinator {
            _ if mode == RebalanceMode::Off => {
                (State::Off, "This node has 'cluster-rebalance off'.")
            }
            None => (
                State::Blocked,
                "No reachable primary with slots has cluster-rebalance enabled.",
            ),
            Some(_) => (State::Measuring, "The coordinator is starting."),
        };
        let status = known.unwrap_or_else(|| Status {
            state,
            reason: reason.to_owned(),
            ..Status::default()
        });
        (coordinator, status)
    }

    pub(super) fn tick(&mut self, cx: &mut Context<'_>, jobs: &mut Jobs) {
        let was_enabled = self.enabled_ms.is_some();
        self.enabled_ms = cx
            .takes_part()
            .then(|| self.enabled_ms.unwrap_or(cx.now_ms));
        let is_unprotected = cx.settings.rebalance == RebalanceMode::On
            && !cx.settings.lossless
            && !cx.is_lossless();
        if !std::mem::replace(&mut self.is_unprotected, is_unprotected) && is_unprotected {
            let text = "The rebalancer runs without lossless mode: a failover during a slot handoff can lose writes. Set 'cluster-lossless yes' to prevent that.";
            cx.note(log::Level::Warn, text.to_owned());
        }
        self.supervise_jobs(cx, jobs);
        self.poll_summaries(cx, jobs);
        self.update_coordinator(cx, jobs);
        if was_enabled != cx.takes_part() || std::mem::take(&mut self.has_changed) && was_enabled {
            self.broadcast_summary(cx, jobs);
        }
    }

    fn send(&mut self, cx: &mut Context<'_>, jobs: &mut Jobs, node: NodeId, message: Message) {
        match cx.nodes.find(&node) {
            Some(key) if key == cx.myself => self.on_message(cx, jobs, key, message),
            Some(key) => cx.send_to_slotwise(key, message.to_packet().into()),
            None => {}
        }
    }

    /// Handles a message of another node or of this one.
    pub(super) fn on_message(
        &mut self,
        cx: &mut Context<'_>,
        jobs: &mut Jobs,
        sender: NodeKey,
        message: Message,
    ) {
        let id = cx.nodes[sender].id;
        match message {
            Message::Poll => self.send(
                cx,
                jobs,
                id,
                Message::Summary(Box::new(self.summary(cx, jobs))),
            ),
            Message::Summary(summary) => self.on_summary(cx, jobs, sender, *summary),
            Message::Measure => {
                if cx.takes_part() && self.measuring_for.replace(id).is_none() {
                    cx.act(Action::MeasureSlots);
                }
            }
            Message::Loads(loads) => {
                if let Some(coordinator) = &mut self.coordinator {
                    coordinator.on_loads(id, loads);
                }
            }
            Message::Order(order) => self.on_order(cx, jobs, order),
        }
    }
}

impl Context<'_> {
    fn takes_part(&self) -> bool {
        self.settings.rebalance != RebalanceMode::Off
    }
}
