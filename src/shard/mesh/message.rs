//! Everything that is sent to a data core, but for requests and what belongs to them (`part.rs`).
//!
//! Transactions are in `transaction/`, and messages to the control core in `control_message.rs`.

use std::any::Any;
use std::os::fd::RawFd;
use std::sync::{Arc, mpsc};
use std::time::Instant;

use super::preload::{Requester, ValueRead, WantedKey};
use crate::acl::Users;
use crate::pubsub::{Invalidation, Publication, Subscription, Whereabouts};
use crate::replication::Cut;
use crate::replication::commit::Dependency;
use crate::replication::report::Report;
use slotwise_cluster::notices::Notice;
use slotwise_cluster::rebalance::message::Loads;
use slotwise_cluster::{SlotMap, SlotSet};
use slotwise_foundation::base::in_flight::{Buffered, Reserved};
use slotwise_foundation::base::slot::Slot;
use slotwise_foundation::config::Config;
use slotwise_io::tls::{Peer, Stream};
use slotwise_store::keyspace::Keyspace;
use slotwise_store::keyspace::blocked::Waiter;
use slotwise_store::keyspace::watch::WatchToken;
use slotwise_store::persistence::aof::log::Log;
use slotwise_store::persistence::aof::set::Rewrite;
use slotwise_store::persistence::flow::Shipment;
use slotwise_store::persistence::snapshot::StreamPlace;

use super::control_message::ControlAsk;
use super::place::Place;
use crate::replication::link::FeedMessage;
use slotwise_cluster::migration::transfer::Order;

/// A key of a WATCH that cannot gather its shards, because a script is over its time limit. The holder of its shard registers it.
#[allow(missing_docs)]
pub struct LateWatch {
    pub requester: Requester,
    pub token: Arc<WatchToken>,
    pub key: WantedKey,
    pub deadline_ms: i64,
}

