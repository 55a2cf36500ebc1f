"""Do Sentinels watch, fail over and reconfigure servers, whoever made either, and do clients that ask them follow?

Three Sentinels, Slotwise's and Redis's in any mixture, watch a primary with two replicas. The primary is killed, sleeps
(DEBUG SLEEP) or is cut off; a replica takes over, the others follow it, the old one comes back as a replica, and nothing that
two replicas had acknowledged is lost. After each failover all running nodes and Sentinels are killed and restarted.

    tests/run.py sentinel [WORD ...] [--nodes s4,r,s1] [--sentinels s,r,s] [--slotwise PATH] [--redis PATH]

--nodes says of what kind the primary and its replicas are, --sentinels who watches them: s for Slotwise, r for Redis. Tests
whose client library is missing are skipped and say so.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import threading
import time
import traceback

import replication_kit as kit
import sentinel_manual
import sentinel_process
import support
from replication_kit import equal, same_data, test, true, wait_same_offset
from sentinel_kit import FAILOVER_SECONDS_MAX, Bench, config_file, survives_restart
from sentinel_split import NoNamespaces, Split
from support import wait_until

CONFIGURATION = """port {port}
bind 127.0.0.1
sentinel monitor mine {host} {primary} 2
sentinel down-after-milliseconds mine 2000
sentinel failover-timeout mine 6000
sentinel parallel-syncs mine 1
"""


class Watched:
    """A primary, two replicas, and three Sentinels that know all of them. `lines` go into the Sentinels' files; `login` is what
    the test's own clients say after AUTH, to servers and Sentinels."""

    def __init__(self, options, *extra, lines="", host="127.0.0.1", login=()):
        self.bench = Bench(options)
        self.promoted = None
        self.bench.login = login
        self.sentinels = []
        kinds = options.nodes.split(",")
        try:
            self.nodes = [self.bench.node(kind, "--repl-timeout", "5", *extra) for kind in kinds]
            self.primary, self.replicas = self.nodes[0], self.nodes[1:]
            for replica in self.replicas:
                replica.follow(self.primary)
                replica.must("CONFIG", "REWRITE")
            for replica in self.replicas:
                replica.wait_up()
            for number, kind in enumerate(options.sentinels.split(",")):
                server = support.Server(f"sentinel{number}", sentinel_command(options, kind))
                path = os.path.join(server.dir, "sentinel.conf")
                with open(path, "w", encoding="ascii") as file:
                    file.write(CONFIGURATION.format(port=server.port, host=host, primary=self.primary.port) + lines)
                server.login = login
                server.command = [word.replace("{conf}", path) for word in server.command]
                self.sentinels.append(server)
                server.start()
            wait_until(self.all_known, 30, "the sentinels to know each other and the replicas")
        except BaseException:
            self.close()
            raise

    def ask(self, number, *words):
        with self.sentinels[number].client() as client:
            return client.must("SENTINEL", *words)

    def facts(self, number):
        flat = self.ask(number, "MASTER", "mine")
        return dict(zip(flat[::2], flat[1::2]))

    def all_known(self):
        return all(self.facts(n)[b"num-slaves"] == b"2" and self.facts(n)[b"num-other-sentinels"] == b"2" for n in range(3))

    def address(self):
        """The port that most sentinels name."""
        ports = [int(self.ask(n, "GET-MASTER-ADDR-BY-NAME", "mine")[1]) for n in range(3)]
        return max(set(ports), key=ports.count) if len(set(ports)) == 1 else None

    def wait_failover(self):
        wait_until(lambda: self.address() not in (None, self.primary.port), FAILOVER_SECONDS_MAX, "the sentinels to name another primary")
        port = self.address()
        promoted = next(node for node in self.nodes if node.port == port)
        wait_until(lambda: promoted.info()["role"] == "master", 20, "the promoted one to be a primary")
        self.promoted = promoted
        return promoted

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        failed = True
        try:
            if kind is None and self.promoted is not None:
                survives_restart(self.promoted, self.nodes, self.sentinels)
            failed = kind is not None
        finally:
            if failed:
                print(self.bench.logs(12))
                print("\n".join(server.log_tail(int(os.environ.get("SLOTWISE_TEST_LOG", "8"))) for server in self.sentinels))
            self.close()

    def close(self):
        for server in self.sentinels:
            server.stop()
        self.bench.close()


