"""The wording of the performance page. Nothing here measures: the page is a function of the saved results.

Each section says what is measured and why it matters, then shows its tables, and ends with the caveats.
"""

import re
import statistics
import textwrap
from collections.abc import Callable
from typing import NamedTuple

from bench.common import paired
from bench.queues.job_queues import LIBRARIES
from bench.report import fixed_rate, interference, persistence, shard_cost, stalls, workloads
from bench.report.cost_chart import cost_chart
from bench.report.samples import DRAGONFLY, REDIS, SLOTWISE, VALKEY, Conditions, Results, Rounds, Samples
from bench.report.sections import CHART_POINTS_MIN, NODE_TIMEOUT_MS
from bench.report.tables import Comparison, number, printed_ratio, ratio_cell, table, with_direction
from bench.throughput.scaling import warm_up_seconds
from bench.throughput.scaling_chart import Curve, Point, chart
from bench.throughput.scaling_plan import BUSY_SHARE
from bench.throughput.scaling_rows import VALUE

SCALING_CHART, COST_CHART = CHART_FILES = "scaling.svg", "shard-cost.svg"
LINE_WIDTH = 150
UNBREAKABLE = re.compile(r"\[[^]]*\]|`[^`]*`|\d (?:%|(?:s|KB|MB)\b)")
HOW_TO_READ = "How to read the tables"
SETUP = "The machine and the settings"
MEASURE_YOUR_OWN = "Measure your own machine"
RATE, CPU = "Requests per second", "CPU time per request"


class Chart(NamedTuple):
    file: str
    description: str
    svg: str

    def __str__(self) -> str:
        return f"![{self.description}]({self.file})"


Part = str | Comparison | Chart  # a string is Markdown


def paragraph(text: str) -> str:
    """Wraps the text anew. No line ends within a link, within code, or between a number and its unit."""
    joined = UNBREAKABLE.sub(lambda match: match[0].replace(" ", "\0"), " ".join(text.split()))
    return textwrap.fill(joined, LINE_WIDTH, break_long_words=False, break_on_hyphens=False).replace("\0", " ")


def bullets(*items: str) -> str:
    return "\n".join("- " + paragraph(item).replace("\n", "\n  ") for item in items)


def product(conditions: Conditions, server: str) -> str:
    return f"{server.title()} {conditions.versions[server]}"


def rows(samples: Samples, figure: str, titles: dict[str, str]) -> dict[str, Rounds]:
    """One figure of each workload that `titles` names, by title."""
    return {title: samples[name][figure] for name, title in titles.items()}


def rate_and_cpu(samples: Samples, titles: dict[str, str], context: str = "") -> list[Part]:
    return [Comparison(RATE, rows(samples, "rate", titles), f"{RATE}{context}: {{}}", is_rate=True),
            Comparison(CPU, rows(samples, "cpu_us", titles), f"{CPU}{context}: {{}}")]


def without_dragonfly(conditions: Conditions, reason: str) -> list[Part]:
    """If the run had no Dragonfly at all, the introduction says so once."""
    return [paragraph(f"Dragonfly was not measured here, because {reason}.")] if DRAGONFLY in conditions.versions else []


def note_if_faster(comparisons: list[tuple[list[float], list[float]]], feature: str) -> list[Part]:
    """Each comparison has Slotwise's rates with and without a feature that only adds work. A clear gain would puzzle the reader."""
    if all(printed_ratio(*rates).verdict(is_rate=True) != "better" for rates in comparisons):
        return []
    return [paragraph(f"""
        In this run, a rate came out higher with {feature} than without it. Since {feature} only adds work, something else limited that rate, such
        as the load generator with which the server shares its CPUs. Do not expect such a gain.""")]


