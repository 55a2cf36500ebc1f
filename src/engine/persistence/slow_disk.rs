//! Keeps a slow disk from blocking a core: a thread writes the log instead.
//!
//! The mode of a log travels with its shard, so every core that gets the shard sees it. A core that gets a log with unwritten data
//! begins to gate its replies (`output/disk_gates.rs`).

use std::sync::atomic::Ordering::Relaxed;

use smallvec::SmallVec;

use slotwise_dispatch::keys::key_places;
use slotwise_dispatch::spec::Behavior;
use slotwise_dispatch::table::CommandTable;
use slotwise_foundation::base::key_link::has_links;
use slotwise_foundation::base::seldom::Seldom;
use slotwise_foundation::base::slot::{Slot, key_slot};
use slotwise_foundation::resp::parser::{Limits, Parsed, Parser};
use slotwise_foundation::resp::request::{Args, Caller};
use slotwise_shard::Shard;
use slotwise_store::persistence::aof::journal::Inspector;
use slotwise_store::persistence::aof::writer::Writer;

use crate::context::{Context, Held};
use crate::persistence::log::Aof;

/// Slots that recorded commands have changed; `None` means any.
type Slots = Option<SmallVec<Slot, 32>>;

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
        let log = &cx.server.persistence.log;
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
        let counters = cx.server.observatory.core(shard.index);
        let threshold = cx.config.latency_monitor_threshold_ms;
        let longest_ms = log.longest_write_ns() / 1_000_000;
        cx.server.observatory.latency.record(
            "aof-write",
            cx.clock.unix_ms(),
            longest_ms,
            threshold,
        );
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
                let slots = slots_of(cx.table.for_effects(), bytes, |_| {});
                log.hand_on(bytes, second, slots.as_deref());
            }
            shard.effects.clear();
            counters.log_bytes.set(log.file_bytes());
        }
        counters.log_buffer.set(log.unwritten_bytes());
        false
    }
}

/// Lets a thread write this log from now on, since an append to it took `ns`, or another log on the same disk is slow.
#[cold]
pub fn defer_log(cx: &Context, shard: &mut Shard, ns: Option<u64>) {
    let Some(log) = &mut shard.log else {
        return;
    };
    match Writer::start(&cx.server.persistence, shard.index, cx.shards) {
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

/// Lets the journal find the slots of the appends that a full disk has refused.
pub fn journal_inspector(table: &'static CommandTable) -> Inspector {
    Box::new(move |bytes, unstored| {
        let slots = slots_of(table.for_effects(), bytes, |text| {
            unstored.add_annotation(text)
        });
        unstored.add_slots(slots.as_deref());
    })
}

/// The slots of all keys that recorded commands name; `None` if one of the commands affects more than its keys. Until it meets such a
/// command, it passes each annotation to `on_annotation`.
fn slots_of(table: &CommandTable, bytes: &[u8], mut on_annotation: impl FnMut(&[u8])) -> Slots {
    let limits = Limits {
        bulk_max: u64::MAX,
        authenticated: true,
    };
    let (mut parser, mut spans, mut slots) = (Parser::default(), Vec::new(), SmallVec::new());
    let mut at = 0;
    while at < bytes.len() {
        if bytes[at] == b'#' {
            let end = at + memchr::memchr(b'\n', &bytes[at..])?;
            on_annotation(bytes[at..end].trim_ascii_end());
            at = end + 1;
            continue;
        }
        spans.clear();
        let Parsed::Request(length) = parser.next(bytes, at, limits, &mut spans) else {
            return None;
        };
        at += length;
        let args = Args::new(bytes, &spans, Caller::default());
        let command = slotwise_dispatch::admit::find(table, &args).ok()?;
        if matches!(
            command.behavior,
            Behavior::Multi | Behavior::Exec | Behavior::Select
        ) {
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
    fn recorded_commands_name_the_slots_they_change() {
        let slots =
            |list: &[&[&str]]| slots_of(commands(), &recorded(list), |_| {}).map(|s| s.to_vec());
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
        assert_eq!(
            slots_of(commands(), &bytes, |_| {}).unwrap().to_vec(),
            [of("a")]
        );
    }
}
