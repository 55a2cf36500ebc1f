//! HOTKEYS (Redis 8.6): the keys whose commands take most time, or most bytes of the network, during a session.
//!
//! Each shard counts for its own keys (`shard/load/hot_keys.rs`). The commands here run with all shards.

use std::sync::Arc;

use slotwise_dispatch::client::{Context, PlanFn, Step};
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Reveals, Run};
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::base::slot::{SLOTS, Slot};
use slotwise_foundation::base::sort::ColdSort;
use slotwise_foundation::base::system::{Whose, cpu_time};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::top_keys::TopKeys;
use slotwise_shard::{Cost, HotKeys, HotKeysOptions, Shard, Shards};

use super::{Outcome, named_integer};

const COUNT_DEFAULT: usize = 10;
const COUNT_MAX: i64 = 64;
const SECONDS_MAX: i64 = 1_000_000;

const fn subcommand(
    name: &'static str,
    arity: Arity,
    docs: (&'static str, &'static str),
    arguments: &'static [Argument],
    plan: PlanFn,
) -> Command {
    let (complexity, summary) = docs;
    Command {
        name,
        arity,
        flags: Flags::ADMIN.and(Flags::NOSCRIPT),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "8.6.0",
            complexity,
            summary,
            arguments,
            history: &[],
            tips: &[],
            deprecated: None,
        },
        run: Run::whole(plan),
        subcommands: &[],
        ..Command::PLAIN
    }
}

pub(super) const HOTKEYS: Command = Command {
    name: "HOTKEYS",
    arity: Arity::AtLeast(2),
    flags: Flags::NONE,
    reveals: Reveals::ServerState,
    acl: Acl::NONE,
    keys: &[],
    docs: Docs {
        group: Group::Server,
        since: "8.6.0",
        complexity: "Depends on subcommand.",
        summary: "Groups the subcommands that track hot keys.",
        arguments: &[],
        history: &[],
        tips: &[],
        deprecated: None,
    },
    run: Run::CONTAINER,
    subcommands: &[
        subcommand(
            "GET",
            Arity::Exactly(2),
            (
                "O(K) in the number of keys returned",
                "Returns the results of the last session.",
            ),
            &[],
            get,
        ),
        Command {
            name: "HELP",
            flags: Flags::LOADING.and(Flags::STALE),
            run: Run::Client(help),
            ..subcommand(
                "HELP",
                Arity::Exactly(2),
                ("O(1)", "Lists the subcommands."),
                &[],
                stop,
            )
        },
        subcommand(
            "RESET",
            Arity::Exactly(2),
            ("O(1)", "Deletes the results of the last session."),
            &[],
            reset,
        ),
        subcommand(
            "START",
            Arity::AtLeast(2),
            ("O(1)", "Starts a hot key tracking session."),
            &[
                Argument::block(
                    "metrics",
                    &[
                        Argument::integer("count"),
                        Argument::word("cpu", "CPU").optional(),
                        Argument::word("net", "NET").optional(),
                    ],
                )
                .token("METRICS"),
                Argument::integer("k").token("COUNT").optional(),
                Argument::integer("seconds").token("DURATION").optional(),
                Argument::integer("ratio").token("SAMPLE").optional(),
                Argument::block(
                    "slots",
                    &[
                        Argument::integer("count"),
                        Argument::integer("slot").multiple(),
                    ],
                )
                .token("SLOTS")
                .optional(),
            ],
            start,
        ),
        subcommand(
            "STOP",
            Arity::Exactly(2),
            ("O(1)", "Ends the session and keeps its results."),
            &[],
            stop,
        ),
    ],
    ..Command::PLAIN
};

fn help(_: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.help(
        "HOTKEYS",
        &[
            (
                "START METRICS <count> [CPU] [NET] [COUNT <k>] [DURATION <seconds>] [SAMPLE <ratio>]",
                &[
                    "Starts tracking the <k> keys (default: 10) that use the most CPU time or network",
                    "bytes. One in <ratio> commands is sampled (default: all).",
                    "In a cluster, SLOTS <count> <slot> ... limits it to some slots.",
                ],
            ),
            ("STOP", &["Ends the session and keeps its results."]),
            ("GET", &["Shows the results."]),
            ("RESET", &["Deletes the results."]),
        ],
    );
    Ok(Step::Done)
}

