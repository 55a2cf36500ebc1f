//! Counts requests by execution path, and the reasons for the exclusive path, so that users can see why a workload does not scale.

use super::counters::Counter;

/// How a request was executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Path {
    /// On the core of its connection, with that core's shard or with none.
    Local,
    /// On the one shard that it needs, after being sent there.
    Forward,
    /// In a transaction whose fragments run on their shards in parallel.
    Split,
    /// On one core that holds several shards.
    Exclusive,
}

/// Why requests took the exclusive path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExclusiveCause {
    /// A request among them needs several shards at once.
    CrossShard,
    /// They run one after the other, and the pipeline returns to a hash slot after a request for another shard.
    RepeatedSlot,
    /// They run one after the other, and each change of shard would wait for the disk.
    Disk,
    /// The other cores were idle, so borrowing their shards was cheaper than waking them.
    Idle,
}

/// Why a script needs several shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptCause {
    /// The keys that it declares are on several shards.
    DeclaredKeys,
    /// It accesses keys on other shards than those that it declares.
    UndeclaredKeys,
    /// It is a function that may change the state of its library.
    LibraryState,
}

/// One core's counts. Only that core writes them.
#[derive(Debug, Default)]
pub struct PathCounters {
    paths: [Counter; 4],
    causes: [Counter; 4],
}

impl PathCounters {
    /// Counts requests of clients. Commands that scripts call are not requests.
    #[inline]
    pub fn count(&self, path: Path, requests: u64) {
        self.paths[path as usize].add(requests);
    }

    /// Counts requests on the exclusive path.
    pub fn count_exclusive(&self, cause: ExclusiveCause, requests: u64) {
        self.count(Path::Exclusive, requests);
        self.causes[cause as usize].add(requests);
    }

    /// Counts a run of a script that holds several shards. `name` is its SHA-1 digest or the function's name.
    pub fn count_script(&self, _name: &str, _cause: ScriptCause) {}
}