def throughput(samples: Samples, conditions: Conditions) -> list[Part]:
    titles = {
        "get-one-client": "GET from one client", "get": "GET", "get-pipelined": "GET in pipelines of 16", "set-pipelined": "SET in pipelines of 16",
        "mget": "MGET of 10 keys", "mset-pipelined": "MSET of 10 keys in pipelines of 16", "eval-pipelined": "EVAL on one key in pipelines of 16",
    }
    absolute = [[titles[name], number(statistics.median(rates))] for name, rates in samples["slotwise-alone"]["rate"].items()]
    return [
        paragraph(f"""
            This section measures the everyday work of a cache: small requests, without persistence. The server holds {conditions.keys:,} keys with
            values of {len(VALUE)} bytes. Unless a row says otherwise, {workloads.CLIENTS} clients each send one request or one pipeline, and wait
            for the replies before they send the next. The first table compares the request rates. The second compares the CPU time that the
            server spends on a request, which tells you how much hardware a given load needs."""),
        *rate_and_cpu(samples, titles),
        paragraph("""
            The load generator shares the CPUs with the server, and can limit the rate of every server alike, above all without pipelines. Where
            it does, the CPU time says more about the server than the rate does. Redis and Valkey each ran twice, with one I/O thread and with one
            I/O thread per CPU, and each cell uses the setting that was better for the peer. With one client, they ran only with one I/O thread."""),
        paragraph("""
            For a sense of scale, these are Slotwise's absolute rates on this machine. The three loads took turns within each round, so you
            can compare them with each other."""),
        table(["Load", with_direction(RATE, is_rate=True)], absolute),
    ]


def large_values(samples: Samples, conditions: Conditions) -> list[Part]:
    titles = {
        "get-4k": "GET of 4 KB", "get-4k-pipelined": "GET of 4 KB in pipelines of 16", "get-32k": "GET of 32 KB",
        "set-4k": "SET of 4 KB", "set-4k-pipelined": "SET of 4 KB in pipelines of 16", "set-32k": "SET of 32 KB",
        "set-4k-always": "SET of 4 KB with `appendfsync always`", "set-32k-always": "SET of 32 KB with `appendfsync always`",
    }
    dragonfly = " Dragonfly was not measured in those two rows, because it has no AOF." if DRAGONFLY in conditions.versions else ""
    return [
        paragraph(f"""
            Cached pages, sessions and JSON documents often take several kilobytes. With such values, a server spends most of its time copying
            bytes, so the results for small values do not carry over. Here {workloads.CLIENTS} clients read or write values of 4 KB and 32 KB,
            in a data set of up to {workloads.DATA_BYTES_MAX >> 20} MB. As before, each cell uses the number of I/O threads that was
            better for the peer. In the rows with the append-only file (AOF), Redis and Valkey have their default of one I/O thread."""),
        *rate_and_cpu(samples, titles),
        paragraph(f"""
            In the last two rows, each reply waits until its value is on disk. Those rows depend heavily on
            the disk, so measure your own before you rely on them.{dragonfly} [More benchmarks](reference/benchmarks.md#value-sizes) has other
            sizes, up to 256 KB."""),
    ]


def durable_writes(samples: Samples, conditions: Conditions) -> list[Part]:
    titles = {
        "set-pipelined": "SET in pipelines of 16, `appendfsync everysec`",
        "set-pipelined-replica": "SET in pipelines of 16, `appendfsync everysec`, with a replica",
        "job-replica": "Job script from 10 clients, `appendfsync everysec`, with a replica",
        "set-always": "SET, `appendfsync always`",
        "set-pipelined-always": "SET in pipelines of 16, `appendfsync always`",
        "mset-always": "MSET of 10 keys from 4 clients, `appendfsync always`",
    }
    return [
        paragraph(f"""
            A server whose data must survive a restart logs every write to the [append-only file](persistence.md#append-only-file) (AOF). Here
            all servers have the AOF on, and each row names its `appendfsync` policy. Redis and Valkey have their default of one I/O thread.
            The keys, the values and the {workloads.CLIENTS} clients
            are those of [Throughput](#throughput). The job script adds a job as a queue library would: it runs INCR, then HSET on a key whose
            name it computes, and then ZADD."""),
        *rate_and_cpu(samples, titles, " with the append-only file"),
        paragraph("""
            With `always`, a reply waits until the write is on disk. That does not have to make the disk the limit, because all three servers
            cover the writes of many clients with one fsync (group commit). The fewer the clients and the slower the disk, the more the time of
            an fsync decides the rate. In the rows with a replica, the CPU time includes the replica's."""),
        *without_dragonfly(conditions, "it has no AOF"),
    ]