fn is_open(shard: &Shard) -> bool {
    let session = shard.hot_keys();
    session.is_some_and(|session| session.ended(shard.steady_ms).is_none())
}

fn start(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let any = shards.any();
    if is_open(any) {
        return Err(ErrorReply::HOTKEYS_GOES_ON);
    }
    let wanted = Arc::new(parse(any, args)?);
    for shard in shards.iter_mut() {
        shard.set_hot_keys(Some(HotKeys::new(wanted.clone())));
    }
    reply.ok();
    Ok(())
}

fn stop(shards: &mut Shards<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    if !is_open(shards.any()) {
        reply.null();
        return Ok(());
    }
    shards.iter_mut().for_each(Shard::stop_hot_keys);
    reply.ok();
    Ok(())
}

fn reset(shards: &mut Shards<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    if is_open(shards.any()) {
        return Err(ErrorReply::HOTKEYS_STOP_FIRST);
    }
    shards.iter_mut().for_each(|shard| shard.set_hot_keys(None));
    reply.ok();
    Ok(())
}

/// The number after a word, within a range.
fn number(
    args: &Args<'_>,
    index: usize,
    range: std::ops::RangeInclusive<i64>,
    error: ErrorReply,
) -> Result<i64, ErrorReply> {
    let number = parse_i64(args.get(index));
    number.filter(|number| range.contains(number)).ok_or(error)
}

fn parse(shard: &Shard, args: &Args<'_>) -> Result<HotKeysOptions, ErrorReply> {
    if args.len() < 4 || !args.is(2, "METRICS") {
        return Err(ErrorReply::HOTKEYS_METRICS);
    }
    let metrics = number(args, 3, 1..=2, ErrorReply::HOTKEYS_METRICS_COUNT)? as usize;
    let mut wanted = HotKeysOptions {
        count: COUNT_DEFAULT,
        sample: 1,
        begun_ms: shard.now,
        begun: shard.steady_ms,
        ..HotKeysOptions::default()
    };
    let mut at = 4 + metrics;
    for place in 4..at.min(args.len()) {
        // Unknown words are ignored: they may be metrics of a later version.
        if args.is(place, "CPU") && std::mem::replace(&mut wanted.time, true) {
            return Err(ErrorReply::HOTKEYS_CPU_REPEATED);
        }
        if args.is(place, "NET") && std::mem::replace(&mut wanted.bytes, true) {
            return Err(ErrorReply::HOTKEYS_NET_REPEATED);
        }
    }
    if at > args.len() {
        return Err(ErrorReply::HOTKEYS_METRICS_MISSING);
    }
    if !wanted.time && !wanted.bytes {
        return Err(ErrorReply::HOTKEYS_METRICS_UNKNOWN);
    }
    while at < args.len() {
        if at + 1 == args.len() {
            return Err(ErrorReply::SYNTAX);
        }
        let value = at + 1;
        if args.is(at, "COUNT") {
            let range = 1..=COUNT_MAX;
            wanted.count = number(args, value, range, ErrorReply::HOTKEYS_COUNT)? as usize;
        } else if args.is(at, "DURATION") {
            let range = 1..=SECONDS_MAX;
            let seconds = number(args, value, range, ErrorReply::HOTKEYS_DURATION)?;
            wanted.until = Some(wanted.begun + 1000 * seconds);
        } else if args.is(at, "SAMPLE") {
            let range = 1..=i64::from(i32::MAX);
            wanted.sample = number(args, value, range, ErrorReply::HOTKEYS_SAMPLE)? as u64;
        } else if args.is(at, "SLOTS") {
            wanted.slots = slots(shard, args, value, &wanted)?;
            at += wanted.slots.len();
        } else {
            return Err(ErrorReply::SYNTAX);
        }
        at += 2;
    }
    let cpu = cpu_time(Whose::Process);
    wanted.cpu_ms = (cpu.user.as_millis() as u64, cpu.system.as_millis() as u64);
    Ok(wanted)
}

