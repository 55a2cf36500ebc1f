"""INFO, the metrics and the dashboard's events show which path requests take, and which commands and scripts need several shards."""

import binascii
import itertools
import json

import pytest
from support import wait_until
from web_kit import Site

pytestmark = pytest.mark.min_shards(2)

PATHS = ("local", "forward", "split", "exclusive")
CAUSES = ("cross_shard", "repeated_slot", "disk", "hops", "idle")
FIELDS = [*(f"requests_{path}" for path in PATHS), *(f"exclusive_cause_{cause}" for cause in CAUSES), *(f"requests_{path}_perc" for path in PATHS)]
# With these, the path of a request does not depend on which cores are asleep or busy.
STEADY = ("--borrow", "no", "--move-clients", "no")
RUNS = 5
COMPUTED_KEY = "return redis.call('incr', table.concat({KEYS[1], 'count'}, ':'))"
UNDECLARED_KEY = "return redis.call('incr', ARGV[1])"
TWO_KEYS = "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])"
LIBRARY = """#!lua name=counting
local calls = 0
redis.register_function('count_calls', function() calls = calls + 1 return calls end)"""
STATELESS_LIBRARY = """#!lua name=reading
redis.register_function('read_key', function(keys) return redis.call('get', keys[1]) end)"""


def key_on(shard, shards):
    """A key on this shard. It is a hash tag, so a suffix does not change its slot."""
    return next(f"{{{tag}}}" for tag in itertools.count() if binascii.crc_hqx(b"%d" % tag, 0) % 16384 % shards == shard)


@pytest.fixture
def keys(shards):
    """One key for each shard."""
    return [key_on(shard, shards) for shard in range(shards)]


@pytest.fixture
def client(servers):
    with servers.slotwise(*STEADY) as server, server.client() as connection:
        yield connection


def execution(client):
    """The fields of INFO execution: numbers, or dictionaries of numbers."""
    lines = (line.split(":") for line in client.must("INFO", "execution").decode().splitlines()[1:])
    return {name: {part.split("=")[0]: int(part.split("=")[1]) for part in value.split(",")} if "=" in value else float(value) for name, value in lines}


def listed(fields, kind):
    """The entries for "cmd" or "script", in their order."""
    prefix = f"cross_shard_{kind}_"
    return {name.removeprefix(prefix): value for name, value in fields.items() if name.startswith(prefix)}


def script_runs(**causes):
    return {"calls": sum(causes.values()), "declared_keys": 0, "undeclared_keys": 0, "library_state": 0, **causes}


def repeat(client, *command, times=RUNS):
    """Sends a command several times, without pipelining."""
    for _ in range(times):
        client.must(*command)


def cross_shard_traffic(client, keys):
    """Runs COPY and a script with an undeclared key across two shards. Returns the script's digest."""
    sha = client.must("SCRIPT", "LOAD", UNDECLARED_KEY).decode()
    client.must("SET", keys[0], 1)
    repeat(client, "COPY", keys[0], keys[1], "REPLACE")
    repeat(client, "EVALSHA", sha, 1, keys[0], keys[1])
    return sha


def test_the_section_is_in_all_and_everything_but_not_in_the_default(client):
    assert list(execution(client)) == FIELDS
    shown = {words: b"# Execution\r\n" in client.must("INFO", *words) for words in [(), ("default",), ("all",), ("everything",), ("EXECUTION",)]}
    assert shown == {(): False, ("default",): False, ("all",): True, ("everything",): True, ("EXECUTION",): True}


def test_with_one_shard_every_request_is_local(servers, keys):
    with servers.slotwise(shards=1) as server, server.client() as client:
        cross_shard_traffic(client, keys)
        client.must("FUNCTION", "LOAD", LIBRARY)
        client.pipeline([("MSET", keys[0], 1, keys[1], 2), ("FCALL", "count_calls", 0), ("DBSIZE",)])
        fields = execution(client)
        assert fields.pop("requests_local") >= 2 * RUNS + 3
        assert {name: value for name, value in fields.items() if value} == {"requests_local_perc": 100}


