//! The shards whose writes a connection's next output may reveal. With `appendfsync always`, it waits until these are durable.

use crate::persistence::aof::journal::ShardMask;

/// What is known about the output since the last journal gate. Output that nothing has described depends on all shards.
#[derive(Clone, Copy, Debug, Default)]
pub struct Exposure {
    shards: Option<ShardMask>,
    /// The connection's count of commands, if all of them are described.
    commands: u64,
    /// A split transaction that must be committed first; zero for none.
    pub commit: u64,
    /// One of its commands may have written.
    pub may_write: bool,
}

impl Exposure {
    /// The state of a connection that has answered this many commands.
    pub fn after(commands: u64) -> Self {
        Exposure {
            commands,
            ..Exposure::default()
        }
    }

    /// Describes the replies to `commands` commands. A refused request does not count as one.
    #[inline]
    pub fn add(&mut self, commands: u64, shards: ShardMask) {
        self.commands += commands;
        *self.shards.get_or_insert(0) |= shards;
    }

    /// Describes output that may reveal any write, up to those of the split transaction `commit`.
    #[inline]
    pub fn add_all(&mut self, commit: u64) {
        self.shards = Some(ShardMask::MAX);
        self.commit = self.commit.max(commit);
    }

    /// The shards, for a connection that has begun this many commands.
    #[inline]
    pub fn shards(&self, commands: u64) -> ShardMask {
        self.shards
            .filter(|_| commands == self.commands)
            .unwrap_or(ShardMask::MAX)
    }
}
