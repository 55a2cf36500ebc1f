//! What a seed fixes for its whole run: the topology, the servers' configuration and the properties of the hardware.

use std::ops::Range;

use kernel::host::Host;
use kernel::random::Random;
use kernel::{DRIVER, Kernel, MS, SECOND, US};

use crate::write_burst::OUTPUT_LIMIT_BYTES;

/// Two `--save` spaces pass an empty argument.
pub const ARGUMENTS: &str = "--io-backend epoll --pin no --jemalloc-bg-thread no --maxclients 200 --protected-mode no --save  \
    --enable-debug-command yes --repl-diskless-sync-delay 0 --repl-ping-replica-period 1 --repl-timeout 3 --shutdown-timeout 1";
const CLUSTER_ARGUMENTS: &str = " --cluster-enabled yes --cluster-allow-replica-migration no --cluster-replica-validity-factor 0 \
    --cluster-manual-failover-timeout 1500 --cluster-slot-migration-write-pause-timeout 2000";

/// Directives with the values that a seed chooses from.
const VARIED: &[(&str, &[&str])] = &[
    ("repl-diskless-sync", &["yes", "yes", "no"]),
    ("repl-diskless-load", &["disabled", "swapdb"]),
    ("repl-backlog-size", &["16kb", "1mb"]),
    ("borrow", &["yes", "yes", "no"]),
    ("cluster-node-timeout", &["500", "500", "1000"]),
    ("cluster-require-full-coverage", &["no", "no", "yes"]),
];

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Mode {
    /// Replication without cluster mode.
    Standalone,
    Cluster,
    Lossless,
}

#[derive(Debug)]
pub struct Setup {
    pub mode: Mode,
    /// The hosts of each replica group. The first is the initial primary.
    pub groups: Vec<Range<usize>>,
    /// `None` without an AOF.
    pub appendfsync: Option<&'static str>,
    pub arguments: String,
    /// See `waits.rs`.
    pub forces_waits: bool,
    /// A standalone group, which is in the lossless mode. See `group.rs`.
    pub is_group: bool,
}

impl Setup {
    /// Also returns the generator for the rest of the run.
    pub fn choose(seed: u64, forces_waits: bool, is_group: bool) -> (Self, Random) {
        let mut random = Random(Random(seed).bits());
        let mode = match is_group || seed % 2 == 1 {
            true => Mode::Lossless,
            false if random.one_in(4) => Mode::Standalone,
            false => Mode::Cluster,
        };
        let sizes: &[&[usize]] = match mode {
            _ if is_group => &[&[3], &[3], &[3], &[5]],
            Mode::Standalone => &[&[2], &[3], &[3]],
            Mode::Cluster => &[
                &[3],
                &[2, 1],
                &[2, 2],
                &[2, 1, 1],
                &[2, 1, 1],
                &[2, 1, 1],
                &[3, 1, 1],
                &[2, 2, 2],
            ],
            Mode::Lossless => &[
                &[3],
                &[3],
                &[3],
                &[2, 1],
                &[2, 1],
                &[2, 2],
                &[2, 2],
                &[3, 1],
                &[3, 2],
                &[2, 2, 2],
            ],
        };
        let mut end = DRIVER + 1;
        let next_group = |size: &usize| {
            end += size;
            end - size..end
        };
        let groups: Vec<_> = random.pick(sizes).iter().map(next_group).collect();

        let mut arguments = ARGUMENTS.to_owned();
        for (name, values) in VARIED {
            arguments += &format!(" --{name} {}", random.pick(values));
        }
        let appendfsync = random.pick(&[
            None,
            None,
            Some("everysec"),
            Some("everysec"),
            Some("always"),
        ]);
        if let Some(policy) = appendfsync {
            arguments += &format!(" --appendonly yes --appendfsync {policy}");
        }
        if is_group {
            arguments += " --cluster-manual-failover-timeout 1500";
        } else if mode != Mode::Standalone {
            arguments += CLUSTER_ARGUMENTS;
        }
        if mode == Mode::Lossless {
            if !forces_waits {
                arguments +=
                    &format!(" --client-output-buffer-limit replica {OUTPUT_LIMIT_BYTES} 0 0");
            }
            if !is_group {
                arguments += " --cluster-lossless yes";
            }
            if groups.iter().all(|it| it.len() > 1) && random.one_in(5) {
                arguments += " --min-replicas-to-write 1";
            }
        }
        if forces_waits {
            arguments += " --maxmemory-policy volatile-random --maxmemory-eviction-tenacity 0 --atomic-drop-max 0";
            if random.one_in(2) {
                arguments += " --tier-stress yes --tier-dir . --tier-max-size 24mb";
            }
        }
        let setup = Setup {
            forces_waits,
            is_group,
            mode,
            groups,
            appendfsync,
            arguments,
        };
        (setup, random)
    }

    /// The number of nodes that a group needs to acknowledge writes.
    pub fn copies_min(&self) -> usize {
        1 + usize::from(self.arguments.contains("--min-replicas-to-write"))
    }

    pub fn hosts(&self) -> Range<usize> {
        DRIVER + 1..self.groups[self.groups.len() - 1].end
    }

    pub fn random_host(&self, random: &mut Random) -> usize {
        self.hosts().start + random.index(self.hosts().len())
    }

    pub fn group_of(&self, host: usize) -> Range<usize> {
        self.groups
            .iter()
            .find(|it| it.contains(&host))
            .expect("a server's host")
            .clone()
    }

    pub fn kernel(&self, mut random: Random) -> Kernel {
        let mut kernel = Kernel::default();
        kernel
            .hosts
            .resize_with(self.hosts().end + crate::console::CONSOLES, Host::default);
        for host in &mut kernel.hosts {
            host.clock.drift_ppm = random.pick(&[-19_000, -100, 0, 100, 19_000]);
            host.clock.wall_offset = random.range(0..SECOND) as i64;
            host.disk.sync_latency = random.pick(&[200 * US, 2 * MS, 10 * MS]);
        }
        kernel.network.latency = random.pick(&[100 * US, 500 * US, 3 * MS]);
        kernel.network.window = random.pick(&[8 << 10, 64 << 10, 1 << 20]);
        kernel.scheduler.preemption_period = random.pick(&[8, 40, 200]);
        if self.forces_waits {
            kernel.scheduler.worker_latency = random.pick(&[10 * MS, 30 * MS, 80 * MS]);
        }
        kernel.random = random;
        let driver = kernel.create_thread(DRIVER);
        kernel.make_current(driver);
        kernel
    }
}
