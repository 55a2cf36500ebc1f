//! Finds the cores that may have unread client input, without waking the others (`engine/clients/publish_barrier.rs`).
//!
//! A core that has run all its input publishes a probe while it sleeps (`ring/readiness.rs`). An idle core also adds it to a
//! shared set. So a search costs one system call for all idle cores, and one for all other sleeping cores.

use std::os::fd::RawFd;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicI32, AtomicI64, AtomicU64};

use smallvec::SmallVec;

use slotwise_foundation::base::bits::ones;
use slotwise_io::ring::{ProbeSet, readable};

use super::sync::Padded;

const NO_PROBE: RawFd = -1;
/// Up to this many idle cores are cheaper to check one by one, since those without clients need no system call.
const FEW: usize = 8;
/// Active cores pay for probes for this long after a search.
const WANTED_MS: i64 = 2000;

/// See the module documentation.
pub struct Probes {
    by_core: Box<[Padded<AtomicI32>]>,
    /// One bit per core: it sleeps, and `idle_set` has its probe.
    idle: Box<[AtomicU64]>,
    /// Without it, no core counts as idle.
    idle_set: Option<ProbeSet>,
    /// By core, on the steady clock.
    wanted_until_ms: Box<[AtomicI64]>,
}

impl Probes {
    /// The state of this many cores, all awake.
    pub fn new(cores: usize) -> Self {
        Probes {
            by_core: (0..cores).map(|_| Padded(NO_PROBE.into())).collect(),
            idle: (0..cores.div_ceil(64)).map(|_| 0.into()).collect(),
            idle_set: (cores > FEW).then(ProbeSet::new).and_then(Result::ok),
            wanted_until_ms: (0..cores).map(|_| i64::MIN.into()).collect(),
        }
    }

    /// The descriptors that the probes of this many cores take. An epoll ring is its own probe.
    pub fn descriptors(cores: usize, has_io_uring: bool) -> usize {
        usize::from(has_io_uring) * cores + usize::from(cores > FEW)
    }

    /// Whether idle cores are checked together.
    #[inline]
    pub fn has_idle_set(&self) -> bool {
        self.idle_set.is_some()
    }

    /// Whether a search has recently checked this core.
    #[inline]
    pub fn is_wanted(&self, core: usize, now_ms: i64) -> bool {
        now_ms < self.wanted_until_ms[core].load(Relaxed)
    }

    /// Sets the probe of a core that goes to sleep. It must withdraw it before it takes any input.
    #[inline]
    pub fn publish(&self, core: usize, probe: Option<RawFd>) {
        self.by_core[core]
            .0
            .store(probe.unwrap_or(NO_PROBE), SeqCst);
    }

    /// Adds a sleeping core to the idle ones, or removes it before it takes any input.
    pub fn set_idle(&self, core: usize, probe: RawFd, is_idle: bool) {
        let Some(set) = &self.idle_set else {
            return;
        };
        let (word, bit) = (&self.idle[core / 64], 1 << (core % 64));
        if !is_idle {
            word.fetch_and(!bit, SeqCst);
            set.remove(probe);
        } else if set.insert(probe).is_ok() {
            word.fetch_or(bit, SeqCst);
        }
    }

    /// The cores that `is_relevant` accepts and that may have input which arrived before this call and has not run.
    /// `is_asleep` must be false for a core whose wakeup is on its way.
    pub fn search(
        &self,
        now_ms: i64,
        is_relevant: impl Fn(usize) -> bool,
        is_asleep: impl Fn(usize) -> bool,
    ) -> SmallVec<usize, 16> {
        let probe_of = |core: usize| match is_asleep(core) {
            true => self.by_core[core].0.load(SeqCst),
            false => NO_PROBE,
        };
        let (mut found, mut sleeping) = (SmallVec::new(), SmallVec::<_, 16>::new());
        for core in self.candidates().filter(|core| is_relevant(*core)) {
            if !self.is_wanted(core, now_ms + WANTED_MS / 2) {
                self.wanted_until_ms[core].store(now_ms + WANTED_MS, Relaxed);
            }
            match probe_of(core) {
                NO_PROBE => found.push(core),
                probe => sleeping.push((core, probe)),
            }
        }
        if !sleeping.is_empty() {
            let results = readable(sleeping.iter().map(|(_, probe)| *probe), 0);
            for (&(core, probe), has_input) in sleeping.iter().zip(results) {
                // A core that has woken up since may have taken the input, and not run it yet.
                if has_input || probe_of(core) != probe {
                    found.push(core);
                }
            }
        }
        found
    }

    /// All cores, but for the idle ones if none of these has input.
    fn candidates(&self) -> impl Iterator<Item = usize> {
        let before: SmallVec<u64, 4> = self.idle.iter().map(|it| it.load(SeqCst)).collect();
        let skips_idle = before
            .iter()
            .map(|it| it.count_ones() as usize)
            .sum::<usize>()
            > FEW
            && self.idle_set.as_ref().is_some_and(|set| !set.has_input());
        // Only a core that is idle both before and after that check was covered by it.
        let unchecked = move |(before, after): (u64, &AtomicU64)| match skips_idle {
            true => !(before & after.load(SeqCst)),
            false => u64::MAX,
        };
        let words = before.into_iter().zip(&self.idle).map(unchecked);
        let cores = |(index, word)| ones(word).map(move |bit| 64 * index + bit);
        words
            .enumerate()
            .flat_map(cores)
            .take_while(|core| *core < self.by_core.len())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::io::Write;
    use std::os::fd::AsRawFd;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn a_search_skips_idle_cores_until_one_has_input() {
        let probes = Probes::new(70);
        let mut pairs: Vec<_> = (0..70).map(|_| UnixStream::pair().unwrap()).collect();
        // Core 0 is awake, core 1 sleeps, and the others are idle.
        for (core, (ours, _)) in pairs.iter().enumerate().skip(1) {
            probes.publish(core, Some(ours.as_raw_fd()));
            probes.set_idle(core, ours.as_raw_fd(), core > 1);
        }
        let search = || {
            let visits = Cell::new(0);
            let visit = |_| visits.replace(visits.get() + 1) >= 0;
            (probes.search(0, visit, |_| true).to_vec(), visits.get())
        };
        assert_eq!(search(), (vec![0], 2));
        pairs[1].1.write_all(b"x").unwrap();
        assert_eq!(search(), (vec![0, 1], 2));
        pairs[69].1.write_all(b"x").unwrap();
        assert_eq!(search(), (vec![0, 1, 69], 70));
    }
}
