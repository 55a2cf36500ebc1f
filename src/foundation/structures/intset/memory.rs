//! Access to the memory of an intset, to move it.

use super::Intset;
use crate::base::relocate::Relocator;
use crate::structures::thin::{Packed, ThinBytes};

impl Packed for Intset {
    #[inline]
    fn run(&self) -> Option<&ThinBytes> {
        Some(&self.run)
    }

    #[inline]
    fn run_mut(&mut self) -> Option<&mut ThinBytes> {
        Some(&mut self.run)
    }
}

impl Intset {
    /// Offers the allocation for defragmentation.
    pub fn relocate(&mut self, relocator: &mut Relocator) {
        self.run.relocate(relocator);
    }
}
