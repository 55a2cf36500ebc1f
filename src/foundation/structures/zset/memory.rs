//! Access to the memory of a sorted set, to move it.

use super::{Form, Tree, Zset};
use crate::base::relocate::{Cursor, Relocate, Relocator};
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

impl Relocate for Zset {
    fn relocate(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        match &mut self.form {
            Form::Packed(pack) => pack.relocate(relocator),
            Form::Tree(tree) => return tree.relocate(cursor, relocator),
        }
        true
    }
}

/// Part 0 is the table. Part 1 is the order with the members, from the highest rank down.
impl Relocate for Tree {
    fn relocate(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        if cursor.part == 0 {
            cursor.part += usize::from(self.table.relocate_some(cursor, relocator, |_, _| {}));
            if !relocator.has_budget() {
                return false;
            }
        }
        let mut below = cursor.position.map_or(usize::MAX, |rank| rank as usize);
        loop {
            below = self
                .order
                .relocate_leaf(below, relocator, &mut |member, relocator| {
                    member.relocate(&mut self.table, relocator);
                });
            cursor.position = Some(below as u128);
            if below == 0 || !relocator.has_budget() {
                return below == 0;
            }
        }
    }
}
