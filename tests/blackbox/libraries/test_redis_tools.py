"""redis-cli, mode by mode, and redis-benchmark work against the server as they do against Redis."""

import contextlib
import os
import re
import subprocess
import tempfile

import programs
import pytest
import support

pytestmark = pytest.mark.shards(2, soak=(1,))

BENCHMARK_TESTS = 20


def run(arguments, data=b""):
    """Runs a tool: (exit status, standard output, standard error)."""
    done = subprocess.run([programs.require(arguments[0]), *arguments[1:]], input=data, capture_output=True)
    return done.returncode, done.stdout.decode("utf-8", "replace"), done.stderr.decode("utf-8", "replace")


class Cli:
    """redis-cli for one server."""

    def __init__(self, server):
        self.command = [programs.require("redis-cli"), "-p", str(server.port)]

    def run(self, *arguments, **more):
        return run([*self.command, *arguments], **more)

    def succeeds(self, *arguments, **more):
        status, out, err = self.run(*arguments, **more)
        assert status == 0, f"{arguments}: {out[-500:]} {err[-500:]}"
        return out

    @contextlib.contextmanager
    def running(self, *arguments):
        """For modes that never end: gives a function that waits for a pattern and returns all output so far."""
        with tempfile.NamedTemporaryFile("r", dir=support.scratch_root(), errors="replace") as reader, open(reader.name, "wb") as writer:
            process = subprocess.Popen([programs.require("stdbuf"), "-oL", *self.command, *arguments], stdin=subprocess.DEVNULL,
                                       stdout=writer, stderr=writer)

            def output(pattern):
                def matched():
                    ended = process.poll() is not None
                    reader.seek(0)
                    text = reader.read()
                    found = re.search(pattern, text, re.M)
                    assert found or not ended, text
                    return found and text
                return support.wait_until(matched, 20, f"redis-cli to print {pattern!r}")
            try:
                yield output
            finally:
                process.kill()
                process.wait()


@pytest.fixture
def cli(server, client):
    """redis-cli for a server with 304 keys."""
    client.pipeline([("SET", f"string:{n}", "v" * n) for n in range(300)])
    client.must("RPUSH", "list:big", *range(500))
    client.must("HSET", "hash:big", *(word for n in range(400) for word in (f"f{n}", n)))
    client.must("SADD", "set:big", *(f"m{n}" for n in range(600)))
    client.must("ZADD", "zset:big", *(word for n in range(700) for word in (n, f"m{n}")))
    return Cli(server)


def test_cli_commands(cli, server):
    assert cli.succeeds("ping") == "PONG\n"
    assert cli.succeeds("-3", "hget", "hash:big", "f7") == "7\n"
    assert cli.succeeds("-u", f"redis://127.0.0.1:{server.port}/0", "llen", "list:big") == "500\n"
    assert cli.succeeds("-n", "1", "dbsize") == "0\n"
    status, out, _ = cli.run("-e", "lpush", "string:1", "x")
    assert (status, "WRONGTYPE" in out + _) == (1, True)


def test_cli_unix_socket(server):
    status, out, _ = run(["redis-cli", "-s", server.socket_path, "ping"])
    assert (status, out) == (0, "PONG\n")


def test_cli_raw_and_csv(cli):
    assert cli.succeeds("--raw", "lrange", "list:big", "0", "2") == "0\n1\n2\n"
    assert cli.succeeds("--csv", "lrange", "list:big", "0", "2") == '"0","1","2"\n'
    assert '1) "0"' in cli.succeeds("--no-raw", "lrange", "list:big", "0", "2")
    assert cli.succeeds("--json", "-2", "lrange", "list:big", "0", "1") == '["0","1"]\n'


def test_cli_standard_input(cli):
    out = cli.succeeds(data=b"set from:stdin 1\nincr from:stdin\nget from:stdin\n")
    assert out == "OK\n2\n2\n"
    assert cli.succeeds("-x", "set", "from:x", data=b"body") == "OK\n"


def test_cli_bigkeys(cli):
    out = cli.succeeds("--bigkeys")
    for line in ("Biggest   list found '\"list:big\"' has 500 items", "Biggest   hash found '\"hash:big\"' has 400 fields",
                 "Biggest    set found '\"set:big\"' has 600 members", "Biggest   zset found '\"zset:big\"' has 700 members",
                 "Biggest string found '\"string:299\"' has 299 bytes", "Sampled 304 keys"):
        assert line in out


def test_cli_memkeys(cli):
    out = cli.succeeds("--memkeys")
    assert "Sampled 304 keys" in out
    assert re.search(r"Biggest\s+zset found '\"zset:big\"' has \d+ bytes", out)


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lfu"])
def test_cli_hotkeys(cli, client, policy):
    client.must("SET", "hot", "x")
    client.must("CONFIG", "SET", "maxmemory-policy", policy)

    def found():
        client.pipeline([("GET", "hot")] * 500)
        return re.search(r'hot key found with counter: \d+\s+keyname: "?hot"?$', cli.succeeds("--hotkeys"), re.M)
    assert support.wait_until(found, 20, "the hot key")  # each core tells of its keys once a second


