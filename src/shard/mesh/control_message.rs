//! Everything that other cores and threads can send to the control core.

use std::fs::File;
use std::sync::{Arc, mpsc};
use std::time::Instant;

use crate::acl::User;
use crate::replication::{Backlog, ChunkQueue, PeerFacts, Replid, SyncRequest};
use slotwise_foundation::config::ShutdownWay;
use slotwise_io::tls::Secured;

use super::flow::FlowEnd;
use super::message::{Accepted, BusMessage, ClientsAsk, CoreAnswer};
use super::place::Place;
use crate::replication::link::LinkEvent;
use slotwise_cluster::migration::transfer::Report;

/// A message to the control core.
pub enum ControlMessage {
    /// A question; the answer has the same ticket.
    Ask {
        /// The core that asks.
        from: u16,
        /// The asker's number for it.
        ticket: u64,
        /// The question.
        ask: ControlAsk,
    },
    /// An answer.
    Answer {
        /// The asker's number for it.
        ticket: u64,
        /// The answer.
        answer: CoreAnswer,
    },
    /// DEBUG SLEEP: neither the bus nor replication hears from a server that sleeps.
    Stall {
        /// The end of the sleep.
        until: Instant,
    },
    /// From here on the shards forward their effects through these flows, in the order of the shards.
    Flows(Box<FlowEnd>),
    /// A cut was made while the shards forwarded nothing. Everything before it in a primary's stream has
    /// been reported.
    CutWithoutStream {
        /// The cut's number.
        number: u64,
        /// The database selected in the primary's stream.
        db: u32,
    },
    /// The full sync of the cut with this number could not begin.
    CopyRefused(u64),
    /// The thread of the link with this number has an event.
    Link(u64, LinkEvent),
    /// Bytes of the stream of this link have been applied.
    Applied(u64, ChunkQueue),
    /// The stream of this link has ended.
    FeedEnded {
        /// The link.
        link: u64,
        /// The selected database.
        db: u32,
        /// It contained data that no primary sends, and cannot be continued.
        broken: bool,
    },
    /// The snapshot loaded at the start is at this offset of this stream.
    Restored {
        /// The replication ID.
        id: Replid,
        /// The offset.
        offset: u64,
        /// The selected database.
        db: u32,
        /// The stream continues with these commands: deletions of keys that had expired and were not loaded. Offsets in it
        /// begin at 1.
        ends: Box<Backlog>,
        /// Notified when the stream continues from there; dropped if there is nothing to wait for.
        begun: mpsc::Sender<()>,
    },
    /// A TLS handshake for the cluster's bus is over.
    BusSecured {
        /// The link, if this node has connected.
        link: Option<u64>,
        /// The outcome.
        secured: Box<Secured>,
    },
    /// A connection that has asked for the replication stream, with its descriptor.
    Replica(Box<Candidate>),
    /// A client waits until replicas have its writes.
    AwaitReplicas(Box<AwaitReplicas>),
    /// The client no longer waits. If it has timed out, it still gets the present count as its reply.
    StopAwaiting {
        /// Its core.
        core: u16,
        /// Its connection.
        place: Place,
        /// The number of the request to wait.
        number: u64,
    },
    /// A full sync has ended, or a part of it.
    CopyEnded {
        /// The copy's number.
        number: u64,
        /// The result.
        outcome: CopyOutcome,
    },
    /// A message for subscribers on other nodes.
    BusPublish(Box<BusMessage>),
    /// A core or a channel reports on an atomic slot migration.
    Migration(Report),
}

