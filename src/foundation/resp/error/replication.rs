//! Errors of replication and failover commands.

use super::ErrorReply;

texts! {
    /// WAITAOF for the own log, of which there is none.
    WAITAOF_NO_LOG = "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.";
    /// WAITAOF on a replica.
    WAITAOF_ON_REPLICA = "ERR WAITAOF cannot be used with replica instances. Please also note that writes to replicas are just local and are not propagated.";
    /// WAIT on a replica.
    WAIT_ON_REPLICA = "ERR WAIT cannot be used with replica instances. Please also note that since Redis 4.0 if a replica is configured to be writable (which is not the default) writes to replicas are just local and are not propagated.";
    /// A write while too few replicas are well.
    NO_REPLICAS = "NOREPLICAS Not enough good replicas to write.";
    /// PSYNC or SYNC behind commands whose replies have not left.
    SYNC_WITH_OUTPUT = "ERR SYNC and PSYNC are invalid with pending output";
    /// PSYNC while this primary hands over.
    SYNC_WHILE_FAILING_OVER = "NOMASTERLINK Can't SYNC while failing over";
    /// PSYNC to a node in lossless mode that does not know its role, or with a token for another node or epoch.
    SYNC_FENCED = "NOMASTERLINK This node is not the primary of that epoch";
    /// PSYNC to a replica that has lost its primary.
    SYNC_WITHOUT_PRIMARY = "NOMASTERLINK Can't SYNC while not connected with my master";
    /// PSYNC ... FAILOVER to a primary.
    FAILOVER_OF_PRIMARY = "ERR PSYNC FAILOVER can't be sent to a master.";
    /// PSYNC ... FAILOVER of another history.
    FAILOVER_OF_OTHERS = "ERR PSYNC FAILOVER replid must match my replid.";
    /// A copy of some things for a replica that must know its length.
    FILTER_WITHOUT_MARK = "ERR Filtered replica requires EOF capability";
    /// REPLCONF rdb-filter-only with a quote left open.
    MISSING_FILTER = "ERR Missing rdb-filter-only values";
    /// A full sync that could not start.
    SYNC_FAILED = "ERR BGSAVE failed, replication can't continue";
    /// FAILOVER TIMEOUT of zero or less.
    FAILOVER_TIMEOUT = "ERR FAILOVER timeout must be greater than 0";
    /// FAILOVER ABORT without one.
    NO_FAILOVER = "ERR No failover in progress.";
    /// A second FAILOVER.
    FAILOVER_UNDER_WAY = "ERR FAILOVER already in progress.";
    /// FAILOVER on a replica.
    FAILOVER_OF_REPLICA = "ERR FAILOVER is not valid when server is a replica.";
    /// FAILOVER without replicas.
    FAILOVER_WITHOUT_REPLICAS = "ERR FAILOVER requires connected replicas.";
    /// FAILOVER FORCE without saying when and to whom.
    FAILOVER_FORCE = "ERR FAILOVER with force option requires both a timeout and target HOST and IP.";
    /// FAILOVER TO an address that is not a replica.
    FAILOVER_TO_STRANGER = "ERR FAILOVER target HOST and PORT is not a replica.";
    /// FAILOVER TO a replica that has not got all data.
    FAILOVER_TO_NEWCOMER = "ERR FAILOVER target replica is not online.";
}
