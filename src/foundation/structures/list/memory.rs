//! Access to the memory of a list, to move it.

use super::List;
use crate::base::relocate::{Cursor, Relocate, Relocator};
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

impl Relocate for List {
    fn relocate(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        match self {
            List::Packed(pack) => pack.relocate(relocator),
            List::Quick(list) => return list.relocate(cursor, relocator),
        }
        true
    }
}