def aof_cost(samples: Samples, conditions: Conditions) -> list[Part]:
    loads = {"saturated": f"SET from {workloads.CLIENTS} clients in pipelines of {workloads.SATURATING_DEPTH}", "one-client": "SET from one client"}
    lines = []
    compared_rates = []
    for name, title in loads.items():
        rates, cpu = samples[name]["rate"], samples[name]["cpu_us"]
        for policy in ("everysec", "always"):
            lines.append([f"{title}, `{policy}`", ratio_cell(rates[policy], rates["off"], is_rate=True), ratio_cell(cpu[policy], cpu["off"], is_rate=False)])
            compared_rates.append((rates[policy], rates["off"]))
    return [
        paragraph("""
            This section helps you decide whether to turn on the AOF, and with which `appendfsync` policy. It compares Slotwise with itself: each
            ratio divides the figure with the AOF by the figure without it, from the same rounds."""),
        table(["With the AOF, relative to Slotwise without it", with_direction(RATE, is_rate=True), with_direction(CPU, is_rate=False)], lines),
        paragraph("""
            The two loads are extremes. Long pipelines keep the server busy, so they show the work of logging, and each fsync covers many
            writes. A single client without pipelines shares its fsync with nobody, so with `always` it waits for the disk on every request."""),
        *note_if_faster(compared_rates, "the AOF"),
    ]


def job_queues(samples: Samples, conditions: Conditions) -> list[Part]:
    if not samples:
        return ["This section was not measured, because no job queue library was installed."]
    titles = {name: f"{LIBRARIES[name].title} {conditions.library_versions[name]}" for name in samples}
    return [
        paragraph(f"""
            Job queues are a common use of Redis, and their traffic differs from a benchmark's: it has scripts, transactions and blocking
            commands, with pauses in between. Here the real libraries run with their default settings, against servers with the AOF. One
            producer adds trivial jobs, and {workloads.WORKERS} workers process them. These clients limit the rate of jobs, so the table compares
            the CPU time that the server spends on each job."""),
        Comparison("CPU time per job", rows(samples, "cpu_us", titles), "Server's CPU time per job of the queue library {}"),
        paragraph("""
            The servers are lightly loaded, so the CPU time includes waking up for each request. [More
            benchmarks](reference/benchmarks.md#application-patterns) explains how such traffic runs on several shards."""),
        *without_dragonfly(conditions, "it has no AOF"),
    ]


def latency(samples: Samples, conditions: Conditions) -> list[Part]:
    titles = {"median_us": "Median latency", "p99_us": "99th percentile of the latency", "primary_cpu_us": "Primary's CPU time per request",
              "replica_cpu_us": "Replica's CPU time per request"}
    plain, wait = ({title: samples[mode][figure] for figure, title in titles.items()} for mode in ("plain", "wait"))
    load = f"{fixed_rate.REQUESTS_PER_SECOND:,} SETs per second"
    return [
        paragraph(f"""
            Most servers in production run far below their limit. What matters then is how long a request takes, and how much CPU time the
            light load uses. Here a primary with the AOF and a replica receives {load}, with values of {fixed_rate.VALUE_BYTES} bytes, over 50
            connections. In the second table, `WAIT 1 0` follows each SET, so the client also waits until the replica has the write."""),
        Comparison("Microseconds", plain, f"{{}} at {load}, with the AOF and a replica", shows_median=True),
        Comparison("Time with WAIT", wait, f"{{}} at {load}, each followed by WAIT"),
        paragraph("""
            Latency counts from the moment at which a request was due, so a pause of the server also counts against the requests behind it. The
            99th percentile rests on the few slowest requests of each sample, so expect a wide interval. A request takes much more CPU time here
            than under full load, because the server has to wake up and write the AOF for nearly every request."""),
        *without_dragonfly(conditions, "it has no AOF"),
    ]


