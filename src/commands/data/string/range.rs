//! Parts of strings: reading them, overwriting them, adding at the end.

use std::ops::Range;

use slotwise_foundation::base::number::{parse_i64, parse_u64};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, INSERTED_MIN, Reply};
use slotwise_foundation::structures::entry::NewValue;
use slotwise_shard::job::{self, Handled, long};
use slotwise_shard::{Class, Shard};
use slotwise_store::keyspace::KeyEntry;

use super::long_edit::{Edited, edit_long};
use super::{insert_shared, string_argument, with_bytes};
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Command, Docs, Flags, Group, KeySpec, ReplySize, Run,
};

pub(super) const APPEND: Command = Command {
    name: "APPEND",
    arity: Arity::Exactly(3),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::FAST),
    acl: Acl::STRING,
    keys: &[KeySpec::one(1, Access::RW.and(Access::INSERT))],
    docs: Docs {
        group: Group::String,
        since: "2.0.0",
        complexity: "Amortized O(1) for a small appended value",
        summary: "Adds bytes to the end of a string.",
        arguments: &[Argument::key("key"), Argument::string("value")],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(append)),
    ..Command::PLAIN
};

pub(super) const GETRANGE: Command = Command {
    name: "GETRANGE",
    arity: Arity::Exactly(4),
    flags: Flags::READONLY,
    reply_size: ReplySize::Ranks,
    acl: Acl::STRING,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::String,
        since: "2.4.0",
        complexity: "O(N) where N is the length of the returned string. The complexity is ultimately determined by the returned length, but because creating a substring from an existing string is very cheap, it can be considered O(1) for small strings.",
        summary: "Reads a part of a string.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("start"),
            Argument::integer("end"),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(getrange)),
    ..Command::PLAIN
};

pub(super) const SETRANGE: Command = Command {
    name: "SETRANGE",
    arity: Arity::Exactly(4),
    flags: Flags::WRITE
        .and(Flags::EXPANDS)
        .and(Flags::DENYOOM)
        .and(Flags::QUICK),
    padding_max: Some(|args| parse_u64(args.get(2)).unwrap_or(0)),
    acl: Acl::STRING,
    keys: &[KeySpec::one(1, Access::RW.and(Access::UPDATE))],
    docs: Docs {
        group: Group::String,
        since: "2.2.0",
        complexity: "O(1), not counting the time taken to copy the new string in place. Usually, this string is very small so the amortized complexity is O(1). Otherwise, complexity is O(M) with M being the length of the value argument.",
        summary: "Overwrites part of a string, starting at an offset.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("offset"),
            Argument::string("value"),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(setrange)),
    ..Command::PLAIN
};

pub(super) const STRLEN: Command = Command {
    name: "STRLEN",
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.and(Flags::FAST).and(Flags::QUICK),
    acl: Acl::STRING,
    keys: &[KeySpec::one(1, Access::RO)],
    docs: Docs {
        group: Group::String,
        since: "2.2.0",
        complexity: "O(1)",
        summary: "Reports the length of a string in bytes.",
        arguments: &[Argument::key("key")],
        ..Docs::PLAIN
    },
    run: Run::Shard(strlen),
    ..Command::PLAIN
};

pub(super) const SUBSTR: Command = Command {
    name: "SUBSTR",
    docs: Docs {
        since: "1.0.0",
        summary: "Deprecated alias of GETRANGE.",
        deprecated: Some(("2.0.0", "`GETRANGE`")),
        ..GETRANGE.docs
    },
    ..GETRANGE
};

/// How long a string entry's bytes are.
fn length(entry: &KeyEntry) -> Result<usize, ErrorReply> {
    with_bytes(Some(entry), <[u8]>::len)
}

/// Refuses a string that would pass `proto-max-bulk-len` or the budget of a value.
fn check_length(shard: &Shard, length: usize, more: usize) -> Result<(), ErrorReply> {
    match length.checked_add(more) {
        Some(total) if total as u64 <= shard.string_bytes_max() => shard.check_value_size(total),
        _ => Err(ErrorReply::STRING_TOO_LONG),
    }
}

/// Makes a string entry's bytes editable in `edit`. A long string keeps its allocation, which grows by doubling; a short
/// one is rebuilt, which is a copy of few bytes.
pub(crate) fn edit(entry: &mut KeyEntry, edit: impl FnOnce(&mut Vec<u8>)) {
    if let Some(long) = entry.long_mut() {
        edit(long);
        return;
    }
    let mut bytes = entry.take_string().unwrap_or_default();
    edit(&mut bytes);
    entry.set_string(bytes);
    entry.set_raw(true);
}