def test_plain_commands_are_local_or_forwarded(client, keys):
    for key in keys:
        repeat(client, "GET", key)
    fields = execution(client)
    assert fields["requests_forward"] == RUNS * (len(keys) - 1)
    assert fields["requests_local"] >= RUNS
    assert (fields["requests_split"], fields["requests_exclusive"]) == (0, 0)


def test_mset_across_shards_is_split(client, keys):
    repeat(client, "MSET", keys[0], 1, keys[1], 2)
    fields = execution(client)
    assert (fields["requests_split"], fields["requests_exclusive"]) == (RUNS, 0)


def test_copy_and_rename_between_shards_are_exclusive_and_listed_by_frequency(client, keys):
    client.must("SET", keys[0], 1)
    repeat(client, "COPY", keys[0], keys[1], "REPLACE")
    client.must("RENAME", keys[0], keys[1])
    fields = execution(client)
    assert (fields["requests_exclusive"], fields["exclusive_cause_cross_shard"]) == (RUNS + 1, RUNS + 1)
    assert list(listed(fields, "cmd").items()) == [("copy", {"calls": RUNS}), ("rename", {"calls": 1})]
    total = sum(fields[f"requests_{path}"] for path in PATHS)
    for path in PATHS:
        assert fields[f"requests_{path}_perc"] == pytest.approx(100 * fields[f"requests_{path}"] / total, abs=0.01), path


def test_a_common_hash_tag_avoids_the_exclusive_path(client, keys):
    client.must("FUNCTION", "LOAD", STATELESS_LIBRARY)
    client.must("CONFIG", "RESETSTAT")
    for key in keys:
        client.must("SET", key, 1)
        client.must("COPY", key, f"{key}:copy")
        client.must("EVAL", COMPUTED_KEY, 1, key)
        client.must("FCALL", "read_key", 1, key)
        client.must("WATCH", key)
        assert client.transaction([("INCR", key)]) == [2]
    fields = execution(client)
    assert (fields["requests_exclusive"], listed(fields, "cmd"), listed(fields, "script")) == (0, {}, {})


def test_commands_of_a_script_are_not_requests(client, keys):
    client.must("EVAL", "for i = 1, 1000 do redis.call('incr', KEYS[1]) end", 1, keys[0])
    fields = execution(client)
    assert 1 <= sum(fields[f"requests_{path}"] for path in PATHS) < 1000


def test_scripts_are_listed_with_their_cause(client, keys):
    declared, undeclared = (client.must("SCRIPT", "LOAD", script).decode() for script in (TWO_KEYS, UNDECLARED_KEY))
    client.must("FUNCTION", "LOAD", LIBRARY)
    repeat(client, "EVALSHA", declared, 2, keys[0], keys[1], times=2)
    repeat(client, "EVALSHA", undeclared, 1, keys[0], keys[1], times=4)
    repeat(client, "FCALL", "count_calls", 1, keys[0], times=3)
    fields = execution(client)
    assert list(listed(fields, "script").items()) == [
        (undeclared, script_runs(undeclared_keys=4)), ("count_calls", script_runs(library_state=3)), (declared, script_runs(declared_keys=2))]
    assert (listed(fields, "cmd")["evalsha"], listed(fields, "cmd")["fcall"]) == ({"calls": 6}, {"calls": 3})


def test_a_frequent_script_stays_listed_among_many_rare_ones(client, keys):
    sha = client.must("SCRIPT", "LOAD", TWO_KEYS).decode()
    for number in range(300):
        client.must("EVAL", f"{TWO_KEYS} -- {number}", 2, keys[0], keys[1])
        client.must("EVALSHA", sha, 2, keys[0], keys[1])
    scripts = listed(execution(client), "script")
    assert len(scripts) <= 10
    assert next(iter(scripts.items())) == (sha, script_runs(declared_keys=300))


