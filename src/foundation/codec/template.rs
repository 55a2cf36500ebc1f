//! The hash templates of Redis 8.10, which store field names apart from values. They are read as ordinary hashes, and never written.
//!
//! ```text
//!   TEMPLATE              = id count name*              in a file, before the keys
//!   TEMPLATE_LISTPACK_REF = listpack(id value*)         in a file
//!   TEMPLATE_ARRAY_REF    = id value*
//!   TEMPLATE_LISTPACK     = names listpack(id value*)   in a DUMP payload; the ID has no meaning
//!   TEMPLATE_ARRAY        = names value*
//!   names                 = 0 listpack(name*) | 1 count name*
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use super::code::value_type::{
    TEMPLATE_ARRAY, TEMPLATE_ARRAY_REF, TEMPLATE_LISTPACK, TEMPLATE_LISTPACK_REF,
};
use super::input::Input;
use super::limits::Limits;
use super::problem::{Halt, What};
use crate::structures::hash::Hash;
use crate::structures::listpack::{Item, TextBuffer};

/// The field names of a template.
pub type Names = Arc<[Vec<u8>]>;
/// The templates of a file, by ID.
pub type Templates = BTreeMap<u64, Names>;

/// Reads a count and that many names.
pub fn read_names(input: &mut Input<'_>) -> Result<Names, Halt> {
    (0..input.length()?)
        .map(|_| Ok(input.string()?.into_vec()))
        .collect()
}

fn read_own_names(input: &mut Input<'_>) -> Result<Names, Halt> {
    let at = input.at;
    match input.length()? {
        0 => Ok(input
            .listpack(at)?
            .iter()
            .map(|name| name.to_vec())
            .collect()),
        1 => read_names(input),
        other => Err(input.bad_at(at, What::Tag(other))),
    }
}

/// A partly read hash.
pub struct TemplateReader {
    names: Names,
    hash: Hash,
}

impl TemplateReader {
    /// Reads the names, and the values if they are in a listpack. `None` if `kind` is another RDB type.
    pub fn begin(
        kind: u8,
        input: &mut Input<'_>,
        templates: &Templates,
        limits: &Limits,
    ) -> Result<Option<Self>, Halt> {
        let at = input.at;
        let (names, pack) = match kind {
            TEMPLATE_ARRAY => (Some(read_own_names(input)?), None),
            TEMPLATE_ARRAY_REF => (templates.get(&input.length()?).cloned(), None),
            TEMPLATE_LISTPACK => (Some(read_own_names(input)?), Some(input.listpack(at)?)),
            TEMPLATE_LISTPACK_REF => {
                let pack = input.listpack(at)?;
                let names = match pack.get(0) {
                    Some(Item::Int(id @ 0..)) => templates.get(&(id as u64)).cloned(),
                    _ => None,
                };
                (names, Some(pack))
            }
            _ => return Ok(None),
        };
        let names = names
            .filter(|names| pack.as_ref().is_none_or(|it| it.len() == names.len() + 1))
            .ok_or_else(|| input.bad_at(at, What::Template))?;
        let mut reader = TemplateReader {
            names,
            hash: Hash::new(),
        };
        for value in pack.iter().flat_map(|pack| pack.iter().skip(1)) {
            reader.push(value.text(&mut TextBuffer::new()), input, limits)?;
        }
        Ok(Some(reader))
    }

    /// Reads one value, or returns the hash if none is left.
    pub fn read_value(
        &mut self,
        input: &mut Input<'_>,
        limits: &Limits,
    ) -> Result<Option<Hash>, Halt> {
        if self.hash.len() == self.names.len() {
            return Ok(Some(std::mem::take(&mut self.hash)));
        }
        let value = input.blob()?;
        self.push(&value, input, limits).map(|()| None)
    }

    fn push(&mut self, value: &[u8], input: &Input<'_>, limits: &Limits) -> Result<(), Halt> {
        let name = &self.names[self.hash.len()];
        match self.hash.set_until(name, value, None, limits.hash) {
            true => Ok(()),
            false => Err(input.bad(What::Duplicate)),
        }
    }
}
