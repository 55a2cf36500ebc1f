"""Everyday commands for search.

Documents are written once and in key order wherever scores matter, so that both servers have the same statistics and break ties alike.
"""

import cmath
import json
import struct

from module_templates import CURSOR, Episode, Templates, between, one_of

WORDS = """run runs running runner jacket jackets coat coats warm warmer wool woolen shoe shoes red green rain raining rainy quick quickly
    city cities happy happiness light lighter night""".split()
TAGS = ["red", "blue", "black", "green"]
SCORERS = "BM25STD|BM25STD.NORM|BM25STD.TANH|TFIDF|TFIDF.DOCNORM|BM25|DISMAX|DOCSCORE"
DOCUMENTS = 24


def text(most):
    return lambda random: " ".join(random.choices([*WORDS, "the", "and"], k=random.randint(1, most)))


def term(random):
    word, other = random.sample(WORDS, 2)
    return random.choice([word] * 6 + [f"{word[:3]}*", f"{word[:2]}*", f"*{word[-3:]}", f"*{word[1:4]}*", f"%{word}%", f'"{word} {other}"', f'"{word}"'])


def condition(random):
    first, second = random.sample(TAGS, 2)
    return random.choice([f"@g:{{{first}}}", f"@g:{{{first}|{second}}}", "@g:{bl*}", f"@n:[{random.randrange(20)} +inf]", "@n:[(3 15]", "@p:[2 48 60 km]"])


def query(random):
    a, b, c, filtered = term(random), term(random), term(random), condition(random)
    word, other = random.sample(WORDS, 2)
    return random.choice([
        a, a, word, f"{a} {b}", f"{a}|{b}", f"({a}|{b}) {c}", f"{a} -{b}", f"{a} ~{b}", f"@t:{a}", f"@t|b:({a}|{b})", f"@t:({a}) {b}", f"@t:{a} @b:{b}",
        f"{a} {b}|{c}", filtered, f"{filtered} {a}", f"{filtered} {condition(random)}", f"({a})|({filtered})", f"-{filtered}", "*", f"{word} the {other}",
        f"({word})=>{{$weight:3}}", f"({a} {b})=>{{$weight:0.5}}|{c}", f"({word} {other})=>{{$slop:2;$inorder:true}}", f"(@g:{{red}})=>{{$weight:2}} {a}",
    ])


def templates_for(random):
    return Templates(
        random, title=text(3), body=text(12), word=one_of(*WORDS), query=query, condition=condition, number=between(0, 20),
        tags=lambda random: ",".join(random.sample(TAGS, random.randint(1, 2))), price=lambda random: random.randrange(1, 4000) / 8,
        place=lambda random: f"{random.uniform(1, 3):.4f},{random.uniform(47.5, 48.5):.4f}",
        vector=lambda random: struct.pack("<3f", *(random.uniform(-1, 1) for _ in range(3))),
        knn=lambda random: f"({random.choice(['*', condition(random), random.choice(WORDS)])})=>[KNN 5 @v $v AS d]",
        range=one_of("@v:[VECTOR_RANGE 0.7 $v]=>{$yield_distance_as:d}"),
        schema=["""t TEXT WEIGHT 1|2|5|5|10|0.5|2.5 [ SORTABLE ] b TEXT [ [ NOSTEM ] ] g TAG [ SORTABLE ] n NUMERIC [ SORTABLE ] price NUMERIC p GEO
            v VECTOR <algorithm> TYPE FLOAT32 DIM 3 DISTANCE_METRIC L2|COSINE"""],
        algorithm=["FLAT 6", "HNSW 10 EF_RUNTIME 50 EPSILON 100"],  # broad enough for exact results
        fields=["t <title> b <body> g <tags> price <price> p <place> v <vector>"],
    )


