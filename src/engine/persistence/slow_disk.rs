//! Keeps a slow disk from blocking a core: a thread writes the log, and replies that depend on unwritten data wait behind a
//! gate.
//!
//! The mode of a log travels with its shard, so every core that gets the shard sees it. A core that gets a log with unwritten
//! data begins to gate its replies, and stops when no reply waits any more. A
//! client does not wait if it has only read, and only slots whose changes are all written, nor if its commands use no data
//! (PING, CONFIG GET, CLIENT, INFO).

use std::sync::atomic::Ordering::Relaxed;

use smallvec::{SmallVec, smallvec};

use crate::net::{Connection, Hold};
use slotwise_dispatch::keys::key_places;
use slotwise_dispatch::spec::{Behavior, Command, Extent, Flags, Group, Run};
use slotwise_dispatch::table::{CommandTable, Registered};
use slotwise_foundation::base::key_link::has_links;
use slotwise_foundation::base::seldom::Seldom;
use slotwise_foundation::base::slot::{Slot, key_slot};
use slotwise_foundation::resp::parser::{Limits, Parsed, Parser};
use slotwise_foundation::resp::request::{Args, Caller};
use slotwise_shard::Shard;
use slotwise_shard::mesh::fragment::Fragment;
use slotwise_store::persistence::aof::log::LogPosition;
use slotwise_store::persistence::aof::writer::Writer;

use crate::clients::Clients;
use crate::clients::connections::Connections;
use crate::context::{Context, Held};
use crate::persistence::log::Aof;

/// Slots that recorded commands have changed; `None` means any.
type Slots = Option<SmallVec<[Slot; 32]>>;

/// Measures for how long the AOF's disk has completed nothing that replies wait for.
#[derive(Default)]
pub struct DiskStall {
    /// The number of completed operations at the last check, if another was pending.
    completed: Option<u64>,
    since_ms: i64,
}

impl DiskStall {
    /// Called in each tick. Zero if the disk makes progress or has no work.
    pub fn duration_ms(&mut self, cx: &Context) -> i64 {
        let log = &cx.observatory.snapshots.log;
        let always = log.always.load(Relaxed);
        let completed = if always && log.trouble().is_some() {
            Some(u64::MAX) // the disk is full, and failed retries are no progress
        } else if log.queued_memory.load(Relaxed) > 0 {
            Some(log.background_writes.load(Relaxed))
        } else {
            (always && log.pending_syncs.load(Relaxed) > 0)
                .then(|| log.completed_syncs.load(Relaxed))
        };
        if completed.is_none() || completed != self.completed {
            (self.completed, self.since_ms) = (completed, cx.clock.steady_ms());
        }
        cx.clock.steady_ms() - self.since_ms
    }
}

impl Aof {
    /// Passes what was recorded to the thread that writes this slow log. Returns true if there is no such thread, or none any
    /// more: then the caller writes the log itself.
    #[cold]
    pub fn write_deferred(&mut self, cx: &Context, shard: &mut Shard) -> bool {
        let Some(log) = &mut shard.log else {
            return false;
        };
        if !log.is_deferred() {
            return true;
        }
        let counters = cx.observatory.core(shard.index);
        let threshold = cx.config.latency_monitor_threshold_ms;
        let longest_ms = log.longest_write_ns() / 1_000_000;
        cx.observatory
            .latency
            .record("aof-write", cx.clock.unix_ms(), longest_ms, threshold);
        if let Some(error) = log.take_back() {
            counters
                .log_buffer
                .set(shard.effects.len() as u64 + log.unwritten_bytes());
            counters.log_bytes.set(log.file_bytes());
            self.append_failed(cx, shard, &error);
            return false;
        }
        if log.recover(cx.clock.steady_ms()) {
            counters.log_buffer.set(0);
            log::info!(
                "The disk is fast again: shard {} writes its append-only file directly.",
                shard.index
            );
            return true;
        }
        if !shard.effects.is_empty() {
            let second = shard
                .config
                .aof_timestamp_enabled
                .then_some(shard.now / 1000);
            let bytes = shard.effects.recorded();
            if !bytes.is_empty() {
                log.set_buffer_limit(shard.config.aof_buffer_limit);
                let slots = slots_of(cx.table.for_effects(), bytes);
                log.hand_on(bytes, second, slots.as_deref());
            }
            shard.effects.clear();
            counters.log_bytes.set(log.file_bytes());
        }
        counters.log_buffer.set(log.unwritten_bytes());
        false
    }

