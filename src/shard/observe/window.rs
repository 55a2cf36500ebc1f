//! What the control core publishes for the thread that serves metrics and the dashboard, which never asks a core with
//! keys for it.

use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, PoisonError};

use crate::acl::Users;
use crate::replication::report::Report;
use slotwise_cluster::standalone::GroupView;
use slotwise_foundation::config::Config;

use super::{ClusterView, LostReplicas};

/// The server's settings and its role, less than a second old.
#[derive(Clone, Debug)]
pub struct Shown {
    /// The configuration in force.
    pub config: Arc<Config>,
    /// The ACL users. A change is published before its command replies.
    pub users: Arc<Users>,
    /// INFO's part on replication. A Sentinel has none.
    pub replication: Option<Report>,
    /// For a node of a cluster: whether the cluster is up.
    pub cluster_is_up: Option<bool>,
    /// For a node of a cluster: the text of CLUSTER INFO. For a member of a group: its `cluster_lossless_*` lines.
    pub cluster_info: Option<String>,
    /// For a node of a cluster: all nodes, their migrations and the rebalancer.
    pub cluster: Option<Arc<ClusterView>>,
    /// For a member of a standalone group: that group.
    pub group: Option<Arc<GroupView>>,
    /// For a primary outside clusters and groups: its lost replicas.
    pub lost_replicas: LostReplicas,
    /// For a Sentinel: what it knows of the monitored primaries.
    pub sentinel: Option<slotwise_sentinel::Status>,
}

/// Passes data between the control core and the thread that serves metrics.
#[derive(Debug, Default)]
pub struct Window {
    shown: Mutex<Option<Arc<Shown>>>,
    visitors: Mutex<Vec<OwnedFd>>,
}

impl Window {
    /// Publishes the present state.
    pub fn show(&self, shown: Shown) {
        *self.shown.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(shown));
    }

    /// The state that was published last; `None` before the control core runs.
    pub fn look(&self) -> Option<Arc<Shown>> {
        let shown = self.shown.lock().unwrap_or_else(PoisonError::into_inner);
        shown.clone()
    }

    /// Passes on a connection that is to be served as a client's.
    pub fn pass_connection(&self, connection: OwnedFd) {
        let mut visitors = self.visitors.lock().unwrap_or_else(PoisonError::into_inner);
        visitors.push(connection);
    }

    /// Takes the connections that were passed on.
    pub fn take_connections(&self) -> Vec<OwnedFd> {
        let mut visitors = self.visitors.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut visitors)
    }
}