def queries(templates, lines, count=100):
    commands = templates.each("FT.CREATE i PREFIX 1 d: SKIPINITIALSCAN [ [ SCORE 0.5 ] ] [ [ STOPWORDS 0 ] ] SCHEMA <schema>")
    if templates.random.random() < 0.2:
        commands += templates.each("FT.SYNUPDATE i group SKIPINITIALSCAN coat jacket")
    commands += [templates.expand(f"HSET d:{n} n {n * 7 % DOCUMENTS} <fields>") for n in range(DOCUMENTS)]
    # After the last document with one term of a pattern or union, Redis scores the other terms in another order.
    commands[-1] += ["t", " ".join(WORDS), "b", " ".join([*WORDS, "the", "and"]), "g", ",".join(TAGS)]
    return Episode(commands + templates.some(lines, count), templates.each("FT.SEARCH i <word> SORTBY n RETURN 1 t \n FT.TAGVALS i g"))


def matches(random):
    return queries(templates_for(random), """
        FT.SEARCH i <query> NOCONTENT [ VERBATIM ] [ INFIELDS 1 t|b ] SORTBY n ASC|DESC LIMIT 0|0|2 30 DIALECT 1|2|2|3
        FT.SEARCH i <query> NOCONTENT [ INKEYS 3 d:1 d:2 d:9 ] [ LANGUAGE english|german ] [ TIMEOUT 0 ] SORTBY n DIALECT 2
        FT.SEARCH i <title> NOCONTENT [ SLOP 0|1|4 ] [ INORDER ] SORTBY n
        FT.SEARCH i <title> NOCONTENT [ FILTER n 2 (19 ] [ GEOFILTER p 2 48 70 km ] SORTBY n
        FT.SEARCH i <condition> [ WITHSORTKEYS ] [ WITHPAYLOADS ] RETURN 4 t price AS cost SORTBY n LIMIT 0 0|3
        FT.SEARCH i <word> RETURN 2 t b HIGHLIGHT [ FIELDS 1 b ] [ TAGS { } ] SORTBY n LIMIT 0 3
        FT.SEARCH i $w|@t:$w|w'r?n*'|@n>=$n|@n==$n|@n!=$n PARAMS 4 w <word> n <number> NOCONTENT SORTBY n DIALECT 2
        FT.SEARCH i <knn>|<range> PARAMS 2 v <vector> RETURN 1 d SORTBY d DIALECT 2
    """)


def ranking(random):
    return queries(templates_for(random), """
        FT.SEARCH i <query> NOCONTENT WITHSCORES [ [ VERBATIM ] ] LIMIT 0 30 DIALECT 2
        FT.SEARCH i <query> NOCONTENT WITHSCORES LIMIT 0 30
        FT.SEARCH i <word>|<condition> NOCONTENT
        FT.SEARCH i <knn> PARAMS 2 v <vector> NOCONTENT WITHSCORES DIALECT 2
    """)


def scorers(random):
    return queries(templates_for(random), f"FT.SEARCH i <query> NOCONTENT WITHSCORES SCORER {SCORERS} LIMIT 0 30 DIALECT 2")


def hybrid(random):
    templates = templates_for(random)
    templates.values |= {
        "near": ["KNN 2 K 3|8", "RANGE 2 RADIUS 0.8"],
        "fusion": ["RRF 2 CONSTANT 10|60", "RRF 4 CONSTANT 60 WINDOW 30", "LINEAR 4 ALPHA 0.3|1 BETA 0.7"],
    }
    return queries(templates, """
        FT.HYBRID i SEARCH <word>|<query> VSIM @v $v [ <near> ] [ FILTER <condition> ] [ COMBINE <fusion> ] LIMIT 0 40 PARAMS 2 v <vector>
        FT.HYBRID i SEARCH <word> [ SCORER TFIDF ] YIELD_SCORE_AS s VSIM @v $v LOAD 2 @n @g SORTBY 2 @n ASC PARAMS 2 v <vector>
    """)


