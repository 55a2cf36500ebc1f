"""redis-py, the most used client library, works against the server as it does against Redis: over RESP2 and RESP3, with and without TLS."""

import threading
from contextlib import ExitStack

import library_kit
import pytest
import support
from support import WAIT_SECONDS_MIN

redis = pytest.importorskip("redis")

pytestmark = pytest.mark.shards(2, soak=(1,))


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    return library_kit.make_certificates(tmp_path_factory.mktemp("certificates"))


class Endpoint:
    """A running server, and the arguments with which redis-py connects to it."""

    def __init__(self, servers, certificates, protocol):
        self.server, port = library_kit.start(servers, certificates)
        self.arguments = {"host": "127.0.0.1", "port": port, "protocol": protocol, "decode_responses": True, "socket_timeout": WAIT_SECONDS_MIN}
        self.tls = bool(certificates)
        if self.tls:
            self.arguments.update(ssl_ca_certs=f"{certificates}/ca.crt", ssl_certfile=f"{certificates}/client.crt",
                                  ssl_keyfile=f"{certificates}/client.key", ssl_check_hostname=True)
        self.clients = ExitStack()

    def connect(self, **arguments):
        return self.clients.enter_context(redis.Redis(ssl=self.tls, **{**self.arguments, **arguments}))


@pytest.fixture(params=[2, 3], ids=["resp2", "resp3"])
def protocol(request):
    return request.param


@pytest.fixture(params=["tcp", "tls"])
def endpoint(request, servers, protocol, no_system_certificates):
    made = Endpoint(servers, request.getfixturevalue("certificates") if request.param == "tls" else None, protocol)
    with made.clients:
        yield made


@pytest.fixture
def r(endpoint):
    return endpoint.connect()


def test_strings(r):
    assert r.set("a", "1")
    assert r.get("a") == "1"
    assert r.get("missing") is None
    assert r.set("a", "2", nx=True) is None
    assert r.set("a", "3", get=True) == "1"
    assert r.incr("a", 4) == 7
    assert r.decr("a") == 6
    assert r.incrbyfloat("a", 0.5) == 6.5
    assert r.append("t", "hello") == 5
    assert r.setrange("t", 5, " world") == 11
    assert r.getrange("t", 0, 4) == "hello"
    assert r.strlen("t") == 11
    assert r.mset({"x": "1", "y": "2", "z": "3"})
    assert r.mget("x", "missing", "z") == ["1", None, "3"]
    assert not r.msetnx({"x": "9", "new": "9"})
    assert r.getdel("x") == "1"
    assert r.getset("y", "5") == "2"
    assert r.setex("e", 100_000, "v")
    assert r.getex("e", persist=True) == "v"
    assert r.ttl("e") == -1
    r.mset({"lcs1": "ohmytext", "lcs2": "mynewtext"})
    assert r.lcs("lcs1", "lcs2") == "mytext"


def test_binary_values(endpoint):
    raw = endpoint.connect(decode_responses=False)
    value = bytes(range(256)) * 400
    raw.set(b"\x00\xff", value)
    assert raw.get(b"\x00\xff") == value


def test_keys_and_expiry(r):
    r.set("a", "1")
    assert r.expire("a", 100_000)
    assert 95_000 <= r.ttl("a") <= 100_000
    assert 95_000_000 <= r.pttl("a") <= 100_000_000
    assert r.persist("a")
    assert not r.expire("missing", 1)
    assert r.pexpireat("a", 4102444800000)
    assert r.expiretime("a") == 4102444800
    assert r.rename("a", "b")
    with pytest.raises(redis.ResponseError):
        r.rename("missing", "c")
    assert r.copy("b", "c")
    assert r.exists("b", "c", "missing") == 2
    assert r.type("b") == "string"
    assert sorted(r.keys("*")) == ["b", "c"]
    assert r.dbsize() == 2
    assert r.randomkey() in ("b", "c")
    assert r.touch("b", "c") == 2
    assert r.unlink("b") == 1
    assert r.object("encoding", "c") == "int"
    assert r.move("c", 1)
    assert r.dbsize() == 0


def test_hashes(r):
    assert r.hset("h", mapping={"a": "1", "b": "2"}) == 2
    assert r.hgetall("h") == {"a": "1", "b": "2"}
    assert r.hget("h", "a") == "1"
    assert r.hmget("h", "a", "missing") == ["1", None]
    assert r.hincrby("h", "a", 5) == 6
    assert r.hincrbyfloat("h", "a", 0.25) == 6.25
    assert r.hexists("h", "a")
    assert r.hsetnx("h", "a", "x") == 0
    assert sorted(r.hkeys("h")) == ["a", "b"]
    assert sorted(r.hvals("h")) == ["2", "6.25"]
    assert r.hstrlen("h", "b") == 1
    assert r.hdel("h", "a", "missing") == 1
    assert r.hlen("h") == 1
    r.hset("big", mapping={f"f{n}": n for n in range(1000)})
    assert len(dict(r.hscan_iter("big", count=100))) == 1000


