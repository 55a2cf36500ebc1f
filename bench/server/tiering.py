"""Cold values: memory and throughput with compression, and the disk tier beside Kvrocks and memcached with extstore.

`compression` stores each line of --records as a string. `disk` stores random values of 1,000 bytes, five times as much as --memory.
The load is GETs from memtier_benchmark with 50 connections; Zipf has the exponent 0.99. Servers alternate, and the figures are medians.
Slotwise bypasses the page cache. To limit the peers' page cache too, pass a memory cgroup under which groups can be created.
"""

import argparse
import json
import os
import random
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import ports
import programs
from process_kit import answers, info_number
from support import Server, encode, load_pipelined, redis, scratch_root, slotwise, wait_until

from bench.common.measure import rss_bytes

MIB = 1 << 20
PREFIX = "user:session:"
VALUE_BYTES = 1000
HOT_KEYS = 10_000
ZIPF = ("--key-pattern=Z:Z", "--key-zipf-exp=0.99")


@dataclass
class Target:
    name: str
    port: int
    pid: int
    protocol: str = "redis"

    def cpu_us(self) -> float:
        fields = Path(f"/proc/{self.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return 1e6 * (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


class Bench:
    def __init__(self, options: argparse.Namespace, stack: ExitStack) -> None:
        self.options, self.stack = options, stack
        self.scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=scratch_root())))

    def slotwise(self, name: str, *extra: str) -> Server:
        return self.stack.enter_context(slotwise(shards=self.options.shards, extra=extra, name=name))

    def peer(self, target: Target, command: list[str]) -> Target:
        """Starts another server, with 1.2 times --memory in its cgroup."""
        if self.options.cgroup:
            group = self.options.cgroup / f"{target.name}-{os.getpid()}"
            group.mkdir()
            self.stack.callback(group.rmdir)
            limit = next(it for it in (group / "memory.max", group / "memory.limit_in_bytes") if it.exists())
            limit.write_text(str(self.options.memory * MIB * 6 // 5))
            command = ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(group / "cgroup.procs"), *command]
        process = self.stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL))
        self.stack.callback(process.kill)
        target.pid = process.pid
        return target

    def memtier(self, target: Target, keys: int, *extra: str) -> list[str]:
        return [self.options.memtier, "-s", "127.0.0.1", "-p", str(target.port), "-P", target.protocol, "-t", "1", "-c", "50", "--ratio=0:1",
                f"--key-prefix={PREFIX}", "--key-minimum=1", f"--key-maximum={keys}", "--distinct-client-seed", "--randomize",
                f"--test-time={self.options.seconds}", "--hide-histogram", *extra]

    def measure(self, target: Target, keys: int, *extra: str) -> tuple[float, ...]:
        """Requests per second, CPU microseconds per request, p99 in milliseconds, and the percentage of misses."""
        report, before = self.scratch / "report.json", target.cpu_us()
        subprocess.run(self.memtier(target, keys, *extra, f"--json-out-file={report}"), check=True, capture_output=True)
        gets = json.loads(report.read_text())["ALL STATS"]["Gets"]
        rate, cpu = gets["Ops/sec"], (target.cpu_us() - before) / gets["Count"]
        return rate, cpu, gets["Percentile Latencies"]["p99.00"], 100 * gets["Misses/sec"] / rate

    def compare(self, title: str, targets: list[Target], keys: int, *extra: str) -> None:
        _warm_up, *rounds = ([self.measure(it, keys, *extra) for it in targets] for _ in range(1 + self.options.rounds))
        for target, results in zip(targets, zip(*rounds, strict=True), strict=True):
            rate, cpu, p99, misses = map(statistics.median, zip(*results, strict=True))
            print(f"{title:22} {target.name:12} {rate:9,.0f}/s {cpu:6.2f} µs CPU  p99 {p99:6.2f} ms  {misses:.1f} % misses  "
                  f"{rss_bytes(target.pid) / MIB:.0f} MB resident", flush=True)


def target_of(server: Server) -> Target:
    return Target(server.name, server.port, server.pid)


def store(port: int, values: Iterator[bytes]) -> None:
    load_pipelined(("127.0.0.1", port), (encode("SET", f"{PREFIX}{n}", it) for n, it in enumerate(values, 1)), 5, batch=500)


def random_values(count: int) -> Iterator[bytes]:
    generator = random.Random(1)
    return (generator.randbytes(VALUE_BYTES) for _ in range(count))


