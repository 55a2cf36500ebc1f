//! Errors of lossless failover. Those about outages also appear in CLUSTER INFO, and so contain no colon.

use super::ErrorReply;

texts! {
    /// A restarted primary that has its data.
    LOSSLESS_RESTARTED = "CLUSTERDOWN This primary has restarted, and waits for a majority of the keepers to confirm or replace it. It first compares its data with its in-sync replicas. Start them, or use CLUSTER FORGET if their files are lost for good";
    /// A restarted primary that may lack data.
    LOSSLESS_NO_COPY = "CLUSTERDOWN This primary has restarted without all acknowledged writes, and no in-sync replica has taken over. Start one, or accept the loss with CLUSTER FAILOVER TAKEOVER on the node of this group with the most data";
    /// An isolated primary.
    LOSSLESS_NO_LEASE = "CLUSTERDOWN This primary can reach neither all its in-sync replicas nor a majority of the keepers. Restore them. They may be serving, so use CLUSTER FAILOVER TAKEOVER, which can lose writes, only if they are stopped and lost for good";
    /// `min-replicas-to-write` keeps a failed replica in the in-sync set.
    LOSSLESS_NO_REPLICAS = "NOREPLICAS Not enough good replicas to write. An in-sync replica is unavailable. Restore or replace it, or lower min-replicas-to-write";
    /// A command has timed out.
    LOSSLESS_NO_MAJORITY = "CLUSTERDOWN No majority of the keepers has answered. The change may still take effect when they return";
    /// A command was rejected by the record.
    LOSSLESS_OUTDATED = "TRYAGAIN The role of a node has changed or is not confirmed yet. Check CLUSTER NODES and repeat the command";
    /// A request for a split slot, or a change of it.
    SLOT_IS_SPLIT = "TRYAGAIN An unfinished migration has left keys of a hash slot on two nodes. Run redis-cli --cluster fix";
    /// SETSLOT STABLE would split a slot, which an older node cannot record.
    SPLIT_UNSUPPORTED = "ERR Keys of this slot may be on two nodes. Finish its migration with MIGRATE and SETSLOT NODE, or upgrade all nodes first";
    /// CLUSTER FAILOVER FORCE.
    LOSSLESS_NOT_IN_SYNC = "ERR This replica is not in sync and may lack acknowledged writes. Wait until it is. If all nodes that are in sync are lost for good, accept the loss with CLUSTER FAILOVER TAKEOVER";
    /// A takeover before the copies can be compared.
    LOSSLESS_STILL_LOADING = "ERR A server of this group is still loading its data, which may be the best copy. Wait until it has finished";
    /// DEBUG RELOAD NOSAVE on a primary.
    LOSSLESS_RELOAD = "ERR NOSAVE could discard acknowledged writes of this lossless primary. It needs appendonly no, and NOFLUSH or a SAVE after the last write. Omit it, or restore the snapshot with slotwise-dump";
    /// CLUSTER ADDSLOTS.
    LOSSLESS_SLOTS_ON_REPLICA = "ERR Slots can only be added to a master";
}

impl ErrorReply {
    /// CLUSTER FAILOVER TAKEOVER would overwrite a better copy.
    pub fn lossless_better_copy(node: impl std::fmt::Display) -> Self {
        Self::text(format!(
            "ERR This node has less data than {node}. Run CLUSTER FAILOVER TAKEOVER there, or stop that node to discard its data"
        ))
    }

    /// CLUSTER FAILOVER TAKEOVER while a node that is in sync is running.
    pub fn lossless_complete_copy(node: impl std::fmt::Display) -> Self {
        Self::text(format!(
            "ERR This node is not in sync, and {node} is running with all acknowledged writes. Wait until this node has caught up, \
             or stop that node to discard its data"
        ))
    }

    /// The cluster is down because this primary has not been replaced.
    pub fn lossless_no_successor(primary: impl std::fmt::Display) -> Self {
        Self::text(format!(
            "CLUSTERDOWN The cluster is down. Primary {primary} is unreachable, and replacing it needs an in-sync replica and a majority \
             of the keepers. Start the missing nodes. Only if they are stopped and lost for good, accept the loss of writes with \
             CLUSTER FAILOVER TAKEOVER on its replica with the most data"
        ))
    }

    /// A node that was started with `cluster-lossless yes`, before the mode is on.
    pub fn lossless_not_started(obstacle: &str) -> Self {
        Self::text(format!(
            "CLUSTERDOWN Lossless failover is not on yet, because {obstacle}. To serve without it, set 'cluster-lossless no'"
        ))
    }
}
