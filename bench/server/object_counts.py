"""CPU time per operation with 1,000 and with 10,000 objects of each kind, on Slotwise and Redis 8.8.

For each kind and count, a new server gets the objects in a shuffled order, uses some of them, restarts if it stores them, and removes
them again. A figure is the CPU time of the whole server process, divided by the number of operations. For a restart and for other
operations on all objects at once, it is divided by the number of objects.

Growth is the figure for the larger count divided by that for the smaller one. It is near 1 if an operation's cost is independent of
the number of objects, and approaches 10 if the operation visits them all. A restart also has a fixed cost, which lowers its growth.
Each figure is a single sample, so growth below 2 is within the noise.

Markdown goes to standard output. $SLOTWISE_OPTIONS is passed to Slotwise; $REDIS8 names the peer.
"""

import argparse
import random
import re
import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import programs
import support

from bench.common.measure import server_cpu_ns
from bench.throughput.scaling import positive

PIPELINE_DEPTH = 100
SAMPLE_SIZE = 500
SMALL_SAMPLE_SIZE = 50
#: Connections that the benchmark may have beside one for each object.
SPARE_CLIENTS = 100
LIBRARY = "'#!lua name=lib{n}\nredis.register_function(\"f{n}\", function() return 1 end)'"
STATEFUL_LIBRARY = "'#!lua name=lib{n}\nlocal calls = 0 redis.register_function(\"f{n}\", function() calls = calls + 1 end)'"


class UnknownCommand(Exception):
    """The server lacks this kind of object."""


