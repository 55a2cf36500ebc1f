//! What a command is: one declaration from which routing, admission, ACL categories, COMMAND and the documentation follow.
//!
//! A command group's file declares its commands next to their handlers; `table.rs` registers them. `..Command::PLAIN`
//! supplies a default for every field that a declaration omits.

pub use super::behavior::{Behavior, Reveals};
pub use super::permit::Needs;
pub use super::reply_size::ReplySize;
pub use super::versions::Variant;
use crate::client::{ClientFn, PlanFn, ShardFn};
use crate::query::{BeginFn, Reader};
use crate::secrets::Secrets;
use slotwise_foundation::base::bits::bits;
use slotwise_foundation::base::module::Module;
use slotwise_foundation::base::slot::Slot;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::Shards;
pub use slotwise_shard::acl::Category as Acl;

/// A command or, within a container, a subcommand.
#[derive(Debug)]
pub struct Command {
    /// Upper-case name; a subcommand's own word only.
    pub name: &'static str,
    /// How many arguments it takes, the name (and the container's name) included.
    pub arity: Arity,
    /// What admission and tools need to know.
    pub flags: Flags,
    /// The special treatment that it needs. A subcommand without any has that of its container.
    pub behavior: Behavior,
    /// What its reply can reveal, which decides whether the reply waits for the disk and for replicas.
    pub reveals: Reveals,
    /// The permissions that it needs beyond those for the command itself and for its key specifications.
    pub needs: Needs,
    /// How the size of its reply follows from the request.
    pub reply_size: ReplySize,
    /// For a command that can take passwords: finds the arguments that logs and monitors must not show.
    pub secrets: Option<fn(&Args<'_>) -> Secrets>,
    /// For a write at an offset: the most bytes with which a request can pad its string.
    pub padding_max: Option<fn(&Args<'_>) -> u64>,
    /// How the declaration differs under a newer `compat-version`.
    pub variant: Option<Variant>,
    /// ACL categories beyond those that follow from the flags.
    pub acl: Acl,
    /// Where the keys are.
    pub keys: &'static [KeySpec],
    /// What COMMAND DOCS says. No behavior depends on these fields.
    pub docs: Docs,
    /// Where it runs, and its handler.
    pub run: Run,
    /// For a command with one key and [`Flags::LINKED`]: its handler for when the shards of the linked keys are held too.
    pub across_shards: Option<PlanFn>,
    /// For a command that lists key names: what runs instead of `run` for a client that may not see all keys. A [`Run::Query`]
    /// needs none, because it gets the client's permissions in any case.
    pub filtered: Option<Filtered>,
    /// Subcommands, for a container.
    pub subcommands: &'static [Command],
}

impl Command {
    /// What a declaration need not say: it has no subcommands. All else is written out, and `test_command_table.py`
    /// compares it with Redis.
    pub const PLAIN: Command = Command {
        name: "",
        arity: Arity::AtLeast(1),
        flags: Flags::NONE,
        behavior: Behavior::Ordinary,
        reveals: Reveals::Data,
        needs: Needs::Nothing,
        reply_size: ReplySize::Unknown,
        secrets: None,
        padding_max: None,
        variant: None,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs::PLAIN,
        run: Run::CONTAINER,
        across_shards: None,
        filtered: None,
        subcommands: &[],
    };
}

/// How many arguments a command takes, its name included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arity {
    /// Exactly this many.
    Exactly(u8),
    /// This many or more.
    AtLeast(u8),
}

impl Arity {
    /// Whether `count` arguments are accepted.
    #[inline]
    pub fn accepts(self, count: usize) -> bool {
        match self {
            Arity::Exactly(n) => count == usize::from(n),
            Arity::AtLeast(n) => count >= usize::from(n),
        }
    }

