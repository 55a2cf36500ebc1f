"""Everyday commands for JSON, filters, sketches, time series and suggestions."""

import json
import re

from module_templates import Episode, Templates, between, one_of

KEYS = "abc"
AGGREGATORS = "avg|sum|min|max|range|count|first|last|std.p|std.s|var.p|var.s"
KEYSPACE = """
DEL|TYPE|EXISTS <key>
RENAMENX <key> <key>
"""


def episode(templates, setup, lines, checks):
    templates.values |= {"key": one_of(*KEYS), "item": lambda random: f"i{random.randrange(40)}", "items": ["<item> [ <item> <item> ] [ <item> ]"]}
    commands = [it for key in KEYS[:2] for it in templates.each(setup.replace("<key>", key))]
    commands += templates.some(4 * lines.rstrip() + KEYSPACE, 60)
    return Episode(commands, [it for key in KEYS for it in templates.each(checks.replace("<key>", key))])


def json_value(random, depth):
    kind = random.randrange(7 if depth else 4)
    if kind < 4:
        return random.choice([[None, True, False], [0, 1, 7, -3, 1000], [0.1, 19.99, -2.7], ["", "x", "café", 'a"b\n']][kind])
    if kind == 4:
        # Redis gives an array of numbers alone an element type, with the differences that the manual lists.
        return [random.choice(["x", None]), *(json_value(random, depth - 1) for _ in range(random.randrange(4)))]
    return {name: json_value(random, depth - 1) for name in random.sample("abcn", random.randrange(4))}


def json_document(random):
    return json.dumps({"a": ["x", json_value(random, 1), 2], "b": {"a": json_value(random, 2), "c": True}, "c": "text", "n": random.randrange(9)})


def documents(random):
    paths = "$.a $.b $.c $.n $.b.a $.b.c $.new $.a[0] $.a[-1] $.a[1:] $.a[*] $.* $.b.* $['a','c'] $.a[?(@>1)] $[?(@.c==true)] .a .c n b.c a[1] .none"
    templates = Templates(
        random, document=json_document, path=one_of(*paths.split()), value=lambda random: json.dumps(json_value(random, 2)),
        read=["<path>", "<path>", "$|.|$..a|$..c|$..*"], index=between(-3, 3),
        embedding=lambda random: json.dumps([round(random.gauss(0, 0.04), 9) for _ in range(120)]),
    )
    return episode(templates, "JSON.SET <key> $ <document>", """
        JSON.SET <key> $|. <document> [ NX|XX ]
        JSON.SET <key> <path> <value> [ NX|XX ]
        JSON.SET vector $ <embedding> [ FPHA FP64 ]
        JSON.GET vector $|$[3]|$[-2:]|$[?(@>0.08)]
        JSON.MSET a <path> <value> [ b $ <document> ]
        JSON.MERGE <key> $.b|$.b.a|$.c|$.new|.b <value>
        JSON.GET <key> [ INDENT __ ] [ NEWLINE ~ ] [ SPACE _ ] <read>
        JSON.GET <key> [ <read> <read> ]
        JSON.MGET <key> <key> <read>
        JSON.DEL|JSON.FORGET|JSON.TOGGLE <key> <path>
        JSON.CLEAR <key> $.a|$.b|$.n|$.*|.c
        JSON.TYPE|JSON.STRLEN|JSON.ARRLEN|JSON.OBJLEN|JSON.OBJKEYS|JSON.RESP <key> [ <read> ]
        JSON.TYPE|JSON.STRLEN|JSON.ARRLEN|JSON.OBJLEN|JSON.OBJKEYS|JSON.RESP <key> <read>
        JSON.NUMINCRBY|JSON.NUMMULTBY <key> <path> 2|-1|0.5
        JSON.NUMPOWBY <key> $.n 0|1|2
        JSON.STRAPPEND <key> <path> "s"|"é"
        JSON.ARRAPPEND <key> <path> "y" [ <value> ]
        JSON.ARRINSERT <key> $.a|.a|$.b.a <index> "z" [ <value> ]
        JSON.ARRINDEX <key> <read> "x"|2|null [ <index> [ <index> ] ]
        JSON.ARRPOP <key> <path> [ <index> ]
        JSON.ARRTRIM <key> <path> <index> <index>
    """, "JSON.GET <key>")


