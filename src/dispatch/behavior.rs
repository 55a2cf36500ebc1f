//! The special treatment that a command needs from the engine, beyond what its flags say.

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
}

impl Registered {
    /// Whether it has this behavior.
    #[inline]
    pub fn is(&self, behavior: Behavior) -> bool {
        self.behavior == behavior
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
