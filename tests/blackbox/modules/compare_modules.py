"""Compares Slotwise with a Redis 8 that has its modules: replies in both protocols, the resulting data, and replication each way.

    SLOTWISE=target/debug/slotwise PYTHONPATH=tests/blackbox/harness python3 tests/blackbox/modules/compare_modules.py 127.0.0.1:6379

That Redis must be empty and disposable: it is flushed, reconfigured and made a replica. The exit status is 1 if anything differs.
"""

import argparse
import collections
import ipaddress
import itertools
import json
import lzma
import random
import sys

import module_search
import module_types
from module_replies import as_map, difference, intention
from module_templates import CURSOR
from support import ROOT, Client, slotwise, wait_until

RECORDING = ROOT / "tests" / "blackbox" / "stored" / "modules-8.8.0.json.xz"
FAMILIES = {it.__name__: it for it in (
    module_types.documents, module_types.bloom, module_types.cuckoo, module_types.count_min, module_types.top_k, module_types.t_digest,
    module_types.series, module_types.suggestions, module_search.matches, module_search.ranking, module_search.scorers, module_search.hybrid,
    module_search.aggregation, module_search.cursors, module_search.spelling, module_search.summaries, module_search.shapes,
    module_search.index_life,
)}


def episodes(family, seed, commands):
    """Yields named episodes with at least this many commands in all."""
    for number in itertools.count():
        episode = FAMILIES[family](random.Random(f"{family} {seed} {number}"))
        yield f"{family} {number}", episode
        commands -= len(episode.commands)
        if commands <= 0:
            return


def info(client):
    return dict(line.split(":", 1) for line in client.must("INFO", "replication", "stats").decode().splitlines() if ":" in line)


def replies(client, commands):
    """Yields the value and the bytes of each reply."""
    cursor = 0
    for command in commands:
        client.send(*(cursor if it == CURSOR else it for it in command))
        reply, raw = client.read()
        if "WITHCURSOR" in command:
            cursor = reply.value()[1]
        yield reply.value(), raw


def compare(ours, theirs, commands, transcript):
    for command, (reply, _), (expected, raw) in zip(commands, replies(ours, commands), replies(theirs, commands)):
        found = difference(command, reply, expected)
        # Intended differences are all in reads, so a replay can leave those out.
        if not (found and intention(found)):
            transcript.append([[it if isinstance(it, str) else {"hex": it.hex()} for it in command], raw.decode("latin-1")])
        if found:
            yield found


def compare_replies(ours, theirs, drawn, recording):
    for resp, (name, episode) in zip(itertools.cycle((2, 3)), drawn):
        for client in ours, theirs:
            client.must("HELLO", resp)
        recording.append({"resp": resp, "exchanges": []})
        for found in compare(ours, theirs, [["FLUSHALL"], *episode.commands, *episode.checks], recording[-1]["exchanges"]):
            yield f"{name}, RESP{resp}: {found}"


def compare_replication(ours, theirs, drawn, is_ours_primary):
    """The first episode reaches the replica by a full sync, and the others as a stream of commands."""
    primary, replica = (ours, theirs) if is_ours_primary else (theirs, ours)

    def has_caught_up():
        state = info(replica)
        return state["master_link_status"] == "up" and state["slave_repl_offset"] == info(primary)["master_repl_offset"]

    try:
        for name, episode in drawn:
            name += " to Redis" if is_ours_primary else " from Redis"
            errors = info(replica)["unexpected_error_replies"]
            primary.pipeline([["FLUSHALL"], *episode.commands, ["COPY", "a", "c", "REPLACE"]])
            replica.must("REPLICAOF", *primary.socket.getpeername()[:2])
            primary.must("SET", "last", name)
            wait_until(lambda: has_caught_up() and replica.call("GET", "last") == name.encode(), 60, "the replica")
            yield from (f"{name}: {found}" for found in compare(ours, theirs, episode.checks, []))
            # Redis also counts an error within the reply of BF.MADD.
            if not is_ours_primary and info(replica)["unexpected_error_replies"] != errors:
                yield f"{name}: a command failed on the replica"
    finally:
        replica.must("REPLICAOF", "NO", "ONE")


def connect(address):
    host, _, port = address.rpartition(":")
    host = "127.0.0.1" if host in ("", "localhost") else host.strip("[]")
    if not ipaddress.ip_address(host).is_loopback:
        sys.exit("The address must be on loopback.")
    client = Client((host, int(port)))
    if missing := {b"ReJSON", b"bf", b"timeseries", b"search"} - {as_map(it)[b"name"] for it in client.must("MODULE", "LIST")}:
        sys.exit(f"That server lacks modules: {b', '.join(sorted(missing)).decode()}.")
    if b"keys=" in client.must("INFO", "keyspace") or client.must("FT._LIST"):
        sys.exit("That server has data, which this comparison would delete.")
    return client


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("address", help="of Redis, as HOST:PORT")
    parser.add_argument("--families", nargs="+", choices=FAMILIES, default=list(FAMILIES))
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--commands", type=int, default=5000, help="per family (default: %(default)s)")
    parser.add_argument("--no-replication", action="store_true")
    parser.add_argument("--record", action="store_true", help="store Redis's replies for test_module_replies.py")
    options = parser.parse_args()
    recording, differences = {}, 0
    with connect(options.address) as theirs, slotwise(shards=4) as server, server.client() as ours:
        try:
            for client in ours, theirs:
                client.must("CONFIG", "SET", "repl-diskless-sync-delay", 0, "search-timeout", 60_000, "save", "")
            for family in options.families:
                drawn = list(episodes(family, options.seed, options.commands))
                found = list(compare_replies(ours, theirs, drawn, recording.setdefault(family, [])))
                for is_ours_primary in () if options.no_replication else (False, True):
                    found += compare_replication(ours, theirs, drawn, is_ours_primary)
                intended = collections.Counter(filter(None, map(intention, found)))
                found = [it for it in found if not intention(it)]
                print(*found, f"{family}: {len(found)} differences in {sum(len(it.commands) for _, it in drawn)} commands", sep="\n", flush=True)
                for reason, count in intended.items():
                    print(f"    and {count} because {reason}")
                differences += len(found)
        finally:
            theirs.must("FLUSHALL")
    if options.record:
        RECORDING.write_bytes(lzma.compress(json.dumps(recording).encode()))
    return int(differences > 0)


if __name__ == "__main__":
    sys.exit(main())