def sentinel_command(options, kind):
    if kind == "s":
        return [options.slotwise, "{conf}", "--sentinel"]
    if options.redis == "redis-server" and shutil.which("redis-sentinel"):
        return ["redis-sentinel", "{conf}"]
    return [options.redis, "{conf}", "--sentinel"]


def redis_cli(port, *words):
    """What redis-cli prints, line by line."""
    done = subprocess.run(["redis-cli", "-p", str(port), *map(str, words)], capture_output=True, timeout=20, text=True, check=True)
    return done.stdout.splitlines()


def write_for_sure(node, key, count):
    with node.client() as client:
        for n in range(count):
            client.must("SET", f"{key}:{n}", n)
        assert client.must("WAIT", 2, 10_000) == 2, "both replicas"


def failed_over(watched, promoted, *gone):
    """All but those that are gone follow the promoted one, and hold the same."""
    others = [node for node in watched.nodes if node not in (promoted, *gone)]

    def follows(node):
        try:
            return node.info().get("master_port") == str(promoted.port) and node.link_up()
        except OSError:
            return False  # each Sentinel that sends it to its primary ends the connections of its clients
    for node in others:
        wait_until(lambda node=node: follows(node), FAILOVER_SECONDS_MAX, f"{node.kind} {node.port} to follow the promoted one")
    with promoted.client() as client:
        client.must("SET", "by the new primary", 1)
        assert client.must("WAIT", len(others), 10_000) == len(others)
    wait_same_offset(promoted, *others)
    for node in others:
        same_data(promoted, node)


def test_a_killed_primary_is_replaced_and_returns_as_a_replica(options):
    with Watched(options) as watched:
        write_for_sure(watched.primary, "sure", 500)
        old = watched.primary
        old.end(9)
        promoted = watched.wait_failover()
        assert promoted is not old, "another one is promoted"
        assert promoted.must("GET", "sure:499") == b"499", "an acknowledged write"
        old.start()
        failed_over(watched, promoted)
        assert old.info()["role"] == "slave"


def test_a_primary_that_sleeps_is_replaced_and_put_in_its_place(options):
    with Watched(options) as watched:
        write_for_sure(watched.primary, "sure", 200)
        sleeper = watched.primary.client(timeout=60)
        sleeper.send("DEBUG", "SLEEP", 12)
        promoted = watched.wait_failover()
        assert promoted.must("GET", "sure:199") == b"199"
        sleeper.read()
        sleeper.close()
        failed_over(watched, promoted)