/// The slots of the option SLOTS, in ascending order; argument `at` is their number.
fn slots(
    shard: &Shard,
    args: &Args<'_>,
    at: usize,
    known: &HotKeysOptions,
) -> Result<Vec<Slot>, ErrorReply> {
    let Some(map) = &shard.slot_map else {
        return Err(ErrorReply::HOTKEYS_NO_CLUSTER);
    };
    if !known.slots.is_empty() {
        return Err(ErrorReply::HOTKEYS_SLOTS_REPEATED);
    }
    let range = 1..=SLOTS as i64;
    let count = number(args, at, range, ErrorReply::HOTKEYS_SLOTS_COUNT)? as usize;
    if at + count >= args.len() {
        return Err(ErrorReply::HOTKEYS_SLOTS_MISSING);
    }
    let mut slots = Vec::with_capacity(count);
    for place in at + 1..=at + count {
        let range = 0..=SLOTS as i64 - 1;
        let slot = number(args, place, range, ErrorReply::INVALID_SLOT)? as Slot;
        if !map.is_of_my_group(slot) {
            return Err(ErrorReply::slot_is_elsewhere(slot));
        }
        slots.push(slot);
    }
    slots.cold_sort();
    match slots.windows(2).any(|pair| pair[0] == pair[1]) {
        true => Err(ErrorReply::HOTKEYS_SLOT_REPEATED),
        false => Ok(slots),
    }
}

/// The first and the last slot of each run of neighbours.
fn ranges(slots: impl Iterator<Item = Slot>) -> Vec<(Slot, Slot)> {
    let mut ranges: Vec<(Slot, Slot)> = Vec::new();
    for slot in slots {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == slot => *last = slot,
            _ => ranges.push((slot, slot)),
        }
    }
    ranges
}

/// The keys with the largest sums of all shards, each followed by its sum divided by `divisor`. Keys with a result of zero are left
/// out.
fn largest(shards: &Shards<'_>, of: fn(&HotKeys) -> &TopKeys, divisor: u64, reply: &mut Reply<'_>) {
    let sessions = || shards.iter().filter_map(Shard::hot_keys);
    let count = sessions().next().map_or(0, |session| session.wanted.count);
    let keys = sessions().flat_map(|session| of(session).largest(count));
    let keys = keys.map(|(key, sum)| (key, sum / divisor));
    let mut keys: Vec<(&[u8], u64)> = keys.filter(|(_, sum)| *sum > 0).collect();
    keys.cold_sort_by_key(|(_, sum)| std::cmp::Reverse(*sum));
    keys.truncate(count);
    reply.array(2 * keys.len());
    for (key, sum) in keys {
        reply.bulk(key);
        reply.integer(sum as i64);
    }
}

