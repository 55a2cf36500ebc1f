//! String commands: values that are bytes, numbers among them. One file for each way of treating them.
//!
//! OBJECT ENCODING shows how a string came about, and tests look: a value that arrives whole is `int` when it is a
//! canonical integer and else `embstr` up to 44 bytes; one that was edited in place (APPEND, SETRANGE) is `raw`.
//!
//! - `compare.rs`: changes that ask first what a string is, and its digest
//! - `get.rs`: reading a whole string: GET, and the two that do something to its key at once, GETDEL and GETEX
//! - `increx.rs`: INCREX: a counter with bounds and an expiry
//! - `lcs.rs`: LCS: the longest common subsequence of two strings, by the textbook table of lengths of prefixes
//! - `long_edit.rs`: APPEND and SETRANGE where much has to be copied
//! - `many.rs`: several strings in one request: MGET, MSET and MSETNX
//! - `number.rs`: strings as numbers: the integer counters, and INCRBYFLOAT on the 80-bit floats of C's `long double`
//! - `range.rs`: parts of strings: reading them, overwriting them, adding at the end
//! - `set.rs`: storing a whole string: SET with all its options, and the older commands that are SET with one of them

use slotwise_foundation::base::number::{format_i64, parse_i64};
use slotwise_foundation::resp::{Args, ErrorReply, INSERTED_MIN, Insertion, Key, Reply};
use slotwise_foundation::structures::entry::{INLINE_MAX, NewValue, Payload};
use slotwise_shard::Shard;
use slotwise_store::keyspace::{KeyEntry, Value};

use slotwise_dispatch::spec::Command;

mod compare;
mod get;
mod increx;
mod lcs;
mod long_edit;
mod many;
mod number;
mod range;
mod set;

pub(super) use long_edit::{Edited, edit_long};
pub(super) use range::edit;

pub(crate) const COMMANDS: &[Command] = &[
    range::APPEND,
    number::DECR,
    number::DECRBY,
    compare::DELEX,
    compare::DELIFEQ,
    compare::DIGEST,
    get::GET,
    get::GETDEL,
    get::GETEX,
    range::GETRANGE,
    set::GETSET,
    number::INCR,
    number::INCRBY,
    number::INCRBYFLOAT,
    increx::INCREX,
    lcs::LCS,
    many::MGET,
    many::MSET,
    many::MSETEX,
    many::MSETNX,
    set::PSETEX,
    set::SET,
    set::SETEX,
    set::SETNX,
    range::SETRANGE,
    range::STRLEN,
    range::SUBSTR,
];

/// A string as a value to store: canonical integers are kept as numbers, as Redis does.
#[inline]
pub(super) fn string_value(bytes: &[u8]) -> NewValue<'_, Value> {
    if bytes.len() <= 20
        && let Some(number) = parse_i64(bytes)
    {
        return NewValue::Int(number);
    }
    NewValue::Bytes(bytes)
}

/// An argument as a value to store. A long one that came in memory of its own gives that.
#[inline]
pub(super) fn string_argument<'a>(args: &Args<'a>, index: usize) -> NewValue<'a, Value> {
    let value = string_value(args.get(index));
    match value {
        NewValue::Bytes(bytes) if bytes.len() > INLINE_MAX => args
            .text(index)
            .map_or(value, |text| NewValue::Long(text.clone())),
        _ => value,
    }
}

/// Replies with the string of a key. A long one is sent from the key's memory, if the caller allows that.
#[inline]
pub(super) fn reply_entry(
    shard: &mut Shard,
    args: &Args<'_>,
    key: &Key<'_>,
    reply: &mut Reply<'_>,
) -> Result<bool, ErrorReply> {
    let Some(entry) = shard.read(&args.caller, key) else {
        reply.null();
        return Ok(false);
    };
    if let Some(insertion) = reply_or_insert(entry, args, reply)? {
        shard.shared_strings.push(insertion);
    }
    Ok(true)
}

/// The same for an entry. The result belongs in `Shard::shared_strings`.
#[inline(always)]
fn reply_or_insert(
    entry: &KeyEntry,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Option<Insertion>, ErrorReply> {
    let payload = entry.payload();
    if let Payload::Bytes(bytes) = payload
        && bytes.len() >= INSERTED_MIN
        && let Some(insertion) = insert_shared(entry, args, reply)
    {
        return Ok(Some(insertion));
    }
    reply_string(&payload, reply)?;
    Ok(None)
}

/// Replies with the string of an entry without copying it. It writes nothing if the caller takes no insertions, or the
/// string has no memory of its own. The result belongs in `Shard::shared_strings`.
fn insert_shared(entry: &KeyEntry, args: &Args<'_>, reply: &mut Reply<'_>) -> Option<Insertion> {
    let text = args.caller.borrows.then(|| entry.text_reader())??;
    Some(reply.bulk_inserted(text))
}

/// Replies with a string entry's value.
#[inline]
pub(super) fn reply_string(
    payload: &Payload<'_, Value>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    match payload {
        Payload::Bytes(bytes) => reply.bulk(bytes),
        Payload::Int(number) => reply.bulk_integer(*number),
        Payload::Boxed(_) => return Err(ErrorReply::WRONG_TYPE),
    }
    Ok(())
}

/// Calls `use_bytes` with the bytes of a string entry, those of a missing one being none.
pub(super) fn with_bytes<R>(
    entry: Option<&KeyEntry>,
    use_bytes: impl FnOnce(&[u8]) -> R,
) -> Result<R, ErrorReply> {
    match entry.map(KeyEntry::payload) {
        None => Ok(use_bytes(b"")),
        Some(Payload::Bytes(bytes)) => Ok(use_bytes(bytes)),
        Some(Payload::Int(number)) => Ok(use_bytes(&format_i64(number))),
        Some(Payload::Boxed(_)) => Err(ErrorReply::WRONG_TYPE),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use slotwise_dispatch::harness::Harness;
    use slotwise_foundation::resp::request::{Caller, Key};
    use slotwise_foundation::structures::entry::NewValue;
    use slotwise_foundation::structures::list::List;
    use slotwise_foundation::structures::quicklist::{End, Fill};
    use slotwise_store::keyspace::Value;

    /// Makes a key that holds a list of one element.
    pub(crate) fn set_list(h: &mut Harness, key: &str) {
        let mut list = List::new();
        list.push(End::Tail, b"element", Fill::new(-2));
        let key = Key::new(key.as_bytes());
        let total = h.shards.len();
        let shard = &mut h.shards[usize::from(key.slot) % total];
        let value = NewValue::Boxed(Box::new(Value::List(list)));
        shard.put(&Caller::default(), &key, value, false);
    }
}
