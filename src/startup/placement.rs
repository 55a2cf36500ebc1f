//! How many shards there are, and on which CPUs each thread runs. [`Placement::new`] is a pure function of the configuration and a
//! [`Host`]; docs/reference/execution.md states its rules.
//!
//! Memory follows the threads. The kernel puts a page on the node of the thread that first touches it, and jemalloc gives each core
//! an arena of its own, so a shard that stays on one node has local memory. `mbind` and `set_mempolicy` would add nothing, would
//! override `numactl`, and are refused by Docker's default seccomp profile.

use std::collections::HashMap;

use glommio::{CpuLocation, CpuSet};

use slotwise_foundation::base::affinity::HelperCpus;
use slotwise_foundation::base::sort::ColdSort;
use slotwise_foundation::base::{control_group, sys, system};
use slotwise_foundation::config::{Config, Pin};

use super::cpu_list;

/// The upper bound of the `shards` directive.
const SHARDS_MAX: usize = 1024;
/// With this many CPUs, leaving one to the control core costs at most 6 % of them.
const CONTROL_CPU_FROM: usize = 16;
/// Memory for each shard of the default count. A busy shard's receive buffers alone can take a quarter of it.
const MEMORY_PER_SHARD: u64 = 64 << 20;
/// Little memory does not reduce the default count below this.
const SMALL_SERVER_SHARDS: usize = 4;

/// The machine, and the limits of this process.
pub(super) struct Host {
    /// The online CPUs. Empty or incomplete if sysfs is.
    topology: CpuSet,
    /// The affinity mask, in ascending order.
    affinity: Vec<usize>,
    /// The cgroup's CPU quota, rounded up.
    quota: Option<usize>,
    /// The cgroup's memory limit in bytes, or 0.
    memory_limit: u64,
    /// The machine's memory in bytes, or 0 if unknown.
    memory: u64,
    /// False if a seccomp filter kills the process for setting an affinity.
    may_bind: bool,
}

impl Host {
    pub(super) fn detect() -> Host {
        Host {
            topology: CpuSet::online().unwrap_or_else(|error| {
                log::info!("Can't read the CPU topology from /sys, assuming one NUMA node without SMT: {error}");
                CpuSet::from_iter([])
            }),
            affinity: sys::affinity(),
            quota: control_group::cpus(),
            memory_limit: control_group::memory_bytes(),
            memory: system::machine_bytes(),
            may_bind: sys::may_schedule(),
        }
    }

    /// The locations of `cpus`, in ascending order. Unless all are known, each is taken for a physical core of node 0.
    fn locate(&self, cpus: &[usize]) -> Vec<CpuLocation> {
        let known = self.topology.clone().filter(|at| cpus.contains(&at.cpu));
        let mut known: Vec<_> = known.into_iter().collect();
        known.cold_sort_by_key(|at| at.cpu);
        if numbers(&known) == cpus {
            return known;
        }
        let flat = |&cpu| CpuLocation {
            cpu,
            core: cpu,
            package: 0,
            numa_node: 0,
        };
        cpus.iter().map(flat).collect()
    }
}

/// What each shard's thread is bound to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Binding {
    /// Nothing but `server_cpulist`.
    None,
    /// The CPUs of one NUMA node.
    Node,
    /// A CPU of its own.
    Cpu,
}

/// Where the threads run. An empty list of CPUs leaves a thread's affinity alone.
pub(super) struct Placement {
    pub shards: usize,
    pub shard_cpus: Vec<Vec<usize>>,
    pub control_cpus: Vec<usize>,
    /// `None` if no core has an affinity of its own.
    pub helper_cpus: Option<HelperCpus>,
    /// Why there are that many shards.
    reason: String,
    binding: Binding,
    /// The CPUs available to the cores.
    cpus: Vec<CpuLocation>,
}

impl Placement {
    pub(super) fn new(config: &Config, host: &Host) -> Result<Placement, String> {
        let mut listed = cpu_list::parse(&config.server_cpulist)?;
        let cpus = host.locate(if listed.is_empty() {
            &host.affinity
        } else {
            &listed
        });
        let (shards, reason) = shard_count(config, host, cpus.len());
        let nodes = by_node(&cpus);
        let wants_cpu = config.pin == Pin::Yes || !listed.is_empty();
        let binding = if config.pin == Pin::No || !host.may_bind {
            Binding::None
        } else if wants_cpu && shards <= cpus.len().min(host.quota.unwrap_or(usize::MAX)) {
            Binding::Cpu
        } else if nodes.len() > 1 && nodes.iter().all(|node| physical_cores(node) < shards) {
            Binding::Node
        } else {
            // A server that fits into one node probably shares the host, and only the kernel knows which node has room.
            Binding::None
        };
        if !host.may_bind {
            listed.clear();
        }

        let node_of =
            |home: &CpuLocation| numbers(cpus.iter().filter(|at| at.numa_node == home.numa_node));
        let (mut control_cpus, mut near_shard) = (Vec::new(), Vec::new());
        let shard_cpus = match binding {
            Binding::None => vec![listed; shards],
            Binding::Node => {
                // In proportion to each node's CPUs. Clients gather on the first cores, so neighbors share a node.
                let order = nodes.concat();
                near_shard
                    .extend((0..shards).map(|shard| node_of(&order[shard * order.len() / shards])));
                near_shard.clone()
            }
            Binding::Cpu => {
                let order = pinning_order(&cpus);
                let (taken, spare) = order.split_at(shards);
                if cpus.len() >= CONTROL_CPU_FROM {
                    control_cpus = numbers(spare);
                    control_cpus.cold_sort();
                }
                if host
                    .topology
                    .iter()
                    .any(|at| at.numa_node != taken[0].numa_node)
                {
                    near_shard.extend(taken.iter().map(node_of));
                }
                taken.iter().map(|at| vec![at.cpu]).collect()
            }
        };
        let all = host.affinity.clone();
        let helper_cpus = (!shard_cpus[0].is_empty()).then_some(HelperCpus { all, near_shard });
        Ok(Placement {
            shards,
            shard_cpus,
            control_cpus,
            helper_cpus,
            reason,
            binding,
            cpus,
        })
    }

