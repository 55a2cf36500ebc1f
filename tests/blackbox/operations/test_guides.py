"""Every shell example of the guides and the reference runs, unless NOT_RUN gives the reason.

A new section runs against a standalone server. One that needs more gets a test here that names it with `example`.
"""

import os
import re
import shutil
from pathlib import Path

import ports
import programs
import pytest
import stored_formats
import support
import tls_kit
from cluster_kit import ask, configure, is_ok, is_primary, kill, know_each_other, node_id, ready
from dataset_kit import contents
from lossless_kit import PATIENT
from manual_kit import FENCE, HEADING, commands, prose
from support import ROOT, wait_until

NOT_RUN = {
    ("persistence", "Scheduled backups"): "needs Docker or Kubernetes",
    ("install", "Container"): "needs Docker; test_image.py runs the image",
    ("install", "Kubernetes"): "needs Kubernetes; test_helm_api_server.py installs the chart, and test_helm_containers.py runs its containers",
    ("install", "Without Helm"): "needs Kubernetes; test_helm_api_server.py applies the manifests, and test_examples.py runs their containers",
    ("install", "Scale the cluster"): "needs Kubernetes; test_deploy.py runs the script",
    ("install", "Debian package and tarball"): "changes the machine; test_package.py installs the package in a chroot",
    ("runbook", "Restore a safety copy"): "needs a replica that has made one; test_safety_copy.py follows the steps",
    ("install", "From source"): "needs a release build",
    **{("reference/helm", heading): "needs Kubernetes; test_helm_procedures.py runs it on the chart's containers"
       for heading in ("Prepare the restore", "Restore a single server", "Restore a group", "Restore a cluster", "Finish the restore",
                       "Replace a lost volume", "Shell functions for a cluster", "Change the password", "In a group or a cluster", "On a single server")},
    ("reference/helm", "Let a rollback repair a single server"): "needs Kubernetes; test_helm_controllers.py runs it",
    ("performance", "Measure your own machine"): "takes minutes; test_benchmarks.py runs a part",
}
# The sections that test_manual.py runs. None is the text below the title.
IN_TEST_MANUAL = {
    ("cluster", None), ("cluster", "Rebalance automatically"), ("failover", None), ("reference/backup", "Compression"), ("reference/backup", "Pipes"),
    *((f"reference/{page}", None) for page in ("arrays", "json", "notifications", "probabilistic", "search", "search-aggregation", "search-queries",
                                               "time-series", "vector-sets")),
    *(("persistence", heading) for heading in ("Creating a backup", "Restoring a backup", "Point-in-time restore")),
    *(("from-redis", heading) for heading in ("Offline migration", "Online migration", "With Sentinel", "Cluster migration", "Back to Redis")),
}
# The sections that test_first_guides.py runs.
IN_TEST_FIRST_GUIDES = {
    *(("getting-started", heading) for heading in ("Run the server", "Try JSON and search", "Open the dashboard", "Run redis-benchmark")),
    *(("how-it-works", heading) for heading in ("What crossing shards costs", "When hash tags help")),
}


def example(page, heading):
    return commands(f"docs/{page}.md", heading)


def other_sections():
    """The sections with shell examples that no test names."""
    found, this_file = {}, Path(__file__).read_text()
    for page in sorted([*ROOT.glob("docs/*.md"), *ROOT.glob("docs/reference/*.md")]):
        name, text = str(page.relative_to(ROOT / "docs").with_suffix("")), prose(page)
        for block in FENCE.finditer(page.read_text()):
            heading = [None, *HEADING.findall(text[:block.start()])[1:]][-1]
            if block[1] == "sh" and f'example("{name}", "{heading}")' not in this_file:
                found[name, heading] = None
    return [section for section in found if section not in {*NOT_RUN, *IN_TEST_MANUAL, *IN_TEST_FIRST_GUIDES}]