def test_lists(r):
    assert r.rpush("l", "a", "b", "c") == 3
    assert r.lpush("l", "z") == 4
    assert r.lrange("l", 0, -1) == ["z", "a", "b", "c"]
    assert r.linsert("l", "BEFORE", "b", "x") == 5
    assert r.lset("l", 0, "first")
    assert r.lindex("l", -1) == "c"
    assert r.lrem("l", 0, "x") == 1
    assert r.lpop("l") == "first"
    assert r.rpop("l", 2) == ["c", "b"]
    assert r.llen("l") == 1
    assert r.lpushx("missing", "x") == 0
    assert r.ltrim("l", 1, 0)
    assert r.exists("l") == 0


def test_sets(r):
    assert r.sadd("a", "1", "2", "3") == 3
    r.sadd("b", "2", "3", "4")
    assert r.smembers("a") == {"1", "2", "3"}
    assert set(r.sinter("a", "b")) == {"2", "3"}
    assert set(r.sunion("a", "b")) == {"1", "2", "3", "4"}
    assert set(r.sdiff("a", "b")) == {"1"}
    assert r.sinterstore("c", "a", "b") == 2
    assert r.sismember("c", "2")
    assert r.smismember("c", ["1", "2"]) == [0, 1]
    assert r.srandmember("c") in ("2", "3")
    assert r.spop("c") in ("2", "3")
    assert r.scard("c") == 1
    assert r.srem("a", "1", "missing") == 1
    r.sadd("big", *range(2000))
    assert len(set(r.sscan_iter("big"))) == 2000


def test_sorted_sets(r, protocol):
    assert r.zadd("z", {"a": 1, "b": 2.5, "c": 3}) == 3
    assert r.zscore("z", "b") == 2.5
    assert r.zmscore("z", ["a", "missing"]) == [1.0, None]
    assert r.zincrby("z", 2, "a") == 3.0
    assert r.zrange("z", 0, -1) == ["b", "a", "c"]
    scored = r.zrange("z", 0, -1, withscores=True)
    assert [(m, float(s)) for m, s in scored] == [("b", 2.5), ("a", 3.0), ("c", 3.0)]
    assert r.zrange("z", "(2.5", "+inf", byscore=True) == ["a", "c"]
    assert r.zrank("z", "a") == 1
    assert r.zrevrank("z", "b") == 2
    assert r.zcount("z", "-inf", 3) == 3
    assert r.zadd("z", {"a": 1}, gt=True, ch=True) == 0
    assert float(r.zadd("z", {"a": 1}, incr=True)) == 4.0
    popped = r.zpopmin("z")  # flat over RESP3, a list of pairs over RESP2
    member, score = popped if protocol == 3 else popped[0]
    assert (member, float(score)) == ("b", 2.5)
    assert r.zcard("z") == 2
    assert r.zrem("z", "a") == 1
    r.zadd("big", {f"m{n}": n for n in range(1000)})
    assert len(dict(r.zscan_iter("big"))) == 1000


def test_scan_iter(r):
    r.mset({f"key:{n}": n for n in range(3000)})
    r.hset("other", "a", "1")
    assert len(set(r.scan_iter(count=50))) == 3001
    assert len(set(r.scan_iter(match="key:1*"))) == 1111
    assert list(r.scan_iter(_type="hash")) == ["other"]


def test_pipelines(r):
    pipe = r.pipeline(transaction=False)
    for n in range(2000):
        pipe.set(f"p:{n}", n)
        pipe.get(f"p:{n}")
    replies = pipe.execute()
    assert replies[1::2] == [str(n) for n in range(2000)]
    pipe.set("s", "x")
    pipe.lpush("s", "y")
    pipe.get("s")
    replies = pipe.execute(raise_on_error=False)
    assert isinstance(replies[1], redis.ResponseError)
    assert replies[2] == "x"


def test_transactions(r):
    with r.pipeline() as pipe:
        pipe.set("a", 1).incr("b", 5).mget("a", "b")
        assert pipe.execute() == [True, 5, ["1", "5"]]
    with r.pipeline() as pipe:
        pipe.watch("a")
        r.set("a", "changed")
        pipe.multi()
        pipe.set("a", "lost")
        with pytest.raises(redis.WatchError):
            pipe.execute()
    assert r.get("a") == "changed"

    def move(pipe):
        held = int(pipe.get("b"))
        pipe.multi()
        pipe.set("b", held - 1)
        pipe.set("c", held + 1)

    assert r.transaction(move, "b", "c") == [True, True]


def test_errors(r):
    r.set("s", "x")
    with pytest.raises(redis.ResponseError, match="wrong kind of value"):
        r.lpush("s", "y")
    with pytest.raises(redis.ResponseError, match="not an integer or out of range"):
        r.incr("s")
    with pytest.raises(redis.ResponseError, match="unknown command"):
        r.execute_command("NOSUCH")
    assert r.get("s") == "x"


