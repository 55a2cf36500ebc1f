"""Do Sentinels watch, fail over and reconfigure servers, whoever made either, and do clients that ask them follow?

Three Sentinels, two of Slotwise and one of Redis, watch a primary with two replicas. The primary is killed or frozen; a replica
takes over, the others follow it, the old one comes back as a replica, and nothing that two replicas had acknowledged is lost. After
each failover all running nodes and Sentinels are killed and restarted.
"""

import os
import re
import subprocess
from pathlib import Path

import programs
import pytest
import support
from sentinel_kit import (DOWN_AFTER_MS, FAILOVER_SECONDS_MAX, NEVER_MS, SENTINEL_KINDS, WAIT_MS, Watched, agreed_port, config_file, failed_over,
                          replicas_known_to, restore_publish_period, sentinel_program, set_down_after, survives_restart, write_for_sure)
from support import wait_until


def redis_cli(port, *words):
    """What redis-cli prints, line by line."""
    done = subprocess.run([programs.require("redis-cli"), "-p", str(port), *map(str, words)], capture_output=True, timeout=60, text=True, check=True)
    return done.stdout.splitlines()


def test_a_killed_primary_is_replaced_and_returns_as_a_replica(deployment):
    with Watched(deployment) as watched:
        write_for_sure(watched.primary, "sure", 100)
        old = watched.primary
        old.end(9)
        promoted = watched.wait_failover()
        assert promoted is not old, "another one is promoted"
        assert promoted.must("GET", "sure:99") == b"99", "an acknowledged write"
        old.start()
        failed_over(watched, promoted)
        assert old.info()["role"] == "slave"


def test_a_frozen_primary_is_replaced_and_demoted_when_it_wakes(deployment):
    with Watched(deployment) as watched:
        write_for_sure(watched.primary, "sure", 50)
        watched.primary.stop_running()
        promoted = watched.wait_failover()
        assert promoted.must("GET", "sure:49") == b"49"
        watched.primary.go_on()
        failed_over(watched, promoted)


def test_three_files_of_four_lines_are_enough(deployment):
    """The exercise that everybody begins with: a primary, a replica, three Sentinels, all of them asked by redis-cli."""
    primary, replica = [deployment.node(kind) for kind in deployment.kinds[:2]]
    replica.follow(primary)
    replica.wait_up()
    sentinels = [support.Server("sentinel", [sentinel_program(kind), "{dir}/sentinel.conf", "--sentinel", "--bind", "127.0.0.1"])
                 for kind in SENTINEL_KINDS]
    for server in sentinels:
        Path(server.dir, "sentinel.conf").write_text(f"port {server.port}\n"
                                                     f"sentinel monitor mymaster 127.0.0.1 {primary.port} 2\n"
                                                     "sentinel down-after-milliseconds mymaster 5000\n"
                                                     "sentinel failover-timeout mymaster 6000\n")
        server.start()

    def counts(server):
        lines = redis_cli(server.port, "sentinel", "master", "mymaster")
        facts = dict(zip(lines[::2], lines[1::2]))
        return facts["num-other-sentinels"], facts["num-slaves"]
    for server in sentinels:
        wait_until(lambda server=server: counts(server) == ("2", "1"), 30, "a Sentinel to know two others and one replica")
    with subprocess.Popen(["redis-cli", "-p", str(primary.port), "debug", "sleep", "600"], stdout=subprocess.DEVNULL) as sleep:
        try:
            wait_until(lambda: agreed_port(sentinels) == replica.port, FAILOVER_SECONDS_MAX, "the new address")
        finally:
            sleep.kill()
    for server in sentinels:
        assert redis_cli(server.port, "sentinel", "get-master-addr-by-name", "mymaster") == ["127.0.0.1", str(replica.port)]
    primary.end(9)
    survives_restart(replica, [], sentinels)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_that_windows_has_saved_is_read(port, encoding):
    server = support.Server("sentinel", [sentinel_program("s"), "{dir}/sentinel.conf", "--sentinel", "--bind", "127.0.0.1"])
    Path(server.dir, "sentinel.conf").write_text(f"sentinel monitor mymaster 127.0.0.1 {port} 2\nport {server.port}\n", encoding=encoding, newline="\r\n")
    with server.start().client() as client:
        assert client.must("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster") == [b"127.0.0.1", b"%d" % port]