def test_three_files_of_four_lines_are_enough(options):
    """The exercise that everybody begins with: a primary, a replica, three Sentinels, all of them asked by redis-cli."""
    if not shutil.which("redis-cli"):
        return "redis-cli is missing"
    bench, sentinels = Bench(options), []
    try:
        primary, replica = [bench.node(kind) for kind in options.nodes.split(",")[:2]]
        replica.follow(primary)
        replica.wait_up()
        for number, kind in enumerate(options.sentinels.split(",")):
            server = support.Server(f"sentinel{number}", [*sentinel_command(options, kind), "--bind", "127.0.0.1"])
            path = os.path.join(server.dir, "sentinel.conf")
            with open(path, "w", encoding="ascii") as file:
                file.write(f"port {server.port}\n"
                           f"sentinel monitor mymaster 127.0.0.1 {primary.port} 2\n"
                           "sentinel down-after-milliseconds mymaster 1000\n"
                           "sentinel failover-timeout mymaster 6000\n")
            server.command = [word.replace("{conf}", path) for word in server.command]
            sentinels.append(server)
            server.start()

        def counts(server):
            lines = redis_cli(server.port, "sentinel", "master", "mymaster")
            facts = dict(zip(lines[::2], lines[1::2]))
            return facts["num-other-sentinels"], facts["num-slaves"]
        for server in sentinels:
            wait_until(lambda server=server: counts(server) == ("2", "1"), 30, "a Sentinel to know two others and one replica")
        with subprocess.Popen(["redis-cli", "-p", str(primary.port), "debug", "sleep", "30"], stdout=subprocess.DEVNULL) as sleep:
            try:
                for server in sentinels:
                    wait_until(lambda server=server: redis_cli(server.port, "sentinel", "get-master-addr-by-name", "mymaster")
                               == ["127.0.0.1", str(replica.port)], FAILOVER_SECONDS_MAX, "the new address")
            finally:
                sleep.kill()
        primary.end(9)
        survives_restart(replica, [], sentinels)
    finally:
        for server in sentinels:
            server.stop()
        bench.close()
    return None


def test_a_file_that_windows_has_saved_is_read(options):
    primary = support.free_port()
    for encoding in ("utf-8-sig", "utf-16"):
        server = support.Server(encoding, [options.slotwise, "{conf}", "--sentinel", "--bind", "127.0.0.1"])
        path = os.path.join(server.dir, "sentinel.conf")
        with open(path, "w", encoding=encoding, newline="\r\n") as file:
            file.write(f"sentinel monitor mymaster 127.0.0.1 {primary} 2\nport {server.port}\n")
        server.command = [word.replace("{conf}", path) for word in server.command]
        try:
            server.start()
            with server.client() as client:
                address = client.must("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")
            assert address == [b"127.0.0.1", b"%d" % primary], encoding
        finally:
            server.stop()


def test_an_operator_asks_the_sentinels_for_a_failover(options):
    with Watched(options) as watched:
        write_for_sure(watched.primary, "sure", 100)
        assert watched.ask(0, "FAILOVER", "mine") == b"OK"
        promoted = watched.wait_failover()
        assert promoted.must("GET", "sure:99") == b"99"
        failed_over(watched, promoted)
        assert watched.primary.info()["role"] == "slave"


def test_the_replica_of_the_better_priority_is_chosen(options):
    with Watched(options) as watched:
        first, second = watched.replicas
        first.config(replica_priority=0)
        write_for_sure(watched.primary, "sure", 50)
        wait_until(lambda: any(dict(zip(one[::2], one[1::2]))[b"slave-priority"] == b"0" for one in watched.ask(0, "REPLICAS", "mine")),
                   30, "the sentinels to see the priority")
        time.sleep(1.5)
        watched.primary.end(9)
        promoted = watched.wait_failover()
        assert promoted.port == second.port, "the one that may be promoted"
        del first


def test_a_replica_without_its_primarys_data_is_not_chosen(options):
    with Watched(options) as watched:
        empty = next(node for node in watched.replicas if node.kind.startswith("s"))
        other = next(node for node in watched.replicas if node is not empty)
        write_for_sure(watched.primary, "sure", 50)
        watched.primary.must("ACL", "SETUSER", "default", "-psync", "-sync")  # those who follow go on
        empty.end(9)
        path = config_file(empty.server)
        path.write_text(re.sub(r"(?m)^replicaof .*", "", path.read_text()))  # it restarts as an empty primary
        empty.start()
        empty.config(replica_priority=1)  # it would be the first
        assert empty.must("DBSIZE") == 0
        wait_until(lambda: empty.info()["role"] == "slave", 40, "the sentinels to make it a replica again")
        time.sleep(2)
        watched.primary.end(9)
        assert watched.wait_failover().port == other.port, "the one that has the data"
        assert other.must("GET", "sure:49") == b"49"


