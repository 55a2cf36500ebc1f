//! Starts threads on the right CPUs.
//!
//! A thread inherits the affinity of its creator, so a helper thread that a pinned core starts would compete with that core while
//! other CPUs are idle. Every helper is therefore started through [`Helper`], which `tests/tidy.rs` enforces. The creator takes the
//! new thread's affinity for the duration of the call. That also works for threads that a library starts, and puts a thread's first
//! allocations on its own NUMA node.
//!
//! io_uring's workers inherit the affinity too, and `IORING_REGISTER_IOWQ_AFF` does not widen it. Cores with an affinity of their own
//! therefore leave fsync to the thread pool.

use std::io;
use std::sync::OnceLock;
use std::thread::{Builder, JoinHandle, Scope, ScopedJoinHandle};

use super::sys;

/// Where helper threads run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HelperCpus {
    /// The affinity that the process started with.
    pub all: Vec<usize>,
    /// For each shard, the CPUs of its NUMA node. Empty unless shards are bound to nodes and there are several.
    pub near_shard: Vec<Vec<usize>>,
}

/// Unset if no core has an affinity of its own. Threads then simply inherit theirs.
static HELPER_CPUS: OnceLock<HelperCpus> = OnceLock::new();

/// Called at most once, before the cores start.
pub fn set_helper_cpus(cpus: HelperCpus) {
    assert!(HELPER_CPUS.set(cpus).is_ok(), "threads are placed once");
}

/// Calls `work` on `cpus`, which the threads that it starts inherit. With no CPUs, or if the kernel refuses them, the affinity stays
/// as it is.
pub fn with_cpus<T>(cpus: &[usize], work: impl FnOnce() -> T) -> T {
    if cpus.is_empty() {
        return work();
    }
    let own = sys::affinity();
    let set = |cpus: &[usize]| {
        sys::set_affinity(cpus)
            .inspect_err(|error| log::warn!("Can't set the CPU affinity to {cpus:?}: {error}"))
    };
    let is_changed = own != cpus && set(cpus).is_ok();
    let result = work();
    if is_changed {
        let _ = set(&own);
    }
    result
}

/// Calls `work` with the affinity of a helper thread.
pub fn as_helper<T>(work: impl FnOnce() -> T) -> T {
    with_cpus(helper_cpus(), work)
}

/// Whether the cores have affinities of their own.
pub fn are_cores_bound() -> bool {
    HELPER_CPUS.get().is_some()
}

fn helper_cpus() -> &'static [usize] {
    HELPER_CPUS.get().map_or(&[], |cpus| &cpus.all)
}

/// A builder for any thread that is not a core.
pub struct Helper {
    builder: Builder,
    cpus: &'static [usize],
}

/// Describes a new thread. `RUST_MIN_STACK` can only enlarge its stack, as sanitizers need.
pub fn thread_builder(name: String) -> Builder {
    let asked = std::env::var("RUST_MIN_STACK").map_or(0, |text| text.parse().unwrap_or(0));
    Builder::new()
        .name(name)
        .stack_size(sys::STACK_BYTES_MIN.max(asked))
}

impl Helper {
    /// A thread that may run on all CPUs of the process.
    pub fn named(name: impl Into<String>) -> Self {
        Helper {
            builder: thread_builder(name.into()),
            cpus: helper_cpus(),
        }
    }

    /// For a thread that allocates the data of one of `shards` shards: runs it on that shard's NUMA node, if the server has the
    /// same shard count.
    pub fn near_shard(mut self, shard: usize, shards: usize) -> Self {
        if let Some(cpus) = HELPER_CPUS.get()
            && cpus.near_shard.len() == shards
        {
            self.cpus = &cpus.near_shard[shard];
        }
        self
    }

    /// As [`Builder::spawn`].
    pub fn spawn<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<JoinHandle<T>> {
        self.spawn_boxed(Box::new(work))
    }

    /// Compiled once per result type instead of once per caller.
    fn spawn_boxed<T: Send + 'static>(
        self,
        work: Box<dyn FnOnce() -> T + Send>,
    ) -> io::Result<JoinHandle<T>> {
        with_cpus(self.cpus, || self.builder.spawn(work))
    }

    /// As [`Builder::spawn_scoped`].
    pub fn spawn_scoped<'scope, T: Send + 'scope>(
        self,
        scope: &'scope Scope<'scope, '_>,
        work: impl FnOnce() -> T + Send + 'scope,
    ) -> io::Result<ScopedJoinHandle<'scope, T>> {
        let work: Box<dyn FnOnce() -> T + Send + 'scope> = Box::new(work);
        with_cpus(self.cpus, || self.builder.spawn_scoped(scope, work))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_thread_keeps_the_cpus_and_its_creator_gets_its_own_back() {
        let all = sys::affinity();
        with_cpus(&all[..1], || {
            let thread = with_cpus(&all, || std::thread::spawn(sys::affinity));
            assert_eq!(thread.join().unwrap(), all);
            assert_eq!(sys::affinity(), all[..1]);
        });
        assert_eq!(with_cpus(&[65_535], sys::affinity), all);
    }
}
