//! A copy of a shard's effects for slot migrations.
//!
//! It has every change of data, whatever `redis.set_repl` says, and no SELECT, MULTI or annotation: a cluster has one database,
//! and migrated slots become visible all at once.

/// Effects that the migrations have not read yet.
#[derive(Debug, Default)]
pub struct Tap {
    /// RESP commands.
    pub bytes: Vec<u8>,
    /// A script was rolled back, so values may have been replaced by equal copies.
    pub has_rollback: bool,
    /// The offsets in `bytes` of the effects that no command has asked for, ascending.
    pub(super) asides: Vec<usize>,
    unit_from: usize,
}

impl Tap {
    /// Whether the effect at this offset is the server's own, such as the deletion of an expired or evicted key.
    pub fn is_aside(&self, offset: usize) -> bool {
        self.asides.binary_search(&offset).is_ok()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty() && !self.has_rollback
    }

    pub(super) fn begin_unit(&mut self) {
        self.unit_from = self.bytes.len();
    }

    pub(super) fn rollback_unit(&mut self) {
        self.bytes.truncate(self.unit_from);
        self.asides.retain(|offset| *offset < self.unit_from);
        self.has_rollback = true;
    }
}