/// A question to the control core.
#[derive(Clone, Debug)]
pub enum ControlAsk {
    /// BACKUP.
    Backup(BackupOrder),
    /// About clients: it has the replicas.
    Clients(ClientsAsk),
    /// SAVE and BGSAVE on a replica, between two commands of its primary's stream: the first core is asked to save. The answer is
    /// `Reply` or `Failed`.
    Save {
        /// BGSAVE.
        background: bool,
        /// BGSAVE SCHEDULE.
        schedule: bool,
    },
    /// ACL SETUSER and the like.
    ChangeUsers {
        /// The change.
        change: AclChange,
        /// The client that asks.
        asker: u64,
    },
    /// A client has begun or ended MONITOR.
    SetMonitor {
        /// Its core.
        core: u16,
        /// Its id.
        client: u64,
        /// Whether it has begun.
        on: bool,
    },
    /// CONFIG SET.
    ConfigSet {
        /// Names and values.
        pairs: Vec<(Vec<u8>, Vec<u8>)>,
        /// The client is on this machine, which `enable-protected-configs local` requires.
        local: bool,
    },
    /// CONFIG REWRITE.
    ConfigRewrite {
        /// Write every directive, even those with default values: DEBUG CONFIG-REWRITE-FORCE-ALL.
        all: bool,
    },
    /// CLIENT PAUSE and UNPAUSE, for all cores.
    SetPause {
        /// The end of the pause, in milliseconds on the steady clock; zero ends it now.
        until_ms: i64,
        /// Pause only write commands.
        writes_only: bool,
        /// Answer only when all earlier commands have run on all cores. Not within EXEC, which itself holds the shards that
        /// these may need.
        waits: bool,
    },
    /// SHUTDOWN.
    Shutdown(ShutdownWay),
    /// DEBUG REPLICATE with a command that is put into the stream unchanged; `None` for DEBUG
    /// CHANGE-REPL-ID.
    DebugStream(Option<Vec<u8>>),
    /// DEBUG STALL-COMMITS: reserves a stamp that is never released.
    StallCommits,
    /// REPLICAOF. The answer is `Known` if nothing changes, and `Failed` if it is impossible.
    ReplicaOf {
        /// Host and port; `None` for NO ONE.
        primary: Option<(Vec<u8>, u16)>,
        /// The client that asks, for the log.
        client: String,
        /// The client has the name that Sentinels give their connections.
        is_sentinel: bool,
    },
    /// Answer when every core knows of all role changes requested so far.
    AwaitRole,
    /// Answer when no command that the current pause stops is running.
    AwaitPause,
    /// FAILOVER ABORT within EXEC. Writes stay paused until `ReleaseWrites`, since a REPLICAOF may follow that would lose them.
    AbortFailoverInExec,
    /// That EXEC has ended.
    ReleaseWrites,
    /// Serializes transactions that change the role but hold no shard. Answered with the `Count` of those that went first.
    LockRole,
    /// The transaction that was granted `LockRole` has ended.
    UnlockRole,
    /// Like `Replication`, but with the role that the server has after all requested changes: for an EXEC that has requested
    /// one and cannot wait for it.
    ReplicationAfterChange {
        /// A value that the answer repeats for the asker.
        note: u32,
    },
    /// SHUTDOWN ABORT. The answer is `Failed` if no shutdown is running.
    AbortShutdown,
    /// The state of replication, including everything executed so far.
    Replication {
        /// A value that the answer repeats for the asker.
        note: u32,
    },
    /// How many replicas have everything executed so far. For WAIT where blocking is not allowed.
    CountReplicas {
        /// Count only replicas that have it on disk.
        on_disk: bool,
    },
    /// FAILOVER.
    Failover(FailoverOrder),
    /// CLUSTER. Answered `Reply` or `Failed`.
    Cluster(Box<ClusterAsk>),
    /// Subcommands of CLUSTER that change slots and that a client has sent together. Answered `Each`.
    ClusterChanges(Vec<ClusterAsk>),
}

impl ControlAsk {
    /// For a request that is answered before it has taken effect on every core: the request whose answer says that it has.
    /// Waiting for that answer while holding shards can deadlock.
    pub fn barrier(&self) -> Option<ControlAsk> {
        match self {
            ControlAsk::ReplicaOf { .. }
            | ControlAsk::AbortFailoverInExec
            | ControlAsk::Failover(FailoverOrder::Abort) => Some(ControlAsk::AwaitRole),
            ControlAsk::Cluster(ask) if ask.may_change_role() => Some(ControlAsk::AwaitRole),
            ControlAsk::SetPause {
                until_ms: 1..,
                waits: false,
                ..
            } => Some(ControlAsk::AwaitPause),
            _ => None,
        }
    }
}

