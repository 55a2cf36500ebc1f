//! Defragmentation of a big set or hash.

use super::{Blob, Members};
use crate::base::relocate::{Cursor, Relocate, Relocator};

impl Relocate for Members {
    fn relocate(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        if let Some(beside) = self.beside.as_mut().filter(|_| cursor.is_start()) {
            relocator.boxed(beside);
            beside.times.relocate(relocator);
        }
        self.table.relocate_some(cursor, relocator, Blob::relocate)
    }
}
