//! The hash slots that the journal's appends change while the disk refuses them. Reads of the other slots need not wait.
//!
//! Finding the slots means parsing the appends, so that begins only when a commit has failed, and ends with the next one that succeeds.

use std::collections::{BTreeMap, HashSet};

use super::{Item, Journal};
use crate::persistence::aof::annotation::TransactionMark;
use slotwise_foundation::base::slot::Slot;

/// Reports the whole commands and annotations in some bytes of a log to an [`Unstored`]. It needs the command table, which this crate lacks.
pub type Inspector = Box<dyn Fn(&[u8], &mut Unstored) + Send + Sync>;

/// What the appends after the watermark change.
#[derive(Default)]
pub struct Unstored {
    slots: HashSet<Slot>,
    changes_any_slot: bool,
    /// For each cross-shard transaction that has only some of its parts among these appends, the number of the others. If one of those is
    /// committed, recovery would drop it, together with all that follows it in its log.
    other_parts: BTreeMap<u64, u64>,
}

impl Unstored {
    /// Notes the slots that some commands change. `None` means any.
    pub fn add_slots(&mut self, slots: Option<&[Slot]>) {
        match slots {
            Some(slots) => self.slots.extend(slots),
            None => self.changes_any_slot = true,
        }
    }

    /// Notes an annotation, which is given without its line end.
    pub fn add_annotation(&mut self, text: &[u8]) {
        if let Some(mark) = TransactionMark::parse(text) {
            let others = self.other_parts.remove(&mark.number).unwrap_or(mark.parts);
            if others > 1 {
                self.other_parts.insert(mark.number, others - 1);
            }
        }
    }

    fn affects(&self, slots: &[Slot]) -> bool {
        self.changes_any_slot
            || !self.other_parts.is_empty()
            || slots.iter().any(|slot| self.slots.contains(slot))
    }
}

impl Journal {
    /// Sets the function that finds the slots of appends, unless there is one.
    pub fn set_inspector(&self, inspector: Inspector) {
        self.inspector.get_or_init(|| inspector);
    }

    /// Whether all changes to these slots are known to be durable, although the disk refuses other appends.
    #[cold]
    pub fn has_stored(&self, slots: &[Slot]) -> bool {
        let queue = self.queue();
        let unstored = queue.unstored.as_ref();
        unstored.is_some_and(|unstored| !unstored.affects(slots))
    }

    /// After a failed commit, begins to track the slots of the `refused` items, and of all later appends. The journal must be open.
    pub(super) fn track_unstored<'a>(&self, refused: impl Iterator<Item = &'a Item>) {
        if self.queue().unstored.is_some() {
            return;
        }
        let mut unstored = Unstored::default();
        // The refused items can be large, so they are read without the lock.
        if !self.inspect_items(refused, &mut unstored) {
            return;
        }
        let mut queue = self.queue();
        if self.inspect_items(queue.items.iter().map(|(_, item)| item), &mut unstored) {
            queue.unstored = Some(unstored);
        }
    }

    /// Returns false if one of the items closes the journal, because writes after that do not pass through it.
    fn inspect_items<'a>(
        &self,
        items: impl Iterator<Item = &'a Item>,
        unstored: &mut Unstored,
    ) -> bool {
        for item in items {
            if matches!(item, Item::Close(..)) {
                return false;
            }
            for record in item.records() {
                self.inspect(record.bytes, unstored);
            }
        }
        true
    }

    #[cold]
    pub(super) fn inspect(&self, bytes: &[u8], unstored: &mut Unstored) {
        match self.inspector.get() {
            Some(inspector) => inspector(bytes, unstored),
            None => unstored.add_slots(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partly_committed_transaction_affects_every_slot() {
        let mut unstored = Unstored::default();
        unstored.add_slots(Some(&[1]));
        assert!(unstored.affects(&[2, 1]) && !unstored.affects(&[2]));
        for _ in 0..2 {
            unstored.add_annotation(b"#TX:7/3");
            assert!(unstored.affects(&[2]));
        }
        unstored.add_annotation(b"#TX:7/3");
        assert!(!unstored.affects(&[2]));
        unstored.add_slots(None);
        assert!(unstored.affects(&[2]));
    }
}