    /// Whether each shard has a CPU of its own.
    pub(super) fn is_pinned(&self) -> bool {
        self.binding == Binding::Cpu
    }

    /// The CPUs that the shards share with other programs; none if they are pinned.
    pub(super) fn shared_cpus(&self) -> Vec<usize> {
        match self.is_pinned() {
            true => Vec::new(),
            false => numbers(&self.cpus),
        }
    }

    /// Lines for the startup log.
    pub(super) fn describe(&self) -> [String; 3] {
        let on = |cpus: &[usize]| match cpus {
            [] => "on any CPU".to_owned(),
            [cpu] => format!("on CPU {cpu}"),
            _ => format!("on CPUs {}", cpu_list::format(cpus)),
        };
        let shards = match self.binding {
            Binding::None => format!("shards {}", on(&self.shard_cpus[0])),
            Binding::Cpu => format!("shards pinned {}", on(&self.shard_cpus.concat())),
            Binding::Node => {
                let nodes = self.shard_cpus.chunk_by(|one, next| one == next);
                let nodes: Vec<_> = nodes
                    .map(|node| format!("{} {}", node.len(), on(&node[0])))
                    .collect();
                format!("shards bound to NUMA nodes ({})", nodes.join("; "))
            }
        };
        [
            format!(
                "CPUs: {} (physical cores: {}, NUMA nodes: {})",
                cpu_list::format(&numbers(&self.cpus)),
                physical_cores(&self.cpus),
                by_node(&self.cpus).len()
            ),
            format!("Shards: {} ({})", self.shards, self.reason),
            format!(
                "Placement: {shards}, control thread {}, helper threads on any CPU",
                on(&self.control_cpus)
            ),
        ]
    }
}

/// The number of shards for `cpus` CPUs, and the reason for it.
fn shard_count(config: &Config, host: &Host, cpus: usize) -> (usize, String) {
    if config.shards > 0 {
        return (config.shards as usize, "set by 'shards'".to_owned());
    }
    let by_cpus = match cpus >= CONTROL_CPU_FROM {
        true => (
            cpus - 1,
            "one per CPU, leaving one CPU to the control thread",
        ),
        false => (cpus.max(1), "one per CPU"),
    };
    let by_quota = (host.quota.unwrap_or(usize::MAX), "the cgroup CPU quota");
    let by_cpus = [by_cpus, by_quota, (SHARDS_MAX, "the maximum")]
        .map(|(count, reason)| (count, reason.to_owned()));
    let memory = [
        (config.maxmemory, "maxmemory"),
        (host.memory_limit, "the cgroup memory limit"),
        (host.memory, "the machine's memory"),
    ];
    let by_memory = memory.into_iter().filter(|(bytes, _)| *bytes > 0).map(|(bytes, name)| {
        let reason = format!(
            "{name} is {} MB: one per {} MB, and at least {SMALL_SERVER_SHARDS}; set 'shards' to use more CPUs",
            bytes >> 20,
            MEMORY_PER_SHARD >> 20
        );
        (SMALL_SERVER_SHARDS.max((bytes / MEMORY_PER_SHARD) as usize), reason)
    });
    let bounds = by_cpus.into_iter().chain(by_memory);
    bounds
        .min_by_key(|(count, _)| *count)
        .expect("the CPUs are a bound")
}

/// One CPU of every physical core, then their SMT siblings. Each round fills a node before the next, because messages between cores
/// are cheaper within one.
fn pinning_order(cpus: &[CpuLocation]) -> Vec<CpuLocation> {
    let mut order: Vec<_> = sibling_ranks(cpus).zip(cpus).collect();
    order.cold_sort_by_key(|(rank, at)| (*rank, at.numa_node, at.package, at.cpu));
    order.into_iter().map(|(_, at)| at.clone()).collect()
}

/// For each CPU, how many earlier ones are on its physical core.
fn sibling_ranks(cpus: &[CpuLocation]) -> impl Iterator<Item = usize> {
    let mut seen = HashMap::new();
    // Core numbers can repeat in each package.
    cpus.iter().map(move |at| {
        *seen
            .entry((at.package, at.core))
            .and_modify(|rank| *rank += 1)
            .or_insert(0)
    })
}

fn physical_cores(cpus: &[CpuLocation]) -> usize {
    sibling_ranks(cpus).filter(|rank| *rank == 0).count()
}

fn by_node(cpus: &[CpuLocation]) -> Vec<Vec<CpuLocation>> {
    let mut cpus = cpus.to_vec();
    cpus.cold_sort_by_key(|at| at.numa_node);
    let nodes = cpus.chunk_by(|one, next| one.numa_node == next.numa_node);
    nodes.map(<[_]>::to_vec).collect()
}

fn numbers<'a>(cpus: impl IntoIterator<Item = &'a CpuLocation>) -> Vec<usize> {
    cpus.into_iter().map(|at| at.cpu).collect()
}

#[cfg(test)]
#[path = "placement_tests.rs"]
mod tests;
