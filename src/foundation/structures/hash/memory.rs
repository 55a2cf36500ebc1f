//! Access to the memory of a hash, to move it.

use super::{Hash, Small, Timed};
use crate::base::relocate::{Cursor, Relocate, Relocator};
use crate::structures::thin::{Packed, ThinBytes};

impl Packed for Hash {
    #[inline]
    fn run(&self) -> Option<&ThinBytes> {
        match self {
            Hash::Small(Small::Listpack(pack) | Small::Timed(Timed(pack))) => pack.run(),
            Hash::Table(_) => None,
        }
    }

    #[inline]
    fn run_mut(&mut self) -> Option<&mut ThinBytes> {
        match self {
            Hash::Small(Small::Listpack(pack) | Small::Timed(Timed(pack))) => pack.run_mut(),
            Hash::Table(_) => None,
        }
    }
}

impl Relocate for Hash {
    fn relocate(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        match self {
            Hash::Small(Small::Listpack(pack) | Small::Timed(Timed(pack))) => {
                pack.relocate(relocator)
            }
            Hash::Table(members) => return members.relocate(cursor, relocator),
        }
        true
    }
}
