"""ioredis (node/suite.js) and bullmq (node/flows.js) work against the server. Their packages are in target/node."""

import json
import os
import re
import subprocess
from pathlib import Path

import library_kit
import programs
import pytest
import support

SCRIPTS = Path(__file__).resolve().parent / "node"
PACKAGES = support.ROOT / "target" / "node"


def node(package, script, *arguments):
    """The output of a script that needs this package."""
    if not (PACKAGES / "node_modules" / package).is_dir():
        pytest.skip(f"{package} is not installed in {PACKAGES}; run {programs.INSTALL}")
    done = subprocess.run([programs.node(), SCRIPTS / script, *map(str, arguments)], capture_output=True, text=True, timeout=300,
                          env=dict(os.environ, NODE_MODULES_HOME=str(PACKAGES)))
    assert done.returncode == 0, done.stdout[-4000:] + done.stderr[-2000:]
    return done.stdout


@pytest.mark.parametrize("protocol", [2, 3], ids=["resp2", "resp3"])
@pytest.mark.parametrize("transport", ["tcp", "tls"])
def test_ioredis_runs_commands_pipelines_transactions_and_scans(servers, scratch, transport, protocol):
    certificates = library_kit.make_certificates(scratch) if transport == "tls" else ""
    server, port = library_kit.start(servers, certificates)
    output = node("ioredis", "suite.js", port, server.socket_path, protocol, *filter(None, [certificates]))
    assert re.search(r"^ioredis: [1-9]\d* passed, 0 failed$", output, re.M), output


def test_bullmq_queues_and_flows_give_the_same_results_with_one_shard_and_with_eight(servers):
    found = []
    for shards in (1, 8):
        with servers.slotwise(shards=shards) as server:
            found.append(json.loads(node("bullmq", "flows.js", server.port)))
    assert found[0] == found[1]
    assert (len(found[0]["jobs"]["values"]), len(found[0]["flows"])) == (60, 30)
