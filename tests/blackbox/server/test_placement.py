"""Which threads a server has and where they run, and its use of huge pages."""

import os
import re
from pathlib import Path

import programs
import pytest
from support import of_threads, wait_until


@pytest.fixture
def cpus():
    """Two CPUs for the server."""
    available = sorted(os.sched_getaffinity(0))
    if len(available) < 2:
        pytest.skip("needs two CPUs")
    return available[:2]


def threads(server):
    """The name and the CPU list of each thread."""
    return [re.search(r"Name:\t(\S+).*Cpus_allowed_list:\t(\S+)", text, re.DOTALL).groups() for text in of_threads(server.pid, "status")]


def confined(server):
    """The threads that may use only one CPU."""
    return {name: int(allowed) for name, allowed in threads(server) if allowed.isdigit()}


def with_sysfs(server, directory, files):
    """Shows the server these files in place of /sys/devices/system, in a mount namespace of its own."""
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    script = 'mount --bind "$0" /sys/devices/system && exec "$@"'
    server.command[:0] = [programs.require("unshare"), "--mount", "sh", "-c", script, str(directory)]
    return server


def node_per_cpu(cpus):
    files = {"cpu/online": f"{cpus[0]},{cpus[1]}\n", "node/online": "0-2\n", "node/node2/cpulist": "\n"}  # node 2 has only memory
    for node, cpu in enumerate(cpus):
        files[f"node/node{node}/cpulist"] = f"{cpu}\n"
        for name, value in {"physical_package_id": node, "core_id": 0, "core_cpus_list": cpu}.items():
            files[f"cpu/cpu{cpu}/topology/{name}"] = f"{value}\n"
    return files


@pytest.mark.shards(24, "24-epoll")
def test_a_shard_has_one_thread(server, shards):
    def count():
        return sum(not name.startswith("jemalloc") for name, _ in threads(server))

    expected = shards + len(["main", "control", "report", "reserve", "sync", "aof-journal"])
    wait_until(lambda: count() == expected, 5, f"{expected} threads, once the idle workers have ended")


@pytest.mark.shards(2, "2-epoll")
def test_only_the_shards_are_pinned(servers, cpus):
    with servers.slotwise("--pin", "yes", "--appendonly", "yes", "--appendfsync", "always", "--jemalloc-bg-thread", "no",
                          cpus=cpus) as server, server.client() as client:
        client.must("MSET", *range(20000))
        client.must("CONFIG", "SET", "jemalloc-bg-thread", "yes", "rdb-key-save-delay", 100000)
        client.must("BGSAVE")
        helpers = {"snapshot", "jemalloc_bg_thd", "sync"}
        wait_until(lambda: helpers <= {name.split("-")[0] for name, _ in threads(server)}, 5, f"the threads {helpers}")
        assert sorted(confined(server)) == ["shard-0", "shard-1"]
        assert sorted(confined(server).values()) == cpus
        assert "Placement: shards pinned on CPUs" in server.log_tail()


@pytest.mark.root
@pytest.mark.parametrize("pin", ["auto", "no"])
def test_shards_stay_on_their_numa_nodes_by_default(servers, scratch, cpus, pin):
    nodes = cpus[::-1]
    with with_sysfs(servers.slotwise("--pin", pin, shards=4, cpus=cpus), scratch, node_per_cpu(nodes)) as server:
        assert "(physical cores: 2, NUMA nodes: 2)" in server.log_tail()
        assert confined(server) == ({f"shard-{shard}": nodes[shard // 2] for shard in range(4)} if pin == "auto" else {})


@pytest.mark.root
@pytest.mark.parametrize("fault", ["missing", "empty", "no package", "no node", "two nodes"])
def test_shards_are_pinned_without_a_usable_topology(servers, scratch, cpus, fault):
    files = node_per_cpu(cpus)
    files = {
        "missing": {},
        "empty": dict.fromkeys(files, ""),
        "no package": files | {f"cpu/cpu{cpus[0]}/topology/physical_package_id": "-1\n"},
        "no node": files | {"node/node1/cpulist": "\n"},
        "two nodes": files | {"node/node1/cpulist": files["cpu/online"]},
    }[fault]
    with with_sysfs(servers.slotwise("--pin", "yes", shards=2, cpus=cpus), scratch, files) as server:
        assert "(physical cores: 2, NUMA nodes: 1)" in server.log_tail()
        assert confined(server) == {"shard-0": cpus[0], "shard-1": cpus[1]}


@pytest.mark.jemalloc
def test_an_empty_server_has_no_huge_pages(servers):
    server = servers.slotwise()
    server.env = {"_RJEM_MALLOC_CONF": "thp:always,metadata_thp:always"}  # as if the system's setting were "always"
    with server:
        assert "THP_enabled:\t0" in Path(f"/proc/{server.pid}/status").read_text()
        assert re.search(r"AnonHugePages: +0 kB", Path(f"/proc/{server.pid}/smaps_rollup").read_text())


def test_disable_thp_no_keeps_the_inherited_setting(servers):
    inherited = re.search(r"THP_enabled:\t\d", Path("/proc/self/status").read_text())[0]
    with servers.slotwise("--disable-thp", "no") as server:
        assert inherited in Path(f"/proc/{server.pid}/status").read_text()