@pytest.mark.parametrize("page, heading", other_sections())
def test_an_example_runs_on_a_standalone_server(machine, page, heading):
    lines = example(page, heading)
    if not lines[0].startswith("slotwise ") or "--check-config" in lines[0]:
        machine.configure("slotwise", "yes")
        machine.fill()
    for line, output in zip(lines, machine.run(lines)):
        assert not re.search(r"^(ERR|NO[A-Z]+) ", output, re.M), line  # redis-cli ignores -e for standard input


def test_the_repair_of_an_aof_keeps_the_complete_commands(machine):
    machine.configure("slotwise", "yes", "shards 1\n")  # with more, a repair also drops the later writes of the others
    expected = machine.fill()
    machine.run_line("redis-cli SHUTDOWN NOSAVE")
    check, fix = example("runbook", "Repairing an AOF")
    with next(machine.root.glob("var/lib/slotwise/appendonlydir/*.incr.aof")).open("ab") as log:
        log.write(b"garbage\r\n")
    with pytest.raises(AssertionError, match="--fix"):
        machine.run_line(check)
    machine.run([f"printf 'y\\n' | {fix}", check, "slotwise /etc/slotwise/slotwise.conf"])
    assert machine.contents() == expected


@pytest.mark.parametrize("appendonly", ["no", "yes"])
def test_the_downgrade_keeps_the_data(machine, appendonly):
    """$EARLIER_SLOTWISE names the earlier version. By default Redis 7.0 stands in: every version reads its files."""
    machine.configure("slotwise", appendonly)
    with machine.servers[machine.ports[6379]].client() as client:
        stored_formats.create(client, stored_formats.SAMPLES.keys() - {"hash-with-ttl", "idempotent-stream"})
        client.must("FT.CREATE", "index", "SCHEMA", "a", "TEXT")
        client.must("FT.DROPINDEX", "index")
        client.must("DEL", *(key for key in client.must("KEYS", "*") if client.must("TYPE", key) not in b"string list set zset hash stream".split()))
        keys = sorted(client.must("KEYS", "*"))
        expected = contents(client, keys)
    machine.run(example("reference/deployment", "Downgrade below 0.3.0"))
    options = ("--dir", str(machine.root / "var/lib/slotwise-downgraded"), "--appendonly", appendonly)
    with support.slotwise(os.environ.get("EARLIER_SLOTWISE") or programs.peer("r"), extra=options) as earlier, earlier.client() as client:
        assert sorted(client.must("KEYS", "*")) == keys and contents(client, keys) == expected


def start_pair(machine):
    """Starts a primary and a replica as the guide does. Returns the command that promotes the replica."""
    def is_replica_online():
        return machine.call("ROLE", port=6380)[3] == b"connected" and b"state=online" in machine.call("INFO")

    primary, *replica_commands, promote = example("replication", "Set up a replica")
    machine.run([primary, "redis-cli CONFIG SET repl-diskless-sync-delay 0"])
    for command in replica_commands:
        machine.run_line(command)
        wait_until(is_replica_online, 20, "the replica")  # until then, the replica may answer the next command with LOADING
    return promote


def test_the_replication_guide(machine):
    promote = start_pair(machine)
    assert machine.run(example("replication", "Limit write loss"))[-1].startswith("OK\n")
    with machine.servers[machine.ports[6380]].suspended():  # so that there is a failover to abort
        machine.call("SET", "later", "write")
        assert "waiting-for-sync" in machine.run(example("replication", "Manual failover"))[1]
    wait_until(lambda: machine.call("DBSIZE", port=6380) == 2, 20, "the writes")
    assert machine.run([*example("runbook", "Resync a diverged replica"), promote]) == ["1", "OK"]
    assert machine.call("ROLE", port=6380)[0] == b"master"