/// A rare message to a data core.
pub enum CoreMessage {
    /// A connection to serve.
    Accept(Accepted),
    /// The receiver passes clients on to another core, as far as it has any that can be moved.
    MoveClients {
        /// The core that serves them from then on.
        to: u16,
        /// Number of clients, at most.
        count: u32,
    },
    /// Clients that another core has served so far, in a type that only the engine knows.
    TakeOver(Box<dyn Any + Send>),
    /// A client that had this place and has left the receiver is served again: the input that it had sent before has run.
    Settled(Place),
    /// A question; the answer has the same ticket.
    Ask {
        /// The core that asks.
        from: u16,
        /// The asker's number for it.
        ticket: u64,
        /// The question.
        ask: CoreAsk,
    },
    /// An answer.
    Answer {
        /// The asker's number for it.
        ticket: u64,
        /// The answer.
        answer: CoreAnswer,
    },
    /// A script has tried to write on this replica of a group. The core that serves its client closes the connection.
    DismissWriter {
        /// The ID of the client.
        client_id: u64,
    },
    /// A client no longer watches these keys of the receiver's shard.
    Forget {
        /// Its watch.
        token: Arc<WatchToken>,
        /// Database and key.
        keys: Vec<(u32, Box<[u8]>)>,
    },
    /// A client is no longer blocked: remove its waiter from the keys of the receiver's shard.
    RemoveWaiter(Arc<Waiter>),
    /// A blocked client of the receiver has been served.
    Served {
        /// Its connection.
        place: Place,
        /// The waiter of the command that was blocked.
        waiter: Arc<Waiter>,
        /// The reply, and what it needs in lossless mode.
        reply: (Arc<SharedReply>, Dependency),
    },
    /// A long command has released the key with this hash.
    Unlocked(super::locks::Lock),
    /// All participants of a transaction that the receiver began have arrived.
    Complete,
    /// Memory is used up and the receiver has good candidates for eviction. It checks its memory every turn.
    Evict,
    /// Keys of the receiver's shard, whose values a connection needs in memory.
    Preload(Requester, Vec<WantedKey>),
    /// One of those reads has ended.
    ValueRead(Box<ValueRead>),
    /// All of them have, for a connection of the receiver.
    Preloaded(Place),
    /// The receiver's shard has a new [`LateWatch`].
    LateWatch,
    /// All such keys of a connection of the receiver are registered.
    Watched(Place),
    /// Messages to clients of the receiver, in order.
    Push(Vec<Push>, Durability),
    /// From the receiver itself: the messages that precede the replies of this connection's batch are written.
    Marked(Place),
    /// A new term of lossless mode has begun (`replication/commit.rs`).
    TermChanged,
    /// The sender has passed on the pushes that these connections of the receiver have caused.
    PushAck(Vec<Place>),
    /// The sender is about to publish: the receiver answers when it has handled the input that came before.
    DrainInput {
        /// The core that asks.
        from: u16,
        /// That core's number for the question.
        number: u64,
    },
    /// The answer to `DrainInput`.
    InputDrained {
        /// The number of the question.
        number: u64,
    },
    /// Lines for the MONITOR clients of this core.
    Monitor {
        /// The core and ID of all clients that were monitoring when the commands ran.
        monitors: Arc<Vec<(u16, u64)>>,
        /// The lines, as RESP.
        lines: Arc<SharedReply>,
        /// In lossless mode: what they need, and a token that lives until the writes of their commands have stamps.
        hold: (Dependency, std::sync::Weak<()>),
    },
    /// DEBUG SLEEP on another core: the receiver stops serving until the same time.
    Stall {
        /// The end of the sleep.
        until: Instant,
    },
    /// Keys from a file for the receiver's shard.
    Load(Shipment),
    /// New append-only files have been created: the receiver cuts all shards.
    CutLogs(Box<Rewrite>),
    /// To the first core: make a cut through all shards and mark it in the replication stream.
    CutStream(Box<Cut>),
    /// The rewrite is complete: everything logged before the shard's current file is now in a base file.
    CloseReplacedLogs,
    /// To the first core: a client in WAITAOF waits until everything logged so far is on disk.
    AwaitSync(Box<SyncWaiter>),
    /// The answer: whether it is on disk. After `false`, `true` follows.
    SyncStatus(Box<SyncWaiter>, bool),
    /// From now on the receiver's shard logs its changes here.
    KeepLog(Box<Log>),
    /// The keys of the receiver's shard, recovered from files.
    Adopt(Box<Keyspace>),
    /// Reply when everything that was sent before has reached the receiver's shard.
    Arrived(mpsc::Sender<()>),
    /// A load has begun or ended: the receiver reads the state again (`persistence/loading.rs`).
    LoadingChanged,
    /// To the core that applies the stream of a primary.
    Feed(FeedMessage),
    /// To the first core: prepare all shards for a full sync.
    BeginCopy {
        /// Delete the present data at once; otherwise it stays until the copy is complete.
        empties: bool,
        /// Refuse commands that need the data until the copy is complete.
        refuses: bool,
        /// Notified when the shards are ready.
        done: mpsc::Sender<()>,
    },
    /// To the first core: write this replica's safety copy. The channel receives the outcome. It is dropped while an AOF rewrite is
    /// running, and the request must then be repeated.
    SaveSafetyCopy(mpsc::Sender<std::io::Result<()>>),
    /// To the first core: the copy is complete and replaces the data, or was given up.
    EndCopy {
        /// It is complete.
        whole: bool,
        /// Notified when the copy has replaced the data.
        done: mpsc::Sender<()>,
    },
    /// A link from the receiver to another server is connected, or could not be (MIGRATE).
    Linked {
        /// Its place among the connections.
        place: Place,
        /// `None` if connecting has failed.
        link: Option<Stream>,
    },
    /// The work outside the event loop for which this connection's request is suspended has ended.
    Resume(Place),
    /// A connection that has waited for the allowance may proceed.
    Granted(Place, Reserved),
    /// From the control core: how many replicas have the client's writes.
    ReplicasHave {
        /// Its connection.
        place: Place,
        /// The number of the request to wait.
        number: u64,
        /// The number of replicas, and the offset.
        have: Have,
    },
    /// Export, import or delete the keys of slots.
    Transfer(Order),
    /// To the first core: delete all data.
    DropAllKeys,
    /// To the first core: drop the search definitions of the cluster that this node has left.
    DropSharedCatalog,
    /// To the first core: a message from another node, for all subscribers here.
    BusDeliver(Box<BusMessage>),
    /// The server ends: send the replies that are ready, and stop.
    Stop,
}

impl CoreMessage {
    /// Whether it has pushes for clients.
    pub fn is_push(&self) -> bool {
        matches!(self, CoreMessage::Push(..))
    }
}

/// A message to subscribers on other nodes, or from another node.
#[derive(Clone, Debug)]
pub struct BusMessage {
    /// It is for a sharded channel.
    pub is_sharded: bool,
    /// The channel.
    pub channel: Box<[u8]>,
    /// The message.
    pub message: Box<[u8]>,
}

/// What the control core reports for a client in WAIT or WAITAOF.
#[derive(Clone, Copy, Debug)]
pub struct Have {
    /// Number of replicas that have the client's writes.
    pub replicas: usize,
    /// The offset that was asked for, if all of the client's writes are known to be before it.
    pub offset: Option<u64>,
}

/// A client in WAITAOF.
#[derive(Clone, Copy, Debug)]
pub struct SyncWaiter {
    /// Its home core.
    pub core: u16,
    /// Its connection there.
    pub place: Place,
    /// The number of its wait.
    pub number: u64,
    /// It requires the local fsync, and does not only report it.
    pub blocks: bool,
}

