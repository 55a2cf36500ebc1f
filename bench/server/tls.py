"""Question: what does a request over TLS cost beside Redis's, and how many clients can connect in a second?

usage: bench/run.py tls [--quick] [--handshakes | --only REGEX] [--rounds N] [--slotwise PATH] [--redis PATH] [--benchmark PATH]

Both servers have one core, the load has another; they take turns, and each round gives one ratio. redis-server and
redis-benchmark must have been built with BUILD_TLS=yes, as Debian's are. CPU is that of all threads of the server.

Handshakes are those of `openssl s_time`, four at a time, with certificates of both kinds. A client spends as much on one as a
server, so the rate that a core can bear is what its CPU for each gives; the rate that was seen stands below it.
All processes get one OpenSSL configuration, which allows only X25519: otherwise each library has its own preference, and P-384
costs far more. The library's version matters too, so compare with a Redis on the system's OpenSSL, such as Debian's.
A ratio below 1 is better for CPU, above 1 for handshakes per second.
"""

import argparse
import os
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import programs
import support
from tls_kit import Authority, arguments

from bench.common.measure import run_command, server_cpu_ns

KEYS = 1_000_000
CLIENTS = 4  # that connect side by side
GROUP = "X25519"
OPENSSL_CONF = f"openssl_conf = init\n[init]\nssl_conf = ssl\n[ssl]\nsystem_default = tls\n[tls]\nGroups = {GROUP}\n"
# Title, requests, arguments of redis-benchmark.
WORKLOADS = [
    ("GET, 64 bytes, P=1", 150_000, ["-t", "get", "-d", "64", "-P", "1"]),
    ("SET, 64 bytes, P=1", 150_000, ["-t", "set", "-d", "64", "-P", "1"]),
    ("GET, 64 bytes, P=16", 1_000_000, ["-t", "get", "-d", "64", "-P", "16"]),
    ("SET, 64 bytes, P=16", 1_000_000, ["-t", "set", "-d", "64", "-P", "16"]),
    ("GET, 64 bytes, P=100", 4_000_000, ["-t", "get", "-d", "64", "-P", "100"]),
    ("SET, 64 bytes, P=100", 4_000_000, ["-t", "set", "-d", "64", "-P", "100"]),
    ("GET, 10 KB, P=1", 75_000, ["-t", "get", "-d", "10240", "-r", "1000"]),
    ("SET, 10 KB, P=1", 75_000, ["-t", "set", "-d", "10240", "-r", "1000"]),
]


def requests(server, options, place, cpus, count, words):
    """Microseconds of the server's CPU for a request."""
    command = [options.benchmark, "-p", str(server.tls_port), "-n", str(count), "-c", "50", "-q", "--tls", "--cacert",
               place / "ca.crt", "--cert", place / "client.crt", "--key", place / "client.key", *words]
    if "-r" not in words:
        command += ["-r", str(KEYS)]
    before = server_cpu_ns(server.pid)[0]
    status, output, *_ = run_command([str(word) for word in command], cpus)
    if status != 0 or "requests per second" not in output:
        raise SystemExit(f"redis-benchmark failed: {output[-500:]}")
    return (server_cpu_ns(server.pid)[0] - before) / 1000 / count


def handshakes(server, place, cpus, seconds):
    """Handshakes that a second of the server's CPU suffices for, and how many there were in a second."""
    command = ["openssl", "s_time", "-connect", f"127.0.0.1:{server.tls_port}", "-new", "-time", str(seconds),
               "-CAfile", place / "ca.crt", "-cert", place / "client.crt", "-key", place / "client.key"]
    before = server_cpu_ns(server.pid)[0]
    with ThreadPoolExecutor(CLIENTS) as pool:
        runs = list(pool.map(lambda _: run_command([str(word) for word in command], cpus), range(CLIENTS)))
    used = (server_cpu_ns(server.pid)[0] - before) / 1e9
    count = 0
    for _, output, *_ in runs:
        found = re.findall(r"(\d+) connections in \d+ real seconds", output)
        if not found:
            raise SystemExit(f"openssl s_time failed: {output[-500:]}")
        count += int(found[-1])
    return count / used, count / max(wall for _, _, wall, _ in runs)


