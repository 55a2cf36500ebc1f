//! Hashes in RDB: a listpack, or field by field. Redis and Valkey store the expiry of fields differently ([`Dialect`]).

use super::code::value_type::{
    HASH, HASH_LISTPACK, HASH_LISTPACK_TIMED, HASH_LISTPACK_TIMED_OLD, HASH_TIMED, HASH_TIMED_OLD,
    HASH_VALKEY, HASH_ZIPLIST, HASH_ZIPMAP,
};
use super::input::Input;
use super::limits::Limits;
use super::old;
use super::problem::{Halt, What};
use super::value::Part::{self, Bytes, Each, Numbers, Text};
use super::value::{Codec, write_buckets};
use super::write::{Dialect, Writer};
use crate::structures::blob::TIME_MAX;
use crate::structures::hash::{Hash, Small};
use crate::structures::listpack::{Item, Listpack, TextBuffer};

/// The position in a hash table that is being written.
pub struct Cursor {
    scan: u64,
    /// If fields are written with their expiry: none expires before this time.
    earliest: Option<i64>,
}

/// A partly read hash.
pub enum Reader {
    /// One string holds it, of this RDB type.
    Packed(u8),
    /// The fields so far, how many follow, and how they state their expiry.
    Fields(Hash, u64, Stated),
}

impl Codec for Hash {
    type Cursor = Cursor;
    type Reader = Reader;

    fn rdb_type(&self, dialect: Dialect) -> u8 {
        match (self, dialect) {
            (Hash::Small(Small::Listpack(_)), _) => HASH_LISTPACK,
            (_, Dialect::Untimed) => HASH,
            _ if !self.has_times() => HASH,
            (_, Dialect::Valkey) => HASH_VALKEY,
            (Hash::Small(Small::Timed(_)), Dialect::Redis) => HASH_LISTPACK_TIMED,
            (Hash::Table(_), Dialect::Redis) => HASH_TIMED,
        }
    }

    fn begin_write(&self, writer: &mut Writer) -> Option<Cursor> {
        let kind = self.rdb_type(writer.dialect);
        let earliest = self.has_times().then(|| self.earliest());
        if let HASH_TIMED | HASH_LISTPACK_TIMED = kind {
            writer.out.extend_from_slice(&self.earliest().to_le_bytes());
        }
        match self {
            Hash::Small(Small::Listpack(pack)) => writer.string(pack.bytes()),
            Hash::Small(Small::Timed(timed)) if kind == HASH_LISTPACK_TIMED => {
                writer.string(timed.row().bytes());
            }
            Hash::Small(Small::Timed(_)) => {
                writer.count(self.len());
                for field in self.fields() {
                    write_field(writer, field, earliest);
                }
            }
            Hash::Table(_) => {
                writer.count(self.len());
                return Some(Cursor { scan: 0, earliest });
            }
        }
        None
    }

    fn write_batch(&self, writer: &mut Writer, Cursor { scan, earliest }: &mut Cursor) -> bool {
        write_buckets(writer, scan, |writer, cursor| {
            let mut written = 0;
            let next = self.scan(cursor, |field, value, time| {
                write_field(writer, (field, value, time), *earliest);
                written += 2;
            });
            (next, written)
        })
    }

    fn write_walked(&mut self, writer: &mut Writer, elements: usize, _: &Limits) -> bool {
        let Hash::Table(members) = self else {
            return true;
        };
        let earliest = members.walk_earliest();
        members.walk_step(elements, |blob| {
            let (name, value) = (Item::Bytes(blob.key()), Item::Bytes(blob.value()));
            write_field(writer, (name, value, blob.time()), earliest);
        })
    }

    fn outline(kind: u8) -> Option<&'static [Part]> {
        Some(match kind {
            HASH_ZIPMAP | HASH_ZIPLIST | HASH_LISTPACK | HASH_LISTPACK_TIMED_OLD => &[Text],
            HASH_LISTPACK_TIMED => &[Bytes(8), Text],
            HASH => &[Each(&[Text, Text])],
            HASH_TIMED_OLD => &[Each(&[Numbers(1), Text, Text])],
            HASH_TIMED => &[Bytes(8), Each(&[Numbers(1), Text, Text])],
            HASH_VALKEY => &[Each(&[Text, Text, Bytes(8)])],
            _ => return None,
        })
    }

    fn begin_read(kind: u8, input: &mut Input<'_>, limits: &Limits) -> Result<Reader, Halt> {
        let times = match kind {
            HASH => Stated::Never,
            HASH_TIMED => Stated::Since(input.i64_le()?),
            HASH_TIMED_OLD => Stated::Since(1),
            HASH_VALKEY => Stated::Behind,
            _ => return Ok(Reader::Packed(kind)),
        };
        let (mut hash, left) = (Hash::new(), input.length()?);
        if left > limits.hash.listpack_entries as u64 {
            hash.convert_to_table();
        }
        Ok(Reader::Fields(hash, left, times))
    }

    fn read_element(
        reader: &mut Reader,
        input: &mut Input<'_>,
        limits: &Limits,
    ) -> Result<Option<Hash>, Halt> {
        match reader {
            Reader::Packed(kind) => read_packed(*kind, input, limits).map(Some),
            Reader::Fields(hash, 0, _) => Ok(Some(std::mem::take(hash))),
            Reader::Fields(hash, left, times) => {
                let (at, mut one, mut two) = (input.at, TextBuffer::new(), TextBuffer::new());
                let before = times.before(input)?;
                let (field, value) = (input.string()?, input.string()?);
                let time = before.or(times.behind(input)?);
                let (field, value) = (field.bytes(&mut one), value.bytes(&mut two));
                if !hash.set_until(field, value, time, limits.hash) {
                    return Err(input.bad_at(at, What::Duplicate));
                }
                *left -= 1;
                Ok(None)
            }
        }
    }
}