def test_two_failovers_in_a_row_end_at_one_primary(options):
    with Watched(options) as watched:
        write_for_sure(watched.primary, "sure", 100)
        first = watched.primary
        first.end(9)
        second = watched.wait_failover()
        first.start()
        failed_over(watched, second)
        write_for_sure(second, "more", 100)
        watched.primary = second
        second.end(9)
        third = watched.wait_failover()
        second.start()
        failed_over(watched, third)
        assert third.must("GET", "sure:99") == b"99"
        assert third.must("GET", "more:99") == b"99"


def test_a_sentinel_takes_over_the_file_of_the_other_kind(options):
    """Both kinds read what either has written: the settings, whom it knows, and in which epoch it voted."""
    with Watched(options) as watched:
        watched.primary.end(9)
        promoted = watched.wait_failover()
        watched.primary.start()
        failed_over(watched, promoted)
        for number, server in enumerate(watched.sentinels):
            before = watched.facts(number)
            identity = watched.ask(number, "MYID")
            kind = "r" if options.sentinels.split(",")[number] == "s" else "s"
            server.process.terminate()
            server.process.wait(support.STOP_SECONDS_MAX)
            path = os.path.join(server.dir, "sentinel.conf")
            server.command = [word.replace("{conf}", path) for word in sentinel_command(options, kind)]
            server.start()
            wait_until(watched.all_known, 30, "all to be known again")
            assert watched.ask(number, "MYID") == identity
            after = watched.facts(number)
            for name in (b"ip", b"port", b"quorum", b"config-epoch", b"down-after-milliseconds", b"failover-timeout"):
                assert after[name] == before[name], name
        assert watched.address() == promoted.port


def replaced_behind_a_login(watched):
    for server in (*watched.nodes, *watched.sentinels):
        with support.Client(("127.0.0.1", server.port)) as stranger:
            assert stranger.call("INFO").startswith(b"NOAUTH"), "a password is wanted"
    write_for_sure(watched.primary, "sure", 50)
    watched.primary.end(9)
    promoted = watched.wait_failover()
    assert promoted.must("GET", "sure:49") == b"49", "an acknowledged write"
    failed_over(watched, promoted, watched.primary)


def test_passwords_of_servers_and_of_sentinels(options):
    """`requirepass` alone: a Sentinel shows its own password to the others."""
    with Watched(options, "--requirepass", "open", "--masterauth", "open", login=("open",),
                 lines="requirepass open\nsentinel auth-pass mine open\n") as watched:
        replaced_behind_a_login(watched)


def test_users_with_no_more_rights_than_the_page_gives_them(options):
    """Sentinels log in at servers as one user and at each other as another, and replicas at their primary as a third."""
    page = (support.ROOT / "docs" / "sentinel.md").read_text()
    rights = re.search(r"ACL SETUSER sentinel (.+)", page)[1].split()
    users = ["--user", "watcher", *rights, "--user", "follower", "on", ">copy", "+psync", "+replconf", "+ping"]
    with Watched(options, "--requirepass", "open", "--masteruser", "follower", "--masterauth", "copy", *users, login=("open",),
                 lines="requirepass open\nsentinel auth-user mine watcher\nsentinel auth-pass mine SECRET\n"
                       "user colleague on >meet allchannels +ping +publish +client|setname +sentinel|is-master-down-by-addr\n"
                       "sentinel sentinel-user colleague\nsentinel sentinel-pass meet\n") as watched:
        replaced_behind_a_login(watched)


