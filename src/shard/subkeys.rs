//! Reports changes of hash fields, with their subkey notifications. While those are off, the fields are never read.

use slotwise_foundation::resp::request::Key;

use super::state::{Class, Shard};

impl Shard {
    /// Whether a subscriber may want the names of changed fields.
    #[inline]
    pub fn wants_subkeys(&self) -> bool {
        self.pushes.wants_subkeys(Class::Hash.bit())
    }

    /// Like [`Shard::changed`], for fields of a hash. Each counts as one change.
    #[inline]
    pub fn changed_fields(
        &mut self,
        db: usize,
        key: &Key<'_>,
        event: &'static str,
        fields: &[&[u8]],
    ) {
        self.changed_by(db, key, Class::Hash, event, fields.len() as u64);
        self.notify_subkeys(db, key, event, || fields.to_vec());
    }

    /// Publishes the subkey notifications that follow a hash event.
    #[inline]
    pub fn notify_subkeys<'a>(
        &mut self,
        db: usize,
        key: &Key<'_>,
        event: &str,
        fields: impl FnOnce() -> Vec<&'a [u8]>,
    ) {
        if self.wants_subkeys() {
            self.pushes.subkey_event(db, event, key.bytes, &fields());
        }
    }
}
