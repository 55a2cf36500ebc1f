"""The replies of the probabilistic types, their limits and directives, and the payloads that Redis writes for them.

The expected replies and the payloads were recorded from Redis 8.8 with its Bloom module, which the tests do not need.
"""

import base64
import statistics
import struct

import pytest
from support import ErrorReply

#: Lines of `request => reply`, with spaces for line ends. If the reply differs in RESP3, that one follows after `||`.
REPLIES = {
    "bloom": """
BF.RESERVE b 0.01 2 EXPANSION 4 => +OK
BF.RESERVE b 0.01 2 => -ERR item exists
BF.ADD b a => :1 || #t
BF.MADD b a b c => *3 :0 :1 :1 || *3 #f #t #t
BF.EXISTS b a => :1 || #t
BF.MEXISTS b c d => *2 :1 :0 || *2 #t #f
BF.CARD b => :3
BF.INFO b CAPACITY => *1 :10 || %1 +Capacity :10
BF.INFO b SIZE => *1 :184 || %1 +Size :184
BF.INFO b other => -Invalid information value
BF.INSERT fixed CAPACITY 2 ERROR 0.00001 NONSCALING ITEMS a b c d => *3 :1 :1 -ERR non scaling filter is full || *3 #t #t -ERR non scaling filter is full
BF.ADD fixed e => -ERR non scaling filter is full
BF.INFO fixed EXPANSION => *1 $-1 || %1 +Expansion rate _
BF.DEBUG fixed => *2 $6 size:2 $68 bytes:8 bits:64 hashes:17 hashwidth:64 capacity:2 size:2 ratio:1e-05
BF.INSERT missing NOCREATE ITEMS a => -ERR not found
BF.INSERT missing CAPACITY 0 ITEMS a => -Bad capacity
BF.INSERT missing CAPACITY 5 ITEMS => -ERR wrong number of arguments for 'bf.insert' command
BF.RESERVE missing 1 10 => -ERR error rate must be in the range (0.000000, 1.000000)
BF.RESERVE missing 0.1 1073741825 => -ERR capacity must be in the range [1, 1073741824]
BF.RESERVE missing 0.1 10 NONSCALING EXPANSION 2 => -Nonscaling filters cannot expand
BF.EXISTS missing a => :0 || #f
BF.CARD missing => :0
BF.INFO missing => -ERR not found
BF.EXISTS string a => :0 || #f
BF.ADD string a => -WRONGTYPE Operation against a key holding the wrong kind of value
BF.SCANDUMP b 999 => *2 :0 $0
BF.LOADCHUNK b 999 abc => -ERR invalid offset - no link found
BF.LOADCHUNK missing 1 abc => -ERR received bad data
TYPE b => +MBbloom--
""",
    "cuckoo": """
CF.RESERVE c 4 BUCKETSIZE 1 EXPANSION 0 => +OK
CF.ADD c a => :1 || #t
CF.ADDNX c a => :0 || #f
CF.INSERT c ITEMS a a => *2 :-1 :-1 || *2 #f #f
CF.ADD c a => -Filter is full
CF.INSERTNX c ITEMS a b => *2 :0 :1
CF.COUNT c a => :2
CF.DEL c a => :1 || #t
CF.DEL c z => :0 || #f
CF.EXISTS c a => :0 || #f
CF.MEXISTS c a z => *2 :0 :0 || *2 #f #f
CF.DEBUG c => $77 bktsize:1 buckets:4 items:1 deletes:1 filters:1 max_iterations:20 expansion:0
CF.COMPACT c => +OK
CF.INSERT grown CAPACITY 4 ITEMS a b c d e f g h i => *9 :1 :1 :1 :1 :1 :1 :1 :1 :1 || *9 #t #t #t #t #t #t #t #t #t
CF.DEBUG grown => $77 bktsize:2 buckets:2 items:9 deletes:0 filters:3 max_iterations:20 expansion:1
CF.DEL missing a => -Not found
CF.INSERT missing CAPACITY 3 ITEMS a => -Capacity must be in the range [cf-bucket-size * 2, 1073741824]
CF.RESERVE missing 100 BUCKETSIZE 256 => -BUCKETSIZE: value must be in the range [1, 255]
CF.RESERVE missing 100 MAXITERATIONS x => -Couldn't parse MAXITERATIONS
CF.RESERVE missing 3 => -Capacity must be in the range [2 * BUCKETSIZE, 1073741824]
CF.COUNT string a => :0
CF.SCANDUMP c -1 => -Invalid position
CF.SCANDUMP c 999 => *2 :0 $-1 || *2 :0 _
CF.LOADCHUNK c 999 abc => -Couldn't load chunk!
CF.LOADCHUNK missing 1 abc => -Invalid header
TYPE c => +MBbloomCF
""",
    "count-min": """
CMS.INITBYDIM m 200 4 => +OK
CMS.INITBYPROB n 0.01 0.1 => +OK
CMS.INITBYDIM string 1 1 => -CMS: key already exists
CMS.INCRBY m a 5 b 2 => *2 :5 :2
CMS.INCRBY m a 1 b -1 => -CMS: Number cannot be negative
CMS.INCRBY n a 1 c 7 => *2 :1 :7
CMS.MERGE m 2 m n WEIGHTS 2 3 => +OK
CMS.QUERY m a b c d => *4 :13 :4 :21 :0
CMS.INFO m => *6 +width :200 +depth :4 +count :38 || %3 +width :200 +depth :4 +count :38
CMS.MERGE m 1 n WEIGHTS -1 => -CMS: MERGE overflow
CMS.MERGE m 2 n => -CMS: wrong number of keys
CMS.MERGE m x n => -CMS: invalid numkeys
CMS.MERGE m 1 missing => -CMS: key does not exist
CMS.INITBYDIM small 2 2 => +OK
CMS.MERGE m 1 small => -CMS: width/depth is not equal
CMS.INCRBY m a 4294967295 d 1 => *2 -CMS: INCRBY overflow :1
CMS.INITBYPROB missing 0.1 1 => -CMS: invalid prob value
CMS.QUERY string a => -WRONGTYPE Operation against a key holding the wrong kind of value
TYPE m => +CMSk-TYPE
""",
    "top-k": """
TOPK.RESERVE k 2 100 3 0.9 => +OK
TOPK.ADD k a b a c => *4 $-1 $-1 $-1 $1 b || *4 _ _ _ $1 b
TOPK.INCRBY k d 10 a 1 => *2 $1 c $-1 || *2 $1 c _
TOPK.QUERY k a b => *2 :1 :0 || *2 #t #f
TOPK.COUNT k a d z => *3 :3 :10 :0
TOPK.LIST k => *2 $1 d $1 a
TOPK.LIST k WITHCOUNT => *4 $1 d :10 $1 a :3
TOPK.LIST k other => -WITHCOUNT keyword expected
TOPK.INFO k => *8 +k :2 +width :100 +depth :3 +decay $3 0.9 || %4 +k :2 +width :100 +depth :3 +decay ,0.9
TOPK.RESERVE k 2 => -TopK: key already exists
TOPK.RESERVE missing 0 => -TopK: invalid k
TOPK.RESERVE missing 2 8 7 0 => -TopK: invalid decay value. must be '<= 1' & '> 0'
TOPK.RESERVE missing 2 8 => -ERR wrong number of arguments for 'topk.reserve' command
TOPK.ADD missing a => -TopK: key does not exist
TYPE k => +TopK-TYPE
""",
    "t-digest": """
TDIGEST.CREATE t COMPRESSION 50 => +OK
TDIGEST.MIN t => $3 nan || ,nan
TDIGEST.QUANTILE t 0.5 => *1 $3 nan || *1 ,nan
TDIGEST.RANK t 1 => *1 :-2
TDIGEST.ADD t 1 2 2 3 4.5 10 => +OK
TDIGEST.ADD t 5 inf => -ERR T-Digest: val parameter needs to be a finite number
TDIGEST.ADD t 5 x => -ERR T-Digest: error parsing val parameter
TDIGEST.MAX t => $2 10 || ,10
TDIGEST.QUANTILE t 1 0 0.5 => *3 $2 10 $1 1 $1 3 || *3 ,10 ,1 ,3
TDIGEST.QUANTILE t 1.5 => -ERR T-Digest: quantile should be in [0,1]
TDIGEST.CDF t 0 2 3.5 11 => *4 $1 0 $18 0.3333333333333333 $18 0.6666666666666666 $1 1 || *4 ,0 ,0.3333333333333333 ,0.6666666666666666 ,1
TDIGEST.RANK t 0 2 10 11 => *4 :-1 :2 :5 :6
TDIGEST.REVRANK t 0 2 10 11 => *4 :6 :4 :0 :-1
TDIGEST.BYRANK t 0 4 6 => *3 $1 1 $3 4.5 $3 inf || *3 ,1 ,4.5 ,inf
TDIGEST.BYREVRANK t 0 4 6 => *3 $2 10 $1 2 $4 -inf || *3 ,10 ,2 ,-inf
TDIGEST.BYRANK t -1 => -ERR T-Digest: rank needs to be non negative
TDIGEST.TRIMMED_MEAN t 0.2 0.8 => $5 2.875 || ,2.875
TDIGEST.TRIMMED_MEAN t 0.8 0.2 => -ERR T-Digest: low_cut_percentile should be lower than high_cut_percentile
TDIGEST.MERGE u 2 t t => +OK
EXPIRE u 1000 => :1
TDIGEST.MERGE u 1 t COMPRESSION 20 => +OK
TTL u => :-1
TDIGEST.RANK u 11 => *1 :18
TDIGEST.MERGE u 1 t OVERRIDE => +OK
TDIGEST.RANK u 11 => *1 :6
TDIGEST.MERGE u 1 missing => -ERR T-Digest: key does not exist
TDIGEST.MERGE u 0 t => -ERR T-Digest: numkeys needs to be a positive integer
TDIGEST.MERGE u 1 t other => -ERR T-Digest: wrong keyword
TDIGEST.RESET t => +OK
TDIGEST.MAX t => $3 nan || ,nan
TDIGEST.CREATE missing COMPRESSION 0 => -ERR T-Digest: compression parameter needs to be a positive integer
TYPE t => +TDIS-TYPE
""",
}

