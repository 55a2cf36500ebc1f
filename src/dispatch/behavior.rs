//! The special treatment that a command needs from the engine, beyond what its flags say.

use super::spec::Run;
use super::table::Registered;
use slotwise_foundation::resp::request::Args;

/// See the module documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Behavior {
    /// Needs none.
    Ordinary,
    /// Begins a transaction.
    Multi,
    /// Runs a transaction. Its refusal ends the transaction too.
    Exec,
    /// Ends a transaction without running it.
    Discard,
    /// A client command that needs the shards of its keys, but not their values.
    Watch,
    /// Ends the client's watches.
    Unwatch,
    /// Changes the database of later requests.
    Select,
    /// A client command that neither needs nor changes the client's state, so that any core can answer it.
    OnlyReplies,
    /// Its subcommands do not end the effect of CLIENT CACHING.
    ConfiguresClient,
    /// Consecutive requests ask the other cores once.
    ListsClients,
    /// A server command whose reply may depend on keys.
    InspectsData,
    /// Reads all keys, but replies with no data.
    Saves,
    /// Makes the server a replica or a primary.
    ChangesRole,
    /// In a primary's stream, it is a message to the replica.
    ConfiguresReplication,
    /// Claims hash slots or an epoch.
    AddsSlots,
    /// Changes the owner or the state of one hash slot.
    SetsSlot,
    /// Gives up all hash slots, which must be empty.
    ReleasesSlots,
    /// From a primary, it deletes the keys of hash slots whoever owns them.
    TrimsSlots,
    /// The only command for all shards that a slot import runs.
    RestoresFunctions,
    /// Needs no cold value to be loaded.
    IgnoresValues,
    /// Needs the old value only with the option GET or a condition on it.
    ReadsByOption,
    /// Stores a result that a worker may have to compute. It runs sequentially in a pipeline, so that it can wait for that.
    LongWrite,
    /// Like `LongWrite` if the JSONPath at argument 2 can match many values.
    LongWriteByPath,
    /// Stops the server. Its client stays connected while other clients are closed.
    ShutsDown,
    /// A client command whose reply can be large.
    RepliesMuch,
    /// Reads or changes the cache of scripts.
    ManagesScripts,
    /// Adds a script to the cache. An old AOF can contain it.
    LoadsScript,
    /// Reads or changes the function libraries, which belong to the server and not to a shard.
    ManagesFunctions,
    /// Deletes the keys of one hash slot.
    FlushesSlot,
    /// Drops a search index, and perhaps its documents.
    DropsIndex,
    /// Merges the index definitions of another cluster node.
    MergesCatalog,
    /// Defines an index or a spelling dictionary. In a slot migration, Redis sends such commands before the keys.
    PrecedesImportedKeys,
}

/// What the reply to a command can reveal. A reply must not leave before the writes that it reveals are safe, so this decides what
/// the reply waits for. A subcommand that runs on the client's core and declares nothing has the value of its container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reveals {
    /// Keys or their values.
    Data,
    /// The state of the server. With `appendfsync always`, the reply waits for the disk as long as the disk works: INFO counts keys,
    /// and a Sentinel detects a stalled disk by PING. Once the disk has failed, an operator needs these replies, so they no longer wait.
    ServerState,
    /// Only the state of connections. The reply waits for no write.
    Connections,
    /// The nodes and slots of the cluster. The reply waits for no write, so that clients and operators can get around a node whose disk
    /// has failed.
    Topology,
}

impl Registered {
    /// Whether it has this behavior.
    #[inline]
    pub fn is(&self, behavior: Behavior) -> bool {
        self.behavior == behavior
    }

    /// Whether its reply depends only on the state of clients, the server or the cluster.
    #[inline]
    pub fn reveals_no_data(&self) -> bool {
        self.reveals != Reveals::Data
    }

    /// Whether it begins, ends or guards a transaction.
    #[inline]
    pub fn controls_transaction(&self) -> bool {
        use Behavior::{Discard, Exec, Multi, Unwatch, Watch};
        matches!(self.behavior, Multi | Exec | Discard | Watch | Unwatch)
    }

    /// Whether it is a subcommand of FUNCTION.
    pub fn manages_functions(&self) -> bool {
        self.is(Behavior::ManagesFunctions) || self.is(Behavior::RestoresFunctions)
    }

    /// Whether it runs a script or a function, or manages them.
    pub fn is_scripting(&self) -> bool {
        matches!(self.spec.run, Run::Script { .. })
            || self.is(Behavior::ManagesScripts)
            || self.is(Behavior::LoadsScript)
            || self.manages_functions()
    }

    /// Whether a request is a write that may have to wait for a worker.
    #[inline]
    pub fn may_be_long_write<'a>(&self, args: impl FnOnce() -> Args<'a>) -> bool {
        let matches_many = |path: &[u8]| {
            path.iter().any(|it| b"*?:".contains(it)) || path.windows(2).any(|it| it == b"..")
        };
        self.is(Behavior::LongWrite)
            || self.is(Behavior::LongWriteByPath) && args().opt(2).is_some_and(matches_many)
    }
}