def aggregation(random):
    templates = templates_for(random)
    templates.values |= {
        "reducer": ["COUNT 0", "SUM|MIN|MAX|AVG|STDDEV|COUNT_DISTINCT 1 @price|@n", "QUANTILE 2 @n 0.5|0.9", "FIRST_VALUE 4 @price BY @n ASC|DESC"],
        "expression": one_of(
            "@n*2 + 1", "@price/3", "@n%5", "@n^2", "floor(@price)", "ceil(@price)", "sqrt(@n)", "log(@price)", "abs(3-@n)", "exp(@n)", "@price/100000",
            "upper(@t)", "substr(@t,1,3)", "strlen(@t)", "startswith(@t,'r')", "contains(@t,'n')", "format('%s-%s',@n,@t)", "split(@g)", "exists(@t)",
            "@n>3&&@n<9", "!(@n==2)", "timefmt(@n*99999)", "day(@n*99999)", "dayofweek(@n*99999)", "geodistance(@p,2,48)", "to_str(@price)",
        ),
    }
    return queries(templates, """
        FT.AGGREGATE i *|<condition> LOAD 3 @g @n @price GROUPBY 1 @g REDUCE <reducer> AS r [ REDUCE COUNT 0 ] SORTBY 2 @g ASC|DESC [ MAX 3 ]
        FT.AGGREGATE i <word> [ VERBATIM ] LOAD 2 @n @price GROUPBY 0 REDUCE <reducer> AS r
        FT.AGGREGATE i * LOAD 5 @n @price @t @g @p APPLY <expression> AS x [ FILTER @n>4 ] SORTBY 2 @n ASC|DESC LIMIT 0|5 2 [ DIALECT 2|3 ]
        FT.AGGREGATE i <word> ADDSCORES LOAD 2 @__key @n SORTBY 2 @n ASC
    """)


def cursors(random):
    templates = templates_for(random)
    episode = queries(templates, """
        FT.AGGREGATE i *|<condition>|<word> LOAD 2 @n @t [ APPLY @n*2 AS x ] [ FILTER @n>4 ] [ SORTBY 2 @n DESC MAX 20 ] WITHCURSOR COUNT 1|4|12
        FT.AGGREGATE i * WITHCURSOR [ COUNT 3 ] [ MAXIDLE 90000 ] LOAD 1 @g GROUPBY 1 @g REDUCE COUNT 0 AS c SORTBY 2 @g ASC [ LIMIT 1 6 ]
    """, 20)
    reads = f"FT.CURSOR READ i {CURSOR} [ COUNT 2|5|30 ]\n" * 3 + f"FT.CURSOR DEL i {CURSOR}\n FT.CURSOR READ|DEL i {CURSOR}"
    episode.commands = [it for first in episode.commands for it in [first, *(templates.each(reads) if "WITHCURSOR" in first else [])]]
    return episode


def typo(random):
    word = random.choice(WORDS)
    at, letter = random.randrange(len(word)), random.choice("aenrst")
    return word[:at] + random.choice(["", letter, letter + word[at]]) + word[at + 1:]


def spelling(random):
    templates = templates_for(random)
    forms = ["{}", "{}", "{} {}", "{}|{}", "{} -{}", "@t:{}", "{} @n:[1 5]", '"{} {}"', "{}* ~{}"]
    templates.values |= {"typo": typo, "typos": lambda random: random.choice(forms).format(typo(random), typo(random))}
    episode = queries(templates, "FT.DICTADD more|less <typo> <typo> <word>" + 5 * """
        FT.SPELLCHECK i <typos> [ DISTANCE 1|2|3 ] [ TERMS INCLUDE more ] [ TERMS EXCLUDE less ] [ DIALECT 2 ]""")
    episode.checks += templates.each("FT.DICTDUMP more")
    return episode


def summaries(random):
    templates = templates_for(random)
    templates.values["body"] = lambda random: "".join(it + random.choice([" "] * 8 + [", ", ". "]) for it in text(80)(random).split()).strip()
    templates.values["words"] = lambda random: random.choice(" |").join(random.sample(WORDS, random.randint(1, 3)))
    return queries(templates, """
        FT.SEARCH i <words>|<word> RETURN 2 t b SUMMARIZE [ FIELDS 1 b ] [ FRAGS 1|2|5 ] [ LEN 3|8|30 ] [ SEPARATOR / ] [ HIGHLIGHT ] SORTBY n LIMIT 0 2
    """)