fn get(shards: &mut Shards<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let any = shards.any();
    let (now, map) = (any.steady_ms, any.slot_map.clone());
    let Some(session) = any.hot_keys() else {
        reply.null();
        return Ok(());
    };
    let (wanted, ended) = (session.wanted.clone(), session.ended(now));
    let (mut all, mut selected, mut sampled) = (Cost::default(), Cost::default(), Cost::default());
    for session in shards.iter().filter_map(Shard::hot_keys) {
        all.add(session.all);
        selected.add(session.selected);
        sampled.add(session.sampled);
    }
    let slots = match (&map, wanted.slots.is_empty()) {
        (_, false) => ranges(wanted.slots.iter().copied()),
        (Some(map), true) => ranges((0..SLOTS as Slot).filter(|slot| map.is_of_my_group(*slot))),
        (None, true) => vec![(0, SLOTS as Slot - 1)],
    };
    let of_slots = !wanted.slots.is_empty();
    let of_sample = of_slots && wanted.sample > 1;
    let us = |cost: Cost| (cost.cpu_ns / 1000) as i64;
    let bytes = |cost: Cost| cost.bytes() as i64;

    reply.array(1);
    let pairs = 7 + 2 * usize::from(of_slots) + 2 * usize::from(of_sample);
    reply.map(pairs + 3 * usize::from(wanted.time) + 2 * usize::from(wanted.bytes));
    named_integer(reply, "tracking-active", i64::from(ended.is_none()));
    named_integer(reply, "sample-ratio", wanted.sample as i64);
    reply.bulk(b"selected-slots");
    reply.array(slots.len());
    for (first, last) in slots {
        reply.array(if first == last { 1 } else { 2 });
        reply.integer(first.into());
        if first != last {
            reply.integer(last.into());
        }
    }
    if of_sample {
        named_integer(reply, "sampled-commands-selected-slots-us", us(sampled));
    }
    if of_slots {
        named_integer(reply, "all-commands-selected-slots-us", us(selected));
    }
    named_integer(reply, "all-commands-all-slots-us", us(all));
    if of_sample {
        let name = "net-bytes-sampled-commands-selected-slots";
        named_integer(reply, name, bytes(sampled));
    }
    if of_slots {
        let name = "net-bytes-all-commands-selected-slots";
        named_integer(reply, name, bytes(selected));
    }
    named_integer(reply, "net-bytes-all-commands-all-slots", bytes(all));
    named_integer(reply, "collection-start-time-unix-ms", wanted.begun_ms);
    let duration = ended.unwrap_or(now) - wanted.begun;
    named_integer(reply, "collection-duration-ms", duration);
    if wanted.time {
        let cpu = cpu_time(Whose::Process);
        let used = |now: std::time::Duration, then: u64| now.as_millis() as i64 - then as i64;
        let (user, system) = wanted.cpu_ms;
        named_integer(reply, "total-cpu-time-user-ms", used(cpu.user, user));
        named_integer(reply, "total-cpu-time-sys-ms", used(cpu.system, system));
    }
    if wanted.bytes {
        named_integer(reply, "total-net-bytes", bytes(sampled));
    }
    if wanted.time {
        reply.bulk(b"by-cpu-time-us");
        largest(shards, |session| &session.by_time, 1000, reply);
    }
    if wanted.bytes {
        reply.bulk(b"by-net-bytes");
        largest(shards, |session| &session.by_bytes, 1, reply);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use slotwise_dispatch::harness::Harness;

    #[test]
    fn sessions_begin_end_and_are_deleted_as_in_redis() {
        let mut h = Harness::new(4);
        for (words, reply) in [
            ("GET", "$-1"),
            ("STOP", "$-1"),
            ("RESET", "+OK"),
            ("START", "-ERR METRICS parameter is required"),
            ("START METRICS 0", "-ERR METRICS count must be > 0 and <= 2"),
            (
                "START METRICS 2 CPU",
                "-ERR METRICS count does not match number of metric types provided",
            ),
            ("START METRICS 1 CPU NET", "-ERR syntax error"),
            (
                "START METRICS 2 GPU NYET",
                "-ERR METRICS no valid metrics passed. Supported: CPU|NET",
            ),
            (
                "START METRICS 2 NET net",
                "-ERR METRICS NET defined more than once!",
            ),
            (
                "START METRICS 1 CPU COUNT 65",
                "-ERR COUNT must be between 1 and 64",
            ),
            (
                "START METRICS 1 CPU SAMPLE 0",
                "-ERR SAMPLE ratio must be positive",
            ),
            (
                "START METRICS 1 CPU SLOTS 1 0",
                "-ERR SLOTS parameter cannot be used in non-cluster mode",
            ),
            ("START METRICS 2 GPU CPU COUNT 3 DURATION 9", "+OK"),
            (
                "START METRICS 1 CPU",
                "-ERR hotkey tracking session already in progress",
            ),
            (
                "RESET",
                "-ERR hotkey tracking session in progress, stop tracking first",
            ),
            ("STOP", "+OK"),
            ("STOP", "$-1"),
            ("RESET", "+OK"),
            ("GET", "$-1"),
        ] {
            assert_eq!(
                h.line(&format!("HOTKEYS {words}")),
                format!("{reply}\r\n"),
                "{words}"
            );
        }
    }

    #[test]
    fn slots_are_reported_as_ranges() {
        let ranges = super::ranges([0, 1, 2, 5, 6, 10].into_iter());
        assert_eq!(ranges, [(0, 2), (5, 6), (10, 10)]);
    }
}