def long_commands(samples: Samples, conditions: Conditions) -> list[Part]:
    size = f"{stalls.STRING_BYTES_PER_ELEMENT * conditions.elements / 1e6:g} MB"
    titles = {name: name.upper() for name in samples} | {"spop": "SPOP of a tenth of a set", "set": f"SET of {size}", "get": f"GET of {size}"}
    has_gap = DRAGONFLY in conditions.versions and any(DRAGONFLY not in figures["wait_ms"] for figures in samples.values())
    gap = " Dragonfly was not measured where it refused the command or returned a different number of elements." if has_gap else ""
    return [
        paragraph(f"""
            In Redis, one command on a large key makes every other client wait. Slotwise runs [long
            commands](reference/execution.md#long-commands) incrementally, and serves other keys in between. Here one client runs a command on
            {conditions.elements:,} elements, or on one large string, while four other connections read small keys. The first table shows the
            longest time for which one of those reads waited. The second shows how long the large command itself took."""),
        Comparison("Longest wait of other clients, in ms", rows(samples, "wait_ms", titles), "Longest wait of other clients during a large {}",
                   shows_median=True),
        Comparison("Duration of the command, in ms", rows(samples, "command_ms", titles), "Duration of a large {}", shows_median=True),
        paragraph(f"""
            SPOP is not one of the long commands, so requests for its shard wait until it has ended. A sample ends when the reply has arrived, so
            it leaves out work that a server does afterwards, such as freeing memory.{gap}"""),
    ]


def memory(samples: Samples, conditions: Conditions) -> list[Part]:
    titles = {
        "strings": "String of 64 bytes", "strings-ttl": "String of 64 bytes with a TTL", "hashes": "Hash of 5 fields",
        "set": "Member of one large set", "sorted-set": "Member of one large sorted set", "lists": "Element of a list of 3",
    }
    return [
        paragraph(f"""
            Memory usually decides what an in-memory server costs. For each row, a new server stores {conditions.elements:,} items, and the growth
            of its resident memory is divided by that number. The figure therefore includes the key, the value and all overhead. The names of
            keys, members and list elements have 13 to 17 bytes."""),
        Comparison("Bytes per item", rows(samples, "bytes", titles), "Memory per item: {}", shows_median=True),
        paragraph("""
            Memory use does not depend on the speed of the machine, so each row was measured once, and its verdict rests on the ratio alone.
            Allocators round sizes up, so the ratios change with the length of your keys and values. The rounding can also hide a small addition,
            such as a TTL."""),
    ]


def snapshots(samples: Samples, conditions: Conditions) -> list[Part]:
    titles = {
        "bgsave_s": "Duration of BGSAVE, in seconds", "longest_write_ms": "Slowest write during BGSAVE, in ms",
        "extra_memory_percent": "Growth of the memory during BGSAVE, in percent", "full_sync_s": "Full sync of a new replica, in seconds",
        "snapshot_startup_s": "Startup from a snapshot, in seconds", "aof_startup_s": "Startup from the AOF, in seconds",
    }
    return [
        paragraph(f"""
            These operations decide how much spare memory a server needs, and how soon it is back after a restart. The server holds
            {conditions.elements:,} strings of {len(persistence.VALUE)} bytes. During BGSAVE and during the full sync, a client overwrites
            {persistence.WRITES_PER_SECOND:,} random keys per second, because writes are what makes a snapshot take extra memory."""),
        Comparison("Time or memory", {title: samples["strings"][figure] for figure, title in titles.items()}, "{}", shows_median=True),
        paragraph("""
            A full sync is timed from the REPLICAOF command until the replica has loaded the data. The AOF holds one SET for each key. The files
            are in the page cache at startup, so a startup after a reboot also has to wait for the disk."""),
        *without_dragonfly(conditions, "it has no AOF, and uses a snapshot format and a replication protocol of its own"),
    ]


def failovers(samples: Samples, conditions: Conditions) -> list[Part]:
    titles = {"killed": "Primary killed", "paused": "Primary paused",
              "killed-lossless": "Primary killed, Slotwise in lossless mode", "paused-lossless": "Primary paused, Slotwise in lossless mode"}
    return [
        paragraph(f"""
            When a primary fails, its keys cannot be written until a replica takes over. This section measures that gap in an idle cluster of
            three primaries and three replicas, with `cluster-node-timeout {NODE_TIMEOUT_MS}`. The time runs from the fault until the replica
            accepts a write. A killed primary stands for a crash, which closes its connections. A paused primary stands for a frozen host, which
            only falls silent."""),
        Comparison("Seconds without writes", rows(samples, "seconds", titles), "Duration of a cluster failover: {}", shows_median=True),
        paragraph(f"""
            Only Slotwise's [lossless mode](failover.md) guarantees that a failover keeps every acknowledged write. That mode detects a fault
            with a shorter [timeout of its own](failover.md#timeouts), while Redis and Valkey keep the same node timeout in all rows. Every
            failover needs a new cluster, so this section has fewer rounds ({len(samples["killed"]["seconds"][SLOTWISE])}), and the clusters of
            a round run at the same time."""),
        *without_dragonfly(conditions, "its clusters rely on an external manager for failover"),
    ]


