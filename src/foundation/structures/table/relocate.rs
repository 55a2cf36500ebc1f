//! Defragmentation of a table, bucket by bucket in scan order.

#![allow(unsafe_code)]

use super::bucket::SMALL_LAYOUT;
use super::*;
use crate::base::relocate::{Cursor, Relocator};

impl<E: Element> Table<E> {
    /// As [`Table::scan_mut`], and offers the bucket's memory to `relocator` first: its overflow nodes, and the segment or
    /// directory that begins with it.
    pub fn relocate_bucket(
        &mut self,
        cursor: u64,
        relocator: &mut Relocator,
        mut visit: impl FnMut(&mut E, &mut Relocator),
    ) -> u64 {
        relocator.spend(1);
        let Some((_, index, ..)) = self.part_at(cursor) else {
            return 0;
        };
        if (index as usize).is_multiple_of(SEGMENT) {
            self.relocate_segment(index as usize / SEGMENT, relocator);
        }
        // SAFETY: the chain is live, and the table is borrowed exclusively.
        unsafe { self.bucket_at(index).relocate_chain(relocator) };
        self.scan_mut(cursor, |element| visit(element, relocator))
    }

    /// Relocates buckets from `cursor.position` on until the budget is spent; true after the last one.
    pub fn relocate_some(
        &mut self,
        cursor: &mut Cursor,
        relocator: &mut Relocator,
        mut visit: impl FnMut(&mut E, &mut Relocator),
    ) -> bool {
        let mut position = cursor.position.take().unwrap_or(0) as u64;
        loop {
            position = self.relocate_bucket(position, relocator, &mut visit);
            if position == 0 {
                return true;
            }
            if !relocator.has_budget() {
                cursor.position = Some(position.into());
                return false;
            }
        }
    }

    fn relocate_segment(&mut self, segment: usize, relocator: &mut Relocator) {
        let buckets = self.buckets as usize;
        let segments = buckets.div_ceil(SEGMENT);
        let layout = match segment + 1 == segments {
            true if self.is_small() => SMALL_LAYOUT,
            true => buckets_layout(last_capacity(buckets)),
            false => buckets_layout(SEGMENT),
        };
        // SAFETY: these are the layouts that `growth.rs` allocates for this number of buckets. Only the root or the directory
        // points to a segment, and the table is borrowed exclusively.
        unsafe {
            if segments == 1 {
                self.root = relocator.raw(self.root, layout);
                return;
            }
            if segment == 0 {
                self.root = relocator.raw(self.root, directory_layout(step_up(segments)));
            }
            let place = self.root.cast::<NonNull<u8>>().add(segment);
            place.write(relocator.raw(place.read(), layout));
        }
    }
}
