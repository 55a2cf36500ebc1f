//! Looking through the keyspace: SCAN, KEYS, RANDOMKEY.
//!
//! **The cursor of SCAN** is `bucket << 14 | slot`, where `bucket` is the bit-reversed position in that slot's table (see
//! `structures/table.rs`). It has at most 52 bits, because some clients read a cursor as a double. The order is
//! shard, slot, position; 0 is the beginning and the end. A call goes on within one shard, from slot to slot, empty
//! ones skipped; where the shard has no more, the cursor is the first slot of the next shard, whose number is that
//! shard's index. Only the call that begins goes on from shard to shard. So every cursor names a slot of the shard that must go on, [`cursor_slot`] is all that routing needs
//! to know, and no state is kept between calls. Redis's guarantee holds because it holds in each table: a key that is
//! there all the time is shown, whatever grows or shrinks meanwhile.
//!
//! A key that the client may neither read nor write is treated like one that does not match the pattern.

use crate::data::scan::reversed;
use slotwise_dispatch::query::Reader;
use slotwise_dispatch::spec::{
    Acl, Argument, ArgumentKind, Arity, Command, Docs, Extent, Filtered, Flags, Group, Run, Scope,
};
use slotwise_foundation::base::glob;
use slotwise_foundation::base::number::{format_u64, parse_i64};
use slotwise_foundation::base::slot::{SLOTS, Slot};
use slotwise_foundation::resp::request::{Args, Key};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::{Shard, Shards};
use slotwise_store::keyspace::cold::ColdEntry;
use slotwise_store::keyspace::listing::Place;
use slotwise_store::keyspace::{KeyEntry, Keyspace};

use super::list_keys::long_scan;

pub(super) const SCAN: Command = Command {
    name: "SCAN",
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY
        .and(Flags::TOUCHES_ARBITRARY_KEYS)
        .and(Flags::QUICK),
    acl: Acl::KEYSPACE,
    keys: &[],
    docs: Docs {
        group: Group::Generic,
        since: "2.8.0",
        complexity: "O(1) for every call. O(N) for a complete iteration, including enough command calls for the cursor to return back to 0. N is the number of elements inside the collection.",
        summary: "Iterates incrementally over the keys, using a cursor.",
        arguments: &[
            Argument::integer("cursor"),
            Argument::MATCH,
            Argument::integer("count").token("COUNT").optional(),
            Argument::string("type")
                .token("TYPE")
                .optional()
                .since("6.0.0"),
        ],
        history: &[("6.0.0", "Added `TYPE`.")],
        tips: &[
            "nondeterministic_output",
            "request_policy:special",
            "response_policy:special",
        ],
        ..Docs::PLAIN
    },
    run: Run::Plan(scan, Extent::OrQuery(scan_scope, long_scan)),
    filtered: Some(Filtered::Plan(scan_for)),
    ..Command::PLAIN
};

pub(super) const KEYS: Command = Command {
    name: "KEYS",
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.and(Flags::TOUCHES_ARBITRARY_KEYS),
    acl: Acl::KEYSPACE.and(Acl::DANGEROUS),
    keys: &[],
    docs: Docs {
        group: Group::Generic,
        since: "1.0.0",
        complexity: "O(N) with N being the number of keys in the database, under the assumption that the key names in the database and the given pattern have limited length.",
        summary: "Lists the keys that match a pattern.",
        arguments: &[Argument::new("pattern", ArgumentKind::Pattern)],
        tips: &["request_policy:all_shards", "nondeterministic_output_order"],
        ..Docs::PLAIN
    },
    run: Run::Query(super::list_keys::keys),
    ..Command::PLAIN
};

pub(super) const RANDOMKEY: Command = Command {
    name: "RANDOMKEY",
    arity: Arity::Exactly(1),
    flags: Flags::READONLY.and(Flags::TOUCHES_ARBITRARY_KEYS),
    acl: Acl::KEYSPACE,
    keys: &[],
    docs: Docs {
        group: Group::Generic,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Picks a key at random.",
        arguments: &[],
        tips: &[
            "request_policy:all_shards",
            "response_policy:special",
            "nondeterministic_output",
        ],
        ..Docs::PLAIN
    },
    run: Run::whole(randomkey),
    filtered: Some(Filtered::Query(super::random_permitted_key::begin)),
    ..Command::PLAIN
};