@pytest.mark.parametrize("cause, options, order", [
    ("repeated_slot", STEADY, (0, 1, 0)),
    ("disk", (*STEADY, "--appendonly", "yes", "--enable-debug-command", "yes"), (0, 1)),
])
def test_a_sequential_pipeline_reports_why_it_is_exclusive(servers, keys, cause, options, order):
    with servers.slotwise(*options) as server, server.client() as client:
        sha = client.must("SCRIPT", "LOAD", COMPUTED_KEY)
        client.must("CONFIG", "RESETSTAT")
        if cause == "disk":
            client.must("DEBUG", "AOF-FLUSH-SLEEP", 20_000)

        def counted():  # the pipeline has to arrive in one read
            for key in keys:
                client.must("SET", key, 1)
            client.pipeline([("EVALSHA", sha, 1, keys[shard]) for shard in order])
            return execution(client)[f"exclusive_cause_{cause}"] > 0
        wait_until(counted, 20, f"the cause {cause}")
        fields = execution(client)
        assert fields["requests_exclusive"] == sum(fields[f"exclusive_cause_{one}"] for one in CAUSES)
        assert (fields["exclusive_cause_cross_shard"], listed(fields, "script")) == (0, {})


def test_a_sequential_pipeline_of_cheap_commands_that_keeps_changing_shards_is_exclusive(servers):
    def tags_on(shard):
        slots = {binascii.crc_hqx(b"%d" % tag, 0) % 16384: f"{{{tag}}}" for tag in range(200)}
        return [tag for slot, tag in slots.items() if slot % 2 == shard][:15]

    requests = [command for pair in zip(tags_on(0), tags_on(1)) for tag in pair for command in [("LPUSH", tag, 1), ("BLPOP", tag, 1)]]
    with servers.slotwise(*STEADY, shards=2) as server, server.client() as client:
        wait_until(lambda: client.pipeline(requests) and execution(client)["exclusive_cause_hops"] > 0, 20, "the cause hops")


def test_a_transaction_with_ping_echo_and_time_is_split(client, keys):
    client.must("CONFIG", "RESETSTAT")
    replies = client.transaction([("SET", keys[0], 1), ("PING",), ("INCR", keys[1]), ("ECHO", "a"), ("TIME",)])
    assert (replies[:4], len(replies[4])) == ([b"OK", b"PONG", 1, b"a"], 2)
    assert execution(client)["requests_exclusive"] == 0


def test_resetstat_resets_the_section(client, keys):
    sha = cross_shard_traffic(client, keys)
    client.must("MSET", keys[0], 1, keys[1], 2)
    assert {"cross_shard_cmd_copy", f"cross_shard_script_{sha}"} <= set(execution(client))
    client.must("CONFIG", "RESETSTAT")
    fields = execution(client)
    assert list(fields) == FIELDS
    assert fields["requests_local"] <= 2, "at most CONFIG RESETSTAT and INFO"
    assert {name for name, value in fields.items() if value} <= {"requests_local", "requests_local_perc"}


def test_the_metrics_have_the_numbers_of_info(servers, keys):
    with Site(servers, *STEADY) as site, site.server.client() as client:
        sha = cross_shard_traffic(client, keys)
        client.must("MSET", keys[0], 1, keys[1], 2)
        fields, metrics = execution(client), site.metrics()
        assert int(metrics['slotwise_requests_total{path="local"}']) >= fields["requests_local"], "INFO is a request too"
        for path in PATHS[1:]:
            assert int(metrics[f'slotwise_requests_total{{path="{path}"}}']) == fields[f"requests_{path}"], path
        for cause in CAUSES:
            assert int(metrics[f'slotwise_exclusive_requests_total{{cause="{cause}"}}']) == fields[f"exclusive_cause_{cause}"], cause
        assert int(metrics['slotwise_cross_shard_commands_total{cmd="copy"}']) == RUNS
        scripts = {name: int(value) for name, value in metrics.items() if name.startswith("slotwise_cross_shard_scripts_total")}
        assert scripts == {f'slotwise_cross_shard_scripts_total{{script="{sha}",cause="undeclared_keys"}}': RUNS}


