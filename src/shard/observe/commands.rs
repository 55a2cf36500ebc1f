//! The counters of each command. A core has them only for the commands that it has seen, and reports read only those.

use std::ops::Index;
use std::sync::OnceLock;

use slotwise_foundation::base::clock::TickScale;

use super::counters::Counter;
use super::histogram::Histogram;

/// Neighbors in the command table whose counters are allocated together.
const ROW: usize = 4;

/// One core's counters, by index in the command table. Indexing creates them.
#[derive(Debug, Default)]
pub struct CountersByCommand {
    rows: Box<[OnceLock<Box<[CommandCounters; ROW]>>]>,
    len: usize,
}

impl CountersByCommand {
    pub(super) fn new(len: usize) -> Self {
        let rows = (0..len.div_ceil(ROW)).map(|_| OnceLock::new()).collect();
        CountersByCommand { rows, len }
    }

    /// The number of commands in the table.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// A command's counters, if they exist.
    pub(super) fn get(&self, command: usize) -> Option<&CommandCounters> {
        Some(&self.rows.get(command / ROW)?.get()?[command % ROW])
    }

    /// The counters that exist, with their commands.
    pub fn used(&self) -> impl Iterator<Item = (usize, &CommandCounters)> {
        let rows = self.rows.iter().enumerate();
        rows.filter_map(|(index, row)| Some((index * ROW..self.len).zip(row.get()?.iter())))
            .flatten()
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
        &self.rows[command / ROW].get_or_init(Box::default)[command % ROW]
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
