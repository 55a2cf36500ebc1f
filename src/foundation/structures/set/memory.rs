//! Access to the memory of a set, to move it.

use super::Set;
use crate::base::relocate::{Cursor, Relocate, Relocator};
use crate::structures::thin::{Packed, ThinBytes};

impl Packed for Set {
    #[inline]
    fn run(&self) -> Option<&ThinBytes> {
        match self {
            Set::Intset(intset) => intset.run(),
            Set::Listpack(pack) => pack.run(),
            Set::Table(_) => None,
        }
    }

    #[inline]
    fn run_mut(&mut self) -> Option<&mut ThinBytes> {
        match self {
            Set::Intset(intset) => intset.run_mut(),
            Set::Listpack(pack) => pack.run_mut(),
            Set::Table(_) => None,
        }
    }
}

impl Relocate for Set {
    fn relocate(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        match self {
            Set::Intset(intset) => intset.relocate(relocator),
            Set::Listpack(pack) => pack.relocate(relocator),
            Set::Table(members) => return members.relocate(cursor, relocator),
        }
        true
    }
}
