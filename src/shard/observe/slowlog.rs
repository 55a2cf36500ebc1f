//! The command logs: the last commands that took longer than `slowlog-log-slower-than`, whose request was larger than
//! `commandlog-request-larger-than`, or whose reply was larger than `commandlog-reply-larger-than`.
//!
//! Each is one for all cores, behind a lock that only such commands and the readers take, so the data path never meets it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use slotwise_foundation::config::Config;

/// Replaces an argument that must not be shown.
pub const REDACTED: &[u8] = b"(redacted)";

/// A command that was logged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlowEntry {
    /// Rises by one with each entry since start; SLOWLOG RESET does not set it back.
    pub id: u64,
    /// When it ended, Unix seconds.
    pub time_s: i64,
    /// How long it ran, in microseconds, or how large its request or reply is, in bytes.
    pub amount: u64,
    /// Its arguments, cut as Redis cuts them.
    pub args: Vec<Vec<u8>>,
    /// `ip:port` of the client.
    pub peer: String,
    /// Name of the client.
    pub name: Vec<u8>,
}

/// The log, newest entry first.
#[derive(Debug, Default)]
pub struct SlowLog {
    held: Mutex<Held>,
}

#[derive(Debug, Default)]
struct Held {
    next_id: u64,
    entries: VecDeque<SlowEntry>,
}

impl SlowLog {
    fn held(&self) -> MutexGuard<'_, Held> {
        // The lock guards a plain list that is whole after every statement.
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a command, and drops the oldest ones beyond `entries_max`. `args` come from [`shortened`] and are free of secrets.
    pub fn record(
        &self,
        now_ms: i64,
        amount: u64,
        args: Vec<Vec<u8>>,
        peer: &str,
        name: &[u8],
        entries_max: u64,
    ) {
        if entries_max == 0 {
            return;
        }
        let mut held = self.held();
        let id = held.next_id;
        held.next_id += 1;
        held.entries.push_front(SlowEntry {
            id,
            time_s: now_ms / 1000,
            amount,
            args,
            peer: peer.to_owned(),
            name: name.to_vec(),
        });
        let kept = usize::try_from(entries_max).unwrap_or(usize::MAX);
        held.entries.truncate(kept);
    }

    /// The newest entries, `count` at most.
    pub fn newest(&self, count: usize) -> Vec<SlowEntry> {
        self.held().entries.iter().take(count).cloned().collect()
    }

    /// How many entries there are.
    pub fn len(&self) -> usize {
        self.held().entries.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Forgets all entries.
    pub fn reset(&self) {
        self.held().entries.clear();
    }
}

/// Statistics of commands that exceeded `slowlog-log-slower-than`. SLOWLOG RESET keeps them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SlowTotals {
    pub count: u64,
    pub sum_ms: f64,
    pub max_ms: f64,
}

impl SlowTotals {
    pub fn merge(&mut self, other: &SlowTotals) {
        self.count += other.count;
        self.sum_ms += other.sum_ms;
        self.max_ms = self.max_ms.max(other.max_ms);
    }
}

/// One core's statistics of slow commands, by index in the command table.
#[derive(Debug, Default)]
pub struct SlowCommands(Mutex<BTreeMap<usize, SlowTotals>>);

impl SlowCommands {
    /// Counts a slow run.
    pub fn count(&self, command: usize, duration_us: u64) {
        let ms = duration_us as f64 / 1000.0;
        self.by_command()
            .entry(command)
            .or_default()
            .merge(&SlowTotals {
                count: 1,
                sum_ms: ms,
                max_ms: ms,
            });
    }

    pub(super) fn by_command(&self) -> MutexGuard<'_, BTreeMap<usize, SlowTotals>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The arguments as they are kept: shortened to the `slowlog-entry-max-` directives.
pub fn shortened<'a>(
    args: impl ExactSizeIterator<Item = &'a [u8]>,
    config: &Config,
) -> Vec<Vec<u8>> {
    let count = args.len();
    let whole = if count > config.slowlog_entry_max_argc {
        config.slowlog_entry_max_argc - 1
    } else {
        count
    };
    let mut kept: Vec<Vec<u8>> = args
        .take(whole)
        .map(|arg| shortened_argument(arg, config.slowlog_entry_max_string_len))
        .collect();
    if whole < count {
        kept.push(format!("... ({} more arguments)", count - whole).into_bytes());
    }
    kept
}

fn shortened_argument(arg: &[u8], bytes_max: usize) -> Vec<u8> {
    if arg.len() <= bytes_max {
        return arg.to_vec();
    }
    let mut kept = arg[..bytes_max].to_vec();
    kept.extend(format!("... ({} more bytes)", arg.len() - bytes_max).into_bytes());
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(log: &SlowLog, args: &[&[u8]], entries_max: u64) {
        log.record(
            1_700_000_000_999,
            12,
            shortened(args.iter().copied(), &Config::default()),
            "1.2.3.4:5",
            b"n",
            entries_max,
        );
    }

    #[test]
    fn the_newest_entries_are_kept_and_ids_go_on_after_a_reset() {
        let log = SlowLog::default();
        for _ in 0..5 {
            add(&log, &[b"GET", b"k"], 3);
        }
        let ids: Vec<u64> = log.newest(10).iter().map(|entry| entry.id).collect();
        assert_eq!(ids, [4, 3, 2]);
        assert_eq!(log.newest(1)[0].time_s, 1_700_000_000);
        log.reset();
        assert!(log.is_empty());
        add(&log, &[b"GET"], 3);
        assert_eq!(log.newest(1)[0].id, 5);
        add(&log, &[b"GET"], 0);
        assert_eq!(log.len(), 1);
    }

    #[test]
    fn long_commands_and_long_arguments_are_cut_as_redis_cuts_them() {
        let log = SlowLog::default();
        let long = [b'x'; 200];
        let mut args: Vec<&[u8]> = vec![b"a"; 40];
        args[1] = &long;
        add(&log, &args, 10);
        let kept = &log.newest(1)[0].args;
        assert_eq!(kept.len(), 32);
        assert_eq!(kept[31], b"... (9 more arguments)");
        assert_eq!(kept[1].len(), 128 + "... (72 more bytes)".len());
        add(&log, &[b"a".as_slice(); 32], 10);
        assert_eq!(log.newest(1)[0].args.len(), 32);
        assert_eq!(log.newest(1)[0].args[31], b"a");
    }
}
