//! Counts requests by execution path, and the reasons for the exclusive path, so that users can see why a workload does not scale.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use xxhash_rust::xxh3::xxh3_64;

use slotwise_foundation::base::sort::ColdSort;
use slotwise_foundation::structures::top_keys::TopKeys;

use super::counters::{Counter, Observatory};

/// Sets of 16 scripts that a core tracks for each cause. A script that finds its set full replaces the least frequent one.
const SCRIPT_SETS: usize = 4;
/// Longer function names are truncated.
const NAME_BYTES_MAX: usize = 128;

/// How a request was executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Path {
    /// On the core of its connection, with that core's shard or with none.
    Local,
    /// On the one shard that it needs, after being sent there.
    Forward,
    /// In a transaction whose fragments run on their shards in parallel.
    Split,
    /// On one core that holds several shards.
    Exclusive,
}

impl Path {
    /// The names in INFO and in metrics, in the order of the variants.
    pub const NAMES: [&str; 4] = ["local", "forward", "split", "exclusive"];
}

/// Why requests took the exclusive path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExclusiveCause {
    /// A request among them needs several shards at once.
    CrossShard,
    /// They run one after the other, and the pipeline returns to a hash slot after a request for another shard.
    RepeatedSlot,
    /// They run one after the other, and each change of shard would wait for the disk.
    Disk,
    /// They run one after the other, and change shards so often that passing them between cores would cost more.
    Hops,
}

impl ExclusiveCause {
    /// The names in INFO and in metrics, in the order of the variants. `idle` is always zero, and stays for compatibility.
    pub const NAMES: [&str; 5] = ["cross_shard", "repeated_slot", "disk", "hops", "idle"];
}

/// Why a script needs several shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptCause {
    /// The keys that it declares are on several shards.
    DeclaredKeys,
    /// It accesses keys on other shards than those that it declares.
    UndeclaredKeys,
    /// It is a function that may change the state of its library.
    LibraryState,
}

impl ScriptCause {
    /// The names in INFO and in metrics, in the order of the variants.
    pub const NAMES: [&str; 3] = ["declared_keys", "undeclared_keys", "library_state"];
}

/// The most frequent scripts for each [`ScriptCause`]. A table is allocated on first use.
type ScriptTables = [Option<TopKeys>; ScriptCause::NAMES.len()];

/// One core's counts. Only that core writes them.
#[derive(Debug, Default)]
pub struct PathCounters {
    paths: [Counter; Path::NAMES.len()],
    causes: [Counter; ExclusiveCause::NAMES.len()],
    /// The lock is contended only while a report copies the tables.
    scripts: Mutex<ScriptTables>,
}

impl PathCounters {
    /// Counts requests of clients. Commands that scripts call are not requests.
    #[inline]
    pub fn count(&self, path: Path, requests: u64) {
        self.paths[path as usize].add(requests);
    }

    /// Counts requests on the exclusive path.
    pub fn count_exclusive(&self, cause: ExclusiveCause, requests: u64) {
        self.count(Path::Exclusive, requests);
        self.causes[cause as usize].add(requests);
    }

    /// Counts a run of a script that holds several shards. `name` is its SHA-1 digest or the function's name.
    pub fn count_script(&self, name: &str, cause: ScriptCause) {
        let name = &name.as_bytes()[..name.len().min(NAME_BYTES_MAX)];
        self.scripts()[cause as usize]
            .get_or_insert_with(|| TopKeys::new(SCRIPT_SETS))
            .add(xxh3_64(name), name, 1);
    }

    /// Sets all counts to zero and forgets the scripts.
    pub(super) fn reset(&self) {
        for counter in self.paths.iter().chain(&self.causes) {
            counter.set(0);
        }
        *self.scripts() = ScriptTables::default();
    }

    fn scripts(&self) -> MutexGuard<'_, ScriptTables> {
        // The tables are valid after every statement.
        self.scripts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The runs of one script, by [`ScriptCause`].
pub type ScriptRuns = [u64; ScriptCause::NAMES.len()];

/// The counts of all cores.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PathTotals {
    /// Requests by [`Path`].
    pub paths: [u64; Path::NAMES.len()],
    /// Requests on the exclusive path by [`ExclusiveCause`].
    pub causes: [u64; ExclusiveCause::NAMES.len()],
    /// Scripts by name. A count is too low if a core has replaced the script in its table, and never too high.
    pub scripts: BTreeMap<String, ScriptRuns>,
}