    /// Begins to gate replies, since one depends on unwritten data. Connections are gated at the end of the turn, before any of
    /// its output is sent.
    #[cold]
    pub fn begin_gating(&mut self, cx: &mut Context) {
        self.slow = true;
        cx.round.begin_gating();
        cx.restrictions.notes_reads = !cx.journal().is_open();
    }

    /// Gates the output of all connections.
    #[cold]
    pub fn gate_connections(&mut self, cx: &mut Context, connections: &mut Connections) {
        cx.round.all_gated();
        connections.change_output(|output| {
            let changes = !output.has_hold(Hold::Disk);
            if changes {
                output.hold(Hold::Disk);
            }
            changes
        });
    }

    /// Regular work while replies are gated: opens gates, and ends gating when no reply waits any more.
    #[cold]
    pub fn gates_tick(&mut self, cx: &mut Context, clients: &mut Clients) {
        self.open_gates(cx, clients);
        if !self.is_idle() {
            return;
        }
        (self.slow, cx.restrictions.notes_reads) = (false, false);
        if cx.round.is_ungated() {
            return;
        }
        cx.round.end_gating();
        clients.connections.change_output(|output| {
            output.end_hold(Hold::Disk);
            true
        });
    }

    /// At the end of a turn: asks the threads that write logs to wake this core when they reach a position that it waits for.
    #[cold]
    pub fn await_writes(&mut self, cx: &mut Context) {
        let waits = |position: &&LogPosition| !position.is_written();
        let positions = self.gates.rests().flat_map(|rest| &rest.positions);
        for position in positions.filter(waits) {
            position.wake_when_written(cx.index);
            // It was written before the thread knew that this core waits: run the next turn at once.
            cx.poll_again(position.is_written());
        }
    }
}

/// Lets a thread write this log from now on, since an append to it took `ns`, or another log on the same disk is slow.
#[cold]
pub fn defer_log(cx: &Context, shard: &mut Shard, ns: Option<u64>) {
    let Some(log) = &mut shard.log else {
        return;
    };
    match Writer::start(&cx.observatory.snapshots, shard.index, cx.shards) {
        Ok(writer) => {
            log.defer(writer, cx.clock.steady_ms());
            if let Some(ns) = ns {
                log::warn!(
                    "Writing to the append-only file of shard {} took {} ms (disk is busy?). Writing in the \
                     background until the disk is fast again.",
                    shard.index,
                    ns / 1_000_000
                );
            }
        }
        Err(error) => {
            // Every slow append tries again.
            static LOGGED: Seldom = Seldom::new();
            if let Some(more) = LOGGED.due() {
                log::warn!("Can't start the background AOF writer thread: {error}{more}");
            }
        }
    }
}

/// Before the logs of `held` are written: if the disk is slow for one of them it is slow for all. Defers them all, so that this core
/// does not wait once for each.
pub fn defer_all(cx: &Context, held: &mut Held) {
    let is_deferred = |shard: &Shard| shard.log.as_ref().is_some_and(|log| log.is_deferred());
    let deferred = held.iter().filter(|shard| is_deferred(shard)).count();
    if deferred == 0 || deferred == held.len() {
        return;
    }
    for shard in held.iter_mut().filter(|shard| !is_deferred(shard)) {
        if shard.log.as_ref().is_some_and(|log| !log.is_stuck()) {
            defer_log(cx, shard, None);
        }
    }
}

/// Before a command runs while some logs are slow: notes which slots its reply depends on, if they are few.
#[cold]
pub fn note_read(
    cx: &Context,
    connection: &mut Connection,
    command: &'static Registered,
    args: &Args<'_>,
    slot: Slot,
) {
    if connection.batch.is_some() {
        return;
    }
    let is_own = |slot: &Slot| usize::from(*slot) % cx.shards == cx.index;
    let slots = match command.spec.run {
        Run::Shard(_) if command.spec.flags.has(Flags::READONLY) => Some(smallvec![slot]),
        _ if knows_no_data(command.spec) => Some(SmallVec::new()),
        _ => read_slots(command.spec, args),
    };
    if let Some(slots) = slots
        && slots.iter().all(is_own)
        && is_unaffected(cx, connection)
        && let Some(unaffected) = &mut connection.unaffected
    {
        unaffected.noted += 1;
        unaffected.slots.extend_from_slice(&slots);
    }
}