/// Writes a field, with its expiry if any field of the hash has one and the reader knows that. None expires before `earliest`.
fn write_field(
    writer: &mut Writer,
    (field, value, time): (Item<'_>, Item<'_>, Option<i64>),
    earliest: Option<i64>,
) {
    if let (Some(earliest), Dialect::Redis) = (earliest, writer.dialect) {
        writer.length(time.map_or(0, |time| (time - earliest + 1) as u64));
    }
    writer.item(field);
    writer.item(value);
    if earliest.is_some() && writer.dialect == Dialect::Valkey {
        let time = time.unwrap_or(-1);
        writer.out.extend_from_slice(&time.to_le_bytes());
    }
}

/// How a hash that is stored field by field gives the expiry of its fields.
#[derive(Clone, Copy)]
pub enum Stated {
    /// They do not expire.
    Never,
    /// Before each field: 0, or the milliseconds after this time plus one.
    Since(i64),
    /// After each value: Unix milliseconds, or -1.
    Behind,
}

impl Stated {
    /// Reads the time of a field, if it precedes the field.
    fn before(self, input: &mut Input<'_>) -> Result<Option<i64>, Halt> {
        let Stated::Since(since) = self else {
            return Ok(None);
        };
        let at = input.at;
        let Some(after) = input.length()?.checked_sub(1) else {
            return Ok(None);
        };
        let time = i64::try_from(after)
            .ok()
            .and_then(|after| after.checked_add(since));
        match time {
            Some(time) if (0..=TIME_MAX).contains(&time) => Ok(Some(time)),
            _ => Err(input.bad_at(at, What::Time)),
        }
    }

    /// Reads the time of a field, if it follows the value.
    fn behind(self, input: &mut Input<'_>) -> Result<Option<i64>, Halt> {
        let Stated::Behind = self else {
            return Ok(None);
        };
        let at = input.at;
        match input.i64_le()? {
            -1 => Ok(None),
            // Valkey allows any 63-bit time.
            time @ 0.. => Ok(Some(time.min(TIME_MAX))),
            _ => Err(input.bad_at(at, What::Time)),
        }
    }
}

/// Reads a hash that one string holds.
fn read_packed(kind: u8, input: &mut Input<'_>, limits: &Limits) -> Result<Hash, Halt> {
    let at = input.at;
    let pack = match kind {
        HASH_LISTPACK => input.listpack(at)?,
        HASH_ZIPLIST => input.ziplist(at)?,
        HASH_ZIPMAP => {
            let blob = input.blob()?;
            old::zipmap(&blob).map_err(|error| input.bad_at(at, What::Zipmap(error)))?
        }
        _ => {
            if kind == HASH_LISTPACK_TIMED {
                input.i64_le()?; // the earliest of the times, which the listpack contains too
            }
            let hash = Hash::from_timed_row(&input.listpack(at)?, limits.hash);
            return hash.ok_or_else(|| input.bad_at(at, What::Row));
        }
    };
    of_pairs(pack, input, at, limits, kind != HASH_LISTPACK)
}

/// Makes a hash of pairs. Old encodings may contain values that are too long for a listpack today.
fn of_pairs(
    pack: Listpack,
    input: &Input<'_>,
    at: usize,
    limits: &Limits,
    old: bool,
) -> Result<Hash, Halt> {
    if !pack.len().is_multiple_of(2) {
        return Err(input.bad_at(at, What::Odd));
    }
    let longest = || pack.iter().map(|item| item.text_len()).max();
    let too_long = old && longest().is_some_and(|len| len > limits.hash.listpack_value);
    let mut hash =
        Hash::from_listpack(pack, limits.hash).ok_or_else(|| input.bad_at(at, What::Duplicate))?;
    if too_long {
        hash.convert_to_table();
    }
    Ok(hash)
}