def waiting(samples: Samples, conditions: Conditions) -> list[Part]:
    loads = {"one-client": "one client", "many-clients": "50 clients", "pipelined": "50 clients in pipelines of 16"}
    modes = {"plain": "without waiting", "wait": "with WAIT", "lossless": "in lossless mode"}
    titles = {f"{load}-{mode}": f"SET from {clients}, {how}" for load, clients in loads.items() for mode, how in modes.items()}

    def with_and_without(load: str, mode: str) -> tuple[list[float], list[float]]:
        return samples[f"{load}-{mode}"]["rate"][SLOTWISE], samples[f"{load}-plain"]["rate"][SLOTWISE]

    waits = ("wait", "lossless")
    costs = [[f"SET from {clients}", *(ratio_cell(*with_and_without(load, mode), is_rate=True) for mode in waits)] for load, clients in loads.items()]
    return [
        paragraph("""
            In [lossless mode](failover.md), a primary replies to a write only after its replica has it, and that wait can cost throughput. The
            nearest thing in Redis and Valkey is to send WAIT after each request or pipeline. The peers therefore use WAIT both in the rows "with WAIT"
            and in the rows "in lossless mode", and only Slotwise's setting differs between those rows. Each
            server runs as a cluster of one primary and one replica, without the AOF. The CPU time includes the replica's."""),
        *rate_and_cpu(samples, titles, " in a cluster with a replica"),
        "The next table shows what the wait costs, by comparing Slotwise with itself in the same rounds.",
        table([with_direction(f"{RATE}, relative to Slotwise without waiting", is_rate=True), "With WAIT", "In lossless mode"], costs),
        *note_if_faster([with_and_without(load, mode) for load in loads for mode in waits], "the wait"),
        paragraph("""
            Lossless mode needs no WAIT command, so the client and the server have less to do. The primary and its replica ran on the same machine.
            A real network adds its round trip to every wait."""),
        *without_dragonfly(conditions, "its clusters are set up with different commands"),
    ]


def is_saturated(figures: dict[str, Rounds], layout: str, count: str) -> bool:
    return statistics.median(figures[f"{layout}_cpus_used"][count]) >= BUSY_SHARE * int(count)


def scaling_curve(title: str, figures: dict[str, Rounds]) -> Curve:
    """Each point is a paired ratio to one shard, as in the table."""
    one_shard = figures["sharded_rate"]["1"]

    def points(layout: str) -> list[Point]:
        return [Point(int(count), paired.ratio(rates, one_shard).median, is_saturated(figures, layout, count))
                for count, rates in figures[f"{layout}_rate"].items()]

    return Curve(title, "", points("sharded"), points("separate"))


def scaling(samples: Samples, conditions: Conditions) -> list[Part]:
    titles = {"get": "GET", "set": "SET", "mset": "MSET of 10 keys", "eval": "EVAL on one key", "set-replica": "SET with a replica"}
    counts = list(samples["get"]["sharded_rate"])
    largest = counts[-1]
    lines = []
    for name, title in titles.items():
        sharded, separate = samples[name]["sharded_rate"], samples[name]["separate_rate"]
        if any(samples[name]["full_syncs"][SLOTWISE]):
            title += " (disturbed by a full sync)"
        lines.append([title, ratio_cell(sharded[largest], sharded["1"], is_rate=True), ratio_cell(sharded[largest], separate[largest], is_rate=True),
                      "yes" if is_saturated(samples[name], "sharded", largest) else "no"])
    charts = []
    if len(counts) >= CHART_POINTS_MIN:
        curves = [scaling_curve(title, samples[name]) for name, title in titles.items()]
        svg = chart(curves, f"Relative to one shard, on {conditions.cpus} CPUs, with pipelines of {workloads.SATURATING_DEPTH}")
        charts.append(Chart(SCALING_CHART, "Requests per second by shard count, relative to one shard", svg))
    return [
        paragraph(f"""
            Slotwise divides its keys among [shards](how-it-works.md#cores-and-shards), and runs each shard on a core of its own. This section
            shows what the additional cores gain, so it compares Slotwise only with itself. One server with {largest} shards on {largest} CPUs is
            compared with one shard on one CPU, and with {largest} separate one-shard servers. The separate servers share nothing, so they show the
            most that this machine allows. The clients send pipelines of {workloads.SATURATING_DEPTH} requests."""),
        table([with_direction(f"{RATE} with {largest} shards", is_rate=True), "Ratio to one shard", "Ratio to separate servers", "Server saturated"], lines),
        *charts,
        paragraph(f"""
            A request for a key of another shard has to travel between cores, and for a cheap command such as GET, that trip is a large part of
            the cost. The load generator and the replica use spare CPUs if the machine has any, and otherwise take CPU time from the server.
            If they already keep the other CPUs busy, a further shard only competes with them, and can lower the rate. The
            server with {largest} shards counts as saturated if it kept its CPUs {100 * BUSY_SHARE:.0f} % busy. Where it did not, the row
            does not show its limit."""),
    ]


