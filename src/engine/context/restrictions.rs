//! Derives the admission state from the role and the configuration.

use std::sync::atomic::Ordering::Relaxed;

use slotwise_dispatch::spec::Flags;
use slotwise_shard::mesh::message::Role;

use crate::context::Context;

impl Context {
    /// Whether the server refuses most requests, whatever shard they need.
    #[inline]
    pub fn refuses_most(&self) -> bool {
        let is_exiting = || self.slots.map().is_some_and(|map| map.facts().is_exiting);
        self.restrictions.busy || self.restrictions.loading || self.shard.is_none() && is_exiting()
    }

    /// Whether any restriction of the server is in force, or commands need further checks.
    #[inline]
    pub fn has_restrictions(&self) -> bool {
        let restrictions = &self.restrictions;
        // Usually none is in force, so branches would only add instructions.
        restrictions.loading
            | restrictions.loading_beside
            | restrictions.busy
            | restrictions.stale
            | restrictions.unsynced
            | restrictions.trouble.is_some()
            | restrictions.lacks_replicas
            | restrictions.stream_backpressure
            | !self.member.is_open()
            | self.pause.is_on()
            | self.has_monitors()
    }

    /// Whether a pause or a slot migration makes some writes wait.
    pub fn holds_writes(&self) -> bool {
        self.pause.is_on() || self.slots.map().is_some_and(|map| map.holds_writes())
    }

    /// Sets whether the running snapshot has reached `snapshot-memory-limit`. Above it, writes that need more copies wait.
    pub fn set_snapshot_memory_full(&mut self, is_full: bool) {
        self.restrictions.snapshot_memory_full = is_full;
        self.update_restricted_flags();
    }

    /// Derives the restrictions from the role and the configuration.
    pub fn role_configured(&mut self) {
        let Role {
            is_replica,
            link_is_up,
            ..
        } = self.role;
        // A local FLUSHALL would leave an in-sync replica without its data.
        self.restrictions.read_only =
            is_replica && (self.config.replica_read_only || self.server.replication.is_lossless());
        self.restrictions.stale =
            is_replica && !link_is_up && !self.config.replica_serve_stale_data;
        self.update_unsynced();
        self.update_restricted_flags();
        self.refresh_home();
    }

    /// Sets whether this replica has not synced and has no keys to serve. A former primary serves its keys until the sync.
    #[inline]
    pub fn update_unsynced(&mut self) {
        self.restrictions.unsynced = self.role.is_replica
            && !self.server.persistence.has_data_set.load(Relaxed)
            && (self.server.replication.has_other_slots.load(Relaxed)
                || self.server.observatory.keys() == 0);
    }

    /// Sets which commands have to check the restrictions: writes, while these may be refused or have to wait.
    pub fn update_restricted_flags(&mut self) {
        self.restrictions.refused =
            match self.restrictions.read_only || self.restrictions.snapshot_memory_full {
                true => Flags::WRITE.and(Flags::MAY_REPLICATE),
                false => Flags::NONE,
            };
    }
}