#: The commands that build a value, a query with its answer, and the DUMP payload.
REDIS_PAYLOADS = [
    ("BF.INSERT k CAPACITY 2 ITEMS a b c d e", "BF.MEXISTS k a e f", [1, 1, 0],
     "B4EwFuWiib74BAIFAgICBQICAgIEexSuR+F6dD8CCATphi+yNQ4mQAJAQAIABQgCRCCMEFIJIQICAgQEexSuR+F6ZD8CCQRK99Se3vAoQAJAQAIABQg4mYCP"
     "wMwpCgIDAA4AJMWi6Qt/1Xc="),
    ("CF.INSERT k CAPACITY 4 ITEMS a b c d e f", "CF.MEXISTS k a f g", [1, 1, 0],
     "B4EwFuWiiYIUBAICAgICBgIAAgICFAIBAgIFBMsAxBACAgUEqQAGvAAOALQFYA4qj35y"),
    ("CMS.INITBYDIM k 8 2; CMS.INCRBY k a 3 b 400", "CMS.QUERY k a b", [3, 400],
     "B4EIxKT5Ng8QAAIIAgICQZMFwxxAQAEAAOAFAAGQAYAPAAOABmAAwBNAAOADFyAAAAAADgDlxQd8o84umw=="),
    ("TOPK.RESERVE k 3 8 1 1; TOPK.ADD k a b a", "TOPK.LIST k WITHCOUNT", [b"a", 2, b"b", 1],
     "B4FOikr5Ng8QAAIDAggCAQQAAAAAAADwPwXDG0BAAQAA4BUABJft3yoB4AIiBBf1PPIC4AAPAQAABcMsQEgBAADgDQAEF/U88gFAGgewggunfwAAAkALIAAD"
     "l+3fKkAXAAigF0ALIAAAAAUBAAUCYQAFAmIAAA4AapBHRwgjXDA="),
    ("TDIGEST.CREATE k; TDIGEST.ADD k 3 1 2", "TDIGEST.BYRANK k 0 1 2", [b"1", b"2", b"3"],
     "B4FMMhL5Ng8QAAQAAAAAAABZQAQAAAAAAADwPwQAAAAAAAAIQAJCYgIDAgACAQQAAAAAAAAIQAQAAAAAAAAAAAQAAAAAAADwPwQAAAAAAAAAQAQAAAAAAAAI"
     "QAQAAAAAAADwPwQAAAAAAADwPwQAAAAAAADwPwAOADkJJqGiuFLO"),
    ("TDIGEST.CREATE k; TDIGEST.ADD k 7", "TDIGEST.BYRANK k 0", [b"7"],
     "B4FMMhL5Ng8QAAQAAAAAAABZQAQAAAAAAAAcQAQAAAAAAAAcQAJCYgIAAgECAAQAAAAAAAAAAAQAAAAAAADwPwAOABM8DTG/iY9t"),
]