class Trial:
    """One server with one count of objects. In a template of a command, `{n}` stands for the number of an object."""

    def __init__(self, server: support.Server, count: int, stack: ExitStack) -> None:
        self.server = server
        self.count = count
        self.stack = stack
        self.numbers = random.Random(1).sample(range(1, count + 1), count)
        self.sample = self.numbers[::max(1, count // SAMPLE_SIZE)]
        self.client = self.connect()
        self.cpu_us: dict[str, float] = {}

    def connect(self) -> support.Client:
        client: support.Client = self.stack.enter_context(self.server.client(timeout=600))
        return client

    @contextmanager
    def measuring(self, title: str, operations: int) -> Iterator[None]:
        before, _ = server_cpu_ns(self.server.pid)
        yield
        after, _ = server_cpu_ns(self.server.pid)
        self.cpu_us[title] = (after - before) / operations / 1000

    def send(self, commands: Sequence[Sequence[object]], client: support.Client | None = None) -> None:
        for first in range(0, len(commands), PIPELINE_DEPTH):
            for reply in (client or self.client).pipeline(commands[first:first + PIPELINE_DEPTH]):
                if isinstance(reply, support.ErrorReply):
                    raise UnknownCommand if b"unknown command" in reply else RuntimeError(f"{self.server.name}: {reply!r}")

    def prepare(self, *templates: str) -> None:
        """Runs the commands once, without measuring them."""
        self.send(expand(templates, [0]))

    def prepare_each(self, *templates: str) -> None:
        """Runs the commands for each object in ascending order, without measuring them."""
        self.send(expand(templates, sorted(self.numbers)))

    def each(self, title: str, *templates: str) -> None:
        """Measures the commands for each object."""
        with self.measuring(title, self.count):
            self.send(expand(templates, self.numbers))

    def some(self, title: str, *templates: str, client: support.Client | None = None) -> None:
        """Measures the commands for a sample of the objects."""
        with self.measuring(title, len(self.sample)):
            self.send(expand(templates, self.sample), client)

    def few(self, title: str, template: str) -> None:
        """Measures a command that is known to visit all objects, for a small sample of them."""
        sample = self.sample[:SMALL_SAMPLE_SIZE]
        with self.measuring(title, len(sample)):
            self.send(expand([template], sample))

    def once(self, title: str, *command: object) -> None:
        """Measures one command that concerns all objects."""
        with self.measuring(f"{title}, per object", self.count):
            self.send([command])

    def words(self, template: str) -> list[str]:
        """The words of the template for all objects, as the arguments of one command."""
        return [word for command in expand([template], self.numbers) for word in command]

    def restart(self, title: str = "restart", options: Sequence[str] = ()) -> None:
        """Kills the server, and measures its start from the files that it has written."""
        self.server.process.kill()
        self.server.process.wait()
        self.server.command += options
        self.server.start()
        self.client = self.connect()
        cpu_ns, _ = server_cpu_ns(self.server.pid)
        self.cpu_us[f"{title}, per object"] = cpu_ns / self.count / 1000

    def save_and_restart(self) -> None:
        self.once("SAVE", "SAVE")
        self.restart()

    def connect_each(self, title: str, *templates: str, blocks: bool = False) -> list[support.Client]:
        """Measures a new connection for each object, which runs the commands. With `blocks`, the last one gets no reply."""
        clients = []
        with self.measuring(title, self.count):
            for number in self.numbers:
                clients.append(self.connect())
                commands = expand(templates, [number])
                if blocks:
                    clients[-1].send(*commands.pop())
                self.send(commands, clients[-1])
            if blocks:
                self.wait_for_info("blocked_clients", self.count)
        return clients

    def disconnect(self, clients: list[support.Client]) -> None:
        with self.measuring("disconnect", self.count):
            for client in clients:
                client.close()
            self.wait_for_info("connected_clients", 1)

    def wait_for_info(self, field: str, value: int) -> None:
        line = f"\n{field}:{value}\r".encode()
        support.wait_until(lambda: line in self.client.must("INFO", "clients"), 60, f"{field} to be {value}")


def expand(templates: Sequence[str], numbers: Sequence[int]) -> list[list[str]]:
    commands = [shlex.split(template) for template in templates]
    return [[word.replace("{n}", str(number)) for word in command] for number in numbers for command in commands]


def users(trial: Trial) -> None:
    trial.each("ACL SETUSER", "ACL SETUSER user{n} on >secret ~tenant{n}:* +@read")
    trial.some("AUTH", "AUTH user{n} secret", client=trial.connect())
    trial.once("CONFIG REWRITE", "CONFIG", "REWRITE")
    trial.restart()
    trial.each("ACL DELUSER", "ACL DELUSER user{n}")


def users_in_an_acl_file(trial: Trial) -> None:
    path = Path(trial.server.dir, "users.acl")
    path.write_text("".join(f"user user{number} on >secret ~tenant{number}:* +@read\n" for number in trial.numbers))
    trial.restart(options=["--aclfile", str(path)])
    trial.once("ACL LOAD", "ACL", "LOAD")
    trial.once("ACL SAVE", "ACL", "SAVE")


def rules_of_one_user(trial: Trial) -> None:
    rules = {"key patterns": "~key{n}", "channel patterns": "&channel{n}", "passwords": ">secret{n}", "selectors": "'(+get ~key{n})'"}
    for name, template in rules.items():
        trial.once(f"ACL SETUSER with all {name}", "ACL", "SETUSER", name.replace(" ", "-"), *trial.words(template))
    trial.once("CONFIG REWRITE", "CONFIG", "REWRITE")
    trial.restart()
    trial.few("ACL SETUSER with one more key pattern", "ACL SETUSER key-patterns ~other{n}")


def acl_log_entries(trial: Trial) -> None:
    trial.prepare(f"CONFIG SET acllog-max-len {trial.count}", "ACL SETUSER guest on nopass +get", "AUTH guest any")
    with trial.measuring("denied GET", trial.count):
        for command in expand(["GET key{n}"], trial.numbers):
            trial.client.call(*command)


def libraries(trial: Trial) -> None:
    trial.restart(options=["--appendonly", "yes"])
    trial.cpu_us.clear()
    trial.each("FUNCTION LOAD", f"FUNCTION LOAD {LIBRARY}")
    trial.once("first FCALL", "FCALL", "f1", 0)
    trial.some("FUNCTION LOAD REPLACE and FCALL", f"FUNCTION LOAD REPLACE {LIBRARY}", "FCALL f{n} 0")
    trial.prepare(f"FUNCTION LOAD {STATEFUL_LIBRARY}", "FCALL f0 0")
    trial.some("the same with a library that has variables", f"FUNCTION LOAD REPLACE {STATEFUL_LIBRARY}", "FCALL f{n} 0")
    trial.some("INFO memory", "INFO memory")
    trial.restart("restart from the AOF")
    trial.once("FUNCTION RESTORE", "FUNCTION", "RESTORE", trial.client.must("FUNCTION", "DUMP"), "REPLACE")
    trial.once("SAVE", "SAVE")
    trial.restart("restart from a snapshot", options=["--appendonly", "no"])
    trial.each("FUNCTION DELETE", "FUNCTION DELETE lib{n}")


def functions_of_one_library(trial: Trial) -> None:
    lines = (f"redis.register_function('f{number}', function() return 1 end)" for number in trial.numbers)
    trial.once("FUNCTION LOAD", "FUNCTION", "LOAD", "#!lua name=lib\n" + "\n".join(lines))
    trial.once("first FCALL", "FCALL", "f1", 0)
    trial.some("FCALL", "FCALL f{n} 0")


def cached_scripts(trial: Trial) -> None:
    trial.each("SCRIPT LOAD", "SCRIPT LOAD 'return {n}'")
    trial.each("EVAL of a cached script", "EVAL 'return {n}' 0")
    trial.each("EVAL of a new script", "EVAL 'return -{n}' 0")


def consumer_groups(trial: Trial) -> None:
    trial.prepare_each("XADD stream {n} field value", "XADD other {n} field value")
    trial.each("XGROUP CREATE", "XGROUP CREATE stream group{n} $")
    trial.prepare(f"XADD stream {trial.count + 1} field value")
    trial.each("XREADGROUP", "XREADGROUP GROUP group{n} consumer STREAMS stream >")
    trial.save_and_restart()
    for policy in ("ACKED", "DELREF"):
        trial.some(f"XADD with {policy}", f"XADD stream {policy} MAXLEN {trial.count} * field value")
    trial.some("XDELEX with ACKED", "XDELEX stream ACKED IDS 1 {n}")
    trial.some("XDELEX with DELREF", "XDELEX stream DELREF IDS 1 {n}")
    trial.each("XACKDEL with ACKED", f"XACKDEL stream group{{n}} ACKED IDS 1 {trial.count + 1}")
    trial.prepare_each("XGROUP CREATE other group{n} $")
    trial.once("XTRIM with ACKED", "XTRIM", "other", "MAXLEN", trial.count // 2, "ACKED")
    trial.once("XTRIM with DELREF", "XTRIM", "other", "MAXLEN", 0, "DELREF")
    trial.each("XGROUP DESTROY", "XGROUP DESTROY stream group{n}")


def consumers(trial: Trial) -> None:
    trial.prepare("XGROUP CREATE stream group 0 MKSTREAM")
    trial.each("XADD and XREADGROUP", "XADD stream * field value", "XREADGROUP GROUP group consumer{n} STREAMS stream >")
    trial.some("XAUTOCLAIM", "XAUTOCLAIM stream group consumer{n} 0 0 COUNT 1")
    trial.save_and_restart()
    trial.each("XGROUP DELCONSUMER", "XGROUP DELCONSUMER stream group consumer{n}")


def stream_producers(trial: Trial) -> None:
    trial.each("XADD with IDMP", "XADD stream IDMP producer{n} message * field value")
    trial.save_and_restart()


def subscriptions(prefix: str, publish: str) -> Callable[[Trial], None]:
    def run(trial: Trial) -> None:
        trial.each(f"{prefix}SUBSCRIBE", f"{prefix}SUBSCRIBE channel{{n}}:*")
        trial.some(publish, f"{publish} other{{n}} message", client=trial.connect())
        trial.each(f"{prefix}UNSUBSCRIBE", f"{prefix}UNSUBSCRIBE channel{{n}}:*")
    return run


def tracking_prefixes(trial: Trial) -> None:
    trial.prepare("HELLO 3")
    trial.once("CLIENT TRACKING with all prefixes", "CLIENT", "TRACKING", "ON", "BCAST", *trial.words("PREFIX prefix{n}:"))
    trial.few("CLIENT TRACKING with one more", "CLIENT TRACKING ON BCAST PREFIX further{n}:")
    trial.some("SET", "SET other{n} value", client=trial.connect())
    trial.once("CLIENT TRACKING OFF", "CLIENT", "TRACKING", "OFF")


def watched_keys(trial: Trial) -> None:
    trial.each("WATCH", "WATCH key{n}")
    trial.some("SET", "SET key{n} value", client=trial.connect())
    trial.once("UNWATCH", "UNWATCH")


def idle_clients(trial: Trial) -> None:
    clients = trial.connect_each("connect", "PING")
    trial.some("ACL SETUSER", "ACL SETUSER user{n} on")
    trial.some("ACL DELUSER", "ACL DELUSER user{n}")
    trial.some("CONFIG SET", "CONFIG SET slowlog-max-len {n}")
    trial.some("CLIENT UNBLOCK", "CLIENT UNBLOCK {n}")
    trial.some("CLIENT LIST ID", "CLIENT LIST ID {n}")
    trial.some("CLIENT KILL ID", "CLIENT KILL ID 99999{n}")
    trial.disconnect(clients)


def blocked_clients(key: str) -> Callable[[Trial], None]:
    def run(trial: Trial) -> None:
        clients = trial.connect_each("connect and BLPOP", f"BLPOP {key} 1000", blocks=True)
        trial.some("LPUSH", f"LPUSH {key} element")
        trial.disconnect(clients)
    return run


def blocked_consumers(trial: Trial) -> None:
    trial.prepare("XGROUP CREATE stream group 0 MKSTREAM")
    clients = trial.connect_each("connect and XREADGROUP", "XREADGROUP GROUP group consumer{n} COUNT 1 BLOCK 0 STREAMS stream >", blocks=True)
    trial.few("XADD", "XADD stream * field value")
    trial.disconnect(clients)


def clients_that_run(title: str, *templates: str) -> Callable[[Trial], None]:
    def run(trial: Trial) -> None:
        clients = trial.connect_each(f"connect and {title}", *templates)
        trial.some("SET", "SET key{n} value")
        trial.disconnect(clients)
    return run


def expiring_fields(trial: Trial) -> None:
    trial.each("HSETEX", "HSETEX hash EX 1000{n} FIELDS 1 field{n} value")
    trial.save_and_restart()
    trial.each("HPERSIST", "HPERSIST hash FIELDS 1 field{n}")


def databases(trial: Trial) -> None:
    trial.restart("start", options=["--databases", str(trial.count + 1)])
    trial.each("SELECT and SET", "SELECT {n}", "SET key value EX 1000")
    with trial.measuring("GET without a pipeline", len(trial.sample)):
        for _ in trial.sample:
            trial.client.must("GET", "key")
    trial.some("SWAPDB", "SWAPDB 1 {n}")
    trial.save_and_restart()
    trial.each("SELECT and FLUSHDB", "SELECT {n}", "FLUSHDB")


def search_indexes(trial: Trial) -> None:
    trial.prepare("MSET a 1 b 1 c 1 d 1")  # each new index has to scan the existing keys
    trial.each("FT.CREATE", "FT.CREATE index{n} PREFIX 1 document{n}: SCHEMA title TEXT")
    trial.each("FT.ALIASADD", "FT.ALIASADD alias{n} index{n}")
    trial.some("HSET", "HSET document{n}:1 title hello")
    trial.some("FT.SEARCH", "FT.SEARCH index{n} hello")
    trial.save_and_restart()
    trial.each("FT.DROPINDEX", "FT.DROPINDEX index{n}")


def search_aliases(trial: Trial) -> None:
    trial.prepare("FT.CREATE index SCHEMA title TEXT")
    trial.each("FT.ALIASADD", "FT.ALIASADD alias{n} index")
    trial.some("FT.SEARCH", "FT.SEARCH alias{n} hello")
    trial.save_and_restart()
    trial.each("FT.ALIASDEL", "FT.ALIASDEL alias{n}")


def search_terms(trial: Trial) -> None:
    trial.prepare("FT.CREATE index SCHEMA title TEXT")
    trial.each("FT.SYNUPDATE", "FT.SYNUPDATE index group{n} word{n} synonym{n}")
    trial.each("FT.DICTADD to one dictionary", "FT.DICTADD dictionary word{n}")
    trial.each("FT.DICTADD to a new dictionary", "FT.DICTADD dictionary{n} word")
    trial.each("FT.SUGADD", "FT.SUGADD suggestions word{n} 1")
    trial.some("FT.SEARCH", "FT.SEARCH index word{n}")
    trial.save_and_restart()
    trial.each("FT.DICTDEL", "FT.DICTDEL dictionary word{n}")
    trial.each("FT.SUGDEL", "FT.SUGDEL suggestions word{n}")


def time_series(trial: Trial) -> None:
    trial.each("TS.CREATE", "TS.CREATE series{n} LABELS kind sensor number {n}")
    trial.some("TS.QUERYINDEX", "TS.QUERYINDEX kind=sensor number={n}")
    trial.prepare_each("TS.CREATE average{n}")
    trial.each("TS.CREATERULE", "TS.CREATERULE series{n} average{n} AGGREGATION avg 10")
    trial.each("TS.ADD", "TS.ADD series{n} 1 1")
    trial.save_and_restart()
    trial.each("DEL", "DEL series{n}")


KINDS: dict[str, Callable[[Trial], None]] = {
    "users": users,
    "users in an ACL file": users_in_an_acl_file,
    "rules of one user": rules_of_one_user,
    "ACL LOG entries": acl_log_entries,
    "function libraries": libraries,
    "functions of one library": functions_of_one_library,
    "cached scripts": cached_scripts,
    "consumer groups": consumer_groups,
    "consumers": consumers,
    "stream producers": stream_producers,
    "channels": subscriptions("", "PUBLISH"),
    "channel patterns": subscriptions("P", "PUBLISH"),
    "shard channels": subscriptions("S", "SPUBLISH"),
    "tracking prefixes": tracking_prefixes,
    "watched keys": watched_keys,
    "idle clients": idle_clients,
    "clients blocked on one key": blocked_clients("list"),
    "clients blocked on a key each": blocked_clients("list{n}"),
    "blocked consumers": blocked_consumers,
    "clients that watch one key": clients_that_run("WATCH", "WATCH shared"),
    "subscribers of one channel": clients_that_run("SUBSCRIBE", "SUBSCRIBE shared"),
    "clients that track one key": clients_that_run("GET", "HELLO 3", "CLIENT TRACKING ON", "GET shared"),
    "clients that track a prefix each": clients_that_run("CLIENT TRACKING", "HELLO 3", "CLIENT TRACKING ON BCAST PREFIX prefix{n}:"),
    "clients that track one prefix": clients_that_run("CLIENT TRACKING", "HELLO 3", "CLIENT TRACKING ON BCAST PREFIX shared:"),
    "expiring hash fields": expiring_fields,
    "databases": databases,
    "search indexes": search_indexes,
    "search aliases": search_aliases,
    "synonyms, dictionaries and suggestions": search_terms,
    "time series": time_series,
}


def measure(server: support.Server, kind: str, count: int) -> dict[str, float]:
    """CPU microseconds by operation. The result is empty if the server lacks this kind of object."""
    configuration = Path(server.dir, "server.conf")
    configuration.write_text(f"maxclients {count + SPARE_CLIENTS}\n")
    server.command.insert(1, str(configuration))
    with ExitStack() as stack:
        trial = Trial(stack.enter_context(server), count, stack)
        try:
            KINDS[kind](trial)
        except UnknownCommand:
            return {}
        return trial.cpu_us


def cells(operation: str, few: dict[str, float], many: dict[str, float]) -> list[str]:
    if operation not in few:
        return ["", "", ""]
    return [f"{few[operation]:,.1f}", f"{many[operation]:,.1f}", f"{many[operation] / few[operation]:.1f}"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--slotwise", metavar="PATH", help="server binary (default: $SLOTWISE, else the release build)")
    add("--shards", type=positive, default=2, help="default: %(default)s")
    add("--only", metavar="REGEX", default="", help="measure only the kinds of objects that match")
    add("--counts", type=positive, nargs=2, default=[1000, 10_000], metavar=("FEW", "MANY"), help="default: 1000 10000")
    add("--without-redis", action="store_true", help="measure only Slotwise")
    options = parser.parse_args()
    few, many = options.counts
    print(f"| Objects | Operation | µs with {few:,} | µs with {many:,} | Growth | Redis, µs with {few:,} | Redis, µs with {many:,} | Redis, growth |")
    print("|---|---|--:|--:|--:|--:|--:|--:|")
    for kind in KINDS:
        if not re.search(options.only, kind):
            continue
        ours = [measure(support.slotwise(options.slotwise, options.shards), kind, count) for count in options.counts]
        theirs = [{} if options.without_redis else measure(support.redis(programs.peer("r8")), kind, count) for count in options.counts]
        for index, operation in enumerate(ours[0]):
            row = ["" if index else kind, operation, *cells(operation, *ours), *cells(operation, *theirs)]
            print("| " + " | ".join(row) + " |", flush=True)


if __name__ == "__main__":
    main()
