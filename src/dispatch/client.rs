//! What is remembered of a client, and what the handlers of client commands may ask of their core.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use crate::spec::Behavior;
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::request::{Args, Caller, KeyHash, OwnedArgs};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_script::CoreScripts;
use slotwise_shard::acl::{User, Users};
use slotwise_shard::mesh::message::{Ask, ClientKind, CoreAnswer};
use slotwise_shard::mesh::sync::lock;
use slotwise_shard::pubsub::{Subscriptions, Topic, Whereabouts};
use slotwise_shard::replication::{PeerFacts, SyncRequest};
use slotwise_shard::{ServerState, Shard, Shards};
use slotwise_store::keyspace::watch::WatchToken;

use super::table::Registered;

/// A handler for one shard's keys: decides first, writes the reply last.
pub type ShardFn = fn(&mut Shard, &Args<'_>, &mut Reply<'_>) -> Result<(), ErrorReply>;

/// A handler for keys that concern each other, with all their shards at hand.
pub type PlanFn = fn(&mut Shards<'_>, &Args<'_>, &mut Reply<'_>) -> Result<(), ErrorReply>;

/// A handler that needs only the client and its core.
pub type ClientFn = fn(&mut Context<'_>, &Args<'_>, &mut Reply<'_>) -> Result<Step, ErrorReply>;

/// Writes a reply from what other cores answered.
pub type FinishFn = fn(&mut Context<'_>, Vec<CoreAnswer>, &mut Reply<'_>) -> Result<(), ErrorReply>;

/// What a client handler works with.
pub struct Context<'a> {
    /// The client.
    pub client: &'a mut Client,
    /// Its core, as far as commands need it.
    pub core: &'a CoreView<'a>,
}

/// A core as client handlers see it.
pub struct CoreView<'a> {
    /// Which core this is.
    pub index: usize,
    /// How many shards there are.
    pub shards: usize,
    /// Unix milliseconds of this turn.
    pub now: i64,
    /// The same on the steady clock, by which time-outs and ages are measured.
    pub steady_ms: i64,
    /// The configuration.
    pub config: &'a Arc<Config>,
    /// All users.
    pub users: &'a Arc<Users>,
    /// Counters of all cores and the logs they share.
    pub server: &'a ServerState,
    /// Scripts: this core's and what all share.
    pub scripting: &'a CoreScripts,
}

/// How a client handler ends.
#[derive(Debug)]
pub enum Step {
    /// The reply is written.
    Done,
    /// The reply is written; the connection closes after it.
    Close,
    /// Others must be asked first; `then` writes the reply.
    Ask {
        /// Whom, and what.
        ask: Ask,
        /// What to do with the answers, in the order of the cores.
        then: FinishFn,
    },
    /// Begin or drop watches, or run a transaction: the engine does it.
    Watch,
    /// Drop all watches; the handler has replied.
    Unwatch,
    /// Drop all watches and answer with this error: EXEC after a command was refused.
    Fail(ErrorReply),
    /// Drop all watches and end its MONITOR, if any; the handler has replied. RESET.
    Reset,
    /// Run the queued commands.
    Exec,
    /// Begin or end subscriptions to the arguments from 1 on; the engine confirms each.
    Subscription {
        /// To what.
        topic: Topic,
        /// Begin or end.
        begins: bool,
    },
    /// Run this over every shard, lent whole; it writes the reply. For DEBUG, which must not be a keyed command.
    Whole(PlanFn),
    /// Read files again, in the place of all data: DEBUG RELOAD and DEBUG LOADAOF.
    Reload(Reload),
    /// Wait until others have what the client has written. WAIT and WAITAOF; not where nobody may block.
    Await(Await),
    /// The connection becomes the control core's: it asks for the stream of changes.
    HandOver(SyncRequest),
    /// Move keys to another server. MIGRATE.
    Migrate(Box<Migration>),
    /// Sleep so long without serving anybody: DEBUG SLEEP, and DEBUG STALL-SHARD for one shard's core only.
    Stall {
        /// How long.
        time: std::time::Duration,
        /// The one that sleeps; all of them and the control core without.
        only: Option<usize>,
    },
}