def test_an_operator_asks_the_sentinels_for_a_failover(deployment):
    with Watched(deployment, lines=f"sentinel failover-timeout mine {NEVER_MS}\n") as watched:  # one that times out is not repeated
        write_for_sure(watched.primary, "sure", 100)
        restore_publish_period(watched.sentinels)
        watched.ask(0, "DEBUG", "info-period", 10_000)  # a replica whose INFO is three periods old is not promoted
        assert watched.ask(0, "FAILOVER", "mine") == b"OK"
        promoted = watched.wait_failover(manual=True)
        assert promoted.must("GET", "sure:99") == b"99"
        failed_over(watched, promoted)
        assert watched.primary.info()["role"] == "slave"


def test_the_replica_of_the_better_priority_is_chosen(deployment):
    with Watched(deployment) as watched:
        first, second = watched.replicas
        first.config(replica_priority=0)
        write_for_sure(watched.primary, "sure", 50)
        wait_until(lambda: all(replicas_known_to(one)[first.port][b"slave-priority"] == b"0" for one in watched.sentinels),
                   30, "the sentinels to see the priority")
        watched.primary.end(9)
        promoted = watched.wait_failover()
        assert promoted.port == second.port, "the one that may be promoted"


def test_a_replica_without_its_primarys_data_is_not_chosen(deployment):
    with Watched(deployment) as watched:
        empty = next(node for node in watched.replicas if node.kind.startswith("s"))
        other = next(node for node in watched.replicas if node is not empty)
        write_for_sure(watched.primary, "sure", 50)
        watched.primary.must("ACL", "SETUSER", "default", "-psync", "-sync")  # those who follow go on
        empty.end(9)
        path = config_file(empty.server)
        # It restarts as an empty primary, with the priority that would make it the first choice.
        path.write_text(re.sub(r"(?m)^replicaof .*", "", path.read_text()) + "replica-priority 1\n")
        empty.start()
        assert empty.must("DBSIZE") == 0
        wait_until(lambda: empty.info()["role"] == "slave", 40, "the sentinels to make it a replica again")
        restarted = {b"runid": empty.info("server")["run_id"].encode(), b"role-reported": b"slave"}
        wait_until(lambda: all(restarted.items() <= replicas_known_to(one)[empty.port].items() for one in watched.sentinels),
                   30, "the sentinels to see it as a replica")
        watched.primary.end(9)
        assert watched.wait_failover().port == other.port, "the one that has the data"
        assert other.must("GET", "sure:49") == b"49"


def test_two_failovers_in_a_row_end_at_one_primary(deployment):
    with Watched(deployment) as watched:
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


def test_a_sentinel_takes_over_the_file_of_the_other_kind(deployment):
    """Both kinds read what either has written: the settings, whom it knows, and in which epoch it voted."""
    with Watched(deployment) as watched:
        watched.primary.end(9)
        promoted = watched.wait_failover()
        watched.primary.start()
        failed_over(watched, promoted)
        for number, server in enumerate(watched.sentinels):
            before = watched.facts(number)
            identity = watched.ask(number, "MYID")
            server.process.terminate()
            server.process.wait(support.STOP_SECONDS_MAX)
            server.command[0] = sentinel_program("r" if SENTINEL_KINDS[number] == "s" else "s")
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


def test_passwords_of_servers_and_of_sentinels(deployment):
    """`requirepass` alone: a Sentinel shows its own password to the others."""
    with Watched(deployment, "--requirepass", "open", "--masterauth", "open", login=("open",),
                 lines="requirepass open\nsentinel auth-pass mine open\n") as watched:
        replaced_behind_a_login(watched)


