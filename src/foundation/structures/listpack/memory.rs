//! Access to the memory of a listpack, to move it.

use super::Listpack;
use crate::base::relocate::Relocator;
use crate::structures::thin::{PREFIX, Packed, ThinBytes};

impl Packed for Listpack {
    #[inline]
    fn run(&self) -> Option<&ThinBytes> {
        Some(&self.run)
    }

    #[inline]
    fn run_mut(&mut self) -> Option<&mut ThinBytes> {
        Some(&mut self.run)
    }
}

impl Listpack {
    /// A listpack of what [`Listpack::bytes`] has returned in this process, which needs no validation.
    pub(in crate::structures) fn from_own_bytes(bytes: &[u8]) -> Self {
        let run = ThinBytes::with_body(&bytes[PREFIX..]);
        Listpack { run }
    }

    /// Offers the allocation for defragmentation.
    pub fn relocate(&mut self, relocator: &mut Relocator) {
        self.run.relocate(relocator);
    }
}