/// What is read again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reload {
    /// The snapshot: DEBUG RELOAD, with the words that it was told.
    Snapshot {
        /// It is written before.
        saves: bool,
        /// What is in memory goes before.
        flushes: bool,
        /// Keys of the file take the place of those that are there.
        merges: bool,
    },
    /// The append-only files: DEBUG LOADAOF.
    Logs,
}

/// What MIGRATE is asked for.
#[derive(Clone, Debug, Default)]
pub struct Migration {
    /// Host and port.
    pub target: (Vec<u8>, Vec<u8>),
    /// The keys to move.
    pub keys: VecDeque<Box<[u8]>>,
    /// Their database here.
    pub db: u32,
    /// The database there.
    pub target_db: i64,
    /// Milliseconds that each exchange may take.
    pub timeout_ms: i64,
    /// They stay here too.
    pub copy: bool,
    /// They take the place of keys that are there.
    pub replace: bool,
    /// Password, or user and password; empty for none.
    pub auth: Vec<Vec<u8>>,
}

/// What WAIT and WAITAOF wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Await {
    /// So many replicas have it.
    pub replicas: i64,
    /// WAITAOF: it is on disk here, where this is true, and on the replicas' disks.
    pub on_disk: Option<bool>,
    /// Until when to wait, in milliseconds on the steady clock; `None` for ever.
    pub until: Option<i64>,
}

/// Replies OK, or what went wrong where the question went.
pub fn ok_or_failed(
    _: &mut Context<'_>,
    answers: Vec<CoreAnswer>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    for answer in answers {
        if let CoreAnswer::Failed(text) = answer {
            return Err(ErrorReply::text(text));
        }
    }
    reply.ok();
    Ok(())
}

/// CLIENT REPLY.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum ReplyMode {
    /// Replies are sent.
    #[default]
    On,
    /// None is sent.
    Off,
    /// The next command's is not sent.
    SkipNext,
    /// This command's is not sent.
    Skip,
}