def test_dashboard_events_show_the_current_second_only(servers, keys):
    with Site(servers, *STEADY) as site, site.server.client() as client, site.events(None) as stream:
        def next_second():
            while not (line := stream.readline()).startswith(b"data: "):
                assert line, "the stream has ended"
            return (json.loads(line.removeprefix(b"data: "))["work"] or {}).get("execution")

        def shows_traffic():
            sha = cross_shard_traffic(client, keys)
            second = next_second()
            return (second and second["paths"]["exclusive"] > 0 and second["causes"]["cross_shard"] > 0
                    and "copy" in [command["name"] for command in second["commands"]]
                    and [script["name"] for script in second["scripts"] if script["causes"]["undeclared_keys"] > 0] == [sha])

        def is_quiet():
            second = next_second()
            return (second["paths"]["exclusive"], second["commands"], second["scripts"]) == (0, [], [])
        wait_until(shows_traffic, 20, "an event with COPY and the script")
        wait_until(is_quiet, 20, "an event without them")


JOB = "for _, field in ipairs({'a', 'b'}) do redis.call('hset', ARGV[1] .. redis.call('incr', KEYS[1]), field, 1) end return 1"


def test_pipelined_scripts_with_a_tagged_prefix_run_in_parallel(client, keys):
    requests = [("EVAL", JOB, 1, f"{key}:id", f"{key}:job:") for key in keys[:2]]
    # A run that the machine has delayed counts as slow, and makes the next ones sequential.
    wait_until(lambda: client.pipeline(requests) == [1, 1] and execution(client)["requests_split"] > 0, 10, "a split pipeline")
    assert execution(client)["requests_exclusive"] == 0


def test_a_formatted_key_that_loses_its_tag_at_a_zero_byte_still_reaches_its_shard(client, keys):
    script = "return redis.call('incr', string.format('%s:count', KEYS[1]))"
    requests = [("EVAL", script, 1, f"a\0{key}") for key in keys] * 2
    assert [client.must(*request) for request in requests] == list(range(1, len(requests) + 1))


def test_a_prefix_with_another_tag_still_reaches_its_shard(client, keys):
    client.must("EVAL", JOB, 1, f"{keys[0]}:id", f"{keys[0]}:job:")
    replies = client.pipeline([("EVAL", JOB, 1, f"{keys[0]}:id", f"{keys[1]}:job:"), ("HGET", f"{keys[1]}:job:4", "b")])
    assert replies == [1, b"1"]


def turns_by_core(client):
    lines = (line for line in client.must("INFO", "shards").decode().splitlines() if line.startswith("shard") and "turns=" in line)
    return [int(line.split("turns=")[1].split(",")[0]) for line in lines]


def test_subscriptions_and_served_waiters_leave_idle_cores_asleep(servers):
    shards, rounds = 8, 300
    queues = [key_on(shard, shards) for shard in range(shards)]
    with servers.slotwise("--move-clients", "no", shards=shards) as server, server.client() as producer, server.client() as worker:
        before = turns_by_core(producer)
        for _ in range(rounds):
            assert worker.call("SUBSCRIBE", "results") == [b"subscribe", b"results", 1]
            assert worker.call("UNSUBSCRIBE", "results") == [b"unsubscribe", b"results", 0]
            worker.send("BRPOP", *queues, 0)
            producer.must("LPUSH", queues[-1], "job")
            assert worker.read()[0].value() == [queues[-1].encode(), b"job"]
        turns = sorted(after - earlier for after, earlier in zip(turns_by_core(producer), before))
        assert turns[shards // 2] < rounds
        wait_until(lambda: b"total_blocking_keys:0" in producer.must("INFO", "clients"), 10, "the waiters to be removed")