def describe_handshake(server: support.Server, port: int, place: Path) -> str:
    """What the server negotiates, and its library. Exits unless the key exchange is GROUP."""
    command = ["openssl", "s_client", "-brief", "-connect", f"127.0.0.1:{port}", "-CAfile", "ca.crt", "-cert", "client.crt", "-key", "client.key"]
    output = subprocess.run(command, cwd=place, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60).stderr
    if GROUP.lower() not in output.lower():
        raise SystemExit(f"{server.name} did not negotiate {GROUP}: {output[-500:]}")
    negotiated = re.findall(r"^(?:Protocol version|Ciphersuite): (\S+)", output, re.M)
    library = re.findall(r"/\S*libssl\S*", Path(f"/proc/{server.pid}/maps").read_text())[:1]
    return f"{server.name}: {', '.join([*negotiated, GROUP, *library])}"


def row(title, ours, theirs, unit):
    ratios = [one / other for one, other in zip(ours, theirs)]
    print(f"{title:40} {statistics.median(ours):10.2f} {statistics.median(theirs):10.2f} {unit:4} "
          f"{statistics.median(ratios):6.2f}  ({min(ratios):.2f} to {max(ratios):.2f})", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quick", action="store_true", help="a tenth of the requests, one round")
    parser.add_argument("--handshakes", action="store_true", help="measure only the handshakes")
    parser.add_argument("--only", metavar="REGEX", default="", help="measure only the requests whose title matches")
    parser.add_argument("--slotwise")
    parser.add_argument("--redis", help="the reference, a Redis or a Valkey ($REDIS8, or the Redis 8.8 of tools/test.sh --all)")
    parser.add_argument("--benchmark", default="redis-benchmark")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    cpus = sorted(os.sched_getaffinity(0))
    own, load = {cpus[0]}, {cpus[-1]}
    rounds, part = (1, 10) if options.quick else (options.rounds, 1)
    place = Path(tempfile.mkdtemp(prefix="tls-", dir=support.scratch_root()))
    (place / "openssl.cnf").write_text(OPENSSL_CONF)
    os.environ["OPENSSL_CONF"] = str(place / "openssl.cnf")
    authority = Authority(place)
    authority.sign("server")
    authority.sign("rsa", kind="rsa")
    authority.sign("client")

    def pair(certificate, *extra):
        servers = []
        for make, path in [(support.slotwise, options.slotwise), (support.redis, options.redis or programs.peer("r8"))]:
            port = support.free_port()
            servers.append(make(path, extra=[*arguments(place, certificate, port=port), *extra], cpus=own))
            servers[-1].tls_port = port
        return [server.start() for server in servers]

    print(f"{'':40} {'slotwise':>10} {'redis':>10}      {'ratio':>6}")
    servers = pair("server")
    try:
        for server in servers:
            print(describe_handshake(server, server.tls_port, place), file=sys.stderr)
        for server in [] if options.handshakes else servers:
            load_words = ["-t", "set", "-d", "64", "-P", "100"]
            requests(server, options, place, load, 3 * KEYS // part, load_words)
        for title, count, words in [] if options.handshakes else WORKLOADS:
            if not re.search(options.only, title):
                continue
            used = [[], []]
            for turn in range(rounds):
                for at in ([0, 1], [1, 0])[turn % 2]:
                    used[at].append(requests(servers[at], options, place, load, count // part, words))
            row(f"CPU, {title}", *used, "us")
    finally:
        [server.stop() for server in servers]
    for kind, certificate in [] if options.only else [("ECDSA", "server"), ("RSA", "rsa")]:
        servers = pair(certificate, "--tls-session-caching", "no")
        able, seen = [[], []], [[], []]
        try:
            for turn in range(rounds):
                for at in ([0, 1], [1, 0])[turn % 2]:
                    of_cpu, of_time = handshakes(servers[at], place, load, 1 if options.quick else 2)
                    able[at].append(of_cpu)
                    seen[at].append(of_time)
        finally:
            [server.stop() for server in servers]
        row(f"Handshakes per second of CPU, {kind}", *able, "")
        row(f"Handshakes per second seen, {kind}", *seen, "")
    shutil.rmtree(place, ignore_errors=True)


if __name__ == "__main__":
    sys.exit(main())
