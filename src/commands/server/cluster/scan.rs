//! CLUSTERSCAN (Valkey 9.1): one iteration over the keys of a whole cluster, in slot order.
//!
//! The cursor is `fingerprint-{tag}-position`. Its hash tag makes clients and nodes route it like a key of the slot at which the
//! iteration stands. The position is valid only in the process that the fingerprint identifies; anywhere else, as after a
//! failover, the slot is scanned again from its start. Neighboring slots belong to different shards, so a call holds all of them.

use std::sync::{Arc, LazyLock};

use crate::data::generic::scan::{Shown, filter_with, scan_slot};
use slotwise_cluster::SlotMap;
use slotwise_cluster::route::{self, Presence, Request};
use slotwise_dispatch::query::Reader;
use slotwise_dispatch::spec::{
    Access, Acl, Argument, ArgumentKind, Arity, Command, Docs, Filtered, Flags, Group, KeySpec, Run,
};
use slotwise_foundation::base::hash::hash;
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::base::slot::{SLOTS, Slot, key_slot};
use slotwise_foundation::base::sort::ColdSort;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::{Shard, Shards, job};

use super::in_cluster;

pub(super) const CLUSTERSCAN: Command = Command {
    name: "CLUSTERSCAN",
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY.and(Flags::TOUCHES_ARBITRARY_KEYS),
    acl: Acl::KEYSPACE,
    keys: &[KeySpec::one(1, Access::NOT_KEY)],
    docs: Docs {
        group: Group::Cluster,
        since: "9.1.0",
        complexity: "O(N) where N is the number of keys visited",
        summary: "Iterates incrementally over the keys of all nodes, using a cursor that is routed like a key.",
        arguments: &[
            Argument::string("cursor"),
            Argument::new("match-pattern", ArgumentKind::Pattern)
                .token("MATCH")
                .optional(),
            Argument::integer("count").token("COUNT").optional(),
            Argument::string("type").token("TYPE").optional(),
            Argument::integer("slot").token("SLOT").optional(),
        ],
        tips: &[
            "nondeterministic_output",
            "request_policy:special",
            "response_policy:special",
        ],
        ..Docs::PLAIN
    },
    run: Run::whole(|shards, args, reply| clusterscan(shards, args, &Reader::default(), reply)),
    filtered: Some(Filtered::Plan(clusterscan)),
    ..Command::PLAIN
};

/// The cursor that begins and ends an iteration.
const END: &str = "0";

/// For each slot, the first string of three letters or digits that hashes to it.
static TAGS: LazyLock<Vec<[u8; 3]>> = LazyLock::new(|| {
    let alphabet = || (b'0'..=b'z').rev().filter(u8::is_ascii_alphanumeric);
    let mut tags = vec![[0; 3]; SLOTS];
    for a in alphabet() {
        for b in alphabet() {
            for c in alphabet() {
                tags[usize::from(key_slot(&[a, b, c]))] = [a, b, c];
            }
        }
    }
    tags
});

/// Identifies this process's hash seed, on which positions depend.
fn fingerprint() -> String {
    format!("{:08x}", hash(b"CLUSTERSCAN") as u32)
}

fn cursor(slot: Slot, position: u64) -> String {
    let tag = TAGS[usize::from(slot)].escape_ascii();
    match position {
        0 => format!("0-{{{tag}}}-0"),
        _ => format!("{}-{{{tag}}}-{position}", fingerprint()),
    }
}

/// The position that a cursor stands for in this process; `None` if it is malformed.
fn position_of(cursor: &[u8]) -> Option<u64> {
    let (origin, rest) = std::str::from_utf8(cursor).ok()?.split_once("-{")?;
    let position = rest.split_once("}-")?.1.parse().ok()?;
    Some(if origin == fingerprint() { position } else { 0 })
}

/// The slot of all keys that match `pattern`, if the part before its first wildcard decides that.
fn slot_of_pattern(pattern: &[u8]) -> Option<Slot> {
    let literal = pattern.split(|byte| b"*?[\\".contains(byte)).next()?;
    let has_tag = || {
        let open = memchr::memchr(b'{', literal)?;
        memchr::memchr(b'}', &literal[open + 1..]).filter(|length| *length > 0)
    };
    (literal.len() == pattern.len() || has_tag().is_some()).then(|| key_slot(literal))
}