def shapes(random):
    def point(random):
        return f"POINT({random.uniform(0, 6):.3f} {random.uniform(0, 6):.3f})"

    def polygon(random):
        x, y, radius, corners = random.uniform(1, 5), random.uniform(1, 5), random.choice([0.3, 1, 2, 4]), random.randint(4, 7)

        def ring(radius, direction):
            points = [complex(x, y) + cmath.rect(radius * random.uniform(0.6, 1), direction * cmath.tau * n / corners) for n in range(corners)]
            return f"({', '.join(f'{it.real:.3f} {it.imag:.3f}' for it in [*points, points[0]])})"

        direction = random.choice([1, -1])
        return f"POLYGON({', '.join([ring(radius, direction), ring(radius / 3, -direction)][:random.choice([1, 1, 2])])})"

    relations = [f"{sign}@s:[{it} $s]" for it in ("WITHIN", "CONTAINS", "INTERSECTS", "DISJOINT") for sign in ("", "", "-", "@n:[3 15] ")]
    templates = Templates(random, point=point, polygon=polygon, shape=["<point>|<polygon>|<polygon>"], relation=one_of(*relations))
    query = "FT.SEARCH i <relation> PARAMS 2 s <shape> RETURN 1 n|s SORTBY n LIMIT 0 30 DIALECT 2|3"
    commands = templates.each("FT.CREATE i SKIPINITIALSCAN SCHEMA n NUMERIC s GEOSHAPE [ FLAT|FLAT|SPHERICAL ]")
    commands += [templates.expand(f"HSET d:{n} n {n} s <shape>") for n in range(DOCUMENTS)]
    return Episode(commands + templates.some("HSET d:1|d:2|d:3 s <shape> \n HDEL d:3|d:4 s" + f"\n{query}" * 12, 100), templates.each(query))


def index_life(random):
    """Definitions change while documents are written. No query depends on a backfill, which Redis runs in the background."""
    templates, numbers = templates_for(random), iter(random.sample(range(1000), 1000))
    templates.values |= {
        "key": lambda random: f"d:{random.randrange(8)}", "unique": lambda _: next(numbers), "name": ["i|i|j|alias"],
        "document": lambda random: json.dumps({"t": text(4)(random), "g": random.sample(TAGS, 2), "n": next(numbers), "x": random.randrange(99) / 10}),
        "options": ["PREFIX 1 d: SKIPINITIALSCAN [ FILTER @n>200 ] [ LANGUAGE german ] [ NOFREQS|NOHL|MAXTEXTFIELDS ] [ STOPWORDS 1 red ]"],
        "text": ["TEXT [ NOSTEM ] [ PHONETIC dm:en ] [ WITHSUFFIXTRIE ] [ INDEXEMPTY ] [ SORTABLE [ UNF ] ]"],
        "tag": ["TAG [ SEPARATOR ; ] [ CASESENSITIVE ] INDEXMISSING"],
    }
    create = """
        FT.CREATE i ON HASH <options> SCHEMA t <text> g <tag> n NUMERIC SORTABLE
        FT.CREATE j ON JSON <options> SCHEMA $.t AS t <text> $.g[*] AS g <tag> $.n AS n NUMERIC"""
    lines = create + 3 * """
        HSET <key> t <title> n <unique> [ g <tags> ]
        JSON.SET d:a|d:b|d:c|d:d $ <document>
        FT.SEARCH <name> *|<word>|@g:{red}|ismissing(@g) SORTBY n [ RETURN 2 t g|$.x ] DIALECT 2|3""" + """
        DEL|UNLINK <key> d:a
        FT.ALTER i SKIPINITIALSCAN SCHEMA ADD extra|more TAG|NUMERIC|GEOSHAPE
        FT.ALIASADD|FT.ALIASUPDATE alias i|j
        FT.ALIASDEL alias
        FT.DROPINDEX i|j|none|none [ DD ]
        FT.SYNUPDATE i|j one|two SKIPINITIALSCAN sofa|couch settee
        FT.DICTADD|FT.DICTADD|FT.DICTDEL terms <word> [ <word> ]
    """
    checks = "FT._LIST \n FT.DICTDUMP terms \n FT.SYNDUMP i \n FT.INFO i \n FT.INFO j \n FT.INFO alias \n DBSIZE"
    return Episode(templates.each(create) + templates.some(lines, 60), templates.each(checks))
