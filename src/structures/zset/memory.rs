//! Access to the memory of a sorted set, to move it.

use super::{Form, Zset};
use crate::structures::thin::{Packed, ThinBytes};

impl Packed for Zset {
    #[inline]
    fn run(&self) -> Option<&ThinBytes> {
        match &self.form {
            Form::Packed(pack) => pack.run(),
            Form::Tree(_) => None,
        }
    }

    #[inline]
    fn run_mut(&mut self) -> Option<&mut ThinBytes> {
        match &mut self.form {
            Form::Packed(pack) => pack.run_mut(),
            Form::Tree(_) => None,
        }
    }
}

impl Zset {
    /// The address of a tree's header.
    pub fn tree_address(&self) -> Option<usize> {
        match &self.form {
            Form::Packed(_) => None,
            Form::Tree(tree) => Some(tree.address()),
        }
    }
}
