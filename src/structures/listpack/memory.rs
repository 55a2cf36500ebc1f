//! Access to the memory of a listpack, to move it.

use super::Listpack;
use crate::structures::thin::{Packed, ThinBytes};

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
