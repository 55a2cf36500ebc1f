//! Access to the memory of a set, to move it.

use super::Set;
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