def run(client, lines):
    for line in lines.split("; "):
        client.must(*line.split())


def restore(client, key, body):
    """RESTORE of a payload without a checksum."""
    return client.call("RESTORE", key, 0, body + b"\x0a\x00" + bytes(8))


@pytest.mark.parametrize("resp", [2, 3])
@pytest.mark.parametrize("kind", REPLIES)
def test_replies_equal_those_of_redis(server, kind, resp):
    with server.client(resp=resp) as client:
        client.must("SET", "string", "x")
        for line in REPLIES[kind].strip().splitlines():
            request, replies = line.split(" => ")
            client.send(*request.split())
            assert client.read()[1].decode().replace("\r\n", " ").strip() == replies.split(" || ")[2 - resp], request
        assert client.must("EXISTS", "missing") == 0


def test_payloads_of_redis_keep_their_answers_and_are_written_back(servers):
    with servers.slotwise("--rdbcompression", "no").start().client() as client:
        for commands, query, answer, payload in REDIS_PAYLOADS:
            client.must("RESTORE", "k", 0, base64.b64decode(payload), "REPLACE")
            assert client.must(*query.split()) == answer, commands
            restored = client.must("DUMP", "k")
            client.must("DEL", "k")
            run(client, commands)
            assert client.must(*query.split()) == answer, commands
            if answer != [b"7"]:  # Redis saves a single observation in a form of its own
                assert client.must("DUMP", "k") == restored, commands


