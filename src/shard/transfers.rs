//! The atomic slot migrations that a shard takes part in. They travel with the shard, because any core that holds it may write
//! to a migrating slot or flush it.

use std::sync::Arc;

use super::export::Export;
use super::state::Shard;
use slotwise_cluster::migration::transfer::Transfer;
use slotwise_foundation::base::slot::key_slot;

/// A shard's running exports and imports.
#[derive(Default)]
pub struct Transfers {
    /// The exports. While there are any, the shard's effects are tapped.
    pub exports: Vec<Export>,
    imports: Vec<Arc<Transfer>>,
    /// Exports that have sent their last write. Until they stop, the effects stay tapped to assert that no other follows.
    sealed: Vec<Arc<Transfer>>,
}

impl Transfers {
    fn iter(&self) -> impl Iterator<Item = &Arc<Transfer>> {
        self.exports
            .iter()
            .map(Export::transfer)
            .chain(&self.imports)
    }

    /// Whether there is no transfer.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.exports.is_empty() && self.imports.is_empty() && self.sealed.is_empty()
    }

    /// Whether the export of a key's slot has sent its last write, and has not ended yet.
    pub fn is_sealed(&self, key: &[u8]) -> bool {
        let mut sealed = self.sealed.iter();
        sealed.any(|it| !it.is_stopped() && it.slots.contains(key_slot(key)))
    }

    /// Whether [`Shard::step_transfers`] would do something.
    pub fn has_work(&self) -> bool {
        self.iter().any(|transfer| is_ending(transfer))
            || self.exports.iter().any(Export::is_ready)
            || self.sealed.iter().any(|it| it.is_stopped())
    }

    /// Fails the transfers that `is_affected` selects, because their keys are flushed.
    pub fn on_flush(&self, is_affected: impl Fn(&Transfer) -> bool) {
        for transfer in self.iter().filter(|transfer| is_affected(transfer)) {
            transfer.fail("Data was flushed");
        }
    }
}

fn is_ending(transfer: &Transfer) -> bool {
    transfer.is_stopped() || transfer.is_sealing()
}

/// A shard that leaves a stopped transfer must not count as sealed.
fn leave(transfer: &Transfer) {
    if !transfer.is_stopped() {
        transfer.sealed.arrive();
    }
}

impl Shard {
    /// Joins a transfer.
    pub fn begin_transfer(&mut self, transfer: Arc<Transfer>) {
        self.hide_copies();
        match Export::begin(&transfer, self) {
            Some(export) => {
                self.transfers.exports.push(export);
                self.effects.set_tapped(true);
            }
            None => self.transfers.imports.push(transfer),
        }
    }

    /// Leaves the transfers that are ending, and copies some keys for the others. All tapped effects must have been forwarded.
    pub fn step_transfers(&mut self) {
        let imports = self
            .transfers
            .imports
            .extract_if(.., |import| is_ending(import));
        imports.for_each(|import| leave(&import));
        for mut export in std::mem::take(&mut self.transfers.exports) {
            if is_ending(export.transfer()) {
                leave(export.transfer());
                self.transfers.sealed.push(export.transfer().clone());
                export.end(self);
                continue;
            }
            if export.is_ready() {
                export.step(self);
            }
            self.transfers.exports.push(export);
        }
        let Transfers {
            exports, sealed, ..
        } = &mut self.transfers;
        sealed.retain(|it| !it.is_stopped());
        self.effects
            .set_tapped(!(exports.is_empty() && sealed.is_empty()));
    }
}