const SLOT_BITS: u32 = SLOTS.trailing_zeros();
/// Keys that a call of SCAN visits when it is not told otherwise.
const COUNT: u64 = 10;
/// Parts of tables that a call looks at for each key it wants, before it gives up on finding that many (SCAN, 2.8).
const PARTS_PER_KEY: u64 = 10;
/// A guess of what a key takes in the reply.
const NAME_BYTES: usize = 32;
/// Tries of RANDOMKEY while expired keys must stay where they are.
const DRAWS_MAX: usize = 100;

/// An iteration begins with all shards, and continues on the one that its cursor names.
fn scan_scope(args: &Args<'_>) -> Scope {
    match cursor_of(args.get(1)) {
        Some(0) => Scope::All,
        cursor => Scope::Slot(cursor.map_or(0, slot_of)),
    }
}

pub(super) fn slot_of(cursor: u64) -> Slot {
    (cursor % SLOTS as u64) as Slot
}

/// The place that a cursor names in the keyspace that has its slot.
pub(super) fn place_of(keyspace: &Keyspace, cursor: u64) -> Place {
    let position = reversed(cursor >> SLOT_BITS);
    (keyspace.table_index(slot_of(cursor)), position)
}

/// The cursor for a place in a keyspace.
pub(super) fn cursor_at(keyspace: &Keyspace, (table, position): Place) -> u64 {
    reversed(position) << SLOT_BITS | u64::from(keyspace.slot_at(table))
}

/// Reads a cursor as C's `strtoul` does, which Redis hands it to: nothing at all is 0, and a sign is allowed. Leading
/// space is not.
pub(super) fn cursor_of(text: &[u8]) -> Option<u64> {
    let (negative, digits) = match text {
        [] => return Some(0),
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    };
    if digits.is_empty() {
        return None;
    }
    let number = digits.iter().try_fold(0u64, |number, digit| {
        let digit = digit.is_ascii_digit().then(|| u64::from(digit - b'0'))?;
        number.checked_mul(10)?.checked_add(digit)
    })?;
    Some(if negative {
        number.wrapping_neg()
    } else {
        number
    })
}

/// What SCAN is asked to show.
pub struct Filter<'a> {
    pub pattern: Option<&'a [u8]>,
    pub type_name: Option<&'a [u8]>,
    pub count: u64,
    /// The command runs in a transaction or script.
    is_nested: bool,
    /// The client's permissions.
    reader: &'a Reader,
}

impl Filter<'_> {
    /// Whether the name is one that is asked for, and that the client may see.
    fn takes_name(&self, entry: &KeyEntry) -> bool {
        self.pattern
            .is_none_or(|pattern| glob::matches(pattern, entry.key(), false))
            && self.reader.may_see(entry.key())
    }

    /// Whether the type is the one that is asked for.
    fn takes_type(&self, entry: &KeyEntry) -> bool {
        self.type_name
            .is_none_or(|name| name.eq_ignore_ascii_case(entry.type_name().as_bytes()))
    }
}

pub(super) fn filter<'a>(args: &Args<'a>, reader: &'a Reader) -> Result<Filter<'a>, ErrorReply> {
    filter_with(args, reader, |_| Err(ErrorReply::SYNTAX))
}

/// Parses SCAN's options. `other` gets the index of each option that SCAN does not have.
pub(crate) fn filter_with<'a>(
    args: &Args<'a>,
    reader: &'a Reader,
    mut other: impl FnMut(usize) -> Result<(), ErrorReply>,
) -> Result<Filter<'a>, ErrorReply> {
    let mut filter = Filter {
        pattern: None,
        type_name: None,
        count: COUNT,
        is_nested: args.caller.deny_blocking,
        reader,
    };
    let mut at = 2;
    while at < args.len() {
        let value = args.opt(at + 1).ok_or(ErrorReply::SYNTAX)?;
        if args.is(at, "COUNT") {
            let count = parse_i64(value).ok_or(ErrorReply::NOT_INTEGER)?;
            filter.count = u64::try_from(count).map_err(|_| ErrorReply::SYNTAX)?;
            if count == 0 {
                return Err(ErrorReply::SYNTAX);
            }
        } else if args.is(at, "MATCH") {
            filter.pattern = (value != b"*").then_some(value);
        } else if args.is(at, "TYPE") {
            filter.type_name = Some(value);
        } else {
            other(at)?;
        }
        at += 2;
    }
    Ok(filter)
}