    /// As COMMAND INFO shows it: negative for "at least".
    pub fn shown(self) -> i64 {
        match self {
            Arity::Exactly(n) => i64::from(n),
            Arity::AtLeast(n) => -i64::from(n),
        }
    }
}

bits! {
    /// Command flags, with the words of COMMAND INFO. A word that is empty is ours and never shown.
    Flags: u64 {
        /// Changes data.
        WRITE = 0, "write";
        /// Reads data.
        READONLY = 1, "readonly";
        /// Refused while memory is used up.
        DENYOOM = 2, "denyoom";
        /// Belongs to a module. Derived from the group.
        MODULE = 36, "module";
        /// For the operator.
        ADMIN = 3, "admin";
        /// Publish and subscribe.
        PUBSUB = 4, "pubsub";
        /// Not from scripts.
        NOSCRIPT = 5, "noscript";
        /// May block the client.
        BLOCKING = 6, "blocking";
        /// Allowed while loading.
        LOADING = 7, "loading";
        /// Allowed on a replica that lost its primary.
        STALE = 8, "stale";
        /// Not shown by MONITOR.
        SKIP_MONITOR = 9, "skip_monitor";
        /// Not in the slow log.
        SKIP_SLOWLOG = 10, "skip_slowlog";
        /// Accepted for an importing slot.
        ASKING = 11, "asking";
        /// Constant or logarithmic time.
        FAST = 12, "fast";
        /// Needs no authentication.
        NO_AUTH = 13, "no_auth";
        /// May be propagated though it is no write. Redis does not show it.
        MAY_REPLICATE = 14, "";
        /// Keys are optional.
        NO_MANDATORY_KEYS = 15, "no_mandatory_keys";
        /// Behind `enable-protected-configs` and the like.
        PROTECTED = 16, "protected";
        /// Refused while loading asynchronously.
        NO_ASYNC_LOADING = 17, "no_async_loading";
        /// Refused inside MULTI.
        NO_MULTI = 18, "no_multi";
        /// Key positions depend on the arguments.
        MOVABLE_KEYS = 19, "movablekeys";
        /// Allowed while a script has run for too long.
        ALLOW_BUSY = 20, "allow_busy";
        /// May serve a blocked client: runs only after its connection's earlier commands, whatever shard they are on.
        WAKES = 24, "";
        /// Touches keys it does not name.
        TOUCHES_ARBITRARY_KEYS = 21, "";
        /// Runs at once inside MULTI instead of being queued.
        IMMEDIATE = 22, "";
        /// Allowed while a RESP2 client has subscriptions: all that such a client may send.
        WHILE_SUBSCRIBED = 25, "";
        /// Refused like a write while changes cannot be saved, so that monitoring notices: PING.
        TELLS_TROUBLE = 26, "";
        /// May take keys of a slot that is being moved, whoever owns it: MIGRATE.
        MOVES_KEYS = 27, "";
        /// Channels stand in the place of its keys, and have slots too.
        SHARDED = 28, "";
        /// Lets the next command run on the node to which its slot is being moved: ASKING.
        ASKS = 29, "";
        /// Needs no data, so it is answered while they are being loaded: commands about nodes and slots. Redis never
        /// shows that state for a copy that takes no time.
        BESIDE_DATA = 30, "";
        /// Its third argument is a value in the form of DUMP, which is decoded in steps before it runs when it is long.
        DECODES = 31, "";
        /// Changes nodes.conf. Requests of this kind that are read together are answered together, and the file is saved
        /// once for all of them.
        SAVED_TOGETHER = 32, "";
        /// A client command that changes nothing that other requests of a pipeline batch depend on, so it need not wait for them.
        BATCHABLE = 33, "";
        /// It can allocate far more memory than its request has bytes.
        EXPANDS = 34, "";
        /// It takes hundreds of times as long as a GET, so a pipeline of these yields after a few.
        CPU_INTENSIVE = 55, "";
        /// A client command that uses nothing of its client, and whose reply depends on when it runs. In a batch it runs in a fragment.
        IN_FRAGMENT = 35, "";
        /// Its time does not grow with the size of its key, so a core may run it on a borrowed shard.
        QUICK = 37, "";
        /// The same, as long as its request and the value at argument 1 are small.
        QUICK_IF_SMALL = 47, "";
        /// In a script, the undo log may have to copy much of its value (`ValueType::is_costly_to_walk`).
        COSTLY_UNDO = 38, "";
        /// Moves a value between its keys. If they are on different shards, the undo log of a script has to copy it.
        MOVES_VALUE = 39, "";
        /// May use the keys that its keys have links to: the other ends of compaction rules.
        LINKED = 50, "";
        /// In a pipeline, the element that argument 2 names is prefetched from the hash, set or sorted set at argument 1.
        PREFETCH_SECOND = 40, "";
        /// Likewise, the element that the last argument names.
        PREFETCH_LAST = 41, "";
        /// Likewise, a small collection or Bloom filter as a whole.
        PREFETCH_ELEMENTS = 42, "";
        /// Meant for the server's own use and for tests (COMMAND DOCS: `syscmd`).
        SYSTEM = 23, "";
        /// A Sentinel serves it too. All other commands are unknown to a Sentinel, as they are to redis-sentinel.
        SENTINEL = 43, "";
        /// Only a Sentinel serves it.
        ONLY_SENTINEL = 44, "";
        /// A Sentinel serves the container of this subcommand, but not the subcommand, because it has no keys or slots.
        NOT_ON_SENTINEL = 45, "";
        /// A replication stream can contain it although it changes no data, as with MULTI, SELECT and PING.
        IN_STREAM = 46, "";
        /// It reads or changes search indexes, their aliases or spelling dictionaries.
        SEARCH = 48, "";
        /// It has no keys, and any cluster node answers it. redis-py's cluster client refuses such a command, so in cluster mode
        /// COMMAND INFO shows the first argument as a key.
        ANY_NODE = 49, "";
    }
}

impl Flags {
    /// Flags of commands that may add to the stream of changes.
    pub const CHANGES: Flags = Flags::WRITE.and(Flags::MAY_REPLICATE);
}

impl Command {
    /// All ACL categories, those that the flags imply included.
    pub fn categories(&self) -> Acl {
        let mut acl = self.acl;
        let mut imply = |flag, category| {
            if self.flags.has(flag) {
                acl = acl.and(category);
            }
        };
        imply(Flags::WRITE, Acl::WRITE);
        // Redis counts a reading command as @read only when it is no script.
        if !acl.has(Acl::SCRIPTING) && self.flags.has(Flags::READONLY) {
            acl = acl.and(Acl::READ);
        }
        let mut imply = |flag, category| {
            if self.flags.has(flag) {
                acl = acl.and(category);
            }
        };
        imply(Flags::ADMIN, Acl::ADMIN.and(Acl::DANGEROUS));
        imply(Flags::PUBSUB, Acl::PUBSUB);
        imply(Flags::FAST, Acl::FAST);
        imply(Flags::BLOCKING, Acl::BLOCKING);
        if !acl.has(Acl::FAST) {
            acl = acl.and(Acl::SLOW);
        }
        acl
    }