/// A message that clients get without having asked for it.
#[derive(Clone, Debug)]
pub enum Push {
    /// To all subscribers of the receiving core.
    Publication(Arc<Publication>),
    /// To the other nodes of the cluster.
    Bus(Box<BusMessage>),
    /// A client's subscription begins or ends between the messages before and after this.
    Subscription(Place, Subscription),
    /// A subscription to keyspace notifications begins or ends on some core.
    Listener(Subscription),
    /// To one client: confirmations, or a reply that follows them.
    Output(Place, Vec<u8>),
    /// A request that has changed subscriptions or tracking has taken effect.
    Confirmed(Place),
    /// A subscriber's batch takes effect: its replies belong between the messages before and after this.
    ReplyMark(Place),
    /// To one client: keys are no longer valid.
    Invalidation {
        /// The client.
        place: Place,
        /// The core and place of the client that has read the keys, if it redirects its invalidations to this one.
        on_behalf_of: Option<(u16, Place)>,
        /// The keys.
        invalidation: Arc<Invalidation>,
        /// The client that has changed them; zero if they have expired or were evicted.
        writer: u64,
    },
    /// The receiver answers when it has passed on the pushes before this one.
    AckRequest(Writer),
    /// The client to which this one redirects has disconnected.
    RedirectBroken {
        /// The client.
        place: Place,
    },
}

/// What must be durable before pushes reach their clients.
#[derive(Clone, Default)]
pub struct Durability {
    /// The last split transaction on the shards that have caused them; zero for none.
    pub commit: u64,
    /// What they need in lossless mode.
    pub replicas: Dependency,
}

impl Durability {
    /// Adds what other pushes need.
    pub fn merge(&mut self, other: &Durability) {
        self.commit = self.commit.max(other.commit);
        self.replicas.merge(other.replicas);
    }
}

/// A connection that waits until the pushes that it has caused are passed on.
#[derive(Clone, Copy, Debug)]
pub struct Writer {
    /// Its core.
    pub home: u16,
    /// Its place there.
    pub place: Place,
    /// Its client's id.
    pub client: u64,
}

impl Push {
    /// Its memory in bytes, roughly, and at most: several cores may share it.
    pub fn size(&self) -> usize {
        match self {
            Push::Publication(publication) => publication.size(),
            Push::Invalidation { invalidation, .. } => invalidation.size(),
            Push::Bus(it) => it.message.len(),
            Push::Output(_, bytes) => bytes.len(),
            _ => 0,
        }
    }
}

/// A new connection for the core that will serve it.
#[derive(Debug)]
pub struct Accepted {
    /// The socket; the receiver owns it.
    pub fd: RawFd,
    /// The client's id.
    pub client: u64,
    /// `ip:port` of the peer, or the path of the unix socket with `:0`.
    pub peer: String,
    /// `ip:port` of our end.
    pub local: String,
    /// It came over a unix socket.
    pub unix: bool,
    /// It speaks TLS.
    pub tls: Option<Box<Peer>>,
}

/// A question that a client command asks, and whom.
#[derive(Clone, Debug)]
pub enum Ask {
    /// Every shard's core, this one included.
    Cores(CoreAsk),
    /// Every core that has clients: those of the shards, then the control core, which has the replicas.
    Clients(ClientsAsk),
    /// The control core.
    Control(ControlAsk),
}

/// A question to all cores that have clients.
#[derive(Clone, Debug)]
pub enum ClientsAsk {
    /// One line for each matching client.
    List(ClientFilter),
    /// Close the matching clients.
    Kill(ClientFilter),
}

