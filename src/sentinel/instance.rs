//! One watched server: what all of them have in common, and what only replicas and other Sentinels have.

use super::address::Address;

/// The role that this Sentinel expects a server to have, with its word in events and files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The primary.
    Primary,
    /// A replica of it.
    Replica,
    /// Another Sentinel that watches it.
    Sentinel,
}

impl Kind {
    pub fn word(self) -> &'static str {
        match self {
            Kind::Primary => "master",
            Kind::Replica => "slave",
            Kind::Sentinel => "sentinel",
        }
    }
}

/// What all watched servers have in common.
#[derive(Debug)]
pub(super) struct Instance {
    pub kind: Kind,
    pub address: Address,
    /// The id that the server reports. A server has a new one after each start, a Sentinel never.
    pub runid: Option<String>,
    /// Its connections.
    pub link: u64,
    /// When it was last sent a hello.
    pub told_at: i64,
    /// It does not answer, as far as this Sentinel can tell.
    pub is_down: bool,
    /// When it was last found to be down; zero for never.
    pub down_since: i64,
    /// When INFO last came; zero for never.
    pub info_at: i64,
    /// The text of that INFO.
    pub info: Option<Vec<u8>>,
    /// The role that it reports.
    pub role: Kind,
    /// Since when it has reported that role.
    pub role_since: i64,
    /// It was asked to end a script that keeps it busy.
    pub script_killed: bool,
    /// It reports a FAILOVER in progress, so it blocks writes and PUBLISH, and rejects SLAVEOF.
    pub is_failing_over: bool,
}

impl Instance {
    pub fn new(kind: Kind, address: Address, link: u64, now: i64) -> Instance {
        Instance {
            kind,
            address,
            runid: None,
            link,
            told_at: now,
            is_down: false,
            down_since: 0,
            info_at: 0,
            info: None,
            role: kind,
            role_since: now,
            script_killed: false,
            is_failing_over: false,
        }
    }
}

/// How far a replica has been switched to its new primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reconfigured {
    /// It has not been told.
    No,
    /// It was told at this moment.
    Sent(i64),
    /// It follows the new primary and does not have the data yet.
    InProgress,
    /// It has the data.
    Done,
}

/// A replica.
#[derive(Debug)]
pub(super) struct Replica {
    pub it: Instance,
    /// `replica-priority`: the lowest is promoted first, zero never.
    pub priority: i64,
    /// `replica-announced`.
    pub is_announced: bool,
    /// For how long its link to the primary has been down; zero when it is up.
    pub link_down_ms: i64,
    /// The primary that it follows, as it reports.
    pub primary_host: Option<String>,
    pub primary_port: u16,
    pub link_is_up: bool,
    /// Its offset in the stream.
    pub offset: u64,
    /// Since when it has followed that primary.
    pub follows_since: i64,
    /// It was chosen to become the primary.
    pub is_promoted: bool,
    pub reconfigured: Reconfigured,
    /// It must still answer the transaction that sets its role. INFO is no proof: a handover changes the role without
    /// saving it or disconnecting clients.
    pub needs_role: bool,
}

impl Replica {
    pub fn new(it: Instance, now: i64) -> Replica {
        Replica {
            it,
            priority: 100,
            is_announced: true,
            link_down_ms: 0,
            primary_host: None,
            primary_port: 0,
            link_is_up: false,
            offset: 0,
            follows_since: now,
            is_promoted: false,
            reconfigured: Reconfigured::No,
            needs_role: false,
        }
    }
}

/// Another Sentinel that watches the same primary.
#[derive(Debug)]
pub(super) struct Peer {
    pub it: Instance,
    /// When it last said hello.
    pub hello_at: i64,
    /// When it last answered whether the primary is down.
    pub said_at: i64,
    /// What it answered.
    pub says_down: bool,
    /// Its vote, and the epoch of that.
    pub vote: Option<String>,
    pub vote_epoch: u64,
}

impl Peer {
    pub fn new(it: Instance, now: i64) -> Peer {
        Peer {
            it,
            hello_at: now,
            said_at: now,
            says_down: false,
            vote: None,
            vote_epoch: 0,
        }
    }
}