def test_users_with_no_more_rights_than_the_page_gives_them(deployment):
    """Sentinels log in at servers as one user and at each other as another, and replicas at their primary as a third."""
    page = (support.ROOT / "docs" / "replication.md").read_text()
    rights = re.search(r"ACL SETUSER sentinel (.+)", page)[1].split()
    users = ["--user", "watcher", *rights, "--user", "follower", "on", ">copy", "+psync", "+replconf", "+ping"]
    with Watched(deployment, "--requirepass", "open", "--masteruser", "follower", "--masterauth", "copy", *users, login=("open",),
                 lines="requirepass open\nsentinel auth-user mine watcher\nsentinel auth-pass mine SECRET\n"
                       "user colleague on >meet allchannels +ping +publish +client|setname +sentinel|is-master-down-by-addr\n"
                       "sentinel sentinel-user colleague\nsentinel sentinel-pass meet\n") as watched:
        replaced_behind_a_login(watched)


def test_host_names_in_the_place_of_addresses(deployment):
    both = ("127.0.0.1", "-::1")  # whichever of them localhost is
    with Watched(deployment, "--bind", *both, "--replica-announce-ip", "localhost", host="localhost",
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


def test_subscribers_learn_each_step(deployment):
    with Watched(deployment) as watched, watched.sentinels[0].client(timeout=FAILOVER_SECONDS_MAX) as listener:
        listener.send("PSUBSCRIBE", "*")
        listener.read()
        watched.primary.end(9)

        def next_event(name, prefix):
            while True:
                kind, _, channel, text = listener.read()[0].value()
                assert kind == b"pmessage"
                if channel == name and text.startswith(prefix):
                    return text
        set_down_after(watched.sentinels[:1], DOWN_AFTER_MS)  # first, or the others could fail over before it notices
        assert next_event(b"+sdown", b"master ") == b"master mine 127.0.0.1 %d" % watched.primary.port
        promoted = watched.wait_failover()
        assert next_event(b"+switch-master", b"") == b"mine 127.0.0.1 %d 127.0.0.1 %d" % (watched.primary.port, promoted.port)


def test_a_client_that_asks_the_sentinels_follows(deployment):
    redis = pytest.importorskip("redis")
    with Watched(deployment) as watched:
        sentinel = redis.Sentinel([("127.0.0.1", server.port) for server in watched.sentinels], socket_timeout=60)
        primary = sentinel.master_for("mine", socket_timeout=60)
        replica = sentinel.slave_for("mine", socket_timeout=60)
        primary.set("a", 1)
        assert primary.execute_command("WAIT", 2, WAIT_MS) == 2
        assert replica.get("a") == b"1"
        assert sentinel.discover_master("mine") == ("127.0.0.1", watched.primary.port)
        assert len(sentinel.discover_slaves("mine")) == 2
        watched.primary.end(9)
        watched.wait_failover()

        def written():
            try:
                return primary.set("b", 2)
            except (redis.exceptions.RedisError, OSError):
                return False
        wait_until(written, FAILOVER_SECONDS_MAX, "a write by the name of the service")
        assert primary.get("a") == b"1"
        assert sentinel.discover_master("mine")[1] != watched.primary.port, "another address"


@pytest.mark.parametrize("library", ["ioredis", "redis"])
def test_a_node_client_that_asks_the_sentinels_follows(deployment, library):
    """node/sentinel.js writes by the name of the service, and the primary is killed meanwhile."""
    node, home = programs.node(), support.ROOT / "target" / "node"
    if not (home / "node_modules" / library).is_dir():
        pytest.skip(f"{library} is not installed in target/node; run {programs.INSTALL}")
    script = support.ROOT / "tests" / "blackbox" / "libraries" / "node" / "sentinel.js"
    with Watched(deployment) as watched:
        ports = [str(server.port) for server in watched.sentinels]
        with subprocess.Popen([node, str(script), library, "mine", *ports], stdout=subprocess.PIPE, text=True,
                              env=dict(os.environ, NODE_MODULES_HOME=str(home))) as process:
            try:
                assert process.stdout.readline().split() == ["writes", "to", str(watched.primary.port)]
                watched.primary.end(9)
                promoted = watched.wait_failover()
                assert process.communicate(timeout=FAILOVER_SECONDS_MAX)[0].split() == ["writes", "to", str(promoted.port)]
                assert process.returncode == 0, "the script's exit status"
            finally:
                process.kill()