/// The same for a read of keys on several shards, all of which are held.
#[cold]
pub fn note_read_of(
    cx: &Context,
    connection: &mut Connection,
    command: &'static Registered,
    args: &Args<'_>,
    held: &Held,
) {
    let is_clean_in = |slot: Slot| {
        let owner = usize::from(slot) % cx.shards;
        let shard = held.iter().find(|shard| shard.index == owner);
        is_clean(shard.map(|shard| &**shard), slot)
    };
    if let Some(slots) = read_slots(command.spec, args)
        && slots.iter().all(|&slot| is_clean_in(slot))
    {
        let others = u64::from(connection.unaffected.is_some());
        if is_unaffected(cx, connection)
            && let Some(unaffected) = &mut connection.unaffected
        {
            unaffected.noted += others; // the first read is among the earlier commands
        }
    }
}

/// Before a request is refused: an error such as MISCONF depends on no data, so it must not wait for the disk.
pub fn note_refusal(cx: &Context, connection: &mut Connection) {
    connection.exposure.add(0, 0);
    if cx.restrictions.notes_reads && connection.batch.is_none() {
        is_unaffected(cx, connection);
    }
}

/// Whether all output that this connection still has to get is independent of unwritten data.
pub fn is_unaffected(cx: &Context, connection: &mut Connection) -> bool {
    if connection.unaffected.is_some() {
        return true;
    }
    let client = &connection.client;
    let is_owed = connection.output.has_held(Hold::Disk, 0)
        || (cx.round.is_ungated() && connection.output.has_more());
    if is_owed || client.subscriptions.is_some() || client.tracking.is_some() {
        return false;
    }
    connection.unaffected.insert(Box::default()).commands = connection.commands;
    true
}

/// Whether this turn's replies to a connection depend only on slots whose changes are all written. `own` is the shard of this
/// core, unless it is lent.
pub fn take_unaffected(connection: &mut Connection, own: Option<&Shard>) -> bool {
    let Some(unaffected) = connection.unaffected.take() else {
        return false;
    };
    connection.commands == unaffected.commands + unaffected.noted
        && unaffected.slots.iter().all(|&slot| is_clean(own, slot))
}

/// The same for the requests of a fragment.
pub fn are_unaffected(fragment: &Fragment, own: Option<&Shard>, table: &CommandTable) -> bool {
    fragment.execs.is_empty()
        && !fragment.sections[0].has(|it| it.blocked.is_some())
        && fragment.shards.len() < 2
        && fragment.requests.iter().all(|request| {
            let spec = table.by_id(request.command).spec;
            match (spec.run, fragment.key(request)) {
                (Run::Shard(_), Some(key)) => {
                    spec.flags.has(Flags::READONLY) && is_clean(own, key.slot)
                }
                _ => read_slots(spec, &fragment.args(request))
                    .is_some_and(|slots| slots.iter().all(|&slot| is_clean(own, slot))),
            }
        })
}

/// Whether a command's reply depends only on the state of clients and the server.
pub fn knows_no_data(spec: &Command) -> bool {
    matches!(spec.run, Run::Client(_))
        && matches!(spec.docs.group, Group::Connection | Group::Server)
        && spec.behavior != Behavior::InspectsData
        || is_about_topology(spec)
}

/// Whether it is one of the cluster commands with which clients and operators get around a node whose disk has failed.
pub fn is_about_topology(spec: &Command) -> bool {
    spec.docs.group == Group::Cluster
        && matches!(
            spec.name,
            "INFO"
                | "NODES"
                | "SLOTS"
                | "SHARDS"
                | "MYID"
                | "MYSHARDID"
                | "LINKS"
                | "REPLICAS"
                | "SLAVES"
                | "KEYSLOT"
                | "FAILOVER"
                | "MEET"
                | "FORGET"
                | "ASKING"
                | "READONLY"
                | "READWRITE"
        )
}

/// The slots of the keys that a command reads, if it does nothing but read and reply; else `None`.
pub fn read_slots(spec: &Command, args: &Args<'_>) -> Slots {
    let reads = matches!(spec.run, Run::Keys { .. } | Run::Plan(_, Extent::Keys))
        && spec.flags.has(Flags::READONLY)
        && !spec.flags.has(Flags::BLOCKING);
    if !reads {
        return None;
    }
    let places = key_places(spec, args).filter(|places| !places.is_empty())?;
    let slots = places
        .iter()
        .map(|(place, _)| key_slot(args.get(*place as usize)));
    Some(slots.collect())
}

