"""Do the files under deploy/ start what they promise?

usage: deploy.py [WORD ...] [--slotwise PATH]

Each server is started on this machine with the very arguments and start scripts of the compose and Kubernetes files; only names
and ports differ, since all of them share one address here. kubernetes-validate checks the manifests where it is installed.
"""

import shutil
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import runtime
import support
from runtime import equal, main, true
from support import wait_until

try:
    import yaml
except ImportError:
    yaml = None

TESTS = []
DEPLOY = support.ROOT / "deploy"


def test(function):
    def run(house):
        return "PyYAML is missing" if yaml is None else function(house)
    run.__name__ = function.__name__
    TESTS.append(run)
    return function


def documents(*parts):
    """All objects of a YAML file."""
    return [document for document in yaml.safe_load_all((DEPLOY.joinpath(*parts)).read_text()) if document]


def pod(objects, name):
    """The pod of a StatefulSet."""
    return next(one for one in objects if one["kind"] == "StatefulSet" and one["metadata"]["name"] == name)["spec"]["template"]["spec"]


class Machine:
    """Containers as processes, each with its own /data and port."""

    def __init__(self, stack, house):
        self.stack = stack
        self.dir = Path(tempfile.mkdtemp(prefix="deploy-", dir=support.scratch_root()))
        stack.callback(shutil.rmtree, self.dir, ignore_errors=True)
        self.entry = self.dir / "slotwise-run"
        self.entry.symlink_to(Path(house.options.slotwise or support.default_slotwise()).resolve())
        self.words = {}
        self.ports = {}

    def name(self, name, place=None, port=6379):
        """`place` is how others call the container in what they are started with."""
        self.ports[name] = support.free_port()
        (self.dir / name).mkdir()
        if place is None:
            return
        for separator in (" ", ":"):
            self.words[f"{place}{separator}{port}"] = f"127.0.0.1{separator}{self.ports[name]}"
        self.words[place] = "127.0.0.1"

    def here(self, text, name):
        """The same with this machine's names and ports."""
        text = text.replace("/data", str(self.dir / name)).replace("port 26379", f"port {self.ports[name]}")
        for word in sorted(self.words, key=len, reverse=True):
            text = text.replace(word, self.words[word])
        return text

    def prepare(self, name, script, **variables):
        """Runs what an init container runs."""
        for variable, value in variables.items():
            script = script.replace(f"${variable}", value)
        subprocess.run(["sh", "-euc", self.here(script, name)], check=True, timeout=60)

    def start(self, name, arguments, *more):
        arguments = [self.here(argument, name) for argument in arguments]
        if "--http-port" in arguments:
            arguments[arguments.index("--http-port") + 1] = str(support.free_port())
        else:
            more = (*more, "--http-port", "0") if "redis-sentinel" not in arguments else more
        if "redis-sentinel" not in arguments:
            more = (*more, "--port", str(self.ports[name]), "--shards", "1")
        process = subprocess.Popen([str(self.entry), *arguments, *more], cwd=self.dir / name, stdin=subprocess.DEVNULL,
                                   stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self.stack.callback(process.wait, 60)
        self.stack.callback(process.terminate)
        wait_until(lambda: self.ask(name, "PING") == b"PONG", 30, f"{name} to answer")

    def ask(self, name, *words):
        try:
            with support.Client(("127.0.0.1", self.ports[name]), timeout=20) as client:
                return client.call(*words)
        except OSError:
            return None


def watched(machine, sentinels, primary):
    """All Sentinels know each other, the primary and its replicas."""
    for name in sentinels:
        def knows(name=name):
            found = machine.ask(name, "SENTINEL", "MASTER", "mymaster")
            if not isinstance(found, list):
                return False
            facts = dict(zip(found[::2], found[1::2]))
            return facts[b"num-slaves"] == b"2" and facts[b"num-other-sentinels"] == b"2" and facts[b"flags"] == b"master"
        wait_until(knows, 40, f"{name} to know all others")
        assert machine.ask(name, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster") == [b"127.0.0.1", b"%d" % machine.ports[primary]]


def test_one_server_keeps_its_data(house):
    compose = documents("compose.yaml")[0]["services"]["slotwise"]["command"]
    manifest = pod(documents("kubernetes", "single", "slotwise.yaml"), "slotwise")["containers"][0]["args"]
    for name, arguments in (("compose", compose), ("kubernetes", manifest)):
        with ExitStack() as stack:
            machine = Machine(stack, house)
            machine.name(name)
            machine.start(name, arguments)
            assert machine.ask(name, "SET", "key", "value") == b"OK"
            assert (machine.dir / name / "appendonlydir").is_dir(), "the data is in the volume"


def test_compose_starts_replicas_and_sentinels_that_find_each_other(house):
    services = documents("compose-replicas.yaml")[0]["services"]
    with ExitStack() as stack:
        machine = Machine(stack, house)
        servers = [f"server-{n}" for n in (1, 2, 3)]
        sentinels = [f"sentinel-{n}" for n in (1, 2, 3)]
        for name in (*servers, *sentinels):
            machine.name(name)
        # One container writes the files of all others, into their volumes.
        script = services["roles"]["command"][-1].replace("$$", "$").replace("chown -R 999:0", ": ")
        script = script.replace("/server-$n", f"{machine.dir}/server-$n").replace("/sentinel-$n", f"{machine.dir}/sentinel-$n")
        for name in ("server-$n", "sentinel-$n"):
            script = script.replace(f"announce-ip {name}", "announce-ip 127.0.0.1")
        script = script.replace("server-1 6379", f"127.0.0.1 {machine.ports['server-1']}")
        subprocess.run(["sh", "-euc", script], check=True, timeout=60)
        for name in sentinels:
            file = machine.dir / name / "sentinel.conf"
            file.write_text(file.read_text().replace("port 26379", f"port {machine.ports[name]}"))
        for name in (*servers, *sentinels):
            machine.start(name, services[name]["command"])
        watched(machine, sentinels, "server-1")


def test_kubernetes_starts_replicas_and_sentinels_that_find_each_other(house):
    server = pod(documents("kubernetes", "replicas", "servers.yaml"), "slotwise")
    sentinel = pod(documents("kubernetes", "replicas", "sentinels.yaml"), "sentinel")
    with ExitStack() as stack:
        machine = Machine(stack, house)
        for n in range(3):
            machine.name(f"slotwise-{n}", f"slotwise-{n}.slotwise")
            machine.name(f"sentinel-{n}", f"sentinel-{n}.sentinel", 26379)
        for kind, spec in (("slotwise", server), ("sentinel", sentinel)):
            for n in range(3):
                name = f"{kind}-{n}"
                machine.prepare(name, spec["initContainers"][0]["command"][-1], POD=name)
                machine.start(name, spec["containers"][0]["args"])
        watched(machine, [f"sentinel-{n}" for n in range(3)], "slotwise-0")


def test_the_nodes_of_a_cluster_form_one(house):
    if shutil.which("redis-cli") is None:
        return "redis-cli is missing"
    nodes = documents("compose-cluster.yaml")[0]["services"]
    manifest = pod(documents("kubernetes", "cluster", "nodes.yaml"), "slotwise")["containers"][0]["args"]
    for arguments in (nodes["node-1"]["command"], manifest):
        with ExitStack() as stack:
            machine = Machine(stack, house)
            for n in range(6):
                machine.name(f"node-{n}")
                own = [argument.replace("$(IP)", "127.0.0.1").replace("$(POD)", f"node-{n}") for argument in arguments]
                machine.start(f"node-{n}", own, "--cluster-port", str(support.free_port()))
            places = [f"127.0.0.1:{port}" for port in machine.ports.values()]
            made = subprocess.run(["redis-cli", "--cluster", "create", *places, "--cluster-replicas", "1", "--cluster-yes"],
                                  capture_output=True, text=True, timeout=100)
            assert made.returncode == 0, made.stdout[-500:] + made.stderr
            wait_until(lambda: b"cluster_state:ok" in machine.ask("node-0", "CLUSTER", "INFO"), 30, "the cluster to be up")
    return None


def test_the_manifests_fit_the_schemas_of_kubernetes(house):
    validate = shutil.which("kubernetes-validate") or Path(sys.executable).with_name("kubernetes-validate")
    if not Path(validate).exists():
        return "kubernetes-validate is missing"
    files = [file for file in DEPLOY.rglob("kubernetes/*/*.yaml") if file.name not in ("kustomization.yaml", "monitoring.yaml")]
    checked = subprocess.run([str(validate), "--strict", *map(str, files)], capture_output=True, text=True, timeout=100)
    assert checked.returncode == 0, checked.stdout + checked.stderr
    return None


if __name__ == "__main__":
    runtime.TESTS[:] = TESTS
    sys.exit(main())