def test_host_names_in_the_place_of_addresses(options):
    both = ("127.0.0.1", "-::1")  # whichever of them localhost is
    with Watched(options, "--bind", *both, "--replica-announce-ip", "localhost", host="localhost",
                 lines=f"bind {' '.join(both)}\nsentinel resolve-hostnames yes\nsentinel announce-hostnames yes\n"
                       "sentinel announce-ip localhost\n") as watched:
        for number in range(3):
            assert watched.ask(number, "GET-MASTER-ADDR-BY-NAME", "mine") == [b"localhost", str(watched.primary.port).encode()]
            for others in ("REPLICAS", "SENTINELS"):
                assert [dict(zip(one[::2], one[1::2]))[b"ip"] for one in watched.ask(number, others, "mine")] == [b"localhost"] * 2
        watched.primary.end(9)
        promoted = watched.wait_failover()
        failed_over(watched, promoted, watched.primary)
        assert [watched.ask(number, "GET-MASTER-ADDR-BY-NAME", "mine")[0] for number in range(3)] == [b"localhost"] * 3
        other = next(node for node in watched.replicas if node is not promoted)
        assert other.info()["master_host"] == "localhost"


def test_subscribers_learn_each_step(options):
    with Watched(options) as watched, watched.sentinels[0].client(timeout=FAILOVER_SECONDS_MAX) as listener:
        listener.send("PSUBSCRIBE", "*")
        listener.read()
        watched.primary.end(9)
        heard = []
        while not heard or heard[-1][0] != b"+switch-master":
            kind, _, channel, text = listener.read()[0].value()
            assert kind == b"pmessage"
            heard.append((channel, text))
        names = [name for name, _ in heard]
        assert b"+sdown" in names, names
        where = f"mine 127.0.0.1 {watched.primary.port}".encode()
        assert dict(heard)[b"+sdown"].split(b" @ ")[0].removeprefix(b"master ")[:len(where)] == where
        old, new = heard[-1][1].split(b" ")[1:3], heard[-1][1].split(b" ")[3:5]
        assert old == [b"127.0.0.1", str(watched.primary.port).encode()]
        assert new != old, heard[-1]
        watched.wait_failover()


def test_a_client_that_asks_the_sentinels_follows(options):
    try:
        import redis
        from redis.sentinel import Sentinel
    except ImportError:
        return "redis-py is missing"
    with Watched(options) as watched:
        sentinel = Sentinel([("127.0.0.1", server.port) for server in watched.sentinels], socket_timeout=2)
        primary = sentinel.master_for("mine", socket_timeout=2)
        replica = sentinel.slave_for("mine", socket_timeout=2)
        primary.set("a", 1)
        assert primary.execute_command("WAIT", 2, 5000) == 2
        assert replica.get("a") == b"1"
        assert sentinel.discover_master("mine") == ("127.0.0.1", watched.primary.port)
        assert len(sentinel.discover_slaves("mine")) == 2
        watched.primary.end(9)

        def written():
            try:
                return primary.set("b", 2)
            except (redis.exceptions.RedisError, OSError):
                return False
        wait_until(written, FAILOVER_SECONDS_MAX, "a write by the name of the service")
        assert primary.get("a") == b"1"
        assert sentinel.discover_master("mine")[1] != watched.primary.port, "another address"
        watched.wait_failover()
    return None