/// A connection that a data core passes to the control core: a replica from now on.
#[derive(Debug)]
pub struct Candidate {
    /// The connection; the receiver owns the socket.
    pub connection: Accepted,
    /// What it has said about itself (REPLCONF).
    pub facts: PeerFacts,
    /// The kind of synchronization that it asks for.
    pub request: SyncRequest,
    /// The input that was read after its request.
    pub input: Vec<u8>,
    /// When it connected, Unix milliseconds.
    pub created_ms: i64,
    /// CLIENT SETNAME.
    pub name: Vec<u8>,
    /// The user that it is logged in as.
    pub user: Arc<User>,
    /// Selected database.
    pub db: u32,
    /// HELLO 3.
    pub resp3: bool,
}

/// A subcommand of BACKUP that changes its state.
#[derive(Clone, Copy, Debug)]
pub enum BackupOrder {
    /// Begins a backup.
    Start,
    /// Completes it.
    Seal,
    /// Cancels it.
    Abort,
    /// Deletes its files.
    Cleanup,
}

/// How a full sync for replicas ended. Replicas are given by their places.
#[derive(Debug)]
pub enum CopyOutcome {
    /// These replicas have received it.
    Sent(Vec<u32>),
    /// It is in this file, which is sent to each of them.
    Written(File),
    /// It has been sent to this replica, or could not be.
    FileSent(u32, bool),
    /// It could not be made; the reason.
    Failed(String),
}

/// A request for the control core to wait, for WAIT or WAITAOF.
#[derive(Debug)]
pub struct AwaitReplicas {
    /// The client's core.
    pub core: u16,
    /// Its connection.
    pub place: Place,
    /// That core's number for it.
    pub number: u64,
    /// The number of replicas to wait for.
    pub replicas: i64,
    /// The replicas must have the writes on disk.
    pub on_disk: bool,
    /// The client's writes are known to be before this offset.
    pub offset: Option<u64>,
    /// Otherwise a stamp above those of all its writes; without one, everything written before this message counts.
    pub stamp: Option<u64>,
}

/// FAILOVER.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FailoverOrder {
    /// Make a replica the primary.
    Begin {
        /// The replica; without one, the first that is ready.
        target: Option<(String, i64)>,
        /// How long to try, in milliseconds.
        timeout_ms: Option<i64>,
        /// After that time, do it even if the replica is not ready.
        force: bool,
    },
    /// Abort a running failover.
    Abort,
}

/// A subcommand of CLUSTER for the control core.
#[derive(Clone, Debug)]
pub struct ClusterAsk {
    /// The whole request.
    pub args: Vec<Vec<u8>>,
    /// The reply has to be in RESP3.
    pub resp3: bool,
    /// How the client is connected, which decides the addresses in the reply.
    pub transport: slotwise_cluster::address::Transport,
    /// It comes from this replica's primary.
    pub from_primary: bool,
    /// Whether the replicas have it.
    pub replication: Replicated,
    /// The sender may hold shards, so the control core must not wait for any.
    pub in_transaction: bool,
    /// In a transaction: the keys that it depends on, counted on the held shards.
    pub held_keys: usize,
    /// A later command of its transaction assigns slots or takes an epoch.
    pub is_continued: bool,
}

/// How far a CLUSTER SETSLOT has been replicated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replicated {
    /// It is not in the replication stream.
    No,
    /// It is in the stream.
    Yes,
    /// Some replica has not acknowledged it in time.
    TimedOut,
}

impl ClusterAsk {
    fn may_change_role(&self) -> bool {
        let subcommand = self.args.get(1).map_or(&[][..], Vec::as_slice);
        !self.from_primary
            && ["REPLICATE", "RESET", "FAILOVER"]
                .iter()
                .any(|name| subcommand.eq_ignore_ascii_case(name.as_bytes()))
    }
}

/// A change of the users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AclChange {
    /// Create or change a user.
    SetUser {
        /// Its name.
        name: Vec<u8>,
        /// The rules, as the client gave them.
        rules: Vec<Vec<u8>>,
    },
    /// Delete these users; the answer is how many existed.
    DelUser(Vec<Vec<u8>>),
    /// Create or change a role.
    SetRole {
        /// The name of the role.
        name: Vec<u8>,
        /// The rules, as the client gave them.
        rules: Vec<Vec<u8>>,
    },
    /// Delete these roles; the answer is how many existed.
    DelRole(Vec<Vec<u8>>),
    /// Replace all users and roles by those in the ACL file.
    Load,
    /// Write all users and roles to the ACL file.
    Save,
}