impl PathTotals {
    /// Adds up the counters of all cores.
    pub fn of(observatory: &Observatory) -> Self {
        let mut totals = PathTotals::default();
        for core in observatory.cores() {
            let sums = totals.paths.iter_mut().chain(&mut totals.causes);
            for (sum, counter) in sums.zip(core.paths.paths.iter().chain(&core.paths.causes)) {
                *sum += counter.get();
            }
            let tables = core.paths.scripts().clone(); // the core must not wait for the merge
            for (cause, table) in tables.iter().enumerate() {
                for (name, runs) in table.iter().flat_map(|table| table.largest(usize::MAX)) {
                    totals.scripts.entry(printable(name)).or_default()[cause] += runs;
                }
            }
        }
        totals
    }

    /// What was counted after `before`.
    pub fn since(&self, before: &PathTotals) -> PathTotals {
        let scripts = self.scripts.iter().map(|(name, runs)| {
            let earlier = before.scripts.get(name).copied().unwrap_or_default();
            (name.clone(), difference(*runs, earlier))
        });
        PathTotals {
            paths: difference(self.paths, before.paths),
            causes: difference(self.causes, before.causes),
            scripts: scripts.collect(),
        }
    }

    /// At most `count` scripts that have run, the most frequent first.
    pub fn top_scripts(&self, count: usize) -> Vec<(&str, ScriptRuns)> {
        let scripts = self.scripts.iter();
        let scripts = scripts.map(|(name, runs)| ((name.as_str(), *runs), runs.iter().sum()));
        let top = most_frequent(scripts, count).into_iter();
        top.map(|(script, _)| script).collect()
    }
}

/// At most `count` items whose frequency is not zero, the most frequent first. Ties keep their order.
pub fn most_frequent<T>(items: impl Iterator<Item = (T, u64)>, count: usize) -> Vec<(T, u64)> {
    let mut items: Vec<_> = items.filter(|(_, frequency)| *frequency > 0).collect();
    items.cold_sort_by_key(|(_, frequency)| std::cmp::Reverse(*frequency));
    items.truncate(count);
    items
}

/// Saturates, because CONFIG RESETSTAT may have run in between.
fn difference<const N: usize>(now: [u64; N], before: [u64; N]) -> [u64; N] {
    std::array::from_fn(|index| now[index].saturating_sub(before[index]))
}

/// A name that is safe in an INFO field. Digests and valid function names are unchanged.
fn printable(name: &[u8]) -> String {
    let safe = |byte: &u8| match byte.is_ascii_alphanumeric() {
        true => char::from(*byte),
        false => '_',
    };
    name.iter().map(safe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observatory() -> Observatory {
        Observatory::new(2, 1, 1)
    }

    #[test]
    fn a_frequent_script_is_found_among_many_rare_ones_in_bounded_memory() {
        let observatory = observatory();
        let counters = &observatory.core(0).paths;
        for number in 0..20_000 {
            counters.count_script(&format!("{number:040x}"), ScriptCause::DeclaredKeys);
            if number >= 10_000 && number % 10 == 0 {
                counters.count_script("frequent", ScriptCause::DeclaredKeys);
            }
        }
        let totals = PathTotals::of(&observatory);
        assert_eq!(totals.scripts.len(), 16 * SCRIPT_SETS);
        let (name, runs) = totals.top_scripts(1)[0];
        assert_eq!(name, "frequent");
        assert!((990..=1000).contains(&runs[0]), "{runs:?}");
    }

    #[test]
    fn names_are_truncated_and_cannot_break_a_line_of_info() {
        let observatory = observatory();
        for name in ["a:b\r\n#c,d=<é>", &"é".repeat(1000), "valid_Name1"] {
            let counters = &observatory.core(0).paths;
            counters.count_script(name, ScriptCause::LibraryState);
        }
        let names: Vec<String> = PathTotals::of(&observatory).scripts.into_keys().collect();
        let truncated = "_".repeat(NAME_BYTES_MAX);
        assert_eq!(names, [&truncated, "a_b___c_d_____", "valid_Name1"]);
    }

    #[test]
    fn a_reset_clears_everything_and_differences_across_it_are_zero() {
        let observatory = observatory();
        let core = observatory.core(1);
        core.paths.count(Path::Split, 3);
        core.paths.count_exclusive(ExclusiveCause::Hops, 2);
        core.paths.count_script("f", ScriptCause::UndeclaredKeys);
        core.commands[0].cross_shard.add(1);
        let before = PathTotals::of(&observatory);
        assert_eq!(
            (before.paths, before.causes),
            ([0, 0, 3, 2], [0, 0, 0, 2, 0])
        );
        core.reset();
        let after = PathTotals::of(&observatory);
        assert_eq!(after, PathTotals::default());
        assert_eq!(after.since(&before), PathTotals::default());
        assert_eq!(observatory.command_totals()[0].cross_shard, 0);
    }
}