def test_corrupt_payloads_are_refused(client):
    bodies = [base64.b64decode(payload)[:-10] for *_, payload in REDIS_PAYLOADS]
    bloom, cuckoo, count_min, top_k, digest, _ = bodies
    huge = b"\x81" + struct.pack(">Q", 1 << 62)
    corrupt = [body[:length] for body in bodies for length in range(1, len(body), 7)]
    corrupt += [body[:11] + huge + body[12:] for body in (bloom, cuckoo, count_min, top_k)]  # the first integer
    corrupt += [body[:-1] + b"\x02\x00\x00" for body in bodies]  # one field too many
    corrupt += [digest[:11] + struct.pack("<d", compression) + digest[19:] for compression in (0, 1e18, float("nan"))]
    for body in corrupt:
        assert restore(client, "k", body) == b"ERR Bad data format", body
    assert client.must("DBSIZE") == 0
    assert [restore(client, number, body) for number, body in enumerate(bodies)] == [b"OK"] * len(bodies)


@pytest.mark.parametrize("prefix, reserve", [("BF", "0.01 50"), ("CF", "64 EXPANSION 2")])
def test_chunks_copy_a_filter_with_several_sub_filters(client, prefix, reserve):
    run(client, f"{prefix}.RESERVE source {reserve}")
    client.must(f"{prefix}.INSERT", "source", "ITEMS", *range(500))
    iterators = [0]
    while (chunk := client.must(f"{prefix}.SCANDUMP", "source", iterators[-1]))[0]:
        iterators.append(chunk[0])
        client.must(f"{prefix}.LOADCHUNK", "copy", *chunk)
    assert len(iterators) > 4
    assert client.must("DUMP", "copy") == client.must("DUMP", "source")
    assert isinstance(client.call(f"{prefix}.LOADCHUNK", "copy", iterators[2] + 1, b"\xff\xff"), ErrorReply), "it spans two sub-filters"
    assert client.must("DUMP", "copy") == client.must("DUMP", "source")