def compression(bench: Bench) -> None:
    records, keys = bench.options.records.read_bytes().splitlines(), bench.options.keys
    print(f"{keys:,} keys from {len(records):,} records of {statistics.mean(map(len, records)):.0f} bytes")
    servers = [bench.slotwise("compressed", "--value-compression", "yes"), bench.slotwise("plain"),
               bench.stack.enter_context(redis(programs.peer("r8")))]

    def print_memory(title: str) -> None:
        print(title, {it.name: info_number(it.client(), "memory", "used_memory") // keys for it in servers})

    for server in servers:
        store(server.port, (records[n % len(records)] for n in range(keys)))
    client = servers[0].client()
    wait_until(lambda: info_number(client, "tiering", "tier_compressed_values") > 0.99 * keys, 120, "compression")
    print_memory("Bytes per key")
    targets = [target_of(it) for it in servers]
    bench.compare("Zipf, pipelines of 16", targets[:2], keys, *ZIPF, "--pipeline=16")
    bench.compare("Zipf", targets, keys, *ZIPF)
    print_memory("Bytes per key after the reads")
    print(*client.must("INFO", "tiering").decode().split()[2:])


def kvrocks(bench: Bench, keys: int) -> Target:
    port, memory = ports.free_port(), bench.options.memory
    (bench.scratch / "kvrocks.conf").write_text(
        f"port {port}\nbind 127.0.0.1\ndir {bench.scratch}/kvrocks\nworkers 8\n"
        f"rocksdb.block_cache_size {memory // 2}\nrocksdb.write_buffer_size {memory // 8}\nrocksdb.max_write_buffer_number 2\n")
    target = bench.peer(Target("Kvrocks", port, 0), [bench.options.kvrocks, "-c", str(bench.scratch / "kvrocks.conf")])
    wait_until(lambda: answers(port), 30, "Kvrocks")
    store(port, random_values(keys))
    return target


def extstore(bench: Bench, keys: int) -> Target:
    port, memory = ports.free_port(), bench.options.memory
    target = bench.peer(Target("extstore", port, 0, "memcache_text"), [
        bench.options.memcached, "-l", "127.0.0.1", "-p", str(port), "-u", os.environ.get("USER", "root"), "-m", str(memory),
        "-t", str(bench.options.shards), "-o", f"ext_path={bench.scratch}/extstore:{10 * memory}M,ext_threads=8,ext_max_sleep=10000",
        "-o", "slab_automove_window=3,slab_automove_freeratio=0.2,ext_recache_rate=20"])
    time.sleep(1)
    with socket.create_connection(("127.0.0.1", port)) as connection, connection.makefile("rb") as replies:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for n, value in enumerate(random_values(keys), 1):
            connection.sendall(f"set {PREFIX}{n} 0 0 {VALUE_BYTES} noreply\r\n".encode() + value + b"\r\n")
            if n % 1000 == 0:  # it has no backpressure, and evicts what it cannot write in time
                connection.sendall(b"version\r\n")
                replies.readline()
                time.sleep(0.03)
    return target


def disk(bench: Bench) -> None:
    options = bench.options
    keys = 5 * options.memory * MIB // VALUE_BYTES
    tiered = bench.slotwise("tiered", "--maxmemory", f"{options.memory}mb", "--tier-dir", ".", "--tier-max-size", f"{10 * options.memory}mb")
    plain, ours, client = bench.slotwise("plain"), target_of(tiered), tiered.client()
    peers = [start(bench, keys) for start, path in ((kvrocks, options.kvrocks), (extstore, options.memcached)) if path]
    for server in (tiered, plain):
        store(server.port, random_values(keys))
    bench.compare("Uniform", [ours, *peers], keys)
    bench.compare("Zipf", [ours, *peers], keys, *ZIPF)
    bench.compare("Hot, pipelines of 16", [ours, target_of(plain)], HOT_KEYS, "--pipeline=16")
    bench.compare("Hot", [ours, target_of(plain)], HOT_KEYS)
    for delay_ms in (0, 10):
        client.must("CONFIG", "SET", "tier-read-delay", 1000 * delay_ms)
        cold_reads = bench.memtier(ours, keys, "--rate-limiting=50", f"--test-time={(1 + options.rounds) * (1 + options.seconds)}")
        with subprocess.Popen(cold_reads, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as readers:
            bench.compare(f"Hot, {delay_ms} ms read delay", [ours], HOT_KEYS, "-c", "4")
            readers.kill()
    print(*client.must("INFO", "tiering").decode().split()[2:])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--memtier", default="memtier_benchmark", metavar="PATH")
    parser.add_argument("--shards", type=int, default=len(os.sched_getaffinity(0)))
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=2, help="duration of one measurement (default: %(default)s)")
    parts = parser.add_subparsers(required=True)
    part = parts.add_parser("compression")
    part.set_defaults(run=compression)
    part.add_argument("--records", type=Path, required=True, metavar="FILE")
    part.add_argument("--keys", type=int, default=500_000)
    part = parts.add_parser("disk")
    part.set_defaults(run=disk)
    part.add_argument("--memory", type=int, default=256, metavar="MB")
    part.add_argument("--kvrocks", metavar="PATH")
    part.add_argument("--memcached", metavar="PATH")
    part.add_argument("--cgroup", type=Path, metavar="DIRECTORY")
    options = parser.parse_args()
    with ExitStack() as stack:
        options.run(Bench(options, stack))


if __name__ == "__main__":
    main()
