//! Single bits, and counting and finding them: SETBIT, GETBIT, BITCOUNT, BITPOS.

use crate::data::string::{edit_long, with_bytes};
use slotwise_dispatch::handlers::parse;
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Command, Docs, Flags, Group, KeySpec, Run,
};
use slotwise_foundation::base::number::{parse_i64, parse_u64};
use slotwise_foundation::config::CompatVersion;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::bitmap;
use slotwise_shard::job::{self, Handled, long};
use slotwise_shard::{Class, Shard};

use super::{bit_offset, room_for};

const BITS_PER_ELEMENT: u64 = 8 * job::BYTES_PER_ELEMENT as u64;

pub(super) const SETBIT: Command = Command {
    name: "SETBIT",
    arity: Arity::Exactly(4),
    flags: Flags::WRITE
        .and(Flags::EXPANDS)
        .and(Flags::DENYOOM)
        .and(Flags::QUICK),
    padding_max: Some(|args| parse_u64(args.get(2)).unwrap_or(0) / 8),
    acl: Acl::BITMAP,
    keys: &[KeySpec::one(
        1,
        Access::RW.and(Access::ACCESS).and(Access::UPDATE),
    )],
    docs: Docs {
        group: Group::Bitmap,
        since: "2.2.0",
        complexity: "O(1)",
        summary: "Sets or clears one bit of a string, extending the string if needed.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("offset"),
            Argument::integer("value"),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(setbit)),
    ..Command::PLAIN
};

pub(super) const GETBIT: Command = Command {
    name: "GETBIT",
    arity: Arity::Exactly(3),
    flags: Flags::READONLY.and(Flags::FAST).and(Flags::QUICK),
    acl: Acl::BITMAP,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::Bitmap,
        since: "2.2.0",
        complexity: "O(1)",
        summary: "Reads one bit of a string.",
        arguments: &[Argument::key("key"), Argument::integer("offset")],
        ..Docs::PLAIN
    },
    run: Run::Shard(getbit),
    ..Command::PLAIN
};

pub(super) const BITCOUNT: Command = Command {
    name: "BITCOUNT",
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY,
    acl: Acl::BITMAP,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::Bitmap,
        since: "2.6.0",
        complexity: "O(N)",
        summary: "Counts the bits that are set in a string or a part of it.",
        arguments: &[
            Argument::key("key"),
            Argument::block(
                "range",
                &[
                    Argument::integer("start"),
                    Argument::integer("end"),
                    Argument::one_of(
                        "unit",
                        &[Argument::word("byte", "BYTE"), Argument::word("bit", "BIT")],
                    )
                    .optional()
                    .since("7.0.0"),
                ],
            )
            .optional(),
        ],
        history: &[("7.0.0", "Added the option `BYTE|BIT`.")],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(bitcount)),
    ..Command::PLAIN
};

pub(super) const BITPOS: Command = Command {
    name: "BITPOS",
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    acl: Acl::BITMAP,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::Bitmap,
        since: "2.8.7",
        complexity: "O(N)",
        summary: "Finds the first bit of a string that is set, or that is clear.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("bit"),
            Argument::block(
                "range",
                &[
                    Argument::integer("start"),
                    Argument::block(
                        "end-unit-block",
                        &[
                            Argument::integer("end"),
                            Argument::one_of(
                                "unit",
                                &[Argument::word("byte", "BYTE"), Argument::word("bit", "BIT")],
                            )
                            .optional()
                            .since("7.0.0"),
                        ],
                    )
                    .optional(),
                ],
            )
            .optional(),
        ],
        history: &[("7.0.0", "Added the option `BYTE|BIT`.")],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(bitpos)),
    ..Command::PLAIN
};

fn setbit(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let offset = bit_offset(shard, args.get(2))?;
    let on = match parse_i64(args.get(3)) {
        Some(0) => false,
        Some(1) => true,
        _ => return Err(ErrorReply::BIT_VALUE),
    };
    let at = (offset / 8) as usize;
    let mask = 0x80 >> (offset % 8);
    shard.check_value_size(at + 1)?;
    edit_long(
        shard,
        args,
        reply,
        (at + 1, None),
        0,
        move |shard, args, reply, edited| {
            let key = args.key(1);
            let (bytes, grown) = room_for(shard, args, &key, at..at + 1, edited)?;
            let was = bytes[at] & mask != 0;
            if was != on {
                bytes[at] ^= mask;
            }
            // As in 7.2, writing the same bit is no change, though the string is `raw` from now on.
            if grown || was != on {
                shard.changed(args.db(), &key, Class::String, "setbit");
            }
            reply.integer(was.into());
            Ok(())
        },
    )
}