/// What is remembered of a client.
#[derive(Debug)]
pub struct Client {
    /// Rises in the order of accepting, over all cores.
    pub id: u64,
    /// `ip:port` of the peer.
    pub peer: String,
    /// `ip:port` of our end.
    pub local: String,
    /// Came over a unix socket.
    pub unix: bool,
    /// It speaks TLS.
    pub tls: bool,
    /// It is connected over IPv6.
    pub ipv6: bool,
    /// Descriptor number, for CLIENT LIST.
    pub fd: i32,
    /// CLIENT SETNAME.
    pub name: Vec<u8>,
    /// CLIENT SETINFO LIB-NAME.
    pub lib_name: Vec<u8>,
    /// CLIENT SETINFO LIB-VER.
    pub lib_version: Vec<u8>,
    /// Selected database.
    pub db: u32,
    /// HELLO 3.
    pub resp3: bool,
    /// Whether it is let in: it has proved who it is, or nobody needs to.
    pub authenticated: bool,
    /// As whom it acts.
    pub user: Arc<User>,
    /// It has proved who it is, or nobody needed to when it came: what the default user needs later does not matter.
    proved: bool,
    /// It is let in and its user may do everything: there is nothing to ask about its commands.
    trusted: bool,
    /// See [`Caller::has_write_only_keys`].
    has_write_only_keys: bool,
    /// The user it was refused to become just now; its core writes that down.
    pub denied: Option<Vec<u8>>,
    /// CLIENT NO-EVICT.
    pub no_evict: bool,
    /// CLIENT NO-TOUCH.
    pub no_touch: bool,
    /// CLIENT MAINT_NOTIFICATIONS.
    pub gets_notices: bool,
    /// CLIENT REPLY.
    pub reply_mode: ReplyMode,
    /// Between MULTI and EXEC.
    pub multi: Option<Box<Multi>>,
    /// WATCH.
    pub watching: Option<Box<Watching>>,
    /// MONITOR.
    pub monitor: bool,
    /// The user that has sent MONITOR. It is set while the command waits for the control core, and until RESET.
    pub monitor_user: Option<Arc<User>>,
    /// It has logged in as another user while it had subscriptions or was a monitor, so changes of other users may concern it.
    pub has_earlier_users: bool,
    /// It has subscriptions.
    pub subscribed: bool,
    /// What it has subscribed to.
    pub subscriptions: Option<Box<Subscriptions>>,
    /// CLIENT TRACKING.
    pub tracking: Option<Box<ClientTracking>>,
    /// What CLIENT TRACKING has asked for while the client to redirect to is looked for.
    pub tracking_wanted: Option<Box<ClientTracking>>,
    /// `tracking` has changed: the engine tells the shards.
    pub tracking_changed: bool,
    /// The keys that its next command reads are remembered for it.
    pub remembers: bool,
    /// Its subscriptions have changed, and not all shards know: it may change others, and does nothing else meanwhile.
    pub announcing: bool,
    /// Its commands need a second look: subscriptions forbid most of them, or CLIENT CACHING concerns the next one.
    pub special: bool,
    /// Among the requests that have been cut out of its input and not run is one that is large.
    pub heavy: bool,
    /// ASKING has been sent, and concerns the next command, a whole transaction included.
    pub asking: bool,
    /// Another client redirects its invalidations to it, or meant to: it stays on its core.
    pub is_known: bool,
    /// It has asked for the debugger of scripts, which is missing: its next EVAL is refused, since redis-cli --ldb sends
    /// one nevertheless and would not expect its writes to stay.
    pub wants_debugger: bool,
    /// What it has defined with HIMPORT PREPARE.
    pub fieldsets: Option<Box<crate::fieldsets::Fieldsets>>,
    /// It stands for a running script: what TIME tells it, in Unix microseconds.
    pub script_us: Option<i64>,
    /// READONLY: it reads from replicas in cluster mode, or although it takes redirections.
    pub readonly: bool,
    /// CLIENT CAPA REDIRECT: a replica sends it to the primary.
    pub redirects: bool,
    /// The connection closes once the reply at hand is sent: CLIENT KILL of oneself.
    pub closing: bool,
    /// It is the stream of our primary: let in everywhere, answered nothing.
    pub primary: bool,
    /// REPLCONF: what it has said of itself as a replica.
    pub peer_facts: Option<Box<PeerFacts>>,
    /// It follows the stream: a replica of ours.
    pub is_replica: bool,
    /// When it connected, Unix milliseconds.
    pub created_ms: i64,
    /// When it last sent or received something, or a wait ended, in milliseconds on the steady clock.
    pub active_ms: i64,
    /// Its last command, for CLIENT LIST.
    pub last_command: Option<&'static Registered>,
}

/// Commands queued since MULTI.
#[derive(Debug, Default)]
pub struct Multi {
    /// The queue.
    pub queue: Vec<Queued>,
    /// A command was refused: EXEC aborts.
    pub refused: bool,
    /// A script is queued that has declared what it does, and may write.
    pub has_writing_script: bool,
    /// Bytes of memory the queue holds.
    pub bytes: usize,
    /// What counts toward `client-query-buffer-limit`, as in Redis: each argument and a pointer to it.
    pub input_bytes: usize,
    /// The last result of `selected_db`, and the length of the queue at that time.
    selected: Mutex<(Option<u32>, usize)>,
}

impl Multi {
    /// The database of the last queued SELECT, if any. Reads each queued command only once.
    pub fn selected_db(&self) -> Option<u32> {
        let mut selected = lock(&self.selected);
        let (earlier, searched) = *selected;
        let newest_first = self.queue[searched..].iter().rev();
        let db = newest_first
            .filter(|queued| queued.command.is(Behavior::Select))
            .filter_map(|queued| parse_i64(queued.args.args(Caller::default()).get(1)))
            .find_map(|index| u32::try_from(index).ok())
            .or(earlier);
        *selected = (db, self.queue.len());
        db
    }
}

/// One queued command.
#[derive(Debug)]
pub struct Queued {
    /// Which.
    pub command: &'static Registered,
    /// Its arguments.
    pub args: OwnedArgs,
    /// The argument index and the hash of its first key, if routing has computed that.
    pub key: Option<(usize, KeyHash)>,
}