def test_the_sentinel_guide(machine):
    start_pair(machine)
    machine.run_line("mkdir -p /var/lib/slotwise")
    (machine.root / "var/lib/slotwise/sentinel.conf").write_text(f"sentinel monitor mymaster 127.0.0.1 {machine.ports[6379]} 1\n")
    assert machine.run(example("replication", "Set up Sentinels"))[-1].split() == ["127.0.0.1", str(machine.ports[6379])]
    kill(machine.servers[machine.ports[26379]])
    machine.run(example("replication", "Metrics and dashboard"))
    wait_until(lambda: any({b"ok", b"slave"} <= set(fields) for fields in machine.call("SENTINEL", "REPLICAS", "mymaster", port=26379)), 30, "the replica")
    machine.run(example("replication", "Fail over with Sentinel"))
    wait_until(lambda: machine.call("ROLE", port=6380)[0] == b"master", 30, "the failover")


def test_the_tls_guide(machine):
    authority = tls_kit.Authority(machine.root)
    for name in ("server", "client", "new"):
        authority.sign(name)
    start, ping, renew = (re.sub(r"\w+\.(crt|key)", r"/\g<0>", line) for line in example("security", "Enable TLS") + example("security", "Renew certificates"))
    # The test keeps a plaintext port for its own commands.
    assert machine.run([start.replace("--port 0", "--port 6380"), ping, renew.replace("redis-cli", "redis-cli -p 6380"), ping])[1:] == ["PONG", "OK", "PONG"]


def test_the_announced_addresses_are_valid_options(machine):
    for line in example("reference/cluster", "NAT, containers and hostnames"):
        machine.run_line(line.replace("203.0.113.7", "127.0.0.1").replace("slotwise ", "slotwise --check-config ", 1))


class Hosts:
    """The machines 10.0.0.1 to 10.0.0.9 of the cluster guide, as ports on loopback. The first is the local one."""

    def __init__(self, machine):
        self.machine = machine
        self.ports = {str(number): ports.free_port() for number in range(2, 10)} | {"1": machine.ports[6379]}

    def start(self, line, number):
        port = self.ports[str(number)]
        line = line.replace("6379", str(port)).replace("/var/lib/slotwise", f"/var/lib/{number}")
        self.machine.run([f"mkdir -p /var/lib/{number}", f"{line} --shards 1 --repl-diskless-sync-delay 0 --cluster-allow-replica-migration no"])
        return self.machine.servers[port]

    def run(self, lines, *nodes):
        """Runs lines in which <node-id> stands for each of `nodes` in turn."""
        def local(line):
            ids = map(node_id, nodes)
            line = re.sub(r"-h 10\.0\.0\.(\d)", lambda host: f"-p {self.ports[host[1]]}", line)
            line = re.sub(r"10\.0\.0\.(\d):6379", lambda host: f"127.0.0.1:{self.ports[host[1]]}", line)
            return re.sub("<node-id>", lambda _: next(ids), line)
        return self.machine.run(map(local, lines))