    /// Position of the first key when it is at a fixed place. Where keys are counted it is not: the count is there.
    pub const fn first_key(&self) -> Option<usize> {
        match self.keys {
            [
                KeySpec {
                    begin: Begin::Index(index),
                    find: Find::Range { .. },
                    access,
                    ..
                },
                ..,
            ] if !access.has(Access::NOT_KEY) => Some(*index as usize),
            _ => None,
        }
    }
}

/// Where some of a command's keys are (Redis 7 key specifications).
#[derive(Clone, Copy, Debug)]
pub struct KeySpec {
    /// Where to begin.
    pub begin: Begin,
    /// Which arguments from there on are keys.
    pub find: Find,
    /// What is done with them.
    pub access: Access,
    /// A remark for COMMAND INFO.
    pub notes: &'static str,
}

/// Where the keys of a specification begin.
#[derive(Clone, Copy, Debug)]
pub enum Begin {
    /// At this argument.
    Index(u8),
    /// After this word, searched from `from` (negative: backwards from the end).
    Keyword {
        /// The word.
        word: &'static str,
        /// Where the search starts, as COMMAND shows it.
        from: i8,
        /// Options before the word, each with the number of arguments it takes: what these are given is never the word.
        /// The search then starts at the first argument.
        past: &'static [(&'static str, u8)],
        /// An argument that is empty if the keys follow the word instead: MIGRATE's key. The search starts after it.
        in_place_of: Option<u8>,
    },
    /// At an argument that only the command's own syntax finds: an option that may come several times, or may be the
    /// value of another one. The server uses it itself; COMMAND INFO shows what clients can make use of.
    Computed {
        /// Where the key is, when the request has it.
        place: fn(&Args<'_>) -> Option<usize>,
        /// Shown as a search for this word; where it is empty, the key counts as unknown.
        word: &'static str,
        /// Where that search starts.
        from: i8,
    },
    /// Not known without running the command.
    Unknown,
}