/// What a call of SCAN has found.
pub struct Shown {
    /// The names, as RESP.
    names: Vec<u8>,
    count: usize,
    /// Keys to visit yet.
    pub left: u64,
}

impl Shown {
    pub fn new(filter: &Filter<'_>) -> Self {
        Shown {
            names: Vec::with_capacity(filter.count.min(1024) as usize * NAME_BYTES),
            count: 0,
            left: filter.count,
        }
    }

    pub fn reply(&self, next: &[u8], reply: &mut Reply<'_>) {
        reply.array(2);
        reply.bulk(next);
        reply.array(self.count);
        reply.buffer().extend_from_slice(&self.names);
    }
}

fn scan(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    scan_for(shards, args, &Reader::default(), reply)
}

/// The first call goes on to the next shard while keys are wanted, so that a database with fewer keys than that is
/// shown whole by one call, as applications and tests of small data sets rely on.
fn scan_for(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reader: &Reader,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let cursor = cursor_of(args.get(1)).ok_or(ErrorReply::INVALID_CURSOR)?;
    let filter = filter(args, reader)?;
    let mut shown = Shown::new(&filter);
    let mut next = cursor;
    for shard in shards
        .iter_mut()
        .filter(|it| cursor == 0 || it.has_slot(slot_of(cursor)))
    {
        next = scan_shard(shard, args.db(), next, &filter, &mut shown);
        let is_over = next == first_of_next(shard);
        if shown.left == 0 || !is_over {
            break;
        }
    }
    shown.reply(&format_u64(next), reply);
    Ok(())
}

/// Shows keys of one shard from `cursor` on and gives the next cursor.
fn scan_shard(
    shard: &mut Shard,
    db: usize,
    cursor: u64,
    filter: &Filter<'_>,
    shown: &mut Shown,
) -> u64 {
    show(shard, db, filter, shown, |shard, count, visit| {
        walk(shard, db, cursor, count, visit)
    })
}

/// Shows keys of one slot from `position` on, and returns the next position: 0 at the end of the slot.
pub(crate) fn scan_slot(
    shard: &mut Shard,
    db: usize,
    (slot, mut position): (Slot, u64),
    filter: &Filter<'_>,
    shown: &mut Shown,
) -> u64 {
    show(shard, db, filter, shown, |shard, count, visit| {
        let (place, mut visited) = (shard.keyspace.table_index(slot), 0);
        for _ in 0..count.saturating_mul(PARTS_PER_KEY) {
            position = shard.keyspace.scan(db, place, position, |entry| {
                visited += 1;
                visit(entry);
            });
            if position == 0 || visited >= count {
                break;
            }
        }
        (position, visited)
    })
}

/// Shows the keys that `walk` visits and deletes the expired ones. `walk` gets the number of keys wanted, and returns the next
/// cursor and the number visited.
fn show(
    shard: &mut Shard,
    db: usize,
    filter: &Filter<'_>,
    shown: &mut Shown,
    walk: impl FnOnce(&Shard, u64, &mut dyn FnMut(&KeyEntry)) -> (u64, u64),
) -> u64 {
    let mut overdue = Vec::new();
    let (next, visited) = {
        let shard = &*shard;
        let mut names = Reply::new(&mut shown.names, false);
        let count = &mut shown.count;
        walk(shard, shown.left, &mut |entry| {
            if !filter.takes_name(entry) {
                return;
            }
            // A key whose time has come goes, whatever its type (SCAN, 7.2).
            if shard.is_due(entry) {
                overdue.push(Box::<[u8]>::from(entry.key()));
                return;
            }
            if !filter.takes_type(entry) {
                return;
            }
            *count += 1;
            names.bulk(entry.key());
        })
    };
    shown.left = shown.left.saturating_sub(visited);
    shard.effects.let_asides_stand_alone();
    if !may_expire(shard, filter.is_nested) {
        return next;
    }
    for key in overdue {
        shard.expire(db, &Key::new(&key));
    }
    next
}

/// Whether a command may delete expired keys that it does not name.
fn may_expire(shard: &Shard, is_nested: bool) -> bool {
    !(shard.expiry_paused || shard.is_replica)
        && (!is_nested || shard.config.lazyexpire_nested_arbitrary_keys)
}