def test_the_cluster_guide(machine, request):
    def shortened(lines):
        """Moving thousands of slots key by key takes minutes."""
        quick = [line.replace("--cluster-slots 500", "--cluster-slots 5").replace("rebalance 10.0.0.1:6379", "rebalance 10.0.0.1:6379 --cluster-simulate")
                 for line in lines]
        return lines if request.config.option.soak else quick

    def settle():
        def agree():
            return len({str([(first, last, owner[1]) for first, last, owner, *_ in ask(node, "CLUSTER", "SLOTS")]) for node in nodes}) == 1
        wait_until(lambda: know_each_other(nodes) and all(map(is_ok, nodes)) and agree(), 30, "the nodes to agree")

    hosts = Hosts(machine)
    machine.wrap("valkey-cli", Path(programs.peer("v")).with_name("valkey-cli"))
    start, login, create, check, copy = example("cluster", "Create a cluster")
    ask(hosts.start("slotwise --port 6379", 9), "SET", "imported", "value")
    machine.run_line(login)
    nodes = [hosts.start(start, number) for number in range(1, 9)]
    configure(nodes, "cluster-ping-interval", 200)
    assert "All 16384 slots covered" in hosts.run([create, check])[1]
    ready(nodes[:6], 3)
    wait_until(lambda: all(map(is_ok, nodes[:6])), 30, "the cluster")
    assert hosts.run([copy, "redis-cli -c GET imported"])[1] == "value"

    new_primary, new_replica = nodes[6:]
    for line, count in zip(example("cluster", "Add a node"), (7, 8), strict=True):
        hosts.run([line], nodes[0])
        wait_until(lambda count=count: know_each_other(nodes[:count]) and all(map(is_ok, nodes[:count])), 30, "the new node")
    for line in example("cluster", "Move slots atomically") + shortened(example("cluster", "Move slots key by key")):
        settle()
        hosts.run([line], nodes[0], new_primary)
    assert "cpu-usec" in hosts.run(example("reference/cluster", "Slot statistics"))[1]
    assert "cluster_size:4" in hosts.run(example("cluster", "Monitor a cluster"))[0]
    assert hosts.run(example("reference/cluster", "Scan all keys"))[0] == "0-{06S}-0"

    shutdown, link, *failover = example("cluster", "Rolling upgrade")
    hosts.run([shutdown])
    assert nodes[3].process.wait(support.STOP_SECONDS_MAX) == 0
    nodes[3].start()
    wait_until(lambda: hosts.run([link]) == ["master_link_status:up"], 30, "the restarted replica")
    settle()
    assert failover == example("cluster", "Manual failover")
    hosts.run(failover)
    wait_until(lambda: is_primary(nodes[3]), 30, "the failover")

    settle()
    drain, remove, forget = shortened(example("cluster", "Remove a node") + example("runbook", "Replace a lost node"))
    hosts.run([drain], new_primary)
    settle()
    hosts.run([remove], new_replica)
    assert b"cluster_known_nodes:7" in ask(nodes[0], "CLUSTER", "INFO")
    addresses, command = re.fullmatch(r"for host in (.*); do (.*); done", forget).groups()
    assert hosts.run([command.replace("$host", host) for host in addresses.split()], nodes[5]) == ["OK"] * 3


def test_the_setup_of_a_standalone_group(machine):
    hosts = Hosts(machine)
    [start] = example("failover", "Set up a standalone group")
    start = re.sub(r"host(\d)", lambda host: f"127.0.0.1:{hosts.ports[str(int(host[1]) + 1)]}", start)
    machine.run_line("export REDISCLI_AUTH=SECRET")
    for number in (2, 3, 4):
        hosts.start(f"{start} {' '.join(PATIENT)} --port 6379 --group-sentinel-port {ports.free_port()}", number)
    # A member closes its clients when it gets its role, and redis-cli then exits with an error.
    question = "redis-cli -h 10.0.0.2 INFO group || true"
    wait_until(lambda: {"group_state:ok", "group_members_in_sync:3"} <= set(hosts.run([question])[0].split()), 30, "the group")


def test_the_setup_of_a_lossless_cluster(machine):
    hosts = Hosts(machine)
    start, login, *join = example("failover", "Set up a lossless cluster")
    machine.run_line(login)
    for number in range(1, 7):
        hosts.start(f"{start} {' '.join(PATIENT)} --cluster-ping-interval 200", number)
    assert {"cluster_lossless_state:on", "cluster_lossless_groups:3"} <= set(hosts.run(join)[-1].split())


def test_a_cluster_is_restored_from_its_backup_and_made_lossless(machine):
    backup, check, restore, meet = (line.replace("192.0.2.2 7000", "127.0.0.1 6380").replace("7000", "6379") for line in example("persistence", "Clusters"))
    machine.configure("slotwise", "no", "cluster-enabled yes\n")
    machine.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    wait = "until redis-cli CLUSTER INFO | grep cluster_state:ok; do sleep 0.1; done"
    machine.run([wait, "redis-cli SET key value", backup, check, "redis-cli SHUTDOWN"])
    shutil.rmtree(machine.root / "var/lib/slotwise")
    machine.run([restore, "slotwise /etc/slotwise/slotwise.conf", "slotwise --port 6380 --cluster-enabled yes", meet, wait])
    assert machine.contents() == {b"key": b"value"}
    assert "cluster_lossless_state:" in machine.run(example("failover", "Turn it on or off"))[-1]