def test_headers_of_absurd_filters_are_refused(client):
    def bloom(size, hashes=8, count=1):
        return struct.pack("<QIII", 0, count, 5, 2) + struct.pack("<QQQddIQB", size, size * 8, 0, 0.005, 11.03, hashes, 10, 0) * count

    def cuckoo(buckets, filters=1, bucket_size=2, expansion=1):
        return struct.pack("<QQQQHHH", 0, buckets, 0, filters, bucket_size, 20, expansion)

    for header in bloom(0), bloom(1 << 40), bloom(16, hashes=1 << 31), bloom(1 << 30, count=100), bloom(16) + b"x":
        assert client.call("BF.LOADCHUNK", "b", 1, header) == b"ERR received bad data"
    for header in cuckoo(0), cuckoo(3), cuckoo(1 << 50), cuckoo(8, 1 << 40), cuckoo(8, 2, expansion=0), cuckoo(8, bucket_size=256):
        assert client.call("CF.LOADCHUNK", "c", 1, header) == b"Couldn't create filter!"
    assert client.pipeline([("BF.LOADCHUNK", "b", 1, bloom(16)), ("CF.LOADCHUNK", "c", 1, cuckoo(8))]) == [b"OK", b"OK"]


def test_absurd_sizes_are_refused(client):
    for request, error in [
        ("BF.RESERVE k 1e-300 1073741824", b"ERR Insufficient memory to create filter"),
        ("CMS.INITBYDIM k 1000000000 1000", b"CMS: Insufficient memory to create the key"),
        ("CMS.INITBYDIM k 1 100000000", b"CMS: Insufficient memory to create the key"),
        ("CMS.INITBYPROB k 1e-300 0.5", b"CMS: invalid init arguments"),
        ("TOPK.RESERVE k 4000000000", b"ERR Insufficient memory to create topk data structure"),
        ("TOPK.RESERVE k 1 4000000000 4000 0.9", b"ERR Insufficient memory to create topk data structure"),
        ("TDIGEST.CREATE k COMPRESSION 1000000000", b"ERR T-Digest: allocation failed"),
    ]:
        assert client.call(*request.split()) == error
    client.must("CONFIG", "SET", "maxmemory", "200mb")
    assert client.call("CF.RESERVE", "k", 1 << 30) == b"ERR Insufficient memory to create filter"
    assert client.must("DBSIZE") == 0


def test_a_bloom_filter_whose_next_sub_filter_is_too_large_stays_unchanged(client):
    run(client, "BF.RESERVE k 1e-9 20000 EXPANSION 32768")
    client.must("BF.MADD", "k", *range(20000))
    before = client.must("DUMP", "k")
    assert client.call("BF.ADD", "k", "more") == b"ERR problem inserting into filter"
    assert client.must("DUMP", "k") == before


def test_an_invalid_increment_ends_the_reply_of_topk_incrby(client):
    run(client, "TOPK.RESERVE k 3")
    first, error = client.must("TOPK.INCRBY", "k", "a", 2, "b", 100_001, "c", 1)
    assert first is None and error.startswith(b"TopK: increment must be an integer")
    assert client.must("TOPK.LIST", "k") == [b"a"]


def test_top_k_items_are_binary_safe(client):
    run(client, "TOPK.RESERVE k 3 100 3 0.9")
    client.must("TOPK.INCRBY", "k", b"a\0b", 3, b"", 2)
    client.must("RESTORE", "copy", 0, client.must("DUMP", "k"))
    assert client.must("TOPK.LIST", "copy") == [b"a\0b", b""]