/// Visits about `count` keys of the shard from `cursor` on; gives the next cursor and how many it were.
pub(super) fn walk(
    shard: &Shard,
    db: usize,
    cursor: u64,
    count: u64,
    mut visit: impl FnMut(&KeyEntry),
) -> (u64, u64) {
    let keyspace = &shard.keyspace;
    let (mut place, mut position) = place_of(keyspace, cursor);
    let parts_max = count.saturating_mul(PARTS_PER_KEY);
    let (mut visited, mut parts) = (0, 0);
    loop {
        if position == 0 || keyspace.is_hidden(place) {
            position = 0;
            match keyspace.next_visible(db, place) {
                Some(used) => place = used,
                None => return (first_of_next(shard), visited),
            }
        }
        if visited >= count || parts >= parts_max {
            return (cursor_at(keyspace, (place, position)), visited);
        }
        position = keyspace.scan(db, place, position, |entry| {
            visited += 1;
            visit(entry);
        });
        parts += 1;
        if position == 0 {
            place += 1;
        }
    }
}

/// The first slot of the next shard, or the end.
pub(super) fn first_of_next(shard: &Shard) -> u64 {
    match shard.index + 1 {
        next if next < shard.keyspace.shards() => next as u64,
        _ => 0,
    }
}

fn randomkey(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let db = args.db();
    let mut draws = 0;
    loop {
        let total: usize = shards
            .iter_mut()
            .map(|shard| shard.keyspace.visible_keys(db))
            .sum();
        if total == 0 {
            reply.null();
            return Ok(());
        }
        shards
            .iter_mut()
            .for_each(|shard| shard.effects.let_asides_stand_alone());
        // A shard by its number of keys, then a key of that shard.
        let mut rank = shards.any().random.below(total as u64) as usize;
        let shard = shards
            .iter_mut()
            .find(|shard| {
                let keys = shard.keyspace.visible_keys(db);
                let here = rank < keys;
                if !here {
                    rank -= keys;
                }
                here
            })
            .expect("a rank below the total lies on some shard");
        let may_expire = may_expire(shard, args.caller.deny_blocking);
        let entry = shard
            .keyspace
            .random_visible(db, &mut shard.random)
            .expect("the shard has keys");
        draws += 1;
        let due = entry.expire_at().is_some_and(|at| at <= shard.now);
        if !due || (!may_expire && draws >= DRAWS_MAX) {
            reply.bulk(entry.key());
            return Ok(());
        }
        if may_expire {
            let key = Box::<[u8]>::from(entry.key());
            shard.expire(db, &Key::new(&key));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use slotwise_dispatch::harness::Harness;

    /// The bulk strings of a reply.
    fn bulks(reply: &str) -> Vec<String> {
        let mut lines = reply.split("\r\n");
        let mut found = Vec::new();
        while let Some(line) = lines.next() {
            if line.starts_with('$') {
                found.extend(lines.next().map(String::from));
            }
        }
        found
    }

    fn scan_all(
        h: &mut Harness,
        options: &str,
        mut between: impl FnMut(&mut Harness),
    ) -> Vec<String> {
        let (mut cursor, mut all, mut calls) = ("0".to_string(), Vec::new(), 0);
        loop {
            let mut found = bulks(&h.line(format!("SCAN {cursor} {options}").trim_end()));
            cursor = found.remove(0);
            assert!(cursor.parse::<u64>().unwrap() < 1 << 31);
            all.extend(found);
            if cursor == "0" {
                return all;
            }
            calls += 1;
            assert!(calls < 100_000, "a scan ends");
            between(h);
        }
    }

    #[test]
    fn a_scan_shows_every_key_once_on_any_number_of_shards() {
        for shards in [1, 3, 4] {
            let mut h = Harness::new(shards);
            assert!(scan_all(&mut h, "", |_| ()).is_empty());
            for n in 0..500 {
                h.line(&format!("SET key:{n} v"));
                h.line(&format!("SET {{tag}}:{n} v"));
            }
            for options in ["", "COUNT 1", "COUNT 7", "COUNT 100000"] {
                let all = scan_all(&mut h, options, |_| ());
                assert_eq!(all.len(), 1000, "{shards} shards, {options}");
                assert_eq!(all.iter().collect::<HashSet<_>>().len(), 1000);
            }
            let large = h.line("SCAN 0 COUNT 50");
            assert!((50..=75).contains(&(bulks(&large).len() - 1)), "{large}");
        }
    }

    #[test]
    fn a_small_database_is_shown_whole_by_one_call() {
        for shards in [1, 4, 16] {
            let mut h = Harness::new(shards);
            assert_eq!(h.line("SCAN 0"), "*2\r\n$1\r\n0\r\n*0\r\n");
            for key in ["a", "b", "c", "d"] {
                h.line(&format!("SET {key} v"));
            }
            let mut found = bulks(&h.line("SCAN 0"));
            assert_eq!(found.remove(0), "0", "{shards} shards");
            found.sort();
            assert_eq!(found, ["a", "b", "c", "d"]);
            assert_ne!(bulks(&h.line("SCAN 0 COUNT 1"))[0], "0");
        }
    }

    #[test]
    fn keys_that_stay_are_shown_while_others_come_and_go() {
        let mut h = Harness::new(2);
        for n in 0..300 {
            h.line(&format!("SET stays:{n} v"));
            h.line(&format!("SET {{one}}goes:{n} v"));
        }
        let mut n = 0;
        let all = scan_all(&mut h, "COUNT 20", |h| {
            for _ in 0..20 {
                h.line(&format!("DEL {{one}}goes:{n}"));
                h.line(&format!("SET {{two}}comes:{n} v"));
                n += 1;
            }
        });
        let stayed = all.iter().filter(|key| key.starts_with("stays"));
        assert_eq!(stayed.collect::<HashSet<_>>().len(), 300);
    }

    #[test]
    fn scan_filters_by_pattern_and_type_and_hides_expired_keys() {
        let mut h = Harness::new(4);
        h.line("MSET a1 x a2 x b1 x");
        crate::data::string::tests::set_list(&mut h, "al");
        h.line("SET agone v PX 1");
        h.set_now(1_700_000_000_001);
        let sorted = |mut keys: Vec<String>| {
            keys.sort();
            keys.join(" ")
        };
        assert_eq!(sorted(scan_all(&mut h, "MATCH a*", |_| ())), "a1 a2 al");
        h.line("SET agone v PX 1");
        h.set_now(1_700_000_000_002);
        assert_eq!(sorted(scan_all(&mut h, "TYPE LIST", |_| ())), "al");
        assert_eq!(
            sorted(scan_all(&mut h, "type string match *1", |_| ())),
            "a1 b1"
        );
        assert!(scan_all(&mut h, "TYPE nosuch", |_| ()).is_empty());
        assert_eq!(sorted(bulks(&h.line("KEYS a*"))), "a1 a2 al");
        assert_eq!(h.line("KEYS none*"), "*0\r\n");
    }

    #[test]
    fn cursors_are_read_as_c_reads_them() {
        let mut h = Harness::new(3);
        for line in ["SCAN a", "SCAN 1x", "SCAN 99999999999999999999", "SCAN -"] {
            assert_eq!(h.line(line), "-ERR invalid cursor\r\n", "{line}");
        }
        assert_eq!(h.run(&["SCAN", " 1"]), "-ERR invalid cursor\r\n");
        for cursor in ["-1", "+5", "", "18446744073709551615", "16383"] {
            assert!(h.run(&["SCAN", cursor]).starts_with("*2"), "{cursor}");
        }
        for line in [
            "SCAN 0 COUNT 0",
            "SCAN 0 COUNT -1",
            "SCAN 0 foo",
            "SCAN 0 MATCH",
            "SCAN 0 foo bar",
        ] {
            assert_eq!(h.line(line), "-ERR syntax error\r\n", "{line}");
        }
        assert_eq!(
            h.line("SCAN 0 COUNT a"),
            "-ERR value is not an integer or out of range\r\n"
        );
    }

    #[test]
    fn randomkey_draws_from_every_shard_and_removes_what_has_expired() {
        let mut h = Harness::new(4);
        assert_eq!(h.line("RANDOMKEY"), "$-1\r\n");
        h.line("MSET a 1 b 2 c 3 d 4");
        let drawn: HashSet<String> = (0..200).map(|_| h.line("RANDOMKEY")).collect();
        assert_eq!(drawn.len(), 4);
        for key in ["a", "b", "c", "d"] {
            h.line(&format!("PEXPIRE {key} 10"));
        }
        h.set_now(1_700_000_000_010);
        assert_eq!(h.line("RANDOMKEY"), "$-1\r\n");
        assert_eq!(h.line("DBSIZE"), ":0\r\n");
    }
}