impl Queued {
    /// Its arguments as a request by `caller`.
    pub fn args(&self, caller: Caller) -> Args<'_> {
        let args = self.args.args(caller);
        match self.key {
            Some((index, key)) => args.with_key(index, key.hash, key.slot),
            None => args,
        }
    }
}

/// CLIENT TRACKING.
#[derive(Clone, Debug, Default)]
pub struct ClientTracking {
    /// The client that is told instead; zero for none.
    pub redirect: u64,
    /// Where that client is.
    pub redirect_at: Option<Whereabouts>,
    /// That client has gone.
    pub broken: bool,
    /// It is told of all keys with its prefixes.
    pub bcast: bool,
    /// Keys are remembered only after CLIENT CACHING YES.
    pub optin: bool,
    /// Keys are remembered except after CLIENT CACHING NO.
    pub optout: bool,
    /// CLIENT CACHING has been given for the next command.
    pub caching: bool,
    /// It is not told of its own changes.
    pub noloop: bool,
    /// Prefixes of BCAST, in order.
    pub prefixes: Vec<Box<[u8]>>,
    /// Bytes of memory that the prefixes take, here and in the index of a shard.
    pub bytes: usize,
}

impl ClientTracking {
    /// Bytes of memory that a prefix takes beside its own length, with its group of listeners.
    const PREFIX_BYTES: usize = 128;

    /// Works out `bytes`.
    pub fn measure(&mut self) {
        let lengths: usize = self.prefixes.iter().map(|prefix| prefix.len()).sum();
        self.bytes = Self::PREFIX_BYTES * self.prefixes.len() + 3 * lengths;
    }

    /// Whether the keys that the next command reads are remembered.
    fn remembers(&self) -> bool {
        !self.bcast
            && match self.caching {
                true => !self.optout,
                false => !self.optin,
            }
    }
}

/// Keys watched.
#[derive(Debug)]
pub struct Watching {
    /// A clone of `CoreCounters::watchers`, which counts this client in `watching_clients`.
    pub counted: Arc<()>,
    /// Shared with the shards that own the keys.
    pub token: Arc<WatchToken>,
    /// Database and key.
    pub keys: Vec<(u32, Box<[u8]>)>,
    /// Bytes of memory they take, here and where they are registered.
    pub bytes: usize,
}

impl Client {
    /// A client that has just connected.
    pub fn new(
        id: u64,
        peer: String,
        local: String,
        unix: bool,
        fd: i32,
        now: i64,
        users: &Users,
    ) -> Self {
        let user = users.default_user().clone();
        let mut client = Client::with_user(id, peer, local, unix, fd, now, user);
        client.become_default(users);
        client
    }

    /// A client that is not authenticated yet.
    fn with_user(
        id: u64,
        peer: String,
        local: String,
        unix: bool,
        fd: i32,
        now: i64,
        user: Arc<User>,
    ) -> Self {
        Client {
            id,
            ipv6: peer.starts_with('['),
            peer,
            local,
            unix,
            tls: false,
            fd,
            name: Vec::new(),
            lib_name: Vec::new(),
            lib_version: Vec::new(),
            db: 0,
            resp3: false,
            authenticated: false,
            user,
            proved: false,
            trusted: false,
            has_write_only_keys: false,
            redirects: false,
            denied: None,
            no_evict: false,
            no_touch: false,
            gets_notices: false,
            reply_mode: ReplyMode::On,
            multi: None,
            watching: None,
            monitor: false,
            monitor_user: None,
            has_earlier_users: false,
            subscribed: false,
            subscriptions: None,
            tracking: None,
            tracking_wanted: None,
            tracking_changed: false,
            remembers: false,
            announcing: false,
            special: false,
            heavy: false,
            asking: false,
            is_known: false,
            wants_debugger: false,
            fieldsets: None,
            script_us: None,
            readonly: false,
            closing: false,
            primary: false,
            peer_facts: None,
            is_replica: false,
            created_ms: now,
            active_ms: now,
            last_command: None,
        }
    }

