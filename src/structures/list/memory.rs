//! Access to the memory of a list, to move it.

use super::List;
use crate::structures::thin::{Packed, ThinBytes};

impl Packed for List {
    #[inline]
    fn run(&self) -> Option<&ThinBytes> {
        match self {
            List::Packed(pack) => pack.run(),
            List::Quick(_) => None,
        }
    }

    #[inline]
    fn run_mut(&mut self) -> Option<&mut ThinBytes> {
        match self {
            List::Packed(pack) => pack.run_mut(),
            List::Quick(_) => None,
        }
    }
}
