//! Bitmaps: strings as arrays of bits. The bits themselves are in `structures/bitmap.rs`.
//!
//! - `bit.rs`: single bits, and counting and finding them: SETBIT, GETBIT, BITCOUNT, BITPOS
//! - `field.rs`: BITFIELD and BITFIELD_RO: integers of any width at any bit of a string
//! - `op.rs`: BITOP: whole strings combined bit by bit

use std::ops::Range;

use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::{Args, Key};
use slotwise_foundation::structures::entry::{INLINE_MAX, NewValue, Text};
use slotwise_shard::Shard;

use super::string::{Edited, edit};
use slotwise_dispatch::spec::Command;

mod bit;
mod field;
mod op;

#[cfg(test)]
mod tests;

pub(crate) const COMMANDS: &[Command] = &[
    bit::BITCOUNT,
    field::BITFIELD,
    field::BITFIELD_RO,
    op::BITOP,
    bit::BITPOS,
    bit::GETBIT,
    bit::SETBIT,
];

/// The offset of a bit as a client gives it.
fn bit_offset(shard: &Shard, word: &[u8]) -> Result<u64, ErrorReply> {
    check_bit_offset(shard, parse_i64(word))
}

/// An offset that was read must be within the longest string there may be (`proto-max-bulk-len`).
fn check_bit_offset(shard: &Shard, offset: Option<i64>) -> Result<u64, ErrorReply> {
    match offset.map(u64::try_from) {
        Some(Ok(offset)) if offset / 8 < shard.string_bytes_max() => Ok(offset),
        _ => Err(ErrorReply::BIT_OFFSET),
    }
}

/// The bytes of a string to change in place from `first` on. A string with fewer than `bytes` is made or extended with
/// zeros; the result says whether that was so. From then on the string is `raw`.
fn room_for<'a>(
    shard: &'a mut Shard,
    args: &Args<'_>,
    key: &Key<'_>,
    Range {
        start: first,
        end: bytes,
    }: Range<usize>,
    edited: Edited,
) -> Result<(&'a mut [u8], bool), ErrorReply> {
    static ZEROS: [u8; INLINE_MAX] = [0; INLINE_MAX];
    let zeros = || match ZEROS.get(..bytes) {
        Some(zeros) => NewValue::Bytes(zeros),
        None => NewValue::Long(Text::new(vec![0; bytes])),
    };
    let (entry, new) = shard.write_bytes_or_put(&args.caller, key, first..bytes, zeros);
    if !entry.is_string() {
        return Err(ErrorReply::WRONG_TYPE);
    }
    let mut grown = new || edited == Edited::Extended;
    if entry.bytes_mut().is_none_or(|old| old.len() < bytes) {
        edit(entry, |old| {
            grown |= old.len() < bytes;
            old.resize(bytes.max(old.len()), 0);
        });
    }
    entry.set_raw(true);
    let bytes = entry.bytes_mut().expect("an edited string is bytes");
    Ok((bytes, grown))
}