def cost_of_shards(samples: Samples, conditions: Conditions) -> list[Part]:
    titles = {"get": "GET", "get-pipelined": "GET in pipelines of 16", "mget": "MGET of 10 keys", "set-pipelined-aof": "SET in pipelines of 16, with the AOF"}
    costs = {}
    for name, title in titles.items():
        local, spread = samples[name]["local_keys_cpu_us"], samples[name]["any_keys_cpu_us"]
        costs[title] = {int(shards): [paired.ratio(cpu[shards], local["1"]) for cpu in (local, spread)] for shards in local}
    return [
        paragraph("""
            The more shards a server has, the more of its requests [cross between cores](how-it-works.md#what-crossing-shards-costs). The chart
            shows what that costs, as Slotwise's CPU time per request relative to one shard. With *local keys*, each client uses only the keys of
            the core that serves its connection, so no request crosses. With *any keys*, clients choose keys at random, as applications do. The
            gap between the two lines is the cost of crossing, and the vertical bars are the confidence intervals."""),
        Chart(COST_CHART, "CPU time per request by shard count, relative to one shard", cost_chart(costs)),
        paragraph(f"""
            The chart shows overhead, not scaling. Where there are more shards than the {conditions.cpus} CPUs, the shards take turns, which adds
            context switches and hides contention between cores."""),
        paragraph(f"""
            To saturate the server, the benchmark suspends it while {shard_cost.CLIENTS} clients send their requests, and then lets it answer
            them all. Below saturation a request costs more, because a core can then bundle fewer requests into each message to another core.
            Values have
            {len(shard_cost.VALUE)} bytes, a sample lasts {conditions.seconds / 2:g} s, and `move-clients no` stops the server from
            moving connections between cores."""),
    ]


# By the names of sections.SECTIONS. Other pages of the manual link to these headings.
WRITERS: dict[str, tuple[str, Callable[[Samples, Conditions], list[Part]]]] = {
    "throughput": ("Throughput", throughput),
    "values": ("Large values", large_values),
    "writes": ("Writes with the AOF", durable_writes),
    "aof": ("What the AOF costs", aof_cost),
    "queues": ("Job queues", job_queues),
    "latency": ("Latency at a fixed rate", latency),
    "stalls": ("Stalls", long_commands),
    "memory": ("Memory", memory),
    "persistence": ("Snapshots, restarts and full syncs", snapshots),
    "failover": ("Failover", failovers),
    "lossless": ("Lossless mode and WAIT", waiting),
    "scaling": ("Scaling", scaling),
    "cost": ("Many shards", cost_of_shards),
}


def sections(results: Results) -> dict[str, list[Part]]:
    """The measured sections, by heading."""
    return {heading: write(results.sections[name], results.conditions) for name, (heading, write) in WRITERS.items() if name in results.sections}


