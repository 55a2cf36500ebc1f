//! Placement on described hosts.

use super::*;

/// A host whose CPUs are at `locate(cpu)`: the node, which is also the package, and the core within it.
fn host(cpus: usize, locate: impl Fn(usize) -> (usize, usize)) -> Host {
    let location = |cpu| {
        let (numa_node, core) = locate(cpu);
        CpuLocation {
            cpu,
            core,
            package: numa_node,
            numa_node,
        }
    };
    Host {
        topology: (0..cpus).map(location).collect(),
        affinity: (0..cpus).collect(),
        quota: None,
        memory_limit: 0,
        memory: 512 << 30,
        may_bind: true,
    }
}

/// Two nodes of 32 cores. The sibling of CPU n is n + 64.
fn two_sockets() -> Host {
    host(128, |cpu| (cpu % 64 / 32, cpu % 32))
}

fn adjacent_siblings(cpus: usize) -> Host {
    host(cpus, |cpu| (0, cpu / 2))
}

fn place(host: &Host, shards: u32, pin: Pin, list: &str) -> Placement {
    let mut config = Config::default();
    (config.shards, config.pin) = (shards, pin);
    config.server_cpulist = list.to_owned();
    Placement::new(&config, host).unwrap()
}

/// The CPUs of the shards, and those of the control core.
fn pinned(host: &Host, shards: u32, list: &str) -> [String; 2] {
    let place = place(host, shards, Pin::Yes, list);
    assert!(place.is_pinned());
    [place.shard_cpus.concat(), place.control_cpus].map(|cpus| cpu_list::format(&cpus))
}

#[test]
fn physical_cores_come_before_siblings_and_nodes_are_filled_in_turn() {
    assert_eq!(pinned(&adjacent_siblings(8), 5, "")[0], "0,2,4,6,1");
    assert_eq!(pinned(&adjacent_siblings(8), 3, "1-5")[0], "1-2,4");
    assert_eq!(pinned(&two_sockets(), 66, "")[0], "0-65");
    let alternating_nodes = host(8, |cpu| (cpu % 2, cpu % 4 / 2));
    assert_eq!(pinned(&alternating_nodes, 6, "")[0], "0,2,1,3-4,6");
    let some_with_smt = host(6, |cpu| (0, if cpu < 4 { cpu / 2 } else { cpu }));
    assert_eq!(pinned(&some_with_smt, 5, "")[0], "0,2,4-5,1");
}

#[test]
fn the_control_core_gets_the_cpus_that_a_large_host_can_spare() {
    assert_eq!(pinned(&two_sockets(), 0, ""), ["0-126", "127"]);
    assert_eq!(pinned(&two_sockets(), 8, ""), ["0-7", "8-127"]);
    assert_eq!(pinned(&two_sockets(), 128, ""), ["0-127", ""]);
    assert_eq!(pinned(&two_sockets(), 0, "0-15"), ["0-14", "15"]);
    assert_eq!(pinned(&two_sockets(), 0, "0-14"), ["0-14", ""]);
}

#[test]
fn by_default_shards_that_need_several_nodes_each_stay_on_one() {
    let mut host = two_sockets();
    assert_eq!(
        place(&host, 0, Pin::Auto, "").describe(),
        [
            "CPUs: 0-127 (physical cores: 64, NUMA nodes: 2)",
            "Shards: 127 (one per CPU, leaving one CPU to the control thread)",
            "Placement: shards bound to NUMA nodes (64 on CPUs 0-31,64-95; 63 on CPUs 32-63,96-127), \
             control thread on any CPU, helper threads on any CPU"
        ]
    );
    host.affinity = (20..36).collect();
    let [.., unequal] = place(&host, 16, Pin::Auto, "").describe();
    assert!(
        unequal.contains("(12 on CPUs 20-31; 4 on CPUs 32-35)"),
        "{unequal}"
    );
}

#[test]
fn other_servers_are_left_to_the_scheduler() {
    let filtered = Host {
        may_bind: false,
        ..two_sockets()
    };
    let throttled = Host {
        quota: Some(2),
        ..two_sockets()
    };
    for place in [
        place(&two_sockets(), 32, Pin::Auto, ""),
        place(&two_sockets(), 0, Pin::No, ""),
        place(&adjacent_siblings(256), 0, Pin::Auto, ""),
        place(&adjacent_siblings(4), 8, Pin::Yes, ""),
        place(&filtered, 0, Pin::Yes, "0-63"),
        place(&throttled, 4, Pin::Yes, ""),
    ] {
        assert!(place.shard_cpus.concat().is_empty() && place.control_cpus.is_empty());
        assert_eq!(place.helper_cpus, None);
    }
}

#[test]
fn shards_keep_to_the_listed_cpus_even_outside_the_affinity_mask() {
    let isolated = Host {
        affinity: vec![0, 1],
        ..two_sockets()
    };
    assert_eq!(
        place(&isolated, 0, Pin::No, "2-3").shard_cpus,
        [[2, 3], [2, 3]]
    );
    assert_eq!(place(&isolated, 0, Pin::Auto, "2-3").shard_cpus, [[2], [3]]);
}

#[test]
fn helpers_may_use_all_cpus_and_loaders_the_node_of_their_shard() {
    let helpers = place(&two_sockets(), 40, Pin::Yes, "").helper_cpus.unwrap();
    assert_eq!(cpu_list::format(&helpers.all), "0-127");
    assert_eq!(cpu_list::format(&helpers.near_shard[31]), "0-31,64-95");
    assert_eq!(cpu_list::format(&helpers.near_shard[32]), "32-63,96-127");
}

#[test]
fn a_missing_or_incomplete_topology_is_taken_for_a_flat_one() {
    for known in [0, 2] {
        let host = Host {
            affinity: vec![0, 1, 2, 3],
            ..adjacent_siblings(known)
        };
        assert_eq!(pinned(&host, 0, "")[0], "0-3");
    }
    assert_eq!(place(&adjacent_siblings(0), 0, Pin::Yes, "").shards, 1);
}

#[test]
fn the_default_shard_count_follows_the_strictest_limit() {
    for (cpus, quota, maxmemory_mb, limit_mb, shards, reason) in [
        (2, None, 1, 0, 2, "one per CPU"),
        (128, None, 65_536, 0, 127, "one per CPU"),
        (128, Some(16), 0, 0, 16, "the cgroup CPU quota"),
        (128, Some(1), 100, 0, 1, "the cgroup CPU quota"),
        (128, None, 100, 0, 4, "maxmemory is 100 MB"),
        (128, None, 1024, 2048, 16, "maxmemory is 1024 MB"),
        (128, None, 0, 2048, 32, "the cgroup memory limit is 2048 MB"),
        (1920, None, 0, 0, 1024, "the maximum"),
    ] {
        let host = Host {
            quota,
            memory_limit: limit_mb << 20,
            ..adjacent_siblings(cpus)
        };
        let mut config = Config::default();
        config.maxmemory = maxmemory_mb << 20;
        let place = Placement::new(&config, &host).unwrap();
        assert_eq!(place.shards, shards, "{reason}");
        assert!(place.reason.starts_with(reason), "{}", place.reason);
        config.shards = 200;
        assert_eq!(Placement::new(&config, &host).unwrap().shards, 200);
    }
}
