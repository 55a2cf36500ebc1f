//! Texts of CLUSTER's subcommands that name a node or a slot.

use super::{ErrorReply, printed};

texts! {
    /// A query over all keys, on a node that has only some of the slots.
    QUERY_LACKS_SLOTS = "ERR This command needs the keys of all hash slots, and this cluster node serves only some of them. Queries across nodes need all slots assigned, and no Redis, Valkey or older Slotwise node with slots";
    /// A query that needs other nodes and cannot wait for them.
    QUERY_CANNOT_WAIT = "ERR This command needs the keys of other cluster nodes, so it is not allowed in MULTI or a script";
    /// The nodes' claims do not cover each slot once.
    TOPOLOGY_CHANGED = "TRYAGAIN The cluster nodes do not agree on the owners of the hash slots";
    /// Another node has another index of that name, or none.
    INDEX_DIFFERS = "TRYAGAIN The cluster nodes do not agree on the definition of the index";
    /// A node was downgraded while a query ran.
    QUERY_PHASES_DIFFER = "TRYAGAIN A cluster node has changed its version during the query";
    /// The workers are overloaded, or cannot be started.
    NO_QUERY_THREAD = "ERR No thread is available for requests to other cluster nodes";
    /// A cursor that loads its fields from this node, which had all their slots.
    CURSOR_SLOTS_MOVED = "ERR Hash slots have moved since the cursor was opened. Run the aggregation again";
    /// A payload that cannot be decoded.
    NODE_MESSAGE = "ERR Invalid or unsupported message between cluster nodes";
    /// An internal command from a client.
    NODES_ONLY = "ERR This command is only for connections between cluster nodes";
    /// A query over keys of which some may be on another node.
    QUERY_DURING_MIGRATION = "TRYAGAIN This command needs all keys of a hash slot that is being migrated";
    /// MIGRATE in EXEC, which cannot wait for another MIGRATE.
    KEY_IS_MIGRATING = "TRYAGAIN Another MIGRATE is moving one of these keys";
    /// The intents of a MIGRATE must be committed before it sends keys, which a transaction prevents.
    MIGRATE_IN_MULTI = "ERR In lossless mode, MIGRATE cannot move keys of a migrating slot within MULTI. Send it outside the transaction";
    /// A failover could undo the transaction's write after the target has received it.
    MIGRATE_AFTER_WRITE = "ERR In lossless mode, MIGRATE cannot follow a write within MULTI. Send it outside the transaction";
    /// A cluster query could see a key twice.
    QUERY_AFTER_FAILED_MIGRATE = "TRYAGAIN An interrupted MIGRATE may have left keys on two nodes. Repeat it, or run redis-cli --cluster fix";
    /// A client has sent MIGRATE-INTENT.
    INTENT_IS_INTERNAL = "ERR MIGRATE-INTENT is only accepted from a primary or an append-only file";
    /// A RESTORE whose sender has lost the slot, or has gained it too recently.
    STALE_SOURCE = "TRYAGAIN The source of this key is not the known owner of its hash slot";
    /// A key of a slot that no node owns.
    SLOT_NOT_SERVED = "CLUSTERDOWN Hash slot not served";
    /// Keys of several slots in one request.
    CROSS_SLOT = "CROSSSLOT Keys in request don't hash to the same slot";
    /// Several keys of a slot under way, not all of them here.
    TRY_AGAIN = "TRYAGAIN Multiple keys request during rehashing of slot";
    /// The cluster is down.
    CLUSTER_DOWN = "CLUSTERDOWN The cluster is down";
    /// The cluster is down, and cluster-allow-reads-when-down lets reads pass.
    CLUSTER_DOWN_READ_ONLY = "CLUSTERDOWN The cluster is down and only accepts read commands";
    /// A cluster command without `cluster-enabled`.
    CLUSTER_DISABLED = "ERR This instance has cluster support disabled";
    /// SELECT of another database than the first, in cluster mode.
    CLUSTER_SELECT = "ERR SELECT is not allowed in cluster mode";
    /// SWAPDB in cluster mode.
    CLUSTER_SWAPDB = "ERR SWAPDB is not allowed in cluster mode";
    /// MOVE in cluster mode.
    CLUSTER_MOVE = "ERR MOVE is not allowed in cluster mode";
    /// COPY to another database than the first, in cluster mode.
    CLUSTER_COPY = "ERR Copying to another database is not allowed in cluster mode";
    /// REPLICAOF in cluster mode.
    CLUSTER_REPLICAOF = "ERR REPLICAOF not allowed in cluster mode.";
    /// FAILOVER in cluster mode.
    CLUSTER_FAILOVER = "ERR FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead.";
    /// A script that has said that it does not run in cluster mode.
    SCRIPT_NO_CLUSTER = "ERR Can not run script on cluster, 'no-cluster' flag is set.";
    /// A slot that is no number from 0 to 16383.
    INVALID_SLOT = "ERR Invalid or out of range slot";
    /// CLUSTER SLOT-STATS ORDERBY without a metric that there is (Valkey 8.0).
    STATS_METRIC = "ERR Unrecognized sort metric for ORDERBY.";
    /// CLUSTER SLOT-STATS with a LIMIT out of range (Valkey 8.0).
    STATS_LIMIT = "ERR Limit has to lie in between 1 and 16384 (maximum number of slots).";
    /// CLUSTER SLOT-STATS with two limits or two orders (Valkey 8.0).
    STATS_REPEATED = "ERR Multiple filters of the same type are disallowed.";
    /// CLUSTER COUNTKEYSINSLOT past the last slot.
    INVALID_SLOT_TO_COUNT = "ERR Invalid slot";
    /// CLUSTER GETKEYSINSLOT past the last slot or of a negative number of keys.
    INVALID_SLOT_OR_KEYS = "ERR Invalid slot or number of keys";
    /// CLUSTER FLUSHSLOTS with keys.
    FLUSHSLOTS_NOT_EMPTY = "ERR DB must be empty to perform CLUSTER FLUSHSLOTS.";
    /// CLUSTER SET-CONFIG-EPOCH in company.
    CONFIG_EPOCH_NOT_ALONE = "ERR The user can assign a config epoch only when the node does not know any other node.";
    /// CLUSTER SET-CONFIG-EPOCH for the second time.
    CONFIG_EPOCH_IS_SET = "ERR Node config epoch is already non-zero";
    /// CLUSTER FORGET of this node.
    FORGET_MYSELF = "ERR I tried hard but I can't forget myself...";
    /// CLUSTER FORGET of a replica's primary.
    FORGET_PRIMARY = "ERR Can't forget my master!";
    /// CLUSTER FORGET of a running node that has taken slots in the last seconds.
    FORGET_NEW_OWNER = "ERR Can't forget a node that has just taken over slots. Move them to another node first.";
    /// CLUSTER REPLICATE of this node.
    REPLICATE_MYSELF = "ERR Can't replicate myself";
    /// CLUSTER REPLICATE of a replica.
    REPLICATE_REPLICA = "ERR I can only replicate a master, not a replica.";
    /// CLUSTER REPLICATE by a primary with slots or keys.
    REPLICATE_NOT_EMPTY = "ERR To set a master the node must be empty and without assigned slots.";
    /// CLUSTER REPLICAS of a replica.
    NOT_A_PRIMARY = "ERR The specified node is not a master";
    /// CLUSTER FAILOVER on a primary.
    CLUSTER_FAILOVER_OF_PRIMARY = "ERR You should send CLUSTER FAILOVER to a replica";
    /// CLUSTER FAILOVER of an unknown primary.
    FAILOVER_UNKNOWN_PRIMARY = "ERR I'm a replica but my master is unknown to me";
    /// CLUSTER FAILOVER of a primary that cannot be asked.
    FAILOVER_PRIMARY_DOWN = "ERR Master is down or failed, please use CLUSTER FAILOVER FORCE";
    /// CLUSTER RESET of a primary with keys.
    RESET_NOT_EMPTY = "ERR CLUSTER RESET can't be called with master nodes containing keys";
    /// CLUSTER SETSLOT on a replica. redis-cli compares it whole.
    SETSLOT_ON_REPLICA = "ERR Please use SETSLOT only with masters.";
    /// CLUSTER SETSLOT with a node that is a replica.
    SETSLOT_TARGET_REPLICA = "ERR Target node is not a master";
    /// CLUSTER SETSLOT that ends with TIMEOUT.
    SETSLOT_TIMEOUT_MISSING = "ERR Missing timeout value";
    /// CLUSTERSCAN with a malformed cursor.
    INVALID_CLUSTER_CURSOR = "ERR Invalid cursor";
    /// CLUSTERSCAN with a cursor of another slot than SLOT names.
    CURSOR_SLOT_MISMATCH = "ERR Cursor slot mismatch with SLOT argument";
    /// CLUSTER SETSLOT with other words.
    SETSLOT_ACTION = "ERR Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP";
}