/// Which arguments from the beginning on are keys.
#[derive(Clone, Copy, Debug)]
pub enum Find {
    /// A range.
    Range {
        /// Last key relative to the first; negative counts from the last argument (-1 is the last one).
        last: i8,
        /// Arguments from key to key.
        step: u8,
        /// With `last` -1: only the first 1/limit of the rest; 0 and 1 mean all.
        limit: u8,
    },
    /// An argument that says how many follow.
    KeyNum {
        /// Where the number is, relative to the beginning.
        at: u8,
        /// Where the first key is, relative to the beginning.
        first: u8,
        /// Arguments from key to key.
        step: u8,
    },
    /// Not known without running the command.
    Unknown,
}

bits! {
    /// What a command does with the keys of a specification.
    Access: u16 {
        /// Reads the value, changes nothing.
        RO = 0, "RO";
        /// Changes the value.
        RW = 1, "RW";
        /// Overwrites the value whatever it was.
        OW = 2, "OW";
        /// Deletes the key.
        RM = 3, "RM";
        /// Gives the user something of the value.
        ACCESS = 4, "access";
        /// Changes something that is there.
        UPDATE = 5, "update";
        /// Adds without changing what is there.
        INSERT = 6, "insert";
        /// Takes something away.
        DELETE = 7, "delete";
        /// Looks like a key but is none (a channel).
        NOT_KEY = 8, "not_key";
        /// There may be more keys than the specification finds.
        INCOMPLETE = 9, "incomplete";
        /// The flags depend on the arguments.
        VARIABLE_FLAGS = 10, "variable_flags";
    }
}

impl KeySpec {
    /// One key at argument `index`.
    pub const fn one(index: u8, access: Access) -> KeySpec {
        KeySpec {
            begin: Begin::Index(index),
            find: Find::Range {
                last: 0,
                step: 1,
                limit: 0,
            },
            access,
            notes: "",
        }
    }

    /// Keys from argument `index` to the last (`last` -1) or another end, every `step` arguments.
    pub const fn range(index: u8, last: i8, step: u8, access: Access) -> KeySpec {
        KeySpec {
            begin: Begin::Index(index),
            find: Find::Range {
                last,
                step,
                limit: 0,
            },
            access,
            notes: "",
        }
    }

    /// A number at argument `index` and that many keys after it.
    pub const fn counted(index: u8, access: Access) -> KeySpec {
        KeySpec {
            begin: Begin::Index(index),
            find: Find::KeyNum {
                at: 0,
                first: 1,
                step: 1,
            },
            access,
            notes: "",
        }
    }
}

/// Where a command runs. This is the only statement of it.
#[derive(Clone, Copy)]
pub enum Run {
    /// Needs only what the home core remembers of the client and the server.
    Client(ClientFn),
    /// Has one key; the shard that owns it runs the handler.
    Shard(ShardFn),
    /// Has several keys, each handled by itself. It runs as one step over all shards concerned, like `Plan`.
    Keys {
        /// Runs with all these shards.
        plan: PlanFn,
        /// Arguments from key to key.
        step: u8,
        /// How the parts' replies become one.
        merge: Merge,
    },
    /// Runs atomically with all shards that it needs.
    Plan(PlanFn, Extent),
    /// Every shard answers; the answers merge.
    Every {
        /// Runs on each shard.
        part: ShardFn,
        /// How the parts' replies become one.
        merge: Merge,
    },
    /// Has no key and needs only what every shard knows: runs on the home shard, or on one that is held already.
    Any(ShardFn),
    /// Reads all shards in parallel, in phases that may yield: FT.SEARCH.
    Query(BeginFn),
    /// A script, whose commands may touch any key.
    Script {
        /// What the first argument names.
        source: Source,
        /// It may not write.
        read_only: bool,
    },
}