fn getbit(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let offset = bit_offset(shard, args.get(2))?;
    let entry = shard.read(&args.caller, &args.key(1));
    let mask = 0x80 >> (offset % 8);
    let bit = with_bytes(entry, |bytes| {
        bytes
            .get((offset / 8) as usize)
            .is_some_and(|byte| byte & mask != 0)
    })?;
    reply.integer(bit.into());
    Ok(())
}

/// The unit of a range that argument `index` names, if it is there.
fn counts_bits(args: &Args<'_>, index: usize) -> Result<bool, ErrorReply> {
    match args.opt(index) {
        None => Ok(false),
        Some(_) if args.is(index, "BIT") => Ok(true),
        Some(_) if args.is(index, "BYTE") => Ok(false),
        Some(_) => Err(ErrorReply::SYNTAX),
    }
}

/// The bits of a range in bytes or bits, whose negative ends count from the end of the string: first and last one.
fn bit_range(start: i64, end: i64, in_bits: bool, length: usize) -> Option<(u64, u64)> {
    let total = length as i64 * if in_bits { 8 } else { 1 };
    let place = |at: i64| if at < 0 { (at + total).max(0) } else { at };
    let (start, end) = (place(start), place(end).min(total - 1));
    if start > end {
        return None;
    }
    let (start, end) = (start as u64, end as u64);
    Some(if in_bits {
        (start, end)
    } else {
        (start * 8, end * 8 + 7)
    })
}

fn bitcount(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let range = || match args.len() {
        2 => Ok(None),
        // Valkey 8 makes the end optional.
        3 => Ok(Some((parse::integer(args, 2)?, -1, Ok(false)))),
        4 | 5 => Ok(Some((
            parse::integer(args, 2)?,
            parse::integer(args, 3)?,
            counts_bits(args, 4),
        ))),
        _ => Err(ErrorReply::SYNTAX),
    };
    let range = range();
    if checks_range_first(shard)
        && let Some((_, _, in_bits)) = range.clone()?
    {
        in_bits?;
    }
    let Some(entry) = shard.read(&args.caller, &args.key(1)) else {
        reply.count(0);
        return Ok(None);
    };
    let length = with_bytes(Some(entry), <[u8]>::len)?;
    let bits = match range? {
        None => bit_range(0, -1, false, length),
        Some((start, end, _)) if start < 0 && start > end => None,
        Some((start, end, in_bits)) => bit_range(start, end, in_bits?, length),
    };
    let Some((first, last)) = bits else {
        reply.count(0);
        return Ok(None);
    };
    job::read(
        entry,
        args,
        reply,
        ((last - first) / BITS_PER_ELEMENT) as usize,
        move |entry, _, reply| {
            with_bytes(Some(entry), |bytes| {
                reply.integer(bitmap::count_ones_between(bytes, first, last) as i64)
            })
        },
    )
}

/// Whether an invalid range is an error whatever the key holds. Redis 7.2 looks at the key first.
fn checks_range_first(shard: &Shard) -> bool {
    shard
        .config
        .compat_version
        .is_at_least(CompatVersion::Redis7_4)
}

/// The start and the end of BITPOS, and whether they count bits.
fn bitpos_range(args: &Args<'_>) -> Result<(i64, i64, bool), ErrorReply> {
    if args.len() > 6 {
        return Err(ErrorReply::SYNTAX);
    }
    let integer_or = |at, default| {
        args.opt(at)
            .map_or(Ok(default), |_| parse::integer(args, at))
    };
    let (start, in_bits) = (integer_or(3, 0)?, counts_bits(args, 5)?);
    Ok((start, integer_or(4, -1)?, in_bits))
}

fn bitpos(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let bit = match parse::integer(args, 2)? {
        0 => false,
        1 => true,
        _ => return Err(ErrorReply::BIT_ARGUMENT),
    };
    let range = bitpos_range(args);
    if checks_range_first(shard) {
        range.clone()?;
    }
    // A missing key is zeros without end.
    let Some(entry) = shard.read(&args.caller, &args.key(1)) else {
        reply.integer(if bit { -1 } else { 0 });
        return Ok(None);
    };
    let length = with_bytes(Some(entry), <[u8]>::len)?;
    let ((start, end, in_bits), end_given) = (range?, args.len() >= 5);
    job::scan(entry, args, reply, move |entry, _, reply, limit| {
        let mut place = None;
        if let Some((first, last)) = bit_range(start, end, in_bits, length) {
            let most = (limit.elements() as u64).saturating_mul(BITS_PER_ELEMENT);
            let stop = last.min(first.saturating_add(most));
            place = with_bytes(Some(entry), |bytes| bitmap::find(bytes, bit, first, stop))?;
            if place.is_none()
                && (stop == last || limit.allows(((last - first) / BITS_PER_ELEMENT) as usize))
            {
                place = (!bit && !end_given).then_some(last + 1); // without an end, zeros follow the string
            }
        }
        reply.integer(place.map_or(-1, |place| place as i64));
        Ok(())
    })
}