const SUPERSEDED: &str = "TRYAGAIN This request is superseded by a MIGRATE with fencing token ";

impl ErrorReply {
    /// SORT with a BY or GET pattern that may leave the slot. Redis 7.2 does not look at hash tags, and refuses all patterns.
    pub fn cluster_sort(option: &str, knows_tags: bool) -> Self {
        let reason = if knows_tags {
            " when keys formed by the pattern may be in different slots"
        } else {
            ""
        };
        Self::text(format!(
            "ERR {option} option of SORT denied in Cluster mode{reason}."
        ))
    }

    /// A request of MIGRATE has arrived after one with a higher fencing token.
    pub fn superseded(token: i64) -> Self {
        Self::text(format!("{SUPERSEDED}{token}"))
    }

    /// The token in a reply line, if that is the error of [`ErrorReply::superseded`].
    pub fn superseding_token(line: &[u8]) -> Option<i64> {
        let token = line
            .strip_prefix(b"-")?
            .strip_prefix(SUPERSEDED.as_bytes())?;
        crate::base::number::parse_i64(token.trim_ascii_end())
    }

    /// A node that a command needs cannot be used.
    pub fn node_unavailable(code: &str, (host, port): (&str, u16), reason: &str) -> Self {
        Self::text(format!(
            "{code} This command needs cluster node {host}:{port}: {reason}"
        ))
    }