impl Run {
    /// For a command that only has subcommands. Its arity keeps it from running.
    pub const CONTAINER: Run = Run::Client(|_, _, _| Err(ErrorReply::SYNTAX));

    /// For a command whose keys depend on each other.
    pub const fn plan(plan: PlanFn) -> Run {
        Run::Plan(plan, Extent::Keys)
    }

    /// For a command that needs the whole keyspace, such as SWAPDB.
    pub const fn whole(plan: PlanFn) -> Run {
        Run::Plan(plan, Extent::All)
    }
}

/// A handler that omits the keys that its client may not see ([`Reader::may_see`]). Such a request never joins a batch, because the
/// holder of a batch's shard does not know the client's permissions.
#[derive(Clone, Copy, Debug)]
pub enum Filtered {
    /// It runs atomically, with the shards that the command's usual handler needs.
    Plan(FilteredFn),
    /// It runs as a query, because it may have to pass many hidden keys. The command's usual handler must need all shards.
    Query(BeginFn),
}

/// The handler of a [`Filtered::Plan`].
pub type FilteredFn =
    fn(&mut Shards<'_>, &Args<'_>, &Reader, &mut Reply<'_>) -> Result<(), ErrorReply>;

/// Which shards the requests of a [`Run::Plan`] need.
#[derive(Clone, Copy)]
pub enum Extent {
    /// Those of their keys.
    Keys,
    /// All. Such a request runs between batches, because it may change how later ones are planned.
    All,
    /// It depends on the arguments, as for SORT with BY.
    ByArguments(fn(&Args<'_>) -> Scope),
    /// The same for SCAN. Outside of EXEC and scripts, a long request runs as the query that the second function returns.
    OrQuery(fn(&Args<'_>) -> Scope, fn(&Args<'_>) -> Option<BeginFn>),
}

/// Which shards one request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// None, or any one.
    Any,
    /// Those of its declared keys.
    Keys,
    /// That of this hash slot.
    Slot(Slot),
    /// All.
    All,
}

/// What the first argument of a command that runs a script is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The script.
    Body,
    /// The digest of a cached script.
    Sha,
    /// The name of a library's function.
    Function,
}

impl std::fmt::Debug for Run {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Run::Client(_) => "Client",
            Run::Shard(_) => "Shard",
            Run::Keys { .. } => "Keys",
            Run::Plan(..) => "Plan",
            Run::Every { .. } => "Every",
            Run::Any(_) => "Any",
            Run::Query(_) => "Query",
            Run::Script { .. } => "Script",
        })
    }
}

/// How replies of parts become the reply of the whole. The first error wins in all of them.
#[derive(Clone, Copy, Debug, Eq)]
pub enum Merge {
    /// The sum of integers: DEL, EXISTS, DBSIZE.
    Sum,
    /// One status for all: MSET, FLUSHALL.
    Ok,
    /// Array elements in the order of the keys: MGET.
    Interleave,
    /// A function of the request and the parts, for `Run::Every` only: CLUSTER GETKEYSINSLOT. A part cannot yield, so its work
    /// must be bounded.
    With(MergeFn),
}

/// Writes the reply from the request and the replies of all shards, in the order of the shards. None of them is an error.
pub type MergeFn = fn(&Args<'_>, &[&[u8]], &mut Reply<'_>);

impl PartialEq for Merge {
    fn eq(&self, other: &Merge) -> bool {
        match (*self, *other) {
            (Merge::With(a), Merge::With(b)) => std::ptr::fn_addr_eq(a, b),
            _ => std::mem::discriminant(self) == std::mem::discriminant(other),
        }
    }
}

/// What COMMAND DOCS says of a command.
#[derive(Clone, Copy, Debug)]
pub struct Docs {
    /// The group, which is also the name of the file.
    pub group: Group,
    /// Version of Redis that introduced it.
    pub since: &'static str,
    /// Big-O, in the words of the field.
    pub complexity: &'static str,
    /// One sentence.
    pub summary: &'static str,
    /// What it takes.
    pub arguments: &'static [Argument],
    /// Changes of behaviour by version.
    pub history: &'static [(&'static str, &'static str)],
    /// Tips for clients (`nondeterministic_output`, `request_policy:all_shards`, ...).
    pub tips: &'static [&'static str],
    /// Since when it is deprecated and what replaces it.
    pub deprecated: Option<(&'static str, &'static str)>,
}

