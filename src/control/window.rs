//! What the control core publishes for the thread that serves metrics and the dashboard, and the connections that it
//! gets from there.

use std::sync::Arc;

use slotwise_foundation::base::clock::steady_ms;
use slotwise_shard::observe::{LosslessInfo, Shown};

use super::accept::on_accepted;
use super::core::Control;

/// How long a snapshot of the cluster is reused, since its cost grows with the number of nodes.
const CLUSTER_VIEW_MS: i64 = 500;

impl Control {
    /// Called ten times a second, and when the ACL users change.
    pub(super) fn update_window(&mut self) {
        if let Some(bus) = &self.bus {
            bus.publish_group(&self.cx);
        }
        if self.cx.config.http_port == 0 {
            return;
        }
        for connection in self.cx.server.window.take_connections() {
            on_accepted(&mut self.cx, &self.balance, None, connection, true, false);
        }
        let (last, now_ms) = (self.cx.server.window.look(), steady_ms());
        let report = self.replication.report(&mut self.cx);
        let group = self.cx.server.group.view();
        // A group is built on a cluster, but has no slots to show and refuses CLUSTER commands.
        let cluster_bus = self.bus.as_ref().filter(|_| group.is_none());
        let mut cluster_info = self.bus.as_ref().map(|bus| bus.info(&self.replication));
        if group.is_some() {
            cluster_info = cluster_info.as_deref().map(LosslessInfo::lines_of);
        }
        let cluster = last
            .as_ref()
            .and_then(|last| last.cluster.clone())
            .filter(|view| now_ms - view.taken_ms < CLUSTER_VIEW_MS)
            .or_else(|| Some(Arc::new(cluster_bus?.view(now_ms))));
        let lost_replicas = last
            .filter(|_| self.bus.is_none() && report.link.is_none())
            .map(|last| last.lost_replicas.updated(&report.replicas, now_ms))
            .unwrap_or_default();
        let shown = Shown {
            config: self.cx.config.clone(),
            users: self.cx.users.clone(),
            replication: Some(report),
            cluster_is_up: cluster_bus.map(|bus| !bus.is_down()),
            cluster_info,
            cluster,
            group,
            lost_replicas,
            sentinel: None,
        };
        self.cx.server.window.show(shown);
    }
}
