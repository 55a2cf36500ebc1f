//! Sets in RDB: written as an intset or member by member, which Redis 7.0 reads; also read as a listpack.

use super::code::value_type::{SET, SET_INTSET, SET_LISTPACK};
use super::input::Input;
use super::limits::Limits;
use super::problem::{Halt, What};
use super::value::Part::{self, Each, Text};
use super::value::{Codec, write_buckets};
use super::write::{Dialect, Writer};
use crate::structures::intset::Intset;
use crate::structures::listpack::TextBuffer;
use crate::structures::set::Set;

/// A partly read set.
pub enum Reader {
    /// One string holds it, of this RDB type.
    Packed(u8),
    /// The members so far, and how many follow.
    Members(Set, u64),
}

impl Codec for Set {
    /// The scan cursor.
    type Cursor = u64;
    type Reader = Reader;

    fn rdb_type(&self, _: Dialect) -> u8 {
        match self {
            Set::Intset(_) => SET_INTSET,
            Set::Listpack(_) | Set::Table(_) => SET,
        }
    }

    fn begin_write(&self, writer: &mut Writer) -> Option<u64> {
        match self {
            Set::Intset(intset) => writer.string(intset.bytes()),
            Set::Listpack(pack) => {
                writer.count(pack.len());
                pack.iter().for_each(|member| writer.item(member));
            }
            Set::Table(members) => {
                writer.count(members.len());
                return Some(0);
            }
        }
        None
    }

    fn write_batch(&self, writer: &mut Writer, cursor: &mut u64) -> bool {
        write_buckets(writer, cursor, |writer, cursor| {
            let mut written = 0;
            let next = self.scan(cursor, |member| {
                writer.item(member);
                written += 1;
            });
            (next, written)
        })
    }

    fn write_walked(&mut self, writer: &mut Writer, elements: usize, _: &Limits) -> bool {
        match self {
            Set::Table(members) => members.walk_step(elements, |blob| writer.string(blob.key())),
            Set::Intset(_) | Set::Listpack(_) => true,
        }
    }

    fn outline(kind: u8) -> Option<&'static [Part]> {
        Some(match kind {
            SET_INTSET | SET_LISTPACK => &[Text],
            SET => &[Each(&[Text])],
            _ => return None,
        })
    }

    fn begin_read(kind: u8, input: &mut Input<'_>, limits: &Limits) -> Result<Reader, Halt> {
        if kind != SET {
            return Ok(Reader::Packed(kind));
        }
        let (mut set, left) = (Set::new(), input.length()?);
        if left > limits.set.intset_entries.max(limits.set.listpack_entries) as u64 {
            set.convert_to_table();
        }
        Ok(Reader::Members(set, left))
    }

    fn read_element(
        reader: &mut Reader,
        input: &mut Input<'_>,
        limits: &Limits,
    ) -> Result<Option<Set>, Halt> {
        let at = input.at;
        Ok(match reader {
            Reader::Packed(SET_INTSET) => {
                let intset = Intset::from_bytes(&input.blob()?);
                let intset = intset.map_err(|error| input.bad_at(at, What::Intset(error)))?;
                Some(Set::from_intset(intset, limits.set))
            }
            Reader::Packed(_) => {
                let set = Set::from_listpack(input.listpack(at)?, limits.set);
                Some(set.ok_or_else(|| input.bad_at(at, What::Duplicate))?)
            }
            Reader::Members(set, 0) => Some(std::mem::take(set)),
            Reader::Members(set, left) => {
                if !set.add(input.string()?.bytes(&mut TextBuffer::new()), limits.set) {
                    return Err(input.bad_at(at, What::Duplicate));
                }
                *left -= 1;
                None
            }
        })
    }
}