def test_cli_scan(cli):
    assert len(set(cli.succeeds("--scan").split())) == 304
    assert len(set(cli.succeeds("--scan", "--pattern", "*:big").split())) == 4
    assert len(set(cli.succeeds("--scan", "--pattern", "string:1?").split())) == 10


def test_cli_stat(cli):
    with cli.running("--stat", "-i", "0.1") as output:
        out = output(r"(^\d+ .*\n){3}")
    rows = [line.split() for line in out.splitlines() if re.match(r"\d+ ", line)]
    assert rows[0][0] == "304"


def test_cli_latency(cli):
    assert re.match(r"\d+,\d+,\d+\.\d+,\d+", cli.succeeds("--latency", "--csv", "-i", "0.2"))


def test_cli_latency_history(cli):
    with cli.running("--latency-history", "--no-raw", "-i", "0.2") as output:
        out = output("seconds range")
    assert re.search(r"min: \d+, max: \d+, avg: \d+\.\d+ \(\d+ samples\)", out)


def test_cli_latency_distribution(cli):
    with cli.running("--latency-dist", "-i", "0.2") as output:
        assert "rror" not in output(r"^From 0 to 100%.*\n-+\n.+\n")  # the legend, then a row of samples


def test_cli_monitor(cli, client):
    with cli.running("monitor") as output:
        assert output(r"\n") == "OK\n"
        client.call("GET", "seen:by:monitor")
        line = output(r"\n.*\n").splitlines()[1]
    assert re.match(r'\d+\.\d{6} \[0 127\.0\.0\.1:\d+\] "GET" "seen:by:monitor"', line)


def test_cli_repeat(cli):
    assert cli.succeeds("-r", "3", "-i", "0.01", "ping") == "PONG\n" * 3


def test_cli_pipe_inserts_many_keys(server, client, size):
    count = size(30_000, 1_000_000)
    with tempfile.TemporaryFile(dir=support.scratch_root()) as file:
        for begin in range(0, count, 10_000):
            file.write(b"".join(b"*3\r\n$3\r\nSET\r\n$11\r\npipe:%06d\r\n$6\r\n%06d\r\n" % (n, n)
                                for n in range(begin, begin + 10_000)))
        file.flush()
        os.lseek(file.fileno(), 0, os.SEEK_SET)
        done = subprocess.run([*Cli(server).command, "--pipe", "--pipe-timeout", "120"], stdin=file, capture_output=True)
    out = done.stdout.decode()
    assert done.returncode == 0, out + done.stderr.decode()
    assert f"errors: 0, replies: {count}" in out
    number = b"%06d" % (count * 7 // 9)
    assert client.call("GET", b"pipe:" + number) == number
    assert len(client.call("KEYS", f"pipe:{count // 100 - 1:04}*")) == 100


def test_cli_pipe_counts_errors(server):
    status, out, _ = Cli(server).run("--pipe", data=b"SET pipe:s x\r\nLPUSH pipe:s y\r\nINCR pipe:n\r\n")
    assert status == 1
    assert "errors: 1, replies: 3" in out


# The list that LRANGE reads has one element per request, so the cost grows faster than the count.
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("options, usual, large", [
    pytest.param("-p {port}", 200, 100_000, id="as-it-is"),
    pytest.param("-p {port} -P 16 -r 100000 --threads 2", 800, 100_000, id="pipelined-random-threads"),
    pytest.param("-p {port} -d 10240", 60, 1_000, id="big-values"),
    pytest.param("-p {port} -3", 200, 100_000, id="resp3"),
    pytest.param("-s {socket}", 200, 100_000, id="unix-socket"),
])
def test_benchmark_runs_its_whole_list_without_errors(server, size, options, usual, large):
    arguments = [word.format(port=server.port, socket=server.socket_path) for word in options.split()]
    status, out, err = run(["redis-benchmark", *arguments, "-n", str(size(usual, large)), "--csv"])
    names = re.findall(r'"([A-Z][^"]*)","(?:[0-9.]+|inf)",', out)  # inf: a test took less than a millisecond
    assert status == 0, (out + err)[-1000:]
    assert not re.search(r"(?i)\berror\b|WARN|-ERR|Could not", out + err)
    assert len(names) == BENCHMARK_TESTS, names


def test_benchmark_reconnects_for_each_request(server, size):
    status, out, err = run(["redis-benchmark", "-p", str(server.port), "-n", str(size(300, 2000)), "-k", "0", "-t", "set,get", "--csv"])
    assert (status, out.count('"GET"')) == (0, 1), out + err
