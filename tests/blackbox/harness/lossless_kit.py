"""Clusters in lossless mode: forming them, their state according to CLUSTER INFO, and restarts without data."""

import shutil
import subprocess
from pathlib import Path

from cluster_kit import DEBUG, ask, gossip_quickly, has_data, is_primary, join
from support import default_slotwise, wait_until

LOSSLESS = ("--cluster-lossless", "yes")
#: Five times the default. A replica that a saturated machine stalls for too long leaves the in-sync set, and the next fault
#: would then destroy the only copy.
PATIENT = ("--cluster-lossless-timeout", "2000")
AOF = ("--appendonly", "yes")


def status(node):
    """CLUSTER INFO, without the prefix of the lossless fields."""
    lines = ask(node, "CLUSTER", "INFO").decode().splitlines()
    return {"state": "off", **dict(line.removeprefix("cluster_lossless_").split(":", 1) for line in lines)}


def groups(node):
    """The fields of each group that has slots."""
    lines = [text for name, text in status(node).items() if name.removeprefix("group").isdigit()]
    return [group for group in (dict(pair.split("=") for pair in text.split(",")) for text in lines) if group["slots"] != "0"]


def in_sync(node):
    """The IDs of all nodes that `node` knows to be in sync."""
    return {name for group in groups(node) for name in group["in_sync"].split("+")}


def wait_until_in_sync(nodes):
    """Waits until these nodes agree on the record, are in sync and serve, and until all keepers are chosen.

    The replicas must also be connected. Right after a promotion, a replica still counts as in sync even if it is about to need a
    full sync, which removes it from the in-sync set.
    """
    seen = []

    def agreed():
        are_connected = all(map(has_data, nodes))
        seen[:] = map(status, nodes)
        is_ready = all(one.get("in_sync") == "1" and one["cluster_state"] == "ok" and "reason" not in one for one in seen)
        keepers = min(5, (int(seen[0]["cluster_known_nodes"]) - 1) | 1)
        return are_connected and is_ready and len({one["record_version"] for one in seen}) == 1 and int(seen[0]["keepers"]) == keepers

    try:
        wait_until(agreed, 20, "all nodes to be in sync")
    except TimeoutError as error:
        shown = [{name: text for name, text in one.items() if name == "cluster_state" or "cluster" not in name} for one in seen]
        raise AssertionError("\n".join(map(str, [error, *shown]))) from None


def primary_first(group):
    """The nodes of a group, once exactly one is a primary."""
    def ordered():
        primaries = list(filter(is_primary, group))
        return len(primaries) == 1 and [*primaries, *(node for node in group if node not in primaries)]
    return wait_until(ordered, 20, "one primary")


def lossless_cluster(clusters, primaries=1, replicas=2, extra=()):
    """A cluster in which every node is in sync."""
    options = (*LOSSLESS, *PATIENT, *DEBUG, "--cluster-allow-replica-migration", "no", *extra)
    nodes = [clusters.node(extra=options) for _ in range(primaries * (1 + replicas))]
    gossip_quickly(nodes, 500)
    join(nodes, primaries)
    wait_until_in_sync(nodes)
    return nodes


def delete_data(node):
    """Deletes the snapshot and the AOF of a stopped node. It keeps its identity."""
    Path(node.dir, "dump.rdb").unlink(missing_ok=True)
    shutil.rmtree(Path(node.dir, "appendonlydir"), ignore_errors=True)


def log_with(node, value):
    """The AOF file that contains `value`, and the offset of the command that wrote it."""
    [path] = (path for path in Path(node.dir, "appendonlydir").glob("*.incr.aof") if value in path.read_bytes())
    data = path.read_bytes()
    return path, data.rindex(b"*3\r\n", 0, data.index(value))


def corrupt_and_repair(node, value):
    path, offset = log_with(node, value)
    with path.open("r+b") as file:
        file.seek(offset + 4)
        file.write(b"?")
    tool = Path(default_slotwise()).with_name("slotwise-dump")
    subprocess.run([tool, "check", path.parent, "--fix", "--yes"], capture_output=True, check=True, timeout=60)
    assert value not in path.read_bytes()


def wait_for_reply(node, words, part):
    """Repeats a request until its reply contains `part`. A primary without a lease may hold or drop requests."""
    def reply():
        try:
            with node.client(timeout=2) as client:
                return part in (found := client.call(*words) or b"") and found
        except OSError:
            return None
    return wait_until(reply, 20, f"{part} in the reply to {words}")
