//! The state of the whole server that its threads share.
//!
//! Every core, the control core and the helper threads hold the same `ServerState`. It only gathers the parts: each part belongs to the
//! module that its type comes from, and that module says who may change it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use crate::observe::{Conditions, GroupStatus, Look, Observatory, Window};
use slotwise_foundation::base::budget::process_bytes_max;
use slotwise_script::Scripts;
use slotwise_store::persistence::Status;

/// See the module documentation.
#[derive(Debug)]
pub struct ServerState {
    /// The metrics.
    pub observatory: Observatory,
    /// The files: snapshots, the AOF and its journal, loading, and the storage of cold values.
    pub persistence: Arc<Status>,
    /// This server's part in replication.
    pub replication: Arc<crate::replication::Status>,
    /// Cached scripts, function libraries, and which of them run too long.
    pub scripts: Arc<Scripts>,
    /// The TLS certificates in use, if the server speaks TLS.
    pub tls: slotwise_io::tls::Shared,
    /// The standalone group of which this server is a member.
    pub group: GroupStatus,
    /// The settings and the role, as the control core publishes them for metrics and the dashboard.
    pub window: Window,
    /// What is known at boot and never changes.
    pub about: About,
    /// Forty hexadecimal digits, new at each start.
    pub run_id: String,
    /// Unix milliseconds of the start.
    pub started_ms: i64,
    /// Bytes of memory that the process's control groups allow it; zero without a limit.
    pub cgroup_memory_limit: AtomicU64,
    /// Until this time on the steady clock, indexing counts as behind on some shard.
    pub indexing_behind_until_ms: AtomicI64,
    /// Set while signals have to wait (DEBUG PAUSE-CRON).
    pub cron_paused: AtomicBool,
    /// DEBUG MOVE-CLIENTS: clients move from core to core all the time.
    pub clients_wander: AtomicBool,
}

/// What INFO says of this process besides counters. Boot fills it in before the cores start.
#[derive(Clone, Debug, Default)]
pub struct About {
    /// Absolute path of the program.
    pub executable: String,
    /// Absolute path of the configuration file, empty without one.
    pub config_file: String,
    /// The kernel interface for sockets and files: io_uring or epoll.
    pub io_backend: &'static str,
    /// Forty hexadecimal digits that name the history of the data.
    pub replid: String,
    /// This process is a Sentinel.
    pub is_sentinel: bool,
}

impl ServerState {
    /// The state of a server that starts at `now`, in Unix milliseconds. The numbers of its shards, commands and databases determine the size of the metrics.
    pub fn new(shards: usize, commands: usize, databases: usize, now: i64, run_id: String) -> Self {
        ServerState {
            observatory: Observatory::new(shards, commands, databases),
            persistence: Arc::new(Status::new(now)),
            replication: Arc::default(),
            scripts: Arc::default(),
            tls: slotwise_io::tls::Shared::default(),
            group: Default::default(),
            window: Window::default(),
            about: About::default(),
            run_id,
            started_ms: now,
            cgroup_memory_limit: AtomicU64::new(0),
            indexing_behind_until_ms: Default::default(),
            cron_paused: AtomicBool::new(false),
            clients_wander: AtomicBool::new(false),
        }
    }

    /// Size of all append-only files (`aof_current_size`).
    pub fn aof_bytes(&self) -> u64 {
        self.persistence.log.earlier_bytes.load(Ordering::Relaxed)
            + self.observatory.sum(|core| core.log_bytes.get())
    }

    /// Bytes received and sent. As in Redis, replication is included and the cluster bus is not.
    pub fn net_bytes(&self) -> (u64, u64) {
        let (repl_in, repl_out) = self.repl_net_bytes();
        (
            self.observatory
                .sum(|core| core.bytes_in.get())
                .wrapping_add(repl_in),
            self.observatory
                .sum(|core| core.bytes_out.get())
                .wrapping_add(repl_out),
        )
    }

    /// Bytes received from the primary and sent to replicas.
    pub fn repl_net_bytes(&self) -> (u64, u64) {
        (
            self.replication.bytes_in.load(Ordering::Relaxed),
            self.replication.bytes_out.load(Ordering::Relaxed),
        )
    }

    /// The buffers of replication and persistence that do not count toward `maxmemory`.
    pub fn uncounted_memory(&self) -> u64 {
        self.replication.uncounted_bytes()
            + self.persistence.saves.buffered.load(Ordering::Relaxed) as u64
            + self.persistence.log.buffered_memory() as u64
    }

    /// The memory that counts toward `maxmemory`, as far as the cores have published it.
    pub fn stored_memory(&self) -> u64 {
        let settled = self.observatory.settled_memory();
        settled.saturating_sub(self.uncounted_memory())
    }

    /// Whether these buffers have taken nearly all of the memory that the rest of the server leaves free, so that the kernel is about
    /// to end the process.
    pub fn is_filled_by(&self, buffer_bytes: u64) -> bool {
        let excess = (self.observatory.used_memory()).saturating_sub(Self::usable_memory());
        (1..=buffer_bytes).contains(&excess)
    }

    /// The `used_memory` above which the kernel is about to end the process.
    pub fn usable_memory() -> u64 {
        /// This fraction of the available memory is left for what `used_memory` does not count.
        const RESERVE_DIVISOR: u64 = 16;
        let available = process_bytes_max();
        available - available / RESERVE_DIVISOR
    }

    /// Records what rates and peaks are made of. The control core calls it every 100 milliseconds.
    ///
    /// Returns the conditions with which the caller is to measure the allocator, if that is due.
    pub fn look(&self, now_ms: i64) -> Option<Conditions> {
        self.observatory.memory_peak();
        let is_defragmenting = self.observatory.max(|core| core.defrag_effort.get()) > 0;
        let (used, shards) = (
            self.observatory.used_memory(),
            self.observatory.cores().len() - 1,
        );
        let due = self
            .observatory
            .allocator
            .due(now_ms, used, shards, is_defragmenting);
        let (bytes_in, bytes_out) = self.net_bytes();
        let (repl_bytes_in, repl_bytes_out) = self.repl_net_bytes();
        self.observatory.rates.record(Look {
            time_ms: now_ms,
            commands: self.observatory.sum(|core| core.processed.get()),
            bytes_in,
            bytes_out,
            repl_bytes_in,
            repl_bytes_out,
            turns: self.observatory.sum(|core| core.turns.get()),
            busy_us: self.observatory.sum(|core| core.busy_ns.get()) / 1000,
        });
        due
    }
}