impl Docs {
    /// What a declaration need not say: no changes, no tips, not deprecated.
    pub const PLAIN: Docs = Docs {
        group: Group::Generic,
        since: "",
        complexity: "",
        summary: "",
        arguments: &[],
        history: &[],
        tips: &[],
        deprecated: None,
    };
}

/// Command groups, as COMMAND DOCS names them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    /// Arrays.
    Array,
    /// Bits of strings.
    Bitmap,
    /// The cluster.
    Cluster,
    /// Connections.
    Connection,
    /// Keys of any type.
    Generic,
    /// Geo indexes.
    Geo,
    /// Hashes.
    Hash,
    /// HyperLogLogs.
    Hyperloglog,
    /// Lists.
    List,
    /// Scripts and functions.
    Scripting,
    /// The Sentinel.
    Sentinel,
    /// Sets.
    Set,
    /// Sorted sets.
    SortedSet,
    /// Strings.
    String,
    /// Publish and subscribe.
    Pubsub,
    /// The server.
    Server,
    /// Streams.
    Stream,
    /// MULTI and its kin.
    Transactions,
    /// `BF.*`.
    Bloom,
    /// `CF.*`.
    Cuckoo,
    /// `CMS.*`.
    Cms,
    /// `TS.*`.
    TimeSeries,
    /// `TOPK.*`.
    TopK,
    /// Vector sets.
    VectorSet,
    /// `TDIGEST.*`.
    TDigest,
    /// `JSON.*`.
    Json,
    /// `FT.*`.
    Search,
}

impl Group {
    /// The word in COMMAND DOCS.
    pub const fn name(self) -> &'static str {
        match self {
            Group::Array => "array",
            Group::Bitmap => "bitmap",
            Group::Cluster => "cluster",
            Group::Connection => "connection",
            Group::Generic => "generic",
            Group::Geo => "geo",
            Group::Hash => "hash",
            Group::Hyperloglog => "hyperloglog",
            Group::List => "list",
            Group::Scripting => "scripting",
            Group::Sentinel => "sentinel",
            Group::Set => "set",
            Group::SortedSet => "sorted-set",
            Group::String => "string",
            Group::Pubsub => "pubsub",
            Group::Server => "server",
            Group::Stream => "stream",
            Group::Transactions => "transactions",
            Group::Bloom
            | Group::Cuckoo
            | Group::Cms
            | Group::TimeSeries
            | Group::TopK
            | Group::VectorSet
            | Group::TDigest
            | Group::Search
            | Group::Json => "module",
        }
    }

    /// The module that provides these commands in Redis.
    pub const fn module(self) -> Option<Module> {
        match self {
            Group::Bloom | Group::Cuckoo | Group::Cms | Group::TopK | Group::TDigest => {
                Some(Module::Bloom)
            }
            Group::VectorSet => Some(Module::VectorSet),
            Group::TimeSeries => Some(Module::TimeSeries),
            Group::Json => Some(Module::Json),
            Group::Search => Some(Module::Search),
            _ => None,
        }
    }
}

/// One argument in COMMAND DOCS.
#[derive(Clone, Copy, Debug)]
pub struct Argument {
    /// Name.
    pub name: &'static str,
    /// Kind.
    pub kind: ArgumentKind,
    /// The word that introduces it, if any.
    pub token: &'static str,
    /// `optional`, `multiple`, `multiple_token`.
    pub flags: ArgumentFlags,
    /// Parts of a block or choices of a one-of.
    pub parts: &'static [Argument],
    /// Which key specification it belongs to.
    pub key_spec: Option<u8>,
    /// Version that added it, where later than the command.
    pub since: &'static str,
    /// Version since which something else should be used.
    pub deprecated_since: &'static str,
    /// What a tool shows for it, where that is not its name.
    pub display: &'static str,
}

