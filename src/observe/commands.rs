//! The counters of each command. A core has them only for the commands that it has seen, and reports read only those.

use std::ops::Index;
use std::sync::OnceLock;

use crate::base::bits::ones;
use crate::base::clock::TickScale;

use super::counters::Counter;
use super::histogram::Histogram;

/// One core's counters, by index in the command table. Indexing creates them, so only the owning core may.
#[derive(Debug, Default)]
pub struct CountersByCommand {
    counters: Box<[OnceLock<Box<CommandCounters>>]>,
    /// One bit per command: its counters exist.
    used: Box<[Counter]>,
}

impl CountersByCommand {
    pub(super) fn new(commands: usize) -> Self {
        CountersByCommand {
            counters: (0..commands).map(|_| OnceLock::new()).collect(),
            used: (0..commands.div_ceil(64))
                .map(|_| Counter::default())
                .collect(),
        }
    }

    /// The number of commands in the table.
    pub(super) fn len(&self) -> usize {
        self.counters.len()
    }

    /// A command's counters, if they exist.
    pub(super) fn get(&self, command: usize) -> Option<&CommandCounters> {
        Some(self.counters.get(command)?.get()?)
    }

    /// The counters that exist, with their commands.
    pub(super) fn used(&self) -> impl Iterator<Item = (usize, &CommandCounters)> {
        ones(self.used.iter().map(Counter::get)).filter_map(|it| Some((it, self.get(it)?)))
    }

    /// Sets all counters to zero.
    pub(super) fn reset(&self) {
        self.used().for_each(|(_, counters)| counters.reset());
    }
}

impl Index<usize> for CountersByCommand {
    type Output = CommandCounters;

    #[inline]
    fn index(&self, command: usize) -> &CommandCounters {
        self.counters[command].get_or_init(|| {
            self.used[command / 64].add(1 << (command % 64));
            Box::default()
        })
    }
}

/// What is counted of one command on one core.
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct CommandCounters {
    /// Times run.
    pub calls: Counter,
    /// Clock ticks spent.
    pub ticks: Counter,
    /// Refused before running.
    pub rejected: Counter,
    /// Ended in an error.
    pub failed: Counter,
    /// Requests that needed several shards at once.
    pub cross_shard: Counter,
    /// Durations, from the first call on.
    latency: OnceLock<Box<Histogram>>,
}

impl CommandCounters {
    /// Counts a run that took `ticks`.
    #[inline]
    pub fn ran(&self, ticks: u64, scale: TickScale, track_latency: bool) {
        self.calls.add(1);
        self.ticks.add(ticks);
        if track_latency {
            self.latency
                .get_or_init(Box::default)
                .record(scale.ns(ticks));
        }
    }

    /// The histogram of durations, if the command ever ran.
    pub fn latency(&self) -> Option<&Histogram> {
        self.latency.get().map(|boxed| &**boxed)
    }

    fn reset(&self) {
        for counter in [
            &self.calls,
            &self.ticks,
            &self.rejected,
            &self.failed,
            &self.cross_shard,
        ] {
            counter.set(0);
        }
        if let Some(latency) = self.latency() {
            latency.reset();
        }
    }
}

/// What is counted of one command on all cores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommandTotals {
    /// Times run.
    pub calls: u64,
    /// Clock ticks spent.
    pub ticks: u64,
    /// Refused before running.
    pub rejected: u64,
    /// Ended in an error.
    pub failed: u64,
    /// Requests that needed several shards at once.
    pub cross_shard: u64,
}