fn append(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let (key, more) = (args.key(1), args.get(2));
    // What is there stays as it is.
    let none = usize::MAX..usize::MAX;
    let found = shard.write_bytes(&args.caller, &key, none.clone());
    let old = found.map(|entry| length(entry)).transpose()?;
    if let Some(old) = old {
        check_length(shard, old, more.len())?;
    }
    edit_long(
        shard,
        args,
        reply,
        (old.unwrap_or(0), Some(2)),
        old.unwrap_or(0),
        move |shard, args, reply, edited| {
            let (key, more) = (args.key(1), args.get(2));
            if old.is_none() {
                shard.put(&args.caller, &key, string_argument(args, 2), false);
            } else if edited == Edited::No
                && let Some(entry) = shard.edit_bytes(args.db(), &key, none)
            {
                edit(entry, |bytes| bytes.extend_from_slice(more));
            }
            shard.changed(args.db(), &key, Class::String, "append");
            reply.count(old.unwrap_or(0) + more.len());
            Ok(())
        },
    )
}

fn setrange(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let (key, part) = (args.key(1), args.get(3));
    let offset = parse_i64(args.get(2)).ok_or(ErrorReply::NOT_INTEGER)?;
    let offset = usize::try_from(offset).map_err(|_| ErrorReply::OFFSET_OUT_OF_RANGE)?;
    let changes = offset..offset.saturating_add(part.len());
    let old = match shard.write_bytes(&args.caller, &key, changes.clone()) {
        Some(entry) => Some(length(entry)?),
        None => None,
    };
    if part.is_empty() {
        reply.count(old.unwrap_or(0));
        return Ok(None);
    }
    check_length(shard, offset, part.len())?;
    edit_long(
        shard,
        args,
        reply,
        (offset, Some(3)),
        old.unwrap_or(0),
        move |shard, args, reply, edited| {
            let (key, part) = (args.key(1), args.get(3));
            let end = offset + part.len();
            let overwrite = |bytes: &mut Vec<u8>| {
                if bytes.is_empty() {
                    *bytes = vec![0; end]; // the system provides zeros when they are looked at
                } else if bytes.len() < end {
                    bytes.resize(end, 0);
                }
                bytes[offset..end].copy_from_slice(part);
            };
            if old.is_none() {
                shard.put(&args.caller, &key, NewValue::Bytes(b""), false);
            }
            if let Edited::No = edited
                && let Some(entry) = shard.edit_bytes(args.db(), &key, changes)
            {
                match entry.bytes_mut() {
                    Some(bytes) if bytes.len() >= end => {
                        bytes[offset..end].copy_from_slice(part);
                        entry.set_raw(true);
                    }
                    _ => edit(entry, overwrite),
                }
            }
            shard.changed(args.db(), &key, Class::String, "setrange");
            reply.count(end.max(old.unwrap_or(0)));
            Ok(())
        },
    )
}

fn strlen(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let entry = shard.read(&args.caller, &args.key(1));
    reply.count(with_bytes(entry, <[u8]>::len)?);
    Ok(())
}

/// GETRANGE and its older name SUBSTR.
fn getrange(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let start = parse_i64(args.get(2)).ok_or(ErrorReply::NOT_INTEGER)?;
    let end = parse_i64(args.get(3)).ok_or(ErrorReply::NOT_INTEGER)?;
    let Some(entry) = shard.read(&args.caller, &args.key(1)) else {
        reply.bulk(b"");
        return Ok(None);
    };
    let whole = 0..length(entry)?;
    let part = cut(whole.end, start, end);
    // A part is copied. Lending it would make the next change of the key copy the whole string, however long that is.
    if part == whole
        && part.len() >= INSERTED_MIN
        && let Some(insertion) = insert_shared(entry, args, reply)
    {
        shard.shared_strings.push(insertion);
        return Ok(None);
    }
    job::read(
        entry,
        args,
        reply,
        part.len() / job::BYTES_PER_ELEMENT,
        |entry, _, reply| with_bytes(Some(entry), |bytes| reply.bulk(&bytes[part])),
    )
}