def test_databases(r, endpoint):
    other = endpoint.connect(db=3)
    other.set("k", "three")
    assert r.get("k") is None
    assert r.swapdb(0, 3)
    assert r.get("k") == "three"
    other.flushdb()
    assert r.get("k") == "three"


def test_connection_and_server(r):
    assert r.ping()
    assert r.echo("x") == "x"
    assert r.client_setname("suite")
    assert r.client_getname() == "suite"
    assert r.client_info()["name"] == "suite"
    assert str(r.client_id()) in [client["id"] for client in r.client_list()]
    info = r.info()
    assert "redis_version" in info
    assert "maxmemory" in r.config_get("maxmem*")
    assert r.config_set("maxmemory-samples", 7)
    assert r.config_get("maxmemory-samples") == {"maxmemory-samples": "7"}
    assert r.command_count() > 100
    assert "get" in {name.lower() for name in r.command()}
    assert len(r.time()) == 2
    r.set("k", "v" * 100)
    assert r.memory_usage("k") > 100
    assert isinstance(r.slowlog_get(), list)


def test_connection_pool_with_threads(r, endpoint, size):
    kind = redis.SSLConnection if endpoint.tls else redis.Connection
    pool = redis.BlockingConnectionPool(max_connections=12, timeout=None, connection_class=kind, **endpoint.arguments)
    rounds = size(10, 200)
    shared = redis.Redis(connection_pool=pool)
    problems = []

    def work(number):
        try:
            for n in range(rounds):
                shared.incr("total")
                shared.set(f"t:{number}:{n}", n)
                if shared.get(f"t:{number}:{n}") != str(n):
                    problems.append((number, n))
        except redis.RedisError as problem:
            problems.append(problem)

    threads = [threading.Thread(target=work, args=(number,)) for number in range(24)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    pool.disconnect()
    assert problems == []
    assert r.get("total") == str(24 * rounds)


def test_unix_socket(r, endpoint, protocol):
    with redis.Redis(unix_socket_path=endpoint.server.socket_path, decode_responses=True, protocol=protocol) as unix:
        assert unix.set("unix", "1")
        assert unix.get("unix") == "1"
    assert r.get("unix") == "1"


LIMITER = """
    -- The window's key is built here, and lies on another shard than the declared one as a rule.
    local window = KEYS[1] .. ':' .. math.floor(ARGV[1] / 1000)
    local used = redis.call('INCR', window)
    redis.call('PEXPIRE', window, 600000)
    if used > tonumber(ARGV[2]) then redis.call('HINCRBY', KEYS[1], 'refused', 1) return 0 end
    redis.call('HINCRBY', KEYS[1], 'passed', 1)
    return 1
"""


def locks_and_limits(port):
    """What locks and a rate limiter, each used by several threads, come to."""
    def client():
        return redis.Redis(host="127.0.0.1", port=port, socket_timeout=WAIT_SECONDS_MIN, decode_responses=True)

    def work(number):
        with client() as r:
            limiter = r.register_script(LIMITER)
            for turn in range(25):
                with r.lock(f"lock:{turn % 3}", timeout=600, sleep=0.01):
                    r.set(f"sum:{turn % 3}", int(r.get(f"sum:{turn % 3}") or 0) + number)
                passed[number] += limiter(keys=[f"user:{turn % 5}"], args=[turn * 200, 4])

    passed = [0] * 6
    threads = [threading.Thread(target=work, args=(number,)) for number in range(len(passed))]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    with client() as r:
        lock, other = r.lock("one", timeout=600), r.lock("one", timeout=600, blocking=False)
        steps = [lock.acquire(), other.acquire(), lock.owned(), lock.extend(5), lock.reacquire(), lock.release(), other.acquire()]
        r.delete("one")
        try:
            other.release()
        except redis.exceptions.LockNotOwnedError:
            steps.append("not owned")
        sums = [r.get(f"sum:{n}") for n in range(3)]
        return steps, sums, sum(passed), [r.hgetall(f"user:{n}") for n in range(5)], sorted(r.keys())


def test_locks_and_a_rate_limiter_come_to_the_same_with_one_shard_and_with_eight():
    found = []
    for shards in (1, 8):
        with support.slotwise(shards=shards) as server:
            found.append(locks_and_limits(server.port))
    assert found[0] == found[1]
    steps, sums, passed, *_ = found[0]
    assert steps == [True, False, True, True, True, None, True, "not owned"]
    assert (sums, passed) == (["135", "120", "120"], 100)


@pytest.mark.parametrize("protocol", [3], ids=["resp3"])
def test_native_types(r):
    r.hset("h", "a", "1")
    assert r.execute_command("HGETALL", "h") == {"a": "1"}
    r.zadd("z", {"m": 1.5})
    assert r.execute_command("ZSCORE", "z", "m") == 1.5