    /// It is the default user again, as a new connection is.
    pub fn become_default(&mut self, users: &Users) {
        self.user = users.default_user().clone();
        self.proved = self.user.is_open();
        self.settle(users);
    }

    /// It has proved to be `user`.
    pub fn become_user(&mut self, user: Arc<User>) {
        // The shards have to know whose permissions filter the keys that are broadcast to it.
        let gets_broadcasts = self
            .tracking
            .as_ref()
            .is_some_and(|tracking| tracking.bcast);
        self.tracking_changed |= gets_broadcasts && !user.is_same(&self.user);
        self.has_earlier_users |= (self.subscriptions.is_some() || self.monitor_user.is_some())
            && !user.is_same(&self.user);
        self.user = user;
        (self.proved, self.authenticated) = (true, true);
        self.trusted = self.user.is_unrestricted() && !self.redirects;
        self.has_write_only_keys = self.user.has_write_only_keys();
    }

    /// CLIENT CAPA REDIRECT: from now on there is something to ask about its commands, whatever its user may do.
    pub fn take_redirections(&mut self) {
        (self.redirects, self.trusted) = (true, false);
    }

    /// Its user has changed, or what the default user needs. Returns false if the user has been deleted. The client then has no
    /// permissions at all, so the commands that it has queued or pipelined are refused until its connection is closed.
    pub fn take_over(&mut self, users: &Users) -> bool {
        if self.is_node() {
            return true;
        }
        let user = self.user.current_in(users).cloned();
        let is_there = user.is_some();
        self.proved &= is_there;
        self.user = user.unwrap_or_else(|| Arc::new(self.user.without_permissions()));
        self.settle(users);
        is_there
    }

    fn settle(&mut self, users: &Users) {
        self.authenticated = self.primary || self.proved || users.default_user().is_open();
        let is_free = self.authenticated && self.user.is_unrestricted() && !self.redirects;
        self.trusted = self.primary || is_free;
        self.has_write_only_keys = self.user.has_write_only_keys();
    }

    /// It is the stream of our primary from here on.
    pub fn become_primary(&mut self) {
        self.primary = true;
        (self.authenticated, self.trusted) = (true, true);
    }

    /// Bytes of memory that what is remembered of it takes beside its own size.
    pub fn memory(&self) -> usize {
        let multi = self.multi.as_ref().map_or(0, |multi| {
            size_of::<Multi>() + multi.bytes + multi.queue.capacity() * size_of::<Queued>()
        });
        let watching = self.watching.as_ref().map_or(0, |watching| {
            size_of::<Watching>() + size_of::<WatchToken>() + watching.bytes
        });
        let subscriptions = self.subscriptions.as_ref().map_or(0, |subscriptions| {
            size_of::<Subscriptions>() + subscriptions.bytes()
        });
        let tracking = self
            .tracking
            .as_ref()
            .map_or(0, |tracking| size_of::<ClientTracking>() + tracking.bytes);
        multi
            + watching
            + subscriptions
            + tracking
            + self.fieldsets.as_ref().map_or(0, |it| it.bytes())
            + self.name.capacity()
            + self.lib_name.capacity()
            + self.lib_version.capacity()
            + self.peer.capacity()
            + self.local.capacity()
    }

    /// Whether it has proved who it is, which HELLO insists on.
    pub fn has_proved(&self) -> bool {
        self.proved
    }

    /// What handlers may know of it.
    #[inline]
    pub fn caller(&self) -> Caller {
        Caller {
            // What a primary sends is done as it is said, as what a log says.
            client: if self.primary { 0 } else { self.id },
            db: self.db,
            no_touch: self.no_touch,
            deny_blocking: self.primary,
            from_script: false,
            resp3: self.resp3,
            tls: self.tls,
            ipv6: self.ipv6,
            remembers: self.remembers,
            primary: self.primary,
            asking: self.asking,
            readonly: self.readonly,
            has_write_only_keys: self.has_write_only_keys,
            borrows: false,
            waits: false,
            may_overshoot: false,
        }
    }