def test_a_primary_on_the_minoritys_side_is_replaced_and_steps_down(options):
    try:
        split = Split(options, sentinel_command, CONFIGURATION)
    except NoNamespaces as problem:
        return f"no network namespaces here: {problem}"
    with split:
        lonely, *rest = split.hosts
        old = (lonely.address, lonely.node.port)
        for host in split.hosts:
            assert host.write(f"before:{host.number}") == old
        with lonely.node.client() as client:
            client.must("SET", "sure", 1)
            assert client.must("WAIT", 2, 10_000) == 2
        split.network.side(lonely.number, 1)
        wait_until(lambda: rest[0].told() == rest[1].told() != old, FAILOVER_SECONDS_MAX, "the majority to name another primary")
        new = rest[0].told()
        for host in rest:
            wait_until(lambda host=host: host.write(f"split:{host.number}") == new, 20, "a write on the majority's side")
        assert lonely.told() == old, "one Sentinel alone replaces nobody"
        wait_until(lambda: "NOREPLICAS" in lonely.write("lost"), 10, "the minority to refuse writes")
        split.network.side(lonely.number, 0)
        wait_until(lambda: lonely.told() == new and lonely.node.info()["role"] == "slave", FAILOVER_SECONDS_MAX, "the old primary to step down")
        promoted = next(host.node for host in rest if (host.address, host.node.port) == new)
        others = [host.node for host in split.hosts if host.node is not promoted]
        for host in split.hosts:
            wait_until(lambda host=host: host.write(f"whole:{host.number}") == new, 20, "every client to write to one primary")
        wait_same_offset(promoted, *others)
        for node in others:
            same_data(promoted, node)
        assert promoted.must("GET", "sure") == b"1"
        survives_restart(promoted, others, [host.sentinel for host in split.hosts])
    return None


def with_script(options, library):
    """node/sentinel.js writes by the name of the service, and the primary is killed meanwhile."""
    home = support.ROOT / "target" / "node"
    if not shutil.which("node") or not (home / "node_modules" / library).is_dir():
        return f"node or {library} is missing (tools/test.sh installs it in target/node)"
    script = support.ROOT / "tests" / "client" / "libraries" / "node" / "sentinel.js"
    with Watched(options) as watched:
        ports = [str(server.port) for server in watched.sentinels]
        with subprocess.Popen(["node", str(script), library, "mine", *ports], stdout=subprocess.PIPE, text=True,
                              env=dict(os.environ, NODE_MODULES_HOME=str(home))) as process:
            guard = threading.Timer(FAILOVER_SECONDS_MAX + 30, process.kill)
            guard.start()
            try:
                assert process.stdout.readline().split() == ["writes", "to", str(watched.primary.port)]
                watched.primary.end(9)
                promoted = watched.wait_failover()
                assert process.stdout.readline().split() == ["writes", "to", str(promoted.port)]
                assert process.wait(20) == 0, "the script's exit status"
            finally:
                guard.cancel()
                process.kill()
    return None


def test_ioredis_follows(options):
    return with_script(options, "ioredis")


def test_node_redis_follows(options):
    return with_script(options, "redis-5")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("words", nargs="*", metavar="WORD")
    parser.add_argument("--nodes", default="s4,r,s1")
    parser.add_argument("--sentinels", default="s,r,s")
    kit.add_peers(parser)
    parser.add_argument("--jobs", type=int, default=2)
    options = parser.parse_args()
    options.full = False
    kit.ports_of_environment()
    from concurrent.futures import ThreadPoolExecutor
    modules = (__name__, sentinel_manual.__name__, sentinel_process.__name__)  # the longest tests first
    chosen = [one for module in modules for one in kit.TESTS
              if one.__module__ == module and (not options.words or any(word in one.__name__ for word in options.words))]
    results = []

    def run(one):
        began = time.monotonic()
        try:
            skipped = one(options)
            print(f"{'skip' if skipped else 'ok  '}  {one.__name__} ({time.monotonic() - began:.1f} s){f': skipped, {skipped}' if skipped else ''}", flush=True)
            results.append(None if skipped else True)
        except Exception as problem:  # noqa: BLE001 (whatever it is, it is this test's result)
            plain = isinstance(problem, (AssertionError, TimeoutError, RuntimeError))
            print(f"FAIL  {one.__name__}: {problem if plain else traceback.format_exc()}", flush=True)
            results.append(False)

    with ThreadPoolExecutor(options.jobs) as pool:
        list(pool.map(run, chosen))
    print(f"sentinel {options.sentinels} over {options.nodes}: {results.count(True)} passed, {results.count(False)} failed")
    return 1 if False in results else 0


if __name__ == "__main__":
    sys.exit(main())