    /// A change of the catalog that some nodes may have applied.
    pub fn change_unconfirmed(cause: ErrorReply) -> Self {
        Self::text([b"ERR Not all cluster nodes have confirmed the change, but it may still take effect: ", cause.as_bytes()].concat())
    }

    /// CLUSTER subcommands with a node that is not known.
    pub fn unknown_node(id: &[u8]) -> Self {
        Self::text([b"ERR Unknown node ", printed(id, usize::MAX)].concat())
    }

    /// DEBUG CLUSTERLINK KILL of links that are neither opened nor accepted.
    pub fn debug_link_direction(word: &[u8]) -> Self {
        Self::text([b"ERR Unknown direction ", printed(word, usize::MAX)].concat())
    }

    /// CLUSTER SETSLOT MIGRATING and IMPORTING with a node that is not known.
    pub fn setslot_unknown_node(id: &[u8]) -> Self {
        Self::text([b"ERR I don't know about node ", printed(id, usize::MAX)].concat())
    }

    /// CLUSTER SETSLOT MIGRATING of a slot of another node.
    pub fn not_the_owner(slot: u16) -> Self {
        Self::text(format!("ERR I'm not the owner of hash slot {slot}"))
    }

    /// CLUSTER SETSLOT IMPORTING of an own slot.
    pub fn already_the_owner(slot: u16) -> Self {
        Self::text(format!("ERR I'm already the owner of hash slot {slot}"))
    }

    /// CLUSTER SETSLOT NODE of a slot with keys to another node.
    pub fn slot_has_keys(slot: u16) -> Self {
        Self::text(format!(
            "ERR Can't assign hashslot {slot} to a different node while I still hold keys for this hash slot."
        ))
    }

    /// CLUSTER ADDSLOTS of a slot that has an owner.
    pub fn slot_is_busy(slot: u16) -> Self {
        Self::text(format!("ERR Slot {slot} is already busy"))
    }

    /// CLUSTER DELSLOTS of a slot that has none.
    pub fn slot_is_unassigned(slot: u16) -> Self {
        Self::text(format!("ERR Slot {slot} is already unassigned"))
    }

    /// CLUSTER ADDSLOTS and DELSLOTS of a slot twice.
    pub fn slot_is_repeated(slot: u16) -> Self {
        Self::text(format!("ERR Slot {slot} specified multiple times"))
    }

    /// CLUSTER ADDSLOTSRANGE and DELSLOTSRANGE of a range that runs backwards.
    pub fn slot_range(first: u16, last: u16) -> Self {
        Self::text(format!(
            "ERR start slot number {first} is greater than end slot number {last}"
        ))
    }

    /// CLUSTER SLOT-STATS SLOTSRANGE of a range that runs backwards (Valkey 8.0).
    pub fn stats_range(first: u16, last: u16) -> Self {
        Self::text(format!(
            "ERR Start slot number {first} is greater than end slot number {last}"
        ))
    }

    /// CLUSTER SET-CONFIG-EPOCH below zero.
    pub fn invalid_config_epoch(epoch: i64) -> Self {
        Self::text(format!("ERR Invalid config epoch specified: {epoch}"))
    }

    /// CLUSTER MEET with a client port that is no number.
    pub fn meet_port(port: &[u8]) -> Self {
        let text = b"ERR Invalid base port specified: ";
        Self::text([&text[..], printed(port, usize::MAX)].concat())
    }

    /// CLUSTER MEET with a bus port that is no number.
    pub fn meet_bus_port(port: &[u8]) -> Self {
        let text = b"ERR Invalid bus port specified: ";
        Self::text([&text[..], printed(port, usize::MAX)].concat())
    }

    /// CLUSTER MEET of an address that is none, or of ports out of range.
    pub fn meet_address(ip: &[u8], port: &[u8]) -> Self {
        let text = b"ERR Invalid node address specified: ";
        let (ip, port) = (printed(ip, usize::MAX), printed(port, usize::MAX));
        Self::text([&text[..], ip, b":", port].concat())
    }
}
