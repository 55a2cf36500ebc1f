//! The first stage of a cluster node's shutdown: a primary hands over, and a lossless node leaves its in-sync set.
//!
//! In the default mode the primary asks a replica for a manual failover, with Valkey's `CLUSTER FAILOVER REPLICAID` in the
//! replication stream. It omits FORCE, so a request that arrives after an aborted shutdown loses no write.

use super::Bus;
use super::asks::is_word;
use crate::context::Context;
use crate::replication::Replication;
use slotwise_cluster::lossless::report::NodeHealth;
use slotwise_cluster::state::Failover;
use slotwise_cluster::{Cluster, NodeFlags, NodeId};
use slotwise_foundation::base::clock::steady_ms;
use slotwise_foundation::resp::encode_command;
use slotwise_shard::mesh::control_message::ClusterAsk;

/// A replica has this fraction of `cluster-manual-failover-timeout` to answer, before the next one is asked.
const ANSWER_TIME_DIVISOR: i64 = 5;

/// The progress of that stage.
pub(crate) struct Departure {
    until_ms: i64,
    /// The shutdown has the option `failover`.
    wants_failover: bool,
    /// The offset at which the replicas were asked for acknowledgements.
    acks_requested: Option<u64>,
    /// The replicas that have been asked to take over.
    asked: Vec<NodeId>,
    /// When the next replica is asked, unless one has answered.
    next_request_ms: i64,
}

impl Departure {
    /// `None` if this server has nothing to do before it stops.
    pub fn begin(cx: &Context, wants_failover: bool) -> Option<Self> {
        let is_wanted = cx.config.has_bus() && (wants_failover || cx.config.wants_lossless());
        // A script that is over its time limit keeps writes from being paused.
        (is_wanted && cx.server.scripts.busy_ones().is_empty()).then(|| Departure {
            until_ms: steady_ms().saturating_add(cx.config.cluster_manual_failover_timeout_ms),
            wants_failover,
            acks_requested: None,
            asked: Vec::new(),
            next_request_ms: 0,
        })
    }

    /// Takes the next step, and returns whether the stage is over. The caller has paused the writes of a primary.
    pub fn advance(
        &mut self,
        cx: &mut Context,
        bus: &mut Bus,
        replication: &mut Replication,
    ) -> bool {
        if steady_ms() >= self.until_ms {
            log::warn!("The handover has timed out. Shutting down without it.");
            return true;
        }
        let is_paused = !cx.is_spreading_pause() && replication.merge_stream(cx);
        let offset = replication.stream.offset_of_changes();
        let cluster = &mut bus.cluster;
        let is_demoting = cluster.me().is_replica() && !replication.upstream.is_replica();
        if cluster.is_lossless() {
            cluster.with_lossless(|it, cx| {
                it.observe_health(cx, it.own_health().max(NodeHealth::Stopping))
            });
            return !cluster.with_lossless(|it, cx| {
                it.continue_leaving(cx, is_paused && replication.is_committed(offset))
            }) && !is_demoting;
        }
        if !self.wants_failover || !cluster.me().is_voter() {
            return !is_demoting;
        }
        // A replica answers by asking this primary to pause its writes.
        let has_answer = !self.asked.is_empty() && cluster.pauses_writes();
        if is_paused && !has_answer && steady_ms() >= self.next_request_ms {
            match best_replica(cx, cluster, replication, &self.asked) {
                Some((acked, node)) if acked >= offset => {
                    log::info!("Handing over to replica {node} before shutting down.");
                    let words: [&[u8]; 4] =
                        [b"CLUSTER", b"FAILOVER", b"REPLICAID", node.as_bytes()];
                    replication.append_to_stream(cx, &encode_command(&words));
                    self.asked.push(node);
                    let timeout_ms = cx.config.cluster_manual_failover_timeout_ms;
                    self.next_request_ms = steady_ms() + timeout_ms / ANSWER_TIME_DIVISOR;
                }
                Some(_) => {
                    replication.replicas.ack_wanted |=
                        self.acks_requested.replace(offset) != Some(offset)
                }
                None if !self.asked.is_empty() => {} // one of them may still answer
                None => {
                    log::warn!("No replica can take over. Shutting down without a failover.");
                    return true;
                }
            }
        }
        false
    }
}

/// The connected replica that may be promoted and has acknowledged the most, with its offset. Those in `asked` are left out.
fn best_replica(
    cx: &Context,
    cluster: &Cluster,
    replication: &Replication,
    asked: &[NodeId],
) -> Option<(u64, NodeId)> {
    let excluded = NodeFlags::NO_FAILOVER | NodeFlags::PFAIL | NodeFlags::FAIL;
    let nodes = cluster
        .me()
        .replicas
        .iter()
        .map(|key| &cluster.nodes()[*key]);
    let candidates = nodes.filter(|node| !node.flags.has(excluded) && !asked.contains(&node.id));
    let links = || {
        replication
            .replicas
            .without_backups()
            .filter(|link| link.is_online() && !link.diverged)
    };
    let ranked = candidates.filter_map(|node| {
        let name = format!(
            "{}:{}",
            node.address.ip,
            node.address.client_port(cx.config.tls_replication)
        );
        let own = links().find(|link| link.name() == name);
        // Behind NAT a link cannot be matched with its node, so all links have to catch up.
        let link = own.or_else(|| links().min_by_key(|link| link.acked))?;
        Some((own.is_some(), link.acked, node.id))
    });
    ranked.max().map(|(_, acked, node)| (acked, node))
}

impl Bus {
    /// Whether this node is a primary with slots.
    pub fn owns_slots(&self) -> bool {
        self.cluster.me().is_voter()
    }

    /// CLUSTER FAILOVER in the replication stream.
    pub(super) fn on_failover_of_primary(&mut self, ask: &ClusterAsk) {
        let id = self.cluster.my_id();
        if is_word(ask, 2, "REPLICAID")
            && ask
                .args
                .get(3)
                .is_some_and(|named| named[..] == id.as_bytes()[..])
            && let Err(error) = self.cluster.failover(steady_ms(), Failover::Plain)
        {
            log::warn!(
                "Can't take over from the stopping primary: {}",
                String::from_utf8_lossy(error.as_bytes())
            );
        }
    }
}
