//! What a replica says of itself before it asks for the stream (REPLCONF), and what it then asks for (PSYNC, SYNC).

use super::Replid;
use slotwise_cluster::lossless::policy::LinkToken;
use slotwise_cluster::migration::Message;
use slotwise_store::persistence::rdb::Dialect;
use slotwise_store::persistence::status::Purpose;

/// What a full copy holds, for replicas that want less than everything (`rdb-filter-only`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Filter {
    /// Keys.
    pub data: bool,
    /// Function libraries.
    pub functions: bool,
}

impl Default for Filter {
    fn default() -> Self {
        Filter {
            data: true,
            functions: true,
        }
    }
}

impl Filter {
    /// Whether the copy is the usual one.
    pub fn is_everything(&self) -> bool {
        self.data && self.functions
    }
}

/// The kind of copy that a replica wants. Replicas that want the same kind share one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// The parts of it.
    pub filter: Filter,
    /// How it has hashes in which fields expire.
    pub dialect: Dialect,
    /// Writes may wait for a backup but never for a replica, so the two do not share a snapshot.
    pub purpose: Purpose,
}

/// See the head of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerFacts {
    /// The port it serves on; 0 when it has not said.
    pub port: u16,
    /// The address under which it wants to be known; empty means that of its connection.
    pub ip: String,
    /// It finds the end of a copy by a mark, so no length needs to be known.
    pub takes_marked: bool,
    /// It knows that a history may have two names.
    pub knows_two_histories: bool,
    /// It wants the copy and nothing after it.
    pub copy_only: bool,
    /// It is this server's BACKUP command, which gets the stream but never counts as a replica.
    pub is_local_backup: bool,
    /// The parts of the copy that it wants.
    pub filter: Filter,
    /// It has identified itself as Slotwise.
    pub is_slotwise: bool,
    /// It reads what Valkey 9.0 writes.
    pub reads_valkey: bool,
    /// It offers the RDB channel of Redis 8.
    pub is_redis_8: bool,
    /// It accepts CLUSTER SETSLOT from its primary, as Valkey 8.0 does.
    pub takes_setslot: bool,
    /// What it has presented in lossless mode.
    pub token: Option<LinkToken>,
}

impl PeerFacts {
    /// Whether it is Valkey 9 or later.
    pub fn is_valkey(&self) -> bool {
        self.reads_valkey && !self.is_slotwise
    }

    /// Whether it fetches the data for a backup.
    pub fn is_backup(&self) -> bool {
        self.copy_only || self.is_local_backup
    }

    /// The kind of copy that it wants.
    pub fn wanted(&self) -> Wanted {
        // Slotwise reads both forms, and so can share a copy with Redis.
        let dialect = match self.is_valkey() {
            true => Dialect::Valkey,
            false => Dialect::Redis,
        };
        Wanted {
            filter: self.filter,
            dialect,
            purpose: match self.is_backup() {
                true => Purpose::Backup,
                false => Purpose::Sync,
            },
        }
    }
}

/// How a replica asks for the stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SyncRequest {
    /// SYNC: a full copy, and no talk about offsets.
    Legacy,
    /// PSYNC.
    Partial {
        /// The history it follows, as it wrote it: `?` for none.
        id: Vec<u8>,
        /// The number of the first byte it lacks.
        from: i64,
        /// It hands over: this server is to be the primary (FAILOVER).
        takes_over: bool,
    },
    /// No replica, but the other node of an atomic slot migration.
    Slots(SlotsRequest),
}

/// The first request on a connection that another node has opened for a migration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SlotsRequest {
    /// AUTH as Redis's internal user, with this password. The connection can do nothing but migrate slots.
    Auth(Vec<u8>),
    /// CLUSTER SYNCSLOTS.
    Message(Box<Message>),
}

impl SyncRequest {
    /// The history it asks for, if it names one.
    pub fn history(&self) -> Option<Replid> {
        match self {
            SyncRequest::Legacy | SyncRequest::Slots(_) => None,
            SyncRequest::Partial { id, .. } => Replid::parse(id),
        }
    }
}
