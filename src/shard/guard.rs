//! The two states of a serving shard: held by a core, or on its way between holders.
//!
//! Parking slots and transactions store only an [`UnheldShard`], which gives no access to data. Only acquiring turns it into a
//! [`ShardGuard`], and only releasing turns it back. So no holder can skip the steps of its [`Holder`].

use std::ops::{Deref, DerefMut};

use super::Shard;
use super::held::Held;

/// A core that acquires and releases shards.
pub trait Holder: Sized {
    /// Brings newly acquired shards up to date.
    fn on_acquire(&mut self, held: &mut [ShardGuard]);

    /// Logs the effects and sends the pushes of shards before another core can see them.
    fn on_release(&mut self, held: &mut [ShardGuard]);

    /// Acquires shards that are used together.
    fn acquire(&mut self, shards: Vec<Box<UnheldShard>>) -> Held {
        let mut held: Held = shards.into_iter().map(ShardGuard).collect();
        self.on_acquire(&mut held);
        held
    }

    /// Acquires one shard.
    #[inline]
    fn acquire_one(&mut self, shard: Box<UnheldShard>) -> ShardGuard {
        let mut guard = ShardGuard(shard);
        self.on_acquire(std::slice::from_mut(&mut guard));
        guard
    }

    /// Releases one shard. The caller passes it on.
    #[inline]
    #[must_use]
    fn release_one(&mut self, mut guard: ShardGuard) -> Box<UnheldShard> {
        self.on_release(std::slice::from_mut(&mut guard));
        guard.0
    }

    /// Releases shards that were used together. The caller passes them on.
    #[must_use]
    fn release(&mut self, mut held: Held) -> Vec<Box<UnheldShard>> {
        self.on_release(&mut held);
        held.into_iter().map(|guard| guard.0).collect()
    }
}

/// Access to a shard. It borrows nothing from its core, which can therefore keep it across requests and iterations.
pub struct ShardGuard(Box<UnheldShard>);

impl From<Shard> for ShardGuard {
    /// The guard of a new shard's first holder.
    fn from(shard: Shard) -> Self {
        ShardGuard(Box::new(shard.into()))
    }
}

impl Deref for ShardGuard {
    type Target = Shard;

    #[inline(always)]
    fn deref(&self) -> &Shard {
        &self.0.0
    }
}

impl DerefMut for ShardGuard {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut Shard {
        &mut self.0.0
    }
}

/// A shard without a holder. It reveals only what decides who gets it next.
pub struct UnheldShard(Shard);

impl From<Shard> for UnheldShard {
    fn from(shard: Shard) -> Self {
        UnheldShard(shard)
    }
}

impl UnheldShard {
    /// Its index, which is also that of its owner.
    pub fn index(&self) -> usize {
        self.0.index
    }

    /// The last split transaction on it that may not be committed; zero for none.
    pub fn uncommitted(&self) -> u64 {
        self.0.uncommitted
    }

    /// Whether blocked clients have to be served before any request.
    pub fn has_ready_keys(&self) -> bool {
        self.0.blocked.has_ready()
    }

    /// Whether its owner has to be woken for background work.
    pub fn has_background_work(&self) -> bool {
        self.0.has_background_work()
    }

    /// Whether that work has waited too long.
    pub fn is_background_work_overdue(&self, steady_ms: i64) -> bool {
        self.0.is_background_work_overdue(steady_ms)
    }
}
