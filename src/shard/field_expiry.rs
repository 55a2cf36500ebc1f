//! Expiry of hash fields: deletion, propagation and notifications.
//!
//! Reads skip an expired field. It is deleted by the first command that asks for its value or would change it, or by active expiry
//! (`maintenance/fields.rs`). Replicas and the AOF get HDEL, and expire no field themselves.

use slotwise_foundation::resp::request::Key;
use slotwise_foundation::structures::hash::Hash;
use slotwise_store::keyspace::{Downcast, KeyEntry};

use super::state::{Class, Shard};

/// What finds that fields have expired. As in Redis 8.8, it decides on the events if no field is left.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum FieldAccess {
    /// A read. For a single field it sends only `del`.
    Read,
    /// HSETEX, which sets the fields again. It sends only `hexpired`.
    Overwrite,
    /// Any other write, or active expiry. It sends both.
    Other,
}

impl Shard {
    /// The time against which field TTLs are compared, in Unix milliseconds. No field expires while the AOF or a replication stream
    /// is replayed, because it contains the deletions.
    #[inline]
    pub fn fields_now(&self) -> i64 {
        if self.replaying { i64::MIN } else { self.now }
    }

    /// Deletes those of `fields` that have expired, before the running command does anything.
    #[cold]
    pub fn expire_fields<'a>(
        &mut self,
        db: usize,
        key: &Key<'_>,
        fields: impl Iterator<Item = &'a [u8]>,
        access: FieldAccess,
    ) {
        let now = self.fields_now();
        let Some(hash) = self.hash_to_edit(db, key) else {
            return;
        };
        let is_due = |time: Option<Option<i64>>| time.flatten().is_some_and(|time| time <= now);
        let dropped: Vec<&[u8]> = fields
            .filter(|field| is_due(hash.time(field)) && hash.remove(field))
            .collect();
        self.on_fields_expired(db, key, &dropped, access);
    }

    /// The same for a read command, unless this shard may not expire anything now. Returns whether it may.
    #[cold]
    pub fn expire_read_fields<'a>(
        &mut self,
        db: usize,
        key: &Key<'_>,
        fields: impl Iterator<Item = &'a [u8]>,
    ) -> bool {
        let may_expire = !(self.expiry_paused
            || self.is_replica
            || self.is_in_use(db, key)
            || self.watched.postpones_expiry(db, key.bytes));
        if may_expire {
            self.expire_fields(db, key, fields, FieldAccess::Read);
        }
        may_expire
    }

    /// Active expiry of hash fields or stream idempotency records. Visits about `budget` of them; true if no expired one is left.
    pub fn expire_some_fields(&mut self, db: usize, key: &Key<'_>, budget: usize) -> bool {
        let now = self.fields_now();
        let Some(value) = self.edit(db, key).and_then(KeyEntry::boxed_mut) else {
            return true;
        };
        let mut dropped = Vec::new();
        let is_done = value.expire_parts(now, budget, &mut dropped);
        self.on_fields_expired(db, key, &dropped, FieldAccess::Other);
        is_done
    }

    /// Schedules active expiry for the earliest hash field TTL or stream idempotency record. Call it whenever that may have
    /// changed.
    pub fn schedule_field_expiry(&mut self, db: usize, key: &Key<'_>) {
        self.keyspace.schedule_field_expiry(db, key);
    }

    fn hash_to_edit(&mut self, db: usize, key: &Key<'_>) -> Option<&mut Hash> {
        self.edit(db, key)?.boxed_mut().and_then(Hash::of_mut)
    }

    /// Propagates and notifies the expiry of fields, and deletes the key if it is empty.
    fn on_fields_expired(
        &mut self,
        db: usize,
        key: &Key<'_>,
        fields: &[impl AsRef<[u8]>],
        access: FieldAccess,
    ) {
        if fields.is_empty() {
            return;
        }
        self.stats.expired_fields += fields.len() as u64;
        if self.effects.wanted() {
            let mut effect: Vec<&[u8]> = vec![b"HDEL", key.bytes];
            effect.extend(fields.iter().map(AsRef::as_ref));
            self.effects.record_aside(db, &effect);
        }
        let hash = self.keyspace.find(db, key).and_then(|entry| entry.boxed());
        let is_empty = hash.and_then(Hash::of).is_some_and(Hash::is_empty);
        let (_, mut hooks) = self.split();
        hooks.signal_key(db, key);
        hooks.invalidate_tracked(db, key);
        if !(is_empty && access == FieldAccess::Read && fields.len() == 1) {
            hooks.notify(db, key, Class::Hash, "hexpired");
            self.notify_subkeys(db, key, "hexpired", || {
                fields.iter().map(AsRef::as_ref).collect()
            });
        }
        if is_empty && access == FieldAccess::Overwrite {
            self.delete(db, key);
        } else if is_empty {
            self.delete_emptied(db, key);
        }
    }
}