/// Which of so many bytes are those from `start` to `end` inclusive; negative ones count from the end. An end before the first
/// byte means the first byte, except where both bounds are negative and crossed (GETRANGE, 7.2).
fn cut(length: usize, start: i64, end: i64) -> Range<usize> {
    let length = length as i64;
    if length == 0 || (start < 0 && end < 0 && start > end) {
        return 0..0;
    }
    let place = |at: i64| {
        if at < 0 {
            at.saturating_add(length).max(0)
        } else {
            at
        }
    };
    let (start, end) = (place(start), place(end).min(length - 1));
    if start > end {
        return 0..0;
    }
    start as usize..end as usize + 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::string::tests::set_list;
    use slotwise_dispatch::harness::Harness;

    #[test]
    fn ranges_are_cut_as_redis_cuts_them() {
        for (start, end, expected) in [
            (0, -1, "hello"),
            (-3, -1, "llo"),
            (-100, 2, "hel"),
            (-1, -3, ""),
            (3, 1, ""),
            (0, i64::MAX, "hello"),
            (i64::MIN, i64::MAX, "hello"),
            (-100, -200, ""),
            (-200, -100, "h"),
            (5, 5, ""),
        ] {
            assert_eq!(
                &b"hello"[cut(5, start, end)],
                expected.as_bytes(),
                "{start} {end}"
            );
        }
        assert_eq!(cut(0, 0, -1), 0..0);
    }

    #[test]
    fn reading_a_part_looks_at_the_numbers_first() {
        let mut h = Harness::new(1);
        h.line("SET n 12345");
        set_list(&mut h, "l");
        assert_eq!(h.line("GETRANGE n 1 2"), "$2\r\n23\r\n");
        assert_eq!(h.line("SUBSTR n -2 -1"), "$2\r\n45\r\n");
        assert_eq!(h.line("GETRANGE none 0 1"), "$0\r\n\r\n");
        assert_eq!(
            h.line("GETRANGE l a 1"),
            "-ERR value is not an integer or out of range\r\n"
        );
        assert!(h.line("GETRANGE l 0 1").starts_with("-WRONGTYPE"));
        assert!(h.line("STRLEN l").starts_with("-WRONGTYPE"));
        assert_eq!(h.line("STRLEN n"), ":5\r\n");
        assert_eq!(h.line("STRLEN none"), ":0\r\n");
    }

    #[test]
    fn an_edited_string_is_raw_and_keeps_its_expiry() {
        let mut h = Harness::new(1);
        assert_eq!(h.line("APPEND a 12"), ":2\r\n");
        assert_eq!(h.line("OBJECT ENCODING a"), "$3\r\nint\r\n");
        h.line("EXPIRE a 100");
        assert_eq!(h.line("APPEND a x"), ":3\r\n");
        assert_eq!(h.line("OBJECT ENCODING a"), "$3\r\nraw\r\n");
        assert_eq!(h.line("TTL a"), ":100\r\n");
        assert_eq!(h.line("SETRANGE b 3 abc"), ":6\r\n");
        assert_eq!(h.line("GET b"), "$6\r\n\0\0\0abc\r\n");
        assert_eq!(h.line("OBJECT ENCODING b"), "$3\r\nraw\r\n");
        h.line("SET i 56");
        assert_eq!(h.line("SETRANGE i 0 9"), ":2\r\n");
        assert_eq!(h.line("GET i"), "$2\r\n96\r\n");
        assert_eq!(h.line("OBJECT ENCODING i"), "$3\r\nraw\r\n");
    }

    #[test]
    fn appending_passes_from_short_to_long_strings() {
        let mut h = Harness::new(1);
        let mut expected = String::new();
        for n in 0..300 {
            let part = format!("part{n};");
            expected.push_str(&part);
            assert_eq!(
                h.run(&["APPEND", "k", &part]),
                format!(":{}\r\n", expected.len())
            );
        }
        assert_eq!(
            h.line("GET k"),
            format!("${}\r\n{expected}\r\n", expected.len())
        );
        assert_eq!(
            h.line("SETRANGE k 3 XYZ"),
            format!(":{}\r\n", expected.len())
        );
        assert_eq!(h.line("GETRANGE k 0 7"), "$8\r\nparXYZpa\r\n");
    }

    #[test]
    fn setrange_refuses_bad_offsets_and_writes_nothing_for_nothing() {
        let mut h = Harness::new(1);
        assert_eq!(h.run(&["SETRANGE", "k", "5", ""]), ":0\r\n");
        assert_eq!(h.line("EXISTS k"), ":0\r\n");
        assert_eq!(
            h.run(&["SETRANGE", "k", "-1", ""]),
            "-ERR offset is out of range\r\n"
        );
        let too_long = "-ERR string exceeds maximum allowed size (proto-max-bulk-len)\r\n";
        assert_eq!(h.line("SETRANGE k 9223372036854775807 x"), too_long);
        assert_eq!(h.line("SETRANGE k 536870912 x"), too_long);
        h.line("SET k abc");
        h.effects();
        assert_eq!(h.run(&["SETRANGE", "k", "1", ""]), ":3\r\n");
        assert!(h.effects().is_empty());
    }
}