def bloom(random):
    reserve = "BF.RESERVE <key> 0.01|0.2|0.0001 2|10|100 [ <growth> ]"
    return episode(Templates(random, growth=["NONSCALING", "EXPANSION 0|1|4"]), reserve, f"""
        {reserve}
        BF.ADD|BF.ADD|BF.EXISTS <key> <item>
        BF.MADD|BF.MEXISTS <key> <items>
        BF.INSERT <key> [ CAPACITY 3|50 ] [ ERROR 0.05 ] [ <growth> ] [ NOCREATE ] ITEMS <items>
        BF.INFO <key> [ CAPACITY|SIZE|FILTERS|ITEMS|EXPANSION ]
        BF.CARD <key>
    """, "BF.INFO <key> \n BF.SCANDUMP <key> 1")


def cuckoo(random):
    reserve = "CF.RESERVE <key> 4|8|100 [ BUCKETSIZE 1|2|4 ] [ MAXITERATIONS 1|20 ] [ EXPANSION 0|0|1|2 ]"
    return episode(Templates(random), reserve, f"""
        {reserve}
        CF.ADD|CF.ADDNX <key> <item>
        CF.DEL|CF.COUNT|CF.EXISTS <key> <item>
        CF.MEXISTS <key> <items>
        CF.INSERT|CF.INSERTNX <key> [ CAPACITY 4|50 ] [ NOCREATE ] ITEMS <items>
        CF.INFO|CF.COMPACT <key>
    """, "CF.INFO <key> \n CF.SCANDUMP <key> 1")


def count_min(random):
    return episode(Templates(random), "CMS.INITBYDIM <key> 20 3", """
        CMS.INITBYDIM <key> 20|20|7 3
        CMS.INITBYPROB <key> 0.1|0.01 0.2
        CMS.INCRBY <key> <item> 0|1|5 [ <item> 100 ]
        CMS.QUERY <key> <items>
        CMS.MERGE <key> 2 <key> <key> [ WEIGHTS 1|2 0|1 ]
        CMS.INFO <key>
    """, "CMS.INFO <key> \n CMS.QUERY <key> <items> <items> <items>")


def top_k(random):
    # A decay of 1 leaves nothing to chance.
    return episode(Templates(random), "TOPK.RESERVE <key> 1|3|8 50 3 1", """
        TOPK.RESERVE <key> 2|5 8|100 2|4 1
        TOPK.ADD <key> <items>
        TOPK.INCRBY <key> <item> 1|5 [ <item> 20 ]
        TOPK.QUERY|TOPK.COUNT <key> <items>
        TOPK.LIST <key> [ WITHCOUNT ]
        TOPK.INFO <key>
    """, "TOPK.LIST <key> WITHCOUNT")


def t_digest(random):
    templates = Templates(random, value=lambda random: round(random.uniform(-50, 500), 5))
    return episode(templates, "TDIGEST.CREATE <key> [ COMPRESSION 200 ]", """
        TDIGEST.CREATE <key> [ COMPRESSION 150|500 ]
        TDIGEST.ADD <key> <value> <value> [ <value> ]
        TDIGEST.ADD <key> <value> <value>
        TDIGEST.MIN|TDIGEST.MAX|TDIGEST.RESET <key>
        TDIGEST.QUANTILE <key> 0|0.25|0.5 [ 0.99|1 ]
        TDIGEST.CDF|TDIGEST.RANK|TDIGEST.REVRANK <key> <value> [ <value> ]
        TDIGEST.BYRANK|TDIGEST.BYREVRANK <key> 0|1|3 [ 100 ]
        TDIGEST.TRIMMED_MEAN <key> 0|0.1 0.8|1
        TDIGEST.MERGE merged 2 a b|c [ COMPRESSION 300 ] [ OVERRIDE ]
    """, "TDIGEST.QUANTILE <key> 0 0.5 1 \n TDIGEST.MAX merged")


