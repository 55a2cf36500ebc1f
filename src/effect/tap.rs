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
    unit_from: usize,
}

impl Tap {
    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty() && !self.has_rollback
    }

    pub(super) fn begin_unit(&mut self) {
        self.unit_from = self.bytes.len();
    }

    pub(super) fn rollback_unit(&mut self) {
        self.bytes.truncate(self.unit_from);
        self.has_rollback = true;
    }
}