/// Kinds of arguments in COMMAND DOCS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // the words are COMMAND DOCS's own
pub enum ArgumentKind {
    String,
    Integer,
    Double,
    Key,
    Pattern,
    UnixTime,
    PureToken,
    OneOf,
    Block,
}

impl ArgumentKind {
    /// The word in COMMAND DOCS.
    pub const fn name(self) -> &'static str {
        match self {
            ArgumentKind::String => "string",
            ArgumentKind::Integer => "integer",
            ArgumentKind::Double => "double",
            ArgumentKind::Key => "key",
            ArgumentKind::Pattern => "pattern",
            ArgumentKind::UnixTime => "unix-time",
            ArgumentKind::PureToken => "pure-token",
            ArgumentKind::OneOf => "oneof",
            ArgumentKind::Block => "block",
        }
    }
}

bits! {
    /// Flags of an argument.
    ArgumentFlags: u8 {
        /// May be left out.
        OPTIONAL = 0, "optional";
        /// May be given several times.
        MULTIPLE = 1, "multiple";
        /// Its word is repeated with each.
        MULTIPLE_TOKEN = 2, "multiple_token";
    }
}

impl Argument {
    /// An argument of this kind.
    pub const fn new(name: &'static str, kind: ArgumentKind) -> Argument {
        Argument {
            name,
            kind,
            token: "",
            flags: ArgumentFlags::NONE,
            parts: &[],
            key_spec: None,
            since: "",
            deprecated_since: "",
            display: "",
        }
    }

    /// The key of the first specification.
    pub const fn key(name: &'static str) -> Argument {
        Argument {
            key_spec: Some(0),
            ..Argument::new(name, ArgumentKind::Key)
        }
    }

    /// A key of specification `spec`.
    pub const fn key_of(name: &'static str, spec: u8) -> Argument {
        Argument {
            key_spec: Some(spec),
            ..Argument::new(name, ArgumentKind::Key)
        }
    }

    /// A string.
    pub const fn string(name: &'static str) -> Argument {
        Argument::new(name, ArgumentKind::String)
    }

    /// An integer.
    pub const fn integer(name: &'static str) -> Argument {
        Argument::new(name, ArgumentKind::Integer)
    }

    /// A float.
    pub const fn double(name: &'static str) -> Argument {
        Argument::new(name, ArgumentKind::Double)
    }

    /// A word of its own.
    pub const fn word(name: &'static str, token: &'static str) -> Argument {
        Argument::new(name, ArgumentKind::PureToken).token(token)
    }

    /// One of several.
    pub const fn one_of(name: &'static str, parts: &'static [Argument]) -> Argument {
        Argument {
            parts,
            ..Argument::new(name, ArgumentKind::OneOf)
        }
    }

    /// Several together.
    pub const fn block(name: &'static str, parts: &'static [Argument]) -> Argument {
        Argument {
            parts,
            ..Argument::new(name, ArgumentKind::Block)
        }
    }

    /// Introduced by `token`.
    #[must_use]
    pub const fn token(self, token: &'static str) -> Argument {
        Argument { token, ..self }
    }

    /// May be left out.
    #[must_use]
    pub const fn optional(self) -> Argument {
        Argument {
            flags: self.flags.and(ArgumentFlags::OPTIONAL),
            ..self
        }
    }

    /// May be given several times.
    #[must_use]
    pub const fn multiple(self) -> Argument {
        Argument {
            flags: self.flags.and(ArgumentFlags::MULTIPLE),
            ..self
        }
    }

    /// Its word is repeated with each.
    #[must_use]
    pub const fn multiple_token(self) -> Argument {
        Argument {
            flags: self.flags.and(ArgumentFlags::MULTIPLE_TOKEN),
            ..self
        }
    }

    /// Shown by tools as this.
    #[must_use]
    pub const fn shown(self, display: &'static str) -> Argument {
        Argument { display, ..self }
    }

    /// Added in this version.
    #[must_use]
    pub const fn since(self, since: &'static str) -> Argument {
        Argument { since, ..self }
    }

    /// Better not used since this version.
    #[must_use]
    pub const fn deprecated_since(self, deprecated_since: &'static str) -> Argument {
        Argument {
            deprecated_since,
            ..self
        }
    }
}
