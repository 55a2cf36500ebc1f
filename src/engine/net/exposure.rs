//! The shards whose writes a connection's next output may reveal. With `appendfsync always`, it waits until these are durable.

use slotwise_store::persistence::aof::journal::ShardMask;

/// What is known about the output since the last journal gate. Output that nothing has described depends on all shards.
#[derive(Clone, Copy, Debug, Default)]
pub struct Exposure {
    is_described: bool,
    shards: ShardMask,
    /// The connection's count of commands, modulo 2^32, if all of them are described.
    commands: u32,
    /// A split transaction that must be committed first; zero for none.
    pub commit: u64,
    /// One of its commands may have written.
    pub may_write: bool,
}

impl Exposure {
    /// The state of a connection that has answered this many commands.
    pub fn after(commands: u64) -> Self {
        Exposure {
            commands: commands as u32,
            ..Exposure::default()
        }
    }

    /// Describes the replies to `commands` commands. A refused request does not count as one.
    #[inline]
    pub fn add(&mut self, commands: u64, shards: ShardMask) {
        self.commands = self.commands.wrapping_add(commands as u32);
        (self.shards, self.is_described) = (self.shards | shards, true);
    }

    /// Describes output that may reveal any write, up to those of the split transaction `commit`.
    #[inline]
    pub fn add_all(&mut self, commit: u64) {
        self.shards = ShardMask::MAX;
        self.commit = self.commit.max(commit);
    }

    /// The shards, for a connection that has begun this many commands.
    #[inline]
    pub fn shards(&self, commands: u64) -> ShardMask {
        match self.is_described && commands as u32 == self.commands {
            true => self.shards,
            false => ShardMask::MAX,
        }
    }
}