fn is_clean(own: Option<&Shard>, slot: Slot) -> bool {
    own.is_some_and(|shard| {
        shard.uncommitted == 0 && shard.log.as_ref().is_none_or(|log| log.is_clean(slot))
    })
}

/// The slots of all keys that recorded commands name; `None` if one of the commands affects more than its keys.
fn slots_of(table: &CommandTable, bytes: &[u8]) -> Slots {
    const FRAMES: [&str; 3] = ["MULTI", "EXEC", "SELECT"];
    let limits = Limits {
        bulk_max: u64::MAX,
        authenticated: true,
    };
    let (mut parser, mut spans, mut slots) = (Parser::default(), Vec::new(), SmallVec::new());
    let mut at = 0;
    while at < bytes.len() {
        if bytes[at] == b'#' {
            at += memchr::memchr(b'\n', &bytes[at..])? + 1;
            continue;
        }
        spans.clear();
        let Parsed::Request(length) = parser.next(bytes, at, limits, &mut spans) else {
            return None;
        };
        at += length;
        let args = Args::new(bytes, &spans, Caller::default());
        let command = slotwise_dispatch::admit::find(table, &args).ok()?;
        if FRAMES.contains(&command.spec.name) {
            continue;
        }
        let places = key_places(command.spec, &args)?;
        if places.is_empty() || command.follows_links && has_links() {
            return None;
        }
        for (place, _) in places {
            let slot = key_slot(args.get(place as usize));
            if slots.last() != Some(&slot) {
                slots.push(slot);
            }
        }
    }
    Some(slots)
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotwise_dispatch::table::commands;
    use slotwise_foundation::resp::request::write_parts;

    fn recorded(commands: &[&[&str]]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for command in commands {
            let parts = command.iter().map(|part| part.as_bytes());
            write_parts(&mut bytes, command.len(), parts);
        }
        bytes
    }

    #[test]
    fn what_rests_on_no_data_and_which_reads_tell_their_keys() {
        let spec = |words: &[&str]| {
            let owned: slotwise_foundation::resp::request::OwnedArgs =
                words.iter().map(|word| word.as_bytes()).collect();
            let args = owned.args(Caller::default());
            let command = slotwise_dispatch::admit::find(commands(), &args).unwrap();
            (
                knows_no_data(command.spec),
                read_slots(command.spec, &args).map(|s| s.len()),
            )
        };
        let tell_nothing = "PING, ECHO x, INFO, CONFIG GET x, CLIENT ID, SELECT 1, TIME";
        let are_neither = "WAIT 0 0, DEBUG SLEEP 0, DBSIZE, EXEC, SET a b, MSET a b, BLPOP a 0";
        for (requests, knows_nothing) in [(tell_nothing, true), (are_neither, false)] {
            for request in requests.split(", ") {
                let words: Vec<&str> = request.split(' ').collect();
                assert_eq!(spec(&words), (knows_nothing, None), "{request}");
            }
        }
        assert_eq!(spec(&["MGET", "a", "b"]), (false, Some(2)));
        assert_eq!(spec(&["SINTERCARD", "2", "a", "b"]), (false, Some(2)));
        assert_eq!(spec(&["XREAD", "STREAMS", "a", "0"]).1, None, "it may wait");
    }

    #[test]
    fn recorded_commands_name_the_slots_they_change() {
        let slots = |list: &[&[&str]]| slots_of(commands(), &recorded(list)).map(|s| s.to_vec());
        let of = |key: &str| key_slot(key.as_bytes());
        let plain: &[&[&str]] = &[
            &["SELECT", "0"],
            &["MULTI"],
            &["SET", "a", "1"],
            &["DEL", "b", "c"],
            &["XGROUP", "CREATE", "d", "g", "$", "MKSTREAM"],
            &["EXEC"],
        ];
        assert_eq!(slots(plain), Some(vec![of("a"), of("b"), of("c"), of("d")]));
        assert_eq!(slots(&[&["SET", "a", "1"], &["FLUSHALL"]]), None);
        assert_eq!(slots(&[&["SWAPDB", "0", "1"]]), None);
        let mut bytes = b"#TX:7/4\r\n".to_vec();
        bytes.extend(recorded(&[&["SET", "a", "1"]]));
        assert_eq!(slots_of(commands(), &bytes).unwrap().to_vec(), [of("a")]);
    }
}