/// A question to a data core about its connections or itself.
#[derive(Clone, Debug)]
pub enum CoreAsk {
    /// About clients.
    Clients(ClientsAsk),
    /// The new configuration.
    Configure(Arc<Config>),
    /// The new users; clients of deleted users are closed.
    SetUsers {
        /// All of them.
        users: Arc<Users>,
        /// The client that asked for the change: it gets its reply before it is closed.
        asker: u64,
    },
    /// Pause clients.
    Pause {
        /// The end of the pause, in milliseconds on the steady clock; zero ends it now.
        until_ms: i64,
        /// Pause only write commands.
        writes_only: bool,
        /// Answer only when all earlier commands have run.
        waits: bool,
    },
    /// Unblock a client.
    Unblock {
        /// The client.
        client: u64,
        /// With an error instead of a timeout.
        error: bool,
    },
    /// The core and place of a client.
    FindClient(u64),
    /// Number of clients in each size class, and their bytes: DEBUG CLIENT-EVICTION.
    CountClients,
    /// Publishes the state of the search indexes.
    PublishIndexes {
        /// Returned as the answer's count.
        note: u32,
    },
    /// Reset the counters.
    ResetStats,
    /// Monitors were added or removed: `(core, client)` of all monitors.
    Monitors(Arc<Vec<(u16, u64)>>),
    /// To the first core: write the last snapshot before the server stops. The answer is `Failed` if that fails without FORCE;
    /// otherwise no command runs after the answer.
    FinalSave {
        /// FORCE was given.
        force: bool,
        /// On a replica whose link is down: the offset of its primary's stream that the data correspond to.
        followed: Option<StreamPlace>,
    },
    /// To the first core: SAVE and BGSAVE on a replica, between two commands of its primary's stream. The answer is `Reply` or
    /// `Failed`.
    Save {
        /// BGSAVE.
        background: bool,
        /// BGSAVE SCHEDULE.
        schedule: bool,
        /// On a replica whose link is down: the offset of its primary's stream that the data correspond to.
        followed: Option<StreamPlace>,
    },
    /// The server's role has changed.
    SetRole(Role),
    /// The owners of slots have changed.
    TakeSlotMap(Arc<SlotMap>),
    /// A maintenance notification for the clients that have asked for them.
    Notify(Arc<Notice>),
    /// Number of keys in one slot or in all, counted as soon as the core has its shard.
    CountKeys(Option<Slot>),
    /// The slots that hold keys, determined as soon as the core has its shard.
    SlotsWithKeys,
    /// The loads of the shard's slots in this range, as soon as the core has its shard.
    MeasureSlots(std::ops::Range<Slot>),
}

/// The part of the replication state that decides which commands a core admits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// This server is a replica.
    pub is_replica: bool,
    /// A replica's link is up.
    pub link_is_up: bool,
    /// It has just become one: blocked clients are unblocked with an error.
    pub has_become_replica: bool,
}

/// Which clients to select: CLIENT LIST and CLIENT KILL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientFilter {
    /// One of these ids, when not empty.
    pub ids: Vec<u64>,
    /// Connected at this moment of the steady clock, in milliseconds, or before.
    pub until_ms: Option<i64>,
    /// Not this client.
    pub not: Option<u64>,
    /// Properties that a client must have (true) or lack (false).
    pub properties: Vec<(ClientProperty, bool)>,
}

/// What a filter of CLIENT LIST or CLIENT KILL tests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientProperty {
    /// The IDs are sorted.
    IdAmong(Vec<u64>),
    /// Its type.
    Kind(ClientKind),
    /// Its address and port.
    Peer(Vec<u8>),
    /// The address and port to which it has connected.
    Local(Vec<u8>),
    /// Its address without the port.
    Ip(Vec<u8>),
    /// The name of its user.
    User(Vec<u8>),
    /// The name that it has set.
    Name(Vec<u8>),
    /// The name of its library.
    LibraryName(Vec<u8>),
    /// The version of its library.
    LibraryVersion(Vec<u8>),
    /// Its selected database.
    Db(u32),
    /// All of these letters.
    Flags(Vec<u8>),
    /// The capabilities that it has announced.
    Capabilities(Vec<u8>),
    /// A time of the steady clock, in milliseconds.
    IdleSince(i64),
}

/// Client kinds of CLIENT LIST TYPE, CLIENT KILL TYPE and the output buffer limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientKind {
    /// Any other.
    Normal,
    /// A replica of ours.
    Replica,
    /// Subscribed to something.
    PubSub,
    /// Our primary.
    Primary,
}

/// The answer of a core.
#[derive(Clone, Debug)]
pub enum CoreAnswer {
    /// Done.
    Done,
    /// Nothing had to be changed.
    Known,
    /// A number.
    Count(usize),
    /// The core and place of a client.
    Found(Whereabouts),
    /// Clients and bytes by size class.
    Classes(Vec<(usize, u64)>),
    /// Lines, each with the id by which they are sorted.
    Lines(Vec<(u64, Vec<u8>)>),
    /// A complete reply.
    Reply(Vec<u8>),
    /// A set of slots.
    Slots(Box<SlotSet>),
    /// The loads of some slots.
    Loads(Box<Loads>),
    /// The state of replication.
    Replication {
        /// The whole report.
        report: Box<Report>,
        /// The value from the question.
        note: u32,
    },
    /// An error; its text.
    Failed(Vec<u8>),
    /// An answer to each of several questions, in their order.
    Each(Vec<CoreAnswer>),
}

/// Output that several clients may get, such as monitors or the blocked readers of one stream.
#[derive(Debug)]
pub struct SharedReply {
    /// The reply.
    pub bytes: Vec<u8>,
    /// Its memory.
    pub memory: Buffered,
}