def test_directives_set_the_defaults_and_the_limit_of_sub_filters(servers):
    with servers.slotwise("--bf-initial-size", "7", "--bf-error-rate", "0.5").start().client() as client:
        assert client.must("CONFIG", "GET", "bf-error-rate") == [b"bf-error-rate", b"0.25"]
        run(client, "CONFIG SET bf-expansion-factor 0 cf-bucket-size 4 cf-initial-size 8 cf-max-iterations 3 cf-max-expansions 2")
        run(client, "BF.ADD b x; CF.ADD c x")
        assert client.must("BF.DEBUG", "b")[1].endswith(b"capacity:7 size:1 ratio:0.25")
        assert client.must("CF.DEBUG", "c") == b"bktsize:4 buckets:2 items:1 deletes:0 filters:1 max_iterations:3 expansion:1"
        client.must("CF.INSERT", "c", "ITEMS", *range(10))
        assert client.call("CF.ADD", "c", "y") == b"Maximum expansions reached"
        for name, value, reason in [
            ("bf-error-rate", "1", "Value for `bf-error-rate` must be in the range (0.000000, 1.000000)"),
            ("bf-initial-size", "x", "Invalid value for `bf-initial-size`"),
            ("cf-bucket-size", "5", "Value for `cf-bucket-size` must be in the range [1, 4]"),
            ("cf-initial-size", "7", "Value for `cf-initial-size` must be in the range [8, 1073741824]"),
        ]:
            assert client.call("CONFIG", "SET", name, value).decode().endswith(f"'{name}') - {reason}")


def test_each_type_has_an_acl_category_and_merges_need_access_to_their_sources(server, client):
    for category, prefix, count in ("bloom", b"bf.", 11), ("cuckoo", b"cf.", 14), ("cms", b"cms.", 6), ("topk", b"topk.", 7), ("tdigest", b"tdigest.", 14):
        names = client.must("ACL", "CAT", category)
        assert len(names) == count and all(name.startswith(prefix) for name in names)
    run(client, "CMS.INITBYDIM own 5 5; CMS.INITBYDIM secret 5 5; ACL SETUSER app on nopass ~own +@cms")
    with server.client() as app:
        app.must("AUTH", "app", "")
        assert app.call("CMS.MERGE", "own", 1, "own") == b"OK"
        assert app.call("CMS.MERGE", "own", 1, "secret").startswith(b"NOPERM")
        assert app.call("BF.ADD", "own", "x").startswith(b"NOPERM")


def test_small_sketches_with_extreme_parameters_answer(client):
    """Step by step, each of these commands would take many minutes."""
    client.must("TOPK.RESERVE", "top", 1, 1, 4096, 0.99999)
    assert len(client.must("TOPK.INCRBY", "top", *(word for n in range(300) for word in (n, 100_000)))) == 300
    client.must(*"CF.RESERVE full 1020 BUCKETSIZE 255 MAXITERATIONS 65535 EXPANSION 0".split())
    assert client.must("CF.INSERT", "full", "ITEMS", *range(100_000)).count(1) == 1020
    client.must(*"CF.RESERVE same 4096 BUCKETSIZE 32 MAXITERATIONS 65535 EXPANSION 0".split())
    assert client.must("CF.INSERT", "same", "ITEMS", *["a"] * 100_000).count(1) == 64


@pytest.mark.parametrize(("decay", "count", "increment"), [(0.99, 400, 3000), (0.99, 400, 9000), (0.9999, 1000, 500), (0.9, 50, 5000)])
def test_a_large_top_k_increment_has_the_same_distribution_at_any_depth(client, decay, count, increment):
    """A shallow sketch draws each decrement, and a deep one only their number."""
    def cells(depth, sketches):
        found = []
        for n in range(sketches):
            steps = [("DEL", "k"), ("TOPK.RESERVE", "k", 1, 1, depth, decay), ("TOPK.INCRBY", "k", "a", count, n, increment), ("DUMP", "k")]
            payload = client.pipeline(steps)[-1]
            # The decay is followed by the opcode and the length of a string.
            start = payload.index(struct.pack("<d", decay)) + 9 + (2 if depth * 8 < 1 << 14 else 5)
            found += struct.unpack_from(f"<{2 * depth}I", payload, start)[1::2]
        return found

    client.must("CONFIG", "SET", "rdbcompression", "no")
    exact, drawn = cells(32, 128), cells(4096, 1)
    spread = statistics.stdev(exact)
    assert statistics.mean(drawn) == pytest.approx(statistics.mean(exact), abs=spread / 10)
    assert statistics.stdev(drawn) == pytest.approx(spread, rel=0.1)