def series(random):
    clock, steps = [1000], [0, 1, 7, 30, 90]

    def now(random):
        clock[0] += random.choice(steps)
        return clock[0]

    templates = Templates(
        random, now=now, time=lambda random: random.randint(990, clock[0] + 20) // 5 * 5,
        value=["0|1|2|5|-4|20.5|0.25|100|1200", "3|7|0.1|0.03|0.0005|12.75"], policy=["BLOCK|FIRST|LAST|MIN|MAX|SUM"],
        settings=["[ RETENTION <retention> ] [ CHUNK_SIZE 48|128 ] [ DUPLICATE_POLICY <policy> ] [ IGNORE 5 1 ]"],
        retention=["0|200|5000"], labels=["LABELS kind x|y [ room 1|2 ]"], encoding=["[ ENCODING COMPRESSED|UNCOMPRESSED ]"],
        aggregator=[f"{AGGREGATORS}|twa"],
        range=["-|<time> +|+|<time> [ LATEST ] [ <samples> ] [ COUNT 1|4 ]"], samples=["FILTER_BY_VALUE 1 30", "FILTER_BY_TS <time> <time> 1000 1001"],
        buckets=["[ ALIGN 3|start|end ] AGGREGATION <aggregator> 10|50|200 [ BUCKETTIMESTAMP -|+|~ ] [ EMPTY ]"],
        shown=["WITHLABELS", "SELECTED_LABELS room other"], filter=["kind=x|kind=(x,y) [ room=|room!=|room!=1|room=2|room!=(1,2) ]"],
    )
    # After a late sample or a deletion, Redis leaves the neighboring buckets of a twa rule stale, and at times the reply of TS.GET for
    # a destination. So an episode has either those writes or these reads.
    if random.random() < 0.5:
        templates.values |= {"late": ["<time>"], "rule": [AGGREGATORS], "newest": ["<key>"], "sources": ["rule="], "edited": ["<key>"]}
        # Samples beyond retention count in TS.DEL and in a recomputed bucket depending on the layout of chunks.
        templates.values |= random.choice([{"retention": ["0|5000"]}, {"rule": ["last"], "edited": ["none"]}])
    else:
        steps.remove(0)
        templates.values |= {"late": ["<now>"], "rule": ["<aggregator>|twa"], "newest": ["<key>|a:rule"], "sources": [""], "edited": ["none"]}
    # Rules come before samples: otherwise Redis adds a late sample's bucket to the next one.
    setup = """
        TS.CREATE <key> <encoding> <settings> <labels>
        TS.CREATE <key>:rule LABELS kind x rule 1
        TS.CREATERULE <key> <key>:rule AGGREGATION <rule> 20|100 [ 7 ]
        TS.ADD <key> 980 <value>
    """
    drawn = episode(templates, setup, """
        TS.CREATE <key> <encoding> <settings> [ <labels> ]
        TS.ALTER <key> [ CHUNK_SIZE 4096 ] [ DUPLICATE_POLICY <policy> ] [ IGNORE 5 1 ] [ <labels> ]
        TS.ADD <key> <now> <value>
        TS.ADD <key> <now>|<late> <value> <encoding> <settings> [ ON_DUPLICATE <policy> ] [ <labels> ]
        TS.MADD a <now> <value> b <now> <value> <key> <now>|<late> <value>
        TS.MADD a <now> <value> a <now> <value>
        TS.INCRBY|TS.DECRBY <key> <value> TIMESTAMP <now>|<now>|<late> <settings> [ <labels> ]
        TS.DEL <edited> <time> <time>
        TS.DELETERULE <key> b:rule
        TS.GET <newest> [ LATEST ]
        TS.RANGE|TS.REVRANGE <key>|a:rule <range> [ <buckets> ]
        TS.RANGE|TS.REVRANGE a <range> <buckets>
        TS.MRANGE|TS.MREVRANGE <range> [ <buckets> ] [ <shown> ] FILTER <filter> [ GROUPBY kind|room REDUCE sum|min|max|avg|count|range ]
        TS.MGET [ LATEST ] [ <shown> ] FILTER <filter> <sources>
        TS.QUERYINDEX <filter>
    """, "TS.RANGE <key> - + \n TS.INFO <key> \n TS.RANGE <key>:rule - + LATEST")
    # After a smaller CHUNK_SIZE, Redis can lose a sample with the next late write.
    drawn.commands += templates.each("TS.ALTER <key> CHUNK_SIZE 64")
    # This combination can crash Redis 8.8.0.
    drawn.commands = [it for it in drawn.commands if not re.search("FILTER_BY.* twa .*EMPTY", " ".join(it))]
    return drawn


def suggestions(random):
    templates = Templates(
        random, text=one_of("hello", "help", "Hello world", "helmet", "held", "café", "cafés au lait", "cake", "über", "he"),
        score=lambda random: round(random.uniform(0.5, 9), 3),
    )
    # A score of 0 has its own key, because Redis creates an empty dictionary for it.
    return episode(templates, "FT.SUGADD <key> <text> <score>", """
        FT.SUGADD <key> <text> <score> [ INCR ] [ PAYLOAD p|q ]
        FT.SUGADD <key> <text> <score>
        FT.SUGADD zero <text> <score>|0
        FT.SUGGET <key>|<key>|zero h|he|hel|HELL|caf|café|üb|cak [ FUZZY ] [ MAX 2|10 ] [ WITHSCORES ] [ WITHPAYLOADS ]
        FT.SUGDEL <key> <text>
        FT.SUGLEN <key>
    """, "FT.SUGLEN <key> \n FT.SUGGET <key> h MAX 20 WITHSCORES WITHPAYLOADS")