def how_to_read(conditions: Conditions) -> list[Part]:
    return [
        paragraph(f"""
            The speed of a machine can drift from one minute to the next, so figures from different moments cannot be compared. The servers
            therefore take turns. In each of {conditions.rounds} rounds, every server gives one short sample, in random order, and Slotwise's
            sample is divided by each peer's. The drift affects both sides of that ratio alike, and cancels out."""),
        'A cell such as "1.25 (1.20–1.30), better" has three parts:',
        bullets(
            """**The ratio** is Slotwise's figure divided by the peer's, as the median of all rounds. Here Slotwise's figure is 25 % higher. The
               headings of each table say whether higher or lower is better.""",
            f"""**The range** is the ratio's {100 * paired.CONFIDENCE:.0f} % confidence interval. A wide range means that the rounds disagreed.""",
            f"""**The verdict** is "better" or "worse" for Slotwise only if the whole range is more than {100 * paired.MARGIN:.0f} % away from 1,
                and every "worse" is in bold. The margin allows for the differences between two starts of the same server, which the range does
                not include. In all other cases, the verdict is "no clear difference". That does not prove that the servers are equal: the
                difference may be small, or the measurement too noisy to show it."""),
        paragraph("""
            Tables of times and sizes may also have a column "Slotwise", which holds Slotwise's own median, so that you can see whether a
            difference is one of microseconds or of seconds."""),
    ]


def setup(results: Results) -> list[Part]:
    conditions = results.conditions
    disturbance = interference.worst([interference.Interference(0, 0), *results.interference.values()])
    if DRAGONFLY in conditions.versions:
        dragonfly = f"""
            {product(conditions, DRAGONFLY)} ran with {conditions.shards} threads, as many as Slotwise has shards. It takes part in the sections on
            throughput, large values, stalls and memory. For the last two, scripts create the data, so Dragonfly allows undeclared keys in
            scripts there, and its limit on the length of a KEYS reply is raised."""
    else:
        dragonfly = "Dragonfly was not measured in this run. [Measure your own machine](#measure-your-own-machine) shows how to add it."
    return [
        paragraph(f"""
            {product(conditions, SLOTWISE)}, {product(conditions, REDIS)} and {product(conditions, VALKEY)} ran on {conditions.cpus} CPUs
            ({conditions.cpu_model}) with Linux {conditions.kernel}. The clients shared those CPUs, and connected over loopback. At worst,
            {disturbance}."""),
        paragraph(f"""
            Automatic snapshots and AOF rewrites were off, and full syncs started without a delay. Unless a section says otherwise, all other
            settings were the defaults, so Slotwise had {conditions.shards} shards and used {conditions.io_backend}. A sample of a rate lasted
            {conditions.seconds:g} s. Before the first sample, Slotwise ran under the load for {warm_up_seconds(conditions.seconds):g} s, because it
            moves new connections between its cores until it has found a good placement. The samples are short so that the machine drifts little
            within a round."""),
        paragraph(dragonfly),
    ]


def measure_your_own() -> list[Part]:
    return [
        paragraph("""
            Your hardware will give other figures, especially if it has more cores. For a first impression, [run
            redis-benchmark](getting-started.md#run-redis-benchmark). To produce this whole page for your machine, follow the [setup of the
            benchmarks](../bench/README.md), stop other programs, and run one of these commands:"""),
        "```sh\n"
        "bench/run.py report                                   # writes target/report/performance.md and its charts\n"
        "bench/run.py report --dragonfly /path/to/dragonfly    # the same, with Dragonfly as a further peer\n"
        "```",
        "The report takes about 20 minutes on two CPUs. It takes longer on a large machine, where it measures more shard counts.",
    ]


def page(results: Results, notice: str) -> str:
    """`notice` is a comment or a warning for the top of the page, or empty."""
    peers = "Redis, Valkey and Dragonfly" if DRAGONFLY in results.conditions.versions else "Redis and Valkey"
    introduction = paragraph(f"""
        This page helps you judge how Slotwise will perform with your workload. It compares Slotwise with its peers, {peers}, and shows where it
        is slower as well as where it is faster. [More benchmarks](reference/benchmarks.md) covers single commands, data types, search, tiering,
        TLS and slot migration.""")
    by_heading = {HOW_TO_READ: how_to_read(results.conditions), SETUP: setup(results), **sections(results), MEASURE_YOUR_OWN: measure_your_own()}
    parts: list[Part] = ["# Performance", notice, introduction]
    for heading, content in by_heading.items():
        parts += [f"## {heading}", *content]
    return "\n\n".join(str(part) for part in parts if part) + "\n"


def charts(results: Results) -> list[Chart]:
    return [part for parts in sections(results).values() for part in parts if isinstance(part, Chart)]