    /// Nothing about it needs a second look before a command runs.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.trusted
            && self.multi.is_none()
            && self.reply_mode == ReplyMode::On
            && !(self.monitor | self.special)
    }

    /// Whether its requests can be admitted without waiting for the results of earlier ones.
    #[inline]
    pub fn may_batch(&self) -> bool {
        let is_restricted =
            self.monitor | self.asking | self.announcing | self.subscribed & !self.resp3;
        self.authenticated
            && matches!(self.reply_mode, ReplyMode::On | ReplyMode::Off)
            && !is_restricted
    }

    /// Whether another core could serve it as well: it has begun nothing that cannot move with it.
    pub fn can_move(&self) -> bool {
        let has_begun =
            self.multi.is_some() || self.watching.is_some() || self.tracking_wanted.is_some();
        let is_special = self.monitor | self.announcing | self.closing | self.primary;
        // Invalidations on their way to the target of a redirection carry the addresses of both clients.
        let redirects = (self.tracking.as_ref()).is_some_and(|tracking| tracking.redirect != 0);
        !(has_begun | is_special | self.is_replica | self.is_known | redirects)
    }

    /// A command of its has come to its turn, whether it will run or not: CLIENT REPLY SKIP was for this one.
    pub fn take_turn(&mut self) {
        if self.reply_mode == ReplyMode::SkipNext {
            self.reply_mode = ReplyMode::Skip;
        }
    }

    /// The permissions of its user are all that its commands must be looked at for.
    #[inline]
    pub fn is_plain_but_restricted(&self) -> bool {
        self.authenticated
            && !self.trusted
            && self.multi.is_none()
            && self.reply_mode == ReplyMode::On
            && !(self.monitor | self.special)
    }

    /// A copy of what a script may learn about the client, for running it elsewhere. It writes no reference count that all cores share.
    pub fn stand_in(&self, now: i64, users: &Users) -> Box<Self> {
        let (peer, local) = (self.peer.clone(), self.local.clone());
        let user = self.user.local_copy();
        let mut client = Client::with_user(self.id, peer, local, self.unix, self.fd, now, user);
        (client.proved, client.primary) = (self.proved, self.primary);
        client.settle(users);
        client.trusted = self.trusted;
        Box::new(client)
    }

    /// Whether it is another cluster node that sends distributed queries.
    pub fn is_node(&self) -> bool {
        self.user.name() == super::distributed::NODE_USER
    }

    /// Whether its user may do everything.
    pub fn is_trusted(&self) -> bool {
        self.trusted
    }

    /// Whether there can be keys whose names it may not see.
    pub fn has_hidden_keys(&self) -> bool {
        !(self.trusted || self.user.may_see_all_keys())
    }

    /// Whether it comes from this machine: loopback or a unix socket. `enable-debug-command local` asks.
    pub fn is_local(&self) -> bool {
        let host = self.peer.rsplit_once(':').map_or("", |(host, _)| host);
        self.unix || matches!(host, "127.0.0.1" | "::1" | "[::1]")
    }

    /// Which output buffer limit and which CLIENT LIST TYPE it falls under.
    pub fn kind(&self) -> ClientKind {
        if self.primary {
            ClientKind::Primary
        } else if self.is_replica {
            ClientKind::Replica
        } else if self.subscribed {
            ClientKind::PubSub
        } else {
            ClientKind::Normal
        }
    }

    /// Protocol, subscriptions or tracking have changed: works out what depends on them.
    pub fn refresh(&mut self) {
        let tracking = self.tracking.as_ref();
        self.remembers = tracking.is_some_and(|tracking| tracking.remembers());
        self.special = self.asking
            || self.heavy
            || self.announcing
            || self.subscribed && !self.resp3
            || tracking.is_some_and(|tracking| tracking.optin || tracking.optout);
    }

    /// How many subscriptions of a topic it has.
    pub fn subscriptions(&self, topic: Topic) -> usize {
        let subscriptions = self.subscriptions.as_ref();
        subscriptions.map_or(0, |subscriptions| subscriptions.count(topic))
    }
}