/// Checks that the cursor's slot is served here, and returns the map by which it is. A migrating slot is redirected to its target, as in Valkey.
fn check_route(shard: &Shard, args: &Args<'_>) -> Result<Arc<SlotMap>, ErrorReply> {
    let map = shard.slot_map.as_ref().ok_or(ErrorReply::CLUSTER_DOWN)?;
    let request = Request {
        is_asking: args.caller.asking,
        is_readonly: args.caller.readonly,
        transport: (&args.caller).into(),
        ..Request::default()
    };
    if let Some(placed) = route::place(map, [args.get(1)])? {
        route::decide(
            map,
            &placed,
            &request,
            Presence {
                missing: 1,
                ..Presence::default()
            },
        )?;
    }
    Ok(map.clone())
}

fn clusterscan(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reader: &Reader,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    in_cluster(&shards.any().config)?;
    let mut named = None;
    let mut filter = filter_with(args, reader, |at| {
        if !args.is(at, "SLOT") || named.is_some() {
            return Err(ErrorReply::SYNTAX);
        }
        let slot = parse_i64(args.get(at + 1)).filter(|slot| (0..SLOTS as i64).contains(slot));
        named = Some(slot.ok_or(ErrorReply::INVALID_SLOT)? as Slot);
        Ok(())
    })?;
    if !args.caller.deny_blocking {
        // COUNT is a hint, and a larger one would stall all shards.
        filter.count = filter.count.min(job::LONG_ELEMENTS as u64);
    }
    let mut shown = Shown::new(&filter);
    let only = named.or(filter.pattern.and_then(slot_of_pattern));
    if args.get(1) == END.as_bytes() {
        shown.reply(cursor(only.unwrap_or(0), 0).as_bytes(), reply);
        return Ok(());
    }
    let mut position = position_of(args.get(1)).ok_or(ErrorReply::INVALID_CLUSTER_CURSOR)?;
    let mut slot = key_slot(args.get(1));
    if let Some(only) = only.filter(|only| *only != slot) {
        if named.is_some() {
            return Err(ErrorReply::CURSOR_SLOT_MISMATCH);
        }
        let next = if only > slot {
            cursor(only, 0)
        } else {
            END.to_owned()
        };
        shown.reply(next.as_bytes(), reply);
        return Ok(());
    }
    let mut by_index: Vec<&mut Shard> = shards.iter_mut().collect();
    by_index.cold_sort_by_key(|shard| shard.index);
    let total = by_index.len();
    let map = check_route(by_index[usize::from(slot) % total], args)?;
    let next = loop {
        let shard = &mut *by_index[usize::from(slot) % total];
        if shard.slot_len(slot) > 0 {
            position = scan_slot(shard, args.db(), (slot, position), &filter, &mut shown);
            if position != 0 {
                break cursor(slot, position);
            }
        }
        (slot, position) = (slot + 1, 0);
        if only.is_some() || usize::from(slot) == SLOTS {
            break END.to_owned();
        }
        if shown.left == 0 || !map.is_of_my_group(slot) || !map.is_of_my_group(slot - 1) {
            break cursor(slot, 0);
        }
    };
    shown.reply(next.as_bytes(), reply);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_hashes_to_its_slot_and_keeps_its_position_in_this_process_only() {
        assert!((0..SLOTS as Slot).all(|slot| key_slot(cursor(slot, 7).as_bytes()) == slot));
        assert_eq!(cursor(0, 0), "0-{06S}-0");
        assert_eq!(position_of(cursor(5, 77).as_bytes()), Some(77));
        assert_eq!(position_of(b"368h_U-{b}-3300"), Some(0));
        for malformed in ["", "b", "{b}", "0-{b}", "0-{b}-", "0-{b}-x", "0-{b}--1"] {
            assert_eq!(position_of(malformed.as_bytes()), None, "{malformed}");
        }
    }

    #[test]
    fn a_pattern_has_a_slot_if_no_wildcard_can_change_its_hash_tag() {
        for pattern in ["b", "{b}*", "x{b}[yz]"] {
            assert_eq!(slot_of_pattern(pattern.as_bytes()), Some(3300), "{pattern}");
        }
        for pattern in ["b*", "*{b}", "{b*}", "{}{b}*", "\\{b}"] {
            assert_eq!(slot_of_pattern(pattern.as_bytes()), None, "{pattern}");
        }
    }
}
